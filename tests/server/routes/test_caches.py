"""Prefixes with a size. tests/slow/long/caches.sh runs `Churn` with gigabytes, on small disks."""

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
from harness import Daemon, b64, budget_choose, make_request, until
from resp import ReplyError, pack

pytestmark = pytest.mark.concurrent

KIB, MIB = 1 << 10, 1 << 20
NEIGHBOURS = ("c", "c.", "c0", "b/1", "d/1", "tofu/state")  # of the prefix c/


def usage(node, prefix="c/", more=""):
    return node.request("GET", "/kv/range?count_only=true&prefix=" + prefix + more).json()["bytes"]


def figure(node, name):
    return node.request("GET", "/stats").json()["server"][name]


def write_aged(node, keys, query=""):
    """Gives each key 100 KiB, and makes it a fifth older than the next one."""
    now_ms = time.time() * 1000
    ops = [{"op": "put", "key": key, "value": b64(bytes(100 * KIB)),
            "modified_at_ms": int(now_ms - 86400e3 * 1.2 ** (len(keys) - i))}
           for i, key in enumerate(keys)]
    answer = node.request("POST", "/kv/batch" + query, {"ops": ops})
    assert answer.status == 200, answer


class CacheCase(unittest.TestCase):
    def start(self, daemon):
        self.addCleanup(daemon.remove)
        return daemon.start()


@pytest.mark.quick
class Eviction(CacheCase):
    def configure(self, text):
        with open(self.daemon.dir + "/conf", "w", encoding="utf-8") as file:
            file.write("cache = %s\n" % text)
        if self.daemon.alive():
            self.daemon.signal(signal.SIGHUP)
        return file.name

    def setUp(self):
        self.daemon = Daemon()
        self.daemon.args += ["--config", self.configure("none")]
        self.start(self.daemon)

    def keys(self, prefix="c/"):
        page = self.daemon.request("GET", "/kv/range?keys_only=true&limit=1000&prefix=" + prefix)
        return [item["key"] for item in page.json()["items"]]

    def test_the_least_recently_used_go(self):
        keys = ["c/%02d" % i for i in random.sample(range(100), 25)]
        write_aged(self.daemon, NEIGHBOURS + ("e/1",))
        write_aged(self.daemon, keys)
        self.configure("c/ 2MiB, e/ 1MiB, d/ 1d")
        self.daemon.until(lambda: len(self.keys()) <= 18)
        self.assertEqual(self.keys(), sorted(keys[-18:]))

        # A read makes a key young.
        self.assertEqual(self.daemon.request("HEAD", "/raw/" + keys[-18]).status, 200)
        self.daemon.request("PUT", "/raw/c/new", bytes(300 * KIB))
        self.daemon.until(lambda: len(self.keys()) <= 16)
        self.assertEqual(self.keys(), sorted(["c/new", keys[-18], *keys[-14:]]))
        self.assertEqual(set(self.keys("")) - set(self.keys()), {*NEIGHBOURS, "e/1"})
        self.daemon.until(lambda: figure(self.daemon, "keys_evicted") == 10)
        self.daemon.stop()

    def test_a_value_that_cannot_stay_takes_no_others_along(self):
        keys = ["c/%d" % i for i in range(5)]
        write_aged(self.daemon, keys)
        self.daemon.request("PUT", "/raw/c/huge", bytes(3 * MIB))
        self.configure("c/ 2MiB")
        self.daemon.until(lambda: "c/huge" not in self.keys())
        self.assertEqual(self.keys(), keys)

    def test_writes_of_other_keys_hold_up_no_put(self):
        write_aged(self.daemon, ["c/%d" % i for i in range(11)])
        self.configure("c/ 1MiB")
        self.daemon.until(lambda: figure(self.daemon, "keys_evicted") > 0)
        for start in range(0, 10000, 5000):  # so that a scan takes a while
            ops = [{"op": "put", "key": "c/%d." % (start + i), "value": ""} for i in range(5000)]
            self.daemon.request("POST", "/kv/batch", {"ops": ops})
        for _ in range(budget_choose(20, 100, 100)):
            self.daemon.request("PUT", "/raw/other?sync=false", bytes(MIB))
            self.assertEqual(self.daemon.request("PUT", "/raw/c/k?sync=false", b"").status, 200)
        self.assertEqual(figure(self.daemon, "puts_held_for_eviction"), 0)

    def test_many_small_keys_of_one_commit(self):
        self.configure("c/ 1MiB")
        ops = [{"op": "put", "key": "c/%04d" % i, "value": b64(bytes(194))} for i in range(9000)]
        self.assertEqual(self.daemon.request("POST", "/kv/batch", {"ops": ops}).status, 200)
        self.daemon.until(lambda: usage(self.daemon) <= 0.9 * MIB)
        self.daemon.stop()
        self.assertGreater(usage(self.daemon.start()), 0.9 * MIB - 1000)


