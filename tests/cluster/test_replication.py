"""varved as a node: the same data everywhere, no read without a barrier, and how a node ends."""

import concurrent.futures
import contextlib
import glob
import os
import random
import re
import resource
import signal
import subprocess
import tempfile
import time
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site, varve
from contention import assert_concurrent_adds, count_under_lock
from harness import (ACCEPT_NDJSON, BUDGET, RAW, Daemon, ProtocolError, b64, budget_choose,
                     make_request, percent, require, require_built, run_varved)
from lossy import LossyProxy
from nemesis import ALWAYS
from programs import run_varve
from resp import ReplyError

pytestmark = pytest.mark.concurrent

GET, PUT = {"op": "get", "key": "k"}, {"op": "put", "key": "other", "value": ""}
CHECK = {"op": "check", "key": "absent", "revision": 0}

# Each way to learn something of the keys, with the key "k" present.
STALE_READS = [("GET", "/kv/k", None, []), ("HEAD", "/kv/absent", None, []),
               ("GET", "/kv/k", None, [("If-None-Match", "*")]), ("GET", "/kv/range", None, []),
               ("GET", "/kv/range", None, ACCEPT_NDJSON), ("POST", "/kv/batch", {"ops": [GET]}, []),
               ("POST", "/kv/batch", {"ops": [CHECK]}, []), ("GET", "/raw/k", None, []),
               ("POST", "/kv/batch", {"ops": [GET] * 9000}, [])]
READS = STALE_READS + [("POST", "/kv/batch", {"ops": [PUT, GET]}, []),
                       ("GET", "/changes?wait=0", None, []), ("UNLOCK", "/raw/k", None, []),
                       ("POST", "/raw/k?ID=a", b"", []),
                       ("POST", "/kv/batch", {"ops": [{"op": "add", "key": "k"}, PUT]}, []),
                       ("POST", "/admin/cluster/checkpoint", None, [])]
READING_COMMANDS = ["get k", "mget k absent", "exists k", "ttl k", "scan 0", "keys *", "dbsize",
                    "randomkey", "watch k"]
# These write nothing, or fail, because of what they read.
WRITING_COMMANDS = ["set k 1 nx", "set absent 1 xx", "setnx k 1", "del absent", "getset k text",
                    "persist k", "expire absent 1", "getdel absent", "msetnx k 1 other 1"]


class ClusterCase(unittest.TestCase):
    """The tests of a class share a group, which has no nodes at first."""

    has_separate_etcd = False

    @classmethod
    def setUpClass(cls):
        cls.site = open_site(cls)
        members = [cls.site.new_etcd().start()] if cls.has_separate_etcd else []
        cls.group = cls.site.group("test", 0, members, etcd_entry_bytes="64KiB", **LONG_TIMEOUTS)

    @classmethod
    def node(cls, name, **settings):
        return cls.group.add_machine(node_name=name, **settings).node

    @property
    def etcd(self):
        """The member that the first node uses."""
        return self.group.machines[0].member or self.group.separate_etcd[0]

    def restart(self, node, **settings):
        """The node has these settings until the test ends."""
        def restart_with(all_settings):
            if node.alive():
                node.stop()
            node.settings = all_settings
            return node.start()

        self.addCleanup(restart_with, node.settings)
        return restart_with(node.settings | settings)

    def assert_gives_up_its_store(self, node):
        """Returns the reason. A node with a child keeps running, so that etcd keeps its vote."""
        if self.has_separate_etcd:
            self.assertEqual(node.wait_for_exit(), 4)
            return node.log().splitlines()[-1]
        node.until(lambda: node.state() == "failed")
        self.assertEqual(node.request("GET", "/kv/k?consistency=stale").status, 503)
        return node.request("GET", "/cluster").json()["reason"]

    def resp(self, node):
        conn = node.resp()
        self.addCleanup(conn.close)
        return conn

    def put(self, node, key, value=b"text"):
        answer = node.request("PUT", "/kv/" + key, value, RAW)
        self.assertEqual(answer.status, 200, answer)
        return answer

    def damage_a_table(self, node):
        self.put(node, "k")
        self.assertEqual(node.request("POST", "/admin/flush?wait=true").status, 200)
        with open(max(glob.glob(node.data_dir + "/*.sst")), "r+b") as file:
            file.seek(32)  # the first block, behind the header
            file.write(b"\xff")
        for key in ("j", "l"):  # a table that overlaps nothing would be moved without being read
            self.put(node, key)
        self.assertEqual(node.request("POST", "/admin/compact?wait=true").status, 500)

    def assert_refused(self, answer, code):
        self.assertEqual(answer.status, 503, answer)
        self.assertEqual(answer.json()["code"] if answer.body else code, code)


