"""PATCH /kv/KEY and the batch operation patch. test_patch_model.py checks the merge itself."""

import json

import pytest

from constants import KIB, MIB
from contention import assert_concurrent_patches
from harness import budget_choose
from route_case import ABSENT_REVISION, RouteCase, run_in_threads, start_own_daemon
from tokens import AccessCase

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

MERGE_PATCH = "application/merge-patch+json"
DOCUMENT_LEVELS_MAX = 63  # LIMIT_JSON_DEPTH, less one for the operation around a document


def nested(levels, innermost=b"1"):
    return b'{"a":' * levels + innermost + b"}" * levels


class PatchCase(RouteCase):
    def patch(self, body, headers=(), name="k"):
        return self.request("PATCH", self.kv_path(name), body, headers)

    def assert_patch_rejected(self, body, status, code, headers=(), names=None):
        """Sends a patch of the key "k" that must fail and leave the key as it is."""
        before = self.request("GET", self.kv_path("k")).json()
        problem = self.assert_rejected(
            "PATCH", self.kv_path("k"), status, body, headers, code=code, names=names
        )
        self.assertEqual(self.get_item("k"), before)
        return problem


class Route(PatchCase):
    def test_response_is_that_of_put(self):
        self.put(self.key("k"), b'{"a":1}')

        answer = self.patch(b'{"b":2}')

        revision = self.get_item("k")["revision"]
        self.assertEqual(answer.json(), {"key": self.prefix + "k", "revision": revision})
        self.assertEqual(answer.header("ETag"), '"%d"' % revision)
        self.assertEqual(answer.header("X-Varve-Revision"), str(revision))

    def test_result_has_exact_bytes(self):
        for case, stored, patch, expected in (
            (
                "numbers and order stay",
                b'{"z":1.10,"id":18446744073709551615,"a":1}',
                b'{"new":1E2,"a":2}',
                b'{"z":1.10,"id":18446744073709551615,"a":2,"new":1E2}',
            ),
            (
                "names match by meaning and keep their spelling",
                rb'{"\u0061":1,"/":2,"\ud83d\ude00":3}',
                '{"a":4,"\\/":5,"😀":null}'.encode(),
                rb'{"\u0061":4,"/":5}',
            ),
            (
                "the value's white space stays, and the patch's goes",
                b'{\n  "a": 1,\n  "b": 2,\n  "c": 3\n}\n',
                b' {"a": null, "b": [1, " "], "c": null}\n',
                b'{\n  "b": [1," "]\n}\n',
            ),
            ("a new object loses its nulls", b"{}", b'{"a":{"b":null}}', b'{"a":{}}'),
            ("an array keeps its nulls", b"{}", b'{"a":[{"b":null}]}', b'{"a":[{"b":null}]}'),
            ("an object replaces an array", b"[1]", b'{"a":1,"b":null}', b'{"a":1}'),
            ("null replaces the whole value", b'{"a":1}', b"null", b"null"),
            ("a name may be empty", b'{"":1}', b'{"":2}', b'{"":2}'),
            (
                "lone surrogates, as JavaScript writes them, stay",
                rb'{"\ud83d":"\ud83d"}',
                b'{"a":1}',
                rb'{"\ud83d":"\ud83d","a":1}',
            ),
            (
                "the deepest document",
                nested(DOCUMENT_LEVELS_MAX),
                nested(DOCUMENT_LEVELS_MAX, b"2"),
                nested(DOCUMENT_LEVELS_MAX, b"2"),
            ),
        ):
            with self.subTest(case):
                self.put(self.key("k"), stored)

                answer = self.patch(patch)

                self.assertEqual((answer.status, self.get(self.key("k"))), (200, expected))

    def test_key_may_be_in_query(self):
        self.put(self.key("k"), b"{}")

        self.request("PATCH", "/kv?key=%sk" % self.prefix, b'{"a":1}')

        self.assertEqual(self.get(self.key("k")), b'{"a":1}')

    def test_key_keeps_expiry(self):
        self.put(self.key("k"), b"{}", "?ttl_ms=9000500")
        before = self.get_item("k")

        self.patch(b'{"a":1}')
        self.batch([self.op("patch", "k", value={"b": 2})])

        after = self.get_item("k")
        self.assertEqual(self.get(self.key("k")), b'{"a":1,"b":2}')
        for field in ("expires_at", "expires_at_ms"):
            self.assertEqual(after.get(field), before.get(field))

    def test_patch_renews_modification_time(self):
        long_ago_ms = 1000
        self.batch([self.op("put", "k", value={}, encoding="json", modified_at_ms=long_ago_ms)])

        self.patch(b"{}")

        self.assertGreater(self.get_item("k")["modified_at_ms"], long_ago_ms)

    def test_missing_or_expired_key_is_not_created(self):
        self.put(self.key("expired"), b"{}", "?ttl_ms=20")
        self.daemon.until(lambda: self.get(self.key("expired")) is None)

        for name in ("missing", "expired"):
            for headers in ([], [("If-Match", '"1"')], [("If-None-Match", "*")]):
                with self.subTest(name, headers=headers):
                    self.assert_problem(self.patch(b"{}", headers, name), 404, "not_found")
                    self.assertIsNone(self.get(self.key(name)))

    def test_conditions_compare_current_revision(self):
        stale = self.put(self.key("k"), b"{}")
        current = self.put(self.key("k"), b"{}")

        for header in (
            ("If-Match", '"%d"' % stale),
            ("If-Match", 'W/"%d"' % current),
            ("If-None-Match", '"%d"' % current),
            ("If-None-Match", "*"),
        ):
            with self.subTest(header):
                problem = self.assert_patch_rejected(b"{}", 412, "precondition_failed", [header])
                self.assertEqual(problem["current_revision"], current)
        for header in (
            ("If-Match", '"%d", "%d-json"' % (stale, current)),
            ("If-Match", "*"),
            ("If-None-Match", '"%d"' % stale),
        ):
            with self.subTest(header):
                self.assertEqual(self.patch(b"{}", [header]).status, 200)

    def test_stored_value_must_be_json(self):
        """That holds even for a patch that replaces the whole value."""
        for case, stored in {
            "empty": b"",
            "text": b"hello",
            "truncated": b'{"a":1',
            "two values": b"{} {}",
            "a mistake in an untouched field": b'{"a":1,"b":[01]}',
            "not UTF-8": b'{"b":"\xff"}',
            "a duplicate name": rb'{"a":1,"\u0061":2}',
            "nested too deeply": nested(10_000),
        }.items():
            with self.subTest(case):
                self.put(self.key("k"), stored)

                self.assert_patch_rejected(b'{"a":2}', 409, "not_json")
                self.assert_patch_rejected(b"1", 409, "not_json")

    def test_malformed_patch_is_rejected(self):
        self.put(self.key("k"), b"{}")

        for body, names in (
            (b"", "empty"),
            (b'{"a":1,}', "line 1, column 8"),
            (b"{a:1}", "double quotes"),
            (rb'{"a":1,"\u0061":2}', "duplicate"),
            (rb'{"a":"\ud83d"}', "line 1"),
            (nested(DOCUMENT_LEVELS_MAX + 1), "nested too deeply"),
            (nested(10_000), "nesting"),
        ):
            with self.subTest(body[:20]):
                self.assert_patch_rejected(body, 400, "invalid_json", names=names)

    def test_json_media_types_are_accepted(self):
        self.put(self.key("k"), b"{}")

        for media_type in (
            MERGE_PATCH,
            "Application/Merge-Patch+JSON; charset=utf-8",
            "application/json",
            "application/x-www-form-urlencoded",
            "text/plain;charset=UTF-8",
        ):
            with self.subTest(media_type):
                self.assertEqual(self.patch(b"{}", [("Content-Type", media_type)]).status, 200)

    def test_other_media_types_get_accept_patch(self):
        revision = self.put(self.key("k"), b"{}")

        for media_type in (
            "application/json-patch+json",
            "application/octet-stream",
            MERGE_PATCH + "; charset=utf-16",
        ):
            with self.subTest(media_type):
                answer = self.patch(b"[]", [("Content-Type", media_type)])

                self.assert_problem(answer, 415, "unsupported_media_type")
                self.assertEqual(answer.header("Accept-Patch"), MERGE_PATCH)
        self.assertEqual(self.get_item("k")["revision"], revision)

    def test_result_may_reach_size_limit_but_not_exceed_it(self):
        self.daemon = start_own_daemon(self, "--max-value-bytes=1KiB")
        stored = b'{"a":"%s","b":1}' % (b"x" * (KIB - len('{"a":"","b":1}')))
        self.put(self.key("k"), stored)

        self.assertEqual(self.patch(b'{"b":2}').status, 200)
        problem = self.assert_patch_rejected(b'{"b":10}', 413, "value_too_large")
        self.assertEqual(problem["limit"], KIB)
        self.assert_batch_rejected([self.op("patch", "k", value={"b": 10})], 413, "value_too_large")
        self.assert_patch_rejected(b" " * KIB + b"{}", 413, "value_too_large", names="the patch")

    @pytest.mark.full_only
    def test_large_value_in_table_is_patched(self):
        """The request moves to a worker, both for the disk and for the size."""
        document = {"field %d" % number: number for number in range(100_000)}
        patch = {"field %d" % number: "new" for number in range(95_000, 105_000)}
        revision = self.put(self.key("k"), json.dumps(document).encode())
        self.flush()

        statuses = [
            self.patch({"small": 1}, [("If-Match", '"%d"' % revision)]).status,
            self.patch(patch).status,
        ]

        self.assertEqual(statuses, [200, 200])
        self.assertEqual(json.loads(self.get(self.key("k"))), document | {"small": 1} | patch)

    def test_change_feed_shows_put_of_whole_value(self):
        revision = self.put(self.key("k"), b'{"a":1}')

        self.patch(b'{"b":2}')

        target = "/changes?wait=0&encoding=json&since=%d&key=%sk" % (revision, self.prefix)
        (change,) = self.request("GET", target).json()["changes"]
        self.assertEqual((change["op"], change["value"]), ("put", {"a": 1, "b": 2}))

    def test_metrics_count_method(self):
        self.daemon = start_own_daemon(self)
        self.put(self.key("k"), b"{}")

        self.patch(b"{}")

        line = 'varve_http_requests_total{method="PATCH",route="/kv/:key",code="200"} 1\n'
        self.daemon.until(lambda: line in self.request("GET", "/metrics").body.decode())


