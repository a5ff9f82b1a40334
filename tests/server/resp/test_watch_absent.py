"""WATCH of a key that is absent, both then and at EXEC."""

import time

import pytest

from contention import assert_watch_of_free_lock_is_enough
from harness import RAW
from resp import CommandCase

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

TRANSACTIONS = {
    "writing": [("multi",), ("set", "result", 1), ("exec",)],
    "reading": [("multi",), ("get", "result"), ("exec",)],
}


class WatchAbsent(CommandCase):
    def setUp(self):
        super().setUp()
        self.watcher, self.other = self.resp(), self.resp()

    def flush_memtable(self):
        self.assertEqual(self.request("POST", "/admin/flush?wait=true").status, 200)

    def exec_after(self, action):
        """Runs `action` between WATCH and each of TRANSACTIONS. Returns the names of those that
        EXEC ran."""
        succeeded = []
        for name, transaction in TRANSACTIONS.items():
            self.watcher.call("watch", "lock")
            action()
            self.assertEqual(self.other.call("exists", "lock"), 0)
            if self.watcher.pipeline(transaction)[-1] is not None:
                succeeded.append(name)
        return succeeded

    def set_and_delete(self):
        self.other.call("set", "lock", 1)
        self.other.call("del", "lock")

    def test_set_and_delete_fails_exec(self):
        self.assertEqual(self.exec_after(self.set_and_delete), [])

    def test_set_and_delete_in_one_pipeline_fails_exec(self):
        commands = [("set", "lock", 1), ("del", "lock")]

        self.assertEqual(self.exec_after(lambda: self.other.pipeline(commands)), [])

    def test_own_set_and_delete_fails_exec(self):
        commands = [("watch", "lock"), ("set", "lock", 1), ("del", "lock")]

        self.assertIsNone(self.watcher.pipeline(commands + TRANSACTIONS["writing"])[-1])

    def test_set_and_expiry_fails_exec(self):
        def set_and_let_expire():
            self.other.call("set", "lock", 1, "px", 1)
            while self.other.call("exists", "lock"):
                time.sleep(0.001)

        self.assertEqual(self.exec_after(set_and_let_expire), [])

    def test_http_put_and_range_deletion_fails_exec(self):
        def put_and_delete_prefix():
            self.assertEqual(self.request("PUT", "/raw/lock", b"1", RAW).status, 200)
            self.assertEqual(self.request("DELETE", "/kv?prefix=lock").status, 204)

        self.assertEqual(self.exec_after(put_and_delete_prefix), [])

    def test_compaction_does_not_hide_the_change(self):
        def leave_no_trace():
            self.set_and_delete()
            self.assertEqual(self.request("POST", "/admin/compact?wait=true").status, 200)

        self.assertEqual(self.exec_after(leave_no_trace), [])

    def test_writes_to_other_keys_do_not_fail_exec(self):
        def write_others():
            self.other.pipeline([("set", "lock2", 1), ("del", "lock2"), ("set", "result", 2)])

        self.assertEqual(self.exec_after(write_others), list(TRANSACTIONS))

    def test_changes_before_watch_do_not_fail_exec(self):
        self.set_and_delete()

        self.assertEqual(self.exec_after(self.flush_memtable), list(TRANSACTIONS))

    def test_changes_before_watch_in_same_pipeline_do_not_fail_exec(self):
        commands = [("set", "lock", 1), ("del", "lock"), ("watch", "lock")]

        self.assertEqual(self.watcher.pipeline(commands + TRANSACTIONS["writing"])[-1], ["OK"])

    def test_del_of_the_absent_key_does_not_fail_exec(self):
        self.assertEqual(
            self.exec_after(lambda: self.other.call("del", "lock")), list(TRANSACTIONS)
        )

    def test_concurrent_lock_holders_lose_no_update(self):
        assert_watch_of_free_lock_is_enough(self, [self.resp() for _ in range(4)], rounds=60)
