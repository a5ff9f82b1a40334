"""The lines of requests on both ports, and the counters of tokens."""

import json
import re
import signal

import pytest

from harness import RAW, Daemon, ProcessCase, free_port
from http_client import make_request
from nemesis import ALWAYS, Switches
from probes import count_unlogged, metric, reset_on_close
from resp import Resp, pack
from tokens import TOKENS, bearer, token_lines, use_token_file, write_private

pytestmark = [pytest.mark.concurrent, pytest.mark.quick]

SECRET = TOKENS["both"][1]


class LogCase(ProcessCase):
    """A daemon with tokens and a Redis port, whose settings are in a file. Clients use the token
    "both" by default."""

    def setUp(self):
        self.daemon = daemon = Daemon()
        self.addCleanup(daemon.remove)
        self.resp_port, self.config = free_port(), daemon.dir + "/config"
        self.switches = Switches(daemon.dir)
        use_token_file(daemon, token_lines(TOKENS))
        daemon.env = self.switches.env()
        daemon.args += [
            "--config",
            self.config,
            "--resp-listen=127.0.0.1:%d" % self.resp_port,
            "--http-threads=1",
        ]

    def start(self, **settings):
        self.configure(**{"log_format": "json"} | settings)
        self.daemon.start()

    def configure(self, **settings):
        write_private(self.config, "".join("%s = %s\n" % pair for pair in settings.items()))

    def request(self, method, target, body=None, headers=()):
        return self.daemon.request(method, target, body, [*bearer("both"), *headers])

    def resp(self):
        conn = self.enterContext(Resp(self.resp_port, self.daemon.tls))
        conn.call("auth", SECRET)
        return conn

    def stop_and_read_log(self, *members):
        """Those members of each request line, without the polls of the start."""
        self.daemon.stop()
        lines = map(json.loads, self.daemon.log().splitlines())
        return [
            tuple(line.get(name) for name in members)
            for line in lines
            if line["message"] == "request" and "/health" not in line["target"]
        ]

    def metric(self, series):
        return metric(self.daemon, series, bearer("both"))


class Writes(LogCase):
    def test_each_http_write_is_logged_with_its_keys_but_no_value_and_no_read_is(self):
        self.start(request_log="writes", slow_request="1h", simple_paths="true")

        self.request("PUT", "/raw/a%20b", b"hidden", RAW)
        self.request("GET", "/raw/a%20b")
        self.request("POST", "/kv/batch", {"ops": [{"op": "get", "key": "read"}]})
        self.request("POST", "/kv/batch", {"ops": [{"op": "delete", "key": key} for key in "xyz"]})
        self.request("POST", "/set", {"key": "s", "value": "hidden"})
        self.request("DELETE", "/kv?prefix=jobs/")
        self.request("PUT", "/kv/c?value=hidden", b"", RAW)
        self.daemon.request("DELETE", "/kv/d", None, bearer("reader"))

        # The revisions of a new store begin at 1. A refused write has none.
        lines = self.stop_and_read_log("method", "token", "status", "revision", "key", "more_keys")
        self.assertEqual(
            lines,
            [
                ("PUT", "both", 200, 1, "a b", None),
                ("POST", "both", 200, 2, "x", ["y", "z"]),
                ("POST", "both", 200, 3, "s", None),
                ("DELETE", "both", 204, 4, "jobs/", None),
                ("PUT", "both", 400, None, "c", None),  # an unknown parameter
                ("DELETE", "reader", 403, None, "d", None),
            ],
        )
        self.assertNotIn("hidden", self.daemon.log())

    def test_each_redis_write_is_logged_with_its_keys_but_no_value_and_no_read_is(self):
        self.start(request_log="writes", slow_request="1h")
        conn = self.resp()

        conn.pipeline([("get", "a"), ("set", "a", "hidden"), ("set", "a", "hidden"), ("get", "a")])
        conn.call("mset", "b", "hidden", "c", "hidden")
        conn.pipeline([("incr", "a"), ("set", "hidden")])
        conn.pipeline([("multi",), ("del", "a", "b"), ("exec",)])
        conn.call("set", "large", b"hidden" * 400000)  # so large that it commits on a worker

        lines = self.stop_and_read_log("method", "outcome", "revision", "key", "more_keys")
        self.assertEqual(
            lines,
            [
                ("set", "ok", 1, "a", None),
                ("set", "ok", 1, "a", None),  # they share a commit
                ("mset", "ok", 2, "b", ["c"]),
                ("incr", "ERR", None, "a", None),  # the value is no number
                ("set", "ERR", None, None, None),  # its one argument may be a value
                ("del", "queued", None, "a", ["b"]),
                ("exec", "ok", 3, None, None),
                ("set", "ok", 4, "large", None),
            ],
        )
        self.assertNotIn("hidden", self.daemon.log())

    def test_the_text_format_names_every_key_of_a_request_that_needs_several_lines(self):
        self.start(request_log="writes", log_format="text")
        numbers = range(300)

        conn = self.resp()  # it authenticates with the token named "both"
        conn.call("del", *("key %d\n" % number for number in numbers))
        self.daemon.stop()  # completes the log

        lines = [line for line in self.daemon.log().splitlines() if " request method=del " in line]
        for line in lines:
            self.assertRegex(line, r" token=both peer=127\.0\.0\.1:\d+ outcome=ok status=200 ")
        self.assertEqual(
            re.findall(r" key=(\S+)", " ".join(lines)),
            [r"key\x20%d\x0a" % number for number in numbers],
        )  # with escapes

    def test_a_write_is_logged_even_if_its_client_disconnects_before_the_commit(self):
        self.start(request_log="writes")
        self.switches.set("sync_hangs", ALWAYS)

        with self.daemon.connect() as conn:
            conn.send(make_request("DELETE", "/kv/a", None, bearer("both")))
            self.daemon.until(self.switches.injected_count, "the sync does not begin")
            reset_on_close(conn)
        self.switches.clear()

        self.daemon.wait_for_log_lines('"key":"a"')
        self.assertEqual(
            self.stop_and_read_log("method", "token", "revision"), [("DELETE", "both", 1)]
        )  # the first commit of the store


