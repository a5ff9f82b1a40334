"""Limits that settings can reduce: deadlines, budgets, sizes, and the addresses to listen on."""

import contextlib
import json
import random
import re
import socket
import time

import pytest

from constants import KIB, MIB, UNCHARGED_BYTES
from exit_status import VarvedExit
from harness import CHUNKED, RAW, Daemon, ProcessCase, b64, free_port, run_varved
from http_client import chunked, make_request
from nemesis import ALWAYS, Switches
from probes import metric, metrics_text, reset_on_close, server_stats


def base64_length(size):
    return (size + 2) // 3 * 4


class HeaderDeadline(ProcessCase):
    env = {"VARVE_HEADER_TIMEOUT": "2s"}

    def test_connections_with_an_incomplete_header_are_closed_after_header_timeout(self):
        beginnings = (
            b"",
            b"\r\n",
            b"\0" * 100,
            b"G",
            b"GET /health",
            b"GET /health HTTP/1.1\r\nHost: localhost\r\n",
        )
        conns = [self.enterContext(self.daemon.connect()) for _ in beginnings]

        for conn, beginning in zip(conns, beginnings):
            conn.send(beginning)

        for conn, beginning in zip(conns, beginnings):
            self.assertNotIn(b" 200 ", conn.read_to_end(), beginning)  # waits for the close
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)
        # libmicrohttpd 1.0 rejects the NULs at once, and then one connection fewer times out.
        self.assertIn(
            server_stats(self.daemon)["connections_timed_out"], (len(conns) - 1, len(conns))
        )


class ClientsThatLeave(ProcessCase):
    def test_clients_that_leave_amid_a_request_do_not_count_as_timed_out(self):
        for beginning in (b"", b"G", b"GET /health HTTP/1.1\r\nHost: localhost\r\n"):
            with self.daemon.connect() as conn:
                conn.send(beginning)
        with self.daemon.connect() as conn:  # it leaves amid its second request
            self.assertEqual(conn.request("GET", "/health").status, 200)
            conn.send(b"GET /hea")
        with self.daemon.connect() as conn:  # a part of the body and the FIN come in one packet
            conn.socket.send(make_request("PUT", "/kv/a", b"abc", RAW)[:-1], socket.MSG_MORE)

        deadline = time.monotonic() + 30  # well before request_timeout, which is a minute
        while (stats := server_stats(self.daemon))["connections"] != 1:  # the one that asks
            self.assertLess(time.monotonic(), deadline, stats)
            time.sleep(0.01)

        self.assertEqual(stats["connections_timed_out"], 0)


class OversizedHeads(ProcessCase):
    env = {"VARVE_LOG_LEVEL": "debug"}

    def assert_not_served(self, target, headers=()):
        with self.daemon.connect() as conn:
            conn.send(make_request("GET", target, None, headers))
            self.assertNotIn(b" 200 ", conn.read_to_end())

    @pytest.mark.quick
    def test_request_with_too_many_parameters_gets_a_problem_and_is_freed(self):
        """Parsed by libmicrohttpd, so many would fill the memory of the connection."""
        query = "&".join("p%d=1" % number for number in range(1000))
        with self.daemon.connect() as conn:
            answer = conn.request("GET", "/kv/a?" + query)

            self.assertEqual((answer.status, answer.json()["code"]), (400, "invalid_parameter"))
            self.assertEqual(answer.json()["limit"], 16)
            self.assertEqual(conn.request("GET", "/health").status, 200)
        self.daemon.stop()  # varved asserts at its exit that no request is left

    def test_too_long_targets_and_headers_are_counted_and_logged_whoever_refuses_them(self):
        # varved refuses a head of over 19 KiB. libmicrohttpd refuses one that does not even fit
        # into its buffer of 20 KiB.
        sizes = (19500, 30000)

        for size in sizes:
            self.assert_not_served("/" + "a" * size)  # a 414
            self.assert_not_served("/health", [("X", "x" * size)])  # a 431
        metrics = metrics_text(self.daemon)
        self.daemon.stop()  # completes the log

        for status in (414, 431):
            counts = re.findall(r'varve_http_requests_total\{.*code="%d"\} (\d+)' % status, metrics)
            logged = re.findall("(status=|code is )%d" % status, self.daemon.log())
            self.assertEqual(sum(map(int, counts)), len(sizes), status)
            self.assertEqual(len(logged), len(sizes), status)


