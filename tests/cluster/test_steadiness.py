"""The two rules of the harness that keep the tests of clusters steady on a busy machine."""

import unittest
import unittest.mock

import pytest

from cluster import LONG_TIMEOUTS, open_site
from harness import until

pytestmark = pytest.mark.gate


class Harness(unittest.TestCase):
    def test_a_poll_keeps_its_connection_until_the_node_closes_it(self):
        node, = open_site(self).group("n", 1, **LONG_TIMEOUTS).start().nodes
        connect = self.enterContext(unittest.mock.patch.object(node, "connect", wraps=node.connect))

        def count_new_connections():
            connect.reset_mock()
            for _ in range(3):
                self.assertEqual(node.request("GET", "/health/live").status, 200)
            return connect.call_count

        def poll_across_a_restart():
            counts = [count_new_connections(), count_new_connections()]
            node.stop()
            node.start()
            return [*counts, count_new_connections()]

        self.assertEqual(until(poll_across_a_restart), [1, 0, 1])
        self.assertEqual(count_new_connections(), 3)

    def test_a_short_timeout_needs_the_marker(self):
        group = open_site(self).group("n", 1, cluster_timeout="2s")
        self.assertRaisesRegex(AssertionError, "races_timer", group.start)
