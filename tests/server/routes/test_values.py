"""Values as JSON and as raw bytes, in requests and responses, and the responses to invalid ones."""

import json

import pytest

from constants import KIB, MIB, VALUE_BYTES_MAX
from harness import JSON, RAW, RECENT_MS, b64, percent
from route_case import RouteCase

pytestmark = pytest.mark.quick

JSON_DEPTH_MAX = 64  # LIMIT_JSON_DEPTH
TYPE_OF_FETCH = [("Content-Type", "text/plain;charset=UTF-8")]  # its default for a string

TEXTS = (
    "",
    "plain",
    "é",
    "日本語",
    "😀",
    "\x01\x02\x1f",
    '"\\/\b\f\n\r\t',
    "\x7f",
    "\u2028",
    "\ufeff",
    "\ufffe\uffff",
    "\U0010ffff",
    "</script>",
)
NOT_TEXT = (
    b"\0",
    b"a\0b",  # NUL
    b"\xff",
    b"\x80",  # no first byte of a character
    b"\xc0\x80",
    b"\xc1\xbf",
    b"\xe0\x80\x80",
    b"\xf0\x80\x80\x80",  # overlong
    b"\xed\xa0\x80",
    b"\xed\xbf\xbf",  # surrogates
    b"\xf4\x90\x80\x80",
    b"\xf5\x80\x80\x80",  # above U+10FFFF
    b"\xe2\x82",
    b"abc\xf0\x9f\x98",
)  # incomplete


