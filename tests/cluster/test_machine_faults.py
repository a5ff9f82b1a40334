"""A cluster of three machines keeps its promise, whatever cluster_faults.py does to them: histories
are linearizable, no acknowledged write is lost, and all stores end equal. Some clients are behind
the guide's HAProxy, and keep their connections.

By default each kind of fault strikes once. MACHINES_FAULTS or VARVE_BUDGET=long asks for a number
of random ones, and MACHINES_KINDS selects their kinds, separated by commas. With MACHINES_PLAIN=1
the machines share one network and disk. MACHINES_LOGS names a directory that gets the logs.
"""

import collections
import concurrent.futures
import contextlib
import glob
import itertools
import os
import random
import shutil
import threading
import time
import unittest

import pytest

from cluster import Balancer, KeepAliveWriters, open_site
from cluster_faults import KINDS, ClusterFaults
from constants import MIB
from harness import SEED, budget_choose, require, require_built, until
from linear import Violation
from order import Order
from workload import (
    LASTING_S,
    PAUSE_S,
    Count,
    Kept,
    Run,
    check_counter,
    check_expiries,
    check_stores,
    try_request,
)

pytestmark = pytest.mark.integration

# The number of random faults; 0: each kind strikes once.
FAULTS = int(os.environ.get("MACHINES_FAULTS") or budget_choose(0, 0, 500))
FAULTS_PER_HISTORY = 20
FAULTS_FOR_PATCHES = {
    *("cut_both_ways", "cut_one_way", "kill_node", "kill_member", "pause_node", "pause_leader"),
    *("full_disk", "power_cut", "power_cut_of_all", "rolling_restart"),
}
# Flushes, compactions and trimming happen all the time, and short faults outlast a request.
SETTINGS = {
    "memtable_bytes": "128KiB",
    "table_bytes": "256KiB",
    "block_cache_bytes": "1MiB",
    "etcd_keep_bytes": "4MiB",
    "cluster_timeout": "1500ms",
    "http_threads": 1,
}


