#!/bin/sh
# varve has JSON code of its own only because jansson needs at least twice the
# instructions for a value of 100 bytes. Needs valgrind, and takes a few seconds.
title="own JSON code"
. "$(dirname "$0")/../support/script.sh"

command -v valgrind >/dev/null || fail "valgrind is not installed"
prepare

# Prints the instructions per call of a function of codec_bench, which calls each 1,000 times.
instructions() {
    valgrind -q --tool=callgrind --toggle-collect="$1" --callgrind-out-file="$work/counts" \
        "$build/tests/bench/codec_bench" &&
        awk '/^totals:/ { print int($2 / 1000) }' "$work/counts"
}

own=$(instructions run_parse_own) && library=$(instructions run_parse_library) ||
    fail "codec_bench failed"
echo "parse: $own instructions, with the library $library"
[ "$own" -gt 0 ] && [ "$library" -ge $((2 * own)) ] || fail "the library would do"
shown "jansson needs at least twice the instructions"
