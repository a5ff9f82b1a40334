# shellcheck shell=sh disable=SC2164 # with -e, a cd that fails ends the script
# The life of the packages on one machine, from installation to purge. packages.sh runs this with
# `sh -ex` as root, in a temporary system, so any command that fails ends it.
. /life.sh
export DEBIAN_FRONTEND=noninteractive
settings=/etc/varve/varved.conf data=/var/lib/private/varve backups=/var/lib/private/varve-backups

has_value() {
    [ "$(varve get user/1)" = "$1" ]
}

# fails_with TEXT COMMAND...
fails_with() {
    text=$1
    shift
    if "$@" >/output 2>&1; then
        exit 1
    fi
    grep "$text" /output
}

# A first installation fails with varved's reason while another program has the port.
systemd-run --unit=squatter --socket-property=ListenStream=127.0.0.1:7070 true
fails_with 'Address already in use' apt-get -qq install -y /packages/*.deb
systemctl stop squatter.socket
apt-get -qq install -y -f
systemctl is-active varved
systemctl is-enabled varved
varve put user/1 Ada

# The next version has other default settings. Those of the operator must stay.
echo 'changes_keep = 6h' >>$settings
dpkg-deb -R /packages/varved_*.deb /next
sed -i 's/^Version: .*/Version: 9/; s/varve (= [^)]*)/varve/' /next/DEBIAN/control
echo '# new' >>/next$settings
dpkg-deb -b /next /next.deb
dpkg --force-confold -i /next.deb
has_value Ada
grep '^changes_keep = 6h$' $settings

# An upgrade fails, and leaves the old process running, if the new version refuses the settings.
before=$(systemctl show -P InvocationID varved)
echo 'idle_timeout_ms = 1500' >>$settings
fails_with 'did you mean idle_timeout' dpkg --force-confold -i /next.deb
[ "$(systemctl show -P InvocationID varved)" = "$before" ]
has_value Ada
sed -i '$d' $settings
apt-get -qq install -y -f
[ "$(systemctl show -P InvocationID varved)" != "$before" ]

# An error makes the reload fail and changes nothing.
echo 'max_connections = many' >>$settings
if systemctl reload varved; then
    exit 1
fi
sed -i '$d' $settings
systemctl reload varved
has_value Ada

# A local backup, then a restore drill, then a restore.
varve backup create monday
backup=$backups/monday
varve-tool drill "$backup" /var/tmp/drill
varve put user/1 Eve
systemctl stop varved
mv $data $data.old
varve-tool restore "$backup" $data
systemctl start varved
has_value Ada

# The unit that sends backups, with the drop-in for a folder from backup.md. Then the disk is lost.
[ "$(systemctl is-enabled varve-backup)" = disabled ]
install -d -o backup /mnt/safe
printf 'BACKUP_TO=/mnt/safe/shop\nBACKUP_OPTIONS="--every 24h --keep 14d"\n' >/etc/varve/backup.env
chmod 600 /etc/varve/backup.env
mkdir /etc/systemd/system/varve-backup.service.d
block backup.md DynamicUser=no >/etc/systemd/system/varve-backup.service.d/override.conf
cp -r /etc/systemd/system/varve-backup.service.d /etc/systemd/system/varve-drill.service.d
systemctl daemon-reload
systemctl enable --now varve-backup
wait_until varve backup ls /mnt/safe/shop
varve put user/3 Barbara
revision=$(curl -s http://127.0.0.1:7070/metrics | sed -n 's/^varve_revision //p')
wait_until sh -c "varve backup ls /mnt/safe/shop | grep ' to $revision$'"
[ "$(systemctl is-enabled varve-drill.timer)" = disabled ]
systemctl start varve-drill
systemctl disable --now varve-backup
[ "$(systemctl show -P Result varve-backup)" = success ]
systemctl stop varved
rm -r $data
varve-tool restore /mnt/safe/shop $data
systemctl start varved
[ "$(varve get user/3)" = Barbara ]

# A second store on the same machine.
echo 'listen = 127.0.0.1:7071' >/etc/varve/orders.conf
systemctl start varved@orders
varve --url http://127.0.0.1:7071 put order/1 tea
before=$(systemctl show -P InvocationID varved@orders)
dpkg --force-confold -i /next.deb
systemctl is-active varved@orders
[ "$(systemctl show -P InvocationID varved@orders)" != "$before" ]
[ -e /var/lib/private/varve@orders/CURRENT ]

# A purge keeps the data if nobody answers the question.
apt-get -qq purge -y varved
[ ! -e /etc/varve/varved.conf ]
[ "$(systemctl is-active varved@orders)" != active ]
apt-get -qq install -y /packages/varved_*.deb
has_value Ada

# Another data directory, with the drop-in from operate.md.
block operate.md useradd | sh -ex
block operate.md 'cp -aT' | sh -ex
mkdir /etc/systemd/system/varved.service.d
block operate.md DynamicUser=no >/etc/systemd/system/varved.service.d/override.conf
systemctl daemon-reload
systemctl restart varved
has_value Ada
varve put user/2 Grace
wait_until sh -c "journalctl -u varved | grep 'data in /srv/varve'"

# TLS and tokens, as in access.md.
run_block() {
    block access.md "$1" >commands
    sed -i '/^ok$/d' commands # the output of `varve health`
    sh -e commands
}
make_certificate() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=db -addext subjectAltName=DNS:localhost \
        -keyout server.key -out server.pem
}
mkdir /access
cd /access
varve-tool secure --address localhost
run_block 'token create shop'
varve --token-file shop.token put shop/greeting hello
is_refused --token-file shop.token get user/2
varve get user/2

# The operator's own certificate, which a reload renews.
make_certificate
run_block server.key.new
block access.md 'tls_key_file =' >>/etc/varve/varved.conf
run_block 'systemctl restart varved'
make_certificate
is_refused --url https://localhost:7070 --cacert server.pem health
run_block server.key.new
systemctl reload varved
wait_until varve --url https://localhost:7070 --cacert server.pem health

# The token has survived the restart, until it is revoked.
varve --token-file shop.token get shop/greeting
varve token revoke shop
is_refused --token-file shop.token get shop/greeting

# A reload adds and revokes a token of the file.
echo "app read sha256:$(tr -d '\n' <shop.token | sha256sum | cut -c-64)" >/etc/varve/tokens
systemctl reload varved
wait_until varve --token-file shop.token get shop/greeting
: >/etc/varve/tokens
systemctl reload varved
wait_until is_refused --token-file shop.token get shop/greeting
systemctl is-active varved

echo 'varved varved/remove-data boolean true' | debconf-set-selections
apt-get -qq purge -y varved
[ ! -e $data ] && [ ! -e $backups ]
