"""Caches: prefixes with a size, whose least recently used keys are evicted.

A cache that is above its size shrinks to nine tenths of it. While it is more than a fifth above,
its puts wait. tests/slow/long/caches.sh runs `Churn` with gigabytes, on small disks.
"""

import concurrent.futures
import itertools
import os
import pathlib
import random
import signal
import tempfile
import threading
import time
import unittest

import pytest

from cluster import LONG_TIMEOUTS, Disk, call, open_site, shard, start_groups
from constants import KIB, MIB
from harness import Daemon, b64, budget_choose, until
from http_client import make_request
from resp import ReplyError, pack

pytestmark = pytest.mark.concurrent

NEIGHBOURS = ("c", "c.", "c0", "b/1", "d/1", "tofu/state")  # keys around the cache c/
DAY_MS = 86400 * 1000


def cache_bytes(node, query=""):
    """Returns the size of the keys and values in the cache c/."""
    return node.request("GET", "/kv/range?count_only=true&prefix=c/" + query).json()["bytes"]


def server_stat(node, name):
    return node.request("GET", "/stats").json()["server"][name]


def put_oldest_first(node, keys, value_bytes=100 * KIB):
    """Puts these keys with times of change that are days ago. Each is a fifth older than the next,
    which the evictor can tell apart: its classes of age are about 6 % wide."""
    now_ms = time.time() * 1000
    ops = [
        {
            "op": "put",
            "key": key,
            "value": b64(bytes(value_bytes)),
            "modified_at_ms": int(now_ms - DAY_MS * 1.2 ** (len(keys) - i)),
        }
        for i, key in enumerate(keys)
    ]
    answer = node.request("POST", "/kv/batch", {"ops": ops})
    assert answer.status == 200, answer


