#!/bin/sh
# Stores that share an environment keep to its limits together, however many they are: 10 threads,
# 32 MiB of memtables, 16 MiB of cache, 100 open tables. KEYS sets another total of keys.
title="many stores share one environment"
. "$(dirname "$0")/../lib/script.sh"

prepare
for stores in 3 200 1000; do
    for keys in 100 $((${KEYS:-1000000} / stores)); do
        mkdir "$work/stores"
        "$build/tests/bench/stores_bench" "$work/stores" $stores "$keys" ||
            fail "$stores stores of $keys keys"
        rm -r "$work/stores"
    done
done
shown "threads, memtables, cache and open tables keep their limits with up to 1,000 stores"
