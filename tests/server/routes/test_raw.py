"""/raw/<key>: values as they are, byte ranges, locks, Basic authentication, lifetimes."""

import email.utils
import hashlib
import random
import signal
import time
import unittest

import pytest

from contention import count_under_lock, lock_info
from harness import Case, Daemon, b64, budget_choose, chunked, run_varved
from tokens import REALM, TOKENS, AccessCase

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

PAGE = b"<!doctype html><script>alert(1)</script>"


class RawCase(Case):
    def setUp(self):
        super().setUp()
        self.path = "/raw/" + self.prefix + "k"

    def ask(self, method, status, body=None, query="", **fields):
        headers = [(name.replace("_", "-"), value) for name, value in fields.items()]
        answer = self.request(method, self.path + query, body, headers)
        self.assertEqual(answer.status, status, answer)
        return answer

    def assert_inert(self, answer):
        self.assertEqual([answer.header(name) for name in (
            "Content-Type", "X-Content-Type-Options", "Content-Security-Policy")],
            ["application/octet-stream", "nosniff", "sandbox"], answer)


class Values(RawCase):
    def test_the_body_is_the_value_whatever_the_types(self):
        for method in ("PUT", "POST"):
            for kind in ("application/json", "application/x-www-form-urlencoded", "text/html",
                         "application/vnd.gradle.build-cache-artifact.v2", None):
                value = b'{"value":"%s"}' % random.randbytes(6).hex().encode()
                written = self.ask(method, 200, value, **({"Content_Type": kind} if kind else {}))
                read = self.ask("GET", 200, Accept=kind or "*/*")
                self.assertEqual((written.body, read.body, self.get(self.key("k"))),
                                 (b"", value, value))
                self.assertEqual(written.header("ETag"), read.header("ETag"))
        self.ask("PUT", 200, chunked(PAGE, [7]), Transfer_Encoding="chunked", Expect="100-continue")
        self.assertEqual(self.ask("HEAD", 200).header("Content-Length"), str(len(PAGE)))
        self.assertEqual(self.ask("DELETE", 200).body, b"")
        self.assert_problem(self.ask("GET", 404), 404, "not_found")

    def test_keys(self):
        for name in ("range", "batch", "a//../b%00%FF+"):
            self.assertEqual(self.request("POST", "/raw/" + name, name).status, 200)
            self.assertEqual(self.request("GET", "/raw/" + name).body, name.encode())
        self.assertEqual(self.get(b"a//../b\0\xff+"), b"a//../b%00%FF+")
        for name in ("", "%zz", "k" * 4097, "?key=a"):
            self.assert_rejected("GET", "/raw/" + name, 400, code="invalid_key")
        self.assert_rejected("LOCK", "/raw/" + "k" * 4092, 400, b"", code="invalid_key")
        for path in ("/kv/a", "/kv/batch", "/kv?key=a", "/health"):
            self.assert_rejected("LOCK", path, 405, b"")

    def test_other_parameters_are_ignored(self):
        query = "?a=1&a=2&%zz&raw=no&encoding=x&key=b&" + "&".join("p%d" % i for i in range(40))
        self.ask("PUT", 200, b"v", query + "&ttl=1000")
        self.assertEqual(self.ask("GET", 200, None, query).body, b"v")
        self.assertIn("expires_at", self.request("GET", "/kv/" + self.prefix + "k").json())
        for wrong in ("?ttl=0", "?ttl=1&ttl=1", "?ttl=1&ttl_ms=1", "?sync=maybe"):
            self.assert_problem(self.ask("PUT", 400, b"", wrong), 400, "invalid_parameter")

    def test_parameters_of_consul_and_s3_that_would_change_the_request_are_refused(self):
        self.ask("PUT", 200, b"old")

        for query in "?cas=0", "?acquire=session", "?recurse", "?acl", "?tagging", "?versionId=3":
            self.assert_problem(self.ask("PUT", 400, b"new", query), 400, "invalid_parameter")
            self.assert_problem(self.ask("DELETE", 400, None, query), 400, "invalid_parameter")

        self.assertEqual(self.ask("GET", 200).body, b"old")

    def test_conditions_digests_and_limits(self):
        tag = self.ask("POST", 200, b"old", If_None_Match="*").header("ETag")
        self.ask("POST", 412, b"new", If_None_Match="*")
        self.ask("GET", 304, If_None_Match=tag, Range="bytes=0-0")
        self.ask("POST", 400, b"new", Content_MD5=b64(hashlib.md5(b"other").digest()))
        self.ask("POST", 400, b"new", Content_Range="bytes 0-2/9")
        self.ask("POST", 403, b"new", Origin="https://elsewhere.example")
        self.assert_problem(self.ask("POST", 413, Content_Length=17 << 20), 413, "value_too_large")
        self.ask("POST", 200, b"new", If_Match=tag, Content_MD5=b64(hashlib.md5(b"new").digest()))
        self.ask("DELETE", 412, If_Match=tag)

    def test_nothing_stored_runs_in_a_browser(self):
        self.path += ".html"
        self.ask("PUT", 200, PAGE, Content_Type="text/html")
        self.ask("LOCK", 200, PAGE, Content_Type="text/html")
        accept = "text/html,application/xhtml+xml,*/*;q=0.8"
        kv = self.path.replace("/raw/", "/kv/")
        for answer in (self.ask("GET", 200, Accept=accept), self.ask("HEAD", 200),
                       self.ask("GET", 206, Range="bytes=15-"), self.ask("LOCK", 423, b""),
                       self.ask("UNLOCK", 409, b"{}"),
                       self.request("GET", kv + "?raw", None, [("Accept", accept)])):
            self.assert_inert(answer)
        for target in (kv + "?encoding=utf8", "/raw/%3Cscript%3E", "/kv/a?%3Cscript%3E"):
            answer = self.request("GET", target, None, [("Accept", accept)])
            self.assertRegex(answer.header("Content-Type"), r"^application/(problem\+)?json$")


