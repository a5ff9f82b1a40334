"""A token for a prefix learns and changes nothing outside it.

The routes come from /openapi.json and the commands from COMMAND, which other tests hold equal to
the server's tables. So a new route or command is tried here without being named.
"""

import base64
import json
import signal
import struct
import urllib.parse

import pytest

import listings
from harness import ACCEPT_NDJSON, Daemon, budget_choose, crc32c, free_port, percent, url64
from resp import CommandCase
from tokens import digest, write_private

pytestmark = pytest.mark.quick

INSIDE = ["app/", "app/1", "app/2", "app/3"]
OUTSIDE = ["a", "app", "app.", "app0", "z"]
ABSENT = "absent"
APP, ROOT = ([("Authorization", "Bearer " + name)] for name in ("app", "root"))
RANGES = ["prefix=", "prefix=app", "prefix=app0", "start=app/", "end=app0", "start=app&end=app0",
          "start=app/&end=app0%00", "start=y&end=zz", "after=app.&end=app0",
          "prefix=app&start=app/", "prefix=a&start=app&end=app0"]
# A feed refuses this one before it checks rights, because it has no keys.
EMPTY_RANGE_OUTSIDE = "prefix=z&start=app/&end=app0"
KNOW_NO_KEYS = {"/health", "/health/live", "/health/ready", "/version", "/openapi.json",
                "/token", "/ui", "/ui/{file}"}


def is_for_deletion(query):
    """A deletion takes a prefix or both bounds. It refuses other ranges before it checks rights."""
    return sorted(urllib.parse.parse_qs(query)) in (["prefix"], ["end", "start"])


def forge(cursor, last_key, ahead):
    """The cursor with other keys, and a checksum that fits."""
    old = base64.urlsafe_b64decode(cursor + "==")
    new = old[:2] + b"".join(bytes([len(key)]) + key for key in (last_key, ahead)) + old[-12:-4]
    return url64(new + struct.pack("<I", crc32c(new)))


class PrefixCase(CommandCase):
    @classmethod
    def setUpClass(cls):
        cls.resp_port = free_port()
        cls.daemon = Daemon(["--resp-listen", "127.0.0.1:%d" % cls.resp_port,
                             "--simple-paths=true"])
        cls.addClassCleanup(cls.daemon.remove)
        cls.daemon.args += ["--token-file", cls.write_tokens("app%2F")]
        cls.daemon.start()

    @classmethod
    def write_tokens(cls, prefix):
        path = cls.daemon.dir + "/tokens"
        write_private(path, "root read,write,admin %s\napp read,write %s prefix=%s\n"
                      % (digest("root"), digest("app"), prefix))
        return path

    def setUp(self):
        ops = [{"op": "put", "key": key, "value": "MQ=="} for key in INSIDE + OUTSIDE]
        self.assertEqual(self.request("POST", "/kv/batch", {"ops": ops}, ROOT).status, 200)
        self.before = self.everything()

    def everything(self):
        return self.request("GET", "/kv/range", None, ROOT).json()

    def assert_unchanged(self):
        """Not even the revision."""
        self.assertEqual(self.everything(), self.before)

    def denied(self, method, target, body=None, headers=()):
        answer = self.request(method, target, body, [*APP, *headers])
        self.assertEqual(answer.status, 403, (method, target, body, answer))
        self.assertIn('error="insufficient_scope"', answer.header("WWW-Authenticate"))
        self.assertFalse({"etag", "x-varve-revision"} & dict(answer.headers).keys())
        if method != "HEAD":
            self.assert_problem(answer, 403, "insufficient_scope")

    def keys(self, query):
        answer = self.request("GET", "/kv/range?" + query, None, APP)
        self.assertEqual(answer.status, 200, answer)
        page = answer.json()
        names = [item.get("key") or item["prefix"] for item in page["items"]]
        return names, page.get("next_cursor")

    def session(self, token="app"):
        conn = self.resp()
        conn.call("auth", token)
        return conn


