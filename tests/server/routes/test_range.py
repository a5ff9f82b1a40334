"""Range pages: bounds, limits, both directions, cursors."""

import random

import pytest

import listings
from constants import KEY_BYTES_MAX, MIB
from harness import RECENT_MS, b64, budget_choose, percent, url64
from route_case import RouteCase, start_own_daemon

pytestmark = pytest.mark.quick

PAGE_ITEMS_DEFAULT = 100  # LIMIT_RANGE_ITEMS_DEFAULT
PAGE_ITEMS_MAX = 1000  # LIMIT_RANGE_ITEMS_MAX
PAGE_BYTES_MAX = 4 * MIB  # LIMIT_RANGE_PAGE_BYTES

A0_TO_L0 = ["%s0" % letter for letter in "abcdefghijkl"]


class RangeCase(RouteCase):
    def put_keys(self, names):
        """Gives each of these keys its name as its value."""
        self.batch([self.put_op(name, name.encode()) for name in names])

    def listed(self, query):
        """The names of the keys on the first page, in order."""
        return self.names_of(self.scan(query)["items"])

    def bounds(self, start, end):
        return "start=%s&end=%s" % (percent(self.key(start)), percent(self.key(end)))

    def pages(self, query):
        """Follows the cursors, and returns all pages. Each request repeats the query."""
        pages = [self.scan(query)]
        while pages[-1]["truncated"]:
            pages.append(self.scan(query + "&cursor=" + pages[-1]["next_cursor"]))
        return pages

    def items_of_all_pages(self, query, limit):
        """Each page but the last must have exactly `limit` items."""
        pages = self.pages("%s&limit=%d" % (query, limit))
        for page in pages[:-1]:
            self.assertEqual(page["count"], limit)
        return [item for page in pages for item in page["items"]]

    def assert_range_rejected(self, query, code=None, names=None):
        self.assert_rejected_but_open("GET", "/kv/range?" + query, 400, code=code, names=names)


