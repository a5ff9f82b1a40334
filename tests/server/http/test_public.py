"""Reads without Authorization: with a token in the query, or of the anonymous prefix."""

import signal

import pytest

from harness import free_port, make_request, run_varved
from resp import ReplyError, Resp
from tokens import REALM, TOKENS, AccessCase, token_lines, write_private

pytestmark = pytest.mark.quick

READER = "access_token=" + TOKENS["reader"][1]
PUBLIC = "public read anonymous prefix=pub/\n"


class QueryToken(AccessCase):
    args = ("--log-level=debug",)

    def setUp(self):
        super().setUp()
        for key in "ab":
            self.request("root", "PUT", "/raw/" + key, b"1")

    def test_reads(self):
        for target in ("/kv/a?", "/kv?key=a&", "/raw/a?", "/kv/range?", "/changes?wait=0&"):
            for method in ("GET", "HEAD"):
                answer = self.request(None, method, target + READER)
                self.assertEqual(answer.status, 200, (target, answer))
                self.assertRegex(answer.header("Cache-Control"), "private|no-store")

    def test_only_reads_with_a_token_that_only_reads(self):
        for name in ("both", "writer", "ops", "root"):
            answer = self.request(None, "GET", "/kv/a?access_token=" + TOKENS[name][1])
            self.assertEqual(answer.status, 403, name)
        for method, target in (("PUT", "/kv/a"), ("DELETE", "/kv/a"), ("POST", "/kv/batch")):
            answer = self.request(None, method, target + "?access_token=" + TOKENS["both"][1], b"")
            self.assert_refused(answer, 401, "unauthorized", REALM)
        for text in ("wrong", ""):
            self.assert_refused(self.request(None, "GET", "/kv/a?access_token=" + text), 401,
                                "invalid_token", REALM + ', error="invalid_token"')

    def test_it_is_written_nowhere(self):
        secret = TOKENS["reader"][1]
        answers = [self.request(None, "GET", target, None, fields) for target, fields in (
            ("/kv/range?limit=1&" + READER, ()), ("/kv/a?%s&colour=1" % READER, ()),
            ("/kv/a?%s&%s" % (READER, READER), ()), ("/kv/a?%s%%zz" % READER, ()),
            ("/kv/a?access%5Ftoken=" + secret, ()), ("/admin/backups?" + READER, ()),
            ("/none?" + READER, ()), ("/raw/a&" + READER, ()),
            ("/kv/a?" + READER, [("Origin", "http://evil.example")]))]
        self.assertEqual(answers[0].json()["next_cursor"],
                         self.request("root", "GET", "/kv/range?limit=1").json()["next_cursor"])
        self.daemon.stop()
        self.assertIn("/admin/backups?access_token", self.daemon.log())
        self.assertNotIn(secret, self.daemon.log() + repr([(a.headers, a.body) for a in answers]))


class Anonymous(AccessCase):
    def setUp(self):
        self.resp_port = free_port()
        self.args = ("--resp-listen=127.0.0.1:%d" % self.resp_port,)
        super().setUp()
        self.request("root", "PUT", "/raw/pub/a", b"1")
        self.request("root", "PUT", "/raw/secret", b"1")
        self.reload(PUBLIC, 200)

    def reload(self, line, status):
        write_private(self.token_path, token_lines(self.tokens) + line)
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(lambda: self.request(None, "GET", "/kv/pub/a").status == status)

    def test_the_prefix_is_open(self):
        for target in ("/raw/pub/a", "/kv/range?prefix=pub/", "/changes?prefix=pub/&wait=0"):
            answer = self.request(None, "GET", target)
            self.assertEqual(answer.status, 200, answer)
            self.assertNotIn("private", answer.header("Cache-Control") or "")
        self.assertEqual(self.request(None, "GET", "/kv/pub/none").status, 404)

    def test_all_else_asks_for_a_token(self):
        for target in ("/kv/secret", "/kv/none", "/kv/range", "/changes", "/token", "/version",
                       "/stats", "/cluster/slots", "/admin/backups", "/none", "/kv/%zz"):
            self.assert_refused(self.request(None, "GET", target), 401, "unauthorized", REALM)
        for method, target in (("PUT", "/kv/pub/a"), ("DELETE", "/kv/pub/a"),
                               ("POST", "/kv/batch")):
            self.assert_refused(self.request(None, method, target, b""), 401, "unauthorized", REALM)
        self.assertIn(("www-authenticate", 'Basic realm="varve"'),
                      self.request(None, "GET", "/raw/secret").headers)

    def test_a_wrong_token_is_not_anonymous(self):
        for text in ("wrong", "anonymous", ""):
            answer = self.request(None, "GET", "/kv/pub/a", None,
                                  [("Authorization", "Bearer " + text)])
            self.assertEqual(answer.status, 401, text)

    def test_it_earns_no_more_guesses(self):
        with self.daemon.connect() as conn:
            for guess in range(1, 11):
                answer = conn.request("GET", "/kv/a", None, [("Authorization", "Bearer wrong")])
                self.assertEqual(answer.says_close(), guess == 10)
                if guess < 10:
                    self.assertEqual(conn.request("GET", "/kv/pub/a").status, 200)

    def test_a_rebound_page_reads_nothing(self):
        def status(name, host):
            return self.request(name, "GET", "/kv/pub/a", None, [("Host", host)]).status

        self.assertEqual(status(None, "evil.example"), 401)
        self.assertEqual(status(None, "10.0.0.7"), 200)
        self.assertEqual(status("reader", "evil.example"), 200)

    def test_the_redis_port_stays_closed(self):
        with Resp(self.resp_port) as client:
            self.assertRaisesRegex(ReplyError, "WRONGPASS", client.call, "AUTH", "anonymous")
            self.assertRaisesRegex(ReplyError, "NOAUTH", client.call, "GET", "pub/a")

    def test_a_reload_ends_followers(self):
        with self.daemon.connect() as conn:
            conn.send(make_request("GET", "/changes?prefix=pub/"))
            conn.read_until(b'"op":"start"')
            self.reload("", 401)
            conn.read_until(b'"op":"end"')

    def test_mistakes(self):
        for text in ("a read anonymous\n", "a read,write anonymous prefix=a\n",
                     PUBLIC + "b read anonymous prefix=b\n"):
            write_private(self.token_path, text)
            done = run_varved("--token-file", self.token_path, "--check-config")
            self.assertNotEqual(done.returncode, 0, text)
            self.assertIn("anonymous", done.stderr)
