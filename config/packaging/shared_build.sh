# shellcheck shell=sh disable=SC2154 # the scripts that read it set $top
# Read by quickstart.sh, cluster.sh and tests/run.sh: the release build in ./build that they share.
# "The shared build" in README.md has the rules. $top names the sources.
. "$top/config/packaging/dependencies.sh"

# Elsewhere the build cannot succeed, so stop before anybody installs its dependencies.
if [ "$(uname -s)" != Linux ]; then
    echo 'varve needs Linux. With Docker, run this line from "Try it" in README.md instead:' >&2
    grep -o 'docker build [^`]*' "$top/README.md" >&2
    exit 1
fi

# shell_quote TEXT: prints it as a single word, for a command that people are told to paste.
shell_quote() {
    case $1 in
    '' | *[!A-Za-z0-9+,./:@_-]*) printf "'%s'\n" "$(printf '%s\n' "$1" | sed "s/'/'\"'\"'/g")" ;;
    *) printf '%s\n' "$1" ;;
    esac
}

# with_build_lock FUNCTION: runs it while no other command installs, configures or compiles here.
# The lock is on the folder itself, so that users who share it need no file that all of them can
# open. Child processes inherit it, so a compiler that outlives a killed command still keeps the
# next one waiting. Any other end releases it for all, including daemons such as sccache.
with_build_lock() {
    exec 9<.
    flock -n 9 || [ $? -ne 1 ] || { # any other status: the system has no such locks
        echo "Waiting for another command that installs or builds in $PWD"
        flock 9
    }
    trap 'flock -u 9; exit 130' INT
    "$1" && status=0 || status=$?
    trap - INT
    flock -u 9 2>/dev/null || true
    exec 9<&-
    return "$status"
}

# Prints the variables that choose the compiler and the libraries.
print_toolchain() {
    printf '%s\n' "CC=${CC:-$default_cc}" "CFLAGS=${CFLAGS:-}" "CPPFLAGS=${CPPFLAGS:-}" \
        "LDFLAGS=${LDFLAGS:-}" "PKG_CONFIG=${PKG_CONFIG:-}" "PKG_CONFIG_PATH=${PKG_CONFIG_PATH:-}" \
        "PKG_CONFIG_LIBDIR=${PKG_CONFIG_LIBDIR:-}"
}

# Prints all that Meson reads only when it sets a folder up. The file configured-with in the folder
# records it, and is empty until that is done.
print_setup() {
    print_toolchain
    (cd "$top" && pwd -P) && pwd -P
}

# has_this_setup FOLDER: whether it is completely configured, for this toolchain and these sources.
has_this_setup() {
    [ -f "$1/build.ninja" ] && [ "$(cat "$1/configured-with" 2>/dev/null)" = "$(print_setup)" ]
}

# is_set_up_by_hand FOLDER
is_set_up_by_hand() {
    [ -f "$1/build.ninja" ] && [ ! -e "$1/configured-with" ]
}

# is_writable FOLDER: creates it if necessary, and tells whether this user can build there. Logs do
# not matter, since `sudo meson install` leaves one. Neither do read-only copies of sources.
is_writable() {
    mkdir -p "$1" 2>/dev/null &&
        [ -z "$(find -H "$1" ! -path '*/meson-logs/*' ! -type l ! -writable \
            \( -type d -o ! -user "$(id -u)" \) 2>/dev/null)" ]
}

# compile FOLDER TARGET...: the file compiling-since remains if the command is killed meanwhile.
compile() {
    true >"$1/compiling-since" || return 1
    ninja -C "$@" && compiled=true || compiled=false
    rm "$1/compiling-since" && "$compiled"
}

# delete_unfinished_outputs FOLDER: deletes what a killed `compile` may have left half written.
# Whenever Meson runs, it tells Ninja that all outputs are up to date. Only objects have a second
# record, by which Ninja still notices.
delete_unfinished_outputs() (
    cd "$1" && [ -e compiling-since ] || exit 0
    ninja -t targets all 2>/dev/null |
        awk -F ': ' '$2 !~ /^(phony|REGENERATE_BUILD)$/ && $1 !~ /\.o$/ { print $1 }' |
        xargs -r sh -c 'find "$@" -maxdepth 0 -type f -newer compiling-since -delete' sh 2>/dev/null
    rm compiling-since
)

# run_meson_setup FOLDER OPTION...: Meson 1.0 does not tell Ninja that it has run, and would run
# again. Without CC it would choose a compiler by itself.
run_meson_setup() (
    folder=$1
    shift
    CC=${CC:-$default_cc} meson setup "$@" "$folder" "$top" || exit 1
    ninja -C "$folder" -t restat build.ninja || true # older versions lack that tool
)

# configure_build FOLDER [OPTION...]: brings its configuration up to date, or sets it up anew,
# without tests unless the options ask for them. Prints Meson's output only if that fails.
configure_build() (
    folder=$1
    shift
    delete_unfinished_outputs "$folder"
    if has_this_setup "$folder"; then
        if [ $# -eq 0 ]; then
            ninja -C "$folder" build.ninja >/dev/null 2>&1 && exit # runs Meson if that is needed
        else
            run_meson_setup "$folder" --reconfigure "$@" >/dev/null 2>&1 && exit
        fi
    fi

    # Only Meson's state is deleted. Ninja finds out by itself what it has to compile again.
    echo "Configuring $folder"
    true >"$folder/configured-with" || exit 1
    (cd "$folder" && rm -f build.ninja meson-private/coredata.dat meson-private/cmd_line.txt)
    if ! output=$(run_meson_setup "$folder" -Dtests=false "$@" 2>&1); then
        printf '%s\n' "$output" >&2
        exit 1
    fi
    print_setup >"$folder/configured-with"
)

# Whether build_to_try_out can have ./build, with the toolchain that the user has chosen.
can_try_out_in_build() {
    is_writable build || return 1
    if is_set_up_by_hand build; then
        # Its options stay as they are, so it serves only if no toolchain is chosen.
        ! print_toolchain | grep -vFx -e CC=gcc -e "CC=$default_cc" | grep -qv '=$'
    else
        # Running tests have locked their folder. Their programs must not be replaced.
        has_this_setup build || flock -n build true || [ $? -ne 1 ]
    fi
}

# Installs what the build needs, and builds all but the tests. Sets $build to the folder. Call it
# within with_build_lock.
build_to_try_out() {
    # shellcheck disable=SC2086 # a list of names
    install_packages $build_packages || return 1
    build=build
    if ! can_try_out_in_build; then
        build="build-quickstart"
        echo "Using $build, because build is not writable, or is kept for other settings."
        mkdir -p "$build" || return 1
    fi
    is_set_up_by_hand "$build" || configure_build "$build" || return 1
    compile "$build" product
}
