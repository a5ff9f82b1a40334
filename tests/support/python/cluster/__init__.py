"""Runs clusters on this machine, as users install them: with a secret, TLS, tokens, host names with
dots, and etcd as a child of each node.

    site = open_site(self)                          # closed when the test ends
    group = site.group("shop", nodes=3, etcd_keep_bytes="1MiB", **LONG_TIMEOUTS).start()
    group.nodes[0].request("PUT", "/raw/k", b"v")   # with TLS and the administrator's token
    varve(group, "get", "k")                        # the command, with the URLs of all nodes

A Site has Groups, a Group has Machines, and a Machine has a Node (varved) and a member of etcd.

    site.py        Site, Group and Machine
    node.py        Node, and the connections to it
    etcd.py        a node's child, and the separate etcd that a few tests need
    balancer.py    the guide's HAProxy, and clients that keep their connections to it
    commands.py    varve and varve-tool, as an operator runs them
    slots.py       the maps of a sharded store
    isolation.py   namespaces for host names and links, and disks that can lose power
"""

# ruff: noqa: F401 (the package exports these names)
from .balancer import Balancer, KeepAliveWriters
from .commands import COMMAND_TIMEOUT_S, cluster_tool, export, node_tool, start_varve, varve
from .etcd import DAMAGES, QUIET_DAMAGES, EtcdProcess
from .isolation import Disk, call, isolate_mounts
from .node import LONG_TIMEOUTS, Node
from .site import Site, cut_power, new_secret, open_site, start_groups, write_secret
from .slots import (
    SLOTS,
    addresses_of,
    claims_of,
    read_map,
    replace_map,
    settled_claims,
    shard,
    slot_of,
)