@pytest.mark.quick
class Eviction(unittest.TestCase):
    def setUp(self):
        self.daemon = Daemon()
        self.addCleanup(self.daemon.remove)
        self.config = pathlib.Path(self.daemon.dir, "conf")
        self.config.write_text("cache = none\n")
        self.daemon.args += ["--config", self.config]
        self.daemon.start()

    def reload_with_cache(self, rules):
        """Changes the setting `cache`. It does not wait until the daemon has applied it."""
        self.config.write_text("cache = %s\n" % rules)
        self.daemon.signal(signal.SIGHUP)

    def stored_keys(self, prefix="c/"):
        page = self.daemon.request("GET", "/kv/range?keys_only=true&limit=1000&prefix=" + prefix)
        return [item["key"] for item in page.json()["items"]]

    def test_a_cache_evicts_its_least_recently_used_keys_and_no_others(self):
        """A cache shrinks to nine tenths of its size: for 2 MiB, to 18 values of 100 KiB."""
        kept = 18
        keys = ["c/%02d" % i for i in random.sample(range(100), 25)]  # their order is not their age
        put_oldest_first(self.daemon, NEIGHBOURS + ("e/1",))
        put_oldest_first(self.daemon, keys, value_bytes=100 * KIB)

        self.reload_with_cache("c/ 2MiB, e/ 1MiB, d/ 1d")

        self.daemon.until(lambda: len(self.stored_keys()) <= kept)
        self.assertEqual(self.stored_keys(), sorted(keys[-kept:]))

        # A read renews the oldest key. So a value of three times the size displaces the next three.
        oldest, _, _, _, *youngest = keys[-kept:]
        self.assertEqual(self.daemon.request("HEAD", "/raw/" + oldest).status, 200)
        self.daemon.request("PUT", "/raw/c/new", bytes(300 * KIB))

        survivors = sorted(["c/new", oldest, *youngest])
        self.daemon.until(lambda: len(self.stored_keys()) <= len(survivors))
        self.assertEqual(self.stored_keys(), survivors)
        self.assertEqual(set(self.stored_keys(prefix="")) - set(survivors), {*NEIGHBOURS, "e/1"})
        self.daemon.until(lambda: server_stat(self.daemon, "keys_evicted") == len(keys) - kept + 3)
        self.daemon.stop()

    def test_a_value_larger_than_the_cache_is_evicted_without_the_older_keys(self):
        older_keys = ["c/%d" % i for i in range(5)]
        put_oldest_first(self.daemon, older_keys, value_bytes=100 * KIB)
        self.daemon.request("PUT", "/raw/c/huge", bytes(3 * MIB))

        self.reload_with_cache("c/ 2MiB")

        self.daemon.until(lambda: "c/huge" not in self.stored_keys())
        self.assertEqual(self.stored_keys(), older_keys)

    def test_writes_outside_a_full_cache_do_not_make_its_puts_wait(self):
        """Between two scans, the evictor estimates the size of a cache. If it counted the writes of
        other keys, each MiB here would make the cache seem overfull."""
        put_oldest_first(self.daemon, ["c/%d" % i for i in range(11)], value_bytes=100 * KIB)
        self.reload_with_cache("c/ 1MiB")
        self.daemon.until(lambda: server_stat(self.daemon, "keys_evicted") > 0)
        for start in (0, 5000):  # many empty keys, so that a scan of the cache takes a while
            ops = [{"op": "put", "key": "c/%d." % (start + i), "value": ""} for i in range(5000)]
            self.daemon.request("POST", "/kv/batch", {"ops": ops})

        for _ in range(budget_choose(20, 100, 100)):
            self.daemon.request("PUT", "/raw/other?sync=false", bytes(MIB))
            self.assertEqual(self.daemon.request("PUT", "/raw/c/k?sync=false", b"").status, 200)

        self.assertEqual(server_stat(self.daemon, "puts_held_for_eviction"), 0)

    def test_of_many_keys_with_the_same_age_only_as_many_are_evicted_as_needed(self):
        target_bytes = 0.9 * MIB  # a cache shrinks to nine tenths of its size
        item_bytes = 200  # key and value together
        value = b64(bytes(item_bytes - len("c/0000")))
        self.reload_with_cache("c/ 1MiB")

        ops = [{"op": "put", "key": "c/%04d" % i, "value": value} for i in range(9000)]  # 1.7 MiB
        self.assertEqual(self.daemon.request("POST", "/kv/batch", {"ops": ops}).status, 200)

        self.daemon.until(lambda: cache_bytes(self.daemon) <= target_bytes)
        self.daemon.stop()  # so that no eviction is still under way
        self.daemon.start()
        self.assertGreater(cache_bytes(self.daemon), target_bytes - 5 * item_bytes)


