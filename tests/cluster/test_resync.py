"""A node whose store is behind, damaged, different or full: when it fetches a peer's store, when it
keeps its own, and which puts it refuses. See "Space" and "Snapshot transfer" in
src/cluster/replication/README.md."""

import concurrent.futures
import glob
import os
import random
import unittest

import pytest

from cluster import LONG_TIMEOUTS
from cluster_case import ClusterCase
from constants import KIB, MIB
from harness import BUDGET, RAW, b64
from membership import health_reason
from nemesis import ALWAYS

pytestmark = pytest.mark.concurrent


@unittest.skipIf(BUDGET == "small", "it waits for trimming")
class SlowCheckpoint(ClusterCase):
    def test_a_peer_makes_one_checkpoint_at_a_time(self):
        """A checkpoint reads the whole store, and a node whose request times out asks again."""
        a = self.add_node("a").start()
        self.put(a, "k")
        self.flush(a)

        # One of two requests hangs while it reads the table, so only the other can be answered.
        a.switches.set("read_hangs", ALWAYS)
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            jobs = [pool.submit(a.request, "POST", "/admin/cluster/checkpoint") for _ in range(2)]
            try:
                a.until(lambda: any(job.done() for job in jobs))
            finally:
                a.switches.clear()

        made, refused = sorted((job.result() for job in jobs), key=lambda answer: answer.status)
        self.assertEqual((made.status, refused.status, refused.json()["code"]), (200, 503, "busy"))
        a.stop()


class FetchWithoutSpace(ClusterCase):
    def test_a_node_without_space_to_fetch_a_store_says_so_and_continues_later(self):
        _, b = map(self.add_node, "ab")
        self.group.start()
        b.stop()
        b.delete_data()
        b.switches.set("disk_full", ALWAYS)

        b.start(wait=False).until(lambda: b.responds_ok("/health/live"))

        b.until(lambda: "a disk is too full" in b.request("GET", "/health").json()["reason"])
        b.switches.clear()
        b.wait_ready()
        self.group.stop()


class SlowFetch(ClusterCase):
    def test_a_fetch_that_outlasts_the_log_continues_with_a_new_checkpoint(self):
        """A joining node downloads a checkpoint of a peer's store, and then needs the log from that
        point on. If that has been trimmed meanwhile, the checkpoint alone is of no use."""
        peer = self.add_node("a", etcd_keep_bytes="64KiB").start()
        self.put(peer, "k")
        self.flush(peer)

        # The joiner hangs at its first sync after it has asked for the checkpoint.
        peer.switches.set("read_hangs", ALWAYS)
        joiner = self.add_node("b", etcd_keep_bytes="64KiB").start(wait=False)
        peer.until(peer.switches.injected_count, "the peer makes the checkpoint")
        joiner.switches.set("sync_hangs", ALWAYS)
        peer.switches.clear()
        joiner.until(joiner.switches.injected_count, "the download hangs")
        after_checkpoint = self.etcd_revision()

        def write_and_see_the_log_trimmed():
            peer.request("PUT", "/kv/late", random.randbytes(50 * KIB), RAW)  # etcd may be too full
            return self.is_trimmed_from_etcd(after_checkpoint)

        peer.until(write_and_see_the_log_trimmed)
        joiner.switches.clear()

        joiner.wait_ready()
        self.assertIn("fetching the latest changes", joiner.log())
        self.group.stop()


class Differs(ClusterCase):
    def test_a_node_gives_up_its_store_only_if_two_others_have_another_hash(self):
        """Each node publishes a hash of all that it has applied. A forged node has a wrong one."""
        node = self.add_node("a").start()
        version = node.cluster_stats()["version"]

        self.etcd.forge_node("b", version)
        node.wait_for_log_lines("the store of b differs")
        self.put(node, "k")  # it still serves

        self.etcd.forge_node("c", version)
        self.assertIn("differs from those of 2 other nodes", self.assert_gives_up_its_store(node))


class DiffersWithSeparateEtcd(Differs):
    has_separate_etcd = True  # only in this mode does the node exit


