#!/bin/sh
# Tries a cluster out on this machine: installs and builds as quickstart.sh does, and runs three
# etcds and three varveds. The nodes a, b and c serve on 127.0.0.1:7071 to 7073; etcd takes the
# ports 7171 to 7173 and 7271 to 7273. Data and logs are in ./cluster-data, and the next run goes on
# with them. Ctrl-C ends it cleanly. For real machines there is CLUSTER.md.
#
# BUILD_DIR names another folder for build and data. VARVED names a finished varved, so that nothing
# is built.
set -eu
top=$(cd "$(dirname "$0")/.." && pwd)

fail() {
    echo "cluster.sh: $*" >&2
    exit 1
}

[ $# -eq 0 ] || fail "takes no arguments"
if [ -n "${VARVED:-}" ]; then
    varved=$(command -v "$VARVED") || fail "VARVED: there is no program $VARVED"
    varved=$(realpath "$varved")
fi
mkdir -p "${BUILD_DIR:=$top}"
cd "$BUILD_DIR"
PATH=$PWD/build-tools:/usr/sbin:/usr/bin:/sbin:/bin:$PATH

if [ -z "${VARVED:-}" ]; then
    BUILD_DIR=$PWD sh "$top/config/quickstart.sh" --version
    varved=$PWD/build/src/programs/varved
fi
. "$top/config/dependencies.sh"
install_packages curl
install_etcd || fail "cannot get Debian's package etcd-server"

mkdir -p cluster-data
cd cluster-data
exec 9>lock
flock -n 9 || fail "another run uses $PWD"

# The processes that were started, each as NAME:PID, the latest first.
processes=

# start NAME COMMAND...: in a session of its own, so that Ctrl-C reaches only this script.
start() {
    name=$1
    shift
    setsid "$@" </dev/null >>"$name.log" 2>&1 &
    processes="$name:$! $processes"
    echo $! >"$name.pid"
}

# The number of a process that was killed may since have been given to another one.
is_running() {
    grep -qs "^PPid:[[:space:]]*$$\$" "/proc/${1#*:}/status"
}

# The nodes end first, while they still have their log.
# shellcheck disable=SC2317 # called by a trap
stop_all() {
    trap '' INT TERM HUP
    for process in $processes; do
        if is_running "$process" && kill "${process#*:}"; then
            kill -CONT "${process#*:}" 2>/dev/null || true
            wait "${process#*:}" 2>/dev/null || true
        fi
        rm -f "${process%:*}.pid"
    done
}

start_etcd() {
    members=etcd1=http://127.0.0.1:7271,etcd2=http://127.0.0.1:7272,etcd3=http://127.0.0.1:7273
    # shellcheck disable=SC2086 # a flag or nothing
    start "etcd$1" etcd --name="etcd$1" --data-dir="etcd$1" --initial-cluster="$members" \
        --listen-client-urls="http://127.0.0.1:717$1" \
        --advertise-client-urls="http://127.0.0.1:717$1" \
        --listen-peer-urls="http://127.0.0.1:727$1" \
        --initial-advertise-peer-urls="http://127.0.0.1:727$1" \
        --pre-vote --heartbeat-interval=50 --election-timeout=500 --snapshot-count=1000 \
        --quota-backend-bytes=4294967296 ${catch_up:+$catch_up=500}
}

# start_node NAME NUMBER: cluster_create is ignored once the cluster exists.
start_node() {
    etcd=http://127.0.0.1:717
    cat >"$1.conf" <<END
data_dir = $PWD/$1
listen = 127.0.0.1:707$2
cluster = trial
node_name = $1
cluster_create = $([ "$1" = a ] && echo true || echo false)
peer_url = http://127.0.0.1:707$2
etcd_endpoints = $etcd$2,$etcd$(($2 % 3 + 1)),$etcd$((($2 + 1) % 3 + 1))
END
    start "$1" "$varved" --config "$1.conf"
}

wait_until_ready() {
    deadline=$(($(date +%s) + 120))
    for port in 7071 7072 7073; do
        while
            for process in $processes; do
                is_running "$process" && continue
                tail -5 "${process%:*}.log" >&2
                fail "${process%:*} has ended; its log is $PWD/${process%:*}.log"
            done
            ! curl -fs -m 2 --noproxy '*' "http://127.0.0.1:$port/cluster" |
                grep -q '^{"cluster":"trial","node":"[abc]","state":"ready"'
        do
            [ "$(date +%s)" -lt "$deadline" ] || fail "port $port is not ready; logs are in $PWD"
            sleep 0.2
        done
    done
}

trap stop_all EXIT
trap 'exit 0' INT TERM HUP

# etcd 3.4 wants to be told that arm64 is meant, and lacks this flag, whose name varies later on.
[ "$(uname -m)" != aarch64 ] || export ETCD_UNSUPPORTED_ARCH=arm64
catch_up=$(etcd --help 2>&1 | grep -o -e '--[a-z-]*snapshot-catchup-entries' | head -1)

echo "Starting three etcds and three nodes; data and logs are in $PWD"
for number in 1 2 3; do
    start_etcd $number
done
start_node a 1
start_node b 2
start_node c 3
wait_until_ready

cat <<END
The cluster is ready; Ctrl-C ends it. The console shows its nodes: http://127.0.0.1:7073/ui
In another terminal, write on one node and read on another:
  curl -X PUT http://127.0.0.1:7071/kv/hello -d '{"value":"world","encoding":"utf8"}'
  curl 'http://127.0.0.1:7072/kv/hello?raw'
Kill a node and its etcd, as if their machine were lost. The others go on:
  kill -9 $(cat a.pid) $(cat etcd1.pid)
  curl -X PUT http://127.0.0.1:7072/kv/hello -d '{"value":"again","encoding":"utf8"}'
  curl 'http://127.0.0.1:7073/kv/hello?raw'
  curl http://127.0.0.1:7073/cluster
Start the node again, and it catches up:
  '$varved' --config '$PWD/a.conf'
END
wait
fail "all processes have ended; their logs are in $PWD"