class Range(RangeCase):
    # Bounds.

    def test_start_is_inclusive_and_end_exclusive(self):
        self.put_keys(A0_TO_L0)

        self.assertEqual(self.listed(self.bounds("b0", "e0")), ["b0", "c0", "d0"])
        self.assertEqual(self.listed(self.bounds("b00", "e00")), ["c0", "d0", "e0"])

    def test_a_prefix_matches_the_keys_that_begin_with_it_or_equal_it(self):
        self.put_keys(A0_TO_L0)

        self.assertEqual(self.listed(self.prefix_query()), A0_TO_L0)
        self.assertEqual(self.listed(self.prefix_query("c")), ["c0"])
        self.assertEqual(self.listed(self.prefix_query("c0")), ["c0"])
        self.assertEqual(self.listed(self.prefix_query("c00")), [])

    def test_a_prefix_of_only_0xff_bytes_is_listed_in_both_directions(self):
        """No key sorts behind all keys with such a prefix, so its range has no upper bound."""
        prefix = b"\xff\xff\xff"
        keys = [prefix + ending for ending in (b"", b"\0", b"a", b"\xff", b"\xff\xff")]
        for key in keys:
            self.put(key, b"v")
            self.addCleanup(self.delete, key)

        forward = self.scan("prefix64=" + url64(prefix))["items"]
        last_two = self.scan("prefix64=" + url64(prefix) + "&reverse=true&limit=2")["items"]

        self.assertEqual([item["key64"] for item in forward], [url64(key) for key in keys])
        self.assertEqual([item["key64"] for item in last_two], [url64(keys[-1]), url64(keys[-2])])

    def test_each_bound_may_be_given_in_base64(self):
        self.put_keys(A0_TO_L0)
        start, end = url64(self.key("b0")), url64(self.key("e0"))

        self.assertEqual(self.listed("start64=%s&end64=%s" % (start, end)), ["b0", "c0", "d0"])
        self.assertEqual(self.listed("prefix64=" + url64(self.key("c"))), ["c0"])
        self.assertEqual(self.listed("start64=%s&end=%sc0" % (start, self.prefix)), ["b0"])

    def test_a_plus_in_a_bound_is_a_space(self):
        self.put_keys(["x y"])

        self.assertEqual(self.listed("prefix=" + self.prefix + "x+y"), ["x y"])

    def test_an_empty_bound_is_no_bound(self):
        self.put_keys(A0_TO_L0)
        two_below_c0 = "&end=%sc0&reverse=true&limit=2" % self.prefix

        self.assertEqual(self.listed("start=" + two_below_c0), ["b0", "a0"])
        self.assertEqual(self.listed("start64=" + two_below_c0), ["b0", "a0"])
        self.assertEqual(self.listed("start=%sk0&end=&limit=2" % self.prefix), ["k0", "l0"])
        for query in ("prefix=", "start=&end=", "prefix64=", "start64=&end64=", ""):
            self.assertTrue(self.scan(query)["items"], query)

    def test_equal_bounds_give_an_empty_page(self):
        self.put_keys(A0_TO_L0)

        page = self.scan(self.bounds("c0", "c0"))

        self.assertEqual((page["items"], page["truncated"]), ([], False))

    def test_a_start_above_the_end_is_refused_even_in_reverse(self):
        self.assert_range_rejected(self.bounds("d0", "c0"))
        self.assert_range_rejected(self.bounds("d0", "c0") + "&reverse=true")

    def test_a_bound_in_both_of_its_forms_is_refused(self):
        for query in (
            "start=a&start64=YQ",
            "end=a&end64=YQ",
            "prefix=a&prefix64=YQ",
            "after=a&after64=YQ",
        ):
            self.assert_range_rejected(query)

    def test_a_bound_that_is_not_canonical_base64url_is_refused(self):
        for query in ("start64=Y", "end64=*", "prefix64=YR", "start64=YQ=", "end64=a%2Bb"):
            self.assert_range_rejected(query)

    def test_bounds_may_be_as_long_as_the_longest_key(self):
        key = self.key("m").ljust(KEY_BYTES_MAX, b"x")
        self.put(key, b"long")

        page = self.scan("start64=%s&end64=%s" % (url64(key[:-1]), url64(key[:-1] + b"y")))

        self.assertEqual([item["key"] for item in page["items"]], [key.decode()])

    def test_after_lists_only_the_keys_behind_it(self):
        """To poll a growing range, a client requests the keys after the last known one."""
        self.put_keys(A0_TO_L0)
        after = self.prefix_query() + "&after="

        self.assertEqual(self.listed(after + self.prefix + "j0"), ["k0", "l0"])
        self.assertEqual(self.listed(self.prefix_query() + "&after64=" + url64(self.key("l0"))), [])
        self.assertEqual(self.listed(after + "!"), A0_TO_L0)  # it sorts before the test's prefix
        self.assertEqual(self.listed(after + "~"), [])  # and this behind it
        paged = self.items_of_all_pages(after + self.prefix + "b0", limit=3)
        self.assertEqual(self.names_of(paged), A0_TO_L0[A0_TO_L0.index("c0") :])

    def test_in_reverse_after_continues_below_the_key(self):
        self.put_keys(A0_TO_L0)

        query = self.prefix_query() + "&reverse=true&after=" + percent(self.key("c0"))

        self.assertEqual(self.listed(query), ["b0", "a0"])

    def test_random_combinations_of_bounds_equal_the_model(self):
        base = self.prefix.replace("/", "-")  # or all keys would lie in one folder
        self.batch([{"op": "put", "key": key, "value": ""} for key in listings.keys_under(base)])

        listings.check_over_http(self, self.request, base, count=budget_choose(150, 1500, 15000))

    # The size of a page.

    def test_a_page_is_truncated_only_if_more_keys_follow_its_limit(self):
        self.put_keys(A0_TO_L0)
        keys = len(A0_TO_L0)

        for limit in (1, 2, keys - 1, keys, keys + 1, PAGE_ITEMS_MAX):
            page = self.scan("%s&limit=%d" % (self.prefix_query(), limit))

            self.assertEqual((page["count"], page["truncated"]), (min(limit, keys), limit < keys))

    def test_a_limit_must_be_plain_digits_from_1_to_the_maximum(self):
        out_of_range = ["0", str(PAGE_ITEMS_MAX + 1), "-1", "9" * 20]
        one_after_an_overflow = [str(2**64 + 1), str(2**32 + 1)]
        not_plain_digits = ["", "abc", "1.5", "1e2", "%2B5", "5x", "0x5", "%205"]

        for text in out_of_range + one_after_an_overflow + not_plain_digits:
            self.assert_range_rejected("limit=" + text, names="limit")

    def test_a_page_has_100_items_by_default_and_up_to_1000_on_request(self):
        self.put_keys(["%04d" % number for number in range(PAGE_ITEMS_MAX + 1)])

        default = self.scan(self.prefix_query())
        largest, rest = self.pages("%s&limit=%d" % (self.prefix_query(), PAGE_ITEMS_MAX))

        self.assertEqual(default["count"], PAGE_ITEMS_DEFAULT)
        self.assertEqual((largest["count"], largest["truncated"]), (PAGE_ITEMS_MAX, True))
        self.assertEqual((rest["count"], rest["truncated"]), (1, False))

    def test_large_values_end_a_page_early_unless_only_keys_are_listed(self):
        names = list("012345")
        self.assertGreater(len(names) * MIB, PAGE_BYTES_MAX)
        for name in names:
            self.put(self.key(name), bytes(MIB))

        pages = self.pages(self.prefix_query())
        keys_only = self.scan(self.prefix_query() + "&keys_only=true")

        self.assertGreaterEqual(len(pages), 2)
        self.assertEqual([name for page in pages for name in self.names_of(page["items"])], names)
        self.assertEqual(keys_only["count"], len(names))

    def test_a_value_that_is_larger_than_a_page_gets_a_page_of_its_own(self):
        for name in "ab":
            self.put(self.key(name), bytes(2 * PAGE_BYTES_MAX))

        first = self.scan(self.prefix_query())
        second = self.scan("cursor=" + first["next_cursor"])

        self.assertEqual((first["count"], first["truncated"]), (1, True))
        self.assertEqual((second["count"], second["truncated"]), (1, False))

    # The items of a page.

    def test_an_item_has_its_key_value_encoding_revision_and_time(self):
        self.put_keys(A0_TO_L0)

        page = self.scan(self.bounds("c0", "d0"))

        (item,) = page["items"]
        self.assertEqual(
            item,
            {
                "key": self.prefix + "c0",
                "value": b64(b"c0"),
                "encoding": "base64",
                "revision": item["revision"],
                "modified_at_ms": RECENT_MS,
            },
        )
        self.assertGreaterEqual(page["revision"], item["revision"])
        self.assertIs(page["truncated"], False)

    def test_an_item_has_the_revision_of_its_last_write_and_the_page_at_least_that(self):
        self.put_keys(A0_TO_L0)
        revision = self.put(self.key("a0"), b"new")

        page = self.scan(self.prefix_query())

        self.assertEqual(page["items"][0]["revision"], revision)
        self.assertGreaterEqual(page["revision"], revision)

    def test_reverse_lists_the_same_range_in_descending_order(self):
        self.put_keys(A0_TO_L0)

        self.assertEqual(self.listed(self.prefix_query() + "&reverse=true"), A0_TO_L0[::-1])
        self.assertEqual(self.listed(self.bounds("b0", "e0") + "&reverse=true"), ["d0", "c0", "b0"])
        self.assertEqual(self.listed(self.prefix_query() + "&reverse=false"), A0_TO_L0)

    def test_keys_only_shows_the_size_of_each_value_instead_of_the_value(self):
        self.put_keys(A0_TO_L0)

        items = self.scan(self.prefix_query() + "&keys_only=true")["items"]

        self.assertEqual(self.names_of(items), A0_TO_L0)
        for item in items:
            self.assertEqual(sorted(item), ["key", "modified_at_ms", "revision", "size"])
            self.assertEqual(item["size"], len(b"a0"))

    def test_with_encoding_utf8_only_binary_values_come_in_base64(self):
        for name, value in {"ascii": b"a0", "binary": b"\xff", "text": "é".encode()}.items():
            self.put(self.key(name), value)

        items = self.scan(self.prefix_query() + "&encoding=utf8")["items"]

        self.assertEqual(
            [(item["value"], item["encoding"]) for item in items],
            [("a0", "utf8"), (b64(b"\xff"), "base64"), ("é", "utf8")],
        )

    def test_deleted_keys_are_not_listed(self):
        self.put_keys(A0_TO_L0)
        deleted = ("c0", "l0")  # one in the middle, and the last
        remaining = [name for name in A0_TO_L0 if name not in deleted]

        for name in deleted:
            self.delete(self.key(name))

        self.assertEqual(self.listed(self.prefix_query()), remaining)
        exactly_full = self.scan("%s&limit=%d" % (self.prefix_query(), len(remaining)))
        self.assertIs(exactly_full["truncated"], False)

    def test_a_full_page_is_not_truncated_if_only_deleted_keys_follow(self):
        self.put_keys(A0_TO_L0)
        for name in A0_TO_L0[3:]:
            self.delete(self.key(name))

        page = self.scan(self.prefix_query() + "&limit=3")

        self.assertEqual((page["count"], page["truncated"]), (3, False))

    def test_keys_come_in_the_order_of_their_unsigned_bytes(self):
        source = random.Random(7)
        keys = {
            self.key() + bytes(source.choices(b"\0\x01/az\x7f\x80\xff", k=source.randint(1, 6)))
            for _ in range(200)
        }
        for key in keys:
            self.put(key, b"")

        items = self.items_of_all_pages(self.prefix_query(), limit=37)  # several pages

        self.assertEqual(
            [item.get("key64") or url64(item["key"].encode()) for item in items],
            [url64(key) for key in sorted(keys)],
        )

    def test_an_empty_store_has_an_empty_page_for_any_query(self):
        daemon = start_own_daemon(self)

        for query in ("", "?reverse=true", "?start=a&end=b", "?prefix=a&limit=1"):
            page = daemon.request("GET", "/kv/range" + query).json()

            self.assertEqual(
                page, {"items": [], "count": 0, "truncated": False, "revision": page["revision"]}
            )
        daemon.stop()

    # Folders.

    def test_a_delimiter_lists_each_folder_once_in_pages_of_any_size_and_either_order(self):
        names = [b"", b"a/1", b"a/2", b"a//", b"b", b"b/", b"c/x/y", b"d\xff", b"d\xff/z", b"e"]
        self.batch(
            [{"op": "put", "key64": url64(self.key() + name), "value": ""} for name in names]
        )
        top = self.prefix
        level = [
            {"key": top},
            {"prefix": top + "a/"},
            {"key": top + "b"},
            {"prefix": top + "b/"},
            {"prefix": top + "c/"},
            {"key64": url64(self.key() + b"d\xff")},
            {"prefix64": url64(self.key() + b"d\xff/")},
            {"key": top + "e"},
        ]

        def without_attributes(item):
            return {
                member: value
                for member, value in item.items()
                if member not in ("size", "revision", "modified_at_ms")
            }

        for order, expected in (("", level), ("&reverse=true", level[::-1])):
            for limit in range(1, len(level) + 2):
                query = self.prefix_query() + "&keys_only=true&delimiter=/" + order
                items = self.items_of_all_pages(query, limit)

                self.assertEqual(list(map(without_attributes, items)), expected, (order, limit))

    def test_a_cursor_is_refused_if_the_delimiter_is_added_or_left_out(self):
        """Keys would be skipped or repeated."""
        self.put_keys(["", "a/1", "a/2", "b"])
        keys = self.prefix_query() + "&keys_only=true"
        folders = keys + "&delimiter=/"

        for first_query, next_query in ((folders, keys), (keys, folders)):
            cursor = self.scan(first_query + "&limit=2")["next_cursor"]

            self.assert_range_rejected(next_query + "&cursor=" + cursor, code="invalid_cursor")

    def test_a_cursor_of_folders_is_refused_if_equal_bounds_replace_its_prefix(self):
        """Without the prefix, the rest of the keys would be listed as one folder further up."""
        self.put_keys(A0_TO_L0)
        cursor = self.scan(self.prefix_query() + "&delimiter=/&limit=1")["next_cursor"]
        # These cover the same keys as the prefix, because "0" follows "/".
        equal_bounds = "start=%s&end=%s0" % (self.prefix, self.prefix.removesuffix("/"))

        self.assert_range_rejected(
            "%s&delimiter=/&cursor=%s" % (equal_bounds, cursor), code="invalid_cursor"
        )

    def test_a_delimiter_must_not_be_empty_and_does_not_apply_to_a_count(self):
        self.assert_range_rejected("delimiter=", names="delimiter")
        self.assert_range_rejected("count_only=true&delimiter=/", names="delimiter")

    # The ETag of a page.

    def get_if_changed(self, target, etag):
        return self.request("GET", target, headers=[("If-None-Match", etag)])

    def test_a_page_gets_304_until_one_of_its_keys_is_deleted(self):
        self.put_keys(A0_TO_L0)
        target = "/kv/range?" + self.prefix_query()
        etag = self.request("GET", target).header("ETag")

        unchanged = self.get_if_changed(target, etag)
        self.delete(self.key("a0"))
        changed = self.get_if_changed(target, etag)

        self.assertEqual(
            (unchanged.status, unchanged.body, unchanged.header("ETag")), (304, b"", etag)
        )
        self.assertEqual((changed.status, changed.json()["count"]), (200, len(A0_TO_L0) - 1))

    def test_an_etag_without_quotes_is_refused(self):
        self.assert_rejected_but_open(
            "GET",
            "/kv/range?" + self.prefix_query(),
            400,
            headers=[("If-None-Match", "42")],
            names="If-None-Match",
        )

    @pytest.mark.full_only
    def test_the_etag_of_a_page_ignores_writes_that_the_page_does_not_show(self):
        target = "/kv/range?limit=2&delimiter=/&" + self.prefix_query("f/")
        self.put_keys(["f/folder/1", "f/key"])
        etag = self.request("GET", target).header("ETag")

        self.put_keys(["outside"])
        self.put_keys(["f/folder/2"])  # the page shows only the name of that folder

        answer = self.get_if_changed(target, etag)
        self.assertEqual((answer.status, answer.header("ETag")), (304, etag))

    @pytest.mark.full_only
    def test_the_etag_of_a_page_changes_with_anything_that_the_page_shows(self):
        target = "/kv/range?limit=2&delimiter=/&" + self.prefix_query()
        self.put_keys(["a/1"])

        def etag_with_expiring_key():
            """It is repeated if the key has expired before the page was read."""
            self.put(self.key("b"), b"v", "?ttl_ms=300")
            answer = self.request("GET", target)
            return answer.json()["count"] == 2 and answer.header("ETag")

        etag = self.daemon.until(etag_with_expiring_key)
        changes = {
            "an item expires": lambda: self.daemon.until(lambda: self.get(self.key("b")) is None),
            "an item is added": lambda: self.put_keys(["c"]),
            "a key behind the page makes it truncated": lambda: self.put_keys(["d"]),
            "an item gets a new revision": lambda: self.put_keys(["c"]),
        }

        for case, change in changes.items():
            change()

            answer = self.get_if_changed(target, etag)
            self.assertEqual(answer.status, 200, case)
            self.assertNotEqual(answer.header("ETag"), etag, case)
            etag = answer.header("ETag")

    # Other mistakes.

    def test_reverse_and_keys_only_take_only_true_or_false(self):
        for parameter in ("reverse", "keys_only"):
            for text in ("", "2", "yes", "truest"):
                self.assert_range_rejected("%s=%s" % (parameter, text), names=parameter)

    def test_an_unknown_repeated_or_invalid_parameter_is_refused_and_named(self):
        for query, parameter in (
            ("colour=1", "colour"),
            ("limit=1&limit=1", "limit"),
            ("raw", "raw"),
            ("start=a&start=a", "start"),
            ("sync=true", "sync"),
            ("key=a", "key"),
            ("encoding=hex", "encoding"),
        ):
            self.assert_range_rejected(query, names=parameter)

    def test_a_client_that_accepts_neither_json_nor_ndjson_gets_406(self):
        self.assertEqual(self.request("GET", "/kv/range", headers=[("Accept", "*/*")]).status, 200)
        for accept in ("application/octet-stream", "text/plain"):
            self.assert_rejected_but_open("GET", "/kv/range", 406, headers=[("Accept", accept)])


