"""Responses to reads: 304, HEAD compared with GET, all forms of Accept and of the query."""

import string

import pytest

from constants import KEY_BYTES_MAX, VALUE_BYTES_MAX
from harness import ACCEPT_NDJSON, b64, key_member, percent, url64
from http_client import make_request
from route_case import ABSENT_REVISION, RouteCase

pytestmark = pytest.mark.quick

# The query for each representation of a key, and the format of its ETag with the revision.
ETAG_FORMATS = {"?raw": '"%d"', "": '"%d-json"', "?encoding=utf8": '"%d-utf8"'}


class NotModified(RouteCase):
    def setUp(self):
        super().setUp()
        self.old_revision = self.put(self.key(), b"old")
        self.revision = self.put(self.key(), b"now")

    def read(self, query="", if_none_match=(), method="GET"):
        """Reads this test's key. Each text of `if_none_match` is a header field of its own."""
        return self.request(
            method,
            self.kv_path() + query,
            None,
            [("If-None-Match", text) for text in if_none_match],
        )

    def assert_304(self, query, if_none_match):
        """Both GET and HEAD must get a 304 with the current ETag."""
        for method in ("GET", "HEAD"):
            answer = self.read(query, if_none_match, method)
            self.assertEqual(
                (answer.status, answer.body), (304, b""), (query, if_none_match, answer)
            )
            self.assertEqual(answer.header("ETag"), ETAG_FORMATS[query] % self.revision)
            self.assertTrue(answer.header("X-Request-Id"))
            self.assertIn(answer.header("X-Varve-Revision"), (None, str(self.revision)))

    def test_the_tag_of_the_current_revision_gets_304_in_each_representation(self):
        for query, etag_format in ETAG_FORMATS.items():
            self.assert_304(query, if_none_match=[etag_format % self.revision])

    def test_the_etag_of_an_earlier_read_gets_304(self):
        for query in ETAG_FORMATS:
            self.assert_304(query, if_none_match=[self.read(query).header("ETag")])

    def test_a_star_gets_304_if_the_key_exists(self):
        for query in ETAG_FORMATS:
            self.assert_304(query, if_none_match=["*"])

    def test_the_current_tag_gets_304_anywhere_in_a_list_or_in_a_second_field(self):
        for query, etag_format in ETAG_FORMATS.items():
            current, old = etag_format % self.revision, etag_format % self.old_revision

            self.assert_304(query, if_none_match=["%s, %s" % (old, current)])
            self.assert_304(query, if_none_match=["%s,,%s" % (current, old)])
            self.assert_304(query, if_none_match=[old, current])

    def test_any_other_tag_gets_the_value(self):
        same_first_digits = self.revision * 10
        revisions = (self.old_revision, self.revision + 1, ABSENT_REVISION, same_first_digits)

        for query, etag_format in ETAG_FORMATS.items():
            for etag in [etag_format % revision for revision in revisions] + ['"x"', '""']:
                for method in ("GET", "HEAD"):
                    self.assertEqual(self.read(query, [etag], method).status, 200, (query, etag))

    def test_a_malformed_if_none_match_is_refused_and_named(self):
        for text in ("", "42", '"42', '"42" "43"', '*, "42"', "* *"):
            self.assert_problem(self.read(if_none_match=[text]), 400, names="If-None-Match")

    def test_an_absent_key_gets_404_whatever_if_none_match_says(self):
        for text in ("*", '"1"'):
            answer = self.request("GET", self.kv_path("absent"), None, [("If-None-Match", text)])

            self.assert_problem(answer, 404)

    def test_pipelined_requests_are_served_after_a_304(self):
        conn, pairs = self.enterContext(self.connect()), 5
        not_modified = make_request("GET", self.kv_path(), None, [("If-None-Match", "*")])

        conn.send((not_modified + make_request("GET", "/health/live")) * pairs)

        self.assertEqual([conn.response().status for _ in range(2 * pairs)], [304, 200] * pairs)

    def test_a_304_announces_no_body_and_keeps_its_connection(self):
        """Node's fetch would wait for that body, and open a new connection for each poll."""
        self.put(self.key("long"), b"t" * 100000)  # too long to be encoded just for its length
        targets = [self.kv_path(name) + query for name in ("", "long") for query in ETAG_FORMATS]
        targets += ["/raw/" + self.prefix, "/kv/range?prefix=" + self.prefix]

        with self.connect() as conn:
            for target in targets:
                known = [("If-None-Match", conn.request("GET", target).header("ETag"))]
                for method in ("GET", "HEAD"):
                    answer = conn.request(method, target, None, known)

                    self.assertEqual((answer.status, answer.header("Content-Length")), (304, "0"))
                    self.assertFalse(answer.says_close(), (method, target))

    def test_each_write_changes_the_etag_even_if_the_value_is_the_same(self):
        etags = []

        for _ in range(10):
            self.put(self.key(), b"same")
            etags.append(self.read().header("ETag"))

        self.assertEqual(len(set(etags)), len(etags), etags)

    def test_the_etag_survives_other_writes_a_flush_and_a_compaction(self):
        etag = self.read().header("ETag")

        self.put(self.key("other"), b"x")
        self.flush()
        self.compact()

        self.assertEqual(self.read().header("ETag"), etag)


