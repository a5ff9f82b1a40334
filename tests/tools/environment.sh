# shellcheck shell=sh disable=SC2154 # the scripts that read it set $top
# Read by run.sh and gate.sh: changes to the folder of the builds, and gives the tests the same
# environment on every machine. $top names the sources.
mkdir -p "${BUILD_DIR:=$top}" && cd "$BUILD_DIR" || exit 1
BUILD_DIR=$PWD
export BUILD_DIR

# Debian's own programs have precedence over others in the path, and compiler flags are ignored.
PATH=$PWD/build-tools:$PWD/build-tools/npm/node_modules/.bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH
CK_FORK=no
LC_ALL=C.UTF-8
PYTHONDONTWRITEBYTECODE=1
export PATH CK_FORK LC_ALL PYTHONDONTWRITEBYTECODE
unset CFLAGS CPPFLAGS LDFLAGS DESTDIR PKG_CONFIG_PATH PKG_CONFIG_LIBDIR LD_LIBRARY_PATH TSAN_OPTIONS

. "$top/config/packaging/shared_build.sh"

# gold links faster than the default linker. In Debian 13 it is in a separate package.
linker() {
    if command -v ld.gold >/dev/null; then
        echo -fuse-ld=gold
    fi
}
