"""The editor never overwrites or revives a key by accident. All clicks are real mouse events."""

import re
import time

import pytest

from console_case import DAY_S, DESKTOP, PHONE, ConsoleCase
from constants import MIB
from nemesis import fault_switches
from tokens import bearer_token, digest, use_token_file

pytestmark = [pytest.mark.integration, pytest.mark.gate]

HOUR_S = 3600
SLACK_S = 600  # for a slow machine
UNIT_S = {"d": DAY_S, "h": HOUR_S, "min": 60, "s": 1}

# Holds back each write of the page until the test calls release().
HOLD_WRITES = """{
    const send = fetch;
    window.fetch = async (url, options) => {
        if (options.method) await new Promise((resolve) => (window.release = resolve));
        return send(url, options);
    };
}; 0"""
# Moves the page's wall clock, or its monotonic one, by a number of seconds.
SHIFT_CLOCK = "{const read = %(clock)s.now.bind(%(clock)s); %(clock)s.now = () => read() + %(s)de3}"

tab = None


def setUpModule() -> None:
    global tab
    tab = ConsoleCase.open_tab()


def click(text: str) -> None:
    tab.click_at(tab.locate(text, "button:enabled"))


def wait_until_unlocked() -> None:
    tab.until("!document.querySelector('[aria-busy=true]')")


class EditorCase(ConsoleCase):
    def open_editor(self, value: bytes = b"old", query: str = "") -> None:
        self.put(self.key(), value, query)
        self.open()
        self.show(self.key())
        click("Edit")
        tab.wait_for_text("Save")

    def choose_expiry(self, label: str) -> None:
        """A headless browser has no pop-up to click, so this selects the option by a script."""
        tab.run(
            """{const select = document.querySelector("select");
            [...select.options].find((option) => option.text == %r).selected = true;
            for (const type of ["input", "change"]) {
                select.dispatchEvent(new Event(type, {bubbles: true}));
            }}"""
            % label
        )

    def let_key_expire(self) -> None:
        self.batch([self.op("touch", "", ttl_ms=1)])
        self.daemon.until(lambda: self.get(self.key()) is None)

    def save_with(self, label: str) -> None:
        click(label)
        tab.wait_for_text("Edit", "button")

    def assert_expires_in(self, seconds: int) -> None:
        expires_at = self.item(self.key())["expires_at"]
        self.assertAlmostEqual(expires_at, time.time() + seconds, delta=SLACK_S)


