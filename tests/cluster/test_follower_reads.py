"""Reads that write no entry to etcd's log, and a cluster that nobody writes to.

Before a read, a node must pass a barrier, which proves that it has all acknowledged writes. That is
either an entry in the log, or a cheaper question to a follower of etcd. See "Reads" in
src/cluster/replication/README.md.
"""

import time
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site
from harness import ACCEPT_NDJSON, until
from workload import try_request

pytestmark = pytest.mark.concurrent

LONG_READ_KEYS = 9000  # more than an event loop reads in one step
PTTL_NO_SUCH_KEY = -2


def reads_without_log_entry(node, read=None):
    """Runs `read`, by default a GET. True if it has passed all its barriers through a follower."""
    before = node.cluster_stats()
    if read:
        read()
    else:
        try_request(node, "GET", "/raw/k/1")
    after = node.cluster_stats()
    return (
        after["follower_reads"] - before["follower_reads"]
        == after["barriers"] - before["barriers"]
        > 0
    )


class Three(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.group = open_site(cls).group("r", **LONG_TIMEOUTS)
        cls.group.start()
        cls.addClassCleanup(cls.group.stop)

    def setUp(self):
        self.node, self.other = [
            machine.node for machine in self.group.machines if not machine.member.is_leader()
        ][:2]
        until(lambda: reads_without_log_entry(self.node), "the node has found a follower")
        self.conn = self.enterContext(self.node.connect())
        self.resp = self.enterContext(self.node.resp())
        self.resp.call("flushdb")

    def ways_to_find_k1(self):
        """Each returns whether it finds k/1. The long ones meet it in a later step, on a worker."""

        def document(*request):
            return self.conn.request(*request).json()

        absent = [{"op": "get", "key": "absent"}] * LONG_READ_KEYS
        long_batch = {"ops": [*absent, {"op": "get", "key": "k/1"}]}
        return {
            "GET": lambda: self.conn.request("GET", "/raw/k/1").status == 200,
            "HEAD": lambda: self.conn.request("HEAD", "/kv/k/1").status == 200,
            "page": lambda: document("GET", "/kv/range?prefix=k/")["items"],
            "folders": lambda: b"k/" in self.conn.request("GET", "/kv/range?delimiter=/").body,
            "count": lambda: document("GET", "/kv/range?count_only=true")["count"],
            "check": lambda: (
                self.conn.request(
                    "POST", "/kv/batch", {"ops": [{"op": "check", "key": "k/1", "revision": 0}]}
                ).status
                == 412
            ),
            "long batch": lambda: document("POST", "/kv/batch", long_batch)["results"][-1]["found"],
            "get": lambda: self.resp.call("get", "k/1"),
            "long mget": lambda: self.resp.call("mget", *["absent"] * LONG_READ_KEYS, "k/1")[-1],
            "exec": lambda: self.resp.pipeline([["multi"], ["get", "k/1"], ["exec"]])[2][0],
            "pttl": lambda: self.resp.call("pttl", "k/1") != PTTL_NO_SUCH_KEY,
            "scan": lambda: self.resp.call("scan", 0)[1],
            "keys": lambda: self.resp.call("keys", "*"),
            "dbsize": lambda: self.resp.call("dbsize"),
            "randomkey": lambda: self.resp.call("randomkey"),
        }

    def test_reads_write_no_log_entry_even_if_the_key_expires_later(self):
        """Only a key whose time is up needs an entry, which brings the cluster's time."""
        self.resp.call("set", "k/1", "v", "ex", 3600)

        for name, finds_k1 in self.ways_to_find_k1().items():
            with self.subTest(name):
                self.assertTrue(finds_k1())
                until(lambda read=finds_k1: reads_without_log_entry(self.node, read), name)

    def test_an_expired_key_is_not_read(self):
        """Only log entries advance the cluster's time, so a read through a follower may go by a
        time that is a second old. It must not find a key that has expired in that second."""

        def export_finds_k1():
            return b"k/1" in self.conn.request("GET", "/kv/range", headers=ACCEPT_NDJSON).body

        ways = self.ways_to_find_k1() | {
            "export": export_finds_k1,
            "setnx": lambda: not self.resp.call("setnx", "k/1", 1),
        }
        for name, finds_k1 in ways.items():
            with self.subTest(name):
                self.resp.call("set", "k/1", "v", "px", 1)
                time.sleep(0.005)  # longer than the key's millisecond

                self.assertFalse(finds_k1())

    def test_a_time_to_live_counts_down_between_log_entries(self):
        ttl_ms, waited_ms, rounding_ms = 3_600_000, 20, 2
        self.resp.call("set", "k/1", "v", "px", ttl_ms)

        time.sleep(waited_ms / 1000)

        self.assertLessEqual(self.resp.call("pttl", "k/1"), ttl_ms - waited_ms + rounding_ms)

    @pytest.mark.races_timer
    def test_an_idle_cluster_writes_about_one_entry_a_second(self):
        """The three idle nodes take turns with their heartbeats, and sync only every 5 s. Otherwise
        each would write and sync once a second. The log's version counts its entries."""

        def writes_and_syncs_rarely():
            entries = 6
            began, first = time.monotonic(), self.node.cluster_stats()["version"]
            synced_versions = set()
            while (stats := self.node.cluster_stats())["version"] < first + entries:
                synced_versions.add(stats["synced_version"])
                time.sleep(0.1)
            seconds, syncs = time.monotonic() - began, len(synced_versions) - 1

            # The first entry may come at once. At most two syncs fit into seven seconds.
            return entries - 2 < seconds < entries + 1 and syncs <= 2

        until(writes_and_syncs_rarely, "the cluster is quiet")


class Election(unittest.TestCase):
    def test_read_writes_log_entry_after_its_follower_is_elected(self):
        """A leader may be deposed without knowing it, so a read through it could be stale."""
        group = open_site(self).group("e", nodes=3, **LONG_TIMEOUTS).start()
        leader = next(machine for machine in group.machines if machine.member.is_leader())
        follower = next(machine for machine in group.machines if machine is not leader)
        node = follower.node
        until(lambda: reads_without_log_entry(node), "the node reads through its own member")

        # The node reads nothing in the meantime, so only the check after its next read can notice.
        leader.member.transfer_leadership(follower.member)

        self.assertFalse(reads_without_log_entry(node))

        follower.member.transfer_leadership(leader.member)
        until(lambda: reads_without_log_entry(node), "the node uses its member again")


class Growing(unittest.TestCase):
    def test_reads_write_log_entries_only_while_there_is_a_fourth_voter(self):
        """A follower and its leader are a majority only of up to three voters. With more, a read
        through a follower could be stale."""
        group = open_site(self).group("g", nodes=3, **LONG_TIMEOUTS).start()

        # The first machine's node keeps its connections to etcd when the members change. A node
        # that has joined may renew them, and would then notice the fourth voter in that way.
        first, second, _ = group.machines
        if first.member.is_leader():
            first.member.transfer_leadership(second.member)
        node = first.node
        until(lambda: reads_without_log_entry(node), "the node has found a follower")

        # The node reads nothing meanwhile, so only its check after the next read can notice this.
        fourth = group.add_machine()
        fourth.node.start()
        self.assertFalse(reads_without_log_entry(node))

        until(
            lambda: try_request(node, "DELETE", "/admin/cluster/nodes/" + fourth.name), "a removal"
        )
        until(lambda: reads_without_log_entry(node), "reads write nothing again")
