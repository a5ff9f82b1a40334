"""Whole ranges: counts and streams."""

import glob
import json
import os
import random
import shutil
import socket
import struct
import threading
import time

import pytest

from constants import BATCH_OPS_MAX
from harness import (ACCEPT_NDJSON, Case, Daemon, b64, budget_choose, make_request, percent, until,
                     url64)

pytestmark = pytest.mark.concurrent


def load(daemon, count, value=""):
    """Keys n/0000000 and so on, not synced."""
    for start in range(0, count, BATCH_OPS_MAX):
        ops = [{"op": "put", "key": "n/%07d" % number, "value": value}
               for number in range(start, min(count, start + BATCH_OPS_MAX))]
        answer = daemon.request("POST", "/kv/batch?sync=false", {"ops": ops})
        if answer.status != 200:
            raise AssertionError(answer)


def stream_request(query=""):
    return make_request("GET", "/kv/range?" + query, headers=ACCEPT_NDJSON)


def cut_off(daemon, reason):
    return metric(daemon, 'varve_scans_cut_off_total{reason="%s"}' % reason)


def metric(daemon, name):
    for line in daemon.request("GET", "/metrics").body.decode().splitlines():
        if line.startswith(name + " "):
            return int(line.split()[-1])
    raise AssertionError("no metric " + name)


@pytest.mark.quick
class Count(Case):
    def setUp(self):
        super().setUp()
        self.batch([{"op": "put", "key": "%s%03d" % (self.prefix, number), "value": b64(b"v")}
                    for number in range(250)])

    def below(self):
        return "prefix=" + percent(self.key())

    def count(self, query):
        answer = self.request("GET", "/kv/range?count_only=true&" + query)
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(answer.header("Content-Type"), "application/json")
        self.assertEqual(sorted(answer.json()), ["bytes", "count", "revision"])
        return answer.json()["count"]

    def test_bytes(self):
        self.put(self.key("large"), bytes(100000))
        answer = self.request("GET", "/kv/range?count_only=true&" + self.below())
        self.assertEqual(answer.json()["bytes"],
                         250 * (len(self.key("000")) + 1) + len(self.key("large")) + 100000)

    def test_whole_range(self):
        self.assertEqual(self.count(self.below()), 250)
        self.assertEqual(self.count(self.below() + "&reverse=true&keys_only=true&encoding=utf8"),
                         250)
        self.assertEqual(self.count("start=%s&end=%s" % (percent(self.key("010")),
                                                         percent(self.key("020")))), 10)
        self.assertEqual(self.count("prefix=" + percent(self.key("x"))), 0)
        self.assertEqual(self.count("start=a&end=a"), 0)
        self.assertGreaterEqual(self.count(""), 250)

    def test_deleted_keys_do_not_count(self):
        for number in range(0, 250, 10):
            self.delete(self.key("%03d" % number))
        self.assertEqual(self.count(self.below()), 225)

    def test_revision(self):
        revision = self.put(self.key("new"), b"")
        answer = self.request("GET", "/kv/range?count_only=true&" + self.below())
        self.assertGreaterEqual(answer.json()["revision"], revision)
        self.assertEqual(answer.json()["count"], 251)

    def test_count_only_off_returns_a_page(self):
        self.assertEqual(self.scan("count_only=false&limit=3&" + self.below())["count"], 3)

    def test_head(self):
        target = "/kv/range?count_only=true&" + self.below()
        with self.connect() as conn:
            answer = conn.request("HEAD", target)
            self.assertEqual((answer.status, answer.header("Content-Type")),
                             (200, "application/json"))
            self.assertTrue(conn.wait_closed())

    def test_not_with_limit_or_cursor(self):
        cursor = self.scan("limit=1&" + self.below())["next_cursor"]
        for query in ("limit=5", "cursor=" + percent(cursor.encode())):
            self.assert_rejected_but_open("GET", "/kv/range?count_only=true&" + query, 400,
                                          code="invalid_parameter", names="count_only")

    def test_refused(self):
        for query in ("count_only", "count_only=1", "count_only=", "count_only=TRUE"):
            self.assert_rejected_but_open("GET", "/kv/range?" + query, 400, names="count_only")
        self.assert_rejected_but_open("GET", "/kv/range?count_only=true&start=b&end=a", 400)
        self.assert_rejected_but_open("GET", "/kv/range?count_only=true", 406,
                                      headers=[("Accept", "text/plain")])

    def test_connection_continues(self):
        with self.connect() as conn:
            for _ in range(3):
                target = "/kv/range?count_only=true&" + self.below()
                self.assertEqual(conn.request("GET", target).json()["count"], 250)
                self.assertEqual(conn.request("GET", "/health/live").status, 200)

    def test_metrics(self):
        until(lambda: metric(self.daemon, "varve_scans") == 0)
        self.assertEqual(metric(self.daemon, "varve_scans_limit"), 64)
        before = self.request("GET", "/stats").json()["ops"]["scan"]["count"]
        self.count(self.below())
        self.assertEqual(self.request("GET", "/stats").json()["ops"]["scan"]["count"], before + 1)


