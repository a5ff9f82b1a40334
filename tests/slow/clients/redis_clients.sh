#!/bin/sh
# Programs that were written for Redis work with varved: redis-cli, redis-benchmark, redis-py,
# node-redis, go-redis and hiredis. Installs their Debian packages if necessary. The examples of the
# first three are in tests/server/resp/test_commands.py, the others in tests/slow/clients/redis.
title="clients of Redis"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

examples=$root/tests/slow/clients/redis
resp_port=$((port + 1))

prepare
install_packages redis-tools python3-redis nodejs node-redis golang-go golang-gopkg-redis.v5-dev \
    libhiredis-dev || fail "the clients cannot be installed"

run_pytest server/resp/test_commands.py::Clients >"$work/clients.log" 2>&1 || {
    cat "$work/clients.log"
    fail "redis-cli, redis-benchmark or redis-py"
}

export VARVE_RESP_LISTEN=127.0.0.1:$resp_port
start_varved
NODE_PATH=/usr/share/nodejs timeout 120 node "$examples/example.js" $resp_port || fail "node-redis"
GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$(realpath "$work")/go \
    timeout 300 go run "$examples/example.go" $resp_port || fail "go-redis"
cc -o "$work/example" "$examples/example.c" -lhiredis || fail "the build with hiredis"
timeout 120 "$work/example" $resp_port || fail "hiredis"
stop_varved
shown "redis-cli, redis-benchmark, redis-py, node-redis, go-redis and hiredis"
