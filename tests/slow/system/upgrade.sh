#!/bin/sh
# The upgrade from the previous release and the way back, with that release's real programs and
# clients: a single server, a cluster and a sharded store under load, and their backups. The format
# is raised while a node is killed. No acknowledged write is lost, no deposit is made twice, and no
# call of a client with several URLs fails during a rolling restart.
#
#   tests/slow/system/upgrade.sh [COMMIT]
#
# Builds COMMIT, unless OLD_BUILD names a finished build of it. It must have an older format than
# this build. The default is 0.7.0. Needs etcd and Node.js. Takes about eight minutes.
title="upgrade"
. "$(dirname "$0")/../../support/script.sh"

commit=${1:-c50bfe9c}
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
