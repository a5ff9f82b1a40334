#!/bin/sh
# The workloads A to F of YCSB over /kv, with default settings: on one server, on one with TLS, and
# at a follower's machine in a cluster of three, with TLS and a token.
#
#   sh tests/bench/ycsb.sh
#
# There are KEYS (100,000) values of 1,000 bytes, and all writes are durable. wrk runs each workload
# with 32 connections for SECONDS_EACH (5). Prints Markdown tables with the medians of ROUNDS (3).
# Takes seven minutes.
title="ycsb"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

prepare
install_packages wrk || fail "wrk cannot be installed"
PATH=$root/build-tools:$PATH
(cd "$root" && install_etcd) || fail "etcd cannot be installed"
TMPDIR=$(realpath "$work") python3 -B "$root/tests/bench/ycsb.py" "$work" || fail "see above"

printf 'Requests per second.\n\n'
python3 "$root/tests/bench/table.py" --title workload "$work/rates"
printf '\n99th percentile, microseconds.\n\n'
python3 "$root/tests/bench/table.py" --title workload --less-is-better "$work/tails"
printf '\nCPU time of the servers for one request, microseconds.\n\n'
python3 "$root/tests/bench/table.py" --title workload --less-is-better "$work/costs"
