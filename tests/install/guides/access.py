#!/usr/bin/python3
"""Runs the commands of config/guides/access.md, in the way of cluster.py.

    access.py [SYSTEM]

In between, the secured server becomes a cluster and a single server again. Its client keeps the
same CA and token throughout.
"""

from cluster import Guide, run_apart

# PRELUDE in cluster.py defines `on` and `refused`.
GROW_AND_SHRINK = r"""
on a varve --token-file shop.token put shop/greeting hello
shop() { varve --token-file shop.token "$@" get shop/greeting; }
[ "$(on a varve get before-the-cluster)" = kept ]
varve get shop/greeting 2>&1 | grep -q Authorization
on a varve-tool secure
shop
refused a 'neither init nor join' leave

# The operator closes the server to the network, and another `secure` respects that.
on a 'echo "listen = 127.0.0.1:7070" >>/etc/varve/varved.conf; systemctl restart varved'
on a varve-tool secure | grep -q 'only this machine can connect'
shop --timeout 1s 2>&1 | grep -q connect
on a "sed -i 's/^listen = .*/listen = 0.0.0.0:7071/' /etc/varve/varved.conf"
refused a 'pass --address a.example:7071' init
on a "sed -i '/^listen = /d' /etc/varve/varved.conf"

# The unit's limit counts as the machine's memory.
limit=/etc/systemd/system/varved.service.d/limit.conf
on a "printf '[Service]\nMemoryMax=$((256 << 20))\n' >$limit; systemctl daemon-reload"
refused a '256 MiB of memory is not enough' init
on a "rm $limit; systemctl daemon-reload"

on a varve-tool cluster init
shop
on a cat /etc/varve/cluster.secret >"$MACHINES/secret"
on a varve-tool secure 2>&1 | grep -q 'is a cluster node'

# A secured machine that joins gives up its own secret and tokens.
on b varve-tool secure
on b varve token create own --scopes read >own.token
# It has the cluster's CA even if the command does not see the join finish.
on b varve-tool cluster join --timeout 1ms a.example <"$MACHINES/secret" 2>&1 | grep 'keeps trying'
[ "$(on b cat /etc/varve/varve-ca.pem)" = "$(on a cat /etc/varve/varve-ca.pem)" ]
on b varve-tool cluster join a.example
shop --url https://b.example:7070
varve --url https://b.example:7070 --token-file own.token count 2>&1 | grep -q unknown

# Only the last node keeps the cluster's CA.
on a 'until varve cluster remove-node b; do sleep 1; done'
on a varve-tool cluster leave | grep DRILL_OPTIONS
shop
on b varve-tool cluster leave
shop --url https://b.example:7070 2>&1 | grep -q certificate
on b varve get shop/greeting
"""
# The guide expects an editor. This one adds a line to the token file.
EDITOR = r"""
on a "mkdir -p $MACHINES/bin && cd $MACHINES/bin && cat >sudoedit && chmod +x sudoedit" <<'END'
#!/bin/sh
echo "added read sha256:$(printf added | sha256sum | cut -c-64)" >>"$1"
END
on a 'echo "earlier read sha256:$(printf earlier | sha256sum | cut -c-64)" >>/etc/varve/tokens
    # Without systemd, groupadd is only a stand-in.
    grep -q ^varve-tokens: /etc/group || echo varve-tokens:x:0: >>/etc/group'
"""
# The guide expects an administrator who is connected to a cluster. It reads from c, so the token
# has to get there from d.
CONNECT_TO_CLUSTER = r"""
on d varve-tool cluster init
on d cat /etc/varve/cluster.secret | on c varve-tool cluster join d.example
on d cat /etc/varve/varve-ca.pem >cluster-ca.pem
(umask 077 && on d varve token create admin --scopes read,write,admin >admin.token)
export VARVE_URL=https://d.example:7070 VARVE_CACERT="$PWD/cluster-ca.pem"
export VARVE_CLIENT_TOKEN_FILE="$PWD/admin.token"
varve put example/greeting hello
"""
CONNECT_TO_SERVER = r"""
export VARVE_URL=https://a.example:7070 VARVE_CACERT="$PWD/ca.pem"
unset VARVE_CLIENT_TOKEN_FILE
"""
# What the section "Manage tokens" has left behind.
CHECK_TOKENS = r"""
on a 'varve token ls | grep "^shop-2 .* shop/"'
on a varve --token-file shop.token get shop/greeting
on a 'grep ^earlier /etc/varve/tokens && grep ^added /etc/varve/tokens'
on a 'varve token revoke shop && varve token import tokens-*.txt'
shop
"""
# The guide expects that the operator has a certificate, and edits the settings.
CERTIFICATE = r"""
on a 'openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=db -addext subjectAltName=DNS:*.db.test \
    -keyout server.key -out server.pem 2>/dev/null
    printf "%s = /etc/varve/server.%s\n" tls_cert_file pem tls_key_file key \
        >>/etc/varve/varved.conf'
"""
BEFORE = {
    "Manage tokens": (GROW_AND_SHRINK + EDITOR, ""),
    "Add or revoke a token in a cluster": (CONNECT_TO_CLUSTER, ""),
    "Use your own certificate": (CONNECT_TO_SERVER + CHECK_TOKENS + CERTIFICATE, ""),
}

if __name__ == "__main__":
    run_apart(Guide("access-guide", "config/guides/access.md", BEFORE))
