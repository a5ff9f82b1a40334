#!/bin/sh
# spectral, redocly, newman and promtool accept the interface's documents, a real Prometheus scrapes
# varved, and requests generated from the OpenAPI document get the responses that it describes.
title="tools of others"
. "$(dirname "$0")/../lib/script.sh"

work=$(mktemp -d) || fail "no folder to work in"
sh "$root/tests/run.sh" all api >"$work/run.log" 2>&1 || {
    cat "$work/run.log"
    fail "tests/run.sh all api"
}
shown "tests/run.sh all api: $(tail -n 1 "$work/run.log")"