class Conflicts(EditorCase):
    def click_save_twice(self, second_count: int = 2) -> None:
        """The second click comes after the warning, and goes to the same point on the screen."""
        point = tab.locate("Save")
        tab.click_at(point)
        tab.wait_for_text("Not saved")
        tab.click_at(point, second_count)
        wait_until_unlocked()

    def assert_only_overwrite_replaces_theirs(self) -> None:
        self.assertEqual(self.get(self.key()), b"theirs")
        self.save_with("Overwrite")
        self.assertEqual(self.get(self.key()), b"mine")

    def test_second_click_on_save_does_not_overwrite(self) -> None:
        """In the low windows, the warning scrolls the page under the pointer."""
        self.addCleanup(tab.set_viewport)
        for name, width, height, second_count in (
            ("double click", DESKTOP, 800, 2),
            ("two clicks", DESKTOP, 800, 1),
            ("low window", DESKTOP, 500, 1),
            ("phone", PHONE, 640, 1),
        ):
            with self.subTest(name):
                tab.set_viewport(width, height)
                self.open_editor()
                tab.type("textarea", "mine")
                self.put(self.key(), b"theirs")

                self.click_save_twice(second_count)

                self.assert_only_overwrite_replaces_theirs()

    def test_save_checks_revision_without_its_header(self) -> None:
        strip = """{
            const get = Headers.prototype.get;
            Headers.prototype.get = function (name) {
                return name == "X-Varve-Revision" ? null : get.call(this, name);
            };
        }"""
        script = tab.call("Page.addScriptToEvaluateOnNewDocument", source=strip)
        self.addCleanup(tab.call, "Page.removeScriptToEvaluateOnNewDocument", **script)
        self.open_editor()
        tab.type("textarea", "mine")
        self.put(self.key(), b"theirs")

        tab.press("Control+Enter")

        tab.wait_for_text("Not saved")
        wait_until_unlocked()
        self.assert_only_overwrite_replaces_theirs()

    def test_second_ctrl_enter_does_not_overwrite(self) -> None:
        self.open_editor()
        tab.type("textarea", "mine")
        self.put(self.key(), b"theirs")

        for _ in range(2):
            tab.press("Control+Enter")
            tab.wait_for_text("Not saved")
            wait_until_unlocked()

        self.assertEqual(tab.run("document.activeElement.tagName"), "TEXTAREA")
        self.assert_only_overwrite_replaces_theirs()

    def test_double_click_on_new_key_does_not_overwrite(self) -> None:
        self.put(self.key(), b"theirs")
        self.open("#new?prefix=" + self.prefix)
        tab.type("textarea", "mine")

        self.click_save_twice()

        self.assert_only_overwrite_replaces_theirs()

    def test_double_click_does_not_save_broken_json(self) -> None:
        self.open_editor(b"{}")
        tab.type("textarea", "{")

        self.click_save_twice()

        self.assertEqual(self.sent_writes(), [])
        self.save_with("Save anyway")
        self.assertEqual(self.get(self.key()), b"{")

    def test_double_click_on_overwrite_spares_later_write(self) -> None:
        """The first half shows the later write, with a new button in the same place."""
        self.open_editor()
        tab.type("textarea", "mine")
        self.put(self.key(), b"earlier")
        click("Save")
        point = tab.locate("Overwrite")
        self.put(self.key(), b"theirs")

        tab.click_at(point)
        tab.wait_for_text("theirs", "pre")
        tab.click_at(tab.locate("Overwrite"), count=2)
        wait_until_unlocked()

        self.assert_only_overwrite_replaces_theirs()

    def test_double_click_does_not_confirm_dialog(self) -> None:
        """In some window sizes, the dialog's button appears under the pointer."""
        self.put(self.key(), b"old")
        self.open("#value?key=" + self.prefix)
        click("Delete…")
        point = tab.locate("Delete", "dialog button")

        tab.click_at(point, count=2)

        self.assertEqual(self.sent_writes(), [])
        tab.click_at(point)
        self.daemon.until(lambda: self.get(self.key()) is None)

    def test_overwrite_applies_only_to_key_that_was_shown(self) -> None:
        """One batch gives both keys the same revision, so only their names tell them apart."""
        self.batch([self.put_op("a", b"shown"), self.put_op("b", b"unseen")])
        self.open("#new?prefix=" + self.prefix + "a")
        click("Save")
        tab.wait_for_text("shown", "pre")

        tab.type("input.key", self.prefix + "b")
        click("Overwrite")

        tab.wait_for_text("unseen", "pre")
        self.assertEqual([self.get(self.key(name)) for name in "ab"], [b"shown", b"unseen"])

    def test_editor_is_locked_while_it_saves(self) -> None:
        self.open_editor()
        tab.type("textarea", "mine")
        tab.run(HOLD_WRITES)
        click("Save")
        tab.until("Boolean(window.release)")

        tab.click_at(tab.locate("", "textarea"))
        tab.call("Input.insertText", text="lost")

        self.assertEqual(tab.run("document.querySelector('textarea')?.value"), "mine")
        self.assertEqual(tab.texts("main form :enabled:not(option)"), ["Cancel"])
        tab.run("release()")
        tab.wait_for_text("mine", "pre")


