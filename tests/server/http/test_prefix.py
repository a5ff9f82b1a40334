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
from harness import ACCEPT_NDJSON, Daemon, b64, budget_choose, crc32c, free_port, percent, url64
from resp import CommandCase
from tokens import bearer_token, digest, write_private

pytestmark = pytest.mark.quick

# The token APP has the prefix "app/". In the order of bytes, "app." and "app0" are its neighbours.
APP, ROOT = bearer_token("app"), bearer_token("root")
INSIDE = ["app/", "app/1", "app/2", "app/3"]
OUTSIDE = ["a", "app", "app.", "app0", "z"]
ABSENT_OUTSIDE = "absent"
RANGES_OUTSIDE = [
    "prefix=",
    "prefix=app",
    "prefix=app0",
    "start=app/",
    "end=app0",
    "start=app&end=app0",
    "start=app/&end=app0%00",
    "start=y&end=zz",
    "after=app.&end=app0",
    "prefix=app&start=app/",
    "prefix=a&start=app&end=app0",
]
# A feed refuses this one before it checks rights, because it has no keys.
EMPTY_RANGE_OUTSIDE = "prefix=z&start=app/&end=app0"
PATHS_WITHOUT_KEYS = {
    "/health",
    "/health/live",
    "/health/ready",
    "/version",
    "/openapi.json",
    "/token",
    "/ui",
    "/ui/{file}",
}


def is_for_deletion(query):
    """A deletion takes a prefix or both bounds. It refuses other ranges before it checks rights."""
    return sorted(urllib.parse.parse_qs(query)) in (["prefix"], ["end", "start"])


def forge_cursor(cursor, last_key, far_bound):
    """The cursor with another position and another end of its range, and with a valid checksum.
    An empty `far_bound` is no bound. src/service/scan/range_query.c has the format."""
    old = base64.urlsafe_b64decode(cursor + "==")
    version_and_flags, hash_of_near_bound = old[:2], old[-12:-4]
    keys = b"".join(bytes([len(key)]) + key for key in (last_key, far_bound))
    new = version_and_flags + keys + hash_of_near_bound
    return url64(new + struct.pack("<I", crc32c(new)))


def routes_of(openapi):
    """Yields the method, the path and the names of the parameters of each route."""
    shared = openapi["components"]["parameters"]
    for path, item in openapi["paths"].items():
        for method in sorted(item.keys() & {"get", "head", "put", "patch", "delete", "post"}):
            parameters = item.get("parameters", []) + item[method].get("parameters", [])
            yield (
                method.upper(),
                path,
                {
                    shared.get(each.get("$ref", "").rpartition("/")[2], each)["name"]
                    for each in parameters
                },
            )


def targets_outside_the_prefix(method, path, parameters):
    """Each way in which a route can name keys that the token APP may not use. A route that needs
    no key is for the whole store, so its bare path is among them."""
    needs_a_key = path.startswith(("/kv", "/raw")) and "key" in parameters
    targets = [] if needs_a_key else [path]
    if "key" in parameters:
        for key in OUTSIDE + [ABSENT_OUTSIDE]:
            targets += (
                [path.replace("{key}", key)]
                if "{key}" in path
                else [path + "?key=" + key, path + "?key64=" + url64(key.encode())]
            )
    if "prefix" in parameters:
        targets += [
            path + "?" + query
            for query in RANGES_OUTSIDE
            if method != "DELETE" or is_for_deletion(query)
        ]
    return [target for target in targets if "after" in parameters or "after" not in target]


def calls_with_one_key_outside(description):
    """Yields calls of a command, which COMMAND describes. In each, one key is outside the prefix,
    and the others are inside. "1" serves as any other argument."""
    name, arity, _, first_key, last_key, step, *_ = description
    if first_key == 0:
        return
    # A command that takes any number of keys gets three.
    places = range(first_key, first_key + 3 * step if last_key < 0 else last_key + 1, step)
    call = [name] + ["1"] * (max(abs(arity), places[-1] + step) - 1)
    for place in places:
        call[place] = "app/1"
    for place in places:
        for key in OUTSIDE + [ABSENT_OUTSIDE]:
            yield [*call[:place], key, *call[place + 1 :]]


