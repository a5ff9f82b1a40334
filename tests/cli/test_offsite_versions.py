"""varve backup versions, which lists what has happened to one key. test_offsite_model.py compares
it with a model, and offsite_case.py explains the words."""

import time

import pytest

import harness
from buckets import export, format_utc
from cli_case import UNREACHABLE_URL
from exit_status import VarveExit
from harness import b64
from offsite_case import (
    OffsiteCase,
    SharedBackupCase,
    cut_last_byte,
    modified_at_ms,
    wait_until_later_than,
)
from programs import run_varve


class VersionsCase(OffsiteCase):
    def versions_of_k(self, *args, code=VarveExit.OK):
        """Returns (operation, revision, value) of each row."""
        return [
            (row["op"], row["revision"], row["value"])
            for row in self.versions(b"k", *args, code=code)
        ]

    def batch(self, *ops):
        self.assertEqual(self.daemon.request("POST", "/kv/batch", {"ops": list(ops)}).status, 200)


@pytest.mark.gate
class EventfulKey(SharedBackupCase, VersionsCase):
    # What make_backup does to the key "k": operation, revision and value.
    ONE, TWO = ("put", 1, b"one"), ("put", 2, b"two\n")
    AFTER_TWO = [("delete_range", 5, None), ("put", 7, b"\xff" * 1000), ("delete", 8, None)]

    def make_backup(self):
        sender = self.back_up_until(self.put("k", b"one"))
        self.put("k", b"two\n")
        self.two_ms = modified_at_ms(self.daemon, "k")
        wait_until_later_than(self.two_ms)

        self.put("k2")  # revision 3 is another key
        self.daemon.request("DELETE", "/kv?start=a&end=k")  # 4 ends before the key
        self.daemon.request("DELETE", "/kv?prefix=k")  # 5
        self.daemon.request("DELETE", "/kv?prefix=k")  # at 6 the key is gone already
        self.batch(
            {"op": "put", "key": "k", "value": b64(b"never seen")},  # 7
            {"op": "put", "key": "k", "value": b64(b"\xff" * 1000)},
        )
        self.daemon.request("DELETE", "/kv/k")  # 8
        self.put_and_wait_for_backup(sender, "other")

    def test_versions_lists_each_commit_that_changed_the_key_and_no_other(self):
        for since in ([], ["--since=1d"]):  # the backup is younger than a day
            self.assertEqual(self.versions_of_k(*since), [self.ONE, self.TWO, *self.AFTER_TWO])

    def test_since_begins_with_the_value_that_the_key_had_at_that_moment(self):
        for while_it_was_two in (2, 4, format_utc(self.shared.two_ms)):
            self.assertEqual(
                self.versions_of_k("--since", while_it_was_two), [self.TWO, *self.AFTER_TWO]
            )
        self.assertEqual(self.versions_of_k("--since=0s"), self.AFTER_TWO[-1:])

    def test_a_key_that_never_existed_is_listed_as_absent(self):
        self.assertEqual([row["op"] for row in self.versions(b"never")], ["absent"])

    def test_a_since_that_is_no_time_and_no_revision_is_refused(self):
        self.versions_of_k("--since=yesterday", code=VarveExit.USAGE)

    def test_a_row_of_text_has_the_time_the_revision_and_the_escaped_value(self):
        text = run_varve(UNREACHABLE_URL, "backup", "versions", self.bucket, "k").stdout.decode()

        self.assertRegex(
            text.splitlines()[1], r"^%s +2  put +two\\x0a$" % format_utc(self.shared.two_ms)
        )


class Versions(VersionsCase):
    def back_up_k_within_its_lifetime(self):
        """Puts "k" with a short time to live, and makes a base in a new bucket. Returns whether the
        key has lived long enough to be in it."""
        self.bucket = self.dir / ("bucket%f" % time.time())
        self.batch({"op": "put", "key": "k", "value": b64(b"brief"), "ttl_ms": 3000})
        sender = self.start_backup([self.daemon])
        sender.until(self.spans)
        sender.stop()
        return b"k" in export(self.daemon)

    def test_a_value_of_the_base_is_listed_although_it_has_expired_since(self):
        harness.until(self.back_up_k_within_its_lifetime)

        harness.until(lambda: b"k" not in export(self.daemon))

        self.assertEqual(
            [(op, value) for op, _, value in self.versions_of_k()], [("put", b"brief")]
        )
        self.assertEqual([op for op, _, _ in self.versions_of_k("--since=0s")], ["absent"])

    def test_a_gap_is_marked_and_the_next_base_tells_what_became_of_the_key(self):
        first_put = self.put("k", b"one")
        before_gap = self.put("unchanged")
        self.back_up_until(before_gap).stop()
        self.leave_no_commit_to_compare()  # so the next write falls into a gap
        missed_delete = int(self.daemon.request("DELETE", "/kv/k").header("X-Varve-Revision"))
        sender = self.back_up_until(missed_delete)
        last_put = self.put_and_wait_for_backup(sender, "k")

        self.assertEqual(
            self.versions_of_k(),
            [
                ("put", first_put, b"one"),
                ("gap", before_gap, None),
                ("absent", missed_delete, None),
                ("put", last_put, b"v"),
            ],
        )
        # A key that is the same in the next base needs no row after the gap.
        self.assertEqual([row["op"] for row in self.versions(b"unchanged")], ["put", "gap"])

    def test_damaged_changes_are_listed_as_a_gap_and_fail_the_command(self):
        self.back_up_each_in_its_own_object(0, ["k", "k", "k"])  # the revisions 1, 2 and 3
        changes_of_revision_2 = self.objects("changes")[-2]

        cut_last_byte(changes_of_revision_2)

        # A gap has the revision after which it begins.
        self.assertEqual(
            self.versions_of_k(code=VarveExit.OTHER_FAILURE),
            [("absent", 0, None), ("put", 1, b"v"), ("gap", 1, None), ("put", 3, b"v")],
        )
