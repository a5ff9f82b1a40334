# shellcheck shell=sh
# An operator upgrades a secured server, and goes back. package_upgrade.sh runs this with `sh -ex`
# as root, in a temporary system, so any command that fails ends it. The folders /old and /new have
# the packages of the two releases, and the old ones are installed.
. /life.sh
export DEBIAN_FRONTEND=noninteractive
bucket=/mnt/safe/shop url=https://localhost:7070
WRITES_PER_STEP=20

version_in() {
    dpkg-deb --field "$1"/varved_*.deb Version | cut -d- -f1
}

# install_from FOLDER: as in upgrade.md. Between releases, both have the same version.
install_from() {
    apt-get -qq install -y --reinstall --allow-downgrades -o Dpkg::Options::=--force-confold \
        "$1"/varve_*.deb "$1"/varved_*.deb
}

# request TOKEN PATH [OPTION...]: fails unless the server responds with a success.
request() {
    token=$1 path=$2
    shift 2
    curl -sSf --cacert /etc/varve/varve-ca.pem -H "Authorization: Bearer $token" "$@" "$url$path"
}

# Puts the keys n/1, n/2 and so on, and appends those that are acknowledged to /acknowledged. Puts
# fail while the server restarts.
write_until_stopped() {
    set +x
    number=0
    until [ -e /stop ]; do
        number=$((number + 1))
        if request "$app_token" "/raw/n/$number" -X PUT -d "$number" 2>/dev/null; then
            echo "n/$number" >>/acknowledged
        fi
    done
}

has_acknowledged() {
    [ "$(wc -l </acknowledged)" -ge "$1" ]
}

# bucket_reaches REVISION: the bucket has a single recovery window, so no gap, up to that revision.
bucket_reaches() {
    varve backup ls $bucket | grep ' to [0-9]*$' >/windows &&
        [ "$(wc -l </windows)" = 1 ] && [ "$(sed 's/.* //' /windows)" -ge "$1" ]
}

wait_for_backup() {
    wait_until bucket_reaches "$(varve stats | awk '$1 == "store.revision" { print $2 }')"
}

# expect_to_serve FOLDER: the running server is the one from those packages.
expect_to_serve() {
    wait_until varve health
    dpkg-deb --fsys-tarfile "$1"/varved_*.deb | tar -xO ./usr/bin/varved |
        cmp - "/proc/$(systemctl show --value -p MainPID varved)/exe"
}

# expect_all_to_work FOLDER: that release serves, acknowledges writes, and gets them backed up.
expect_all_to_work() {
    expect_to_serve "$1"
    wait_until has_acknowledged $(($(wc -l </acknowledged) + WRITES_PER_STEP))
    wait_for_backup
}

# keys_and_values [OPTION...]: exports them without their revisions, which a restore does not keep.
keys_and_values() {
    varve "$@" export | grep '^{"key"' | cut -d, -f1,2
}

# The old release, set up by its own guides. The backup relies on the unit's --keep.
wait_until varve health
varve-tool secure --address localhost
app_token=$(varve token create app --scopes read,write)
install -d -o backup /mnt/safe
install -m 600 /dev/null /etc/varve/backup.env
cat >/etc/varve/backup.env <<END
BACKUP_TO=$bucket
VARVE_URL=$url
VARVE_CACERT=/etc/varve/varve-ca.pem
VARVE_CLIENT_TOKEN=$(varve token create backup --scopes backup)
END
mkdir /etc/systemd/system/varve-backup.service.d
block backup.md DynamicUser=no >/etc/systemd/system/varve-backup.service.d/override.conf
systemctl daemon-reload
systemctl enable --now varve-backup

: >/acknowledged
write_until_stopped &
writer=$!
expect_all_to_work /old

# The packages leave a running backup alone, so it gets the new program only at a restart.
varve backup create before-upgrade
install_from /new
expect_all_to_work /new
systemctl restart varve-backup
expect_all_to_work /new

guest_token=$(varve token create guest --scopes read --ttl 30d)
revoked_token=$(varve token create former --scopes read)
varve token revoke former

# The store has each acknowledged key, and the bucket restores the same.
touch /stop
wait $writer
sort -o /acknowledged /acknowledged
varve ls n/ | sort | comm -23 /acknowledged - >/lost
[ ! -s /lost ]
wait_for_backup
keys_and_values >/stored
[ -s /stored ]
varve-tool restore $bucket /var/tmp/restored
keys_and_values --url /var/tmp/restored | cmp /stored -

# The store has a newer format now, so the way back is that of "Go back to 0.7.0" in
# upgrade.md. The old release takes over what the new one has done to the tokens.
varve export >/exported
systemctl stop varve-backup varved
install_from /old
varve-tool restore /var/lib/varve-backups/before-upgrade /var/lib/private/varve --replace
systemctl start varved
expect_to_serve /old
varve del --all --yes
varve import /exported
keys_and_values | cmp /stored -
request "$guest_token" /kv/range?limit=1
if request "$revoked_token" /kv/range?limit=1; then
    exit 1
fi
echo "note: $(wc -l </acknowledged) acknowledged writes survived" \
    "$(version_in /old) to $(version_in /new) and back"