class PrefixCase(CommandCase):
    @classmethod
    def setUpClass(cls):
        cls.resp_port = free_port()
        cls.daemon = Daemon(
            ["--resp-listen", "127.0.0.1:%d" % cls.resp_port, "--simple-paths=true"]
        )
        cls.addClassCleanup(cls.daemon.remove)
        cls.daemon.args += ["--token-file", cls.write_tokens("app%2F")]
        cls.daemon.start()

    @classmethod
    def write_tokens(cls, prefix):
        path = cls.daemon.dir + "/tokens"
        write_private(
            path,
            "root read,write,admin %s\napp read,write %s prefix=%s\n"
            % (digest("root"), digest("app"), prefix),
        )
        return path

    def setUp(self):
        ops = [{"op": "put", "key": key, "value": b64(b"1")} for key in INSIDE + OUTSIDE]
        self.assertEqual(self.request("POST", "/kv/batch", {"ops": ops}, ROOT).status, 200)
        self.before = self.everything()

    def everything(self):
        return self.request("GET", "/kv/range", None, ROOT).json()

    def assert_store_is_unchanged(self):
        """Not even its revision has changed."""
        self.assertEqual(self.everything(), self.before)

    def assert_denied(self, method, target, body=None, headers=()):
        """With the token APP, the request gets a 403 that reveals no revision."""
        answer = self.request(method, target, body, [*APP, *headers])
        self.assertEqual(answer.status, 403, (method, target, body, answer))
        self.assertIn('error="insufficient_scope"', answer.header("WWW-Authenticate"))
        self.assertFalse({"etag", "x-varve-revision"} & dict(answer.headers).keys())
        if method != "HEAD":
            self.assert_problem(answer, 403, "insufficient_scope")

    def names_and_cursor(self, query):
        """The keys and folders on a page that the token APP reads, and the next cursor or None."""
        answer = self.request("GET", "/kv/range?" + query, None, APP)
        self.assertEqual(answer.status, 200, answer)
        page = answer.json()
        names = [item.get("key") or item["prefix"] for item in page["items"]]
        return names, page.get("next_cursor")

    def session(self, token):
        conn = self.resp()
        conn.call("auth", token)
        return conn


def reply_text(conn, *words):
    """The reply to a command as text, also if it is an error."""
    return str(conn.pipeline([words])[0])