class IdleDeadline(ProcessCase):
    env = {"VARVE_IDLE_TIMEOUT": "2s"}

    def test_a_connection_is_closed_silently_after_idle_timeout(self):
        with self.daemon.connect() as conn:
            self.assertEqual(conn.request("GET", "/health").status, 200)

            self.assertEqual(conn.read_to_end(), b"")


class RequestDeadline(ProcessCase):
    env = {"VARVE_REQUEST_TIMEOUT": "2s", "VARVE_MAX_VALUE_BYTES": "1KiB"}

    def test_a_body_that_stops_early_is_dropped_after_request_timeout(self):
        with self.daemon.connect() as conn:
            conn.send(make_request("PUT", "/kv/a", b"abc", RAW + [("Content-Length", 100)]))

            self.assertNotIn(b" 200 ", conn.read_to_end())  # waits for the close
        self.assertIsNone(self.get("a"))

    def test_an_endless_body_is_cut_off_after_request_timeout(self):
        """The value is too large at once, but the server continues to discard the rest of the
        body. That must not last for ever."""
        chunk = b"%x\r\n%s\r\n" % (KIB, bytes(KIB))
        conn = self.enterContext(self.daemon.connect())
        conn.send(make_request("PUT", "/kv/a", b"", CHUNKED))

        with self.assertRaises((BrokenPipeError, ConnectionResetError)):
            while True:
                conn.send(chunk)
                time.sleep(0.001)

        self.assertIsNone(self.get("a"))


@pytest.mark.quick
class EndlessBodies(ProcessCase):
    ORIGIN = "https://app.example"
    env = {
        "VARVE_MAX_VALUE_BYTES": "1KiB",
        "VARVE_MAX_BODY_BYTES": "1MiB",
        "VARVE_CORS_ORIGINS": ORIGIN,
    }

    def test_rejected_chunked_body_gets_its_problem_before_it_ends(self):
        for method, status, code in ("PUT", 413, "value_too_large"), ("GET", 400, "invalid_body"):
            with self.subTest(code), self.daemon.connect() as conn:
                conn.send(make_request(method, "/raw/a", b"", [*CHUNKED, ("Origin", self.ORIGIN)]))

                conn.send(b"%x\r\n%s\r\n" % (2 * MIB, bytes(2 * MIB)))
                answer = conn.response()

                self.assertEqual((answer.status, answer.json()["code"]), (status, code))
                self.assertEqual(answer.header("Content-Type"), "application/problem+json")
                self.assertEqual(answer.header("Access-Control-Allow-Origin"), self.ORIGIN)
                self.assertRegex(answer.header("Date"), " GMT$")
                self.assertTrue(answer.says_close() and conn.wait_closed())
                self.assertIsNone(self.get("a"))

    def test_client_that_reads_only_after_its_upload_gets_the_problem(self):
        body = chunked(bytes(20 * MIB), [MIB])  # more than the sockets buffer

        answer = self.daemon.request("PUT", "/raw/a", body, CHUNKED)

        self.assertEqual((answer.status, answer.json()["limit"]), (413, KIB))


