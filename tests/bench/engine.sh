#!/bin/sh
# Compares the engine with Debian's packages of LevelDB and RocksDB: microseconds per operation
# in the workloads of db_bench, with one thread and several. All have varve's default sizes of cache
# and write buffer, and its compression, lz4. Only LevelDB lacks that, and does not compress.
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
title="engine"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

num=${NUM:-600000}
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

# run COLUMN ROW-SUFFIX BENCHMARKS VARVE-BENCH-ARGUMENT...
run() {
    column=$1 suffix=$2 benchmarks=$3
    shift 3
    [ "$column" = LevelDB ] || set -- "$@" --compression=lz4
    "$build/tests/bench/varve-bench" --num="$num" "$@" --benchmarks="$benchmarks" --json \
        --cache-bytes=256M --db="$work/db" >"$work/run.json" || fail "$column: $benchmarks"
    rm -rf "$work/db"
    note_run "$column" "$suffix" "$work/run.json"
}

# one_thread COLUMN VARVE-BENCH-ARGUMENT...
one_thread() {
    column=$1
    shift
    run "$column" "" fillseq,fillrandom,fillsync "$@"
    uncompacted=filluniquerandom,overwrite,readrandom,readmissing,readseq,seekrandom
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

install_packages libleveldb-dev librocksdb-dev || fail "LevelDB and RocksDB cannot be installed"
prepare
round=0
while [ $round -lt "$rounds" ]; do
    round=$((round + 1))
    one_thread varve --engine=varve
    one_thread "varve, crc in software" --engine=varve --crc=software
    one_thread LevelDB --engine=leveldb
    one_thread RocksDB --engine=rocksdb
    beyond_cache varve --engine=varve
    beyond_cache LevelDB --engine=leveldb
    beyond_cache RocksDB --engine=rocksdb
    more_threads varve --engine=varve
    more_threads LevelDB --engine=leveldb
    more_threads RocksDB --engine=rocksdb
done
echo "Microseconds per operation, $num keys, medians of $rounds rounds (minimum–maximum)."
echo
python3 "$root/tests/bench/table.py" --title workload --less-is-better \
    --ratio "vs. better peer=varve/LevelDB,RocksDB" \
    --ratio "the same, crc in software=varve, crc in software/LevelDB,RocksDB" "$work/figures"
