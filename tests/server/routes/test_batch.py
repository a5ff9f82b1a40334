"""Batches: all or nothing, one revision, gets that see earlier writes, pointers to errors."""

import json

import pytest

from constants import BATCH_OPS_MAX, BODY_BYTES_MAX, KEY_BYTES_MAX, MIB, VALUE_BYTES_MAX
from harness import JSON, RECENT_MS, b64, url64
from http_client import make_request
from route_case import ABSENT_REVISION, NDJSON, RouteCase, start_own_daemon

RESPONSE_BYTES_MAX = 32 * MIB  # LIMIT_BATCH_RESPONSE_BYTES
READ_BYTES_MAX = 256 * MIB  # WORK_READ_BYTES: the values that one request may read


class BatchCase(RouteCase):
    def assert_rejected_without_effect(self, document, status=400, pointer=None):
        """Sends `document` (JSON text, or what to encode) as a batch that must be refused, and
        must commit nothing. After a 400 the connection must stay open. One of the problem's errors
        must have this JSON `pointer`. Returns the problem."""
        body = document if isinstance(document, (str, bytes)) else json.dumps(document)
        before = self.scan_own_keys("&limit=1")

        assert_rejected = self.assert_rejected_but_open if status == 400 else self.assert_rejected
        problem = assert_rejected("POST", "/kv/batch", status, body, JSON)

        if pointer is not None:
            self.assertIn(pointer, [error["pointer"] for error in problem["errors"]])
            for error in problem["errors"]:
                self.assertTrue(error["detail"])
        after = self.scan_own_keys("&limit=1")
        for member in ("items", "revision"):
            self.assertEqual(before[member], after[member])
        return problem


