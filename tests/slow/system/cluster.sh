#!/bin/sh
# Clusters work on a new Debian system. config/cluster.sh installs, builds and serves, a writer
# continues while a node is killed, and Ctrl-C ends it. Then the commands of access.md and
# the cluster guides run on six machines that boot this system with systemd and varve's packages.
#
#   tests/slow/system/cluster.sh [RELEASE]     default: bookworm
#
# Needs systemd-nspawn, and the ports of config/cluster.sh. Takes about eight minutes.
title="cluster on Debian"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"

command -v systemd-nspawn >/dev/null || fail "systemd-nspawn is missing (package systemd-container)"
release=${1:-bookworm}
start_system "$release" cluster
data=$system$varve/cluster-data

# A background job would ignore SIGINT.
as root env --default-signal=INT sh -c "echo \$\$ >/trial.pid; exec sh $varve/config/cluster.sh" \
    >"$layer/trial" 2>&1 &
trial=$!
until grep -q '^The cluster is ready' "$layer/trial"; do
    kill -0 $trial 2>/dev/null || fail "$(tail -20 "$layer/trial")"
    sleep 1
done
daemon=$(cat "$system/trial.pid")

client() {
    as root VARVE_URL=http://127.0.0.1:7071,http://127.0.0.1:7072,http://127.0.0.1:7073 \
        $varve/build/src/programs/varve "$@"
}
for number in $(seq 100); do
    [ "$number" != 30 ] || kill -9 "$(cat "$data/a.pid")"
    client put "key/$number" value || fail "write $number"
done
[ "$(client count)" = 100 ] || fail "keys are missing"
kill -INT "$daemon"
wait $trial || fail "Ctrl-C: $(tail -5 "$layer/trial")"
daemon=

as root sh $varve/config/packaging/package.sh /packages >"$layer/build" 2>&1 ||
    fail "the packages: $(tail -20 "$layer/build")"
install systemd systemd-sysv dbus openssl
install '/packages/varve_*.deb' '/packages/varved_*.deb'
[ -z "$(find "$system/etc/systemd" "$system/usr/lib/systemd" -name 'etcd*')" ] ||
    fail "the packages have brought a service of etcd"
: >"$system/etc/machine-id"
mkdir "$layer/bin"
# The client of the machines runs on the host's side of the network, with its own libraries.
loader=$(find "$system"/usr/lib/*-linux-gnu -maxdepth 1 -name 'ld-linux*')
printf '#!/bin/sh\nexec %s --library-path %s %s "$@"\n' "$loader" "${loader%/*}" \
    "$system/usr/bin/varve" >"$layer/bin/varve"
chmod +x "$layer/bin/varve"
PATH=$layer/bin:$PATH python3 -B "$root/tests/install/guides/access.py" "$system" || fail access.md
PATH=$layer/bin:$PATH python3 "$root/tests/install/guides/cluster.py" "$system" || fail "the guide"
shown "on $release: config/cluster.sh with a node killed, and the guides under systemd"