def counting_bytes(size):
    """Returns this many bytes: 0, 1, ..., 255, 0, 1, ..."""
    return (bytes(range(256)) * (size // 256 + 1))[:size]


def nested_arrays(depth):
    return "[" * depth + "]" * depth


class ReadJson(RouteCase):
    def test_a_get_returns_the_key_its_value_in_base64_its_revision_and_its_time(self):
        revision = self.put(self.key("user/1"), b"hi")

        answer = self.request("GET", self.kv_path("user/1"))

        self.assertEqual(answer.status, 200)
        self.assertEqual(answer.header("Content-Type").split(";")[0], "application/json")
        self.assertEqual(
            answer.json(),
            {
                "key": self.prefix + "user/1",
                "value": b64(b"hi"),
                "encoding": "base64",
                "revision": revision,
                "modified_at_ms": RECENT_MS,
            },
        )

    def test_the_etag_is_the_revision_with_a_suffix_for_the_representation(self):
        revision = self.put(self.key(), b"v")

        for query, etag_format in (
            ("", '"%d-json"'),
            ("?encoding=base64", '"%d-json"'),
            ("?encoding=utf8", '"%d-utf8"'),
            ("?raw", '"%d"'),
        ):
            answer = self.request("GET", self.kv_path() + query)

            self.assertEqual(answer.header("ETag"), etag_format % revision, query)
            self.assertEqual(answer.header("X-Varve-Revision"), str(revision), query)

    def test_an_absent_key_has_neither_an_etag_nor_a_revision(self):
        for query in ("", "?raw", "?encoding=utf8"):
            answer = self.request("GET", self.kv_path("absent") + query)

            self.assert_problem(answer, 404)
            self.assertIsNone(answer.header("ETag"))
            self.assertIsNone(answer.header("X-Varve-Revision"))

    def test_base64_of_any_size_is_padded_and_has_no_line_breaks(self):
        for size in (*range(80), 255, 256, 1000, 4 * KIB - 1, 4 * KIB, 64 * KIB + 1):
            self.put(self.key(), counting_bytes(size))

            self.assertEqual(self.get_item()["value"], b64(counting_bytes(size)), size)

    def test_with_encoding_utf8_any_text_comes_as_text(self):
        for text in TEXTS:
            self.put(self.key(), text.encode())

            item = self.request("GET", self.kv_path() + "?encoding=utf8").json()

            self.assertEqual((item["value"], item["encoding"]), (text, "utf8"))

    def test_with_encoding_utf8_a_value_that_is_no_text_still_comes_in_base64(self):
        for value in NOT_TEXT:
            self.put(self.key(), value)

            item = self.request("GET", self.kv_path() + "?encoding=utf8").json()

            self.assertEqual((item["value"], item["encoding"]), (b64(value), "base64"))

    def test_each_put_or_delete_of_any_key_gets_a_higher_revision(self):
        keys = [self.key("k%d" % (number % 3)) for number in range(50)]
        revisions = []

        for first in range(0, len(keys), 5):
            *written, deleted = keys[first : first + 5]
            revisions += [self.put(key, b"v") for key in written] + [self.delete(deleted)]

        self.assertEqual(revisions, sorted(set(revisions)))

    def test_a_key_has_the_revision_of_its_own_last_write_and_not_that_of_the_store(self):
        revision_a = self.put(self.key("a"), b"1")
        revision_b = self.put(self.key("b"), b"1")

        self.assertEqual(self.get_item("a")["revision"], revision_a)
        self.assertEqual(self.get_item("b")["revision"], revision_b)


class ReadRaw(RouteCase):
    def test_raw_returns_only_the_bytes_of_the_value(self):
        value = counting_bytes(1000)
        self.put(self.key(), value)

        answer = self.request("GET", self.kv_path() + "?raw")

        self.assertEqual((answer.status, answer.body), (200, value))
        self.assertEqual(answer.header("Content-Type"), "application/octet-stream")
        self.assertEqual(answer.header("X-Content-Type-Options"), "nosniff")
        self.assertEqual(answer.header("Content-Length"), str(len(value)))

    def test_raw_together_with_an_encoding_is_refused(self):
        for query in ("?raw&encoding=utf8", "?encoding=base64&raw"):
            self.assert_rejected_but_open("GET", self.kv_path() + query, 400)

    def test_the_parameter_raw_takes_no_value(self):
        self.assert_rejected_but_open("GET", self.kv_path() + "?raw=1", 400, names="raw")

    def test_a_byte_range_is_ignored_under_kv(self):
        self.put(self.key(), b"0123456789")

        for asked in ("bytes=0-3", "bytes=-2", "bytes=99-", "junk"):
            answer = self.request("GET", self.kv_path() + "?raw", headers=[("Range", asked)])

            self.assertEqual((answer.status, answer.body), (200, b"0123456789"), asked)

    def test_raw_may_come_before_or_after_a_key_in_the_query(self):
        self.put(self.key(), b"v")

        for query in ("key=" + percent(self.key()) + "&raw", "raw&key=" + percent(self.key())):
            self.assertEqual(self.request("GET", "/kv?" + query).body, b"v")


class PutJson(RouteCase):
    def put_body(self, body, headers=JSON, query=""):
        """Sends a PUT for this test's key, which must succeed. Returns the response."""
        answer = self.request("PUT", self.kv_path() + query, body, headers)
        self.assertEqual(answer.status, 200, (body[:80], headers, answer))
        return answer

    def assert_each_body_rejected(self, bodies):
        """Each PUT must get a 400, keep its connection open, and leave the value as it is."""
        self.put(self.key(), b"before")
        for body in bodies:
            with self.subTest(body=body[:80]):
                self.assert_rejected_but_open("PUT", self.kv_path(), 400, body)
        self.assertEqual(self.get(self.key()), b"before")

    # Bodies that are accepted.

    def test_a_put_decodes_base64_by_default_and_returns_the_key_and_its_revision(self):
        answer = self.put_body('{"value":"%s"}' % b64(b"hi"))

        revision = int(answer.header("X-Varve-Revision"))
        self.assertEqual(answer.json(), {"key": self.prefix, "revision": revision})
        self.assertEqual(self.get(self.key()), b"hi")

    def test_the_member_encoding_decides_how_the_same_value_is_read(self):
        self.put_body('{"value":"aGk=","encoding":"base64"}')
        self.assertEqual(self.get(self.key()), b"hi")

        self.put_body('{"encoding":"utf8","value":"aGk="}')
        self.assertEqual(self.get(self.key()), b"aGk=")

    def test_any_text_is_stored_as_utf8_whether_it_is_escaped_or_not(self):
        for text in TEXTS:
            for escaped in (True, False):
                body = json.dumps({"value": text, "encoding": "utf8"}, ensure_ascii=escaped)

                self.put_body(body.encode())

                self.assertEqual(self.get(self.key()), text.encode())

    def test_base64_of_any_size_is_decoded(self):
        for size in (*range(20), 71, 72, 73, 1000):
            self.put_body('{"value":"%s"}' % b64(counting_bytes(size)))

            self.assertEqual(self.get(self.key()), counting_bytes(size))

    def test_a_put_gets_200_whether_it_creates_the_key_or_replaces_it(self):
        for _ in ("creates", "replaces"):
            self.assertEqual(self.request("PUT", self.kv_path(), {"value": ""}).status, 200)

    def test_white_space_around_and_within_the_document_is_ignored(self):
        self.put_body(' \r\n\t{ "value" : "%s" }\r\n ' % b64(b"hi"))

        self.assertEqual(self.get(self.key()), b"hi")

    def test_a_body_without_a_type_or_with_that_of_curl_is_read_as_json(self):
        for kind in (
            None,
            "application/x-www-form-urlencoded",
            "application/json; charset=utf-8",
            "Application/JSON",
            "application/json;charset=UTF-8",
        ):
            self.delete(self.key())

            self.put_body('{"value":"%s"}' % b64(b"hi"), [("Content-Type", kind)] if kind else [])

            self.assertEqual(self.get(self.key()), b"hi", kind)

    def test_an_envelope_in_plain_text_gives_its_value_and_its_time_to_live(self):
        self.put_body('{"value":"Ada","encoding":"utf8","ttl":3600}', TYPE_OF_FETCH)

        self.assertEqual(self.get(self.key()), b"Ada")
        self.assertIn("expires_at", self.get_item())

    def test_plain_text_that_is_no_envelope_is_refused_with_the_ways_to_send_a_raw_value(self):
        for name, query, body in (
            ("a word", "", "Ada"),
            ("a word with a time to live", "?ttl=60", "Ada"),
            ("nothing", "", ""),
            ("a template", "", "{{name}}"),
            ("a byte order mark", "", "\ufeffAda"),
            ("a document", "", '{"name":"Ada"}'),
            ("a document whose error is long", "", '{"%s":1}' % ("é" * 200)),
        ):
            with self.subTest(name):
                problem = self.assert_rejected(
                    "PUT", self.kv_path() + query, 400, body.encode(), TYPE_OF_FETCH
                )

                self.assertRegex(problem["detail"], "/raw/.*application/octet-stream")

    def test_a_batch_of_another_type_is_refused_with_the_types_that_would_work(self):
        problem = self.assert_rejected(
            "POST", "/kv/batch", 415, "Ada", [("Content-Type", "text/csv")]
        )

        for kind in ("text/csv", "application/json", "application/x-ndjson"):
            self.assertIn(kind, problem["detail"])

    def test_sync_may_be_true_or_false(self):
        for query in ("?sync=true", "?sync=false"):
            self.put_body('{"value":"%s"}' % b64(query.encode()), query=query)

            self.assertEqual(self.get(self.key()), query.encode())

    def test_the_largest_value_can_be_written_and_read_as_json(self):
        value = counting_bytes(VALUE_BYTES_MAX)
        self.addCleanup(self.delete, self.key())

        self.put_body('{"value":"%s"}' % b64(value))

        self.assertTrue(self.get(self.key()) == value, "the raw value differs")
        self.assertTrue(self.get_item()["value"] == b64(value), "the value in JSON differs")

    # The encoding json.

    # A parser that wrote these anew would change most of them.
    DOCUMENTS = {
        "white space, order, zeros and escapes": '{"b" : [1, 2.50],\n "a":"\\u00e9"}',
        "an empty array": "[]",
        "null": "null",
        "negative zero": "-0.0",
        "a string": '"text"',
        "the largest number of 64 bits": str(2**64 - 1),
        "a larger number": '{"id":123456789012345678901234567890}',
        "a long array": "[%s1]" % ("1, " * 60000),
        "the deepest nesting within a body": nested_arrays(JSON_DEPTH_MAX - 1),
    }

    def test_with_encoding_json_a_document_is_stored_and_returned_as_its_exact_text(self):
        for case, text in self.DOCUMENTS.items():
            with self.subTest(case):
                for body in ('{"value": %s ,"encoding":"json"}', '{"encoding":"json","value":%s}'):
                    self.put_body(body % text)
                    self.assertEqual(self.get(self.key()), text.encode())

                answer = self.request("GET", self.kv_path() + "?encoding=json")

                self.assertIn(b'"value":%s,"encoding":"json"' % text.encode(), answer.body)
                self.assertRegex(answer.header("ETag"), r'^"[0-9]+-document"$')
                self.assertEqual(self.scan_own_keys("&encoding=json")["items"], [answer.json()])

    def test_a_document_keeps_its_exact_text_through_an_export_and_an_import(self):
        for case, text in self.DOCUMENTS.items():
            with self.subTest(case):
                self.put(self.key(), text.encode())
                export = self.export_own_keys("&encoding=json")
                self.delete(self.key())

                answer = self.post_ndjson_batch(export)

                self.assertEqual(answer.status, 200, answer)
                self.assertEqual(self.get(self.key()), text.encode())

    def test_with_encoding_json_a_value_that_is_no_document_comes_as_text_or_in_base64(self):
        for case, value, encoding in (
            ("empty", b"", "utf8"),
            ("a bare word", b"Ada", "utf8"),
            ("a repeated member", b'{"a":1,"a":2}', "utf8"),
            ("two documents", b"{}{}", "utf8"),
            ("never closed", b"[" * 100000, "utf8"),
            ("too deep once it is in an item", nested_arrays(JSON_DEPTH_MAX).encode(), "utf8"),
            ("a NUL", b"[\0]", "base64"),
            ("not UTF-8", b'["\xff"]', "base64"),
        ):
            with self.subTest(case):
                self.put(self.key(), value)

                item = self.request("GET", self.kv_path() + "?encoding=json").json()

                self.assertEqual(item["encoding"], encoding)

    def test_with_encoding_json_a_put_of_an_invalid_document_is_refused(self):
        for text in ("{", "{]", "01", "nul", '{"a":1,"a":2}', "'a'"):
            self.assert_rejected(
                "PUT", self.kv_path(), 400, '{"value":%s,"encoding":"json"}' % text, JSON
            )

    # Requests that are refused.

    def test_another_content_type_gets_415_and_the_name_of_the_right_one(self):
        self.put(self.key(), b"before")

        for kind in (
            "text/html",
            "application/xml",
            "application/jsonx",
            "text/json",
            "json",
            "multipart/form-data; boundary=x",
            "application/octet-streams",
            "*/*",
        ):
            self.assert_rejected(
                "PUT",
                self.kv_path(),
                415,
                '{"value":""}',
                [("Content-Type", kind)],
                names="application/json",
            )

        self.assertEqual(self.get(self.key()), b"before")

    def test_the_error_for_a_bare_value_points_to_raw(self):
        for query in ("", "?raw"):
            problem = self.assert_rejected("PUT", self.kv_path() + query, 400, b"hello")

            self.assertIn("/raw/KEY", problem["detail"])

    def test_json_that_a_windows_shell_or_editor_has_spoiled_is_refused_with_the_cause(self):
        for body, cause in (
            (b"'{value:QWRh}'", "shell"),
            (b"{value:QWRh}", "shell"),
            ("{}".encode("utf-8-sig"), "byte order mark"),
            ("{}".encode("utf-16"), "byte order mark"),
        ):
            for method, target in ("PUT", "/kv/spoiled"), ("POST", "/kv/batch"):
                self.assertIn(cause, self.request(method, target, body).json()["detail"])

    def test_base64_that_is_not_canonical_is_refused(self):
        wrong_length = ["a", "ab", "abc", "YQ", "YQ=", "YWJjY"]
        wrong_padding = ["YQ===", "Y===", "YW=I", "=YWJ", "YQ==YQ==", "YWJj=", "====", "="]
        unused_bits_set = ["YR==", "YWJ="]
        white_space = ["YWJj\n", "YW\nJj", "YW Jj", " YWJj", "YWJj ", "YWJj\r\n", "YW\tJj"]
        other_alphabet = ["-_-_", "YWJ.", "é==="]

        for texts in (wrong_length, wrong_padding, unused_bits_set, white_space, other_alphabet):
            self.assert_each_body_rejected(json.dumps({"value": text}) for text in texts)

    def test_a_body_without_a_document_is_refused(self):
        self.assert_each_body_rejected([b"", b" ", b"\n"])

    def test_a_body_that_is_not_strict_json_is_refused(self):
        self.assert_each_body_rejected(
            [
                "{",
                "}",
                "{]",
                '{"value"}',
                '{"value":}',
                '{value:""}',
                "{'value':''}",
                '{"value":"",}',
                "nonsense",
                '{"value":"a}',
                r'{"value":"\x41"}',
                r'{"value":"\u12"}',
                '{"value":"\n"}',
                '\ufeff{"value":""}',
                '{"value":""/**/}',
                '{"value":NaN}',
                '{"value":01}',
            ]
        )

    def test_a_document_that_is_no_object_with_a_value_is_refused(self):
        self.assert_each_body_rejected(
            ["[]", '"aGk="', "1", "null", "true", "{}", '[{"value":""}]']
        )

    def test_a_value_that_is_no_string_is_refused(self):
        self.assert_each_body_rejected(
            '{"value":%s}' % text for text in ("null", "1", "true", "[]", "{}", '["aGk="]')
        )

    def test_an_unknown_encoding_is_refused(self):
        self.assert_each_body_rejected(
            '{"value":"aGk=","encoding":%s}' % text
            for text in ('"hex"', '"utf-16"', '""', "1", "[]")
        )

    def test_an_unknown_member_is_refused_and_named(self):
        self.put(self.key(), b"before")

        self.assert_rejected_but_open(
            "PUT", self.kv_path(), 400, '{"value":"","colour":1}', JSON, names="colour"
        )

        self.assertEqual(self.get(self.key()), b"before")

    def test_a_repeated_member_is_refused_in_any_spelling(self):
        self.assert_each_body_rejected(
            [
                '{"value":"","value":""}',
                '{"value":"","encoding":"utf8","encoding":"utf8"}',
                r'{"value":"aGk=","\u0076alue":"aGk="}',
            ]
        )

    def test_text_after_the_document_is_refused(self):
        self.assert_each_body_rejected(
            '{"value":""}' + tail for tail in ('{"value":""}', " x", ",", "]", "\0")
        )

    def test_a_string_with_a_nul_or_invalid_utf8_is_refused(self):
        values = [b'{"value":"%s","encoding":"utf8"}' % value for value in NOT_TEXT]

        self.assert_each_body_rejected(values + [b'{"val\xff":""}'])

    def test_an_escaped_surrogate_without_its_partner_is_refused(self):
        self.assert_each_body_rejected(
            '{"value":"%s","encoding":"utf8"}' % text
            for text in (r"\ud800", r"\udc00", r"\ud800a", r"\ud800\ud800", r"\udc00\ud800")
        )

    def test_nesting_beyond_the_limit_is_refused_however_deep_it_goes(self):
        for depth in (JSON_DEPTH_MAX + 1, 1000, 200000):
            self.assert_each_body_rejected(
                ['{"value":%s}' % nested_arrays(depth), "[" * depth, '{"a":' * depth]
            )

    def test_a_parameter_that_a_put_does_not_take_is_refused_and_named(self):
        self.put(self.key(), b"before")

        for query, parameter in (
            ("?colour=1", "colour"),
            ("?sync=true&colour=1", "colour"),
            ("?limit=1", "limit"),
            ("?raw", "raw"),
            ("?encoding=utf8", "encoding"),
        ):
            self.assert_rejected("PUT", self.kv_path() + query, 400, {"value": ""}, names=parameter)

        self.assertEqual(self.get(self.key()), b"before")

    def test_sync_is_refused_if_it_is_repeated_or_neither_true_nor_false(self):
        for query in ("?sync=true&sync=true", "?sync=yes", "?sync=2", "?sync", "?sync="):
            self.assert_rejected("PUT", self.kv_path() + query, 400, {"value": ""}, names="sync")


class PutRaw(RouteCase):
    """`self.put` sends the value as application/octet-stream."""

    def test_values_of_sizes_around_powers_of_two_are_stored_exactly(self):
        for size in (
            0,
            1,
            2,
            3,
            100,
            4 * KIB - 1,
            4 * KIB,
            4 * KIB + 1,
            64 * KIB - 1,
            64 * KIB,
            MIB,
            MIB + 1,
        ):
            self.put(self.key(), counting_bytes(size))

            self.assertTrue(self.get(self.key()) == counting_bytes(size), size)

    def test_any_single_byte_is_a_value(self):
        for byte in range(256):
            self.put(self.key(), bytes([byte]))

            self.assertEqual(self.get(self.key()), bytes([byte]))

    def test_a_raw_value_that_looks_like_json_is_stored_as_it_is(self):
        self.put(self.key(), b'{"value":"aGk="}')

        self.assertEqual(self.get(self.key()), b'{"value":"aGk="}')

    def test_the_error_for_a_raw_value_without_a_type_names_the_type_to_send(self):
        for value in (b"hello", b'"hello"', b"\x89PNG"):
            answer = self.request("PUT", self.kv_path(), value)

            self.assert_problem(answer, 400, "invalid_json", names="application/octet-stream")

    def test_a_parameter_of_the_content_type_is_ignored(self):
        answer = self.request(
            "PUT", self.kv_path(), b"v", [("Content-Type", "application/octet-stream; x=y")]
        )

        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(self.get(self.key()), b"v")

    def test_the_largest_value_can_be_written_and_read_raw(self):
        value = counting_bytes(VALUE_BYTES_MAX)
        self.addCleanup(self.delete, self.key())

        self.put(self.key(), value)

        self.assertTrue(self.get(self.key()) == value, "the largest value came back changed")

    def test_a_put_and_a_delete_take_the_key_from_the_query(self):
        target = "/kv?key=" + percent(self.key()) + "&sync=false"

        self.assertEqual(self.request("PUT", target, b"v", RAW).status, 200)
        self.assertEqual(self.get(self.key()), b"v")

        self.assertEqual(self.request("DELETE", target).status, 204)
        self.assertIsNone(self.get(self.key()))


class Delete(RouteCase):
    def test_a_delete_is_a_commit_whether_the_key_exists_or_not(self):
        self.put(self.key(), b"v")

        revision_if_present = self.delete(self.key())
        self.assertIsNone(self.get(self.key()))
        revision_if_absent = self.delete(self.key())

        self.assertGreater(revision_if_absent, revision_if_present)

    def test_the_response_has_a_revision_but_no_body_or_etag_and_keeps_the_connection(self):
        conn = self.enterContext(self.connect())
        for _ in range(3):
            answer = conn.request("DELETE", self.kv_path())

            self.assertEqual(answer.status, 204)
            self.assertIn(answer.header("Content-Length"), (None, "0"))
            self.assertGreater(int(answer.header("X-Varve-Revision")), 0)
            self.assertIsNone(answer.header("ETag"))

    def test_a_deleted_key_can_be_created_again(self):
        for turn in range(5):
            self.put(self.key(), b"%d" % turn)
            self.assertEqual(self.get(self.key()), b"%d" % turn)

            self.delete(self.key())
            self.assertIsNone(self.get(self.key()))

    def test_a_delete_leaves_the_neighbours_of_its_key(self):
        for name in ("a", "a0", "b"):
            self.put(self.key(name), b"v")

        self.delete(self.key("a0"))

        self.assertEqual([self.get(self.key(name)) for name in ("a", "b")], [b"v", b"v"])

    def test_a_delete_takes_one_valid_sync_and_no_parameter_of_a_read(self):
        for query in ("?sync=true", "?sync=false"):
            self.assertEqual(self.request("DELETE", self.kv_path() + query).status, 204)
        for query in ("?sync=x", "?colour=1", "?raw", "?sync=true&sync=false", "?encoding=utf8"):
            self.assert_rejected_but_open("DELETE", self.kv_path() + query, 400)


class ReadParameters(RouteCase):
    def test_an_unknown_parameter_or_one_in_the_wrong_case_is_refused_and_named(self):
        for query, parameter in (
            ("colour=1", "colour"),
            ("colour", "colour"),
            ("encoding=utf8&colour=1", "colour"),
            ("limit=1", "limit"),
            ("sync=true", "sync"),
            ("Raw", "Raw"),
            ("ENCODING=utf8", "ENCODING"),
        ):
            self.assert_rejected_but_open("GET", "/kv/a?" + query, 400, names=parameter)

    def test_a_repeated_parameter_is_refused_and_named(self):
        for query, parameter in (
            ("encoding=utf8&encoding=utf8", "encoding"),
            ("raw&raw", "raw"),
            ("encoding=utf8&raw&encoding=base64", "encoding"),
        ):
            self.assert_rejected_but_open("GET", "/kv/a?" + query, 400, names=parameter)

    def test_an_unknown_encoding_is_refused_and_named(self):
        for text in ("hex", "utf-16", "", "base64url"):
            self.assert_rejected_but_open("GET", "/kv/a?encoding=" + text, 400, names="encoding")