class Ranges(RawCase):
    def test_one_range(self):
        """Large parts of a value in a table are sent without a copy."""
        for size in (10, 300000):
            value = random.randbytes(size)
            self.ask("PUT", 200, value)
            self.request("POST", "/admin/flush?wait=true")
            for text, first, end in (("0-0", 0, 1), ("3-", 3, size), ("2-7", 2, 8),
                                     ("-4", size - 4, size), ("-%d" % (size + 1), 0, size),
                                     ("1-%d" % (size - 2), 1, size - 1), ("1-%d" % size, 1, size),
                                     ("%d-%s" % (size - 1, "9" * 30), size - 1, size)):
                answer = self.ask("GET", 206, Range="bytes=" + text)
                self.assertEqual(answer.header("Content-Range"),
                                 "bytes %d-%d/%d" % (first, end - 1, size))
                self.assertTrue(answer.body == value[first:end], text)
            for text in ("%d-" % size, "-0", "9" * 30 + "-", "%d-" % 2**64):
                answer = self.ask("GET", 416, Range="bytes=" + text)
                self.assert_problem(answer, 416, "range_not_satisfiable")
                self.assertEqual(answer.header("Content-Range"), "bytes */%d" % size)

    def test_the_whole_value(self):
        old = self.ask("PUT", 200, b"").header("ETag")
        self.ask("GET", 416, Range="bytes=0-")
        self.ask("GET", 200, Range="bytes=-1")
        tag = self.ask("PUT", 200, b"value").header("ETag")
        answers = [self.ask("GET", 200, Range=text) for text in (
            "bytes=0-1,3-4", "bytes=3-1", "bytes=-", "bytes=a-", "bytes=1", "items=0-1", "b")]
        answers += [self.ask("GET", 200, Range="bytes=9-", If_Range=text)
                    for text in (old, "W/" + tag, "Wed, 21 Oct 2015 07:28:00 GMT")]
        for answer in answers:
            self.assertEqual((answer.body, answer.header("Content-Range"),
                              answer.header("Accept-Ranges")), (b"value", None, "bytes"))
        self.assertEqual(self.ask("GET", 206, Range="Bytes=1-", If_Range=tag).body, b"alue")
        self.assertEqual(self.ask("HEAD", 200, Range="bytes=1-").header("Content-Length"), "5")


