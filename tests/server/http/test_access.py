"""Tokens: which requests they allow, how other requests are refused, and what the log contains."""

import os
import pathlib
import re

import pytest

from harness import RAW, Case, free_port, make_request, run_varved
from resp import Resp
from tokens import REALM, TOKENS, AccessCase, bearer, digest, token_lines, write_private

pytestmark = pytest.mark.quick


class Scopes(AccessCase):
    # request, and the scopes that allow it
    requests = (
        ("GET", "/kv/a", None, {"read"}),
        ("HEAD", "/kv/a", None, {"read"}),
        ("GET", "/kv?key=a", None, {"read"}),
        ("GET", "/kv/range", None, {"read"}),
        ("GET", "/kv/range?cursor=x", None, {"read"}),
        ("GET", "/stats", None, {"read"}),
        ("GET", "/stats?format=prometheus", None, {"read"}),
        ("GET", "/metrics", None, {"read"}),
        ("PUT", "/kv/a", {"value": ""}, {"write"}),
        ("PUT", "/kv/range", {"value": ""}, {"write"}),
        ("DELETE", "/kv/a", None, {"write"}),
        ("POST", "/kv/batch", {"ops": [{"op": "put", "key": "a", "value": ""}]}, {"write"}),
        ("POST", "/kv/batch", {"ops": [{"op": "delete", "key": "b"}]}, {"write"}),
        ("POST", "/kv/batch", {"ops": [{"op": "get", "key": "a"}]}, {"read"}),
        ("POST", "/kv/batch", {"ops": [{"op": "check", "key": "b", "revision": 0}]}, {"read"}),
        ("POST", "/kv/batch", {"ops": [{"op": "check", "key": "b", "revision": 0},
                                       {"op": "delete", "key": "b"}]}, {"write"}),
        ("POST", "/admin/flush", None, {"admin"}),
        ("POST", "/admin/compact?wait=true", None, {"admin"}),
        ("POST", "/admin/discard-damaged", None, {"admin"}),
        ("GET", "/admin/tokens", None, {"admin"}),
        ("GET", "/admin/token-list", None, {"admin"}),
        ("DELETE", "/admin/tokens/absent", None, {"admin"}),
        ("GET", "/cluster", None, {"read"}),
        ("GET", "/cluster/slots", None, {"read", "write", "admin"}),
        ("POST", "/admin/cluster/init", None, {"admin"}),
        ("POST", "/admin/cluster/format", None, {"admin"}),
        ("DELETE", "/admin/cluster/nodes/a", None, {"admin"}),
        ("POST", "/admin/cluster/checkpoint", None, {"admin"}),
        ("GET", "/admin/cluster/checkpoint/a/CURRENT", None, {"admin"}),
        ("GET", "/token", None, {"read", "write", "admin"}),
        ("GET", "/version", None, {"read", "write", "admin"}),
        ("GET", "/openapi.json", None, {"read", "write", "admin"}),
        ("GET", "/nowhere", None, {"read", "write", "admin"}),
        ("POST", "/kv/a", None, {"read", "write", "admin"}),
        ("GET", "/kv/", None, {"read", "write", "admin"}),
    )

    def test_each_scope_allows_its_requests(self):
        self.request("root", "PUT", "/kv/a", {"value": ""})
        for method, target, body, scopes in self.requests:
            for name, (has, _) in self.tokens.items():
                with self.subTest(request=method + " " + target, token=name):
                    answer = self.request(name, method, target, body)
                    if scopes & set(has.split(",")):
                        self.assertNotIn(answer.status, (401, 403), answer)
                        self.assertIsNone(answer.header("WWW-Authenticate"), answer)
                    elif method == "HEAD":
                        self.assertEqual(answer.status, 403, answer)
                    else:
                        Case.assert_problem(self, answer, 403, "insufficient_scope")
                        self.assertIn('error="insufficient_scope"',
                                      answer.header("WWW-Authenticate"))

    def test_only_health_and_console_need_no_token(self):
        for method, target, body, _ in self.requests:
            if method != "HEAD":
                with self.subTest(request=method + " " + target):
                    self.assert_refused(self.request(None, method, target, body), 401,
                                        "unauthorized", REALM)
        for target in ("/health", "/health/ready", "/health/live", "/ui", "/ui/", "/ui/app.js"):
            for headers in ((), [("Authorization", "Bearer nonsense")]):
                self.assertEqual(self.daemon.request("GET", target, headers=headers).status, 200)

    def test_batch_that_reads_and_writes_needs_both_scopes(self):
        ops = [{"op": "put", "key": "n", "value": "QQ=="}, {"op": "get", "key": "n"}]
        for name, status in (("reader", 403), ("writer", 403), ("ops", 403), ("both", 200)):
            answer = self.request(name, "POST", "/kv/batch", {"ops": ops})
            self.assertEqual(answer.status, status, (name, answer))
            found = self.request("root", "GET", "/kv/n").status
            self.assertEqual(found, 200 if status == 200 else 404, name)

    def test_large_batch_needs_a_scope(self):
        """A worker thread parses large bodies."""
        ops = [{"op": "put", "key": "big/%d" % n, "value": "QUFB" * 50} for n in range(1000)]
        self.assert_refused(self.request("reader", "POST", "/kv/batch", {"ops": ops}), 403,
                            "insufficient_scope",
                            REALM + ', error="insufficient_scope", scope="write"')
        self.assertEqual(self.request("root", "GET", "/kv/range?prefix=big").json()["count"], 0)
        self.assertEqual(self.request("writer", "POST", "/kv/batch", {"ops": ops}).status, 200)

    def test_missing_scope_is_named(self):
        for name, method, target, scope in (("ops", "GET", "/kv/a", "read"),
                                            ("ops", "DELETE", "/kv/a", "write"),
                                            ("both", "POST", "/admin/flush", "admin")):
            self.assert_refused(self.request(name, method, target), 403, "insufficient_scope",
                                REALM + ', error="insufficient_scope", scope="%s"' % scope)

    def test_errors_of_health_need_no_token(self):
        for method, target, status in (("GET", "/health?x=%zz", 400), ("POST", "/health/live", 405),
                                       ("GET", "/health/ready?a&a", 400), ("GET", "/health/", 401),
                                       ("GET", "/version?x=%zz", 401), ("POST", "/stats", 401)):
            for headers in ((), [("Authorization", "Bearer nonsense")]):
                answer = self.daemon.request(method, target, None, headers)
                self.assertEqual(answer.status, status, (target, answer))


