# shellcheck shell=sh disable=SC2164 # with -e, a cd that fails ends the script
# Run by archive.sh with `sh -ex`, in a root that has only a shell and the archive. It follows
# "Run it without root" in config/guides/archive.md, and creates /srv/lived at its end.
cd /srv
export PATH="/opt/my varve/bin" TMPDIR=/srv
umask 077

wait_for() {
    until "$@"; do sleep 0.2; done
}

must_fail() {
    if "$@"; then exit 1; fi
}

# configure NAME PORT
configure() {
    mkdir "$1-backups"
    printf '%s\n' "data_dir = $1" "backup_dir = $1-backups" "secret_file = secret" \
        "listen = 0.0.0.0:$2" "peer_url = https://$1.example:$2" >"$1.conf"
    echo "127.0.0.1 $1.example" >>/etc/hosts
}

start() {
    varved --config "$1.conf" 2>>"$1.log" &
    echo $! >"$1.pid"
}

stop() {
    kill "$(cat "$1.pid")"
    wait "$(cat "$1.pid")"
}

# A plain server. The client finds it also through a link, and without PATH.
ln -s "$PATH/varve" link
PATH=/nowhere ./link serve --data-dir a 2>a.log &
echo $! >a.pid
wait_for varve health
[ "$(cat "/proc/$(cat a.pid)/comm")" = varved ]
varve put shop/1 Ada
varve flush
varve lock job -- /bin/sh -c '[ -z "$LD_LIBRARY_PATH" ]'
stop a
varve-tool verify a

# TLS, a token, and an encrypted backup.
# shellcheck disable=SC2094 # the first "secret" is a command, not the file
varve-tool cluster secret >secret
varve-tool cluster ca secret >ca.pem
configure a 7071
start a
export VARVE_CONFIG=a.conf
wait_for varve health
varve token create shop --scopes read,write --prefix shop/ >shop.token
varve backup key >backup.key
varve backup to ./bucket --keep 14d --key-file backup.key 2>backup.log &
echo $! >backup.pid
wait_for varve-tool drill ./bucket --key-file backup.key
stop backup

# The system's CAs, in the places of Debian, Fedora, SUSE and Alpine.
must_fail varve --url https://a.example:7071 health
for place in ssl/certs/ca-certificates.crt pki/ca-trust/extracted/pem/tls-ca-bundle.pem \
    ssl/ca-bundle.pem ssl/cert.pem; do
    mkdir -p "/etc/${place%/*}"
    cp ca.pem "/etc/$place"
    varve --url https://a.example:7071 health
    rm "/etc/$place"
done

# Three nodes, of which the first is lost.
stop a
configure b 7072
configure c 7073
for name in a b c; do
    printf '%s\n' "cluster = varve" "node_name = $name" \
        "cluster_join = a.example:7071,b.example:7072,c.example:7073" >>$name.conf
    start $name
done
wait_for varve cluster init
until varve cluster status | grep 'It can lose 1'; do sleep 0.2; done
kill -KILL "$(cat a.pid)"

shop() {
    varve --url https://a.example:7071,https://b.example:7072,https://c.example:7073 \
        --cacert ca.pem --token-file shop.token --timeout 1m "$@"
}
[ "$(shop get shop/1)" = Ada ]
shop put shop/2 Grace

# It returns with a damaged table. To replace its store, varved executes itself again.
for table in a/*.sst; do printf '%040d' 0 1<>"$table"; done
start a
wait_for varve get shop/1
grep 'restarting to fetch' a.log
wait_for varve cluster status
[ "$(varve get shop/2)" = Grace ]
for name in c b a; do stop $name; done

# In a container, the client finds the server by the arguments of the first process.
unset VARVE_CONFIG
(wait_for varve put found yes && touch lived && kill 1) &
exec varved --data-dir first --listen 127.0.0.1:7077 --secret-file secret
