#!/bin/sh
# No acknowledged write is lost by kill -9 under 8 writers in 50 cycles, or by a power cut after
# every operation. Set VARVE_SEED to repeat a run.
title="kills and power cuts"
. "$(dirname "$0")/../lib/script.sh"

prepare
TMPDIR=$work
export TMPDIR
"$build/tests/crash/kill/kill_writers" --varved "$VARVED" --cycles 50 --set memtable_entries=2000 \
    >"$work/kill.log" 2>&1 || {
    cat "$work/kill.log"
    work= # keep the files for debugging
    fail "kill -9 under writers"
}
cat "$work/kill.log"
VARVE_BUDGET=long "$build/tests/crash/test_power_cut" >"$work/cut.log" 2>&1 || {
    tail -40 "$work/cut.log"
    fail "power cuts"
}
tail -5 "$work/cut.log"
shown "$(tail -n 1 "$work/kill.log"); power cuts: $(tail -n 1 "$work/cut.log")"
