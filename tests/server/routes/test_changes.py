"""GET /changes in its three forms (NDJSON, Server-Sent Events, long poll), and reads that wait.

No test sleeps to let a request arrive: /stats counts those that wait.
"""

import concurrent.futures
import json
import os
import random
import re
import signal
import socket
import tempfile

import pytest

from constants import KIB, MIB
from harness import RECENT_MS, b64, budget_choose, not_under_tsan, until
from http_client import Response, make_request, parse_head
from route_case import RouteCase, start_own_daemon
from tokens import bearer_token, digest, write_private

pytestmark = pytest.mark.concurrent

EVENT_STREAM = "text/event-stream"
ACCEPT_EVENTS = [("Accept", EVENT_STREAM)]
OTHER_HISTORY = "0123456789abcdef"  # the id of another store


class Stream:
    """The lines of a subscriber, of which the first is "start". The id of a Server-Sent Event
    becomes the member "id".

    Heartbeats are left out unless the query asks for them. On a slow machine one may come between
    any two commits."""

    def __init__(self, daemon, query="", headers=(), conn=None):
        self.conn, self.unread = conn or daemon.connect(), b""
        self.conn.send(make_request("GET", "/changes?" + query, None, headers))
        self.head = Response(*parse_head(self.conn.read_until(b"\r\n\r\n")), b"")
        assert self.head.status == 200, self.head
        self.has_events = self.head.header("Content-Type") == EVENT_STREAM
        self.shows_heartbeats = "heartbeat=" in query

    def __iter__(self):
        return self

    def __next__(self):
        def wanted_line():
            line = self.read_line()
            return line if self.shows_heartbeats or line["op"] != "progress" else None

        return until(wanted_line, "only heartbeats arrive")

    def read_chunk(self):
        size = int(self.conn.read_until(b"\r\n"), 16)
        return self.conn.read_exactly(size + len(b"\r\n"))[:size]

    def read_line(self):
        separator, parts = b"\n\n" if self.has_events else b"\n", [self.unread]
        while separator not in b"".join(parts[-2:]):
            parts.append(self.read_chunk())
            if not parts[-1]:
                assert not any(parts), "the stream ends inside a line"
                raise StopIteration
        line, _, self.unread = b"".join(parts).partition(separator)
        if not self.has_events:
            return json.loads(line)
        event = re.fullmatch(rb"(?:id: (.+)\n)?data: (.+)", line)
        return json.loads(event[2]) | ({"id": event[1].decode()} if event[1] else {})

    def take(self, count):
        return [next(self) for _ in range(count)]


MORE, LAST = "more lines of the same commit or snapshot follow", "a subscriber may resume here"


def summary(lines):
    """Returns (op, key, revision, MORE or LAST) for each line."""
    return [
        (line["op"], line.get("key"), line.get("revision"), MORE if line.get("more") else LAST)
        for line in lines
    ]


def put(key, value=b"v", **members):
    return {"op": "put", "key": key, "value": b64(value), **members}


def delete(key):
    return {"op": "delete", "key": key}