class CountOfMany(Case):
    """The tests use their own daemon with so many keys that they can send other requests during
    a count."""

    KEYS = budget_choose(20000, 100000, 200000)

    @classmethod
    def setUpClass(cls):
        cls.daemon = Daemon(["--max-streams", "48"]).start()
        load(cls.daemon, cls.KEYS)

    @classmethod
    def tearDownClass(cls):
        cls.daemon.stop()
        cls.daemon.remove()

    def setUp(self):
        self.prefix = "t/"

    def test_cancelled_when_the_client_disconnects(self):
        """The server checks for closed connections at intervals. If a count ends before a check,
        the test repeats it."""
        gone = 'varve_scans_cut_off_total{reason="client_gone"}'

        def try_it():
            connections = [self.connect() for _ in range(40)]
            for conn in connections:
                conn.send(b"GET /kv/range?count_only=true HTTP/1.1\r\nHost: localhost\r\n\r\n")
            for conn in connections:
                conn.close()
            until(lambda: metric(self.daemon, "varve_scans") == 0)
            return metric(self.daemon, gone) > 0
        until(try_it)
        self.assertEqual(metric(self.daemon, "varve_iterators"), 0)

    def test_no_more_than_the_limit(self):
        """More counts than the limit take turns."""
        connections = [self.enterContext(self.connect()) for _ in range(100)]
        for conn in connections:
            conn.send(b"GET /kv/range?count_only=true HTTP/1.1\r\nHost: localhost\r\n\r\n")
        for conn in connections:
            self.assertLessEqual(metric(self.daemon, "varve_scans"), 48)
            self.assertEqual(conn.response().json()["count"], self.KEYS)


