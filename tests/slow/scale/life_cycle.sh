#!/bin/sh
# One large store through its whole life. A secured varved with default settings and 1 GiB of memory
# is loaded over HTTP with 10 GB that do not compress. Then, under steady reads and writes, it gets
# a continuous backup, a kill -9, a wrong range delete and its undo, and a restore elsewhere.
#
#   tests/slow/scale/life_cycle.sh [GB]
#
# No acknowledged write may be lost, the restore must equal the store, and the engine must keep its
# three bounds. Prints the time, latencies, memory and disk of each step. It takes 20 minutes, and
# needs 45 GB of free disk and the right to make a cgroup: root, or a session of systemd.
title="the life of a large store"
. "$(dirname "$0")/../../support/script.sh"

gb=${1:-10}
disk_gb=$((4 * gb + 5)) # the store, the bucket and the restore, and room for compactions

prepare
require_free_disk "$disk_gb"
limit_memory $((1 << 30))
TMPDIR=$(realpath "$work") python3 -B -u "$root/tests/slow/scale/life_cycle.py" \
    "$gb" "$disk_gb" "$with_memory_limit" || fail "see above"
shown "$gb GB in 1 GiB of memory lost nothing, were restored, and kept the three bounds"