class Clusters(CacheCase):
    @pytest.mark.races_timer
    def test_puts_wait_while_nobody_evicts(self):
        """Node "a" is in charge, but it is only a forged record, and so evicts nothing. Once it is
        silent, "b" takes over."""
        b, = open_site(self).group("n", 1, cache="c/ 1MiB", cluster_timeout="15s").nodes
        b.settings["config"] = pathlib.Path(b.dir, "conf")
        b.settings["config"].write_text("request_timeout = 1s\n")
        b.start()

        is_silent = threading.Event()

        def send_heartbeats():
            while not is_silent.wait(0.5):
                b.machine.member.forge_node("a", 0, is_ready=True, cache="c/ 1MiB")

        heart = threading.Thread(target=send_heartbeats)
        heart.start()
        self.addCleanup(heart.join)
        self.addCleanup(is_silent.set)
        b.until(lambda: b.cluster_stats()["nodes_ready"] == 2)

        write_aged(b, ["c/0"])
        self.assertEqual(b.request("PUT", "/raw/c/huge", bytes(2 * MIB)).status, 200)
        b.until(lambda: b.request("PUT", "/raw/c/small", b"").status == 507)
        self.assertIn("above its size", b.request("PUT", "/raw/c/small", b"").json()["detail"])
        self.assertEqual(b.request("PUT", "/raw/other", b"").status, 200)
        self.assertEqual(b.request("DELETE", "/raw/c/0").status, 200)
        with b.resp() as client:
            with self.assertRaisesRegex(ReplyError, "above its size"):
                client.call("MSET", "lost", "1", "c/small", "1")
            self.assertIsNone(client.call("GET", "lost"))
        self.assertEqual(figure(b, "keys_evicted"), 0)

        b.settings["config"].write_text("request_timeout = 50s\n")
        b.signal(signal.SIGHUP)
        b.wait_for_log_lines("reload: done")
        held = figure(b, "puts_held_for_eviction")
        with b.connect() as conn, b.resp() as client:
            conn.send(make_request("PUT", "/raw/c/new", b"1"))
            client.send(pack("set", "c/too", 1))
            b.until(lambda: figure(b, "puts_held_for_eviction") == held + 2)
            is_silent.set()
            self.assertEqual((conn.response().status, client.reply()), (200, "OK"))
        b.until(lambda: usage(b, more="&consistency=stale") <= MIB)
        b.stop()

    def test_each_group_has_the_size(self):
        site = open_site(self)
        groups = {name: site.group(name, 1, cache="c/ 1MiB", **LONG_TIMEOUTS).nodes[0]
                  for name in ("low", "high")}
        start_groups(site.groups)
        shard(**groups)
        for i in range(40):
            for node in groups.values():
                self.assertIn(node.request("PUT", "/raw/c/%d" % i, bytes(100 * KIB)).status,
                              (200, 421))
        for name, node in groups.items():
            node.until(lambda: usage(node, more="&group=" + name) <= MIB)
            self.assertGreater(usage(node, more="&group=" + name), 0.7 * MIB)


