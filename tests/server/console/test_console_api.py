"""The ways from the console to the API: commands for curl, and the OpenAPI document."""

import json
import os
import pathlib
import subprocess

import pytest

from console_case import ROWS, ConsoleCase
from constants import KEY_BYTES_MAX
from harness import RAW, WAIT_TIMEOUT_S, percent, require_program, url64
from tokens import bearer_token, digest, write_private

pytestmark = pytest.mark.integration

SECRET = "secret-of-ada"

tab = None


def setUpModule():
    global tab
    tab = ConsoleCase.open_tab()


class ApiCase(ConsoleCase):
    def copy_as_curl(self):
        tab.run("document.querySelector('#copied').replaceChildren()")
        tab.click("Copy as curl")
        tab.until("document.querySelector('#copied').textContent")
        return tab.paste()

    def response_to(self, command, **variables):
        require_program("curl")
        env = {"PATH": os.environ["PATH"], **variables}
        return json.loads(
            subprocess.check_output(command, shell=True, env=env, timeout=WAIT_TIMEOUT_S)
        )

    def open_document(self):
        """Clicks OpenAPI, and returns the URL of the tab that opens, which it closes again."""

        def opened_tabs():
            targets = tab.browser.call("Target.getTargets")["targetInfos"]
            return [one for one in targets if "openerId" in one and "http:" in one["url"]]

        tab.click("OpenAPI")
        self.daemon.until(opened_tabs)
        (opened,) = opened_tabs()
        tab.browser.call("Target.closeTarget", targetId=opened["targetId"])
        self.daemon.until(lambda: not opened_tabs())
        tab.call("Page.bringToFront")
        return opened["url"]


class WithoutTokens(ApiCase):
    @pytest.mark.gate
    def test_the_command_for_any_key_reads_that_key(self):
        for name, key in (
            ("special to a shell", b'it\'s "$HOME" `id` \\ !'),
            ("special to curl", b"a/../{b,c}[1-2]"),
            ("special in a URL", "é?a=1&b+c%41#".encode()),
            ("the name of a route", b"range"),
            ("no text", b"\0\n\xff"),
            ("the longest", b"'" * KEY_BYTES_MAX),
        ):
            with self.subTest(name):
                self.request("PUT", "/kv?key64=" + url64(key), name.encode(), RAW)
                self.open("#value?key=" + percent(key))

                command = self.copy_as_curl()

                self.assertEqual(self.response_to(command)["value"], name)

    def test_the_command_for_a_list_reads_the_page_that_is_shown(self):
        for name in "a", "b/1", "b/2", "c", "d":
            self.put(b"it's/" + name.encode(), b"")
        self.open("#keys?prefix=it%27s/&reverse=true&after=it%27s/d")
        self.wait_for_texts(ROWS, ["c", "b/", "a"])

        items = self.response_to(self.copy_as_curl())["items"]

        names = [item.get("key") or item["prefix"] for item in items]
        self.assertEqual(names, ["it's/c", "it's/b/", "it's/a"])

    def test_the_document_opens_at_its_own_address(self):
        self.open("#keys")
        tab.wait_for_text("New key")

        self.assertEqual(self.open_document(), self.daemon.url + "/openapi.json")


class WithTokens(ApiCase):
    """The user has signed in, and sees the key "a"."""

    def setUp(self):
        super().setUp()
        tokens = self.own_daemon().dir + "/tokens"
        write_private(tokens, "ada read,write %s\n" % digest(SECRET))
        self.daemon.args += ["--token-file", tokens]
        self.daemon.start()
        self.request("PUT", "/raw/a", b"stored", bearer_token(SECRET))
        self.open("#value?key=a")
        tab.type("dialog input", SECRET)
        tab.press("Enter")
        tab.wait_for_text("stored", "pre")

    def test_the_command_takes_the_token_from_a_variable(self):
        command = self.copy_as_curl()

        self.assertNotIn(SECRET, command)
        self.assertEqual(self.response_to(command, TOKEN=SECRET)["value"], "stored")

    @pytest.mark.gate
    def test_command_keeps_token_out_of_curls_arguments(self):
        """Other users can see the arguments with ps. A shell function records them here."""
        arguments = pathlib.Path(self.daemon.dir, "arguments")
        recorder = 'curl() { echo "$@" > "$ARGUMENTS"; command curl "$@"; }; '

        answer = self.response_to(recorder + self.copy_as_curl(), TOKEN=SECRET, ARGUMENTS=arguments)

        self.assertEqual(answer["value"], "stored")
        self.assertNotIn(SECRET, arguments.read_text())

    def test_the_document_opens_as_a_copy_so_that_no_url_has_the_token(self):
        url = self.open_document()

        self.assertTrue(url.startswith("blob:"), url)
        self.assertIn(("GET", self.daemon.url + "/openapi.json"), tab.requests)
        self.assert_never_requested(SECRET)
