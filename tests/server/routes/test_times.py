"""The time of change of an item, `modified_at_ms`, and the time of a commit, `time_ms`."""

import json
import time

import pytest

from resp import CommandCase
from route_case import RouteCase

pytestmark = pytest.mark.quick

LONG_AGO_MS = 1234567890123  # in 2009
MODIFIED_AT_MS_MAX = 2**48 - 1  # VARVE_MODIFIED_AT_MS_MAX


class Times(CommandCase, RouteCase):
    def put_op_with_time(self, name, modified_at_ms, value=b"1"):
        return self.put_op(name, value) | {"modified_at_ms": modified_at_ms}

    def changes_from(self, revision, query=""):
        """The changes of this test's keys, beginning with those of `revision`."""
        return self.request(
            "GET", "/changes?wait=0&prefix=%s&since=%d%s" % (self.prefix, revision - 1, query)
        ).json()["changes"]

    @pytest.mark.full_only
    def test_every_way_to_read_a_key_shows_the_time_of_its_commit(self):
        before_ms = int(time.time() * 1000)
        revision = self.put(self.key("k"), b"v")
        commit_ms = self.get_item("k")["modified_at_ms"]
        self.assertTrue(before_ms <= commit_ms <= time.time() * 1000, (before_ms, commit_ms))

        for query in ("", "&keys_only=true", "&encoding=utf8"):
            items = {
                "page": self.scan_own_keys(query)["items"][0],
                "stream": json.loads(self.export_own_keys(query).splitlines()[0]),
                "batch": self.batch([self.op("get", "k")])["results"][0],
                "change": self.changes_from(revision, query)[0],
            }

            for way, item in items.items():
                self.assertEqual(item["modified_at_ms"], commit_ms, (way, query))
            self.assertEqual(items["change"]["time_ms"], commit_ms)

    def times_in_headers(self, method, target, headers=()):
        answer = self.request(method, target, headers=headers)
        return answer.header("X-Varve-Modified-At-Ms"), answer.header("X-Varve-Expires-At-Ms")

    def test_raw_value_states_its_times_in_headers(self):
        self.batch([self.put_op_with_time("k", LONG_AGO_MS) | {"ttl_ms": 1000123}])
        item = self.get_item("k")
        expires_at_ms = item.get("expires_at_ms", item["expires_at"] * 1000)
        path = self.kv_path("k")

        for method, target, headers in (
            ("GET", path + "?raw", []),
            ("GET", path, [("Accept", "application/octet-stream")]),
            ("HEAD", path + "?raw", []),
            ("GET", path + "?raw", [("If-None-Match", '"%d"' % item["revision"])]),
        ):
            self.assertEqual(
                self.times_in_headers(method, target, headers),
                (str(LONG_AGO_MS), str(expires_at_ms)),
                (method, target, headers),
            )

    def test_raw_value_without_expiry_states_only_its_time_of_change(self):
        self.batch([self.put_op_with_time("k", LONG_AGO_MS)])

        times = self.times_in_headers("GET", self.kv_path("k") + "?raw")

        self.assertEqual(times, (str(LONG_AGO_MS), None))

    def test_json_and_errors_have_no_time_headers(self):
        self.batch([self.put_op("k", b"v") | {"ttl": 1000}])

        for target, headers in (
            (self.kv_path("k"), []),
            (self.kv_path("absent") + "?raw", []),
            (self.kv_path("k") + "?raw", [("If-Match", '"0"')]),
        ):
            self.assertEqual(self.times_in_headers("GET", target, headers), (None, None), target)

    def test_each_change_has_the_time_of_its_commit_and_each_put_its_own_as_well(self):
        large = bytes(100000)  # such a line of the feed is written in parts
        revision = self.batch(
            [
                self.put_op("a", b""),
                self.op("delete", "b"),
                self.put_op_with_time("c", LONG_AGO_MS, large),
                {"op": "delete_range", "prefix": self.prefix + "d"},
            ]
        )["revision"]
        commit_ms = self.get_item("a")["modified_at_ms"]

        changes = self.changes_from(revision)

        self.assertEqual(
            [(change["op"], change["time_ms"], change.get("modified_at_ms")) for change in changes],
            [
                ("put", commit_ms, commit_ms),
                ("delete", commit_ms, None),
                ("put", commit_ms, LONG_AGO_MS),
                ("delete_range", commit_ms, None),
            ],
        )

    def test_a_put_may_give_any_time_of_change_from_1_to_the_maximum(self):
        for given in (1, MODIFIED_AT_MS_MAX):
            self.batch([self.put_op_with_time("k", given)])

            self.assertEqual(self.get_item("k")["modified_at_ms"], given)

    def test_a_time_of_change_that_is_out_of_range_or_no_integer_is_refused(self):
        for given in (0, -1, MODIFIED_AT_MS_MAX + 1, 1.5, "1"):
            self.assert_batch_rejected(
                [self.put_op_with_time("k", given)], 400, names="/ops/0/modified_at_ms"
            )

    def test_only_a_put_may_give_a_time_of_change(self):
        for kind in ("add", "touch", "delete"):
            self.assert_batch_rejected(
                [self.op(kind, "k", modified_at_ms=1)], 400, names="/ops/0/modified_at_ms"
            )

    def test_a_get_of_its_own_batchs_put_shows_a_time_only_if_the_put_gave_one(self):
        """The time of the commit is not known yet when the batch is evaluated."""
        self.batch([self.put_op_with_time("plain", LONG_AGO_MS)])  # this old time must not show

        _, plain, _, timed = self.batch(
            [
                self.put_op("plain", b""),
                self.op("get", "plain"),
                self.put_op_with_time("timed", LONG_AGO_MS),
                self.op("get", "timed"),
            ]
        )["results"]

        self.assertIsNone(plain.get("modified_at_ms"))
        self.assertEqual(timed["modified_at_ms"], LONG_AGO_MS)

    def test_an_import_keeps_the_exported_time_of_change(self):
        self.batch([self.put_op_with_time("k", LONG_AGO_MS)])
        exported = self.export_own_keys()
        self.delete(self.key("k"))

        self.assertEqual(self.post_ndjson_batch(exported).status, 200)

        self.assertEqual(self.get_item("k")["modified_at_ms"], LONG_AGO_MS)

    def time_of_change_after(self, conn, write):
        """Gives a key the time LONG_AGO_MS and an expiry, applies `write`, and returns the key's
        time then. `write` is a Redis command or a batch operation, both without the key. It must
        give the key a new revision."""
        old = self.batch([self.put_op_with_time("k", LONG_AGO_MS) | {"ttl": 1000}])["revision"]
        if isinstance(write, dict):
            self.batch([write | {"key": self.prefix + "k"}])
        else:
            name, *arguments = write.split()
            conn.call(name, self.prefix + "k", *arguments)
        item = self.get_item("k")
        self.assertGreater(item["revision"], old, write)
        return item["modified_at_ms"]

    @pytest.mark.full_only
    def test_a_change_of_only_the_expiry_keeps_the_time_of_change(self):
        conn, later = self.resp(), int(time.time()) + 9000

        for write in (
            "expire 9000",
            "persist",
            "pexpire 9000000",
            "expireat %d" % later,
            "pexpireat %d001" % later,
            "getex ex 9000",
            "getex persist",
            {"op": "touch"},
        ):
            self.assertEqual(self.time_of_change_after(conn, write), LONG_AGO_MS, write)

    @pytest.mark.full_only
    def test_each_write_of_the_value_renews_the_time_of_change(self):
        conn = self.resp()

        for write in ("set 1", "set 1 keepttl", "incr", "append 1", "setrange 0 2", {"op": "add"}):
            self.assertGreater(self.time_of_change_after(conn, write), LONG_AGO_MS, write)

    def test_the_times_of_items_and_changes_survive_a_kill(self):
        revision = self.put(self.key("k"), b"v")
        before = self.get_item("k"), self.changes_from(revision)

        self.daemon.kill()
        self.daemon.start()

        self.assertEqual((self.get_item("k"), self.changes_from(revision)), before)
