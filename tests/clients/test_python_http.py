"""The Python clients read whatever HTTP a proxy may send, and reject what would mislead them."""

import asyncio
import contextlib
import gzip
import itertools
import json
import socket
import threading
import time
import unittest
import unittest.mock
from collections.abc import Iterable
from datetime import datetime, timezone
from typing import Any

import pytest

from constants import KIB, MIB
from drivers import AsyncioDriver, PythonDriver, varve
from harness import WAIT_TIMEOUT_S, b64, require_ipv6, until

pytestmark = [pytest.mark.quick, pytest.mark.integration]

OK = b"HTTP/1.1 200 OK\r\n"
WITH_REVISION = OK + b"X-Varve-Revision: 7\r\n"
ITEM = WITH_REVISION + b"X-Varve-Modified-At-Ms: 1000\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
CLOSE = b""  # in a script, closes the connection


def sized(body: bytes) -> bytes:
    """Returns the rest of a response with this body."""
    return b"Content-Length: %d\r\n\r\n%s" % (len(body), body)


def document(**fields: int) -> bytes:
    return json.dumps({"key": "k", "value": b64(b"from JSON"), "revision": 7, **fields}).encode()


def at(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, timezone.utc)


class ScriptedServer:
    """Responds to each request with the next script, which lists the pieces to send. It reads only
    the head of a request, so the requests must not have a body."""

    def __init__(self, scripts: Iterable[Iterable[bytes]], host: str) -> None:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.listener = socket.create_server((host, 0), family=family)
        self.authority = "%s:%d" % (
            "[%s]" % host if ":" in host else host,
            self.listener.getsockname()[1],
        )
        self.requests: list[bytes] = []
        self.connections: list[socket.socket] = []
        self._scripts = iter(scripts)
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # the listener is closed
            while True:
                self.connections.append(self.listener.accept()[0])
                threading.Thread(
                    target=self._serve, args=self.connections[-1:], daemon=True
                ).start()

    def _serve(self, connection: socket.socket) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(ConnectionError), connection, connection.makefile("rb") as lines:
            while head := b"".join(itertools.takewhile(bytes.strip, lines)):
                self.requests.append(head)
                for piece in next(self._scripts):
                    if piece == CLOSE:
                        return
                    connection.sendall(piece)