class Routes(PrefixCase):
    def test_each_route_denies_a_prefix_token_the_keys_outside_its_prefix(self):
        """The routes come from /openapi.json. If this fails for a new route that reveals nothing
        about keys, add its path to PATHS_WITHOUT_KEYS."""
        openapi = self.request("GET", "/openapi.json", None, APP).json()
        bodies = {"PUT": {"value": ""}, "POST": {"ops": [{"op": "get", "key": "z"}]}}

        denials = 0
        for method, path, parameters in routes_of(openapi):
            if path == "/cluster/slots":  # every client may read the map, but this store has none
                self.assertEqual(self.request(method, path, None, APP).status, 404)
            elif path in PATHS_WITHOUT_KEYS:
                target = path.replace("{file}", "app.js")
                self.assertEqual(self.request(method, target, None, APP).status, 200)
            else:
                for target in targets_outside_the_prefix(method, path, parameters):
                    self.assert_denied(method, target, bodies.get(method))
                    denials += 1

        self.assertGreater(denials, 100)  # shows that the loop has found the routes
        self.assert_store_is_unchanged()

    def test_simple_paths_locks_and_conditions_are_denied_outside_the_prefix(self):
        """An existing and an absent key get the same 403, so the token cannot tell them apart."""
        for key in ("z", ABSENT_OUTSIDE):
            self.assert_denied("POST", "/set", {"key": key, "value": ""})
            self.assert_denied("GET", "/get?key=" + key)
            for method in ("LOCK", "UNLOCK", "POST"):
                self.assert_denied(method, "/raw/%s?ID=a" % key, b"")
            for field in ("If-Match", "If-None-Match"):
                for method in ("GET", "DELETE"):
                    self.assert_denied(method, "/kv/" + key, None, [(field, "*")])

        self.assert_store_is_unchanged()

    def test_streams_counts_and_folder_listings_are_denied_outside_the_prefix(self):
        for method in ("GET", "HEAD"):
            for query in RANGES_OUTSIDE + [EMPTY_RANGE_OUTSIDE]:
                self.assert_denied(method, "/kv/range?" + query, None, ACCEPT_NDJSON)
                self.assert_denied(method, "/kv/range?count_only=true&" + query)
                self.assert_denied(method, "/kv/range?reverse=true&delimiter=/&" + query)

        self.assert_store_is_unchanged()

    def test_a_batch_with_one_operation_outside_the_prefix_is_denied_as_a_whole(self):
        """The token has the prefix "app/". The allowed operations before that one do not matter."""
        put = {"op": "put", "key": "app/new", "value": ""}
        failing_check = {"op": "check", "key": "app/1", "revision": 0}
        large_enough_for_a_worker = [put] * 5000
        ops_outside = [
            {"op": "delete_range", "prefix": "app"},
            {"op": "delete_range", "start": "app/", "end": "b"},
        ]
        for key in ("z", ABSENT_OUTSIDE):
            ops_outside += [
                put | {"key": key},
                failing_check | {"key": key},
                {"op": "patch", "key": key, "value": {}},
                *({"op": kind, "key": key} for kind in ("get", "delete", "add")),
            ]

        for op in ops_outside:
            for allowed_ops in ([], [put], [failing_check], large_enough_for_a_worker):
                self.assert_denied("POST", "/kv/batch", {"ops": allowed_ops + [op]})
        self.assert_denied(
            "POST",
            "/kv/batch",
            json.dumps({"key": "z", "value": ""}),
            [("Content-Type", "application/x-ndjson")],
        )

        self.assert_store_is_unchanged()

    def test_a_range_within_the_prefix_lists_all_its_keys(self):
        for query in ("prefix=app/", "start=app/&end=app0", "prefix=app/&after=a"):
            self.assertEqual(self.names_and_cursor(query), (INSIDE, None), query)

    def test_cursors_page_through_the_prefix_in_both_directions(self):
        for reverse, expected in (("false", INSIDE), ("true", INSIDE[::-1])):
            found, cursor = self.names_and_cursor("prefix=app/&limit=1&reverse=" + reverse)
            while cursor:
                more, cursor = self.names_and_cursor("limit=1&cursor=" + cursor)
                found += more

            self.assertEqual(found, expected)

    def test_a_range_within_the_prefix_may_list_a_folder_that_is_shorter_than_the_prefix(self):
        """With the delimiter "a", all keys under "app/" fall into the one folder "a"."""
        for reverse in ("false", "true"):
            page = self.names_and_cursor("start=app/&end=app0&delimiter=a&reverse=" + reverse)

            self.assertEqual(page, (["a"], None))

    def test_the_token_may_write_and_delete_all_of_its_prefix(self):
        put = self.request("PUT", "/kv/app/1", {"value": ""}, APP)
        deletion = self.request("DELETE", "/kv?prefix=app/", None, APP)

        self.assertEqual((put.status, deletion.status), (200, 204))
        self.assertEqual([item["key"] for item in self.everything()["items"]], OUTSIDE)

    def test_bounds_outside_the_prefix_only_narrow_it(self):
        """Compares random listings with a model. Each stays within the token's prefix, although
        its `start`, `end` or `after` may lie outside."""

        def request_as_app(method, target, body, headers):
            return self.request(method, target, body, [*APP, *headers])

        base = "app/listings-"
        ops = [{"op": "put", "key": key, "value": ""} for key in listings.keys_under(base)]
        self.assertEqual(request_as_app("POST", "/kv/batch", {"ops": ops}, []).status, 200)
        self.addCleanup(request_as_app, "DELETE", "/kv?prefix=" + base, None, [])

        listings.check_over_http(self, request_as_app, base, count=budget_choose(60, 300, 3000))

    def test_a_forged_cursor_that_leads_outside_the_prefix_is_denied(self):
        """A cursor has a checksum but no signature, so a client can put any keys into it."""
        no_bound = b""
        for reverse, key_inside, key_outside, far_bound in (
            ("false", b"app/1", b"A", b"app0"),
            ("true", b"app/2", b"zz", b"app/"),
        ):
            _, cursor = self.names_and_cursor("prefix=app/&limit=1&reverse=" + reverse)
            # Forging itself works: in either direction, two keys of the prefix follow key_inside.
            harmless = forge_cursor(cursor, key_inside, far_bound)
            self.assertEqual(len(self.names_and_cursor("cursor=" + harmless)[0]), 2)

            for last_key, bound in (
                (key_outside, far_bound),
                (key_inside, no_bound),
                (key_outside, no_bound),
            ):
                target = "/kv/range?cursor=" + forge_cursor(cursor, last_key, bound)

                self.assert_denied("GET", target)
                self.assert_denied("GET", target, None, ACCEPT_NDJSON)

    def test_a_prefix_that_is_given_again_confines_a_forged_cursor_for_any_token(self):
        for reverse, key_outside, far_bound in (("false", b"A", b"app0"), ("true", b"zz", b"app/")):
            _, cursor = self.names_and_cursor("prefix=app/&limit=1&reverse=" + reverse)
            target = "/kv/range?prefix=app/&cursor=" + forge_cursor(cursor, key_outside, far_bound)

            for token in (APP, ROOT):
                items = self.request("GET", target, None, token).json()["items"]

                self.assertEqual(sorted(item["key"] for item in items), INSIDE)