class Largest(BatchCase):
    def test_a_value_may_have_the_largest_size_but_one_more_byte_fails_the_batch(self):
        self.addCleanup(self.delete, self.key("largest"))

        self.batch([self.put_op("largest", bytes(VALUE_BYTES_MAX))])
        ops = [self.put_op("small", b""), self.put_op("larger", bytes(VALUE_BYTES_MAX + 1))]
        self.assert_rejected_without_effect({"ops": ops}, status=413)

        self.assertEqual(len(self.get(self.key("largest"))), VALUE_BYTES_MAX)
        self.assertIsNone(self.get(self.key("small")))

    def test_a_batch_whose_response_would_be_too_large_writes_nothing(self):
        """In base64, the largest value takes two thirds of the limit: it fits once, not twice."""
        self.put(self.key("big"), bytes(VALUE_BYTES_MAX))
        self.addCleanup(self.delete, self.key("big"))
        get_big = self.op("get", "big")

        problem = self.assert_batch_rejected(
            [self.put_op("new", b""), get_big, get_big], 413, code="result_too_large"
        )

        self.assertEqual(problem["limit"], RESPONSE_BYTES_MAX)
        self.assertIsNone(self.get(self.key("new")))
        self.batch([get_big])  # succeeds

    def test_checks_that_read_too_much_fail_the_batch_but_a_key_counts_only_once(self):
        """With such large blocks, each value lies in the block of its key. So even a check of the
        revision has to read it."""
        self.daemon = start_own_daemon(self, "--block-bytes=1MiB", "--block-cache-bytes=1MiB")
        value = bytes(3 * MIB)
        names = ["r%d" % number for number in range(READ_BYTES_MAX // len(value) + 2)]
        checks = [
            self.op("check", name, revision=self.put(self.key(name), value, "?sync=false"))
            for name in names
        ]
        self.flush()

        for case, writes in (("only checks", []), ("with a put", [self.put_op("new", b"")])):
            with self.subTest(case):
                problem = self.assert_batch_rejected(checks + writes, 413, code="reads_too_large")

                self.assertEqual(problem["limit"], READ_BYTES_MAX)
                self.assertIsNone(self.get(self.key("new")))
                self.batch([checks[0]] * 100 + writes)  # even more checks succeed, if of one key


@pytest.mark.concurrent
@pytest.mark.quick
class Batch(BatchCase):
    # Batches that are applied.

    def test_puts_and_deletes_are_applied_and_each_has_a_result(self):
        self.put(self.key("old"), b"x")

        answer = self.batch(
            [self.put_op("a", b"1"), self.put_op("b", b"\0\xff"), self.op("delete", "old")]
        )

        self.assertEqual(answer["results"], [{"op": "put"}, {"op": "put"}, {"op": "delete"}])
        self.assertEqual(self.get(self.key("a")), b"1")
        self.assertEqual(self.get(self.key("b")), b"\0\xff")
        self.assertIsNone(self.get(self.key("old")))

    def test_all_writes_of_a_batch_share_one_new_revision(self):
        earlier = self.put(self.key("other"), b"")

        revision = self.batch(
            [self.put_op("a", b"1"), self.put_op("b", b"2"), self.op("delete", "c")]
        )["revision"]

        later = self.put(self.key("other"), b"")
        self.assertTrue(earlier < revision < later, (earlier, revision, later))
        self.assertEqual([self.get_item(name)["revision"] for name in "ab"], [revision, revision])

    def test_a_get_returns_the_item_or_says_that_it_is_absent(self):
        revision = self.put(self.key("a"), b"1")

        found, absent = self.batch([self.op("get", "a"), self.op("get", "absent")])["results"]

        self.assertEqual(
            found,
            {
                "op": "get",
                "found": True,
                "value": b64(b"1"),
                "encoding": "base64",
                "revision": revision,
                "modified_at_ms": RECENT_MS,
            },
        )
        self.assertEqual(absent, {"op": "get", "found": False})

    def test_a_get_sees_the_writes_before_it_in_its_batch_but_not_those_after_it(self):
        self.put(self.key("a"), b"old")
        get_a = self.op("get", "a")

        answer = self.batch(
            [
                get_a,
                self.put_op("a", b"1"),
                get_a,
                self.op("delete", "a"),
                get_a,
                self.put_op("a", b"2"),
                get_a,
                self.op("get", "b"),
                self.put_op("b", b"3"),
            ]
        )

        gets = [result for result in answer["results"] if result["op"] == "get"]
        self.assertEqual(
            [(got["found"], got.get("value")) for got in gets],
            [
                (True, b64(b"old")),
                (True, b64(b"1")),
                (False, None),
                (True, b64(b"2")),
                (False, None),
            ],
        )
        old, own = gets[:2]
        self.assertLess(old["revision"], answer["revision"])
        self.assertEqual(own["revision"], answer["revision"])
        self.assertEqual(self.get(self.key("a")), b"2")

    def test_the_last_write_of_each_key_wins(self):
        self.batch(
            [
                self.put_op("a", b"1"),
                self.put_op("a", b"2"),
                self.put_op("b", b"1"),
                self.op("delete", "b"),
                self.op("delete", "c"),
                self.put_op("c", b"9"),
            ]
        )

        self.assertEqual([self.get(self.key(name)) for name in "abc"], [b"2", None, b"9"])

    def test_a_reading_batch_commits_nothing(self):
        self.put(self.key("a"), b"1")

        first = self.batch([self.op("get", "a")])["revision"]
        second = self.batch([self.op("get", "a"), self.op("get", "b")])["revision"]

        store_revision = self.scan("limit=1")["revision"]
        self.assertEqual((first, second), (store_revision, store_revision))

    def test_a_reading_batch_may_ask_for_a_sync(self):
        (got,) = self.batch([self.op("get", "absent")], "?sync=true")["results"]

        self.assertIs(got["found"], False)

    def test_each_put_names_its_own_encoding(self):
        self.batch(
            [
                self.op("put", "a", value="é", encoding="utf8"),
                self.op("put", "b", value=b64(b"hi"), encoding="base64"),
            ]
        )

        self.assertEqual(self.get(self.key("a")), "é".encode())
        self.assertEqual(self.get(self.key("b")), b"hi")

    def test_key64_names_a_binary_key_in_a_put_a_get_and_a_delete(self):
        key = self.key() + b"\0\xff"

        _, got = self.batch(
            [
                {"op": "put", "key64": url64(key), "value": b64(b"v")},
                {"op": "get", "key64": url64(key)},
            ]
        )["results"]
        self.assertEqual(got["value"], b64(b"v"))
        self.assertEqual(self.get(key), b"v")

        self.batch([{"op": "delete", "key64": url64(key)}])
        self.assertIsNone(self.get(key))

    def test_key64_may_also_name_a_text_key(self):
        self.batch([{"op": "put", "key64": url64(self.key("t")), "value": ""}])

        self.assertEqual(self.get(self.key("t")), b"")

    def test_json_escapes_in_a_key_are_decoded(self):
        for name in ('"', "\\", "\n", "\x01", "é", "😀", "/"):
            self.batch([self.put_op(name, name.encode())])

            self.assertEqual(self.get(self.key(name)), name.encode())

    def test_a_value_may_be_empty(self):
        self.batch([self.put_op("a", b"")])

        self.assertEqual(self.get(self.key("a")), b"")

    # Limits.

    def test_a_key_may_have_the_largest_size_but_not_one_byte_more(self):
        key = self.prefix.ljust(KEY_BYTES_MAX, "x")

        self.batch([{"op": "put", "key": key, "value": ""}])

        self.assertEqual(self.get(key.encode()), b"")
        self.assert_rejected_without_effect(
            {"ops": [{"op": "put", "key": key + "x", "value": ""}]}, pointer="/ops/0/key"
        )

    def test_the_largest_number_of_operations_is_applied_as_one_commit(self):
        ops = [self.put_op("%05d" % number, b"%d" % number) for number in range(BATCH_OPS_MAX)]

        answer = self.batch(ops)

        self.assertEqual(answer["results"], [{"op": "put"}] * BATCH_OPS_MAX)
        last_items = self.scan_own_keys("&limit=1000&reverse=true")["items"]
        self.assertEqual(last_items[0]["value"], ops[-1]["value"])
        self.assertEqual({item["revision"] for item in last_items}, {answer["revision"]})

    def test_one_operation_too_many_is_refused_with_both_numbers(self):
        ops = [self.put_op("a", b"")] * (BATCH_OPS_MAX + 1)

        problem = self.assert_rejected_without_effect({"ops": ops}, status=413)

        self.assertEqual((problem["limit"], problem["actual"]), (BATCH_OPS_MAX, BATCH_OPS_MAX + 1))

    def test_a_body_over_its_limit_is_refused_before_it_is_sent(self):
        conn = self.enterContext(self.connect())

        conn.send(make_request("POST", "/kv/batch", None, [("Content-Length", BODY_BYTES_MAX + 1)]))

        answer = conn.response()
        problem = self.assert_problem(answer, 413)
        self.assertEqual(
            (problem["limit"], problem["actual"]), (BODY_BYTES_MAX, BODY_BYTES_MAX + 1)
        )
        self.assertTrue(answer.says_close(), answer)  # the server will not read that body
        self.assertTrue(conn.wait_closed())

    def test_many_small_results_also_count_towards_the_limit_of_the_response(self):
        value, gets = bytes(8000), BATCH_OPS_MAX - 1
        self.assertGreater(gets * len(value), RESPONSE_BYTES_MAX)
        self.put(self.key("a"), value)

        ops = [self.put_op("new", b"")] + [self.op("get", "a")] * gets
        self.assert_batch_rejected(ops, 413, code="result_too_large")

        self.assertIsNone(self.get(self.key("new")))

    # Malformed batches.

    def test_a_document_without_a_list_of_operations_is_refused(self):
        for document in (
            {"ops": []},
            {},
            {"ops": {}},
            {"ops": None},
            {"ops": "put"},
            [],
            "1",
            "null",
        ):
            self.assert_rejected_without_effect(document)

    def test_the_error_points_at_an_operation_that_is_no_object(self):
        for op in (None, 1, "put", [], True):
            self.assert_rejected_without_effect(
                {"ops": [self.put_op("a", b""), op]}, pointer="/ops/1"
            )

    def test_the_error_points_at_an_unknown_kind_of_operation(self):
        for kind in ("PUT", "set", "", None, 1, "range"):
            ops = [self.put_op("a", b""), self.op(kind, "b", value="")]
            self.assert_rejected_without_effect({"ops": ops}, pointer="/ops/1/op")

    def test_the_error_points_at_a_value_that_is_not_canonical_base64(self):
        valid = [self.put_op("a", b"1"), self.put_op("b", b"2"), self.op("delete", "c")]

        for value in ("YQ", "YR==", "Y Q=", None, 1, [], "é"):
            self.assert_rejected_without_effect(
                {"ops": valid + [self.op("put", "d", value=value)]}, pointer="/ops/3/value"
            )

    def test_the_error_points_at_a_key_that_is_empty_too_long_or_no_string(self):
        for key in ("", None, 1, [], "x" * (KEY_BYTES_MAX + 1)):
            ops = [self.put_op("a", b""), {"op": "put", "key": key, "value": ""}]
            self.assert_rejected_without_effect({"ops": ops}, pointer="/ops/1/key")

    def test_a_text_key_with_a_nul_is_refused(self):
        self.assert_rejected_without_effect({"ops": [self.put_op("a\0b", b"")]})

    def test_the_error_points_at_a_key64_that_is_no_valid_key_in_base64url(self):
        for key64 in (
            "",
            "Y",
            "YQ=",
            "YR",
            "a+b/",
            "a b",
            None,
            1,
            url64(b"x" * (KEY_BYTES_MAX + 1)),
        ):
            self.assert_rejected_without_effect(
                {"ops": [{"op": "delete", "key64": key64}]}, pointer="/ops/0/key64"
            )

    def test_an_operation_needs_exactly_one_of_key_and_key64(self):
        for op in (
            {"op": "delete", "key": "a", "key64": "YQ"},
            {"op": "delete"},
            {"op": "put", "value": ""},
            {"op": "get"},
        ):
            problem = self.assert_rejected_without_effect({"ops": [self.put_op("a", b""), op]})

            self.assertTrue(
                any(error["pointer"].startswith("/ops/1") for error in problem["errors"]), problem
            )

    def test_a_put_without_a_value_is_refused(self):
        problem = self.assert_rejected_without_effect({"ops": [self.op("put", "a")]})

        self.assertTrue(problem["errors"][0]["pointer"].startswith("/ops/0"), problem)

    def test_the_error_points_at_an_unknown_encoding(self):
        for encoding in ("hex", "", 1, "utf-16"):
            op = self.op("put", "a", value="", encoding=encoding)
            self.assert_rejected_without_effect({"ops": [op]}, pointer="/ops/0/encoding")

    def test_a_member_that_the_operation_does_not_take_is_refused(self):
        for op in (
            self.op("put", "a", value="", colour=1),
            self.op("delete", "a", value=""),
            self.op("get", "a", value=""),
            self.op("delete", "a", colour=None),
        ):
            problem = self.assert_rejected_without_effect({"ops": [op]})

            self.assertTrue(problem["errors"][0]["pointer"].startswith("/ops/0"), problem)

    def test_an_unknown_member_beside_ops_is_refused(self):
        self.assert_rejected_without_effect({"ops": [self.put_op("a", b"")], "colour": 1})

    def test_a_repeated_member_is_refused(self):
        put = json.dumps(self.put_op("a", b""))

        self.assert_rejected_without_effect('{"ops":[%s],"ops":[%s]}' % (put, put))
        self.assert_rejected_without_effect('{"ops":[%s,"op":"put"}]}' % put.removesuffix("}"))

    def test_text_after_the_document_is_refused(self):
        body = json.dumps({"ops": [self.put_op("a", b"")]})

        for tail in ("x", "{}", ",", "\0", body):
            self.assert_rejected_without_effect(body + tail)

    def test_a_body_that_is_not_valid_json_is_refused(self):
        for mistake, bodies in {
            "empty": ["", " "],
            "incomplete": ["{", '{"ops":[', '{"ops":[{"op":"put"'],
            "nested too deeply": ["[" * 100000, '{"ops":' * 1000],
            "not UTF-8": [b'{"ops":[{"op":"put","key":"\xff","value":""}]}'],
            "a lone surrogate": [r'{"ops":[{"op":"put","key":"\ud800","value":""}]}'],
        }.items():
            for body in bodies:
                with self.subTest(mistake, body=body[:50]):
                    self.assert_rejected_without_effect(body)

    def test_one_invalid_operation_at_any_place_stops_all_others(self):
        for invalid_index in (0, 50, 99):  # the first, one in the middle, and the last
            ops = [self.put_op("%02d" % number, b"") for number in range(100)]
            ops[invalid_index]["value"] = "?"  # not base64

            self.assert_rejected_without_effect(
                {"ops": ops}, pointer="/ops/%d/value" % invalid_index
            )

        self.assertEqual(self.scan_own_keys()["items"], [])

    def test_a_body_that_breaks_both_json_and_the_schema_gets_a_stable_error_code(self):
        """Programs test the code. invalid_body blames the schema, here for the unknown member "x",
        and invalid_json blames the syntax, which includes repeating a known member."""
        put, batch = ("PUT", "/kv/a"), ("POST", "/kv/batch")
        ops = '"ops":[{"op":"get","key":"a"}]'
        cases = {
            "invalid_body": [
                ("x is repeated", put, '{"value":"","x":1,"x":2}'),
                ("x is repeated in an op", batch, '{"ops":[{"op":"get","key":"a","x":1,"x":2}]}'),
                ("x is repeated beside ops", batch, '{"x":1,%s,"x":2}' % ops),
                ("x beside ops has a malformed value", batch, '{%s,"x":tru}' % ops),
                ("a name beside ops has a NUL", batch, r'{%s,"ops\u0000":1}' % ops),
            ],
            "invalid_json": [
                ("ttl is repeated", put, '{"value":"","ttl":1,"ttl":2}'),
                ("a member within x is repeated", put, '{"value":"","x":{"a":1,"a":2}}'),
                ("a name in a put has a NUL", put, r'{"value":"","x\u0000":1}'),
                ("key is repeated", batch, '{"ops":[{"op":"get","key":"a","key":"b"}]}'),
                ("ops is repeated", batch, "{%s,%s}" % (ops, ops)),
                ("the body is cut off after x", batch, '{%s,"x":1' % ops),
            ],
        }

        for code, examples in cases.items():
            for mistake, route, body in examples:
                with self.subTest(mistake):
                    self.assert_problem(self.request(*route, body, JSON), 400, code)

    # Media types and parameters.

    def test_a_body_without_a_type_or_with_that_of_curl_or_fetch_is_read_as_json(self):
        body = json.dumps({"ops": [self.put_op("a", b"")]})

        for headers in (
            [],
            [("Content-Type", "application/x-www-form-urlencoded")],
            [("Content-Type", "text/plain;charset=UTF-8")],
            [("Content-Type", "application/json; charset=utf-8")],
        ):
            self.assertEqual(self.request("POST", "/kv/batch", body, headers).status, 200, headers)

    def test_another_content_type_gets_415(self):
        body = json.dumps({"ops": [self.put_op("a", b"")]})

        for kind in ("text/html", "application/octet-stream", "application/xml"):
            self.assert_rejected("POST", "/kv/batch", 415, body, [("Content-Type", kind)])

    def test_a_client_that_does_not_accept_json_gets_406(self):
        body = json.dumps({"ops": [self.put_op("a", b"")]})

        self.assertEqual(self.request("POST", "/kv/batch", body, [("Accept", "*/*")]).status, 200)
        for accept in ("application/octet-stream", "text/html"):
            self.assert_rejected("POST", "/kv/batch", 406, body, [("Accept", accept)])

    def test_sync_may_be_true_or_false(self):
        for query in ("?sync=true", "?sync=false"):
            self.batch([self.put_op("a", b"")], query)  # succeeds

    def test_an_invalid_parameter_is_refused_and_named(self):
        body = json.dumps({"ops": [self.put_op("a", b"")]})

        for query, parameter in (
            ("?sync=maybe", "sync"),
            ("?colour=1", "colour"),
            ("?raw", "raw"),
            ("?key=a", "key"),
            ("?sync=true&sync=true", "sync"),
        ):
            self.assert_rejected("POST", "/kv/batch" + query, 400, body, names=parameter)

    # Batches in NDJSON, with an operation on each line.

    def test_ndjson_may_end_its_lines_in_either_way_and_needs_no_last_line_feed(self):
        ops = [
            self.put_op("a", b"1"),
            self.op("get", "a"),
            self.op("delete", "b"),
            self.op("check", "c", revision=ABSENT_REVISION),
        ]
        lines = [json.dumps(op) for op in ops]

        for body in ("\n".join(lines), "\n".join(lines) + "\n", "\r\n".join(lines)):
            answer = self.post_ndjson_batch(body)

            self.assertEqual(answer.status, 200, answer)
            self.assertEqual(answer.header("Content-Type"), "application/json")
            results = answer.json()["results"]
            self.assertEqual([result["op"] for result in results], [op["op"] for op in ops])
            # The get has seen the put of its own batch.
            self.assertEqual(results[1]["revision"], answer.json()["revision"])

    def test_ndjson_needs_exactly_one_document_on_each_line(self):
        put = self.put_op("a", b"1")
        line = json.dumps(put)
        mistakes = {
            "no line": "",
            "only an empty line": "\n",
            "an empty line at the end": line + "\n\n",
            "an empty line at the start": "\n" + line,
            "a blank line in between": line + "\n  \n" + line,
            "two documents on a line": line + line,
            "a line that is not JSON": line + "\nx",
            "a document on several lines": json.dumps(put, indent=1),
        }

        for mistake, body in mistakes.items():
            with self.subTest(mistake):
                self.assert_problem(self.post_ndjson_batch(body), 400, "invalid_json")

        self.assertIsNone(self.get(self.key("a")))

    def test_errors_in_ndjson_point_at_each_invalid_line_as_if_it_were_in_ops(self):
        lines = [json.dumps(self.put_op("a", b"1")), '{"op":"get"}', '{"op":"x"}']

        answer = self.post_ndjson_batch("\n".join(lines) + "\n")

        problem = self.assert_problem(answer, 400, "invalid_body")
        self.assertEqual([error["pointer"] for error in problem["errors"]], ["/ops/1", "/ops/2/op"])
        self.assertIsNone(self.get(self.key("a")))

    def test_ndjson_has_the_same_limit_on_operations(self):
        line = json.dumps(self.put_op("a", b"1")) + "\n"

        answer = self.post_ndjson_batch(line * (BATCH_OPS_MAX + 1))

        self.assert_problem(answer, 413, "batch_too_large")
        self.assertIsNone(self.get(self.key("a")))

    def test_a_failed_check_in_ndjson_names_its_line_and_stops_the_batch(self):
        ops = [self.put_op("a", b""), self.op("check", "absent", revision=7)]

        answer = self.post_ndjson_batch("\n".join(map(json.dumps, ops)))

        problem = self.assert_problem(answer, 412, "precondition_failed")
        self.assertEqual(problem["failed_ops"], [{"index": 1, "current_revision": ABSENT_REVISION}])
        self.assertIsNone(self.get(self.key("a")))

    def test_the_error_names_the_right_media_type_if_ndjson_is_sent_as_json(self):
        line = json.dumps(self.put_op("a", b"")) + "\n"
        exported_item = json.dumps({"key64": "YQ", "value": ""})

        for body in (line, line + line, exported_item):
            for headers in ([], JSON):
                self.assert_rejected(
                    "POST", "/kv/batch", 400, body, headers, names="application/x-ndjson"
                )

    def test_a_put_of_one_key_does_not_take_ndjson(self):
        self.assert_rejected("PUT", self.kv_path("a"), 415, b'{"value":""}', NDJSON)

    # Imports: the stream of GET /kv/range is a batch in NDJSON too.

    def test_an_export_in_any_encoding_is_imported_with_only_the_revisions_changed(self):
        self.batch(
            [
                self.put_op("binary", b"\0\xff"),
                self.put_op("json", b" [1] "),
                self.put_op("expiring", b"short-lived") | {"ttl": 5000},
            ]
        )
        self.put(self.key() + b"\xff", b"a binary key")
        keys = [self.key("binary"), self.key("json"), self.key("expiring"), self.key() + b"\xff"]

        def items_without_revisions():
            return [item | {"revision": None} for item in self.scan_own_keys()["items"]]

        for query in ("", "&encoding=utf8", "&encoding=json"):
            before, export = items_without_revisions(), self.export_own_keys(query)
            for key in keys:
                self.delete(key)

            answer = self.post_ndjson_batch(export)

            self.assertEqual(
                (answer.status, answer.json()["results"]), (200, [{"op": "put"}] * len(keys))
            )
            self.assertEqual(items_without_revisions(), before)

    def test_no_line_break_in_a_key_or_value_splits_a_line_of_an_export(self):
        """Otherwise a value could forge an item. These are all the characters at which Python's
        str.splitlines splits. The long values take another path, because they are sent in parts."""
        values = [b'[\r{"key":"forged"}\r]']
        for line_break in "\n\r\v\f\x1c\x1d\x1e\x85\u2028\u2029":
            values += [('"a%sb"' % line_break).encode(), ("a" + line_break * 100000).encode()]
        self.batch([self.put_op("\u2028\x85%02d" % n, value) for n, value in enumerate(values)])

        for encoding in ("utf8", "json"):
            *items, _ = self.export_own_keys("&encoding=" + encoding).decode().splitlines()

            self.assertTrue([json.loads(item)["value"].encode() for item in items] == values)

    def export_two_items(self):
        """Returns the three lines of an export of "a" and "b", of which the last has the count."""
        self.batch([self.put_op("a", b"1"), self.put_op("b", b"2")])
        return self.export_own_keys().splitlines(keepends=True)

    def test_an_import_needs_no_last_line_or_one_with_the_right_count(self):
        item_a, item_b, _ = self.export_two_items()

        for body, imported in (
            (item_a, 1),
            (item_a + item_b, 2),
            (b'{"count":0}', 0),
            (item_a + b'{"count":1}', 1),
        ):
            answer = self.post_ndjson_batch(body)

            self.assertEqual((answer.status, len(answer.json()["results"])), (200, imported), body)

    def test_an_import_writes_nothing_if_its_last_line_does_not_match_its_items(self):
        item_a, _, count_of_two = self.export_two_items()
        self.delete(self.key("a"))

        for mistake, last_line, member in (
            ("an item is missing", count_of_two, "count"),
            ("there is an item too many", b'{"count":0}', "count"),
            ("the count is a string", b'{"count":"1"}', "count"),
            ("the count is null", b'{"count":null}', "count"),
            ("the line is also an item", b'{"count":1,"key":"a"}', "key"),
        ):
            with self.subTest(mistake):
                answer = self.post_ndjson_batch(item_a + last_line)
                problem = self.assert_problem(answer, 400, "invalid_body")
                self.assertEqual(problem["errors"][0]["pointer"], "/ops/1/" + member)

        self.assertIsNone(self.get(self.key("a")))

    def test_an_import_is_refused_if_the_line_with_the_count_comes_before_its_items(self):
        item_a, _, count_of_two = self.export_two_items()

        self.assert_problem(self.post_ndjson_batch(count_of_two), 400, "invalid_body")
        self.assert_problem(self.post_ndjson_batch(count_of_two + item_a), 400, "invalid_body")

    def test_an_export_that_a_limit_has_truncated_is_not_imported(self):
        self.batch([self.put_op("a", b"1"), self.put_op("b", b"2")])

        answer = self.post_ndjson_batch(self.export_own_keys("&limit=1"))

        problem = self.assert_problem(answer, 400, "invalid_body")
        self.assertEqual(problem["errors"][0]["pointer"], "/ops/1/truncated")

    def test_an_export_without_values_is_not_imported(self):
        self.put(self.key("b"), b"2")

        answer = self.post_ndjson_batch(self.export_own_keys("&keys_only=true"))

        self.assert_problem(answer, 400, "invalid_body")

    def test_importing_an_item_that_has_expired_removes_the_old_value(self):
        self.put(self.key("a"), b"old")
        in_2001 = 1_000_000_000
        item = {"key": self.prefix + "a", "value": "", "revision": 1, "expires_at": in_2001}

        answer = self.post_ndjson_batch(json.dumps(item) + "\n" + json.dumps(self.op("get", "a")))

        self.assertEqual(answer.json()["results"], [{"op": "put"}, {"op": "get", "found": False}])
        self.assertIsNone(self.get(self.key("a")))
