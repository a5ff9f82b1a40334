"""The scenarios for watches and mirrors, which follow the change feed; see scenario.py.

A watch yields commits. One with `reset` replaces all that the caller has known. A mirror is a copy
of a prefix in memory, which is `stale` while it does not follow the feed.
"""

import random

from drivers import ALL_BYTES, op
from harness import until
from scenario import LONG_TTL_S, Scenario


class FeedScenarios(Scenario):
    def test_a_watch_with_initial_begins_with_a_reset_that_has_the_present_keys(self):
        self.call("put", self.prefix + "a", "1")

        self.call("watch", self.prefix, initial=True)

        first = self.call("next_commit")
        self.assertEqual(
            (first["reset"], first["changes"]), (True, self.call("range", self.prefix))
        )

    def test_a_watch_yields_the_puts_and_deletes_of_a_batch_as_one_commit(self):
        written, deleted = self.prefix + "b", self.prefix + "\xff"
        large_binary = ALL_BYTES * 999  # its line of the feed arrives in several pieces
        self.call("watch", self.prefix, initial=True)
        self.call("next_commit")

        revision = self.call(
            "batch", [op("put", written, large_binary, ttl=LONG_TTL_S), op("delete", deleted)]
        )["revision"]

        commit = self.call("next_commit")
        self.assertEqual((commit["reset"], commit["revision"]), (False, revision))
        self.assertCountEqual(commit["changes"], [self.call("get", written), {"deleted": deleted}])

    def test_a_watch_yields_a_range_deletion_that_contains_its_start_but_not_its_end(self):
        start, end = self.prefix + "a", self.prefix + "c"
        self.call("put", start, "1")
        self.call("watch", self.prefix)
        self.call("next_commit")

        self.call("delete_range", start=start, end=end)

        self.assertEqual(
            self.call("next_commit")["changes"],
            [{"start": start, "end": end, "has_start": True, "has_end": False}],
        )

    def test_a_new_watch_continues_after_the_position_of_a_commit(self):
        self.call("watch", self.prefix, initial=True)
        position = self.call("next_commit")["position"]
        revision = self.call("put", self.prefix + "k", "v")

        self.call("watch", self.prefix, since=position)

        self.assertEqual(self.call("next_commit")["revision"], revision)

    def test_a_watch_resumes_without_a_reset_after_its_connection_breaks(self):
        proxy = self.connect_through_proxy()
        self.call("watch", self.prefix)
        first = self.call("next_commit")
        self.assertEqual((first["reset"], first["changes"]), (True, []))

        for _ in range(2):
            proxy.lose_streams()
            revision = self.call("put", self.prefix + "k", "v")

            commit = self.call("next_commit")
            self.assertEqual((commit["reset"], commit["revision"]), (False, revision))

    def test_a_watch_from_a_position_of_another_store_begins_anew_with_a_reset(self):
        self.call("put", self.prefix + "a", "1")
        foreign_position = "0123456789abcdef.1"  # a history and a revision

        self.call("watch", self.prefix, initial=True, since=foreign_position)

        commit = self.call("next_commit")
        self.assertEqual(
            (commit["reset"], commit["changes"]), (True, self.call("range", self.prefix))
        )

    def mirror_holds(self, values, stale=False):
        """Whether it has exactly these values, by the keys' names behind the test's prefix."""
        values = {self.prefix + name: value for name, value in values.items()}
        return self.call("read_mirror") == {"stale": stale, "values": values}

    def test_a_mirror_follows_puts_deletes_range_deletions_and_expiries(self):
        prefix = self.prefix
        self.call("batch", [op("put", prefix + name, "1") for name in ("a", "b1", "b2", "c")])
        self.call("mirror", prefix)
        self.assertTrue(self.mirror_holds({"a": "1", "b1": "1", "b2": "1", "c": "1"}))

        self.call(
            "batch", [op("delete", prefix + "a"), op("put", prefix + "d", "2", ttl=LONG_TTL_S)]
        )
        self.call("delete_range", prefix + "b")
        until(lambda: self.mirror_holds({"c": "1", "d": "2"}))

        self.call("touch", prefix + "c", ttl=0.1)
        until(lambda: self.mirror_holds({"d": "2"}), "the key expires")
        self.assertFalse(self.call("mirror_has", prefix + "c"))
        self.assertTrue(self.call("mirror_has", prefix + "d"))

    def test_large_mirror_matches_store_after_random_changes(self):
        """The mirror's indexes keep up to 1,024 keys in a block, so these keys fill several. Some
        keys and bounds are not UTF-8."""
        rng = random.Random(1)
        keys = [self.prefix + "%04d" % i + end for i in range(2000) for end in ("", "\xff")]
        self.call("open_quiet_mirror", self.prefix)

        for range_size in 1500, 300, 7:
            puts = [
                op("put", key, "", **rng.choice([{}, {"ttl": LONG_TTL_S}, {"ttl": LONG_TTL_S / 2}]))
                for key in rng.sample(keys, 3000)
            ]
            deletes = [op("delete", key) for key in rng.sample(keys, 100)]
            self.call("batch", puts + deletes)
            first = rng.randrange(len(keys) - range_size) | 1  # a key that is not UTF-8
            self.call("delete_range", start=keys[first], end=keys[first + range_size - 1])
        expiring = [op("put", key, "", ttl=0.001) for key in rng.sample(keys, 1500)]
        revision = self.call("batch", expiring)["revision"]

        until(lambda: self.call("mirror_revision") >= revision)
        until(lambda: self.call("mirror_size") == self.call("count", self.prefix))
        mirrored = self.call("read_mirror")["values"]
        self.assertEqual(
            [key.replace("\udcff", "\xff") for key in mirrored],
            [item["key"] for item in self.call("range", self.prefix)],
        )

    def test_closed_mirror_does_not_count_expired_keys(self):
        """Nothing removes them any more."""
        self.call("put", self.prefix + "a", "1", ttl=LONG_TTL_S)
        self.call("put", self.prefix + "b", "2", ttl=0.5)
        self.call("mirror", self.prefix)

        self.call("close_mirror")

        until(lambda: self.call("mirror_size") == 1)
        self.assertTrue(self.mirror_holds({"a": "1"}, stale=True))

    def callback_has_seen(self, *names):
        """Whether the mirror had exactly these keys when it last called its callback."""
        return self.call("last_callback")["keys"] == [self.prefix + name for name in names]

    def test_a_mirror_iterates_in_the_order_of_the_keys_bytes(self):
        names = ["a", "b", "\uff21", "\U0001f600"]  # in UTF-16, the last two would change places
        self.call("mirror", self.prefix)

        for name in reversed(names):
            self.call("put", self.prefix + name.encode().decode("latin-1"), "")

        until(lambda: len(self.call("last_callback")["keys"]) == len(names))
        self.assertTrue(self.callback_has_seen(*names))
        self.assertEqual(
            list(self.call("read_mirror")["values"]), [self.prefix + name for name in names]
        )

    def test_a_mirror_calls_back_at_its_start_and_after_a_put_or_an_expiry(self):
        self.call("put", self.prefix + "a", "1")

        self.call("mirror", self.prefix)
        self.assertTrue(self.callback_has_seen("a"))

        self.call("put", self.prefix + "b", "2")
        until(lambda: self.callback_has_seen("a", "b"))

        self.call("touch", self.prefix + "a", ttl=0.3)
        until(lambda: self.callback_has_seen("b"), "the expiry is reported")

    def test_a_mirror_calls_back_when_it_becomes_stale_and_when_it_has_caught_up(self):
        proxy = self.connect_through_proxy()
        self.call("put", self.prefix + "a", "1")
        self.call("mirror", self.prefix)

        # Its stream breaks at the next change, and the proxy holds its next request back.
        proxy.hold_requests(b"GET /changes")
        proxy.lose_streams()
        self.call("put", self.prefix + "b", "2")
        until(lambda: self.call("last_callback")["stale"])

        proxy.released.set()
        until(lambda: self.callback_has_seen("a", "b"))

    def test_a_closed_mirror_keeps_its_keys_and_is_stale(self):
        self.call("put", self.prefix + "a", "1")
        self.call("mirror", self.prefix)

        self.call("close_mirror")

        self.assertTrue(self.mirror_holds({"a": "1"}, stale=True))

    def test_a_mirror_keeps_its_old_keys_and_is_stale_until_it_has_caught_up(self):
        proxy = self.connect_through_proxy()
        self.call("put", self.prefix + "a", "1")
        self.call("mirror", self.prefix)

        # Its stream breaks at the next change, and the proxy holds its next request back.
        proxy.hold_requests(b"GET /changes")
        proxy.lose_streams()
        self.call("batch", [op("delete", self.prefix + "a"), op("put", self.prefix + "b", "2")])
        until(lambda: proxy.held)
        self.assertTrue(self.mirror_holds({"a": "1"}, stale=True))

        proxy.released.set()
        until(lambda: self.mirror_holds({"b": "2"}, stale=False))