class HeadBesideGet(RouteCase):
    def assert_head_matches_get(self, target, headers=(), same_length=True):
        """HEAD must get the status and the header fields of GET, and no body."""
        get = self.request("GET", target, None, headers)
        with self.connect() as conn:
            head = conn.request("HEAD", target, None, headers)
            # A body would be taken for the beginning of the next response.
            self.assertEqual(conn.request("GET", "/health/live").status, 200)

        self.assertEqual(head.status, get.status, target)
        fields = ["Content-Type", "ETag", "X-Varve-Revision", "X-Content-Type-Options", "Allow"]
        for name in fields + (["Content-Length"] if same_length else []):
            self.assertEqual(head.header(name), get.header(name), (target, name))
        self.assertTrue(head.header("X-Request-Id"))

    @pytest.mark.normal_limits
    def test_head_matches_get_for_each_way_to_read_a_key(self):
        self.put(self.key(), b"\xff" * 1000)

        for query in ("", "?raw", "?encoding=utf8", "?encoding=base64"):
            self.assert_head_matches_get(self.kv_path() + query)
        self.assert_head_matches_get("/kv?key=" + percent(self.key()))
        self.assert_head_matches_get("/kv?raw&key64=" + url64(self.key()))
        self.assert_head_matches_get(self.kv_path(), [("Accept", "application/octet-stream")])

    def test_head_matches_get_for_the_largest_value(self):
        self.put(self.key(), bytes(VALUE_BYTES_MAX))
        self.addCleanup(self.delete, self.key())

        self.assert_head_matches_get(self.kv_path())
        self.assert_head_matches_get(self.kv_path() + "?raw")

    @pytest.mark.normal_limits
    def test_head_has_the_exact_length_of_get_or_for_a_long_text_none(self):
        """The length of text in JSON depends on its escapes, and a long one is not encoded just to
        measure it. An expiry adds members, and base64 pads by the size modulo 3."""
        long_size, expires = 1000001, "?ttl=1000"
        for size, ttl in (
            (0, ""),
            (1, expires),
            (2, ""),
            (3, expires),
            (4, ""),
            (5, expires),
            (1000, ""),
            (long_size, expires),
        ):
            for byte in (b"t", b"\n", b"\xff"):  # plain text, text to escape, and no text
                self.put(self.key(), byte * size, ttl)

                for query in ("", "?raw", "?encoding=utf8"):
                    get = self.request("GET", self.kv_path() + query)
                    head = self.request("HEAD", self.kv_path() + query)

                    is_unknown = (size, query) == (long_size, "?encoding=utf8")
                    self.assertEqual(
                        (head.status, head.header("Content-Length")),
                        (200, None if is_unknown else str(len(get.body))),
                        (size, byte, query),
                    )

    def test_head_matches_get_for_a_page(self):
        for name in "abc":
            self.put(self.key(name), b"v")

        for query in ("", "&limit=2", "&encoding=utf8"):
            self.assert_head_matches_get("/kv/range?prefix=" + self.prefix + query)

    def test_head_of_a_count_or_a_stream_has_no_length_and_closes_the_connection(self):
        """Only a scan of the whole range could determine the length."""
        self.put(self.key("a"), b"v")

        for query, kind in (("&count_only=true", "application/json"), ("", "application/x-ndjson")):
            with self.connect() as conn:
                answer = conn.request(
                    "HEAD", "/kv/range?prefix=" + self.prefix + query, None, [("Accept", kind)]
                )

                self.assertEqual((answer.status, answer.header("Content-Type")), (200, kind))
                self.assertIsNone(answer.header("Content-Length"))
                self.assertIsNone(answer.header("Transfer-Encoding"))
                self.assertTrue(answer.says_close())
                self.assertTrue(conn.wait_closed())

    def test_head_matches_get_on_the_routes_for_operators(self):
        for target in ("/health", "/health/live", "/health/ready", "/version", "/openapi.json"):
            self.assert_head_matches_get(target)
        for target in ("/stats", "/metrics", "/stats?format=prometheus"):
            self.assert_head_matches_get(target, same_length=False)  # the figures keep changing

    def test_head_gets_the_same_errors_as_get(self):
        """Each problem document has its own request id, so the lengths are not compared."""
        for target in (
            self.kv_path("absent"),
            "/none",
            "/kv/",
            "/kv/%zz",
            "/kv/a?colour=1",
            "/kv/range?limit=0",
            "/stats?format=x",
            "/admin/flush",
        ):
            self.assert_head_matches_get(target, same_length=False)
        self.assert_head_matches_get("/kv/a", [("Accept", "text/plain")], same_length=False)