class WithoutWrite(AccessCase):
    """A token with every other scope changes no key. test_slots.py has the requests of a move."""

    tokens = TOKENS | {"backup": ("read,admin", "backup-secret-0123456789")}
    backup = [("Authorization", "Bearer " + tokens["backup"][1])]
    # The routes that are not for GET, and still change no key.
    harmless = {"/admin/flush", "/admin/compact", "/admin/backup", "/admin/cluster/nodes/",
                "/admin/cluster/checkpoint", "/admin/cluster/init", "/admin/cluster/format",
                "/offsite", "/admin/tokens", "/admin/tokens/", "/admin/token-list"}
    queries = {"/admin/discard-damaged": "?accept_data_loss=true", "/changes": "?wait=0"}

    def setUp(self):
        self.resp_port = free_port()
        self.args = ("--simple-paths", "--resp-listen=127.0.0.1:%d" % self.resp_port)
        super().setUp()
        self.assertEqual(self.request("root", "PUT", "/raw/1", b"1").status, 200)
        self.before = self.content()

    def content(self):
        """All keys, and the store's revision."""
        return self.request("root", "GET", "/kv/range").json()

    def assert_needs_write(self, method, target, body=None):
        with self.subTest(request=method + " " + target, body=body):
            self.assert_refused(self.daemon.request(method, target, body, self.backup), 403,
                                "insufficient_scope",
                                REALM + ', error="insufficient_scope", scope="write"')

    def test_each_path_of_the_router(self):
        folder = pathlib.Path(__file__).parents[3] / "src/service/routes"
        table = re.search(r"paths\[\] = \{(.*?)\n\};", (folder / "router.c").read_text(), re.S)[1]
        names = dict(re.findall(r'#define (\w+) (".*")', (folder / "routes.h").read_text()))
        rows = re.findall(r"\{(\S+), METHOD_(\w+),", table)
        self.assertEqual(len(rows), table.count("&"))
        for name, method in rows:
            path = names.get(name, name).strip('"')
            target = path + ("1" if path.endswith("/") else "") + self.queries.get(path, "")
            if method == "GET" or path in self.harmless:
                self.assertNotEqual(self.daemon.request(method, target, None, self.backup).status,
                                    403, target)
            else:
                self.assert_needs_write(method, target, b"")
        self.assertEqual(self.content(), self.before)

    def test_each_method_for_keys(self):
        """The server itself lists the methods of a target."""
        for target in ("/kv/1", "/kv?key=1", "/raw/1"):
            allowed = self.request("root", "PATCH", target).header("Allow").split(", ")
            self.assertIn("DELETE", allowed)
            for method in set(allowed) - {"GET", "HEAD"}:
                self.assert_needs_write(method, target, {"value": ""})
        self.assert_needs_write("DELETE", "/kv?prefix=1")
        self.assert_needs_write("POST", "/set", {"key": "1", "value": "2"})
        for op in ({"op": "put", "key": "1", "value": ""}, {"op": "delete", "key": "1"},
                   {"op": "add", "key": "1", "by": 1}, {"op": "touch", "key": "1", "ttl": 1},
                   {"op": "delete_range", "start": "1", "end": "2"},
                   {"op": "delete_range", "prefix": "1"}):
            self.assert_needs_write("POST", "/kv/batch", {"ops": [op]})
        self.assertEqual(self.content(), self.before)

    def test_each_command(self):
        """Each argument is "1", which serves as a key, a value, a number and a time."""
        with Resp(self.resp_port) as conn:
            conn.call("auth", TOKENS["root"][1])
            commands = conn.call("command")
        self.assertGreater(len(commands), 50)
        for name, arity, flags, *_ in commands:
            with self.subTest(command=name), Resp(self.resp_port) as conn:
                conn.call("auth", self.tokens["backup"][1])
                reply, = conn.pipeline([[name] + ["1"] * (abs(arity) - 1)])
                self.assertEqual(str(reply).startswith("NOPERM"), "write" in flags, reply)
                self.assertEqual(self.content(), self.before)


