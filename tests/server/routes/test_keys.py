"""Keys and how requests name them: every byte, every encoding, and reserved names."""

import pytest

from constants import KEY_BYTES_MAX
from harness import RAW, b64, key_member, percent, url64
from route_case import RouteCase

pytestmark = pytest.mark.quick

ALL_BYTES = [bytes([number]) for number in range(256)]


class Keys(RouteCase):
    def assert_get_returns(self, target, key, value):
        """A GET of `target` must return exactly this key and value."""
        answer = self.request("GET", target)
        self.assertEqual(answer.status, 200, (target, answer))
        item = answer.json()
        self.assertEqual(item["value"], b64(value), target)
        for member, text in key_member(key).items():
            self.assertEqual(item[member], text, target)

    def put_names_as_their_own_values(self, names):
        for name in names:
            self.put(self.key(name), name.encode())

    # A key may have any bytes.

    def test_any_byte_within_a_key_can_be_percent_encoded_in_the_path(self):
        values = {self.key() + byte + b"z": b"value " + byte for byte in ALL_BYTES}

        for key, value in values.items():
            self.put(key, value)

        for key, value in values.items():
            self.assert_get_returns("/kv/" + percent(key, upper=True), key, value)
            self.assert_get_returns("/kv/" + percent(key, upper=False), key, value)

    def test_any_byte_can_be_percent_encoded_in_the_key_parameter(self):
        for byte in ALL_BYTES:
            key, value = self.key() + byte, b"value " + byte
            target = "/kv?key=" + percent(key)

            answer = self.request("PUT", target, value, RAW)

            self.assertEqual(answer.status, 200, answer)
            self.assertEqual(self.get(key), value)
            self.assert_get_returns(target, key, value)

    def test_any_byte_can_be_given_in_the_key64_parameter(self):
        for number in range(256):
            # Each of the two places takes all values, because base64 encodes places differently.
            key, value = self.key() + bytes([number, number ^ 0x5A]), b"v%d" % number
            target = "/kv?key64=" + url64(key)

            answer = self.request("PUT", target, value, RAW)

            self.assertEqual(answer.status, 200, answer)
            self.assertEqual(self.get(key), value)
            self.assert_get_returns(target, key, value)

    def test_any_single_byte_is_a_key_of_its_own(self):
        for key in ALL_BYTES:
            self.put(key, b"value " + key)

        for key in ALL_BYTES:
            self.assertEqual(self.get(key), b"value " + key)
            self.assert_get_returns("/kv?key64=" + url64(key), key, b"value " + key)
            self.delete(key)
            self.assertIsNone(self.get(key))

    def test_a_nul_byte_does_not_truncate_the_key(self):
        self.put(self.key("a\0b"), b"with nul")
        self.put(self.key("a"), b"short")

        self.assertEqual(self.get(self.key("a\0b")), b"with nul")
        self.assertEqual(self.get(self.key("a")), b"short")
        self.assertIsNone(self.get(self.key("a\0c")))
        self.assertIsNone(self.get(self.key("a\0")))

    def test_a_key_may_begin_with_end_with_or_consist_of_nul_bytes(self):
        for key in (b"\0" + self.key(), self.key() + b"\0", b"\0\0\0\0"):
            self.put(key, b"nul")

            self.assert_get_returns("/kv/" + percent(key), key, b"nul")
            self.delete(key)

    # Percent-encoding.

    def test_the_characters_that_rfc_3986_allows_in_a_path_need_no_encoding(self):
        name = "aZ09-._~!$&'()*+,;=:@/"
        self.put(self.key(name), b"literal")

        self.assert_get_returns(self.kv_path(name), self.key(name), b"literal")

    def test_encoded_and_plain_forms_name_the_same_key(self):
        self.put(self.key("abc"), b"same")

        for form in ("%61bc", "a%62c", "ab%63", "%61%62%63", "abc"):
            self.assert_get_returns(self.kv_path(form), self.key("abc"), b"same")

    def test_the_digits_of_an_escape_may_be_in_either_case(self):
        key = self.key() + b"\xab\xcd\xef"
        self.put(key, b"hex")

        for form in ("%AB%CD%EF", "%ab%cd%ef", "%aB%Cd%eF"):
            self.assert_get_returns(self.kv_path(form), key, b"hex")

    def test_the_path_is_decoded_only_once(self):
        """%25 is the percent sign, so each decoded name looks like an escape again."""
        for form, name in (
            ("%2561", "%61"),
            ("%252F", "%2F"),
            ("%2500", "%00"),
            ("%25", "%"),
            ("%25%34%31", "%41"),
            ("%253f", "%3f"),
        ):
            self.put(self.key(name), name.encode())

            self.assert_get_returns(self.kv_path(form), self.key(name), name.encode())

    def test_the_query_is_decoded_only_once(self):
        self.put(self.key("%61"), b"once")

        self.assert_get_returns("/kv?key=" + self.prefix + "%2561", self.key("%61"), b"once")

    def test_a_plus_is_literal_in_the_path(self):
        self.put(self.key("a+b"), b"plus")
        self.put(self.key("a b"), b"space")

        self.assert_get_returns(self.kv_path("a+b"), self.key("a+b"), b"plus")
        self.assert_get_returns(self.kv_path("a%2Bb"), self.key("a+b"), b"plus")
        self.assert_get_returns(self.kv_path("a%20b"), self.key("a b"), b"space")

    def test_a_plus_is_a_space_in_the_key_parameter(self):
        self.put(self.key("a+b"), b"plus")
        self.put(self.key("a b"), b"space")

        self.assert_get_returns("/kv?key=" + self.prefix + "a+b", self.key("a b"), b"space")
        self.assert_get_returns("/kv?key=" + self.prefix + "a%20b", self.key("a b"), b"space")
        self.assert_get_returns("/kv?key=" + self.prefix + "a%2Bb", self.key("a+b"), b"plus")

    def test_an_encoded_question_mark_ampersand_or_hash_is_part_of_the_key(self):
        names = ("a?b", "a&b=c", "a#b", "?", "a?raw")
        self.put_names_as_their_own_values(names)

        for name in names:
            form = percent(name.encode())
            self.assert_get_returns(self.kv_path(form), self.key(name), name.encode())
            self.assert_get_returns("/kv?key=" + self.prefix + form, self.key(name), name.encode())

    def test_an_equals_sign_in_the_key_parameter_needs_no_encoding(self):
        self.put(self.key("a=b=c"), b"equals")

        self.assert_get_returns("/kv?key=" + self.prefix + "a=b=c", self.key("a=b=c"), b"equals")

    def test_an_escape_without_two_hexadecimal_digits_is_refused_in_the_path(self):
        for form in (
            "%",
            "%4",
            "a%",
            "a%4",
            "%zz",
            "%4g",
            "%g4",
            "%%41",
            "%u0041",
            "%-1",
            "%+1",
            "%0x",
        ):
            self.assert_rejected_but_open("GET", self.kv_path(form), 400)

    def test_an_escape_without_two_hexadecimal_digits_is_refused_in_the_query(self):
        for form in ("%", "%4", "%zz", "a%4g", "%%41"):
            self.assert_rejected_but_open("GET", "/kv?key=" + self.prefix + form, 400)
            self.assert_rejected_but_open("GET", "/kv/range?start=" + form, 400)

    def test_a_put_with_an_invalid_escape_writes_nothing(self):
        self.assert_rejected("PUT", self.kv_path("x%4"), 400, b"v", RAW)

        self.assertEqual(self.scan_own_keys()["items"], [])

    # The path is not normalised.

    def test_an_encoded_slash_is_a_slash(self):
        self.put(self.key("a/b"), b"slash")

        for form in ("a/b", "a%2Fb", "a%2fb"):
            self.assert_get_returns(self.kv_path(form), self.key("a/b"), b"slash")

    def test_keys_that_differ_only_in_their_slashes_stay_apart(self):
        names = ["a/b", "a//b", "a///b", "/a/b", "a/b/", "a/b//"]
        self.put_names_as_their_own_values(names)

        for name in names:
            self.assert_get_returns(self.kv_path(name), self.key(name), name.encode())

    def test_a_key_may_consist_of_slashes_only(self):
        for key in (b"/", b"//", b"///"):
            answer = self.request("PUT", b"/kv/" + key, key, RAW)

            self.assertEqual(answer.status, 200, answer)
            self.assertEqual(answer.json()["key"], key.decode())
            self.assert_get_returns(b"/kv/" + key, key, value=key)
            self.delete(key)

    def test_a_trailing_slash_is_part_of_the_key(self):
        self.put(self.key("dir/"), b"with")

        self.assertIsNone(self.get(self.key("dir")))
        self.assert_get_returns(self.kv_path("dir/"), self.key("dir/"), b"with")

    def test_dot_segments_are_literal(self):
        names = [".", "..", "a/.", "a/..", "a/../b", "./a", "../a", "../../health", "..."]
        self.put_names_as_their_own_values(names)

        for name in names:
            self.assert_get_returns(self.kv_path(name), self.key(name), name.encode())

    def test_dot_segments_right_after_kv_lead_to_no_other_route(self):
        for key in (b".", b"..", b"../health", b"../kv/a", b"./"):
            answer = self.request("PUT", b"/kv/" + key, key, RAW)

            self.assertEqual(answer.status, 200, answer)
            self.assert_get_returns("/kv/" + percent(key), key, value=key)
            self.delete(key)

    def test_encoded_dot_segments_are_literal_too(self):
        for form, name in (
            ("%2e", "."),
            ("%2E%2e", ".."),
            ("a/%2e%2e/b", "a/../b"),
            ("%2e./", "../"),
        ):
            self.put(self.key(name), form.encode())

            self.assert_get_returns(self.kv_path(form), self.key(name), form.encode())

    def test_a_path_that_only_resembles_a_route_gets_404(self):
        for target in (
            "/",
            "/kvx",
            "/KV/a",
            "/kv.",
            "//kv/a",
            "/healthx",
            "/health/",
            "/health/other",
            "/stats/",
            "/admin",
            "/admin/",
            "/admin/none",
        ):
            self.assert_problem(self.request("GET", target), 404)

    def test_no_path_is_redirected_to_a_normalised_form(self):
        for target in (
            "/kv",
            "/kv/",
            "/kv//",
            "/kv/.",
            "/kv/..",
            "/kv/a/../b",
            "/health/",
            "//",
            "/stats/",
            "/kv/range/",
        ):
            self.assertNotIn(self.request("GET", target).status, range(300, 400), target)

    def test_the_target_may_be_an_absolute_url(self):
        self.put(self.key("a"), b"absolute")

        self.assert_get_returns("http://localhost" + self.kv_path("a"), self.key("a"), b"absolute")

    # A request needs exactly one key, of a valid size.

    def test_an_empty_key_is_refused_in_any_form(self):
        for target in ("/kv/", "/kv", "/kv?key=", "/kv?key64=", "/kv?"):
            self.assert_rejected_but_open("GET", target, 400)
            self.assert_rejected_but_open("DELETE", target, 400)
            self.assert_rejected("PUT", target, 400, b"v", RAW)
        self.assert_rejected_but_open("GET", "/kv/?raw", 400)

    def test_key_and_key64_together_are_refused(self):
        self.assert_rejected_but_open("GET", "/kv?key=a&key64=YQ", 400)
        self.assert_rejected_but_open("GET", "/kv?key64=YQ&key=a", 400)

    def test_a_key_in_the_query_beside_one_in_the_path_is_refused(self):
        self.assert_rejected_but_open("GET", "/kv/a?key=b", 400)
        self.assert_rejected_but_open("GET", "/kv/a?key64=YQ", 400)

    def test_the_longest_key_fits_into_the_path_both_plain_and_fully_encoded(self):
        key = self.key().ljust(KEY_BYTES_MAX, b"x")

        self.put(key, b"long")  # it percent-encodes every byte

        self.assert_get_returns(b"/kv/" + key, key, b"long")
        self.delete(key)
        self.assertIsNone(self.get(key))

    def test_the_longest_binary_key_can_be_read_in_every_form(self):
        key = bytes(range(256)) * (KEY_BYTES_MAX // 256)
        self.put(key, b"binary")

        for target in ("/kv/" + percent(key), "/kv?key=" + percent(key), "/kv?key64=" + url64(key)):
            self.assert_get_returns(target, key, b"binary")
        self.delete(key)

    def test_a_key_that_is_one_byte_too_long_is_refused_in_every_form(self):
        key = b"x" * (KEY_BYTES_MAX + 1)

        for target in (b"/kv/" + key, b"/kv?key=" + key, "/kv?key64=" + url64(key)):
            self.assert_rejected_but_open("GET", target, 400)
            self.assert_rejected("PUT", target, 400, b"v", RAW)
            self.assert_rejected_but_open("DELETE", target, 400)

    # key64.

    def test_key64_may_have_padding_or_not(self):
        for name in ("p", "pq", "pqr"):  # three lengths in a row need each amount of padding
            key = self.key(name)
            self.put(key, name.encode())
            padding = b64(key).count("=")

            for form in (url64(key), url64(key) + "=" * padding, url64(key) + "%3D" * padding):
                self.assert_get_returns("/kv?key64=" + form, key, name.encode())

    def test_key64_takes_the_url_alphabet_and_not_the_standard_one(self):
        key = b"\xfb\xff\xbf\xfe"
        self.assertEqual((url64(key), b64(key)), ("-_-__g", "+/+//g=="))
        self.put(key, b"url")

        self.assert_get_returns("/kv?key64=-_-__g", key, b"url")
        for with_plus_or_slash in ("%2B/%2B//g", "%2B%2F%2B%2F%2Fg", "-_-_/g"):
            self.assert_rejected_but_open("GET", "/kv?key64=" + with_plus_or_slash, 400)
        self.delete(key)

    def test_a_key64_that_is_not_canonical_is_refused(self):
        for mistake, forms in {
            "an impossible length": ["Y"],
            "the unused bits are not zero": ["YR", "YR==", "YWJ"],
            "wrong padding": ["YQ=", "YQ===", "YW=I", "=", "==", "YWJj=", "YWJj==", "YQ==YQ=="],
            "white space": ["Y+Q", "YQ%0A"],
        }.items():
            for form in forms:
                with self.subTest(mistake, form=form):
                    self.assert_rejected_but_open("GET", "/kv?key64=" + form, 400)

    def test_a_key_in_valid_utf8_is_returned_as_text(self):
        for name in ("é", "日本", "😀", "\x7f", "\x01\x1f", '"\\', "\ufffe", "\U0010ffff"):
            self.put(self.key(name), b"text")

            item = self.request("GET", "/kv/" + percent(self.key(name))).json()

            self.assertEqual(item["key"], self.prefix + name)
            self.assertNotIn("key64", item)

    def test_a_key_with_a_nul_or_invalid_utf8_is_returned_as_key64(self):
        for case, endings in {
            "NUL": [b"\0"],
            "no first byte of a character": [b"\xff", b"a\x80"],
            "overlong": [b"\xc0\x80", b"\xc1\xbf", b"\xe0\x80\xaf"],
            "a surrogate": [b"\xed\xa0\x80"],
            "incomplete": [b"\xe2\x82"],
            "above U+10FFFF": [b"\xf4\x90\x80\x80", b"\xf8\x88\x80\x80\x80"],
        }.items():
            for key in (self.key() + ending for ending in endings):
                with self.subTest(case, key=key):
                    self.put(key, b"binary")

                    item = self.request("GET", "/kv/" + percent(key)).json()

                    self.assertEqual(item["key64"], url64(key))
                    self.assertNotIn("key", item)

    # Only GET /kv/range and POST /kv/batch are routes. For other methods these names are keys.

    def test_a_get_of_range_lists_keys_however_the_name_is_encoded(self):
        for target in ("/kv/range", "/kv/%72ange", "/kv/%72%61%6e%67%65", "/kv/range?limit=1"):
            answer = self.request("GET", target)

            self.assertEqual(answer.status, 200, answer)
            self.assertIn("items", answer.json())

    def test_range_and_batch_are_ordinary_keys_for_put_and_delete(self):
        for name in ("range", "batch"):
            key = name.encode()

            answer = self.request("PUT", "/kv/" + name, {"value": b64(b"reserved")})
            self.assertEqual((answer.status, answer.json().get("key")), (200, name), answer)
            self.assert_get_returns("/kv?key=" + name, key, b"reserved")
            self.assert_get_returns("/kv?key64=" + url64(key), key, b"reserved")

            self.assertEqual(self.request("DELETE", "/kv/" + name).status, 204)
            self.assertEqual(self.request("GET", "/kv?key=" + name).status, 404)

    def test_batch_is_an_ordinary_key_for_get(self):
        self.assert_problem(self.request("GET", "/kv/batch"), 404)

        self.put(b"batch", b"a key")

        self.assert_get_returns("/kv/batch", b"batch", b"a key")
        self.assert_get_returns("/kv/%62atch", b"batch", b"a key")
        self.delete(b"batch")

    def test_a_post_reaches_the_batch_route_even_if_the_name_is_encoded(self):
        answer = self.request("POST", "/kv/%62atc%68", {"ops": [self.put_op("a", b"")]})

        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(self.get(self.key("a")), b"")

    def test_names_that_only_resemble_range_or_batch_are_ordinary_keys(self):
        for name in ("range/", "/range", "ranges", "Range", "rang", "batch/", "BATCH", "range%00"):
            put = self.request("PUT", "/kv/" + name, b"near", RAW)
            get = self.request("GET", "/kv/" + name)
            delete = self.request("DELETE", "/kv/" + name)

            self.assertEqual((put.status, get.status, delete.status), (200, 200, 204), name)
            self.assertEqual(get.json()["value"], b64(b"near"))
