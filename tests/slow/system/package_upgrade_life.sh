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

# install_from FOLDER: as in "Upgrade" of operate.md.
install_from() {
    apt-get -qq install -y --allow-downgrades -o Dpkg::Options::=--force-confold \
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

# expect_all_to_work FOLDER: that release serves, acknowledges writes, and gets them backed up.
expect_all_to_work() {
    wait_until varve health
    request "$app_token" /version | grep -F "\"version\":\"$(version_in "$1")\""
    wait_until has_acknowledged $(($(wc -l </acknowledged) + WRITES_PER_STEP))
    wait_for_backup
}

# The packages leave a running backup alone, so it gets the installed program only at a restart.
# switch_to FOLDER checks the backup before and after that.
switch_to() {
    install_from "$1"
    expect_all_to_work "$1"
    systemctl restart varve-backup
    expect_all_to_work "$1"
}

# set_backup_options OPTIONS
set_backup_options() {
    sed -i '/^BACKUP_OPTIONS=/d' /etc/varve/backup.env
    echo "BACKUP_OPTIONS=\"$1\"" >>/etc/varve/backup.env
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

# There and back, and there again with the options that the old guide suggests.
switch_to /new
switch_to /old
set_backup_options '--every 24h --keep 14d'
switch_to /new

# The old release takes over what the new one has done to the tokens.
guest_token=$(varve token create guest --scopes read --ttl 30d)
revoked_token=$(varve token create former --scopes read)
varve token revoke former
switch_to /old
request "$guest_token" /kv/range?limit=1
if request "$revoked_token" /kv/range?limit=1; then
    exit 1
fi

# The store has each acknowledged key, and each release restores the same from the bucket.
touch /stop
wait $writer
sort -o /acknowledged /acknowledged
varve ls n/ | sort | comm -23 /acknowledged - >/lost
[ ! -s /lost ]
wait_for_backup
keys_and_values >/stored
[ -s /stored ]
for release in old new; do
    install_from /$release
    varve-tool restore $bucket /var/tmp/$release
    keys_and_values --url /var/tmp/$release | cmp /stored -
done
echo "note: $(wc -l </acknowledged) acknowledged writes survived" \
    "$(version_in /old) to $(version_in /new) and back"
