#!/bin/sh
# Damages stores until 2,000 (or $1) have needed a repair, and compares what repair and recovery
# mode salvage give back and report with a model. VARVE_SEED selects other stores.
title="repair of damaged stores"
. "$(dirname "$0")/../lib/script.sh"

prepare
stores=${1:-2000}
CK_FORK=no VARVE_STORES=$stores "$build/tests/engine/test_repair_repair" || fail "see above"
shown "$stores stores: whole blocks and frames are given back, and each loss with a trace is named"
