#!/bin/sh
# Three groups behind a round-robin HAProxy look like one store, with TLS and tokens, while slots
# move: to the tests of the routes for keys, to the recipes with ccache and OpenTofu, and to the
# Postman collection of the contract. one_store.py lists the exceptions.
#
#   sh tests/slow/clients/one_store.sh [contract|recipes|collection|test_range.Cursors]...
#
# Takes haproxy, etcd, ccache, tofu and newman from PATH.
title="one store of three groups"
. "$(dirname "$0")/../../support/script.sh"

PATH=$PATH:/usr/sbin
for program in haproxy etcd ccache tofu newman; do
    command -v $program >/dev/null || fail "install $program"
done

prepare
log=$build/one_store.log
PYTHONPATH=$PYTHONPATH:$root/tests/server/routes:$root/tests/clients

# The tests import pytest, which a private python3 may lack.
python=python3
$python -c 'import pytest' 2>/dev/null || python=/usr/bin/python3
VARVE=$build/src/programs/varve $python "$root/tests/slow/clients/one_store.py" "$@" >"$log" 2>&1 ||
    fail "the details are in $log"
shown "$(tail -1 "$log")"