class BodyBudget(ProcessCase):
    env = {
        "VARVE_BODIES_IN_FLIGHT_BYTES": "2MiB",
        "VARVE_MAX_BODY_BYTES": "1MiB",
        "VARVE_MAX_VALUE_BYTES": "1MiB",
        "VARVE_RESPONSE_MIN_RATE": "0",
    }

    def announce_put(self, key, length):
        """Sends only the header of a PUT. Returns the connection once the server wants the body."""
        conn = self.enterContext(self.daemon.connect())
        conn.send(
            make_request(
                "PUT",
                "/kv/" + key,
                None,
                RAW + [("Content-Length", length), ("Expect", "100-continue")],
            )
        )
        self.assertEqual(conn.response(interim=True).status, 100)
        return conn

    def wait_for_body_bytes(self, size):
        self.daemon.until(lambda: server_stats(self.daemon)["body_bytes_in_flight"] >= size)

    @pytest.mark.normal_limits
    def test_large_bodies_wait_while_the_budget_is_used_up_but_small_ones_do_not(self):
        # Two uploads of 1 MB stall. Once a body is over 64 KiB, its whole length is charged, so
        # they leave less than 100,000 bytes of the budget of 2 MiB.
        length, sent = 1_000_000, 70_000
        stalled = [self.announce_put("stalled-%d" % number, length) for number in range(2)]
        for conn in stalled:
            conn.send(bytes(sent))
        self.wait_for_body_bytes(2 * length)

        large = random.randbytes(100_000)
        waiting = [self.enterContext(self.daemon.connect()) for _ in range(2)]
        waiting[0].send(make_request("PUT", "/kv/plain", large, RAW))
        waiting[1].send(make_request("PUT", "/kv/chunked", chunked(large, [700]), CHUNKED))
        self.daemon.until(lambda: server_stats(self.daemon)["requests_in_line"] == len(waiting))
        for small in (b"x", bytes(UNCHARGED_BYTES)):
            self.put("small", small)
            answer = self.daemon.request("PUT", "/kv/small", chunked(small, [5000]), CHUNKED)
            self.assertEqual(answer.status, 200)

        # When the stalled uploads finish, the waiting ones get their turn.
        for conn in stalled:
            conn.send(bytes(length - sent))
        self.assertEqual({conn.response().status for conn in stalled + waiting}, {200})
        self.assertEqual([self.get("plain"), self.get("chunked")], [large, large])

    def test_a_body_that_waits_until_request_timeout_gets_503_and_keeps_its_connection(self):
        switches = Switches(self.daemon.dir)
        self.daemon.stop()
        self.daemon.env = self.env | switches.env() | {"VARVE_REQUEST_TIMEOUT": "2s"}
        self.daemon.start()
        # While the sync hangs, two bodies of 1 MB keep nearly all of the budget of 2 MiB.
        switches.set("sync_hangs", ALWAYS)
        for conn in [self.announce_put("held-%d" % number, 1_000_000) for number in range(2)]:
            conn.send(bytes(1_000_000))
        self.wait_for_body_bytes(2 * 1_000_000)

        body = bytes(100_000)  # more than is left
        late = self.announce_put("late", len(body))
        late.send(body)
        answer = late.response()

        self.assertEqual((answer.status, answer.json()["code"]), (503, "busy"), answer)
        self.assertTrue(answer.header("Retry-After"), answer)
        switches.clear()
        self.assertEqual(late.request("PUT", "/kv/late", body, RAW).status, 200)

    @pytest.mark.normal_limits
    def test_bodies_that_are_announced_but_hardly_sent_use_no_budget(self):
        """Otherwise a few headers could block all uploads. Here they announce 8 MB, and the budget
        is 2 MiB."""
        for conn in [self.announce_put("held", 1_000_000) for _ in range(8)]:
            conn.send(bytes(1000))

        self.put("a", bytes(900_000))  # fails unless it gets a 200

        self.assertIsNone(self.get("held"))

    def test_max_body_bytes_also_holds_for_a_route_that_ignores_its_body(self):
        max_body_bytes = MIB  # as in `env`
        body = chunked(bytes(1_500_000), [50_000])

        answer = self.daemon.request("POST", "/admin/flush", body, CHUNKED)

        self.assertEqual((answer.status, answer.json()["code"]), (413, "body_too_large"))
        self.assertEqual(answer.json()["limit"], max_body_bytes)


