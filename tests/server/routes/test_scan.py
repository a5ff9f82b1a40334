"""Whole ranges: counts, and streams in NDJSON."""

import glob
import json
import os
import random
import shutil
import socket
import struct
import time

import pytest

from constants import BATCH_OPS_MAX, KIB, MIB
from harness import ACCEPT_NDJSON, RAW, Daemon, b64, budget_choose, percent, until, url64
from http_client import make_request
from probes import metric
from route_case import TABLE_HEADER_BYTES, RouteCase, run_in_threads

pytestmark = pytest.mark.concurrent

NAMES = ["%03d" % number for number in range(250)]  # more than the default page of 100 has
MAX_STREAMS_DEFAULT = 64
COUNT_ALL_KEYS = make_request("GET", "/kv/range?count_only=true")


def numbered_key(number):
    return "n/%07d" % number


def put_numbered_keys(daemon, count, value=b""):
    """Puts the numbered keys from 0 to before `count`, without a sync."""
    text = b64(value)
    for start in range(0, count, BATCH_OPS_MAX):
        ops = [
            {"op": "put", "key": numbered_key(number), "value": text}
            for number in range(start, min(count, start + BATCH_OPS_MAX))
        ]
        answer = daemon.request("POST", "/kv/batch?sync=false", {"ops": ops})
        assert answer.status == 200, answer


def stream_request(query=""):
    return make_request("GET", "/kv/range?" + query, headers=ACCEPT_NDJSON)


class ScanCase(RouteCase):
    def metric(self, name):
        value = metric(self.daemon, name)
        self.assertIsNotNone(value, "there is no metric " + name)
        return value

    def scans_cut_off(self, reason):
        return self.metric('varve_scans_cut_off_total{reason="%s"}' % reason)

    def wait_until_no_scan_runs(self):
        until(lambda: self.metric("varve_scans") == 0)


@pytest.mark.quick
class Count(ScanCase):
    """Each test has the keys NAMES, with the value "v"."""

    def setUp(self):
        super().setUp()
        self.batch([self.put_op(name, b"v") for name in NAMES])

    def totals(self, query):
        """Returns the JSON response to a count, after checking its form."""
        answer = self.request("GET", "/kv/range?count_only=true&" + query)
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(answer.header("Content-Type"), "application/json")
        self.assertEqual(sorted(answer.json()), ["bytes", "count", "revision"])
        return answer.json()

    def count(self, query):
        return self.totals(query)["count"]

    def test_bytes_is_the_sum_of_the_sizes_of_all_keys_and_values(self):
        self.put(self.key("large"), bytes(100000))

        totals = self.totals(self.prefix_query())

        small_items = sum(len(self.key(name)) + len(b"v") for name in NAMES)
        self.assertEqual(totals["bytes"], small_items + len(self.key("large")) + 100000)

    def test_a_count_covers_its_whole_range_and_not_only_a_page(self):
        ten_keys = "start=%s010&end=%s020" % (self.prefix, self.prefix)
        without_effect = "&reverse=true&keys_only=true&encoding=utf8"

        self.assertEqual(self.count(self.prefix_query()), len(NAMES))
        self.assertEqual(self.count(self.prefix_query() + without_effect), len(NAMES))
        self.assertEqual(self.count(ten_keys), 10)
        self.assertEqual(self.count(self.prefix_query("absent")), 0)
        self.assertEqual(self.count("start=a&end=a"), 0)
        self.assertGreaterEqual(self.count(""), len(NAMES))  # with the keys of other tests

    def test_deleted_keys_do_not_count(self):
        deleted = NAMES[::10]

        for name in deleted:
            self.delete(self.key(name))

        self.assertEqual(self.count(self.prefix_query()), len(NAMES) - len(deleted))

    def test_a_count_includes_the_last_write_and_has_at_least_its_revision(self):
        revision = self.put(self.key("new"), b"")

        totals = self.totals(self.prefix_query())

        self.assertGreaterEqual(totals["revision"], revision)
        self.assertEqual(totals["count"], len(NAMES) + 1)

    def test_count_only_false_returns_a_page(self):
        self.assertEqual(self.scan("count_only=false&limit=3&" + self.prefix_query())["count"], 3)

    def test_head_of_a_count_has_its_type_and_closes_the_connection(self):
        conn = self.enterContext(self.connect())

        answer = conn.request("HEAD", "/kv/range?count_only=true&" + self.prefix_query())

        self.assertEqual((answer.status, answer.header("Content-Type")), (200, "application/json"))
        self.assertTrue(conn.wait_closed())

    def test_a_count_takes_neither_a_limit_nor_a_cursor(self):
        cursor = self.scan("limit=1&" + self.prefix_query())["next_cursor"]

        for query in ("limit=5", "cursor=" + percent(cursor.encode())):
            self.assert_rejected_but_open(
                "GET",
                "/kv/range?count_only=true&" + query,
                400,
                code="invalid_parameter",
                names="count_only",
            )

    def test_count_only_takes_only_true_or_false(self):
        for query in ("count_only", "count_only=2", "count_only=", "count_only=yes"):
            self.assert_rejected_but_open("GET", "/kv/range?" + query, 400, names="count_only")

    def test_a_count_refuses_reversed_bounds_and_any_type_but_json(self):
        target = "/kv/range?count_only=true"

        self.assert_rejected_but_open("GET", target + "&start=b&end=a", 400)
        self.assert_rejected_but_open("GET", target, 406, headers=[("Accept", "text/plain")])
        self.assert_rejected_but_open("GET", target, 406, headers=ACCEPT_NDJSON)

    def test_the_connection_can_be_used_again_after_a_count(self):
        conn = self.enterContext(self.connect())

        for _ in range(3):
            answer = conn.request("GET", "/kv/range?count_only=true&" + self.prefix_query())
            self.assertEqual(answer.json()["count"], len(NAMES))
            self.assertEqual(conn.request("GET", "/health/live").status, 200)

    def test_the_figures_show_a_count_as_one_scan_and_the_limit_on_scans(self):
        self.wait_until_no_scan_runs()
        before = self.stats()["ops"]["scan"]["count"]

        self.count(self.prefix_query())

        self.assertEqual(self.stats()["ops"]["scan"]["count"], before + 1)
        self.assertEqual(self.metric("varve_scans_limit"), MAX_STREAMS_DEFAULT)


