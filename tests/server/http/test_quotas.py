"""No token stops the others. For each row of "Limits for each token" in config/guides/tuning.md,
the token `greedy` takes all that it can, by either port, and the token `other` is still served. On
one node, and on three."""

import concurrent.futures
import json
import os
import signal
import threading
import time
import unittest
from pathlib import Path

import pytest

from cluster import LONG_TIMEOUTS, open_site
from constants import KIB, MIB
from harness import ACCEPT_NDJSON, Daemon, budget_choose, free_port, not_under_tsan
from http_client import ProtocolError, chunked, make_request
from nemesis import ALWAYS, Switches
from probes import limit_receive_buffer, metric, server_stats
from resp import ReplyError, Resp, pack
from tokens import bearer_token, digest, use_token_file, write_private

pytestmark = pytest.mark.concurrent

BIG = 5 * MIB  # more than the kernel buffers for a client that does not read
CHARGED_BYTES = 200000  # over 64 KiB, so it counts against the limits on memory
TOKENS = {
    "root": "read,write,admin %s",
    "greedy": "read,write %s prefix=g/",
    "other": "read,write %s prefix=o/",
}
MAX_CONNECTIONS, MAX_STREAMS = 64, 4
# Nothing ends by itself, so that no test depends on a time.
SETTINGS = {
    "max_connections": str(MAX_CONNECTIONS),
    "max_streams": str(MAX_STREAMS),
    "max_body_bytes": "8MiB",
    "bodies_in_flight_bytes": "24MiB",
    "responses_in_flight_bytes": "24MiB",
    "memory_budget": "128MiB",
    "memtable_bytes": "16MiB",
    "block_cache_bytes": "16MiB",
    "response_min_rate": "0",
    "body_min_rate": "0",
    "request_timeout": "1h",
    "idle_timeout": "1h",
    "stream_idle": "1h",
    "drain_timeout": "100ms",
    "sync": "true",
}


def use_tokens(daemon):
    """The secret of each token is its name."""
    use_token_file(
        daemon, "".join("%s %s\n" % (name, line % digest(name)) for name, line in TOKENS.items())
    )


def single_node(case, **settings):
    """A daemon for a test or for a class of tests. It is not started yet."""
    daemon = Daemon(
        env={"VARVE_" + name.upper(): text for name, text in (SETTINGS | settings).items()}
    )
    (case.addClassCleanup if isinstance(case, type) else case.addCleanup)(daemon.remove)
    daemon.resp_port = free_port()
    daemon.args += ["--resp-listen=127.0.0.1:%d" % daemon.resp_port]
    use_tokens(daemon)
    return daemon


def in_parallel(calls):
    """Makes all calls at once, as separate clients would, and returns their results."""
    with concurrent.futures.ThreadPoolExecutor(len(calls)) as pool:
        return list(pool.map(lambda call: call(), calls))


class QuotaCase(unittest.TestCase):
    daemon = None

    def assert_served(self, token, method, target, body=None, headers=(), status=200):
        """Sends a request that must get this status, and returns the response."""
        answer = self.daemon.request(method, target, body, [*bearer_token(token), *headers])
        self.assertEqual(answer.status, status, answer)
        return answer

    def begin_request(self, token, method, target, body=None, headers=()):
        """Sends a request, and returns its connection without reading the response."""
        request = make_request(method, target, body, [*bearer_token(token), *headers])
        return self.send_in_background(self.http(), request)

    def begin_command(self, token, *words):
        """Sends a Redis command, and returns its connection without reading the reply."""
        return self.send_in_background(self.resp(token), pack(*words))

    def send_in_background(self, conn, data):
        """Sends in the thread `conn.sender`, since the server may leave a large body unread."""

        def send():
            try:
                conn.send(data)
            except OSError:
                pass  # the test has closed it

        limit_receive_buffer(conn, 128 * KIB)
        conn.sender = threading.Thread(target=send, daemon=True)
        conn.sender.start()
        return conn

    def http(self):
        return self.enterContext(self.daemon.connect())

    def resp(self, token):
        conn = self.enterContext(Resp(self.daemon.resp_port, self.daemon.tls))
        conn.call("auth", token)
        return conn

    def metric(self, series):
        """A series that is absent counts as 0."""
        return int(metric(self.daemon, series, bearer_token("root")) or 0)

    def token_metric(self, name, token, resource):
        return self.metric('%s{token="%s",resource="%s"}' % (name, token, resource))

    def used(self, resource, token="greedy"):
        return self.token_metric("varve_token_resource_used", token, resource)

    def waiting_for(self, resource, token="greedy"):
        return self.token_metric("varve_token_requests_in_line", token, resource)

    def until_waiting_for(self, resource, at_least):
        """Waits until so many requests of `greedy` are in its queue for the resource."""
        self.daemon.until(
            lambda: self.waiting_for(resource) >= at_least,
            "no %d requests wait for %s" % (at_least, resource),
        )

    def put_keys_for_range_deletions(self):
        self.assert_served(
            "greedy",
            "POST",
            "/kv/batch",
            {"ops": [{"op": "put", "key": "g/k%05d" % n, "value": ""} for n in range(10000)]},
        )

    def begin_100_range_deletions(self, first):
        """Each of them covers all those keys, and differs from those of any other `first`."""
        ops = [
            {"op": "delete_range", "start": "g/a%04d" % n, "end": "g/z%04d" % n}
            for n in range(first, first + 100)
        ]
        return self.begin_request("greedy", "POST", "/kv/batch", {"ops": ops})


