"""The scenarios for transactions; see scenario.py.

A test gives the transaction's function as a list of steps, and gets a result for each. "attempts"
tells how often the function has run.
"""

import pytest

from drivers import ALL_BYTES, ChromiumDriver, op
from harness import until
from scenario import ENDLESS_S, EVERY_TRY, LONG_TTL_S, Scenario

RAISE = op("throw")  # the function raises an error with the message "thrown by the function"


def outside_in_first_attempt(*call, **options):
    """A step in which the function calls the client directly, and not its transaction."""
    return op("once", *call, **options)


def outside_in_second_attempt(*call, **options):
    return op("in_retry", *call, **options)


def outside_in_each_attempt(*call, **options):
    return op("each_time", *call, **options)


class TransactionScenarios(Scenario):
    def test_a_transaction_sees_its_own_writes_and_commits_them_together(self):
        old, new, binary = self.prefix + "old", self.prefix + "new", self.prefix + ALL_BYTES
        self.call("put", old, "1")

        *_, got_old, got_new, got_binary = self.call(
            "transaction",
            [
                op("get", old),
                op("delete", old),
                op("delete", new),
                op("put_json", new, [2]),
                op("put", binary, ALL_BYTES),
                op("get", old),
                op("get", new),
                op("get", binary),
            ],
        )

        self.assertIsNone(got_old)
        self.assertEqual((got_new["value"], got_new["revision"]), ("[2]", 0))  # not committed yet
        self.assertEqual((got_binary["key"], got_binary["value"]), (binary, ALL_BYTES))
        stored_binary, stored_new = self.call("range", self.prefix)
        self.assertEqual((stored_binary["value"], stored_new["value"]), (ALL_BYTES, "[2]"))
        self.assertEqual(stored_binary["revision"], stored_new["revision"])

    def test_a_put_in_a_transaction_sets_or_removes_the_expiry(self):
        gains, loses = self.prefix + "gains", self.prefix + "loses"
        self.call("put", loses, "1", ttl=LONG_TTL_S)

        *_, own_write = self.call(
            "transaction",
            [
                op("get", loses),
                op("put", loses, "2"),
                op("put", gains, "2", ttl=LONG_TTL_S),
                op("get", gains),
            ],
        )

        self.assertIsNone(self.call("get", loses)["expires_at"])
        for item in own_write, self.call("get", gains):
            self.assert_expires_in(item, LONG_TTL_S)

    def test_a_transaction_fetches_each_key_once(self):
        present, absent = self.prefix + "present", self.prefix + "absent"
        self.call("put", present, "v")
        expected = [self.call("get", present), None] * 3
        proxy = self.connect_through_proxy()

        in_turn = self.call("transaction", [op("get", present), op("get", absent)] * 3)
        at_once = self.call("get_at_once", [present, absent] * 3)  # a second transaction

        self.assertEqual((in_turn, at_once), (expected, expected))
        # Each of the two transactions fetches two keys, and checks them with one batch.
        sent = b"".join(proxy.sent)
        self.assertEqual((sent.count(b"GET /kv"), sent.count(b"POST /kv/batch")), (2 * 2, 2))

    def test_a_transaction_runs_again_if_a_key_that_it_has_only_read_changes(self):
        key, result = self.prefix + "k", self.prefix + "result"

        for name, change in (
            ("it appears", ("put", key, "1")),
            ("it gets the same value", ("put", key, "1")),
            ("it disappears", ("delete", key)),
        ):
            with self.subTest(name):
                self.call(
                    "transaction",
                    [op("get", key), outside_in_first_attempt(*change), op("put", result, "")],
                )

                self.assertEqual(self.call("attempts"), 2)

    def test_a_transaction_runs_again_if_a_key_expires_before_the_commit(self):
        key = self.prefix + "k"

        def expiry_causes_a_second_attempt():
            """False if the key expires before it is read, as it may on a busy machine."""
            self.call("put", key, "v", ttl=0.3)
            item, _ = self.call(
                "transaction", [op("get", key), outside_in_first_attempt("await_absence", key)]
            )
            self.assertIsNone(item)
            return self.call("attempts") == 2

        until(expiry_causes_a_second_attempt, "the expiry makes the function run again")

    def test_a_transaction_that_only_writes_has_no_conflict(self):
        """Reading its own write is no read of the store."""
        key = self.prefix + "k"

        self.call(
            "transaction",
            [
                op("put", key, "ours"),
                op("get", key),
                outside_in_first_attempt("put", key, "theirs"),
            ],
        )

        self.assertEqual((self.call("attempts"), self.value_of(key)), (1, "ours"))

    def test_a_transaction_that_only_reads_never_returns_a_mixed_state(self):
        a, b = self.prefix + "a", self.prefix + "b"
        put_both = outside_in_first_attempt("batch", [op("put", a, "new"), op("put", b, "new")])

        got_a, _, got_b = self.call("transaction", [op("get", a), put_both, op("get", b)])

        self.assertEqual((got_a["value"], got_b["value"]), ("new", "new"))

    def test_an_exception_counts_only_if_the_reads_hold_and_writes_nothing(self):
        """An exception may come from values that never existed together. The first attempt's read
        is outdated here, so only the second attempt's exception reaches the caller."""
        read, written = self.prefix + "read", self.prefix + "written"
        steps = [
            op("get", read),
            op("put", written, ""),
            outside_in_first_attempt("put", read, ""),
            RAISE,
        ]

        failure = self.assert_fails("UsageError", "transaction", steps)

        self.assertIn("thrown by the function", str(failure))
        self.assertEqual((self.call("attempts"), self.value_of(written)), (2, None))

    def test_a_conflict_that_the_function_raises_is_not_the_transactions_own(self):
        """So it reaches the caller, and causes no second attempt."""
        steps = [outside_in_each_attempt("delete", self.prefix + "absent", if_revision=1)]

        self.assert_fails("Conflict", "transaction", steps)

        self.assertEqual(self.call("attempts"), 1)

    def test_a_transaction_that_always_conflicts_ends_at_its_timeout(self):
        key = self.prefix + "k"
        steps = [op("get", key), outside_in_each_attempt("put", key, "v"), op("delete", key)]

        self.assert_fails("Unavailable", "transaction", steps, timeout=0.3)

        # The pauses are at least 5, 10, 20, 40, 80 and 160 ms, which is more than the timeout.
        # So at most six turns of two attempts follow the first attempt.
        self.assertLessEqual(self.call("attempts"), 1 + 6 * 2)

    def test_a_commit_without_a_response_is_reported_and_not_repeated(self):
        key = self.prefix + "k"
        proxy = self.connect_through_proxy()
        # A browser first sends a batch with only the checks.
        is_browser = self.Driver is ChromiumDriver
        proxy.lose_next(b'"put"' if is_browser else b"POST /kv/batch", count=EVERY_TRY)

        self.assert_fails("OutcomeUnknown", "transaction", [op("get", key), op("put", key, "v")])

        self.assertEqual((self.call("attempts"), self.value_of(key)), (1, "v"))
        if not is_browser:  # it sends again by itself
            self.assertEqual(proxy.lost, 1)

    def test_an_unknown_outcome_inside_the_function_is_reported_despite_a_conflict(self):
        """The function's own put takes effect, so the transaction's read is outdated. But another
        attempt could repeat that put."""
        key = self.prefix + "k"
        proxy = self.connect_through_proxy()
        proxy.lose_next(b"PUT /kv", count=EVERY_TRY)

        self.assert_fails(
            "OutcomeUnknown",
            "transaction",
            [op("get", key), outside_in_first_attempt("put", key, "v")],
        )

        self.assertEqual((self.call("attempts"), self.value_of(key)), (1, "v"))

    def test_checks_without_a_response_are_sent_again(self):
        """The batch of a transaction that only reads has only checks, so it is safe to repeat."""
        losses = 3  # more than a runtime repeats by itself
        proxy = self.connect_through_proxy()
        proxy.lose_next(b"POST /kv/batch", count=losses)

        self.assertEqual(self.call("transaction", [op("get", self.prefix + "absent")]), [None])

        self.assertEqual((self.call("attempts"), proxy.lost), (1, losses))

    def test_a_commit_that_a_busy_server_refuses_is_sent_again(self):
        key = self.prefix + "k"
        proxy = self.connect_through_proxy()
        proxy.refuse_next(b"POST /kv/batch", count=2)

        self.call("transaction", [op("get", key), op("put", key, "v")])

        self.assertEqual(proxy.marks_to_refuse, [], "not both refusals have happened")
        self.assertEqual((self.call("attempts"), self.value_of(key)), (1, "v"))

    def test_a_transaction_refuses_calls_after_its_end(self):
        key = self.prefix + "k"
        self.call("transaction", [op("get", key)])

        for call in ("get", key), ("put", key, "late"), ("delete", key):
            self.assert_fails("UsageError", "use_last_transaction", *call)

    # Retries

    def test_a_retry_that_only_reads_needs_one_request_and_no_writer_can_disturb_it(self):
        counter, absent = self.prefix + "counter", self.prefix + "absent"
        proxy = self.connect_through_proxy()

        got_counter, got_absent, _ = self.call(
            "transaction",
            [op("get", counter), op("get", absent), outside_in_each_attempt("put", counter, "1")],
        )

        self.assertEqual((got_counter["value"], got_absent, self.call("attempts")), ("1", None, 2))
        # The first attempt has two GETs and a batch of checks, and the second a batch of gets.
        sent = b"".join(proxy.sent)
        self.assertEqual((sent.count(b"GET /kv"), sent.count(b"POST /kv/batch")), (2, 2))

    def test_a_retry_that_writes_checks_its_prefetched_reads(self):
        read, written = self.prefix + "read", self.prefix + "written"

        item, *_ = self.call(
            "transaction",
            [
                op("get", read),
                outside_in_first_attempt("put", read, "1"),
                outside_in_second_attempt("put", read, "2"),
                op("put", written, ""),
            ],
        )

        self.assertEqual((item["value"], self.call("attempts")), ("2", 3))

    def test_a_retry_that_reads_a_further_key_never_returns_a_mixed_state(self):
        """Only the second attempt reads `b`, after both keys have changed since its prefetch."""
        a, b = self.prefix + "a", self.prefix + "b"

        got_a, *_ = self.call(
            "transaction",
            [
                op("get", a),
                outside_in_first_attempt("put", a, "old"),
                outside_in_second_attempt("batch", [op("put", a, "new"), op("put", b, "new")]),
                outside_in_second_attempt("use_last_transaction", "get", b),
            ],
        )

        self.assertEqual(got_a["value"], "new")

    @pytest.mark.races_timer  # the turn lapses after a second
    def test_other_transactions_do_not_write_a_key_during_the_turn_of_a_retry(self):
        key = self.prefix + "k"

        for rival in ("increment_by_update", key), ("put_by_transaction", key, "2"):
            with self.subTest(rival[0]):
                failure = self.assert_fails(
                    "Unavailable",
                    "transaction",
                    [
                        op("get", key),
                        outside_in_first_attempt("put", key, "1"),
                        outside_in_second_attempt(*rival, timeout=0.2),
                        op("delete", key),
                    ],
                )

                self.assertIn("waiting for other transactions", str(failure))
                self.assertEqual(self.value_of(key), "1")

    @pytest.mark.races_timer  # a turn would lapse after a second
    def test_the_first_retry_takes_no_turn_on_a_key_that_it_only_reads(self):
        """Otherwise one change of a setting would make all its readers run one at a time."""
        setting, own = self.prefix + "setting", self.prefix + "own"

        item, *_ = self.call(
            "transaction",
            [
                op("get", setting),
                outside_in_first_attempt("put", setting, "1"),
                outside_in_second_attempt("put_by_transaction", setting, "2", timeout=0.8),
                op("put", own, ""),
            ],
        )

        self.assertEqual(item["value"], "2")

    def test_a_nested_transaction_that_waits_for_the_outer_ones_turn_does_not_hang(self):
        """The turn lapses. The nested update then adds 1, which the third attempt sees."""
        key = self.prefix + "k"

        item, *_ = self.call(
            "transaction",
            [
                op("get", key),
                outside_in_first_attempt("put", key, "1"),
                outside_in_second_attempt("increment_by_update", key, timeout=ENDLESS_S),
                op("delete", key),
            ],
            timeout=ENDLESS_S,
        )

        self.assertEqual(item["value"], "2")

    @pytest.mark.races_timer  # the turn lapses after a second
    def test_busy_workers_do_not_starve_those_that_need_more_keys_in_any_order(self):
        a, b, c = (self.prefix + name for name in "abc")
        keys_by_worker, total = [[a], [a], [b], [b], [a, b, c], [c, b, a]], 120

        commits = self.call("count_commits_of_workers", keys_by_worker, total)

        equal_share = total / len(keys_by_worker)
        self.assertGreater(min(commits), equal_share / 4, commits)
        for key in a, b, c:
            added = sum(count for count, keys in zip(commits, keys_by_worker) if key in keys)
            self.assertEqual(self.value_of(key), str(added))
