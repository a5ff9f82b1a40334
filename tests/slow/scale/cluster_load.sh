#!/bin/sh
# Three nodes take a bulk load without refusing a put. A node that loses its store while the writes
# continue fetches a peer's, and becomes ready again.
#
#   tests/slow/scale/cluster_load.sh [MIB]
#
# The default is 2,048 MiB. The disk needs about four times as much, and etcd must be in PATH.
title="a bulk load of a cluster"
. "$(dirname "$0")/../../support/script.sh"

prepare
result=$(TMPDIR=$(realpath "$work") \
    python3 -B "$root/tests/slow/scale/cluster_load.py" "${1:-2048}") || fail "see above"
shown "$result"
