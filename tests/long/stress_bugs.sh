#!/bin/sh
# varve-tool stress finds the seeded bugs that a load with kills can find. For each other bug this
# prints why it cannot.
#
#   tests/long/stress_bugs.sh [BUG...]
#
# Bugs that are named are tried, whatever is expected of them.
title="stress finds seeded bugs"
. "$(dirname "$0")/../lib/script.sh"

prepare
TMPDIR=$work python3 -B "$root/tests/crash/stress_bugs.py" "$build" "$@" || fail "see above"
shown "each one that its kind can find"