class Cursors(RangeCase):
    """Each test has the keys A0_TO_L0."""

    def setUp(self):
        super().setUp()
        self.put_keys(A0_TO_L0)

    def cursor_after(self, last_name, query):
        """Returns "cursor=..." from a first page of four keys, which must end with `last_name`."""
        page = self.scan(query + "&limit=4")
        self.assertEqual((self.names_of(page["items"])[-1], page["truncated"]), (last_name, True))
        return "cursor=" + page["next_cursor"]

    def test_pages_of_every_size_have_each_key_once(self):
        for limit in range(1, len(A0_TO_L0) + 2):
            forward = self.items_of_all_pages(self.prefix_query(), limit)
            backward = self.items_of_all_pages(self.prefix_query() + "&reverse=true", limit)

            self.assertEqual(self.names_of(forward), A0_TO_L0, limit)
            self.assertEqual(self.names_of(backward), A0_TO_L0[::-1], limit)

    def test_a_cursor_alone_keeps_the_bounds_and_the_direction(self):
        forward = self.cursor_after("d0", self.prefix_query())
        backward = self.cursor_after("g0", self.bounds("b0", "k0") + "&reverse=true")

        self.assertEqual(self.listed(forward), A0_TO_L0[A0_TO_L0.index("e0") :])
        self.assertEqual(self.listed(backward), ["f0", "e0", "d0", "c0", "b0"])

    def test_the_bounds_and_the_direction_may_be_repeated_with_the_cursor(self):
        for bounds in (self.prefix_query(), self.bounds("a0", "z")):
            for query, last_name in ((bounds, "d0"), (bounds + "&reverse=true", "i0")):
                cursor = self.cursor_after(last_name, query)

                self.assertEqual(self.listed(query + "&" + cursor), self.listed(cursor))

    def test_a_bound_may_be_repeated_in_its_other_encoding(self):
        cursor = self.cursor_after("d0", self.prefix_query())

        listed = self.listed("prefix64=%s&%s" % (url64(self.key()), cursor))

        self.assertEqual(listed, A0_TO_L0[A0_TO_L0.index("e0") :])

    def test_a_cursor_is_refused_with_other_bounds_or_the_other_direction(self):
        of_prefix = self.cursor_after("d0", self.prefix_query())
        of_reversed_bounds = self.cursor_after("i0", self.bounds("a0", "z") + "&reverse=true")

        for query in (
            self.prefix_query("a"),
            "start=a",
            "end=z",
            "reverse=true",
            "prefix=x",
            self.bounds("a0", "z"),
        ):
            self.assert_range_rejected(query + "&" + of_prefix, code="invalid_cursor")
        for query in (
            self.bounds("a0", "y"),
            self.bounds("b0", "z"),
            "reverse=false",
            self.prefix_query(),
        ):
            self.assert_range_rejected(query + "&" + of_reversed_bounds, code="invalid_cursor")

    def test_a_cursor_in_place_of_the_key_of_after_is_refused(self):
        cursor = self.cursor_after("d0", self.prefix_query()).removeprefix("cursor=")

        self.assert_range_rejected(
            self.prefix_query() + "&after=" + cursor,
            code="invalid_parameter",
            names="this is a cursor",
        )
        self.scan(self.prefix_query() + "&after64=" + url64(cursor.encode()))

    def test_the_limit_and_the_form_of_the_items_may_change_between_pages(self):
        cursor = self.cursor_after("d0", self.prefix_query())

        self.assertEqual(self.listed(cursor + "&limit=1"), ["e0"])
        self.assertEqual(self.listed(cursor + "&limit=1000"), A0_TO_L0[A0_TO_L0.index("e0") :])
        self.assertNotIn("value", self.scan(cursor + "&keys_only=true")["items"][0])
        self.assertEqual(self.scan(cursor + "&encoding=utf8")["items"][0]["value"], "e0")

    def test_a_cursor_resumes_behind_its_last_key_even_if_that_was_deleted(self):
        cursor = self.cursor_after("d0", self.prefix_query())

        self.delete(self.key("d0"))
        self.delete(self.key("e0"))
        self.put(self.key("c00"), b"already passed")
        self.put(self.key("d00"), b"still ahead")

        self.assertEqual(self.listed(cursor)[:2], ["d00", "f0"])

    def test_in_reverse_a_cursor_resumes_strictly_below_its_last_key(self):
        cursor = self.cursor_after("i0", self.prefix_query() + "&reverse=true")

        self.put(self.key("i0\0"), b"already passed")  # the smallest key above "i0"
        self.put(self.key("h1"), b"still ahead")

        self.assertEqual(self.listed(cursor)[:2], ["h1", "h0"])

    def test_a_cursor_can_be_used_twice(self):
        cursor = self.cursor_after("d0", self.prefix_query())

        self.assertEqual(self.listed(cursor), self.listed(cursor))

    def test_a_cursor_with_anything_appended_is_refused(self):
        cursor = self.cursor_after("d0", self.prefix_query())

        for tail in (
            "A",
            "AA",
            "AAA",
            "AAAA",
            "=",
            "==",
            "%00",
            "%20",
            "%0A",
            cursor.removeprefix("cursor="),
        ):
            self.assert_range_rejected(cursor + tail, code="invalid_cursor")

    def test_a_made_up_cursor_is_refused(self):
        for text in (
            "x",
            "AAAA",
            "null",
            "%00",
            "%FF%FF",
            "A" * 1000,
            url64(b"{}"),
            url64(b"1"),
            "..%2F..",
        ):
            self.assert_range_rejected("cursor=" + text, code="invalid_cursor")

    def test_a_cursor_can_hold_the_longest_key_and_a_long_bound(self):
        keys = [b"\xfe" * (KEY_BYTES_MAX - 1) + bytes([last]) for last in (1, 2, 3)]
        for key in keys:
            self.put(key, b"")
            self.addCleanup(self.delete, key)

        page = self.scan("limit=1&prefix64=" + url64(keys[0][:3000]))
        for key in keys[1:]:
            page = self.scan("limit=1&cursor=" + page["next_cursor"])
            self.assertEqual(page["items"][0]["key64"], url64(key))

        self.assertIs(page["truncated"], False)
