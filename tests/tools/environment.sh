# shellcheck shell=sh disable=SC2154 # the scripts that read it set $top
# Read by run.sh and gate.sh: changes to the folder of the builds, and gives the tests the same
# environment on every machine. $top names the sources.
mkdir -p "${BUILD_DIR:=$top}" && cd "$BUILD_DIR" || exit 1
BUILD_DIR=$PWD
export BUILD_DIR

. "$top/config/packaging/shared_build.sh"

# link_users_program PROGRAM NAME: makes NAME run the PROGRAM that is in the user's path now.
link_users_program() {
    link=$PWD/build-tools/toolchain/$2
    if ! program=$(command -v "$1"); then
        rm -f "$link"
    elif [ "$(realpath "$program")" != "$(realpath -q "$link")" ]; then
        mkdir -p build-tools/toolchain && ln -sf "$(realpath -s "$program")" "$link"
    fi
}

# Debian's own programs have precedence over others in the path, except for GCC and Node.js, whose
# Debian versions are too old. Compiler flags are ignored.
link_users_program gcc cc
for name in gcc gcov node npm npx; do
    link_users_program "$name" "$name"
done
PATH=$PWD/build-tools/npm/node_modules/.bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH
PATH=$PWD/build-tools/toolchain:$PWD/build-tools:$PATH
CK_FORK=no
LC_ALL=C.UTF-8
PYTHONDONTWRITEBYTECODE=1
export PATH CK_FORK LC_ALL PYTHONDONTWRITEBYTECODE
unset CFLAGS CPPFLAGS LDFLAGS DESTDIR PKG_CONFIG_PATH PKG_CONFIG_LIBDIR LD_LIBRARY_PATH TSAN_OPTIONS

# gold links faster than the default linker. In Debian 13 it is in a separate package.
linker() {
    if command -v ld.gold >/dev/null; then
        echo -fuse-ld=gold
    fi
}