class AcceptForms(RouteCase):
    """tests/unit/service/message/test_header_values.c has all spellings of the field."""

    def setUp(self):
        super().setUp()
        self.put(self.key(), b"v")

    def chosen_form(self, *accept_fields):
        """Reads this test's key. Returns "json" or "raw" for the response's form, or 406."""
        answer = self.request(
            "GET", self.kv_path(), None, [("Accept", text) for text in accept_fields]
        )
        if answer.status == 406:
            self.assert_problem(answer, 406)
            return 406
        self.assertEqual(answer.status, 200, (accept_fields, answer))
        if answer.header("Content-Type").split(";")[0] == "application/json":
            self.assertEqual(answer.json()["value"], b64(b"v"))
            return "json"
        self.assertEqual(answer.header("Content-Type"), "application/octet-stream")
        self.assertEqual((answer.body, answer.header("X-Content-Type-Options")), (b"v", "nosniff"))
        return "raw"

    def test_without_accept_a_key_comes_as_json(self):
        self.assertEqual(self.chosen_form(), "json")

    def test_several_accept_fields_are_one_list(self):
        self.assertEqual(self.chosen_form("text/html", "application/json"), "json")
        self.assertEqual(self.chosen_form("text/html", "application/octet-stream"), "raw")
        self.assertEqual(self.chosen_form("text/html", "image/png"), 406)

    def test_the_greater_weight_wins_in_either_order(self):
        for json_weight, raw_weight, winner in (
            ("0.9", "0.8", "json"),
            ("0.8", "0.9", "raw"),
            ("0.001", "0", "json"),
            ("0", "0.001", "raw"),
            ("1", "0.999", "json"),
            ("0.999", "1.0", "raw"),
        ):
            json = "application/json;q=" + json_weight
            raw = "application/octet-stream;q=" + raw_weight

            for accept in (json + ", " + raw, raw + ", " + json):
                self.assertEqual(self.chosen_form(accept), winner, accept)

    def test_the_most_specific_media_range_gives_a_type_its_weight(self):
        self.assertEqual(self.chosen_form("application/json;q=0, */*"), "raw")
        self.assertEqual(
            self.chosen_form("application/*;q=0.1, application/octet-stream;q=0"), "json"
        )
        self.assertEqual(self.chosen_form("*/*;q=0, application/json"), "json")
        self.assertEqual(self.chosen_form("application/*;q=0, */*"), 406)

    def test_a_named_type_beats_a_wildcard_of_the_same_weight(self):
        listing = self.request(
            "GET", "/kv/range?limit=1", None, [("Accept", "application/x-ndjson, */*")]
        )

        self.assertEqual(listing.header("Content-Type"), "application/x-ndjson")
        self.assertEqual(self.chosen_form("*/*, application/octet-stream"), "raw")

    def test_the_malformed_default_accept_of_java_8_gets_json(self):
        accept = "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2"

        self.assertEqual(self.chosen_form(accept), "json")

    def test_white_space_empty_members_and_the_case_of_q_do_not_matter(self):
        for accept in (
            "application/json ; q=0.5",
            " application/json ",
            ",application/json,",
            "application/json;Q=0.5",
            "\tapplication/json\t;\tq=1",
        ):
            self.assertEqual(self.chosen_form(accept), "json", accept)

    def test_the_parameter_raw_overrides_accept(self):
        for accept in ("application/json", "text/plain", "*/*"):
            answer = self.request("GET", self.kv_path() + "?raw", None, [("Accept", accept)])

            self.assertEqual((answer.status, answer.body), (200, b"v"), accept)

    def test_every_response_that_depends_on_accept_says_so_in_vary(self):
        """Otherwise a cache could serve JSON to a client that has asked for the raw value."""
        path = self.kv_path()
        etag = self.request("GET", path).header("ETag")

        for target, headers, status in (
            (path, [], 200),
            (path + "?encoding=utf8", [], 200),
            (path + "absent", [], 404),
            (path, [("Accept", "application/octet-stream")], 200),
            (path, [("Accept", "image/png")], 406),
            (path, [("If-None-Match", etag)], 304),
            ("/kv/range", [], 200),
            ("/kv/range", ACCEPT_NDJSON, 200),
            ("/stats", [], 200),
        ):
            for method in ("GET", "HEAD"):
                answer = self.request(method, target, headers=headers)

                self.assertEqual(
                    (answer.status, answer.header("Vary")),
                    (status, "Accept"),
                    (method, target, headers),
                )

    def test_a_response_whose_form_the_url_fixes_has_no_vary(self):
        for target in (self.kv_path() + "?raw", "/stats?format=json", "/metrics"):
            for method in ("GET", "HEAD"):
                answer = self.request(method, target)

                self.assertEqual((answer.status, answer.header("Vary")), (200, None), target)


