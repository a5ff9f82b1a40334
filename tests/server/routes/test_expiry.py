"""Keys that expire: `ttl` and `ttl_ms` in requests, and the times in responses."""

import json
import time

import pytest

from harness import RAW, Case, b64, percent

pytestmark = pytest.mark.quick

TTL_MAX = 315360000
LONG = 1000
NDJSON = "application/x-ndjson"


class Expiry(Case):
    def put_ttl(self, name, ttl, raw=False):
        """Puts a value that expires, and returns its `expires_at`."""
        before = time.time()
        if raw:
            answer = self.request("PUT", "/kv/%s?ttl=%d" % (percent(self.key(name)), ttl), b"v",
                                  RAW)
        else:
            answer = self.request("PUT", "/kv/" + percent(self.key(name)),
                                  {"value": b64(b"v"), "ttl": ttl})
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(sorted(answer.json()), ["key", "revision"])
        return self.checked(self.item(name)["expires_at"], before, ttl)

    def checked(self, expires_at, before, ttl):
        self.assertIs(type(expires_at), int)
        self.assertGreaterEqual(expires_at, before + ttl)
        self.assertLess(expires_at, time.time() + ttl + 1)
        return expires_at

    def item(self, name):
        answer = self.request("GET", "/kv/" + percent(self.key(name)))
        self.assertEqual(answer.status, 200, answer)
        return answer.json()

    def test_expires_at_in_every_response(self):
        for ttl in (LONG, TTL_MAX):
            for raw in (False, True):
                expires_at = self.put_ttl("a", ttl, raw)
                self.put(self.key("b"), b"v")
                self.assertEqual(set(self.item("a")) - {"expires_at_ms"},
                                 {"key", "value", "encoding", "revision", "modified_at_ms",
                                  "expires_at"})
                self.assertNotIn("expires_at", self.item("b"))
                for query in ("", "&keys_only=true", "&reverse=true"):
                    items = self.scan("prefix=" + self.prefix + query)["items"]
                    times = {item["key"][-1]: item.get("expires_at") for item in items}
                    self.assertEqual(times, {"a": expires_at, "b": None})
                results = self.batch([{"op": "get", "key": self.prefix + name}
                                      for name in ("a", "b", "c")])["results"]
                self.assertEqual([r.get("expires_at") for r in results], [expires_at, None, None])

    @pytest.mark.full_only
    def test_batch(self):
        key = {"key": self.prefix + "a"}
        before = time.time()
        results = self.batch([{"op": "put", **key, "value": "", "ttl": LONG}, {"op": "get", **key},
                              {"op": "put", **key, "value": "", "ttl": LONG + 50},
                              {"op": "get", **key},
                              {"op": "put", "key": self.prefix + "b", "value": ""},
                              {"op": "get", "key": self.prefix + "b"}])["results"]
        first = self.checked(results[1]["expires_at"], before, LONG)
        self.assertEqual(results[3]["expires_at"], first + 50)
        self.assertEqual(self.item("a")["expires_at"], first + 50)
        self.assertEqual(results[0], {"op": "put"})
        self.assertNotIn("expires_at", results[5])

    def test_expiry_of_the_last_put_applies(self):
        first = self.put_ttl("a", LONG)
        self.assertGreater(self.put_ttl("a", LONG + 100), first)
        self.put(self.key("a"), b"v")
        self.assertNotIn("expires_at", self.item("a"))

    def test_bad_ttl(self):
        target = "/kv/" + percent(self.key("a"))
        for ttl in (0, -1, TTL_MAX + 1, 1 << 40, 1.0, 1.5, "1", True, []):
            for method, where, body, pointer in (
                    ("PUT", target, {"value": "", "ttl": ttl}, "/ttl"),
                    ("POST", "/kv/batch", {"ops": [{"op": "put", "key": self.prefix + "a",
                                                    "value": "", "ttl": ttl}]}, "/ops/0/ttl")):
                problem = self.assert_rejected_but_open(method, where, 400, body)
                self.assertEqual(problem["errors"][0]["pointer"], pointer)
        for text in ("0", "-1", "%d" % (TTL_MAX + 1), "9" * 30, "1.5", "", "x", "1s", "%201"):
            self.assert_rejected("PUT", target + "?ttl=" + text, 400, b"v", RAW, names="ttl")
        for op in ("get", "delete"):
            problem = self.assert_rejected_but_open("POST", "/kv/batch", 400, {"ops": [
                {"op": op, "key": self.prefix + "a", "ttl": 1}]})
            self.assertEqual(problem["errors"][0]["pointer"], "/ops/0/ttl")
        self.assertIsNone(self.get(self.key("a")))

    def test_parameter_is_for_raw_puts(self):
        target = "/kv/" + percent(self.key("a")) + "?ttl=5"
        self.assert_rejected("PUT", target, 400, {"value": ""}, names="ttl")
        for method in ("GET", "DELETE"):
            self.assert_rejected(method, target, 400, names="ttl")
        self.assert_rejected("POST", "/kv/batch?ttl=5", 400, {"ops": []}, names="ttl")

    @pytest.mark.full_only
    def test_expired_key_is_absent_everywhere(self):
        self.put(self.key("z"), b"stays")
        last = time.time() + 0.999  # the store rounds its clock down to milliseconds
        revision = self.request("PUT", "/kv/" + percent(self.key("a")),
                                {"value": b64(b"v"), "ttl": 1}).json()["revision"]
        self.put(self.key("b"), b"v", "?ttl=1")
        while any(self.get(self.key(name)) is not None for name in "ab"):
            self.assertLess(time.time(), last + 30, "it lives too long")
            time.sleep(0.05)
        self.assertGreaterEqual(time.time(), last)
        self.assertEqual([item["key"] for item in self.scan("prefix=" + self.prefix)["items"]],
                         [self.prefix + "z"])
        self.assertEqual(self.batch([{"op": "get", "key": self.prefix + "a"},
                                     {"op": "check", "key": self.prefix + "a", "revision": 0}]
                                    )["results"][0], {"op": "get", "found": False})
        target = "/kv/" + percent(self.key("a"))
        answer = self.request("PUT", target, b"v", RAW + [("If-Match", '"%d"' % revision)])
        self.assertEqual(self.assert_problem(answer, 412)["current_revision"], 0)
        answer = self.request("PUT", target, b"again", RAW + [("If-None-Match", "*")])
        self.assertEqual(answer.status, 200)
        self.assertNotIn("expires_at", self.item("a"))


