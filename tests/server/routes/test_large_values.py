"""A request that needs only a key's revision, size or attributes does not read its large value."""

import contextlib
import json
import random
import unittest

import pytest

from harness import ACCEPT_NDJSON, RAW, Daemon, b64, free_port
from resp import Resp

pytestmark = pytest.mark.unforced  # a request that restarts reads its value again

VALUE_BYTES = 300000
KEYS = ["cache/%d" % number for number in range(5)]
WRONG_ETAG = '"999999"'


class LargeValues(unittest.TestCase):
    """The store has KEYS, all with the same value. The values are in a table, and too large for
    the block cache, so each use of one reads it from the disk."""

    @classmethod
    def setUpClass(cls):
        cls.resp_port = free_port()
        cls.daemon = Daemon(
            ["--block-cache-bytes=1MiB", "--resp-listen=127.0.0.1:%d" % cls.resp_port]
        ).start()
        cls.addClassCleanup(cls.daemon.remove)
        cls.value = random.randbytes(VALUE_BYTES)
        for key in KEYS:
            cls.daemon.request("PUT", "/raw/" + key, cls.value, RAW)
        cls.daemon.request("POST", "/admin/flush?wait=true")

    def bytes_read(self):
        return self.daemon.request("GET", "/stats").json()["index"]["block_read_bytes"]

    @contextlib.contextmanager
    def assert_disk_reads(self, values):
        """Within the block, the daemon must read exactly this many values from the disk."""
        before = self.bytes_read()
        yield
        self.assertEqual((self.bytes_read() - before) // VALUE_BYTES, values)

    def assert_status(self, status, method, target, body=None, headers=()):
        """Sends a request that must get this status, and returns the response."""
        answer = self.daemon.request(method, target, body, headers)
        self.assertEqual(answer.status, status, answer)
        return answer

    def get_range(self, query, headers=()):
        return self.assert_status(200, "GET", "/kv/range?" + query, headers=headers)

    def test_listing_keys_only_or_counting_reads_no_value(self):
        with self.assert_disk_reads(values=0):
            forward = self.get_range("keys_only=true").json()
            backward = self.get_range("keys_only=true&reverse=true").json()
            stream = self.get_range("keys_only=true", ACCEPT_NDJSON)
            counted = self.get_range("count_only=true").json()

        for page in (forward, backward):
            self.assertEqual([item["size"] for item in page["items"]], [VALUE_BYTES] * len(KEYS))
        self.assertEqual(json.loads(stream.body.splitlines()[0])["size"], VALUE_BYTES)
        self.assertEqual(counted["count"], len(KEYS))

    def test_a_page_reads_only_the_values_that_it_shows(self):
        for order in ("", "&reverse=true"):
            with self.assert_disk_reads(values=2):
                page = self.get_range("limit=2" + order).json()
            self.assertEqual(len(page["items"]), 2)

            with self.assert_disk_reads(values=0):
                folders = self.get_range("delimiter=/" + order).json()
            self.assertEqual(folders["items"], [{"prefix": "cache/"}])

    def test_a_stream_reads_each_value_once(self):
        """A value is larger than a chunk, so the stream pauses and resumes within each one."""
        for order in ("", "reverse=true"):
            with self.assert_disk_reads(values=len(KEYS)):
                stream = self.get_range(order, ACCEPT_NDJSON)

            *items, _ = map(json.loads, stream.body.splitlines())  # the last line has the count
            self.assertTrue([item["value"] for item in items] == [b64(self.value)] * len(KEYS))

    def test_head_tells_the_length_of_get_without_reading_the_value(self):
        for target in ("/raw/" + KEYS[0], "/kv/" + KEYS[0]):
            with self.assert_disk_reads(values=0):
                head = self.assert_status(200, "HEAD", target)
            with self.assert_disk_reads(values=1):
                get = self.assert_status(200, "GET", target)

            self.assertEqual(int(head.header("Content-Length")), len(get.body))

    def test_a_request_that_its_condition_stops_reads_no_value(self):
        target = "/raw/" + KEYS[1]
        key_is_absent = {"op": "check", "key": KEYS[1], "revision": 0}

        with self.assert_disk_reads(values=0):
            etag = self.assert_status(200, "HEAD", target).header("ETag")
            self.assert_status(304, "GET", target, headers=[("If-None-Match", etag)])
            self.assert_status(412, "GET", target, headers=[("If-Match", WRONG_ETAG)])
            self.assert_status(412, "PUT", target, b"x", [("If-Match", WRONG_ETAG)])
            self.assert_status(412, "POST", "/kv/batch", {"ops": [key_is_absent]})

    def test_a_get_whose_condition_holds_reads_the_value_once(self):
        target = "/raw/" + KEYS[1]
        etag = self.assert_status(200, "HEAD", target).header("ETag")

        for condition in (("If-None-Match", WRONG_ETAG), ("If-Match", etag)):
            with self.assert_disk_reads(values=1):
                answer = self.assert_status(200, "GET", target, headers=[condition])

            self.assertEqual(answer.body, self.value)

    def test_redis_commands_that_do_not_return_the_value_do_not_read_it(self):
        conn, key = self.enterContext(Resp(self.resp_port)), KEYS[2]

        with self.assert_disk_reads(values=0):
            self.assertEqual(conn.call("strlen", key), VALUE_BYTES)
            self.assertEqual(conn.call("exists", *KEYS), len(KEYS))
            self.assertEqual(conn.call("ttl", key), -1)  # it does not expire
            self.assertEqual(conn.call("setnx", key, "x"), 0)  # not set, because it exists
            self.assertIsNone(conn.call("set", key, "x", "nx"))  # the same
            self.assertEqual(conn.call("dbsize"), len(KEYS))
            self.assertEqual(len(conn.call("keys", "*")), len(KEYS))
            conn.call("watch", *KEYS)

    def test_a_refused_set_that_returns_the_old_value_reads_it_once(self):
        conn = self.enterContext(Resp(self.resp_port))

        with self.assert_disk_reads(values=1):
            old_value = conn.call("set", KEYS[2], "x", "nx", "get")

        self.assertEqual(old_value, self.value)
