"""Header fields that change the meaning of a request are either supported or refused. A refused
request has no effect. src/service/message/header_fields.c has the rules."""

import base64
import gzip
import hashlib

import pytest

from harness import CHUNKED, RAW, Case
from http_client import chunked

pytestmark = pytest.mark.quick

BATCH = {"ops": [{"op": "put", "key": "fields", "value": ""}]}
DATE = "Thu, 01 Jan 2026 00:00:00 GMT"


def digest_field(name, algorithm, body):
    """The header field `name` with the digest of `body`, in the syntax of that field."""
    text = base64.b64encode(hashlib.new(algorithm.replace("-", ""), body).digest()).decode()
    if name == "Content-MD5":
        return name, text
    return name, ("%s=%s" if name == "Digest" else "%s=:%s:") % (algorithm, text)


class FieldsCase(Case):
    def setUp(self):
        super().setUp()
        self.target = "/kv/" + self.prefix

    def assert_writes_are_refused(self, field, status, code, methods=("PUT", "DELETE", "POST")):
        """A PUT, a DELETE and the POST of a batch get an error that names the field, and change
        no key."""
        self.put(self.key(), b"abcdefgh")
        self.delete(b"fields")
        for method in methods:
            target = "/kv/batch" if method == "POST" else self.target
            body = {"PUT": b"efgh", "POST": BATCH}.get(method)
            headers = [*(RAW if method == "PUT" else []), field]
            self.assert_problem(self.request(method, target, body, headers), status, code, field[0])
        self.assertEqual(self.get(self.key()), b"abcdefgh")
        self.assertIsNone(self.get(b"fields"))

    def assert_status_with(self, field, method, status, target=None, body=None):
        """Sends a request with this field, by default for the test's key. Returns the response."""
        answer = self.request(method, target or self.target, body, [*(RAW if body else []), field])
        self.assertEqual(answer.status, status, (method, field, answer))
        return answer


class Fields(FieldsCase):
    def test_writes_of_a_part_of_a_value_are_refused(self):
        """If the field were ignored, the part would replace the whole value."""
        for field in (
            ("Content-Range", "bytes 4-7/8"),
            ("Range", "bytes=4-7"),
            ("Upload-Complete", "?0"),
            ("Upload-Offset", "4"),
        ):
            self.assert_writes_are_refused(field, 400, "unsupported_header")

    def test_reads_under_kv_ignore_range_and_if_range(self):
        self.put(self.key(), b"abcdefgh")

        answer = self.assert_status_with(("Range", "bytes=0-1"), "GET", 200)

        self.assertIsNone(answer.header("Content-Range"))
        self.assert_status_with(("If-Range", '"1"'), "GET", 200)

    def test_bodies_with_a_content_coding_are_refused(self):
        for coding in ("gzip", "br", "aws-chunked", "identity, gzip", "GZIP"):
            self.assert_writes_are_refused(
                ("Content-Encoding", coding), 415, "unsupported_encoding", methods=("PUT", "POST")
            )

    def test_content_encodings_that_mean_no_compression_are_accepted(self):
        """Many programs put the character set into this field."""
        for coding in ("identity", "Identity", "", "UTF-8", "none"):
            self.assert_status_with(("Content-Encoding", coding), "PUT", 200, body=b"v")

    def test_the_refusal_of_gzip_says_that_only_identity_is_accepted(self):
        packed = gzip.compress(b'{"value":"aGk="}')

        answer = self.request("PUT", self.target, packed, [("Content-Encoding", "gzip")])

        self.assert_problem(answer, 415, "unsupported_encoding")
        self.assertEqual(answer.header("Accept-Encoding"), "identity")

    def test_writes_with_a_condition_on_the_date_are_refused_with_advice(self):
        """If the field were ignored, the write would happen without its condition."""
        field = ("If-Unmodified-Since", DATE)

        self.assert_writes_are_refused(field, 400, "unsupported_header")

        detail = self.request("DELETE", self.target, None, [field]).json()["detail"]
        self.assertIn("compare revisions, not times", detail)

    def test_writes_with_the_if_field_of_webdav_are_refused(self):
        self.assert_writes_are_refused(("If", '(["1"])'), 400, "unsupported_header")

    def test_batches_and_admin_requests_refuse_conditions_on_entity_tags(self):
        """Only a single key has an entity tag."""
        for name in ("If-Match", "If-None-Match"):
            self.assert_writes_are_refused((name, "*"), 400, "unsupported_header", methods=["POST"])

            for path in ("/admin/flush", "/admin/compact", "/admin/backup"):
                answer = self.request("POST", path, {"name": "a"}, [(name, '"1"')])
                self.assert_problem(answer, 400, "unsupported_header", names=name)

    def test_reads_without_an_entity_tag_refuse_if_match_but_ignore_if_none_match(self):
        for path in ("/kv/range", "/stats", "/health"):
            answer = self.request("GET", path, headers=[("If-Match", '"1"')])

            self.assert_problem(answer, 400, "unsupported_header", names="If-Match")
            self.assert_status_with(("If-None-Match", '"1"'), "GET", 200, target=path)

    def test_reads_ignore_conditions_on_the_date(self):
        self.put(self.key(), b"v")

        self.assert_status_with(("If-Modified-Since", DATE), "GET", 200)
        self.assert_status_with(("If-Unmodified-Since", DATE), "GET", 200)

    def test_a_method_override_is_refused_unless_it_repeats_the_method(self):
        for name in ("X-HTTP-Method-Override", "X-HTTP-Method", "X-Method-Override"):
            self.assert_writes_are_refused((name, "PATCH"), 400, "unsupported_header")

            answer = self.request("GET", self.target, headers=[(name, "DELETE")])
            self.assert_problem(answer, 400, "unsupported_header", names=name)

            self.assert_status_with((name, "GET"), "GET", 200)

    def test_an_expectation_other_than_100_continue_is_refused(self):
        self.assert_writes_are_refused(("Expect", "200-maybe"), 417, "expectation_failed")

    def test_the_copy_source_of_s3_is_refused(self):
        self.assert_writes_are_refused(
            ("X-Amz-Copy-Source", "/kv/other"), 400, "unsupported_header", methods=("PUT", "DELETE")
        )

    def test_a_json_body_may_declare_only_utf_8_or_ascii_as_its_charset(self):
        # curl -d sends the second media type by default.
        for media_type in ("application/json", "application/x-www-form-urlencoded"):
            for charset, status in (
                ("utf-8", 200),
                ('"UTF-8"', 200),
                ("us-ascii", 200),
                ("iso-8859-1", 415),
                ("utf-16", 415),
            ):
                content_type = "%s; charset=%s" % (media_type, charset)

                answer = self.request(
                    "PUT", self.target, b'{"value":""}', [("Content-Type", content_type)]
                )

                self.assertEqual(answer.status, status, content_type)

    def test_optional_preferences_are_ignored(self):
        self.put(self.key(), b"v")

        for field in (
            ("Accept-Encoding", "gzip, identity;q=0"),
            ("Accept-Language", "de"),
            ("Upgrade", "h2c"),
            ("Prefer", "respond-async"),
            ("TE", "trailers"),
            ("Cache-Control", "only-if-cached"),
            ("Max-Forwards", "0"),
        ):
            self.assert_status_with(field, "GET", 200)
            self.assert_status_with(field, "PUT", 200, body=b"v")

    def test_a_second_content_type_or_origin_is_refused(self):
        """A proxy and the server might each act on a different one."""
        for name, values in (
            ("Content-Type", ("application/json", "application/octet-stream")),
            ("Origin", ("http://localhost", "http://localhost")),
        ):
            answer = self.request("PUT", self.target, b"v", [(name, value) for value in values])

            self.assert_problem(answer, 400, "bad_framing", names=name)
        self.assertIsNone(self.get(self.key()))


