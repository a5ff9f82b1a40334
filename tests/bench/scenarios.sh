#!/bin/sh
# Compares what long-lived workloads cost the engine, with both compaction styles, and Debian's
# RocksDB: bytes written to tables, size of the tables, and CPU time.
#
#   sh tests/bench/scenarios.sh [SCENARIO]...
#
# Without arguments it runs all scenarios; `scenarios_bench --list` names them, and RESULTS.md
# describes them. The stores and their data scale with MEMTABLE (2M). Three scenarios run in real
# time, for SECONDS_EACH (40); the others make LENGTH (100) percent of their usual writes. In each
# of ROUNDS (1) rounds the stores take turns, each time with a new directory and process. Prints
# three Markdown tables of medians. A round takes about ten minutes.
title="scenarios"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

rounds=${ROUNDS:-1}
memtable=${MEMTABLE:-2M}
bench=$build/tests/bench/scenarios_bench

# measure SCENARIO COLUMN ENGINE COMPACTION: runs a scenario on a new store, and notes its figures.
measure() {
    "$bench" --scenario="$1" --engine="$3" --compaction="$4" --db="$work/db" \
        --memtable-bytes="$memtable" --length="${LENGTH:-100}" --duration="${SECONDS_EACH:-40}s" \
        >"$work/run" || fail "$2: $1"
    rm -rf "$work/db"
    while read -r figure value; do
        note "$figure" "$1" "$2" "$value"
    done <"$work/run"
}

# print_table FIGURE TITLE CAPTION
print_table() {
    printf '\n%s\n\n' "$3"
    python3 "$root/tests/bench/table.py" --title "$2" \
        --ratio "tiered/RocksDB=varve, tiered/RocksDB" \
        --ratio "leveled/RocksDB=varve, leveled/RocksDB" "$work/$1" || fail "the table of $2"
}

install_packages librocksdb-dev || fail "RocksDB cannot be installed"
prepare
scenarios=${*:-$("$bench" --list)} || fail "the list of scenarios"
for _ in $(seq "$rounds"); do
    for scenario in $scenarios; do
        measure "$scenario" "varve, tiered" varve tiered
        measure "$scenario" "varve, leveled" varve leveled
        measure "$scenario" RocksDB rocksdb leveled
    done
done
echo "Memtables of $memtable, medians of $rounds rounds (minimum–maximum)."
print_table write_amplification "write amplification" \
    "Bytes written to tables for each byte that the client wrote."
print_table space_amplification "space amplification" \
    "Size of the tables for each byte of live data."
print_table cpu_seconds "CPU time" "Seconds of CPU time."
