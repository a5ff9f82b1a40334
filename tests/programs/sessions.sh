#!/bin/sh
# The commands of small educational databases work as their tutorials show them. Prints each session
# with its output. src/README.md says where each idea lives.
title="sessions of small stores"
. "$(dirname "$0")/../lib/script.sh"

prepare
NAMES_SHOWN=1 VARVE=$build/src/programs/varve PYTHONPATH=$test_modules \
    python3 -B -m unittest -q case_aliases.Names || fail "see above"
shown "db, lsm, olive-cli, lsm-cli, lsm-stress, lsm-dump and lsm-wal-dump"
