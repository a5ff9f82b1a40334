"""Daily work with the console, in a store of over 100,000 keys: editing JSON, keeping one's place,
reversing, filtering, copying, the keyboard's shortcuts, and signing in."""

import shlex
import subprocess

import pytest

from chromium import INSECURE_HOST
from console_case import DESKTOP, FILTER, PHONE, ROWS, VALUES, ConsoleCase
from constants import KEY_BYTES_MAX
from harness import Daemon, b64, percent, require_built
from tokens import bearer_token, digest, use_token_file, write_private

pytestmark = pytest.mark.integration

ORDERS = ["%05d" % number for number in range(100_000)]  # the keys below order/
USERS = ["%03d/" % number for number in range(300)]  # the folders below user/, with one key each
PAGE = 100  # rows
SEARCH_STEPS = len(ORDERS) // 1000  # the filter asks for 1,000 keys at a time
# Parsing this and writing it anew would change its numbers, escapes, and the order of its members.
COMPACT = b'{"id":90071992547409931,"z":1.0,"z":[1e3,{}],"2":"\\u00e9\\/ \\",: ","1":-0}'
INDENTED = r"""{
  "id": 90071992547409931,
  "z": 1.0,
  "z": [
    1e3,
    {}
  ],
  "2": "\u00e9\/ \",: ",
  "1": -0
}"""

tab = store = None


def fill(daemon, headers=()):
    """Writes the orders, each with its number as its value, and the users."""
    items = [("order/" + name, name) for name in ORDERS]
    items += [("user/%sname" % name, "Ada") for name in USERS]
    for first in range(0, len(items), 5000):
        lines = [
            '{"key":"%s","value":"%s"}' % (key, b64(value.encode()))
            for key, value in items[first : first + 5000]
        ]
        answer = daemon.request(
            "POST",
            "/kv/batch?sync=false",
            "\n".join(lines),
            [("Content-Type", "application/x-ndjson"), *headers],
        )
        assert answer.status == 200, answer


def setUpModule():
    global tab, store
    tab = ConsoleCase.open_tab()
    store = Daemon(["--server-names", INSECURE_HOST]).start()
    fill(store)


def tearDownModule():
    store.remove()


class LargeStoreCase(ConsoleCase):
    def setUp(self):
        super().setUp()
        self.daemon = store
        self.addCleanup(store.request, "DELETE", "/kv?prefix=" + self.prefix)
        self.addCleanup(tab.set_viewport)

    def restore_afterwards(self, key):
        self.addCleanup(self.put, key, self.get(key))

    def field(self, selector="textarea"):
        return tab.run("document.querySelector('%s').value" % selector)

    def replace_in_editor(self, old, new):
        self.assertIn(old, self.field())
        tab.type("textarea", self.field().replace(old, new))

    def open_row(self, name):
        """Scrolls to a row of the list and clicks it. Returns how far the window was scrolled."""
        tab.wait_for_text(name, "td a")
        tab.run(tab.finder("td a", name) + ".scrollIntoView({block: 'center'})")
        scroll = tab.run("scrollY")
        tab.click(name, "td a")
        return scroll

    def assert_place(self, rows, focused, scroll):
        """The list has these rows, the focus is on that one, and the window is scrolled so far."""
        self.wait_for_texts(ROWS, rows)
        self.assertGreater(scroll, 0, "the test would also pass at the top of the page")
        self.assertEqual(
            tab.run("[document.activeElement.textContent, scrollY]"), [focused, scroll]
        )


