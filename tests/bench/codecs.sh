#!/bin/sh
# varve has base64 and JSON code of its own only because libb64 and jansson need at least twice the
# instructions for a value of 100 bytes. Needs valgrind, and takes a few seconds.
title="own base64 and JSON code"
. "$(dirname "$0")/../lib/script.sh"

command -v valgrind >/dev/null || fail "valgrind is not installed"
prepare

# Prints the instructions per call of a function of codec_bench, which calls each 1,000 times.
instructions() {
    valgrind -q --tool=callgrind --toggle-collect="$1" --callgrind-out-file="$work/counts" \
        "$build/tests/bench/codec_bench" &&
        awk '/^totals:/ { print int($2 / 1000) }' "$work/counts"
}

for task in encode decode parse; do
    own=$(instructions "run_${task}_own") && library=$(instructions "run_${task}_library") ||
        fail "codec_bench failed"
    echo "$task: $own instructions, with the library $library"
    [ "$own" -gt 0 ] && [ "$library" -ge $((2 * own)) ] || fail "the library would do to $task"
done
shown "the libraries need at least twice the instructions"
