"""The clients stop reading a response that no varved would send, and accept the largest it does."""

import contextlib
import http.server
import threading
import unittest

import pytest

from constants import BATCH_OPS_MAX, MIB
from drivers import (
    AsyncioDriver,
    BunDriver,
    ChromiumDriver,
    DenoDriver,
    NodeDriver,
    NodeFetchDriver,
    PythonDriver,
    op,
)
from harness import Daemon, until
from scenario import ENDLESS_S, Scenario

pytestmark = pytest.mark.integration

LARGEST_VALUE_BYTES = 64 * MIB  # the most that max_value_bytes allows
FLOOD_BYTES = 300 * MIB  # far more than the limit of 96 MiB plus the sockets' buffers
HTML, JSON, PROBLEM = "text/html", "application/json", "application/problem+json"


class Flood(http.server.ThreadingHTTPServer):
    """Responds to every request with FLOOD_BYTES of spaces. With `is_announced`, it only sends
    their Content-Length, and then waits for the client to close the connection."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def send_head(self, status: int, headers: dict[str, str]) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(status)
            for name in "Origin", "Methods", "Headers":
                self.send_header("Access-Control-Allow-" + name, "*")
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()

        def do_OPTIONS(self) -> None:
            self.send_head(204, {})

        def do_GET(self) -> None:
            flood = self.server
            flood.requests += 1
            self.send_head(flood.status, flood.headers)
            try:
                if "Content-Length" in flood.headers:
                    self.wfile.write(b" " * 4096)  # a browser first guesses the content's type
                    with contextlib.suppress(ConnectionError):
                        self.rfile.read()
                    flood.outcomes.append("closed")
                    return
                for _ in range(FLOOD_BYTES // MIB):
                    self.wfile.write(b" " * MIB)
                flood.outcomes.append("read to the end")
            except ConnectionError:
                flood.outcomes.append("closed")

        do_PUT = do_GET

        def log_message(self, *_: object) -> None:
            pass

    def __init__(self, status: int, content_type: str, is_announced: bool) -> None:
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.url = "http://127.0.0.1:%d" % self.server_port
        self.status, self.headers = status, {"Content-Type": content_type}
        if is_announced:
            self.headers["Content-Length"] = str(FLOOD_BYTES)
        self.requests = 0
        self.outcomes: list[str] = []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()


class ResponseLimits(Scenario):
    token = None

    @classmethod
    def setUpClass(cls) -> None:
        cls.driver = cls.Driver()
        cls.addClassCleanup(cls.driver.close)
        flags = ["--max-value-bytes=%d" % LARGEST_VALUE_BYTES, "--max-body-bytes=128MiB"]
        if cls.Driver is ChromiumDriver:
            flags += ["--cors-origins", cls.driver.site.origin]
        cls.owner = Daemon(flags)
        cls.addClassCleanup(cls.owner.remove)
        cls.urls = [cls.owner.start().url]

    def connect_to_flood(self, status: int, content_type: str, is_announced: bool = False) -> Flood:
        flood = self.enterContext(Flood(status, content_type, is_announced))
        self.addCleanup(flood.shutdown)
        self.connect([flood.url], timeout=ENDLESS_S)
        return flood

    def assert_one_response_was_abandoned(self, flood: Flood) -> None:
        until(lambda: flood.outcomes)
        self.assertEqual((flood.requests, flood.outcomes), (1, ["closed"]))

    def test_huge_error_page_keeps_its_meaning(self) -> None:
        for status, content_type, kind in (
            (403, HTML, "Refused"),
            (403, PROBLEM, "Refused"),
            (502, HTML, "OutcomeUnknown"),  # the proxy may have passed the write on
        ):
            with self.subTest(status=status, content_type=content_type):
                flood = self.connect_to_flood(status, content_type)

                failure = self.assert_fails(kind, "put", "k", "v")

                self.assertIn("HTTP status %d" % status, str(failure))
                self.assert_one_response_was_abandoned(flood)

    def test_read_of_huge_response_fails_without_retry(self) -> None:
        for call, is_announced in ("get", False), ("get", True), ("mirror", False):
            with self.subTest(call, is_announced=is_announced):
                flood = self.connect_to_flood(200, JSON, is_announced)

                failure = self.assert_fails("Refused", call, "k")

                self.assertEqual(failure.code, "response_too_large")
                self.assert_one_response_was_abandoned(flood)

    def test_write_with_huge_success_has_unknown_outcome(self) -> None:
        flood = self.connect_to_flood(200, JSON, is_announced=True)

        self.assert_fails("OutcomeUnknown", "put", "k", "v")

        self.assert_one_response_was_abandoned(flood)

    def test_read_passes_over_node_with_huge_response(self) -> None:
        self.call("put", self.prefix, "v")
        flood = self.connect_to_flood(200, JSON, is_announced=True)

        self.connect([flood.url, *self.urls])

        self.assertEqual(self.value_of(self.prefix), "v")
        self.assert_one_response_was_abandoned(flood)

    def test_largest_error_is_read(self) -> None:
        checks = [op("check", str(i), revision=1) for i in range(BATCH_OPS_MAX)]

        failure = self.assert_fails("Conflict", "batch", checks)

        self.assertEqual(failure.key, "0")

    def test_largest_value_is_read_and_mirrored(self) -> None:
        headers = [("Content-Type", "application/octet-stream")]
        stored = self.owner.request("PUT", "/kv/largest", bytes(LARGEST_VALUE_BYTES), headers)
        self.assertEqual(stored.status, 200)

        sizes = self.call("sizes_by_each_read", "largest")

        self.assertEqual(sizes, [LARGEST_VALUE_BYTES] * 3)


@pytest.mark.gate
class Python(ResponseLimits, unittest.TestCase):
    Driver = PythonDriver


@pytest.mark.gate
class Asyncio(ResponseLimits, unittest.TestCase):
    Driver = AsyncioDriver


@pytest.mark.gate
class Node(ResponseLimits, unittest.TestCase):
    Driver = NodeDriver


class NodeFetch(ResponseLimits, unittest.TestCase):
    Driver = NodeFetchDriver


class Deno(ResponseLimits, unittest.TestCase):
    Driver = DenoDriver


class Bun(ResponseLimits, unittest.TestCase):
    Driver = BunDriver


class Chromium(ResponseLimits, unittest.TestCase):
    Driver = ChromiumDriver