class FeedCase(RouteCase):
    """Each test starts a daemon of its own, whose store is empty and has the revision 0."""

    authorization = []  # header fields for each request that a helper sends

    @classmethod
    def setUpClass(cls):
        pass

    def setUp(self):
        pass

    def start_daemon(self, *args):
        self.daemon = start_own_daemon(self, *args)
        self.addCleanup(lambda: self.daemon.alive() and self.daemon.stop())
        self.history = self.stats()["store"]["history"]

    def request(self, method, target, body=None, headers=()):
        return self.daemon.request(method, target, body, [*self.authorization, *headers])

    def commit(self, *ops):
        """Applies these operations as one batch, and returns its revision."""
        return self.batch(list(ops), "?sync=false")["revision"]

    def follow(self, query="", headers=(), conn=None):
        stream = Stream(self.daemon, query, headers, conn)
        self.addCleanup(stream.conn.close)
        return stream

    def connect_with_small_buffer(self):
        """The server soon has to wait for such a client if that does not read."""
        conn = self.connect()
        conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * KIB)
        return conn

    def poll(self, query):
        """Returns the JSON response to a long poll that does not wait."""
        answer = self.request("GET", "/changes?wait=0&" + query)
        self.assertEqual(answer.status, 200, answer)
        return answer.json()

    def wait_for_subscribers(self, count):
        """Waits until exactly this many streams and waiting reads are open."""
        self.daemon.until(
            lambda: self.stats()["server"]["waiting"]["now"] == count,
            "not %d requests wait" % count,
        )

    def send_waiting_get(self, target, headers=()):
        """Sends a GET, and returns its connection once the request waits."""
        before, conn = self.stats()["server"]["waiting"]["now"], self.connect()
        self.addCleanup(conn.close)
        conn.send(make_request("GET", target, None, headers))
        self.wait_for_subscribers(before + 1)
        return conn

    def if_changed(self, target):
        """Returns an If-None-Match field with the current ETag of `target`."""
        return [("If-None-Match", self.request("GET", target).header("ETag"))]