class CountOfMany(ScanCase):
    """The tests use their own daemon with so many keys that they can send other requests during
    a count."""

    KEYS = budget_choose(20000, 100000, 200000)
    MAX_STREAMS = 48  # it limits long scans too

    @classmethod
    def setUpClass(cls):
        cls.daemon = Daemon(["--max-streams=%d" % cls.MAX_STREAMS]).start()
        put_numbered_keys(cls.daemon, cls.KEYS)

    @classmethod
    def tearDownClass(cls):
        cls.daemon.stop()
        cls.daemon.remove()

    def setUp(self):
        pass

    def test_a_count_is_cancelled_and_frees_its_iterator_when_its_client_disconnects(self):
        """The server looks for closed connections only at intervals. So the test starts many counts
        at once, and tries again if all of them have ended before such a check."""

        def abandon_counts():
            connections = [self.connect() for _ in range(40)]
            for conn in connections:
                conn.send(COUNT_ALL_KEYS)
            for conn in connections:
                conn.close()
            self.wait_until_no_scan_runs()
            return self.scans_cut_off("client_gone") > 0

        until(abandon_counts, "no count was cancelled")

        self.assertEqual(self.metric("varve_iterators"), 0)

    def test_counts_beyond_max_streams_wait_for_their_turn(self):
        connections = [self.enterContext(self.connect()) for _ in range(100)]
        self.assertGreater(len(connections), self.MAX_STREAMS)

        for conn in connections:
            conn.send(COUNT_ALL_KEYS)

        for conn in connections:
            self.assertLessEqual(self.metric("varve_scans"), self.MAX_STREAMS)
            self.assertEqual(conn.response().json()["count"], self.KEYS)


