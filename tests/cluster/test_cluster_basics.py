"""What the README promises of clusters, for the default suite.

On a busy machine etcd may elect another leader at any time, and a node then refuses requests. So
these tests wait for each result, as a client does, and expect nothing of how long that takes.
"""

import unittest

import pytest

from groups import export, settled_claims, slot_of, urls_of, varve
from harness import until
from machines import CHILDREN, Site
from workload import served

pytestmark = pytest.mark.quick


def ask(node, method, target, body=None):
    answer = until(lambda: served(node, method, target, body), node.log_tail)
    assert answer.status < 300, answer
    return answer


class Basics(unittest.TestCase):
    def setUp(self):
        self.site = Site(isolates=False)
        self.addCleanup(self.site.close)

    def start_group(self, name, nodes):
        return self.site.group(name, nodes, CHILDREN, cluster_timeout_ms="50s").start()

    def test_three_nodes_survive_the_loss_of_one(self):
        group = self.start_group("n", 3)
        a, b, c = group.nodes
        ask(a, "PUT", "/raw/before", b"1")
        self.assertEqual(ask(c, "GET", "/raw/before").body, b"1")

        a.until(lambda: ask(a, "GET", "/cluster").json()["can_lose"] == 1)
        a.kill()
        group.machines[0].member.wait_end()
        ask(b, "PUT", "/raw/after", b"2")
        self.assertEqual(ask(c, "GET", "/raw/before").body, b"1")

        self.assertEqual(ask(a.start(), "GET", "/raw/after").body, b"2")
        for node in group.nodes:
            node.stop()

    def test_keys_are_spread_over_groups_and_moved(self):
        groups = east, west = self.start_group("east", 1), self.start_group("west", 1)
        varve(urls_of(east), "cluster", "shard", urls_of(east), urls_of(west))
        keys = ["k%02d" % number for number in range(20)]
        for key in keys:
            ask(east.nodes[0], "PUT", "/raw/" + key, key)

        moved = next(key for key in keys if slot_of(key) in settled_claims(groups)["east"])
        varve(urls_of(east), "cluster", "move", str(slot_of(moved)), "--to", "west")
        self.assertIn(slot_of(moved), settled_claims(groups)["west"])

        self.assertEqual([item["key"] for item in export(urls_of(west))], keys)
        for node in east.nodes + west.nodes:
            self.assertEqual(ask(node, "GET", "/raw/" + moved).body, moved.encode())
            page = ask(node, "GET", "/kv/range").json()
            self.assertEqual([item["key"] for item in page["items"]], keys)
        for node in east.nodes + west.nodes:
            node.stop()
