#!/bin/sh
# The space of deleted and overwritten entries is freed. A store is at most 1.3 times as large as
# its live data plus 8 MB in these situations: a minute after most keys were deleted, beside a few
# writes, after a snapshot was released, and after a queue. A seek across the deleted keys takes
# less than a millisecond of processor time. LevelDB and RocksDB run for comparison. SECONDS_QUIET
# and KEYS set other amounts.
title="space comes back"
. "$(dirname "$0")/../../support/script.sh"

prepare
# run ENGINE STYLE SITUATION
run() {
    "$build/tests/bench/garbage_bench" "$work/$1-$2-$3" "$1" "$2" "$3" "${SECONDS_QUIET:-60}" \
        "${KEYS:-100000}" >"$work/$1-$2-$3.line" 2>"$work/$1-$2-$3.log"
}
for situation in deleted trickle snapshot queue; do
    for store in "varve tiered" "varve leveled" "leveldb leveled" "rocksdb leveled"; do
        # shellcheck disable=SC2086 # two words
        run $store $situation &
    done
done
wait
cat "$work"/*.line

# varve has a line for each of two styles and four situations. The fields 4, 8 and 12 of a line are
# the MB on disk, the MB of live data, and the microseconds of a seek.
[ "$(cat "$work"/varve-*.line | wc -l)" -eq 8 ] || fail "$(cat "$work"/varve-*.log)"
cat "$work"/varve-*.line | awk '$4 > 1.3 * $8 + 8 || $12 >= 1000 { bad = 1 } END { exit bad }' ||
    fail "garbage stays, or costs seeks time"
shown "at most 1.3 times the live data and 8 MB, and seeks below 1 ms"
