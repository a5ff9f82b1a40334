"""The two rules of the harness that keep the tests of clusters steady on a busy machine."""

import unittest
import unittest.mock

import pytest

from cluster import LONG_TIMEOUTS, open_site
from harness import until

pytestmark = pytest.mark.gate


class Harness(unittest.TestCase):
    def test_a_poll_keeps_its_connection_until_the_node_closes_it(self):
        """Within `until`, requests to a node share a connection. A TLS handshake for each of them
        would take the processor from the nodes."""
        (node,) = open_site(self).group("n", nodes=1, **LONG_TIMEOUTS).start().nodes
        connect = self.enterContext(unittest.mock.patch.object(node, "connect", wraps=node.connect))

        def new_connections_for_three_requests():
            connect.reset_mock()
            for _ in range(3):
                self.assertEqual(node.request("GET", "/health/live").status, 200)
            return connect.call_count

        def poll_across_a_restart():
            counts = {
                "at first": new_connections_for_three_requests(),
                "later": new_connections_for_three_requests(),
            }
            node.stop()
            node.start()
            return counts | {"after a restart": new_connections_for_three_requests()}

        self.assertEqual(
            until(poll_across_a_restart), {"at first": 1, "later": 0, "after a restart": 1}
        )
        self.assertEqual(new_connections_for_three_requests(), 3)  # outside of `until`

    def test_a_node_with_a_short_timeout_does_not_start_in_a_test_without_the_marker(self):
        """Such a test would run beside others, whose load could make its requests time out."""
        group = open_site(self).group("n", nodes=1, cluster_timeout="2s")

        self.assertRaisesRegex(AssertionError, "races_timer", group.start)
