"""Web pages of other origins have no access, also after DNS rebinding, unless they are listed."""

import pytest

from harness import RAW, Case, ProcessCase, make_request

pytestmark = pytest.mark.quick

EVIL = "http://evil.example"
APP = "https://app.example"
ROUTES = (("GET", "/kv/role?raw"), ("GET", "/kv/range"), ("GET", "/kv/range?count_only=true"),
          ("GET", "/stats"), ("GET", "/metrics"), ("GET", "/version"), ("GET", "/health"),
          ("GET", "/health/live"), ("GET", "/none"), ("GET", "/kv/%zz"), ("PUT", "/kv/role"),
          ("DELETE", "/kv/role"), ("POST", "/kv/batch"), ("POST", "/admin/flush"),
          ("POST", "/admin/compact"), ("POST", "/admin/backup"))


class BrowserCase(ProcessCase):
    def setUp(self):
        super().setUp()
        self.put("role", b"user")

    def ask(self, method, target, *fields, host=None):
        """Sends a request like a browser, to the address that the server listens on."""
        body = {"PUT": b"admin", "POST": b"{}"}.get(method)
        headers = [("Host", host or "127.0.0.1:%d" % self.daemon.port), *fields]
        return self.daemon.request(method, target, body, headers)

    def refused(self, code, status, *fields, host=None):
        for method, target in ROUTES:
            answer = self.ask(method, target, *fields, host=host)
            Case.assert_problem(self, answer, status, code)
            self.assertIsNone(answer.header("Access-Control-Allow-Origin"))
        self.assertEqual(self.get("role"), b"user")


