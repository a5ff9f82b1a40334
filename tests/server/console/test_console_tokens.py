"""Signing in to the console, and its screen for tokens, in a real Chromium."""

import re
import signal

import pytest

from console_case import ROWS, ConsoleCase
from harness import RAW, url64
from tokens import bearer_token, digest, write_private

pytestmark = pytest.mark.integration

ROOT = bearer_token("root-secret")

tab = None


def setUpModule():
    global tab
    tab = ConsoleCase.open_tab()


class Tokens(ConsoleCase):
    """The store has the keys "shop/a" and "other", each with the value "stored"."""

    def setUp(self):
        super().setUp()
        self.own_daemon().args += ["--token-file", self.write_tokens(editor="editor")]
        self.daemon.start()
        for key in ("shop/a", "other"):
            self.request("PUT", "/kv/" + key, b"stored", ROOT + RAW)

    def write_tokens(self, editor):
        """`editor` is the name of one token. Each secret is a token's name and "-secret"."""
        lines = (
            ("root", "read,write,admin", ""),
            ("reader", "read", ""),
            ("writer", "write", ""),
            ("oncall", "metrics", ""),
            (editor, "read,write", ""),
            ("shop", "read,write", "prefix=shop/"),
            ("partial", "read,write", "prefix=shop/a"),
            ("late", "read", "expires=2020-06-01T00:00:00Z"),
        )
        write_private(
            self.daemon.dir + "/tokens",
            "".join(
                "%s %s %s %s\n" % (name, scopes, digest(name + "-secret"), prefix)
                for name, scopes, prefix in lines
            ),
        )
        return self.daemon.dir + "/tokens"

    def revoke_editor(self):
        self.write_tokens(editor="another")
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(
            lambda: self.request("GET", "/token", None, bearer_token("editor-secret")).status == 401
        )

    def sign_in(self, name):
        tab.type("dialog input", name + "-secret")
        tab.press("Enter")
        tab.wait_for_text(name, "#who")

    def test_an_administrator_can_create_a_token_and_revoke_it(self):
        self.open("#tokens")
        self.sign_in("root")

        tab.click("New token")
        tab.type("dialog input", "app")
        tab.type("dialog input.key", "shop/")
        tab.click("Create", "dialog button")

        tab.wait_for_text("app", "td")
        token = bearer_token(tab.text("main code"))
        self.assertEqual(
            self.request("GET", "/token", None, token).json(),
            {
                "name": "app",
                "scopes": ["read"],  # the form's default
                "prefix64": url64(b"shop/"),
            },
        )

        tab.until("!document.querySelector('dialog').open")
        tab.click("Revoke")
        tab.click("Revoke", "dialog button")

        self.wait_for_texts("td button, main code", [])  # its row and its secret are gone
        self.assertEqual(self.request("GET", "/token", None, token).status, 401)

    def test_a_new_token_can_have_a_time_to_live_and_the_list_shows_its_expiry(self):
        self.open("#tokens")
        self.sign_in("root")

        tab.click("New token")
        tab.type("dialog input", "guest")
        tab.type("dialog input[aria-label='Time to live']", "30d")
        tab.click("Create", "dialog button")

        tab.wait_for_text("guest", "td")
        self.assertEqual(tab.texts(".tokens th")[3], "Expires")
        expiries = dict(zip(tab.texts(".tokens td b"), tab.texts(".tokens td:nth-child(4)")))
        self.assertRegex(expiries["guest"], r"^\d.*20\d\d")
        self.assertRegex(expiries["late"], "^expired .*2020")
        self.assertEqual(expiries["root"], "never")
        self.request("DELETE", "/admin/tokens/guest", None, bearer_token("root-secret"))

    def test_the_sign_in_says_that_a_token_has_expired(self):
        self.open("#keys")

        tab.type("dialog input", "late-secret")
        tab.press("Enter")

        tab.wait_for_text("This token expired on ", "dialog")

    def assert_token_is_only_in_session_storage(self):
        self.assertEqual(tab.run("document.cookie"), "")
        self.assertEqual(tab.run("[localStorage.length, sessionStorage.length]"), [0, 1])
        self.assertEqual(tab.texts("[type=password]"), [])
        self.assertNotIn("secret", repr(tab.requests) + tab.run("location.href"))

    def test_the_tab_keeps_a_token_until_sign_out_and_offers_only_what_that_allows(self):
        # A wrong token is refused in the dialog.
        self.open("#value?key=other")
        tab.type("dialog input", "wrong")
        tab.press("Enter")
        tab.wait_for_text("unknown", "dialog")

        # A token that only reads gets no button that writes.
        self.sign_in("reader")
        tab.wait_for_text("stored", "pre")
        self.assertEqual(tab.texts("main .bar button"), ["Copy", "Copy as curl", "Download"])
        tab.go("#keys?prefix=shop/")
        self.wait_for_texts(
            "main .button, main button:not(.copy)", ["Reverse", "Count", "Follow", "Copy as curl"]
        )

        # It survives a reload of the page, but not a sign-out.
        self.assert_token_is_only_in_session_storage()
        self.reload_page()
        self.wait_for_texts(ROWS, ["a"])  # the key shop/a
        tab.click("Sign out")
        tab.wait_for_text("Paste a token")
        self.assertEqual(tab.run("sessionStorage.length"), 0)

        # A token that only writes gets no screen that reads keys, but can create one.
        self.sign_in("writer")
        self.wait_for_texts("nav a", ["Status", "New key"])
        tab.click("New key")
        tab.type("input.key", "made")
        tab.click("Save")
        tab.wait_for_text("Saved made")

    def test_a_token_for_a_prefix_lists_and_follows_that_and_gets_no_statistics(self):
        self.open()

        self.sign_in("shop")  # it has the prefix "shop/", under which there is the key "a"

        self.wait_for_texts(ROWS, ["a"])
        tab.click("Live")
        tab.click("Start")
        tab.wait_for_text("Following")
        tab.click("Status")
        tab.wait_for_text("To see statistics")
        self.assertIn("Ready", tab.text("h1"))
        self.assert_never_requested("/metrics")

    def assert_links_stay_inside(self, prefix):
        for href in tab.run("[...document.querySelectorAll('a')].map((link) => link.hash)"):
            for target in re.findall(r"(?:prefix|key)=([^&]*)", href):
                self.assertTrue(target.startswith(prefix), href)

    @pytest.mark.gate
    def test_links_stay_inside_prefix_that_is_no_folder(self):
        """The token has the prefix "shop/a", so it may not list the folder of its key."""
        self.open("#value?key=shop/a")
        self.sign_in("partial")

        tab.click("Back")
        self.wait_for_texts(ROWS, ["a"])
        self.assert_links_stay_inside("shop/a")

        tab.go("#value?key=other/folder/key")
        tab.wait_for_text("", "#problem")
        self.assert_links_stay_inside("shop/a")

    @pytest.mark.gate
    def test_wider_prefix_stands_for_prefix_of_token(self):
        self.open("#keys?prefix=shop/b")
        self.sign_in("shop")
        tab.wait_for_text("No key begins")

        tab.type("[aria-label=Prefix]", "sh")
        self.wait_for_texts(ROWS, ["a"])
        self.assert_links_stay_inside("shop/")

        tab.click("Follow")
        tab.wait_for_text("Not following")
        tab.type("[aria-label=Prefix]", "sh")
        tab.click("Start")
        tab.wait_for_text("Following")

    def test_metrics_token_sees_statistics_but_no_keys(self):
        self.open()

        self.sign_in("oncall")

        tab.wait_for_text("Traffic")
        self.assertEqual(tab.texts("nav a"), ["Status"])

    def test_a_draft_survives_the_revocation_of_its_token_and_is_saved_with_another(self):
        self.open()
        self.sign_in("editor")
        self.edit(b"other")
        tab.type("textarea", "draft")
        self.revoke_editor()

        tab.click("Save")  # is refused, so the page asks for a token
        self.sign_in("root")

        self.assertEqual(len(self.sent_writes()), 1)  # the page has not retried by itself
        self.save()
        self.assertEqual(self.request("GET", "/kv/other?raw", None, ROOT).body, b"draft")

    def test_the_screen_live_asks_for_another_token_when_its_own_is_revoked(self):
        self.open("#live")
        self.sign_in("editor")
        tab.click("Start")
        tab.wait_for_text("Following")

        self.revoke_editor()

        tab.wait_for_text("Sign in", "dialog")