class Milliseconds(Case):
    def expiry(self, item):
        """The exact time of an item. It has expires_at_ms exactly if expires_at is rounded."""
        ms = item.get("expires_at_ms", item["expires_at"] * 1000)
        self.assertEqual((item["expires_at"], "expires_at_ms" in item),
                         (-(-ms // 1000), ms % 1000 > 0))
        return ms

    def item(self, name):
        return self.request("GET", "/kv/" + self.prefix + name).json()

    @pytest.mark.full_only
    def test_each_way_to_write(self):
        target = "/kv/" + self.prefix + "a"
        for ttl in (900001, TTL_MAX * 1000):
            for request in (("PUT", target, {"value": "", "ttl_ms": ttl}),
                            ("PUT", target + "?ttl_ms=%d" % ttl, b"v", RAW),
                            ("POST", "/kv/batch",
                             {"ops": [self.put_op("a", b"") | {"ttl_ms": ttl}]})):
                before = time.time() * 1000
                self.assertEqual(self.request(*request).status, 200)
                began = self.expiry(self.item("a")) - ttl
                self.assertTrue(before - 2 <= began <= time.time() * 1000 + 2, (before, began))

    def test_each_way_to_read(self):
        """Of two times that are a millisecond apart, at least one is rounded."""
        puts = [self.put_op(str(n), b"") | {"ttl_ms": 900000 + n} for n in range(2)]
        gets = [self.op("get", str(n)) for n in range(2)]
        first, second = map(self.expiry, self.batch(puts + gets)["results"][2:])
        self.assertEqual(second, first + 1)
        for _ in ("memtable", "table"):
            for items in ([self.item("0"), self.item("1")], self.batch(gets)["results"],
                          self.scan("prefix=" + self.prefix)["items"],
                          self.scan("keys_only=true&prefix=" + self.prefix)["items"]):
                self.assertEqual([self.expiry(item) for item in items], [first, second])
            got, head = (self.request(way, "/kv/%s0" % self.prefix) for way in ("GET", "HEAD"))
            self.assertEqual(int(head.header("Content-Length")), len(got.body))
            self.request("POST", "/admin/flush?wait=true")

    @pytest.mark.full_only
    def test_import_prefers_milliseconds(self):
        def post(**times):
            line = json.dumps({"key": self.prefix + "a", "value": "", **times})
            return self.request("POST", "/kv/batch", line, [("Content-Type", NDJSON)])
        ms = (int(time.time()) + LONG) * 1000 + 1
        for times in ({"expires_at_ms": ms}, {"expires_at_ms": ms, "expires_at": 5}):
            self.assertEqual(post(**times).status, 200)
            self.assertEqual(self.expiry(self.item("a")), ms)
        for times in ({"expires_at_ms": 0}, {"expires_at_ms": ms, "ttl": 1},
                      {"expires_at": 5, "ttl_ms": 1}, {"expires_at_ms": ms, "op": "put"}):
            self.assert_problem(post(**times), 400, "invalid_body")

    @pytest.mark.full_only
    def test_key_is_gone_at_its_time(self):
        ms = self.batch([self.put_op("a", b"") | {"ttl_ms": 900000}, self.op("get", "a"),
                         self.put_op("a", b"") | {"ttl_ms": 30}])["results"][1]
        time.sleep(max(0, (self.expiry(ms) - 900000 + 32) / 1000 - time.time()))
        self.assertIsNone(self.get(self.key("a")))

    def test_refusals(self):
        target = "/kv/" + self.prefix
        for members in ({"ttl_ms": 0}, {"ttl_ms": TTL_MAX * 1000 + 1}, {"ttl_ms": 1.5},
                        {"ttl": 1, "ttl_ms": 1}):
            problem = self.assert_rejected_but_open("PUT", target, 400, {"value": ""} | members)
            self.assertEqual(problem["errors"][0]["pointer"], "/ttl_ms")
            self.assert_rejected("PUT",
                                 target + "?" + "&".join("%s=%s" % m for m in members.items()), 400,
                                 b"v", RAW, names="ttl_ms")
        self.assert_rejected("PUT", target + "?ttl_ms=5", 400, {"value": ""}, names="ttl_ms")
        self.assert_rejected("POST", "/kv/batch", 400, {"ops": [self.op("get", "a", ttl_ms=5)]})
        self.assertIsNone(self.get(self.key()))
