"""What the tests of joining, recovery and etcd's supervision share."""

import contextlib
import os
import pathlib
import shutil
import unittest

from cluster import open_site
from exit_status import VarvedExit
from harness import require, until
from http_client import ProtocolError
from workload import try_request

# A joining node waits a multiple of this timeout for an earlier member with its name, and the
# cluster does so for a dead learner.
SHORT_TIMEOUT = {"cluster_timeout": "1s"}


def cluster_view(node):
    """The node's response to GET /cluster, or {} while it does not listen."""
    with contextlib.suppress(OSError, ProtocolError):
        return node.request("GET", "/cluster").json()
    return {}


def etcd_members(node):
    """The members of etcd as this node sees them, by name."""
    return {one["name"]: one for one in cluster_view(node).get("etcd", {}).get("members", [])}


def etcd_problem(node):
    """The problem with etcd that the node reports. Empty if there is none."""
    return cluster_view(node).get("etcd", {}).get("problem", "")


def member_id(node):
    return cluster_view(node).get("etcd", {}).get("member_id")


def health_reason(node):
    """The reason that /health gives, or "" while the node does not listen."""
    with contextlib.suppress(OSError, ProtocolError):
        return node.request("GET", "/health").json().get("reason", "")
    return ""


def voters(node):
    """The sorted names of the members of etcd that vote, as this node sees them."""
    return sorted(name for name, one in etcd_members(node).items() if one["votes"])


def host_and_port(node):
    return node.url.removeprefix("https://")


def replace_etcd(node, script=None, version="3.4.23"):
    """From its next start, the node's etcd claims this version, and runs this shell script. Without
    a script it runs the real etcd."""
    program = pathlib.Path(node.dir, "etcd")
    program.write_text(
        '#!/bin/sh\n[ "$1" = --version ] && exec echo etcd Version: %s\n%s\n'
        % (version, script or "exec " + shutil.which("etcd"))
    )
    program.chmod(0o755)
    node.launcher = [*node.launcher, "env", "PATH=%s:%s" % (node.dir, os.environ["PATH"])]


class Writer:
    """The model of a client: it writes new keys, and remembers those that were acknowledged."""

    def __init__(self):
        self.acknowledged = set()

    def write(self, node, count=5):
        for _ in range(count):
            key = "model/%d" % len(self.acknowledged)
            answer = until(
                lambda key=key: try_request(node, "PUT", "/raw/" + key, key.encode()), node.log_tail
            )
            assert answer.status == 200, answer.body
            self.acknowledged.add(key)

    def lost_keys(self, node):
        """The acknowledged keys that this node does not return with their values."""
        return {key for key in self.acknowledged if get(node, key) != key.encode()}


def put(node, key, value=b"value"):
    """Repeats the put until the node serves it."""
    until(lambda: try_request(node, "PUT", "/raw/" + key, value), node.log_tail)


def get(node, key):
    """Repeats the get until the node serves it, and returns the body of the response."""
    return until(lambda: try_request(node, "GET", "/raw/" + key), node.log_tail).body


class MembersCase(unittest.TestCase):
    def make_group(self, nodes, isolates=False, **settings):
        """Creates `self.group` with the nodes n0, n1 and so on, and does not start it."""
        site = open_site(self, isolates)
        require(
            not isolates or site.has_disks and site.has_links,
            "no file system or network namespace can be set up",
        )
        self.group = site.group("n", nodes, **settings)
        return self.group

    def wait_until_tolerates_failures(self, node, count):
        """Waits until the node is ready, and says that the cluster can lose `count` nodes."""
        node.until(
            lambda: (
                (seen := cluster_view(node)).get("state") == "ready" and seen["can_lose"] == count
            ),
            "it can lose %d" % count,
        )

    def assert_exits(self, machine, text):
        """Asserts that the node exits for bad settings, logs `text`, and leaves no etcd."""
        machine.node.until(lambda: not machine.node.alive(), "it exits")
        self.assertEqual(
            machine.node.process.returncode, VarvedExit.BAD_SETTINGS, machine.node.log_tail()
        )
        self.assertIn(text, machine.node.log_tail())
        self.assertIsNone(machine.member.find())

    def remove_node(self, asked, name):
        """Removes the node `name` from the cluster, by a request to the node `asked`."""
        asked.until(
            lambda: asked.request("DELETE", "/admin/cluster/nodes/" + name).status in (204, 404)
        )
        self.assertNotIn(name, etcd_members(asked))