class Lifetimes(EditorCase):
    def test_expired_key_returns_only_with_chosen_expiry(self) -> None:
        self.open_editor(query="?ttl=%d" % DAY_S)
        tab.type("textarea", "mine")
        self.let_key_expire()

        click("Save")
        tab.wait_for_text("choose when it expires")
        click("Create it again")

        tab.wait_for_text("time to live", "#problem")
        self.assertIsNone(self.get(self.key()))
        tab.type(".ttl", "1h")
        self.save_with("Create it again")
        self.assertEqual(self.get(self.key()), b"mine")
        self.assert_expires_in(HOUR_S)

    def test_edit_does_not_open_for_expired_key(self) -> None:
        """The editor would be that of a new key, which never expires by default."""
        self.put(self.key(), b"old", "?ttl=%d" % DAY_S)
        self.open()
        self.show(self.key())
        self.let_key_expire()

        click("Edit")

        tab.until("Boolean(document.querySelector('textarea, .empty'))")
        self.assertEqual(tab.texts("textarea"), [])
        tab.wait_for_text("has expired", "#problem")

    def test_new_expiry_keeps_value_of_other_writer(self) -> None:
        for name, old, theirs in (
            ("text", b"old", b"theirs"),
            ("indented for editing", b'{"a":1}', b"theirs"),
            ("binary", b"\xff", b"theirs\xff"),
            ("too large to show", b"o" * 2 * MIB, b"t" * 2 * MIB),
        ):
            with self.subTest(name):
                self.open_editor(old)
                self.choose_expiry("In an hour")
                self.put(self.key(), theirs)

                click("Save")
                tab.wait_for_text("Not saved")
                self.assertEqual(tab.texts(".warn button"), ["Change only the expiry"])
                self.save_with("only the expiry")

                self.assertTrue(self.get(self.key()) == theirs)
                self.assert_expires_in(HOUR_S)

    def test_button_for_expiry_does_not_save_later_edit(self) -> None:
        self.open_editor()
        self.choose_expiry("In an hour")
        self.put(self.key(), b"theirs")
        click("Save")
        tab.wait_for_text("Not saved")

        tab.type("textarea", "mine")
        click("only the expiry")

        tab.wait_for_text("Overwrite", "button")
        self.assertEqual(self.get(self.key()), b"theirs")

    def test_new_expiry_does_not_restore_deleted_key(self) -> None:
        for name, value in ("text", b"old"), ("too large to edit", b"o" * 2 * MIB):
            with self.subTest(name):
                self.open_editor(value)
                self.choose_expiry("In an hour")
                self.delete(self.key())

                for _ in range(2):
                    click("Save")
                    tab.wait_for_text("was deleted")
                    wait_until_unlocked()

                self.assertEqual(tab.texts(".warn button"), [])
                self.assertIsNone(self.get(self.key()))

    def test_step_of_server_clock_does_not_change_kept_expiry(self) -> None:
        """The step comes while the editor is open, and moves the key's `expires_at` with it."""
        switches = fault_switches(self.own_daemon().dir)
        self.daemon.env = switches.env()
        self.daemon.start()
        for step_s in 2 * DAY_S, -2 * DAY_S:
            with self.subTest(step_s=step_s):
                switches.set("clock_set", 0)
                self.open_editor(query="?ttl=%d" % HOUR_S)
                tab.type("textarea", "mine")
                switches.set("clock_set", step_s)

                click("Save")

                tab.until("!document.querySelector('textarea')")
                self.assertEqual(self.get(self.key()), b"mine")
                self.assert_expires_in(step_s + HOUR_S)


class OverwrittenExpiry(EditorCase):
    def meet_conflict(self, own_query: str, their_query: str = "") -> None:
        self.open_editor(query=own_query)
        tab.type("textarea", "mine")
        self.put(self.key(), b"theirs", their_query)
        click("Save")
        tab.wait_for_text("Overwrite", "button")

    def test_overwrite_stores_expiry_that_heading_shows(self) -> None:
        two_hours, two_days = "?ttl=%d" % (2 * HOUR_S), "?ttl=%d" % (2 * DAY_S)
        for name, own_query, their_query, heading, seconds in (
            ("only mine expires", two_hours, "", "expires in 1 h", 2 * HOUR_S),
            ("only theirs expires", "", two_days, "expires in 1 d", 2 * DAY_S),
            ("both expire", two_hours, two_days, "expires in 1 d", 2 * DAY_S),
        ):
            with self.subTest(name):
                self.meet_conflict(own_query, their_query)
                self.daemon.until(lambda text=heading: text in tab.texts("main p")[0])

                self.save_with("Overwrite")

                self.assert_expires_in(seconds)

    @pytest.mark.races_timer
    def test_overwrite_does_not_store_expiry_that_has_passed(self) -> None:
        """That would delete the key, which the other writer has made permanent."""
        self.meet_conflict("?ttl=5")
        tab.until("!document.querySelector('main p').textContent.includes('expires in')")

        click("Overwrite")

        tab.wait_for_text("choose when it expires")
        self.assertEqual(self.get(self.key()), b"theirs")