@pytest.mark.races_timer
class Histories(unittest.TestCase):
    def setUp(self):
        require_built("FAULTS")
        self.site = open_site(self, isolates=not os.environ.get("MACHINES_PLAIN"))
        self.seed = SEED
        self.random = random.Random(self.seed)
        self.group = self.site.group("m", **SETTINGS)

        # The nodes must end with equal content although their settings differ.
        self.group.nodes[1].settings |= {"compaction": "leveled", "memtable_bytes": "64KiB"}
        self.group.nodes[0].settings["etcd_entry_bytes"] = "64KiB"
        self.group.nodes[2].settings["etcd_entry_bytes"] = "128KiB"

        self.faults = ClusterFaults(self.group, self.random, longest_s=3 if FAULTS else 1)
        self.order, self.kept, self.figures = Order(), {}, collections.Counter()

    def test_all_kinds_of_faults_are_possible(self):
        """The histories run on any machine, with the faults that it allows. This names the rest."""
        require(self.site.has_links, "no network namespace can be set up, so no link is cut")
        require(self.site.has_disks, "no file system can be mounted, so a power cut only kills")

    def choose_faults(self):
        kinds = os.environ.get("MACHINES_KINDS", "").split(",")
        kinds = [kind for kind in kinds if kind] or self.faults.kinds()
        if not FAULTS:
            return self.random.sample(kinds, len(kinds))
        return self.random.choices(kinds, [KINDS[kind][0] for kind in kinds], k=FAULTS)

    def run_and_check_history(self, name, faults):
        """Clients use all nodes while these faults strike. Raises Violation unless their history is
        linearizable, and all stores end equal and have each acknowledged write."""
        run = Run(self.group.nodes, name, self.random.random())
        self.addCleanup(run.stop)
        balanced = self.faults.balanced = KeepAliveWriters(
            self.balancer, "balanced/" + name, count=3
        )

        for kind in faults:
            # Before each fault the clients get time for 50 requests, unless that takes too long.
            mark, end = len(run.ops) + 50, time.monotonic() + self.random.choice((0.1, 1, 3))
            while len(run.ops) < mark and time.monotonic() < end:
                time.sleep(0.05)
            if run.errors:
                raise run.errors[0]
            self.faults.strike(kind)
        self.faults.heal()
        balanced.wait_all_served()
        balanced.stop()
        run.finish()

        self.figures.update(run.check(self.order), histories=1, faults=len(faults))
        self.figures["follower reads since the nodes started"] = sum(
            node.cluster_stats()["follower_reads"] for node in self.group.nodes
        )
        self.figures["members outvoted"] = sum(self.faults.outvoted.values())
        self.figures["writes through the load balancer"] += len(balanced.revisions)
        self.kept |= run.kept | {
            key: Kept(revision, sent_s=None) for key, revision in balanced.revisions.items()
        }
        check_stores(self.group.nodes, self.kept)
        self.faults.check_logs()

    def save_logs(self, folder):
        os.makedirs(folder, exist_ok=True)
        for path in glob.glob(self.site.dir + "/*.log"):
            shutil.copy(path, folder)
        with open(folder + "/faults.log", "w", encoding="utf-8") as file:
            print(*self.faults.events, sep="\n", file=file)

    def test_histories_under_faults_are_linearizable(self):
        """Clients use three nodes while programs are killed and paused, links are cut, disks fill
        up and the power fails. Their requests must have an order that explains all responses, and
        no acknowledged write may be lost. A failure prints the last faults and the logs."""
        faults = self.choose_faults()
        print(
            "seed %d; namespaces: %s; disks: %s; %s"
            % (
                self.seed,
                self.site.has_links,
                self.site.has_disks,
                dict(collections.Counter(faults)),
            ),
            flush=True,
        )

        try:
            self.balancer = Balancer(self.group.start())
            for first in range(0, len(faults), FAULTS_PER_HISTORY):
                self.run_and_check_history(
                    "h%d" % first, faults[first : first + FAULTS_PER_HISTORY]
                )
                print(
                    ", ".join("%d %s" % (n, what) for what, n in self.figures.items()), flush=True
                )
        except Exception:
            print(*self.faults.events[-50:], self.group.log_tails(), sep="\n", flush=True)
            raise
        finally:
            if os.environ.get("MACHINES_LOGS"):
                self.save_logs(os.environ["MACHINES_LOGS"])

    def test_acknowledged_patches_survive_faults(self):
        """Two clients at each node keep adding fields to one key. A patch that overwrote another,
        or that a fault undid, would leave an acknowledged field missing."""
        nodes = self.group.start().nodes
        until(lambda: try_request(nodes[0], "PUT", "/raw/document", b"{}"), "a put")
        acknowledged, stopping = [], threading.Event()

        def add_fields(client):
            for field in ("%d/%d" % (client, number) for number in itertools.count()):
                if stopping.wait(PAUSE_S):
                    return
                node = nodes[client % len(nodes)]
                if answer := try_request(node, "PATCH", "/kv/document", {field: 1}):
                    self.assertEqual(answer.status, 200, answer)
                    acknowledged.append(field)

        def wait_for_patches():
            count = len(acknowledged) + 10
            until(lambda: len(acknowledged) >= count, "more acknowledged patches")

        with concurrent.futures.ThreadPoolExecutor(2 * len(nodes)) as pool:
            clients = [pool.submit(add_fields, client) for client in range(2 * len(nodes))]
            try:
                for kind in (kind for kind in self.faults.kinds() if kind in FAULTS_FOR_PATCHES):
                    wait_for_patches()
                    self.faults.strike(kind)
                self.faults.heal()
                wait_for_patches()
            finally:
                stopping.set()
                for client in clients:
                    client.result()

        print(*self.faults.events, "%d acknowledged patches" % len(acknowledged), sep="\n")
        for node in nodes:
            document = until(lambda node=node: try_request(node, "GET", "/raw/document")).json()
            self.assertEqual(set(acknowledged) - set(document), set())


