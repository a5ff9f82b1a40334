"""Keys that expire: `ttl` and `ttl_ms` in requests, and the times in responses."""

import json
import time

import pytest

from harness import RAW, b64
from route_case import ABSENT_REVISION, TTL_MAX_S, RouteCase

pytestmark = pytest.mark.quick

LONG_TTL_S = 1000  # longer than any test takes
LONG_TTL_MS = 900_000


class Expiry(RouteCase):
    def put_with_ttl(self, name, ttl, ttl_in="body"):
        """Puts a value with a time to live in the "body" (as JSON) or the "query" (with a raw
        body). Checks the key's `expires_at`, and returns it."""
        sent_at = time.time()
        if ttl_in == "query":
            answer = self.request("PUT", self.kv_path(name) + "?ttl=%d" % ttl, b"v", RAW)
        else:
            answer = self.request("PUT", self.kv_path(name), {"value": b64(b"v"), "ttl": ttl})
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(sorted(answer.json()), ["key", "revision"])
        expires_at = self.get_item(name)["expires_at"]
        self.assert_expires_after(expires_at, sent_at, ttl)
        return expires_at

    def assert_expires_after(self, expires_at, sent_at, ttl):
        """`expires_at` must be `ttl` seconds after the commit, rounded up to a whole second."""
        self.assertIs(type(expires_at), int)
        # The store's clock has whole milliseconds, so the commit can appear to precede `sent_at`.
        self.assertGreaterEqual(expires_at * 1000, int(sent_at * 1000) + ttl * 1000)
        self.assertLess(expires_at, time.time() + ttl + 1)

    def test_every_way_to_read_shows_expires_at_only_for_a_key_that_expires(self):
        for ttl in (LONG_TTL_S, TTL_MAX_S):
            for ttl_in in ("body", "query"):
                expires_at = self.put_with_ttl("expiring", ttl, ttl_in)
                self.put(self.key("permanent"), b"v")

                # An item has expires_at_ms only if its expiry is not at a whole second.
                self.assertEqual(
                    set(self.get_item("expiring")) - {"expires_at_ms"},
                    {"key", "value", "encoding", "revision", "modified_at_ms", "expires_at"},
                )
                self.assertNotIn("expires_at", self.get_item("permanent"))
                for query in ("", "&keys_only=true", "&reverse=true"):
                    items = self.scan_own_keys(query)["items"]
                    times = dict(zip(self.names_of(items), (i.get("expires_at") for i in items)))
                    self.assertEqual(times, {"expiring": expires_at, "permanent": None})
                gets = [self.op("get", name) for name in ("expiring", "permanent", "absent")]
                self.assertEqual(
                    [got.get("expires_at") for got in self.batch(gets)["results"]],
                    [expires_at, None, None],
                )

    @pytest.mark.full_only
    def test_a_get_in_a_batch_shows_the_expiry_of_the_put_before_it(self):
        extension_s = 50
        ops = [
            self.op("put", "a", value="", ttl=LONG_TTL_S),
            self.op("get", "a"),
            self.op("put", "a", value="", ttl=LONG_TTL_S + extension_s),
            self.op("get", "a"),
            self.op("put", "permanent", value=""),
            self.op("get", "permanent"),
        ]
        sent_at = time.time()

        put, first, _, extended, _, permanent = self.batch(ops)["results"]

        self.assertEqual(put, {"op": "put"})
        self.assert_expires_after(first["expires_at"], sent_at, LONG_TTL_S)
        self.assertEqual(extended["expires_at"], first["expires_at"] + extension_s)
        self.assertEqual(self.get_item("a")["expires_at"], extended["expires_at"])
        self.assertNotIn("expires_at", permanent)

    def test_a_put_replaces_the_expiry_or_removes_it(self):
        first = self.put_with_ttl("a", LONG_TTL_S)

        self.assertGreater(self.put_with_ttl("a", LONG_TTL_S + 100), first)

        self.put(self.key("a"), b"v")
        self.assertNotIn("expires_at", self.get_item("a"))

    def test_a_ttl_in_a_body_must_be_an_integer_from_1_to_the_maximum(self):
        for ttl in (0, -1, TTL_MAX_S + 1, 1 << 40, 1.0, 1.5, "1", True, []):
            with self.subTest(ttl=ttl):
                of_put = self.assert_rejected_but_open(
                    "PUT", self.kv_path("a"), 400, {"value": "", "ttl": ttl}
                )
                of_batch = self.assert_rejected_but_open(
                    "POST", "/kv/batch", 400, {"ops": [self.op("put", "a", value="", ttl=ttl)]}
                )

                self.assertEqual(of_put["errors"][0]["pointer"], "/ttl")
                self.assertEqual(of_batch["errors"][0]["pointer"], "/ops/0/ttl")
        self.assertIsNone(self.get(self.key("a")))

    def test_a_ttl_in_the_query_must_be_plain_digits_from_1_to_the_maximum(self):
        for text in ("0", "-1", "%d" % (TTL_MAX_S + 1), "9" * 30, "1.5", "", "x", "1s", "%201"):
            self.assert_rejected(
                "PUT", self.kv_path("a") + "?ttl=" + text, 400, b"v", RAW, names="ttl"
            )

        self.assertIsNone(self.get(self.key("a")))

    def test_a_get_or_a_delete_in_a_batch_takes_no_ttl(self):
        for kind in ("get", "delete"):
            problem = self.assert_rejected_but_open(
                "POST", "/kv/batch", 400, {"ops": [self.op(kind, "a", ttl=1)]}
            )

            self.assertEqual(problem["errors"][0]["pointer"], "/ops/0/ttl")

    def test_only_a_put_of_a_raw_value_takes_a_ttl_in_the_query(self):
        target = self.kv_path("a") + "?ttl=5"

        self.assert_rejected("PUT", target, 400, body={"value": ""}, names="ttl")
        self.assert_rejected("GET", target, 400, names="ttl")
        self.assert_rejected("DELETE", target, 400, names="ttl")
        self.assert_rejected("POST", "/kv/batch?ttl=5", 400, body={"ops": []}, names="ttl")

    @pytest.mark.full_only
    def test_a_key_is_absent_for_reads_and_conditions_once_its_ttl_has_passed(self):
        self.put(self.key("permanent"), b"v")
        earliest_expiry = time.time() + 0.999  # the store rounds its clock down to milliseconds
        path = self.kv_path("a")
        old_revision = self.request("PUT", path, {"value": b64(b"v"), "ttl": 1}).json()["revision"]
        self.put(self.key("b"), b"v", "?ttl=1")

        while any(self.get(self.key(name)) is not None for name in "ab"):
            self.assertLess(time.time(), earliest_expiry + 30, "the keys do not expire")
            time.sleep(0.05)

        self.assertGreaterEqual(time.time(), earliest_expiry)
        self.assertEqual(self.names_of(self.scan_own_keys()["items"]), ["permanent"])
        got, _ = self.batch([self.op("get", "a"), self.op("check", "a", revision=ABSENT_REVISION)])[
            "results"
        ]
        self.assertEqual(got, {"op": "get", "found": False})
        update = self.request("PUT", path, b"v", RAW + [("If-Match", '"%d"' % old_revision)])
        self.assertEqual(self.assert_problem(update, 412)["current_revision"], ABSENT_REVISION)
        create = self.request("PUT", path, b"again", RAW + [("If-None-Match", "*")])
        self.assertEqual(create.status, 200)
        self.assertNotIn("expires_at", self.get_item("a"))