@pytest.mark.quick
class Forms(FeedCase):
    @pytest.mark.full_only
    def test_a_stream_has_each_commit_in_order_and_only_the_part_within_its_prefix(self):
        self.start_daemon()
        stream = self.follow("prefix=a/")
        start = {"op": "start", "history": self.history, "revision": 0}
        clock = {"store_time_ms": RECENT_MS, "wall_time_ms": RECENT_MS}
        self.assertEqual(next(stream), start | clock)
        # A proxy must neither cache the stream nor hold its lines back.
        self.assertEqual(stream.head.header("Cache-Control"), "no-store")
        self.assertEqual(stream.head.header("X-Accel-Buffering"), "no")

        self.commit(put("a/1", ttl_ms=900001))
        item = self.request("GET", "/kv/a/1").json()
        self.assertEqual(next(stream), {"op": "put", **item, "time_ms": RECENT_MS})

        batch = self.commit(put("a/2"), delete("a/absent"), put("outside"))
        deletion = self.commit({"op": "delete_range", "start": "a", "end": "c"})
        self.assertEqual(
            summary(stream.take(2)),
            [("put", "a/2", batch, MORE), ("delete", "a/absent", batch, LAST)],
        )
        # The range is narrowed to the prefix. "a0" is the first key behind it.
        self.assertEqual(
            next(stream),
            {
                "op": "delete_range",
                "start": "a/",
                "end": "a0",
                "revision": deletion,
                "time_ms": RECENT_MS,
            },
        )

    @pytest.mark.full_only
    def test_a_subscriber_of_one_key_sees_a_range_deletion_as_a_delete_of_that_key(self):
        self.start_daemon()
        position = "%s.%d" % (self.history, self.commit(put("a/1")))
        batch = self.commit(put("a/2"), delete("a/absent"), put("b"))
        deletion = self.commit({"op": "delete_range", "start": "a", "end": "c"})

        changes = self.poll("key=a/2&since=" + position)["changes"]

        self.assertEqual(
            summary(changes), [("put", "a/2", batch, LAST), ("delete", "a/2", deletion, LAST)]
        )

    @pytest.mark.full_only
    def test_a_heartbeat_moves_a_subscriber_past_the_commits_of_other_keys(self):
        self.start_daemon()
        self.commit(put("a"))
        last = self.commit({"op": "delete_range", "start": "a", "end": "c"})

        _, heartbeat = self.follow("since=0&key=z&heartbeat=1").take(2)

        self.assertEqual(heartbeat, {"op": "progress", "revision": last})

    def test_bounds_narrow_the_prefix_but_must_leave_something_of_it(self):
        self.start_daemon()
        self.commit(put("a/1"), put("a/2"), put("b"))

        narrowed = self.poll("since=0&prefix=a/&start=a/2")
        outside = self.request("GET", "/changes?wait=0&prefix=a/&start=b")

        self.assertEqual([change["key"] for change in narrowed["changes"]], ["a/2"])
        self.assertEqual(outside.status, 400)

    def test_the_initial_keys_are_one_snapshot_and_a_commit_meanwhile_follows_them(self):
        """The values exceed the socket buffers, so the last key is overwritten before it has been
        sent."""
        self.start_daemon("--max-streams=1", "--response-min-rate=0")
        value = random.randbytes(300000)
        revisions = {key: self.commit(put(key, value)) for key in ("k%02d" % i for i in range(40))}
        snapshot = max(revisions.values())

        stream = self.follow("initial=true", conn=self.connect_with_small_buffer())
        self.assertEqual(summary(stream.take(1)), [("start", None, snapshot, MORE)])
        self.assertEqual(self.stats()["server"]["scans"]["streams_now"], 1)
        overwrite = self.commit(put("k39"))

        initial = stream.take(len(revisions))
        self.assertEqual(
            summary(initial), [("put", key, revision, MORE) for key, revision in revisions.items()]
        )
        self.assertTrue(all(line["value"] == b64(value) for line in initial))
        self.assertEqual(
            summary(stream.take(2)),
            [("synced", None, snapshot, LAST), ("put", "k39", overwrite, LAST)],
        )

        # That subscriber no longer counts towards max_streams, so another can get its snapshot.
        _, line = self.follow("initial=true&key=k00&keys_only=true").take(2)
        self.assertEqual(
            line,
            {
                "op": "put",
                "key": "k00",
                "size": len(value),
                "more": True,
                "revision": revisions["k00"],
                "modified_at_ms": RECENT_MS,
            },
        )

    def test_an_event_stream_resumes_at_last_event_id_and_has_ids_only_between_commits(self):
        """A browser reconnects with the same URL and the last id that it has seen. So that id must
        win over initial=true, and must never lie within a commit."""
        self.start_daemon()
        first = "%s.%d" % (self.history, self.commit(put("a")))
        second = "%s.%d" % (self.history, self.commit(put("b"), put("c")))

        events = self.follow("initial=true", [*ACCEPT_EVENTS, ("Last-Event-ID", first)]).take(3)

        self.assertEqual(
            [(event["op"], event.get("id")) for event in events],
            [("start", first), ("put", None), ("put", second)],
        )

    def test_an_event_stream_with_an_id_of_another_store_is_reset_to_the_initial_keys(self):
        self.start_daemon()
        self.commit(put("a"))
        now = "%s.%d" % (self.history, self.commit(put("b"), put("c")))
        foreign_id = ("Last-Event-ID", OTHER_HISTORY + ".1")

        reset, *events = self.follow("initial=true&key=a", [*ACCEPT_EVENTS, foreign_id]).take(4)

        self.assertEqual(reset, {"op": "reset", "code": "history_changed"})
        self.assertEqual(
            [(event["op"], event.get("id")) for event in events],
            [("start", None), ("put", None), ("synced", now)],
        )

    def test_neither_line_feeds_in_a_value_nor_its_size_break_a_line_or_an_event(self):
        """With encoding=json, a document is embedded as it is, unless it has a line feed."""
        self.start_daemon()
        streams = [self.follow("encoding=json"), self.follow("encoding=json", ACCEPT_EVENTS)]
        document_with_empty_line, long_text = '{"a":\n\n1}', "\u00e4\n" * 100000
        huge_string = "x" * (3 * MIB)

        for text in (document_with_empty_line, long_text, json.dumps(huge_string)):
            self.commit(put("k", text.encode()))

        for stream in streams:
            _, *puts = stream.take(4)
            self.assertTrue(
                [line["value"] for line in puts]
                == [document_with_empty_line, long_text, huge_string]
            )

    @pytest.mark.full_only
    def test_a_long_poll_waits_for_a_commit_in_its_range_or_else_until_its_time_is_up(self):
        self.start_daemon()
        waiting = self.send_waiting_get("/changes?prefix=a&wait=300")

        self.commit(put("outside"))
        last = self.commit(put("a1"), put("a2"), put("a3"))

        self.assertEqual(
            [change["key"] for change in waiting.response().json()["changes"]], ["a1", "a2", "a3"]
        )
        self.assertEqual(
            self.request("GET", "/changes?wait=1").json(),
            {"changes": [], "history": self.history, "revision": last},
        )

    @pytest.mark.full_only
    @pytest.mark.unforced  # a poll that is denied memory ends earlier
    def test_a_long_poll_ends_with_the_whole_commit_that_reaches_its_limit_or_4_mib(self):
        self.start_daemon()
        self.poll("")  # before the first subscriber, a flush would discard the changes
        one_change = self.commit(put("z"))
        three_changes = self.commit(put("a1"), put("a2"), put("a3"))
        large = [self.commit(put("large", bytes(2 * MIB))) for _ in range(4)]

        for case, query, change_count, position in (
            ("the limit is between commits", "limit=1", 1, one_change),
            ("the limit is within a commit", "limit=2", 1 + 3, three_changes),
            ("the second large value exceeds 4 MiB", "", 1 + 3 + 2, large[1]),
            ("nothing matches, so all is skipped", "key=y", 0, large[-1]),
        ):
            with self.subTest(case):
                page = self.poll("&".join(filter(None, ("since=0", query))))

                self.assertEqual((len(page["changes"]), page["revision"]), (change_count, position))


