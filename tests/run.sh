#!/bin/sh
# Checks that varve works on this machine: installs what is missing on Debian 12 and 13, builds, and
# runs the default suite, which is plain `meson test`. A test is skipped, with its reason, if the
# machine lacks what it needs. The last line has the number of test cases. Exits 1 if any failed.
#
#   tests/run.sh
#   tests/run.sh [gate|all|long] [PART...] [--list]     the other suites; see gate.sh
#
# It shares the release build in ./build with config/quickstart.sh. BUILD_DIR selects another
# directory for builds and logs, for sources that are read-only. CC selects another compiler, and
# VARVE_SEED another seed.
set -u
unset CDPATH # with it, cd prints the folder
top=$(cd "$(dirname "$0")/.." && pwd) || exit 1
case $* in
"" | quick) ;;
*) exec sh "$top/tests/gate.sh" "$@" ;;
esac
. "$top/tests/tools/environment.sh"

# Only what the build needs is essential. Tests that lack a tool are skipped, and say so.
# shellcheck disable=SC2086 # lists of names
install_tools() {
    if ! install_packages $build_packages check python3-pytest curl openssl \
        python3-httptools; then
        # A second command for apt would only confuse, but say which essentials are still missing.
        install_packages $build_packages check 2>/dev/null ||
            require_package_contents $build_packages check || return 1
    fi
    install_etcd || echo "Continuing without etcd."
}

# Whether ./build has been given any option but those of the tests, as by `meson configure`.
has_other_options() {
    grep -s ' = ' build/meson-private/cmd_line.txt | grep -qvE '^(tests|test_.*|bench_.*) = '
}

# Whether the tests can use ./build without changing what its user has chosen.
can_share_build() {
    # Files of root's would be in the owner's way.
    is_writable build && [ -n "$(find -H build -prune -user "$(id -u)")" ] || return 1
    ! is_set_up_by_hand build && ! has_other_options || return 1
    # The record is absent or empty unless a command has finished configuring the folder.
    has_this_setup build || [ ! -s build/configured-with ]
}

# claim FOLDER: keeps other runs and other compilers out of it, until this run ends. Meson does not
# pass the descriptor on to the tests, so no stray process keeps the lock.
claim() {
    exec 8<"$1" && { flock -n 8 || [ $? -ne 1 ]; }
}

# Sets $build to the folder of this run. Fails with status 75 (EX_TEMPFAIL) if that is in use.
choose_build() {
    build=build
    can_share_build && claim "$build" && return
    build="build-quick"
    mkdir -p "$build" || return 1
    claim "$build" || return 75
    echo "Using $build, because build is not writable, is in use, or has other settings."
}

# The release as users build it, with the machine's own compiler, whose new warnings are no errors.
# The tests themselves are not optimised, which saves more time than it costs.
build_tests() {
    configure_build "$build" -Dtests=true -Dtest_args=-O0,-w "-Dtest_link_args=$(linker)" \
        -Dbench_leveldb=disabled -Dbench_rocksdb=disabled -Dbench_lmdb=disabled || return 1
    targets=$(python3 "$top/tests/tools/needed.py" "$build") || return 1
    # shellcheck disable=SC2086 # a list
    set -- compile "$build" product $targets

    # On a terminal, ninja overwrites its line of progress. Elsewhere it prints one for each step,
    # of which every hundredth is enough. The second call has the status, and shows any error.
    echo "Building"
    [ -t 1 ] || "$@" | grep --line-buffered '^\[[0-9]*00/'
    "$@"
}

# Meson could build what the tests need by itself, but then the lock would be held while they run.
prepare() {
    install_tools && choose_build && build_tests 8<&-
}

until with_build_lock prepare; do
    [ $? -eq 75 ] || exit 1
    echo "Waiting for another run of the tests in $build"
    flock "$build" true || exit 1
done

# Many tests wait more than they compute. A fixed number keeps the need for temporary space and
# memory the same on large machines.
rm -f "$build"/meson-logs/testlog*.json
meson test -C "$build" --no-rebuild --num-processes 7
status=$?
python3 "$top/tests/tools/count.py" "" "$build" && [ "$status" -eq 0 ]
