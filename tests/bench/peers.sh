# shellcheck shell=sh disable=SC2034,SC2154 # it shares variables with the scripts that read it
# Sourced by the benchmarks that run other servers beside varved, after script.sh and
# dependencies.sh. Each server runs in $work, writes its log there, and is killed at the end.

redis_port=$((port + 1)) webdis_port=$((port + 2))
peer_pids=

kill_peers() {
    for peer_pid in $peer_pids; do
        kill -9 "$peer_pid" 2>/dev/null
    done
}
trap 'kill_peers; clean_up' EXIT

# install_server PROGRAM [PACKAGE]: installs Debian's package unless the program is there. That
# starts a service of the program's name, which is stopped again.
install_server() {
    command -v "$1" >/dev/null && return 0
    install_packages "${2:-$1}" || fail "$1 cannot be installed"
    as_root systemctl disable --now "$1" 2>/dev/null
    return 0
}

# wait_for_response URL: waits up to a minute until the URL responds.
wait_for_response() {
    tries=0
    until curl -s -o /dev/null --max-time 5 "$1"; do
        tries=$((tries + 1))
        [ $tries -lt 600 ] || fail "no response from $1"
        sleep 0.1
    done
}

# Starts a Redis that syncs each write before it replies. Sets $redis to its process id.
start_redis() {
    mkdir "$work/redis"
    redis-server --port $redis_port --bind 127.0.0.1 --dir "$work/redis" --appendonly yes \
        --appendfsync always --save '' >"$work/redis.log" 2>&1 &
    redis=$!
    peer_pids="$peer_pids $redis"
    until redis-cli -p $redis_port ping >/dev/null 2>&1; do
        kill -0 $redis 2>/dev/null || fail "Redis does not start"
        sleep 0.1
    done
}

# Starts webdis, an HTTP gateway, in front of that Redis. Sets $webdis to its process id.
start_webdis() {
    cat >"$work/webdis.json" <<EOF
{"redis_host": "127.0.0.1", "redis_port": $redis_port, "http_host": "127.0.0.1",
 "http_port": $webdis_port, "threads": $(nproc), "pool_size": 20, "daemonize": false,
 "websockets": false, "database": 0, "acl": [{"enabled": ["*"]}], "verbosity": 1,
 "logfile": "$work/webdis.log"}
EOF
    webdis "$work/webdis.json" >>"$work/webdis.log" 2>&1 &
    webdis=$!
    peer_pids="$peer_pids $webdis"
    wait_for_response "http://127.0.0.1:$webdis_port/PING"
}