class Batch(PatchCase):
    def test_patch_builds_on_earlier_operations(self):
        results = self.batch(
            [
                self.put_op("k", b'{"a":1.10}'),
                self.op("patch", "k", value={"b": "text"}),
                self.op("patch", "k", value={"c": None, "d": [None]}),
                self.op("get", "k", encoding="utf8"),
                self.op("patch", "k", value="a string"),
            ]
        )["results"]

        self.assertEqual(results[1], {"op": "patch"})
        self.assertEqual(results[3]["value"], '{"a":1.10,"b":"text","d":[null]}')
        self.assertEqual(self.get(self.key("k")), b'"a string"')

    def test_missing_key_fails_batch_like_check(self):
        ops = [self.put_op("other", b""), self.op("patch", "k", value={})]

        problem = self.assert_batch_rejected(ops, 412, "precondition_failed")

        self.assertEqual(problem["failed_ops"], [{"index": 1, "current_revision": ABSENT_REVISION}])
        self.assertEqual(self.scan_own_keys()["items"], [])

    def test_value_that_is_not_json_fails_batch(self):
        ops = [self.put_op("k", b"text"), self.op("patch", "k", value={})]

        self.assert_batch_rejected(ops, 409, "not_json", names="/ops/1")

        self.assertIsNone(self.get(self.key("k")))

    def test_patch_takes_only_key_and_value(self):
        for fields in ({}, {"value": {}, "ttl": 1}, {"value": "e30=", "encoding": "base64"}):
            with self.subTest(**fields):
                self.assert_batch_rejected([self.op("patch", "k", **fields)], 400, "invalid_body")

    def test_patched_values_of_one_batch_are_limited(self):
        """A patch copies its value into the commit, so a short request could take much memory."""
        self.daemon = start_own_daemon(self, "--max-value-bytes=2MiB", "--sync=false")
        self.put(self.key("k"), b"{}".ljust(2 * MIB))
        patch = self.op("patch", "k", value={})

        self.batch([patch])  # succeeds
        self.assert_batch_rejected([patch, patch], 413, "batch_too_large", names="/ops/1")


