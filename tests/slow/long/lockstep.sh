#!/bin/sh
# 128 to 1,024 clients send at the same moments for 30 s each, and all of them get their responses.
# SECONDS_EACH shortens it.
title="lock-step clients"
. "$(dirname "$0")/../../support/script.sh"

prepare
start_varved
for clients in 128 256 512 1024; do
    "$build/tests/server/lockstep" --address "$address" --clients $clients \
        --seconds "${SECONDS_EACH:-30}" || fail "$clients clients"
    curl -sf -o /dev/null --max-time 5 "http://$address/health" || fail "no health after $clients"
done
stop_varved
shown "no connection stalled, no request failed"
