"""The scenarios for single keys, ranges, updates and batches; see scenario.py."""

import json

import listings
from drivers import ALL_BYTES, Failure, PythonDriver, op
from harness import budget_choose, until
from scenario import ENDLESS_S, LONG_TTL_S, PAGE_ITEMS, Scenario


class KeyScenarios(Scenario):
    def put_names(self, names, value=""):
        """Puts a key for each name, behind the test's prefix."""
        self.call("batch", [op("put", self.prefix + name, value) for name in names])

    # Single keys

    def test_a_key_can_be_read_from_its_put_until_its_delete(self):
        key = self.prefix + "k"
        self.assertIsNone(self.call("get", key))

        revision = self.call("put", key, "Ada")

        item = self.call("get", key)
        self.assert_is_about_now(item.pop("modified_at"))
        self.assertEqual(
            item, {"key": key, "value": "Ada", "revision": revision, "expires_at": None}
        )

        self.assertGreater(self.call("delete", key), revision)
        self.assertIsNone(self.call("get", key))

    def test_patch_changes_only_named_fields_and_keeps_expiry(self):
        key = self.prefix + "k"
        self.call("put", key, '{"price":1.10,"id":9007199254740993,"old":1}', ttl=LONG_TTL_S)

        revision = self.call("patch", key, {"old": None, "new": {"a": "é"}})

        item = self.call("get", key)
        self.assertTrue(item["value"].startswith('{"price":1.10,"id":9007199254740993,"new":'))
        self.assertEqual(json.loads(item["value"].encode("latin-1"))["new"], {"a": "é"})
        self.assertEqual(item["revision"], revision)
        self.assert_expires_in(item, LONG_TTL_S)

    def test_batch_patches_its_own_put(self):
        """The patch contains what separates operations: "},{" in an array, and a line feed."""
        key, patch = self.prefix + "k", {"list": [{"op": "patch"}, {}], "text": "},{\n"}
        ops = [op("put", key, '{"a":1}'), op("patch", key, patch), op("add", self.prefix + "n")]

        result = self.call("batch", ops)

        self.assertEqual(json.loads(self.value_of(key)), {"a": 1} | patch)
        self.assertEqual(result["sums"], ["1"])

    def test_patch_of_absent_key_is_conflict(self):
        key, other = self.prefix + "absent", self.prefix + "other"

        for call in ("patch", key, {}), ("batch", [op("put", other, ""), op("patch", key, {})]):
            failure = self.assert_fails("Conflict", *call)

            self.assertEqual((failure.key, failure.revision), (key, 0))
        self.assertEqual(self.list_names(), [])

    def test_conflict_tells_absent_key_from_condition(self):
        key = self.prefix + "absent"

        for call, says in (
            (op("patch", key, {}), "does not exist"),
            (op("touch", key, ttl=LONG_TTL_S), "does not exist"),
            (op("batch", [op("patch", key, {})]), "does not exist"),
            (op("put", key, "", if_revision=1), "does not hold"),
        ):
            name, args, options = call

            self.assertIn(says, str(self.assert_fails("Conflict", name, *args, **options)))

    def test_patch_honors_revision(self):
        key = self.prefix + "k"
        first = self.call("put", key, "{}")

        second = self.call("patch", key, {"a": 1}, if_revision=first)

        for stale in first, 0:
            failure = self.assert_fails("Conflict", "patch", key, {"a": 2}, if_revision=stale)
            self.assertEqual(failure.revision, second)
        self.assertEqual(self.value_of(key), '{"a":1}')

    def test_patch_needs_object_and_stored_json(self):
        key = self.prefix + "k"
        self.call("put", key, "Ada")

        for patch in '{"a":1}', None, [{"op": "add", "path": "/a", "value": 1}]:
            self.assert_fails("UsageError", "patch", key, patch)
            self.assert_fails("UsageError", "batch", [op("patch", key, patch)])
        self.assertEqual(self.assert_fails("Refused", "patch", key, {}).code, "not_json")
        self.assertEqual(self.value_of(key), "Ada")

    def test_key_may_end_in_slash(self):
        """The server rejects such a PUT under /raw/, so a client must not use that route."""
        key = self.prefix + "directory/"

        self.call("put", key, "Ada")

        self.assertEqual(self.value_of(key), "Ada")

    def test_keys_and_values_may_have_any_bytes(self):
        """The drivers take strings with one character for each byte."""
        byte_order_mark, url_syntax, long_binary = "\xef\xbb\xbf", "a/../b c+d?e#%", "\xff" * 4000
        values = {
            self.prefix + ALL_BYTES: ALL_BYTES * 300,
            self.prefix + url_syntax: "",
            self.prefix + byte_order_mark: byte_order_mark,
            self.prefix + long_binary: "long",
        }

        for key, value in values.items():
            self.call("put", key, value)
            self.call("batch", [op("check", key, value=value)])

        listed = [(item["key"], item["value"]) for item in self.call("range", self.prefix)]
        self.assertEqual(listed, sorted(values.items()))
        if not isinstance(self.driver, PythonDriver):  # no string of JavaScript stands for them
            self.assert_fails("UsageError", "keys", self.prefix)

    def test_a_write_whose_condition_fails_raises_a_conflict_with_the_current_revision(self):
        def revision_of_conflict(*call, **condition):
            return self.assert_fails("Conflict", *call, **condition).revision

        key, absent = self.prefix + "k", 0  # the revision 0 stands for an absent key

        first = self.call("put", key, "1", if_absent=True)
        self.assertEqual(revision_of_conflict("put", key, "2", if_absent=True), first)

        second = self.call("put", key, "2", if_revision=first)
        self.assert_fails("Conflict", "put", key, "3", if_revision=absent)
        self.assertEqual(revision_of_conflict("delete", key, if_revision=first), second)

        self.call("delete", key, if_revision=second)
        self.assertEqual(revision_of_conflict("put", key, "4", if_revision=second), absent)

    def test_a_conflict_names_its_key(self):
        """The server does not repeat the key, so the client looks it up in the lines of its own
        request. A key that is not UTF-8, or a line break, must not confuse that."""
        taken, absent = self.prefix + "taken\xff\n", self.prefix + "absent"
        self.call("put", taken, "v")
        second_check_fails = [
            op("put", self.prefix + "other", "two\nlines"),
            op("check", absent, revision=0),
            op("check", taken, revision=0),
        ]

        failures = [
            self.assert_fails("Conflict", "put", taken, "w", if_absent=True),
            self.assert_fails("Conflict", "batch", second_check_fails),
            self.assert_fails("Conflict", "delete", absent, if_revision=1),
            self.assert_fails("Conflict", "touch", absent, ttl=1),
        ]

        self.assertEqual([failure.key for failure in failures], [taken, taken, absent, absent])
        self.assertIn(absent, str(failures[-1]))

    def test_put_sets_a_time_to_live_and_touch_removes_it(self):
        key, ttl_s = self.prefix + "k", LONG_TTL_S + 0.5

        self.call("put", key, "v", ttl=ttl_s)
        self.assert_expires_in(self.call("get", key), ttl_s)

        self.call("touch", key, ttl=None)
        self.assertIsNone(self.call("get", key)["expires_at"])

    def test_a_ttl_below_a_millisecond_expires_the_key_and_one_of_zero_is_refused(self):
        key = self.prefix + "k"
        self.call("put", key, "v")

        self.call("touch", key, ttl=0.0001)

        until(lambda: self.call("get", key) is None)
        self.assert_fails("Conflict", "touch", key, ttl=1)  # it cannot be revived
        self.assert_fails("Refused", "put", key, "v", ttl=0)

    def test_put_json_writes_json_and_takes_the_options_of_put(self):
        alone, batched, document = self.prefix + "a", self.prefix + "b", {"list": [1, None, "x"]}

        self.call("put_json", alone, document, ttl=LONG_TTL_S)
        self.assert_fails("Conflict", "put_json", alone, 1, if_absent=True)
        self.call("batch", [op("put_json", batched, [])])

        self.assertEqual(json.loads(self.value_of(alone)), document)
        self.assertEqual(self.value_of(batched), "[]")

    def test_get_many_returns_what_get_does_for_each_key_in_turn(self):
        a, b, absent = self.prefix + "a", self.prefix + "b", self.prefix + "absent"
        self.call("put", a, "1", ttl=LONG_TTL_S)
        self.call("put", b, "2")

        for keys in ([], [a], [b, absent, a, b]):
            self.assertEqual(self.call("get_many", keys), [self.call("get", key) for key in keys])

    # Ranges

    def test_ranges_of_several_pages_are_listed_and_deleted_within_their_bounds(self):
        # Each key's name is its index, which is also its value.
        names = ["%04d" % i for i in range(2 * PAGE_ITEMS + 100)]
        self.call("batch", [op("put", self.prefix + name, name) for name in names])

        self.assertEqual([item["value"] for item in self.call("range", self.prefix)], names)
        self.assertEqual(
            self.list_names(reverse=True, limit=PAGE_ITEMS + 1), names[::-1][: PAGE_ITEMS + 1]
        )
        self.assertEqual(
            self.call("keys", start=self.prefix + "0007", end=self.prefix + "0009"),
            [self.prefix + "0007", self.prefix + "0008"],
        )
        self.assertEqual(self.list_names(limit=0), [])
        self.assertEqual(self.list_names(after=self.prefix + "0007"), names[8:])
        self.assertEqual(
            self.list_names(after=self.prefix + "2007", reverse=True), names[:2007][::-1]
        )

        self.call("delete_range", self.prefix + "1")  # 1000 to 1999
        self.call("delete_range", start=self.prefix + "0", end=self.prefix + "05")  # 0000 to 0499
        self.assertEqual(self.call("count", self.prefix), len(names) - 1000 - 500)

    def test_random_combinations_of_bounds_equal_the_model(self):
        keys = listings.keys_under(self.prefix)
        self.call("batch", [op("put", key, "") for key in keys])

        for listing in listings.draw(self.prefix, count=budget_choose(20, 60, 600)):
            self.assertEqual(self.call("keys", **listing.given()), listing.expected(keys), listing)
            forward = listing.but(reverse=False, delimiter=None)  # a count has no folders
            self.assertEqual(self.call("count", **forward.given()), len(forward.expected(keys)))

    def test_long_keys_are_listed_beyond_the_first_page(self):
        prefix = self.prefix + "p" * 4000  # a cursor has this twice, and nearly fills a request
        keys = ["%s%04d" % (prefix, i) for i in range(PAGE_ITEMS + 1)]
        self.call("batch", [op("put", key, "") for key in keys])

        self.assertTrue(self.call("keys", prefix) == keys)

    def test_a_range_with_a_delimiter_has_items_and_folders(self):
        prefix, names = self.prefix, ["a", "b/1", "b/2/3", "c\xff/1", "c\xff2"]
        self.put_names(names, "v")
        items = {name: self.call("get", prefix + name) for name in names}

        by_slash = self.call("range", prefix, delimiter="/")
        by_byte = self.call("range", prefix + "c", delimiter="\xff")

        self.assertEqual(
            by_slash,
            [items["a"], {"folder": prefix + "b/"}, {"folder": prefix + "c\xff/"}, items["c\xff2"]],
        )
        self.assertEqual(by_byte, [{"folder": prefix + "c\xff"}])
        self.assert_fails("Refused", "range", prefix, delimiter="")

    def test_long_folders_are_listed_beyond_the_first_page(self):
        prefix = self.prefix + "p" * 4000  # a request has room for two such keys, but not for three
        folders = ["%s%04d/" % (prefix, i) for i in range(PAGE_ITEMS + 3)]
        self.call("batch", [op("put", folder + name, "") for folder in folders for name in "ab"])

        forward = self.call("keys", prefix, delimiter="/", start=folders[1])
        backward = self.call("keys", prefix, delimiter="/", end=folders[-1], reverse=True)

        self.assertTrue(forward == folders[1:])
        self.assertTrue(backward == folders[:-1][::-1])

    def test_later_pages_of_folders_keep_the_bounds_and_the_limit(self):
        # Every other name is a folder. The first page ends with a key, or in reverse with a folder.
        names = ["%04d%s" % (i, "/" if i % 2 else "") for i in range(PAGE_ITEMS + 10)]
        self.put_names(names)
        bounds = {"delimiter": "/", "start": self.prefix + "0003", "end": self.prefix + "1007"}
        within = names[3:1007]

        self.assertEqual(self.list_names(**bounds), within)
        self.assertEqual(self.list_names(**bounds, reverse=True), within[::-1])
        self.assertEqual(self.list_names(**bounds, limit=PAGE_ITEMS + 1), within[: PAGE_ITEMS + 1])

    def test_an_empty_after_gives_the_first_page(self):
        self.put_names(["a", "b"])

        self.assertEqual(self.list_names(after=""), ["a", "b"])
        self.assertEqual(self.list_names(after="", reverse=True), ["b", "a"])

    def test_a_deletion_refuses_a_prefix_with_a_bound(self):
        self.put_names(["a", "b"])

        self.assert_fails("Refused", "delete_range", self.prefix, start=self.prefix + "b")
        self.assert_fails(
            "Refused", "batch", [op("delete_range", self.prefix, end=self.prefix + "b")]
        )

        self.assertEqual(self.list_names(), ["a", "b"])

    # Updates, which read a key, call a function, and write its result if the key is unchanged

    def test_update_keeps_the_expiry_unless_it_gets_a_ttl(self):
        for name, ttl_s in (("expiring", LONG_TTL_S + 0.123), ("lasting", None)):
            with self.subTest(name):
                key = self.prefix + name
                self.call("increment_by_update", key, ttl=ttl_s)
                expiry = self.call("get", key)["expires_at"]
                self.assertEqual(expiry is None, ttl_s is None)

                # Without a ttl, the expiry stays to the millisecond.
                revision = self.call("increment_by_update", key)
                item = self.call("get", key)
                self.assertEqual(
                    (item["value"], item["revision"], item["expires_at"]), ("2", revision, expiry)
                )

                self.call("increment_by_update", key, ttl=10 * LONG_TTL_S)
                self.assert_expires_in(self.call("get", key), 10 * LONG_TTL_S)

    def test_update_runs_its_function_again_if_the_key_has_changed_meanwhile(self):
        key = self.prefix + "k"
        self.call("begin_blocked_update", key, timeout=ENDLESS_S)  # it adds 1

        self.call("put", key, "10", ttl=LONG_TTL_S)

        self.call("finish_blocked_update")
        self.assertEqual(self.value_of(key), "11")
        self.assert_expires_in(self.call("get", key), LONG_TTL_S)

    def test_concurrent_updates_of_one_key_in_one_client_take_turns_and_never_conflict(self):
        key, updates = self.prefix + "k", 20
        self.connect(self.urls, timeout=ENDLESS_S)

        tries = self.call("count_tries_of_concurrent_updates", key, updates)

        self.assertEqual((tries, self.value_of(key)), (updates, str(updates)))

    def test_update_gives_up_at_its_timeout_while_it_waits_for_its_turn(self):
        """Updates of one key take turns within a client. Each of these adds 1."""
        key = self.prefix + "k"
        self.call("begin_blocked_update", key, timeout=ENDLESS_S)

        self.assert_fails("Unavailable", "increment_by_update", key, timeout=0.05)

        # Another key has turns of its own, and the one that gave up keeps nobody waiting.
        self.call("increment_by_update", self.prefix + "other")
        self.call("finish_blocked_update")
        self.call("increment_by_update", key)
        self.assertEqual(self.value_of(key), "2")

    def test_update_never_takes_effect_twice_when_a_fifth_of_the_responses_are_lost(self):
        """An update that returns has added 1, and one with an unknown outcome 0 or 1."""
        key = self.prefix + "k"
        self.connect_through_proxy().share_to_lose = 1 / 5
        returned = unknown = 0

        while returned < budget_choose(20, 20, 1000) or unknown < 3:
            self.assertLess(returned, 2000, "no outcome is ever unknown")
            try:
                self.call("increment_by_update", key)
                returned += 1
            except Failure as failure:
                self.assertEqual(failure.kind, "OutcomeUnknown", failure)
                unknown += 1

            self.assertIn(int(self.value_of(key) or 0), range(returned, returned + unknown + 1))

    # Batches

    def test_a_batch_returns_the_exact_sum_of_each_add(self):
        new, old = self.prefix + "new", self.prefix + "old"
        too_large_for_a_double = 2**62 + 1
        self.call("put", old, str(too_large_for_a_double))

        result = self.call(
            "batch", [op("check", new, revision=0), op("add", new, 5), op("add", old, 1)]
        )

        self.assertEqual(result["sums"], ["5", str(too_large_for_a_double + 1)])
        self.assertEqual(self.call("add", new, -7), 5 - 7)

    def test_a_batch_whose_check_fails_writes_nothing_and_reports_that_keys_revision(self):
        kept, checked = self.prefix + "kept", self.prefix + "checked"
        revision = self.call("batch", [op("put", checked, "actual")])["revision"]
        self.call("put", kept, "v")

        failure = self.assert_fails(
            "Conflict", "batch", [op("delete", kept), op("check", checked, value="other")]
        )

        self.assertEqual((failure.revision, self.value_of(kept)), (revision, "v"))

    def test_an_empty_batch_succeeds_without_a_revision(self):
        self.assertEqual(self.call("batch", []), {"revision": 0, "sums": []})

    def test_a_batch_cannot_be_committed_twice(self):
        counter = self.prefix + "k"

        self.assert_fails("UsageError", "commit_twice", counter)  # a batch that adds 1

        self.assertEqual(self.value_of(counter), "1")

    # Wrong calls

    def test_the_server_refuses_an_add_to_a_text_an_empty_key_and_an_unbounded_deletion(self):
        key = self.prefix + "k"
        self.call("put", key, "text")

        self.assertEqual(self.assert_fails("Refused", "add", key, 1).code, "not_a_number")
        self.assert_fails("Refused", "get", "")
        self.assert_fails("Refused", "delete_range", "")
        self.assert_fails("Refused", "delete_range")

        self.assertEqual(self.value_of(key), "text")

    def test_connect_refuses_a_url_without_a_scheme_or_with_a_password(self):
        for urls in ([], "", "localhost:7070", "http://a:b@localhost"):
            self.assert_fails("UsageError", "connect", urls)

    def test_a_token_goes_to_another_machine_by_plain_http_only_with_insecure(self):
        self.assert_fails("UsageError", "connect", "http://db.example", token="secret")

        self.call("connect", "http://db.example", token="secret", insecure=True)

    def assert_each_fails_as_a_wrong_call(self, calls):
        for name, args, options in calls:
            self.assert_fails("UsageError", name, *args, **options)

    def test_a_condition_that_is_undefined_or_misplaced_does_not_write_unconditionally(self):
        """None is what a variable holds after a failed lookup. It is `undefined` in JavaScript."""
        key = self.prefix + "k"
        self.call("put", key, "1")

        self.assert_each_fails_as_a_wrong_call(
            [
                op("put", key, "2", if_revision=None),
                op("put", key, "2", if_absent=None),
                op("put_json", key, 2, if_revision=None),
                op("delete", key, if_revision=None),
                op("batch", [op("check", key, revision=None), op("delete", key)]),
                # These contradict each other.
                op("put", key, "2", if_absent=True, if_revision=1),
                # The option is called if_revision.
                op("put", key, "2", revision=1),
                op("delete", key, revision=1),
                # The writes of batches and transactions take no conditions.
                op("batch", [op("delete", key, if_revision=1)]),
                op("transaction", [op("put", key, "2", if_revision=1)]),
                op("transaction", [op("delete", key, if_revision=1)]),
            ]
        )

        self.assertEqual(self.value_of(key), "1")

    def test_arguments_of_a_wrong_type_or_range_are_errors_and_write_nothing(self):
        key, prefix = self.prefix + "k", self.prefix
        self.call("put", key, "1")

        self.assert_each_fails_as_a_wrong_call(
            [
                # A key, a prefix or a value must be text or bytes. get_many takes a list of keys.
                op("get", 5),
                op("get", None),
                op("get_many", key),
                op("get_many", [key, 5]),
                op("count", [prefix]),
                op("count", []),
                op("count", None),
                op("mirror", None),
                op("delete_range", [prefix]),
                op("put", key, 5),
                op("update_to", key, None),
                op("transaction", [op("put", key, "2"), op("put", key, 3)]),
                # An amount must be an integer.
                op("add", key, True),
                op("add", key, {"ttl": 1}),
                # There are no such options.
                op("count", prefx="a"),
                op("increment_by_update", key, retries=1),
                op("batch", [op("put", key, "2", expires=1)]),
                # These numbers are too small.
                op("keys", prefix, limit=-1),
                op("increment_by_update", key, timeout=0),
                op("transaction", [op("put", key, "2")], timeout=0),
                op("connect", self.urls, max_connections=0),
            ]
        )

        self.connect(self.urls)
        self.assertEqual(self.value_of(key), "1")
