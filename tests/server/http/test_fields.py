"""Header fields that change the meaning of a request are either supported or refused. A refused
request has no effect."""

import base64
import gzip
import hashlib

import pytest

from harness import RAW, Case, chunked, make_request

pytestmark = pytest.mark.quick

BATCH = {"ops": [{"op": "put", "key": "fields", "value": ""}]}


class Fields(Case):
    def refuses(self, field, status, code, methods=("PUT", "DELETE", "POST")):
        """Such requests are refused with an error that names the field, and the key does not
        change."""
        self.put(self.key(), b"abcdefgh")
        self.delete(b"fields")
        for method in methods:
            target = "/kv/batch" if method == "POST" else "/kv/" + self.prefix
            body = {"PUT": b"efgh", "POST": BATCH}.get(method)
            headers = [*(RAW if method == "PUT" else []), field]
            with self.connect() as conn:
                answer = conn.request(method, target, body, headers)
                self.assert_problem(answer, status, code, field[0])
        self.assertEqual(self.get(self.key()), b"abcdefgh")
        self.assertIsNone(self.get(b"fields"))

    def takes(self, method, field, status=200, target=None, body=None):
        answer = self.request(method, target or "/kv/" + self.prefix, body,
                              [*(RAW if body else []), field])
        self.assertEqual(answer.status, status, (method, field, answer))
        return answer

    def test_ranges_of_a_value(self):
        self.refuses(("Content-Range", "bytes 4-7/8"), 400, "unsupported_header")
        self.refuses(("Range", "bytes=4-7"), 400, "unsupported_header")
        self.refuses(("Upload-Complete", "?0"), 400, "unsupported_header")
        self.refuses(("Upload-Offset", "4"), 400, "unsupported_header")
        self.assertEqual(self.takes("GET", ("Range", "bytes=0-1")).header("Content-Range"), None)
        self.takes("GET", ("If-Range", '"1"'))

    def test_compressed_bodies(self):
        for coding in ("gzip", "br", "aws-chunked", "identity, gzip", "GZIP"):
            self.refuses(("Content-Encoding", coding), 415, "unsupported_encoding",
                         ("PUT", "POST"))
        for coding in ("identity", "Identity", "", "UTF-8", "none"):
            self.takes("PUT", ("Content-Encoding", coding), body=b"v")
        packed = gzip.compress(b'{"value":"aGk="}')
        with self.connect() as conn:
            answer = conn.request("PUT", "/kv/" + self.prefix, packed,
                                  [("Content-Encoding", "gzip")])
            self.assert_problem(answer, 415, "unsupported_encoding")
            self.assertEqual(answer.header("Accept-Encoding"), "identity")

    def test_unsupported_conditions(self):
        date = "Thu, 01 Jan 2026 00:00:00 GMT"
        self.refuses(("If-Unmodified-Since", date), 400, "unsupported_header")
        with self.connect() as conn:
            answer = conn.request("DELETE", "/kv/" + self.prefix, None,
                                  [("If-Unmodified-Since", date)])
            self.assertIn("compare revisions, not times", answer.json()["detail"])
        self.refuses(("If", '(["1"])'), 400, "unsupported_header")
        for field in ("If-Match", "If-None-Match"):
            self.refuses((field, "*"), 400, "unsupported_header", ("POST",))
            for path in ("/admin/flush", "/admin/compact", "/admin/backup"):
                answer = self.request("POST", path, {"name": "a"}, [(field, '"1"')])
                self.assert_problem(answer, 400, "unsupported_header", field)
        for path in ("/kv/range", "/stats", "/health"):
            answer = self.request("GET", path, headers=[("If-Match", '"1"')])
            self.assert_problem(answer, 400, "unsupported_header", "If-Match")
            self.takes("GET", ("If-None-Match", '"1"'), target=path)
        self.takes("GET", ("If-Modified-Since", date))
        self.takes("GET", ("If-Unmodified-Since", date))

    def test_method_override(self):
        for name in ("X-HTTP-Method-Override", "X-HTTP-Method", "X-Method-Override"):
            self.refuses((name, "PATCH"), 400, "unsupported_header")
            answer = self.request("GET", "/kv/" + self.prefix, headers=[(name, "DELETE")])
            self.assert_problem(answer, 400, "unsupported_header", name)
            self.takes("GET", (name, "GET"))

    def test_expectations(self):
        self.refuses(("Expect", "200-maybe"), 417, "expectation_failed")

    def test_copy_sources_are_refused(self):
        self.refuses(("X-Amz-Copy-Source", "/kv/other"), 400, "unsupported_header",
                     ("PUT", "DELETE"))

    def test_digests(self):
        def field(form, algorithm, body):
            text = base64.b64encode(hashlib.new(algorithm.replace("-", ""), body).digest()).decode()
            if form == "Content-MD5":
                return form, text
            return form, ("%s=%s" if form == "Digest" else "%s=:%s:") % (algorithm, text)
        value = b"some value" * 10000
        self.put(self.key(), b"old")
        for form, algorithm in (("Content-MD5", "md5"), ("Digest", "SHA-256"), ("Digest", "md5"),
                                ("Content-Digest", "sha-512"), ("Repr-Digest", "sha-256")):
            good, bad = field(form, algorithm, value), field(form, algorithm, b"other")
            with self.connect() as conn:
                for headers, body in (([], value), ([("Transfer-Encoding", "chunked")],
                                                    chunked(value, [7, 50000]))):
                    answer = conn.request("PUT", "/kv/" + self.prefix, body, RAW + headers + [bad])
                    self.assert_problem(answer, 400, "digest_mismatch", form)
                    self.assertEqual(self.get(self.key()), b"old")
                    answer = conn.request("PUT", "/kv/" + self.prefix, body, RAW + headers + [good])
                    self.assertEqual(answer.status, 200, answer)
                    self.assertEqual(self.get(self.key()), value)
                    self.put(self.key(), b"old")
        empty = field("Content-MD5", "md5", b"")
        self.takes("PUT", empty, 400, body=b"v")
        self.assertEqual(self.request("PUT", "/kv/" + self.prefix, b"", RAW + [empty]).status, 200)
        self.takes("GET", empty)
        good, bad = (field("Digest", "sha-256", body) for body in (b"v", b"w"))
        self.takes("PUT", ("Digest", "crc32c=AAAAAA==, " + good[1]), body=b"v")
        self.takes("PUT", ("Digest", "crc32c=AAAAAA=="), body=b"v")
        for wrong in ("%s, %s" % (good[1], bad[1]), "sha-256=AAAA", "sha-256=", "md5=x"):
            self.takes("PUT", ("Digest", wrong), 400, body=b"v")
        batch = b'{"ops":[{"op":"get","key":"a"}]}'
        for body, status in ((batch, 200), (b"{}", 400)):
            answer = self.request("POST", "/kv/batch", batch, [field("Content-MD5", "md5", body)])
            self.assertEqual(answer.status, status, answer)

    def test_charsets(self):
        for kind in ("application/json", "application/x-www-form-urlencoded"):
            for charset, status in (("utf-8", 200), ('"UTF-8"', 200), ("us-ascii", 200),
                                    ("iso-8859-1", 415), ("utf-16", 415)):
                with self.connect() as conn:
                    answer = conn.request("PUT", "/kv/" + self.prefix, b'{"value":""}',
                                          [("Content-Type", "%s; charset=%s" % (kind, charset))])
                    self.assertEqual(answer.status, status, (kind, charset))

    def test_optional_preferences_are_ignored(self):
        self.put(self.key(), b"v")
        for field in (("Accept-Encoding", "gzip, identity;q=0"), ("Accept-Language", "de"),
                      ("Upgrade", "h2c"), ("Prefer", "respond-async"), ("TE", "trailers"),
                      ("Cache-Control", "only-if-cached"), ("Max-Forwards", "0")):
            self.takes("GET", field)
            self.takes("PUT", field, body=b"v")

    def test_contradicting_fields(self):
        for name, values in (("Content-Type", ("application/json", "application/octet-stream")),
                             ("Origin", ("http://localhost", "http://localhost"))):
            with self.connect() as conn:
                conn.send(make_request("PUT", "/kv/" + self.prefix, b"v",
                                       [(name, value) for value in values]))
                self.assert_problem(conn.response(), 400, "bad_framing", name)
        self.assertIsNone(self.get(self.key()))