class ResponseBudget(ProcessCase):
    env = {"VARVE_RESPONSES_IN_FLIGHT_BYTES": "1KiB", "VARVE_RESPONSE_MIN_RATE": "0"}
    big_bytes = 16 * MIB  # more than the kernel buffers for a client that does not read

    def setUp(self):
        super().setUp()
        self.put("big", b"\xff" + random.randbytes(self.big_bytes - 1))  # it is never UTF-8
        self.put("text", b"\n" * 1000000)
        self.put("small", b"x")

    def bytes_in_flight(self):
        return server_stats(self.daemon)["response_bytes_in_flight"]

    def wait_until_budget_is_free(self):
        """The memory of responses is released after their last byte was sent."""
        self.daemon.until(lambda: self.bytes_in_flight() == 0)

    def begin_download(self, target):
        """Returns a connection that has read only the first byte of the response."""
        conn = self.enterContext(self.daemon.connect())
        conn.send(make_request("GET", target))
        conn.pending = conn.socket.recv(1)
        return conn

    def assert_waits_while_small_reads_are_served(self, target):
        with self.daemon.connect() as conn:
            conn.send(make_request("GET", target))
            self.daemon.until(lambda: server_stats(self.daemon)["requests_in_line"] == 1)
            self.assertEqual(self.get("small"), b"x")
            reset_on_close(conn)
        self.daemon.until(lambda: server_stats(self.daemon)["requests_in_line"] == 0)

    def assert_head_and_304_of_large_values_are_served(self):
        # The length of a text with its escapes is unknown until that is encoded.
        for query, least_length in (
            ("?raw", self.big_bytes),
            ("", base64_length(self.big_bytes)),
            ("?encoding=utf8", None),
        ):
            head = self.daemon.request("HEAD", "/kv/big" + query)
            self.assertEqual(head.status, 200)
            if least_length is None:
                self.assertIsNone(head.header("Content-Length"))
            else:
                self.assertGreaterEqual(int(head.header("Content-Length")), least_length)
            same = self.daemon.request(
                "GET", "/kv/big" + query, headers=[("If-None-Match", head.header("ETag"))]
            )
            self.assertEqual(same.status, 304)
        self.assertEqual(self.daemon.request("HEAD", "/kv/text?encoding=utf8").status, 200)

    def assert_budget_returns_and_serves_another_download(self):
        self.wait_until_budget_is_free()
        self.assertEqual(len(self.get("big")), self.big_bytes)
        self.wait_until_budget_is_free()

    @pytest.mark.normal_limits
    def test_one_response_may_exceed_the_budget_and_then_only_other_large_ones_wait(self):
        """The budget is 1 KiB, and the value 16 MiB."""
        as_base64 = self.big_bytes // 3 * 4
        for target, least_charge in (
            ("/kv/big?raw", self.big_bytes),
            ("/kv/big", as_base64),
            ("/kv/range?prefix=big", as_base64),
        ):
            with self.subTest(target):
                stalled = self.begin_download(target)

                self.assertGreaterEqual(self.bytes_in_flight(), least_charge)
                self.assert_waits_while_small_reads_are_served(target)
                self.assert_head_and_304_of_large_values_are_served()

                self.assertEqual(stalled.response().status, 200)
                self.assert_budget_returns_and_serves_another_download()
        self.assertEqual(metric(self.daemon, "varve_http_response_bytes_in_flight"), 0)

    def test_clients_that_disconnect_amid_a_download_release_their_budget(self):
        for target in ("/kv/big?raw", "/kv/big"):
            self.begin_download(target).close()

            self.assert_budget_returns_and_serves_another_download()

    def test_a_download_keeps_its_value_although_that_is_overwritten_and_compacted_away(self):
        old_value = self.get("big")
        self.wait_until_budget_is_free()
        stalled = self.begin_download("/kv/big?raw")

        self.put("big", b"new")
        for step in ("/admin/flush?wait=true", "/admin/compact?wait=true"):
            self.assertEqual(self.daemon.request("POST", step).status, 200)

        self.assertEqual(stalled.response().body, old_value)
        self.assertEqual(self.get("big"), b"new")


class LargeValueCase(ProcessCase):
    big_bytes = 8 * MIB

    def setUp(self):
        super().setUp()
        self.put("big", bytes(self.big_bytes))

    def request_big_value_without_reading(self):
        """Returns the client's socket, which does not block, and has a small receive buffer."""
        peer = self.enterContext(socket.socket())
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        peer.connect(("127.0.0.1", self.daemon.port))
        peer.sendall(make_request("GET", "/kv/big?raw"))
        peer.settimeout(0)
        return peer

    def timed_out(self):
        return server_stats(self.daemon)["connections_timed_out"]


