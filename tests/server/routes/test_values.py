"""Values as JSON and as raw bytes, in requests and responses, and the responses to invalid ones."""

import json

import pytest

from constants import VALUE_BYTES_MAX
from harness import JSON, RAW, RECENT_MS, Case, b64, percent

pytestmark = pytest.mark.quick

JSON_DEPTH_MAX = 64

BAD_BASE64 = ("a", "ab", "abc", "YQ", "YQ=", "YQ===", "Y===", "YR==", "YWJ=", "YW=I", "=YWJ",
              "YWJj\n",
              "YW\nJj", "YW Jj", " YWJj", "YWJj ", "YWJj\r\n", "-_-_", "YQ==YQ==", "YWJj=", "====",
              "=",
              "YWJ.", "YW\tJj", "é===", "YWJjY")
TEXTS = ("", "plain", "é", "日本語", "😀", "\x01\x02\x1f", '"\\/\b\f\n\r\t', "\x7f", "\u2028", "\ufeff",
         "\ufffe\uffff", "\U0010ffff", "</script>")
NOT_TEXT = (b"\0", b"a\0b", b"\xff", b"\x80", b"\xc0\x80", b"\xc1\xbf", b"\xe0\x80\x80",
            b"\xed\xa0\x80",
            b"\xed\xbf\xbf", b"\xf0\x80\x80\x80", b"\xf4\x90\x80\x80", b"\xf5\x80\x80\x80",
            b"\xe2\x82",
            b"abc\xf0\x9f\x98")


