#!/bin/sh
# Hostile traffic of all kinds for 60 s. Meanwhile a normal client has a p99 latency below 100 ms.
# Afterwards the daemon uses as much memory and as many descriptors as before. SECONDS_EACH shortens
# it. A first round of 30 s fills the caches before memory is measured; the allocator may keep 16
# MiB. With the argument `resp`, the traffic goes to resp_listen.
title="hostile traffic"
. "$(dirname "$0")/../../support/script.sh"

prepare
VARVE_MEMTABLE_BYTES=8MiB VARVE_BLOCK_CACHE_BYTES=16MiB
export VARVE_MEMTABLE_BYTES VARVE_BLOCK_CACHE_BYTES
resp_port=
if [ "${1:-}" = resp ]; then
    resp_port=$((port + 1))
    export VARVE_RESP_LISTEN=127.0.0.1:$resp_port
fi
start_varved
python3 -B "$root/tests/server/load/hostile.py" --address "$address" \
    --pid "$daemon" --lockstep "$build/tests/server/lockstep" --seconds "${SECONDS_EACH:-60}" \
    --senders 1000 --clients 1024 --p99-ms-max 100 --growth-mib-max 16 \
    ${resp_port:+--resp-port "$resp_port"} >"$work/hostile.log" 2>&1 || {
    cat "$work/hostile.log"
    fail "$(grep '^FAILED' "$work/hostile.log" | tr '\n' ' ')"
}
cat "$work/hostile.log"
stop_varved
shown "$(grep '^healthy' "$work/hostile.log"); $(grep '^memory' "$work/hostile.log")"
