#!/bin/sh
# Compares the engine with LevelDB and RocksDB: microseconds per operation in the workloads of
# db_bench, with one thread and several, and in scanlatest, a seek followed by 20 steps back.
# libraries.sh has the stores' settings, and explains how to select a newer RocksDB.
#
#   sh tests/bench/engine.sh
#
# The stores have NUM (600,000) keys of 16 bytes with values of 100 bytes, which is more than a
# write buffer. In each of ROUNDS (5) rounds the engines take turns, each time with a new store and
# process. The runs with several threads (THREADS, 2 and 4) do a third of the reads in total. varve
# runs twice with one thread, the second time with software checksums, like Debian's LevelDB.
#
# Those stores fit into the block cache. The rows "beyond the cache" have ten times as many keys.
# Prints a Markdown table of medians with minimum and maximum. Takes about half an hour on two slow
# processors.
#
# KEY_SHAPE (decimal) and VALUE_KIND (binary) set varve-bench's --keys and --values. The key size
# above applies to decimal keys.
title="engine"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"
. "$root/tests/bench/libraries.sh"

num=${NUM:-600000}
key_shape=${KEY_SHAPE:-decimal}
value_kind=${VALUE_KIND:-binary}
rounds=${ROUNDS:-5}
threads_more=${THREADS:-2 4}

# note_run COLUMN ROW-SUFFIX FILE: adds a figure for each workload in varve-bench's output. Those
# after the workload `compact` get rows of their own.
note_run() {
    python3 - "$1" "$2" "$3" >>"$work/figures" <<'EOF' || fail "the figures of $1"
import json
import sys

column, suffix, path = sys.argv[1:]
compacted = False
for line in open(path, encoding="utf-8"):
    run = json.loads(line)
    if run["workload"] == "compact":
        compacted = True
    elif run["workload"] != "filluniquerandom":
        row = run["workload"] + (", compacted" if compacted else "") + suffix
        print(f"{row}\t{column}\t{run['us_per_op']}")
EOF
}

# run COLUMN ROW-SUFFIX BENCHMARKS VARVE-BENCH-ARGUMENT...: a column's name begins with its store.
run() {
    column=$1 suffix=$2 benchmarks=$3
    shift 3
    bench_store "${column%%,*}" --num="$num" --keys="$key_shape" --values="$value_kind" "$@" \
        --benchmarks="$benchmarks" --db="$work/db" >"$work/run.json" || fail "$column: $benchmarks"
    rm -rf "$work/db"
    note_run "$column" "$suffix" "$work/run.json"
}

# one_thread COLUMN VARVE-BENCH-ARGUMENT...
one_thread() {
    column=$1
    shift
    run "$column" "" fillseq,fillrandom,fillsync "$@"
    uncompacted=filluniquerandom,overwrite,readrandom,readmissing,readseq,seekrandom,scanlatest
    run "$column" "" "$uncompacted,compact,readrandom,readhot,readseq" "$@"
}

# more_threads COLUMN VARVE-BENCH-ARGUMENT...
more_threads() {
    column=$1
    shift
    for threads in $threads_more; do
        run "$column" ", $threads threads" fillsync,filluniquerandom,readrandom,readwhilewriting \
            "$@" --threads="$threads" --reads=$((num / 3 + 1))
    done
}

# beyond_cache COLUMN VARVE-BENCH-ARGUMENT...: by default the data is 2.6 times the block cache.
beyond_cache() {
    column=$1
    shift
    run "$column" ", beyond the cache" filluniquerandom,readrandom,seekrandom "$@" \
        --num=$((10 * num)) --reads=$((num / 3 + 1))
}

prepare_libraries
round=0
while [ $round -lt "$rounds" ]; do
    round=$((round + 1))
    one_thread varve
    one_thread "varve, crc in software" --crc=software
    for peer in LevelDB RocksDB "tuned RocksDB"; do
        one_thread "$peer"
    done
    for group in beyond_cache more_threads; do
        for name in varve LevelDB RocksDB "tuned RocksDB"; do
            $group "$name"
        done
    done
done
print_library_versions
echo "Microseconds per operation, $num $key_shape keys with $value_kind values," \
    "medians of $rounds rounds (minimum–maximum)."
echo
python3 "$root/tests/bench/table.py" --title workload --less-is-better --ratio "$best_peer_ratio" \
    --ratio "the same, crc in software=varve, crc in software/$peer_columns" "$work/figures"
