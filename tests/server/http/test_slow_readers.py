"""Clients that read large values slowly, or not at all, stay within the memory for responses, and
stop nobody else."""

import base64
import concurrent.futures
import json
import random
import re
import unittest
from pathlib import Path

import pytest

from constants import KIB, MIB
from harness import ACCEPT_NDJSON, Daemon
from http_client import make_request
from probes import limit_receive_buffer, memory_mib, metrics_text

pytestmark = [pytest.mark.quick, pytest.mark.lengthy, pytest.mark.concurrent]

VALUE = random.Random(1).randbytes(6 * MIB)  # more than the kernel buffers for a stalled client
LIMIT = 16 * MIB  # large responses get 14 MiB of it, which is room for two such values
RANGES = [
    "/kv/range?prefix=big/",
    "/kv/range?prefix=big/&reverse=true",
    "/kv/range?prefix=big/&skip_damaged=true",
]
INITIAL_KEYS = "/changes?prefix=big/&initial=true"


class SlowReaders(unittest.TestCase):
    def start(self, *args, limit=LIMIT):
        """Stores VALUE under big/0 and big/1. No client is ever cut off for being slow."""
        self.daemon = Daemon(
            [
                "--responses-in-flight-bytes=%d" % limit,
                "--body-min-rate=0",
                "--response-min-rate=0",
                "--stream-idle=1h",
                "--idle-timeout=1h",
                "--request-timeout=1h",
                *args,
            ]
        )
        self.addCleanup(self.daemon.remove)
        self.daemon.start()
        for key in "big/0", "big/1":
            self.assertEqual(self.daemon.request("PUT", "/raw/" + key, VALUE).status, 200)

    def stall(self, target, headers=()):
        """Sends a GET, and reads nothing."""
        conn = self.enterContext(self.daemon.connect())
        limit_receive_buffer(conn, 128 * KIB)
        conn.send(make_request("GET", target, None, headers))
        return conn

    def figure(self, name):
        """A metric of the memory for responses."""
        return sum(
            map(
                int,
                re.findall(
                    r'(?m)^%s\{.*resource="response_bytes"\} (\d+)$' % name,
                    metrics_text(self.daemon),
                ),
            )
        )

    def response_memory(self):
        return self.figure("varve_token_resource_used")

    def until_waiting(self, count):
        self.daemon.until(
            lambda: self.figure("varve_token_requests_in_line") == count,
            "not %d requests wait for memory" % count,
        )

    def stall_two_downloads(self):
        """They leave 2 MiB to large responses, and keep their memory until they end."""
        downloads = [self.stall("/raw/big/0") for _ in range(2)]
        self.daemon.until(lambda: self.response_memory() == 2 * len(VALUE))
        return downloads

    def assert_gets_both_values(self, conn):
        """Reads a range to its end, or a feed to the end of its initial keys."""
        self.assertIn(b" 200 ", conn.read_until(b"\r\n\r\n"))
        chunks = [b""]
        while not re.search(rb'"truncated":false|"op":"synced"', chunks[-1]):
            chunks.append(conn.read_exactly(int(conn.read_until(b"\r\n"), 16) + 2)[:-2])
        lines = map(json.loads, b"".join(chunks).splitlines())
        values = [base64.b64decode(line["value"]) for line in lines if "value" in line]
        self.assertTrue(values == [VALUE, VALUE])

    @pytest.mark.full_only
    @pytest.mark.integration  # sanitizers replace the allocator, so it needs the release build
    def test_a_stalled_response_to_a_batch_does_not_keep_the_values_that_the_batch_rewrote(self):
        clients = 10
        self.start("--memtable-bytes=8MiB", "--memory-budget=64MiB", limit=1024 * MIB)
        ops = [{"op": "touch", "key": key, "ttl": 3600} for key in ("big/0", "big/1")]
        ops.append({"op": "get", "key": "big/0"})
        before_mib = memory_mib(self.daemon, "RssAnon")

        for _ in range(clients):
            conn = self.enterContext(self.daemon.connect())
            limit_receive_buffer(conn, 128 * KIB)
            conn.send(make_request("POST", "/kv/batch", {"ops": ops}))
            self.assertIn(b" 200 ", conn.read_until(b"\r\n"))

        # Each batch had four copies of a value. Half of that is left for the store's own memory.
        growth = (memory_mib(self.daemon, "RssAnon") - before_mib) * MIB
        self.assertLess(growth - self.response_memory(), clients * 2 * len(VALUE))

    @pytest.mark.normal_limits
    def test_streams_wait_for_memory_and_continue_when_downloads_go_away(self):
        """The memory for responses has room for two of the stored values."""
        self.start()
        downloads = self.stall_two_downloads()

        streams = [self.stall(target, ACCEPT_NDJSON) for target in [*RANGES, INITIAL_KEYS]]

        # The streams wait and hold no value meanwhile. Small pages and streams are still served.
        self.until_waiting(len(streams))
        self.assertEqual(self.response_memory(), len(downloads) * len(VALUE))
        self.assertEqual(self.daemon.request("GET", "/kv/range?keys_only=true").status, 200)
        small_stream = self.daemon.request("GET", "/kv/range?keys_only=true", None, ACCEPT_NDJSON)
        self.assertEqual(small_stream.status, 200)

        for download in downloads:
            download.close()

        with concurrent.futures.ThreadPoolExecutor(len(streams)) as pool:
            list(pool.map(self.assert_gets_both_values, streams))
        self.daemon.until(lambda: self.response_memory() == 0)

    def test_a_long_poll_that_lacks_memory_ends_early_and_the_next_ones_have_the_rest(self):
        self.start()
        keys = ["small/%03d" % number for number in range(600)]  # 3.2 MB in base64: one response
        with self.daemon.connect() as conn:
            position = conn.request("GET", "/changes?wait=0").json()["revision"]
            for key in keys:
                conn.request("PUT", "/raw/%s?sync=false" % key, bytes(4000))
        self.stall_two_downloads()

        pages = []
        while not pages or pages[-1]:
            page = self.daemon.request("GET", "/changes?wait=0&since=%d" % position).json()
            pages.append([change["key"] for change in page["changes"]])
            position = page["revision"]

        self.assertLess(len(pages[0]), len(keys))
        self.assertEqual(sum(pages, []), keys)

    def test_the_value_of_a_stalled_stream_counts_until_its_client_leaves(self):
        self.start()

        for target in [*RANGES, INITIAL_KEYS]:
            stream = self.stall(target, ACCEPT_NDJSON)
            self.daemon.until(lambda: self.response_memory() >= len(VALUE), target)

            stream.close()
            self.daemon.until(lambda: self.response_memory() == 0, target)

    def test_stalled_streams_give_their_memory_to_those_who_wait(self):
        """A stream can read its value again later, so no client has to read for others to get
        memory."""
        self.start()
        streams = [
            self.stall(target, ACCEPT_NDJSON) for target in [*RANGES, INITIAL_KEYS, INITIAL_KEYS]
        ]
        for stream in streams:  # only two values fit, so the others need the memory of those
            self.daemon.until(lambda stream=stream: b'"value"' in stream.peek())

        download = self.daemon.request("GET", "/raw/big/0")

        self.assertTrue(download.body == VALUE)
        for stream in reversed(streams):  # one at a time, while all others stay stalled
            self.assert_gets_both_values(stream)

    def test_values_above_the_limit_of_response_memory_are_still_streamed(self):
        self.start(limit=MIB)  # each value has 6 MiB

        streams = [self.stall(target, ACCEPT_NDJSON) for target in (RANGES[0], INITIAL_KEYS)]

        with concurrent.futures.ThreadPoolExecutor(len(streams)) as pool:
            list(pool.map(self.assert_gets_both_values, streams))

    def test_streams_leave_the_queue_when_their_clients_go_away(self):
        self.start()
        self.stall_two_downloads()
        streams = [self.stall(target, ACCEPT_NDJSON) for target in (RANGES[0], INITIAL_KEYS)]
        self.until_waiting(len(streams))

        for stream in streams:
            stream.close()

        self.until_waiting(0)

    def test_a_damaged_value_that_is_skipped_leaves_its_memory_to_the_next(self):
        """Only one value at a time gets memory here. If the stream kept that of the damaged value,
        it would wait for itself."""
        self.start(limit=MIB)
        self.daemon.stop()  # it flushes big/0 and big/1 into one table
        (table,) = Path(self.daemon.data_dir).glob("*.sst")
        with table.open("r+b") as file:
            file.seek(len(VALUE) // 2)  # within the value of big/0
            file.write(b"damage")
        self.daemon.start()

        body = self.daemon.request("GET", "/kv/range?skip_damaged=true", None, ACCEPT_NDJSON).body

        item, summary = map(json.loads, body.splitlines())
        self.assertTrue((item["key"], base64.b64decode(item["value"])) == ("big/1", VALUE))
        self.assertEqual((summary["count"], summary["damaged"]), (1, 1))

    def test_a_shutdown_does_not_wait_for_streams_that_lack_memory(self):
        self.start("--drain-timeout=100ms")
        self.stall_two_downloads()

        self.stall(RANGES[0], ACCEPT_NDJSON)
        self.stall(INITIAL_KEYS)
        self.until_waiting(2)

        self.daemon.stop()  # fails unless varved exits, with status 0

    def test_text_is_encoded_only_with_memory_for_its_escapes(self):
        """As JSON text, a byte can become an escape of six bytes. Two stalled downloads leave
        2 MiB, so 1.5 MiB of text has to wait although it would fit as it is."""
        self.start()
        text = "t" * (3 * MIB // 2)
        self.assertEqual(self.daemon.request("PUT", "/raw/text", text.encode()).status, 200)
        batch = {"ops": [{"op": "get", "key": "text", "encoding": "utf8"}]}

        for request in (
            make_request("GET", "/kv/text?encoding=utf8"),
            make_request("GET", "/kv/range?prefix=text&encoding=utf8"),
            make_request("POST", "/kv/batch", batch),
        ):
            downloads = self.stall_two_downloads()
            conn = self.enterContext(self.daemon.connect())
            conn.send(request)
            self.until_waiting(1)

            for download in downloads:
                download.close()
            self.assertIn(text.encode(), conn.response().body)
            self.daemon.until(lambda: self.response_memory() == 0)
