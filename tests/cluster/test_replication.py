"""varved as a node: the same data everywhere, no read without a barrier, and how a node ends.

All nodes apply one log, which etcd keeps. A barrier is a node's proof that it has applied every
write that was acknowledged before a request arrived. See src/cluster/replication/README.md.
Nodes that have to replace their store are in test_resync.py.
"""

import concurrent.futures
import contextlib
import random
import re
import resource
import signal
import subprocess
import tempfile
import time
import unittest

import pytest

from cluster import LONG_TIMEOUTS, varve
from cluster_case import ClusterCase
from constants import KIB, MIB, VALUE_BYTES_MAX
from contention import assert_concurrent_adds, assert_concurrent_patches, count_under_lock
from exit_status import VarvedExit
from harness import (
    ACCEPT_NDJSON,
    BUDGET,
    RAW,
    Daemon,
    budget_choose,
    percent,
    require,
    require_built,
    run_varved,
)
from http_client import ProtocolError, make_request
from lossy import LossyProxy
from membership import health_reason
from nemesis import ALWAYS
from probes import metrics_text
from programs import run_varve
from resp import ReplyError

pytestmark = pytest.mark.concurrent

# Operations of a batch.
GET_K, PUT_OTHER = {"op": "get", "key": "k"}, {"op": "put", "key": "other", "value": ""}
CHECK_ABSENT = {"op": "check", "key": "absent", "revision": 0}

# Each way to learn something of the keys, as (method, target, body, headers). The key "k" must have
# a text as its value. The first table has those that also take consistency=stale.
READS_THAT_MAY_BE_STALE = {
    "get": ("GET", "/kv/k", None, []),
    "head of an absent key": ("HEAD", "/kv/absent", None, []),
    "conditional get": ("GET", "/kv/k", None, [("If-None-Match", "*")]),
    "page": ("GET", "/kv/range", None, []),
    "stream": ("GET", "/kv/range", None, ACCEPT_NDJSON),
    "batch with a get": ("POST", "/kv/batch", {"ops": [GET_K]}, []),
    "batch with a check": ("POST", "/kv/batch", {"ops": [CHECK_ABSENT]}, []),
    "raw get": ("GET", "/raw/k", None, []),
    "batch that takes several steps": ("POST", "/kv/batch", {"ops": [GET_K] * 9000}, []),
}
READS = READS_THAT_MAY_BE_STALE | {
    "batch that also writes": ("POST", "/kv/batch", {"ops": [PUT_OTHER, GET_K]}, []),
    "poll of the changes": ("GET", "/changes?wait=0", None, []),
    "unlock": ("UNLOCK", "/raw/k", None, []),
    "write under a lock": ("POST", "/raw/k?ID=a", b"", []),
    "two adds to one key": ("POST", "/kv/batch", {"ops": [{"op": "add", "key": "k"}] * 2}, []),
    "checkpoint": ("POST", "/admin/cluster/checkpoint", None, []),
}
READING_COMMANDS = [
    "get k",
    "mget k absent",
    "exists k",
    "ttl k",
    "scan 0",
    "keys *",
    "dbsize",
    "randomkey",
    "watch k",
]
# These write nothing, or fail, because of what they read.
WRITING_COMMANDS = [
    "set k 1 nx",
    "set absent 1 xx",
    "setnx k 1",
    "del absent",
    "getset k text",
    "persist k",
    "expire absent 1",
    "getdel absent",
    "msetnx k 1 other 1",
]

LONG_TTL_S = 9000  # outlasts any test
INT64_MAX = 2**63 - 1


