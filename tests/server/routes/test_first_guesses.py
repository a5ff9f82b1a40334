"""Requests that people and their libraries send before they have read the guides."""

import pytest

from harness import JSON, Case, chunked

pytestmark = pytest.mark.quick

CHUNKED = JSON + [("Transfer-Encoding", "chunked")]


class Bodies(Case):
    """A body that nobody reads may hold a condition or a filter."""

    def requests(self):
        key = self.prefix + "k"
        return [("GET", "/kv/range", 200), ("GET", "/kv/range?count_only=true", 200),
                ("GET", "/changes?wait=0", 200), ("GET", "/kv/" + key, 200),
                ("DELETE", "/kv/" + key, 204), ("DELETE", "/kv?key=" + key, 204),
                ("DELETE", "/raw/" + key, 200), ("DELETE", "/kv?prefix=" + self.prefix, 204)]

    def test_a_body_is_refused(self):
        self.put(self.key("k"), b"v")
        for method, target, _ in self.requests():
            for body in (b'{"revision":1}', b"prefix=a", b"{", b"}", b"{}{}", b"{{}", b"[]",
                         b" " * 100_000 + b"x"):
                for sent, headers in (body, JSON), (chunked(body, [1, 5000]), CHUNKED):
                    self.assert_rejected_but_open(method, target, 400, sent, headers,
                                                  "invalid_body")
        self.assertEqual(self.get(self.key("k")), b"v")

    def test_an_empty_body_passes(self):
        for method, target, status in self.requests():
            for body in b"", b"{}", b" {\n}\r\n":
                for sent, headers in (body, JSON), (chunked(body, [1]), CHUNKED):
                    self.put(self.key("k"), b"v")
                    self.assertEqual(self.request(method, target, sent, headers).status, status)

    def test_some_routes_promise_to_ignore_it(self):
        for target in "flush?wait=true", "compact?wait=true", "discard-damaged":
            self.assertEqual(self.request("POST", "/admin/" + target, b"anything").status, 200)


class Listing(Case):
    def test_the_error_names_the_path_of_ranges(self):
        for target in ("/", "/keys", "/v1/kv/?recurse", "/kv", "/kv/", "/raw/", "/kv?prefix=a",
                       "/kv/?prefix=a", "/kv/a/", "/kv/a*", "/kv/keys", "/raw/a/", "/kv/a/?recurse",
                       "/kv/a/?keys", "/kv/list?prefix=a", "/kv?key=a&limit=5"):
            self.assertIn("/kv/range", self.request("GET", target).json()["detail"], target)
        self.assert_rejected("POST", "/kv/range", 405, {"key": "YQ=="}, names="GET /kv/range")


class Deleting(Case):
    def test_the_error_shows_how_to_delete_many_keys(self):
        for target in "/kv", "/kv/", "/kv/?recurse", "/kv/a/?recurse", "/kv/range?prefix=a":
            problem = self.assert_rejected("DELETE", target, 400, names="DELETE /kv?prefix=")
            self.assertNotIn("lists keys", problem["detail"])


class LineFeeds(Case):
    """In a terminal, the next output must begin on a line of its own."""

    def test_each_kind_of_json_ends_with_one(self):
        key = "/kv/" + self.prefix + "k"
        requests = [("PUT", key, {"value": ""}), ("GET", key), ("GET", key + "-absent"),
                    ("POST", "/kv/batch", {"ops": [self.op("get", "k")]}), ("GET", "/kv/range"),
                    ("GET", "/kv/range?count_only=true"), ("GET", "/changes?wait=0"),
                    ("GET", "/health"), ("GET", "/stats"), ("GET", "/openapi.json")]

        for request in requests:
            self.assertEqual(self.request(*request).body[-2:], b"}\n", request)

    def test_head_counts_it(self):
        self.put(self.key("k"), b"v")

        for query in "", "?encoding=utf8", "?raw", "-absent":
            target, same_id = "/kv/" + self.prefix + "k" + query, [("X-Request-Id", "x")]
            self.assertEqual(self.request("HEAD", target, None, same_id).header("Content-Length"),
                             str(len(self.request("GET", target, None, same_id).body)))

    def test_a_raw_value_gets_none_even_if_it_is_json(self):
        self.request("PUT", "/raw/" + self.prefix, b"{}", JSON)

        self.assertEqual(self.request("GET", "/raw/" + self.prefix, None, JSON).body, b"{}")


