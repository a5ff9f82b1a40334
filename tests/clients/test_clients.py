"""One list of scenarios for the clients in api/clients: each client against each kind of store."""

import binascii
import concurrent.futures
import contextlib
import itertools
import json
import os
import signal
import socket
import threading
import time
import unittest
import unittest.mock

import pytest

import listings
from cluster import LONG_TIMEOUTS, open_site, shard, start_groups
from drivers import (ALL_BYTES, AsyncioDriver, ChromiumDriver, Failure, NodeDriver, PythonDriver,
                     op, varve)
from harness import WAIT_TIMEOUT_S, Daemon, budget_choose, free_port, until
from lossy import LossyProxy
from tokens import digest, write_private
from transactions import TransactionScenarios

pytestmark = pytest.mark.integration


def url_of(daemon):
    return "%s://127.0.0.1:%d" % ("https" if daemon.tls else "http", daemon.port)


class Scenarios(TransactionScenarios):
    """A store gives `urls`, and `owner`, a node that serves the test's keys. They share one tag."""

    def setUp(self):
        self.p = "{%s}/" % self.id().split(".")[-1]
        self.call = self.driver.call
        self.connect(self.urls)

    def connect(self, urls, timeout=50, **options):
        self.call("connect", urls, timeout=timeout, token=self.token, **options)
        if len(urls) > 1:  # a browser learns only from a read that a node is down
            self.call("get", self.p)

    def fails(self, kind, *args, **options):
        with self.assertRaises(Failure, msg=(args, options)) as caught:
            self.call(*args, **options)
        self.assertEqual(caught.exception.kind, kind, caught.exception)
        return caught.exception

    def value(self, name):
        item = self.call("get", self.p + name)
        return item and item["value"]

    def names(self, *args, **options):
        return [key.removeprefix(self.p) for key in self.call("keys", *args, **options)]

    def lossy(self, **options):
        """Connects through a proxy."""
        proxy = self.enterContext(LossyProxy(self.owner.port, self.owner.tls))
        self.connect([proxy.url], **options)
        return proxy

    # Keys

    def test_put_get_delete(self):
        key = self.p + "k"
        self.assertIsNone(self.call("get", key))
        revision = self.call("put", key, "Ada")
        item = self.call("get", key)
        self.assertAlmostEqual(item.pop("modified_at"), time.time(), delta=600)
        self.assertEqual(item,
                         {"key": key, "value": "Ada", "revision": revision, "expires_at": None})
        self.assertGreater(self.call("delete", key), revision)
        self.assertIsNone(self.call("get", key))

    def test_any_bytes(self):
        pairs = {ALL_BYTES: ALL_BYTES * 300, "a/../b c+d?e#%": "", "\xef\xbb\xbf": "\xef\xbb\xbf",
                 "\xff" * 4000: "long"}
        for name, value in pairs.items():
            self.call("put", self.p + name, value)
            self.call("batch", [op("check", self.p + name, value=value)])
        self.assertEqual([(item["key"], item["value"]) for item in self.call("range", self.p)],
                         [(self.p + name, pairs[name]) for name in sorted(pairs)])
        if not isinstance(self.driver, PythonDriver):  # no string stands for these keys
            self.fails("Mistake", "keys", self.p)

    def test_conditions(self):
        key = self.p + "k"
        first = self.call("put", key, "1", if_absent=True)
        self.assertEqual(self.fails("Conflict", "put", key, "2", if_absent=True).revision, first)
        second = self.call("put", key, "2", if_revision=first)
        self.fails("Conflict", "put", key, "3", if_revision=0)
        self.assertEqual(self.fails("Conflict", "delete", key, if_revision=first).revision, second)
        self.call("delete", key, if_revision=second)
        self.assertEqual(self.fails("Conflict", "put", key, "4", if_revision=second).revision, 0)

    def test_a_conflict_names_its_key(self):
        taken, absent = self.p + "taken\xff\n", self.p + "absent"  # the first is not UTF-8
        self.call("put", taken, "v")
        second_check_fails = [op("put", self.p + "other", "two\nlines"),
                              op("check", absent, revision=0), op("check", taken, revision=0)]

        failures = [self.fails("Conflict", "put", taken, "w", if_absent=True),
                    self.fails("Conflict", "batch", second_check_fails),
                    self.fails("Conflict", "delete", absent, if_revision=1),
                    self.fails("Conflict", "touch", absent, ttl=1)]

        self.assertEqual([failure.key for failure in failures], [taken, taken, absent, absent])
        self.assertIn(absent, str(failures[-1]))

    def test_expiry(self):
        key = self.p + "k"
        self.call("put", key, "v", ttl=9000.5)
        self.assertAlmostEqual(self.call("get", key)["expires_at"], time.time() + 9000, delta=600)
        self.call("touch", key, ttl=None)
        self.assertIsNone(self.call("get", key)["expires_at"])
        self.call("touch", key, ttl=0.0001)
        until(lambda: self.call("get", key) is None)
        self.fails("Conflict", "touch", key, ttl=1)
        self.fails("Refused", "put", key, "v", ttl=0)

    def test_ranges(self):
        names = ["%04d" % i for i in range(2100)]
        self.call("batch", [op("put", self.p + name, name) for name in names])
        self.assertEqual([item["value"] for item in self.call("range", self.p)], names)
        self.assertEqual(self.names(self.p, reverse=True, limit=1001), names[:-1002:-1])
        self.assertEqual(self.names(start=self.p + "0007", end=self.p + "0009"), names[7:9])
        self.assertEqual(self.names(self.p, limit=0), [])
        self.assertEqual(self.names(self.p, after=self.p + "0007"), names[8:])
        self.assertEqual(self.names(self.p, after=self.p + "2007", reverse=True), names[2006::-1])
        self.call("delete_range", self.p + "1")
        self.call("delete_range", start=self.p + "0", end=self.p + "05")
        self.assertEqual(self.call("count", self.p), 600)

    def test_random_combinations_of_bounds_equal_the_model(self):
        keys = listings.keys_under(self.p)
        self.call("batch", [op("put", key, "") for key in keys])

        for listing in listings.draw(self.p, budget_choose(20, 60, 600)):
            self.assertEqual(self.call("keys", **listing.given()), listing.expected(keys), listing)
            forward = listing.but(reverse=False, delimiter=None)  # a count has no folders
            self.assertEqual(self.call("count", **forward.given()), len(forward.expected(keys)))

    def test_long_keys_are_listed_beyond_the_first_page(self):
        prefix = self.p + "p" * 4000  # a cursor has this twice, and nearly fills a request
        keys = ["%s%04d" % (prefix, i) for i in range(1001)]
        self.call("batch", [op("put", key, "") for key in keys])

        self.assertTrue(self.call("keys", prefix) == keys)

    def test_a_range_with_a_delimiter_has_items_and_folders(self):
        names = ["a", "b/1", "b/2/3", "c\xff/1", "c\xff2"]
        self.call("batch", [op("put", self.p + name, "v") for name in names])
        items = {name: self.call("get", self.p + name) for name in names}

        by_slash = self.call("range", self.p, delimiter="/")
        by_byte = self.call("range", self.p + "c", delimiter="\xff")

        self.assertEqual(by_slash, [items["a"], {"folder": self.p + "b/"},
                                    {"folder": self.p + "c\xff/"}, items["c\xff2"]])
        self.assertEqual(by_byte, [{"folder": self.p + "c\xff"}])
        self.fails("Refused", "range", self.p, delimiter="")

    def test_long_folders_are_listed_beyond_the_first_page(self):
        prefix = self.p + "p" * 4000  # a request has room for two such keys, but not for three
        folders = ["%s%04d/" % (prefix, i) for i in range(1003)]  # a page has 1,000
        self.call("batch", [op("put", folder + name, "") for folder in folders for name in "ab"])

        forward = self.call("keys", prefix, delimiter="/", start=folders[1])
        backward = self.call("keys", prefix, delimiter="/", end=folders[-1], reverse=True)

        self.assertTrue(forward == folders[1:])
        self.assertTrue(backward == folders[-2::-1])

    def test_later_pages_of_folders_keep_the_bounds_and_the_limit(self):
        # A page has 1,000 names. Forward it ends with a key, and backward with a folder.
        names = ["%04d%s" % (i, "/" if i % 2 else "") for i in range(1010)]
        self.call("batch", [op("put", self.p + name, "") for name in names])
        bounds = {"delimiter": "/", "start": self.p + "0003", "end": self.p + "1007"}

        self.assertEqual(self.names(self.p, **bounds), names[3:1007])
        self.assertEqual(self.names(self.p, **bounds, reverse=True), names[1006:2:-1])
        self.assertEqual(self.names(self.p, **bounds, limit=1001), names[3:1004])

    def test_an_empty_after_gives_the_first_page(self):
        self.call("batch", [op("put", self.p + name, "") for name in "ab"])

        self.assertEqual(self.names(self.p, after=""), ["a", "b"])
        self.assertEqual(self.names(self.p, after="", reverse=True), ["b", "a"])

    def test_a_deletion_refuses_a_prefix_with_a_bound(self):
        self.call("batch", [op("put", self.p + name, "") for name in "ab"])

        self.fails("Refused", "delete_range", self.p, start=self.p + "b")
        self.fails("Refused", "batch", [op("delete_range", self.p, end=self.p + "b")])

        self.assertEqual(self.names(self.p), ["a", "b"])

    def test_get_many_and_put_json(self):
        a, b, document = self.p + "a", self.p + "b", {"list": [1, None, "x"]}
        self.call("put_json", a, document, ttl=9000)
        self.fails("Conflict", "put_json", a, 1, if_absent=True)
        self.call("batch", [op("put_json", b, [])])
        self.assertEqual((json.loads(self.value("a")), self.value("b")), (document, "[]"))
        for keys in ([], [a], [b, self.p + "absent", a, b]):
            self.assertEqual(self.call("get_many", keys), [self.call("get", key) for key in keys])

    def test_update_keeps_the_expiry_unless_it_gets_a_ttl(self):
        for key, ttl in ((self.p + "a", 9000.123), (self.p + "b", None)):
            self.call("increment", key, ttl=ttl)
            expiry = self.call("get", key)["expires_at"]
            self.assertEqual(expiry is None, ttl is None)
            revision = self.call("increment", key)
            item = self.call("get", key)
            self.assertEqual((item["value"], item["revision"], item["expires_at"]),
                             ("2", revision, expiry))

            self.call("increment", key, ttl=90_000)
            self.assertAlmostEqual(self.call("get", key)["expires_at"], time.time() + 90_000,
                                   delta=600)

    def test_update_retries_conflicts(self):
        self.call("slow_increment", self.p + "k", timeout=600)
        self.call("put", self.p + "k", "10")
        if self.Driver is ChromiumDriver:  # a request may have conflicted with its own repetition
            self.fails("OutcomeUnknown", "end_slow_increment")
        else:
            self.call("end_slow_increment")
            self.assertEqual(self.value("k"), "11")

    def test_updates_of_one_key_take_turns(self):
        self.connect(self.urls, timeout=600)
        self.assertEqual((self.call("count_tries", self.p + "k", 20), self.value("k")), (20, "20"))

    def test_update_has_a_deadline(self):
        key = self.p + "k"
        self.call("slow_increment", key, timeout=600)
        self.fails("Unavailable", "increment", key, timeout=0.05)  # it waits for its turn
        self.call("increment", self.p + "other")
        self.call("end_slow_increment")
        self.call("increment", key)
        self.assertEqual(self.value("k"), "2")

    def test_update_with_a_fifth_of_the_responses_lost(self):
        self.lossy().share_to_lose = 0.2
        returned = unknown = 0
        while returned < budget_choose(20, 20, 1000) or unknown < 3:
            self.assertLess(returned, 2000, "no outcome is ever unknown")
            try:
                self.call("increment", self.p + "k")
                returned += 1
            except Failure as failure:
                self.assertEqual(failure.kind, "OutcomeUnknown", failure)
                unknown += 1
            self.assertIn(int(self.value("k") or 0), range(returned, returned + unknown + 1))

    def test_batches(self):
        a, b, large = self.p + "a", self.p + "b", 2 ** 62 + 1
        self.call("put", b, str(large))
        result = self.call("batch", [op("check", a, revision=0), op("add", a, 5), op("add", b, 1)])
        self.assertEqual(result["sums"], ["5", str(large + 1)])
        self.assertEqual(self.call("add", a, -7), -2)
        failure = self.fails("Conflict", "batch", [op("delete", a), op("check", b, value="other")])
        self.assertEqual((failure.revision, self.value("a")), (result["revision"], "-2"))
        self.assertEqual(self.call("batch", []), {"revision": 0, "sums": []})
        self.fails("Mistake", "commit_twice", a)
        self.assertEqual(self.value("a"), "-1")

    def test_mistakes(self):
        self.call("put", self.p + "k", "text")
        self.assertEqual(self.fails("Refused", "add", self.p + "k", 1).code, "not_a_number")
        self.fails("Refused", "get", "")
        self.fails("Refused", "delete_range", "")
        self.fails("Refused", "delete_range")
        self.fails("Mistake", "put", self.p + "k", 5)
        self.fails("Mistake", "put", self.p + "k", "other", revision=1)
        self.fails("Mistake", "delete", self.p + "k", revision=1)
        self.fails("Mistake", "batch", [op("put", self.p + "k", "other", expires=1)])
        self.assertEqual(self.value("k"), "text")
        for urls in ([], "", "localhost:7070", "http://a:b@localhost"):
            self.fails("Mistake", "connect", urls)
        self.fails("Mistake", "connect", "http://db.example", token="secret")
        self.call("connect", "http://db.example", token="secret", insecure=True)

    def test_undefined_conditions_and_wrong_types(self):
        key = self.p + "k"
        self.call("put", key, "1")
        for name, args, options in (
                op("put", key, "2", if_revision=None), op("put", key, "2", if_absent=None),
                op("put_json", key, 2, if_revision=None), op("delete", key, if_revision=None),
                op("put", key, "2", if_absent=True, if_revision=1),
                op("batch", [op("check", key, revision=None), op("delete", key)]),
                op("batch", [op("delete", key, if_revision=1)]),
                op("get", 5), op("get", None), op("get_many", key), op("get_many", [key, 5]),
                op("count", [self.p]), op("count", []), op("count", None), op("count", prefx="a"),
                op("keys", self.p, limit=-1), op("delete_range", [self.p]), op("mirror", None),
                op("add", key, True), op("add", key, {"ttl": 1}), op("update_to", key, None),
                op("increment", key, timeout=0), op("increment", key, retries=1),
                op("transaction", [op("put", key, "2")], timeout=0),
                op("transaction", [op("put", key, "2"), op("put", key, 3)]),
                op("transaction", [op("put", key, "2", if_revision=1)]),
                op("transaction", [op("delete", key, if_revision=1)]),
                op("connect", self.urls, max_connections=0)):
            self.fails("Mistake", name, *args, **options)
        self.connect(self.urls)
        self.assertEqual(self.value("k"), "1")

    # Failures

    def test_no_server(self):
        self.connect(["http://127.0.0.1:%d" % free_port()], timeout=0.1)
        self.fails("Unavailable", "get", self.p)
        self.call("watch", self.p)
        self.fails("Unavailable", "next_commit")
        self.call("begin_lock", "a", self.p)
        self.fails("Unavailable", "await_lock", "a")

    def test_a_write_goes_on_if_nothing_was_sent(self):
        self.call("connect", ["http://127.0.0.1:%d" % free_port(), url_of(self.owner)],
                  token=self.token)
        if self.Driver is ChromiumDriver:  # fetch does not tell a page why it has failed
            self.fails("OutcomeUnknown", "add", self.p + "k", 1)
        self.assertEqual(self.call("add", self.p + "k", 1), 1)

    def test_a_write_is_not_repeated(self):
        proxy = self.lossy()
        self.connect([proxy.url, url_of(self.owner)])
        proxy.lose_next(b"POST /kv/batch", 100)
        self.fails("OutcomeUnknown", "add", self.p + "k", 1)
        self.assertEqual(self.value("k"), str(proxy.lost))
        if self.Driver is not ChromiumDriver:  # it sends again by itself, as the README warns
            self.assertEqual(proxy.lost, 1)

    def open_connections(self, proxy):
        """Leaves four idle connections."""
        proxy.hold_requests(b"DELETE /kv")
        self.call("begin_calls", 4, "delete", self.p + "absent")
        until(lambda: len(proxy.held) >= 4)
        proxy.released.set()
        self.call("await_calls")

    def test_put_and_delete_are_not_repeated(self):
        """HTTP allows that on a connection that was used before, and aiohttp would do it."""
        for call in (("put", self.p + "k", "v"), ("delete", self.p + "k")):
            proxy = self.lossy()
            self.open_connections(proxy)
            proxy.lose_next(call[0].encode() + b" /kv", 100)
            self.fails("OutcomeUnknown", *call)
            if self.Driver is not ChromiumDriver:
                self.assertEqual(proxy.lost, 1)

    def test_connections_that_are_reset(self):
        proxy = self.lossy()
        self.open_connections(proxy)
        proxy.forget_connections("reset")
        self.assertEqual(self.call("count", self.p), 0)

    def test_a_wrong_token_is_an_error_at_once(self):
        self.call("connect", self.urls, token="wrong", timeout=600)
        self.assert_all_is_refused("invalid_token")

    def assert_all_is_refused(self, code):
        self.call("watch", self.p)
        self.call("begin_lock", "a", self.p)
        for call in (("next_commit",), ("await_lock", "a"), ("get", self.p), ("put", self.p, ""),
                     ("mirror", self.p)):
            self.assertEqual(self.fails("Refused", *call).code, code)

    def test_a_read_is_repeated(self):
        proxy = self.lossy()
        self.connect([proxy.url, url_of(self.owner)])
        proxy.lose_next(b"GET /kv")
        self.assertEqual((self.value("k"), proxy.lost), (None, 1))

    # The feed

    def test_watch(self):
        self.call("put", self.p + "a", "1")
        self.call("watch", self.p, initial=True)
        first = self.call("next_commit")
        self.assertEqual((first["reset"], first["changes"]), (True, self.call("range", self.p)))

        revision = self.call("batch", [op("put", self.p + "b", ALL_BYTES * 999, ttl=9000),
                                       op("delete", self.p + "\xff")])["revision"]
        commit = self.call("next_commit")
        self.assertEqual((commit["reset"], commit["revision"]), (False, revision))
        self.assertCountEqual(commit["changes"],
                              [self.call("get", self.p + "b"), {"deleted": self.p + "\xff"}])
        self.call("delete_range", start=self.p + "a", end=self.p + "c")
        self.assertEqual(self.call("next_commit")["changes"],
                         [{"start": self.p + "a", "end": self.p + "c", "has": [True, False]}])

        self.call("watch", self.p, since=first["position"])
        self.assertEqual(self.call("next_commit")["revision"], revision)

    def test_watch_resumes(self):
        proxy = self.lossy()
        self.call("watch", self.p)
        first = self.call("next_commit")
        self.assertEqual((first["reset"], first["changes"]), (True, []))
        for _ in range(2):
            proxy.lose_streams()
            revision = self.call("put", self.p + "k", "v")
            commit = self.call("next_commit")
            self.assertEqual((commit["reset"], commit["revision"]), (False, revision))

    def test_watch_begins_anew(self):
        self.call("put", self.p + "a", "1")
        self.call("watch", self.p, initial=True, since="0123456789abcdef.1")
        commit = self.call("next_commit")
        self.assertEqual((commit["reset"], commit["changes"]), (True, self.call("range", self.p)))

    def mirror_is(self, stale=False, **values):
        values = {self.p + name: value for name, value in values.items()}
        return self.call("read_mirror") == {"stale": stale, "values": values}

    def test_mirror(self):
        self.call("batch", [op("put", self.p + name, "1") for name in ("a", "b1", "b2", "c")])
        self.call("mirror", self.p)
        self.assertTrue(self.mirror_is(a="1", b1="1", b2="1", c="1"))
        self.call("batch", [op("delete", self.p + "a"), op("put", self.p + "d", "2", ttl=9000)])
        self.call("delete_range", self.p + "b")
        until(lambda: self.mirror_is(c="1", d="2"))

        self.call("touch", self.p + "c", ttl=0.1)
        until(lambda: self.mirror_is(d="2"), "the key expires")
        self.assertEqual([self.call("mirror_has", self.p + name) for name in "cd"], [False, True])

    def test_mirror_calls_back(self):
        def has_seen(names):
            return self.call("last_callback")["keys"] == [self.p + name for name in names]

        proxy = self.lossy()
        self.call("put", self.p + "a", "1")
        self.call("mirror", self.p)
        self.assertTrue(has_seen("a"))
        self.call("put", self.p + "b", "2")
        until(lambda: has_seen("ab"))
        self.call("touch", self.p + "a", ttl=0.3)
        until(lambda: has_seen("b"), "the expiry is reported")

        proxy.hold_requests(b"GET /changes")
        proxy.lose_streams()
        self.call("put", self.p + "c", "3")
        until(lambda: self.call("last_callback")["stale"])
        proxy.released.set()
        until(lambda: has_seen("bc"))

        self.call("close_mirror")
        self.assertTrue(self.mirror_is(stale=True, b="2", c="3"))

    def test_mirror_is_stale_until_it_has_caught_up(self):
        proxy = self.lossy()
        self.call("put", self.p + "a", "1")
        self.call("mirror", self.p)
        proxy.hold_requests(b"GET /changes")
        proxy.lose_streams()
        self.call("batch", [op("delete", self.p + "a"), op("put", self.p + "b", "2")])
        until(lambda: proxy.held)
        self.assertTrue(self.mirror_is(stale=True, a="1"))
        proxy.released.set()
        until(lambda: self.mirror_is(b="2"))

    # Locks

    def lock(self, name, key=None, **options):
        self.call("begin_lock", name, key or self.p + "lock", **{"ttl": 3600, **options})
        return self.call("await_lock", name)

    def test_lock(self):
        lock = self.lock("a")
        item = self.call("get", self.p + "lock")
        self.assertEqual(lock, {"id": item["value"], "revision": item["revision"], "lost": False})
        if self.Driver is not ChromiumDriver:
            pid = self.driver.process.pid if isinstance(self.driver, NodeDriver) else os.getpid()
            self.assertEqual(lock["id"].split(":")[:-1], [socket.gethostname(), str(pid)])
        self.call("batch", [op("put", self.p + "result", "1")], lock="a")
        self.fails("Conflict", "batch", [op("check", self.p + "result", revision=0)], lock="a")
        for timeout in (0, 0.001):
            self.call("begin_lock", "b", self.p + "lock", timeout=timeout)
            self.fails("LockTimeout", "await_lock", "b")

        self.call("end_lock", "a")
        self.fails("LockLost", "batch", [op("put", self.p + "late", "1")], lock="a")
        self.assertEqual(self.names(self.p), ["result"])

    def test_lock_without_a_block(self):
        self.assertEqual(self.call("take_lock", self.p + "lock", ttl=3600), self.value("lock"))
        for _ in range(2):
            self.call("release_lock")
            self.assertEqual(self.names(self.p), [])

        self.call("take_lock", self.p + "lock", ttl=3600)
        self.call("put", self.p + "lock", "other")
        self.fails("LockLost", "release_lock")
        self.assertEqual(self.value("lock"), "other")

    def test_lock_in_order(self):
        tokens = [self.lock("a")["revision"]]
        for count, name in enumerate("bcd", 1):
            self.call("begin_lock", name, self.p + "lock", ttl=3600)
            until(lambda count=count: self.call("count", self.p + "lock.queue/") == count)
        for before, name in zip("abc", "bcd"):
            self.call("end_lock", before)
            tokens.append(self.call("await_lock", name)["revision"])
        self.call("end_lock", "d")
        self.assertEqual((tokens, self.names(self.p)), (sorted(set(tokens)), []))

    def test_lock_is_renewed_until_it_is_taken_away(self):
        def is_renewed():
            """False if the lock expires first, as it may on a busy machine."""
            revision = self.lock("a", ttl=3)["revision"]
            while (item := self.call("get", self.p + "lock")) and item["revision"] == revision:
                time.sleep(0.05)
            if not item:
                self.fails("LockLost", "end_lock", "a")
            return item

        until(is_renewed, "the lock is renewed")
        self.call("put", self.p + "lock", "other")
        self.fails("LockLost", "batch", [op("put", self.p + "late", "1")], lock="a")
        self.assertTrue(self.call("await_lock", "a")["lost"])
        self.fails("LockLost", "end_lock", "a")
        self.assertEqual((self.value("lock"), self.value("late")), ("other", None))

    def test_lock_is_lost_without_a_response(self):
        proxy = self.lossy()
        self.lock("a", ttl=1.5)
        proxy.lose_all()
        self.assertTrue(self.call("await_loss", "a"))
        self.fails("LockLost", "end_lock", "a")

    def test_lock_whose_creation_got_no_response(self):
        proxy = self.lossy()
        proxy.lose_next(b"PUT /kv")
        self.assertEqual((self.lock("a")["id"], proxy.lost), (self.value("lock"), 1))
        self.call("end_lock", "a")

    def test_lock_after_several_lost_responses(self):
        """The first creation has succeeded, and the second must not make the client forget it."""
        proxy = self.lossy()
        proxy.lose_next(b"sync=true", 3)
        if self.Driver is ChromiumDriver:  # its preflight requests have the same URL
            proxy.lose_next(b"PUT /kv", 3)
        self.assertEqual(self.lock("a", timeout=30)["id"], self.value("lock"))
        self.call("end_lock", "a")

    def test_lock_is_released_on_a_dead_connection(self):
        proxy = self.lossy()
        self.lock("a")
        proxy.forget_connections("reset")
        self.call("end_lock", "a")
        self.assertEqual(self.names(self.p), [])


