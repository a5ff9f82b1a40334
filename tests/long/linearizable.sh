#!/bin/sh
# Concurrent histories are linearizable, and writes continue, while the daemon is killed and
# stopped, its disk fails, becomes full and returns damaged data, file descriptors run out, and
# compactions are requested.
#
#   tests/long/linearizable.sh [SECONDS [SEED]]
#
# Runs for ten minutes by default. Prints each violation with its seed. To repeat it:
#
#   FAULTS_LIVES=1 tests/long/linearizable.sh 0 SEED
#
# FAULTS_KINDS=kill,full_disk,… selects kinds of faults, which nemesis.py lists.
# A run mostly waits, so RUNS can start several side by side. This checks 2,000 histories:
#
#   RUNS=8 FAULTS_LIVES=25 tests/long/linearizable.sh 0
title="linearizability under faults"
. "$(dirname "$0")/../lib/script.sh"

seconds=${1:-600}
seed=${2:-$(new_seed)}
prepare
VARVE_TOOL=$build/src/programs/varve-tool FAULTS=$build/tests/daemon/faults.so
export VARVE_TOOL FAULTS
rm -f "$build"/linear-*.log
runs=
for run in $(seq "${RUNS:-1}"); do
    FAULTS_SECONDS=$seconds VARVE_SEED=$((seed + (run - 1) * 100000)) VARVE_BUDGET=long \
        python3 -B "$root/tests/daemon/contract.py" faults >"$build/linear-$run.log" 2>&1 &
    runs="$runs $!"
done
passed=true
for run in $runs; do
    wait "$run" || passed=false
done
grep -hE '^(AssertionError: )?seed|^[0-9]+ lives' "$build"/linear-*.log | sort -u
$passed || fail "violations; the details are in $build/linear-*.log"
shown "seed $seed: $(awk '/^[0-9]+ lives/ { n += $3 } END { print n }' "$build"/linear-*.log)" \
    "histories"
