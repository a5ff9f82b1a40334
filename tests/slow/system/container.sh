#!/bin/sh
# The image of config/packaging/Containerfile has no shell, serves as user 7070, passes its health
# command, ends cleanly within ten seconds of SIGTERM, and finds its data in the volume again. It
# makes a backup, which its varve-tool can restore, and becomes a cluster with its own etcd.
#
#   tests/slow/system/container.sh
#
# Needs neither a container engine nor a registry: buildah builds and runs the image by chroot, and
# the base image is a new Debian 13. Takes a few minutes.
title="container"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"
. "$root/config/packaging/dependencies.sh"

install_packages buildah jq curl || fail "no buildah"
make_system trixie
make_archive
export BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker
images=$SHOW_INSIDE/images volumes=$SHOW_INSIDE/volumes
work=$(mktemp -d) || fail "no folder to work in"

builder() {
    buildah --root "$images" --runroot "$images-run" --storage-driver vfs "$@"
}

# setting NAME: prints a list from the configuration of the image.
setting() {
    builder inspect --type image varve | jq -r ".Docker.config.$1[]"
}

# inside COMMAND...: runs it in the container, with the variables in $variables.
variables="VARVE_LISTEN=$address VARVE_URL=http://$address"
inside() {
    # shellcheck disable=SC2046,SC2086 # lists
    builder run --volume "$volumes/data:/data" --volume "$volumes/backups:/backups" \
        $(printf -- '--env %s ' $variables) served -- "$@"
}

# start_container URL: returns when that URL has the status 200.
start_container() {
    # shellcheck disable=SC2046 # a command with its arguments
    inside $(setting Entrypoint) >>"$work/varved.log" 2>&1 &
    runner=$! daemon=$!
    wait_for "$1"
    until [ "$(ps -o comm= -p "$daemon")" = varved ]; do
        daemon=$(pgrep -n -P "$daemon") || fail "varved is not among the container's processes"
    done
}

stop_container() {
    begin=$(date +%s)
    kill -TERM "$daemon"
    wait "$runner" || fail "no clean end: $(tail "$work/varved.log")"
    daemon=
    [ $(($(date +%s) - begin)) -lt 10 ] || fail "a container engine would have killed it"
}

git -C "$clone" archive HEAD >"$work/sources.tar" || fail "git archive"
cd "$work" || fail "no folder to work in"
{
    builder from --name base scratch && builder copy base "$roots/trixie" / &&
        builder commit --rm base base &&
        builder build --pull-never --build-arg BASE=localhost/base -t varve \
            -f config/packaging/Containerfile - <"$work/sources.tar" &&
        builder from --pull-never --name served varve
} >"$work/build.log" 2>&1 || fail "the build: $(tail -20 "$work/build.log")"

files=$(builder mount served)
[ -z "$(find "$files" -name '*sh')" ] || fail "the image has a shell"
[ -s "$files/etc/ssl/certs/ca-certificates.crt" ] || fail "the image trusts no CA"
mkdir "$volumes" && cp -a "$files/data" "$files/backups" "$volumes" # as an engine fills new volumes
# buildah would mount folders of its own over ours, where the image declares a volume.
builder config --volume /data- --volume /backups- served || fail "buildah config"
health=$(setting 'Healthcheck.Test[1:]')
for program in varved varve varve-tool; do
    inside $program --version | grep -qF "commit $commit)" ||
        fail "$program --version does not name the commit"
done

start_container "http://$address/health/ready"
[ "$(ps -o uid= -p "$daemon")" -eq 7070 ] || fail "varved does not run as user 7070"
# shellcheck disable=SC2086 # a command with its arguments
inside $health || fail "the health command fails"
inside varve put user/1 Ada || fail "put"
stop_container
# shellcheck disable=SC2086 # a command with its arguments
inside $health 2>/dev/null && fail "the health command succeeds without a server"

start_container "http://$address/health/ready"
[ "$(curl -s "http://$address/kv/user/1?raw")" = Ada ] || fail "the data is gone"
inside varve backup create monday || fail "the backup"
inside varve-tool drill /backups/monday || fail "the drill"
stop_container
inside varve-tool verify /data/store || fail "varve-tool verify"

# The store becomes a cluster of one node, as in containers.md.
(umask 077 && inside varve-tool cluster secret >"$volumes/data/secret") &&
    chown 7070 "$volumes/data/secret" &&
    inside varve-tool cluster ca /data/secret >"$volumes/data/ca.pem" &&
    token=$(inside varve-tool cluster token /data/secret) || fail "the secret"
variables="VARVE_LISTEN=0.0.0.0:$port VARVE_CLUSTER=shop VARVE_SECRET_FILE=/data/secret
    VARVE_CLUSTER_JOIN=$address VARVE_NODE_NAME=a VARVE_PEER_URL=https://$address
    VARVE_URL=https://$address VARVE_CACERT=/data/ca.pem VARVE_CLIENT_TOKEN=$token"
export CURL_CA_BUNDLE="$volumes/data/ca.pem"

start_container "https://$address/health/live"
inside varve cluster init || fail "varve cluster init: $(tail "$work/varved.log")"
wait_for "https://$address/health"
child=$(pgrep -x -P "$daemon" etcd) || fail "etcd is not a child of varved"
inside varve put user/2 Grace || fail "put in the cluster"
stop_container
kill -0 "$child" 2>/dev/null && fail "etcd has outlived varved"

start_container "https://$address/health/ready"
[ "$(inside varve count)" = 2 ] || fail "the cluster has lost data"
stop_container
shown "an image of $(du -sm "$files" | cut -f1) MiB serves, backs up, and runs its etcd"