class Space(ClusterCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.nodes = cls.a, cls.b, cls.c = [cls.add_node(name) for name in "abc"]
        cls.group.start()

    def test_puts_need_room_on_this_node_and_on_a_majority(self):
        """A node cannot refuse an entry of the log, so puts are checked before they enter it."""

        def put_status(node):
            return node.request("PUT", "/kv/k", b"", RAW).status

        # One full disk stops only the puts at its own node.
        self.c.switches.set("free_mib", 1)
        self.c.until(lambda: self.c.cluster_stats()["puts_refused"])
        self.assertIn("this node's disk", health_reason(self.c))
        self.assertEqual((put_status(self.a), put_status(self.c)), (200, 507))

        # Two stop them everywhere. The third node is unhealthy, but ready for reads and deletes.
        self.b.switches.set("free_mib", 1)
        self.a.until(lambda: "most nodes" in health_reason(self.a))
        self.assertEqual(put_status(self.a), 507)
        health_status, ready_status, _ = self.a.health()
        self.assertEqual((health_status, ready_status), (503, 200))
        self.assertEqual(self.a.request("DELETE", "/kv/k").status, 204)

        # With space, all take puts again.
        for node in self.nodes:
            node.switches.clear()
        for node in self.nodes:
            node.until(lambda node=node: put_status(node) == 200)

    def test_space_that_etcd_may_still_need_on_a_shared_disk_is_not_available_for_puts(self):
        """etcd's log may grow to four times etcd_keep_bytes, which is 2048 MiB here. Without that
        reservation, 2000 MiB would be enough: a node's own margin is at most 1024 MiB."""
        (node,) = self.site.group(
            "shares", nodes=1, etcd_shares_disk="true", etcd_keep_bytes="512MiB", **LONG_TIMEOUTS
        ).nodes
        node.switches.set("free_mib", 2000)

        answer = node.start().request("PUT", "/kv/k", b"", RAW)

        self.assertEqual(answer.status, 507, answer)
        node.stop()

    def forge_node_that_is_healing(self, name):
        """A node heals by replacing its store with a peer's. It holds a key in etcd meanwhile."""
        self.etcd.forge_node(name, version=0)
        self.etcd.request("kv/put", key=b64(b"varve/healing"), value=b64(name.encode()))

    def remove_forged_node(self, name):
        self.etcd.request("kv/deleterange", key=b64(b"varve/nodes/" + name.encode()))

    @unittest.skipIf(BUDGET == "small", "it waits for several syncs")
    def test_one_node_at_a_time_heals_itself(self):
        """A node with a damaged table discards its store, and fetches a peer's. It must hold the
        key varve/healing for that, or several nodes could discard the last copies together."""

        def healing_key_is_released():
            member = self.b.machine.member  # that of a restarts with its node
            answer = member.try_request("kv/range", key=b64(b"varve/healing"))
            return "header" in answer and "kvs" not in answer

        self.forge_node_that_is_healing("x")
        self.damage_a_table_and_let_a_compaction_find_it(self.a)
        self.a.wait_for_log_lines("another node is healing")
        self.assertEqual(self.a.cluster_stats()["needs_healing"], 1)

        self.remove_forged_node("x")  # the key of a removed node may be taken over

        self.a.wait_for_log_lines("discarding the local store")
        self.a.until(healing_key_is_released)
        self.assertEqual(self.a.request("GET", "/kv/k?raw").body, b"text")  # from that table
        self.assertEqual(self.a.health(), (200, 200, ""))

    @unittest.skipIf(BUDGET == "small", "it waits for a witness in vain")
    def test_a_damaged_node_keeps_its_store_until_two_others_have_synced_its_last_write(self):
        """It continues to apply the log after the damage. So it is not enough that two other nodes
        have all that was written before."""

        def logged(text):
            return self.b.log().count(text)

        # The forged node only keeps b from healing before the test is ready.
        self.forge_node_that_is_healing("y")
        self.damage_a_table_and_let_a_compaction_find_it(self.b)
        self.b.wait_for_log_lines("another node is healing")

        # The node c has synced all up to the damage, but will not have this write on its disk.
        injected = self.c.switches.injected_count()
        self.c.switches.set("sync_hangs", ALWAYS)
        self.addCleanup(self.c.switches.clear)
        self.c.until(lambda: self.c.switches.injected_count() > injected, "a sync hangs")
        self.put(self.b, "later")
        refusals = logged("fewer than two other nodes")

        self.remove_forged_node("y")

        self.b.until(
            lambda: logged("fewer than two other nodes") > refusals or logged("discarding")
        )
        self.assertEqual(logged("discarding the local store"), 0)

        # Once c has synced, b heals.
        self.c.switches.clear()
        self.b.wait_for_log_lines("discarding the local store")
        self.b.until(
            lambda: self.b.state() == "ready" and not self.b.cluster_stats()["needs_healing"]
        )


@unittest.skipIf(BUDGET == "small", "it needs large values")
class SmallDisk(ClusterCase):
    def test_a_node_keeps_its_store_if_a_peers_would_not_fit(self):
        """The node b has missed entries that are trimmed, so it needs a peer's store. Discarding
        its own without room for that would only destroy a copy."""
        a, b, c = map(self.add_node, "abc")
        self.group.start()
        own_mib = sum(os.path.getsize(path) for path in glob.glob(b.data_dir + "/*")) // MIB
        b.stop()
        for number in range(own_mib + 4):  # more than b's own store and its 1 MiB of free space
            self.put(a, str(number), random.randbytes(MIB))
        revision = self.etcd_revision()
        for node in (a, c):  # these two get past that revision, so only b misses a part of the log
            self.put(node, "k")
        self.etcd.request("kv/compaction", revision=revision)
        b.switches.set("free_mib", 1)

        b.start(wait=False).until(lambda: "would not fit" in b.log() or "discarding" in b.log())

        self.assertNotIn("discarding the local store", b.log())
        self.group.stop()


class Damaged(ClusterCase):
    def test_a_damaged_node_advises_an_empty_directory_and_neither_repair_nor_restore(self):
        """Those help a single server, but would make a node's data differ from that of the others.
        The node is alone here, so it cannot heal itself."""
        node = self.add_node("a").start()

        # It finds a damaged table while it runs.
        self.damage_a_table_and_let_a_compaction_find_it(node)
        node.wait_for_log_lines("fewer than two other nodes")
        node.until(lambda: "empty directory" in health_reason(node))
        node.stop()

        # It starts with that table.
        node.start(wait=False).wait_for_log_lines("replace this replica")
        node.stop()

        # It cannot open its store at all.
        for manifest in glob.glob(node.data_dir + "/manifest-*"):
            os.remove(manifest)
        node.start(wait=False)
        self.assertIn("empty directory", self.assert_gives_up_its_store(node))

        self.assertNotRegex(node.log(), "repair|restore a|missing-tables")


class DamagedWithSeparateEtcd(Damaged):
    has_separate_etcd = True  # only in this mode does the node exit
