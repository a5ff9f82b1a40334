#!/bin/sh
# A machine joins a cluster over a slow link, and later returns from an absence that needs etcd's
# snapshot. Each time it becomes ready without a restart of its etcd, and receives at most twice the
# sum of the data that it has lacked and the size of that snapshot.
#
#   tests/slow/scale/slow_link.sh [MEGABYTES [MBIT_PER_S]]
#
# The defaults are 200 MB and 20 Mbit/s, which take about ten minutes. It needs etcd, and root for
# its own network namespaces.
title="catching up over a slow link"
. "$(dirname "$0")/../../support/script.sh"

prepare
result=$(TMPDIR=$(realpath "$work") \
    python3 -B "$root/tests/slow/scale/slow_link.py" "${1:-200}" "${2:-20}") || fail "see above"
shown "$result"