class OneNode(Scenarios):
    token = "secret"

    @classmethod
    def setUpClass(cls):
        cls.owner = Daemon(["--max-value-bytes=1MiB"])
        cls.addClassCleanup(cls.owner.remove)
        write_private(cls.owner.dir + "/tokens", "app read,write %s\n" % digest(cls.token))
        cls.owner.args += ["--token-file", cls.owner.dir + "/tokens"]
        cls.driver = cls.start_driver()
        cls.addClassCleanup(cls.driver.close)
        cls.urls = [url_of(cls.owner.start())]

    def test_refusals(self):
        failure = self.fails("Refused", "put", self.p, "x" * (2 << 20))
        self.assertEqual(failure.code, "value_too_large")

    def test_get_many_beyond_a_batch(self):
        self.call("put", "10000", "v")
        items = self.call("get_many", [str(number) for number in range(10_001)])
        self.assertEqual(items, [None] * 10_000 + [self.call("get", "10000")])

    def test_a_transaction_beyond_a_batch_writes_nothing(self):
        puts = [op("put", self.p + str(number), "") for number in range(10_000)]  # a full batch

        failure = self.fails("Refused", "transaction", [op("get", self.p), *puts])

        self.assertEqual((failure.code, self.call("count", self.p)), ("batch_too_large", 0))

    def test_renewals_and_watches_do_not_wait_for_a_connection(self):
        def is_renewed(key):
            """False if the lock expires first, as it may on a busy machine."""
            proxy = self.lossy(max_connections=2)
            self.lock("a", key, ttl=2)
            proxy.hold_requests(b"DELETE /kv")
            self.call("begin_calls", 5, "delete", self.p + "absent")
            until(lambda: len(proxy.held) >= 2)

            self.call("watch", key, progress=True)
            self.call("next_commit")
            renewal = self.call("next_commit")["changes"]
            self.assertEqual(len(proxy.held), 2)
            proxy.released.set()
            self.call("await_calls")
            with contextlib.suppress(Failure):  # it may be lost by now
                self.call("end_lock", "a")
            return renewal

        self.assertTrue(any(is_renewed(self.p + name) for name in "abcde"))

    def test_a_time_of_change_after_the_year_9999(self):
        put = {"op": "put", "key": self.p + "k", "value": "dg==", "modified_at_ms": 2**48 - 1}
        token = [("Authorization", "Bearer " + self.token)]
        self.owner.request("POST", "/kv/batch", {"ops": [put]}, token)
        self.assertEqual(self.value("k"), "v")

    def test_a_slow_link(self):
        """Each way takes longer than the timeout. A busy machine may need several tries."""
        def arrives(*call):
            with contextlib.suppress(Failure):
                return self.call(*call)

        proxy = self.lossy()
        proxy.bytes_per_second = 400_000
        self.connect([proxy.url], timeout=1)
        value = "x" * 600_000
        until(lambda: arrives("put", self.p, value))
        self.assertEqual(until(lambda: arrives("get", self.p))["value"], value)

    def test_watch_shows_progress(self):
        self.call("watch", self.p, progress=True)
        self.call("next_commit")
        revision = self.call("put", "elsewhere", "v")
        while (commit := self.call("next_commit"))["revision"] < revision:
            pass
        self.assertEqual((commit["reset"], commit["changes"]), (False, []))

    def test_a_watch_that_cannot_begin(self):
        def is_served():
            with contextlib.suppress(Failure):  # the timeout is short
                return self.call("get", self.p) is None

        proxy = self.lossy(timeout=0.3)
        until(is_served)
        proxy.lose_next(b"GET /changes", 1000)
        self.fails("Unavailable", "mirror", self.p)
        self.call("watch", self.p)
        self.fails("Unavailable", "next_commit")

    def test_a_restart(self):
        self.call("watch", self.p)
        self.call("next_commit")
        self.owner.stop()
        self.call("begin_lock", "a", "{other}/lock", ttl=3600)
        self.owner.start()
        self.call("await_lock", "a")
        self.call("end_lock", "a")
        self.call("get", self.p)
        revision = self.call("put", self.p + "k", "v")
        self.assertEqual(self.call("next_commit")["revision"], revision)


