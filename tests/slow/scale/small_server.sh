#!/bin/sh
# With default settings and a kernel memory limit of 256 MiB, varved survives 130 clients that send
# 10,000 small writes at a time, and 640 clients that send 1,500. Every acknowledged write is there
# afterward.
#
#   tests/slow/scale/small_server.sh [SECONDS [FORM...]]
#
# Each load runs for SECONDS (60) in each FORM: batch, chunked, mset, multi, and pipeline.
title="many large batches in 256 MiB"
. "$(dirname "$0")/../../support/script.sh"

seconds=${1:-60}
[ $# -eq 0 ] || shift

prepare
limit_memory $((256 << 20))
TMPDIR=$(realpath "$work") python3 -B "$root/tests/slow/scale/small_server.py" \
    "$with_memory_limit" "$seconds" "$@" || fail "see above"
shown "each load ran for $seconds s"
