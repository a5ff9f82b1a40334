"""Reads without Authorization: with a token in the query, or of the anonymous prefix."""

import signal

import pytest

from class_daemon import DaemonPerClass
from constants import UNAUTHENTICATED_TRIES
from exit_status import VarvedExit
from harness import free_port, run_varved
from http_client import make_request
from resp import ReplyError, Resp
from tokens import REALM, TOKENS, AccessCase, bearer, bearer_token, token_lines, write_private

pytestmark = pytest.mark.quick

PUBLIC_LINE = "public read anonymous prefix=pub/\n"  # of a token file


def in_query(name):
    """The query parameter that sends the token with this name in TOKENS."""
    return "access_token=" + TOKENS[name][1]


class QueryToken(DaemonPerClass, AccessCase):
    def test_a_read_only_token_in_the_query_allows_reads_that_no_shared_cache_keeps(self):
        self.request("root", "PUT", "/raw/a", b"1")

        for target in ("/kv/a?", "/kv?key=a&", "/raw/a?", "/kv/range?", "/changes?wait=0&"):
            for method in ("GET", "HEAD"):
                answer = self.daemon.request(method, target + in_query("reader"))

                self.assertEqual(answer.status, 200, (target, answer))
                self.assertRegex(answer.header("Cache-Control"), "private|no-store")

    def test_a_token_with_any_other_scope_than_read_is_refused_in_the_query(self):
        """URLs end up in the history of browsers and in the logs of proxies."""
        for name in ("both", "writer", "ops", "root"):
            answer = self.daemon.request("GET", "/kv/a?" + in_query(name))

            self.assertEqual(answer.status, 403, name)

    def test_for_a_write_a_token_in_the_query_counts_as_missing(self):
        for method, target in (("PUT", "/kv/a"), ("DELETE", "/kv/a"), ("POST", "/kv/batch")):
            answer = self.daemon.request(method, target + "?" + in_query("both"), b"")

            self.assert_refused(answer, 401, "unauthorized", REALM)

    def test_a_wrong_or_empty_token_in_the_query_is_refused_as_invalid(self):
        for text in ("wrong", ""):
            answer = self.daemon.request("GET", "/kv/a?access_token=" + text)

            self.assert_refused(answer, 401, "invalid_token", REALM + ', error="invalid_token"')


class QueryTokenInLog(AccessCase):
    args = ("--log-level=debug",)

    def test_a_token_in_the_query_appears_in_no_response_cursor_or_log_line(self):
        secret, token = TOKENS["reader"][1], in_query("reader")
        for key in "ab":  # so that a page of one key has a cursor
            self.request("root", "PUT", "/raw/" + key, b"1")
        page_for_header = self.request("root", "GET", "/kv/range?limit=1")

        page = self.daemon.request("GET", "/kv/range?limit=1&" + token)
        # Errors tend to quote the request, so these are refused for many different reasons.
        others = [
            self.daemon.request("GET", target)
            for target in (
                "/kv/a?%s&colour=1" % token,
                "/kv/a?%s&%s" % (token, token),
                "/kv/a?%s%%zz" % token,
                "/kv/a?access%5Ftoken=" + secret,
                "/admin/backups?" + token,
                "/none?" + token,
                "/raw/a&" + token,
            )
        ]
        others.append(
            self.daemon.request(
                "GET", "/kv/a?" + token, headers=[("Origin", "http://evil.example")]
            )
        )
        self.daemon.stop()  # completes the log

        self.assertEqual(page.json()["next_cursor"], page_for_header.json()["next_cursor"])
        self.assertNotIn(secret, repr([(each.headers, each.body) for each in (page, *others)]))
        self.assertIn("/admin/backups?access_token", self.daemon.log())  # targets are logged
        self.assertNotIn(secret, self.daemon.log())


