#!/usr/bin/python3
"""Runs the commands of config/guides/shards.md on six machines, in the way of cluster.py.

    shards.py [SYSTEM]

A client writes while groups are added and removed. None of its writes may fail, or be lost.
"""

from cluster import Guide, run_apart

# The page begins with a cluster that is in use, as cluster.md leaves it.
FIRST_CLUSTER = r"""
on a varve-tool cluster init --cluster east
on a cat /etc/varve/cluster.secret >$MACHINES/secret
for name in b c; do on $name varve-tool cluster join a.example <$MACHINES/secret; done
umask 077
on a varve-tool cluster ca >ca.pem
on a varve token create admin --scopes read,write,admin >admin.token
export VARVE_CACERT=$PWD/ca.pem VARVE_CLIENT_TOKEN_FILE=$PWD/admin.token
export VARVE_URL=https://a.example:7070
varve backup create unsharded
start_writer first
"""
# east is restored from before the sharding.
LOSE_THE_MAP = r"""
varve get before-the-cluster | grep -q kept
for name in b c; do on $name systemctl stop varved; done
on a varve-tool cluster init --again --from /var/lib/varve-backups/unsharded
until varve health 2>&1 | grep -q 'has lost its map'; do sleep 0.2; done
"""
BEFORE = {
    "Set up a sharded store": (FIRST_CLUSTER, ""),
    # The page adds the group west once more, removes it, and later still uses it.
    "Add or remove a group": (
        "varve cluster rebalance --empty west; varve cluster remove west",
        "",
    ),
    "Move slots": ("varve cluster add https://d.example:7070", ""),
    "Restore groups": ("stop_writer; check_keys", ""),
    "Troubleshooting": (LOSE_THE_MAP, ""),
}

if __name__ == "__main__":
    run_apart(Guide("shards-guide", "config/guides/shards.md", BEFORE))