@pytest.mark.full_only
@pytest.mark.many_writers
class Contention(PatchCase):
    def test_64_clients_lose_no_update(self):
        assert_concurrent_patches(
            self, [self.daemon], self.prefix + "k", clients=64, rounds=budget_choose(3, 10, 100)
        )

    def test_one_patch_wins_each_revision(self):
        """All clients send If-Match with the same revision."""
        clients = 16
        for _ in range(budget_choose(3, 20, 500)):
            condition = [("If-Match", '"%d"' % self.put(self.key("k"), b"{}"))]

            statuses = run_in_threads(
                lambda client, headers=condition: self.patch({str(client): 1}, headers).status,
                clients,
            )

            self.assertEqual(sorted(statuses), [200] + [412] * (clients - 1))
            self.assertEqual(json.loads(self.get(self.key("k"))), {str(statuses.index(200)): 1})


class Scopes(AccessCase):
    def test_patch_needs_both_read_and_write(self):
        self.request("both", "PUT", "/raw/document", b"{}")
        batch = {"ops": [{"op": "patch", "key": "document", "value": {}}]}

        for request in (("PATCH", "/kv/document", b"{}"), ("POST", "/kv/batch", batch)):
            with self.subTest(request[0]):
                statuses = {
                    token: self.request(token, *request).status
                    for token in ("reader", "writer", "both")
                }

                self.assertEqual(statuses, {"reader": 403, "writer": 403, "both": 200})
