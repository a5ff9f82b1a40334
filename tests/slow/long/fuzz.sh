#!/bin/sh
# Coverage-guided fuzzing of every target in tests/fuzz, with clang's libFuzzer, AddressSanitizer
# and UndefinedBehaviorSanitizer.
#
#   tests/slow/long/fuzz.sh [SECONDS [TARGET...]]
#
# Each target runs for SECONDS (60). Inputs that reach new code are kept in build-fuzz/corpus. The
# smallest set with the same coverage is copied to tests/fuzz/corpus, which every run of the test
# suite replays. An input that fails stays in build-fuzz.
title="fuzzing"
. "$(dirname "$0")/../../support/script.sh"

seconds=${1:-60}
[ $# -eq 0 ] || shift
if [ $# -eq 0 ]; then
    for source in "$root"/tests/fuzz/fuzz_*.c; do
        name=${source##*/fuzz_}
        set -- "$@" "${name%.c}"
    done
fi
kept=$root/tests/fuzz/corpus
kept_bytes=300 # maximum size of an input in tests/fuzz/corpus

for target; do
    programs="$programs tests/fuzz/fuzz_$target"
done
# set_up FOLDER OPTION...: configures a build with these options, and builds $programs in it.
set_up() {
    folder=$1
    shift
    [ -f "$folder/build.ninja" ] || meson setup "$folder" "$root" "$@" >/dev/null ||
        fail "meson setup"
    # shellcheck disable=SC2086 # a list
    ninja -C "$folder" --quiet $programs >"$folder/fuzz.log" 2>&1 || {
        tail -20 "$folder/fuzz.log"
        fail "the build"
    }
}
# The ordinary build writes the first inputs of a target, and the other one has libFuzzer.
set_up "$build" --buildtype=release
CC=${FUZZ_CC:-clang-19} && export CC
set_up "$root/build-fuzz" -Dbuildtype=debugoptimized -Doptimization=1 -Dwerror=false \
    -Dfuzzer=true -Dc_args=-fsanitize=fuzzer-no-link -Db_sanitize=address,undefined -Db_lundef=false

cd "$root/build-fuzz" || fail "no folder build-fuzz"
# Some targets use Check's assertions, which work outside a test only if Check does not fork.
export ASAN_OPTIONS=quarantine_size_mb=16 CK_FORK=no
mkdir -p "$kept"
said=
for target; do
    corpus=corpus/$target small=small/$target
    rm -rf "$small"
    mkdir -p "$corpus" "$small"
    touch "$kept/$target"
    "$build/tests/fuzz/fuzz_$target" --write "$corpus" "$kept/$target" || fail "seeds of $target"
    "tests/fuzz/fuzz_$target" -max_total_time="$seconds" -len_control=0 -entropic=0 -timeout=20 \
        -rss_limit_mb=2048 -print_final_stats=1 "$corpus" >"$target.log" 2>&1 || {
        tail -40 "$target.log"
        fail "$target; the input is in $root/build-fuzz"
    }
    find "$corpus" -type f -size "+${kept_bytes}c" -delete
    "tests/fuzz/fuzz_$target" -merge=1 "$small" "$corpus" >>"$target.log" 2>&1 ||
        fail "the selection of $target"
    # The file in tests/fuzz/corpus has each input as a line of hexadecimal digits.
    for input in "$small"/*; do
        [ -f "$input" ] || continue # all inputs may have been too large
        od -An -v -tx1 "$input" | tr -d ' \n'
        echo
    done | sort >"$kept/$target"
    runs=$(sed -n 's/^stat::number_of_executed_units: *//p' "$target.log" | head -n 1)
    said="$said $target $runs"
done
shown "runs:$said"