class OneNodeWithTls(OneNode):
    """Adds what a browser does not let a client do."""

    @classmethod
    def start_driver(cls):
        cls.owner.use_tls(is_ca=False)  # Deno refuses the certificate of a CA from a server
        cls.ca_file = cls.owner.dir + "/server.pem"
        return cls.Driver(cls.ca_file)

    def use_driver(self, driver):
        self.addCleanup(driver.close)
        self.call = driver.call

    def test_a_wrong_certificate_is_an_error_at_once(self):
        self.connect([self.urls[0].replace("127.0.0.1", "localhost")], timeout=600)
        self.assert_all_is_refused("untrusted_certificate")
        self.use_driver(self.Driver())
        self.connect(self.urls, timeout=600)
        self.assert_all_is_refused("untrusted_certificate")

    def test_writes_and_a_mirror_wait_out_a_restart(self):
        self.call("mirror", self.p)
        self.owner.stop()
        until(lambda: self.mirror_is(stale=True))
        self.call("begin_calls", 3, "add", self.p + "k", 1)
        self.owner.start()
        self.assertCountEqual(self.call("await_calls"), [1, 2, 3])
        until(lambda: self.mirror_is(k="3"))

    def test_connections_that_are_silent(self):
        """The read waits for half of its timeout. By then, the idle connections of a second client
        are too old to be used for its write."""
        calls = []
        for _ in range(2):
            self.use_driver(self.Driver())
            proxy = self.lossy(timeout=12)
            self.open_connections(proxy)
            proxy.forget_connections("silence")
            calls.append(self.call)
        self.assertIsNone(calls[1]("get", self.p))
        self.assertEqual(calls[0]("add", self.p, 1), 1)


