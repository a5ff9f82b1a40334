#!/bin/sh
# Random batches from 32 clients on a few hot keys have the results that they would have one by one,
# in the order of their revisions, and none is refused for conflicts. The daemon has eight event
# loops. Keys expire, the disk becomes full, syncs fail, and the power is cut. No response shows a
# write that is lost afterwards.
#
#   tests/slow/long/serializable.sh [BATCHES [SEED]]
#
# Compares 100,000 batches by default. It needs root, for a disk on a loop device.
title="serializable batches"
. "$(dirname "$0")/../../support/script.sh"

batches=${1:-100000}
seed=${2:-$(new_seed)}
prepare
log=$build/serializable.log
SERIAL_BATCHES=$batches VARVE_SEED=$seed VARVE_BUDGET=long \
    run_pytest server/history/test_serializable.py::WithPowerCuts >"$log" 2>&1 || {
    grep '^E ' "$log" | head -n 20
    fail "seed $seed; the details are in $log"
}
shown "seed $seed: $(grep '^compared ' "$log")"