class Editor(LargeStoreCase):
    def edit_value(self, value, name="k"):
        self.put(self.key(name), value)
        self.edit(self.key(name))
        return self.key(name)

    @pytest.mark.gate
    def test_compact_json_is_indented_for_editing_and_saved_with_only_the_edit_changed(self):
        self.open()
        key = self.edit_value(COMPACT)
        self.assertEqual(self.field(), INDENTED)

        self.replace_in_editor("1e3", "2e3")
        self.save()

        self.assertEqual(self.get(key), COMPACT.replace(b"1e3", b"2e3"))

    @pytest.mark.gate
    def test_an_unchanged_value_is_saved_byte_for_byte(self):
        values = {
            "compact": COMPACT,
            "odd spaces": b' { "a" :1 ,"b":[ ] }\n\n',
            "json with bom and crlf": b'\xef\xbb\xbf{"a":1,\r\n"b":2}\r\n',
            "json with mixed line ends": b'{"a":1,\r"b":2\r\n}\n',
            "broken json": b'{"a":1,}',
            "crlf": b"a\r\nb\r\n",
            "mixed line ends": b"a\r\nb\nc\r",
            "not utf-8": b'{"a":"\xff"}',
            "over the editor's 1 MiB": b"[" + b"1," * (1 << 19) + b"1]",
        }
        self.open()

        for name, value in values.items():
            with self.subTest(name):
                key = self.edit_value(value, name)
                before = self.item(key)["revision"]
                self.save()

                self.assertEqual(self.get(key), value)
                self.assertGreater(self.item(key)["revision"], before)

    def test_an_edit_that_is_undone_leaves_the_bytes(self):
        self.open()
        key = self.edit_value(b'{ "a" :1 }')

        self.replace_in_editor("1", "2")
        self.replace_in_editor("2", "1")
        self.save()

        self.assertEqual(self.get(key), b'{ "a" :1 }')

    @pytest.mark.gate
    def test_an_edited_value_keeps_its_style(self):
        values = {
            "spaces and a final line feed": b'{"a": 7, "b": [1, 2]}\n',
            "indented by tabs": b'{\n\t"a": 7,\n\t"b": [1, 2]\n}',
            "json with bom and crlf": b'\xef\xbb\xbf{"a":7}\r\n',
            "crlf": b"a\r\n7\r\n",
            "a stray space": b'{"a, b: c":7,"x":[ ],"y": 1}',
            "spaces inside braces": b'{ "a": 7 }',
            "spaces only after commas": b'{"a":7, "b":2}',
            "an element on each line": b'[{"a":1},\n{"a":7},\n{"a":3}]',
            "lines without indentation": b'{\n"a": 7\n}',
            "json with mixed line ends": b'{"a":1,\r"b":7,\r\n"c":3\n}\r\n',
            "a string of almost 1 MiB": b'{"a":7,"b":"%s"}' % (b"x \\n" * 250_000),
        }
        self.open()

        for name, value in values.items():
            with self.subTest(name):
                key = self.edit_value(value, name)
                self.replace_in_editor("7", "8")
                self.save()

                self.assertEqual(self.get(key), value.replace(b"7", b"8"))

    def test_added_line_leaves_mixed_line_ends_of_other_lines(self):
        self.open()
        key = self.edit_value(b"[1,\r\n2,\n4,\n5\r\n]")

        self.replace_in_editor("4,", "3,\n4,")
        self.save()

        self.assertEqual(self.get(key), b"[1,\r\n2,\n3,\n4,\n5\r\n]")

    def test_compact_json_is_saved_indented_if_save_on_one_line_is_turned_off(self):
        self.open()
        key = self.edit_value(COMPACT)

        tab.click("Save on one line", "label")
        self.save()

        self.assertEqual(self.get(key), INDENTED.encode())

    def test_json_that_would_freeze_the_tab_is_not_indented(self):
        value = b"[" + b"1," * 50_000 + b"1]"  # the editor indents up to 50,000 lines
        self.open()

        self.edit_value(value)

        tab.wait_for_text("too long to be shown indented")
        self.assertEqual(self.field(), value.decode())

    def test_broken_json_is_saved_as_it_was_typed(self):
        """Without its quotes, white space within a string cannot be told from layout."""
        self.open()
        key = self.edit_value(b'{"a":"b c"}')

        self.replace_in_editor('"b c"', "b c")
        tab.click("Save")
        tab.wait_for_text("not valid JSON")
        self.save("Save anyway")

        self.assertEqual(self.get(key), b'{\n  "a": b c\n}')  # as the editor had indented it


