#!/bin/sh
# Measures how the cost of an operation grows with the number of keys.
#
#   sh tests/bench/growth.sh
#
# Runs the workloads of engine.sh with each of SIZES (2,000,000, 10,000,000 and 50,000,000 keys of
# 16 bytes with values of 100 bytes) on each of ENGINES (varve), ROUNDS (1) times: WRITES
# (5,000,000) overwrites, READS (1,000,000) gets and seeks, full loads and full scans. Prints a
# Markdown table of microseconds per operation. Takes about a quarter of an hour; 50,000,000 keys
# need 20 GB of disk.
title="growth"
. "$(dirname "$0")/../support/script.sh"

sizes=${SIZES:-2000000 10000000 50000000}
engines=${ENGINES:-varve}
rounds=${ROUNDS:-1}
writes=${WRITES:-5000000}
reads=${READS:-1000000}
uncompacted=filluniquerandom,overwrite,readrandom,readmissing,readseq,seekrandom

# note_run COLUMN FILE: adds a figure for each workload in varve-bench's output.
note_run() {
    python3 - "$1" "$2" >>"$work/figures" <<'PY' || fail "the figures of $1"
import json
import sys

column, path = sys.argv[1:]
compacted = False
for line in open(path, encoding="utf-8"):
    run = json.loads(line)
    if run["workload"] == "compact":
        compacted = True
    row = run["workload"] + (", compacted" if compacted else "")
    figure = run["seconds"] if run["workload"] == "compact" else run["us_per_op"]
    print(f"{row.replace('compact, compacted', 'compact, seconds')}\t{column}\t{figure}")

    # Gets that miss the page cache measure the disk.
    if run["workload"] == "readrandom":
        print(f"{row}: bytes from the device\t{column}\t{run['read_device_bytes'] / run['ops']}")
PY
}

# run ENGINE SIZE BENCHMARKS
run() {
    "$build/tests/bench/varve-bench" --engine="$1" --num="$2" --benchmarks="$3" --json \
        --writes="$writes" --reads="$reads" --db="$work/db" >"$work/run.json" ||
        fail "$1, $2 keys: $3"
    rm -rf "$work/db"
    note_run "$1, $2 keys" "$work/run.json"
}

prepare
round=0
while [ $round -lt "$rounds" ]; do
    round=$((round + 1))
    for size in $sizes; do
        for engine in $engines; do
            run "$engine" "$size" fillseq
            run "$engine" "$size" "$uncompacted,compact,readrandom,readhot,readseq"
        done
    done
done
echo "Microseconds per operation, medians of $rounds rounds (minimum–maximum)."
echo
python3 "$root/tests/bench/table.py" --title workload --less-is-better "$work/figures"