class QueryForms(RouteCase):
    def setUp(self):
        super().setUp()
        self.put(self.key(), b"v")

    def test_a_question_mark_without_parameters_is_accepted(self):
        for path in (self.kv_path(), "/health", "/kv/range"):
            self.assertEqual(self.request("GET", path + "?").status, 200, path)

    def test_the_names_of_parameters_are_percent_decoded(self):
        for spelling_of_raw in ("%72aw", "r%61w", "%72%61%77"):
            answer = self.request("GET", self.kv_path() + "?" + spelling_of_raw)

            self.assertEqual(answer.body, b"v", spelling_of_raw)

    def test_the_values_of_parameters_are_percent_decoded(self):
        as_utf8 = self.request("GET", self.kv_path() + "?encoding=%75tf8")

        self.assertEqual(as_utf8.json()["value"], "v")
        self.assertEqual(self.request("GET", "/kv/range?limit=%31").status, 200)

    def test_a_repeated_parameter_is_refused_in_any_spelling(self):
        for query in ("key=a&key=a", "key64=YQ&key64=YQ", "key=a&%6bey=a"):
            self.assert_rejected_but_open("GET", "/kv?" + query, 400, names=query.partition("=")[0])
        self.assert_rejected_but_open("GET", self.kv_path() + "?%72aw&raw", 400, names="raw")

    def test_no_character_but_a_hexadecimal_digit_is_taken_in_an_escape(self):
        conn = self.enterContext(self.connect())
        visible = string.ascii_letters + string.digits + string.punctuation
        ends_the_path = "#?"

        for character in sorted(set(visible) - set(string.hexdigits + ends_the_path)):
            for escape in ("%" + character + "0", "%0" + character):
                self.assert_problem(conn.request("GET", "/kv/a" + escape + "?raw"), 400)

    def test_each_percent_encoded_byte_in_a_bound_stands_for_itself(self):
        conn = self.enterContext(self.connect())
        for byte in range(256):
            key = self.key("x") + bytes([byte])
            put = conn.request("PUT", "/kv/%s?sync=false" % percent(key), {"value": ""})
            self.assertEqual(put.status, 200)

            page = conn.request("GET", "/kv/range?start=%s&limit=1" % percent(key)).json()

            ((member, text),) = key_member(key).items()  # "key" or "key64"
            self.assertEqual(page["items"][0].get(member), text, page)

    def test_a_fragment_is_never_dropped_from_a_key(self):
        """Clients never send a fragment. If one does, it is refused or belongs to the key."""
        answer = self.request("GET", self.kv_path() + "#x")

        self.assertIn(answer.status, (400, 404))


