"""A body cannot make an event loop spin. libmicrohttpd before 1.0 would, once the header, a
chunk's size line or trailers have filled the connection's memory; see service/http/mhd.c."""

import contextlib
import pathlib
import random
import signal
import socket
import subprocess
import tempfile
import time
import unittest

import pytest

from constants import KIB, MIB
from harness import (
    CHUNKED,
    RAW,
    SEED,
    Daemon,
    ProcessCase,
    TlsCase,
    budget_choose,
    clean_env,
    socket_path,
    until,
    varved_path,
)
from http_client import ANSWER_TIMEOUT_S, make_request
from probes import server_stats
from tokens import bearer_token, token_lines, use_token_file

pytestmark = pytest.mark.quick

CONNECTION_MEMORY_BYTES = 20 * KIB + 256  # as in mhd.c
RUNS_TO_REFUSE = 64  # STALLED_RUNS_TO_REFUSE, which is more than a suspension takes
TOO_LONG = 200 * KIB  # also for the versions that get more memory

PUT = make_request("PUT", "/kv/a", b"", CHUNKED)
FIRST_CHUNK = b"3\r\nabc\r\n"
ENDLESS_LINES = {
    "extension": b"2;a=" + b"b" * TOO_LONG,
    "leading zeros": b"0" * TOO_LONG,
    "leading zeros in the second chunk": FIRST_CHUNK + b"0" * TOO_LONG,
    "trailer": FIRST_CHUNK + b"0\r\nX: " + b"b" * TOO_LONG,
    "many trailers": FIRST_CHUNK + b"0\r\n" + b"X: b\r\n" * (TOO_LONG // 6),
}

# One loop serves all connections, and no time limit closes one during a test.
SETTINGS = {
    "VARVE_HTTP_THREADS": "1",
    "VARVE_HEADER_TIMEOUT": "10m",
    "VARVE_REQUEST_TIMEOUT": "10m",
    "VARVE_RESPONSE_MIN_RATE": "0",
}


def random_request_near_the_memory_limit(rng):
    """Returns a request whose parts about fill the connection's memory. One of them is padded. The
    library needs memory for each parameter, field and folded line too, and copies some of them."""
    target = b"/health?" + b"&" * rng.choice([0, 0, rng.randrange(20)])
    fields = rng.choice([b"", b"", b"Expect: 100-continue\r\n", b"Cookie: a=b\r\n", b" f\r\n"])
    chunks = rng.choice([b"", b"1\r\n \r\n", b"01;e=f\r\n \r\n"])
    lines = rng.choice([b" t\r\n", b" \r\n", b"\t\n", b"T: t\r\n", b"T:\n \n"]) * rng.randrange(500)

    padding = CONNECTION_MEMORY_BYTES - rng.randrange(1500)
    in_header = rng.choice([0, rng.randrange(17 * KIB)])  # a larger header is refused
    in_size_line = rng.choice([0, 0, padding - in_header])
    in_trailer = padding - in_header - in_size_line
    return (
        b"GET %s HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n" % target
        + b"X: %s\r\n%s\r\n" % (b"p" * in_header, fields)
        + b"%s%s0\r\n" % (chunks, b"0" * in_size_line)
        + b"T: %s\r\n%s" % (b"p" * in_trailer, lines)
        + rng.choice([b"", b"\r\n"])
    )


class OverTcp(ProcessCase):
    env = SETTINGS

    def send_on_new_connection(self, data):
        conn = self.enterContext(self.daemon.connect())
        with contextlib.suppress(ConnectionError):  # it may be refused before all is sent
            conn.send(data)
        return conn

    def assert_refused(self, conn):
        """The server closes the connection. A reset may overtake its response."""
        self.assertRegex(conn.read_to_end(), rb"\A(HTTP/1.1 4\d\d |\Z)")

    def let_paused_uploads_be_suspended(self):
        """Each request takes at least one run of libmicrohttpd."""
        with self.daemon.connect() as conn:
            for _ in range(RUNS_TO_REFUSE + 1):
                self.assertEqual(conn.request("GET", "/health/live").status, 200)

    def wait_until_all_connections_are_closed(self):
        self.daemon.until(lambda: server_stats(self.daemon)["connections"] == 1)  # the one asking

    def wait_until_the_server_is_idle(self):
        def processor_ticks():
            stat = pathlib.Path("/proc/%d/stat" % self.daemon.process.pid).read_text()
            return sum(map(int, stat.rpartition(") ")[2].split()[11:13]))  # utime and stime

        def is_idle():
            before = processor_ticks()
            time.sleep(0.3)  # a loop that spins uses up to 30 ticks meanwhile
            return processor_ticks() - before <= 1

        self.daemon.until(is_idle, "the event loop spins")

    def test_a_line_that_never_ends_is_refused_and_writes_nothing(self):
        for name, body in ENDLESS_LINES.items():
            with self.subTest(name):
                conn = self.send_on_new_connection(PUT + body)

                self.assert_refused(conn)
                self.assertIsNone(self.get("a"))

    def test_a_line_that_never_ends_is_refused_after_a_pause_too(self):
        """After a suspension, libmicrohttpd does not notice by itself that a socket is shut."""
        conn = self.send_on_new_connection(PUT + FIRST_CHUNK + b"0" * 1000)
        self.let_paused_uploads_be_suspended()

        with contextlib.suppress(ConnectionError):
            conn.send(b"0" * TOO_LONG)

        self.assert_refused(conn)
        conn.close()
        self.wait_until_all_connections_are_closed()

    def test_an_upload_continues_after_a_pause_at_any_place(self):
        conn = self.send_on_new_connection(PUT)

        for piece in (b"0", b"3\r", b"\na", b"bc", b"\r", b"\n", b"0\r\n", b"X: ", b"y\r\n\r\n"):
            self.let_paused_uploads_be_suspended()
            conn.send(piece)

        self.assertEqual(conn.response().status, 200)
        self.assertEqual(self.get("a"), b"abc")
        self.assertEqual(conn.request("GET", "/health/live").status, 200)

    def test_lines_of_4_kib_are_accepted_even_after_a_large_header(self):
        """With little memory left, libmicrohttpd needs the most runs to read them."""
        put = make_request("PUT", "/kv/a", b"", [*CHUNKED, ("X-Padding", "p" * 12 * KIB)])
        for name, body in (
            ("size", b"0" * 4 * KIB + FIRST_CHUNK + b"0\r\n\r\n"),
            ("trailer", FIRST_CHUNK + b"0\r\nX: " + b"b" * 4 * KIB + b"\r\n\r\n"),
        ):
            with self.subTest(name):
                conn = self.send_on_new_connection(put + body)

                self.assertEqual(conn.response().status, 200)

    def test_a_suspended_upload_ends_when_its_client_leaves(self):
        conn = self.send_on_new_connection(PUT + FIRST_CHUNK)
        self.let_paused_uploads_be_suspended()

        conn.close()

        self.wait_until_all_connections_are_closed()
        self.assertIsNone(self.get("a"))

    @pytest.mark.lengthy
    def test_a_line_that_exactly_fills_the_memory_causes_no_spin(self):
        """No input waits in that case. The library's overhead is less than 600 bytes, so one of
        these sizes is the exact one. The large header keeps the lines short."""
        put = make_request("PUT", "/kv/a", b"", [*CHUNKED, ("X-Padding", "p" * 15 * KIB)])
        sizes = range(CONNECTION_MEMORY_BYTES - 600, CONNECTION_MEMORY_BYTES + 1)

        conns = [self.send_on_new_connection(put.ljust(size, b"0")) for size in sizes]

        self.wait_until_the_server_is_idle()
        for conn in conns:
            conn.close()
        self.wait_until_all_connections_are_closed()

    @pytest.mark.lengthy
    def test_a_header_that_exactly_fills_the_memory_causes_no_spin(self):
        """Each parameter takes 64 bytes of the memory, which the limit of a header does not count.
        One of these sizes leaves nothing for the body."""
        target = "/health?" + "&" * 100
        filled = CONNECTION_MEMORY_BYTES - 100 * 64
        start = b"GET %s HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nX: " % target.encode()

        conns = [
            self.send_on_new_connection(start.ljust(size, b"p") + b"\r\n\r\n")
            for size in range(filled - 600, filled)
        ]

        self.wait_until_the_server_is_idle()
        for conn in conns:
            conn.close()
        self.wait_until_all_connections_are_closed()

    def assert_nothing_remains_after(self, requests):
        """Sends each request on a connection of its own, which it closes after the server has had
        the time to get stuck."""
        for at in range(0, len(requests), 100):
            conns = [self.send_on_new_connection(request) for request in requests[at : at + 100]]
            self.let_paused_uploads_be_suspended()
            for conn in conns:
                conn.close()

        self.wait_until_all_connections_are_closed()
        self.wait_until_the_server_is_idle()

    @pytest.mark.lengthy
    def test_folded_trailers_that_exactly_fill_the_memory_leave_no_connection_behind(self):
        """The library then ignores that the client has gone. Its overhead is less than 600 bytes,
        so some of these sizes are the exact ones."""
        start, folded = PUT + b"0\r\nT: ", b"\r\n" + b" t\r\n" * 500
        sizes = range(CONNECTION_MEMORY_BYTES - 600, CONNECTION_MEMORY_BYTES)

        self.assert_nothing_remains_after([start.ljust(size, b"t") + folded for size in sizes])

    @pytest.mark.lengthy
    def test_random_requests_near_the_memory_limit_leave_no_connection_behind(self):
        rng = random.Random(SEED)
        print("VARVE_SEED=%d" % SEED)

        for _ in range(budget_choose(1, 3, 100)):
            requests = [random_request_near_the_memory_limit(rng) for _ in range(1000)]
            self.assert_nothing_remains_after(requests)


@pytest.mark.lengthy
@pytest.mark.concurrent
class OverTls(TlsCase, OverTcp):
    def test_a_trailer_may_come_in_records_of_one_byte(self):
        """libmicrohttpd reads one record in a run, so input waits for many runs."""
        conn = self.send_on_new_connection(PUT + FIRST_CHUNK + b"0\r\nX: ")

        self.daemon.signal(signal.SIGSTOP)  # so that all records wait in the socket
        conn.send_slowly(b"b" * 2 * RUNS_TO_REFUSE + b"\r\n\r\n")
        self.daemon.signal(signal.SIGCONT)

        self.assertEqual(conn.response().status, 200)


class WithLimits(ProcessCase):
    def setUp(self):
        budget = {
            "VARVE_BODIES_IN_FLIGHT_BYTES": "1MiB",
            "VARVE_MAX_BODY_BYTES": "1MiB",
            "VARVE_MAX_VALUE_BYTES": "1MiB",
        }
        self.daemon = Daemon(env=SETTINGS | budget)
        self.addCleanup(self.daemon.remove)

    def assert_endless_line_is_refused(self, conn):
        with contextlib.suppress(ConnectionError):
            conn.send(b"0" * TOO_LONG)
        self.assertNotIn(b" 200 ", conn.read_to_end())  # waits for the close

    def test_a_line_that_never_ends_is_refused_with_and_without_a_token(self):
        use_token_file(self.daemon, token_lines({"app": ("write", "s" * 32)}))
        self.daemon.start()

        for request in (
            make_request("GET", "/health", b"", CHUNKED),
            make_request("PUT", "/kv/a", b"", CHUNKED + bearer_token("s" * 32)),
        ):
            with self.subTest(request[:3]), self.daemon.connect() as conn:
                conn.send(request)

                self.assert_endless_line_is_refused(conn)

    def test_a_line_that_never_ends_is_refused_after_the_body_has_waited_for_memory(self):
        self.daemon.start()
        holder = self.enterContext(self.daemon.connect())
        holder.send(make_request("PUT", "/kv/holder", bytes(MIB), RAW)[:-1])  # the whole budget
        self.daemon.until(lambda: server_stats(self.daemon)["body_bytes_in_flight"] == MIB)
        waiter = self.enterContext(self.daemon.connect())
        size = 70 * KIB  # a body is charged from 64 KiB on
        waiter.send(PUT + b"%x\r\n%s\r\n" % (size, bytes(size)))
        self.daemon.until(lambda: server_stats(self.daemon)["requests_in_line"] == 1)

        holder.send(b"\0")

        self.assert_endless_line_is_refused(waiter)
        waiter.close()
        holder.close()
        self.daemon.until(lambda: server_stats(self.daemon)["connections"] == 1)  # the one asking


@pytest.mark.lengthy
class OverUnixSocket(unittest.TestCase):
    """Such a socket takes a fixed number of small responses, so a test can fill it exactly."""

    MISS = make_request("GET", "/raw/absent")

    def setUp(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.path = socket_path(self, folder, "socket")
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(self.path)
            listener.listen()
            hand_over = 'LISTEN_PID=$$ LISTEN_FDS=1 exec "$@" 3<&0 </dev/null'  # as systemd does
            command = ["sh", "-c", hand_over, "sh", varved_path(), "--data-dir", folder + "/data"]
            process = subprocess.Popen(command, stdin=listener, env=clean_env(SETTINGS))
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        until(lambda: b" 404 " in self.request_miss(self.connect()), "the store is open")

    def connect(self):
        client = self.enterContext(socket.socket(socket.AF_UNIX))
        client.settimeout(ANSWER_TIMEOUT_S)
        client.connect(self.path)
        return client

    def request_miss(self, client):
        client.sendall(self.MISS)
        return client.recv(4 * KIB)

    def wait_until_responses_stall(self, client):
        """Runs libmicrohttpd until it sends the client no more. Returns how many responses wait."""
        other, count = self.connect(), None
        while True:
            for _ in range(RUNS_TO_REFUSE + 1):
                self.request_miss(other)
            before, count = count, client.recv(MIB, socket.MSG_PEEK).count(b"HTTP/1.1 404")
            if count == before:
                return count

    def test_100_continue_is_sent_once_the_client_has_read_earlier_responses(self):
        probe = self.connect()
        probe.sendall(self.MISS * 1000)  # their responses are more than the socket takes
        capacity = self.wait_until_responses_stall(probe)
        client = self.connect()
        put = make_request("PUT", "/kv/a", b"", [*CHUNKED, ("Expect", "100-continue")])
        client.sendall(self.MISS * capacity + put)
        self.wait_until_responses_stall(client)

        received = b""
        while b"100 Continue" not in received:
            piece = client.recv(MIB)
            self.assertTrue(piece, "the server has closed the connection")
            received += piece
