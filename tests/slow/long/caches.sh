#!/bin/sh
# A cache with a size of 1 GiB, on a disk of 2 GiB: 10 GiB of writes get no 507, a key that is read
# all the time survives, and no key outside the prefix is touched. On one node, and on three.
#
#   tests/slow/long/caches.sh [MIB]
#
# It needs etcd, 5 GiB of memory, 10 GiB of disk for temporary files, and root for the loop devices.
title="caches with a size"
. "$(dirname "$0")/../../support/script.sh"

prepare
log=$build/caches.log
CACHE_MIB=${1:-1024} run_pytest server/routes/test_caches.py::Churn >"$log" 2>&1 ||
    fail "the details are in $log"
shown "$(grep -o '[13] node(s).*' "$log" | paste -sd ';')"
