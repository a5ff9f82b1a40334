#!/bin/sh
# Runs benchmarks in their short forms, and puts their tables into RESULTS.md. Secondary tables,
# such as CPU times and percentiles, go into secondary.txt. It also updates the table in README.md
# and its chart.
#
#   sh tests/bench/results.sh [NAME]...
#
# The names are engine, engine_ycsb, cold, scenarios, wear, lmdb, http, cost, raw, resp, counter,
# latency, changes, scaling, breadth, cluster and shards.
#
# Without arguments it runs all, which takes three hours on two processors. ROUNDS overrides
# the number of rounds, and ROCKSDB and VALKEY select newer peers. The machine should be idle.
title="results"
. "$(dirname "$0")/../support/script.sh"

settings_of() {
    case $1 in
    engine) echo "ROUNDS=${ROUNDS:-5} THREADS=2" ;;
    engine_ycsb) echo "ROUNDS=${ROUNDS:-3}" ;;
    cold) echo "ROUNDS=${ROUNDS:-9}" ;;
    cost) ;;
    scenarios | wear) echo "ROUNDS=${ROUNDS:-1}" ;;
    http) echo "ROUNDS=${ROUNDS:-3} CONNECTIONS='32 256'" ;;
    resp) echo "ROUNDS=${ROUNDS:-3}" ;;
    lmdb) echo "ROUNDS=${ROUNDS:-7}" ;;
    raw | counter | changes | cluster) echo "ROUNDS=${ROUNDS:-3}" ;;
    latency) echo "ROUNDS=${ROUNDS:-5} PICTURE=tests/bench/latency.png" ;;
    scaling | breadth) echo "ROUNDS=${ROUNDS:-3}" ;;
    shards) echo "ROUNDS=${ROUNDS:-2}" ;;
    *) return 1 ;;
    esac
}

[ $# -gt 0 ] ||
    set -- engine engine_ycsb cold scenarios wear lmdb http cost raw resp counter latency \
        changes scaling breadth cluster shards
prepare
export SHOW_BUILD="$build"
unset BESIDE # the recorded tables show only this build
failed=
for name; do
    command="$(settings_of "$name") sh tests/bench/$name.sh" || fail "there is no benchmark $name"
    command=${command# }
    echo "$command"
    if (cd "$root" && eval "$command") >"$work/tables"; then
        python3 -B "$root/tests/bench/results.py" "$name" "$command" "$work/tables" ||
            failed="$failed $name"
    else
        failed="$failed $name"
    fi
    cat "$work/tables"
done
[ -z "$failed" ] || fail "these have failed:$failed"
shown "updated tests/bench/RESULTS.md, tests/bench/secondary.txt, and README.md"
