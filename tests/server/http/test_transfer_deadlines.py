"""Deadlines tell a slow client from a stuck one, whether or not the kernel counts a connection's
bytes. Linux does that for TCP. gVisor does not, and no kernel does for a Unix socket."""

import contextlib
import random
import time
import unittest

import pytest

from constants import KIB, MIB
from harness import ACCEPT_NDJSON, Daemon, b64, free_port
from http_client import Connection, make_request
from nemesis import ALWAYS, Switches
from probes import limit_receive_buffer, server_stats
from resp import pack

pytestmark = pytest.mark.races_timer

TIMEOUT_S = 2
VALUE = random.Random(1).randbytes(8 * MIB)  # the kernel buffers at most 4 MiB of it
SLOW_BYTES_PER_S = 512 * KIB
CLOSE = [("Connection", "close")]


class Deadlines(unittest.TestCase):
    hides_counters = False
    uses_tls = False

    def start(self, *settings):
        """Starts a daemon in which these settings are TIMEOUT_S, and stores VALUE under "big"."""
        self.resp_port = free_port()
        self.daemon = Daemon(
            [
                "--resp-listen=127.0.0.1:%d" % self.resp_port,
                *("--%s=%ds" % (name, TIMEOUT_S) for name in settings),
            ]
        )
        self.addCleanup(self.daemon.remove)
        if self.hides_counters:
            switches = Switches(self.daemon.dir)
            switches.set("no_tcp_counters", ALWAYS)
            self.daemon.env = switches.env()
        if self.uses_tls:
            self.daemon.use_tls()
        self.daemon.start()
        self.assertEqual(self.daemon.request("PUT", "/raw/big", VALUE).status, 200)

    def send(self, port, request):
        """Returns the connection, which takes little more than the test reads from it."""
        conn = self.enterContext(Connection(port, self.daemon.tls))
        limit_receive_buffer(conn, 128 * KIB)
        conn.send(request)
        return conn

    def begin_downloads(self):
        """Asks for VALUE in three ways. Returns the connections, by their kind."""
        port = self.daemon.port
        stream = make_request("GET", "/kv/range", None, ACCEPT_NDJSON, "HTTP/1.0")  # no chunks
        return {
            "raw": self.send(port, make_request("GET", "/raw/big", None, CLOSE)),
            "stream": self.send(port, stream),
            "redis": self.send(self.resp_port, pack("GET", "big") + pack("QUIT")),
        }

    def test_slow_downloads_may_take_longer_than_the_idle_timeouts(self):
        self.start("idle-timeout", "stream-idle")
        downloads = self.begin_downloads()
        received = dict.fromkeys(downloads, b"")

        for _ in range(2 * TIMEOUT_S * 8):  # twice the timeout, in eighths of a second
            for kind, conn in downloads.items():
                received[kind] += conn.read_exactly(SLOW_BYTES_PER_S // 8)
            time.sleep(1 / 8)

        for kind, conn in downloads.items():
            expected = b64(VALUE).encode() if kind == "stream" else VALUE
            self.assertTrue(expected in received[kind] + conn.read_to_end(), kind)

    def test_clients_that_read_nothing_are_disconnected(self):
        self.start("idle-timeout", "stream-idle")

        subscriber = self.send(
            self.daemon.port, make_request("GET", "/changes?initial=true", None, ACCEPT_NDJSON)
        )
        for conn in (subscriber, *self.begin_downloads().values()):
            conn.read_exactly(1)  # its response has begun

        self.daemon.until(lambda: server_stats(self.daemon)["connections"] == 1)  # this request's

    def test_a_subscriber_may_wait_longer_than_stream_idle_for_a_change(self):
        self.start("stream-idle")
        subscriber = self.send(
            self.daemon.port, make_request("GET", "/changes", None, ACCEPT_NDJSON)
        )
        subscriber.read_until(b"\r\n\r\n")

        time.sleep(2 * TIMEOUT_S)
        self.daemon.request("PUT", "/raw/late", b"")

        subscriber.read_until(b'"late"')  # raises if the server has closed the connection

    def test_an_idle_connection_outlives_header_timeout(self):
        self.start("header-timeout")
        conn = self.enterContext(self.daemon.connect())
        self.assertEqual(conn.request("GET", "/health").status, 200)

        self.assertFalse(conn.wait_closed(2 * TIMEOUT_S))

        self.assertEqual(conn.request("GET", "/health").status, 200)

    def test_an_idle_connection_is_closed_after_idle_timeout(self):
        self.start("idle-timeout")
        conn = self.enterContext(self.daemon.connect())

        self.assertEqual(conn.request("GET", "/health").status, 200)

        self.assertTrue(conn.wait_closed())

    def test_a_large_upload_that_keeps_arriving_may_take_longer_than_request_timeout(self):
        self.start("request-timeout")
        conn = self.enterContext(self.daemon.connect())
        request = make_request("PUT", "/raw/slow", bytes(2 * TIMEOUT_S * SLOW_BYTES_PER_S))

        piece = SLOW_BYTES_PER_S // 8
        for at in range(0, len(request), piece):
            conn.send(request[at : at + piece])
            time.sleep(1 / 8)

        self.assertEqual(conn.response().status, 200)


class DeadlinesWithoutCountersOverTls(Deadlines):
    hides_counters = True
    uses_tls = True

    def test_a_huge_hello_closes_the_connection_before_any_timeout(self):
        """Otherwise GnuTLS would buffer 16 MiB for each client that has shown no token."""
        self.start()
        record_of_1_kib = b"\x16\3\3\4\0"  # only its header: a handshake of TLS 1.2, and the length
        hello_of_16_mib = b"\1\xff\0\0".ljust(KIB, b"\0")  # its type, its length, its first bytes

        for port in (self.daemon.port, self.resp_port):
            with (
                self.subTest(port=port),
                Connection(port) as plain,
                contextlib.suppress(ConnectionError),
            ):
                plain.send(record_of_1_kib + hello_of_16_mib)
                for _ in range(200):  # the limit is 64 KiB
                    plain.send(record_of_1_kib + bytes(KIB))
                    time.sleep(0.01)  # so that each record wakes the server

                plain.read_to_end()  # raises TimeoutError if the connection stays open
