"""The scenarios for transactions, which test_clients.py runs with each client and each store.
PythonDriver.transaction explains the steps."""

import time

from drivers import ALL_BYTES, ChromiumDriver, op
from harness import until


class TransactionScenarios:
    def assert_runs_again(self, steps):
        """The first attempt of a transaction that writes has a conflict."""
        if self.Driver is ChromiumDriver:  # the commit may have conflicted with its own repetition
            self.fails("OutcomeUnknown", "transaction", steps)
            self.assertEqual(self.call("attempts"), 1)
        else:
            self.call("transaction", steps)
            self.assertEqual(self.call("attempts"), 2)

    def test_a_transaction_sees_its_own_writes_and_commits_them_together(self):
        old, new, binary = self.p + "old", self.p + "new", self.p + ALL_BYTES
        self.call("put", old, "1")

        *_, got_old, got_new, got_binary = self.call("transaction", [
            op("get", old), op("delete", old), op("delete", new), op("put_json", new, [2]),
            op("put", binary, ALL_BYTES), op("get", old), op("get", new), op("get", binary)])

        self.assertIsNone(got_old)
        self.assertEqual((got_new["value"], got_new["revision"]), ("[2]", 0))
        self.assertEqual((got_binary["key"], got_binary["value"]), (binary, ALL_BYTES))
        items = self.call("range", self.p)
        self.assertEqual([item["value"] for item in items], [ALL_BYTES, "[2]"])
        self.assertEqual(items[0]["revision"], items[1]["revision"])

    def test_a_put_in_a_transaction_sets_or_removes_the_expiry(self):
        gains, loses = self.p + "gains", self.p + "loses"
        self.call("put", loses, "1", ttl=9000)

        *_, own_write = self.call("transaction", [
            op("get", loses), op("put", loses, "2"), op("put", gains, "2", ttl=9000),
            op("get", gains)])

        self.assertIsNone(self.call("get", loses)["expires_at"])
        for item in own_write, self.call("get", gains):
            self.assertAlmostEqual(item["expires_at"], time.time() + 9000, delta=600)

    def test_a_transaction_fetches_each_key_once(self):
        present, absent = self.p + "present", self.p + "absent"
        self.call("put", present, "v")
        expected = [self.call("get", present), None] * 3
        proxy = self.lossy()

        in_turn = self.call("transaction", [op("get", present), op("get", absent)] * 3)
        at_once = self.call("get_at_once", [present, absent] * 3)

        self.assertEqual((in_turn, at_once), (expected, expected))
        sent = b"".join(proxy.sent)  # two transactions of two keys each
        self.assertEqual((sent.count(b"GET /kv"), sent.count(b"POST /kv/batch")), (4, 2))

    def test_a_transaction_runs_again_if_a_key_that_it_has_only_read_changes(self):
        key, result = self.p + "k", self.p + "result"
        appears = gets_the_same_value = op("once", "put", key, "1")
        disappears = op("once", "delete", key)

        for change in appears, gets_the_same_value, disappears:
            self.assert_runs_again([op("get", key), change, op("put", result, "")])

    def test_a_transaction_runs_again_if_a_key_expires_before_the_commit(self):
        def is_read_in_time():
            """False if the key expires before it is read, as it may on a busy machine."""
            self.call("put", key, "v", ttl=0.3)
            [item, _] = self.call("transaction", [op("get", key), op("once", "await_absence", key)])
            self.assertIsNone(item)
            return self.call("attempts") == 2

        key = self.p + "k"
        until(is_read_in_time, "the expiry makes the function run again")

    def test_a_transaction_that_only_writes_has_no_conflict(self):
        key = self.p + "k"

        self.call("transaction", [op("put", key, "ours"), op("get", key),
                                  op("once", "put", key, "theirs")])

        self.assertEqual((self.call("attempts"), self.value("k")), (1, "ours"))

    def test_a_transaction_that_only_reads_never_returns_a_mixed_state(self):
        a, b = self.p + "a", self.p + "b"
        put_both = op("once", "batch", [op("put", a, "new"), op("put", b, "new")])

        got_a, _, got_b = self.call("transaction", [op("get", a), put_both, op("get", b)])

        self.assertEqual((got_a["value"], got_b["value"]), ("new", "new"))

    def test_an_exception_counts_only_if_the_reads_hold_and_writes_nothing(self):
        read, written = self.p + "read", self.p + "written"
        steps = [op("get", read), op("put", written, ""), op("once", "put", read, ""), op("throw")]

        failure = self.fails("Mistake", "transaction", steps)

        self.assertIn("thrown by the function", str(failure))
        self.assertEqual((self.call("attempts"), self.value("written")), (2, None))

    def test_a_conflict_that_the_function_raises_is_not_the_transactions_own(self):
        steps = [op("each_time", "delete", self.p + "k", if_revision=1)]

        self.fails("Conflict", "transaction", steps)

        self.assertEqual(self.call("attempts"), 1)

    def test_a_transaction_that_always_conflicts_ends_at_its_timeout(self):
        steps = [op("get", self.p + "k"), op("each_time", "put", self.p + "k", "v")]

        self.fails("Unavailable", "transaction", steps, timeout=0.3)

        # The pauses are at least 5, 10, 20, 40, 80 and 160 ms, which is more than the timeout.
        self.assertLessEqual(self.call("attempts"), 6)

    def test_a_commit_without_a_response_is_reported_and_not_repeated(self):
        proxy = self.lossy()
        proxy.lose_next(b"POST /kv/batch", 100)

        self.fails("OutcomeUnknown", "transaction", [op("get", self.p + "k"),
                                                     op("put", self.p + "k", "v")])

        self.assertEqual((self.call("attempts"), self.value("k")), (1, "v"))
        if self.Driver is not ChromiumDriver:  # it sends again by itself, as the README warns
            self.assertEqual(proxy.lost, 1)

    def test_an_unknown_outcome_inside_the_function_is_reported_despite_a_conflict(self):
        proxy = self.lossy()
        proxy.lose_next(b"PUT /kv", 100)  # more than a browser repeats by itself

        # The put takes effect, so the check of the key would fail.
        self.fails("OutcomeUnknown", "transaction", [op("get", self.p + "k"),
                                                     op("once", "put", self.p + "k", "v")])

        self.assertEqual((self.call("attempts"), self.value("k")), (1, "v"))

    def test_checks_without_a_response_are_sent_again(self):
        proxy = self.lossy()
        proxy.lose_next(b"POST /kv/batch", 3)  # more than a runtime repeats by itself

        self.assertEqual(self.call("transaction", [op("get", self.p + "k")]), [None])

        self.assertEqual((self.call("attempts"), proxy.lost), (1, 3))

    def test_a_commit_that_a_busy_server_refuses_is_sent_again(self):
        proxy = self.lossy()
        proxy.refuse_next(b"POST /kv/batch", 2)

        self.call("transaction", [op("get", self.p + "k"), op("put", self.p + "k", "v")])

        self.assertEqual((self.call("attempts"), self.value("k"), proxy.marks_to_refuse),
                         (1, "v", []))

    def test_a_transaction_refuses_calls_after_its_end(self):
        key = self.p + "k"
        self.call("transaction", [op("get", key)])

        for call in ("get", key), ("put", key, "late"), ("delete", key):
            self.fails("Mistake", "use_last_transaction", *call)
