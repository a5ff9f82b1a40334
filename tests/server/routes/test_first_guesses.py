"""Requests that people and their libraries send before they have read the guides."""

import pytest

from harness import JSON, b64
from http_client import chunked
from route_case import ABSENT_REVISION, RouteCase

pytestmark = pytest.mark.quick

CHUNKED_JSON = JSON + [("Transfer-Encoding", "chunked")]


class Bodies(RouteCase):
    def requests_without_body(self):
        """Returns (method, target, status of success) for the reads and deletes of the key "k"."""
        key = self.prefix + "k"
        return [
            ("GET", "/kv/range", 200),
            ("GET", "/kv/range?count_only=true", 200),
            ("GET", "/changes?wait=0", 200),
            ("GET", "/kv/" + key, 200),
            ("DELETE", "/kv/" + key, 204),
            ("DELETE", "/kv?key=" + key, 204),
            ("DELETE", "/raw/" + key, 200),
            ("DELETE", "/kv?prefix=" + self.prefix, 204),
        ]

    def test_a_body_on_a_read_or_delete_is_refused_instead_of_ignored(self):
        """The client may have put a condition or a filter into it. Only an empty body or an empty
        object is harmless, so these also include bodies that come close to one."""
        self.put(self.key("k"), b"v")
        bodies = (
            b'{"revision":1}',
            b"prefix=a",
            b"{",
            b"}",
            b"{}{}",
            b"{{}",
            b"[]",
            b" " * 100_000 + b"x",
        )

        for method, target, _ in self.requests_without_body():
            for body in bodies:
                for sent, headers in (body, JSON), (chunked(body, sizes=[1, 5000]), CHUNKED_JSON):
                    self.assert_rejected_but_open(
                        method, target, 400, sent, headers, code="invalid_body"
                    )

        self.assertEqual(self.get(self.key("k")), b"v")

    def test_an_empty_body_or_an_empty_object_on_a_read_or_delete_is_accepted(self):
        for method, target, success in self.requests_without_body():
            for body in b"", b"{}", b" {\n}\r\n":
                for sent, headers in (body, JSON), (chunked(body, sizes=[1]), CHUNKED_JSON):
                    self.put(self.key("k"), b"v")

                    answer = self.request(method, target, sent, headers)

                    self.assertEqual(answer.status, success, (method, target, sent))

    def test_the_routes_for_maintenance_ignore_any_body(self):
        for target in "flush?wait=true", "compact?wait=true", "discard-damaged":
            self.assertEqual(self.request("POST", "/admin/" + target, b"anything").status, 200)


class Advice(RouteCase):
    """The error for a wrong guess says what to send instead."""

    def test_each_guess_at_listing_keys_is_pointed_to_kv_range(self):
        for target in (
            "/",
            "/keys",
            "/v1/kv/?recurse",
            "/kv",
            "/kv/",
            "/raw/",
            "/kv?prefix=a",
            "/kv/?prefix=a",
            "/kv/a/",
            "/kv/a*",
            "/kv/keys",
            "/raw/a/",
            "/kv/a/?recurse",
            "/kv/a/?keys",
            "/kv/list?prefix=a",
            "/kv?key=a&limit=5",
        ):
            self.assertIn("/kv/range", self.request("GET", target).json()["detail"], target)
        self.assert_rejected("POST", "/kv/range", 405, {"key": "YQ=="}, names="GET /kv/range")

    def test_each_guess_at_deleting_many_keys_is_pointed_to_a_delete_with_a_prefix(self):
        for target in "/kv", "/kv/", "/kv/?recurse", "/kv/a/?recurse", "/kv/range?prefix=a":
            problem = self.assert_rejected("DELETE", target, 400, names="DELETE /kv?prefix=")

            self.assertNotIn("lists keys", problem["detail"])

    def test_the_error_shows_where_the_encoding_belongs(self):
        self.assert_rejected(
            "PUT", "/kv/k?encoding=utf8", 400, {"value": "Ada"}, names="in the body"
        )
        self.assert_rejected(
            "POST", "/kv/batch?encoding=utf8", 400, {"ops": []}, names="each operation"
        )

    def test_the_error_shows_how_to_give_a_condition_or_an_expiry(self):
        """`cas` is the word of Consul, and `ex` that of Redis."""
        self.assert_rejected("PUT", "/kv/k?cas=0", 400, {"value": ""}, names="If-Match")
        self.assert_rejected("PUT", "/kv/k", 400, {"value": "", "ex": 60}, names="ttl_ms")

    def test_advice_for_keys_is_not_given_on_other_routes(self):
        for target in "/stats?encoding=utf8", "/health?raw", "/changes?limit=5":
            self.assertNotIn("/kv", self.assert_rejected("GET", target, 400)["detail"])

    def test_the_error_shows_where_the_operations_belong(self):
        self.assert_rejected(
            "POST", "/kv/batch", 400, b'[{"op":"delete","key":"k"}]', JSON, names="ops"
        )


