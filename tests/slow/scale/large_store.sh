#!/bin/sh
# The bounds on space, writes and shape hold at real size: for 40 GB that do not compress, with
# default options, under a memory limit of 1 GiB. The store is loaded, read, loses its older half
# key by key, and has a fifth of the rest overwritten. GB sets another size.
#
# It needs 48 GB of free disk, and the right to make a cgroup: root, or a session of systemd.
title="large store"
. "$(dirname "$0")/../../support/script.sh"

gb=${GB:-40}
disk_gb=$((gb + gb / 8 + 3)) # an eighth for garbage, and 3 GB for the WAL and running compactions
memory_bytes=$((1 << 30))

# with_memory_limit COMMAND...: runs the command in a cgroup that has memory_bytes and no swap.
with_memory_limit() {
    # With cgroups of version 2, systemd owns the tree.
    if [ ! -d /sys/fs/cgroup/memory ]; then
        [ "$(id -u)" -eq 0 ] && manager=--system || manager=--user
        systemd-run "$manager" --quiet --scope -p MemoryMax="$memory_bytes" -p MemorySwapMax=0 "$@"
        return
    fi

    group=/sys/fs/cgroup/memory$(sed -n 's/^[0-9]*:memory://p' /proc/self/cgroup)/varve-$$
    mkdir "$group" || fail "no cgroup can be made"
    echo "$memory_bytes" >"$group/memory.limit_in_bytes" && echo 0 >"$group/memory.swappiness" &&
        sh -c 'echo $$ >"$0/cgroup.procs" && exec "$@"' "$group" "$@"
    status=$?
    rmdir "$group"
    return $status
}

prepare
free_gb=$(($(df --output=avail --block-size=1 "$work" | tail -n 1) / 1000000000))
[ "$free_gb" -ge "$disk_gb" ] ||
    fail "it needs $disk_gb GB of disk, but $build has only $free_gb GB free"
with_memory_limit true || fail "the memory cannot be limited"

with_memory_limit "$build/tests/slow/scale/large_store" "$work/db" "$gb" "$disk_gb" ||
    fail "the store has broken a bound, or was killed (status $?)"
shown "$gb GB in 1 GiB of memory kept the three bounds after each step"