class Locks(RawCase):
    def test_one_holder(self):
        self.assert_problem(self.ask("POST", 409, b"x", "?ID=a"), 409, "lock_not_held")
        self.ask("LOCK", 200, lock_info("a"))
        self.assertEqual((self.get(self.key("k")), self.get(self.key("k.lock"))),
                         (None, lock_info("a")))
        self.assertEqual(self.ask("LOCK", 423, lock_info("a")).body, lock_info("a"))
        for body in (lock_info("b"), lock_info("inner"), lock_info(""), b"{}", b"a", b'{"ID":1}'):
            self.assertEqual(self.ask("UNLOCK", 409, body).body, lock_info("a"))
        self.ask("POST", 200, b"state", "?ID=a")
        for query in ("?ID=b", "?ID=", "?ID", "?ID=aa"):
            self.ask("POST", 409, b"x", query)
        self.ask("POST", 412, b"x", "?ID=a", If_None_Match="*")
        for _ in range(2):
            self.ask("UNLOCK", 200, b'{"ID":"\\u0061"}')
        self.ask("PUT", 409, b"x", "?ID=a")
        self.assertEqual((self.get(self.key("k")), self.get(self.key("k.lock"))), (b"state", None))

    def test_a_lock_without_an_id_needs_force_or_time(self):
        for body in (b"", b"text", lock_info("")):
            self.ask("LOCK", 200, body)
            self.ask("UNLOCK", 409, lock_info(""))
            self.ask("POST", 409, b"x", "?ID=")
            self.ask("UNLOCK", 200)
        self.ask("LOCK", 200, b"", "?ttl_ms=1")
        self.daemon.until(lambda: self.request("LOCK", self.path, b"").status == 200)

    @pytest.mark.full_only
    def test_clients_exclude_each_other(self):
        rounds = budget_choose(3, 10, 300)
        self.assertEqual(count_under_lock([self.daemon] * 8, self.path, rounds), 8 * rounds)


class Dates(Case):
    DATE = "Sun, 09 Sep 2001 01:46:40 GMT"

    def ask(self, *fields, method="GET"):
        return self.request(method, "/raw/" + self.prefix + "k", None, fields)

    def write(self, modified_at_ms):
        return self.batch([self.op("put", "k", value=b64(b"abc"), modified_at_ms=modified_at_ms)])

    def test_the_time_of_change_is_sent(self):
        tag = '"%d"' % self.write(1000000000999)["revision"]
        for status, answer in ((200, self.ask()), (200, self.ask(method="HEAD")),
                               (206, self.ask(("Range", "bytes=1-"))),
                               (304, self.ask(("If-None-Match", tag)))):
            self.assertEqual((answer.status, answer.header("Last-Modified"),
                              answer.header("Cache-Control")), (status, self.DATE, "no-cache"))
        self.assertIsNone(self.ask(("Range", "bytes=9-")).header("Last-Modified"))

    def test_a_date_is_no_condition(self):
        self.write(1000000000000)
        for fields in ([("If-Modified-Since", self.DATE)],
                       [("If-Range", self.DATE), ("Range", "bytes=1-")]):
            answer = self.ask(*fields)
            self.assertEqual((answer.status, answer.body), (200, b"abc"))

    @pytest.mark.full_only
    def test_no_date_is_in_the_future(self):
        self.write(4000000000000)
        date = email.utils.parsedate_to_datetime(self.ask().header("Last-Modified"))
        self.assertLessEqual(date.timestamp(), time.time())


