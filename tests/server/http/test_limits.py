"""Limits that settings can reduce: deadlines, budgets, sizes, and the addresses to listen on."""

import contextlib
import json
import os
import random
import re
import socket
import struct
import time

from harness import RAW, ProcessCase, b64, chunked, free_port, make_request, run_varved
from nemesis import ALWAYS, Switches


class HeaderDeadline(ProcessCase):
    env = {"VARVE_HEADER_TIMEOUT": "2s"}

    def test_connections_with_an_incomplete_header_are_closed(self):
        starts = (b"", b"\r\n", b"\0" * 100, b"G", b"GET /health",
                  b"GET /health HTTP/1.1\r\nHost: localhost\r\n")
        held = [self.daemon.connect() for _ in starts]
        for conn, start in zip(held, starts):
            conn.send(start)
        for conn, start in zip(held, starts):
            self.assertNotIn(b" 200 ", conn.read_to_end(), start)
            conn.close()
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)
        server = self.daemon.request("GET", "/stats").json()["server"]
        # libmicrohttpd 1.0 rejects NULs at once.
        self.assertIn(server["connections_timed_out"], (len(starts) - 1, len(starts)))


class ClientsThatLeave(ProcessCase):
    def test_closed_connections_do_not_count_as_timed_out(self):
        for start in (b"", b"G", b"GET /health HTTP/1.1\r\nHost: localhost\r\n"):
            with self.daemon.connect() as conn:
                conn.send(start)
        with self.daemon.connect() as conn:
            self.assertEqual(conn.request("GET", "/health").status, 200)
            conn.send(b"GET /hea")
        with self.daemon.connect() as conn:  # a part of the body and the FIN in one packet
            conn.socket.send(make_request("PUT", "/kv/a", b"abc", RAW)[:-1], socket.MSG_MORE)
        deadline = time.monotonic() + 30
        while True:
            server = self.daemon.request("GET", "/stats").json()["server"]
            if server["connections"] == 1:
                break
            self.assertLess(time.monotonic(), deadline, server)
            time.sleep(0.01)
        self.assertEqual(server["connections_timed_out"], 0)


class OversizedHeads(ProcessCase):
    env = {"VARVE_LOG_LEVEL": "debug"}

    def refuse(self, target, headers=()):
        with self.daemon.connect() as conn:
            conn.send(make_request("GET", target, None, headers))
            self.assertNotIn(b" 200 ", conn.read_to_end())

    def test_request_with_too_many_parameters_is_freed(self):
        self.refuse("/kv?" + "a&" * 2000)
        self.daemon.stop()  # asserts that no request is left

    def test_refusals_are_counted_and_logged(self):
        for size in (19500, 30000):  # refused by varved, and by libmicrohttpd
            self.refuse("/" + "a" * size)
            self.refuse("/health", [("X", "x" * size)])
        text = self.daemon.request("GET", "/metrics").body.decode()
        self.daemon.stop()
        for code in (414, 431):
            counts = re.findall(r'varve_http_requests_total\{.*code="%d"\} (\d+)' % code, text)
            self.assertEqual(sum(map(int, counts)), 2, code)
            self.assertEqual(len(re.findall("(status=|code is )%d" % code, self.daemon.log())), 2)


class IdleDeadline(ProcessCase):
    env = {"VARVE_IDLE_TIMEOUT": "2s"}

    def test_idle_connection_is_closed(self):
        with self.daemon.connect() as conn:
            self.assertEqual(conn.request("GET", "/health").status, 200)
            self.assertEqual(conn.read_to_end(), b"")


