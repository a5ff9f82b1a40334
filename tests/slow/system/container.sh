#!/bin/sh
# The image of config/packaging/Containerfile has the usual tools and no setuid program, serves as
# user 7070, passes its health command, ends cleanly within ten seconds of SIGTERM, and finds its
# data in the volume again. It makes a backup, which its varve-tool can restore, also as root. It
# becomes a cluster with its own etcd, and works under any other user.
#
#   tests/slow/system/container.sh
#
# Needs neither a container engine nor a registry: buildah builds and runs the image by chroot, and
# the base image is a new Debian 13. The same system with the host's GCC stands in for the
# compiler's image. Takes a few minutes.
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

# inside COMMAND...: runs it in the container, with the variables in $variables, and as $user if
# that is set. varved listens as in the image, except for the port.
user=
listen=$(grep -o 'VARVE_LISTEN=[^ ]*:' "$root/config/packaging/Containerfile")$port
variables="$listen VARVE_INSECURE=true"
inside() {
    # shellcheck disable=SC2046,SC2086 # lists
    builder run --volume "$volumes/data:/data" --volume "$volumes/backups:/backups" \
        ${user:+--user "$user"} $(printf -- '--env=%s ' $variables) served -- "$@"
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
printf '#!/bin/sh\nexit 101\n' >policy-rc.d # as in Debian's images: packages start no service
write_gcc_launchers launchers || fail "cannot write to $work"
{
    builder from --name base scratch && builder copy base "$roots/trixie" / &&
        builder copy --chmod 755 base policy-rc.d /usr/sbin/ &&
        builder commit base base &&
        builder copy base "$gcc_prefix" /opt/gcc && builder copy base launchers /usr/local/bin &&
        builder commit --rm base compiler &&
        builder build --pull-never --build-arg BASE=localhost/base \
            --build-arg COMPILER=localhost/compiler -t varve \
            -f config/packaging/Containerfile - <"$work/sources.tar" &&
        builder from --pull-never --name served varve
} >"$work/build.log" 2>&1 || fail "the build: $(tail -20 "$work/build.log")"

files=$(builder mount served)
for file in bin/tar bin/kill bin/chown share/doc/varve/LICENSE share/doc/etcd-server/copyright; do
    [ -s "$files/usr/$file" ] || fail "the image lacks /usr/$file"
done
grep -qx 'Package: libmicrohttpd.*' "$files/var/lib/dpkg/status" || fail "scanners find no library"
[ -z "$(find "$files" -type f -perm /6000)" ] || fail "the image has a setuid or setgid program"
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
if grep -qs '^0*1 ' /proc/net/if_inet6; then # this machine has ::1
    curl -sfg -o /dev/null "http://[::1]:$port/health" || fail "it does not listen on IPv6"
fi
stop_container
# shellcheck disable=SC2086 # a command with its arguments
inside $health 2>/dev/null && fail "the health command succeeds without a server"

start_container "http://$address/health/ready"
[ "$(curl -s "http://$address/kv/user/1?raw")" = Ada ] || fail "the data is gone"
inside varve backup create monday || fail "the backup"
inside varve-tool drill /backups/monday || fail "the drill"
stop_container
inside varve-tool verify /data/store || fail "varve-tool verify"

# A backup that is copied to a new machine belongs to root. The restored store must not.
rm -r "$volumes/data/store" && chown -R 0:0 "$volumes/backups/monday"
user=0:0
inside varve-tool restore /backups/monday /data/store --replace || fail "the restore by root"
user=

# The store becomes a cluster of one node, as in containers.md.
(umask 077 && inside varve-tool cluster secret >"$volumes/data/secret") &&
    chown 7070 "$volumes/data/secret" &&
    inside varve-tool cluster ca /data/secret >"$volumes/data/ca.pem" &&
    token=$(inside varve-tool cluster token /data/secret) || fail "the secret"
variables="$listen VARVE_CLUSTER=shop VARVE_SECRET_FILE=/data/secret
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

# A user whom the image does not know, first with new volumes, and then with a folder of root.
rm -r "$volumes" && mkdir "$volumes" && cp -a "$files/data" "$files/backups" "$volumes"
user=12345:54321 variables="$listen VARVE_INSECURE=true"
start_container "http://$address/health/ready"
inside varve put user/1 Ada && inside varve backup create monday &&
    inside varve-tool drill /backups/monday || fail "a backup and its drill as another user"
stop_container

rm -r "$volumes/data" && mkdir -m 755 "$volumes/data"
inside varved 2>&1 | grep -q 'user 12345' || fail "the error for an unwritable /data names no user"
shown "an image of $(du -sm "$files" | cut -f1) MiB serves, backs up, and runs its etcd"
