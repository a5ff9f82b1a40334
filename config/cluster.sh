#!/bin/sh
# Tries a cluster out on this machine: installs and builds as quickstart.sh does, and runs three
# varveds. The nodes a, b and c serve on 127.0.0.1:7071 to 7073. Their etcds take the ports 7171 to
# 7173 and 7271 to 7273, and demand certificates. Data and logs are in ./cluster-data, and the next
# run continues with them. Ctrl-C stops it cleanly. For real machines there is cluster.md.
#
# With --groups N it runs N such clusters as one sharded store (shards.md), on the ports that follow,
# with Redis's protocol from port 6381 on. Their data is in ./cluster-data-N.
#
# BUILD_DIR names another folder for build and data. VARVED names a finished varved, so that nothing
# is built; varve and varve-tool must lie beside it.
set -eu
unset CDPATH # with it, cd prints the folder
top=$(cd "$(dirname "$0")/.." && pwd)
# Variables override the nodes' settings files, and may name a real store or hold a real token.
# shellcheck disable=SC2046 # a list of names
unset $(env | grep -o '^VARVE_[A-Z0-9_]*')

fail() {
    echo "cluster.sh: $*" >&2
    exit 1
}

usage="usage: cluster.sh [--groups N], with N from 1 to 9"
case "$*" in
-h | --help) echo "$usage" && exit ;;
"") groups=1 ;;
"--groups "[1-9] | --groups=[1-9]) groups=$(echo "$*" | tr -cd 1-9) ;;
*) fail "$usage" ;;
esac
count=$((3 * groups))
if [ -n "${VARVED:-}" ]; then
    varved=$(command -v "$VARVED") || fail "VARVED: there is no program $VARVED"
    varved=$(realpath "$varved")
fi
mkdir -p "${BUILD_DIR:=$top}"
cd "$BUILD_DIR"
. "$top/config/packaging/shared_build.sh"
PATH=$PWD/build-tools:/usr/sbin:/usr/bin:/sbin:/bin:$PATH

# shellcheck disable=SC2317 # with_build_lock calls it
prepare() {
    if [ -z "${VARVED:-}" ]; then
        build_to_try_out || return 1
        varved=$PWD/$build/src/programs/varved
    fi
    install_packages curl && install_etcd
}
with_build_lock prepare || fail "cannot get varved, curl and etcd"