class Digests(FieldsCase):
    def test_a_value_is_stored_only_if_it_matches_its_digest(self):
        value = b"some value" * 10000  # so large that it arrives in several parts
        framings = (("with a length", RAW, value), ("chunked", CHUNKED, chunked(value, [7, 50000])))
        for name, algorithm in (
            ("Content-MD5", "md5"),
            ("Digest", "SHA-256"),
            ("Digest", "md5"),
            ("Content-Digest", "sha-512"),
            ("Repr-Digest", "sha-256"),
        ):
            right = digest_field(name, algorithm, value)
            wrong = digest_field(name, algorithm, b"other")
            conn = self.enterContext(self.connect())
            for framing, headers, body in framings:
                with self.subTest(name, algorithm=algorithm, framing=framing):
                    self.put(self.key(), b"old")

                    answer = conn.request("PUT", self.target, body, headers + [wrong])
                    self.assert_problem(answer, 400, "digest_mismatch", names=name)
                    self.assertEqual(self.get(self.key()), b"old")

                    answer = conn.request("PUT", self.target, body, headers + [right])
                    self.assertEqual(answer.status, 200, answer)
                    self.assertEqual(self.get(self.key()), value)

    def test_the_digest_of_an_empty_body_matches_only_a_request_without_content(self):
        of_nothing = digest_field("Content-MD5", "md5", b"")

        self.assert_status_with(of_nothing, "PUT", 400, body=b"v")
        self.assertEqual(self.request("PUT", self.target, b"", RAW + [of_nothing]).status, 200)
        self.assert_status_with(of_nothing, "GET", 200)

    def test_each_known_algorithm_in_a_list_must_match_and_unknown_ones_are_ignored(self):
        _, right = digest_field("Digest", "sha-256", b"v")
        _, wrong = digest_field("Digest", "sha-256", b"w")

        for name, digests, status in (
            ("unknown and right", "crc32c=AAAAAA==, " + right, 200),
            ("only unknown", "crc32c=AAAAAA==", 200),
            ("right and wrong", right + ", " + wrong, 400),
            ("too short", "sha-256=AAAA", 400),
            ("empty", "sha-256=", 400),
            ("not base64", "md5=x", 400),
        ):
            with self.subTest(name):
                self.assert_status_with(("Digest", digests), "PUT", status, body=b"v")

    def test_the_digest_of_a_batch_is_checked_too(self):
        batch = b'{"ops":[{"op":"get","key":"a"}]}'

        for digested, status in ((batch, 200), (b"{}", 400)):
            field = digest_field("Content-MD5", "md5", digested)
            answer = self.request("POST", "/kv/batch", batch, [field])

            self.assertEqual(answer.status, status, answer)
