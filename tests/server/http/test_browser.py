"""Web pages of other origins have no access, also after DNS rebinding, unless they are listed.
src/service/message/access_control.c explains the rules."""

import pytest

from class_daemon import DaemonPerClass
from harness import RAW, Case, ProcessCase
from http_client import make_request
from probes import server_stats
from tokens import AccessCase

pytestmark = pytest.mark.quick

EVIL = "http://evil.example"
LISTED = "https://app.example"
ROUTES = (
    ("GET", "/kv/role?raw"),
    ("GET", "/kv/range"),
    ("GET", "/kv/range?count_only=true"),
    ("GET", "/stats"),
    ("GET", "/metrics"),
    ("GET", "/version"),
    ("GET", "/health"),
    ("GET", "/health/live"),
    ("GET", "/none"),
    ("GET", "/kv/%zz"),
    ("PUT", "/kv/role"),
    ("DELETE", "/kv/role"),
    ("POST", "/kv/batch"),
    ("POST", "/admin/flush"),
    ("POST", "/admin/compact"),
    ("POST", "/admin/backup"),
)


class BrowserCase(DaemonPerClass, ProcessCase):
    """The key "role" has the value "user", which an attacker would change to "admin"."""

    def setUp(self):
        super().setUp()
        self.put("role", b"user")

    def browser_request(self, method, target, *fields, host=None):
        """Sends a request with these header fields. Host is the server's address by default."""
        body = {"PUT": b"admin", "POST": b"{}"}.get(method)
        headers = [("Host", host or "127.0.0.1:%d" % self.daemon.port), *fields]
        return self.daemon.request(method, target, body, headers)

    def assert_all_routes_refuse(self, status, code, *fields, host=None):
        """No page may read these refusals, and the key stays unchanged."""
        for method, target in ROUTES:
            answer = self.browser_request(method, target, *fields, host=host)
            Case.assert_problem(self, answer, status, code)
            self.assertIsNone(answer.header("Access-Control-Allow-Origin"))
        self.assertEqual(self.get("role"), b"user")


class ForeignPages(BrowserCase):
    def test_scripts_and_forms_of_other_origins_are_refused(self):
        own = "127.0.0.1:%d" % self.daemon.port

        for origin in (
            EVIL,
            "null",
            "http://127.0.0.1",
            "http://localhost:%d" % self.daemon.port,
            "http://" + own + ".evil.example",
            "http://" + own + "@evil.example",
        ):
            with self.subTest(origin):
                self.assert_all_routes_refuse(403, "foreign_origin", ("Origin", origin))

    def test_a_batch_in_plain_text_is_refused_only_because_of_its_foreign_origin(self):
        """Any page can send such a POST, because the browser needs no preflight for it."""
        batch = '{"ops":[{"op":"put","key":"role","value":"admin","encoding":"utf8"}]}'

        for origin, status, role in (
            (EVIL, 403, b"user"),
            ("null", 403, b"user"),
            (self.daemon.url, 200, b"admin"),
        ):
            with self.subTest(origin):
                headers = [("Content-Type", "text/plain"), ("Origin", origin)]
                headers.append(("Host", "127.0.0.1:%d" % self.daemon.port))
                response = self.daemon.request("POST", "/kv/batch", batch, headers)

                self.assertEqual((response.status, self.get("role")), (status, role))

    def test_images_links_and_scripts_of_other_sites_are_refused(self):
        """For these, browsers send no Origin, but they do send Sec-Fetch-Site."""
        for site in ("cross-site", "same-site"):
            for mode in ("no-cors", "navigate"):
                with self.subTest(site=site, mode=mode):
                    self.assert_all_routes_refuse(
                        403, "foreign_origin", ("Sec-Fetch-Site", site), ("Sec-Fetch-Mode", mode)
                    )

    def test_a_web_socket_of_another_origin_is_refused(self):
        answer = self.browser_request(
            "GET",
            "/kv/role",
            ("Origin", EVIL),
            ("Connection", "Upgrade"),
            ("Upgrade", "websocket"),
            ("Sec-WebSocket-Version", "13"),
            ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
        )

        Case.assert_problem(self, answer, 403, "foreign_origin")

    def test_the_preflight_of_another_origin_is_refused_and_allows_nothing(self):
        answer = self.browser_request(
            "OPTIONS",
            "/kv/role",
            ("Origin", EVIL),
            ("Access-Control-Request-Method", "PUT"),
            ("Access-Control-Request-Private-Network", "true"),
        )

        Case.assert_problem(self, answer, 403, "foreign_origin")
        self.assertIsNone(answer.header("Access-Control-Allow-Origin"))
        self.assertIsNone(answer.header("Access-Control-Allow-Private-Network"))

    def test_programs_and_pages_of_the_server_itself_may_read_and_write(self):
        own_origin = ("Origin", "http://127.0.0.1:%d" % self.daemon.port)
        for name, fields in (
            ("no browser", []),
            ("the address bar", [("Sec-Fetch-Site", "none")]),
            ("own page", [("Sec-Fetch-Site", "same-origin")]),
            ("own script", [own_origin, ("Sec-Fetch-Site", "same-origin")]),
        ):
            with self.subTest(name):
                read = self.browser_request("GET", "/kv/role", *fields)
                written = self.browser_request("PUT", "/kv/role", *RAW, *fields)

                self.assertEqual((read.status, written.status), (200, 200), name)