@pytest.mark.quick
@pytest.mark.full_only
class Refusals(RouteCase):
    """No test writes to the daemon that these share, so its store has the revision 0."""

    def tearDown(self):
        self.daemon.until(
            lambda: self.stats()["server"]["waiting"]["now"] == 0,
            "a refused request still counts as waiting",
        )

    def test_an_invalid_parameter_of_changes_gets_400(self):
        for mistake, queries in {
            "since is not HISTORY.REVISION": [
                "since=",
                "since=x",
                "since=1.1",
                "since=%s." % OTHER_HISTORY,
                "since=" + "9" * 20,
            ],
            "out of range": [
                "key=",
                "wait=301",
                "wait=0&limit=1001",
                "heartbeat=0",
                "start=b&end=a",
            ],
            "they exclude each other": ["since=0&initial=true", "key=a&prefix=a"],
            "only for streams": ["wait=0&initial=true", "wait=0&heartbeat=1"],
            "only for long polls": ["limit=1"],
            "only for /kv/range": ["reverse=true"],
        }.items():
            for query in queries:
                with self.subTest(mistake, query=query):
                    self.assert_rejected_but_open(
                        "GET", "/changes?" + query, 400, code="invalid_parameter"
                    )

    def test_a_position_that_this_store_never_had_gets_410_and_where_to_begin_instead(self):
        history = self.stats()["store"]["history"]

        for case, since in {
            "a future revision": "1",
            "another history": OTHER_HISTORY + ".0",
            "a history of zeros": "0" * 16 + ".0",
        }.items():
            with self.subTest(case):
                problem = self.assert_rejected_but_open(
                    "GET", "/changes?since=" + since, 410, code="history_changed"
                )

                self.assertEqual((problem["history"], problem["oldest_revision"]), (history, 0))

    def test_a_count_cannot_wait_and_no_read_for_more_than_300_seconds(self):
        self.assert_rejected_but_open("GET", "/kv/range?wait=1&count_only=true", 400)
        self.assert_rejected_but_open("GET", "/kv/k?wait=301", 400)


