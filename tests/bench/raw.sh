#!/bin/sh
# GET and PUT under /raw/, beside nginx with its WebDAV module and sendfile.
#
#   sh tests/bench/raw.sh
#
# wrk sends requests for KEYS (500) values of VALUE_BYTES (100,000) on CONNECTIONS (16) for
# SECONDS_EACH (5). In each of ROUNDS (5) rounds the servers take turns. nginx never syncs, so it is
# compared with sync=false. Installs Debian's nginx and wrk if necessary. Prints Markdown tables of
# medians. Takes 3 minutes.
title="raw"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

keys=${KEYS:-500}
nginx_port=$((port + 1))
PATH=$PATH:/usr/sbin

prepare
install_packages wrk curl || fail "wrk cannot be installed"
command -v nginx >/dev/null || install_packages nginx-light || fail "nginx cannot be installed"

work=$(realpath "$work")
cat >"$work/nginx.conf" <<EOT
user $(id -un) $(id -gn); worker_processes auto; daemon off; pid nginx.pid;
events {}
http {
    access_log off; sendfile on; tcp_nopush on; keepalive_requests 1000000000;
    client_max_body_size 32m; client_body_temp_path bodies; proxy_temp_path bodies;
    fastcgi_temp_path bodies; uwsgi_temp_path bodies; scgi_temp_path bodies;
    server { listen 127.0.0.1:$nginx_port; root files; dav_methods PUT; create_full_put_path on; }
}
EOT
nginx -p "$work" -c nginx.conf -e stderr 2>"$work/nginx.log" &
nginx=$!
trap 'kill $nginx; wait $nginx; clean_up' EXIT
start_varved

# load ROW KIND COLUMN PORT PID...: runs wrk with a KIND of requests.lua, and notes its rate and the
# CPU time of these processes.
load() {
    row=$1 kind=$2 column=$3 to=$4
    shift 4
    before=$(processor_ticks "$@")
    wrk -t1 -c"${CONNECTIONS:-16}" -d"${SECONDS_EACH:-5}s" --timeout 60s \
        -s "$root/tests/bench/requests.lua" "http://127.0.0.1:$to" -- \
        "$kind" "$keys" "${VALUE_BYTES:-100000}" >"$work/wrk.log" || fail "wrk"
    used=$(($(processor_ticks "$@") - before))
    # shellcheck disable=SC2046 # RESULT requests rate p50 p99 errors
    set -- $(sed -n 's/^RESULT //p' "$work/wrk.log")
    [ "${5:-1}" -eq 0 ] || fail "$row of $column: $(cat "$work/wrk.log")"
    note rates "$row" "$column" "$2"
    note costs "$row" "$column" $((used * 1000000 / ticks_per_s / $1))
}

# both ROW KIND: loads varved, and then nginx.
both() {
    load "$1" "$2" varved "$port" "$daemon"
    # shellcheck disable=SC2046 # a list of processes
    load "$1" "$2" nginx $nginx_port $(cat /proc/$nginx/task/$nginx/children)
}

head -c "${VALUE_BYTES:-100000}" /dev/urandom >"$work/value"
for to in "$port" $nginx_port; do
    curl -sf --retry 10 --retry-connrefused -T "$work/value" \
        "http://127.0.0.1:$to/raw/bench/[00000000-$((keys - 1))]" || fail "the first PUTs"
done
for _ in $(seq "${ROUNDS:-5}"); do
    both "GET, just written" plain-get
    curl -sf -o /dev/null -X POST "http://$address/admin/flush?wait=true" || fail "the flush"
    both "GET, from tables" plain-get
    both PUT plain-put
    # Compactions must not run in the next round, and a memtable must have the newest values.
    curl -sf -o /dev/null -X POST "http://$address/admin/compact?wait=true" || fail "the compaction"
    curl -sf -T "$work/value" "http://$address/raw/bench/[00000000-$((keys - 1))]?sync=false" ||
        fail "the PUTs"
done
stop_varved

printf 'Requests per second.\n\n'
python3 "$root/tests/bench/table.py" --title request --paired --ratio "vs. nginx=varved/nginx" \
    "$work/rates"
printf '\nCPU time of the server for a request, microseconds.\n\n'
python3 "$root/tests/bench/table.py" --title request --paired --less-is-better \
    --ratio "vs. nginx=varved/nginx" "$work/costs"
