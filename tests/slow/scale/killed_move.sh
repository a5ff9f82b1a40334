#!/bin/sh
# A `varve mv --prefix` that is killed several times, beside a writer, loses no key and no write.
#
#   tests/slow/scale/killed_move.sh [KEYS]     default: 100000
title="a killed move"
. "$(dirname "$0")/../../support/script.sh"

prepare
export KEYS="${1:-100000}" VARVE="$build/src/programs/varve"
TMPDIR=$work run_pytest slow/scale/killed_move.py || fail "see above"
shown "$KEYS keys have moved with all their writes, although the command was killed 8 times"