varve=${varved%/*}/varve
data=cluster-data
for program in "$varve" "$varve-tool"; do
    [ -x "$program" ] || fail "there is no program $program"
done
[ "$groups" -eq 1 ] || data=$data-$groups
mkdir -p "$data"
cd "$data"
exec 9>lock
flock -n 9 || fail "another run uses $PWD"
# shellcheck disable=SC2094 # the first "secret" is a command, not the file
[ -s secret ] || (umask 077 && "$varve-tool" cluster secret >secret)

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

# describe NUMBER: the node's name and group, and the number of the group's first machine.
describe() {
    first=$((($1 - 1) / 3 * 3 + 1))
    if [ "$groups" -eq 1 ]; then
        group=trial
        node=$(echo abc | cut -c "$1")
    else
        group=$(echo abcdefghi | cut -c $((first / 3 + 1)))
        node=$group$(($1 - first + 1))
    fi
}

start_node() {
    describe "$1"
    mkdir -p "$node-backups"
    cat >"$node.conf" <<END
data_dir = $PWD/$node
backup_dir = $PWD/$node-backups
listen = 127.0.0.1:$((7070 + $1))
cluster = $group
node_name = $node
peer_url = http://127.0.0.1:$((7070 + $1))
secret_file = $PWD/secret
cluster_join = $(seq -s , -f 127.0.0.1:%g $((7070 + first)) $((7072 + first)))
END
    [ "$groups" -eq 1 ] || echo "resp_listen = 127.0.0.1:$((6380 + $1))" >>"$node.conf"
    start "$node" "$varved" --config "$node.conf"
}

check_processes() {
    for process in $processes; do
        is_running "$process" && continue
        tail -5 "${process%:*}.log" >&2
        fail "${process%:*} has exited; its log is $PWD/${process%:*}.log"
    done
}

# Otherwise the commands below would go to the server that already listens there.
check_ports_are_free() {
    for port in $(seq 7071 $((7070 + count))); do
        status=0
        curl -s -m 2 -o /dev/null --noproxy '*' "http://127.0.0.1:$port/health" || status=$?
        [ "$status" -eq 7 ] || fail "port $port is already in use" # 7: cannot connect
    done
}

# This does nothing to a cluster that exists. It fails until the group's three nodes listen.
create_groups() {
    for port in $(seq 7071 3 $((7070 + count))); do
        tries=0
        until "$varve" --url "http://127.0.0.1:$port" cluster init >init.log 2>&1; do
            check_processes
            tries=$((tries + 1))
            [ "$tries" -lt 50 ] || fail "$(cat init.log)"
            sleep 0.2
        done
    done
}

wait_until_ready() {
    deadline=$(($(date +%s) + 120))
    for number in $(seq "$count"); do
        describe "$number"
        port=$((7070 + number))
        while
            check_processes
            ! curl -fs -m 2 --noproxy '*' "http://127.0.0.1:$port/cluster" |
                grep -q "^{.cluster.:.$group.,.node.:.$node.[^[]*.state.:.ready.,.can_lose.:1"
        do
            [ "$(date +%s)" -lt "$deadline" ] || fail "port $port is not ready; logs are in $PWD"
            sleep 0.2
        done
    done
}

trap stop_all EXIT
trap 'exit 0' INT TERM HUP

check_ports_are_free
echo "Starting $count nodes; data and logs are in $PWD"
for number in $(seq "$count"); do
    start_node "$number"
done
create_groups
wait_until_ready

# The last group is the last to get its map.
if [ "$groups" -gt 1 ] &&
    ! curl -fs -o /dev/null --noproxy '*' "http://127.0.0.1:$port/cluster/slots"; then
    # shellcheck disable=SC2046 # a list of URLs
    "$varve" --url "http://127.0.0.1:$port" cluster shard \
        $(seq -f http://127.0.0.1:%g 7071 3 "$port") || fail "cannot shard the store"
fi

[ "$groups" -eq 1 ] || cat <<END
The store is ready; Ctrl-C stops it. The console shows its groups: http://127.0.0.1:7073/ui
In another terminal, write keys that land in different groups:
  export VARVE_URL=http://127.0.0.1:7071,http://127.0.0.1:7072 PATH=$(shell_quote "${varved%/*}"):\$PATH
  for key in apple banana cherry date; do varve put example/\$key ripe; done
  varve ls
  varve cluster status
A node says where a key is that its group does not have, and Redis's cluster clients follow that:
  curl http://127.0.0.1:7074/kv/example/apple
  redis-cli -c -p 6384 get example/apple
Move slots while they are used, and then even the shares out again:
  varve cluster move 0-999 --to b
  varve cluster rebalance
END
etcd_dir=$(dirname "$(command -v etcd)")
[ "$groups" -gt 1 ] || cat <<END
The cluster is ready; Ctrl-C stops it. The console shows its nodes: http://127.0.0.1:7073/ui
In another terminal, write on one node and read on another:
  curl -X PUT http://127.0.0.1:7071/raw/example/hello -d world
  curl http://127.0.0.1:7072/raw/example/hello
Kill a node, as if its machine were lost. The others continue:
  grep -qsF a.conf /proc/$(cat a.pid)/cmdline && kill -9 $(cat a.pid)
  curl -X PUT http://127.0.0.1:7072/raw/example/hello -d again
  curl http://127.0.0.1:7073/raw/example/hello
After 10 seconds they call it silent:
  $(shell_quote "$varve") --url http://127.0.0.1:7073 cluster status
Start the node again, and it catches up:
  env -i PATH=$(shell_quote "$etcd_dir") $(shell_quote "$varved") --config $(shell_quote "$PWD/a.conf")
END
wait
fail "all processes have exited; their logs are in $PWD"