class SlowReadersOfLargeResponses(LargeValueCase):
    env = {"VARVE_BODY_MIN_RATE": "16KiB", "VARVE_IDLE_TIMEOUT": "3s"}

    def test_a_client_that_reads_below_the_minimum_rate_times_out_early(self):
        """The deadline depends on how much the client has read, not on the size of the response.
        At the minimum rate of 16 KiB/s, the whole 8 MiB would be allowed 512 s."""
        peer = self.request_big_value_without_reading()

        deadline = time.monotonic() + 200
        while self.timed_out() == 0:  # reads at most 10 KiB/s
            self.assertLess(time.monotonic(), deadline, "the client is never cut off")
            with contextlib.suppress(OSError):  # there is no data yet, or the server has closed
                peer.recv(KIB)
            time.sleep(0.1)


class SlowReadersThatFillTheBudget(LargeValueCase):
    env = {"VARVE_RESPONSES_IN_FLIGHT_BYTES": "24MiB", "VARVE_IDLE_TIMEOUT": "60m"}

    def test_clients_that_do_not_read_are_cut_off_when_another_needs_their_budget(self):
        for _ in range(4):  # only three values of 8 MiB fit into the budget of 24 MiB
            self.request_big_value_without_reading()
        self.daemon.until(
            lambda: server_stats(self.daemon)["requests_in_line"] + self.timed_out() > 0
        )

        answer = self.daemon.request("GET", "/kv/big")

        self.assertEqual(len(answer.json()["value"]), base64_length(self.big_bytes))
        self.assertGreater(self.timed_out(), 0)


class SmallValues(ProcessCase):
    limit = 1000
    env = {"VARVE_MAX_VALUE_BYTES": str(limit)}

    def test_max_value_bytes_holds_for_each_way_to_send_a_value(self):
        self.put("a", bytes(self.limit))
        over = b"x" * (self.limit + 1)

        for name, *request in (
            ("raw", "PUT", "/kv/a", over, RAW),
            ("chunked", "PUT", "/kv/a", chunked(over, [100]), CHUNKED),
            ("base64", "PUT", "/kv/a", {"value": b64(over)}),
            ("utf8", "PUT", "/kv/a", {"value": over.decode(), "encoding": "utf8"}),
            (
                "batch",
                "POST",
                "/kv/batch",
                {"ops": [{"op": "put", "key": "a", "value": b64(over)}]},
            ),
        ):
            with self.subTest(name):
                answer = self.daemon.request(*request)

                problem = answer.json()
                self.assertEqual((answer.status, problem.get("code")), (413, "value_too_large"))
                self.assertEqual((problem["limit"], problem["actual"]), (self.limit, len(over)))
        self.assertEqual(self.get("a"), bytes(self.limit))


class DrainDeadline(ProcessCase):
    env = {"VARVE_DRAIN_DELAY": "100ms", "VARVE_DRAIN_TIMEOUT": "500ms"}

    def test_a_client_that_does_not_read_delays_the_shutdown_only_until_drain_timeout(self):
        value = bytes(16 * MIB)  # more than the kernel buffers
        self.put("big", value)
        conn = self.enterContext(self.daemon.connect())
        conn.send(make_request("GET", "/kv/big") * 2)
        conn.socket.recv(1)  # the response has started

        self.daemon.stop()  # fails unless varved exits, with status 0

        self.daemon.start()
        self.assertEqual(self.get("big"), value)


class SlowReader(ProcessCase):
    def memtable_bytes(self):
        return self.daemon.request("GET", "/stats").json()["memory"]["memtable_bytes"]

    def test_client_that_does_not_read_pins_no_memtable(self):
        """Otherwise a stalled download would keep everything else in that memtable too."""
        # One commit puts both into one memtable. On a small disk, a second would rotate it.
        downloaded, beside = bytes(7 * MIB), bytes(16 * MIB)
        answer = self.daemon.request(
            "POST",
            "/kv/batch",
            {
                "ops": [
                    {"op": "put", "key": "big", "value": b64(downloaded)},
                    {"op": "put", "key": "beside", "value": b64(beside)},
                ]
            },
        )
        self.assertEqual(answer.status, 200, answer)
        conn = self.enterContext(self.daemon.connect())
        conn.send(make_request("GET", "/kv/big?raw"))
        conn.socket.recv(1)  # the response has started
        self.assertGreater(self.memtable_bytes(), len(downloaded) + len(beside))

        self.daemon.request("POST", "/admin/flush?wait=true")

        # That leaves room for a new memtable, but for neither of the values.
        self.daemon.until(lambda: self.memtable_bytes() <= 4 * MIB)


