#!/bin/sh
# Gets have no cliff when indexes and filters outgrow the cache. One store is read with as much
# cache per key as stores of 50 to 1,000 million keys have by default. Reads and bytes are counted,
# so the result does not depend on the machine. KEYS (at least 3,200,000) and GETS set the amounts.
title="no cliff up to a billion keys"
. "$(dirname "$0")/../../support/script.sh"

prepare
"$build/tests/slow/scale/get_cost" "$work/data" "${KEYS:-3200000}" "${GETS:-20000}" \
    >"$work/costs" || fail "the gets failed"
cat "$work/costs"

# Each of the ten rows of figures begins with a number. Its fields 4 and 7 are the bytes that a get
# reads for a key that exists, and for a missing one.
awk -v most=$((24 * 1024)) '
    $1 + 0 > 0 { rows++; if ($4 > most || $7 > most || (last && $4 > 2 * last)) bad = 1 }
    $1 + 0 > 0 { last = $4 }
    END { exit bad || rows != 10 }' "$work/costs" || fail "a get reads too much"
shown "a get reads at most 24 KiB, and at most twice as much as in the row before"
