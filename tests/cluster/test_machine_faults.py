"""A cluster of three machines keeps its promise, whatever cluster_faults.py does to them: histories
are linearizable, no acknowledged write is lost, and all stores end equal. Some clients are behind
the guide's HAProxy, and keep their connections.

By default each kind of fault strikes once. MACHINES_FAULTS or VARVE_BUDGET=long asks for a number
of random ones, and MACHINES_KINDS selects their kinds, separated by commas. With MACHINES_PLAIN=1
the machines share one network and disk. MACHINES_LOGS names a directory that gets the logs.
"""

import collections
import contextlib
import glob
import os
import random
import shutil
import time
import unittest

import pytest

from cluster import Balancer, KeepAliveWriters, open_site
from cluster_faults import KINDS, ClusterFaults
from harness import SEED, budget_choose, require, require_built, until
from linear import Violation
from order import Order
from workload import (LASTING_S, Count, Kept, Run, check_counter, check_expiries, check_stores,
                      try_request)

pytestmark = pytest.mark.integration

FAULTS = int(os.environ.get("MACHINES_FAULTS") or budget_choose(0, 0, 500))
FAULTS_PER_HISTORY = 20
# Flushes, compactions and trimming happen all the time, and short faults outlast a request.
SETTINGS = {"memtable_bytes": "128KiB", "table_bytes": "256KiB", "block_cache_bytes": "1MiB",
            "etcd_keep_bytes": "4MiB", "cluster_timeout": "1500ms", "http_threads": 1}


@pytest.mark.races_timer
class Histories(unittest.TestCase):
    def setUp(self):
        require_built("FAULTS")
        self.site = open_site(self, isolates=not os.environ.get("MACHINES_PLAIN"))
        self.seed = SEED
        self.random = random.Random(self.seed)
        self.group = self.site.group("m", **SETTINGS)
        self.group.nodes[1].settings |= {"compaction": "leveled", "memtable_bytes": "64KiB"}
        self.group.nodes[0].settings["etcd_entry_bytes"] = "64KiB"
        self.group.nodes[2].settings["etcd_entry_bytes"] = "128KiB"
        self.faults = ClusterFaults(self.group, self.random, 3 if FAULTS else 1)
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

    def live(self, name, faults):
        run = Run(self.group.nodes, name, self.random.random())
        self.addCleanup(run.stop)
        balanced = self.faults.balanced = KeepAliveWriters(self.balancer, "balanced/" + name, 3)
        for kind in faults:
            # Often the cluster gets time for some requests before the next fault.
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
            node.cluster_stats()["follower_reads"] for node in self.group.nodes)
        self.figures["members outvoted"] = sum(self.faults.outvoted.values())
        self.figures["writes through the load balancer"] += len(balanced.revisions)
        self.kept |= run.kept | {key: Kept(revision, sent_s=None)
                                 for key, revision in balanced.revisions.items()}
        check_stores(self.group.nodes, self.kept)
        self.faults.check_logs()

    def save_logs(self, folder):
        os.makedirs(folder, exist_ok=True)
        for path in glob.glob(self.site.dir + "/*.log"):
            shutil.copy(path, folder)
        with open(folder + "/faults.log", "w", encoding="utf-8") as file:
            print(*self.faults.events, sep="\n", file=file)

    def test_histories_under_faults_are_linearizable(self):
        faults = self.choose_faults()
        print("seed %d; namespaces: %s; disks: %s; %s" % (
            self.seed, self.site.has_links, self.site.has_disks,
            dict(collections.Counter(faults))), flush=True)
        try:
            self.balancer = Balancer(self.group.start())
            for first in range(0, len(faults), FAULTS_PER_HISTORY):
                self.live("h%d" % first, faults[first:first + FAULTS_PER_HISTORY])
                print(", ".join("%d %s" % (n, what) for what, n in self.figures.items()),
                      flush=True)
        except Exception:
            print(*self.faults.events[-50:], self.group.log_tails(), sep="\n", flush=True)
            raise
        finally:
            if os.environ.get("MACHINES_LOGS"):
                self.save_logs(os.environ["MACHINES_LOGS"])


@pytest.mark.races_timer
class Disks(unittest.TestCase):
    def test_a_node_that_cannot_apply_a_put_heals_once_the_keys_are_deleted(self):
        """The delete is behind that put in the log, so only a peer's store can help."""
        site = open_site(self, isolates=True)
        require(site.has_disks, "no file system can be mounted")
        first, second, small = site.group("d").start().nodes
        small.disk.leave_free(16 << 20)
        for number in range(24):
            until(lambda key="/raw/bulk/%d" % number:
                  try_request(first, "PUT", key, random.randbytes(1 << 20)), "a put")
        until(lambda: try_request(first, "PUT", "/raw/kept", b"value"), "a put")
        until(lambda: try_request(first, "DELETE", "/kv?prefix=bulk/"), "a delete")
        for node in (first, second):
            node.request("POST", "/admin/compact?wait=true")

        # If it has asked for a checkpoint before the delete, it waits a minute for its next one.
        with contextlib.suppress(AssertionError):
            small.wait_for_log_lines("it discards its store")
        self.assertIn("no space to apply the log",
                      small.wait_for_log_lines("it discards its store")[0])
        self.assertEqual(until(lambda: try_request(small, "GET", "/raw/kept")).body, b"value")

    def test_a_power_cut_drops_what_was_not_synced(self):
        site = open_site(self, isolates=True)
        disk = site.disk("disk", 16 << 20)
        with open(disk.path + "/file", "wb", buffering=0) as file:
            file.write(b"old")
            os.fsync(file.fileno())
            os.pwrite(file.fileno(), b"new", 0)
        disk.lose_power()
        with open(disk.path + "/file", "rb") as file:
            self.assertEqual(file.read(), b"old" if site.has_disks else b"new")


class Checks(unittest.TestCase):
    def test_early_expiries_are_caught(self):
        def check(*seconds):
            check_expiries({key: {"expires_at": LASTING_S + at} for key, at in zip("ab", seconds)},
                           {"a": Kept(1, 100), "b": Kept(2, 101)})

        check(100, 101)
        for wrong in ((101, 100), (40, 101)):
            with self.assertRaises(Violation, msg=wrong):
                check(*wrong)

    def test_wrong_counts_are_caught(self):
        first, lost = Count(0, 1, True, 1), Count(2, 3, True, None)
        check_counter([first, lost, Count(4, 5, False, 1), Count(6, 7, True, 3)])
        for wrong in ([Count(0, 1, True, 1)], [Count(2, 3, False, 0)], [Count(2, 3, True, 3)],
                      [Count(2, 3, False, 2), Count(4, 5, True, 2)],
                      [Count(0, 1, False, 2), lost]):
            with self.assertRaises(Violation, msg=wrong):
                check_counter([first, *wrong])
