#!/bin/sh
# Compares `varve import` with the rate at which the server takes the same lines as ready-made
# batches of 5,000, which curl sends one after another on one connection. Also imports a CSV file
# whose records become documents of the same size.
#
#   sh tests/bench/import.sh
#
# The export has KEYS (1,000,000) keys of 16 bytes with values of VALUE_BYTES (100). Each load goes
# into a new store. Prints a Markdown table of the medians of ROUNDS (3) rounds. Takes 2 minutes.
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
    ("$@" >"$work/load.log" 2>&1 && times >"$work/times") ||
        fail "$column: $(tail -c 300 "$work/load.log")"
    end=$(date +%s%N)
    # The second line of `times` has the command's user and system time, as in 0m1.50s 0m0.20s.
    client_ms=$(awk -F '[ms]' 'NR == 2 { print int((($1 + $3) * 60 + $2 + $4) * 1000) }' \
        "$work/times")
    server_ms=$(($(processor_ticks "$daemon") * 1000 / $(getconf CLK_TCK)))
    [ "$("$build/src/programs/varve" --url "http://$address" count)" = "$keys" ] ||
        fail "$column: keys are missing"
    note rates "keys per second" "$column" "$((keys * 1000000 / ((end - begin) / 1000)))"
    note rates "client's CPU time, ms" "$column" "$client_ms"
    note rates "server's CPU time, ms" "$column" "$server_ms"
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

# Without its text, the document of a row has 47 bytes.
awk -v keys="$keys" -v text="$(base64 -w0 /dev/urandom | head -c $((${VALUE_BYTES:-100} - 47)))" '
BEGIN {
    print "id,city,text"
    for (i = 1; i <= keys; i++)
        printf "%016d,NY,%s\n", i, text
}' >"$work/table.csv"

# A configuration for curl with a request for each batch. "next" separates them, so drop the first.
for batch in "$work"/batch-*; do
    printf 'next\nurl = "%s"\nrequest = POST\nupload-file = "%s"\nfail\nsilent\nshow-error\n' \
        "http://$address/kv/batch" "$batch"
    printf 'header = "%s"\n' "Content-Type: application/x-ndjson" "Expect:"
done | sed 1d >"$work/batches"
sync "$work/export" "$work/table.csv" "$work"/batch-*
round=0
while [ $round -lt "$rounds" ]; do
    round=$((round + 1))
    measure "varve import" "$build/src/programs/varve" --url "http://$address" import "$work/export"
    measure "varve import of CSV" "$build/src/programs/varve" --url "http://$address" import \
        "$work/table.csv" --key id
    measure "ready-made batches" curl --config "$work/batches"
done
echo "$keys keys, medians of $rounds rounds (minimum–maximum)."
echo
python3 "$root/tests/bench/table.py" --title import \
    --ratio "ratio=varve import/ready-made batches" "$work/rates"
