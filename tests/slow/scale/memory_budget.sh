#!/bin/sh
# Resident memory stays below the memory budget + 64 MiB during writes, compactions, random reads
# and scans of much more data. NUM sets a smaller number.
title="one budget"
. "$(dirname "$0")/../../support/script.sh"

budget=$((64 << 20))
most_kib=$(((budget >> 10) + 64 * 1024))
prepare
"$build/tests/bench/varve-bench" --db="$work/db" --num="${NUM:-1000000}" --value-bytes=1000 \
    --reads=200000 --threads=2 --benchmarks=fillrandom,readrandom,seekrandom,readseq,stats \
    --memory-budget=$budget --cache-bytes=$((16 << 20)) --memtable-bytes=$((8 << 20)) \
    >"$work/bench.log" 2>&1 &
daemon=$! # killed when the script ends

# The kernel records the peak size. The loop keeps the last value before the process ends.
peak=0
while kill -0 "$daemon" 2>/dev/null; do
    seen=$(sed -n 's/^VmHWM:[^0-9]*\([0-9]*\) kB$/\1/p' "/proc/$daemon/status" 2>/dev/null)
    peak=${seen:-$peak}
    sleep 0.05
done
wait "$daemon" || {
    tail -20 "$work/bench.log"
    fail "the run"
}
daemon=
grep '^memory:' "$work/bench.log" || fail "no account of memory"
[ "$peak" -gt 0 ] || fail "the resident size was never seen"
[ "$peak" -le "$most_kib" ] || fail "resident size was $peak KiB, the goal is $most_kib KiB"
shown "resident size was at most $peak KiB, with a budget of $((budget >> 10)) KiB and 64 MiB more"
