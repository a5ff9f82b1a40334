# shellcheck shell=sh disable=SC2034,SC2154 # it shares variables with the scripts that read it
# Sourced after support/script.sh by the scripts that need new Debian systems. Needs root and
# debootstrap. SHOW_ROOTS names a directory that keeps systems and their packages for the next run.

# All mounts are in a separate mount namespace, and disappear with it.
if [ -z "${SHOW_INSIDE:-}" ]; then
    SHOW_INSIDE=$(mktemp -d) || fail "no folder to work in"
    export SHOW_INSIDE
    unshare --mount sh "$0" "$@"
    status=$?
    rm -rf --one-file-system "$SHOW_INSIDE"
    exit $status
fi
roots=${SHOW_ROOTS:-$SHOW_INSIDE}

# make_system RELEASE: creates a system with only the packages that apt and Node.js need.
make_system() {
    [ -e "$roots/$1/complete" ] && return
    rm -rf --one-file-system "${roots:?}/$1"
    mkdir -p "$roots/archives"
    debootstrap --variant=minbase --include=libatomic1 --cache-dir="$roots/archives" \
        "$1" "$roots/$1" >"$roots/$1.log" 2>&1 || {
        tail -5 "$roots/$1.log"
        fail "debootstrap $1"
    }
    touch "$roots/$1/complete"
}

# Makes the source archive of the last commit. Sets $archive, $commit, and $clone to a checkout.
make_archive() {
    clone=$SHOW_INSIDE/clone
    if [ ! -d "$clone" ]; then
        git clone -q "$root" "$clone" &&
            sh "$clone/config/packaging/release.sh" --source "$SHOW_INSIDE/release" >/dev/null ||
            fail "the source archive"
    fi
    archive=$(echo "$SHOW_INSIDE"/release/*.tar.gz)
    commit=$(git -C "$clone" rev-parse HEAD | cut -c -12)
}

# Where the host's GCC 16 is installed. It can be moved, but needs a glibc no newer than a system's.
gcc_prefix=$(realpath "$(gcc -print-search-dirs | sed -n 's/^install: //p')/../../../..")

# write_gcc_launchers DIRECTORY: writes gcc and gcc-ar for a system with $gcc_prefix at /opt/gcc.
write_gcc_launchers() {
    driver=/opt/gcc/bin/$(gcc -dumpmachine)-gcc
    mkdir -p "$1" &&
        printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$driver" >"$1/gcc" &&
        printf '#!/bin/sh\nexec %s-ar "$@"\n' "$driver" >"$1/gcc-ar" &&
        chmod 755 "$1/gcc" "$1/gcc-ar"
}

# Lends $system the host's GCC, and its Node.js if it has one, because Debian's are too old.
lend_toolchain() {
    mkdir "$system/opt/gcc" && mount --bind -o ro "$gcc_prefix" "$system/opt/gcc" &&
        write_gcc_launchers "$system/usr/local/bin" || return 1
    node=$(command -v node) || return 0
    mkdir "$system/opt/node" &&
        mount --bind -o ro "$(dirname "$(realpath "$node")")/.." "$system/opt/node" &&
        ln -s /opt/node/bin/node /opt/node/bin/npm /opt/node/bin/npx "$system/usr/local/bin"
}

# start_system RELEASE NAME: creates a temporary copy in $system, and unpacks the source archive in
# its folder $varve.
start_system() {
    make_system "$1"
    layer=$SHOW_INSIDE/$1-$2 system=$SHOW_INSIDE/$1-$2/system varve=/srv/sources
    mkdir -p "$layer/changes" "$layer/work" "$system"
    mount -t overlay -o "lowerdir=$roots/$1,upperdir=$layer/changes,workdir=$layer/work" \
        overlay "$system" &&
        mount -t proc proc "$system/proc" &&
        mount -t devpts -o newinstance,ptmxmode=0666 devpts "$system/dev/pts" &&
        mount -t tmpfs tmpfs "$system/dev/shm" &&
        mount --bind "$roots/archives" "$system/var/cache/apt/archives" || fail "cannot mount"
    lend_toolchain || fail "cannot lend GCC and Node.js to $system"
    cp /etc/resolv.conf /etc/hosts "$system/etc"
    # The system uses the host's network, so npm has to trust the same CAs.
    [ -z "${NODE_EXTRA_CA_CERTS:-}" ] || cp "$NODE_EXTRA_CA_CERTS" "$system/etc/host-ca.pem"
    make_archive
    mkdir -p "$system$varve" && tar -C "$system$varve" --strip-components=1 -xf "$archive" ||
        fail "cannot unpack $archive"
}

# as USER [NAME=VALUE...] COMMAND...: runs COMMAND in $system, with a new environment. Uses
# pivot_root, because in a chroot users cannot create namespaces, which they can on a real system.
as() {
    who=$1
    shift
    unshare --mount sh -ec 'cd "$0"; pivot_root . mnt; umount -l /mnt; exec "$@"' "$system" \
        chroot --userspec="$who:$who" / env -i HOME=/tmp \
        PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
        ${NODE_EXTRA_CA_CERTS:+NODE_EXTRA_CA_CERTS=/etc/host-ca.pem} "$@"
}

# install PACKAGE...: installs packages as root.
install() {
    as root DEBIAN_FRONTEND=noninteractive \
        sh -c "apt-get -qq update && apt-get -qq -y --no-install-recommends install $*" \
        >"$layer/install" 2>&1 || fail "$system: $*: $(tail -3 "$layer/install")"
}

# boot_and_run 'SCRIPT [ARGUMENT...]' [OPTION...]: boots $system with these options of
# systemd-nspawn. The system runs its /SCRIPT with sh -ex as a service, and then shuts down. The
# output is in its /life.log.
boot_and_run() {
    cat >"$system/etc/systemd/system/life.service" <<END
[Unit]
After=multi-user.target

[Service]
Type=oneshot
ExecStart=/bin/sh -c 'sh -ex /$1 >/life.log 2>&1 && touch /lived'
ExecStopPost=/bin/sh -c 'journalctl -n 40 -u "varve*" >/journal.log; systemctl poweroff --no-block'
END
    shift
    mkdir -p "$system/etc/systemd/system/multi-user.target.wants"
    ln -sf ../life.service "$system/etc/systemd/system/multi-user.target.wants/life.service"
    rm -f "$system/lived"
    ! mountpoint -q "$system/proc" || umount "$system/proc" "$system/dev/shm" "$system/dev/pts"
    timeout -k 5 600 systemd-nspawn --directory="$system" --boot --register=no --keep-unit \
        --console=pipe --machine="varve-$$" "$@" </dev/null >"$layer/boot" 2>&1
    [ -e "$system/lived" ] ||
        fail "$(tail -n 30 "$layer/boot" "$system/journal.log" "$system/life.log")"
}