class ThousandKeys(unittest.TestCase):
    @pytest.mark.races_timer
    def test_mirrors_end_with_the_keys_that_were_renewed(self):
        """The server restarts while the keys live. Nothing is written after that."""
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        drivers = [PythonDriver(), AsyncioDriver(), NodeDriver()]
        daemon.start()
        for driver in drivers:
            self.addCleanup(driver.close)
            driver.call("connect", url_of(daemon))
            driver.call("mirror", "k/")

        keys = ["k/%04d" % number for number in range(1000)]
        drivers[0].call("batch", [op("put", key, "", ttl=6) for key in keys])
        drivers[0].call("batch", [op("touch", key, ttl=9000) for key in keys[::2]])
        daemon.stop()
        daemon.start()
        for driver in drivers:
            until(lambda driver=driver: driver.call("last_callback") ==
                  {"stale": False, "keys": keys[::2]})


class OnSite(Scenarios):
    @classmethod
    def setUpClass(cls):
        cls.site = open_site(cls)
        cls.token, cls.driver = cls.site.token, cls.Driver(cls.site.ca_file)
        cls.addClassCleanup(cls.driver.close)
        cls.start_store()


class Cluster(OnSite):
    """The first node that the client knows is down, except in the test of faults."""

    @classmethod
    def start_store(cls):
        # The first of the group has etcd's leader, so it comes last here, which saves an election.
        cls.nodes = cls.site.group("n", http_threads=1, **LONG_TIMEOUTS).start().nodes[::-1]
        cls.nodes[0].kill()
        cls.urls, cls.owner = [url_of(node) for node in cls.nodes], cls.nodes[1]

    def strike_in_turn(self, progress):
        """Kills or pauses each node, until the client has made progress without it."""
        def await_progress():
            progress.clear()
            self.assertTrue(progress.wait(120))

        for _ in range(budget_choose(1, 1, 30)):
            for node in self.nodes:
                await_progress()
                node.signal(signal.SIGSTOP if node is self.nodes[1] else signal.SIGKILL)
                await_progress()
                await_progress()
                node.kill()
                node.start()

    def begin_impatient_watch(self):
        """Returns None if the client's short timeout strikes before its first response."""
        try:
            self.connect(self.urls, timeout=1)
            self.call("mirror", self.p)
            self.call("watch", self.p)
            return self.call("next_commit")
        except Failure as failure:
            self.assertEqual(failure.kind, "Unavailable", failure)
            return None

    @pytest.mark.races_timer
    def test_counting_and_watching_under_faults(self):
        self.nodes[0].start()
        self.addCleanup(self.nodes[0].kill)
        until(self.begin_impatient_watch, "the watch begins")

        sums, unknown, progress = [], 0, threading.Event()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            faults = pool.submit(self.strike_in_turn, progress)
            while not concurrent.futures.wait([faults], 0.005).done:
                try:
                    sums.append(self.call("add", self.p + "k", 1))
                    progress.set()
                except Failure as failure:
                    self.assertIn(failure.kind, ("OutcomeUnknown", "Unavailable"))
                    unknown += failure.kind == "OutcomeUnknown"
        faults.result()

        self.assertEqual(sums, sorted(set(sums)))
        self.assertGreater(unknown, 0)
        self.assertLessEqual(sums[-1], len(sums) + unknown)
        for count in range(1, sums[-1] + 1):
            commit = self.call("next_commit")
            self.assertEqual([change["value"] for change in commit["changes"]], [str(count)])
        until(lambda: int(self.call("read_mirror")["values"].get(self.p + "k", 0)) >= sums[-1])


