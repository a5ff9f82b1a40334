#!/bin/sh
# All sequences of up to seven steps, compared with a model, and longer ones at random and with
# threads.
title="all sequences of steps"
. "$(dirname "$0")/../lib/script.sh"

prepare
VARVE_BUDGET=long
CK_FORK=no
TMPDIR=$work
export VARVE_BUDGET CK_FORK TMPDIR
for name in model_orders model_random read_snapshot model_concurrent read_expiry plan_choices; do
    "$build/tests/engine/test_$name" >"$work/$name.log" 2>&1 || {
        tail -40 "$work/$name.log"
        fail "$name"
    }
    sed -n '/sequences of up to/p; /%:/p' "$work/$name.log"
done
shown "sequences of up to seven steps, random walks and concurrent operations match the model"
