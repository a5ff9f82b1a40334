"""The time of change of an item, `modified_at_ms`, and the time of a commit, `time_ms`."""

import json
import time

import pytest

from resp import CommandCase

pytestmark = pytest.mark.quick

OLD_MS = 1234567890123
LATEST_MS = 2**48 - 1
NDJSON = "application/x-ndjson"


class Times(CommandCase):
    def item(self, name):
        return self.request("GET", "/kv/" + self.prefix + name).json()

    def put_old(self, name, modified_at_ms=OLD_MS):
        self.batch([self.put_op(name, b"1") | {"modified_at_ms": modified_at_ms}])

    def changes(self, revision, query=""):
        """The changes of this test, beginning with those of `revision`."""
        return self.request("GET", "/changes?wait=0&prefix=%s&since=%d%s"
                            % (self.prefix, revision - 1, query)).json()["changes"]

    def stream(self, query=""):
        return self.request("GET", "/kv/range?prefix=" + self.prefix + query,
                            headers=[("Accept", NDJSON)]).body

    @pytest.mark.full_only
    def test_every_form_has_the_time_of_the_commit(self):
        before = int(time.time() * 1000)
        revision = self.put(self.key("k"), b"v")
        modified = self.item("k")["modified_at_ms"]
        self.assertTrue(before <= modified <= time.time() * 1000, (before, modified))
        for query in ("", "&keys_only=true", "&encoding=utf8"):
            items = [self.scan("prefix=" + self.prefix + query)["items"][0],
                     json.loads(self.stream(query).splitlines()[0]),
                     self.batch([self.op("get", "k")])["results"][0],
                     self.changes(revision, query)[0]]
            self.assertEqual([item["modified_at_ms"] for item in items], [modified] * 4)
            self.assertEqual(items[3]["time_ms"], modified)

    def test_each_line_of_a_commit_has_its_time(self):
        revision = self.batch([self.put_op("a", b""), self.op("delete", "b"),
                               self.put_op("c", bytes(100000)) | {"modified_at_ms": OLD_MS},
                               {"op": "delete_range", "prefix": self.prefix + "d"}])["revision"]
        now, changes = self.item("a")["modified_at_ms"], self.changes(revision)
        self.assertEqual([(change["time_ms"], change.get("modified_at_ms")) for change in changes],
                         [(now, now), (now, None), (now, OLD_MS), (now, None)])

    def test_a_put_may_give_it(self):
        for given in (1, LATEST_MS):
            self.put_old("k", given)
            self.assertEqual(self.item("k")["modified_at_ms"], given)
        wrong = [self.put_op("k", b"") | {"modified_at_ms": given}
                 for given in (0, -1, LATEST_MS + 1, 1.5, "1")]
        wrong += [self.op(kind, "k", modified_at_ms=1) for kind in ("add", "touch", "delete")]
        for op in wrong:
            self.assert_rejected("POST", "/kv/batch", 400, {"ops": [op]},
                                 names="/ops/0/modified_at_ms")

    def test_a_get_after_a_put_shows_only_a_given_time(self):
        self.put_old("a")
        results = self.batch([self.put_op("a", b""), self.op("get", "a"),
                              self.put_op("b", b"") | {"modified_at_ms": OLD_MS},
                              self.op("get", "b")])["results"]
        self.assertEqual([result.get("modified_at_ms") for result in results[1::2]], [None, OLD_MS])

    def test_an_import_keeps_it(self):
        self.put_old("k")
        exported = self.stream()
        self.delete(self.key("k"))
        self.assertEqual(self.request("POST", "/kv/batch", exported,
                                      [("Content-Type", NDJSON)]).status, 200)
        self.assertEqual(self.item("k")["modified_at_ms"], OLD_MS)

    @pytest.mark.full_only
    def test_only_a_new_value_changes_it(self):
        conn, later = self.resp(), int(time.time()) + 9000
        keeping = ["expire 9000", "persist", "pexpire 9000000", "expireat %d" % later,
                   "pexpireat %d001" % later, "getex ex 9000", "getex persist", {"op": "touch"}]
        changing = ["set 1", "set 1 keepttl", "incr", "append 1", "setrange 0 2", {"op": "add"}]
        for command in keeping + changing:
            revision = self.batch([self.put_op("k", b"1")
                                   | {"modified_at_ms": OLD_MS, "ttl": 1000}])["revision"]
            if isinstance(command, dict):
                self.batch([command | {"key": self.prefix + "k"}])
            else:
                name, *arguments = command.split()
                conn.call(name, self.prefix + "k", *arguments)
            item = self.item("k")
            self.assertGreater(item["revision"], revision, command)
            self.assertEqual(item["modified_at_ms"] == OLD_MS, command in keeping, command)

    def test_a_restart_keeps_it(self):
        revision = self.put(self.key("k"), b"v")
        before = self.item("k"), self.changes(revision)
        self.daemon.kill()
        self.daemon.start()
        self.assertEqual((self.item("k"), self.changes(revision)), before)
