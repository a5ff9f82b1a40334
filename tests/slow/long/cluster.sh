#!/bin/sh
# Three machines keep their promise under faults that overlap: links are slow or cut,
# programs are killed and paused, disks fill up, tables are damaged, the power of one or of all
# fails, clocks are set or wrong at a start, fetches are interrupted, and machines are suspended,
# replaced and restarted in turn. Each varved runs its own etcd, and the power also fails in each
# step of joining and leaving.
#
#   tests/slow/long/cluster.sh [FAULTS [SEED]]
#
# The default is 500 faults, which take about a quarter of an hour. It needs etcd and haproxy, and
# root for its own network namespaces and loop devices. MACHINES_KINDS=power_cut,full_disk,… selects
# kinds of faults, which tests/support/python/cluster_faults.py lists.
title="a cluster under faults"
. "$(dirname "$0")/../../support/script.sh"

prepare
log=$build/cluster.log
seed=${2:-$(new_seed)}
MACHINES_FAULTS=${1:-500} VARVE_SEED=$seed \
    MACHINES_LOGS=$build/cluster-logs \
    run_pytest cluster/test_machine_faults.py::Histories >"$log" 2>&1 ||
    fail "the details are in $log and $build/cluster-logs"
grep -q 'namespaces: True; disks: True' "$log" || fail "it needs root, to cut links and power"
shown "$(grep -o 'seed [0-9]*' "$log"): $(grep ' histories' "$log" | tail -1)"