class Routes(PrefixCase):
    def test_each_route(self):
        tried = 0
        document = self.request("GET", "/openapi.json", None, APP).json()
        shared = document["components"]["parameters"]
        for path, item in document["paths"].items():
            for method in sorted(item.keys() & {"get", "head", "put", "delete", "post"}):
                names = {shared.get(each.get("$ref", "").rpartition("/")[2], each)["name"]
                         for each in
                         item.get("parameters", []) + item[method].get("parameters", [])}
                if path == "/cluster/slots":  # every client needs the map, but this store has none
                    self.assertEqual(self.request(method.upper(), path, None, APP).status, 404)
                    continue
                if path in KNOW_NO_KEYS:
                    target = path.replace("{file}", "app.js")
                    self.assertEqual(self.request(method.upper(), target, None, APP).status, 200)
                    continue
                targets = [] if path.startswith(("/kv", "/raw")) and "key" in names else [path]
                for key in OUTSIDE + [ABSENT] if "key" in names else []:
                    targets += ([path.replace("{key}", key)] if "{key}" in path else
                                [path + "?key=" + key, path + "?key64=" + url64(key.encode())])
                if "prefix" in names:
                    targets += [path + "?" + query for query in RANGES
                                if method != "delete" or is_for_deletion(query)]
                body = {"put": {"value": ""}, "post": {"ops": [{"op": "get", "key": "z"}]}}
                for target in [t for t in targets if "after" in names or "after" not in t]:
                    self.denied(method.upper(), target, body.get(method))
                    tried += 1
        self.assertGreater(tried, 100)
        self.assert_unchanged()

    def test_other_ways_to_ask(self):
        for key in ("z", ABSENT):
            self.denied("POST", "/set", {"key": key, "value": ""})
            self.denied("GET", "/get?key=" + key)
            for method in ("LOCK", "UNLOCK", "POST"):
                self.denied(method, "/raw/%s?ID=a" % key, b"")
            for field in ("If-Match", "If-None-Match"):
                for method in ("GET", "DELETE"):
                    self.denied(method, "/kv/" + key, None, [(field, "*")])
        for method in ("GET", "HEAD"):
            for query in RANGES + [EMPTY_RANGE_OUTSIDE]:
                self.denied(method, "/kv/range?" + query, None, ACCEPT_NDJSON)
                self.denied(method, "/kv/range?count_only=true&" + query)
                self.denied(method, "/kv/range?reverse=true&delimiter=/&" + query)
        self.assert_unchanged()

    def test_batch_is_refused_as_a_whole(self):
        put = {"op": "put", "key": "app/new", "value": ""}
        fails = {"op": "check", "key": "app/1", "revision": 0}
        ops = [{"op": "delete_range", "prefix": "app"},
               {"op": "delete_range", "start": "app/", "end": "b"}]
        for key in ("z", ABSENT):
            ops += [put | {"key": key}, fails | {"key": key}, {"op": "get", "key": key},
                    {"op": "delete", "key": key}, {"op": "add", "key": key}]
        for op in ops:
            for others in ([], [put], [fails], [put] * 5000):
                self.denied("POST", "/kv/batch", {"ops": others + [op]})
        self.denied("POST", "/kv/batch", json.dumps({"key": "z", "value": ""}),
                    [("Content-Type", "application/x-ndjson")])
        self.assert_unchanged()

    def test_everything_works_inside(self):
        for query in ("prefix=app/", "start=app/&end=app0", "prefix=app/&after=a"):
            self.assertEqual(self.keys(query), (INSIDE, None))
        for order, expected in (("false", INSIDE), ("true", INSIDE[::-1])):
            found, cursor = self.keys("prefix=app/&limit=1&reverse=" + order)
            while cursor:
                more, cursor = self.keys("limit=1&cursor=" + cursor)
                found += more
            self.assertEqual(found, expected)
            self.assertEqual(self.keys("start=app/&end=app0&delimiter=a&reverse=" + order),
                             (["a"], None))
        self.assertEqual(self.request("PUT", "/kv/app/1", {"value": ""}, APP).status, 200)
        self.assertEqual(self.request("DELETE", "/kv?prefix=app/", None, APP).status, 204)
        self.assertEqual([item["key"] for item in self.everything()["items"]], OUTSIDE)

    def test_bounds_outside_the_prefix_only_narrow_it(self):
        def request(method, target, body, headers):
            return self.request(method, target, body, [*APP, *headers])

        base = "app/listings-"
        ops = [{"op": "put", "key": key, "value": ""} for key in listings.keys_under(base)]
        self.assertEqual(request("POST", "/kv/batch", {"ops": ops}, []).status, 200)
        self.addCleanup(request, "DELETE", "/kv?prefix=" + base, None, [])

        listings.check_over_http(self, request, base, count=budget_choose(60, 300, 3000))

    def test_forged_cursors(self):
        for order, inner, outer, ahead in (("false", b"app/1", b"A", b"app0"),
                                           ("true", b"app/2", b"zz", b"app/")):
            cursor = self.keys("prefix=app/&limit=1&reverse=" + order)[1]
            self.assertEqual(len(self.keys("cursor=" + forge(cursor, inner, ahead))[0]), 2)
            for keys in ((outer, ahead), (inner, b""), (outer, b"")):
                self.denied("GET", "/kv/range?cursor=" + forge(cursor, *keys))
                self.denied("GET", "/kv/range?cursor=" + forge(cursor, *keys), None, ACCEPT_NDJSON)
            # Bounds that are given again hold, whatever the token.
            target = "/kv/range?prefix=app/&cursor=" + forge(cursor, outer, ahead)
            for who in (APP, ROOT):
                items = self.request("GET", target, None, who).json()["items"]
                self.assertEqual(sorted(item["key"] for item in items), INSIDE)


