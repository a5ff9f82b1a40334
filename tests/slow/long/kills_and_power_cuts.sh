#!/bin/sh
# No acknowledged write is lost by 60 kills under concurrent clients, some of them during
# recovery, or by a power cut after every operation. Set VARVE_SEED to repeat a run.
title="kills and power cuts"
. "$(dirname "$0")/../../support/script.sh"

prepare
TMPDIR=$work
export TMPDIR
FAULTS_KINDS=kill,kill_recovery FAULTS_LIVES=1 "$root/tests/slow/long/linearizable.sh" 0 \
    ${VARVE_SEED:+"$VARVE_SEED"} >"$work/kill.log" 2>&1 || {
    cat "$work/kill.log"
    work= # keep the files for debugging
    fail "kill -9 under writers"
}
cat "$work/kill.log"
VARVE_BUDGET=long "$build/tests/engine/test_recovery_power_cut" >"$work/cut.log" 2>&1 || {
    tail -40 "$work/cut.log"
    fail "power cuts"
}
tail -5 "$work/cut.log"
shown "$(head -n 1 "$work/kill.log"); power cuts: $(tail -n 1 "$work/cut.log")"
