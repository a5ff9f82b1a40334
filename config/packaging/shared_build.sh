# shellcheck shell=sh disable=SC2154 # the scripts that read it set $top
# Read by quickstart.sh, cluster.sh and tests/run.sh: the release build in ./build that they share.
# "The shared build" in README.md has the rules. $top names the sources.
. "$top/config/packaging/dependencies.sh"

# Waits until no other command installs, configures or compiles here. The lock is on the folder
# itself, so that users who share it need no file that all of them can open. Child processes inherit
# it, so a compiler that outlives a killed command still keeps the next one waiting.
lock_builds() {
    exec 9<.
    flock -n 9 || [ $? -ne 1 ] || { # any other status: the system has no such locks
        echo "Waiting for another command that installs or builds in $PWD"
        flock 9
    }
}

unlock_builds() {
    flock -u 9 2>/dev/null || true # also for a daemon that has inherited it, such as sccache
    exec 9<&-
}

# Prints the variables that choose the compiler and the libraries.
print_toolchain() {
    printf '%s\n' "CC=${CC:-gcc}" "CFLAGS=${CFLAGS:-}" "CPPFLAGS=${CPPFLAGS:-}" \
        "LDFLAGS=${LDFLAGS:-}" "PKG_CONFIG=${PKG_CONFIG:-}" "PKG_CONFIG_PATH=${PKG_CONFIG_PATH:-}" \
        "PKG_CONFIG_LIBDIR=${PKG_CONFIG_LIBDIR:-}"
}

# Prints all that Meson reads only when it sets a folder up. The file configured-with in the folder
# records it, and is empty while Meson runs.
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

# is_writable FOLDER: whether this user can build there. A folder that does not exist yet counts.
# Other files do not matter, such as the log that `sudo meson install` leaves.
is_writable() {
    [ -z "$(find -H "$1" \( -type d -o -name '.ninja_*' -o -name configured-with \) ! -writable \
        2>/dev/null)" ]
}

# configure_build FOLDER [OPTION...]: brings its configuration up to date, or sets it up anew,
# without tests unless the options ask for them. Prints Meson's output only if that fails.
configure_build() (
    folder=$1
    shift
    can_update=false
    ! has_this_setup "$folder" || can_update=true
    mkdir -p "$folder" && true >"$folder/configured-with" || exit 1

    # Ninja runs Meson only if the sources have changed.
    if "$can_update" && [ $# -eq 0 ]; then
        ninja -C "$folder" build.ninja >/dev/null 2>&1 || can_update=false
    elif "$can_update"; then
        meson setup --reconfigure "$@" "$folder" "$top" >/dev/null 2>&1 || can_update=false
    fi

    if ! "$can_update"; then
        # Only Meson's state is deleted. Ninja finds out by itself what it has to compile again.
        echo "Configuring $folder"
        (cd "$folder" && rm -f build.ninja meson-private/coredata.dat meson-private/cmd_line.txt)
        output=$(CC=${CC:-gcc} meson setup -Dtests=false "$@" "$folder" "$top" 2>&1) || {
            printf '%s\n' "$output" >&2
            exit 1
        }
    fi
    print_setup >"$folder/configured-with"
)

# Whether build_to_try_out can have ./build, with the toolchain that the user has chosen.
can_try_out_in_build() {
    is_writable build || return 1
    if is_set_up_by_hand build; then
        # Its options stay as they are, so it serves only if no toolchain is chosen.
        ! print_toolchain | grep -qv -e '=$' -e '^CC=gcc$'
    else
        # Running tests have locked their folder. Their programs must not be replaced.
        has_this_setup build || [ ! -d build ] || flock -n build true || [ $? -ne 1 ]
    fi
}

# Installs what the build needs, and builds all but the tests. Sets $build to the folder. The caller
# must have called lock_builds.
build_to_try_out() {
    # shellcheck disable=SC2086 # a list of names
    install_packages $build_packages || return 1
    build=build
    if ! can_try_out_in_build; then
        build="build-quickstart"
        echo "Using $build, because build is not writable, or is kept for other settings."
    fi
    is_set_up_by_hand "$build" || configure_build "$build" || return 1
    ninja -C "$build" product
}
