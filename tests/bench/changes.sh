#!/bin/sh
# What subscribers cost writers, and how soon they learn of a commit, beside etcd's watch through
# its JSON gateway; and how soon a waiting read sees an expiry.
#
#   sh tests/bench/changes.sh
#
# wrk sends durable PUTs on 32 connections for SECONDS_EACH (5): with no subscriber, with FEW
# (1,000) and with MANY (10,000) idle ones of different prefixes, with one of all keys, and with one
# that reads nothing. The delays are those of SAMPLES (500) single PUTs. Installs Debian's
# etcd-server if there is no etcd. Prints Markdown tables of the medians of ROUNDS (3) rounds. Takes
# 3 minutes.
title="changes"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

prepare
install_packages wrk || fail "wrk cannot be installed"
if ! command -v etcd >/dev/null; then
    install_packages etcd-server || fail "etcd cannot be installed"
    as_root systemctl disable --now etcd 2>/dev/null
fi
TMPDIR=$(realpath "$work") python3 -B "$root/tests/bench/changes.py" \
    "$work" || fail "see above"

# table FILE HEADING [OPTION...]
table() {
    file=$1
    printf '%s\n\n' "$2"
    shift 2
    python3 "$root/tests/bench/table.py" --title what "$@" "$work/$file"
    echo
}

table rates "Durable PUTs per second at 32 connections." --ratio "vs. etcd=varved/etcd"
table shares "PUT rate as a percentage of the rate without subscribers in the same round."
table costs "CPU time of the server for one PUT, microseconds." --less-is-better \
    --ratio "vs. etcd=varved/etcd"
table memory "Resident memory per idle subscriber, KiB."
table delays "Delays, milliseconds."
