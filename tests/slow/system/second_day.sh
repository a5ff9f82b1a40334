#!/bin/sh
# The guides work in combination, with the packages under a real systemd, on a disk that the store
# fills to 60 %: TLS and tokens, an encrypted backup, its restore on a new machine, a cluster, and
# reboots. It runs once with the usual folders, and once with the data on a disk of its own.
#
#   tests/slow/system/second_day.sh [RELEASE [LAYOUT...]]     default: bookworm usual own
#
# Needs systemd-nspawn and loop devices. SHOW_PACKAGES names a folder that keeps the packages for
# the next run. Takes about ten minutes.
title="second day"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"

command -v systemd-nspawn >/dev/null || fail "systemd-nspawn is missing (package systemd-container)"
release=${1:-bookworm} packages=${SHOW_PACKAGES:-$SHOW_INSIDE/packages}
[ $# -gt 1 ] && shift || set -- usual own

if [ ! -d "$packages" ]; then
    start_system "$release" build
    as root sh $varve/config/packaging/package.sh /packages >"$layer/build" 2>&1 ||
        fail "the packages: $(tail -20 "$layer/build")"
    cp -r "$system/packages" "$packages"
fi

for layout; do
    start_system "$release" "$layout"
    install systemd systemd-sysv dbus curl
    cp -r "$packages" "$system/packages"
    install '/packages/varve_*.deb' '/packages/varved_*.deb'

    disk=/var/lib/private
    [ "$layout" = usual ] || disk=/srv/varve
    mkdir -p "$system$disk" "$layer/disk"
    truncate -s 1536M "$layer/image" && mkfs.ext4 -q -m 0 "$layer/image" &&
        mount -o loop "$layer/image" "$layer/disk" && chmod 700 "$layer/disk" || fail "no disk"

    cp "$root/tests/slow/system/second_day_life.sh" "$root/tests/slow/system/life.sh" "$system"
    for boot in first second third; do
        boot_and_run "second_day_life.sh $layout $boot" --private-network "--bind=$layer/disk:$disk"
        grep '^note: ' "$system/life.log"
    done
    umount "$layer/disk"
done
shown "on $release, in the layouts: $*"
