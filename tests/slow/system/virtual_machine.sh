#!/bin/sh
# The Debian packages work on Debian 13 with its own kernel, systemd and cgroup v2, under QEMU:
# clients on another machine, a reboot, memory limits, power cuts and a full disk on ext4, XFS and
# btrfs, and backups on NFS. The checks are in vm/test_virtual_machine.py.
#
#   tests/slow/system/virtual_machine.sh [CLASS]     default: all classes of that file
#
# Builds the packages from the last commit, unless PACKAGES names a folder that has them. Needs
# root, but no KVM. Takes about half an hour.
title="virtual machine"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"
. "$root/config/packaging/dependencies.sh"

install_packages debootstrap e2fsprogs git nbdkit python3-pytest qemu-system-x86 ||
    fail "QEMU cannot be installed"

if [ -z "${PACKAGES:-}" ]; then
    start_system trixie build
    as root sh "$varve/config/packaging/package.sh" /packages >"$layer/build" 2>&1 ||
        fail "the build: $(tail -20 "$layer/build")"
    PACKAGES=$system/packages
fi

# The guest cannot reach Debian's servers, so it gets the packages' dependencies now.
start_system trixie guest
mkdir "$system/packages"
cp "$PACKAGES"/varve_*.deb "$PACKAGES"/varved_*.deb "$system/packages" ||
    fail "$PACKAGES has no packages"
printf '#!/bin/sh\nexit 101\n' >"$system/usr/sbin/policy-rc.d" # no service may start on the host
chmod +x "$system/usr/sbin/policy-rc.d"
install linux-image-cloud-amd64 systemd-sysv dbus qemu-guest-agent procps \
    e2fsprogs xfsprogs btrfs-progs nfs-kernel-server '/packages/*.deb'
as root DEBIAN_FRONTEND=noninteractive sh -ec '
    dpkg --purge varved varve
    systemctl disable nfs-server
    systemctl enable systemd-networkd' >"$layer/setup" 2>&1 || fail "$(tail "$layer/setup")"
rm "$system/usr/sbin/policy-rc.d"

cp "$root/tests/slow/system/life.sh" "$system"
echo guest >"$system/etc/hostname"
printf '127.0.0.1 localhost\n127.0.1.1 guest\n' >"$system/etc/hosts"
: >"$system/etc/resolv.conf"
# QEMU forwards ports to this address.
printf '[Match]\nType=ether\n[Network]\nAddress=10.0.2.15/24\n' \
    >"$system/etc/systemd/network/ether.network"

export GUEST_IMAGE="$layer"
umount "$system/proc" "$system/dev/shm" "$system/dev/pts" "$system/var/cache/apt/archives" &&
    cp "$system"/boot/vmlinuz-* "$layer/kernel" && cp "$system"/boot/initrd.img-* "$layer/initrd" &&
    mke2fs -q -t ext4 -d "$system" "$layer/root.img" 4G >/dev/null || fail "the guest's image"

run_pytest "slow/system/vm/test_virtual_machine.py${1:+::$1}" || fail "see above"
shown "${1:-all checks}, on $(basename "$system"/boot/vmlinuz-*)"
