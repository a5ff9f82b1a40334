"""Requests that people and their libraries send before they have read the guides."""

import pytest

from harness import Case, chunked

pytestmark = pytest.mark.quick

JSON = [("Content-Type", "application/json")]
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
                    self.refused_and_kept(method, target, 400, sent, headers, "invalid_body")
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
        self.refused("POST", "/kv/range", 405, {"key": "YQ=="}, names="GET /kv/range")