class Clusters(unittest.TestCase):
    def forge_heartbeats(self, node, name, cache):
        """Makes `node` see a ready node `name`, which does not exist. Returns an Event that ends
        its heartbeats."""
        stop = threading.Event()

        def send_heartbeats():
            while not stop.wait(0.5):
                node.machine.member.forge_node(name, version=0, is_ready=True, cache=cache)

        thread = threading.Thread(target=send_heartbeats)
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(stop.set)
        node.until(lambda: node.cluster_stats()["nodes_ready"] == 2)
        return stop

    def assert_only_puts_into_the_cache_time_out(self, node):
        node.until(lambda: node.request("PUT", "/raw/c/small", b"").status == 507)
        self.assertIn(
            "over its size limit", node.request("PUT", "/raw/c/small", b"").json()["detail"]
        )
        self.assertEqual(node.request("PUT", "/raw/other", b"").status, 200)
        self.assertEqual(node.request("DELETE", "/raw/c/old").status, 200)
        with node.resp() as client:
            with self.assertRaisesRegex(ReplyError, "over its size limit"):
                client.call("MSET", "lost", "1", "c/small", "1")
            self.assertIsNone(client.call("GET", "lost"))

    @pytest.mark.races_timer
    def test_puts_into_an_overfull_cache_wait_until_another_node_takes_over_the_eviction(self):
        """The ready node with the lowest name evicts. Here that is "a", which is only a forged
        record, and so evicts nothing."""
        (node,) = open_site(self).group("n", 1, cache="c/ 1MiB", cluster_timeout="15s").nodes
        config = node.settings["config"] = pathlib.Path(node.dir, "conf")
        config.write_text("request_timeout = 1s\n")
        node.start()
        silence_a = self.forge_heartbeats(node, "a", cache="c/ 1MiB")

        # The cache gets twice its size, so its puts wait, and fail after request_timeout.
        put_oldest_first(node, ["c/old"])
        self.assertEqual(node.request("PUT", "/raw/c/huge", bytes(2 * MIB)).status, 200)
        self.assert_only_puts_into_the_cache_time_out(node)
        self.assertEqual(server_stat(node, "keys_evicted"), 0)

        # If they may wait for longer than cluster_timeout, they succeed once "a" counts as down.
        config.write_text("request_timeout = 50s\n")
        node.signal(signal.SIGHUP)
        node.wait_for_log_lines("reload: done")
        held_before = server_stat(node, "puts_held_for_eviction")
        with node.connect() as http, node.resp() as resp:
            http.send(make_request("PUT", "/raw/c/by-http", b"1"))
            resp.send(pack("set", "c/by-resp", 1))
            node.until(lambda: server_stat(node, "puts_held_for_eviction") == held_before + 2)
            silence_a.set()
            self.assertEqual((http.response().status, resp.reply()), (200, "OK"))
        node.until(lambda: cache_bytes(node, "&consistency=stale") <= MIB)
        node.stop()

    def test_in_a_sharded_store_each_group_has_the_whole_size_of_a_cache(self):
        site = open_site(self)
        groups = {
            name: site.group(name, 1, cache="c/ 1MiB", **LONG_TIMEOUTS).nodes[0]
            for name in ("low", "high")
        }
        start_groups(site.groups)
        shard(**groups)

        for i in range(40):  # about 2 MiB for each group
            for node in groups.values():
                answer = node.request("PUT", "/raw/c/%d" % i, bytes(100 * KIB))
                self.assertIn(answer.status, (200, 421))  # 421: the key is the other group's

        # An eviction leaves 0.9 MiB, less a part of a value. A shared size would leave half of it.
        for name, node in groups.items():
            node.until(lambda: cache_bytes(node, "&group=" + name) <= MIB)
            self.assertGreater(cache_bytes(node, "&group=" + name), 0.7 * MIB)