@pytest.mark.quick
class Stream(Case):
    def setUp(self):
        super().setUp()
        self.names = ["%03d" % number for number in range(250)]
        self.batch([{"op": "put", "key": self.prefix + name, "value": b64(name.encode())}
                    for name in self.names])

    def below(self):
        return "prefix=" + percent(self.key())

    def stream(self, query):
        """Returns the items and the last line."""
        answer = self.request("GET", "/kv/range?" + query, headers=ACCEPT_NDJSON)
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(answer.header("Content-Type"), "application/x-ndjson")
        self.assertEqual(answer.body[-1:], b"\n")
        lines = [json.loads(line) for line in answer.body.decode().split("\n")[:-1]]
        last = lines.pop()
        more = {"next_cursor"} if last["truncated"] else set()
        self.assertEqual(set(last), {"count", "revision", "truncated"} | more)
        self.assertEqual(last["count"], len(lines))
        return lines, last

    def test_items_are_those_of_pages(self):
        for query in ("", "&reverse=true", "&keys_only=true", "&encoding=utf8",
                      "&encoding=utf8&reverse=true"):
            items, last = self.stream(self.below() + query)
            self.assertEqual(items, self.scan(self.below() + query + "&limit=1000")["items"])
            self.assertIs(last["truncated"], False)
            self.assertEqual(len(items), 250)

    def test_bounds(self):
        query = "start64=%s&end=%s" % (url64(self.key("010")), percent(self.key("013")))
        self.assertEqual([item["key"] for item in self.stream(query)[0]],
                         [self.prefix + name for name in ("010", "011", "012")])

    def test_empty(self):
        for query in ("prefix=" + percent(self.key("x")), "start=a&end=a"):
            items, last = self.stream(query)
            self.assertEqual((items, last["count"], last["truncated"]), ([], 0, False))

    def test_values_of_all_sizes(self):
        source = random.Random(3)
        values = [source.randbytes(size) for size in (0, 1, 100, 98304, 98305, 131072, 400000,
                                                      1 << 20, 5, 3 << 20, 1)]
        for number, value in enumerate(values):
            self.put(self.key("v/%02d" % number), value)
        self.put(self.key("v/t"), ("\x01\"\\é" * 50000).encode())
        items = self.stream("prefix=" + percent(self.key("v/")))[0]
        self.assertEqual([item["value"] for item in items[:-1]], [b64(value) for value in values])
        items = self.stream("encoding=utf8&prefix=" + percent(self.key("v/t")))[0]
        self.assertEqual(items[0]["value"], "\x01\"\\é" * 50000)
        for number in range(len(values)):
            self.delete(self.key("v/%02d" % number))

    def test_binary_keys_and_expiry(self):
        self.put(self.key("z\xff").replace(b"\xc3\xbf", b"\xff"), b"")
        self.put(self.key("z0"), b"", "?ttl=1000")
        items = self.stream("prefix=" + percent(self.key("z")))[0]
        self.assertIn("expires_at", items[0])
        self.assertEqual(items[1]["key64"], url64(self.key("z") + b"\xff"))

    def test_limit_and_cursor(self):
        items, last = self.stream(self.below() + "&limit=100")
        self.assertEqual((len(items), last["truncated"]), (100, True))
        rest, end = self.stream("cursor=" + percent(last["next_cursor"].encode()))
        self.assertEqual([item["key"] for item in items + rest],
                         [self.prefix + name for name in self.names])
        self.assertIs(end["truncated"], False)
        page = self.scan("limit=1&cursor=" + percent(last["next_cursor"].encode()))
        self.assertEqual(page["items"], rest[:1])
        items, last = self.stream(self.below() + "&limit=250")
        self.assertEqual((len(items), last["truncated"]), (250, False))
        self.assertEqual(len(self.stream(self.below() + "&limit=99999999999")[0]), 250)

    def test_refused(self):
        for query in ("limit=0", "limit=x", "start=b&end=a", "colour=1", "cursor=x", "raw"):
            self.assert_rejected_but_open("GET", "/kv/range?" + query, 400, headers=ACCEPT_NDJSON)
        self.assert_rejected_but_open("GET", "/kv/range?count_only=true", 406,
                                      headers=ACCEPT_NDJSON)

    def test_accept(self):
        for accept, kind in (("application/x-ndjson;q=0.5, application/json", "application/json"),
                             ("application/x-ndjson, application/json;q=0.5",
                              "application/x-ndjson"),
                             ("*/*", "application/json"), ("application/*", "application/json")):
            answer = self.request("GET", "/kv/range?" + self.below(),
                                  headers=[("Accept", accept)])
            self.assertEqual(answer.header("Content-Type"), kind)

    def test_head(self):
        with self.connect() as conn:
            answer = conn.request("HEAD", "/kv/range?" + self.below(), headers=ACCEPT_NDJSON)
            self.assertEqual((answer.status, answer.header("Content-Type")),
                             (200, "application/x-ndjson"))
            self.assertIsNone(answer.header("Transfer-Encoding"))
            self.assertTrue(conn.wait_closed())

    def test_connection_continues(self):
        with self.connect() as conn:
            conn.send(3 * stream_request(self.below()) + make_request("GET", "/health/live"))
            bodies = {conn.response().body for _ in range(3)}
            self.assertEqual(len(bodies), 1)
            self.assertEqual(conn.response().json(), {"status": "ok"})

    def test_http_1_0(self):
        with self.connect() as conn:
            conn.send(make_request("GET", "/kv/range?" + self.below(), headers=ACCEPT_NDJSON,
                                   version="HTTP/1.0"))
            answer = conn.response()
        self.assertEqual(answer.header("Transfer-Encoding"), None)
        self.assertEqual(json.loads(answer.body.splitlines()[-1])["count"], 250)

    def test_metrics(self):
        names = ("varve_streams_started_total", "varve_stream_items_total")
        before = [metric(self.daemon, name) for name in names]
        self.stream(self.below())
        self.assertEqual([metric(self.daemon, name) for name in names],
                         [before[0] + 1, before[1] + 250])
        until(lambda: metric(self.daemon, "varve_scans") == 0)


