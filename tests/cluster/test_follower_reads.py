"""Reads that write no entry, and a cluster that nobody writes to."""

import concurrent.futures
import time
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site
from harness import until
from nemesis import ALWAYS
from workload import try_request

pytestmark = pytest.mark.concurrent

GET = {"op": "get", "key": "k/1"}


def skips_the_entry(node, read=None):
    """Whether this read has passed all its barriers without an entry."""
    before = node.cluster_stats()
    if read:
        read()
    else:
        try_request(node, "GET", "/raw/k/1")
    after = node.cluster_stats()
    return after["follower_reads"] - before["follower_reads"] == \
        after["barriers"] - before["barriers"] > 0


class Three(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.group = open_site(cls).group("r", memtable_entries=1000, **LONG_TIMEOUTS).start()
        cls.addClassCleanup(cls.group.stop)

    def setUp(self):
        self.node, self.other = [machine.node for machine in self.group.machines
                                 if not machine.member.is_leader()][:2]
        until(lambda: skips_the_entry(self.node), "the node has found a follower")
        self.conn = self.enterContext(self.node.connect())
        self.resp = self.enterContext(self.node.resp())
        self.resp.call("flushdb")

    def readers(self):
        """Each returns whether it finds k/1. The long ones meet it in a later step, on a worker."""
        def document(*request):
            return self.conn.request(*request).json()

        absent = [{"op": "get", "key": "absent"}] * 9000
        return {
            "GET": lambda: self.conn.request("GET", "/raw/k/1").status == 200,
            "HEAD": lambda: self.conn.request("HEAD", "/kv/k/1").status == 200,
            "page": lambda: document("GET", "/kv/range?prefix=k/")["items"],
            "folders": lambda: b"k/" in self.conn.request("GET", "/kv/range?delimiter=/").body,
            "count": lambda: document("GET", "/kv/range?count_only=true")["count"],
            "check": lambda: self.conn.request("POST", "/kv/batch", {"ops": [
                {"op": "check", "key": "k/1", "revision": 0}]}).status == 412,
            "long batch": lambda: document("POST", "/kv/batch",
                                           {"ops": [*absent, GET]})["results"][9000]["found"],
            "get": lambda: self.resp.call("get", "k/1"),
            "long mget": lambda: self.resp.call("mget", *["absent"] * 9000, "k/1")[9000],
            "exec": lambda: self.resp.pipeline([["multi"], ["get", "k/1"], ["exec"]])[2][0],
            "pttl": lambda: self.resp.call("pttl", "k/1") != -2,
            "scan": lambda: self.resp.call("scan", 0)[1],
            "keys": lambda: self.resp.call("keys", "*"),
            "dbsize": lambda: self.resp.call("dbsize"),
            "randomkey": lambda: self.resp.call("randomkey"),
        }

    def test_reads_write_nothing_even_if_the_key_expires_later(self):
        self.resp.call("set", "k/1", "v", "ex", 3600)
        for name, read in self.readers().items():
            self.assertTrue(read(), name)
            until(lambda read=read: skips_the_entry(self.node, read), name)

    def test_an_expired_key_is_not_read(self):
        def finds(target):
            accept = [("Accept", "application/x-ndjson")]
            return lambda: b"k/1" in self.conn.request("GET", target, None, accept).body

        streams = {"export": finds("/kv/range"),
                   "setnx": lambda: not self.resp.call("setnx", "k/1", 1)}
        for name, read in (self.readers() | streams).items():
            self.resp.call("set", "k/1", "v", "px", 1)
            time.sleep(0.005)
            self.assertFalse(read(), name)

    def test_a_time_to_live_runs_between_entries(self):
        self.resp.call("set", "k/1", "v", "px", 3_600_000)
        time.sleep(0.02)
        self.assertLessEqual(self.resp.call("pttl", "k/1"), 3_600_000 - 18)

    def test_a_read_waits_for_a_node_that_is_behind(self):
        self.addCleanup(self.node.switches.clear)
        self.node.switches.set("sync_hangs", ALWAYS)

        # Its memtables fill up, and then it stops applying the log.
        ops = [{"op": "put", "key": "filler/%d" % i, "value": ""} for i in range(1000)]
        for _ in range(12):
            self.assertEqual(self.other.request("POST", "/kv/batch", {"ops": ops}).status, 200)
        self.assertEqual(self.other.request("PUT", "/raw/k/1", b"new").status, 200)
        self.assertEqual(self.conn.request("GET", "/raw/k/1?consistency=stale").status, 404)

        with concurrent.futures.ThreadPoolExecutor() as pool:
            answer = pool.submit(self.conn.request, "GET", "/raw/k/1")
            concurrent.futures.wait([answer], 1)  # a wrong response would come at once
            self.node.switches.clear()
            self.assertEqual(answer.result().body, b"new")

    @pytest.mark.races_timer
    def test_an_idle_cluster_writes_about_one_entry_a_second(self):
        """Each node would write and sync once a second otherwise."""
        def is_quiet():
            began, first = time.monotonic(), self.node.cluster_stats()["version"]
            synced = set()
            while (figures := self.node.cluster_stats())["version"] < first + 6:
                synced.add(figures["synced_version"])
                time.sleep(0.1)
            return 4 < time.monotonic() - began < 7 and len(synced) <= 3

        until(is_quiet, "the cluster is quiet")


class Growing(unittest.TestCase):
    def test_reads_take_an_entry_beside_a_fourth_voter(self):
        group = open_site(self).group("g", **LONG_TIMEOUTS).start()
        node = next(machine.node for machine in group.machines if not machine.member.is_leader())
        until(lambda: skips_the_entry(node), "the node has found a follower")

        # The node reads nothing meanwhile, so only its check after the next read can notice this.
        fourth = group.add_machine()
        fourth.node.start()
        self.assertFalse(skips_the_entry(node))

        until(lambda: try_request(node, "DELETE", "/admin/cluster/nodes/" + fourth.name),
              "a removal")
        until(lambda: skips_the_entry(node), "reads write nothing again")
