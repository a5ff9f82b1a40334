"""What the README promises of clusters, for the default suite.

On a busy machine etcd may elect another leader at any time, and a node then refuses requests. So
these tests wait for each result, as a client does, and expect nothing of how long that takes.
"""

import unittest

import pytest

from cluster import LONG_TIMEOUTS, export, open_site, settled_claims, slot_of, start_groups, varve
from harness import until
from workload import try_request

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]


def request_until_ok(node, method, target, body=None):
    """Repeats the request while the node refuses it. The final response must be a success."""
    answer = until(lambda: try_request(node, method, target, body), node.log_tail)
    assert answer.status < 300, answer
    return answer


class Basics(unittest.TestCase):
    def setUp(self):
        self.site = open_site(self)

    def test_three_nodes_survive_the_loss_of_one_which_then_catches_up(self):
        group = self.site.group("n", nodes=3, **LONG_TIMEOUTS).start()
        lost, writer, reader = group.nodes
        request_until_ok(lost, "PUT", "/raw/before", b"1")
        self.assertEqual(request_until_ok(reader, "GET", "/raw/before").body, b"1")
        lost.until(lambda: request_until_ok(lost, "GET", "/cluster").json()["can_lose"] == 1)

        lost.machine.kill()
        request_until_ok(writer, "PUT", "/raw/after", b"2")

        self.assertEqual(request_until_ok(reader, "GET", "/raw/before").body, b"1")
        lost.start()
        self.assertEqual(request_until_ok(lost, "GET", "/raw/after").body, b"2")
        for node in group.nodes:
            node.stop()

    def test_every_node_of_a_sharded_store_shows_all_keys_after_a_slot_has_moved(self):
        groups = east, west = start_groups(
            [self.site.group(name, nodes=1, **LONG_TIMEOUTS) for name in ("east", "west")]
        )
        varve(east, "cluster", "shard", east.url, west.url)
        keys = ["k%02d" % number for number in range(20)]  # enough for both groups to get some
        for key in keys:
            request_until_ok(east.nodes[0], "PUT", "/raw/" + key, body=key)
        moved = next(key for key in keys if slot_of(key) in settled_claims(groups)["east"])

        varve(east, "cluster", "move", str(slot_of(moved)), "--to", "west")

        self.assertIn(slot_of(moved), settled_claims(groups)["west"])
        self.assertEqual([item["key"] for item in export(west)], keys)
        for node in east.nodes + west.nodes:
            self.assertEqual(request_until_ok(node, "GET", "/raw/" + moved).body, moved.encode())
            page = request_until_ok(node, "GET", "/kv/range").json()
            self.assertEqual([item["key"] for item in page["items"]], keys)
        for node in east.nodes + west.nodes:
            node.stop()
