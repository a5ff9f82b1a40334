#!/bin/sh
# Runs a command with a private /usr/local and /etc. The command can install files there as on any
# machine, and they disappear afterwards.
#
#   tests/install/apart.sh COMMAND...
set -eu

# The first call makes a temporary folder, and starts this script again in a mount namespace. APART
# names that folder, and so also tells the command that it has such a namespace.
if [ -z "${APART:-}" ]; then
    as=--map-root-user
    [ "$(id -u)" -ne 0 ] || as=--fork
    unshare --mount $as true || {
        echo "This test needs a mount namespace: run it as root, in a container with" \
            "CAP_SYS_ADMIN, or where users may create namespaces (not in a chroot)." >&2
        exit 1
    }
    APART=$(mktemp -d)
    export APART
    trap 'rm -rf --one-file-system "$APART"' EXIT
    unshare --mount $as sh "$0" "$@"
    exit
fi

mkdir -p "$APART/local/bin" "$APART/machine"

# GCC and Node.js are often installed in /usr/local, and must remain available.
mount --bind /usr/local "$APART/machine"
for name in cc gcc node npm npx; do
    [ ! -e "/usr/local/bin/$name" ] || ln -s "$APART/machine/bin/$name" "$APART/local/bin"
done

cp -a /etc "$APART" 2>/dev/null || : # without files that this user cannot read
mount --bind "$APART/local" /usr/local
mount --bind "$APART/etc" /etc
exec "$@"