class Anonymous(DaemonPerClass, AccessCase):
    """The token file opens the prefix "pub/" to clients without a token."""

    @classmethod
    def prepare(cls):
        cls.resp_port = free_port()
        cls.daemon.args += ["--resp-listen=127.0.0.1:%d" % cls.resp_port]

    def setUp(self):
        super().setUp()
        self.request("root", "PUT", "/raw/pub/a", b"1")
        self.request("root", "PUT", "/raw/secret", b"1")
        self.reload_tokens(PUBLIC_LINE, until_public_key_gets=200)

    def reload_tokens(self, last_line, until_public_key_gets):
        write_private(self.token_path, token_lines(self.tokens) + last_line)
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(
            lambda: self.daemon.request("GET", "/kv/pub/a").status == until_public_key_gets
        )

    def test_the_anonymous_prefix_is_readable_without_a_token(self):
        for target in ("/raw/pub/a", "/kv/range?prefix=pub/", "/changes?prefix=pub/&wait=0"):
            answer = self.daemon.request("GET", target)

            self.assertEqual(answer.status, 200, answer)
            self.assertEqual(answer.header("Cache-Control"), "no-store")
        self.assertEqual(self.daemon.request("GET", "/kv/pub/none").status, 404)

    def test_reads_outside_the_anonymous_prefix_ask_for_a_token(self):
        for target in (
            "/kv/secret",
            "/kv/none",
            "/kv/range",
            "/changes",
            "/token",
            "/version",
            "/stats",
            "/cluster/slots",
            "/admin/backups",
            "/none",
            "/kv/%zz",
        ):
            self.assert_refused(self.daemon.request("GET", target), 401, "unauthorized", REALM)

        # Under /raw/, the 401 offers Basic too.
        self.assertIn(
            ("www-authenticate", 'Basic realm="varve"'),
            self.daemon.request("GET", "/raw/secret").headers,
        )

    def test_writes_to_the_anonymous_prefix_ask_for_a_token(self):
        for method, target in (
            ("PUT", "/kv/pub/a"),
            ("DELETE", "/kv/pub/a"),
            ("POST", "/kv/batch"),
        ):
            answer = self.daemon.request(method, target, b"")

            self.assert_refused(answer, 401, "unauthorized", REALM)

    def test_a_wrong_token_is_refused_even_for_the_anonymous_prefix(self):
        for text in ("wrong", "anonymous", ""):
            answer = self.daemon.request("GET", "/kv/pub/a", None, bearer_token(text))

            self.assertEqual(answer.status, 401, text)

    def test_anonymous_reads_between_wrong_tokens_earn_a_connection_no_more_guesses(self):
        conn = self.enterContext(self.daemon.connect())
        for _ in range(UNAUTHENTICATED_TRIES - 1):
            self.assertFalse(conn.request("GET", "/kv/a", None, bearer_token("wrong")).says_close())
            self.assertEqual(conn.request("GET", "/kv/pub/a").status, 200)

        last_guess = conn.request("GET", "/kv/a", None, bearer_token("wrong"))

        self.assertTrue(last_guess.says_close())

    def test_a_page_that_uses_dns_rebinding_cannot_read_the_anonymous_prefix(self):
        for name, host, token, status in (
            ("an unknown name", "evil.example", [], 401),
            ("an address, which cannot be rebound", "10.0.0.7", [], 200),
            ("an unknown name, but with a token", "evil.example", bearer("reader"), 200),
        ):
            with self.subTest(name):
                answer = self.daemon.request("GET", "/kv/pub/a", None, [*token, ("Host", host)])

                self.assertEqual(answer.status, status, name)

    def test_the_redis_port_has_no_anonymous_access(self):
        with Resp(self.resp_port) as client:
            self.assertRaisesRegex(ReplyError, "WRONGPASS", client.call, "AUTH", "anonymous")
            self.assertRaisesRegex(ReplyError, "NOAUTH", client.call, "GET", "pub/a")

    def test_a_reload_that_closes_the_prefix_ends_its_anonymous_subscribers(self):
        subscriber = self.enterContext(self.daemon.connect())
        subscriber.send(make_request("GET", "/changes?prefix=pub/"))
        subscriber.read_until(b'"op":"start"')

        self.reload_tokens(last_line="", until_public_key_gets=401)

        subscriber.read_until(b'"op":"end"')

    def test_anonymous_access_must_be_one_line_that_only_reads_a_prefix(self):
        path = self.daemon.dir + "/mistaken-tokens"
        for name, text in (
            ("no prefix", "a read anonymous\n"),
            ("it may write", "a read,write anonymous prefix=a\n"),
            ("two lines", PUBLIC_LINE + "b read anonymous prefix=b\n"),
        ):
            with self.subTest(name):
                write_private(path, text)

                result = run_varved("--token-file", path, "--check-config")

                self.assertEqual(result.returncode, VarvedExit.BAD_SETTINGS, name)
                self.assertIn("anonymous", result.stderr)