class TypedTimeToLive(EditorCase):
    def save_with_ttl(self, text: str) -> None:
        self.open_editor()
        self.choose_expiry("Another time…")
        tab.type(".ttl", text)
        click("Save")

    def test_units_can_be_words_capitals_or_follow_fractions(self) -> None:
        for text, seconds in (
            ("36 hours", 36 * HOUR_S),
            ("5min", 5 * 60),
            ("36H", 36 * HOUR_S),
            ("1.5d", 36 * HOUR_S),
            ("2 Weeks 1 day", 15 * DAY_S),
            ("1 d 12 h 00 min 05 s", 36 * HOUR_S + 5),  # as a countdown shows it
        ):
            with self.subTest(text):
                self.save_with_ttl(text)

                tab.wait_for_text("Edit", "button")
                item = self.item(self.key())
                lifetime_s = item["expires_at"] - item["modified_at_ms"] / 1000
                self.assertAlmostEqual(lifetime_s, seconds, delta=60)

    def test_ambiguous_time_is_rejected(self) -> None:
        for text in "1 month", "6M", "1,5d", "1.5.5d", "-5min", "1h30":
            with self.subTest(text):
                self.save_with_ttl(text)

                tab.wait_for_text("with a unit", "#problem")
                self.assertEqual(self.sent_writes(), [])


class Names(EditorCase):
    def test_taken_name_already_exists(self) -> None:
        self.put(self.key(), b"theirs")
        for typed in "mine", "theirs":
            with self.subTest(typed):
                self.open("#new?prefix=" + self.prefix)
                tab.type("textarea", typed)

                click("Save")

                tab.wait_for_text("already exists", "[role=alert]")
                self.assertNotIn("somebody else", tab.text("main"))

    def test_name_with_escape_shows_key_that_it_becomes(self) -> None:
        self.put(self.key(), b"")
        for fragment, label in (
            ("#keys", "New key"),
            ("#value?key=" + self.prefix, "Rename…"),
            ("#value?key=" + self.prefix, "Duplicate…"),
        ):
            with self.subTest(label):
                self.open(fragment)
                tab.click(label)
                tab.wait_for_text("", "[aria-label=Key], [aria-label='New key']")

                for typed, key in (r"C:\x64", "C:d"), (r"\\host\dir", r"\host\dir"):
                    tab.type("input.key", typed)
                    self.wait_for_texts("[role=status]:not([hidden]) code", [key])
                tab.type("input.key", r"C:\temp")
                self.wait_for_texts("[role=status]:not([hidden]) code", [])

    def test_key_that_ends_in_slash_can_be_created(self) -> None:
        self.open("#new?prefix=" + self.prefix + "photos/")
        tab.type("textarea", "mine")

        self.save_with("Save")

        self.assertEqual(self.get(self.key("photos/")), b"mine")


class DeleteConflicts(EditorCase):
    def test_changed_key_can_be_deleted_after_its_value_is_shown(self) -> None:
        self.put(self.key(), b"old")
        self.open()
        self.show(self.key())
        self.put(self.key(), b"theirs")

        self.delete_shown_key()
        tab.wait_for_text("theirs", "pre")
        self.assertEqual(self.get(self.key()), b"theirs")
        click("Delete it anyway")
        tab.click("Delete", "dialog button")

        tab.wait_for_text("No key begins")


