#!/bin/sh
# Every changed byte of a small WAL, table, manifest and CURRENT is detected or harmless.
title="changed bytes"
. "$(dirname "$0")/../lib/script.sh"

prepare
# The test suite changes every fourth byte, this script all of them.
VARVE_BYTES_STRIDE=1 VARVE_BUDGET=long meson test -C "$build" --no-rebuild --timeout-multiplier 0 \
    --print-errorlogs engine-recovery-changed_bytes || fail "see above"
shown "each change detected or inert"
