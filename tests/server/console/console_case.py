"""The base class of the console's tests: it opens the page, and has the steps that many take."""

import json
import unittest

from chromium import Browser, Tab
from harness import Case, Daemon, percent

# The columns of the list of keys.
ROWS, VALUES, SIZES = ("tbody td:nth-child(%d)" % column for column in (1, 2, 3))
# The columns of the screen Live.
CHANGED_KEYS, CHANGED_REVISIONS = "tbody td:nth-child(3)", "tbody td:nth-child(5)"
FILTER = "[aria-label=Filter]"
DESKTOP, PHONE = 1180, 360  # widths of the window
DAY_S = 86400


def origin_of(port, host="127.0.0.1"):
    return "http://%s:%d" % (host, port)


class ConsoleCase(Case):
    """A test fails on an exception in the page, a violation of its policy, or a request to another
    server."""

    tab = None

    @staticmethod
    def open_tab():
        """Starts a browser for the tests of one module, and returns the tab that they share."""
        browser = Browser()
        unittest.addModuleCleanup(browser.close)
        ConsoleCase.tab = Tab(browser)
        return ConsoleCase.tab

    def setUp(self):
        super().setUp()
        self.prefix = self.id().rpartition(".test_")[2] + "/"
        self.origins, self.provokes_faults = [], False

    def tearDown(self):
        try:
            self.assertIsNone(self.tab.run("window.attacked"))
            self.assertEqual([] if self.provokes_faults else self.tab.faults, [])
            allowed = ("about:", "data:", "blob:", *(origin + "/" for origin in self.origins))
            foreign = [url for _, url in self.tab.requests if not url.startswith(allowed)]
            self.assertEqual(foreign, [])
        finally:
            self.tab.open("about:blank")
            self.tab.faults, self.tab.requests = [], []

    def own_daemon(self, *args):
        """Gives this test a daemon with an empty store. It is not started yet."""
        self.daemon = Daemon(args)
        self.addCleanup(self.daemon.remove)
        return self.daemon

    def open(self, fragment="", port=None, path="/ui", host="127.0.0.1"):
        self.origins.append(origin_of(port or self.daemon.port, host))
        self.tab.open(self.origins[-1] + path + fragment)

    def show(self, key):
        """Shows a value in the page that is open."""
        self.tab.go("#value?key=" + percent(key))
        self.tab.wait_for_text("revision", "main p")

    def edit(self, key):
        """Opens the editor for a value."""
        self.show(key)
        self.tab.click("Edit")
        self.tab.wait_for_text("Save")

    def save(self, label="Save"):
        """Clicks Save, or the button of a warning, and waits until the saved value is shown."""
        self.tab.click(label)
        self.tab.wait_for_text("Edit", "button")

    def item(self, key):
        return self.request("GET", "/kv/" + percent(key)).json()

    def delete_shown_key(self):
        self.tab.click("Delete…")
        self.tab.click("Delete", "dialog button")

    def reload_page(self):
        self.tab.run("window.isOld = true")
        self.tab.call("Page.reload")
        self.tab.until("!window.isOld")

    def refuse_to_discard_after(self, action):
        """Calls `action`, after which the page must ask whether to discard a draft. Says no."""
        self.tab.accepts = False
        action()
        self.daemon.until(lambda: self.tab.run("1") and self.tab.accepts, "the page does not ask")

    def assert_no_sideways_scrolling(self, width, message=None):
        self.assertLessEqual(self.tab.run("document.documentElement.scrollWidth"), width, message)

    def assert_never_requested(self, part_of_url):
        self.assertEqual([url for _, url in self.tab.requests if part_of_url in url], [])

    def wait_for_texts(self, selector, texts):
        """Waits until the elements that match the selector have exactly these texts."""
        self.tab.until(
            "JSON.stringify([...document.querySelectorAll(%s)].map((e) => e.textContent))"
            " == JSON.stringify(%s)" % (json.dumps(selector), json.dumps(texts))
        )

    def sent_writes(self):
        """The URLs of all requests of the page that were no GET."""
        self.tab.run("0")  # receives the events so far
        return [url for method, url in self.tab.requests if method != "GET"]