class Http:
    @classmethod
    def setUpClass(cls) -> None:
        cls.driver = cls.Driver()
        cls.addClassCleanup(cls.driver.close)

    def connect(self, *scripts: Iterable[bytes], host: str = "127.0.0.1", path: str = "") -> Any:
        """Returns a client of a new `self.server`."""
        self.server = ScriptedServer(scripts, host)
        self.addCleanup(self.server.close)
        url = "http://" + self.server.authority + path
        db = self.driver.open_client(url, timeout=WAIT_TIMEOUT_S)
        self.addCleanup(db.close)
        return db

    def test_valid_responses_are_read_on_one_connection(self) -> None:
        hints = b"HTTP/1.1 103 Early Hints\r\nX-Varve-Expires-At-Ms: 1\r\n\r\n"
        chunks = b"2;name=value\r\nva\r\n3\r\nlue\r\n0\r\nX-Varve-Revision: 8\r\n\r\n"
        responses = {
            "plain": ITEM + sized(b"value"),
            "interim responses": b"HTTP/1.1 100 Continue\r\n\r\n" + hints + ITEM + sized(b"value"),
            "chunks and a trailer": ITEM + CHUNKED + chunks,
            "uppercase": ITEM.upper() + b"CONTENT-length: 5\r\n\r\nvalue",
            "repeated and empty headers": ITEM + b"Via: a\r\nVia: \xff\r\nX:\r\n" + sized(b"value"),
        }
        for name, response in responses.items():
            with self.subTest(name):
                single_bytes = [bytes([byte]) for byte in response]
                db = self.connect([response], single_bytes, [response])

                items = [db.get("k") for _ in range(3)]

                self.assertEqual(items, [varve.Item("k", b"value", 7, at(1), None)] * 3)
                self.assertEqual(len(self.server.connections), 1)

    def test_malformed_response_leaves_outcome_unknown(self) -> None:
        """The next call must not get any part of it."""
        endless = [b"x" * KIB] * KIB
        scripts = {
            "not HTTP": [b"-ERR unknown command\r\n"],
            "cut in the headers": [OK, CLOSE],
            "cut in the body": [WITH_REVISION + sized(b"{}  ")[:-1], CLOSE],
            "cut between chunks": [WITH_REVISION + CHUNKED + b"2\r\n{}\r\n", CLOSE],
            "two lengths": [WITH_REVISION + b"Content-Length: 0\r\n" + sized(b"{}")],
            "extra bytes": [WITH_REVISION + sized(b"") + b"extra"],
            "second response": [WITH_REVISION + sized(b"") + ITEM + sized(b"other")],
            "start of a second response": [WITH_REVISION + sized(b"") + OK],
            "upgrade": [b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"],
            "endless header": [WITH_REVISION + b"X: ", *endless],
            "endless interim responses": itertools.repeat(b"HTTP/1.1 100 Continue\r\n\r\n"),
            "endless chunk size line": [WITH_REVISION + CHUNKED + b"1;", *endless],
            "endless trailer": [WITH_REVISION + CHUNKED + b"0\r\nX: ", *endless],
        }
        for name, script in scripts.items():
            with self.subTest(name):
                db = self.connect(script, [ITEM + sized(b"value")])

                with self.assertRaises(varve.OutcomeUnknown) as caught:
                    db.delete("k")

                self.assertNotIn("timed out", str(caught.exception))
                self.assertEqual(db.get("k").value, b"value")

    def test_response_without_body_does_not_wait_for_one(self) -> None:
        for head in b"204 No Content", b"304 Not Modified\r\nContent-Length: 5":
            with self.subTest(head):
                db = self.connect([b"HTTP/1.1 %s\r\nX-Varve-Revision: 7\r\n\r\n" % head])

                self.assertEqual(db.delete("k"), 7)

    def test_connection_is_not_reused_after_close_header(self) -> None:
        """The server has not closed it yet, but would ignore a write on it."""
        for head in (
            WITH_REVISION + b"Connection: close\r\n",
            WITH_REVISION.replace(b"HTTP/1.1", b"HTTP/1.0"),
        ):
            with self.subTest(head):
                db = self.connect(*[[head + sized(b"")]] * 2)

                db.delete("k")
                db.delete("k")

                self.assertEqual(len(self.server.connections), 2)

    def test_bytes_on_idle_connection_are_not_taken_for_response(self) -> None:
        db = self.connect([ITEM + sized(b"first")], [ITEM + sized(b"second")])
        db.get("k")

        self.server.connections[0].sendall(b"HTTP/1.1 408 Request Timeout\r\n" + sized(b""))
        self.let_client_run()

        self.assertEqual(db.get("k").value, b"second")

    def test_write_avoids_idle_connection_that_server_closed(self) -> None:
        db = self.connect([WITH_REVISION + sized(b""), CLOSE], [ITEM + sized(b"")])
        db.delete("k")

        until(lambda: self.server.connections[0].fileno() < 0)
        self.let_client_run()

        self.assertEqual(db.delete("k"), 7)

    @pytest.mark.races_timer
    @pytest.mark.full_only
    def test_silent_address_is_skipped(self) -> None:
        """The name has two addresses. The first drops attempts to connect, as its queue is full."""
        self.connect([ITEM + sized(b"")])
        port = self.server.listener.getsockname()[1]
        self.enterContext(socket.create_server(("127.0.0.2", port), backlog=0))
        self.enterContext(socket.create_connection(("127.0.0.2", port)))
        addresses = [
            socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
            for host in ("127.0.0.2", "127.0.0.1")
        ]
        self.enterContext(unittest.mock.patch("socket.getaddrinfo", return_value=addresses))
        db = self.driver.open_client("http://localhost:%d" % port, timeout=2)
        self.addCleanup(db.close)

        self.assertEqual(db.delete("k"), 7)

    @pytest.mark.full_only
    def test_large_upload_outlasts_full_send_buffer(self) -> None:
        """On a slow link, a socket can take longer than the timeout to become writable again."""
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        value = bytes(16 * MIB)  # more than the buffers of both sockets

        def read_late() -> None:
            with listener.accept()[0] as connection, connection.makefile("rb") as request:
                time.sleep(1.5)
                b"".join(itertools.takewhile(bytes.strip, request))
                request.read(len(value))
                connection.sendall(ITEM + sized(b""))

        threading.Thread(target=read_late, daemon=True).start()
        db = self.driver.open_client("http://127.0.0.1:%d" % listener.getsockname()[1], timeout=1)
        self.addCleanup(db.close)

        self.assertEqual(db.put("k", value), 7)

    def test_hint_about_tls_is_omitted_after_response(self) -> None:
        db = self.connect([ITEM + sized(b"")], [CLOSE])
        db.delete("k")

        with self.assertRaises(varve.OutcomeUnknown) as caught:
            db.delete("k")

        self.assertNotIn("https://", str(caught.exception))

    def test_raw_value_is_read_with_its_times(self) -> None:
        for value in b"", b"{not JSON", bytes(range(256)) * (MIB // 256):
            with self.subTest(size=len(value)):
                db = self.connect([ITEM + b"X-Varve-Expires-At-Ms: 2000\r\n" + sized(value)])

                item = db.get(b"\xff\r\n")

                self.assertEqual(item, varve.Item("\udcff\r\n", value, 7, at(1), at(2)))

    def test_get_is_repeated_as_json_unless_raw_response_suffices(self) -> None:
        as_json = [OK + b"\r\n" + document(modified_at_ms=1000, expires_at=2), CLOSE]
        scripts = {
            "no times": [WITH_REVISION + sized(b"raw")],
            "compressed": [ITEM + b"Content-Encoding: gzip\r\n" + sized(gzip.compress(b"raw"))],
            "no length, so it may be cut off": [ITEM + b"\r\nraw", CLOSE],
        }
        for name, script in scripts.items():
            with self.subTest(name):
                db = self.connect(script, as_json)

                item = db.get("k")

                self.assertEqual(item, varve.Item("k", b"from JSON", 7, at(1), at(2)))
                self.assertEqual([b"raw" in head for head in self.server.requests], [True, False])

    def test_key_without_modification_time_gets_epoch(self) -> None:
        """Old storage formats have no such time, and the JSON then omits it."""
        db = self.connect([OK + sized(b'{"items":[%s]}' % document())])

        self.assertEqual([item.modified_at for item in db.range()], [at(0)])

    def test_request_has_host_and_path_of_url(self) -> None:
        require_ipv6()
        db = self.connect([WITH_REVISION + sized(b"")], host="::1", path="/a b/%C3%A4/ä")

        db.delete("k")

        self.assertEqual(
            self.server.requests[0].decode().splitlines()[:2],
            ["DELETE /a%20b/%C3%A4/%C3%A4/kv?key64=aw HTTP/1.1", "Host: " + self.server.authority],
        )

    def test_arguments_cannot_add_headers(self) -> None:
        injection = "1\r\nInjected: 1"
        db = self.connect([WITH_REVISION + sized(b"")])

        db.delete(injection, sync=injection)

        self.assertNotIn(b"\nInjected", self.server.requests[0])
        self.assertRaises(TypeError, db.delete, "k", if_revision=injection)
        self.assertRaises(ValueError, varve.connect, token=injection)


class Python(Http, unittest.TestCase):
    Driver = PythonDriver

    def let_client_run(self) -> None:
        """The blocking client does nothing between calls."""


class Asyncio(Http, unittest.TestCase):
    Driver = AsyncioDriver

    def let_client_run(self) -> None:
        """Waits until the event loop has polled its sockets, and has acted on them."""
        for _ in range(2):
            has_run = threading.Event()
            self.driver.loop.call_soon_threadsafe(has_run.set)
            has_run.wait()

    def test_write_avoids_connection_closed_while_loop_was_blocked(self) -> None:
        self.connect([WITH_REVISION + sized(b"")], [ITEM + sized(b"")])

        async def delete_twice() -> int:
            async with varve.aio.connect("http://" + self.server.authority) as db:
                await db.delete("k")
                self.server.connections[0].shutdown(socket.SHUT_RDWR)
                time.sleep(0.05)  # noqa: ASYNC251 (ten times as long as a connection is trusted)
                return await db.delete("k")

        self.assertEqual(asyncio.run(delete_twice()), 7)
