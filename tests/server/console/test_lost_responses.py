"""What the console says and does if a write's response is lost, late, or a proxy's error."""

import json

import pytest

from console_case import DAY_S, ConsoleCase
from constants import KIB

pytestmark = [pytest.mark.integration, pytest.mark.gate]

# Each stands in for the page's next write, which `send()` passes on to the server.
LOST_REQUEST = "throw new TypeError()"
LOST_RESPONSE = "await send(); throw new TypeError()"
BAD_GATEWAY = "await send(); return new Response('<h1>Bad Gateway', {status: 502})"
REPEATED = "await send(); return send()"  # as a browser does if a reused connection breaks
DOUBT = "may or may not have happened"

tab = None


def setUpModule() -> None:
    global tab
    tab = ConsoleCase.open_tab()


def disturb_next_write(fault: str) -> None:
    tab.run(
        """{const real = fetch;
        window.fetch = async (url, options) => {
            const send = () => real(url, options);
            if (!options.method) return send();
            window.fetch = real;
            %s;
        }}; 0"""
        % fault
    )


class WriteCase(ConsoleCase):
    def type_draft(self, is_new: bool = False, text: str = "mine") -> None:
        if is_new:
            self.delete(self.key())
            self.open("#new?prefix=" + self.prefix)
        else:
            self.put(self.key(), b"old", "?ttl=%d" % DAY_S)
            self.open()
            self.edit(self.key())
        tab.type("textarea", text)

    def save_in_doubt(self, fault: str) -> None:
        disturb_next_write(fault)
        tab.click("Save")
        tab.wait_for_text(DOUBT, "#problem")


class Saves(WriteCase):
    def test_saving_again_recognizes_own_write(self) -> None:
        for name, fault, is_new, text in (
            ("lost response", LOST_RESPONSE, False, "mine"),
            ("502", BAD_GATEWAY, False, "mine"),
            ("new key", BAD_GATEWAY, True, "mine"),
            ("more than the page shows", LOST_RESPONSE, False, "m" * 65 * KIB),
        ):
            with self.subTest(name):
                self.type_draft(is_new, text)
                self.save_in_doubt(fault)
                first = self.item(self.key())

                self.save()

                self.assertEqual(self.item(self.key()), first)
                self.assertEqual(self.get(self.key()), text.encode())

    def test_later_edit_is_saved_on_top_of_own_write(self) -> None:
        for text in "mine, and more", "old":
            with self.subTest(text):
                self.type_draft()
                self.save_in_doubt(LOST_RESPONSE)

                tab.type("textarea", text)
                self.save()

                self.assertEqual(self.get(self.key()), text.encode())
                self.assertIn("expires_at", self.item(self.key()))

    def test_other_writer_is_not_taken_for_own_write(self) -> None:
        for name, fault in ("lost request", LOST_REQUEST), ("lost response", LOST_RESPONSE):
            with self.subTest(name):
                self.type_draft()
                self.save_in_doubt(fault)
                self.put(self.key(), b"ours")  # as long as "mine"

                tab.click("Save")

                tab.wait_for_text("somebody else")
                self.assertEqual(self.get(self.key()), b"ours")

    def test_save_that_browser_repeats_is_no_conflict(self) -> None:
        for name, choice in ("Unchanged", "keep"), ("Never", "0"), ("In an hour", "3600000"):
            with self.subTest(name):
                self.type_draft()
                tab.run("document.querySelector('select').value = " + json.dumps(choice))
                disturb_next_write(REPEATED)

                self.save()

                self.assertEqual(tab.text("pre"), "mine")

    def test_same_value_with_other_expiry_is_not_called_saved(self) -> None:
        self.type_draft()
        self.put(self.key(), b"mine")

        tab.click("Save")

        tab.wait_for_text("Not saved, because the key has changed")

    def test_failed_reload_says_that_key_is_saved(self) -> None:
        self.addCleanup(tab.call, "Network.setBlockedURLs", urls=[])
        for name, is_new in ("edit", False), ("new key", True):
            with self.subTest(name):
                self.type_draft(is_new)
                tab.call("Network.setBlockedURLs", urls=["*raw=*", "*?raw*"])

                tab.click("Save")

                tab.wait_for_text("The key is saved", "#problem")
                tab.call("Network.setBlockedURLs", urls=[])
                tab.click("Show it")
                tab.wait_for_text("mine", "pre")

    def test_hanging_save_can_be_canceled(self) -> None:
        self.addCleanup(tab.call, "Fetch.disable")
        for name, cancel in (
            ("button", lambda: tab.click("Cancel")),
            ("Escape", lambda: tab.press("Escape")),
        ):
            with self.subTest(name):
                self.type_draft()
                tab.requests.clear()
                tab.call("Fetch.enable", patterns=[{"urlPattern": "*/kv/batch"}])  # holds it
                tab.click("Save")
                self.daemon.until(self.sent_writes)

                cancel()

                tab.wait_for_text(DOUBT, "#problem")
                tab.call("Fetch.disable")
                self.save()
                self.assertEqual(self.get(self.key()), b"mine")


class Dialogs(WriteCase):
    def start_rename(self, fault: str) -> None:
        self.put(self.key("a"), b"old")
        self.open("#value?key=" + self.prefix + "a")
        tab.click("Rename…")
        tab.type("dialog input", self.prefix + "b")
        disturb_next_write(fault)
        tab.click("Rename", "dialog button")

    def test_second_rename_says_that_first_may_have_succeeded(self) -> None:
        self.start_rename(BAD_GATEWAY)
        tab.wait_for_text(DOUBT, "dialog")

        tab.click("Rename", "dialog button")

        tab.wait_for_text("Your earlier attempt may have succeeded", "dialog")

    def test_rename_that_browser_repeats_is_no_conflict(self) -> None:
        self.start_rename(REPEATED)

        self.wait_for_texts("h1", [self.prefix + "b"])

    def test_second_delete_finds_key_gone(self) -> None:
        self.put(self.key(), b"old")
        self.open("#value?key=" + self.prefix)
        disturb_next_write(LOST_RESPONSE)
        self.delete_shown_key()
        tab.wait_for_text(DOUBT, "dialog")

        tab.click("Delete", "dialog button")

        tab.wait_for_text("No key begins")
