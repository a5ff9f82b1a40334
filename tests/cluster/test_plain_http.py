"""A node that uses TLS sends no token to an http:// address in the map of slots."""

import unittest

import pytest

from cluster import open_site
from lossy import LossyProxy

# A request that cannot be forwarded ends only when cluster_timeout expires.
pytestmark = pytest.mark.races_timer


class PlainHttpOnLoopback(unittest.TestCase):
    """The map of a node with https:// lists the group "plain" at an http:// address on loopback.
    A proxy there records what it gets."""

    KEY_OF_PLAIN = "foo"  # its slot is 12182

    def start_node_and_proxy(self, **settings):
        (node,) = open_site(self).group("test", 1, **settings).start().nodes
        proxy = self.enterContext(LossyProxy(node.port, node.tls))
        slot_map = {
            "slots": [[0, 8191, "test"], [8192, 16383, "plain"]],
            "groups": {"test": [{"url": node.url}], "plain": [{"url": proxy.url}]},
        }
        answer = node.request("PUT", "/admin/cluster/slots", slot_map, [("If-None-Match", "*")])
        self.assertEqual(answer.status, 200, answer)
        return node, proxy

    def test_the_node_does_not_send_its_own_token(self):
        node, proxy = self.start_node_and_proxy()

        line = node.wait_for_log_lines("cannot get the map of group plain")[0]

        self.assertEqual(proxy.sent, [])
        self.assertIn("unencrypted", line)

    def test_the_node_does_not_forward_the_token_of_a_client(self):
        node, proxy = self.start_node_and_proxy()

        answer = node.request("GET", "/kv/" + self.KEY_OF_PLAIN)

        self.assertNotIn(b"GET /kv/", b"".join(proxy.sent))
        self.assertEqual(answer.status, 503, answer)

    def test_insecure_allows_both(self):
        node, proxy = self.start_node_and_proxy(insecure="true")

        node.request("GET", "/kv/" + self.KEY_OF_PLAIN)

        self.assertIn(b"GET /kv/", b"".join(proxy.sent))
        node.until(lambda: b"GET /cluster/slots" in b"".join(proxy.sent))
