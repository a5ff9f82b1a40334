# shellcheck shell=sh
# What an operator does after each of three boots. second_day.sh runs this with `sh -ex` as root, in
# a temporary system, so any command that fails ends it.
#
#   second_day_life.sh usual|own first|second|third
. /life.sh
layout=$1 units=/etc/systemd/system bucket=/mnt/safe/shop key=/etc/varve/backup.key
store=/var/lib/private/varve
[ "$layout" = usual ] || store=/srv/varve/store

used_percent() {
    df --output=pcent $store | tr -dc 0-9
}
note() {
    echo "note: $layout: $*; the disk is $(used_percent) % full"
}

# drop_in UNIT GUIDE TEXT: does what `systemctl edit` would, with that block.
drop_in() {
    mkdir -p "$units/$1.service.d"
    block "$2" "$3" >>"$units/$1.service.d/override.conf"
    systemctl daemon-reload
}
add_drop_ins_for_backups() {
    for unit in varve-backup varve-drill; do
        drop_in $unit backup.md DynamicUser=no
        drop_in $unit backup.md LoadCredential=key
    done
}

# follow TEXT...: runs the commands for root in those blocks of backup.md, in one shell and with our
# encrypted bucket. A line that ends in && continues on the next one.
follow() {
    for text; do
        block backup.md "$text" >/block
        awk 'sub(/^# /, "") || continues { print; continues = /&&$/ }' /block | grep .
    done >/commands
    sed -i "s|s3://my-bucket/shop|$bucket --key-file $key|" /commands
    sh -ex /commands
}

# ask TEXT: runs that command of troubleshooting.md.
ask() {
    block troubleshooting.md "$1" | grep -F -m1 "$1" >/command
    sh -e /command
}

use_token() {
    varve --token-file /shop.token put "shop/$1" hello
    [ "$(varve --token-file /shop.token get shop/greeting)" = hello ]
    is_refused --token-file /shop.token get files/1
}

# Whether the bucket can restore the store's present revision.
has_newest_write() {
    history=$(varve stats | awk '$1 == "store.history" { print $2 }')
    revision=$(varve stats | awk '$1 == "store.revision" { print $2 }')
    varve backup ls $bucket --key-file $key | grep "^$history .* to $revision$"
}

move_to_own_disk() {
    block operate.md useradd | sh -ex
    block operate.md 'cp -aT' | sh -ex
    drop_in varved operate.md DynamicUser=no
    systemctl restart varved
}

# Fills 60 % of the disk, with values of 4 MB.
fill_disk() {
    size=$(df --output=size -B1 $store | tail -1)
    for number in $(seq $((size * 6 / 10 / 4000000 + 1))); do
        head -c 4000000 /dev/urandom | varve put "files/$(printf %04d "$number")"
    done
    varve flush
    note "the store has $(du -sm $store/ | cut -f1) MiB"
    [ "$(used_percent)" -ge 60 ]
}

set_up_backups() {
    install -d -o backup /mnt/safe
    follow 'varve backup key'
    install -m 600 /dev/null /etc/varve/backup.env
    block backup.md 'key-file /run/credentials/varve-backup' >/etc/varve/backup.env
    cat >>/etc/varve/backup.env <<END
BACKUP_TO=$bucket
VARVE_URL=https://localhost:7070
VARVE_CACERT=/etc/varve/varve-ca.pem
VARVE_CLIENT_TOKEN=$(varve token create backup --scopes backup)
END
    add_drop_ins_for_backups
    systemctl enable --now varve-backup varve-drill.timer
    use_token backed-up
    wait_until has_newest_write
    note "the bucket has a base"
}

make_local_backups() {
    if [ "$layout" = usual ]; then
        varve backup create monday 2>&1 | grep 'full copy.*less than a tenth'
        return
    fi
    for day in $(seq 14); do
        use_token "day-$day"
        varve backup create "day-$day"
    done
    [ "$(varve backup ls | grep -c day-)" = 14 ]
    note "there are 14 local backups"
}

answer_questions() {
    printf '%s\n' 'request_log = writes' 'slow_request = 1ms' >>/etc/varve/varved.conf
    ask "systemctl reload varved"
    wait_until sh -c "journalctl -u varved | grep 'reload: done'"
    varve del invoice/7
    wait_until ask 'key=invoice/7('
    varve get files/0001 >/dev/null
    wait_until sh -c "journalctl -u varved | grep slow=true"
    ask 'uniq -c' | grep token=cluster-admin
    ask 'varve du' | grep files/
    sed -i /^slow_request/d /etc/varve/varved.conf
}

# All that is left is /etc/varve and the list of tokens. The packages have started an empty store.
lose_machine() {
    systemctl disable --now varve-backup varve-drill.timer
    rm -r $units/varve-backup.service.d $units/varve-drill.service.d
    systemctl daemon-reload
    systemctl stop varved
    rm -r $store
    systemctl start varved
}

# The numbered steps of "Replace the whole store".
replace_store() {
    add_drop_ins_for_backups
    follow 'systemctl stop varve-backup varved' 'systemctl start varved'
    wait_until sh -c "[ \$(varve backup ls $bucket --key-file $key | grep -c ' to ') = 2 ]"
    history=$(varve backup ls $bucket --key-file $key | tail -1 | cut -d' ' -f1)
    sed -i /^DRILL_OPTIONS/d /etc/varve/backup.env
    block backup.md 'DRILL_OPTIONS="--history' | sed "s/history [0-9a-f]*/history $history/" \
        >>/etc/varve/backup.env
    follow 'systemctl start varve-drill'
    note "the store is replaced"
}

# Only root can open etcd's folder, so the tool's own checks pass, and varved does not start.
fail_to_create_cluster() {
    mkdir -m 700 $store-etcd
    if varve-tool cluster init >/output 2>&1; then
        exit 1
    fi
    cat /output
    grep 'journal: .*Permission denied' /output
    grep 'restored the previous settings' /output
    rmdir $store-etcd
    wait_until varve health
    use_token after-failure
}

case $2 in
first)
    wait_until varve health
    [ "$layout" = usual ] || move_to_own_disk
    fill_disk
    varve-tool secure --address localhost
    (umask 077 && varve token create shop --scopes read,write --prefix shop/ >/shop.token)
    use_token greeting
    set_up_backups
    make_local_backups
    answer_questions
    if [ "$layout" = usual ]; then
        lose_machine
        replace_store
    fi
    ;;
second)
    wait_until varve health
    use_token rebooted
    wait_until has_newest_write
    systemctl is-active varve-backup varve-drill.timer
    systemctl start varve-drill
    note "after a reboot, varve-backup runs, and the drill passes"

    # By default, a node keeps more space free for etcd than this small disk has left.
    echo 'etcd_keep_bytes = 16MiB' >>/etc/varve/varved.conf
    [ "$layout" = usual ] || fail_to_create_cluster
    varve-tool cluster init
    use_token in-a-cluster
    ;;
third)
    wait_until varve health
    varve cluster status | grep ready
    use_token rebooted-again
    wait_until has_newest_write
    note "after cluster init and a reboot, the token works, and its write is in the bucket"
    ;;
esac
