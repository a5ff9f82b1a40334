#!/bin/sh
# Compares the engine and the service of this tree with those of an earlier commit, in the workloads
# of engine.sh and http.sh. Both are built, and run side by side in turns of 10 ms (turns.py). So
# times are twice as long as usual and rates half as high, but their ratios are steady.
#
#   sh tests/bench/before.sh COMMIT [engine|threads|service]
#
# The engine's WORKLOADS use NUM (600,000) keys, and one thread or each of THREADS (2 4). The
# service's KINDS (requests.lua) use KEYS (20,000) keys and each of CONNECTIONS (1 32 256 1024).
# There are ROUNDS (5) rounds. BEFORE_BUILD names a finished build of COMMIT. Prints Markdown tables
# of medians; a ratio above 1 means that this tree is faster. With HEAD as COMMIT the ratios show
# the noise that is left. Takes a quarter of an hour.
title="comparison with the commit before"
. "$(dirname "$0")/../support/script.sh"

commit=${1:?name the commit to compare with}
num=${NUM:-600000}
rounds=${ROUNDS:-5}
# Short workloads are repeated, because they last only a few turns.
missing=readmissing,readmissing,readmissing scans=readseq,readseq,readseq,readseq,readseq
syncs=fillsync,fillsync,fillsync,fillsync,fillsync
alone=${WORKLOADS:-$syncs,fillseq,fillrandom,filluniquerandom,overwrite,$(
    )readrandom,$missing,$scans,seekrandom,compact,readrandom,readhot,readhot,$scans}
together=${WORKLOADS:-$syncs,filluniquerandom,readrandom,readwhilewriting}

# table FILE TITLE [OPTION...]
table() {
    file=$1 heading=$2
    shift 2
    echo
    python3 "$root/tests/bench/table.py" --title "$heading" --paired --ratio ratio=after/before \
        "$@" "$work/$file"
}

# pair START NOTE: calls `START COLUMN` for both builds, in an order that alternates with $round.
# It starts a process and sets $group to the processes that take turns together, that one first.
# If the process writes its results to a FIFO, it adds that to $fifos. When both have ended, calls
# `NOTE COLUMN`.
pair() {
    groups='' fifos='' order="before after"
    [ $((round % 2)) = 0 ] || order="after before"
    for column in $order; do
        "$1" "$column"
        kill -STOP $!
        groups="$groups $group"
    done
    # shellcheck disable=SC2086 # two words each
    (cd "$work" && python3 "$root/tests/bench/turns.py" ${fifos:+--barrier $fifos} $groups) ||
        fail "turns.py"
    for group in $groups; do
        wait "${group%%,*}" || fail "$1"
    done
    "$2" before
    "$2" after
}

engine_start() {
    mkfifo "$work/$1.fifo"
    bench=$work/$1/tests/bench/varve-bench
    [ -x "$bench" ] || bench=$work/$1/src/programs/varve-bench # as in older builds
    unit=s # older builds take seconds without a unit
    "$bench" --help | grep -q -e --duration=SECONDS && unit=
    # Processors differ in speed too, so both builds get the same ones, one for each thread.
    taskset -c "0-$((threads - 1))" \
        "$bench" --engine=varve --num="$num" --threads="$threads" \
        --reads="$reads" ${DURATION:+"--duration=$DURATION$unit"} --benchmarks="$workloads" --json \
        --db="$work/$1.db" >"$work/$1.fifo" &
    group=$! fifos="$fifos $1.fifo"
}

engine_note() {
    rm -rf "$work/$1.db" "$work/$1.fifo"
    sed -E 's/.*"workload": ?"([^"]*)".*"us_per_op": ?([0-9.e+-]*).*/\1 \2/' "$work/$1.fifo.out" |
        while read -r workload us; do
            note "engine-$threads" "$workload${compacted:-}" "$1" "$us"
            [ "$workload" != compact ] || compacted=", compacted"
        done
}