class Rebinding(BrowserCase):
    def test_a_page_whose_name_was_rebound_to_the_server_is_refused(self):
        """After DNS rebinding the browser sees one origin. Only Host reveals the page's name."""
        for name in (
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.nip.io",
            "10.0.0.7.",
            "varve",
        ):
            host = "%s:%d" % (name, self.daemon.port)
            for field in (("Sec-Fetch-Site", "same-origin"), ("Origin", "http://" + host)):
                with self.subTest(name, field=field):
                    self.assert_all_routes_refuse(421, "unknown_host", field, host=host)

    def test_each_spelling_of_localhost_is_accepted_as_the_host(self):
        for host in (
            "localhost",
            "LocalHost:1",
            "localhost.",
            "127.0.0.1",
            "127.9.9.9:99",
            "[::1]",
            "[::1]:7070",
            "[0:0:0:0:0:0:0:1]",
        ):
            self.assertEqual(self.browser_request("GET", "/kv/role", host=host).status, 200, host)

    def test_an_unlisted_host_name_without_a_dot_is_refused_for_any_client(self):
        """Whoever runs the local network can point such a name anywhere."""
        self.assert_all_routes_refuse(421, "unknown_host", host="varve")

    def test_any_ip_address_is_accepted_as_the_host_of_a_health_probe_only(self):
        for host in ("10.0.0.7:7070", "[fe80::7]"):
            probe = self.browser_request("GET", "/health/ready", host=host)
            other = self.browser_request("GET", "/stats", host=host)

            self.assertEqual((probe.status, other.status), (200, 421), host)

    def test_a_client_of_http_1_0_needs_no_host(self):
        with self.daemon.connect() as conn:
            conn.send(b"GET /kv/role?raw HTTP/1.0\r\n\r\n")

            self.assertEqual(conn.response().body, b"user")

    def test_an_absolute_target_must_agree_with_host_and_name_this_server(self):
        for name, target, host, status in (
            ("both foreign", "http://evil.example/kv/role", "evil.example", 421),
            ("foreign target, own Host", "http://evil.example/kv/role", "localhost", 400),
            ("own target, foreign Host", "http://localhost/kv/role", "evil.example", 400),
            ("both own, default port", "http://localhost/kv/role", "localhost:80", 200),
        ):
            with self.subTest(name), self.daemon.connect() as conn:
                conn.send(make_request("GET", target, None, [("Host", host)]))

                self.assertEqual(conn.response().status, status, name)

    def test_a_malformed_host_is_refused(self):
        for host in ("localhost@evil.example", "localhost:x", "http://localhost", "localhost/a"):
            answer = self.browser_request("GET", "/kv/role", host=host)

            Case.assert_problem(self, answer, 400, "bad_framing")


class Audit(BrowserCase):
    def test_an_unknown_host_and_a_foreign_origin_are_each_logged_and_counted(self):
        self.browser_request("GET", "/kv/role", ("X-Request-Id", "rebound"), host="evil.example")
        self.browser_request("GET", "/kv/role", ("X-Request-Id", "foreign"), ("Origin", EVIL))

        failures = server_stats(self.daemon)["auth_failures"]
        self.assertEqual((failures["unknown_host"], failures["foreign_origin"]), (1, 1))
        # By default the log shows a star in place of the key.
        self.daemon.wait_for_log_lines("outcome=unknown_host status=421 key=* request_id=rebound")
        self.daemon.wait_for_log_lines("outcome=foreign_origin status=403 key=* request_id=foreign")


class NamedServer(BrowserCase):
    env = {"VARVE_SERVER_NAMES": "db.example, varve"}

    def test_listed_server_names_are_accepted_but_not_their_subdomains(self):
        """server_names lists db.example and varve."""
        for host, status in (
            ("db.example", 200),
            ("DB.example.:80", 200),
            ("varve:7070", 200),
            ("localhost", 200),
            ("x.db.example", 421),
            ("evil.example", 421),
        ):
            answer = self.browser_request("GET", "/kv/role", host=host)

            self.assertEqual(answer.status, status, host)


