#!/bin/sh
# Behind the HAProxy of cluster.md, every client is served again after each single fault of a
# machine, although it keeps its connection. Prints the longest time without a write for each fault.
#
#   tests/slow/long/balancer.sh
#
# It takes a few minutes. It needs etcd and haproxy, and root for its own network namespaces.
title="single faults behind a load balancer"
. "$(dirname "$0")/../../support/script.sh"

prepare
result=$(python3 -B "$root/tests/slow/long/balancer.py") || fail "see above"
shown "$result"