class Shards(OnSite):
    """The client knows only the group that does not have the test's keys."""

    @classmethod
    def start_store(cls):
        start_groups([cls.site.group(name, 1, http_threads=1, **LONG_TIMEOUTS)
                      for name in ("low", "high")])
        cls.groups = cls.site.nodes
        shard(low=cls.groups[0], high=cls.groups[1])

    def setUp(self):
        is_high = binascii.crc_hqx(self.id().split(".")[-1].encode(), 0) % 16384 >= 8192
        self.owner, self.urls = self.groups[is_high], [url_of(self.groups[not is_high])]
        super().setUp()

    def test_keys_without_a_tag(self):
        keys = ["k%d" % i for i in range(8)]
        for key in keys:
            self.call("put", key, key)
        self.assertEqual([self.call("get", key)["value"] for key in keys], keys)
        self.assertEqual([item["key"] for item in self.call("range", "k")], keys)
        self.assertEqual([item["value"] for item in self.call("get_many", keys)], keys)
        self.assertEqual(self.call("keys", "k", after="k2", limit=4), keys[3:7])
        self.assertEqual(self.call("keys", "k", after="k5", reverse=True), keys[4::-1])
        self.assertEqual(self.fails("Refused", "mirror", "k").code, "needs_group")
        self.call("delete_range", "k")
        self.assertEqual(self.call("count", "k"), 0)
        self.assertEqual(self.fails("Refused", "batch", [op("delete", key) for key in keys]).code,
                         "cross_slot")

    def test_a_transaction_without_one_tag_is_refused(self):
        reads = [op("get", "{a}/k"), op("get", "{b}/k")]

        for steps in reads, [*reads, op("put", self.p + "k", "v")]:
            self.assertEqual(self.fails("Refused", "transaction", steps).code, "cross_slot")

        self.assertIsNone(self.value("k"))

    def test_a_lock_without_a_tag(self):
        first = self.lock("a", "lock")
        self.call("begin_lock", "b", "lock", ttl=3600)
        self.call("end_lock", "a")
        self.assertGreater(self.call("await_lock", "b")["revision"], first["revision"])
        self.call("end_lock", "b")