@pytest.mark.quick
class WaitingReads(FeedCase):
    def test_a_waiting_read_ends_only_with_the_commit_that_it_waits_for(self):
        self.start_daemon()
        self.commit(put("k"), put("lock"), put("p/1"))
        for_change = self.send_waiting_get("/kv/k?wait=300", self.if_changed("/kv/k"))
        for_creation = self.send_waiting_get("/kv/new?wait=300")
        for_deletion = self.send_waiting_get("/kv/lock?wait=300", [("If-None-Match", "*")])
        for_first_item = self.send_waiting_get("/kv/range?prefix=q/&wait=300")
        for_other_page = self.send_waiting_get(
            "/kv/range?prefix=p/&wait=300", self.if_changed("/kv/range?prefix=p/")
        )

        self.commit(put("k2"), put("lock"), put("q0"), delete("p/absent"))  # only near misses
        awaited = self.commit(put("k"), put("new"), delete("lock"), put("q/1"), put("p/2"))

        for conn in (for_change, for_creation, for_first_item, for_other_page):
            answer = conn.response()
            self.assertEqual((answer.status, answer.json().get("revision")), (200, awaited), answer)
        self.assert_problem(for_deletion.response(), 404)
        # The connection can be used again, and a read of a key that exists does not wait.
        self.assertEqual(for_change.request("GET", "/kv/k?wait=300").status, 200)
        self.wait_for_subscribers(0)

    @pytest.mark.full_only
    def test_an_expiry_ends_the_wait_although_it_is_no_commit(self):
        self.start_daemon()
        self.commit(put("lock", ttl_ms=300), put("s/folder/1", ttl_ms=600), put("s/stays", ttl=900))
        listing = "/kv/range?prefix=s/&delimiter=/"

        lock = self.request("GET", "/kv/lock?wait=300", headers=[("If-None-Match", "*")])
        page = self.request("GET", listing)
        if page.json()["count"] == 2:  # on a slow machine, the folder's key may be gone already
            page = self.request(
                "GET", listing + "&wait=300", headers=[("If-None-Match", page.header("ETag"))]
            )

        self.assertEqual(lock.status, 404)
        self.assertEqual([item["key"] for item in page.json()["items"]], ["s/stays"])

    @pytest.mark.full_only
    def test_waiting_counts_neither_towards_timeouts_nor_as_latency(self):
        wait_s = 3  # longer than each of the timeouts
        self.start_daemon("--stream-timeout=1s", "--stream-idle=1s", "--idle-timeout=1s")
        stream = self.follow()

        range_read = self.send_waiting_get("/kv/range?wait=%d" % wait_s)
        self.assertEqual(self.request("GET", "/kv/k?wait=%d" % wait_s).status, 404)
        self.assertEqual(range_read.response().json()["items"], [])

        latency_sums = re.findall(
            r'^varve_http_request_duration_seconds_sum\{.*"/kv.*\} (\S+)$',
            self.request("GET", "/metrics").body.decode(),
            re.M,
        )
        self.assertLess(sum(map(float, latency_sums)), wait_s)  # so neither wait is included
        self.commit(put("k"))
        _, change = stream.take(2)  # the stream is still open
        self.assertEqual(change["key"], "k")


