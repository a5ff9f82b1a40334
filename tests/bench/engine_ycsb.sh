#!/bin/sh
# Compares the engine with LevelDB and RocksDB in the workloads A to F of YCSB: microseconds per
# operation, with one thread and the settings of engine.sh.
#
#   sh tests/bench/engine_ycsb.sh
#
# The stores have NUM (200,000) keys of 16 bytes with values of 1,000 bytes, YCSB's record size.
# That is three write buffers, and fits into the block cache. In each of ROUNDS (3) rounds the
# engines take turns, each time with a new store and process, and make READS (100,000) operations of
# each workload. Writes are not synced. Prints a Markdown table of medians with minimum and maximum.
# Takes about three minutes.
#
# KEY_SHAPE (decimal) and VALUE_KIND (binary) set varve-bench's --keys and --values. The key size
# above applies to decimal keys.
title="engine_ycsb"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"
. "$root/tests/bench/libraries.sh"

num=${NUM:-200000}
key_shape=${KEY_SHAPE:-decimal}
value_kind=${VALUE_KIND:-binary}
reads=${READS:-100000}
rounds=${ROUNDS:-3}

# This is the order that YCSB recommends: D and E come last, because they add keys. The full scan
# before A warms the caches.
workloads=filluniquerandom,readseq,ycsba,ycsbb,ycsbc,ycsbf,ycsbd,ycsbe

# run STORE: loads a new store, and notes the time of each workload.
run() {
    column=$1
    bench_store "$column" --num="$num" --reads="$reads" --value-bytes=1000 --db="$work/db" \
        --keys="$key_shape" --values="$value_kind" --benchmarks=$workloads >"$work/run.json" ||
        fail "$column: $workloads"
    rm -rf "$work/db"
    note_time ycsba "A: 50 % reads, 50 % updates"
    note_time ycsbb "B: 95 % reads, 5 % updates"
    note_time ycsbc "C: only reads"
    note_time ycsbd "D: 95 % reads of the newest keys, 5 % inserts"
    note_time ycsbe "E: 95 % scans of 1 to 100 keys, 5 % inserts"
    note_time ycsbf "F: 50 % reads, 50 % read-modify-writes"
}

# note_time WORKLOAD ROW: notes the time of a workload in the last run.
note_time() {
    note figures "$2" "$column" \
        "$(sed -n "s/.*\"workload\":\"$1\".*\"us_per_op\":\([0-9.]*\).*/\1/p" "$work/run.json")"
}

prepare_libraries
round=0
while [ $round -lt "$rounds" ]; do
    round=$((round + 1))
    for name in varve LevelDB RocksDB "tuned RocksDB"; do
        run "$name"
    done
done
print_library_versions
echo "Microseconds per operation, $num $key_shape keys with $value_kind values," \
    "medians of $rounds rounds (minimum–maximum)."
echo
python3 "$root/tests/bench/table.py" --title workload --less-is-better --ratio "$best_peer_ratio" \
    "$work/figures"