@pytest.mark.gate
class PythonOneNode(OneNodeWithTls, unittest.TestCase):
    Driver = PythonDriver

    def test_a_refusal_before_the_body_is_sent(self):
        self.assertEqual(self.fails("Refused", "put", "k", "x" * (40 << 20)).code,
                         "value_too_large")

    def test_an_empty_ca_file_does_not_mean_the_cas_of_the_system(self):
        with unittest.mock.patch.dict(os.environ, VARVE_CACERT=os.devnull):
            self.assertRaisesRegex(ValueError, "no certificate", varve.connect, self.urls)

    def test_closing_ends_a_watch(self):
        self.call("watch", self.p)
        self.call("next_commit")
        rest = self.driver.pool.submit(list, self.driver.feed)
        self.driver.db.close()
        self.assertEqual(rest.result(120), [])


class PythonCluster(Cluster, unittest.TestCase):
    Driver = PythonDriver


class PythonShards(Shards, unittest.TestCase):
    Driver = PythonDriver


class AsyncioOneNode(PythonOneNode):
    Driver = AsyncioDriver


class AsyncioCluster(Cluster, unittest.TestCase):
    Driver = AsyncioDriver


class AsyncioShards(Shards, unittest.TestCase):
    Driver = AsyncioDriver


class ChromiumOneNode(OneNode, unittest.TestCase):
    Driver = ChromiumDriver

    @classmethod
    def start_driver(cls):
        driver = ChromiumDriver()
        cls.owner.args += ["--cors-origins", driver.site.origin]
        return driver