class Place(LargeStoreCase):
    MIDDLE = "#keys?prefix=order/&after=order/49999"
    MIDDLE_ROWS = ORDERS[50_000 : 50_000 + PAGE]

    def test_every_way_back_leads_to_the_row_that_was_opened(self):
        ways = {
            "the browser": lambda: tab.run("history.back()"),
            "the button": lambda: tab.click("Back"),
            "Escape": lambda: tab.press("Escape"),
            "the crumb": lambda: tab.click("order/", ".crumbs a"),
        }

        for width in DESKTOP, PHONE:
            tab.set_viewport(width)
            for name, go_back in ways.items():
                with self.subTest(name, width=width):
                    self.open(self.MIDDLE)
                    scroll = self.open_row("50060")
                    tab.wait_for_text("50060", "pre")
                    go_back()

                    self.assert_place(self.MIDDLE_ROWS, focused="50060", scroll=scroll)

    @pytest.mark.gate
    def test_a_delete_leads_to_the_next_row_of_a_reversed_list(self):
        self.restore_afterwards(b"order/99940")
        self.open("#keys?prefix=order/")
        tab.click("Reverse")
        scroll = self.open_row("99940")

        self.delete_shown_key()

        # One more key moves up from the next page.
        rows = [name for name in ORDERS[::-1][: PAGE + 1] if name != "99940"]
        self.assert_place(rows, focused="99939", scroll=scroll)

    def test_deleting_adds_nothing_to_the_history(self):
        """So the browser's Back leads to the parent folder, and not to the deleted key."""
        self.restore_afterwards(b"order/00060")
        self.open("#keys")
        self.open_row("order/")
        self.open_row("00060")
        self.delete_shown_key()
        tab.wait_for_text("00061", "td a")

        tab.run("history.back()")

        self.wait_for_texts(ROWS, ["order/", "user/"])

    def test_a_deleted_folder_leads_to_the_next_one(self):
        self.restore_afterwards(b"user/160/name")
        self.open("#keys?prefix=user/")
        tab.click("Next page")
        scroll = self.open_row("160/")
        tab.wait_for_text("name", "td a")

        tab.click("Delete all")
        tab.type("dialog input", "user/160/")
        tab.press("Enter")
        tab.wait_for_text("No key begins")
        tab.click("user/", ".crumbs a")

        # It is the second page, where one more folder moves up from the third.
        rows = [name for name in USERS[PAGE : 2 * PAGE + 1] if name != "160/"]
        self.assert_place(rows, focused="161/", scroll=scroll)

    def test_the_place_in_a_reversed_list_survives_going_two_levels_down_and_back(self):
        self.open("#keys?prefix=user/&reverse=true")
        tab.click("Next page")
        scroll = self.open_row("140/")
        self.open_row("name")
        tab.wait_for_text("Ada", "pre")

        tab.press("Escape")
        self.wait_for_texts(ROWS, ["name"])
        tab.run("history.back()")

        second_page = USERS[::-1][PAGE : 2 * PAGE]
        self.assert_place(second_page, focused="140/", scroll=scroll)

    def test_back_leads_to_the_same_page_of_the_list_after_the_browser_has_reloaded(self):
        self.open(self.MIDDLE)
        self.open_row("50060")
        tab.wait_for_text("50060", "pre")

        self.reload_page()
        tab.click("Back")

        self.wait_for_texts(ROWS, self.MIDDLE_ROWS)

    def test_a_key_from_a_link_leads_back_to_its_folder(self):
        self.open("#value?key=user/007/name")

        tab.click("Back")

        self.wait_for_texts(ROWS, ["name"])

    def test_back_restores_the_scrolling_but_next_page_begins_at_the_top(self):
        self.open("#keys?prefix=order/")
        self.wait_for_texts(ROWS, ORDERS[:PAGE])
        tab.run("scrollTo(0, 2000)")
        tab.click("Next page")
        self.wait_for_texts(ROWS, ORDERS[PAGE : 2 * PAGE])
        tab.run("scrollTo(0, 1000)")

        tab.run("history.back()")
        self.wait_for_texts(ROWS, ORDERS[:PAGE])
        after_back = tab.run("scrollY")
        tab.click("Next page")
        self.wait_for_texts(ROWS, ORDERS[PAGE : 2 * PAGE])

        self.assertEqual((after_back, tab.run("scrollY")), (2000, 0))

    def test_a_page_that_has_become_empty_leads_to_the_previous_one(self):
        self.restore_afterwards(b"order/99999")
        self.open("#keys?prefix=order/&after=order/99998")
        self.open_row("99999")

        self.delete_shown_key()
        tab.wait_for_text("No more keys")
        tab.click("Previous page")

        remaining = ORDERS[:-1]
        self.wait_for_texts(ROWS, remaining[-PAGE:])


