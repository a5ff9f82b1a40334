#!/bin/sh
# Slots move between three groups of three nodes while clients use them through any node. Nodes and
# etcds are killed and paused at any step, the driver among them; requests are lost or late; moves
# are aborted. Nothing is lost, no deleted key comes back, and each slot has exactly one owner. A
# continuous backup, whose sender is killed too, has no gap. It is restored to 50 random times, and
# each group equals a model at the revision that it has reached. Then 1 GB moves while its driver is
# killed ten times, and slots move while writers saturate them.
#
#   [OFFSITE_S3=minio] tests/slow/long/moves.sh [MOVES [SEED]]
#
# The default is 100 moves, which take about half an hour. It needs etcd. The backup goes to a
# folder, unless OFFSITE_S3 names a real S3 server: minio, or rclone 1.65 or later.
title="moves under faults"
. "$(dirname "$0")/../../support/script.sh"

prepare
log=$build/moves.log
seed=${2:-$(new_seed)}
MOVES=${1:-100} VARVE_SEED=$seed MEGABYTES=${MEGABYTES:-1000} \
    run_pytest cluster/test_moves.py >"$log" 2>&1 ||
    fail "the details are in $log"
moves="$(grep -o 'seed [0-9]*' "$log"): $(grep ' moves' "$log" | tail -1)"
shown "$moves; $(grep -o '[0-9]* kills.*' "$log" | paste -sd ';')"