class NamedServerWithTokens(AccessCase):
    """As behind an Ingress, which passes on a Host that server_names does not list."""

    env = {"VARVE_SERVER_NAMES": "varve", "VARVE_CORS_ORIGINS": LISTED}

    def test_any_host_is_accepted_but_still_no_foreign_origin(self):
        preflight = [("Origin", LISTED), ("Access-Control-Request-Method", "PUT")]
        for name, token, method, target, fields, status in (
            ("with a token", "reader", "GET", "/kv/range", [], 200),
            ("without a token", None, "GET", "/kv/range", [], 401),
            ("the console", None, "GET", "/ui", [], 200),
            ("a preflight", None, "OPTIONS", "/kv/a", preflight, 204),
            ("a foreign origin", "reader", "GET", "/kv/range", [("Origin", EVIL)], 403),
        ):
            with self.subTest(name):
                headers = [("Host", "kv.example"), *fields]

                answer = self.request(token, method, target, headers=headers)

                self.assertEqual(answer.status, status, answer)


class Insecure(BrowserCase):
    args = ("--insecure",)

    def test_insecure_accepts_any_host_with_a_warning_but_still_no_foreign_origin(self):
        self.daemon.wait_for_log_lines("DNS rebinding")

        self.assertEqual(self.browser_request("GET", "/kv/role", host="db.example").status, 200)
        self.assert_all_routes_refuse(403, "foreign_origin", ("Origin", EVIL), host="db.example")


class LongLists(BrowserCase):
    NAMES = ["shop-%d.customers.example" % number for number in range(100)]
    ORIGINS = ["https://" + name for name in NAMES]
    env = {"VARVE_SERVER_NAMES": ",".join(NAMES), "VARVE_CORS_ORIGINS": ",".join(ORIGINS)}

    def test_last_of_a_hundred_origins_and_names_is_accepted(self):
        headers = [("Host", self.NAMES[-1]), ("Origin", self.ORIGINS[-1])]

        answer = self.daemon.request("GET", "/stats", None, headers)

        self.assertEqual(answer.header("Access-Control-Allow-Origin"), self.ORIGINS[-1])
        self.assertEqual(answer.json()["config"]["cors_origins"], ",".join(self.ORIGINS))