class LineFeeds(RouteCase):
    def test_each_kind_of_json_response_ends_with_a_line_feed(self):
        """In a terminal, the next output must begin on a line of its own."""
        requests = [
            ("PUT", self.kv_path("k"), {"value": ""}),
            ("GET", self.kv_path("k")),
            ("GET", self.kv_path("absent")),
            ("POST", "/kv/batch", {"ops": [self.op("get", "k")]}),
            ("GET", "/kv/range"),
            ("GET", "/kv/range?count_only=true"),
            ("GET", "/changes?wait=0"),
            ("GET", "/health"),
            ("GET", "/stats"),
            ("GET", "/openapi.json"),
        ]

        for request in requests:
            self.assertEqual(self.request(*request).body[-2:], b"}\n", request)

    @pytest.mark.normal_limits
    def test_head_counts_the_line_feed_in_its_content_length(self):
        self.put(self.key("k"), b"v")
        same_id = [("X-Request-Id", "x")]  # the body of an error contains the id

        for target in map(self.kv_path, ("k", "k?encoding=utf8", "k?raw", "absent")):
            head = self.request("HEAD", target, headers=same_id)
            get = self.request("GET", target, headers=same_id)

            self.assertEqual(head.header("Content-Length"), str(len(get.body)), target)

    def test_a_raw_value_gets_no_line_feed_even_if_it_is_json(self):
        self.request("PUT", "/raw/" + self.prefix + "k", b"{}", JSON)

        self.assertEqual(self.request("GET", "/raw/" + self.prefix + "k", None, JSON).body, b"{}")


class Nulls(RouteCase):
    """Serializers of typed languages write null for each member that is not set."""

    def test_null_members_of_a_put_count_as_left_out(self):
        self.put(self.key("k"), b"old", "?ttl=9000")

        body = {"value": b64(b"new"), "encoding": None, "ttl": None, "ttl_ms": None}
        self.assertEqual(self.request("PUT", self.kv_path("k"), body).status, 200)

        self.assertEqual(self.get(self.key("k")), b"new")
        self.assertNotIn("expires_at", self.get_item("k"))

    def test_null_members_of_each_operation_count_as_left_out(self):
        """The exception is a value with the encoding json, for which null is a document."""
        all_null = dict.fromkeys(
            [
                "key",
                "key64",
                "value",
                "encoding",
                "ttl",
                "ttl_ms",
                "by",
                "expires_at",
                "expires_at_ms",
                "modified_at_ms",
            ]
        )
        ops = [
            self.op("put", "a", value=b64(b"A"), prefix=None),
            self.op("add", "n", by=1),
            self.op("touch", "a", ttl=9000),
            self.op("get", "a"),
            self.op("delete", "b"),
            self.op("put", "document", value=None, encoding="json"),
            {"op": "delete_range", "prefix": self.prefix + "r/", "prefix64": None},
        ]
        check = self.op("check", "a", revision=ABSENT_REVISION, key64=None, ttl=None, encoding=None)

        self.batch([all_null | op for op in ops] + [check])

        self.assertEqual(
            [self.get(self.key(name)) for name in ("a", "n", "document")], [b"A", b"1", b"null"]
        )
        self.assertIn("expires_at", self.get_item("a"))

    def test_a_null_is_refused_where_leaving_the_member_out_could_do_harm(self):
        """There a null is probably a variable that the client has failed to set."""
        self.put(self.key("k"), b"v", "?ttl=9000")
        before = self.get_item("k")
        harms = {
            "no value to put": [self.op("put", "k", value=None)],
            "a condition would be lost": [
                self.op("check", "k", revision=None),
                self.op("check", "k", value=None),
                self.op("check", "k", revision=None, value=b64(b"v")),
                self.op("delete", "k", revision=None),
            ],
            "it would add 1": [self.op("add", "n", by=None)],
            "the key would never expire": [
                self.op("touch", "k", ttl=None),
                self.op("touch", "k", ttl_ms=None),
                self.op("touch", "k", ttl=None, ttl_ms=None),
            ],
            "a misspelt member would go unnoticed": [self.op("delete", "k", tll=None)],
            "a range would lose a bound": [
                {"op": "delete_range", "start": self.prefix, "end": None},
                {"op": "delete_range", "prefix": self.prefix, "end": None},
                {"op": "delete_range", "prefix": None, "prefix64": None},
            ],
        }

        for harm, ops in harms.items():
            for op in ops:
                with self.subTest(harm, op=op):
                    self.assert_batch_rejected([op], 400, code="invalid_body")
        self.assert_rejected("PUT", self.kv_path("k"), 400, {"value": None}, code="invalid_body")

        self.assertEqual(self.get_item("k"), before)
