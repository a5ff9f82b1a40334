"""Requests that share a key lose at most one conflict, and share syncs, on both ports. "Conflicts"
in src/service/scheduler/README.md has the rules. history/test_serializable.py checks results."""

import contextlib
import time
import unittest

import pytest

from constants import KIB, MIB, VALUE_BYTES_MAX
from contention import lock_info
from harness import Daemon, free_port
from http_client import make_request
from nemesis import ALWAYS, Switches
from probes import metric, reset_on_close
from resp import ReplyError, Resp, pack
from tokens import bearer_token, digest, use_token_file

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

CLIENTS, EVENT_LOOPS = 64, 8
BATCH_OPS_MAX = 10000
HOUR_S = 3600  # a time to live that outlasts any test
COUNTERS = {
    "conflicts": ("varve_http_conflicts_total", "varve_command_conflicts_total"),
    "reruns": ("varve_reruns_total",),
    "syncs": ("varve_wal_syncs_total",),
}


def op(kind, key="k", **members):
    return {"op": kind, "key": key, **members}


def put(key="k", value="1", **members):
    return op("put", key, value=value, encoding="utf8", **members)


def batch(*ops):
    return make_request("POST", "/kv/batch", {"ops": list(ops)})


def transaction(*commands):
    return [("multi",), *commands, ("exec",)]


class ContentionCase(unittest.TestCase):
    headers = ()  # of the test's own requests

    def start(self, *args, prepare=lambda: None):
        self.resp_port = free_port()
        self.daemon = Daemon(
            ["--resp-listen=127.0.0.1:%d" % self.resp_port, "--sync=true", *args],
        )
        self.addCleanup(self.daemon.remove)
        self.switches = Switches(self.daemon.dir)
        self.addCleanup(self.switches.clear)
        self.daemon.env = self.switches.env() | {"VARVE_HTTP_THREADS": str(EVENT_LOOPS)}
        prepare()
        self.daemon.start()

    def request(self, method, target, body=None):
        return self.daemon.request(method, target, body, self.headers)

    def resp(self):
        return self.enterContext(Resp(self.resp_port, self.daemon.tls))

    def send(self, request):
        """Returns the connection, from which the response has not been read."""
        conn = self.enterContext(self.daemon.connect())
        conn.send(request)
        return conn

    def send_commands(self, commands, conn=None):
        conn = conn or self.resp()
        conn.send(b"".join(pack(*command) for command in commands))
        return conn

    def read_replies(self, conn, commands):
        return [conn.reply(raises=False) for _ in commands]

    def metric(self, *names):
        return sum(metric(self.daemon, name, self.headers) for name in names)

    @contextlib.contextmanager
    def counting(self):
        """Yields a dict, which afterwards says by how much each of COUNTERS has grown."""
        before = {name: self.metric(*series) for name, series in COUNTERS.items()}
        counts = {}
        yield counts
        counts.update({name: self.metric(*COUNTERS[name]) - before[name] for name in COUNTERS})

    @contextlib.contextmanager
    def losing_to_put(self, key, value, reads=1):
        """The requests that are sent meanwhile lose a conflict: they read `key` before a put of it
        becomes visible. `reads` is the number of lookups in the store until all have read it.
        Wait for no more than those, because after a stall of 5 s the server refuses writes."""
        hung_syncs = self.switches.injected_count()
        self.switches.set("sync_hangs", ALWAYS)
        winner = self.send(make_request("PUT", "/raw/" + key, value, self.headers))
        self.daemon.until(lambda: self.switches.injected_count() > hung_syncs, "the sync hangs")
        gets = self.metric("varve_gets_total")

        yield

        self.daemon.until(lambda: self.metric("varve_gets_total") >= gets + reads, "they have read")
        self.switches.set("sync_hangs", 0)
        self.assertEqual(winner.response().status, 200)


