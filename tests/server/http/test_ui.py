"""What the server does for the console: its files, GET /token, and links from other sites. The
page itself is tested in console/test_console.py."""

import re
import signal
from urllib.parse import urljoin

import pytest

from harness import TOP, Case, Daemon, url64
from tokens import bearer_token, digest, use_token_file, write_private

pytestmark = pytest.mark.quick

SECURITY_FIELDS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-cache",
}

AS_BROWSER = [("Accept", "text/html,application/xhtml+xml,*/*;q=0.8")]


def console_sources():
    """The content of each file in src/console, by its name."""
    return {
        path.name: path.read_bytes()
        for path in (TOP / "src/console").glob("[!.]*")
        if path.suffix != ".md"
    }


def from_other_site(mode, destination):
    """The fields with which a browser says how a page of another site fetches a resource."""
    return [
        ("Sec-Fetch-Site", "cross-site"),
        ("Sec-Fetch-Mode", mode),
        ("Sec-Fetch-Dest", destination),
    ]


FOLLOWED_LINK = from_other_site("navigate", "document")


class Files(Case):
    def test_each_source_file_is_served_unchanged_with_an_etag_and_the_security_fields(self):
        for name, content in console_sources().items():
            with self.subTest(name), self.connect() as conn:
                target = "/ui/" + name.replace("index.html", "")

                first = conn.request("GET", target)
                # A proxy that compresses the file makes its tag weak.
                same_tag = conn.request(
                    "GET", target, None, [("If-None-Match", "W/" + first.header("ETag"))]
                )
                other_tag = conn.request("GET", target, None, [("If-None-Match", '"1"')])

                self.assertEqual((first.status, first.body), (200, content))
                self.assertEqual((same_tag.status, other_tag.status), (304, 200))
                for field, value in SECURITY_FIELDS.items():
                    self.assertEqual((first.header(field), same_tag.header(field)), (value, value))

    def test_the_links_of_the_page_work_with_or_without_a_final_slash_behind_a_proxy(self):
        for page in ("/ui", "/ui/"):
            links = re.findall(r'(?:src|href)="([^#"]+)"', self.request("GET", page).body.decode())

            self.assertEqual(
                {urljoin("/proxy" + page, link) for link in links},
                {"/proxy/ui/" + name for name in ("app.js", "icon.svg", "status.css", "style.css")},
            )

    def test_the_root_leads_a_browser_to_the_page_also_behind_a_proxy(self):
        answer = self.request("GET", "/", None, AS_BROWSER + FOLLOWED_LINK)

        self.assertEqual(answer.status, 302)
        self.assertEqual(urljoin("/proxy/", answer.header("Location")), "/proxy/ui")

    def test_the_root_tells_other_clients_where_the_keys_are(self):
        for accept in "*/*", "application/json", "image/png":
            self.assert_rejected("GET", "/", 404, None, [("Accept", accept)], names="/kv/")

    def test_paths_that_only_resemble_a_file_of_the_console_get_404(self):
        for target in ("/ui/x", "/ui//", "/ui/../stats", "/ui/app.js/", "/uix", "/ui/README.md"):
            self.assert_rejected("GET", target, 404, code="no_such_path")

    def test_a_post_to_the_page_gets_405(self):
        self.assert_rejected("POST", "/ui", 405, b"")

    def test_a_reload_can_turn_off_the_console_and_the_redirect_to_it(self):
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
    def test_another_site_may_link_to_the_page(self):
        for target in ("/ui", "/ui/"):
            self.assertEqual(self.request("GET", target, None, FOLLOWED_LINK).status, 200)

    def test_another_site_may_not_embed_fetch_or_post_to_the_page(self):
        for target in ("/ui", "/ui/"):
            for name, method, body, headers in (
                ("a frame", "GET", None, from_other_site("navigate", "iframe")),
                ("an object", "GET", None, from_other_site("navigate", "object")),
                ("a script", "GET", None, from_other_site("no-cors", "script")),
                ("a fetch", "GET", None, from_other_site("cors", "document")),
                ("no mode", "GET", None, [("Sec-Fetch-Site", "cross-site")]),
                ("Origin", "GET", None, FOLLOWED_LINK + [("Origin", "https://evil.example")]),
                ("a form", "POST", b"", FOLLOWED_LINK),
            ):
                with self.subTest(name, target=target):
                    self.assert_rejected(method, target, 403, body, headers, code="foreign_origin")

    def test_a_link_to_the_page_under_an_unknown_host_name_is_refused(self):
        for target in ("/ui", "/ui/"):
            self.assert_rejected(
                "GET", target, 421, None, FOLLOWED_LINK + [("Host", "evil.example")]
            )

    def test_another_site_may_link_to_nothing_but_the_page(self):
        for target in ("/ui/icon.svg", "/kv/a?raw", "/health", "/token", "/ui/../kv/a"):
            self.assert_rejected("GET", target, 403, None, FOLLOWED_LINK, code="foreign_origin")

    def test_every_response_forbids_browsers_to_guess_its_type(self):
        """Otherwise a stored value could run as a script with the console's origin."""
        self.put(self.key(), b"alert(1)")
        key = "/kv/" + self.key().decode()

        for target in (
            key,
            key + "?raw",
            key + "?encoding=utf8",
            key + "x",
            "/kv/range",
            "/ui",
            "/changes?wait=0",
            "/metrics",
            "/health",
            "/token",
            "/nowhere",
        ):
            self.assertEqual(
                self.request("GET", target).header("X-Content-Type-Options"), "nosniff", target
            )


class Token(Case):
    def test_without_a_token_file_every_client_has_all_scopes_and_no_name(self):
        self.assertEqual(
            self.request("GET", "/token").json(),
            {
                "name": "",
                "scopes": ["read", "write", "admin", "backup", "peer", "metrics"],
                "prefix64": "",
            },
        )

    def test_each_token_learns_its_own_name_scopes_and_prefix(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        use_token_file(
            daemon,
            "ops admin %s\n" % digest("ops-secret")
            + "shop read,write %s prefix=a%%FF/\n" % digest("shop-secret"),
        )
        daemon.start()

        ops = daemon.request("GET", "/token", None, bearer_token("ops-secret")).json()
        shop = daemon.request("GET", "/token", None, bearer_token("shop-secret")).json()

        self.assertEqual(ops, {"name": "ops", "scopes": ["admin"], "prefix64": ""})
        self.assertEqual(
            shop, {"name": "shop", "scopes": ["read", "write"], "prefix64": url64(b"a\xff/")}
        )
        daemon.stop()