class StreamOfMany(Case):
    """These tests use their own daemons, with more data than fits into the buffers of a
    connection. The keys are loaded once, and each daemon gets a copy of the store."""

    KEYS = budget_choose(3000, 10000, 20000)
    VALUE = "x" * budget_choose(4000, 1000, 1000)
    LONGEST = (KEYS + 1) * (len(VALUE) * 4 // 3 + 100)

    @classmethod
    def setUpClass(cls):
        cls.loaded = Daemon().start()
        cls.addClassCleanup(cls.loaded.remove)
        load(cls.loaded, cls.KEYS, b64(cls.VALUE.encode()))
        cls.loaded.stop()

    def begin(self, *args):
        daemon = Daemon(["--stream-idle=60m", "--response-min-rate=0", "--drain-delay=0", *args])
        self.addCleanup(daemon.remove)
        shutil.copytree(self.loaded.data_dir, daemon.data_dir)
        return daemon.start()

    def setUp(self):
        self.prefix = "t/"

    def open_stream(self, daemon):
        """Opens a stream and reads only its beginning."""
        conn = daemon.connect()
        self.addCleanup(conn.close)
        conn.send(stream_request())
        head = conn.read_until(b"\r\n\r\n")
        self.assertIn(b"200 OK", head)
        return conn

    def send_waiting(self, daemon):
        """Asks for a stream, and returns the connection once the request waits in line."""
        conn = self.enterContext(daemon.connect())
        conn.send(stream_request())
        until(lambda: metric(daemon, "varve_requests_in_line") == 1)
        return conn

    def assert_cut_off(self, conn):
        """Checks that the stream ends without a last line and without a last chunk."""
        rest = conn.read_to_end()
        self.assertLess(len(rest), self.LONGEST)
        self.assertFalse(rest.endswith(b"0\r\n\r\n"))
        self.assertNotIn(b'"truncated"', rest)

    def assert_all_gone(self, daemon):
        until(lambda: metric(daemon, "varve_scans") == 0)
        self.assertEqual(metric(daemon, "varve_iterators"), 0)
        self.assertEqual(metric(daemon, "varve_http_response_bytes_in_flight"), 0)

    def test_slow_stream_sees_one_snapshot(self):
        daemon = self.begin()
        conn = self.open_stream(daemon)
        daemon.request("PUT", "/kv/z?sync=false", {"value": ""})
        daemon.request("DELETE", "/kv/n/%07d" % (self.KEYS - 1))
        self.assertGreater(metric(daemon, "varve_iterators"), 0)
        lines = conn.read_chunks().splitlines()
        last = json.loads(lines.pop())
        self.assertEqual((last["count"], last["truncated"]), (self.KEYS, False))
        self.assertEqual([json.loads(line)["key"] for line in lines],
                         ["n/%07d" % number for number in range(self.KEYS)])
        self.assert_all_gone(daemon)
        daemon.stop()

    def test_client_that_does_not_read(self):
        # With a minimum rate, a few bytes that the client's kernel takes late would count as slow.
        daemon = self.begin("--stream-idle", "200ms", "--body-min-rate", "0")
        conn = self.open_stream(daemon)
        until(lambda: cut_off(daemon, "idle") == 1)
        self.assert_cut_off(conn)
        self.assert_all_gone(daemon)
        daemon.stop()

    def test_stream_that_takes_too_long(self):
        daemon = self.begin("--stream-timeout", "3s")
        conn = self.open_stream(daemon)
        until(lambda: cut_off(daemon, "timeout") == 1)
        self.assert_cut_off(conn)
        self.assert_all_gone(daemon)
        daemon.stop()

    def test_client_that_disconnects(self):
        daemon = self.begin()
        connections = [self.open_stream(daemon) for _ in range(8)]
        for conn in connections:
            conn.close()
        until(lambda: cut_off(daemon, "client_gone") == 8)
        self.assert_all_gone(daemon)
        daemon.stop()

    def test_shutdown_interrupts_streams(self):
        daemon = self.begin("--drain-timeout", "100ms")
        conn = self.open_stream(daemon)
        daemon.stop()
        self.assert_cut_off(conn)

    def test_no_more_than_the_limit(self):
        daemon = self.begin("--max-streams", "2")
        connections = [self.open_stream(daemon) for _ in range(2)]
        late = self.send_waiting(daemon)
        self.assertEqual(daemon.request("GET", "/kv/range?count_only=true").status, 200)
        connections[0].close()
        self.assertEqual(len(late.response().body.splitlines()), self.KEYS + 1)
        connections[1].close()
        self.assert_all_gone(daemon)
        daemon.stop()

    def test_slow_stream_is_closed_for_a_new_one(self):
        daemon = self.begin("--max-streams", "2", "--response-min-rate", "1GiB")
        connections = [self.open_stream(daemon) for _ in range(2)]
        self.assertEqual(daemon.request("GET", "/kv/range?limit=1", headers=ACCEPT_NDJSON).status,
                         200)
        self.assertGreater(cut_off(daemon, "slow"), 0)
        for conn in connections:
            conn.close()
        self.assert_all_gone(daemon)
        daemon.stop()

    def test_minimum_rate(self):
        daemon = self.begin("--stream-idle", "1s", "--body-min-rate", "1GiB")
        conn = self.open_stream(daemon)
        while cut_off(daemon, "slow") + cut_off(daemon, "idle") == 0:
            self.assertTrue(conn.socket.recv(1000))  # makes progress, but too slowly
        conn.close()
        self.assert_all_gone(daemon)
        daemon.stop()

    def test_budget_of_responses(self):
        daemon = self.begin("--responses-in-flight-bytes", "400000")
        conn = self.open_stream(daemon)
        late = self.send_waiting(daemon)
        conn.close()
        self.assertEqual(late.response().status, 200)
        self.assert_all_gone(daemon)
        daemon.stop()

    def test_many_concurrent_streams(self):
        daemon = self.begin()
        count = self.KEYS // 2
        query = "start=n/%07d&keys_only=true" % count
        expected = daemon.request("GET", "/kv/range?" + query, headers=ACCEPT_NDJSON).body
        self.assertEqual(expected.count(b"\n"), count + 1)
        wrong = []

        def read():
            with daemon.connect() as conn:
                for _ in range(budget_choose(2, 3, 3)):
                    answer = conn.request("GET", "/kv/range?" + query, headers=ACCEPT_NDJSON)
                    if answer.body != expected:
                        wrong.append(answer)
        threads = [threading.Thread(target=read) for _ in range(24)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(wrong, [])
        self.assert_all_gone(daemon)
        daemon.stop()

    def damage(self, daemon, place):
        """Flips a byte at `place`, a fraction of the table with the first keys."""
        self.assertEqual(daemon.request("POST", "/admin/compact?wait=true").status, 200)
        daemon.stop()
        tables = glob.glob(os.path.join(daemon.data_dir, "**", "*.sst"), recursive=True)
        self.assertTrue(tables)
        path = max(tables, key=os.path.getsize)
        with open(path, "r+b") as file:
            at = 32 + int(os.path.getsize(path) * place)  # the header has 32 bytes
            file.seek(at)
            byte = file.read(1)[0]
            file.seek(at)
            file.write(bytes([byte ^ 0x40]))
        daemon.start()

    def test_damage_in_the_middle(self):
        daemon = self.begin()
        self.damage(daemon, 0.5)
        conn = self.open_stream(daemon)
        self.assert_cut_off(conn)
        until(lambda: cut_off(daemon, "error") == 1)
        daemon.wait_for_log_lines("the stream was cut off after")
        self.assert_all_gone(daemon)
        self.assert_problem(daemon.request("GET", "/kv/range?count_only=true"), 500, "corruption")
        daemon.stop()

    def test_damage_at_the_start(self):
        daemon = self.begin()
        self.damage(daemon, 0.0001)
        self.assert_problem(daemon.request("GET", "/kv/range", headers=ACCEPT_NDJSON), 500,
                            "corruption")
        self.assert_all_gone(daemon)
        daemon.stop()

    RESET = (  # requests that are reset at any point
        make_request("GET", "/kv/range", headers=ACCEPT_NDJSON),
        make_request("GET", "/kv/range?count_only=true"),
        make_request("GET", "/kv/range?start=n/0000001&limit=1000"),
        make_request("GET", "/kv/n/0000001"),
        make_request("POST", "/kv/batch", b'{"ops":[{"op":"get","key":"n/0000002"}]}'),
        make_request("PUT", "/kv/half", b"{", [("Content-Length", "100")]),
        b"GET /kv/range HTTP/1.1\r\nHost: loc",
    )

    def test_resets_release_all_resources(self):
        daemon = self.begin()
        daemon.request("PUT", "/kv/long", random.Random(8).randbytes(3 << 20),
                       [("Content-Type", "application/octet-stream")])
        daemon.request("POST", "/admin/flush?wait=true")  # so streams start with a slow read
        source = random.Random(9)
        files = metric(daemon, "process_open_fds")
        for turn in range(budget_choose(15, 60, 60) * len(self.RESET)):
            which = turn % len(self.RESET)
            conn = daemon.connect()
            conn.send(self.RESET[which])
            if which < 5 and source.random() < 0.3:  # the others are incomplete requests
                conn.socket.recv(1)
            time.sleep(source.random() * 0.002)
            conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            conn.close()
        until(lambda: metric(daemon, "varve_http_connections") == 1)
        self.assert_all_gone(daemon)
        self.assertLess(metric(daemon, "process_open_fds"), files + len(self.RESET) * 10)
        daemon.stop()
