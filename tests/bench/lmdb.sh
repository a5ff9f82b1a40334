#!/bin/sh
# Compares the engine's reads with those of Debian's LMDB: microseconds for a get, for a seek with a
# new iterator, for a step of a scan, and for a seek followed by 20 steps back, and what a second
# thread gains.
#
#   sh tests/bench/lmdb.sh
#
# The stores have NUM (1,000,000) keys of 16 bytes with values of 100 bytes, and fit into memory.
# A fresh store was just loaded in random order; varve has not compacted it yet. An
# overwritten one then got twice as many random writes as it has keys. A compacted one was loaded in
# order, which is LMDB's best case. In each of ROUNDS (3) rounds the engines take turns, each time
# with a new store and process, and make READS (200,000) gets and seeks. The times include making
# each key and checking each result, which brings the ratios nearer to 1. Prints two Markdown tables
# of medians. Takes about two minutes.
#
# KEY_SHAPE (decimal) and VALUE_KIND (binary) set varve-bench's --keys and --values. The key size
# above applies to decimal keys. So do the rows for "4 families", which other shapes omit. Time keys
# are loaded in time order instead of random order.
title="lmdb"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

num=${NUM:-1000000}
key_shape=${KEY_SHAPE:-decimal}
value_kind=${VALUE_KIND:-binary}
reads=${READS:-200000}
rounds=${ROUNDS:-3}

# bench WORKLOADS ARGUMENT...: writes a line "workload microseconds" for each to $work/times.
bench() {
    workloads=$1
    shift
    "$build/tests/bench/varve-bench" --engine="$engine" --db="$work/db" --num="$num" --json \
        --keys="$key_shape" --values="$value_kind" --reads="$reads" --cache-bytes=256M \
        --benchmarks="$workloads" "$@" >"$work/run.json" || fail "$column: $workloads"
    sed 's/.*"workload":"\([a-z]*\)".*"us_per_op":\([0-9.]*\).*/\1 \2/' "$work/run.json" \
        >"$work/times"
}

# time_of WORKLOAD: the time of its last run. Earlier ones warm the caches.
time_of() {
    awk -v name="$1" '$1 == name { time = $2 } END { print time }' "$work/times"
}

# state ROW LOAD ARGUMENT...: fills a new store with the workloads LOAD, and notes its read times.
state() {
    row=$1 load=$2
    shift 2
    rm -rf "$work/db"
    bench "$load,readrandom,seekrandom,readrandom,readseq,scanlatest" "$@"
    for pair in get:readrandom seek:seekrandom next:readseq "20 steps back:scanlatest"; do
        printf '%s, %s\t%s\t%s\n' "$row" "${pair%:*}" "$column" "$(time_of "${pair#*:}")"
    done >>"$work/figures"
}

# Notes what a second thread gains, on the store that `state` has left.
second_thread() {
    for threads in 1 2; do
        bench readrandom,readrandom,seekrandom --use-existing-db --threads=$threads
        echo "$(time_of readrandom) $(time_of seekrandom)"
    done >"$work/threads"
    awk -v column="$column" 'NR == 1 { get = $1; seek = $2 }
        NR == 2 { printf "get\t%s\t%f\nseek\t%s\t%f\n", column, get / $1, column, seek / $2 }' \
        "$work/threads" >>"$work/gains"
}

# both COMMAND...: runs the command for varve, and then for LMDB.
both() {
    engine=varve column=varve
    "$@"
    engine=lmdb column=LMDB
    "$@"
}

compacted() {
    state compacted fillseq,compact
    second_thread
}

install_packages liblmdb-dev || fail "LMDB cannot be installed"
prepare
round=0
while [ $round -lt "$rounds" ]; do
    round=$((round + 1))
    both compacted
    both state fresh filluniquerandom
    both state overwritten filluniquerandom,overwrite,overwrite
    if [ "$key_shape" = decimal ]; then
        both state "compacted, 4 families" fillseq,compact --families=4
    fi
done
echo "Microseconds per operation, $num $key_shape keys with $value_kind values," \
    "medians of $rounds rounds (minimum–maximum)."
echo
python3 "$root/tests/bench/table.py" --title read --less-is-better --paired \
    --ratio "vs. LMDB=varve/LMDB" "$work/figures"
echo
echo "Reads per second of two threads, divided by those of one, on the compacted store."
echo
python3 "$root/tests/bench/table.py" --title "two threads" --paired --ratio "vs. LMDB=varve/LMDB" \
    "$work/gains"