@pytest.mark.races_timer
class Disks(unittest.TestCase):
    def test_a_node_that_cannot_apply_a_put_heals_once_the_keys_are_deleted(self):
        """The delete is behind that put in the log, so only a peer's store can help."""
        site = open_site(self, isolates=True)
        require(site.has_disks, "no file system can be mounted")
        first, second, small = site.group("d").start().nodes
        small.disk.leave_free(16 * MIB)
        for number in range(24):  # more MiB than the small disk holds
            until(
                lambda key="/raw/bulk/%d" % number: try_request(
                    first, "PUT", key, random.randbytes(MIB)
                ),
                "a put",
            )
        until(lambda: try_request(first, "PUT", "/raw/kept", b"value"), "a put")

        until(lambda: try_request(first, "DELETE", "/kv?prefix=bulk/"), "a delete")
        for node in (first, second):
            node.request("POST", "/admin/compact?wait=true")  # their stores now fit the small disk

        # If it has asked for a checkpoint before the delete, it pauses for a minute before its next
        # one. So the test allows twice the usual time.
        with contextlib.suppress(AssertionError):
            small.wait_for_log_lines("discarding the local store")
        self.assertIn(
            "no space to apply the log", small.wait_for_log_lines("discarding the local store")[0]
        )
        self.assertEqual(until(lambda: try_request(small, "GET", "/raw/kept")).body, b"value")

    def test_a_simulated_power_cut_drops_what_was_not_synced(self):
        """This tests the harness. Where it cannot mount file systems, a power cut drops nothing."""
        site = open_site(self, isolates=True)
        disk = site.disk("disk", 16 * MIB)
        with open(disk.path + "/file", "wb", buffering=0) as file:
            file.write(b"old")
            os.fsync(file.fileno())
            os.pwrite(file.fileno(), b"new", 0)

        disk.lose_power()

        with open(disk.path + "/file", "rb") as file:
            self.assertEqual(file.read(), b"old" if site.has_disks else b"new")


class Checks(unittest.TestCase):
    """The checks of a history can fail."""

    def test_the_check_of_expiries_catches_a_key_that_expires_early(self):
        """The key a is written at the second 100, and b at 101, with the same time to live."""

        def check(a_counts_from, b_counts_from):
            check_expiries(
                {
                    "a": {"expires_at": a_counts_from + LASTING_S},
                    "b": {"expires_at": b_counts_from + LASTING_S},
                },
                {"a": Kept(revision=1, sent_s=100), "b": Kept(revision=2, sent_s=101)},
            )

        check(a_counts_from=100, b_counts_from=101)
        with self.assertRaises(Violation, msg="the later key expires first"):
            check(a_counts_from=101, b_counts_from=100)
        with self.assertRaises(Violation, msg="a key expires a minute early"):
            check(a_counts_from=100 - 60, b_counts_from=101)

    def test_the_check_of_a_counter_catches_values_that_no_order_explains(self):
        def incr(at, result):
            return Count(begin=at, end=at + 1, adds=True, value=result)

        def read(at, result):
            return Count(begin=at, end=at + 1, adds=False, value=result)

        first, unanswered = incr(at=0, result=1), incr(at=2, result=None)

        # An increment without a response may take effect late.
        check_counter([first, unanswered, read(at=4, result=1), incr(at=6, result=3)])

        for name, later in {
            "two increments have the same result": [incr(at=0, result=1)],
            "a read misses an increment": [read(at=2, result=0)],
            "an increment skips a value": [incr(at=2, result=3)],
            "a read sees a later increment": [read(at=2, result=2), incr(at=4, result=2)],
            "a read sees a later unanswered one": [read(at=0, result=2), unanswered],
        }.items():
            with self.subTest(name), self.assertRaises(Violation):
                check_counter([first, *later])