# Each way to write the key "k", which has the value 1 and an expiry. The key "free" is absent.
HTTP_WRITES = {
    "PUT": make_request("PUT", "/raw/k", b"1"),
    "PUT if it exists": make_request("PUT", "/raw/k", b"1", [("If-Match", "*")]),
    "DELETE": make_request("DELETE", "/raw/k"),
    "DELETE of a prefix": make_request("DELETE", "/kv?prefix=k"),
    "LOCK": make_request("LOCK", "/raw/free", lock_info("a")),
    "UNLOCK": make_request("UNLOCK", "/raw/k", lock_info("a")),
    "PUT under a lock": make_request("PUT", "/raw/k?ID=a", b"1"),
    "add": batch(op("add")),
    "touch": batch(op("touch", ttl=HOUR_S)),
    "get and put": batch(op("get"), put()),
    "get and delete": batch(op("get"), op("delete")),
    "get and delete_range": batch(op("get"), {"op": "delete_range", "prefix": "k"}),
    "check of the value, and put": batch(op("check", value="1", encoding="utf8"), put()),
}
IN_AN_HOUR_S = int(time.time()) + HOUR_S
REDIS_WRITES = {
    **{command: [(command, "k")] for command in ("incr", "decr", "del", "unlink", "getdel")},
    **{command: [(command, "k", 1)] for command in ("incrby", "decrby", "append", "getset")},
    **{command: [(command, "k", 1)] for command in ("set", "mset")},
    **{command: [(command, "free", 1)] for command in ("setnx", "msetnx")},
    "set with GET": [("set", "k", 1, "get")],
    "setex": [("setex", "k", HOUR_S, 1)],
    "psetex": [("psetex", "k", 1000 * HOUR_S, 1)],
    "setrange": [("setrange", "k", 0, 1)],
    "getex": [("getex", "k", "ex", HOUR_S)],
    "persist": [("persist", "k")],
    "expire": [("expire", "k", HOUR_S)],
    "pexpire": [("pexpire", "k", 1000 * HOUR_S)],
    "expireat": [("expireat", "k", IN_AN_HOUR_S)],
    "pexpireat": [("pexpireat", "k", 1000 * IN_AN_HOUR_S)],
    "exec": transaction(("get", "k"), ("incr", "k")),
    "a pipeline": [("incr", "k"), ("get", "k"), ("incr", "k")],
}
# These read nothing, so they never conflict. Each takes a commit of its own.
REDIS_WRITES_OF_ALL_KEYS = {"flushdb", "flushall"}


class OneKey(ContentionCase):
    """All clients send their request while a sync takes 100 ms, so all read the same state."""

    def setUp(self):
        self.start()

    @contextlib.contextmanager
    def assert_cheap(self, name):
        """About four syncs are needed: two rounds of first attempts, and their reruns. The bound
        leaves a slow machine time for more, but not for one sync for each client."""
        with self.subTest(name):
            self.switches.clear()
            reset = batch(put(ttl=HOUR_S), put("k.lock", '{"ID":"a"}'), op("delete", "free"))
            self.assertEqual(self.send(reset).response().status, 200)
            self.switches.set("sync_slow", ALWAYS)

            with self.counting() as counts:
                yield

            self.assertLessEqual(counts["conflicts"], CLIENTS)
            self.assertEqual(counts["reruns"], counts["conflicts"])
            self.assertLessEqual(counts["syncs"], CLIENTS / 3)

    def check_http(self, name):
        """Returns the responses."""
        with contextlib.ExitStack() as stack:
            conns = [stack.enter_context(self.daemon.connect()) for _ in range(CLIENTS)]
            with self.assert_cheap(name):
                for conn in conns:
                    conn.send(HTTP_WRITES[name])
                answers = [conn.response() for conn in conns]

                # 423: another client has got the lock.
                self.assertEqual([a for a in answers if a.status not in (200, 204, 423)], [])
                return answers

    def check_redis(self, name):
        """Returns the replies of each client."""
        commands = REDIS_WRITES[name]
        with contextlib.ExitStack() as stack:
            conns = [
                stack.enter_context(Resp(self.resp_port, self.daemon.tls)) for _ in range(CLIENTS)
            ]
            with self.assert_cheap(name):
                for conn in conns:
                    self.send_commands(commands, conn)
                return [[conn.reply() for _ in commands] for conn in conns]  # raises any error

    def test_concurrent_adds_share_syncs_but_each_has_its_own_sum_and_revision(self):
        documents = [answer.json() for answer in self.check_http("add")]

        documents.sort(key=lambda document: document["revision"])
        first = documents[0]["revision"]
        self.assertEqual(
            [
                (document["revision"], int(document["results"][0]["value"]))
                for document in documents
            ],
            [(first + i, 2 + i) for i in range(CLIENTS)],
        )

    def test_concurrent_increments_on_all_loops_share_syncs(self):
        sums = sorted(total for (total,) in self.check_redis("incr"))

        self.assertEqual(sums, list(range(2, 2 + CLIENTS)))

    @pytest.mark.lengthy
    def test_each_write_over_http_loses_at_most_one_conflict_and_shares_syncs(self):
        for name in HTTP_WRITES:
            self.check_http(name)

    @pytest.mark.lengthy
    def test_each_writing_command_loses_at_most_one_conflict_and_shares_syncs(self):
        described = self.resp().call("command")
        writing = {name.decode() for name, _, flags, *_ in described if "write" in flags}
        self.assertEqual(writing - REDIS_WRITES.keys(), REDIS_WRITES_OF_ALL_KEYS)

        for name in REDIS_WRITES:
            self.check_redis(name)


