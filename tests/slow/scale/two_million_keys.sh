#!/bin/sh
# 2 million keys of 100 bytes are written in batches and read back, in order and at random, also
# after a restart and after a kill. COUNT sets a smaller number.
title="two million keys"
. "$(dirname "$0")/../../support/script.sh"

count=${COUNT:-2000000}
client() {
    "$build/tests/server/load_verify" --address "$address" --count "$count" --value-bytes 100 \
        --random 200000 --seed 20 "$@" || fail "$*"
}

prepare
start_varved
client --load
client --verify
stop_varved
start_varved
client --verify
kill_varved
start_varved
client --verify
stop_varved
shown "$count keys equal at once, after a restart and after kill -9"