class EachResource:
    """The subclass has `daemon`, and can block its commits and its reads from disk. The key g/big
    has BIG bytes."""

    @classmethod
    def store_big_value(cls):
        """The feed has it from `before_big` on."""

        def ask(*args):
            return cls.daemon.request(*args, bearer_token("greedy"))

        cls.before_big = ask("GET", "/changes?prefix=g/&wait=0", None).json()["revision"]
        assert ask("PUT", "/raw/g/big", bytes(BIG)).status == 200

    def tearDown(self):
        """Whatever the clients have held comes back when they leave."""
        self.doCleanups()
        for resource in (
            "connections",
            "followers",
            "small_body_bytes",
            "body_bytes",
            "streams",
            "scans",
            "feed_bytes",
            "stream_bytes",
            "small_response_bytes",
            "response_bytes",
            "commit_bytes",
        ):
            self.daemon.until(
                lambda: self.used(resource) + self.waiting_for(resource) == 0, resource
            )

    def assert_others_are_served(self, resource):
        """`greedy` holds some but not all of the resource, and `other` can do all kinds of work."""
        limit = self.metric('varve_resource_limit{resource="%s"}' % resource)
        self.assertIn(self.used(resource), range(1, limit))
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

        subscriber = self.begin_request("other", "GET", "/changes?key=o/k")
        subscriber.read_until(b'"start"')
        for size in (10, CHARGED_BYTES):
            value = b"v" * size
            self.assert_served("other", "PUT", "/raw/o/k", value)
            self.assertEqual(self.assert_served("other", "GET", "/raw/o/k").body, value)
            subscriber.read_until(b'"op":"put"')
            with self.resp("other") as conn:
                self.assertEqual(
                    conn.pipeline([("set", "o/r", value), ("get", "o/r")]), ["OK", value]
                )
        subscriber.close()

        self.assert_served("other", "GET", "/kv/range?prefix=o/&count_only=true")
        self.assert_served("other", "GET", "/kv/range?prefix=o/", None, ACCEPT_NDJSON)
        self.assert_served("other", "DELETE", "/kv?prefix=o/", status=204)

    def test_a_token_that_opens_connections_until_it_is_refused_leaves_some_to_others(self):
        conns = []

        with self.assertRaisesRegex(ReplyError, "max number of clients"):
            while True:  # on both ports in turn
                conns.append(self.resp("greedy"))
                conns.append(self.begin_request("greedy", "GET", "/token"))
                conns[-1].response()

        # Its share is half of what is free, and other clients have a few connections too.
        self.assertGreater(len(conns), MAX_CONNECTIONS // 2 - 8)
        self.assert_others_are_served("connections")

    def test_a_token_gets_half_of_the_places_for_subscribers(self):
        places = MAX_CONNECTIONS * 3 // 4

        status_line = b" 200 "
        while b" 200 " in status_line:
            subscriber = self.begin_request("greedy", "GET", "/changes?key=g/absent")
            status_line = subscriber.read_until(b"\r\n")

        self.assertEqual(self.used("followers"), places // 2)
        self.assert_others_are_served("followers")

    def test_uploads_beyond_a_tokens_share_wait_while_others_are_served(self):
        """The token's share of 12 MiB has room for two of its seven uploads of 5 MiB. Each has a
        condition that fails, so that nothing is stored."""
        value, fields = bytes(BIG), [*bearer_token("greedy"), ("If-Match", '"0"')]
        puts = [
            make_request("PUT", "/raw/g/refused", value, fields),
            make_request(
                "PUT",
                "/raw/g/refused",
                chunked(value, [50000]),
                [*fields, ("Transfer-Encoding", "chunked")],
            ),
        ] * 2
        sets = [pack("set", "g/absent", value, "xx")] * 3
        uploads = [(self.http(), put) for put in puts] + [(self.resp("greedy"), s) for s in sets]

        for conn, data in uploads:
            self.send_in_background(conn, data[:-1])  # without the last byte, it keeps its memory

        self.until_waiting_for("body_bytes", at_least=3)
        self.daemon.until(lambda: self.used("body_bytes") > BIG)
        self.assert_others_are_served("body_bytes")

        # With its last byte, each gets its turn: a PUT fails with 412, and a SET replies nil.
        def finish(conn, data):
            conn.sender.join()
            conn.send(data[-1:])
            return conn.reply() if isinstance(conn, Resp) else conn.response().status

        results = in_parallel([lambda upload=upload: finish(*upload) for upload in uploads])
        self.assertEqual(results, [412] * len(puts) + [None] * len(sets))

    @pytest.mark.normal_limits
    def test_small_batches_pass_stalled_uploads(self):
        for _ in range(3):  # the token's share has room for two
            put = make_request("PUT", "/raw/g/stalled", bytes(BIG), bearer_token("greedy"))
            self.send_in_background(self.http(), put[:-1])
        self.until_waiting_for("body_bytes", at_least=1)

        # The first batch exceeds 64 KiB only once it's parsed, and the second as text too.
        for count in 300, 2100:
            keys = ["g/tenants/0012/users/%08d" % n for n in range(count)]
            body = json.dumps({"ops": [{"op": "get", "key": key} for key in keys]}).encode()

            self.assert_served("greedy", "POST", "/kv/batch", body)
            in_chunks = chunked(body, [5000]), [("Transfer-Encoding", "chunked")]
            self.assert_served("greedy", "POST", "/kv/batch", *in_chunks)
            self.assertEqual(self.resp("greedy").call("mget", *keys), [None] * count)

    def test_responses_beyond_a_tokens_share_wait_while_others_are_served(self):
        """The token's share of 10.5 MiB has room for at most two of its seven reads of 5 MiB."""
        batch = {"ops": [{"op": "get", "key": "g/big"}]}

        http = [
            self.begin_request("greedy", *request)
            for request in (
                ("GET", "/raw/g/big"),
                ("GET", "/kv/g/big"),
                ("GET", "/kv/range?prefix=g/big"),
                ("POST", "/kv/batch", batch),
            )
        ]
        get = self.begin_command("greedy", "get", "g/big")
        mget = self.begin_command("greedy", "mget", "g/big", "g/absent")
        two_gets = self.send_in_background(self.resp("greedy"), pack("get", "g/big") * 2)

        self.until_waiting_for("response_bytes", at_least=7 - 2)
        self.assert_others_are_served("response_bytes")

        # When its clients read, each gets its turn.
        *answers, of_get, of_mget, of_two_gets = in_parallel(
            [
                *(conn.response for conn in http),
                get.reply,
                mget.reply,
                lambda: two_gets.reply() + two_gets.reply(),
            ]
        )
        for answer in answers:
            self.assertEqual(answer.status, 200)
            self.assertGreaterEqual(len(answer.body), BIG)
        self.assertTrue(
            (of_get, of_mget, of_two_gets) == (bytes(BIG), [bytes(BIG), None], bytes(2 * BIG))
        )

    def test_small_responses_pass_the_large_ones_of_their_own_token(self):
        text, item = b"t" * (MIB - KIB), "i" * 600  # 100 items in base64 are over 64 KiB
        self.assert_served("greedy", "PUT", "/raw/g/text", text)
        self.assert_served(
            "greedy",
            "POST",
            "/kv/batch",
            {
                "ops": [
                    {"op": "put", "key": "g/page/%d" % n, "value": item, "encoding": "utf8"}
                    for n in range(100)
                ]
            },
        )

        for _ in range(3):  # the token's share has room for two
            self.begin_request("greedy", "GET", "/raw/g/big")
        self.until_waiting_for("response_bytes", at_least=1)

        for target in (
            "/raw/g/text",
            "/kv/g/text?encoding=utf8",
            "/kv/range?prefix=g/page/",
            "/kv/g/text",
            "/kv/range?prefix=g/text&encoding=utf8",
        ):
            self.assert_served("greedy", "GET", target)
        self.assert_served("greedy", "GET", "/kv/range?prefix=g/text", None, ACCEPT_NDJSON)
        self.assert_served(
            "greedy",
            "POST",
            "/kv/batch",
            {"ops": [{"op": "get", "key": "g/page/%d" % n} for n in range(100)]},
        )
        self.assertTrue(self.resp("greedy").call("get", "g/text") == text)
        self.assertEqual(self.waiting_for("response_bytes"), 1)

    def test_streams_beyond_a_tokens_share_wait_while_others_are_served(self):
        beyond_share = MAX_STREAMS // 2

        exports = [
            self.begin_request("greedy", "GET", "/kv/range?prefix=g/big", headers=ACCEPT_NDJSON)
            for _ in range(MAX_STREAMS)
        ]
        self.until_waiting_for("streams", at_least=beyond_share)
        # A subscriber that begins with the current keys needs a stream too.
        subscriber = self.begin_request("greedy", "GET", "/changes?key=g/big&initial=true")
        self.until_waiting_for("streams", at_least=beyond_share + 1)

        self.assert_others_are_served("streams")
        # When its clients read, each gets its turn.
        answers = in_parallel([conn.response for conn in exports])
        self.assertEqual({answer.status for answer in answers}, {200})
        self.assertIn(b" 200 ", subscriber.read_until(b"\r\n"))

    def test_long_scans_beyond_a_tokens_share_wait_while_that_of_another_begins(self):
        """Counts are long scans. Here they last, because reads from the disk hang."""
        self.assert_served("greedy", "PUT", "/raw/g/cold", b"1")
        self.assert_served("root", "POST", "/admin/compact?wait=true")
        self.switches.set("read_hangs", ALWAYS)
        self.addCleanup(self.switches.clear)
        share = MAX_STREAMS // 2

        counts = [
            self.begin_request("greedy", "GET", "/kv/range?prefix=g/&count_only=true")
            for _ in range(5)
        ]
        self.until_waiting_for("scans", at_least=len(counts) - share)
        counts.append(self.begin_request("other", "GET", "/kv/range?prefix=o/&count_only=true"))

        self.daemon.until(lambda: self.used("scans", token="other") == 1)
        self.switches.clear()
        self.assertEqual({conn.response().status for conn in counts}, {200})

    def test_feed_readers_of_a_large_commit_wait_for_memory_while_others_are_served(self):
        """The feed may take an eighth of the store's 128 MiB. The token's share of that is enough
        for two readers of a commit of 5 MiB."""
        target = "/changes?key=g/big&since=%d" % self.before_big

        streams = [self.begin_request("greedy", "GET", target) for _ in range(4)]
        self.until_waiting_for("feed_bytes", at_least=2)
        poll = self.begin_request("greedy", "GET", target + "&wait=0")
        self.until_waiting_for("feed_bytes", at_least=3)  # two streams and the poll

        self.assert_others_are_served("feed_bytes")

        # When its clients read, each gets its turn.
        def read_value_and_leave(stream):
            with stream:
                stream.read_exactly(BIG)  # fails if the stream ends before

        answer, *_ = in_parallel(
            [
                poll.response,
                *(lambda stream=stream: read_value_and_leave(stream) for stream in streams),
            ]
        )
        self.assertGreater(len(answer.body), BIG)

    def test_writes_beyond_a_tokens_share_wait_while_that_of_another_is_submitted(self):
        """Writes that wait for their commit may take an eighth of the store's 128 MiB."""
        about_half = 10 * MIB  # of those 16 MiB
        self.block_commits()

        puts = [self.begin_request("greedy", "PUT", "/raw/g/put", bytes(3 * MIB)) for _ in range(4)]
        self.until_waiting_for("commit_bytes", at_least=1)
        self.assertLessEqual(self.used("commit_bytes"), about_half)
        puts.append(self.begin_request("other", "PUT", "/raw/o/k", bytes(CHARGED_BYTES)))

        self.daemon.until(lambda: self.used("commit_bytes", token="other") > 0)
        self.unblock_commits()
        self.assertEqual({conn.response().status for conn in puts}, {200})

    def test_short_commands_that_rewrite_a_large_value_stay_within_the_share_for_commits(self):
        """EXPIRE writes the whole value again. Four of them would take 12 of the 16 MiB that all
        tokens have for commits."""
        about_half = 10 * MIB
        self.assert_served("greedy", "PUT", "/raw/g/value", bytes(3 * MIB))

        conns = [self.begin_command("greedy", "expire", "g/value", 9000) for _ in range(4)]

        while any(conn.sender.is_alive() for conn in conns) or self.used("commit_bytes") > 0:
            self.assertLessEqual(self.used("commit_bytes"), about_half)
            time.sleep(0.01)
        self.assertEqual({conn.reply() for conn in conns}, {1})  # the key exists

    def test_range_deletions_beyond_a_tokens_share_wait_while_others_are_served(self):
        """The store keeps at most 1,024 range tombstones, so one token may have 512."""
        self.assert_served("greedy", "PUT", "/raw/g/kept", b"1")
        self.put_keys_for_range_deletions()
        export = self.begin_request("greedy", "GET", "/kv/range?prefix=g/", None, ACCEPT_NDJSON)
        export.read_until(b"\r\n")  # its snapshot keeps compactions from removing the tombstones
        for first in range(0, 500, 100):
            self.assertEqual(self.begin_100_range_deletions(first).response().status, 200)

        beyond_share = self.begin_100_range_deletions(first=500)

        self.until_waiting_for("range_tombstones", at_least=1)
        self.assert_others_are_served("range_tombstones")
        export.close()
        self.assertEqual(beyond_share.response().status, 200)
        self.assert_served("greedy", "PUT", "/raw/g/big", bytes(BIG))  # for the other tests


class OneNode(EachResource, QuotaCase):
    @classmethod
    def setUpClass(cls):
        cls.daemon = single_node(cls)
        cls.switches = Switches(cls.daemon.dir)
        cls.daemon.env |= cls.switches.env()
        cls.daemon.start()
        cls.store_big_value()

    def block_commits(self):
        self.addCleanup(self.unblock_commits)
        self.switches.set("sync_hangs", ALWAYS)

    def unblock_commits(self):
        self.switches.clear()


as_on_one_node = not_under_tsan("it takes the same path as on one node")


class ThreeNodes(EachResource, QuotaCase):
    @classmethod
    def setUpClass(cls):
        cls.group = open_site(cls).group("n", **LONG_TIMEOUTS, **SETTINGS)
        cls.nodes = cls.group.nodes
        cls.daemon, cls.switches = cls.nodes[0], cls.nodes[0].switches
        for node in cls.nodes:
            use_tokens(node)
        cls.group.start()
        cls.store_big_value()

    def block_commits(self):
        """Stops all members of etcd."""
        self.addCleanup(self.unblock_commits)
        for machine in self.group.machines:
            machine.member.signal(signal.SIGSTOP)

    def unblock_commits(self):
        for machine in self.group.machines:
            machine.member.signal(signal.SIGCONT)

    def assert_others_are_served(self, resource):
        super().assert_others_are_served(resource)
        for node in self.nodes[1:]:
            self.assertEqual(
                node.request("DELETE", "/kv?prefix=o/", None, bearer_token("other")).status, 204
            )

    test_uploads_beyond_a_tokens_share_wait_while_others_are_served = as_on_one_node(
        EachResource.test_uploads_beyond_a_tokens_share_wait_while_others_are_served
    )
    test_responses_beyond_a_tokens_share_wait_while_others_are_served = as_on_one_node(
        EachResource.test_responses_beyond_a_tokens_share_wait_while_others_are_served
    )
    test_range_deletions_beyond_a_tokens_share_wait_while_others_are_served = as_on_one_node(
        EachResource.test_range_deletions_beyond_a_tokens_share_wait_while_others_are_served
    )
    test_streams_beyond_a_tokens_share_wait_while_others_are_served = as_on_one_node(
        EachResource.test_streams_beyond_a_tokens_share_wait_while_others_are_served
    )
    test_feed_readers_of_a_large_commit_wait_for_memory_while_others_are_served = as_on_one_node(
        EachResource.test_feed_readers_of_a_large_commit_wait_for_memory_while_others_are_served
    )

    def test_conditions_are_charged_before_they_enter_the_replicated_log(self):
        """A node that applies an entry cannot wait for memory, so the batch reserves it first."""
        bytes_per_condition = 16 * KIB  # LOOKUP_READ_BYTES
        checks = [{"op": "check", "key": "g/%d" % n, "revision": 0} for n in range(12)]
        self.block_commits()

        conn = self.begin_request(
            "greedy", "POST", "/kv/batch", {"ops": [*checks, {"op": "delete", "key": "g/k"}]}
        )

        self.daemon.until(lambda: self.used("commit_bytes") > len(checks) * bytes_per_condition)
        self.unblock_commits()
        self.assertEqual(conn.response().status, 200)

    def test_adds_are_charged_before_they_enter_the_replicated_log(self):
        bytes_per_add = 16 * KIB  # LOOKUP_READ_BYTES
        adds = [{"op": "add", "key": "g/counter%d" % n} for n in range(12)]
        self.block_commits()

        conn = self.begin_request("greedy", "POST", "/kv/batch", {"ops": adds})

        self.daemon.until(lambda: self.used("commit_bytes") > len(adds) * bytes_per_add)
        self.unblock_commits()
        self.assertEqual(conn.response().status, 200)


class EndOfAWait(QuotaCase):
    def start_with_room_for_one_response(self, **settings):
        """The key g/big is larger than all memory for responses."""
        self.daemon = single_node(self, responses_in_flight_bytes="1MiB", **settings).start()
        self.assert_served("greedy", "PUT", "/raw/g/big", bytes(BIG))

    def stall_a_download(self):
        """It holds all the memory for responses that `greedy` can have."""
        conn = self.begin_request("greedy", "GET", "/raw/g/big")
        conn.read_until(b"\r\n")
        return conn

    def stall_an_export_of_other(self):
        """It has two values of BIG bytes to send, and keeps its snapshot meanwhile."""
        self.assert_served("other", "PUT", "/raw/o/big", bytes(BIG))
        self.assert_served("other", "PUT", "/raw/o/big2", bytes(BIG))
        conn = self.begin_request("other", "GET", "/kv/range?prefix=o/", None, ACCEPT_NDJSON)
        conn.read_until(b"\r\n")
        return conn

    @pytest.mark.unforced  # the request may be denied something else after its wait
    def test_after_request_timeout_both_ports_refuse_with_the_name_of_the_limit(self):
        self.start_with_room_for_one_response()
        self.daemon.stop()  # so short a timeout could have ended the upload of the value
        self.daemon.env["VARVE_REQUEST_TIMEOUT"] = "1s"
        self.daemon.start()
        self.stall_a_download()

        http = self.begin_request("greedy", "GET", "/raw/g/big")
        resp = self.begin_command("greedy", "getdel", "g/big")

        answer = http.response()
        self.assertEqual((answer.status, answer.header("Retry-After")), (503, "1"))
        self.assertIn("(responses_in_flight_bytes)", answer.json()["detail"])
        self.assertRaisesRegex(ReplyError, r"^BUSY .*\(responses_in_flight_bytes\)", resp.reply)
        self.assertEqual(resp.call("strlen", "g/big"), BIG)  # GETDEL has deleted nothing
        refusals = self.token_metric(
            "varve_token_requests_refused_total", "greedy", "response_bytes"
        )
        self.assertEqual(refusals, len([http, resp]))

    def test_request_that_waits_until_stream_timeout_is_told_busy(self):
        self.start_with_room_for_one_response()
        self.daemon.stop()  # so short a timeout could have ended the upload of the value
        self.daemon.env["VARVE_STREAM_TIMEOUT"] = "1s"
        self.daemon.start()
        self.stall_a_download()

        problem = self.begin_request("greedy", "GET", "/raw/g/big").response().json()

        self.assertEqual(problem["code"], "busy")
        self.assertIn("(stream_timeout)", problem["detail"])

    def test_a_slow_reader_is_cut_off_for_a_request_that_waits_for_its_memory(self):
        self.start_with_room_for_one_response(response_min_rate="1GiB")  # any client is too slow
        slow = self.stall_a_download()
        self.assert_served("other", "GET", "/raw/o/absent", status=404)

        answer = self.assert_served("greedy", "GET", "/raw/g/big")

        self.assertEqual(len(answer.body), BIG)
        self.assertLess(len(slow.read_to_end()), BIG)

    def test_a_slow_subscriber_is_cut_off_for_one_that_waits_for_its_memory(self):
        self.daemon = single_node(self, response_min_rate="1GiB").start()  # any client is too slow
        value = bytes(8 * MIB)  # all of the token's share of the memory for the feed
        slow = self.begin_request("greedy", "GET", "/changes?prefix=g/")
        slow.read_until(b'"start"')
        self.assert_served("greedy", "PUT", "/raw/g/big", value)
        self.daemon.until(lambda: self.used("feed_bytes") > 0)

        self.assert_served("greedy", "GET", "/changes?prefix=g/&since=0&wait=0")

        self.assertLess(len(slow.read_to_end()), len(value))

    def test_a_slow_export_is_cut_off_for_the_range_deletions_of_another_token(self):
        """Its snapshot keeps all range tombstones, and a token may have only 512 of them."""
        self.daemon = single_node(self, response_min_rate="1GiB").start()  # any client is too slow
        self.put_keys_for_range_deletions()
        slow = self.stall_an_export_of_other()

        for first in range(0, 600, 100):
            self.assertEqual(self.begin_100_range_deletions(first).response().status, 200)

        self.assertLess(len(slow.read_to_end()), 2 * BIG)  # less than its two values

    def test_a_node_without_space_cuts_its_exports(self):
        """Their snapshots keep files that the node could otherwise delete."""
        (self.daemon,) = open_site(self).group("n", 1, **LONG_TIMEOUTS, **SETTINGS).nodes
        use_tokens(self.daemon)
        self.daemon.start()
        self.stall_an_export_of_other()

        self.daemon.switches.set("disk_full", ALWAYS)
        self.begin_request("greedy", "DELETE", "/raw/g/k")  # a write lets the node notice

        self.daemon.until(lambda: self.metric('varve_scans_cut_off_total{reason="no_space"}') == 1)

    def test_a_waiting_request_leaves_the_queue_when_its_token_is_revoked(self):
        self.start_with_room_for_one_response()
        self.stall_a_download()
        waiting = self.begin_request("greedy", "GET", "/raw/g/big")
        self.until_waiting_for("response_bytes", at_least=1)

        only_root = "root " + TOKENS["root"] % digest("root") + "\n"
        write_private(self.daemon.dir + "/tokens", only_root)
        self.daemon.signal(signal.SIGHUP)

        try:
            self.assertEqual(waiting.response().status, 401)
        except ProtocolError:
            pass  # the connection is closed if that takes more than half a second
        self.daemon.until(lambda: self.waiting_for("response_bytes") == 0)

    def test_a_shutdown_does_not_wait_for_requests_that_wait_for_memory(self):
        # On each port, one read waits for the memory of a stalled download.
        self.start_with_room_for_one_response(bodies_in_flight_bytes="8MiB")
        self.stall_a_download()
        self.begin_request("greedy", "GET", "/raw/g/big")
        self.begin_command("greedy", "get", "g/big")
        # On each port, one write waits for the memory of an upload that lacks its last byte.
        upload = make_request("PUT", "/raw/g/k", bytes(BIG), bearer_token("greedy"))
        for _ in range(2):
            self.send_in_background(self.http(), upload[:-1])
        self.until_waiting_for("body_bytes", at_least=1)
        self.begin_command("greedy", "set", "g/k", bytes(BIG))
        self.until_waiting_for("body_bytes", at_least=2)
        self.until_waiting_for("response_bytes", at_least=2)

        self.daemon.stop()  # fails unless varved exits, with status 0

    def test_even_an_administrators_download_of_a_backup_waits_for_its_buffers(self):
        # This is room for the buffers of one download, which take 288 KiB.
        self.daemon = single_node(self, responses_in_flight_bytes="300KiB")
        self.daemon.args += ["--backup-dir", self.daemon.dir]
        self.daemon.start()
        self.assert_served("greedy", "PUT", "/raw/g/big", os.urandom(BIG))  # it must not compress
        self.assert_served("root", "POST", "/admin/flush?wait=true")
        self.assert_served("root", "POST", "/admin/backup", {"name": "b"})
        (table,) = Path(self.daemon.dir, "b").glob("*.sst")
        stalled = self.begin_request("root", "GET", "/admin/backups/b/" + table.name)
        stalled.read_until(b"\r\n")

        second = self.begin_request("root", "GET", "/admin/backups/b/" + table.name)

        self.daemon.until(lambda: self.waiting_for("stream_bytes", token="root") == 1)
        stalled.close()
        self.assertTrue(second.response().body == table.read_bytes())

    def test_a_full_server_still_serves_health_and_administration_but_no_keys(self):
        self.daemon = single_node(self, max_connections="1").start()

        # This client takes the one connection, as soon as that of the readiness check is gone.
        self.daemon.until(
            lambda: self.begin_request("greedy", "GET", "/token").response().status == 200
        )

        self.assertEqual(self.daemon.request("GET", "/health/live").status, 200)
        self.assert_served("root", "POST", "/admin/flush?wait=true")
        self.assert_served("root", "GET", "/raw/k", status=503)


@not_under_tsan("it has one client")
class Queue(QuotaCase):
    """Range deletions that follow each other are never refused, and do not get slower."""

    TURNS = budget_choose(1500, 5000, 100000)

    def setUp(self):
        self.daemon = single_node(self, sync="false", request_timeout="1m").start()

    def assert_tombstones_and_time_stay_flat(self, turn, turns):
        """Calls `turn` with each number below `turns`. Only the long run is long enough to compare
        processor times."""

        def cpu_seconds():
            return server_stats(self.daemon, bearer_token("root"))["cpu_seconds"]

        times = [cpu_seconds()]
        for tenth in range(10):
            for number in range(tenth * turns // 10, (tenth + 1) * turns // 10):
                turn(number)
            times.append(cpu_seconds())
            stats = self.assert_served("root", "GET", "/stats").json()
            self.assertLess(stats["store"]["range_tombstones"], 10)
        if budget_choose(small=False, standard=False, large=True):
            first, last = times[1] - times[0], times[-1] - times[-2]
            print("%d turns: first tenth %.2f s, last %.2f s" % (turns, first, last), flush=True)
            self.assertLessEqual(last, 2 * first)

    def test_a_consumer_that_deletes_up_to_its_position_piles_up_no_tombstones(self):
        """Each range covers the one before, so its tombstone can replace that."""
        conn, backlog = self.http(), 50

        def produce_and_consume(number):
            put = conn.request(
                "PUT", "/raw/g/q/%09d" % (number + backlog), b"message", bearer_token("greedy")
            )
            deletion = conn.request(
                "DELETE", "/kv?start=g/q/&end=g/q/%09d" % number, None, bearer_token("greedy")
            )
            self.assertEqual((put.status, deletion.status), (200, 204))

        self.assert_tombstones_and_time_stay_flat(produce_and_consume, self.TURNS)

    def test_repeated_flushdb_piles_up_no_tombstones(self):
        conn = self.resp("root")

        def flush_and_refill(number):
            replies = conn.pipeline([("flushdb",), ("mset", "a", number, "b", number)])
            self.assertEqual(replies, ["OK", "OK"])

        self.assert_tombstones_and_time_stay_flat(flush_and_refill, self.TURNS // 5)
