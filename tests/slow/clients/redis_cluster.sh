#!/bin/sh
# Clients of Redis Cluster work with two groups before, during and after moves of slots: redis-cli,
# redis-benchmark, redis-py, ioredis and node-redis. Installs them if necessary, the last two with
# npm into a temporary folder, unless NODE_PATH names one that has them. PYTHON may name an
# interpreter with another version of redis-py.
title="clients of Redis Cluster"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

prepare
install_packages redis-tools python3-redis nodejs || fail "the clients cannot be installed"
if ! command -v etcd >/dev/null; then
    install_packages etcd-server || fail "etcd cannot be installed"
    as_root systemctl disable --now etcd 2>/dev/null
fi
if [ -z "${NODE_PATH:-}" ]; then
    npm install --silent --ignore-scripts --prefix "$work" ioredis redis || fail "npm install"
    NODE_PATH=$(realpath "$work")/node_modules
fi
NODE_PATH=$NODE_PATH VARVE=$build/src/programs/varve \
    python3 -B "$root/tests/slow/clients/redis/moves.py" || fail "see above"
shown "redis-cli -c, redis-benchmark --cluster, redis-py, ioredis and node-redis"