@pytest.mark.gate
class Three(ClusterCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.nodes = cls.a, cls.b, cls.c = [cls.node(name) for name in "abc"]
        cls.group.start()

    @classmethod
    def tearDownClass(cls):
        cls.group.stop()

    def test_a_write_is_seen_on_all_nodes(self):
        conn = self.resp(self.c)
        large = [random.randbytes(1 << 20), b"text" * 99999]
        for value in [b"%d" % i for i in range(20)] + large:
            tag = self.put(self.a, "seen", value).header("ETag")
            answer = self.b.request("GET", "/kv/seen?raw")
            self.assertEqual((answer.body, answer.header("ETag")), (value, tag))
            self.assertEqual(conn.call("get", "seen"), value)
        self.assertEqual(self.b.request("DELETE", "/kv?prefix=see").status, 204)
        self.assertIsNone(conn.call("get", "seen"))

    def test_changes_and_waiting_reads_follow_other_nodes(self):
        history = self.a.request("GET", "/cluster").json()["history"]
        first = self.put(self.a, "followed", b"old")
        since = "%s.%s" % (history, first.header("X-Varve-Revision"))
        with self.b.connect() as waiting:
            waiting.send(make_request("GET", "/kv/followed?raw&wait=50", None,
                                      [("If-None-Match", first.header("ETag"))]))
            self.b.until(lambda: self.b.request("GET", "/stats").json()["changes"]["watches"])
            self.put(self.a, "followed", b"new")
            self.assertEqual(waiting.response().body, b"new")
        answer = self.c.request("GET", "/changes?key=followed&encoding=utf8&wait=0&since=" + since)
        self.assertEqual([change["value"] for change in answer.json()["changes"]], ["new"])

    def test_times_are_equal_on_all_nodes(self):
        before = int(time.time() * 1000)
        revision = self.put(self.b, "timed").json()["revision"]
        after = time.time() * 1000
        self.resp(self.c).call("expire", "timed", 9000)
        items = [node.request("GET", "/kv/timed").json() for node in self.nodes]
        feeds = [node.request("GET", "/changes?key=timed&wait=0&since=%d" % (revision - 1))
                 .json()["changes"] for node in self.nodes]
        self.assertEqual((items, feeds), ([items[0]] * 3, [feeds[0]] * 3))
        modified = items[0]["modified_at_ms"]
        self.assertTrue(before - 1000 <= modified <= after + 1000, (before, modified, after))
        self.assertEqual([change["modified_at_ms"] for change in feeds[0]], [modified] * 2)
        self.assertEqual(feeds[0][0]["time_ms"], modified)

    def test_touch_on_another_node(self):
        self.put(self.a, "touched", b"value")
        answers = [self.b.request("POST", "/kv/batch",
                                  {"ops": [{"op": "touch", "key": key, "ttl": 9000}]})
                   for key in ("touched", "never written")]
        self.assertEqual([answer.status for answer in answers], [200, 412])
        items = [node.request("GET", "/kv/touched?encoding=utf8").json() for node in self.nodes]
        self.assertEqual((items[0]["value"], items[0]["revision"], "expires_at" in items[0]),
                         ("value", answers[0].json()["revision"], True))
        self.assertEqual(items, [items[0]] * 3)

    def test_conditions_hold_across_nodes(self):
        tag = [("If-Match", self.put(self.a, "guarded").header("ETag"))]
        conn = self.resp(self.c)
        conn.call("watch", "guarded")
        self.assertEqual([node.request("PUT", "/kv/guarded", b"", RAW + tag).status
                          for node in (self.b, self.a)], [200, 412])
        self.assertIsNone(conn.pipeline([["multi"], ["del", "guarded"], ["exec"]])[-1])

    def test_a_lock_holds_across_nodes(self):
        self.assertEqual(count_under_lock(self.nodes, "/raw/locked", 3), 9)

    def test_32_clients_add_to_a_counter(self):
        assert_concurrent_adds(self, self.nodes, "sum", budget_choose(1, 3, 100))

    def test_a_counter_is_exact(self):
        count = budget_choose(10, 30, 1000)

        def increment(conn):
            return [conn.call("incr", "counter") for _ in range(count)]

        with concurrent.futures.ThreadPoolExecutor(6) as pool:
            seen = sum(pool.map(increment, [self.resp(node) for node in 2 * self.nodes]), [])
        self.assertEqual(sorted(seen), list(range(1, 6 * count + 1)))

    def test_a_lone_sum_needs_no_barrier(self):
        def add(**op):
            ops = [{"op": "add", "key": "lone", **op}]
            return self.b.request("POST", "/kv/batch", {"ops": ops})

        conn, barriers = self.resp(self.b), self.b.cluster_stats()["barriers"]
        first, = add(by=5, ttl=9000).json()["results"]
        self.assertEqual([conn.call("decrby", "lone", 2), conn.call("decr", "lone")], [3, 2])
        self.assertEqual(add(ttl=1).json()["results"], [first | {"value": "3"}])
        self.assertIn("overflow", add(by=2**63 - 1).json()["detail"])
        self.assertIn("overflow", str(conn.pipeline([["incrby", "lone", 2**63 - 1]])))
        self.assertIn("not an integer", str(conn.pipeline([["incrby", "lone", "x"]])))
        self.put(self.a, "lone")
        self.assertEqual(add().json()["code"], "not_a_number")
        self.assertIn("not an integer", str(conn.pipeline([["incr", "lone"]])))
        self.assertEqual(self.b.cluster_stats()["barriers"], barriers)

    def test_transactions_do_not_starve_beside_sums(self):
        def sums(conn):
            seen = []
            while not is_over:
                seen.append(conn.call("incr", "mixed"))
            return seen

        conn, seen, is_over = self.resp(self.a), [], False
        with concurrent.futures.ThreadPoolExecutor(6) as pool:
            jobs = [pool.submit(sums, self.resp(node)) for node in 2 * self.nodes]
            try:
                for _ in range(budget_choose(3, 10, 300)):
                    seen += conn.pipeline([["incr", "mixed"]] * 2)
                    seen += conn.pipeline([["multi"], ["incr", "mixed"], ["exec"]])[-1]
                    answer = self.c.request("POST", "/kv/batch",
                                            {"ops": [{"op": "add", "key": "mixed"}, PUT]})
                    seen.append(int(answer.json()["results"][0]["value"]))
            finally:
                is_over = True
        seen += sum((job.result() for job in jobs), [])
        self.assertEqual(sorted(seen), list(range(1, len(seen) + 1)))

    def test_each_read_passes_a_barrier_and_plain_writes_do_not(self):
        def barriers_of(call, *arguments):
            before = self.b.cluster_stats()["barriers"]
            call(*arguments)
            return self.b.cluster_stats()["barriers"] - before

        self.put(self.a, "k")
        conn = self.resp(self.b)
        for read in READS:
            self.assertEqual(barriers_of(self.b.request, *read), 1, read[:2])
        for command in READING_COMMANDS + WRITING_COMMANDS:
            self.assertEqual(barriers_of(conn.pipeline, [command.split()]), 1, command)
        self.assertEqual(barriers_of(conn.pipeline, [["multi"], ["get", "k"], ["exec"]]), 1)
        self.assertEqual(barriers_of(conn.pipeline, [["get", "k"]] * 50), 1)
        self.assertEqual(barriers_of(conn.pipeline, [["set", "x", 1], ["mset", "x", 1]]), 0)
        self.assertEqual(barriers_of(self.put, self.b, "k"), 0)

    def test_parts_are_read_as_they_arrive(self):
        """Else the last entry of a large value holds up all nodes."""
        sender = self.c
        read = self.b.cluster_stats()["bytes_applied"]
        sent = sender.cluster_stats()["entries_proposed"]
        with sender.connect() as conn:
            conn.send(make_request("PUT", "/kv/large", random.randbytes(16 << 20), RAW))
            sender.until(lambda: sender.cluster_stats()["entries_proposed"] > sent + 80)
            sender.kill()
        self.b.until(lambda: self.b.cluster_stats()["bytes_applied"] > read + (1 << 20))
        value = random.randbytes(300 << 10)
        self.put(sender.start(), "large", value)
        self.assertEqual(self.b.request("GET", "/kv/large?raw").body, value)
        self.assertEqual(self.b.request("DELETE", "/kv/large").status, 204)

    def test_large_values_share_the_lanes_and_leave_no_parts(self):
        wide = self.restart(self.b, etcd_entry_bytes="256KiB")
        sizes = (57343, 65536, 114688, 229376, 262144, 700000)
        values = {"lanes/%d" % i: random.randbytes(size) for i, size in enumerate(2 * sizes)}
        with concurrent.futures.ThreadPoolExecutor(len(values)) as pool:
            list(pool.map(self.put, [self.a] * len(sizes) + [wide] * len(sizes), values,
                          values.values()))
        for key, value in values.items():
            self.assertEqual(self.c.request("GET", "/kv/%s?raw" % key).body, value, key)
        self.assertEqual([self.etcd.revisions("parts/%s/" % name) for name in ("a", "b")],
                         [[], []])

    def test_a_claim_fences_all_lanes(self):
        self.c.stop()
        before = int(self.etcd.read()["header"]["revision"])
        self.c.start()
        self.assertEqual([revision > before for revision in self.etcd.revisions("lanes/c/")],
                         [True] * 7)

    def test_names_in_paths_are_decoded(self):
        self.a.until(lambda: self.a.request("GET", "/cluster").json()["nodes"])
        self.assertEqual([self.a.request("DELETE", "/admin/cluster/nodes/" + name).status
                          for name in ("%61", "%61%00", "%6")], [409, 404, 404])
        made = self.a.until(
            lambda: self.a.request("POST", "/admin/cluster/checkpoint").json().get("id"))
        folder = "/admin/cluster/checkpoint/%s/" % percent(made.encode())
        self.assertEqual([self.a.request("GET", folder + percent(name)).status
                          for name in (b"CURRENT", b"../../CURRENT", b"CURRENT\0")],
                         [200, 404, 404])

    def test_backups_are_plain_stores(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.put(self.a, "saved")
        node = self.restart(self.c, backup_dir=folder)
        node.until(lambda: node.request("POST", "/admin/backup", {"name": "made"}).status == 200)
        node.stop()
        restored = Daemon()
        self.addCleanup(restored.remove)
        subprocess.run([require_built("VARVE_TOOL"), "restore", folder + "/made",
                        restored.data_dir], check=True, capture_output=True)
        self.assertEqual(restored.start().request("GET", "/kv/saved?raw").body, b"text")
        self.put(restored, "saved")


class SeparateEtcd(ClusterCase):
    """What exists only with etcd_endpoints: certificates that expire, and a node that reaches etcd
    without being a member of it. test_members.py has the namesake of a node with a child."""

    has_separate_etcd = True

    @classmethod
    def setUpClass(cls):
        super().setUpClass()

        # This mode also works without a secret.
        cls.group.settings["secret_file"] = "none"
        cls.a = cls.node("a").start()

    @classmethod
    def node(cls, name):
        node = super().node(name)
        node.settings["peer_url"] = "http://127.0.0.1:%d" % node.port
        return node

    def test_the_expiry_of_each_certificate_is_shown(self):
        def days_left():
            text = self.a.request("GET", "/metrics").body.decode()
            return {kind: round((int(seconds) - time.time()) / 86400)
                    for kind, seconds in re.findall(r'{certificate="(\w+)"} (\d+)', text)}

        self.a.until(lambda: days_left() == {"etcd_ca": 30, "etcd_client": 30, "etcd_server": 30})

    def test_a_name_that_is_used_twice_ends_the_older_process(self):
        first = self.node("d").start()
        second = self.node("d").start()
        with contextlib.suppress(OSError, ProtocolError):
            self.assertNotEqual(first.request("PUT", "/kv/fenced", b"", RAW).status, 200)
        self.assertEqual(first.wait_for_exit(), 2)
        self.assertIn("another process has claimed", first.log())
        second.stop()


def has_refusal(conn):
    return b"no_quorum" in conn.peek()


@pytest.mark.races_timer
class CutOff(ClusterCase):
    has_separate_etcd = True  # etcd stays paused while the node restarts

    def assert_only_stale_reads(self, node, code, word):
        for method, target, body, headers in READS + [("PUT", "/kv/k", b"", RAW)]:
            self.assert_refused(node.request(method, target, body, headers), code)
        for method, target, body, headers in STALE_READS:
            answer = node.request(method, target + "?consistency=stale", body, headers)
            self.assertIn(answer.status, (200, 304, 404), answer)
        for mode in ("readonly", "readwrite"):
            for command in READING_COMMANDS + WRITING_COMMANDS + ["set k 1"]:
                with node.resp() as conn:  # a refusal closes it
                    _, reply = conn.pipeline([[mode], command.split()])
                if mode == "readonly" and command in READING_COMMANDS:
                    self.assertNotIsInstance(reply, ReplyError, command)
                else:
                    self.assertRegex(str(reply), "^" + word, command)

    def assert_can_be_saved(self, node, code):
        self.assert_refused(node.request("POST", "/admin/backup", {"name": "plain"}), code)
        self.assertIn('"key":"k"', varve(node, "export", "--stale"))
        varve(node, "backup", "saved", "--stale")
        self.assertEqual(node.request("DELETE", "/admin/backups/saved").status, 204)

    def follow(self, node, *targets):
        """Returns a connection for each target, or None if the node's short timeout strikes."""
        def followers():
            return node.request("GET", "/stats").json()["changes"]["followers"]

        node.until(lambda: followers() == 0)
        conns = [self.enterContext(node.connect()) for _ in targets]
        for conn, target in zip(conns, targets):
            conn.send(make_request("GET", target))
        node.until(lambda: followers() == len(conns) or any(map(has_refusal, conns)))
        if not any(map(has_refusal, conns)):
            return conns
        for conn in conns:
            conn.close()
        return None

    def test_without_etcd(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        node = self.node("a", cluster_timeout="3s", backup_dir=folder).start()
        node.until(lambda: node.request("PUT", "/kv/k", b"text", RAW).status == 200)
        stream, poll = node.until(lambda: self.follow(node, "/changes", "/changes?wait=50"))
        self.etcd.signal(signal.SIGSTOP)
        self.assertIn(b'"no_quorum"', stream.response().body.splitlines()[-1])
        self.assert_refused(poll.response(), "no_quorum")
        node.until(lambda: node.request("GET", "/health").json()["status"] == "cut_off")
        node.until(lambda: "check its network" in node.health()[2])
        self.assertEqual(node.health()[:2], (503, 503))
        self.assert_only_stale_reads(node, "no_quorum", "TRYAGAIN")
        self.assert_can_be_saved(node, "no_quorum")
        node.stop()

        node.start(wait=False)
        node.until(lambda: node.state() and "revision" in node.request("GET", "/cluster").json())
        self.assert_only_stale_reads(node, "recovering", "LOADING")
        self.assert_can_be_saved(node, "recovering")
        empty = self.node("b").start(wait=False)
        empty.until(lambda: empty.state() == "joining")
        empty.stop()

        self.etcd.signal(signal.SIGCONT)
        node.until(lambda: node.request("GET", "/kv/k?raw").body == b"text")
        node.stop()


class Health(ClusterCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.a = cls.node("a").start()

    def tearDown(self):
        self.a.switches.clear()

    def test_a_sync_that_hangs_delays_no_request(self):
        self.put(self.a, "k")
        injected = self.a.switches.injected_count()
        self.a.switches.set("sync_hangs", ALWAYS)
        self.a.until(lambda: self.a.switches.injected_count() > injected)
        synced = self.a.cluster_stats()["synced_version"]
        self.put(self.a, "k", b"new")
        self.assertEqual(self.a.request("GET", "/kv/k?raw").body, b"new")
        self.assertEqual(self.a.cluster_stats()["synced_version"], synced)
        self.a.switches.clear()
        self.a.until(lambda: self.a.cluster_stats()["synced_version"] > synced)

    def test_a_node_reconnects_without_the_name_server(self):
        moves = self.a.cluster_stats()["member_changes"]
        self.a.switches.set("name_fails", ALWAYS)
        self.etcd.signal(signal.SIGSTOP)
        self.a.until(lambda: self.a.cluster_stats()["member_changes"] > moves)
        self.etcd.signal(signal.SIGCONT)
        self.put(self.a, "k")

    @unittest.skipIf(BUDGET == "small", "it waits for timeouts")
    @pytest.mark.races_timer
    def test_a_node_that_falls_behind_is_not_healthy(self):
        """It still applies one of its old entries every few seconds."""
        slow = self.node("slow", cluster_timeout="5s", memtable_entries="1000")
        slow.start().switches.set("sync_slow", ALWAYS)
        ops = [{"op": "put", "key": "k%d" % i, "value": ""} for i in range(1000)]
        conn = self.enterContext(self.a.connect())
        began, sent = time.monotonic(), 0

        def is_behind():
            # Six batches a second outrun the node. The time that a check takes must not lower that.
            nonlocal sent
            for _ in range(int(6 * (time.monotonic() - began)) - sent):
                self.assertEqual(conn.request("POST", "/kv/batch", {"ops": ops}).status, 200)
                sent += 1

            *statuses, reason = slow.health()
            return "further behind" in reason and statuses == [503, 503]

        slow.until(is_behind)
        slow.switches.clear()
        slow.until(lambda: slow.health() == (200, 200, ""))

        # If it only stopped, the other tests would have no quorum.
        self.a.until(lambda: self.a.request("DELETE", "/admin/cluster/nodes/slow").status
                     in (204, 404))
        self.assertEqual(slow.wait_for_exit(), 2)


@unittest.skipIf(BUDGET == "small", "it waits for an outage")
@pytest.mark.races_timer
class Clocks(ClusterCase):
    # etcd has to outlast the nodes: an election would take longer than the jump, and so hide it.
    has_separate_etcd = True

    def test_a_node_that_ran_through_an_outage_does_not_make_the_time_jump(self):
        """The other two resume as if no time had passed, because one wall clock is behind."""
        a, b = self.node("a"), self.node("b")
        away = self.node("away", cluster_timeout="2s")
        self.group.start()
        away.signal(signal.SIGSTOP)
        self.put(a, "backlog", random.randbytes(2 << 20))  # it sends again before it has caught up
        for node in (a, b):
            node.stop()
        time.sleep(5)

        began = time.monotonic()
        a.switches.set("clock_set", -3600)
        b.start(wait=False)
        conn = self.resp(a.start())
        conn.call("set", "lock", "", "ex", 9000)
        away.signal(signal.SIGCONT)
        away.until(lambda: away.request("GET", "/kv/lock").status == 200)
        passed = 9000 - conn.call("pttl", "lock") / 1000
        self.assertLess(passed, time.monotonic() - began)
        self.group.stop()


class Crowded(ClusterCase):
    def test_requests_linger_beside_many_connections(self):
        """Also those whose clients leave meanwhile."""
        require(resource.getrlimit(resource.RLIMIT_NOFILE)[1] >= 2048,
                "the hard limit of open files is below 2048")
        node = self.node("a", http_threads="1").start()
        for _ in range(600):
            self.enterContext(node.connect())
        self.put(node, "k")

        barriers = node.cluster_stats()["barriers"]
        self.etcd.signal(signal.SIGSTOP)
        with node.connect() as stays:
            with node.connect() as reader, node.connect() as writer:
                writer.send(make_request("PUT", "/kv/other", b"", RAW))
                for conn in (reader, stays):
                    conn.send(make_request("GET", "/kv/k?raw"))
                node.until(lambda: node.cluster_stats()["barriers"] == barriers + 2)
            self.etcd.signal(signal.SIGCONT)
            self.assertEqual(stays.response().body, b"text")
        self.assertEqual(node.request("GET", "/kv/k?raw").body, b"text")
        node.stop()


@pytest.mark.races_timer
class Trimmed(ClusterCase):
    def test_a_node_that_is_too_far_behind_fetches_again(self):
        # The others keep the log for c until it has been silent for their timeout.
        a, b = (self.node(name, etcd_keep_bytes="64KiB", cluster_timeout="2s") for name in "ab")
        c = self.node("c", etcd_keep_bytes="64KiB")
        self.group.start()
        self.put(c, "k")  # otherwise its record may say that it catches up, and the log is kept
        c.stop()
        stopped_at = self.etcd.read()["header"]["revision"]
        value = random.randbytes(100 << 10)  # keeps the log too large until it is trimmed away
        a.until(lambda: a.request("PUT", "/kv/late", value, RAW).status == 200)
        a.until(lambda: a.cluster_stats()["trims"] + b.cluster_stats()["trims"] > 0)
        a.until(lambda: "compacted" in self.etcd.read(stopped_at).get("message", ""))
        c.start()
        self.assertEqual(c.request("GET", "/kv/late?raw").body, value)
        self.assertIn("discards its store", c.log())
        self.group.stop()


@unittest.skipIf(BUDGET == "small", "it waits for trimming")
class SlowCheckpoint(ClusterCase):
    def test_a_peer_makes_one_checkpoint_at_a_time(self):
        a = self.node("a").start()
        self.put(a, "k")
        self.assertEqual(a.request("POST", "/admin/flush?wait=true").status, 200)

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
    def test_health_names_the_full_disk(self):
        _, b = map(self.node, "ab")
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
        def is_trimmed():
            a.request("PUT", "/kv/late", random.randbytes(50 << 10), RAW)  # etcd may be too full
            return "compacted" in self.etcd.read(asked_at).get("message", "")

        a = self.node("a", etcd_keep_bytes="64KiB").start()
        self.put(a, "k")
        self.assertEqual(a.request("POST", "/admin/flush?wait=true").status, 200)

        # The node b stops in the middle of its download.
        a.switches.set("read_hangs", ALWAYS)
        b = self.node("b", etcd_keep_bytes="64KiB").start(wait=False)
        a.until(a.switches.injected_count)
        b.switches.set("sync_hangs", ALWAYS)
        a.switches.clear()
        b.until(b.switches.injected_count)
        asked_at = self.etcd.read()["header"]["revision"]
        a.until(is_trimmed)
        b.switches.clear()

        b.wait_ready()
        self.assertIn("fetching what has changed", b.log())
        self.group.stop()


@unittest.skipIf(BUDGET == "small", "it waits for timeouts")
class Stray(ClusterCase):
    has_separate_etcd = True  # the test points the node at members of another etcd

    def test_one_stray_member_is_passed_over_and_most_end_the_node(self):
        stray = self.site.new_etcd().start()
        node = self.node("a").start()
        self.put(node, "k")

        def restart(*members):
            node.stop()
            node.settings["etcd_endpoints"] = ",".join(m.url for m in members)
            node.start()

        restart(stray, self.etcd)
        self.etcd.signal(signal.SIGSTOP)
        moves = node.cluster_stats()["member_changes"]
        node.until(lambda: node.cluster_stats()["member_changes"] > moves + 2)
        self.site.group("other", 1, [stray], cluster="test", node_name="a",
                        **LONG_TIMEOUTS).start().stop()
        moves = node.cluster_stats()["member_changes"]
        node.until(lambda: node.cluster_stats()["member_changes"] > moves + 2)
        self.etcd.signal(signal.SIGCONT)
        node.until(lambda: node.request("GET", "/kv/k?raw").body == b"text")

        stray.signal(signal.SIGSTOP)
        restart(self.etcd, stray, stray)
        self.etcd.kill()
        stray.signal(signal.SIGCONT)
        self.assertEqual(node.wait_for_exit(), 4)
        self.assertIn("it holds another cluster", node.log())


class Differs(ClusterCase):
    def test_a_node_ends_if_two_others_have_another_hash(self):
        node = self.node("a").start()
        version = node.cluster_stats()["version"]
        self.etcd.forge_node("b", version)
        node.wait_for_log_lines("the store of b differs")
        self.put(node, "k")
        self.etcd.forge_node("c", version)
        self.assertIn("differs from those of 2 other nodes", self.assert_gives_up_its_store(node))


class DiffersWithSeparateEtcd(Differs):
    has_separate_etcd = True  # only in this mode does the node exit


class Space(ClusterCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.nodes = cls.a, cls.b, cls.c = [cls.node(name) for name in "abc"]
        cls.group.start()

    def test_puts_need_room_on_this_node_and_on_a_majority(self):
        def put_at(node):
            return node.request("PUT", "/kv/k", b"", RAW).status

        self.c.switches.set("free_mib", 1)
        self.c.until(lambda: self.c.cluster_stats()["puts_refused"])
        self.assertIn("this node's disk", self.c.health()[2])
        self.assertEqual((put_at(self.a), put_at(self.c)), (200, 507))

        self.b.switches.set("free_mib", 1)
        self.a.until(lambda: "most nodes" in self.a.health()[2])
        self.assertEqual((put_at(self.a), self.a.health()[:2]), (507, (503, 200)))
        self.assertEqual(self.a.request("DELETE", "/kv/k").status, 204)

        for node in self.nodes:
            node.switches.clear()
        for node in self.nodes:
            node.until(lambda node=node: put_at(node) == 200)

    def test_what_etcd_may_still_grow_is_no_room(self):
        node, = self.site.group("shares", 1, etcd_shares_disk="true", etcd_keep_bytes="512MiB",
                                **LONG_TIMEOUTS).nodes
        node.switches.set("free_mib", 2000)  # more than the margin
        self.assertEqual(node.start().request("PUT", "/kv/k", b"", RAW).status, 507)
        node.stop()

    @unittest.skipIf(BUDGET == "small", "it waits for several syncs")
    def test_one_node_at_a_time_heals_itself(self):
        def is_released():
            member = self.b.machine.member  # that of a restarts with its node
            answer = member.try_request("kv/range", key=b64(b"varve/healing"))
            return "header" in answer and "kvs" not in answer

        self.etcd.forge_node("x", 0)
        self.etcd.request("kv/put", key=b64(b"varve/healing"), value=b64(b"x"))
        self.damage_a_table(self.a)
        self.a.wait_for_log_lines("another node is healing")
        self.assertEqual(self.a.cluster_stats()["needs_healing"], 1)

        self.etcd.request("kv/deleterange", key=b64(b"varve/nodes/x"))
        self.a.wait_for_log_lines("discards its store")
        self.a.until(is_released)
        self.assertEqual(self.a.request("GET", "/kv/k?raw").body, b"text")
        self.assertEqual(self.a.health(), (200, 200, ""))

    @unittest.skipIf(BUDGET == "small", "it waits for a witness in vain")
    def test_a_witness_must_have_what_was_written_after_the_fault(self):
        def count(text):
            return self.b.log().count(text)

        self.etcd.forge_node("y", 0)
        self.etcd.request("kv/put", key=b64(b"varve/healing"), value=b64(b"y"))
        self.damage_a_table(self.b)
        self.b.wait_for_log_lines("another node is healing")

        # The node c has synced the fault's entry, but will not have this write on its disk.
        injected = self.c.switches.injected_count()
        self.c.switches.set("sync_hangs", ALWAYS)
        self.addCleanup(self.c.switches.clear)
        self.c.until(lambda: self.c.switches.injected_count() > injected)
        self.put(self.b, "later")
        refusals = count("fewer than two other nodes")
        self.etcd.request("kv/deleterange", key=b64(b"varve/nodes/y"))
        self.b.until(lambda: count("fewer than two other nodes") > refusals or count("discards"))
        self.assertEqual(count("discards its store"), 0)

        self.c.switches.clear()
        self.b.wait_for_log_lines("discards its store")
        self.b.until(lambda: self.b.state() == "ready" and
                     not self.b.cluster_stats()["needs_healing"])


@unittest.skipIf(BUDGET == "small", "it needs large values")
class SmallDisk(ClusterCase):
    def test_a_node_keeps_its_store_if_a_peers_would_not_fit(self):
        a, b, c = map(self.node, "abc")
        self.group.start()
        own_bytes = sum(os.path.getsize(path) for path in glob.glob(b.data_dir + "/*"))
        b.stop()
        for number in range(own_bytes // (1 << 20) + 4):
            self.put(a, str(number), random.randbytes(1 << 20))
        revision = self.etcd.read()["header"]["revision"]
        for node in (a, c):  # only b may miss a part of the log
            self.put(node, "k")
        self.etcd.request("kv/compaction", revision=revision)

        b.switches.set("free_mib", 1)
        b.start(wait=False).until(lambda: "would not fit" in b.log() or "discards" in b.log())
        self.assertNotIn("discards its store", b.log())
        self.group.stop()


class Damaged(ClusterCase):
    def test_a_node_advises_neither_repair_nor_restore(self):
        node = self.node("a").start()
        self.damage_a_table(node)
        node.wait_for_log_lines("fewer than two other nodes")
        node.until(lambda: "empty directory" in node.request("GET", "/health").json().get(
            "reason", ""))
        node.stop()
        node.start(wait=False).wait_for_log_lines("replace this replica")
        node.stop()
        for manifest in glob.glob(node.data_dir + "/manifest-*"):
            os.remove(manifest)
        node.start(wait=False)
        self.assertIn("empty directory", self.assert_gives_up_its_store(node))
        self.assertNotRegex(node.log(), "repair|restore a|missing-tables")


class DamagedWithSeparateEtcd(Damaged):
    has_separate_etcd = True  # only in this mode does the node exit


@unittest.skipIf(BUDGET == "small", "it needs 270 MiB of values")
class Limits(ClusterCase):
    def test_the_checks_of_a_write_are_limited(self):
        """The values are there before the cluster is, which is much faster. They are small
        enough to lie in the blocks of their keys."""
        node = self.node("a", block_bytes="1MiB")
        plain = Daemon(["--compression=lz4", "--block-bytes=1MiB"])
        self.addCleanup(plain.remove)
        plain.data_dir = node.data_dir
        plain.start()
        checks = [{"op": "check", "key": key, "revision": self.put(plain, key, bytes(3 << 20))
                   .json()["revision"]} for key in map(str, range(90))]
        plain.request("POST", "/admin/flush?wait=true")
        plain.stop()
        answer = node.start().request("POST", "/kv/batch", {"ops": checks + [PUT]})
        self.assertEqual((answer.status, answer.json().get("code")), (413, "reads_too_large"))
        self.assertEqual(node.request("GET", "/kv/other").status, 404)
        for check, status in ((checks[0], 200), (checks[0] | {"revision": 0}, 412)):
            answer = node.request("POST", "/kv/batch", {"ops": [check] * 100 + [PUT]})
            self.assertEqual(answer.status, status, answer)
        node.stop()


class Settings(unittest.TestCase):
    def test_mistakes_are_refused(self):
        good = {"cluster": "c", "node-name": "a", "peer-url": "http://127.0.0.1:1",
                "etcd-endpoints": "http://127.0.0.1:2379"}
        for change in ({}, {"cluster": "none"}, {"node-name": "A"}, {"peer-url": "none"},
                       {"etcd-endpoints": "http://192.0.2.1:2379"},
                       {"peer-url": "http://192.0.2.1:7070"},
                       {"recovery-mode": "missing-tables"},
                       {"etcd-endpoints": "https://192.0.2.1:2379", "etcd-ca-file": "absent"},
                       {"peer-token-file": "absent"}):
            result = run_varved("--check-config", *("--%s=%s" % p for p in (good | change).items()))
            self.assertEqual(result.returncode, 2 if change else 0, (change, result.stderr))

    def test_insecure_allows_plain_http(self):
        result = run_varved("--check-config", "--cluster=c", "--node-name=a", "--insecure",
                            "--peer-url=http://192.0.2.1:7070",
                            "--etcd-endpoints=http://192.0.2.1:2379")
        self.assertEqual(result.returncode, 0, result.stderr)


class PeerToken(ClusterCase):
    def test_it_does_not_follow_the_map_to_plain_http(self):
        node = self.node("a").start()
        slots = {"slots": [[0, 8191, "test"], [8192, 16383, "far"]],
                 "groups": {"test": [{"url": node.url}],
                            "far": [{"url": "http://192.0.2.1:7070"}]}}
        answer = node.request("PUT", "/admin/cluster/slots", slots, [("If-None-Match", "*")])
        self.assertEqual(answer.status, 200, answer)
        self.assertIn("unencrypted", node.wait_for_log_lines("cannot get the map of group far")[0])

        # The same holds for an import, which reads the map once a batch has keys of both groups.
        items = b"".join(b'{"key":"k%d","value":"dg=="}\n' % i for i in range(20))

        def errors_at(url):
            return run_varve(url, "import", given=items,
                             launcher=self.site.client_launcher).stderr.decode()

        self.assertIn("does not continue unencrypted", errors_at(node.url))
        with LossyProxy(node.port, node.tls) as plain:
            self.assertIn("group far: the token would go to another machine unencrypted",
                          errors_at(plain.url))
        node.stop()


class EntrySize(ClusterCase):
    def test_the_machine_with_the_least_memory_decides(self):
        def entries_for_2_mib():
            before = large.cluster_stats()["entries_proposed"]
            self.put(large, "large", random.randbytes(2 << 20))
            return large.cluster_stats()["entries_proposed"] - before

        large, small = (self.node(name, etcd_entry_bytes="auto") for name in ("large", "small"))
        large.switches.set("memory_mib", 16 << 10)
        small.switches.set("memory_mib", 4 << 10)

        large.start().until(lambda: entries_for_2_mib() < 15)
        small.start()
        large.until(lambda: entries_for_2_mib() > 35)