class ListedOrigins(BrowserCase):
    env = {"VARVE_CORS_ORIGINS": LISTED + ", http://localhost:3000"}

    def assert_readable_by(self, origin, answer):
        self.assertEqual(answer.header("Access-Control-Allow-Origin"), origin, answer)
        self.assertIn("Origin", answer.header("Vary").split(", "))

    def request_as_embedded(self, method, target, referer, *fields):
        """A request for an image or a link on another site: it has a Referer, but no Origin."""
        return self.browser_request(
            method, target, ("Sec-Fetch-Site", "cross-site"), ("Referer", referer), *fields
        )

    def test_a_listed_origin_may_read_every_response_and_its_fields_also_of_errors(self):
        requests = (
            ("GET", "/kv/role", 200),
            ("GET", "/kv/none", 404),
            ("GET", "/none", 404),
            ("GET", "/kv/a?colour=1", 400),
            ("HEAD", "/kv/role", 200),
            ("PUT", "/kv/new", 200),
            ("DELETE", "/kv/new", 204),
            ("POST", "/kv/batch", 400),  # its body has no operations
            ("GET", "/health", 200),
            ("POST", "/kv/a", 405),
        )
        for origin in (LISTED, "http://localhost:3000"):  # cors_origins lists both
            for method, target, status in requests:
                with self.subTest(origin, request=method + " " + target):
                    answer = self.browser_request(
                        method,
                        target,
                        *(RAW if method == "PUT" else ()),
                        ("Origin", origin),
                        ("Sec-Fetch-Site", "cross-site"),
                    )

                    self.assertEqual(answer.status, status, (method, target))
                    self.assert_readable_by(origin, answer)
                    exposed = answer.header("Access-Control-Expose-Headers").split(", ")
                    for name in ("ETag", "X-Varve-Revision", "X-Request-Id", "Retry-After", "Date"):
                        self.assertIn(name, exposed)
                    for name in ("X-Varve-Modified-At-Ms", "X-Varve-Expires-At-Ms", "Accept-Patch"):
                        self.assertIn(name, exposed)

    def test_the_preflight_of_a_listed_origin_allows_all_that_it_asks_for(self):
        wanted_fields = "authorization,content-type,if-match,x-trace"
        preflight = [
            ("Origin", LISTED),
            ("Access-Control-Request-Method", "PUT"),
            ("Access-Control-Request-Headers", wanted_fields),
            ("Access-Control-Request-Private-Network", "true"),
        ]

        for target in ("/kv/role", "/kv/batch", "/kv/range", "/admin/flush", "/stats"):
            with self.subTest(target), self.daemon.connect() as conn:
                answer = conn.request("OPTIONS", target, None, preflight)

                self.assertEqual((answer.status, answer.body), (204, b""), answer)
                self.assert_readable_by(LISTED, answer)
                self.assertEqual(answer.header("Access-Control-Allow-Headers"), wanted_fields)
                self.assertEqual(answer.header("Access-Control-Allow-Private-Network"), "true")
                methods = answer.header("Access-Control-Allow-Methods").split(", ")
                self.assertEqual(sorted(methods), ["DELETE", "GET", "HEAD", "PATCH", "POST", "PUT"])
                self.assertGreater(int(answer.header("Access-Control-Max-Age")), 0)
                self.assertEqual(conn.request("GET", "/health/live").status, 200)  # it stays open

    def test_a_preflight_is_granted_no_fields_unless_it_has_a_valid_list_of_them(self):
        for name, fields in (
            ("no list", []),
            ("empty list", [("Access-Control-Request-Headers", "")]),
            ("malformed", [("Access-Control-Request-Headers", b"a\x01, b c")]),
        ):
            with self.subTest(name):
                answer = self.browser_request(
                    "OPTIONS",
                    "/kv/role",
                    ("Origin", LISTED),
                    ("Access-Control-Request-Method", "GET"),
                    *fields,
                )

                self.assertEqual(answer.status, 204, name)
                self.assertIsNone(answer.header("Access-Control-Allow-Headers"))
                # It has not asked for this either.
                self.assertIsNone(answer.header("Access-Control-Allow-Private-Network"))

    def test_origins_that_only_resemble_a_listed_one_are_refused(self):
        """https://app.example is listed."""
        for origin in (
            EVIL,
            "https://app.example:8443",
            "http://app.example",
            "null",
            "https://app.example.evil.example",
            "https://app.example.",
        ):
            with self.subTest(origin):
                self.assert_all_routes_refuse(403, "foreign_origin", ("Origin", origin))

    def test_a_response_without_cors_fields_still_varies_by_origin(self):
        """Otherwise a cache could give it to a listed origin, which could not read it."""
        answer = self.browser_request("GET", "/kv/role")

        self.assertEqual((answer.status, answer.header("Vary")), (200, "Accept, Origin"))
        self.assertIsNone(answer.header("Access-Control-Allow-Origin"))

    def test_a_listed_origin_can_read_why_an_unknown_host_is_refused(self):
        answer = self.browser_request("GET", "/kv/role", ("Origin", LISTED), host="evil.example")

        Case.assert_problem(self, answer, 421, "unknown_host")
        self.assert_readable_by(LISTED, answer)

    def test_a_page_of_a_listed_origin_may_embed_raw_values(self):
        for referer in (LISTED, LISTED + "/", LISTED + "/page?a=b", "http://localhost:3000/"):
            for method in ("GET", "HEAD"):
                answer = self.request_as_embedded(method, "/raw/role", referer)

                self.assertEqual(answer.status, 200, (method, referer))

    def test_a_referer_that_only_resembles_a_listed_origin_may_embed_nothing(self):
        for referer in (
            "",
            EVIL + "/" + LISTED,
            EVIL + "?" + LISTED,
            LISTED + ".evil.example/",
            LISTED + "@evil.example/",
            LISTED + ":8443/",
            "http://app.example/",
        ):
            answer = self.request_as_embedded("GET", "/raw/role", referer)

            self.assertEqual(answer.status, 403, referer)

    def test_a_listed_referer_allows_nothing_but_reads_of_raw_values(self):
        with_foreign_origin = self.request_as_embedded("GET", "/raw/role", LISTED, ("Origin", EVIL))
        write = self.request_as_embedded("POST", "/raw/role", LISTED)

        self.assertEqual((with_foreign_origin.status, write.status), (403, 403))
        self.assert_all_routes_refuse(
            403, "foreign_origin", ("Sec-Fetch-Site", "cross-site"), ("Referer", LISTED)
        )  # none of them is under /raw/

    def test_options_without_the_fields_of_a_preflight_gets_405(self):
        answer = self.browser_request("OPTIONS", "/kv/role", ("Origin", LISTED))

        self.assertEqual(answer.status, 405, answer)