class Reversal(LargeStoreCase):
    def test_reversing_the_first_page_shows_the_last_keys_and_pages_backwards_from_there(self):
        backwards = ORDERS[::-1]
        self.open("#keys?prefix=order/")

        tab.click("Reverse")

        self.wait_for_texts(VALUES, backwards[:PAGE])  # each order has its name as its value
        tab.wait_for_text("Reverse", "[aria-pressed=true]")
        tab.click("Next page")
        self.wait_for_texts(ROWS, backwards[PAGE : 2 * PAGE])
        tab.click("Previous page")
        self.wait_for_texts(ROWS, backwards[:PAGE])

    def test_reversing_a_later_page_shows_the_same_keys_or_folders_in_the_other_order(self):
        for prefix, names in ("order/", ORDERS), ("user/", USERS):
            with self.subTest(prefix):
                self.open("#keys?prefix=" + prefix)
                tab.click("Next page")
                self.wait_for_texts(ROWS, names[PAGE : 2 * PAGE])

                tab.click("Reverse")
                self.wait_for_texts(ROWS, names[PAGE : 2 * PAGE][::-1])

                tab.click("Reverse")
                self.wait_for_texts(ROWS, names[PAGE : 2 * PAGE])

    def test_a_folder_that_is_opened_from_a_reversed_list_is_reversed_too(self):
        self.open("#keys")
        tab.click("Reverse")
        self.wait_for_texts(ROWS, ["user/", "order/"])

        self.open_row("order/")

        self.wait_for_texts(ROWS, ORDERS[::-1][:PAGE])

    def test_the_longest_keys_are_paged_in_both_directions(self):
        folder = "x" * (KEY_BYTES_MAX - len(self.prefix) - len("/000")) + "/"
        names = ["%03d" % number for number in range(3 * PAGE)]
        self.batch([self.put_op(folder + name, b"") for name in names])
        self.open("#keys?prefix=" + self.prefix + folder)

        tab.click("Next page")
        self.wait_for_texts(ROWS, names[PAGE : 2 * PAGE])
        tab.click("Reverse")

        self.wait_for_texts(ROWS, names[PAGE : 2 * PAGE][::-1])


