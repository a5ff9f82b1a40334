"""Requests during which one allocation fails, even inside a library."""

import contextlib
import itertools
import json
import os
import pathlib
import struct
import unittest

import pytest

from harness import Daemon, preload_env
from http_client import ProtocolError

pytestmark = [pytest.mark.gate, pytest.mark.unforced]

COUNTDOWN = struct.Struct("=q")  # see scarce_memory.c


class FailedAllocation(unittest.TestCase):
    def setUp(self):
        self.daemon = Daemon(["--sync=false"])
        self.addCleanup(self.daemon.remove)
        self.countdown = pathlib.Path(self.daemon.dir, "countdown")
        self.countdown.touch()
        self.fail_allocation(0)
        self.daemon.env = preload_env("SCARCE_MEMORY") | {"COUNTDOWN_FILE": str(self.countdown)}
        self.daemon.start()

    def fail_allocation(self, number):
        """Makes the allocation with this number from now on fail, or none if it is 0."""
        with self.countdown.open("r+b") as file:  # a mapped file must not be truncated
            file.write(COUNTDOWN.pack(number))

    def batch(self, ops):
        return self.daemon.request("POST", "/kv/batch", {"ops": ops})

    @unittest.skipIf("ASAN_OPTIONS" in os.environ, "the sanitizer has its own malloc")
    def test_range_delete_never_hits_other_keys(self):
        """jansson drops a byte of a string if it can't enlarge its buffer."""
        prefix = "shop/customer/1234/"
        others = sorted({prefix[:at] + prefix[at + 1 :] + "cart" for at in range(len(prefix) - 1)})
        self.batch([{"op": "put", "key": key, "value": ""} for key in others])

        for number in itertools.count(1):
            self.fail_allocation(number)
            with contextlib.suppress(OSError, ProtocolError):  # there may be no response
                self.batch([{"op": "delete_range", "prefix": prefix}])
            (left,) = COUNTDOWN.unpack(self.countdown.read_bytes())
            self.fail_allocation(0)

            items = self.daemon.request("GET", "/kv/range").json()["items"]
            self.assertEqual([item["key"] for item in items], others, number)
            if left > 0:
                break

        self.assertGreater(number, 1, "no allocation failed")

    @unittest.skipIf("ASAN_OPTIONS" in os.environ, "the sanitizer has its own malloc")
    def test_patch_is_applied_exactly_or_not_at_all(self):
        """Escaped names and large objects take memory. A failure must not make a name look absent,
        or the value look malformed."""
        old = {"é%d" % number: number for number in range(40)}  # json.dumps escapes the names
        patch = {"é7": "new", "ü": {"a": 1}}
        before, after = json.dumps(old).encode(), old | patch

        for number in itertools.count(1):
            self.assertEqual(self.daemon.request("PUT", "/raw/k", before).status, 200)
            self.fail_allocation(number)
            status = None
            with contextlib.suppress(OSError, ProtocolError):  # there may be no response
                status = self.daemon.request("PATCH", "/kv/k", patch).status
            (left,) = COUNTDOWN.unpack(self.countdown.read_bytes())
            self.fail_allocation(0)

            stored = self.daemon.request("GET", "/raw/k").json()
            self.assertIn(status, (200, 503, None), number)
            self.assertIn(stored, [after] if status == 200 else [old, after], number)
            if left > 0:
                break

        self.assertGreater(number, 1, "no allocation failed")
