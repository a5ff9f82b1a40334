#!/bin/sh
# Replays seeds twice, each time in a new process with other addresses, and compares the traces.
#
#   replays_equally.sh COUNT PROGRAM...
set -eu
count=$1
shift
traces=$(mktemp -d)
trap 'rm -r "$traces"' EXIT

first=$((${VARVE_SEED:-0} * 1000000)) # as in simulator/runner.c
for program; do
    for seed in $(seq "$first" $((first + count - 1))); do
        echo "'$program' $seed"
        "$program" "$seed" >"$traces/first"
        "$program" "$seed" >"$traces/second"
        cmp "$traces/first" "$traces/second"
    done
done