class ForeignPages(BrowserCase):
    def test_scripts_and_forms_of_other_origins(self):
        own = "127.0.0.1:%d" % self.daemon.port
        for origin in (EVIL, "null", "http://127.0.0.1", "http://localhost:%d" % self.daemon.port,
                       "http://" + own + ".evil.example", "http://" + own + "@evil.example"):
            self.refused("foreign_origin", 403, ("Origin", origin))

    def test_images_links_and_scripts_of_other_sites(self):
        for site in ("cross-site", "same-site"):
            for mode in ("no-cors", "navigate"):
                self.refused("foreign_origin", 403, ("Sec-Fetch-Site", site),
                             ("Sec-Fetch-Mode", mode))

    def test_web_sockets(self):
        answer = self.ask("GET", "/kv/role", ("Origin", EVIL), ("Connection", "Upgrade"),
                          ("Upgrade", "websocket"), ("Sec-WebSocket-Version", "13"),
                          ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="))
        Case.assert_problem(self, answer, 403, "foreign_origin")

    def test_preflight(self):
        answer = self.ask("OPTIONS", "/kv/role", ("Origin", EVIL),
                          ("Access-Control-Request-Method", "PUT"),
                          ("Access-Control-Request-Private-Network", "true"))
        Case.assert_problem(self, answer, 403, "foreign_origin")
        self.assertIsNone(answer.header("Access-Control-Allow-Origin"))
        self.assertIsNone(answer.header("Access-Control-Allow-Private-Network"))

    def test_pages_of_the_server_itself(self):
        own = "127.0.0.1:%d" % self.daemon.port
        for fields in ((), (("Sec-Fetch-Site", "none"),), (("Sec-Fetch-Site", "same-origin"),),
                       (("Origin", "http://" + own), ("Sec-Fetch-Site", "same-origin"))):
            self.assertEqual(self.ask("GET", "/kv/role", *fields).status, 200, fields)
            self.assertEqual(self.ask("PUT", "/kv/role", *RAW, *fields).status, 200, fields)


class Rebinding(BrowserCase):
    def test_unknown_host_names(self):
        for host in ("evil.example", "localhost.evil.example", "127.0.0.1.nip.io", "10.0.0.7.",
                     "varve"):
            host += ":%d" % self.daemon.port
            self.refused("unknown_host", 421, ("Sec-Fetch-Site", "same-origin"), host=host)
            self.refused("unknown_host", 421, ("Origin", "http://" + host), host=host)

    def test_known_host_names(self):
        for host in ("localhost", "LocalHost:1", "localhost.", "127.0.0.1", "127.9.9.9:99", "[::1]",
                     "[::1]:7070", "[0:0:0:0:0:0:0:1]"):
            self.assertEqual(self.ask("GET", "/kv/role", host=host).status, 200, host)

    def test_names_without_a_dot(self):
        """Names without a dot belong to the local network. Programs may use them, but not
        browsers."""
        self.assertEqual(self.ask("GET", "/kv/role", host="varve").status, 200)
        self.refused("unknown_host", 421, ("Accept-Encoding", "gzip, deflate"), host="varve")

    def test_probes_name_an_address(self):
        for host in ("10.0.0.7:7070", "[fe80::7]"):
            self.assertEqual(self.ask("GET", "/health/ready", host=host).status, 200, host)
            self.assertEqual(self.ask("GET", "/stats", host=host).status, 421, host)

    def test_clients_without_a_host(self):
        with self.daemon.connect() as conn:
            conn.send(b"GET /kv/role?raw HTTP/1.0\r\n\r\n")
            self.assertEqual(conn.response().body, b"user")

    def test_absolute_targets(self):
        for target, host, status in (("http://evil.example/kv/role", "evil.example", 421),
                                     ("http://evil.example/kv/role", "localhost", 400),
                                     ("http://localhost/kv/role", "evil.example", 400),
                                     ("http://localhost/kv/role", "localhost:80", 200)):
            with self.daemon.connect() as conn:
                conn.send(make_request("GET", target, None, [("Host", host)]))
                self.assertEqual(conn.response().status, status, (target, host))

    def test_malformed_hosts(self):
        for host in ("localhost@evil.example", "localhost:x", "http://localhost", "localhost/a"):
            answer = self.ask("GET", "/kv/role", host=host)
            Case.assert_problem(self, answer, 400, "bad_framing")

    def test_refusals_are_logged_and_counted(self):
        self.ask("GET", "/kv/role", ("X-Request-Id", "rebound"), host="evil.example")
        self.ask("GET", "/kv/role", ("X-Request-Id", "foreign"), ("Origin", EVIL))
        failures = self.daemon.request("GET", "/stats").json()["server"]["auth_failures"]
        self.assertEqual((failures["unknown_host"], failures["foreign_origin"]), (1, 1))
        # By default the log hides the key.
        self.daemon.wait_for_log_lines("outcome=unknown_host status=421 key=* request_id=rebound")
        self.daemon.wait_for_log_lines("outcome=foreign_origin status=403 key=* request_id=foreign")


class NamedServer(BrowserCase):
    env = {"VARVE_SERVER_NAMES": "db.example, varve"}

    def test_configured_names(self):
        for host, status in (("db.example", 200), ("DB.example.:80", 200), ("varve:7070", 200),
                             ("localhost", 200), ("x.db.example", 421), ("evil.example", 421)):
            self.assertEqual(self.ask("GET", "/kv/role", host=host).status, status, host)


class Insecure(BrowserCase):
    args = ("--insecure",)

    def test_any_host_without_foreign_origins(self):
        self.daemon.wait_for_log_lines("DNS rebinding")
        self.assertEqual(self.ask("GET", "/kv/role", host="db.example").status, 200)
        self.refused("foreign_origin", 403, ("Origin", EVIL), host="db.example")


class ListedOrigins(BrowserCase):
    env = {"VARVE_CORS_ORIGINS": APP + ", http://localhost:3000"}

    def allowed(self, answer, origin):
        self.assertEqual(answer.header("Access-Control-Allow-Origin"), origin, answer)
        self.assertIn("Origin", answer.header("Vary").split(", "))

    def test_requests(self):
        for origin in (APP, "http://localhost:3000"):
            fields = (("Origin", origin), ("Sec-Fetch-Site", "cross-site"))
            for method, target, status in (("GET", "/kv/role", 200), ("GET", "/kv/none", 404),
                                           ("GET", "/none", 404), ("GET", "/kv/a?colour=1", 400),
                                           ("HEAD", "/kv/role", 200), ("PUT", "/kv/new", 200),
                                           ("DELETE", "/kv/new", 204), ("POST", "/kv/batch", 400),
                                           ("GET", "/health", 200), ("PATCH", "/kv/a", 405)):
                answer = self.ask(method, target, *(RAW if method == "PUT" else ()), *fields)
                self.assertEqual(answer.status, status, (method, target))
                self.allowed(answer, origin)
                for name in ("ETag", "X-Varve-Revision", "X-Request-Id", "Retry-After"):
                    self.assertIn(name, answer.header("Access-Control-Expose-Headers").split(", "))

    def test_preflight(self):
        wanted = "authorization,content-type,if-match,x-trace"
        for target in ("/kv/role", "/kv/batch", "/kv/range", "/admin/flush", "/stats"):
            with self.daemon.connect() as conn:
                answer = conn.request("OPTIONS", target, None, [
                    ("Origin", APP), ("Access-Control-Request-Method", "PUT"),
                    ("Access-Control-Request-Headers", wanted),
                    ("Access-Control-Request-Private-Network", "true")])
                self.assertEqual((answer.status, answer.body), (204, b""), answer)
                self.allowed(answer, APP)
                self.assertEqual(answer.header("Access-Control-Allow-Headers"), wanted)
                self.assertEqual(answer.header("Access-Control-Allow-Private-Network"), "true")
                methods = answer.header("Access-Control-Allow-Methods").split(", ")
                self.assertEqual(sorted(methods), ["DELETE", "GET", "HEAD", "POST", "PUT"])
                self.assertTrue(int(answer.header("Access-Control-Max-Age")) > 0)
                self.assertEqual(conn.request("GET", "/health/live").status, 200)
        for more in ((), (("Access-Control-Request-Headers", ""),),
                     (("Access-Control-Request-Headers", b"a\x01, b c"),)):
            answer = self.ask("OPTIONS", "/kv/role", ("Origin", APP),
                              ("Access-Control-Request-Method", "GET"), *more)
            self.assertEqual(answer.status, 204, more)
            self.assertIsNone(answer.header("Access-Control-Allow-Headers"))
            self.assertIsNone(answer.header("Access-Control-Allow-Private-Network"))

    def test_others(self):
        for origin in (EVIL, "https://app.example:8443", "http://app.example", "null",
                       APP + ".evil.example", APP + "."):
            self.refused("foreign_origin", 403, ("Origin", origin))
        answer = self.ask("GET", "/kv/role")
        self.assertEqual((answer.status, answer.header("Vary")), (200, "Accept, Origin"))
        self.assertIsNone(answer.header("Access-Control-Allow-Origin"))
        answer = self.ask("GET", "/kv/role", ("Origin", APP), host="evil.example")
        Case.assert_problem(self, answer, 421, "unknown_host")
        self.allowed(answer, APP)  # so that the page can read the reason

    def test_images_and_links(self):
        def status(method, target, referer, *fields):
            return self.ask(method, target, ("Sec-Fetch-Site", "cross-site"), ("Referer", referer),
                            *fields).status

        for referer in (APP, APP + "/", APP + "/page?a=b", "http://localhost:3000/"):
            self.assertEqual([status(method, "/raw/role", referer) for method in ("GET", "HEAD")],
                             [200, 200], referer)
        for referer in ("", EVIL + "/" + APP, EVIL + "?" + APP, APP + ".evil.example/",
                        APP + "@evil.example/", APP + ":8443/", "http://app.example/"):
            self.assertEqual(status("GET", "/raw/role", referer), 403, referer)
        self.assertEqual(status("GET", "/raw/role", APP, ("Origin", EVIL)), 403)
        self.assertEqual(status("POST", "/raw/role", APP), 403)
        self.refused("foreign_origin", 403, ("Sec-Fetch-Site", "cross-site"), ("Referer", APP))

    def test_options_without_preflight_fields(self):
        answer = self.ask("OPTIONS", "/kv/role", ("Origin", APP))
        self.assertEqual(answer.status, 405, answer)
