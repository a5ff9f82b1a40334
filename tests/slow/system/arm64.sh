#!/bin/sh
# The tests of base, os and format pass on arm64, in a cross build under qemu-user, and a 32-bit
# build says that it is not supported. qemu does not imitate the weaker memory order of arm64.
#
#   tests/slow/system/arm64.sh
#
# For Debian on amd64 with Linux 6.7 or later. The libraries for arm64 are unpacked into the build
# directory, not installed.
title="arm64"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

# Debian's cross compilers are too old for varve, so they only supply the linker and the runtime.
install_packages qemu-user clang-19 gcc-aarch64-linux-gnu libc6-dev-arm64-cross \
    gcc-arm-linux-gnueabihf libc6-dev-armhf-cross || fail "no cross compilers"
cross=$build/cross
case $cross in
*" "*) # pkg-config cannot handle a system root with a space, so this build is only temporary
    work=$(mktemp -d) || fail "no folder to work in"
    cross=$work
    ;;
esac
system=$cross/system libraries=$cross/system/usr/lib/aarch64-linux-gnu
mkdir -p "$cross/lists/partial" "$cross/archives/partial" "$system"

apt_for_arm64() {
    apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o Dir::State="$cross" \
        -o Dir::State::status=/dev/null -o Dir::Cache="$cross" -o Debug::NoLocking=true "$@"
}

unpack_libraries() {
    apt_for_arm64 update || return
    # shellcheck disable=SC2046,SC2086 # a list
    apt_for_arm64 install --download-only --no-install-recommends check \
        $(printf '%s\n' $build_packages | grep '^lib') || return
    for package in "$cross"/archives/*.deb; do
        dpkg-deb -x "$package" "$system" || return
    done
    [ -e "$system/lib" ] || ln -s usr/lib "$system/lib"
    find "$libraries" -lname '/*' | while read -r link; do
        ln -sf "$system$(readlink "$link")" "$link"
    done
    touch "$system/complete"
}

# set_up FAMILY TRIPLET ROOT [OPTION...]: configures $cross/FAMILY. ROOT has the dynamic linker.
set_up() {
    family=$1
    cat >"$cross/$family.ini" <<END
[binaries]
c = ['clang-19', '--target=$2', '--gcc-toolchain=/usr']
ar = '$2-ar'
objcopy = '$2-objcopy'
strip = '$2-strip'
pkgconfig = 'pkg-config'
exe_wrapper = ['qemu-$family', '-L', '$3']
[properties]
sys_root = '$system'
pkg_config_libdir = '$libraries/pkgconfig'
[host_machine]
system = 'linux'
cpu_family = '$family'
cpu = '$family'
endian = 'little'
END
    shift 3
    meson setup "$cross/$family" "$root" --cross-file "$cross/$family.ini" "$@" >"$cross/log" 2>&1
}

set_up arm arm-linux-gnueabihf /usr/arm-linux-gnueabihf
grep 'varve needs a 64-bit' "$cross/log" || fail "32 bits: $(tail "$cross/log")"

[ -e "$system/complete" ] || unpack_libraries >"$cross/log" 2>&1 || fail "$(tail "$cross/log")"
[ -e "$cross/aarch64/build.ninja" ] ||
    set_up aarch64 aarch64-linux-gnu "$system" -Dwerror=true -Dtest_args=-O0 \
        -Dc_args="--sysroot=$system" \
        -Dc_link_args="--sysroot=$system -L$libraries -Wl,-rpath-link=$libraries" ||
    fail "$(tail "$cross/log")"
cd "$cross/aarch64" || fail "no build"
programs=$(ninja -t targets all | grep -Eo '^tests/unit/(base|os|format)/test_\w+:' | tr -d :)
# shellcheck disable=SC2086 # a list
ninja $programs >"$cross/log" 2>&1 || fail "$(tail -30 "$cross/log")"

# One test executes its own program, so the kernel has to know qemu, in a private namespace. It
# recognises arm64 by the machine number 0xb7 at offset 18 of an ELF file. The namespace's root
# cannot give files to other users, so the tests run as a plain user.
# shellcheck disable=SC2046 # a list
QEMU_LD_PREFIX=$system VARVE_BUDGET=small unshare --map-root-user --mount sh -ec '
    mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    printf %s ":arm64:M:18:\xb7\x00::/usr/bin/qemu-aarch64:" >/proc/sys/fs/binfmt_misc/register
    exec unshare --map-user=1 --map-group=1 "$@"' sh \
    meson test --no-rebuild --print-errorlogs --timeout-multiplier 20 \
    $(echo "$programs" | sed -E 's/.*test_(base|os|format)_/unit-\1-/') || fail "see above"
shown "$(echo "$programs" | wc -l) test programs pass, and 32 bits are refused"
