"""GET /changes in its three forms, and reads that wait.

No test sleeps to let a request arrive: /stats counts those that wait.
"""

import json
import random
import re
import signal
import socket
import threading

import pytest

from harness import (RECENT_MS, Case, Daemon, Response, b64, budget_choose, make_request,
                     not_under_tsan, parse_head, until)
from tokens import digest, write_private

pytestmark = pytest.mark.concurrent

EVENTS = [("Accept", "text/event-stream")]
OTHER_HISTORY = "0123456789abcdef"


class Stream:
    """The lines of a follower. The id of an event becomes the member "id".

    Heartbeats are left out unless the query asks for them. On a slow machine one may come between
    any two commits."""

    def __init__(self, daemon, query="", headers=(), conn=None):
        self.conn, self.text = conn or daemon.connect(), b""
        self.conn.send(make_request("GET", "/changes?" + query, None, headers))
        self.head = Response(*parse_head(self.conn.read_until(b"\r\n\r\n")), b"")
        assert self.head.status == 200, self.head
        self.end = b"\n\n" if self.head.header("Content-Type") == EVENTS[0][1] else b"\n"
        self.shows_heartbeats = "heartbeat=" in query

    def __iter__(self):
        return self

    def __next__(self):
        def wanted_line():
            line = self.read_line()
            return line if self.shows_heartbeats or line["op"] != "progress" else None
        return until(wanted_line, "only heartbeats arrive")

    def read_line(self):
        parts = [self.text]
        while self.end not in b"".join(parts[-2:]):
            parts.append(self.conn.read_exactly(int(self.conn.read_until(b"\r\n"), 16) + 2)[:-2])
            if not parts[-1]:
                assert not any(parts), "the stream ends inside a line"
                raise StopIteration
        line, _, self.text = b"".join(parts).partition(self.end)
        if self.end == b"\n":
            return json.loads(line)
        event = re.fullmatch(rb"(?:id: (.+)\n)?data: (.+)", line)
        return json.loads(event[2]) | ({"id": event[1].decode()} if event[1] else {})

    def take(self, count):
        return [next(self) for _ in range(count)]

    def through(self, op):
        lines = self.take(1)
        while lines[-1]["op"] != op:
            lines += self.take(1)
        return lines


def brief(lines):
    return [(line["op"], line.get("key"), line.get("revision"), line.get("more", False))
            for line in lines]


def put(key, value=b"v", **members):
    return {"op": "put", "key": key, "value": b64(value), **members}


class FeedCase(Case):
    """Each test has a daemon of its own."""

    token = []

    @classmethod
    def setUpClass(cls):
        pass

    def setUp(self):
        pass

    def start(self, *args):
        self.daemon = Daemon(args)
        self.addCleanup(self.daemon.remove)
        self.addCleanup(lambda: self.daemon.alive() and self.daemon.stop())
        self.daemon.start()
        self.history = self.stats()["store"]["history"]

    def request(self, method, target, body=None, headers=()):
        return self.daemon.request(method, target, body, [*self.token, *headers])

    def stats(self):
        return self.request("GET", "/stats").json()

    def write(self, *ops):
        return self.batch(list(ops), "?sync=false")["revision"]

    def follow(self, query="", headers=(), conn=None):
        stream = Stream(self.daemon, query, headers, conn)
        self.addCleanup(stream.conn.close)
        return stream

    def slow_connection(self):
        conn = self.connect()
        conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        return conn

    def poll(self, query):
        answer = self.request("GET", "/changes?wait=0&" + query)
        self.assertEqual(answer.status, 200, answer)
        return answer.json()

    def until_waiting(self, count):
        self.daemon.until(lambda: self.stats()["server"]["waiting"]["now"] == count,
                          "not %d requests wait" % count)

    def hold(self, target, headers=()):
        """Sends a request, and returns its connection once the request waits."""
        before, conn = self.stats()["server"]["waiting"]["now"], self.connect()
        self.addCleanup(conn.close)
        conn.send(make_request("GET", target, None, headers))
        self.until_waiting(before + 1)
        return conn

    def known(self, target):
        return [("If-None-Match", self.request("GET", target).header("ETag"))]


