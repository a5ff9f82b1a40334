"""KEYS and SCAN stop at the end of their pattern's prefix."""

import re

import pytest

from resp import CommandCase

pytestmark = pytest.mark.quick


class WalkBounds(CommandCase):
    def block_bytes(self) -> bytes:
        metrics = self.request("GET", "/metrics").body
        return re.search(rb"^varve_block_read_bytes_total (.*)", metrics, re.M)[1]

    def test_scan_and_keys_read_nothing_beyond_prefix(self) -> None:
        """Any number of deleted keys may follow the prefix. Here a table follows it."""
        conn = self.resp()
        conn.call("set", "b:1", "1")
        self.assertEqual(self.request("POST", "/admin/flush?wait=true").status, 200)
        conn.call("set", "a:1", "1")

        def reads_no_block() -> bool:
            before = self.block_bytes()
            self.assertEqual(conn.call("keys", "a:*"), [b"a:1"])
            self.assertEqual(conn.call("scan", "0", "match", "a:*"), [b"0", [b"a:1"]])
            return self.block_bytes() == before

        self.daemon.until(reads_no_block)  # a background job may read blocks too

    def test_prefix_without_upper_bound_matches(self) -> None:
        conn = self.resp()
        conn.call("set", b"\xff\xff1", "1")

        self.assertEqual(conn.call("keys", b"\xff\xff*"), [b"\xff\xff1"])
        self.assertEqual(conn.call("keys", b"\xff" * 5000 + b"*"), [])  # longer than any key
