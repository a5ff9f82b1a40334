#!/bin/sh
# Concurrent histories are linearizable, and writes continue, while the daemon is killed and
# stopped, its disk fails, becomes full and returns damaged data, file descriptors run out, and
# compactions are requested.
#
#   tests/slow/long/linearizable.sh [SECONDS [SEED]]
#
# Runs for ten minutes by default. Prints each violation with its seed. To repeat it:
#
#   FAULTS_LIVES=1 tests/slow/long/linearizable.sh 0 SEED
#
# FAULTS_KINDS=kill,full_disk,… selects kinds of faults, which nemesis.py lists.
# A run mostly waits, so RUNS can start several side by side. This checks 2,000 histories:
#
#   RUNS=8 FAULTS_LIVES=25 tests/slow/long/linearizable.sh 0
title="linearizability under faults"
. "$(dirname "$0")/../../support/script.sh"

seconds=${1:-600}
seed=${2:-$(new_seed)}
prepare
rm -f "$build"/linear-*.log
runs=
# The seeds of the runs are far apart, because each run counts up from its own.
for run in $(seq "${RUNS:-1}"); do
    FAULTS_SECONDS=$seconds VARVE_SEED=$((seed + (run - 1) * 100000)) VARVE_BUDGET=long \
        run_pytest server/history/test_faults.py >"$build/linear-$run.log" 2>&1 &
    runs="$runs $!"
done
passed=true
for run in $runs; do
    wait "$run" || passed=false
done
grep -hE 'seed [0-9]+|^[0-9]+ lives' "$build"/linear-*.log | sort -u
$passed || fail "violations; the details are in $build/linear-*.log"
shown "seed $seed: $(awk '/^[0-9]+ lives/ { n += $3 } END { print n }' "$build"/linear-*.log)" \
    "histories"