class Commands(PrefixCase):
    def test_each_command_is_denied_if_any_of_its_keys_is_outside_the_prefix(self):
        """The commands come from COMMAND. A denial after MULTI aborts the whole transaction."""
        conn = self.session("app")
        calls = [
            call
            for description in conn.call("command")
            for call in calls_with_one_key_outside(description)
        ]
        self.assertGreater(len(calls), 200)  # shows that the commands with keys were found

        for call in calls:
            alone, _ = conn.pipeline([call, ("unwatch",)])  # the call may be WATCH
            _, _, queued, executed = conn.pipeline(
                [("multi",), ("set", "app/1", 2), call, ("exec",)]
            )

            self.assertRegex(str(alone), "^NOPERM", call)
            self.assertRegex(str(queued) + str(executed), "^NOPERM.*EXECABORT", call)
        self.assert_store_is_unchanged()

    def test_commands_for_the_whole_store_read_only_the_prefix_and_only_flushdb_writes(self):
        """The commands come from COMMAND. Add a new one that reads to `reads`. FLUSHDB deletes the
        prefix, which test_access_on_both_ports.py shows."""
        inside = [key.encode() for key in INSIDE]
        reads = {
            b"scan": (("0", "count", 99), [b"0", inside]),  # the arguments, and the reply
            b"keys": (("*",), inside),
            b"dbsize": ((), len(inside)),
        }

        for name, _, flags, first_key, *_ in self.session("app").call("command"):
            takes_no_key = first_key == 0
            if takes_no_key and "write" in flags and name != b"flushdb":
                self.assertRegex(reply_text(self.session("app"), name), "^NOPERM", name)
            elif takes_no_key and "readonly" in flags and name != b"randomkey":  # tested below
                arguments, reply = reads[name]
                self.assertEqual(self.session("app").call(name, *arguments), reply)

        self.assert_store_is_unchanged()

    def test_randomkey_returns_only_keys_of_the_prefix(self):
        drawn = self.session("app").pipeline([("randomkey",)] * 100)

        self.assertLessEqual(set(drawn), {key.encode() for key in INSIDE})
        self.assert_store_is_unchanged()

    def test_patterns_match_only_keys_of_the_prefix(self):
        """The token has the prefix "app/". The store also has the keys a, app0 and z."""
        conn, inside = self.session("app"), [key.encode() for key in INSIDE]

        for pattern, found in (
            ("z*", []),
            ("a", []),
            ("app0", []),
            ("a*", inside),
            ("?pp*", inside),
            ("app/1*", [b"app/1"]),
        ):
            self.assertEqual(conn.call("keys", pattern), found)
            self.assertEqual(conn.call("scan", 0, "match", pattern), [b"0", found])

        self.assert_store_is_unchanged()

    def test_info_reveals_no_figures_about_the_keys(self):
        info = self.session("app").call("info")

        # Only the names of fields count, because the random run_id may contain "db0".
        self.assertNotRegex(info, rb"(?m)^\w*(db0|keyspace_)")
        self.assert_store_is_unchanged()

    def test_the_store_looks_empty_when_only_keys_outside_the_prefix_remain(self):
        conn = self.session("app")

        conn.call("del", *INSIDE)

        self.assertEqual((conn.call("randomkey"), conn.call("dbsize")), (None, 0))

    def test_a_scan_cursor_outside_the_prefix_looks_like_one_that_never_existed(self):
        root, app = self.session("root"), self.session("app")
        for name, count in (("before the prefix", 1), ("after it", len(INSIDE + OUTSIDE) - 1)):
            with self.subTest(name):
                cursor, _ = root.call("scan", 0, "count", count)

                reply = reply_text(app, "scan", cursor)

                self.assertEqual(reply, reply_text(app, "scan", 1))  # nobody was given cursor 1

    def test_a_scan_continues_from_its_own_cursor_to_the_end_of_the_prefix(self):
        conn = self.session("app")
        cursor, _ = conn.call("scan", 0, "count", 2)  # it returns app/ and app/1

        self.assertEqual(conn.call("scan", cursor), [b"0", [b"app/2", b"app/3"]])

    def test_exec_is_denied_if_an_earlier_token_has_watched_a_key_outside_the_prefix(self):
        """Otherwise the result of EXEC would reveal whether that key has changed."""
        conn = self.session("root")
        conn.call("watch", "z")
        conn.call("auth", "app")

        _, _, executed = conn.pipeline([("multi",), ("del", "app/1"), ("exec",)])

        self.assertRegex(str(executed), "^NOPERM")
        self.assertEqual(conn.call("get", "app/1"), b"1")
        self.assert_store_is_unchanged()


