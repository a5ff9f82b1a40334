#!/bin/sh
# config/packaging/release.sh builds Debian packages from the source archive, and they work in a new
# system that runs systemd: installation, upgrades with edited and with refused settings, backup,
# drill, restore, the unit varve-backup, a second store, another directory, TLS and tokens, purge.
#
#   tests/slow/system/packages.sh [RELEASE]     default: bookworm
#
# Needs systemd-nspawn. Takes a few minutes.
title="packages"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"

command -v systemd-nspawn >/dev/null || fail "systemd-nspawn is missing (package systemd-container)"
release=${1:-bookworm}
start_system "$release" packages
install git
cp -a "$clone" "$system/srv/checkout"
as root sh /srv/checkout/config/packaging/release.sh /packages >"$layer/build" 2>&1 ||
    fail "the build: $(tail -20 "$layer/build")"
(cd "$system/packages" && sha256sum --quiet --strict --check SHA256SUMS) || fail "SHA256SUMS"
cmp "$archive" "$system/packages/${archive##*/}" || fail "this system makes another source archive"

for package in "$system"/packages/*.deb; do
    dpkg-deb --extract "$package" "$system/unpacked" || fail "cannot unpack $package"
done
sh "$root/tests/install/hardened.sh" --fortified "$system"/unpacked/usr/bin/* \
    "$system"/unpacked/usr/lib/*/libvarve*.so || fail "the hardening"
for program in varved varve varve-tool; do
    as root "/unpacked/usr/bin/$program" --version | grep -qF "commit $commit)" ||
        fail "$program --version does not name the commit"
done

install lintian
as root sh -c "lintian --allow-root --fail-on error,warning /packages/*.deb" \
    >"$layer/lintian" 2>&1 ||
    fail "$(cat "$layer/lintian")"
install systemd systemd-sysv dbus curl openssl

cp "$root/tests/slow/system/packages_life.sh" "$root/tests/slow/system/life.sh" "$system"
boot_and_run packages_life.sh
shown "on $release: $(grep -c '^+ ' "$system/life.log") steps from installation to purge"