class Churn(unittest.TestCase):
    """Writes several times a cache's size, while one key is read and another prefix is written.
    CACHE_MIB gives the size; with it, each node gets a disk of twice as much, which needs root."""

    WRITERS = 3
    size = int(os.environ.get("CACHE_MIB", budget_choose(2, 4, 4))) * MIB
    total_bytes = budget_choose(3, 10, 10) * size
    value_bytes_min, value_bytes_max = 100, min(2 * MIB, size // 16)

    def small_disk(self):
        """Returns a data directory on a new disk, or None without CACHE_MIB."""
        if "CACHE_MIB" not in os.environ:
            return None
        disk = Disk(self.enterContext(tempfile.TemporaryDirectory()) + "/disk", 2 * self.size)
        self.addCleanup(call, "umount", "--lazy", disk.path)
        return disk.path + "/data"

    def assert_ok(self, conn, method, target, body=None):
        answer = conn.request(method, target, body)
        self.assertEqual(answer.status, 200, (target, answer))

    def put_values_and_read_hot_key(self, node, all_nodes, left_bytes):
        """Puts this many bytes into the cache through `node`. Returns the longest time of a put."""
        longest, next_read, noise = 0, left_bytes, random.randbytes(2 * self.value_bytes_max)
        with node.connect() as conn:
            while left_bytes > 0 and not self.is_over.is_set():
                # Most values are small, and most bytes are in large ones.
                size = int(self.value_bytes_max * random.random() ** 3) + self.value_bytes_min
                at = random.randrange(self.value_bytes_max - self.value_bytes_min)
                began = time.monotonic()
                self.assert_ok(
                    conn, "PUT", "/raw/c/" + random.randbytes(16).hex(), noise[at : at + size]
                )
                left_bytes, longest = left_bytes - size, max(longest, time.monotonic() - began)

                # The key is read more often than the cache turns over, however slow the machine.
                if left_bytes < next_read:
                    next_read = left_bytes - self.size / 30
                    for one in all_nodes:
                        self.assert_ok(one, "GET", "/raw/c/hot")
        return longest

    def put_outside_and_measure_cache(self, nodes):
        """Twice a second, writes a key outside the cache. Returns the cache's largest size."""
        largest = 0
        for node in itertools.cycle(nodes):
            self.assert_ok(node, "PUT", "/raw/locks/renewed", b"1")
            largest = max(largest, cache_bytes(node))
            if self.is_over.wait(0.5):
                return largest

    def churn(self, nodes):
        """Overwrites the cache several times through all nodes. No request may fail, and the key
        c/hot must stay. Prints the figures that caches.sh shows."""
        self.is_over, began = threading.Event(), time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(self.WRITERS + 1) as pool:
            observer = pool.submit(self.put_outside_and_measure_cache, nodes)
            writers = [
                pool.submit(
                    self.put_values_and_read_hot_key,
                    nodes[i % len(nodes)],
                    nodes,
                    self.total_bytes / self.WRITERS,
                )
                for i in range(self.WRITERS)
            ]
            concurrent.futures.wait(writers, return_when=concurrent.futures.FIRST_EXCEPTION)
            self.is_over.set()
        longest, largest = max(writer.result() for writer in writers), observer.result()
        print(
            "%d node(s): %d MiB in %.0f s, at most %.0f %% of the size, %d puts held, the "
            "slowest took %.1f s"
            % (
                len(nodes),
                self.total_bytes / MIB,
                time.monotonic() - began,
                100 * largest / self.size,
                sum(server_stat(node, "puts_held_for_eviction") for node in nodes),
                longest,
            )
        )

    def assert_churn_keeps_size_and_other_keys(self, nodes):
        def neighbours_on(node):
            return [node.request("GET", "/kv/" + key).json() for key in NEIGHBOURS]

        first, *others = nodes
        put_oldest_first(first, NEIGHBOURS + ("c/hot",))
        self.assert_ok(first, "GET", "/raw/c/hot")
        neighbours = neighbours_on(first)

        self.churn(nodes)

        for node in nodes:
            until(lambda node=node: cache_bytes(node) <= self.size)
            self.assertGreater(cache_bytes(node), 0.8 * self.size)  # an eviction aims at 0.9
            self.assertEqual(neighbours_on(node), neighbours)
        self.assertGreater(server_stat(first, "keys_evicted"), 0)
        for node in others:  # only the node with the lowest name evicts
            self.assertEqual(server_stat(node, "keys_evicted"), 0)
        for node in reversed(nodes):
            node.stop()

    @pytest.mark.many_writers
    def test_a_cache_of_one_server_keeps_its_size_and_its_hot_key_under_heavy_writes(self):
        daemon = Daemon(["--cache", "c/ %d" % self.size])
        self.addCleanup(daemon.remove)
        daemon.data_dir = self.small_disk() or daemon.data_dir

        self.assert_churn_keeps_size_and_other_keys([daemon.start()])

    def test_a_cache_of_three_nodes_keeps_its_size_and_its_hot_key_under_heavy_writes(self):
        # The disks come first, because the nodes do not see what is mounted after their site.
        data_dirs = [self.small_disk() for _ in range(3)]
        group = open_site(self).group(
            "n", cache="c/ %d" % self.size, etcd_entry_bytes="256KiB", **LONG_TIMEOUTS
        )
        for node, data_dir in zip(group.nodes, data_dirs):
            if data_dir:
                os.symlink(node.data_dir + "-etcd", data_dir + "-etcd")  # etcd stays where it is
                node.data_dir = data_dir

        self.assert_churn_keeps_size_and_other_keys(group.start().nodes)