class Ends(FeedCase):
    """How and when the server ends or refuses a subscriber."""

    def test_a_shutdown_ends_all_subscribers_and_waits_without_waiting_for_the_drain_delay(self):
        self.start_daemon("--drain-delay=60s")
        self.addCleanup(self.daemon.wait_for_exit)
        self.addCleanup(self.daemon.signal, signal.SIGINT)  # cuts the delay short
        stream = self.follow()
        poll = self.send_waiting_get("/changes?wait=300")
        read = self.send_waiting_get("/kv/k?wait=300")

        self.daemon.signal(signal.SIGTERM)

        self.assertEqual(list(stream)[1:], [{"op": "end", "code": "draining"}])
        self.assertEqual(poll.response().json()["changes"], [])
        self.assertEqual(read.response().status, 404)

    def test_a_server_that_drains_sends_new_subscribers_and_waits_elsewhere(self):
        """A client pauses or fails over after a 503. After a stream or a wait that has merely
        ended, it would ask the same node again at once."""
        self.start_daemon("--drain-delay=60s")
        self.addCleanup(self.daemon.wait_for_exit)
        self.addCleanup(self.daemon.signal, signal.SIGINT)  # cuts the delay short
        self.daemon.signal(signal.SIGTERM)
        self.daemon.until(lambda: not self.daemon.responds_ok("/health/ready"))

        for target in ("/changes", "/changes?wait=300", "/kv/k?wait=300"):
            with self.subTest(target):
                answer = self.request("GET", target)

                self.assertEqual((answer.status, answer.json()["code"]), (503, "draining"))
                self.assertIsNotNone(answer.header("Retry-After"))
        self.assertEqual(self.request("GET", "/kv/k").status, 404)  # it still serves all else

        for_browser = self.request("GET", "/changes", None, ACCEPT_EVENTS)
        # An EventSource would give up after a 503, so it gets a stream without events.
        self.assertEqual(for_browser.status, 200)
        self.assertNotIn(b"data:", for_browser.body)

    ROOT_TOKEN_LINE = "root read,write,admin %s\n" % digest("root")

    def start_with_tokens_root_and_app(self, *args):
        """The token "app" may read the prefix "a". The helpers' own requests use "root"."""
        self.token_file = os.path.join(self.enterContext(tempfile.TemporaryDirectory()), "tokens")
        write_private(
            self.token_file, self.ROOT_TOKEN_LINE + "app read %s prefix=a\n" % digest("app")
        )
        self.authorization = bearer_token("root")
        self.start_daemon("--token-file", self.token_file, *args)

    def test_one_token_gets_only_half_of_the_places_for_subscribers(self):
        self.start_with_tokens_root_and_app("--max-connections=16")
        places = 16 * 3 // 4  # subscribers may have three quarters of the connections
        app = bearer_token("app")

        streams = [self.follow("prefix=a", app) for _ in range(places // 2)]

        for target in ("/changes?key=a", "/kv/a?wait=1"):
            self.assert_problem(self.daemon.request("GET", target, None, app), 503, "busy")
        self.send_waiting_get("/kv/k?wait=300", bearer_token("root"))  # another token gets one

        # Once one of its streams has ended, the token can open another.
        streams.pop().conn.close()
        self.wait_for_subscribers(len(streams) + 1)  # with that of root
        self.follow("prefix=a", app)

    def test_revoking_a_token_ends_its_streams_and_waiting_reads_but_no_others(self):
        self.start_with_tokens_root_and_app()
        app = bearer_token("app")
        app_stream, root_stream = self.follow("prefix=a", app), self.follow("", self.authorization)
        app_reads = [
            self.send_waiting_get(target + "wait=300", app)
            for target in ("/changes?key=a&", "/kv/a?", "/kv/range?prefix=a&")
        ]

        write_private(self.token_file, self.ROOT_TOKEN_LINE)
        self.daemon.signal(signal.SIGHUP)

        self.assertEqual(list(app_stream)[1:], [{"op": "end", "code": "invalid_token"}])
        for conn in app_reads:
            self.assert_problem(conn.response(), 401, "invalid_token")
        self.commit(put("a"))
        _, change = root_stream.take(2)
        self.assertEqual(change["key"], "a")

    def test_subscribers_and_waiting_reads_leave_a_quarter_of_the_connections_free(self):
        """Otherwise they could lock out the very writer that they wait for."""
        self.start_daemon("--max-connections=16")
        places = 16 * 3 // 4

        conns = [self.follow().conn for _ in range(places - 2)]
        conns += map(self.send_waiting_get, ("/kv/k?wait=300", "/changes?wait=300"))

        for target in ("/changes", "/changes?wait=1", "/kv/k?wait=1", "/kv/range?wait=1"):
            self.assert_problem(self.request("GET", target), 503, "busy")
        self.assertEqual(self.poll("")["changes"], [])  # a poll that does not wait is served

        for conn in conns:
            conn.close()
        self.wait_for_subscribers(0)
        changes = self.stats()["changes"]
        self.assertEqual((changes["followers"], changes["watches"]), (0, 0))

    def test_a_subscriber_that_falls_behind_the_kept_changes_is_told_and_sees_no_gap(self):
        self.start_daemon("--changes-keep-bytes=1MiB", "--memtable-bytes=1MiB", "--stream-idle=10m")
        stream = self.follow(conn=self.connect_with_small_buffer())

        # The server discards at least the first 15 of 20 MiB, far more than sockets can buffer.
        revisions = [self.commit(put("k", random.randbytes(256 * KIB))) for _ in range(20 * 4)]
        self.flush()
        self.daemon.until(lambda: self.stats()["changes"]["oldest_revision"] > revisions[15 * 4])

        self.assert_rejected("GET", "/changes?since=0", 410, code="history_gone")
        _, *puts, end = stream
        self.assertEqual([line["revision"] for line in puts], revisions[: len(puts)])
        self.assertEqual(end, {"op": "end", "code": "history_gone"})

    def test_a_subscriber_that_reads_nothing_is_disconnected_after_stream_idle(self):
        self.start_daemon("--stream-idle=1s")
        self.follow(conn=self.connect_with_small_buffer())

        self.commit(put("k", bytes(MIB)))  # more than its buffer takes

        self.wait_for_subscribers(0)

    @not_under_tsan("test_quotas.py has the same wait")
    def test_a_long_poll_waits_for_response_memory_but_a_stream_does_not(self):
        self.start_daemon("--responses-in-flight-bytes=1MiB", "--response-min-rate=0")
        self.poll("")
        self.commit(put("k", bytes(12 * MIB)))  # exceeds that memory, and the socket buffers
        long_poll = make_request("GET", "/changes?since=0&wait=0")

        with self.connect_with_small_buffer() as stalled:
            stalled.send(long_poll)
            stalled.read_until(b"\r\n\r\n")  # it never reads the body, which keeps the memory
            second = self.enterContext(self.connect())
            second.send(long_poll)

            self.daemon.until(lambda: self.stats()["server"]["requests_in_line"] == 1)
            _, change = self.follow("since=0").take(2)
            self.assertEqual(change["key"], "k")

        self.assertEqual(second.response().json()["changes"][0]["key"], "k")


class Copies(FeedCase):
    def commit_random_batches(self, seed):
        source = random.Random(seed)

        def random_op():
            if source.random() < 0.9:
                return put(
                    "k%d" % source.randrange(50), source.randbytes(source.choice((1, 900, 40000)))
                )
            return {"op": "delete_range", "prefix": "k%d" % source.randrange(10)}

        for _ in range(budget_choose(50, 200, 5000)):
            self.commit(*(random_op() for _ in range(source.randint(1, 4))))

    def copy_with_random_disconnects(self, last_key, headers, seed):
        """Follows the store until `last_key` arrives, and returns {key: value in base64}. Like a
        real client, it applies only whole commits, and resumes after the last of those."""
        items, source, query = {}, random.Random(seed), "initial=true"
        while last_key not in items:
            stream, pending = Stream(self.daemon, query, headers), []
            for line in stream:
                pending.append(line)
                if "more" not in line:
                    for change in pending:
                        apply_change(items, change)
                    query, pending = "since=%s.%d" % (self.history, line["revision"]), []
                if last_key in items or source.random() < 0.02:
                    break
            stream.conn.close()
        return items

    @pytest.mark.many_writers
    def test_subscribers_that_often_disconnect_and_resume_end_with_an_exact_copy(self):
        self.start_daemon("--memtable-bytes=256KiB")  # so that there are many flushes

        with concurrent.futures.ThreadPoolExecutor(max_workers=3 + 2) as pool:
            writers = [pool.submit(self.commit_random_batches, seed) for seed in range(3)]
            by_lines = pool.submit(self.copy_with_random_disconnects, "last", (), seed=0)
            by_events = pool.submit(
                self.copy_with_random_disconnects, "last", ACCEPT_EVENTS, seed=1
            )
            concurrent.futures.wait(writers)
            self.commit(put("last"))

        for writer in writers:
            writer.result()  # raises its failure
        store = {item["key"]: item["value"] for item in self.scan("")["items"]}
        self.assertTrue(by_lines.result() == store, "the copy by NDJSON differs")
        self.assertTrue(by_events.result() == store, "the copy by Server-Sent Events differs")


def apply_change(items, line):
    if line["op"] == "put":
        items[line["key"]] = line["value"]
    elif line["op"] == "delete_range":
        for key in [key for key in items if line["start"] <= key < line["end"]]:
            del items[key]