class RequestDeadline(ProcessCase):
    env = {"VARVE_REQUEST_TIMEOUT": "2s", "VARVE_MAX_VALUE_BYTES": "1KiB"}

    def test_missing_body(self):
        with self.daemon.connect() as conn:
            conn.send(make_request("PUT", "/kv/a", b"abc", RAW + [("Content-Length", 100)]))
            self.assertNotIn(b" 200 ", conn.read_to_end())
        self.assertIsNone(self.get("a"))

    def test_endless_body(self):
        """The request is refused because of its size, but the body is received until its
        deadline."""
        chunk = b"400\r\n" + bytes(0x400) + b"\r\n"
        with self.daemon.connect() as conn:
            conn.send(make_request("PUT", "/kv/a", b"", RAW + [("Transfer-Encoding", "chunked")]))
            with self.assertRaises((BrokenPipeError, ConnectionResetError)):
                while True:
                    conn.send(chunk)
                    time.sleep(0.001)
        self.assertIsNone(self.get("a"))


def in_line(daemon):
    return daemon.request("GET", "/stats").json()["server"]["requests_in_line"]


class BodyBudget(ProcessCase):
    env = {"VARVE_BODIES_IN_FLIGHT_BYTES": "2MiB", "VARVE_MAX_BODY_BYTES": "1MiB",
           "VARVE_MAX_VALUE_BYTES": "1MiB", "VARVE_RESPONSE_MIN_RATE": "0"}

    def test_bodies_over_the_budget_wait(self):
        held = [self.announce("/kv/%d" % number, 1000000) for number in range(2)]
        for conn in held:
            conn.send(bytes(70000))
        self.wait_for_bodies(2 * 1000000)  # each is charged in full

        body = random.randbytes(100000)
        waiting = [self.enterContext(self.daemon.connect()) for _ in range(2)]
        waiting[0].send(make_request("PUT", "/kv/plain", body, RAW))
        waiting[1].send(make_request("PUT", "/kv/chunked", chunked(body, [700]),
                                     RAW + [("Transfer-Encoding", "chunked")]))
        self.daemon.until(lambda: in_line(self.daemon) == 2)
        for small in (b"x", bytes(65536)):
            self.put("small", small)
            self.assertEqual(self.daemon.request("PUT", "/kv/small", chunked(small, [5000]), RAW + [
                ("Transfer-Encoding", "chunked")]).status, 200)

        for conn in held:
            conn.send(bytes(930000))
        self.assertEqual([conn.response().status for conn in held + waiting], [200] * 4)
        self.assertEqual([self.get("plain"), self.get("chunked")], [body] * 2)

    def test_body_that_waits_in_vain_is_refused_at_its_end(self):
        switches = Switches(self.daemon.dir)
        self.daemon.stop()
        self.daemon.env = self.env | switches.env() | {"VARVE_REQUEST_TIMEOUT": "2s"}
        self.daemon.start()
        switches.set("sync_hangs", ALWAYS)  # so two whole bodies stay, with no time limit
        held = [self.announce("/kv/%d" % number, 1000000) for number in range(2)]
        for conn in held:
            conn.send(bytes(1000000))
        self.wait_for_bodies(2 * 1000000)

        late = self.announce("/kv/late", 100000)
        late.send(bytes(100000))
        answer = late.response()
        self.assertEqual((answer.status, answer.json()["code"]), (503, "busy"), answer)
        self.assertTrue(answer.header("Retry-After"), answer)
        switches.clear()
        self.assertEqual(late.request("PUT", "/kv/late", bytes(100000), RAW).status, 200)

    def wait_for_bodies(self, size):
        deadline = time.monotonic() + 60
        while self.daemon.request("GET", "/stats").json()["server"]["body_bytes_in_flight"] < size:
            self.assertLess(time.monotonic(), deadline)

    def announce(self, target, length):
        conn = self.daemon.connect()
        self.addCleanup(conn.close)
        conn.send(make_request("PUT", target, None,
                               RAW + [("Content-Length", length), ("Expect", "100-continue")]))
        self.assertEqual(conn.response(interim=True).status, 100)
        return conn

    def test_missing_bodies_use_no_budget(self):
        held = [self.announce("/kv/held", 1000000) for _ in range(8)]
        for conn in held:
            conn.send(bytes(1000))
        self.put("a", bytes(900000))
        self.assertIsNone(self.get("held"))

    def test_ignored_body_over_the_limit(self):
        """For a route that ignores its body."""
        with self.daemon.connect() as conn:
            conn.send(make_request("POST", "/admin/flush", chunked(bytes(1500000), [50000]),
                                   RAW + [("Transfer-Encoding", "chunked")]))
            answer = conn.response()
            self.assertEqual((answer.status, answer.json()["code"]), (413, "body_too_large"))
            self.assertEqual(answer.json()["limit"], 1 << 20)


