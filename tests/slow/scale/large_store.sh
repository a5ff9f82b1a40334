#!/bin/sh
# The bounds on space, writes and shape hold at real size: for 40 GB that do not compress, with
# default options, under a memory limit of 1 GiB. The store is loaded, read, loses its older half
# key by key, and has a fifth of the rest overwritten. Before that, 20 GB are loaded into another
# store in a random order, at full speed, and no tier may exceed 12 runs. GB sets another size.
#
# It needs 48 GB of free disk, and the right to make a cgroup: root, or a session of systemd.
title="large store"
. "$(dirname "$0")/../../support/script.sh"

gb=${GB:-40}
disk_gb=$((gb + gb / 8 + 3)) # an eighth for garbage, and 3 GB for the WAL and running compactions

prepare
require_free_disk "$disk_gb"
limit_memory $((1 << 30))

# run ORDER GB: takes a new store through the steps for that order of keys.
run() {
    "$with_memory_limit" "$build/tests/slow/scale/large_store" "$1" "$work/db" "$2" "$disk_gb" ||
        fail "$1 keys: the store has broken a bound, or was killed (status $?)"
    rm -r "$work/db"
    echo
}

run random $(((gb + 1) / 2))
run sorted "$gb"
shown "$gb GB in 1 GiB of memory kept the three bounds after each step"