class Shapes(Case):
    def test_the_error_shows_where_the_encoding_belongs(self):
        self.assert_rejected("PUT", "/kv/k?encoding=utf8", 400, {"value": "Ada"},
                             names="in the body")
        self.assert_rejected("POST", "/kv/batch?encoding=utf8", 400, {"ops": []},
                             names="each operation")

    def test_the_error_shows_how_to_give_a_condition_or_an_expiry(self):
        self.assert_rejected("PUT", "/kv/k?cas=0", 400, {"value": ""}, names="If-Match")
        self.assert_rejected("PUT", "/kv/k", 400, {"value": "", "ex": 60}, names="ttl_ms")

    def test_advice_for_keys_is_not_given_elsewhere(self):
        for target in "/stats?encoding=utf8", "/health?raw", "/changes?limit=5":
            self.assertNotIn("/kv", self.assert_rejected("GET", target, 400)["detail"])

    def test_the_error_shows_where_the_operations_belong(self):
        self.assert_rejected("POST", "/kv/batch", 400, b'[{"op":"delete","key":"k"}]', JSON,
                             names="ops")


class Nulls(Case):
    """Serializers of typed languages write null for each member that is not set."""

    UNSET = dict.fromkeys(["key", "key64", "value", "encoding", "ttl", "ttl_ms", "by", "expires_at",
                           "expires_at_ms", "modified_at_ms"])

    def item(self, name):
        return self.request("GET", "/kv/" + self.prefix + name).json()

    def test_in_a_put(self):
        self.put(self.key("k"), b"old", "?ttl=9000")
        body = {"value": "QQ==", "encoding": None, "ttl": None, "ttl_ms": None}
        self.assertEqual(self.request("PUT", "/kv/" + self.prefix + "k", body).status, 200)
        self.assertEqual((self.get(self.key("k")), self.item("k").get("expires_at")), (b"A", None))

    def test_in_a_batch(self):
        ops = [self.op("put", "a", value="QQ==", prefix=None), self.op("add", "n", by=1),
               self.op("touch", "a", ttl=9000), self.op("get", "a"), self.op("delete", "b"),
               self.op("put", "document", value=None, encoding="json"),
               {"op": "delete_range", "prefix": self.prefix + "r/", "prefix64": None}]
        check = self.op("check", "a", revision=0, key64=None, ttl=None, encoding=None)
        self.batch([self.UNSET | op for op in ops] + [check])
        self.assertEqual([self.get(self.key(name)) for name in ("a", "n", "document")],
                         [b"A", b"1", b"null"])
        self.assertIn("expires_at", self.item("a"))

    def test_where_it_could_change_what_happens(self):
        self.put(self.key("k"), b"v", "?ttl=9000")
        before = self.item("k")
        for op in (self.op("put", "k", value=None), self.op("check", "k", revision=None),
                   self.op("check", "k", value=None), self.op("delete", "k", revision=None),
                   self.op("check", "k", revision=None, value="dg=="),
                   self.op("add", "n", by=None),
                   self.op("touch", "k", ttl=None), self.op("touch", "k", ttl_ms=None),
                   self.op("touch", "k", ttl=None, ttl_ms=None), self.op("delete", "k", tll=None),
                   {"op": "delete_range", "start": self.prefix, "end": None},
                   {"op": "delete_range", "prefix": self.prefix, "end": None},
                   {"op": "delete_range", "prefix": None, "prefix64": None}):
            self.assert_rejected("POST", "/kv/batch", 400, {"ops": [op]}, code="invalid_body")
        self.assert_rejected("PUT", "/kv/" + self.prefix + "k", 400, {"value": None},
                             code="invalid_body")
        self.assertEqual(self.item("k"), before)
