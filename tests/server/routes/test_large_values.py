"""A request that needs only a key's revision, size or attributes does not read its large value."""

import json
import random
import unittest

from harness import RAW, Daemon, b64, free_port
from resp import Resp

VALUE_BYTES = 300000
KEYS = ["cache/%d" % number for number in range(5)]


class LargeValues(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        """The values are in a table, and too large for the cache."""
        cls.resp_port = free_port()
        cls.daemon = Daemon(["--block-cache-bytes=1MiB",
                             "--resp-listen=127.0.0.1:%d" % cls.resp_port]).start()
        cls.addClassCleanup(cls.daemon.remove)
        cls.value = random.randbytes(VALUE_BYTES)
        for key in KEYS:
            cls.daemon.request("PUT", "/raw/" + key, cls.value, RAW)
        cls.daemon.request("POST", "/admin/flush?wait=true")

    def setUp(self):
        self.bytes_before = self.bytes_read()

    def bytes_read(self):
        return self.daemon.request("GET", "/stats").json()["index"]["block_read_bytes"]

    def assert_values_read(self, count):
        self.assertEqual((self.bytes_read() - self.bytes_before) // VALUE_BYTES, count)

    def ask(self, status, *request, **more):
        answer = self.daemon.request(*request, **more)
        self.assertEqual(answer.status, status, answer)
        return answer

    def test_listings_and_counts(self):
        for order in ("", "&reverse=true"):
            page = self.ask(200, "GET", "/kv/range?keys_only=true" + order).json()
            self.assertEqual([item["size"] for item in page["items"]], [VALUE_BYTES] * len(KEYS))

        stream = self.ask(200, "GET", "/kv/range?keys_only=true",
                          headers=[("Accept", "application/x-ndjson")])
        self.assertEqual(json.loads(stream.body.splitlines()[0])["size"], VALUE_BYTES)
        count = self.ask(200, "GET", "/kv/range?count_only=true").json()["count"]
        self.assertEqual(count, len(KEYS))
        self.assert_values_read(0)

    def test_a_page_reads_only_the_values_that_it_shows(self):
        for order in ("", "&reverse=true"):
            for query, count in (("limit=2", 2), ("delimiter=/", 1)):
                page = self.ask(200, "GET", "/kv/range?" + query + order).json()
                self.assertEqual(len(page["items"]), count)
        self.assert_values_read(4)

    def test_a_stream_reads_each_value_once(self):
        """Although it pauses within each, because a value is larger than a chunk."""
        for order in ("", "?reverse=true"):
            stream = self.ask(200, "GET", "/kv/range" + order,
                              headers=[("Accept", "application/x-ndjson")])
            self.assertEqual(json.loads(stream.body.splitlines()[2])["value"], b64(self.value))
        self.assert_values_read(2 * len(KEYS))

    def test_head_has_the_length_of_get(self):
        targets = ["/raw/" + KEYS[0], "/kv/" + KEYS[0]]
        lengths = [int(self.ask(200, "HEAD", target).header("Content-Length"))
                   for target in targets]
        self.assert_values_read(0)

        self.assertEqual([len(self.ask(200, "GET", target).body) for target in targets], lengths)
        self.assert_values_read(2)

    def test_conditions(self):
        target = "/raw/" + KEYS[1]
        tag, stale = self.ask(200, "HEAD", target).header("ETag"), '"999999"'
        self.ask(304, "GET", target, headers=[("If-None-Match", tag)])
        self.ask(412, "GET", target, headers=[("If-Match", stale)])
        self.ask(412, "PUT", target, b"x", [("If-Match", stale)])
        self.ask(412, "POST", "/kv/batch",
                 {"ops": [{"op": "check", "key": KEYS[1], "revision": 0}]})
        self.assert_values_read(0)

        for header in (("If-None-Match", stale), ("If-Match", tag)):
            self.assertEqual(self.ask(200, "GET", target, headers=[header]).body, self.value)
        self.assert_values_read(2)

    def test_commands(self):
        conn = self.enterContext(Resp(self.resp_port))
        self.assertEqual(conn.call("strlen", KEYS[2]), VALUE_BYTES)
        self.assertEqual(conn.call("exists", *KEYS), len(KEYS))
        self.assertEqual(conn.call("ttl", KEYS[2]), -1)
        self.assertEqual(conn.call("setnx", KEYS[2], "x"), 0)
        self.assertIsNone(conn.call("set", KEYS[2], "x", "nx"))
        self.assertEqual(conn.call("dbsize"), len(KEYS))
        self.assertEqual(len(conn.call("keys", "*")), len(KEYS))
        conn.call("watch", *KEYS)
        self.assert_values_read(0)

        self.assertEqual(conn.call("set", KEYS[2], "x", "nx", "get"), self.value)
        self.assert_values_read(1)