@pytest.mark.quick
class Forms(FeedCase):
    @pytest.mark.full_only
    def test_commits_arrive_in_order(self):
        self.start()
        stream = self.follow("prefix=a/")
        self.assertEqual([stream.head.header(n) for n in ("Cache-Control", "X-Accel-Buffering")],
                         ["no-store", "no"])
        self.assertEqual(next(stream), {"op": "start", "history": self.history, "revision": 0})
        a = self.write(put("a/1", ttl_ms=900001))
        self.assertEqual(next(stream), {"op": "put", **self.request("GET", "/kv/a/1").json(),
                                        "time_ms": RECENT_MS})
        b = self.write(put("a/2"), {"op": "delete", "key": "a/absent"}, put("b"))
        c = self.write({"op": "delete_range", "start": "a", "end": "c"})
        self.assertEqual(brief(stream.take(2)),
                         [("put", "a/2", b, True), ("delete", "a/absent", b, False)])
        self.assertEqual(next(stream),
                         {"op": "delete_range", "start": "a/", "end": "a0", "revision": c,
                          "time_ms": RECENT_MS})
        self.assertEqual(brief(self.poll("since=%s.%d&key=a/2" % (self.history, a))["changes"]),
                         [("put", "a/2", b, False), ("delete", "a/2", c, False)])
        self.assertEqual(self.follow("since=0&key=z&heartbeat=1").take(2)[1],
                         {"op": "progress", "revision": c})

    def test_bounds_narrow_the_prefix(self):
        self.start()
        self.write(put("a/1"), put("a/2"), put("b"))

        def changed_keys(bounds):
            return [change["key"] for change in self.poll("since=0&" + bounds)["changes"]]

        self.assertEqual(changed_keys("prefix=a/&start=a/2"), ["a/2"])
        self.assertEqual(self.request("GET", "/changes?wait=0&prefix=a/&start=b").status, 400)

    def test_initial_keys_are_one_snapshot(self):
        self.start("--max-streams=1", "--response-min-rate=0")
        value = random.randbytes(300000)
        old = [self.write(put("k%02d" % i, value)) for i in range(40)]
        stream = self.follow("initial=true", conn=self.slow_connection())
        self.assertEqual(brief(stream.take(1)), [("start", None, old[-1], True)])
        self.assertEqual(self.stats()["server"]["scans"]["streams_now"], 1)
        new = self.write(put("k39"))
        lines = stream.take(42)
        self.assertEqual(brief(lines), [("put", "k%02d" % i, old[i], True) for i in range(40)] +
                         [("synced", None, old[-1], False), ("put", "k39", new, False)])
        self.assertTrue(all(line["value"] == b64(value) for line in lines[:40]))
        self.assertEqual(self.follow("initial=true&key=k00&keys_only=true").take(2)[1],
                         {"op": "put", "key": "k00", "size": len(value), "revision": old[0],
                          "modified_at_ms": RECENT_MS, "more": True})

    def test_events_have_ids_on_positions(self):
        self.start()
        a, b = self.write(put("a")), self.write(put("b"), put("c"))
        ids = {n: "%s.%d" % (self.history, n) for n in (a, b)}
        lines = self.follow("initial=true", [*EVENTS, ("Last-Event-ID", ids[a])]).take(3)
        self.assertEqual([(line["op"], line.get("id")) for line in lines],
                         [("start", ids[a]), ("put", None), ("put", ids[b])])
        lines = self.follow("initial=true&key=a",
                            [*EVENTS, ("Last-Event-ID", OTHER_HISTORY + ".1")]).take(4)
        self.assertEqual(lines[0], {"op": "reset", "code": "history_changed"})
        self.assertEqual([(line["op"], line.get("id")) for line in lines[1:]],
                         [("start", None), ("put", None), ("synced", ids[b])])

    def test_no_value_breaks_a_line(self):
        self.start()
        streams = [self.follow("encoding=json", headers) for headers in ((), EVENTS)]
        texts = ['{"a":\n\n1}', "\u00e4\n" * 100000, '"%s"' % ("x" * (3 << 20))]
        for text in texts:
            self.write(put("k", text.encode()))
        for stream in streams:
            self.assertTrue([line["value"] for line in stream.take(4)[1:]] ==
                            [*texts[:2], texts[2][1:-1]])

    @pytest.mark.full_only
    def test_long_poll_ends_with_a_whole_commit(self):
        self.start()
        held = self.hold("/changes?prefix=a&wait=300")
        a, b = self.write(put("z")), self.write(put("a1"), put("a2"), put("a3"))
        self.assertEqual(len(held.response().json()["changes"]), 3)
        large = [self.write(put("large", bytes(2 << 20))) for _ in range(4)]
        for query, count, revision in (("since=0&limit=1", 1, a), ("since=0&limit=2", 4, b),
                                       ("since=0", 6, large[1]), ("since=0&key=y", 0, large[3])):
            page = self.poll(query)
            self.assertEqual((len(page["changes"]), page["revision"]), (count, revision), query)
        self.assertEqual(self.request("GET", "/changes?wait=1").json(),
                         {"changes": [], "history": self.history, "revision": large[3]})

    @pytest.mark.full_only
    def test_refusals(self):
        self.start()
        for query in ("since=", "since=x", "since=1.1", "since=%s." % OTHER_HISTORY, "key=",
                      "since=" + "9" * 20, "since=0&initial=true", "wait=0&initial=true",
                      "wait=0&heartbeat=1", "wait=301", "limit=1", "wait=0&limit=1001",
                      "heartbeat=0", "key=a&prefix=a", "start=b&end=a", "reverse=true"):
            self.assert_rejected_but_open("GET", "/changes?" + query, 400, code="invalid_parameter")
        for since in ("1", OTHER_HISTORY + ".0", "0" * 16 + ".0"):
            problem = self.assert_rejected_but_open("GET", "/changes?since=" + since, 410,
                                                    code="history_changed")
            self.assertEqual((problem["history"], problem["oldest_revision"]), (self.history, 0))
        self.assert_rejected_but_open("GET", "/kv/range?wait=1&count_only=true", 400)
        self.assert_rejected_but_open("GET", "/kv/k?wait=301", 400)
        self.until_waiting(0)