@pytest.mark.quick
class Stream(ScanCase):
    """Each test has the keys NAMES, with their names as values."""

    def setUp(self):
        super().setUp()
        self.batch([self.put_op(name, name.encode()) for name in NAMES])

    def stream(self, query):
        """Returns the items and the last line, after checking the form of the stream."""
        answer = self.request("GET", "/kv/range?" + query, headers=ACCEPT_NDJSON)
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(answer.header("Content-Type"), "application/x-ndjson")
        self.assertEqual(answer.body[-1:], b"\n")
        *items, last_line = map(json.loads, answer.body.decode().split("\n")[:-1])
        more = {"next_cursor"} if last_line["truncated"] else set()
        self.assertEqual(set(last_line), {"count", "revision", "truncated"} | more)
        self.assertEqual(last_line["count"], len(items))
        return items, last_line

    def test_a_stream_has_the_same_items_as_a_page_with_the_same_parameters(self):
        for query in (
            "",
            "&reverse=true",
            "&keys_only=true",
            "&encoding=utf8",
            "&encoding=utf8&reverse=true",
        ):
            items, last_line = self.stream(self.prefix_query() + query)

            self.assertEqual(items, self.scan(self.prefix_query() + query + "&limit=1000")["items"])
            self.assertEqual((len(items), last_line["truncated"]), (len(NAMES), False))

    def test_a_stream_includes_its_start_and_excludes_its_end(self):
        items, _ = self.stream(
            "start64=%s&end=%s" % (url64(self.key("010")), percent(self.key("013")))
        )

        self.assertEqual(self.names_of(items), ["010", "011", "012"])

    def test_the_stream_of_an_empty_range_has_only_its_last_line(self):
        for query in (self.prefix_query("absent"), "start=a&end=a"):
            items, last_line = self.stream(query)

            self.assertEqual((items, last_line["count"], last_line["truncated"]), ([], 0, False))

    def test_values_below_at_and_above_the_size_of_a_chunk_arrive_intact(self):
        chunk = 128 * KIB  # LIMIT_SCAN_CHUNK_BYTES
        chunk_in_base64 = chunk * 3 // 4
        sizes = (0, 1, 100, chunk_in_base64, chunk_in_base64 + 1, chunk, 400000, MIB, 5, 3 * MIB, 1)
        source = random.Random(3)
        values = {self.key("v/%02d" % i): source.randbytes(size) for i, size in enumerate(sizes)}
        for key, value in values.items():
            self.put(key, value)
            self.addCleanup(self.delete, key)

        items, _ = self.stream(self.prefix_query("v/"))

        self.assertEqual([item["value"] for item in items], list(map(b64, values.values())))

    def test_a_text_that_spans_several_chunks_keeps_its_escapes_and_characters(self):
        text = '\x01"\\é' * 50000
        self.put(self.key("text"), text.encode())

        (as_text,), _ = self.stream(self.prefix_query("text") + "&encoding=utf8")
        (as_base64,), _ = self.stream(self.prefix_query("text"))

        self.assertEqual(as_text["value"], text)
        self.assertEqual(as_base64["value"], b64(text.encode()))

    def test_the_items_of_a_stream_have_their_expiry_and_key64_for_a_binary_key(self):
        self.put(self.key("z0"), b"", "?ttl=1000")
        self.put(self.key("z") + b"\xff", b"")

        (expiring, binary), _ = self.stream(self.prefix_query("z"))

        self.assertIn("expires_at", expiring)
        self.assertEqual(binary["key64"], url64(self.key("z") + b"\xff"))

    def test_a_limited_stream_ends_with_a_cursor_for_another_stream_or_a_page(self):
        first, last_line = self.stream(self.prefix_query() + "&limit=100")
        self.assertEqual((len(first), last_line["truncated"]), (100, True))
        cursor = "cursor=" + percent(last_line["next_cursor"].encode())

        rest, last_line = self.stream(cursor)
        page = self.scan(cursor + "&limit=1")

        self.assertEqual(self.names_of(first + rest), NAMES)
        self.assertIs(last_line["truncated"], False)
        self.assertEqual(page["items"], rest[:1])

    def test_a_stream_is_not_truncated_by_an_exact_or_a_huge_limit(self):
        for limit in (len(NAMES), 99_999_999_999):  # only pages have a maximum
            items, last_line = self.stream("%s&limit=%d" % (self.prefix_query(), limit))

            self.assertEqual((len(items), last_line["truncated"]), (len(NAMES), False))

    def test_an_invalid_query_is_refused_before_the_stream_begins(self):
        for query in ("limit=0", "limit=x", "start=b&end=a", "colour=1", "cursor=x", "raw"):
            self.assert_rejected_but_open("GET", "/kv/range?" + query, 400, headers=ACCEPT_NDJSON)

    def test_a_stream_is_sent_only_if_accept_prefers_it_to_a_page(self):
        page, stream = "application/json", "application/x-ndjson"

        for accept, chosen in (
            ("application/x-ndjson;q=0.5, application/json", page),
            ("application/x-ndjson, application/json;q=0.5", stream),
            ("*/*", page),
            ("application/*", page),
        ):
            answer = self.request(
                "GET", "/kv/range?" + self.prefix_query(), headers=[("Accept", accept)]
            )

            self.assertEqual(answer.header("Content-Type"), chosen, accept)

    def test_head_of_a_stream_has_its_type_and_closes_the_connection(self):
        conn = self.enterContext(self.connect())

        answer = conn.request("HEAD", "/kv/range?" + self.prefix_query(), headers=ACCEPT_NDJSON)

        self.assertEqual(
            (answer.status, answer.header("Content-Type")), (200, "application/x-ndjson")
        )
        self.assertIsNone(answer.header("Transfer-Encoding"))
        self.assertTrue(conn.wait_closed())

    def test_pipelined_streams_and_a_request_behind_them_are_all_served(self):
        conn = self.enterContext(self.connect())

        conn.send(3 * stream_request(self.prefix_query()) + make_request("GET", "/health/live"))

        first, second, third = (conn.response().body for _ in range(3))
        self.assertTrue(first == second == third)
        self.assertEqual(conn.response().json(), {"status": "ok"})

    def test_a_client_of_http_1_0_gets_the_whole_stream_without_chunks(self):
        conn = self.enterContext(self.connect())

        conn.send(
            make_request(
                "GET", "/kv/range?" + self.prefix_query(), headers=ACCEPT_NDJSON, version="HTTP/1.0"
            )
        )

        answer = conn.response()
        self.assertIsNone(answer.header("Transfer-Encoding"))
        self.assertEqual(json.loads(answer.body.splitlines()[-1])["count"], len(NAMES))

    def test_the_figures_count_a_stream_and_its_items(self):
        streams_before = self.metric("varve_streams_started_total")
        items_before = self.metric("varve_stream_items_total")

        self.stream(self.prefix_query())

        self.assertEqual(self.metric("varve_streams_started_total"), streams_before + 1)
        self.assertEqual(self.metric("varve_stream_items_total"), items_before + len(NAMES))
        self.wait_until_no_scan_runs()


