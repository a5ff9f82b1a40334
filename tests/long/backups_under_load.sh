#!/bin/sh
# Checkpoints and backups under load have the state of the model at the revision that they report.
# An old checkpoint stays valid after every log segment was recycled. ROUNDS of ten each.
title="checkpoints and backups"
. "$(dirname "$0")/../lib/script.sh"

prepare
CK_FORK=no
TMPDIR=$work
export CK_FORK TMPDIR
round=0
while [ $round -lt "${ROUNDS:-3}" ]; do
    round=$((round + 1))
    for name in checkpoint backup; do
        "$build/tests/engine/test_backup_$name" >"$work/$name.log" 2>&1 || {
            tail -40 "$work/$name.log"
            fail "$name"
        }
        tail -n 1 "$work/$name.log"
    done
done
shown "10 checkpoints and 10 backups under load in each of $round rounds"