class Reruns(ContentionCase):
    def test_a_rerun_shows_the_revision_and_time_that_an_earlier_one_of_its_turn_gets(self):
        self.start()
        with self.losing_to_put("k", b"first", reads=CLIENTS):
            swaps = [batch(op("get", encoding="utf8"), put(value=str(i))) for i in range(CLIENTS)]
            conns = [self.send(swap) for swap in swaps]
        documents = [conn.response().json() for conn in conns]

        target = "/changes?wait=0&encoding=utf8&since=%s.0"
        history = self.request("GET", "/changes?wait=0").json()["history"]
        puts = {c["revision"]: c for c in self.request("GET", target % history).json()["changes"]}
        for document in documents:
            (seen, _), before = document["results"], puts[document["revision"] - 1]
            self.assertEqual(
                (seen["value"], seen["revision"], seen["modified_at_ms"]),
                (before["value"], before["revision"], before["time_ms"]),
            )

    def test_the_largest_batch_commits_with_its_second_attempt(self):
        self.start()
        adds = [op("add", "n%d" % i) for i in range(BATCH_OPS_MAX)]

        with self.counting() as counts:
            with self.losing_to_put("n0", b"5"):
                conn = self.send(batch(*adds))
            answer = conn.response()

        self.assertEqual(answer.json()["results"][0]["value"], "6")
        self.assertEqual((counts["conflicts"], counts["reruns"]), (1, 1))

    def test_only_one_of_the_reruns_with_the_same_check_passes_it(self):
        self.start()
        create = batch(op("check", "new", revision=0), op("get"), put("new"))

        with self.losing_to_put("k", b"1", reads=8):
            conns = [self.send(create) for _ in range(8)]
        winner, *losers = sorted((conn.response() for conn in conns), key=lambda a: a.status)

        failed_check = [{"index": 0, "current_revision": winner.json()["revision"]}]
        self.assertEqual([loser.json()["failed_ops"] for loser in losers], [failed_check] * 7)

    def test_a_rerun_under_a_lock_still_checks_if_match(self):
        self.start()
        self.request("PUT", "/raw/state.lock", lock_info("a"))
        etag = self.request("PUT", "/raw/state", b"old").header("ETag")
        write = make_request("PUT", "/raw/state?ID=a", b"new", [("If-Match", etag)])

        with self.losing_to_put("state.lock", lock_info("a"), reads=2):
            conns = [self.send(write) for _ in range(2)]
        winner, loser = sorted((conn.response() for conn in conns), key=lambda a: a.status)
        latecomer = self.send(write).response()  # which needs no rerun

        self.assertEqual((winner.status, loser.status, latecomer.status), (200, 412, 412))
        for refusal in loser, latecomer:
            self.assertEqual('"%d"' % refusal.json()["current_revision"], winner.header("ETag"))

    def test_a_rerun_of_exec_still_checks_its_watches(self):
        self.start()
        conn, commands = self.resp(), transaction(("set", "other", 1))
        conn.call("watch", "k")

        with self.losing_to_put("k", b"1"):
            self.send_commands(commands, conn)

        self.assertEqual(self.read_replies(conn, commands), ["OK", "QUEUED", None])

    def test_a_lost_pipeline_with_refused_commands_runs_again_as_a_whole(self):
        """The token may use only keys that begin with "k". Its refusal is audited only once."""
        tokens = "all read,write %s\nsome read,write %s prefix=k\n" % (
            digest("all"),
            digest("some"),
        )
        self.headers = bearer_token("all")
        self.start(prepare=lambda: use_token_file(self.daemon, tokens))
        conn = self.resp()
        conn.call("auth", "some")
        commands = [("incr", "k"), ("nonsense",), ("get", "other"), ("ping",), ("incr", "k")]

        with self.counting() as counts:
            with self.losing_to_put("k", b"10"):
                self.send_commands(commands, conn)
            replies = self.read_replies(conn, commands)

        codes = [str(r).split()[0] if isinstance(r, ReplyError) else r for r in replies]
        self.assertEqual(codes, [11, "ERR", "NOPERM", "PONG", 12])
        self.assertEqual((counts["conflicts"], counts["reruns"]), (1, 1))
        self.assertEqual(
            self.metric('varve_http_auth_failures_total{reason="insufficient_scope"}'), 1
        )

    def test_a_pipeline_that_outgrows_its_turn_keeps_its_priority(self):
        """A turn ends after 1 MiB of work, and the value has grown since the first attempt."""
        self.start()
        commands = [("append", "k", "x")] * 8

        with self.counting() as counts:
            with self.losing_to_put("k", bytes(300 * KIB)):
                conn = self.send_commands(commands)
            lengths = self.read_replies(conn, commands)

        self.assertEqual(lengths, [300 * KIB + 1 + i for i in range(8)])
        self.assertEqual(counts["conflicts"], 1)
        self.assertGreater(counts["reruns"], 1)

    def check_rerun_that_lacks_memory(self, send):
        """`send` sends a request that gets and puts "k". A client that does not read its large
        response holds all memory for responses, and "k" grows before the rerun. Returns the
        connection, from which the response has not been read."""
        self.start("--responses-in-flight-bytes=16MiB", "--request-timeout=1h")
        self.request("PUT", "/raw/large", bytes(15 * MIB))
        holder = self.send(make_request("GET", "/raw/large"))
        self.daemon.until(holder.peek, "its response has begun")

        with self.counting() as counts:
            with self.losing_to_put("k", bytes(2 * MIB)):
                conn = send()
            self.daemon.until(lambda: self.metric("varve_requests_in_line") == 1, "it waits")
            self.assertEqual(self.request("PUT", "/raw/other", b"1").status, 200)
            holder.response()
            self.daemon.until(conn.peek, "the rerun has committed")

        self.assertEqual((counts["conflicts"], counts["reruns"]), (1, 2))
        return conn

    def test_a_batch_that_lacks_memory_in_its_rerun_lets_other_writes_pass(self):
        conn = self.check_rerun_that_lacks_memory(lambda: self.send(batch(op("get"), put())))

        self.assertEqual(conn.response().status, 200)

    def test_a_command_that_lacks_memory_in_its_rerun_lets_other_writes_pass(self):
        conn = self.check_rerun_that_lacks_memory(lambda: self.send_commands([("getset", "k", 1)]))

        self.assertEqual(len(conn.reply()), 2 * MIB)

    def test_a_transaction_cannot_fill_its_rerun_with_appends_that_are_too_large(self):
        """If each of them copied the value first, that would be 800 GB, and the reply would not
        come in time."""
        self.start()
        largest = ("setrange", "large", VALUE_BYTES_MAX - 1, "x")

        *_, result = self.resp().pipeline(transaction(largest, *[("append", "large", "x")] * 50000))

        self.assertEqual(result[0], VALUE_BYTES_MAX)
        self.assertIsInstance(result[-1], ReplyError)

    def test_a_transaction_that_writes_cannot_fill_its_rerun_with_reports(self):
        self.start()
        reports = [("command", "count")] * 101  # one more than the limit

        self.assertEqual(len(self.resp().pipeline(transaction(*reports))[-1]), len(reports))
        *_, refusal, result = self.resp().pipeline(transaction(("incr", "k"), *reports))

        self.assertIn("at most 100 INFO", str(refusal))
        self.assertIn("EXECABORT", str(result))

    def test_a_short_rerun_does_not_wait_for_all_the_long_ones_before_it(self):
        """Each long one fills a turn, because it writes a value of 1 MiB."""
        self.start()
        self.request("PUT", "/raw/large", bytes(MIB))
        with self.losing_to_put("k", b"1", reads=2 * 16 + 1):
            gets = self.metric("varve_gets_total")
            long = [self.send(batch(op("add"), op("touch", "large"))) for _ in range(16)]
            self.daemon.until(lambda: self.metric("varve_gets_total") >= gets + 2 * 16, "they read")
            short = self.send(batch(op("add")))
            self.switches.set("sync_slow", ALWAYS)  # so that all lose before the second turn

        total = int(short.response().json()["results"][0]["value"])
        self.switches.clear()

        self.assertLess(total, 1 + len(long))
        self.assertEqual({conn.response().status for conn in long}, {200})

    def test_clients_that_leave_during_their_reruns_do_not_disturb_the_others(self):
        self.start()
        with self.losing_to_put("k", b"0", reads=CLIENTS):
            conns = [self.send(batch(op("add"))) for _ in range(CLIENTS)]
            leaving = conns[::2] + [self.send_commands([("incr", "k")]) for _ in range(CLIENTS)]
        for conn in leaving:
            reset_on_close(conn)
            conn.close()

        sums = {conn.response().json()["results"][0]["value"] for conn in conns[1::2]}
        self.assertEqual(len(sums), CLIENTS // 2)
        self.daemon.stop()


class OneTime(ContentionCase):
    """Between the first and the last operation, many others take longer than a millisecond."""

    def setUp(self):
        self.start()

    def test_no_key_expires_in_the_middle_of_exec(self):
        others = [("get", "other")] * BATCH_OPS_MAX
        commands = transaction(("set", "k", 5, "px", 1), *others, ("incr", "k"), ("pttl", "k"))

        self.assertEqual(self.resp().pipeline(commands)[-1][-2:], [6, 1])

    def test_no_key_expires_in_the_middle_of_a_batch_or_its_rerun(self):
        others = [op("get", "other")] * (BATCH_OPS_MAX - 2)
        request = batch(put(value="5", ttl_ms=1), *others, op("add"))

        answers = [self.send(request).response()]
        with self.counting() as counts:
            with self.losing_to_put("other", b"1"):
                conn = self.send(request)
            answers.append(conn.response())

        self.assertEqual([a.json()["results"][-1]["value"] for a in answers], ["6", "6"])
        self.assertEqual(counts["reruns"], 1)

    def test_a_del_of_many_keys_commits_while_they_expire(self):
        """From its first command on, one of the keys expires in each millisecond."""
        conn, keys = self.resp(), ["k%d" % i for i in range(2 * BATCH_OPS_MAX)]
        conn.pipeline(transaction(*(("set", key, 1, "px", 1 + i) for i, key in enumerate(keys))))

        with self.counting() as counts:
            conn.call("del", *keys)

        self.assertLessEqual(counts["conflicts"], 1)
        self.assertEqual(conn.call("dbsize"), 0)


class UncachedKeys(ContentionCase):
    """All writes wait during a rerun, so it may unpack only 256 MiB. Here the tiny keys are in a
    block of 240 KiB, which is too large for the cache. So each lookup unpacks it again."""

    KEYS = tuple("cold/%04d" % number for number in range(1200))  # 280 MiB of blocks

    def setUp(self):
        self.start("--block-bytes=1MiB", "--block-cache-bytes=1MiB")
        self.resp().call("mset", *(word for key in self.KEYS for word in (key, 1)))
        self.request("PUT", "/raw/cold/neighbor", bytes(215 * KIB))
        self.request("POST", "/admin/flush?wait=true")

    def lose_conflict(self, request):
        """Returns the response to a request that reads "k" first. That key becomes 10."""
        with self.losing_to_put("k", b"10"):
            conn = self.send(request)
        return conn.response()

    def assert_exec_fails_alone(self, conn, commands):
        """Sends the commands, which increment "k" and end with EXEC, and then another write."""
        commands = [*commands, ("set", "later", 1)]
        # The event loop gives up after a few lookups, and a worker begins again with a snapshot.
        with self.losing_to_put("k", b"10", reads=20):
            self.send_commands(commands, conn)
        *_, result, later = self.read_replies(conn, commands)

        self.assertRegex(str(result), "^ERR the command reads more than 256 MiB")
        self.assertEqual((later, conn.call("get", "k")), ("OK", b"10"))

    def test_a_batch_whose_rerun_unpacks_too_much_fails_and_writes_nothing(self):
        for name, reads in {
            "gets": [op("get", key) for key in self.KEYS],
            "checks": [op("check", key, revision=1) for key in self.KEYS],
        }.items():
            with self.subTest(name):
                answer = self.lose_conflict(batch(op("add"), *reads))

                self.assertEqual(
                    (answer.status, answer.json().get("code")), (413, "reads_too_large")
                )
                self.assertEqual(self.request("GET", "/raw/k").body, b"10")

    def test_a_transaction_whose_rerun_unpacks_too_much_fails_alone(self):
        commands = transaction(("incr", "k"), ("exists", *self.KEYS))

        self.assert_exec_fails_alone(self.resp(), commands)

    def test_watched_keys_count_towards_the_limit(self):
        conn = self.resp()
        conn.call("watch", *self.KEYS)

        self.assert_exec_fails_alone(conn, transaction(("incr", "k")))

    def test_each_rerun_has_the_whole_limit_for_itself(self):
        request = batch(
            op("add"), *(op("get", key) for key in self.KEYS[: len(self.KEYS) * 3 // 4])
        )

        with self.losing_to_put("k", b"10"):
            conns = [self.send(request), self.send(request)]

        self.assertEqual([conn.response().status for conn in conns], [200, 200])
        self.assertEqual(self.request("GET", "/raw/k").body, b"12")

    def test_blocks_do_not_count_without_a_conflict(self):
        request = batch(op("add"), *(op("get", key) for key in self.KEYS))

        self.assertEqual(self.send(request).response().status, 200)
