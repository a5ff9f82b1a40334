#!/bin/sh
# A restore from a distant bucket does not wait for one object after the other. With 20 ms added to
# each request, 7,000 objects of changes take at most a sixth of the 140 s that this would cost.
#
#   tests/slow/scale/far_bucket.sh [OTHER-VARVE-TOOL]
#
# Given the varve-tool of another build, it measures that too, and compares with its time instead.
title="a distant bucket"
. "$(dirname "$0")/../../support/script.sh"

prepare
log=$build/far_bucket.log
OTHER_TOOL=${1:-} TMPDIR=$work run_pytest slow/scale/far_bucket.py >"$log" 2>&1 ||
    fail "the details are in $log"
shown "$(grep -om1 '[0-9]* objects in .*' "$log")"
