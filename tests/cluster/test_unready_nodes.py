"""A node that cannot serve lets its clients go, so that a load balancer sends them elsewhere."""

import signal
import unittest

import pytest

from cluster import Balancer, KeepAliveWriters, open_site
from harness import require
from http_client import make_request
from probes import server_stats
from resp import pack

pytestmark = pytest.mark.races_timer


class CutOffNode(unittest.TestCase):
    """One node, whose etcd is paused. Connections that were opened before are in `earlier`."""

    @classmethod
    def setUpClass(cls):
        site = open_site(cls)
        etcd = site.new_etcd().start()  # a node would restart an etcd of its own
        cls.node = (
            site.group("test", nodes=1, separate_etcd=[etcd], cluster_timeout="3s").start().nodes[0]
        )
        cls.node.until(lambda: cls.node.request("PUT", "/raw/k", b"value").status == 200)

        cls.earlier = {
            "idle": cls.node.connect(),
            "idle redis": cls.node.resp(),
            "feed": cls.node.connect(),
            "waiting read": cls.node.connect(),
        }
        for conn in cls.earlier.values():
            cls.addClassCleanup(conn.close)
        etag = cls.earlier["idle"].request("GET", "/raw/k").header("ETag")
        cls.earlier["feed"].send(make_request("GET", "/changes"))
        cls.earlier["waiting read"].send(
            make_request("GET", "/raw/k?wait=50", headers=[("If-None-Match", etag)])
        )
        cls.node.until(lambda: server_stats(cls.node)["waiting"]["now"] == 2, "both requests wait")

        etcd.signal(signal.SIGSTOP)
        cls.node.until(lambda: cls.node.state() == "cut_off")

    def test_a_cut_off_node_refuses_a_request_for_keys_and_closes_its_connection(self):
        """A load balancer sends only new connections to another node."""
        for method, target, body in (
            ("GET", "/raw/k", None),
            ("PUT", "/raw/k", b"new"),
            ("GET", "/kv/range", None),
            ("GET", "/changes", None),
        ):
            with self.subTest(method + " " + target), self.node.connect() as conn:
                answer = conn.request(method, target, body)

                self.assertEqual((answer.status, answer.json()["code"]), (503, "no_quorum"))
                self.assertTrue(answer.says_close())
                self.assertTrue(conn.wait_closed())

    def test_a_cut_off_node_ends_a_feed_with_the_reason_and_closes_its_connection(self):
        feed = self.earlier["feed"]

        self.assertIn(b'"no_quorum"', feed.response().body.splitlines()[-1])
        self.assertTrue(feed.wait_closed())

    def test_a_cut_off_node_refuses_a_waiting_read_and_closes_its_connection(self):
        waiting = self.earlier["waiting read"]

        self.assertEqual(waiting.response().json()["code"], "no_quorum")
        self.assertTrue(waiting.wait_closed())

    def test_a_cut_off_node_keeps_a_connection_for_stale_reads_health_and_metrics(self):
        """These need no quorum. The health checks report the fault with their 503."""
        conn = self.earlier["idle"]
        statuses = {
            "/raw/k?consistency=stale": 200,
            "/health": 503,
            "/health/ready": 503,
            "/metrics": 200,
            "/cluster": 200,
        }

        answers = {target: conn.request("GET", target) for target in statuses}

        self.assertEqual({target: one.status for target, one in answers.items()}, statuses)
        self.assertFalse(any(one.says_close() for one in answers.values()))

    def test_a_cut_off_node_answers_a_whole_redis_pipeline_before_it_closes(self):
        """GET and SET need a quorum, and PING does not."""
        with self.node.resp() as conn:
            conn.send(pack("get", "k") + pack("set", "k", "new") + pack("ping"))

            replies = [str(conn.reply(raises=False)).split()[0] for _ in range(3)]

            self.assertEqual(replies, ["TRYAGAIN", "TRYAGAIN", "PONG"])
            self.assertTrue(conn.wait_closed())

    def test_a_cut_off_node_keeps_a_redis_connection_for_stale_reads(self):
        conn = self.earlier["idle redis"]

        replies = [conn.call("readonly"), conn.call("get", "k"), conn.call("ping")]

        self.assertEqual(replies, ["OK", b"value", "PONG"])


@pytest.mark.integration
class BehindHaproxy(unittest.TestCase):
    """Three nodes with default timeouts, behind the guide's HAProxy. Each has two clients."""

    def setUp(self):
        self.site = open_site(self, isolates=True)
        require(self.site.has_links, "no network namespace can be set up")
        # Tests usually leave out the delay in which a load balancer notices a shutdown.
        self.group = self.site.group("n", drain_delay="1s").start()
        self.balancer = Balancer(self.group)
        self.balancer.wait_all_up()
        self.writers = KeepAliveWriters(self.balancer, "key")
        self.writers.wait_all_served()

    def test_all_clients_are_served_while_one_node_is_cut_off(self):
        lost, *others = self.group.machines

        with self.site.cut_links([(lost, other) for other in others]):
            lost.node.until(lambda: lost.node.state() == "cut_off")

            self.writers.wait_all_served()

    def test_a_rolling_restart_fails_no_call(self):
        for node in self.group.nodes:
            node.stop()
            node.start()
            self.writers.wait_all_served()

        self.assertEqual(self.writers.failures, {})
