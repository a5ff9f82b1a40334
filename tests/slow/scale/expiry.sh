#!/bin/sh
# Ten million keys that expire at the same time are absent at once, and a compaction frees their
# space. KEYS and TTL_S set smaller numbers.
title="expiry"
. "$(dirname "$0")/../../support/script.sh"

keys=${KEYS:-10000000}
prepare
"$build/tests/slow/scale/expire_many" "$work/db" "$keys" "${TTL_S:-180}" || fail "expiry"
shown "$keys keys: absent at once when their time had come, off the disk when compacted"