class Authorization(AccessCase):
    def test_forms_of_the_field(self):
        token = TOKENS["root"][1]
        for value, status, code in (
                ("Bearer " + token, 200, None), ("bearer " + token, 200, None),
                ("BEARER  " + token, 200, None), ("Bearer\t%s " % token, 200, None),
                ("Bearer " + token[:-1], 401, "invalid_token"),
                ("Bearer " + token + "x", 401, "invalid_token"),
                ("Bearer " + token.upper(), 401, "invalid_token"),
                ("Bearer " + digest(token), 401, "invalid_token"),
                ("Bearer " + digest(token)[7:], 401, "invalid_token"),
                ("Bearer root", 401, "invalid_token"), ("Bearer", 401, "unauthorized"),
                ("Bearer  ", 401, "unauthorized"),
                ("Bearer " + "x" * 8000, 401, "invalid_token"),
                (b"Bearer \xff\xfe", 401, "invalid_token"),
                ("Basic " + token, 401, "unauthorized"), (token, 401, "unauthorized"),
                ("", 401, "unauthorized")):
            answer = self.daemon.request("GET", "/version", headers=[("Authorization", value)])
            self.assertEqual(answer.status, status, (value, answer))
            if code is not None:
                error = ', error="invalid_token"' if code == "invalid_token" else ""
                self.assert_refused(answer, 401, code, REALM + error)

    def test_repeated_field_is_bad_framing(self):
        with self.daemon.connect() as conn:
            answer = conn.request("GET", "/version", headers=bearer("root") * 2)
            Case.assert_problem(self, answer, 400, "bad_framing")
            self.assertTrue(conn.wait_closed())

    def test_refused_before_the_body(self):
        for headers, status in (((), 401), (bearer("reader"), 403)):
            with self.daemon.connect() as conn:
                conn.send(make_request("PUT", "/kv/a", None,
                                       [*RAW, ("Content-Length", 1000000), *headers]))
                answer = conn.response()
                self.assertEqual(answer.status, status, answer)
                self.assertTrue(answer.says_close())
                self.assertTrue(conn.wait_closed())
        self.assertEqual(self.request("root", "GET", "/kv/a").status, 404)

    def test_refused_without_a_body_keeps_the_connection(self):
        with self.daemon.connect() as conn:
            for headers, status in (((), 401), (bearer("ops"), 403), (bearer("reader"), 404)):
                for _ in range(3):
                    answer = conn.request("GET", "/kv/a", headers=headers)
                    self.assertEqual((answer.status, answer.says_close()), (status, False), answer)

    def test_invalid_targets_need_a_token_first(self):
        for target in ("/kv/%zz", "/kv/?key=a", "/kv/a?colour=1", "/kv/%s" % ("a" * 5000), "/x"):
            self.assert_refused(self.request(None, "GET", target), 401, "unauthorized", REALM)
            self.assertIn(self.request("root", "GET", target).status, (400, 404))


