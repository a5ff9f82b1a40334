"""What the tests of the console share."""

import json
import unittest

from chromium import Browser, Tab
from harness import Case, Daemon, percent

ROWS = "tbody td:first-child"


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
        self.show(key)
        self.tab.click("Edit")
        self.tab.wait_for_text("Save")

    def save(self):
        self.tab.click("Save")
        self.tab.wait_for_text("Edit", "button")

    def item(self, key):
        return self.request("GET", "/kv/" + percent(key)).json()

    def wait_for(self, selector, texts):
        self.tab.until(
            "JSON.stringify([...document.querySelectorAll(%s)].map((e) => e.textContent))"
            " == JSON.stringify(%s)" % (json.dumps(selector), json.dumps(texts)))

    def writes(self):
        self.tab.run("0")  # receives the events so far
        return [url for method, url in self.tab.requests if method != "GET"]