@pytest.mark.quick
class WaitingReads(FeedCase):
    def test_commit_in_the_range_ends_the_wait(self):
        self.start()
        self.write(put("k"), put("lock"), put("p/1"))
        held = [self.hold("/kv/k?wait=300", self.known("/kv/k")), self.hold("/kv/new?wait=300"),
                self.hold("/kv/lock?wait=300", [("If-None-Match", "*")]),
                self.hold("/kv/range?prefix=q/&wait=300"),
                self.hold("/kv/range?prefix=p/&wait=300", self.known("/kv/range?prefix=p/"))]
        self.write(put("k2"), put("lock"), put("q0"), {"op": "delete", "key": "p/absent"})
        last = self.write(put("k"), put("new"), {"op": "delete", "key": "lock"}, put("q/1"),
                          put("p/2"))
        self.assertEqual([(a.status, a.json().get("revision")) for a in
                          (conn.response() for conn in held)],
                         [(200, last), (200, last), (404, None), (200, last), (200, last)])
        self.assertEqual(held[0].request("GET", "/kv/k?wait=300").status, 200)
        self.until_waiting(0)

    @pytest.mark.full_only
    def test_expiry_ends_the_wait(self):
        self.start()
        self.write(put("lock", ttl_ms=300), put("s/a/1", ttl_ms=600), put("s/b", ttl=900))
        self.assertEqual(self.request("GET", "/kv/lock?wait=300", None,
                                      [("If-None-Match", "*")]).status, 404)
        target = "/kv/range?prefix=s/&delimiter=/"
        page = self.request("GET", target)
        if page.json()["count"] == 2:
            page = self.request("GET", target + "&wait=300", None,
                                [("If-None-Match", page.header("ETag"))])
        self.assertEqual([item["key"] for item in page.json()["items"]], ["s/b"])

    @pytest.mark.full_only
    def test_waiting_is_neither_latency_nor_overdue(self):
        self.start("--stream-timeout=1s", "--stream-idle=1s", "--idle-timeout=1s")
        stream, page = self.follow(), self.hold("/kv/range?wait=3")
        self.assertEqual(self.request("GET", "/kv/k?wait=3").status, 404)
        self.assertEqual(page.response().json()["items"], [])
        sums = re.findall(r'^varve_http_request_duration_seconds_sum\{.*"/kv.*\} (\S+)$',
                          self.request("GET", "/metrics").body.decode(), re.M)
        self.assertLess(sum(map(float, sums)), 3)  # of six seconds
        self.write(put("k"))
        self.assertEqual(stream.take(2)[1]["key"], "k")


