"""What the server does for the console: its files, GET /token, and links from other sites. The
page itself is tested in console/test_console.py."""

import glob
import os
import re
import signal
from urllib.parse import urljoin

import pytest

from harness import Case, Daemon, url64
from tokens import digest, write_private

pytestmark = pytest.mark.quick

FOLDER = os.path.join(os.path.dirname(__file__), "../../../src/console")
POLICY = ("default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; "
          "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
          "require-trusted-types-for 'script'; trusted-types 'none'")

AS_BROWSER = [("Accept", "text/html,application/xhtml+xml,*/*;q=0.8")]


def sources():
    for path in glob.glob(FOLDER + "/*"):
        if not path.endswith(".md"):
            with open(path, "rb") as file:
                yield os.path.basename(path), file.read()


def fetched_as(mode, destination):
    return [("Sec-Fetch-Site", "cross-site"), ("Sec-Fetch-Mode", mode),
            ("Sec-Fetch-Dest", destination)]


class Files(Case):
    def test_each_is_served_as_it_is_written(self):
        for name, data in sources():
            with self.subTest(name=name), self.connect() as conn:
                target = "/ui/" + name.replace("index.html", "")
                answer = conn.request("GET", target)
                self.assertEqual((answer.status, answer.body), (200, data))
                again = conn.request("GET", target, None,
                                     [("If-None-Match", "W/" + answer.header("ETag"))])
                other = conn.request("GET", target, None, [("If-None-Match", '"1"')])
                self.assertEqual((again.status, other.status), (304, 200))
                for field, value in (("Content-Security-Policy", POLICY),
                                     ("Referrer-Policy", "no-referrer"),
                                     ("Cache-Control", "no-cache")):
                    self.assertEqual((answer.header(field), again.header(field)), (value, value))

    def test_they_stay_small(self):
        everything = b"".join(data for _, data in sources())
        self.assertLessEqual(everything.count(b"\n"), 2350)
        self.assertLessEqual(len(everything), 102000)

    def test_both_paths_of_the_page_lead_to_its_files(self):
        for page in ("/ui", "/ui/"):
            links = re.findall(r'(?:src|href)="([^#"]+)"', self.request("GET", page).body.decode())
            self.assertEqual({urljoin("/proxy" + page, link) for link in links},
                             {"/proxy/ui/app.js", "/proxy/ui/icon.svg", "/proxy/ui/style.css"})

    def test_the_root_leads_a_browser_to_the_page_also_behind_a_proxy(self):
        answer = self.request("GET", "/", None, AS_BROWSER + fetched_as("navigate", "document"))

        self.assertEqual(answer.status, 302)
        self.assertEqual(urljoin("/proxy/", answer.header("Location")), "/proxy/ui")

    def test_the_root_tells_other_clients_where_the_keys_are(self):
        for accept in "*/*", "application/json", "image/png":
            self.assert_rejected("GET", "/", 404, None, [("Accept", accept)], names="/kv/")

    def test_other_paths(self):
        for target in ("/ui/x", "/ui//", "/ui/../stats", "/ui/app.js/", "/uix", "/ui/README.md"):
            self.assert_rejected("GET", target, 404, code="no_such_path")
        self.assert_rejected("POST", "/ui", 405, b"")

    def test_a_reload_turns_them_off(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        write_private(daemon.dir + "/conf", "console = true\n")
        daemon.args += ["--config", daemon.dir + "/conf"]
        self.assertEqual(daemon.start().request("GET", "/ui").status, 200)
        write_private(daemon.dir + "/conf", "console = false\n")
        daemon.signal(signal.SIGHUP)
        for target in ("/ui", "/ui/", "/ui/app.js", "/"):
            daemon.until(lambda: daemon.request("GET", target, None, AS_BROWSER).status == 404)
        daemon.stop()


class Origins(Case):
    def test_another_site_may_only_link_to_the_page(self):
        link = fetched_as("navigate", "document")
        for target in ("/ui", "/ui/"):
            self.assertEqual(self.request("GET", target, None, link).status, 200)
            for headers in (fetched_as("navigate", "iframe"), fetched_as("navigate", "object"),
                            fetched_as("no-cors", "script"), fetched_as("cors", "document"),
                            link[:1], link + [("Origin", "https://evil.example")]):
                self.assert_rejected("GET", target, 403, None, headers, "foreign_origin")
            self.assert_rejected("POST", target, 403, b"", link, "foreign_origin")
            self.assert_rejected("GET", target, 421, None, link + [("Host", "evil.example")])
        for target in ("/ui/icon.svg", "/kv/a?raw", "/health", "/token", "/ui/../kv/a"):
            self.assert_rejected("GET", target, 403, None, link, "foreign_origin")

    def test_no_response_may_be_sniffed(self):
        self.put(self.key(), b"alert(1)")
        key = "/kv/" + self.key().decode()
        for target in (key, key + "?raw", key + "?encoding=utf8", key + "x", "/kv/range", "/ui",
                       "/changes?wait=0", "/metrics", "/health", "/token", "/nowhere"):
            self.assertEqual(self.request("GET", target).header("X-Content-Type-Options"),
                             "nosniff", target)


class Token(Case):
    def test_without_a_token_file(self):
        self.assertEqual(self.request("GET", "/token").json(),
                         {"name": "",
                          "scopes": ["read", "write", "admin", "backup", "peer", "metrics"],
                          "prefix64": ""})

    def test_each_token_learns_its_own_rights(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        write_private(daemon.dir + "/tokens", "ops admin %s\nshop read,write %s prefix=a%%FF/\n"
                      % (digest("1"), digest("2")))
        daemon.args += ["--token-file", daemon.dir + "/tokens"]
        daemon.start()
        for token, name, scopes, prefix in (("1", "ops", ["admin"], b""),
                                            ("2", "shop", ["read", "write"], b"a\xff/")):
            answer = daemon.request("GET", "/token", None, [("Authorization", "Bearer " + token)])
            self.assertEqual(answer.json(),
                             {"name": name, "scopes": scopes, "prefix64": url64(prefix)})
        daemon.stop()
