#!/bin/sh
# Runs a command on a disk like a cloud's network volume: ext4 with a journal, on a block device
# that moves MB_PER_S (125) megabytes a second, and completes each write LATENCY_MS (0) later. The
# command finds the empty file system in the variable SLOW_DISK.
#
#   sudo sh tests/bench/slow_disk.sh COMMAND...
#
# The device is a loop device over QEMU's throttle and nbdkit's delay, and keeps up to 4 GiB in
# memory. It needs root, and Debian's packages qemu-system-common, nbdkit, libnbd-bin, and fuse3.
#
# The kernel's own throttle (io.max, or blkio) cannot stand in for such a volume. It grants its
# budget in slices of 100 ms, and stops all writes once a slice is used up. Beside any busy writer,
# syncs then take up to a slice, however little is queued ahead of them.
set -eu
# In a mount namespace of its own, no mount outlives the script.
[ -n "${SLOW_DISK:-}" ] || SLOW_DISK=pending exec unshare --mount sh "$0" "$@"

folder=$(mktemp -d)
qemu='' nbdkit='' device=''
clean_up() {
    set +e
    ! mountpoint -q "$SLOW_DISK" || umount --lazy "$SLOW_DISK"
    [ -z "$device" ] || losetup --detach "$device"
    ! mountpoint -q "$folder/throttled" || umount --lazy "$folder/throttled"
    wait # for nbdfuse
    [ -z "$nbdkit" ] || kill "$nbdkit"
    [ -z "$qemu" ] || kill "$qemu"
    umount --lazy "$folder"
    rmdir "$folder"
}
trap clean_up EXIT
trap 'exit 1' INT TERM

mount -t tmpfs -o size=4g tmpfs "$folder"
export SLOW_DISK="$folder/disk"
mkdir "$SLOW_DISK"
touch "$folder/throttled"
truncate --size 4G "$folder/image"
mkfs.ext4 -q -T largefile -E lazy_itable_init=0,lazy_journal_init=0 "$folder/image"

# QEMU could export the file itself, but its FUSE export mixes up the data of throttled writes.
qemu-storage-daemon --object "throttle-group,id=limit,x-bps-total=${MB_PER_S:-125}000000" \
    --blockdev "file,node-name=image,filename=$folder/image" \
    --blockdev throttle,node-name=slow,throttle-group=limit,file=image \
    --nbd-server "addr.type=unix,addr.path=$folder/socket" \
    --export nbd,id=slow,node-name=slow,writable=on --daemonize --pidfile "$folder/qemu.pid"
qemu=$(cat "$folder/qemu.pid")

socket=$folder/socket
if [ "${LATENCY_MS:-0}" != 0 ]; then # even without a delay, another hop would add some latency
    socket=$folder/delayed
    nbdkit --unix "$socket" --pidfile "$folder/nbdkit.pid" --threads 64 --filter delay \
        nbd socket="$folder/socket" export=slow delay-write="${LATENCY_MS}ms"
    until [ -s "$folder/nbdkit.pid" ]; do sleep 0.1; done
    nbdkit=$(cat "$folder/nbdkit.pid")
fi

nbdfuse --connections 1 "$folder/throttled" "nbd+unix:///slow?socket=$socket" &
until [ -s "$folder/throttled" ]; do
    kill -0 $!
    sleep 0.1
done

device=$(losetup --find --show --direct-io=on "$folder/throttled")
mount "$device" "$SLOW_DISK"
"$@"
