#!/bin/sh
# The upgrade from the previous release and the way back, with the Debian packages of both under a
# real systemd. A client writes all the time, and the unit varve-backup runs. No acknowledged write
# is lost, the backup continues without a gap, and the tokens stay as they are.
#
#   tests/slow/system/package_upgrade.sh [RELEASE [COMMIT]]     default: bookworm, and 0.7.0
#
# Needs systemd-nspawn. SHOW_PACKAGES and OLD_PACKAGES name folders that keep the packages of the
# two releases for the next run. Takes about ten minutes. upgrade.sh covers clusters.
title="upgrade of the packages"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"

command -v systemd-nspawn >/dev/null || fail "systemd-nspawn is missing (package systemd-container)"
release=${1:-bookworm} old_commit=${2:-c50bfe9c}
new_packages=${SHOW_PACKAGES:-$SHOW_INSIDE/new} old_packages=${OLD_PACKAGES:-$SHOW_INSIDE/old}

# build_packages SOURCES FOLDER: builds the sources in that folder of $system, unless FOLDER exists.
build_packages() {
    [ ! -d "$2" ] || return 0
    as root sh "$1/config/packaging/package.sh" /packages >"$layer/build" 2>&1 ||
        fail "the packages of $1: $(tail -20 "$layer/build")"
    mv "$system/packages" "$2"
}

start_system "$release" build
git -C "$root" archive --prefix=srv/old/ "$old_commit" | tar -x -C "$system" ||
    fail "no commit $old_commit"
build_packages /srv/old "$old_packages"
build_packages "$varve" "$new_packages"

start_system "$release" upgrade
install systemd systemd-sysv dbus curl
cp -r "$old_packages" "$system/old"
cp -r "$new_packages" "$system/new"
install '/old/varve_*.deb' '/old/varved_*.deb'

cp "$root/tests/slow/system/package_upgrade_life.sh" "$root/tests/slow/system/life.sh" "$system"
boot_and_run package_upgrade_life.sh --private-network
shown "on $release: $(sed -n 's/^note: //p' "$system/life.log")"