class Churn(CacheCase):
    """Writes several times a cache's size, while one key is read and another prefix is written.
    CACHE_MIB gives the size; with it, each node gets a disk of twice as much, which needs root."""

    size = int(os.environ.get("CACHE_MIB", budget_choose(2, 4, 4))) * MIB
    total_bytes = budget_choose(3, 10, 10) * size
    value_bytes_max = min(2 * MIB, size // 16)

    def small_disk(self):
        """Returns a data directory on a new disk, or None without CACHE_MIB."""
        if "CACHE_MIB" not in os.environ:
            return None
        disk = Disk(self.enterContext(tempfile.TemporaryDirectory()) + "/disk", 2 * self.size)
        self.addCleanup(call, "umount", "--lazy", disk.path)
        return disk.path + "/data"

    def expect_ok(self, conn, method, target, body=None):
        answer = conn.request(method, target, body)
        self.assertEqual(answer.status, 200, (target, answer))

    def write(self, nodes, node, total):
        """Returns the longest time of a put."""
        longest, next_read, noise = 0, total, random.randbytes(2 * self.value_bytes_max)
        with node.connect() as conn:
            while total > 0 and not self.ends.is_set():
                # Most values are small, and most bytes are in large ones.
                size = int(self.value_bytes_max * random.random() ** 3) + 100
                at, began = random.randrange(self.value_bytes_max - 100), time.monotonic()
                self.expect_ok(conn, "PUT", "/raw/c/" + random.randbytes(16).hex(),
                               noise[at:at + size])
                total, longest = total - size, max(longest, time.monotonic() - began)

                # The key is read more often than the cache turns over, however slow the machine.
                if total < next_read:
                    next_read = total - self.size / 30
                    for one in nodes:
                        self.expect_ok(one, "GET", "/raw/c/hot")
        return longest

    def look_on(self, nodes):
        """Returns the cache's largest size."""
        largest = 0
        for node in itertools.cycle(nodes):
            self.expect_ok(node, "PUT", "/raw/locks/renewed", b"1")
            largest = max(largest, usage(node))
            if self.ends.wait(0.5):
                return largest

    def churn(self, nodes):
        self.ends, began = threading.Event(), time.monotonic()
        write_aged(nodes[0], NEIGHBOURS + ("c/hot",))
        self.expect_ok(nodes[0], "GET", "/raw/c/hot")
        before = [nodes[0].request("GET", "/kv/" + key).json() for key in NEIGHBOURS]
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            onlooker = pool.submit(self.look_on, nodes)
            writers = [pool.submit(self.write, nodes, nodes[i % len(nodes)], self.total_bytes / 3)
                       for i in range(3)]
            concurrent.futures.wait(writers, return_when=concurrent.futures.FIRST_EXCEPTION)
            self.ends.set()
        longest, largest = max(writer.result() for writer in writers), onlooker.result()

        for node in nodes:
            until(lambda node=node: usage(node) <= self.size)
            self.assertGreater(usage(node), 0.8 * self.size)
            self.assertEqual([node.request("GET", "/kv/" + key).json() for key in NEIGHBOURS],
                             before)
        self.assertEqual([figure(node, "keys_evicted") > 0 for node in nodes],
                         [node is nodes[0] for node in nodes])
        print("%d node(s): %d MiB in %.0f s, at most %.0f %% of the size, %d puts held, the "
              "slowest took %.1f s" % (
                  len(nodes), self.total_bytes / MIB, time.monotonic() - began,
                  100 * largest / self.size,
                  sum(figure(node, "puts_held_for_eviction") for node in nodes), longest))
        for node in reversed(nodes):
            node.stop()

    def test_one_node(self):
        daemon = Daemon(["--cache", "c/ %d" % self.size])
        self.addCleanup(daemon.remove)
        daemon.data_dir = self.small_disk() or daemon.data_dir
        self.churn([daemon.start()])

    def test_three_nodes(self):
        # The disks come first, because the nodes do not see what is mounted after their site.
        data_dirs = [self.small_disk() for _ in range(3)]
        group = open_site(self).group("n", cache="c/ %d" % self.size, etcd_entry_bytes="256KiB",
                                      **LONG_TIMEOUTS)
        for node, data_dir in zip(group.nodes, data_dirs):
            if data_dir:
                os.symlink(node.data_dir + "-etcd", data_dir + "-etcd")  # etcd stays where it is
                node.data_dir = data_dir
        self.churn(group.start().nodes)