class Ends(FeedCase):
    def test_shutdown_ends_all_before_the_drain_delay(self):
        self.start("--drain-delay=60s")
        self.addCleanup(self.daemon.wait_for_exit)
        self.addCleanup(self.daemon.signal, signal.SIGINT)  # cuts the delay short
        stream = self.follow()
        poll, read = self.hold("/changes?wait=300"), self.hold("/kv/k?wait=300")
        self.daemon.signal(signal.SIGTERM)
        self.assertEqual(list(stream)[1:], [{"op": "end", "code": "draining"}])
        self.assertEqual((poll.response().json()["changes"], read.response().status), ([], 404))
        self.assertEqual([line["op"] for line in self.follow("", EVENTS)], ["start", "end"])
        self.assertEqual(self.request("GET", "/kv/k?wait=300").status, 404)

    def start_with_tokens(self, *args):
        """Returns the token file, its line for root, and the header of the token for "a"."""
        folder = Daemon()
        self.addCleanup(folder.remove)
        path, root = folder.dir + "/tokens", "root read,write,admin %s\n" % digest("root")
        write_private(path, root + "app read %s prefix=a\n" % digest("app"))
        self.token, app = [("Authorization", "Bearer root")], [("Authorization", "Bearer app")]
        self.start("--token-file", path, *args)
        return path, root, app

    def test_one_token_gets_half_of_the_places(self):
        _, _, app = self.start_with_tokens("--max-connections=16")
        streams = [self.follow("prefix=a", app) for _ in range(6)]
        for target in ("/changes?key=a", "/kv/a?wait=1"):
            self.assert_problem(self.daemon.request("GET", target, None, app), 503, "busy")
        self.hold("/kv/k?wait=300", self.token)
        streams[0].conn.close()
        self.until_waiting(6)
        self.follow("prefix=a", app)

    def test_revoked_token(self):
        path, root, app = self.start_with_tokens()
        stream, other = self.follow("prefix=a", app), self.follow("", self.token)
        held = [self.hold(target + "wait=300", app)
                for target in ("/changes?key=a&", "/kv/a?", "/kv/range?prefix=a&")]
        write_private(path, root)
        self.daemon.signal(signal.SIGHUP)
        self.assertEqual(list(stream)[1:], [{"op": "end", "code": "invalid_token"}])
        for conn in held:
            self.assert_problem(conn.response(), 401, "invalid_token")
        self.write(put("a"))
        self.assertEqual(other.take(2)[1]["key"], "a")

    def test_quarter_of_the_connections_stays_free(self):
        self.start("--max-connections=16")
        conns = [self.follow().conn for _ in range(10)]
        conns += [self.hold("/kv/k?wait=300"), self.hold("/changes?wait=300")]
        for target in ("/changes", "/changes?wait=1", "/kv/k?wait=1", "/kv/range?wait=1"):
            self.assert_problem(self.request("GET", target), 503, "busy")
        self.assertEqual(self.poll("")["changes"], [])
        for conn in conns:
            conn.close()
        self.until_waiting(0)
        self.assertEqual([self.stats()["changes"][n] for n in ("followers", "watches")], [0, 0])

    def test_follower_that_falls_behind_is_told(self):
        self.start("--changes-keep-bytes=1MiB", "--memtable-bytes=1MiB", "--stream-idle=10m")
        stream = self.follow(conn=self.slow_connection())
        written = [self.write(put("k", random.randbytes(1 << 18))) for _ in range(80)]
        self.request("POST", "/admin/flush?wait=true")
        self.daemon.until(lambda: self.stats()["changes"]["oldest_revision"] > written[60])
        self.assert_rejected("GET", "/changes?since=0", 410, code="history_gone")
        _, *lines, end = stream
        self.assertEqual([line["revision"] for line in lines], written[:len(lines)])
        self.assertEqual(end, {"op": "end", "code": "history_gone"})

    def test_follower_that_reads_nothing_is_cut(self):
        self.start("--stream-idle=1s")
        self.follow(conn=self.slow_connection())
        self.write(put("k", bytes(1 << 20)))
        self.until_waiting(0)

    @not_under_tsan("test_quotas.py has the same wait")
    def test_long_poll_is_charged_to_the_response_budget(self):
        self.start("--responses-in-flight-bytes=1MiB", "--response-min-rate=0")
        self.poll("")
        self.write(put("k", bytes(12 << 20)))
        with self.slow_connection() as first:
            first.send(make_request("GET", "/changes?since=0&wait=0"))
            first.read_until(b"\r\n\r\n")
            second = self.enterContext(self.connect())
            second.send(make_request("GET", "/changes?since=0&wait=0"))
            self.daemon.until(lambda: self.stats()["server"]["requests_in_line"] == 1)
            self.assertEqual(self.follow("since=0").take(2)[1]["key"], "k")
        self.assertEqual(second.response().json()["changes"][0]["key"], "k")


