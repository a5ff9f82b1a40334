"""varve backup versions. test_offsite_model.py compares it with a model."""

import time

import pytest

import harness
from buckets import ServerCase, export, format_utc
from exit_status import VarveExit
from harness import b64
from programs import run_varve


class Versions(ServerCase):
    def rows(self, *args, code=0):
        return [(row["op"], row["revision"], row["value"])
                for row in self.versions(b"k", *args, code=code)]

    def batch(self, *ops):
        self.assertEqual(self.daemon.request("POST", "/kv/batch", {"ops": list(ops)}).status, 200)

    @pytest.mark.gate
    def test_the_value_at_the_moment_and_each_change(self):
        self.put("k", b"one")
        sender = self.back_up_until(1)
        self.put("k", b"two\n")
        two_ms = export(self.daemon)[b"k"][1]
        harness.until(lambda: time.time() * 1000 > two_ms + 2)
        self.put("k2")
        self.daemon.request("DELETE", "/kv?start=a&end=k")  # this ends before the key
        self.daemon.request("DELETE", "/kv?prefix=k")
        self.daemon.request("DELETE", "/kv?prefix=k")  # the key is gone already
        self.batch({"op": "put", "key": "k", "value": b64(b"never seen")},
                   {"op": "put", "key": "k", "value": b64(b"\xff" * 1000)})
        self.daemon.request("DELETE", "/kv/k")
        self.put_and_wait_for_backup(sender, "other")

        later = [("delete_range", 5, None), ("put", 7, b"\xff" * 1000), ("delete", 8, None)]
        self.assertEqual(self.rows(), [("put", 1, b"one"), ("put", 2, b"two\n"), *later])
        self.assertEqual(self.rows("--since=1d"), self.rows())
        for since in (2, 4, format_utc(two_ms)):
            self.assertEqual(self.rows("--since", since), [("put", 2, b"two\n"), *later])
        self.assertEqual(self.rows("--since=0s"), later[-1:])
        self.assertEqual([row["op"] for row in self.versions(b"never")], ["absent"])
        self.rows("--since=yesterday", code=VarveExit.USAGE)

        text = run_varve("http://127.0.0.1:1", "backup", "versions", self.bucket, "k").stdout
        self.assertRegex(text.decode().splitlines()[1],
                         r"^%s +2  put +two.x0a$" % format_utc(two_ms))

    def test_a_value_in_the_base_that_has_expired_since(self):
        def is_in_base():
            """The base has to be made within the key's lifetime."""
            self.bucket = self.dir / ("bucket%f" % time.time())
            self.batch({"op": "put", "key": "k", "value": b64(b"brief"), "ttl_ms": 3000})
            sender = self.start_backup([self.daemon])
            sender.until(self.spans)
            sender.stop()
            return b"k" in export(self.daemon)
        harness.until(is_in_base)
        harness.until(lambda: b"k" not in export(self.daemon))

        self.assertEqual([(op, value) for op, _, value in self.rows()], [("put", b"brief")])
        self.assertEqual([op for op, _, _ in self.rows("--since=0s")], ["absent"])

    def test_a_gap_is_marked_and_the_next_base_tells_the_value(self):
        self.put("k", b"one")
        self.put("same")
        self.back_up_until(2).stop()
        self.leave_no_commit_to_compare()
        self.daemon.request("DELETE", "/kv/k")
        sender = self.back_up_until(3)
        self.put_and_wait_for_backup(sender, "k")

        self.assertEqual(self.rows(), [("put", 1, b"one"), ("gap", 2, None), ("absent", 3, None),
                                       ("put", 4, b"v")])
        self.assertEqual([row["op"] for row in self.versions(b"same")], ["put", "gap"])

    def test_damage_is_a_gap_and_a_failure(self):
        sender = self.back_up_until(0)
        for _ in range(3):
            self.put_and_wait_for_backup(sender, "k")
        sender.stop()
        middle = self.objects("changes")[-2]
        middle.write_bytes(middle.read_bytes()[:-1])
        self.assertEqual(self.rows(code=VarveExit.OTHER_FAILURE),
                         [("absent", 0, None), ("put", 1, b"v"),
                          ("gap", 1, None), ("put", 3, b"v")])