class Filter(LargeStoreCase):
    def open_with_slow_searches(self, answered_steps):
        """Opens the orders. Only so many requests of searches get a response, until the page calls
        release(). The page's `steps` has an entry for each such request."""
        self.open("#keys?prefix=order/")
        tab.run(
            """{
            const realFetch = fetch;
            const released = new Promise((resolve) => window.release = resolve);
            Object.assign(window, {steps: [], inFlight: 0, mostInFlight: 0});
            fetch = async (url, options) => {
                if (url.searchParams.get("limit") != "1000") return realFetch(url, options);
                mostInFlight = Math.max(mostInFlight, ++inFlight);
                if (steps.push(options.signal) > %d) await released;
                return realFetch(url, options).finally(() => inFlight--);
            };
        }"""
            % answered_steps
        )

    def wait_until_step_hangs(self, number):
        tab.until("steps.length == %d" % number)

    def steps_sent(self):
        return tab.run("steps.length")

    def assert_search_has_ended(self, steps):
        """The last of its requests is aborted, and releasing that leads to no further one."""
        self.assertTrue(tab.run("steps.at(-1).aborted"))
        tab.run("release()")
        tab.until("inFlight == 0")
        # The search's own timer, if it had one, would be shorter and so fire first.
        tab.run("new Promise((resolve) => setTimeout(resolve, 100))")
        self.assertEqual(self.steps_sent(), steps)

    @pytest.mark.gate
    def test_the_filter_searches_all_keys_one_request_at_a_time_and_shows_its_progress(self):
        """The orders are named 00000 to 99999, and each step of a search reads 1,000 of them."""
        matches = [name for name in ORDERS if "9999" in name]
        self.open_with_slow_searches(answered_steps=30)

        tab.type(FILTER, "9999")
        tab.wait_for_text("Searching… 30,000 keys searched · 3 matches")
        self.assertEqual(tab.texts(ROWS), ["09999", "19999", "29999"])
        tab.run("release()")

        tab.wait_for_text("100,000 keys searched · %d matches" % len(matches))
        self.assertEqual(tab.texts(ROWS), matches)
        self.assertEqual((self.steps_sent(), tab.run("mostInFlight")), (SEARCH_STEPS, 1))
        self.assertNotIn("Delete", tab.text("main"))  # "Delete all" would take more than is shown

    def test_a_search_can_be_stopped_and_continued_also_on_a_phone(self):
        for name, stop in (
            ("button", lambda: tab.click("Stop")),
            ("Escape", lambda: tab.press("Escape")),
        ):
            with self.subTest(name):
                tab.set_viewport(PHONE)
                self.open_with_slow_searches(answered_steps=2)  # of 1,000 keys each
                tab.type(FILTER, "777")
                self.wait_until_step_hangs(3)

                stop()
                tab.wait_for_text("Stopped. 2,000 keys searched · 2 matches")  # 00777 and 01777
                self.assert_search_has_ended(steps=3)
                self.assert_no_sideways_scrolling(PHONE)
                tab.click("Continue")

                self.wait_for_texts(ROWS, [name for name in ORDERS if "777" in name][:PAGE])

    def test_a_search_ends_when_its_screen_is_left(self):
        self.open_with_slow_searches(answered_steps=2)
        tab.type(FILTER, "nowhere")
        tab.wait_for_text("No match so far")
        self.wait_until_step_hangs(3)

        tab.click("Live")
        tab.wait_for_text("Not following")

        self.assert_search_has_ended(steps=3)

    def test_a_search_ends_when_the_filter_is_cleared(self):
        self.open_with_slow_searches(answered_steps=2)
        tab.type(FILTER, "nowhere")
        self.wait_until_step_hangs(3)

        tab.type(FILTER, "")
        self.wait_for_texts(ROWS, ORDERS[:PAGE])

        self.assert_search_has_ended(steps=3)

    def test_a_search_reads_no_further_than_a_page_of_matches(self):
        """One step reads 1,000 keys, of which 271 match here. So each page needs only one."""
        matches = [name for name in ORDERS if "1" in name]
        self.open_with_slow_searches(answered_steps=SEARCH_STEPS)

        tab.type(FILTER, "1")
        self.wait_for_texts(ROWS, matches[:PAGE])
        tab.click("Next page")
        self.wait_for_texts(ROWS, matches[PAGE : 2 * PAGE])

        self.assertEqual(self.steps_sent(), 2)

    def test_the_filter_looks_into_folders_ignores_case_and_can_be_reversed(self):
        self.open("#keys?reverse=true")

        tab.type(FILTER, "99/NAME")

        self.wait_for_texts(ROWS, ["user/299/name", "user/199/name", "user/099/name"])

    def test_the_filter_ignores_the_case_of_letters_beyond_ascii(self):
        for name in "Übung".encode(), "übung".encode() + b"\xff", b"Ubung":
            self.put(self.key("f/") + name, b"")
        self.open("#keys?prefix=" + percent(self.key("f/")))

        tab.type(FILTER, "übung")

        self.wait_for_texts(ROWS, ["Übung", r"übung\xff"])

    def test_deleting_a_match_returns_to_the_others_without_a_new_search(self):
        self.restore_afterwards(b"order/69999")
        tab.set_viewport(height=400)  # so that the 19 matches need scrolling
        self.open_with_slow_searches(answered_steps=SEARCH_STEPS)  # those of one whole search
        tab.type(FILTER, "9999")
        tab.wait_for_text("100,000 keys searched")
        scroll = self.open_row("69999")

        self.delete_shown_key()

        others = [name for name in ORDERS if "9999" in name and name != "69999"]
        self.assert_place(others, focused="79999", scroll=scroll)
        self.assertEqual((self.field(FILTER), self.steps_sent()), ("9999", SEARCH_STEPS))

    @pytest.mark.gate
    def test_back_shows_renamed_or_duplicated_match(self):
        """The matches lie in folders below the list's prefix, and Back keeps the filter."""
        for name, steps, rows in (
            ("rename", [("Rename", "a/bill-2")], ["a/bill-2"]),
            ("duplicate", [("Duplicate", "b/bill-0")], ["a/bill-1", "b/bill-0"]),
            ("both", [("Duplicate", "bill-2"), ("Rename", "bill-3")], ["a/bill-1", "bill-3"]),
            ("rename back", [("Rename", "a/x"), ("Rename", "a/bill-1")], ["a/bill-1"]),
        ):
            with self.subTest(name):
                self.request("DELETE", "/kv?prefix=" + self.prefix)
                self.put(self.key("a/bill-1"), b"")
                self.open("#keys?has=bill&prefix=" + self.prefix)
                tab.click("bill-1", "td a")

                for verb, new_name in steps:
                    tab.click(verb + "…")
                    tab.type("dialog input", self.prefix + new_name)
                    tab.click(verb, "dialog button")
                    self.wait_for_texts("h1", [self.prefix + new_name])
                tab.click("Back")

                self.wait_for_texts(ROWS, rows)
                self.assertEqual(self.field(FILTER), "bill")

    def test_going_back_and_forth_between_a_match_and_the_list_needs_no_new_search(self):
        self.open_with_slow_searches(answered_steps=2 * SEARCH_STEPS)  # enough for two searches
        tab.type(FILTER, "9999")
        tab.wait_for_text("100,000 keys searched")
        self.open_row("69999")

        tab.wait_for_text("69999", "pre")
        tab.run("history.back()")
        tab.wait_for_text("100,000 keys searched")
        tab.run("history.forward()")
        tab.wait_for_text("69999", "pre")
        tab.run("history.back()")

        tab.wait_for_text("100,000 keys searched")
        self.assertEqual(self.steps_sent(), SEARCH_STEPS)

    def test_a_failed_request_stops_a_search_and_is_not_taken_for_its_end(self):
        self.open_with_slow_searches(answered_steps=2)  # of 1,000 keys each
        tab.type(FILTER, "03333")
        self.wait_until_step_hangs(3)

        tab.call("Network.setBlockedURLs", urls=["*/kv/range*"])
        self.addCleanup(tab.call, "Network.setBlockedURLs", urls=[])
        tab.run("release()")

        tab.wait_for_text("is not responding", "#problem")
        tab.wait_for_text("Stopped. 2,000 keys searched")
        # When the server responds again, the search can continue.
        tab.call("Network.setBlockedURLs", urls=[])
        tab.click("Continue")
        self.wait_for_texts(ROWS, ["03333"])