class FewDescriptors(ProcessCase):
    """More tables and more connections than the process has file descriptors."""

    env = {
        "VARVE_MEMTABLE_BYTES": "64KiB",
        "VARVE_TABLE_BYTES": "64KiB",
        "VARVE_COMPRESSION": "none",
        "VARVE_COMPRESSION_BOTTOM": "none",
        "VARVE_HTTP_THREADS": "2",
    }
    descriptors = 184

    def setUp(self):
        self.daemon = Daemon(env=self.env)
        self.addCleanup(self.daemon.remove)
        self.daemon.launcher = ["sh", "-c", 'ulimit -n %d; exec "$@"' % self.descriptors, "sh"]
        self.daemon.start()

    def test_open_tables_take_at_most_half_of_the_unreserved_descriptors(self):
        reserved = 40 + 5 * 2  # auto_settings.c reserves 40, and 5 for each event loop
        for_tables = (self.descriptors - reserved) // 2
        # A table of 64 KiB ends after two of these values, so there are twice too many tables.
        values = {"k%d" % n: bytes([n % 256]) * 60000 for n in range(4 * for_tables)}
        for key, value in values.items():
            self.put(key, value, "?sync=false")
        answer = self.daemon.request("POST", "/admin/compact?wait=true")
        self.assertEqual(answer.status, 200, answer)

        for key, value in values.items():
            self.assertEqual(self.get(key), value)

        tables_open = self.daemon.request("GET", "/stats").json()["index"]["tables_open"]
        self.assertGreater(tables_open, for_tables // 2)
        self.assertLessEqual(tables_open, for_tables)

    def test_idle_connections_leave_descriptors_for_the_store(self):
        writer = self.enterContext(self.daemon.connect())
        self.assertEqual(writer.request("GET", "/health").status, 200)

        for _ in range(2 * self.descriptors):  # twice the process's limit of open files
            self.enterContext(self.daemon.connect())

        # These fill many memtables of 64 KiB, so the store has to create files.
        for number in range(50):
            answer = writer.request("PUT", "/kv/k%d?sync=false" % number, bytes(50000), RAW)
            self.assertEqual(answer.status, 200, answer)
        # A new client is refused, or closed without a response if too many were refused at once.
        with self.daemon.connect() as late:
            with contextlib.suppress(ConnectionError):
                late.send(make_request("GET", "/kv/a"))
            self.assertRegex(late.read_to_end(), rb"\A(HTTP/1.1 503 |\Z)")
        self.daemon.wait_for_log_lines("the process may open only %d files" % self.descriptors)


class JsonLog(ProcessCase):
    env = {"VARVE_LOG_FORMAT": "json", "VARVE_LOG_LEVEL": "debug"}

    def test_each_line_of_the_json_log_is_an_object_whatever_bytes_clients_send(self):
        targets = ("/kv/%0A%1B", '/kv/"a\\', "/kv/a?%22=1", b"/kv/\x1b\x80\xff")

        for target in targets:
            self.daemon.request("GET", target, headers=[("X-Request-Id", 'quote"\\')])
        self.daemon.stop()  # completes the log

        lines = self.daemon.log().splitlines()
        self.assertGreater(len(lines), len(targets))
        for line in lines:
            self.assertIsInstance(json.loads(line), dict, line)
        self.daemon.start()


class Listening(ProcessCase):
    def test_a_public_address_without_tls_and_tokens_is_refused_with_a_hint_at_insecure(self):
        for address in ("0.0.0.0", "[::]"):
            result = run_varved(
                "--data-dir",
                self.daemon.dir + "/none",
                "--listen",
                "%s:%d" % (address, free_port()),
                timeout=10,
            )

            self.assertEqual(result.returncode, VarvedExit.BAD_SETTINGS, result)
            self.assertIn("insecure", result.stderr)
