"""Plain `fetch` without any header, as people first try it, in Node.js and in Chromium."""

import json
import subprocess
import tempfile
import unittest

import pytest

from chromium import Browser, Tab
from drivers import WebSite
from harness import WAIT_TIMEOUT_S, Daemon, require_program

pytestmark = [pytest.mark.integration, pytest.mark.gate]

LOCK = {"value": "Ada", "encoding": "utf8", "ttl": 3600}
BATCH = {"ops": [{"op": "add", "key": "visits"}]}


class Fetch(unittest.TestCase):
    def setUp(self):
        pages = tempfile.TemporaryDirectory()
        self.addCleanup(pages.cleanup)
        self.listed_site, self.foreign_site = WebSite(pages.name), WebSite(pages.name)
        self.addCleanup(self.listed_site.close)
        self.addCleanup(self.foreign_site.close)
        self.daemon = Daemon(["--cors-origins", self.listed_site.origin])
        self.addCleanup(self.daemon.remove)
        self.daemon.start()

    def script(self):
        """JavaScript that sends LOCK and BATCH, and waits until both have succeeded or failed."""
        return """Promise.allSettled([
            fetch("%s/kv/lock", { method: "PUT", body: JSON.stringify(%s) }),
            fetch("%s/kv/batch", { method: "POST", body: JSON.stringify(%s) }),
        ])""" % (self.daemon.url, json.dumps(LOCK), self.daemon.url, json.dumps(BATCH))

    def run_script_in_page_of(self, site):
        browser = Browser()
        self.addCleanup(browser.close)
        tab = Tab(browser)
        tab.open(site.origin)
        tab.run(self.script())

    def stored_items(self):
        return self.daemon.request("GET", "/kv/range?encoding=utf8").json()["items"]

    def assert_both_writes_are_applied(self):
        items = self.stored_items()
        self.assertEqual([item["value"] for item in items], ["Ada", "1"])
        self.assertIn("expires_at", items[0])

    def test_node_writes_a_key_with_a_time_to_live_and_runs_a_batch(self):
        node = require_program("node")

        subprocess.run([node, "-e", self.script()], check=True, timeout=WAIT_TIMEOUT_S)

        self.assert_both_writes_are_applied()

    def test_a_page_of_a_listed_origin_writes_a_key_with_a_time_to_live_and_runs_a_batch(self):
        self.run_script_in_page_of(self.listed_site)

        self.assert_both_writes_are_applied()

    def test_a_page_of_a_foreign_origin_writes_nothing(self):
        self.run_script_in_page_of(self.foreign_site)

        self.assertEqual(self.stored_items(), [])
