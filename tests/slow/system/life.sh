# shellcheck shell=sh
# Sourced by the scripts that boot_and_run (systems.sh) runs inside a system.

# wait_until COMMAND...: repeats it for up to two minutes, until it succeeds.
wait_until() {
    tries=0
    until "$@"; do
        tries=$((tries + 1))
        [ $tries -lt 600 ]
        sleep 0.2
    done
}

# is_refused ARGUMENT...: varve fails with these arguments.
is_refused() {
    ! varve "$@"
}

# block GUIDE TEXT: the first block that contains TEXT in an installed guide, without sudo and
# without the prompts "$" and "a$". It fails if there is none.
block() {
    awk -v text="$2" '/^ *```/ { if (is_open && index(lines, text)) { printf "%s", lines; exit }
                                 is_open = !is_open; lines = ""; next }
                      { sub(/^ *(a?\$ )?/, ""); gsub(/sudo /, ""); lines = lines $0 "\n" }' \
        "/usr/share/doc/varve/config/guides/$1" | grep .
}