@pytest.mark.gate
class Three(ClusterCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.nodes = cls.a, cls.b, cls.c = [cls.add_node(name) for name in "abc"]
        cls.group.start()

    @classmethod
    def tearDownClass(cls):
        cls.group.stop()

    @contextlib.contextmanager
    def assert_barriers(self, node, count):
        """Asserts that the node passes so many barriers meanwhile."""
        before = node.cluster_stats()["barriers"]
        yield
        self.assertEqual(node.cluster_stats()["barriers"] - before, count, "barriers")

    def add(self, node, key, **members):
        """Sends a batch whose only operation is an add."""
        return node.request("POST", "/kv/batch", {"ops": [{"op": "add", "key": key, **members}]})

    def test_an_acknowledged_put_is_read_at_once_on_the_other_nodes(self):
        redis_at_c = self.resp(self.c)
        small = [b"%d" % i for i in range(20)]
        larger_than_a_log_entry = [random.randbytes(MIB), b"text" * 99999]  # one is compressible

        for value in small + larger_than_a_log_entry:
            etag = self.put(self.a, "seen", value).header("ETag")

            answer = self.b.request("GET", "/kv/seen?raw")
            self.assertEqual((answer.body, answer.header("ETag")), (value, etag))
            self.assertEqual(redis_at_c.call("get", "seen"), value)

    def test_an_acknowledged_range_deletion_is_seen_at_once_on_another_node(self):
        redis_at_c = self.resp(self.c)
        self.put(self.a, "ranged")

        self.assertEqual(self.b.request("DELETE", "/kv?prefix=range").status, 204)

        self.assertIsNone(redis_at_c.call("get", "ranged"))

    def test_a_waiting_read_is_woken_by_a_write_at_another_node(self):
        etag = self.put(self.a, "awaited", b"old").header("ETag")
        with self.b.connect() as waiting:
            waiting.send(
                make_request("GET", "/kv/awaited?raw&wait=50", headers=[("If-None-Match", etag)])
            )
            self.b.until(lambda: self.b.request("GET", "/stats").json()["changes"]["watches"])

            self.put(self.a, "awaited", b"new")

            self.assertEqual(waiting.response().body, b"new")

    def test_a_position_in_the_change_feed_of_one_node_holds_at_another(self):
        history = self.a.request("GET", "/cluster").json()["history"]
        revision = self.put(self.a, "followed", b"old").header("X-Varve-Revision")
        self.put(self.a, "followed", b"new")

        answer = self.c.request(
            "GET", "/changes?key=followed&encoding=utf8&wait=0&since=%s.%s" % (history, revision)
        )

        self.assertEqual([change["value"] for change in answer.json()["changes"]], ["new"])

    def test_times_of_change_and_expiry_are_equal_on_all_nodes(self):
        before_ms = int(time.time() * 1000)
        revision = self.put(self.b, "timed").json()["revision"]
        after_ms = time.time() * 1000
        self.resp(self.c).call("expire", "timed", LONG_TTL_S)

        items = [node.request("GET", "/kv/timed").json() for node in self.nodes]
        feeds = [
            node.request("GET", "/changes?key=timed&wait=0&since=%d" % (revision - 1)).json()[
                "changes"
            ]
            for node in self.nodes
        ]

        self.assertEqual(items, [items[0]] * len(self.nodes))
        self.assertEqual(feeds, [feeds[0]] * len(self.nodes))

        # The time of change is that of the put, and EXPIRE keeps it. The time of a commit may
        # differ from the wall clock by less than a second.
        modified_ms = items[0]["modified_at_ms"]
        self.assertTrue(
            before_ms - 1000 <= modified_ms <= after_ms + 1000, (before_ms, modified_ms, after_ms)
        )
        put, expire = feeds[0]
        self.assertEqual(
            (put["time_ms"], put["modified_at_ms"], expire["modified_at_ms"]),
            (modified_ms, modified_ms, modified_ms),
        )

    def test_a_touch_at_another_node_keeps_the_value_and_needs_the_key_to_exist(self):
        def touch(key):
            ops = [{"op": "touch", "key": key, "ttl": LONG_TTL_S}]
            return self.b.request("POST", "/kv/batch", {"ops": ops})

        self.put(self.a, "touched", b"value")

        touched, refused = touch("touched"), touch("never written")

        self.assertEqual((touched.status, refused.status), (200, 412))
        items = [node.request("GET", "/kv/touched?encoding=utf8").json() for node in self.nodes]
        self.assertEqual(items, [items[0]] * len(self.nodes))
        self.assertEqual(items[0]["value"], "value")
        self.assertEqual(items[0]["revision"], touched.json()["revision"])
        self.assertIn("expires_at", items[0])

    def test_a_write_at_one_node_fails_the_etag_and_the_watch_of_clients_at_the_others(self):
        if_unchanged = [("If-Match", self.put(self.a, "guarded").header("ETag"))]
        redis_at_c = self.resp(self.c)
        redis_at_c.call("watch", "guarded")

        self.assertEqual(self.b.request("PUT", "/kv/guarded", b"", RAW + if_unchanged).status, 200)

        self.assertEqual(self.a.request("PUT", "/kv/guarded", b"", RAW + if_unchanged).status, 412)
        *_, exec_reply = redis_at_c.pipeline([["multi"], ["del", "guarded"], ["exec"]])
        self.assertIsNone(exec_reply)

    def test_a_lock_excludes_the_clients_of_other_nodes(self):
        """A client at each node reads and rewrites a counter, which only the lock protects."""
        rounds = 3

        total = count_under_lock(self.nodes, "/raw/locked", rounds)

        self.assertEqual(total, rounds * len(self.nodes))

    def test_concurrent_http_adds_at_all_nodes_each_get_another_sum(self):
        assert_concurrent_adds(self, self.nodes, "sum", rounds=budget_choose(1, 3, 100))

    def test_concurrent_patches_at_all_nodes_lose_no_update(self):
        rounds = budget_choose(1, 3, 100)
        assert_concurrent_patches(self, self.nodes, "document", rounds, clients=16)

    def test_concurrent_redis_increments_at_all_nodes_each_get_another_sum(self):
        conns = [self.resp(node) for node in 2 * self.nodes]
        count = budget_choose(10, 30, 1000)

        def increment(conn):
            return [conn.call("incr", "counter") for _ in range(count)]

        with concurrent.futures.ThreadPoolExecutor(len(conns)) as pool:
            results = sum(pool.map(increment, conns), [])

        self.assertEqual(sorted(results), list(range(1, len(conns) * count + 1)))

    def test_a_lone_add_needs_no_barrier(self):
        """It travels as "add n to this key", and each node makes the sum as it applies the log."""
        conn = self.resp(self.b)

        with self.assert_barriers(self.b, count=0):
            (first,) = self.add(self.b, "lone", by=5, ttl=LONG_TTL_S).json()["results"]
            self.assertEqual(conn.call("decrby", "lone", 2), 5 - 2)
            self.assertEqual(conn.call("decr", "lone"), 5 - 2 - 1)
            (last,) = self.add(self.b, "lone", ttl=1).json()["results"]

        # Only the value has changed: `ttl` applies only to a counter that the add creates.
        self.assertEqual(last, first | {"value": str(5 - 2 - 1 + 1)})

    def test_a_lone_add_that_fails_says_why_and_needs_no_barrier(self):
        conn = self.resp(self.b)
        self.put(self.a, "number", b"3")
        self.put(self.a, "word", b"text")

        with self.assert_barriers(self.b, count=0):
            self.assertIn("overflow", self.add(self.b, "number", by=INT64_MAX).json()["detail"])
            self.assertIn("overflow", str(conn.pipeline([["incrby", "number", INT64_MAX]])))
            self.assertIn("not an integer", str(conn.pipeline([["incrby", "number", "x"]])))
            self.assertEqual(self.add(self.b, "word").json()["code"], "not_a_number")
            self.assertIn("not an integer", str(conn.pipeline([["incr", "word"]])))

    def test_transactions_do_not_starve_beside_lone_increments_of_the_same_key(self):
        """A lone INCR cannot conflict. A transaction reads the key first, and begins again if that
        has changed. So it would lose every time, unless the nodes held their increments back."""

        def increment_alone(conn):
            results = []
            while not is_over:
                results.append(conn.call("incr", "mixed"))
            return results

        conn, results, is_over = self.resp(self.a), [], False
        with concurrent.futures.ThreadPoolExecutor(2 * len(self.nodes)) as pool:
            jobs = [pool.submit(increment_alone, self.resp(node)) for node in 2 * self.nodes]

            # Three kinds of transaction: a pipeline, MULTI, and a batch that gets its counter.
            try:
                for _ in range(budget_choose(3, 10, 300)):
                    results += conn.pipeline([["incr", "mixed"]] * 2)
                    results += conn.pipeline([["multi"], ["incr", "mixed"], ["exec"]])[-1]
                    ops = [{"op": "add", "key": "mixed"}, {"op": "get", "key": "mixed"}]
                    answer = self.c.request("POST", "/kv/batch", {"ops": ops})
                    results.append(int(answer.json()["results"][0]["value"]))
            finally:
                is_over = True

        results += sum((job.result() for job in jobs), [])
        self.assertEqual(sorted(results), list(range(1, len(results) + 1)))

    def test_first_attempts_of_redis_clients_do_not_share_a_batch(self):
        """A batch that loses, or waits for a reserved key, would delay all of its clients."""
        keys = ["own-%d" % number for number in range(20)]
        conns = [self.resp(self.a) for _ in keys]

        with concurrent.futures.ThreadPoolExecutor(len(keys)) as pool:
            list(pool.map(lambda conn, key: conn.call("set", key, 1), conns, keys))

        revisions = {self.a.request("GET", "/kv/" + key).json()["revision"] for key in keys}
        self.assertEqual(len(revisions), len(keys))  # each batch has one revision

    def test_redis_clients_that_lose_on_different_keys_do_not_share_a_batch(self):
        """Else a reservation of one of the keys would delay the clients of the other too."""
        keys = ["left", "right"]
        first_revision = self.put(self.a, "begin").json()["revision"]

        def append(conn, key):
            for _ in range(10):
                conn.call("append", key, "x")

        with concurrent.futures.ThreadPoolExecutor(8 * len(keys)) as pool:
            list(pool.map(append, [self.resp(self.a) for _ in 8 * keys], 8 * keys))

        changes = self.a.request("GET", "/changes?wait=0&since=%d" % first_revision).json()
        left, right = (
            {change["revision"] for change in changes["changes"] if change["key"] == key}
            for key in keys
        )
        self.assertTrue(left and right)
        self.assertEqual(left & right, set())

    def test_batches_that_get_and_put_one_key_at_all_nodes_are_never_refused(self):
        """With so many clients, most lose dozens of conflicts before it is their turn. None may
        pause meanwhile, or it would lose its place."""
        swap = {"ops": [{"op": "get", "key": "swap"}, {"op": "put", "key": "swap", "value": ""}]}

        with concurrent.futures.ThreadPoolExecutor(48) as pool:
            answers = pool.map(
                lambda node: node.request("POST", "/kv/batch", swap), 32 * self.nodes
            )

        self.assertEqual([answer for answer in answers if answer.status != 200], [])

    @pytest.mark.unforced
    def test_each_read_passes_exactly_one_barrier(self):
        """Without a barrier, a node that is behind would return an outdated value. A second one
        would only cost time, so the commands of a pipeline or a transaction share theirs."""
        self.put(self.a, "k")
        conn = self.resp(self.b)
        pipelines = {command: [command.split()] for command in READING_COMMANDS + WRITING_COMMANDS}
        pipelines |= {
            "transaction": [["multi"], ["get", "k"], ["exec"]],
            "pipeline": [["get", "k"]] * 50,
            "read after a write that fails": [["set", "k", 1, "ex", 0], ["get", "k"]],
        }

        for name, request in READS.items():
            with self.subTest(name), self.assert_barriers(self.b, count=1):
                self.b.request(*request)
        for name, commands in pipelines.items():
            with self.subTest(name), self.assert_barriers(self.b, count=1):
                conn.pipeline(commands)

    def test_writes_that_read_nothing_pass_no_barrier(self):
        conn = self.resp(self.b)

        with self.assert_barriers(self.b, count=0):
            conn.pipeline([["set", "x", 1], ["mset", "x", 1]])
            self.put(self.b, "k")

    def test_parts_of_a_large_value_are_read_as_they_arrive(self):
        """A large value travels through the log in parts. If the nodes read them all at the end,
        its last entry would hold up all other writes. Here the last entry never comes."""
        sender, receiver = self.c, self.b
        read_before = receiver.cluster_stats()["bytes_applied"]
        sent_before = sender.cluster_stats()["entries_proposed"]

        # The value has about 300 parts of 56 KiB. The sender dies after 80, which are over 4 MiB.
        with sender.connect() as conn:
            conn.send(make_request("PUT", "/kv/large", random.randbytes(VALUE_BYTES_MAX), RAW))
            sender.until(lambda: sender.cluster_stats()["entries_proposed"] > sent_before + 80)
            sender.kill()

        receiver.until(lambda: receiver.cluster_stats()["bytes_applied"] > read_before + MIB)

        # The abandoned parts do not get into the sender's next large value.
        value = random.randbytes(300 * KIB)
        self.put(sender.start(), "large", value)
        self.assertEqual(receiver.request("GET", "/kv/large?raw").body, value)
        self.assertEqual(receiver.request("DELETE", "/kv/large").status, 204)

    def test_concurrent_large_values_arrive_intact_and_leave_no_parts_in_etcd(self):
        """A value that exceeds a log entry travels in parts of 7/8 of an entry. The entries of a
        have 64 KiB, and those of b 256 KiB. Most sizes lie at these limits."""
        self.restart(self.b, etcd_entry_bytes="256KiB")
        sizes = (56 * KIB - 1, 64 * KIB, 2 * 56 * KIB, 224 * KIB, 256 * KIB, 700000)
        puts = [
            (node, "parted/%s/%d" % (name, size), random.randbytes(size))
            for name, node in (("a", self.a), ("b", self.b))
            for size in sizes
        ]

        with concurrent.futures.ThreadPoolExecutor(len(puts)) as pool:
            list(pool.map(lambda put: self.put(*put), puts))

        for _, key, value in puts:
            self.assertEqual(self.c.request("GET", "/kv/%s?raw" % key).body, value, key)
        self.assertEqual(self.etcd.revisions("parts/a/"), [])
        self.assertEqual(self.etcd.revisions("parts/b/"), [])

    def test_the_name_of_a_node_in_a_path_is_percent_decoded(self):
        self.a.until(lambda: self.a.request("GET", "/cluster").json()["nodes"])

        for case, name, status in (
            ("its own name a, which it does not remove", "%61", 409),
            ("a NUL does not end the name", "%61%00", 404),
            ("an incomplete escape", "%6", 404),
        ):
            with self.subTest(case):
                answer = self.a.request("DELETE", "/admin/cluster/nodes/" + name)

                self.assertEqual(answer.status, status, answer)

    def test_the_path_of_a_checkpoints_file_is_percent_decoded_and_stays_in_its_folder(self):
        checkpoint = self.a.until(
            lambda: self.a.request("POST", "/admin/cluster/checkpoint").json().get("id")
        )
        folder = "/admin/cluster/checkpoint/%s/" % percent(checkpoint.encode())

        for name, status in ((b"CURRENT", 200), (b"../../CURRENT", 404), (b"CURRENT\0", 404)):
            with self.subTest(name):
                self.assertEqual(self.a.request("GET", folder + percent(name)).status, status)

    def test_the_backup_of_a_node_restores_to_a_store_for_a_single_server(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.put(self.a, "saved", b"value")
        node = self.restart(self.c, backup_dir=folder)
        node.until(lambda: node.request("POST", "/admin/backup", {"name": "made"}).status == 200)
        node.stop()
        single = Daemon()
        self.addCleanup(single.remove)

        subprocess.run(
            [require_built("VARVE_TOOL"), "restore", folder + "/made", single.data_dir],
            check=True,
            capture_output=True,
        )

        self.assertEqual(single.start().request("GET", "/kv/saved?raw").body, b"value")
        self.put(single, "saved")  # it is no replica, so it takes writes


class SeparateEtcd(ClusterCase):
    """What exists only with etcd_endpoints: certificates that expire, and a node that reaches etcd
    without being a member of it. test_members.py has the namesake of a node with a child."""

    has_separate_etcd = True

    @classmethod
    def setUpClass(cls):
        super().setUpClass()

        # This mode also works without a secret.
        cls.group.settings["secret_file"] = "none"
        cls.a = cls.add_node("a").start()

    @classmethod
    def add_node(cls, name):
        node = super().add_node(name)
        node.settings["peer_url"] = "http://127.0.0.1:%d" % node.port
        return node

    def test_metrics_show_the_expiry_of_each_certificate_of_etcd(self):
        valid_days = 30  # see harness.make_certificate

        def days_left():
            expiries = re.findall(r'{certificate="(\w+)"} (\d+)', metrics_text(self.a))
            return {kind: round((int(at_s) - time.time()) / 86400) for kind, at_s in expiries}

        self.a.until(
            lambda: (
                days_left() == dict.fromkeys(("etcd_ca", "etcd_client", "etcd_server"), valid_days)
            )
        )

    def test_a_name_that_is_used_twice_ends_the_older_process(self):
        older = self.add_node("d").start()

        newer = self.add_node("d").start()

        with contextlib.suppress(OSError, ProtocolError):  # it may have exited already
            self.assertNotEqual(older.request("PUT", "/kv/fenced", b"", RAW).status, 200)
        self.assertEqual(older.wait_for_exit(), VarvedExit.BAD_SETTINGS)
        self.assertIn("another process has claimed", older.log())
        newer.stop()


def has_refusal(conn):
    return b"no_quorum" in conn.peek()


@pytest.mark.races_timer
class CutOff(ClusterCase):
    has_separate_etcd = True  # etcd stays paused while the node restarts

    def assert_serves_only_stale_reads(self, node, http_code, redis_error):
        for name, request in (READS | {"put": ("PUT", "/kv/k", b"", RAW)}).items():
            with self.subTest(name):
                self.assert_unavailable(node.request(*request), http_code)
        for name, (method, target, body, headers) in READS_THAT_MAY_BE_STALE.items():
            with self.subTest("stale " + name):
                answer = node.request(method, target + "?consistency=stale", body, headers)
                self.assertIn(answer.status, (200, 304, 404), answer)

        # On the Redis port, READONLY asks for stale reads.
        for mode in ("readonly", "readwrite"):
            for command in READING_COMMANDS + WRITING_COMMANDS + ["set k 1"]:
                with node.resp() as conn:  # a refusal closes it
                    _, reply = conn.pipeline([[mode], command.split()])
                if mode == "readonly" and command in READING_COMMANDS:
                    self.assertNotIsInstance(reply, ReplyError, command)
                else:
                    self.assertRegex(str(reply), "^" + redis_error, command)

    def assert_exports_and_backs_up_only_with_stale(self, node, http_code):
        self.assert_unavailable(node.request("POST", "/admin/backup", {"name": "plain"}), http_code)
        self.assertIn('"key":"k"', varve(node, "export", "--stale"))
        varve(node, "backup", "create", "saved", "--stale")
        self.assertEqual(node.request("DELETE", "/admin/backups/saved").status, 204)

        # Behind a load balancer, the client cannot tell whose folder it has asked for.
        detail = node.request("GET", "/admin/backups/saved").json()["detail"]
        name = node.settings["node_name"]
        self.assertEqual(detail, "there is no such backup on node " + name)

    def follow(self, node, *targets):
        """Returns a connection for each target, or None if the node's short timeout strikes."""

        def subscribers():
            return node.request("GET", "/stats").json()["changes"]["followers"]

        node.until(lambda: subscribers() == 0)
        conns = [self.enterContext(node.connect()) for _ in targets]
        for conn, target in zip(conns, targets):
            conn.send(make_request("GET", target))
        node.until(lambda: subscribers() == len(conns) or any(map(has_refusal, conns)))
        if not any(map(has_refusal, conns)):
            return conns
        for conn in conns:
            conn.close()
        return None

    def test_without_etcd_a_node_serves_only_stale_reads_even_after_a_restart(self):
        """It cannot know of newer writes. An operator must still be able to save its data."""
        folder = self.enterContext(tempfile.TemporaryDirectory())
        node = self.add_node("a", cluster_timeout="3s", backup_dir=folder).start()
        node.until(lambda: node.request("PUT", "/kv/k", b"text", RAW).status == 200)
        stream, poll = node.until(lambda: self.follow(node, "/changes", "/changes?wait=50"))

        # When etcd hangs, the node ends its subscribers, and fails its health checks.
        self.etcd.signal(signal.SIGSTOP)
        self.assertIn(b'"no_quorum"', stream.response().body.splitlines()[-1])
        self.assert_unavailable(poll.response(), "no_quorum")
        node.until(lambda: node.request("GET", "/health").json()["status"] == "cut_off")
        node.until(lambda: "check its network" in health_reason(node))
        health_status, ready_status, _ = node.health()
        self.assertEqual((health_status, ready_status), (503, 503))
        self.assert_serves_only_stale_reads(node, http_code="no_quorum", redis_error="TRYAGAIN")
        self.assert_exports_and_backs_up_only_with_stale(node, http_code="no_quorum")
        node.stop()

        # After a restart it opens its store, and does the same with other errors.
        node.start(wait=False)
        node.until(lambda: node.state() and "revision" in node.request("GET", "/cluster").json())
        self.assert_serves_only_stale_reads(node, http_code="recovering", redis_error="LOADING")
        self.assert_exports_and_backs_up_only_with_stale(node, http_code="recovering")

        # A node without a store waits, and can be stopped cleanly.
        empty = self.add_node("b").start(wait=False)
        empty.until(lambda: empty.state() == "joining")
        empty.stop()

        # With etcd, it serves again.
        self.etcd.signal(signal.SIGCONT)
        node.until(lambda: node.request("GET", "/kv/k?raw").body == b"text")
        node.stop()


class Health(ClusterCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.a = cls.add_node("a").start()

    def tearDown(self):
        self.a.switches.clear()

    def test_a_sync_that_hangs_delays_no_request(self):
        """etcd has made a write durable already. The store's sync only allows trimming the log."""
        node = self.a
        self.put(node, "k")
        injected = node.switches.injected_count()
        node.switches.set("sync_hangs", ALWAYS)
        node.until(lambda: node.switches.injected_count() > injected, "a sync hangs")
        synced = node.cluster_stats()["synced_version"]

        self.put(node, "k", b"new")

        self.assertEqual(node.request("GET", "/kv/k?raw").body, b"new")
        self.assertEqual(node.cluster_stats()["synced_version"], synced)
        node.switches.clear()
        node.until(lambda: node.cluster_stats()["synced_version"] > synced)

    def test_a_node_reconnects_without_the_name_server(self):
        """It remembers the addresses of etcd, so an outage of DNS does not become its own."""
        reconnects = self.a.cluster_stats()["member_changes"]
        self.a.switches.set("name_fails", ALWAYS)

        self.etcd.signal(signal.SIGSTOP)
        self.a.until(
            lambda: self.a.cluster_stats()["member_changes"] > reconnects,
            "it has given up its connection",
        )
        self.etcd.signal(signal.SIGCONT)

        self.put(self.a, "k")  # asserts its success

    @unittest.skipIf(BUDGET == "small", "it waits for timeouts")
    @pytest.mark.races_timer
    def test_a_node_that_falls_behind_is_not_healthy(self):
        """A node with a slow disk still applies one of its own old entries every few seconds. That
        must not count as health, because its requests would time out."""
        memtable_entries, batches_per_s = 1000, 6  # each batch needs a flush, which outruns it
        slow = self.add_node("slow", cluster_timeout="5s", memtable_entries=memtable_entries)
        slow.start().switches.set("sync_slow", ALWAYS)
        ops = [{"op": "put", "key": "k%d" % i, "value": ""} for i in range(memtable_entries)]
        conn = self.enterContext(self.a.connect())
        began, sent = time.monotonic(), 0

        def write_and_see_it_unhealthy():
            nonlocal sent
            # The time that a check takes must not lower the rate.
            for _ in range(int(batches_per_s * (time.monotonic() - began)) - sent):
                self.assertEqual(conn.request("POST", "/kv/batch", {"ops": ops}).status, 200)
                sent += 1
            health_status, ready_status, reason = slow.health()
            return "behind the log" in reason and health_status == ready_status == 503

        slow.until(write_and_see_it_unhealthy)

        slow.switches.clear()
        slow.until(lambda: slow.health() == (200, 200, ""))

        # Remove it. If it only stopped, the other tests would have no quorum.
        self.a.until(
            lambda: self.a.request("DELETE", "/admin/cluster/nodes/slow").status in (204, 404)
        )
        self.assertEqual(slow.wait_for_exit(), VarvedExit.BAD_SETTINGS)  # as any removed node


@unittest.skipIf(BUDGET == "small", "it waits for an outage")
@pytest.mark.races_timer
class Clocks(ClusterCase):
    # etcd has to outlast the nodes: an election would take longer than the jump, and so hide it.
    has_separate_etcd = True

    def test_a_node_that_ran_through_an_outage_does_not_make_the_time_jump(self):
        """After an outage, a and b resume the cluster's time as if none had passed, because the
        wall clock of a is behind. The clock of the paused node has run on. If that made the
        cluster's time jump, a key that was written meanwhile would expire early."""
        a, b = self.add_node("a"), self.add_node("b")
        paused = self.add_node("away", cluster_timeout="2s")
        self.group.start()
        paused.signal(signal.SIGSTOP)
        self.put(a, "backlog", random.randbytes(2 * MIB))  # it sends again before it has caught up
        for node in (a, b):
            node.stop()
        time.sleep(5)  # the outage; over twice the paused node's timeout, so it notices its absence

        began = time.monotonic()
        a.switches.set("clock_set", -3600)  # seconds
        b.start(wait=False)
        conn = self.resp(a.start())
        conn.call("set", "lock", "", "ex", LONG_TTL_S)
        paused.signal(signal.SIGCONT)
        paused.until(lambda: paused.request("GET", "/kv/lock").status == 200)

        key_has_aged_s = LONG_TTL_S - conn.call("pttl", "lock") / 1000
        self.assertLess(key_has_aged_s, time.monotonic() - began)
        self.group.stop()


class Crowded(ClusterCase):
    def test_a_waiting_read_beside_many_connections_completes_while_other_clients_leave(self):
        """On an event loop with many connections, a waiting request is polled for longer before it
        is suspended ("linger" in src/service/http/README.md). Its client may leave meanwhile."""
        require(
            resource.getrlimit(resource.RLIMIT_NOFILE)[1] >= 2048,
            "the hard limit of open files is below 2048",
        )
        node = self.add_node("a", http_threads="1").start()
        for _ in range(600):
            self.enterContext(node.connect())
        self.put(node, "k", b"text")
        barriers = node.cluster_stats()["barriers"]

        # Three requests wait for etcd, and two of their clients leave.
        self.etcd.signal(signal.SIGSTOP)
        with node.connect() as stays:
            with node.connect() as reader, node.connect() as writer:
                writer.send(make_request("PUT", "/kv/other", b"", RAW))
                for conn in (reader, stays):
                    conn.send(make_request("GET", "/kv/k?raw"))
                node.until(
                    lambda: node.cluster_stats()["barriers"] == barriers + 2, "both reads wait"
                )
            self.etcd.signal(signal.SIGCONT)

            self.assertEqual(stays.response().body, b"text")
        self.assertEqual(node.request("GET", "/kv/k?raw").body, b"text")
        node.stop()


@unittest.skipIf(BUDGET == "small", "it waits for timeouts")
class Stray(ClusterCase):
    has_separate_etcd = True  # the test points the node at members of another etcd

    def restart_with_endpoints(self, node, *members):
        node.stop()
        node.settings["etcd_endpoints"] = ",".join(member.url for member in members)
        node.start()

    def wait_until_it_has_tried_both_members(self, node):
        changes = node.cluster_stats()["member_changes"]
        node.until(lambda: node.cluster_stats()["member_changes"] > changes + 2)

    def test_a_node_ignores_one_member_of_another_etcd_but_exits_if_most_are_such(self):
        """One member may have been set up again by mistake, so its word alone proves nothing."""
        stray = self.site.new_etcd().start()
        node = self.add_node("a").start()
        self.put(node, "k", b"text")

        # While its own etcd hangs, the node asks the stray one: first that is empty, and then it
        # has another cluster with the same names. The node survives both.
        self.restart_with_endpoints(node, stray, self.etcd)
        self.etcd.signal(signal.SIGSTOP)
        self.wait_until_it_has_tried_both_members(node)
        self.site.group(
            "other", nodes=1, separate_etcd=[stray], cluster="test", node_name="a", **LONG_TIMEOUTS
        ).start().stop()
        self.wait_until_it_has_tried_both_members(node)
        self.etcd.signal(signal.SIGCONT)
        node.until(lambda: node.request("GET", "/kv/k?raw").body == b"text")

        # Now two of its three endpoints are stray, and the right one dies.
        stray.signal(signal.SIGSTOP)
        self.restart_with_endpoints(node, self.etcd, stray, stray)
        self.etcd.kill()
        stray.signal(signal.SIGCONT)
        self.assertEqual(node.wait_for_exit(), VarvedExit.DAMAGED)
        self.assertIn("etcd holds a different cluster", node.log())


@unittest.skipIf(BUDGET == "small", "it needs 270 MiB of values")
class Limits(ClusterCase):
    def fill_as_single_server(self, node, count, value):
        """Puts keys before the cluster exists, which is much faster. Returns a check for each, with
        its revision. The values are small enough to lie in the blocks of their keys."""
        single = Daemon(["--compression=lz4", "--block-bytes=1MiB"])
        self.addCleanup(single.remove)
        single.data_dir = node.data_dir
        single.start()
        checks = [
            {"op": "check", "key": key, "revision": self.put(single, key, value).json()["revision"]}
            for key in map(str, range(count))
        ]
        single.request("POST", "/admin/flush?wait=true")
        single.stop()
        return checks

    def test_a_write_whose_checks_would_read_over_256_mib_is_refused(self):
        """Once a batch is in the log, every node has to read the keys of its checks, and none can
        refuse. So the limit (WORK_READ_BYTES) must hold before."""

        def put_other_if(checks):
            return node.request("POST", "/kv/batch", {"ops": checks + [PUT_OTHER]})

        node = self.add_node("a", block_bytes="1MiB")
        checks = self.fill_as_single_server(node, count=90, value=bytes(3 * MIB))  # 270 MiB
        node.start()

        answer = put_other_if(checks)

        self.assertEqual((answer.status, answer.json().get("code")), (413, "reads_too_large"))
        self.assertEqual(node.request("GET", "/kv/other").status, 404)

        # Even more checks of one key are within the limit, whether they hold or fail.
        holds, fails = checks[0], checks[0] | {"revision": 0}
        self.assertEqual(put_other_if([holds] * 100).status, 200)
        self.assertEqual(put_other_if([fails] * 100).status, 412)
        node.stop()


@pytest.mark.gate
@pytest.mark.races_timer
class Starving(ClusterCase):
    """No reservation holds expiries back. One of the keys expires every 2 ms, for 20 s. An attempt
    to add to all of them takes longer than 2 ms, so each one loses."""

    TIMEOUT_S = 3
    KEYS = ["n%d" % i for i in range(10000)]
    REASON = "could not commit within request_timeout"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.node = cls.add_node("a", request_timeout="%ds" % cls.TIMEOUT_S).start()

    def starve(self, send):
        """Returns the result of `send`, which must have kept trying while the keys expired."""
        puts = [
            {"op": "put", "key": key, "value": "1", "encoding": "utf8", "ttl_ms": 2 * (i + 1)}
            for i, key in enumerate(self.KEYS)
        ]
        self.assertEqual(self.node.request("POST", "/kv/batch", {"ops": puts}).status, 200)
        began = time.monotonic()

        result = send()

        self.assertGreaterEqual(time.monotonic() - began, self.TIMEOUT_S)
        return result

    def test_a_starved_batch_is_refused_after_request_timeout_with_the_reason(self):
        adds = {"ops": [{"op": "add", "key": key} for key in self.KEYS]}

        answer = self.starve(lambda: self.node.request("POST", "/kv/batch", adds))

        self.assert_unavailable(answer, "busy")
        self.assertIn(self.REASON, answer.json()["detail"])

    def test_a_starved_exec_gets_the_reason_and_keeps_its_connection(self):
        conn = self.resp(self.node)
        commands = [["multi"], *(["incr", key] for key in self.KEYS), ["exec"]]

        reply = self.starve(lambda: conn.pipeline(commands)[-1])

        self.assertRegex(str(reply), "^BUSY .*" + self.REASON)
        self.assertEqual(conn.call("get", self.KEYS[-1]), b"1")


class Settings(unittest.TestCase):
    """For a node with a separate etcd. 192.0.2.1 stands for another machine."""

    VALID = {
        "cluster": "c",
        "node-name": "a",
        "peer-url": "http://127.0.0.1:1",
        "etcd-endpoints": "http://127.0.0.1:2379",
    }

    def check_config(self, settings):
        return run_varved("--check-config", *("--%s=%s" % pair for pair in settings.items()))

    def test_check_config_refuses_each_wrong_setting_of_a_node(self):
        self.assertEqual(self.check_config(self.VALID).returncode, VarvedExit.OK)

        for mistake, change in {
            "a node's settings without a cluster": {"cluster": "none"},
            "a capital letter in the name": {"node-name": "A"},
            "no URL for its peers": {"peer-url": "none"},
            "plain HTTP to another machine's etcd": {"etcd-endpoints": "http://192.0.2.1:2379"},
            "plain HTTP between machines": {"peer-url": "http://192.0.2.1:7070"},
            "a recovery that drops data": {"recovery-mode": "missing-tables"},
            "an absent CA file": {
                "etcd-endpoints": "https://192.0.2.1:2379",
                "etcd-ca-file": "absent",
            },
            "an absent token file": {"peer-token-file": "absent"},
        }.items():
            with self.subTest(mistake):
                result = self.check_config(self.VALID | change)

                self.assertEqual(result.returncode, VarvedExit.BAD_SETTINGS, result.stderr)

    def test_insecure_allows_plain_http_to_other_machines(self):
        result = run_varved(
            "--check-config",
            "--cluster=c",
            "--node-name=a",
            "--insecure",
            "--peer-url=http://192.0.2.1:7070",
            "--etcd-endpoints=http://192.0.2.1:2379",
        )

        self.assertEqual(result.returncode, VarvedExit.OK, result.stderr)


class PeerToken(ClusterCase):
    def test_no_token_is_sent_to_a_group_that_the_map_lists_with_plain_http(self):
        node = self.add_node("a").start()
        slot_map = {
            "slots": [[0, 8191, "test"], [8192, 16383, "far"]],
            "groups": {"test": [{"url": node.url}], "far": [{"url": "http://192.0.2.1:7070"}]},
        }

        answer = node.request("PUT", "/admin/cluster/slots", slot_map, [("If-None-Match", "*")])

        self.assertEqual(answer.status, 200, answer)
        self.assertIn("unencrypted", node.wait_for_log_lines("cannot get the map of group far")[0])

        # The same holds for `varve import`, which follows the map once a batch has keys of both
        # groups. It refuses whether it has begun with TLS, or with plain HTTP on this machine.
        def errors_of_import(url):
            items = b"".join(b'{"key":"k%d","value":"dg=="}\n' % i for i in range(20))
            return run_varve(
                url, "import", given=items + b'{"count":20}\n', launcher=self.site.client_launcher
            ).stderr.decode()

        self.assertIn("does not switch to an unencrypted connection", errors_of_import(node.url))
        with LossyProxy(node.port, node.tls) as plain_http:
            self.assertIn(
                "group far: the token would be sent to another machine unencrypted",
                errors_of_import(plain_http.url),
            )
        node.stop()


class EntrySize(ClusterCase):
    def test_the_machine_with_the_least_memory_decides_the_size_of_log_entries(self):
        """Every member of etcd keeps the entries in memory. They have 256 KiB if all machines have
        the memory for that, and otherwise 64 KiB. A large value takes 7/8 of each."""

        def entries_for_2_mib():
            before = large.cluster_stats()["entries_proposed"]
            self.put(large, "large", random.randbytes(2 * MIB))
            return large.cluster_stats()["entries_proposed"] - before

        large, small = (self.add_node(name, etcd_entry_bytes="auto") for name in ("large", "small"))
        large.switches.set("memory_mib", 16 * 1024)
        small.switches.set("memory_mib", 1536)

        large.start()
        large.until(lambda: entries_for_2_mib() < 15)  # 10 of 224 KiB, and perhaps some heartbeats

        small.start()
        large.until(lambda: entries_for_2_mib() > 35)  # 37 of 56 KiB
