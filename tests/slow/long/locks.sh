#!/bin/sh
# Fifty holders of one lock, a mixture of the clients for Python and JavaScript and of varve lock,
# on a cluster that loses a machine again and again. Holders and waiters are killed and paused. No
# guarded write of a former holder is accepted, and no two holders work at once.
#
#   tests/slow/long/locks.sh [FAULTS]
#
# The default is 120 faults, which take about ten minutes. It needs etcd and Node.js.
title="fifty holders of one lock"
. "$(dirname "$0")/../../support/script.sh"

prepare
. "$root/config/packaging/dependencies.sh"
install_packages python3-httptools || fail "httptools cannot be installed"
log=$build/locks.log
VARVE=${VARVE:-$build/src/programs/varve} HOLDERS=50 HOLDERS_FAULTS=${1:-120} \
    run_pytest clients/test_lock_contention.py >"$log" 2>&1 || fail "the details are in $log"
grep -q ' 0 refused' "$log" && fail "no former holder has tried to write"
shown "$(grep -o '50 holders.*' "$log")"
