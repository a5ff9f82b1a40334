#!/bin/sh
# All kinds of clients get right answers, and keep making progress, during all kinds of events. That
# holds on a server, on a crowded one, on a cluster and on two groups. README.md has the details.
#
#   [MINUTES=25] [VARVE_SEED=N] tests/slow/soak/mix.sh [server|crowded|cluster|groups]...
#
# Each store takes 25 minutes and 10 GB of disk. It needs etcd in PATH.
title="all features at once"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

install_packages python3-pytest python3-httptools || fail "tools are missing"
prepare
export VARVE_SEED="${VARVE_SEED:-$(new_seed)}"
[ $# -gt 0 ] || set -- server crowded cluster groups

for store; do
    echo "$store, seed $VARVE_SEED"
    export MIX_LOGS="$build/mix-$store.log"
    TMPDIR=$(realpath "$work") run_pytest "slow/soak/mix.py::Mix::test_$store" ||
        fail "$store, seed $VARVE_SEED; see above, and the logs in $MIX_LOGS"
done
shown "$*, seed $VARVE_SEED: right answers, steady progress, and a restore that equals the store"