class StreamOfMany(ScanCase):
    """These tests use their own daemons, with more data than fits into the buffers of a
    connection. The keys are loaded once, and each daemon gets a copy of the store."""

    KEYS = budget_choose(3000, 10000, 20000)
    VALUE = b"x" * budget_choose(4000, 1000, 1000)
    # A line has its value in base64, and about 100 more bytes.
    WHOLE_STREAM_BYTES = (KEYS + 1) * (len(VALUE) * 4 // 3 + 100)

    @classmethod
    def setUpClass(cls):
        cls.loaded = Daemon().start()
        cls.addClassCleanup(cls.loaded.remove)
        put_numbered_keys(cls.loaded, cls.KEYS, cls.VALUE)
        cls.loaded.stop()

    def setUp(self):
        pass

    def start_with_large_store(self, *args):
        """Unless `args` say otherwise, the daemon cuts off no stream for being slow."""
        self.daemon = Daemon(["--stream-idle=60m", "--response-min-rate=0", *args])
        self.addCleanup(self.daemon.remove)
        shutil.copytree(self.loaded.data_dir, self.daemon.data_dir)
        self.daemon.start()

    def open_stalled_stream(self):
        """Requests all keys, reads only the header of the response, and returns the connection."""
        conn = self.enterContext(self.connect())
        conn.send(stream_request())
        self.assertIn(b"200 OK", conn.read_until(b"\r\n\r\n"))
        return conn

    def request_stream_that_must_wait(self):
        """Requests all keys, and returns the connection once the request waits in line."""
        conn = self.enterContext(self.connect())
        conn.send(stream_request())
        until(lambda: self.metric("varve_requests_in_line") == 1)
        return conn

    def assert_visibly_incomplete(self, conn):
        """The stream must end without its last line and last chunk, so no client takes it for
        complete."""
        rest = conn.read_to_end()
        self.assertLess(len(rest), self.WHOLE_STREAM_BYTES)
        self.assertFalse(rest.endswith(b"0\r\n\r\n"))
        self.assertNotIn(b'"truncated"', rest)

    def assert_scans_hold_nothing(self):
        self.wait_until_no_scan_runs()
        self.assertEqual(self.metric("varve_iterators"), 0)
        # With tiny limits, the previous response of /metrics may still be charged.
        until(lambda: self.metric("varve_http_response_bytes_in_flight") == 0)

    def tearDown(self):
        if self.daemon.alive():
            self.daemon.stop()

    def test_a_slow_stream_shows_no_write_that_came_after_its_start(self):
        self.start_with_large_store()
        conn = self.open_stalled_stream()

        self.request("PUT", "/kv/z?sync=false", {"value": ""})
        self.request("DELETE", "/kv/" + numbered_key(self.KEYS - 1))
        self.assertGreater(self.metric("varve_iterators"), 0)  # the stream has not got that far

        *items, last_line = map(json.loads, conn.read_chunks().splitlines())
        self.assertEqual((last_line["count"], last_line["truncated"]), (self.KEYS, False))
        self.assertEqual([item["key"] for item in items], list(map(numbered_key, range(self.KEYS))))
        self.assert_scans_hold_nothing()

    def test_a_stream_whose_client_reads_nothing_is_cut_off_after_stream_idle(self):
        # With a minimum rate, a few bytes that the client's kernel takes late would count as slow.
        self.start_with_large_store("--stream-idle=200ms", "--body-min-rate=0")

        conn = self.open_stalled_stream()

        until(lambda: self.scans_cut_off("idle") == 1)
        self.assert_visibly_incomplete(conn)
        self.assert_scans_hold_nothing()

    def test_a_stream_is_cut_off_after_stream_timeout(self):
        self.start_with_large_store("--stream-timeout=3s")

        conn = self.open_stalled_stream()

        until(lambda: self.scans_cut_off("timeout") == 1)
        self.assert_visibly_incomplete(conn)
        self.assert_scans_hold_nothing()

    def test_streams_whose_clients_disconnect_are_counted_and_release_everything(self):
        self.start_with_large_store()
        connections = [self.open_stalled_stream() for _ in range(8)]

        for conn in connections:
            conn.close()

        until(lambda: self.scans_cut_off("client_gone") == len(connections))
        self.assert_scans_hold_nothing()

    def test_a_shutdown_cuts_off_a_stream_after_drain_timeout(self):
        self.start_with_large_store("--drain-timeout=100ms")
        conn = self.open_stalled_stream()

        self.daemon.stop()

        self.assert_visibly_incomplete(conn)

    def test_a_stream_beyond_max_streams_waits_for_a_free_place_but_a_count_does_not(self):
        self.start_with_large_store("--max-streams=2")
        first, second = self.open_stalled_stream(), self.open_stalled_stream()
        third = self.request_stream_that_must_wait()
        self.assertEqual(self.request("GET", "/kv/range?count_only=true").status, 200)

        first.close()

        self.assertEqual(len(third.response().body.splitlines()), self.KEYS + 1)  # and a last line
        second.close()
        self.assert_scans_hold_nothing()

    def test_a_stream_below_response_min_rate_is_cut_off_if_another_waits_for_its_place(self):
        self.start_with_large_store("--max-streams=2", "--response-min-rate=1GiB")
        stalled = [self.open_stalled_stream(), self.open_stalled_stream()]

        third = self.request("GET", "/kv/range?limit=1", headers=ACCEPT_NDJSON)

        self.assertEqual(third.status, 200)
        self.assertGreater(self.scans_cut_off("slow"), 0)
        for conn in stalled:
            conn.close()
        self.assert_scans_hold_nothing()

    def test_a_stream_that_is_read_below_body_min_rate_is_cut_off(self):
        """Such small reads may not open the TCP window, so the reason may also be "idle"."""
        self.start_with_large_store("--stream-idle=1s", "--body-min-rate=1GiB")
        conn = self.open_stalled_stream()

        while self.scans_cut_off("slow") + self.scans_cut_off("idle") == 0:
            self.assertTrue(conn.socket.recv(1000))  # makes progress, but too slowly

        conn.close()
        self.assert_scans_hold_nothing()

    def test_a_stream_waits_while_another_holds_the_memory_for_responses(self):
        # A stream has two chunks of 128 KiB, so this is enough for one stream, but not for two.
        self.start_with_large_store("--responses-in-flight-bytes=400000")
        first = self.open_stalled_stream()
        second = self.request_stream_that_must_wait()

        first.close()

        self.assertEqual(second.response().status, 200)
        self.assert_scans_hold_nothing()

    def test_many_concurrent_streams_each_get_the_same_bytes_as_a_single_one(self):
        self.start_with_large_store()
        half = self.KEYS // 2
        target = "/kv/range?keys_only=true&start=" + numbered_key(half)
        expected = self.request("GET", target, headers=ACCEPT_NDJSON).body
        self.assertEqual(expected.count(b"\n"), half + 1)  # and a last line

        def stream_repeatedly(_):
            with self.connect() as conn:
                for _ in range(budget_choose(2, 3, 3)):
                    answer = conn.request("GET", target, headers=ACCEPT_NDJSON)
                    self.assertTrue(answer.body == expected, answer)

        run_in_threads(stream_repeatedly, threads=24)

        self.assert_scans_hold_nothing()

    def restart_with_damaged_table(self, at_fraction):
        """Compacts the store, and flips a bit that far into its largest table."""
        self.compact()
        self.daemon.stop()
        tables = glob.glob(os.path.join(self.daemon.data_dir, "**", "*.sst"), recursive=True)
        self.assertTrue(tables)
        path = max(tables, key=os.path.getsize)
        with open(path, "r+b") as file:
            offset = TABLE_HEADER_BYTES + int(os.path.getsize(path) * at_fraction)
            file.seek(offset)
            byte = file.read(1)[0]
            file.seek(offset)
            file.write(bytes([byte ^ 0x40]))
        self.daemon.start()

    def test_damage_in_the_middle_of_a_range_cuts_its_stream_off_and_fails_its_count(self):
        """The status 200 has been sent by then, so only the missing end can tell the client."""
        self.start_with_large_store()
        self.restart_with_damaged_table(at_fraction=0.5)

        conn = self.open_stalled_stream()

        self.assert_visibly_incomplete(conn)
        until(lambda: self.scans_cut_off("error") == 1)
        self.daemon.wait_for_log_lines("the stream was cut off after")
        self.assert_scans_hold_nothing()
        self.assert_problem(self.request("GET", "/kv/range?count_only=true"), 500, "corruption")

    def test_damage_at_the_start_of_a_range_gets_500_instead_of_a_stream(self):
        self.start_with_large_store()
        self.restart_with_damaged_table(at_fraction=0.0001)

        answer = self.request("GET", "/kv/range", headers=ACCEPT_NDJSON)

        self.assert_problem(answer, 500, "corruption")
        self.assert_scans_hold_nothing()

    def send_and_reset(self, data, source, may_await_response):
        """Sends `data`, and ends the connection with a TCP reset after a random time."""
        with self.connect() as conn:
            conn.send(data)
            if may_await_response and source.random() < 0.3:
                conn.socket.recv(1)
            time.sleep(source.random() * 0.002)
            conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def test_requests_that_are_reset_at_random_moments_release_all_resources(self):
        self.start_with_large_store()
        self.request("PUT", "/kv/long", random.Random(8).randbytes(3 * MIB), RAW)
        self.flush()  # "long" is the first key, so streams start with a slow read
        complete = [
            stream_request(),
            COUNT_ALL_KEYS,
            make_request("GET", "/kv/range?limit=1000&start=" + numbered_key(1)),
            make_request("GET", "/kv/" + numbered_key(1)),
            make_request("POST", "/kv/batch", {"ops": [{"op": "get", "key": numbered_key(2)}]}),
        ]
        incomplete = [
            make_request("PUT", "/kv/half", b"{", [("Content-Length", "100")]),
            b"GET /kv/range HTTP/1.1\r\nHost: loc",
        ]
        source, files_before = random.Random(9), self.metric("process_open_fds")

        for _ in range(budget_choose(15, 60, 60)):
            for data in complete + incomplete:
                self.send_and_reset(data, source, may_await_response=data in complete)

        until(lambda: self.metric("varve_http_connections") == 1)  # the one that asks for it
        self.assert_scans_hold_nothing()
        # The store may have opened a few files, but far fewer than there were connections.
        self.assertLess(self.metric("process_open_fds"), files_before + 70)