class Commands(PrefixCase):
    def test_each_command_with_keys(self):
        conn, tried = self.session(), 0
        for name, arity, _, first, last, step, *_ in conn.call("command"):
            places = range(first, first + 3 * step if last < 0 else last + 1, step) if first else []
            for place in places:
                call = [name] + ["1"] * (max(abs(arity), places[-1] + step) - 1)
                for at in places:
                    call[at] = "app/1"
                for call[place] in OUTSIDE + [ABSENT]:
                    self.assertRegex(str(conn.pipeline([call, ("unwatch",)])[0]), "^NOPERM", call)
                    replies = conn.pipeline([("multi",), ("set", "app/1", 2), call, ("exec",)])
                    self.assertRegex(str(replies[2]) + str(replies[3]), "^NOPERM.*EXECABORT", call)
                    tried += 1
        self.assertGreater(tried, 200)
        self.assert_unchanged()

    def test_each_command_without_keys(self):
        inside = [key.encode() for key in INSIDE]
        expected = {b"scan": (("0", "count", 99), [b"0", inside]), b"keys": (("*",), inside),
                    b"dbsize": ((), len(inside))}
        for name, _, flags, first, *_ in self.session().call("command"):
            if first == 0 and "write" in flags:
                self.assertRegex(str(self.session().pipeline([(name,)])[0]), "^NOPERM", name)
            elif first == 0 and "readonly" in flags and name != b"randomkey":
                arguments, reply = expected[name]
                self.assertEqual(self.session().call(name, *arguments), reply)
        conn = self.session()
        self.assertLessEqual(set(conn.pipeline([("randomkey",)] * 100)), set(inside))
        for pattern, found in (("z*", []), ("a", []), ("app0", []), ("a*", inside),
                               ("?pp*", inside), ("app/1*", [b"app/1"])):
            self.assertEqual(conn.call("keys", pattern), found)
            self.assertEqual(conn.call("scan", 0, "match", pattern), [b"0", found])
        self.assertNotRegex(conn.call("info"), rb"db0|keyspace_")
        self.assert_unchanged()
        conn.call("del", *INSIDE)
        self.assertEqual((conn.call("randomkey"), conn.call("dbsize")), (None, 0))

    def test_cursors_of_another_token(self):
        root, conn = self.session("root"), self.session()
        for count in (1, len(INSIDE + OUTSIDE) - 1):
            reply, = conn.pipeline([("scan", root.call("scan", 0, "count", count)[0])])
            self.assertEqual(str(reply), str(conn.pipeline([("scan", 1)])[0]))
        cursor = conn.call("scan", 0, "count", 2)[0]
        self.assertEqual(conn.call("scan", cursor), [b"0", [b"app/2", b"app/3"]])

    def test_watch_of_an_earlier_token(self):
        conn = self.session("root")
        conn.call("watch", "z")
        conn.call("auth", "app")
        replies = conn.pipeline([("multi",), ("del", "app/1"), ("exec",)])
        self.assertRegex(str(replies[2]), "^NOPERM")
        self.assertEqual(conn.call("get", "app/1"), b"1")
        self.assert_unchanged()


class Operation(PrefixCase):
    """With a daemon of its own, because only so many refusals are logged."""

    def test_refusals_name_the_prefix(self):
        text = 'only the keys that begin with "app/"'
        for request in (("GET", "/raw/other", None), ("PUT", "/raw/other", b""),
                        ("GET", "/kv/range", None), ("GET", "/changes", None),
                        ("POST", "/kv/batch", {"ops": [{"op": "delete", "key": "other"}]})):
            self.assertIn(text, self.request(*request, APP).json()["detail"], request)
        self.assertIn(text, str(self.session().pipeline([("get", "other")])[0]))

    def test_refusals_are_audited(self):
        self.session().pipeline([("strlen", "z")])
        self.denied("GET", "/kv/audited")
        for mark in ("method=strlen", "audit method=GET target=/kv/:key token=app"):
            self.assertRegex(self.daemon.wait_for_log_lines(mark)[0],
                             "token=app .*outcome=insufficient_scope")

    def test_reload_with_another_prefix(self):
        def reload(prefix, key):
            self.write_tokens(prefix)
            self.daemon.signal(signal.SIGHUP)
            self.daemon.until(lambda: self.request("GET", "/kv/" + key, None, APP).status == 200)
        conn = self.session()
        self.addCleanup(reload, "app/", "app/1")
        reload(percent(b"z"), "z")
        self.daemon.until(lambda: "NOAUTH" in str(conn.pipeline([("get", "app/1")])[0]))
