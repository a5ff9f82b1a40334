#!/bin/sh
# A hot counter: many clients add to one key, on both ports of varved and in Redis with
# `appendfsync always`, directly and behind webdis. Plain puts show the rate without conflicts.
#
#   sh tests/bench/counter.sh
#
# There are CLIENTS (64) connections. varved runs with each number of event loops in LOOPS (1 8 32).
# Over HTTP, wrk sends requests for SECONDS_EACH (5). On the Redis ports, redis-benchmark sends
# REQUESTS (30,000) commands. Plain puts write values of 100 bytes to KEYS (20,000) keys. In each of
# ROUNDS (3) rounds the servers take turns. Fails if a counter differs from its successful adds.
# Installs Debian's wrk, redis-server and webdis if necessary. Prints Markdown tables of medians.
# Takes 3 minutes.
title="counter"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"
. "$root/tests/bench/peers.sh"

rounds=${ROUNDS:-3}
clients=${CLIENTS:-64}
loop_counts=${LOOPS:-1 8 32}
requests=${REQUESTS:-30000}
keys=${KEYS:-20000}
value_bytes=100
resp_port=$((port + 3))

# load_http PORT KIND KEYS: runs wrk with a KIND of requests.lua. Sets $succeeded to the number of
# successful requests, $rate to those per second, and $refused_percent to the share of the others.
load_http() {
    # A request may starve for the whole run, which wrk would count as an error after two seconds.
    wrk -t1 -c"$clients" -d"${SECONDS_EACH:-5}s" --timeout 60s -s "$root/tests/bench/requests.lua" \
        "http://127.0.0.1:$1" -- "$2" "$3" $value_bytes >"$work/wrk.log" || fail "wrk"
    refused=$(sed -n 's/^ *Non-2xx or 3xx responses: //p' "$work/wrk.log")
    refused=${refused:-0}
    # shellcheck disable=SC2046 # RESULT requests rate p50 p99 errors
    set -- $(sed -n 's/^RESULT //p' "$work/wrk.log")

    # Any other error is a broken connection, which leaves the outcome of its request unknown.
    if [ "${1:-0}" -eq 0 ] || [ "$5" -ne "$refused" ]; then
        fail "requests have got no response: $(cat "$work/wrk.log")"
    fi
    succeeded=$(($1 - refused))
    rate=$(($2 * succeeded / $1))
    refused_percent=$(divide $((100 * refused)) "$1")
}

# load_resp PORT OPTION... COMMAND...: runs redis-benchmark, and sets $succeeded and $rate. That
# program stops at the first error reply, so the script then fails and shows the reply.
load_resp() {
    redis-benchmark -c "$clients" -n "$requests" --csv -p "$@" >"$work/benchmark.log" 2>&1 ||
        fail "redis-benchmark: $(cat "$work/benchmark.log")"
    succeeded=$requests
    rate=$(sed -n 's/^"[^"]*","\([0-9.]*\)".*/\1/p' "$work/benchmark.log")
    [ -n "$rate" ] || fail "redis-benchmark printed no rate"
}

divide() {
    awk -v dividend="$1" -v divisor="$2" 'BEGIN { print divisor ? dividend / divisor : 0 }'
}

# check_counter PORT KEY UNANSWERED: fails unless the counter has the $succeeded adds of the last
# load. It may also have up to UNANSWERED adds whose responses the load has not waited for.
check_counter() {
    count=$(redis-cli -p "$1" get "$2")
    [ "${count:-0}" -ge "$succeeded" ] && [ "${count:-0}" -le $((succeeded + $3)) ] ||
        fail "$2 on port $1 is ${count:-absent} after $succeeded successful adds"
}

wal_syncs() {
    curl -sf "http://$address/metrics" | sed -n 's/^varve_wal_syncs_total //p'
}

# measure_varved TABLE COLUMN LOAD...: runs the load, and notes its rate in the table. Also notes
# how many successful requests have shared a sync.
measure_varved() {
    table=$1 column=$2
    shift 2
    syncs_before=$(wal_syncs)
    "$@"
    syncs=$(($(wal_syncs) - syncs_before))
    note "$table" "$loops" "$column" "$rate"
    note syncs "$loops" "$column" "$(divide "$succeeded" $syncs)"
    [ "$table" != http ] || note refusals "$loops" "$column" "$refused_percent"
}

# Measures a new store with $loops event loops. requests.lua names the key "counter".
varved_turn() {
    rm -rf "$work/data"
    export VARVE_HTTP_THREADS="$loops" VARVE_RESP_LISTEN="127.0.0.1:$resp_port"
    start_varved

    measure_varved http add load_http "$port" varved-add 1
    check_counter $resp_port counter "$clients" # wrk leaves one request open on each connection
    measure_varved http "get and put" load_http "$port" varved-get-and-put 1
    measure_varved http put load_http "$port" varved-put "$keys"

    measure_varved resp INCR load_resp $resp_port INCR resp-counter
    check_counter $resp_port resp-counter 0
    measure_varved resp SET load_resp $resp_port -r "$keys" -d $value_bytes -t set
    stop_varved
}

# note_in_all_rows TABLE COLUMN VALUE: Redis has no setting for loops, so each row gets its figure.
note_in_all_rows() {
    for row in $loop_counts; do
        note "$1" "$row" "$2" "$3"
    done
}

redis_turn() {
    redis-cli -p $redis_port flushall >/dev/null

    load_http $webdis_port webdis-add 1
    check_counter $redis_port counter "$clients"
    note_in_all_rows http "webdis INCR" "$rate"
    note_in_all_rows refusals "webdis INCR" "$refused_percent"

    load_resp $redis_port INCR resp-counter
    check_counter $redis_port resp-counter 0
    note_in_all_rows resp "Redis INCR" "$rate"
    load_resp $redis_port -r "$keys" -d $value_bytes -t set
    note_in_all_rows resp "Redis SET" "$rate"
}

prepare
install_packages wrk curl || fail "wrk cannot be installed"
install_server redis-server
install_server webdis
start_redis
start_webdis
for _ in $(seq "$rounds"); do
    for loops in $loop_counts; do
        varved_turn
    done
    redis_turn
done

printf 'Successful requests per second over HTTP, from %d clients.\n\n' "$clients"
python3 "$root/tests/bench/table.py" --title "HTTP, loops" --ratio "add/put=add/put" \
    --ratio "add/webdis=add/webdis INCR" "$work/http"
printf '\nRequests over HTTP that were refused, percent. No other table counts them.\n\n'
python3 "$root/tests/bench/table.py" --title "refused, loops" "$work/refusals"
printf '\nCommands per second on the Redis port. None has failed.\n\n'
python3 "$root/tests/bench/table.py" --title "Redis port, loops" --ratio "INCR/SET=INCR/SET" \
    --ratio "INCR/Redis=INCR/Redis INCR" "$work/resp"
printf "\nSuccessful requests for each sync of varved's WAL.\n\n"
python3 "$root/tests/bench/table.py" --title "per sync, loops" "$work/syncs"