class Milliseconds(RouteCase):
    def checked_expiry_ms(self, item):
        """Returns the exact expiry of an item. Its expires_at must be that time rounded up to a
        second, and it must have expires_at_ms exactly if that loses something."""
        ms = item.get("expires_at_ms", item["expires_at"] * 1000)
        self.assertEqual(item["expires_at"], (ms + 999) // 1000)
        self.assertEqual("expires_at_ms" in item, ms % 1000 > 0)
        return ms

    def import_item(self, name, **members):
        return self.post_ndjson_batch(
            json.dumps({"key": self.prefix + name, "value": "", **members})
        )

    @pytest.mark.full_only
    def test_every_way_to_write_keeps_the_milliseconds_of_a_ttl(self):
        rounding_ms = 2
        for ttl_ms in (LONG_TTL_MS + 1, TTL_MAX_S * 1000):
            for request in (
                ("PUT", self.kv_path("a"), {"value": "", "ttl_ms": ttl_ms}),
                ("PUT", self.kv_path("a") + "?ttl_ms=%d" % ttl_ms, b"v", RAW),
                ("POST", "/kv/batch", {"ops": [self.op("put", "a", value="", ttl_ms=ttl_ms)]}),
            ):
                sent_ms = time.time() * 1000

                self.assertEqual(self.request(*request).status, 200)

                commit_ms = self.checked_expiry_ms(self.get_item("a")) - ttl_ms
                self.assertGreaterEqual(commit_ms, sent_ms - rounding_ms, request)
                self.assertLessEqual(commit_ms, time.time() * 1000 + rounding_ms, request)

    def test_every_way_to_read_shows_the_exact_expiry(self):
        """The keys expire a millisecond apart, so at least one of them needs expires_at_ms."""
        puts = [
            self.op("put", "a", value="", ttl_ms=LONG_TTL_MS),
            self.op("put", "b", value="", ttl_ms=LONG_TTL_MS + 1),
        ]
        gets = [self.op("get", "a"), self.op("get", "b")]
        _, _, got_a, got_b = self.batch(puts + gets)["results"]
        expiries = [self.checked_expiry_ms(got_a), self.checked_expiry_ms(got_b)]
        self.assertEqual(expiries[1], expiries[0] + 1)

        for _ in ("from the memtable", "from a table"):
            for items in (
                [self.get_item("a"), self.get_item("b")],
                self.batch(gets)["results"],
                self.scan_own_keys()["items"],
                self.scan_own_keys("&keys_only=true")["items"],
            ):
                self.assertEqual([self.checked_expiry_ms(item) for item in items], expiries)
            # HEAD computes the length without writing the item, and must count these members too.
            get, head = (self.request(method, self.kv_path("a")) for method in ("GET", "HEAD"))
            self.assertEqual(int(head.header("Content-Length")), len(get.body))
            self.flush()

    @pytest.mark.full_only
    def test_an_import_prefers_expires_at_ms_to_expires_at(self):
        ms = (int(time.time()) + LONG_TTL_S) * 1000 + 1

        for times in ({"expires_at_ms": ms}, {"expires_at_ms": ms, "expires_at": 5}):
            self.assertEqual(self.import_item("a", **times).status, 200)

            self.assertEqual(self.checked_expiry_ms(self.get_item("a")), ms)

    @pytest.mark.full_only
    def test_an_import_refuses_an_invalid_expiry_time(self):
        ms = (int(time.time()) + LONG_TTL_S) * 1000 + 1
        for mistake, members in {
            "the time is zero": {"expires_at_ms": 0},
            "a time beside ttl": {"expires_at_ms": ms, "ttl": 1},
            "a time beside ttl_ms": {"expires_at": 5, "ttl_ms": 1},
            "only exported items have one": {"expires_at_ms": ms, "op": "put"},
        }.items():
            with self.subTest(mistake):
                self.assert_problem(self.import_item("a", **members), 400, "invalid_body")

    @pytest.mark.full_only
    def test_a_key_is_gone_at_its_millisecond_and_not_only_at_the_next_second(self):
        """The first put and the get only reveal the server's time of the batch."""
        ttl_ms, rounding_ms = 30, 2
        _, probe, _ = self.batch(
            [
                self.op("put", "a", value="", ttl_ms=LONG_TTL_MS),
                self.op("get", "a"),
                self.op("put", "a", value="", ttl_ms=ttl_ms),
            ]
        )["results"]
        batch_ms = self.checked_expiry_ms(probe) - LONG_TTL_MS

        time.sleep(max(0, (batch_ms + ttl_ms + rounding_ms) / 1000 - time.time()))

        self.assertIsNone(self.get(self.key("a")))

    def test_an_invalid_ttl_ms_is_refused_in_the_body_and_in_the_query(self):
        for mistake, members in {
            "zero": {"ttl_ms": 0},
            "above the maximum": {"ttl_ms": TTL_MAX_S * 1000 + 1},
            "a fraction": {"ttl_ms": 1.5},
            "beside ttl": {"ttl": 1, "ttl_ms": 1},
        }.items():
            with self.subTest(mistake):
                problem = self.assert_rejected_but_open(
                    "PUT", self.kv_path(), 400, {"value": ""} | members
                )
                self.assertEqual(problem["errors"][0]["pointer"], "/ttl_ms")

                query = "?" + "&".join("%s=%s" % member for member in members.items())
                self.assert_rejected("PUT", self.kv_path() + query, 400, b"v", RAW, names="ttl_ms")
        self.assertIsNone(self.get(self.key()))

    def test_ttl_ms_is_refused_in_the_query_of_a_json_put_and_in_a_get(self):
        self.assert_rejected(
            "PUT", self.kv_path() + "?ttl_ms=5", 400, {"value": ""}, names="ttl_ms"
        )
        self.assert_batch_rejected([self.op("get", "a", ttl_ms=5)], 400)

        self.assertIsNone(self.get(self.key()))
