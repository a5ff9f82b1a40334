#!/bin/sh
# Node's fetch, Python's requests and httpx, Go's client and curl see the status and the problem
# document of each refusal, also while they still send a large body: directly, behind nginx and
# behind HAProxy. The proxies have the settings that config/guides/access.md shows. Every problem
# code of the service must be seen.
#
#   tests/slow/clients/refusals.sh [ROUNDS]     default: 3
title="refusals"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

PATH=$PATH:/usr/sbin
# Installing the proxies starts their services, so that is left to the owner of the machine.
command -v nginx >/dev/null && command -v haproxy >/dev/null || fail "install nginx and haproxy"
command -v etcd >/dev/null || fail "etcd is not installed"
# shellcheck disable=SC2046 # a name or nothing
install_packages curl python3-requests python3-httpx \
    nodejs $(command -v go >/dev/null || echo golang-go) ||
    fail "clients are missing"
prepare
go build -o "$work/go-client" "$root/tests/slow/clients/refusals/client.go" || fail "go build"
cd "$work" || fail "no folder to work in"
TMPDIR=$work FAULTS=$build/tests/support/c/faults.so \
    /usr/bin/python3 -B "$root/tests/slow/clients/refusals/run.py" "${1:-3}" || fail "see above"
shown "five clients, directly and behind two proxies"