class Columns(LargeStoreCase):
    def share_of_values_beside(self, name):
        """Lists a key with this name, and returns which share of the row its long value gets."""
        self.put((self.prefix + name).encode(), b"v" * 200)
        self.open("#keys?prefix=" + self.prefix)
        tab.wait_for_text("vvv", VALUES)
        self.assert_no_sideways_scrolling(DESKTOP)
        width_of = "document.querySelector('%s').offsetWidth"
        return tab.run(width_of % VALUES) / tab.run(width_of % "tbody tr")

    def test_values_get_most_of_the_row_beside_short_keys(self):
        self.assertGreater(self.share_of_values_beside("1"), 1 / 2)

    def test_a_long_key_wraps_instead_of_displacing_its_value(self):
        self.assertGreater(self.share_of_values_beside("k" * 200), 1 / 5)


class Copying(LargeStoreCase):
    def copy(self, what):
        """Presses the first button that copies `what`, and returns what is then pasted."""
        tab.run("document.querySelector('#copied').replaceChildren()")
        tab.click("", "[aria-label='Copy %s']" % what)
        tab.until("document.querySelector('#copied').textContent == 'Copied the %s'" % what)
        return tab.paste()

    @pytest.mark.gate
    def test_keys_and_values_are_copied_exactly_with_and_without_the_clipboard_api(self):
        """Over plain HTTP, browsers offer that API only to pages on localhost."""
        key, value = self.key("é\\ x"), COMPACT + b"\r\n"
        self.put(key, value)

        for host, has_api in ("127.0.0.1", True), (INSECURE_HOST, False):
            with self.subTest(host):
                self.open("#keys?prefix=order/&reverse=true", host=host)
                self.assertEqual(tab.run("'clipboard' in navigator"), has_api)
                self.assertEqual(self.copy("key"), "order/99999")  # from the list's first row

                self.show(key)
                self.assertEqual(self.copy("key"), key.decode())
                self.assertEqual(self.copy("value"), value.decode())

    def test_a_value_is_copied_whole_although_only_its_beginning_is_shown(self):
        value = "é" * 100_000  # the screen shows 64 KiB
        self.put(self.key(), value.encode())
        self.open(host=INSECURE_HOST)

        self.show(self.key())

        self.assertEqual(self.copy("value"), value)

    def test_bytes_that_are_not_text_are_never_copied_as_other_text(self):
        key = self.key() + b"\xff\n"
        self.put(key, b"a" * 100_000 + b"\xff")  # the part that is shown is text
        self.open()
        self.show(key)

        tab.click("Copy")

        tab.wait_for_text("not text", "#problem")
        self.assertEqual(self.copy("key with escapes"), self.prefix + r"\xff\x0a")

    def test_a_binary_value_is_copied_as_base64(self):
        value = bytes(range(256))
        self.put(self.key(), value)
        self.open(host=INSECURE_HOST)

        self.show(self.key())

        self.assertEqual(self.copy("value as base64"), b64(value))

    def test_a_refusal_of_the_browser_is_reported(self):
        self.open("#value?key=order/00001", host=INSECURE_HOST)
        tab.run("void (document.execCommand = () => true)")  # as it is in a password field

        tab.click("Copy")

        tab.wait_for_text("blocked clipboard access", "#problem")
        self.assertEqual(tab.text("#copied"), "")

    def start_store_with_tokens(self):
        self.own_daemon("--server-names", INSECURE_HOST)
        use_token_file(self.daemon, "root read,write,admin %s\n" % digest("secret"))
        fill(self.daemon.start(), bearer_token("secret"))

    def test_a_new_token_survives_stray_shortcuts_and_can_be_copied_on_a_phone(self):
        """Its secret is shown only once, so no shortcut may leave that screen."""
        self.start_store_with_tokens()
        tab.set_viewport(PHONE)
        self.open("#tokens", host=INSECURE_HOST)
        tab.type("dialog input", "secret")  # signs in as the administrator
        tab.press("Enter")

        tab.click("New token")
        tab.type("dialog input", "app")
        self.refuse_to_discard_after(lambda: tab.press("Escape"))
        tab.press("Control+Enter")  # creates the token
        tab.until("!document.querySelector('dialog').open")
        tab.press("/")  # on other screens, this goes to the filter
        token = self.copy("token")

        answer = self.request("GET", "/token", None, bearer_token(token))
        self.assertEqual(answer.json()["name"], "app")
        self.assert_no_sideways_scrolling(PHONE)

    def test_the_command_on_the_sign_in_gives_a_token_that_signs_in(self):
        self.start_store_with_tokens()
        write_private(self.daemon.dir + "/own", "secret")
        self.open("#keys", host=INSECURE_HOST)
        tab.wait_for_text("No token yet?", "dialog")

        # With sudo, varve finds the server and an administrator's token by itself.
        sudo, program, *words = shlex.split(self.copy("command"))
        token = subprocess.run(
            [
                require_built("VARVE"),
                "--url",
                self.daemon.url,
                "--token-file",
                self.daemon.dir + "/own",
                *words,
            ],
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        tab.type("dialog input", token.strip())
        tab.press("Enter")

        self.assertEqual((sudo, program), ("sudo", "varve"))
        self.wait_for_texts(ROWS, ["order/", "user/"])


class Shortcuts(LargeStoreCase):
    def focused(self):
        return tab.run("document.activeElement.ariaLabel")

    def edit_draft(self):
        self.put(self.key(), b"stored")
        self.open()
        self.edit(self.key())
        tab.type("textarea", "draft")

    def test_slash_goes_to_the_filter_from_the_list_and_from_other_screens(self):
        for fragment, text_when_loaded in (
            ("#keys?prefix=order/", "00099"),
            ("#status", "Layers"),
            ("#value?key=order/00001", "revision"),
        ):
            with self.subTest(fragment):
                self.open(fragment)
                tab.wait_for_text(text_when_loaded)

                tab.press("/")

                tab.until("document.activeElement.ariaLabel == 'Filter'")
                self.assertEqual(self.field(FILTER), "")

    def test_slash_leads_from_a_key_to_the_list_from_which_it_was_opened(self):
        self.open(Place.MIDDLE)
        self.open_row("50060")
        tab.wait_for_text("50060", "pre")

        tab.press("/")

        self.wait_for_texts(ROWS, Place.MIDDLE_ROWS)
        self.assertEqual(self.focused(), "Filter")

    def test_slash_is_an_ordinary_character_in_the_field_for_the_prefix(self):
        self.open("#keys")
        tab.type("[aria-label=Prefix]", "order")

        tab.press("/")

        self.wait_for_texts(ROWS, ORDERS[:PAGE])  # the keys under "order/"
        self.assertEqual(self.focused(), "Prefix")

    def test_slash_is_an_ordinary_character_in_the_editor(self):
        self.open("#keys")
        self.edit(b"order/00001")
        tab.type("textarea", "a")

        tab.press("/")

        self.assertEqual((self.focused(), self.field()), ("Value", "a/"))

    def test_escape_clears_the_filter_and_then_leaves_the_field(self):
        self.open("#keys?prefix=user/")
        tab.type(FILTER, "123")
        tab.wait_for_text("300 keys searched · 1 match")

        tab.press("Escape")
        self.wait_for_texts(ROWS, USERS[:PAGE])
        self.assertEqual(self.focused(), "Filter")
        tab.press("Escape")

        self.assertIsNone(self.focused())

    def test_escape_closes_a_dialog_or_the_editor_before_it_leaves_the_value(self):
        self.open("#value?key=order/00001")

        tab.click("Delete…")
        tab.wait_for_text("permanently")
        tab.press("Escape")
        tab.until("!document.querySelector('dialog').open")

        tab.click("Edit")
        tab.wait_for_text("Save")
        tab.press("Escape")
        tab.wait_for_text("00001", "pre")

        tab.press("Escape")
        self.wait_for_texts(ROWS, ORDERS[:PAGE])
        self.assertEqual(self.sent_writes(), [])

    @pytest.mark.gate
    def test_escape_asks_before_it_discards_an_edit_and_ctrl_enter_saves_it(self):
        self.edit_draft()

        self.refuse_to_discard_after(lambda: tab.press("Escape"))
        tab.press("Control+Enter")

        tab.wait_for_text("draft", "pre")
        self.assertEqual(self.get(self.key()), b"draft")

    def test_escape_discards_an_edit_if_the_user_agrees(self):
        self.edit_draft()

        tab.press("Escape")

        tab.wait_for_text("stored", "pre")
        self.assertEqual(self.sent_writes(), [])

    def test_escape_belongs_to_an_input_method_while_that_composes(self):
        self.edit_draft()
        tab.call("Input.imeSetComposition", text="か", selectionStart=1, selectionEnd=1)

        tab.accepts = False  # the tab sets this again when the page asks a question
        tab.press("Escape")
        tab.run("0")  # receives the events so far
        has_asked, tab.accepts = tab.accepts, True

        self.assertFalse(has_asked)

    def test_holding_ctrl_enter_does_not_overwrite_another_writer(self):
        """The save is rejected and shows the other value. The repeat of a held key must not send
        another one."""
        self.edit_draft()
        self.put(self.key(), b"theirs")

        tab.press("Control+Enter")
        tab.wait_for_text("theirs", "pre")
        tab.press("Control+Enter", is_held=True)
        tab.press("Escape")

        tab.wait_for_text("Edit", "button")
        self.assertEqual(self.get(self.key()), b"theirs")
        self.assertEqual(len(self.sent_writes()), 1)  # only the refused one

    def test_the_command_key_of_a_mac_saves_a_new_key(self):
        self.open("#new?prefix=" + percent(self.key("k")))
        tab.type("textarea", "new")

        tab.press("Meta+Enter")

        tab.wait_for_text("new", "pre")
        self.assertEqual(self.get(self.key("k")), b"new")
