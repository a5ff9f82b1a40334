#!/bin/sh
# Slots move between three groups of three nodes while clients use them on both ports. The command
# is killed, overtaken and aborted, its requests are lost or late, and nodes are killed, at any of
# its steps. Nothing is lost, no deleted key comes back, and each slot has exactly one owner.
#
#   tests/long/moves.sh [MOVES [SEED]]
#
# The default is 100 moves, which take about seven minutes. It needs etcd.
title="moves under faults"
. "$(dirname "$0")/../lib/script.sh"

prepare
log=$build/moves.log
VARVE=$build/src/programs/varve MOVES=${1:-100} VARVE_SEED=${2:-} \
    python3 -B "$root/tests/daemon/contract.py" moves >"$log" 2>&1 ||
    fail "the details are in $log"
shown "$(grep -o 'seed [0-9]*' "$log"): $(grep ' moves' "$log" | tail -1)"
