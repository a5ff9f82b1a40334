#!/bin/sh
# The image of config/Containerfile has no shell, serves as user 7070, passes its health command,
# ends cleanly within ten seconds of SIGTERM, and finds its data in the volume again.
#
#   tests/system/container.sh
#
# Needs neither a container engine nor a registry: buildah builds and runs the image by chroot, and
# the base image is a new Debian 13. Takes a few minutes.
title="container"
. "$(dirname "$0")/../lib/script.sh"
. "$(dirname "$0")/systems.sh"
. "$root/config/dependencies.sh"

install_packages buildah jq curl || fail "no buildah"
make_system trixie
export BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker
images=$SHOW_INSIDE/images volume=$SHOW_INSIDE/volume
work=$(mktemp -d) || fail "no folder to work in"

builder() {
    buildah --root "$images" --runroot "$images-run" --storage-driver vfs "$@"
}

# setting NAME: prints a list from the configuration of the image.
setting() {
    builder inspect --type image varve | jq -r ".Docker.config.$1[]"
}

inside() {
    builder run --volume "$volume:/data" --env VARVE_LISTEN="$address" \
        --env VARVE_URL="http://$address" served -- "$@"
}

start_container() {
    inside $(setting Entrypoint) >>"$work/varved.log" 2>&1 &
    runner=$! daemon=$!
    wait_for "http://$address/health/ready"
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

{
    builder from --name base scratch && builder copy base "$roots/trixie" / &&
        builder commit --rm base base &&
        builder build --pull-never --build-arg BASE=localhost/base -t varve \
            -f "$root/config/Containerfile" "$root" &&
        builder from --pull-never --name served varve
} >"$work/build.log" 2>&1 || fail "the build: $(tail -20 "$work/build.log")"

files=$(builder mount served)
[ -z "$(find "$files" -name '*sh')" ] || fail "the image has a shell"
[ -s "$files/etc/ssl/certs/ca-certificates.crt" ] || fail "the image trusts no CA"
cp -a "$files/data" "$volume" # as an engine fills a new volume
health=$(setting 'Healthcheck.Test[1:]')

start_container
[ "$(ps -o uid= -p "$daemon")" -eq 7070 ] || fail "varved does not run as user 7070"
inside $health || fail "the health command fails"
inside varve put user/1 Ada || fail "put"
stop_container
inside $health 2>/dev/null && fail "the health command succeeds without a server"
start_container
[ "$(curl -s "http://$address/kv/user/1?raw")" = Ada ] || fail "the data is gone"
stop_container
shown "an image of $(du -sm "$files" | cut -f1) MiB serves, stops and keeps its data"