# compare_workloads THREADS WORKLOADS READS
compare_workloads() {
    threads=$1 workloads=$2 reads=$3
    for round in $(seq "$rounds"); do
        pair engine_start engine_note
    done
    table "engine-$threads" "microseconds per operation; threads: $threads" --less-is-better
}

compare_engine() {
    compare_workloads 1 "$alone" "$num"
}

# As many reads as in engine.sh. They are over so soon that single rounds differ by 20 %, so take 30
# rounds or more. With DURATION, random workloads run for that many seconds instead.
compare_threads() {
    for count in ${THREADS:-2 4}; do
        compare_workloads "$count" "$together" $((num / 3 + 1))
    done
}

service_start() {
    read -r pid url <"$work/$1.daemon"
    processor_ticks "$pid" >"$work/$1.ticks"
    wrk -t1 -c"$clients" -d"${SECONDS_EACH:-4}" -s "$root/tests/bench/requests.lua" "$url" -- \
        "varved-$kind" "${KEYS:-20000}" 100 >"$work/$1.out" &
    group=$!,$pid
}

service_note() {
    read -r pid url <"$work/$1.daemon"
    used=$(($(processor_ticks "$pid") - $(cat "$work/$1.ticks")))
    # shellcheck disable=SC2046 # column requests rate p50 p99 errors
    set -- "$1" $(sed -n 's/^RESULT //p' "$work/$1.out")
    [ "${6:-1}" -eq 0 ] || fail "requests of $kind failed"
    note rates "$kind, $clients" "$1" "$3"
    note costs "$kind, $clients" "$1" \
        "$(awk -v t=$used -v hz="$ticks_per_s" -v n="$2" 'BEGIN { print t / hz * 1e6 / n }')"
}

start_servers() {
    for column in before after; do
        port=$((port + 1))
        "$work/$column/src/programs/varved" --listen "127.0.0.1:$port" \
            --data-dir "$work/$column.db" 2>>"$work/varved.log" &
        daemon=$! daemons="${daemons:-} $!"
        echo "$daemon http://127.0.0.1:$port" >"$work/$column.daemon"
        wait_for "http://127.0.0.1:$port/health/ready"
    done
    clients=256
    for kind in put put; do # fills both, and warms them up
        pair service_start true
    done
}

stop_servers() {
    for daemon in $daemons; do
        { kill "$daemon" && wait "$daemon"; } || fail "varved did not stop cleanly"
    done
    daemon='' daemons=''
    rm -rf "$work/before.db" "$work/after.db"
}

# Each round has new servers, or a lucky memory layout would count in all rounds. Batches come last,
# because they leave the two memtables at different sizes, on which the cost of a read depends.
compare_service() {
    for round in $(seq "$rounds"); do
        start_servers
        for kind in ${KINDS:-get get-raw scan put batch}; do
            counts=${CONNECTIONS:-1 32 256 1024}
            [ "$kind" != scan ] || counts=1
            for clients in $counts; do
                pair service_start service_note
            done
        done
        stop_servers
    done
    table rates "requests per second; connections"
    table costs "microseconds of the server's processor time per request" --less-is-better
}

prepare
trap 'kill -9 ${daemons:-} 2>/dev/null; clean_up' EXIT
ln -s "$build" "$work/after"
if [ -n "${BEFORE_BUILD:-}" ]; then
    ln -s "$BEFORE_BUILD" "$work/before"
else
    git -C "$root" archive --prefix=tree/ "$commit" | tar -x -C "$work" || fail "no such commit"
    # In older commits varve-bench is among the programs, and needs no tests.
    tests=true bench=tests/bench/varve-bench
    [ ! -d "$work/tree/src/programs/bench" ] || tests=false bench=src/programs/varve-bench
    { meson setup "$work/before" "$work/tree" --buildtype=release -Dtests=$tests &&
        ninja -C "$work/before" src/programs/varved "$bench"; } >"$work/build.log" 2>&1 ||
        fail "the build of $commit"
fi
echo "Medians of $rounds rounds (minimum–maximum)."
for part in ${2:-engine threads service}; do
    "compare_$part"
done
