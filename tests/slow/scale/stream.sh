#!/bin/sh
# Streaming a range of 10 million keys as NDJSON increases resident memory by less than 16 MiB.
# COUNT sets a smaller number. The daemon is restarted before the measurement, so that memory for
# loading the keys does not count.
title="NDJSON of ten million keys"
. "$(dirname "$0")/../../support/script.sh"

count=${COUNT:-10000000}
growth_kib_max=16384

resident_kib() {
    sed -n 's/^VmRSS:[^0-9]*\([0-9]*\) kB$/\1/p' "/proc/$daemon/status"
}

# watch_memory FILE: writes the greatest resident size to FILE, until FILE.stop exists.
watch_memory() {
    greatest=0
    until [ -e "$1.stop" ]; do
        now=$(resident_kib)
        [ "${now:-0}" -le "$greatest" ] || greatest=$now
        sleep 0.05
    done
    echo "$greatest" >"$1"
}

prepare
start_varved
awk -v count="$count" 'BEGIN {
    for (i = 0; i < count; i++) # with values of 20 random digits
        printf "{\"key\":\"load/%016d\",\"value\":\"%010d%010d\",\"encoding\":\"utf8\"}\n",
            i, rand() * 2e9, rand() * 2e9
    printf "{\"count\":%d}\n", count
}' | "$build/src/programs/varve" --url "http://$address" import || fail "the load"
curl -sf -X POST "http://$address/admin/compact?wait=true" >/dev/null || fail "compact"
stop_varved
start_varved
curl -sf -H 'Accept: application/x-ndjson' "http://$address/kv/range?limit=1000" >/dev/null ||
    fail "a short stream"
before=$(resident_kib)
watch_memory "$work/memory" &
watcher=$!
begin=$(date +%s%N)
last=$(curl -sf -H 'Accept: application/x-ndjson' "http://$address/kv/range" |
    awk 'END { print NR - 1, $0 }')
end=$(date +%s%N)
: >"$work/memory.stop"
wait $watcher
stop_varved

lines=${last%% *}
echo "$last" | grep -q "^$count {\"count\":$count,\"revision\":[0-9]*,\"truncated\":false}\$" ||
    fail "the stream ended with: $last"
growth=$(($(cat "$work/memory") - before))
rate=$((lines * 1000 / ((end - begin) / 1000000)))
[ $growth -lt $growth_kib_max ] || fail "resident size grew by $growth KiB from $before KiB"
shown "$lines items, $rate items/s, resident size grew by $growth KiB from $before KiB"