class Tokens(AccessCase):
    def basic(self, pair, method="GET", target="/raw/k", body=None):
        return self.daemon.request(method, target, body, [
            ("Authorization", "basic " + b64(pair.encode())), ("User-Agent", "Mozilla/5.0")])

    def test_only_programs_are_asked_for_a_password(self):
        def challenges(name, method, target, agent):
            answer = self.request(name, method, target, None, [("User-Agent", agent)])
            return [value.split()[0] for name, value in answer.headers
                    if name == "www-authenticate"]

        self.assertEqual(challenges(None, "GET", "/raw/k", "git/2"), ["Bearer", "Basic"])
        self.assertEqual(challenges(None, "PUT", "/raw/k", "Maven"), ["Bearer", "Basic"])
        self.assertEqual(challenges(None, "GET", "/raw/k", "Mozilla/5.0"), ["Bearer"])
        self.assertEqual(challenges(None, "GET", "/kv/k", "git/2"), ["Bearer"])
        self.assertEqual(challenges("writer", "GET", "/raw/k", "git/2"), ["Bearer"])

    def test_the_password_is_the_token(self):
        token = TOKENS["both"][1]
        self.assertEqual(self.basic("ci:" + token, "PUT", body=b"v").status, 200)
        for answer, caching in ((self.basic(":" + token), "private, no-cache"),
                                (self.basic("x:" + token, target="/kv/range"), "private"),
                                (self.request("reader", "GET", "/raw/k"), "private, no-cache")):
            self.assertEqual((answer.status, answer.header("Cache-Control")), (200, caching))
        for pair in (token, token + ":", ":", ""):
            self.assert_refused(self.basic(pair), 401, "unauthorized", REALM)
        for pair in (token + ":x", "a:b:" + token):
            self.assert_refused(self.basic(pair), 401, "invalid_token",
                                REALM + ', error="invalid_token"')
        self.daemon.stop()
        self.assertNotIn(token, self.daemon.log())

    def test_locks_show_values_and_need_both_scopes(self):
        for method in ("LOCK", "UNLOCK"):
            self.assertEqual([self.request(name, method, "/raw/k", b"").status
                              for name in ("reader", "writer", "both")], [403, 403, 200])


class Lifetimes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.daemon = Daemon()
        cls.addClassCleanup(cls.daemon.remove)
        cls.daemon.args += ["--config", cls.configure("c/ 1d, c/a=b/  3d,c/a 2d, c/x 1GiB")]
        cls.daemon.start()

    @classmethod
    def configure(cls, text):
        with open(cls.daemon.dir + "/conf", "w", encoding="utf-8") as file:
            file.write("cache = %s\n" % text)
        return file.name

    def days(self, target):
        self.daemon.request("PUT", target, b"", [("Content-Type", "application/octet-stream")])
        key = target.split("/", 2)[2].partition("?")[0]
        item = self.daemon.request("GET", "/kv/" + key).json()
        return round((item["expires_at"] - time.time()) / 86400) if "expires_at" in item else None

    def test_the_longest_prefix_decides(self):
        expected = {"/raw/c/": 1, "/raw/c/ab": 2, "/raw/c/a=b/c": 3, "/raw/c": None,
                    "/raw/c/x?ttl=864000": 10, "/raw/c/xy": 1, "/kv/c/y": None}
        self.assertEqual({target: self.days(target) for target in expected}, expected)
        self.configure("c 5d")
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(lambda: self.days("/raw/c/") == 5)

    def test_mistakes(self):
        for text in ("14d", "c/", "c/ 14", "c/ 0", "a 1d, 1d", "a 1d,,b 1d", "a 1d,a 2d", "a 1d 2d",
                     "a 1G 2G", "a 1K", "a 1G,ab 1G", "ab 1G,a 1G 1d", "1G", "1G 1d,", "1GiB 14d",
                     "a 500m", "a 1d, b  2m", ",".join("%02d 1G" % i for i in range(33))):
            done = run_varved("--cache", text, "--check-config")
            self.assertNotEqual(done.returncode, 0, text)
            self.assertRegex(done.stderr, "cache")
