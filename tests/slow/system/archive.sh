#!/bin/sh
# The portable archive works for an ordinary user, in a root that has only a shell: as a single
# server, and as a cluster of three. It finds the system's CAs wherever they are. Then it is
# installed as archive.md says, in a system with systemd, and the commands of access.md run there.
#
#   tests/slow/system/archive.sh [ARCHIVE]
#
# Without an argument it builds the archive. Needs systemd-nspawn. Takes about five minutes.
title="archive"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"
. "$root/config/packaging/dependencies.sh"

work=$(mktemp -d) || fail "no folder to work in"
if [ $# -eq 0 ]; then
    sh "$root/config/packaging/archive.sh" "$work" >"$work/build" 2>&1 ||
        fail "the build: $(tail -20 "$work/build")"
    set -- "$work"/varve-*.tar.gz
fi

# The shell is BusyBox, which is linked statically.
bare=$work/root
mkdir -p "$bare/bin" "$bare/dev" "$bare/etc" "$bare/srv" "$bare/proc" "$bare/opt/my varve" &&
    extract_packages "$work/busybox" busybox-static &&
    cp "$(find "$work/busybox" -type f -name busybox -path '*/bin/*')" "$bare/bin/sh" &&
    mknod -m 666 "$bare/dev/null" c 1 3 &&
    tar -xf "$1" -C "$bare/opt/my varve" --strip-components=1 &&
    cp "$root/tests/slow/system/archive_life.sh" "$bare/srv/life.sh" &&
    chown 7070 "$bare/srv" "$bare/etc" || fail "cannot make the root"

# archive_life.sh ends by becoming a varved with the process id 1, as in a container.
timeout -s KILL 600 unshare --net --pid --kill-child --mount-proc="$bare/proc" \
    sh -ec 'ip link set lo up; exec env -i "$(command -v chroot)" "$@"' sh \
    --userspec=7070:7070 "$bare" /bin/sh -ex /srv/life.sh >"$work/life" 2>&1
[ -e "$bare/srv/lived" ] || fail "$(tail -n 15 "$bare"/srv/*.log "$work/life")"

# The other release of Debian has other versions of all libraries.
release=trixie
grep -q 'Debian 12' "$bare/opt/my varve/share/doc/varve/licenses/SOURCES" || release=bookworm
start_system $release archive
install systemd systemd-sysv dbus openssl
cp "$1" "$system"
commands=$(sed -n '/^\$ sudo tar /,/daemon-reload/p' "$root/config/guides/archive.md" |
    sed 's/^\$ //; s/sudo //; s/daemon-reload &&/enable varved/')
as root sh -ec "$commands" || fail "the commands of archive.md"
: >"$system/etc/machine-id"
PATH="$bare/opt/my varve/bin:$PATH" python3 -B "$root/tests/install/guides/access.py" "$system" ||
    fail access.md

shown "$(du -m "$1" | cut -f1) MiB serve alone and as three nodes, and under systemd on $release"
