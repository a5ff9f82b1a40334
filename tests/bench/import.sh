#!/bin/sh
# Compares `varve import` with the rate at which the server takes the same lines as ready-made
# batches of 5,000, which curl sends one after another on one connection.
#
#   sh tests/bench/import.sh
#
# The export has KEYS (1,000,000) keys of 16 bytes with values of VALUE_BYTES (100). Each load goes
# into a new store. Prints a Markdown table of the medians of ROUNDS (3) rounds. Takes 20 seconds.
title="import"
. "$(dirname "$0")/../support/script.sh"

keys=${KEYS:-1000000}
rounds=${ROUNDS:-3}

# measure COLUMN COMMAND...: times the command, which loads all keys into a new store.
measure() {
    column=$1
    shift
    start_varved
    begin=$(date +%s%N)
    "$@" >"$work/load.log" 2>&1 || fail "$column: $(tail -c 300 "$work/load.log")"
    end=$(date +%s%N)
    [ "$("$build/src/programs/varve" --url "http://$address" count)" = "$keys" ] ||
        fail "$column: keys are missing"
    note rates "keys per second" "$column" "$((keys * 1000000 / ((end - begin) / 1000)))"
    kill_varved
    rm -rf "$work/data"
}

prepare
awk -v keys="$keys" -v value="$(head -c "${VALUE_BYTES:-100}" /dev/urandom | base64 -w0)" 'BEGIN {
    for (i = 1; i <= keys; i++)
        printf "{\"key\":\"%016d\",\"value\":\"%s\",\"encoding\":\"base64\",\"revision\":%d}\n",
            i, value, i
}' >"$work/export"
split -l 5000 -a 6 "$work/export" "$work/batch-"
echo "{\"count\":$keys}" >>"$work/export"

# A configuration for curl with a request for each batch. "next" separates them, so drop the first.
for batch in "$work"/batch-*; do
    printf 'next\nurl = "%s"\nrequest = POST\nupload-file = "%s"\nfail\nsilent\nshow-error\n' \
        "http://$address/kv/batch" "$batch"
    printf 'header = "%s"\n' "Content-Type: application/x-ndjson" "Expect:"
done | sed 1d >"$work/batches"
sync "$work/export" "$work"/batch-*
round=0
while [ $round -lt "$rounds" ]; do
    round=$((round + 1))
    measure "varve import" "$build/src/programs/varve" --url "http://$address" import "$work/export"
    measure "ready-made batches" curl --config "$work/batches"
done
echo "$keys keys, medians of $rounds rounds (minimum–maximum)."
echo
python3 "$root/tests/bench/table.py" --title import \
    --ratio "ratio=varve import/ready-made batches" "$work/rates"