class Audit(AccessCase):
    args = ("--log-level", "error")

    def test_admin_actions_are_logged_at_every_level(self):
        for name, status, outcome in (("ops", 202, "ok"), ("reader", 403, "insufficient_scope"),
                                      (None, 401, "unauthorized")):
            request_id = "audit-%s" % name
            answer = self.request(name, "POST", "/admin/flush",
                                  headers=[("X-Request-Id", request_id)])
            self.assertEqual(answer.status, status)
            lines = self.daemon.wait_for_log_lines("request_id=" + request_id)
            self.assertEqual(len(lines), 1)
            self.assertRegex(
                lines[0], r" audit method=POST target=/admin/flush token=%s peer=127\.0\.0\.1:\d+ "
                r"outcome=%s status=%d request_id=" % (name or "-", outcome, status))

    def test_the_audit_line_of_a_refusal_hides_the_key(self):
        targets = ["/kv/session/8f3a5c", "/raw/session/8f3a5c", "/kv?key=session/8f3a5c",
                   "/kv/range?start=session/8f3a5c&end=session/8f3a5d", "/session/8f3a5c",
                   "/admin/compact?start=session/8f3a5c"]

        for number, target in enumerate(targets):
            self.daemon.request("GET", target, headers=[("Authorization", "Bearer revoked"),
                                                        ("X-Request-Id", "hidden%d" % number)])
        lines = [self.daemon.wait_for_log_lines("request_id=hidden%d" % number)[0]
                 for number in range(len(targets))]

        self.assertRegex(lines[0], r"target=/kv/:key .*status=401 key=session/\*")
        self.assertNotIn("8f3a5", "".join(lines))

    def test_refused_tokens_are_not_logged(self):
        self.daemon.request("GET", "/kv/a", headers=[("Authorization", "Bearer SECRET-GUESS"),
                                                     ("X-Request-Id", "guess")])
        line = self.daemon.wait_for_log_lines("request_id=guess")[0]
        self.assertIn(" warning audit method=GET target=/kv/:key token=- ", line)
        self.assertIn("outcome=invalid_token status=401", line)
        self.request("ops", "GET", "/kv/a", headers=[("X-Request-Id", "lacks")])
        self.assertIn("token=ops", self.daemon.wait_for_log_lines("request_id=lacks")[0])
        self.request("reader", "GET", "/kv/a", headers=[("X-Request-Id", "quiet")])
        self.request("ops", "POST", "/admin/flush", headers=[("X-Request-Id", "last")])
        self.daemon.wait_for_log_lines("request_id=last")
        log = self.daemon.log()
        self.assertNotIn("quiet", log)
        for secret in ["SECRET"] + [token for _, token in TOKENS.values()]:
            self.assertNotIn(secret, log)

    def test_refusals_are_counted(self):
        for name, target in ((None, "/stats"), (None, "/kv/a"), ("ops", "/kv/a")):
            self.request(name, "GET", target)
        self.daemon.request("GET", "/kv/a", headers=[("Authorization", "Bearer x")])
        text = self.request("reader", "GET", "/metrics").body.decode()
        for reason, count in (("missing_token", 2), ("invalid_token", 1),
                              ("insufficient_scope", 1)):
            self.assertIn('\nvarve_http_auth_failures_total{reason="%s"} %d\n' % (reason, count),
                          text)
        self.assertRegex(text, r'\nvarve_http_requests_total\{method="GET",route="/kv/:key",'
                               r'code="401"\} 2\n')
        stats = self.request("reader", "GET", "/stats").json()["server"]["auth_failures"]
        self.assertEqual(stats, {"missing_token": 2, "invalid_token": 1, "insufficient_scope": 1,
                                 "foreign_origin": 0, "unknown_host": 0})


class TokenFile(AccessCase):
    def run_with(self, path):
        return run_varved("--data-dir", self.daemon.dir + "/none", "--token-file", path, "--listen",
                          "127.0.0.1:%d" % self.daemon.port, timeout=30)

    def test_invalid_files_prevent_the_start(self):
        path = os.path.join(self.daemon.dir, "bad")
        good = token_lines(TOKENS)
        for text, mode, words in ((good, 0o644, "0600"), (good, 0o660, "0600"),
                                  (good + "x\n", 0o600, "line 7"),
                                  ("a read plain-text\n", 0o600, "line 1")):
            write_private(path, text, mode)
            result = self.run_with(path)
            self.assertEqual(result.returncode, 2, result)
            self.assertIn(words, result.stderr)
            self.assertIn(path, result.stderr)
            self.assertNotIn("plain-text", result.stderr)
            checked = run_varved("--check-config", "--token-file", path)
            self.assertEqual(checked.returncode, 2, checked)
            self.assertIn(words, checked.stderr)
        result = self.run_with(path + "-absent")
        self.assertGreater(result.returncode, 0)
        self.assertIn(path + "-absent", result.stderr)
        self.assertFalse(os.path.exists(self.daemon.dir + "/none"))