class Operation(PrefixCase):
    """These have a daemon of their own, because only so many refusals are logged."""

    def reload_with_prefix(self, prefix, key_inside):
        self.write_tokens(prefix)
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(lambda: self.request("GET", "/kv/" + key_inside, None, APP).status == 200)

    def test_refusals_on_both_ports_name_the_prefix(self):
        text = 'only the keys that begin with "app/"'

        for request in (
            ("GET", "/raw/other", None),
            ("PUT", "/raw/other", b""),
            ("GET", "/kv/range", None),
            ("GET", "/changes", None),
            ("POST", "/kv/batch", {"ops": [{"op": "delete", "key": "other"}]}),
        ):
            self.assertIn(text, self.request(*request, APP).json()["detail"], request)
        self.assertIn(text, reply_text(self.session("app"), "get", "other"))

    def test_refusals_on_both_ports_are_audited(self):
        self.session("app").pipeline([("strlen", "z")])
        self.assert_denied("GET", "/kv/audited")

        for mark in ("method=strlen", "audit method=GET target=/kv/:key token=app"):
            self.assertRegex(
                self.daemon.wait_for_log_lines(mark)[0], "token=app .*outcome=insufficient_scope"
            )

    def test_a_reload_that_changes_the_prefix_closes_the_sessions_of_the_token(self):
        conn = self.session("app")
        self.addCleanup(self.reload_with_prefix, "app/", key_inside="app/1")

        self.reload_with_prefix(percent(b"z"), key_inside="z")

        self.assertEqual(conn.read_to_end(), b"")
