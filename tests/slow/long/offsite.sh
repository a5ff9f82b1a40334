#!/bin/sh
# Restores from a folder to random moments equal a model in keys, values, expiries and times of
# change, although the server and `varve backup to` were killed, and the folder failed. On one node,
# on a cluster that loses nodes, and with two commands that prune the same folder.
#
#   tests/slow/long/offsite.sh [RESTORES [SEED]]
#
# The default is 50 restores for each of the three, which takes a few minutes. It needs etcd.
title="restores to any moment"
. "$(dirname "$0")/../../support/script.sh"

command -v etcd >/dev/null || fail "etcd is not installed"
prepare
log=$build/offsite.log
seed=${2:-$(new_seed)}
OFFSITE_RESTORES=${1:-50} VARVE_SEED=$seed \
    run_pytest cli/test_offsite_model.py >"$log" 2>&1 ||
    fail "the details are in $log"
shown "$(grep -om1 'seed [0-9]*' "$log"): $(grep -o '[0-9]* restores.*' "$log" | paste -sd ';')"