class Countdown(EditorCase):
    def seconds_shown(self) -> int:
        tab.wait_for_text("in ", "time")
        text = tab.run(tab.finder("time", "in ") + ".textContent")
        return sum(int(count) * UNIT_S[unit] for count, unit in re.findall(r"(\d+) (\w+)", text))

    def assert_shows_about(self, seconds: int) -> None:
        self.assertIn(self.seconds_shown(), range(seconds - SLACK_S, seconds + 1))

    def test_durations_are_exact_to_the_second(self) -> None:
        self.open()

        for seconds, text in (
            (0.5, "0 s"),
            (59.9, "59 s"),
            (605, "10 min 05 s"),
            (36 * HOUR_S, "1 d 12 h 00 min 00 s"),
            (100 * DAY_S + 1, "100 d 00 h 00 min 01 s"),
        ):
            script = "import('/ui/format.js').then((module) => module.exactDuration(%s))" % seconds
            self.assertEqual(tab.run(script), text)

    def test_expiry_counts_down_in_list_and_value(self) -> None:
        self.put(self.key(), b"", "?ttl=%d" % (36 * HOUR_S))

        for screen in "#keys?prefix=", "#value?key=":
            self.open(screen + self.prefix)
            tab.wait_for_text("in ")
            self.assertNotIn("in 2 d", tab.text("main"))
            self.assert_shows_about(36 * HOUR_S)

            tab.run(SHIFT_CLOCK % {"clock": "performance", "s": 37 * HOUR_S})

            tab.wait_for_text("expired", "time")

    def test_countdown_keeps_selected_text(self) -> None:
        self.put(self.key(), b"", "?ttl=%d" % DAY_S)
        self.open("#value?key=" + self.prefix)
        first = self.seconds_shown()
        tab.select_text("expires in")

        self.daemon.until(lambda: self.seconds_shown() < first)

        self.assertEqual(tab.run("String(getSelection())"), "expires in")

    def test_browser_clock_does_not_change_expiry(self) -> None:
        """The clock jumps while the page is open, so no earlier response can account for it."""
        self.open_editor(query="?ttl=%d" % HOUR_S)
        first = self.seconds_shown()

        tab.run(SHIFT_CLOCK % {"clock": "Date", "s": 2 * HOUR_S})

        self.daemon.until(lambda: self.seconds_shown() < first)
        self.assert_shows_about(HOUR_S)
        self.save_with("Save")
        self.assert_expires_in(HOUR_S)

    def test_countdown_catches_up_after_sleep(self) -> None:
        """After an hour's sleep, the wall clock is an hour ahead of the monotonic one."""
        self.put(self.key(), b"", "?ttl=%d" % DAY_S)
        self.open()
        self.show(self.key())
        tab.run(SHIFT_CLOCK % {"clock": "performance", "s": -HOUR_S})
        self.daemon.until(lambda: self.seconds_shown() > DAY_S)

        tab.run(SHIFT_CLOCK % {"clock": "Date", "s": HOUR_S})

        self.daemon.until(lambda: self.seconds_shown() <= DAY_S)


class ReadOnlyToken(ConsoleCase):
    def test_screens_for_keys_say_why_token_cannot_write(self) -> None:
        lines = "reader read %s\nwriter write %s\n" % (digest("reader"), digest("writer"))
        use_token_file(self.own_daemon(), lines)
        self.daemon.start().request("PUT", "/raw/a", b"", bearer_token("writer"))
        self.open()
        tab.type("dialog input", "reader")
        tab.click_at(tab.locate("Sign in", "dialog button"))
        tab.wait_for_text("reader", "#who")

        for fragment, text_when_loaded in (
            ("#keys", "Count"),
            ("#value?key=a", "revision"),
            ("#value?key=absent", "no such key"),
            ("#new", "Reverse"),  # leads to the list
        ):
            tab.go(fragment)
            tab.wait_for_text(text_when_loaded)

            self.assertRegex(tab.text("main .notice"), 'reader is read-only.*"write" scope')