class Copies(FeedCase):
    def test_copies_equal_the_store_beside_writers_and_hang_ups(self):
        self.start("--memtable-bytes=256KiB")
        copies = {}

        def write(source):
            for _ in range(budget_choose(50, 200, 5000)):
                self.write(*(put("k%d" % source.randrange(50), source.randbytes(
                    source.choice((1, 900, 40000)))) if source.random() < 0.9 else
                    {"op": "delete_range", "prefix": "k%d" % source.randrange(10)}
                    for _ in range(source.randint(1, 4))))

        def copy(name, headers):
            items, source, query = {}, random.Random(name), "initial=true"
            while "last" not in items:
                stream, pending = Stream(self.daemon, query, headers), []
                for line in stream:
                    pending.append(line)
                    if "more" not in line:
                        for each in pending:
                            apply(items, each)
                        query, pending = "since=%s.%d" % (self.history, line["revision"]), []
                    if "last" in items or source.random() < 0.02:
                        break
                stream.conn.close()
            copies[name] = items

        writers = [threading.Thread(target=write, args=(random.Random(i),)) for i in range(3)]
        readers = [threading.Thread(target=copy, args=each) for each in enumerate(((), EVENTS))]
        for thread in writers + readers:
            thread.start()
        for thread in writers:
            thread.join()
        self.write(put("last"))
        for thread in readers:
            thread.join()
        store = {item["key"]: item["value"] for item in self.scan("")["items"]}
        self.assertTrue(copies == {0: store, 1: store})


def apply(items, line):
    if line["op"] == "put":
        items[line["key"]] = line["value"]
    elif line["op"] == "delete_range":
        for key in [key for key in items if line["start"] <= key < line["end"]]:
            del items[key]
