#!/bin/sh
# Both README commands work under gVisor, the kernel of many hosted containers and sandboxes, and so
# do the README's curl commands and the deadlines of connections. Tests the last commit.
#
# Needs root, and takes about half an hour. RUNSC names gVisor's program. Take that of Debian 13's
# package runsc, which also runs on Debian 12 if you unpack it with dpkg-deb -x.
title="gVisor"
. "$(dirname "$0")/../../support/script.sh"

skipped_max=20 # more would mean that the default suite says little about this kernel

# sandboxed COMMAND...: runs it under gVisor, with the machine's files and a loopback of its own.
# shellcheck disable=SC2317 # `must` calls it
sandboxed() {
    "$runsc" --root="$work/state" --network=none --ignore-cgroups --overlay2=none \
        "do" --force-overlay=false --cwd "$PWD" "$@"
}

# must COMMAND...: runs it with its output in $work/log. Ends the script if it fails. The output
# goes through a pipe, because in a file gVisor lets the two streams overwrite each other.
must() {
    rm -f "$work/succeeded"
    { "$@" 2>&1 </dev/null && touch "$work/succeeded"; } | cat >"$work/log"
    [ -e "$work/succeeded" ] || fail "$*: $(tail -n 70 "$work/log")"
}

runsc=$(command -v "${RUNSC:-runsc}") || fail "install runsc, or set RUNSC to its path"
unset BUILD_DIR VARVED VARVE_LISTEN PYTHONPATH
work=$(mktemp -d) && git clone -q "$root" "$work/varve" && cd "$work/varve" ||
    fail "the sources cannot be cloned"
must sandboxed true

# Install and build outside, because the sandbox has no network, and compiles slowly.
must sh config/quickstart.sh --version
must sh tests/run.sh

# A sandbox often runs as root, with a user's sources mounted into it.
chown -R 1234:1234 api config include src tests

must sandboxed python3 tests/slow/system/quickstart.py sh config/quickstart.sh

# The README's requests to the quickstart server.
sed -n 's|^curl \(.*http://127\.0\.0\.1:7070/\)|curl -fsS \1|p' README.md >"$work/curl.sh"
must sandboxed sh -ec '
    sh config/quickstart.sh &
    until curl -sf -o /dev/null http://127.0.0.1:7070/health; do kill -0 $!; sleep 1; done
    . "$0"
    kill $!; wait $!' "$work/curl.sh"
grep -qF '"value":"Ada"' "$work/log" || fail "the curl commands: $(cat "$work/log")"

must sandboxed env VARVED="$PWD/build/src/programs/varved" VARVE_REQUIRE_ALL=1 \
    sh tests/tools/pytest.sh tests/server/http/test_transfer_deadlines.py

must sandboxed sh tests/run.sh
grep '^skipped' "$work/log"
counts=$(tail -n 1 "$work/log") # N passed, 0 failed, N skipped
[ "$(echo "$counts" | cut -d ' ' -f 5)" -le $skipped_max ] || fail "$counts"
shown "both README commands: $counts"