def pattern(count):
    return (bytes(range(256)) * (count // 256 + 1))[:count]


class ReadJson(Case):
    def test_members_of_a_key_response(self):
        revision = self.put(self.key("user/1"), b"hi")
        answer = self.request("GET", "/kv/" + self.prefix + "user/1")
        self.assertEqual(answer.status, 200)
        self.assertEqual(answer.header("Content-Type").split(";")[0], "application/json")
        self.assertEqual(answer.json(), {"key": self.prefix + "user/1", "value": "aGk=",
                                         "encoding": "base64", "revision": revision,
                                         "modified_at_ms": RECENT_MS})

    def test_etag_and_revision_headers(self):
        revision = self.put(self.key(), b"v")
        for query, tag in (("", '"%d-json"'), ("?encoding=base64", '"%d-json"'),
                           ("?encoding=utf8", '"%d-utf8"'), ("?raw", '"%d"')):
            answer = self.request("GET", "/kv/" + self.prefix + query)
            self.assertEqual(answer.header("ETag"), tag % revision, query)
            self.assertEqual(answer.header("X-Varve-Revision"), str(revision), query)

    def test_absent_key_has_neither_etag_nor_revision(self):
        for query in ("", "?raw", "?encoding=utf8"):
            answer = self.request("GET", "/kv/" + self.prefix + "absent" + query)
            self.assert_problem(answer, 404)
            self.assertIsNone(answer.header("ETag"))
            self.assertIsNone(answer.header("X-Varve-Revision"))

    def test_base64_of_each_length_is_canonical_and_unbroken(self):
        for count in (*range(0, 80), 255, 256, 1000, 4095, 4096, 65537):
            self.put(self.key(), pattern(count))
            document = self.request("GET", "/kv/" + self.prefix).json()
            self.assertEqual(document["value"], b64(pattern(count)), count)

    def test_utf8_encoding_of_text(self):
        for text in TEXTS:
            self.put(self.key(), text.encode())
            answer = self.request("GET", "/kv/" + self.prefix + "?encoding=utf8")
            self.assertEqual(answer.json()["value"], text)
            self.assertEqual(answer.json()["encoding"], "utf8")

    def test_utf8_encoding_of_binary_values(self):
        for value in NOT_TEXT:
            self.put(self.key(), value)
            document = self.request("GET", "/kv/" + self.prefix + "?encoding=utf8").json()
            self.assertEqual((document["value"], document["encoding"]), (b64(value), "base64"))

    def test_revisions_grow_strictly(self):
        last = 0
        for turn in range(50):
            key = self.key("k%d" % (turn % 3))
            revision = self.delete(key) if turn % 5 == 4 else self.put(key, b"v")
            self.assertGreater(revision, last)
            last = revision

    def test_revision_names_the_last_write_of_the_key(self):
        first = self.put(self.key("a"), b"1")
        second = self.put(self.key("b"), b"1")
        self.assertEqual(self.request("GET", "/kv/" + self.prefix + "a").json()["revision"], first)
        self.assertEqual(self.request("GET", "/kv/" + self.prefix + "b").json()["revision"], second)


class ReadRaw(Case):
    def test_raw_bytes(self):
        self.put(self.key(), pattern(1000))
        answer = self.request("GET", "/kv/" + self.prefix + "?raw")
        self.assertEqual((answer.status, answer.body), (200, pattern(1000)))
        self.assertEqual(answer.header("Content-Type"), "application/octet-stream")
        self.assertEqual(answer.header("X-Content-Type-Options"), "nosniff")
        self.assertEqual(answer.header("Content-Length"), "1000")

    def test_raw_with_encoding(self):
        for query in ("?raw&encoding=utf8", "?encoding=base64&raw"):
            self.assert_rejected_but_open("GET", "/kv/" + self.prefix + query, 400)

    def test_raw_parameter_has_no_value(self):
        self.assert_rejected_but_open("GET", "/kv/" + self.prefix + "?raw=1", 400, names="raw")

    def test_range_header_is_ignored(self):
        self.put(self.key(), b"0123456789")
        for value in ("bytes=0-3", "bytes=-2", "bytes=99-", "junk"):
            answer = self.request("GET", "/kv/" + self.prefix + "?raw", headers=[("Range", value)])
            self.assertEqual((answer.status, answer.body), (200, b"0123456789"), value)

    def test_raw_by_key_and_key64_parameter(self):
        self.put(self.key(), b"v")
        for query in ("key=" + percent(self.key()) + "&raw", "raw&key=" + percent(self.key())):
            self.assertEqual(self.request("GET", "/kv?" + query).body, b"v")


class PutJson(Case):
    def target(self):
        return "/kv/" + self.prefix

    def put_text(self, text, headers=(), query=""):
        return self.request("PUT", self.target() + query, text, headers)

    def assert_untouched(self):
        self.assertEqual(self.get(self.key()), b"before")

    def refuse_each(self, bodies, status=400, headers=()):
        """Each body is refused, the connection stays open, and the value does not change."""
        self.put(self.key(), b"before")
        for body in bodies:
            with self.subTest(body=body[:80]):
                self.assert_rejected_but_open("PUT", self.target(), status, body, headers)
        self.assert_untouched()

    def test_base64_value(self):
        answer = self.put_text('{"value":"aGk="}', JSON)
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(answer.json(), {"key": self.prefix, "revision": answer.json()["revision"]})
        self.assertEqual(answer.header("X-Varve-Revision"), str(answer.json()["revision"]))
        self.assertEqual(self.get(self.key()), b"hi")

    def test_named_encodings(self):
        self.assertEqual(self.put_text('{"value":"aGk=","encoding":"base64"}', JSON).status, 200)
        self.assertEqual(self.get(self.key()), b"hi")
        self.assertEqual(self.put_text('{"encoding":"utf8","value":"aGk="}', JSON).status, 200)
        self.assertEqual(self.get(self.key()), b"aGk=")

    def test_utf8_value_round_trip(self):
        for text in TEXTS:
            for ascii_only in (True, False):
                body = json.dumps({"value": text, "encoding": "utf8"}, ensure_ascii=ascii_only)
                answer = self.put_text(body.encode(), JSON)
                self.assertEqual(answer.status, 200, (text, answer))
                self.assertEqual(self.get(self.key()), text.encode())

    def test_base64_value_round_trip_of_each_length(self):
        for count in (*range(0, 20), 71, 72, 73, 1000):
            self.assertEqual(self.put_text('{"value":"%s"}' % b64(pattern(count)), JSON).status,
                             200)
            self.assertEqual(self.get(self.key()), pattern(count))

    def test_put_responses_200_for_new_and_old_keys(self):
        for _ in range(2):
            self.assertEqual(self.put_text('{"value":""}', JSON).status, 200)

    def test_space_around_the_document(self):
        answer = self.put_text(' \r\n\t{ "value" : "aGk=" }\r\n ', JSON)
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(self.get(self.key()), b"hi")

    def test_content_types_read_as_json(self):
        for headers in ([], [("Content-Type", "application/x-www-form-urlencoded")],
                        [("Content-Type", "application/json; charset=utf-8")],
                        [("Content-Type", "Application/JSON")],
                        [("Content-Type", "application/json;charset=UTF-8")]):
            answer = self.put_text('{"value":"aGk="}', headers)
            self.assertEqual(answer.status, 200, (headers, answer))

    def test_other_content_types(self):
        self.put(self.key(), b"before")
        for kind in ("text/html", "application/xml", "application/jsonx", "text/json", "json",
                     "multipart/form-data; boundary=x", "application/octet-streams", "*/*"):
            problem = self.assert_rejected("PUT", self.target(), 415, '{"value":""}',
                                           [("Content-Type", kind)])
            self.assertIn("application/json", json.dumps(problem))
        self.assert_untouched()

    def test_json_documents(self):
        """JSON documents are stored as their exact text, and returned as a part of the response."""
        for text in ('{"b" : [1, 2.50],\n "a":"\\u00e9"}', "[]", "null", "-0.0", '"text"',
                     "18446744073709551615", '{"id":123456789012345678901234567890}',
                     "[%s1]" % ("1, " * 60000), "[" * 63 + "]" * 63):
            for body in ('{"value": %s ,"encoding":"json"}', '{"encoding":"json","value":%s}'):
                self.assertEqual(self.put_text(body % text, JSON).status, 200, text)
                self.assertEqual(self.get(self.key()), text.encode())
            answer = self.request("GET", self.target() + "?encoding=json")
            self.assertIn(b'"value":%s,"encoding":"json"' % text.encode(), answer.body)
            self.assertRegex(answer.header("ETag"), r'^"[0-9]+-document"$')
            self.assertEqual(self.scan("encoding=json&prefix=" + self.prefix)["items"][0],
                             answer.json())
            line = self.request("GET", "/kv/range?encoding=json&prefix=" + self.prefix,
                                headers=[("Accept", "application/x-ndjson")]).body
            self.delete(self.key())
            answer = self.request("POST", "/kv/batch", line,
                                  [("Content-Type", "application/x-ndjson")])
            self.assertEqual(answer.status, 200, answer)
            self.assertEqual(self.get(self.key()), text.encode())

    def test_invalid_json_documents(self):
        for value, encoding in ((b"", "utf8"), (b"Ada", "utf8"), (b'{"a":1,"a":2}', "utf8"),
                                (b"{}{}", "utf8"), (b"[" * 100000, "utf8"), (b"[\0]", "base64"),
                                (b"[" * 64 + b"]" * 64, "utf8"),  # an item with it has 65 levels
                                (b'["\xff"]', "base64")):
            self.put(self.key(), value)
            document = self.request("GET", self.target() + "?encoding=json").json()
            self.assertEqual(document["encoding"], encoding, value[:9])
        for text in ("{", "{]", "01", "nul", '{"a":1,"a":2}', "'a'"):
            self.assert_rejected("PUT", self.target(), 400, '{"value":%s,"encoding":"json"}' % text,
                                 JSON)

    def test_plain_value_is_pointed_to_its_path(self):
        for query in ("", "?raw"):
            problem = self.assert_rejected("PUT", self.target() + query, 400, b"hello")
            self.assertIn("/raw/KEY", problem["detail"])

    def test_text_as_fetch_sends_it(self):
        """Text is stored as it is, even if it looks like JSON. A batch needs its own media type."""
        text = [("Content-Type", "text/plain;charset=UTF-8")]
        for value in ("Ada", '{"value":"aGk="}'):
            self.assertEqual(self.put_text(value, text).status, 200)
            self.assertEqual(self.get(self.key()), value.encode())
        detail = self.assert_rejected("POST", "/kv/batch", 415, "Ada", text)["detail"]
        for kind in ("text/plain", "application/json", "application/x-ndjson"):
            self.assertIn(kind, detail)

    def test_base64_that_is_not_canonical(self):
        self.refuse_each([json.dumps({"value": text}) for text in BAD_BASE64])

    def test_empty_body(self):
        self.refuse_each([b"", b" ", b"\n"])

    def test_malformed_json_bodies(self):
        self.refuse_each(["{", "}", "{]", "{\"value\"}", "{\"value\":}", "{value:\"\"}",
                          "{'value':''}",
                          "{\"value\":\"\",}", "nonsense", "{\"value\":\"a}",
                          "{\"value\":\"\\x41\"}",
                          "{\"value\":\"\\u12\"}", "{\"value\":\"\n\"}", "\ufeff{\"value\":\"\"}",
                          "{\"value\":\"\"/**/}", "{\"value\":NaN}", "{\"value\":01}"])

    def test_documents_of_another_type(self):
        self.refuse_each(["[]", "\"aGk=\"", "1", "null", "true", "{}", "[{\"value\":\"\"}]"])

    def test_value_of_another_type(self):
        self.refuse_each(['{"value":%s}' % text for text in
                          ("null", "1", "true", "[]", "{}", "[\"aGk=\"]")])

    def test_encoding_that_is_unknown(self):
        self.refuse_each(['{"value":"aGk=","encoding":%s}' % text for text in
                          ('"hex"', '"UTF8"', '"utf-8"', '""', "1", "[]")])

    def test_unknown_member_is_named(self):
        self.put(self.key(), b"before")
        self.assert_rejected_but_open("PUT", self.target(), 400, '{"value":"","colour":1}', JSON,
                                      names="colour")
        self.assert_untouched()

    def test_repeated_member(self):
        self.refuse_each(['{"value":"","value":""}',
                          '{"value":"","encoding":"utf8","encoding":"utf8"}',
                          '{"value":"aGk=","\\u0076alue":"aGk="}'])

    def test_text_after_the_document(self):
        self.refuse_each(['{"value":""}{"value":""}', '{"value":""} x', '{"value":""},',
                          '{"value":""}]',
                          b'{"value":""}\0'])

    def test_bad_utf8(self):
        self.refuse_each([b'{"value":"' + bad + b'","encoding":"utf8"}' for bad in NOT_TEXT]
                         + [b'{"val\xff":""}'])

    def test_lone_surrogates(self):
        self.refuse_each(['{"value":"%s","encoding":"utf8"}' % text for text in
                          ("\\ud800", "\\udc00", "\\ud800a", "\\ud800\\ud800", "\\udc00\\ud800")])

    def test_nesting_beyond_the_limit(self):
        for depth in (JSON_DEPTH_MAX + 1, 1000, 200000):
            self.refuse_each(['{"value":' + "[" * depth + "]" * depth + "}", "[" * depth,
                              '{"a":' * depth])

    def test_unknown_parameter_is_named(self):
        self.put(self.key(), b"before")
        for query in ("?colour=1", "?sync=true&colour=1", "?limit=1", "?raw", "?encoding=utf8"):
            name = query.lstrip("?").split("&")[-1].split("=")[0]
            self.assert_rejected("PUT", self.target() + query, 400, '{"value":""}', JSON,
                                 names=name)
        self.assert_untouched()

    def test_repeated_parameter_is_named(self):
        self.assert_rejected("PUT", self.target() + "?sync=true&sync=true", 400, '{"value":""}',
                             JSON,
                             names="sync")

    def test_sync_parameter(self):
        for query in ("?sync=true", "?sync=false"):
            self.assertEqual(self.put_text('{"value":"aGk="}', JSON, query).status, 200)
            self.assertEqual(self.get(self.key()), b"hi")
        for query in ("?sync=yes", "?sync=1", "?sync", "?sync=", "?sync=TRUE"):
            self.assert_rejected("PUT", self.target() + query, 400, '{"value":""}', JSON,
                                 names="sync")

    def test_largest_value_as_json(self):
        value = pattern(VALUE_BYTES_MAX)
        answer = self.put_text('{"value":"%s"}' % b64(value), JSON)
        self.assertEqual(answer.status, 200, answer)
        self.assertTrue(self.get(self.key()) == value, "the largest value came back changed")
        document = self.request("GET", self.target()).json()
        self.assertTrue(document["value"] == b64(value), "the largest value came back changed")
        self.delete(self.key())


class PutRaw(Case):
    def target(self):
        return "/kv/" + self.prefix

    def test_values_of_many_lengths(self):
        for count in (0, 1, 2, 3, 100, 4095, 4096, 4097, 65535, 65536, 1 << 20, (1 << 20) + 1):
            self.put(self.key(), pattern(count))
            self.assertTrue(self.get(self.key()) == pattern(count), count)

    def test_each_byte_value(self):
        for byte in range(256):
            self.put(self.key(), bytes([byte]))
            self.assertEqual(self.get(self.key()), bytes([byte]))

    def test_json_text_is_stored_as_it_is(self):
        self.put(self.key(), b'{"value":"aGk="}')
        self.assertEqual(self.get(self.key()), b'{"value":"aGk="}')

    def test_raw_value_without_a_media_type(self):
        """The response says which one to send."""
        for value in (b"hello", b'"hello"', b"\x89PNG"):
            answer = self.request("PUT", self.target(), value)
            self.assert_problem(answer, 400, "invalid_json", names="application/octet-stream")

    def test_content_type_with_a_parameter(self):
        answer = self.request("PUT", self.target(), b"v",
                              [("Content-Type", "application/octet-stream; x=y")])
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(self.get(self.key()), b"v")

    def test_largest_value(self):
        value = pattern(VALUE_BYTES_MAX)
        self.put(self.key(), value)
        self.assertTrue(self.get(self.key()) == value, "the largest value came back changed")
        self.delete(self.key())

    def test_put_and_delete_by_key_parameter(self):
        target = "/kv?key=" + percent(self.key())
        self.assertEqual(self.request("PUT", target + "&sync=false", b"v", RAW).status, 200)
        self.assertEqual(self.get(self.key()), b"v")
        self.assertEqual(self.request("DELETE", target + "&sync=false").status, 204)
        self.assertIsNone(self.get(self.key()))


class Delete(Case):
    def test_present_and_absent_keys_are_204(self):
        self.put(self.key(), b"v")
        first = self.delete(self.key())
        self.assertIsNone(self.get(self.key()))
        second = self.delete(self.key())
        self.assertGreater(second, first)

    def test_response_has_no_body_and_keeps_the_connection(self):
        with self.connect() as conn:
            for _ in range(3):
                answer = conn.request("DELETE", "/kv/" + self.prefix)
                self.assertEqual(answer.status, 204)
                self.assertIn(answer.header("Content-Length"), (None, "0"))
                self.assertGreater(int(answer.header("X-Varve-Revision")), 0)
                self.assertIsNone(answer.header("ETag"))

    def test_key_can_be_created_again(self):
        for turn in range(5):
            self.put(self.key(), b"%d" % turn)
            self.assertEqual(self.get(self.key()), b"%d" % turn)
            self.delete(self.key())
            self.assertIsNone(self.get(self.key()))

    def test_other_keys_are_not_deleted(self):
        for name in ("a", "a0", "b"):
            self.put(self.key(name), b"v")
        self.delete(self.key("a0"))
        self.assertEqual(self.get(self.key("a")), b"v")
        self.assertEqual(self.get(self.key("b")), b"v")

    def test_parameters(self):
        for query in ("?sync=true", "?sync=false"):
            self.assertEqual(self.request("DELETE", "/kv/" + self.prefix + query).status, 204)
        for query in ("?sync=x", "?colour=1", "?raw", "?sync=true&sync=false", "?encoding=utf8"):
            self.assert_rejected_but_open("DELETE", "/kv/" + self.prefix + query, 400)


class ReadParameters(Case):
    def test_unknown_parameter_is_named(self):
        for query in ("colour=1", "colour", "encoding=utf8&colour=1", "limit=1", "sync=true", "Raw",
                      "ENCODING=utf8"):
            name = query.split("&")[-1].split("=")[0]
            self.assert_rejected_but_open("GET", "/kv/a?" + query, 400, names=name)

    def test_repeated_parameter_is_named(self):
        for query, name in (("encoding=utf8&encoding=utf8", "encoding"), ("raw&raw", "raw"),
                            ("encoding=utf8&raw&encoding=base64", "encoding")):
            self.assert_rejected_but_open("GET", "/kv/a?" + query, 400, names=name)

    def test_encoding_that_is_unknown(self):
        for text in ("hex", "UTF8", "utf-8", "", "base64url"):
            self.assert_rejected_but_open("GET", "/kv/a?encoding=" + text, 400, names="encoding")