class All(LogCase):
    def test_the_debug_log_has_every_request_with_the_name_of_its_token_but_no_secret(self):
        self.start(request_log="none", log_level="debug")
        # Each command, and the method, token and status of its line. A dash stands for none.
        commands = (
            (("get", "k"), ("get", "-", 401)),
            (("auth", SECRET + "x"), ("auth", "-", 401)),
            (("hello", "2", "auth", "both", SECRET), ("hello", "both", 200)),
            (("get", "k"), ("get", "both", 200)),
            ((SECRET,), ("-", "both", 400)),  # an unknown command's name is not logged
            (("auth", TOKENS["root"][1]), ("auth", "root", 200)),
            (("echo", SECRET), ("echo", "root", 200)),
        )

        self.daemon.request("GET", "/raw/k?access_token=" + TOKENS["reader"][1])
        with Resp(self.resp_port, self.daemon.tls) as conn:
            conn.pipeline([command for command, _ in commands])

        self.assertEqual(
            self.stop_and_read_log("method", "token", "status"),
            [("GET", "reader", 404), *(line for _, line in commands)],
        )
        self.assertNotIn("-secret-", self.daemon.log())  # each secret of TOKENS has this

    def test_a_reload_can_turn_on_the_log_of_all_requests(self):
        self.start(request_log="none")
        self.request("GET", "/raw/before")

        self.configure(request_log="all", log_format="json")
        self.daemon.signal(signal.SIGHUP)
        self.daemon.wait_for_log_lines("reload: done")
        self.request("GET", "/raw/after")
        self.request("GET", "/kv/range?prefix=jobs/")

        self.assertEqual(self.stop_and_read_log("key"), [("after",), ("jobs/",)])


class Slow(LogCase):
    def test_the_line_of_a_slow_request_shows_at_most_a_short_first_folder_of_its_key(self):
        """These lines are on by default, and a key may be a secret such as a session id."""
        self.start(slow_request="50ms")
        conn = self.resp()
        self.switches.set("sync_slow", ALWAYS)  # each takes 100 ms

        for key in "session/hidden", "hidden-0123456789abcdef/cart", "hidden%2F":
            self.request("PUT", "/raw/" + key, b"", RAW)
        self.request("DELETE", "/kv?start=s/hidden&end=s/hidden2")
        conn.call("mset", "user:hidden", "", "hidden", "")

        self.assertGreater(self.metric("varve_command_duration_seconds_sum"), 0.1)  # one slow sync
        lines = self.stop_and_read_log("target", "token", "slow", "key")
        with_a_key = [line for line in lines if line[-1]]  # others may be slow on a busy machine
        self.assertEqual(
            with_a_key,
            [
                ("/raw/:key", "both", True, "session/*"),
                ("/raw/:key", "both", True, "*"),  # so long a folder may be an id itself
                ("/raw/:key", "both", True, "*"),  # that folder is the whole key
                ("/kv/:key", "both", True, "s/*"),
                ("resp_listen", "both", True, "user:*"),
            ],
        )
        self.assertNotIn("hidden", "".join(self.daemon.wait_for_log_lines('"message":"request"')))

    @pytest.mark.full_only
    def test_a_request_that_waits_for_a_change_does_not_count_as_slow(self):
        self.start(slow_request="1ms")

        self.request("GET", "/kv/a?wait=1")  # each waits for a second
        self.request("GET", "/changes?wait=1")

        self.assertEqual(self.stop_and_read_log("target"), [])

    def test_slow_requests_beyond_the_rate_limit_of_the_log_are_counted_in_it(self):
        writes = 100  # the log takes 20 in 10 s
        self.start(slow_request="50ms")
        conn = self.resp()
        self.switches.set("sync_slow", ALWAYS)  # each takes 100 ms

        conn.send(pack("set", "a", "") * writes)
        self.assertEqual([conn.reply() for _ in range(writes)], ["OK"] * writes)

        logged = len(self.stop_and_read_log("method"))
        unlogged = count_unlogged(self.daemon, "slow requests")
        self.assertGreater(unlogged, 0)
        self.assertGreaterEqual(logged + unlogged, writes)  # on a busy machine, AUTH is slow too


class Counters(LogCase):
    def test_requests_and_commands_are_counted_for_the_token_that_sends_them(self):
        self.start()
        of_writer = 'varve_token_requests_total{token="writer"}'
        self.assertEqual(self.metric(of_writer), 0)

        self.daemon.request("DELETE", "/kv/a", None, bearer("writer"))
        conn = self.resp()  # sends AUTH with the token "both"
        conn.pipeline([("get", "a"), ("auth", TOKENS["writer"][1]), ("set", "a", "")])

        self.assertEqual(self.metric(of_writer), 3)  # DELETE, the second AUTH, and SET
        self.assertEqual(self.metric("varve_command_duration_seconds_count"), 4)  # all commands
