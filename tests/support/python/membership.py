"""What the tests of joining, recovery and etcd's supervision share."""

import contextlib
import unittest

from cluster import open_site
from harness import ProtocolError, require, until
from workload import served

EXIT_SETTINGS = 2
# The waits for a namesake and for a dead learner are multiples of this timeout.
SHORT = {"cluster_timeout": "1s"}


def view(node):
    """{} while it does not listen."""
    with contextlib.suppress(OSError, ProtocolError):
        return node.request("GET", "/cluster").json()
    return {}


def members(node):
    return {one["name"]: one for one in view(node).get("etcd", {}).get("members", [])}


def problem(node):
    return view(node).get("etcd", {}).get("problem", "")


def member_id(node):
    return view(node).get("etcd", {}).get("member_id")


def reason(node):
    """That of /health; "" while it does not listen."""
    with contextlib.suppress(OSError, ProtocolError):
        return node.request("GET", "/health").json().get("reason", "")
    return ""


def voters(node):
    return sorted(name for name, one in members(node).items() if one["votes"])


def address(node):
    return node.url.removeprefix("https://")


class Writer:
    """The model of a client: it writes new keys, and remembers those that were acknowledged."""

    def __init__(self):
        self.acknowledged = set()

    def write(self, node, count=5):
        for _ in range(count):
            key = "model/%d" % len(self.acknowledged)
            answer = until(lambda key=key: served(node, "PUT", "/raw/" + key, key.encode()),
                           node.log_tail)
            assert answer.status == 200, answer.body
            self.acknowledged.add(key)

    def lost(self, node):
        return {key for key in self.acknowledged if get(node, key) != key.encode()}


def put(node, key, value=b"value"):
    until(lambda: served(node, "PUT", "/raw/" + key, value), node.log_tail)


def get(node, key):
    return until(lambda: served(node, "GET", "/raw/" + key), node.log_tail).body


class MembersCase(unittest.TestCase):
    def make_group(self, nodes, isolates=False, **settings):
        site = open_site(self, isolates)
        require(not isolates or site.has_disks and site.has_links,
                "no file system or network namespace can be set up")
        self.group = site.group("n", nodes, **settings)
        return self.group

    def await_can_lose(self, node, count):
        node.until(lambda: (seen := view(node)).get("state") == "ready" and
                   seen["can_lose"] == count, "it can lose %d" % count)

    def assert_exits(self, machine, text):
        machine.node.until(lambda: not machine.node.alive(), "it exits")
        self.assertEqual(machine.node.process.returncode, EXIT_SETTINGS, machine.node.log_tail())
        self.assertIn(text, machine.node.log_tail())
        self.assertIsNone(machine.member.find())

    def remove(self, asked, name):
        asked.until(lambda: asked.request("DELETE", "/admin/cluster/nodes/" + name).status
                    in (204, 404))
        self.assertNotIn(name, members(asked))