class LargestKeys(RouteCase):
    def test_the_longest_key_works_in_every_place_that_takes_a_key(self):
        text = self.prefix.ljust(KEY_BYTES_MAX, "k")
        key64 = url64(text.encode())

        put = self.request("PUT", "/kv?key64=" + key64, {"value": b64(b"v")})
        self.assertEqual(put.json()["key"], text)

        for target in ("/kv/" + text, "/kv?key=" + text, "/kv?key64=" + key64):
            self.assertEqual(self.request("GET", target).json()["key"], text)
            self.assertEqual(self.request("HEAD", target).status, 200)
        for bound in (
            "prefix=" + text,
            "prefix64=" + key64,
            "start=" + text + "&limit=1",
            "start64=" + key64 + "&limit=1",
        ):
            self.assertEqual(self.scan(bound)["items"][0]["key"], text)

        results = self.batch(
            [
                {"op": "get", "key": text},
                {"op": "get", "key64": key64},
                {"op": "delete", "key": text},
            ]
        )["results"]
        self.assertEqual([result.get("value") for result in results], [b64(b"v"), b64(b"v"), None])
        self.assertEqual(self.request("GET", "/kv/" + text).status, 404)

    def test_each_operation_of_a_batch_refuses_a_key_that_is_one_byte_too_long(self):
        key = b"k" * (KEY_BYTES_MAX + 1)

        for op in (
            {"op": "get"},
            {"op": "delete"},
            {"op": "check", "revision": ABSENT_REVISION},
            {"op": "put", "value": ""},
        ):
            for member, text in (("key", key.decode()), ("key64", url64(key))):
                problem = self.assert_rejected_but_open(
                    "POST", "/kv/batch", 400, {"ops": [{**op, member: text}]}
                )

                self.assertEqual(problem["errors"][0]["pointer"], "/ops/0/" + member)

    def test_the_limit_on_a_key_counts_bytes_and_not_characters(self):
        longest = "€" * (KEY_BYTES_MAX // 3) + "x"  # the euro sign has three bytes
        self.assertEqual(len(longest.encode()), KEY_BYTES_MAX)

        self.put(longest.encode(), b"v")
        self.assertEqual(self.get(longest.encode()), b"v")
        self.batch([{"op": "delete", "key": longest}])

        self.assert_rejected_but_open(
            "POST", "/kv/batch", 400, {"ops": [{"op": "get", "key": longest + "x"}]}
        )
