#!/bin/sh
# The upgrade from the previous release and the way back, with that release's real programs and
# clients: a single server, a cluster and a sharded store under load, and their backups. No
# acknowledged write is lost, and no call of a client with several URLs fails.
#
#   tests/slow/system/upgrade.sh [COMMIT]
#
# Builds COMMIT, unless OLD_BUILD names a finished build of it. The default is that of 0.6.0. Needs
# etcd and Node.js. Takes about eight minutes.
title="upgrade"
. "$(dirname "$0")/../../support/script.sh"

commit=${1:-0fbc8536}
prepare
export OLD_SOURCES="$work/sources"
git -C "$root" archive --prefix=sources/ "$commit" | tar -x -C "$work" || fail "no commit $commit"

if [ -z "${OLD_BUILD:-}" ]; then
    export OLD_BUILD="$work/build"
    { meson setup "$OLD_BUILD" "$OLD_SOURCES" -Dtests=false && ninja -C "$OLD_BUILD"; } \
        >"$work/build.log" 2>&1 || fail "the build of $commit: $(tail "$work/build.log")"
fi

run_pytest slow/system/upgrade.py || fail "see above"
shown "from $("$OLD_BUILD/src/programs/varved" --version) and back"
