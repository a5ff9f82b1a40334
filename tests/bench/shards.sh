#!/bin/sh
# What several groups cost a write, how fast slots move, and how long writes wait for a move.
#
#   sh tests/bench/shards.sh
#
# wrk sends durable PUTs of 100 bytes on 32 connections to each group in turn, for SECONDS_EACH (5):
# without a map, and with one and three groups. The processor time is that of all groups. Then
# MEGABYTES (100) move to another group and back, with values of 1,000 and of 100,000 bytes, while a
# client writes to a moving slot. A group has NODES (1) nodes and members of etcd: each machine of a
# real group does all of this work. Prints Markdown tables of the medians of ROUNDS (2) rounds.
# Takes a minute.
title="shards"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

prepare
install_packages wrk || fail "wrk cannot be installed"
if ! command -v etcd >/dev/null; then
    install_packages etcd-server || fail "etcd cannot be installed"
    as_root systemctl disable --now etcd 2>/dev/null
fi
VARVE=$build/src/programs/varve TMPDIR=$(realpath "$work") \
    python3 -B "$root/tests/bench/shards.py" "$work" || fail "see above"

for table in writes moves; do
    python3 "$root/tests/bench/table.py" --title "$table" "$work/$table"
    echo
done