class AnswerBudget(ProcessCase):
    env = {"VARVE_RESPONSES_IN_FLIGHT_BYTES": "1KiB", "VARVE_RESPONSE_MIN_RATE": "0"}
    size = 16 << 20  # more than the kernel buffers for a client that does not read

    def in_flight(self):
        return self.daemon.request("GET", "/stats").json()["server"]["response_bytes_in_flight"]

    def wait_for_none_in_flight(self):
        """The memory of responses is released after their last byte was sent."""
        self.daemon.until(lambda: self.in_flight() == 0)

    def hold(self, target):
        """A connection that has sent a request and has read only the first byte of the response."""
        conn = self.daemon.connect()
        self.addCleanup(conn.close)
        conn.send(make_request("GET", target))
        conn.pending = conn.socket.recv(1)
        return conn

    def assert_waits(self, target):
        with self.daemon.connect() as conn:
            conn.send(make_request("GET", target))
            self.daemon.until(lambda: in_line(self.daemon) == 1)
            self.assertEqual(self.get("small"), b"x")
            conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.daemon.until(lambda: in_line(self.daemon) == 0)

    def assert_length_costs_nothing(self):
        for query, length in (("?raw", self.size), ("", (self.size + 2) // 3 * 4),
                              ("?encoding=utf8", None)):
            head = self.daemon.request("HEAD", "/kv/big" + query)
            self.assertEqual(head.status, 200)
            if length is None:
                self.assertIsNone(head.header("Content-Length"))
            else:
                self.assertGreaterEqual(int(head.header("Content-Length")), length)
            same = self.daemon.request("GET", "/kv/big" + query,
                                       headers=[("If-None-Match", head.header("ETag"))])
            self.assertEqual(same.status, 304)

    def setUp(self):
        super().setUp()
        self.put("big", b"\xff" + random.randbytes(self.size - 1))
        self.put("text", b"\n" * 1000000)
        self.put("small", b"x")

    def test_one_large_response_is_allowed_and_others_wait(self):
        for target, least in (("/kv/big?raw", self.size), ("/kv/big", self.size // 3 * 4),
                              ("/kv/range?prefix=big", self.size // 3 * 4)):
            conn = self.hold(target)
            self.assertGreaterEqual(self.in_flight(), least)
            self.assert_waits(target)
            self.assert_length_costs_nothing()
            self.assertEqual(self.daemon.request("HEAD", "/kv/text?encoding=utf8").status, 200)
            self.assertEqual(conn.response().status, 200)
            self.wait_for_none_in_flight()
            self.assertEqual(len(self.get("big")), self.size)
            self.wait_for_none_in_flight()
        metrics = self.daemon.request("GET", "/metrics").body.decode()
        self.assertIn("\nvarve_http_response_bytes_in_flight 0\n", metrics)

    def test_disconnected_clients_release_their_budget(self):
        for target in ("/kv/big?raw", "/kv/big"):
            self.hold(target).close()
            self.wait_for_none_in_flight()
            self.assertEqual(len(self.get("big")), self.size)
            self.wait_for_none_in_flight()

    def test_value_can_be_deleted_while_it_is_sent(self):
        value = self.get("big")
        self.wait_for_none_in_flight()
        conn = self.hold("/kv/big?raw")
        self.put("big", b"new")
        for step in ("/admin/flush?wait=true", "/admin/compact?wait=true"):
            self.assertEqual(self.daemon.request("POST", step).status, 200)
        self.assertEqual(conn.response().body, value)
        self.assertEqual(self.get("big"), b"new")


class LargeValueCase(ProcessCase):
    size = 8 << 20

    def setUp(self):
        super().setUp()
        self.put("big", bytes(self.size))

    def read_slowly(self):
        """A socket with a small receive buffer that has requested the value."""
        peer = socket.socket()
        self.addCleanup(peer.close)
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        peer.connect(("127.0.0.1", self.daemon.port))
        peer.sendall(make_request("GET", "/kv/big?raw"))
        peer.settimeout(0)
        return peer

    def timed_out(self):
        return self.daemon.request("GET", "/stats").json()["server"]["connections_timed_out"]


def take_some(peer):
    """Reads a part of a response, if there is any."""
    try:
        peer.recv(1024)
    except OSError:
        pass  # no data yet, or the connection was closed


class SlowReadersOfLargeAnswers(LargeValueCase):
    """The deadline depends on how much a client has read, not on the size of the response."""

    env = {"VARVE_BODY_MIN_RATE": "16KiB", "VARVE_IDLE_TIMEOUT": "3s"}

    def test_too_slow_reading_times_out(self):
        peer = self.read_slowly()
        deadline = time.monotonic() + 200  # at the minimum rate the value would take 512 s
        while self.timed_out() == 0:
            self.assertLess(time.monotonic(), deadline)
            take_some(peer)
            time.sleep(0.1)


class SlowReadersThatFillTheBudget(LargeValueCase):
    env = {"VARVE_RESPONSES_IN_FLIGHT_BYTES": "24MiB", "VARVE_IDLE_TIMEOUT": "60m"}

    def test_slow_readers_release_their_budget(self):
        for _ in range(4):
            self.read_slowly()
        self.daemon.until(lambda: in_line(self.daemon) + self.timed_out() > 0)
        answer = self.daemon.request("GET", "/kv/big")
        self.assertEqual(len(answer.json()["value"]), (self.size + 2) // 3 * 4)
        self.assertGreater(self.timed_out(), 0)


class SmallValues(ProcessCase):
    env = {"VARVE_MAX_VALUE_BYTES": "1000"}

    def test_limit_holds_in_each_form(self):
        self.put("a", bytes(1000))
        over = b"x" * 1001
        for answer in (
                self.daemon.request("PUT", "/kv/a", over, RAW),
                self.daemon.request("PUT", "/kv/a", chunked(over, [100]),
                                    RAW + [("Transfer-Encoding", "chunked")]),
                self.daemon.request("PUT", "/kv/a", {"value": b64(over)}),
                self.daemon.request("PUT", "/kv/a", {"value": over.decode(), "encoding": "utf8"}),
                self.daemon.request("POST", "/kv/batch", {"ops": [
                    {"op": "put", "key": "a", "value": b64(over)}]})):
            self.assertEqual(answer.status, 413, answer)
            self.assertEqual(answer.json()["code"], "value_too_large")
            self.assertEqual((answer.json()["limit"], answer.json()["actual"]), (1000, 1001))
        self.assertEqual(self.get("a"), bytes(1000))


class DrainDeadline(ProcessCase):
    env = {"VARVE_DRAIN_DELAY": "100ms", "VARVE_DRAIN_TIMEOUT": "500ms"}

    def test_client_that_does_not_read_does_not_delay_the_shutdown(self):
        self.put("big", bytes(16 << 20))
        with self.daemon.connect() as conn:
            conn.send(make_request("GET", "/kv/big") * 2)
            conn.socket.recv(1)  # the response has started
            self.daemon.stop()
        self.daemon.start()
        self.assertEqual(self.get("big"), bytes(16 << 20))


class SlowReader(ProcessCase):
    def test_client_that_does_not_read_pins_no_memtable(self):
        # One commit puts both into one memtable. On a small disk, a second would rotate it.
        answer = self.daemon.request("POST", "/kv/batch", {"ops": [
            {"op": "put", "key": "big", "value": b64(bytes(7 << 20))},
            {"op": "put", "key": "beside", "value": b64(bytes(16 << 20))}]})
        self.assertEqual(answer.status, 200, answer)
        with self.daemon.connect() as conn:
            conn.send(make_request("GET", "/kv/big?raw"))
            conn.socket.recv(1)  # the response has started
            self.assertGreater(self.memtables(), 23 << 20)
            self.daemon.request("POST", "/admin/flush?wait=true")
            self.daemon.until(lambda: self.memtables() <= 4 << 20)

    def memtables(self):
        return self.daemon.request("GET", "/stats").json()["memory"]["memtable_bytes"]


class FewDescriptors(ProcessCase):
    """More tables and more connections than the process has file descriptors."""

    env = {"VARVE_MEMTABLE_BYTES": "64KiB", "VARVE_TABLE_BYTES": "64KiB",
           "VARVE_COMPRESSION": "none", "VARVE_COMPRESSION_BOTTOM": "none",
           "VARVE_HTTP_THREADS": "2"}
    descriptors, tables = 184, 67  # the tables get half of the descriptors that are not reserved

    def setUp(self):
        varved = os.environ.get("VARVED")
        super().setUp()
        self.daemon.stop()
        script = os.path.join(self.daemon.dir, "varved")
        with open(script, "w", encoding="utf-8") as out:
            out.write('#!/bin/sh\nulimit -n %d\nexec "%s" "$@"\n'
                      % (self.descriptors, os.path.abspath(varved)))
        os.chmod(script, 0o755)
        os.environ["VARVED"] = script
        try:
            self.daemon.start()
        finally:
            os.environ["VARVED"] = varved

    def test_tables_leave_descriptors_for_connections(self):
        values = {"k%d" % n: bytes([n % 256]) * 60000 for n in range(4 * self.tables)}
        for key, value in values.items():
            self.put(key, value, "?sync=false")
        answer = self.daemon.request("POST", "/admin/compact?wait=true")
        self.assertEqual(answer.status, 200, answer)
        for key, value in values.items():
            self.assertEqual(self.get(key), value)
        index = self.daemon.request("GET", "/stats").json()["index"]
        self.assertGreater(index["tables_open"], self.tables // 2)  # there are twice as many
        self.assertLessEqual(index["tables_open"], self.tables)

    def test_idle_connections_leave_descriptors_for_the_store(self):
        with self.daemon.connect() as conn, contextlib.ExitStack() as idle:
            self.assertEqual(conn.request("GET", "/health").status, 200)
            for _ in range(2 * self.descriptors):
                idle.enter_context(self.daemon.connect())
            for number in range(50):
                answer = conn.request("PUT", "/kv/k%d?sync=false" % number, bytes(50000), RAW)
                self.assertEqual(answer.status, 200, answer)
            with self.daemon.connect() as late:
                with contextlib.suppress(ConnectionError):
                    late.send(make_request("GET", "/kv/a"))
                # Refused, or closed without a response if too many were refused at once.
                self.assertRegex(late.read_to_end(), rb"\A(HTTP/1.1 503 |\Z)")
        self.daemon.wait_for_log_lines("the process may open only %d files" % self.descriptors)


class JsonLog(ProcessCase):
    env = {"VARVE_LOG_FORMAT": "json", "VARVE_LOG_LEVEL": "debug"}

    def test_each_line_is_a_document(self):
        for target in ("/kv/%0A%1B", '/kv/"a\\', "/kv/a?%22=1", b"/kv/\x1b\x80\xff"):
            self.daemon.request("GET", target, headers=[("X-Request-Id", 'quote"\\')])
        self.daemon.stop()
        lines = self.daemon.log().splitlines()
        self.assertGreater(len(lines), 4)
        for line in lines:
            self.assertIsInstance(json.loads(line), dict, line)
        self.daemon.start()


class Listening(ProcessCase):
    def test_other_addresses_than_loopback_need_a_setting(self):
        for address in ("0.0.0.0", "[::]"):
            result = run_varved("--data-dir", self.daemon.dir + "/none", "--listen",
                                "%s:%d" % (address, free_port()), timeout=10)
            self.assertGreater(result.returncode, 0, result)
            self.assertIn("insecure", result.stderr)
