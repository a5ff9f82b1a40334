#!/bin/sh
# Random overwrites, five times as many as there are keys, on varve and on RocksDB, leveled and
# universal: space, write amplification, pauses, and a scan that is compared with a model. NUM
# (keys) and WRITES set smaller numbers, and STORES=varve:tiered leaves RocksDB out.
title="overwriting"
. "$(dirname "$0")/../../support/script.sh"

num=${NUM:-10000000}
writes=${WRITES:-50000000}
prepare
for engine in ${STORES:-varve:tiered rocksdb:leveled rocksdb:tiered}; do
    "$build/tests/bench/varve-bench" --engine="${engine%:*}" --compaction="${engine#*:}" \
        --num="$num" --writes="$writes" --verify --watch --json --db="$work/db" \
        --benchmarks=filluniquerandom,overwrite,waitforcompaction,readseq,stats \
        >"$work/$engine.json" || fail "$engine"
    rm -r "$work/db"
done
python3 "$root/tests/slow/scale/overwriting.py" "$num" "$work"/*:*.json ||
    fail "a goal is missed"
shown "$writes overwrites of $num keys, and a scan equal to the model on each store"
