"""The lines of requests on both ports, and the counters of tokens."""

import json
import re
import signal
import socket
import struct

import pytest

from harness import RAW, Daemon, ProcessCase, free_port, make_request
from nemesis import ALWAYS, Switches
from resp import Resp, pack
from tokens import TOKENS, bearer, token_lines, write_private

pytestmark = [pytest.mark.concurrent, pytest.mark.quick]

SECRET = TOKENS["both"][1]


class LogCase(ProcessCase):
    """A daemon with tokens and a Redis port, whose settings are in a file."""

    def setUp(self):
        self.daemon = daemon = Daemon()
        self.addCleanup(daemon.remove)
        self.resp_port, self.config = free_port(), daemon.dir + "/config"
        self.switches = Switches(daemon.dir)
        write_private(daemon.dir + "/tokens", token_lines(TOKENS))
        daemon.env = self.switches.env()
        daemon.args += ["--config", self.config, "--token-file", daemon.dir + "/tokens",
                        "--resp-listen=127.0.0.1:%d" % self.resp_port, "--http-threads=1"]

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

    def stop_and_read(self, *names):
        """Those members of each request line, without the polls of the start."""
        self.daemon.stop()
        lines = map(json.loads, self.daemon.log().splitlines())
        return [tuple(line.get(name) for name in names) for line in lines
                if line["message"] == "request" and "/health" not in line["target"]]

    def metric(self, series):
        text = self.request("GET", "/metrics").body.decode()
        return float(re.search(r"(?m)^%s (\S+)$" % re.escape(series), text)[1])

    def wait_for_hanging_sync(self):
        self.daemon.until(self.switches.injected_count)


class Writes(LogCase):
    def test_http(self):
        self.start(request_log="writes", slow_request="1h", simple_paths="true")
        self.request("PUT", "/raw/a%20b", b"hidden", RAW)
        self.request("GET", "/raw/a%20b")
        self.request("POST", "/kv/batch", {"ops": [{"op": "get", "key": "read"}]})
        self.request("POST", "/kv/batch", {"ops": [{"op": "delete", "key": key} for key in "xyz"]})
        self.request("POST", "/set", {"key": "s", "value": "hidden"})
        self.request("DELETE", "/kv?prefix=jobs/")
        self.request("PUT", "/kv/c?value=hidden", b"", RAW)
        self.daemon.request("DELETE", "/kv/d", None, bearer("reader"))
        self.assertEqual(
            self.stop_and_read("method", "token", "status", "revision", "key", "more_keys"),
            [("PUT", "both", 200, 1, "a b", None), ("POST", "both", 200, 2, "x", ["y", "z"]),
             ("POST", "both", 200, 3, "s", None), ("DELETE", "both", 204, 4, "jobs/", None),
             ("PUT", "both", 400, None, "c", None), ("DELETE", "reader", 403, None, "d", None)])
        self.assertNotIn("hidden", self.daemon.log())

    def test_redis(self):
        self.start(request_log="writes", slow_request="1h")
        conn = self.resp()
        conn.pipeline([("get", "a"), ("set", "a", "hidden"), ("set", "a", "hidden"), ("get", "a")])
        conn.call("mset", "b", "hidden", "c", "hidden")
        conn.pipeline([("incr", "a"), ("set", "hidden")])
        conn.pipeline([("multi",), ("del", "a", "b"), ("exec",)])
        conn.call("set", "large", b"hidden" * 400000)  # commits on a worker
        self.assertEqual(
            self.stop_and_read("method", "outcome", "revision", "key", "more_keys"),
            [("set", "ok", 1, "a", None), ("set", "ok", 1, "a", None),
             ("mset", "ok", 2, "b", ["c"]),
             ("incr", "ERR", None, "a", None), ("set", "ERR", None, None, None),
             ("del", "queued", None, "a", ["b"]), ("exec", "ok", 3, None, None),
             ("set", "ok", 4, "large", None)])
        self.assertNotIn("hidden", self.daemon.log())

    def test_text_names_every_key_of_a_large_request(self):
        self.start(request_log="writes", log_format="text")
        keys = ["key %d\n" % number for number in range(300)]
        self.resp().call("del", *keys)
        self.daemon.stop()
        lines = [line for line in self.daemon.log().splitlines() if " request method=del " in line]
        for line in lines:
            self.assertRegex(line, r" token=both peer=127\.0\.0\.1:\d+ outcome=ok status=200 ")
        self.assertEqual(re.findall(r" key=(\S+)", " ".join(lines)),
                         [r"key\x20%d\x0a" % number for number in range(300)])

    def test_a_client_that_does_not_wait_for_the_response(self):
        self.start(request_log="writes")
        self.switches.set("sync_hangs", ALWAYS)
        with self.daemon.connect() as conn:
            conn.send(make_request("DELETE", "/kv/a", None, bearer("both")))
            self.wait_for_hanging_sync()
            conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.switches.clear()
        self.daemon.wait_for_log_lines('"key":"a"')
        self.assertEqual(self.stop_and_read("method", "token", "revision"), [("DELETE", "both", 1)])


class All(LogCase):
    def test_no_secret_is_logged(self):
        self.start(request_log="none", log_level="debug")
        self.daemon.request("GET", "/raw/k?access_token=" + TOKENS["reader"][1])
        with Resp(self.resp_port, self.daemon.tls) as conn:
            conn.pipeline([("get", "k"), ("auth", SECRET + "x"),
                           ("hello", "2", "auth", "both", SECRET), ("get", "k"), (SECRET,),
                           ("auth", TOKENS["root"][1]), ("echo", SECRET)])
        self.assertEqual(
            self.stop_and_read("method", "token", "status"),
            [("GET", "reader", 404), ("get", "-", 401), ("auth", "-", 401), ("hello", "both", 200),
             ("get", "both", 200), ("-", "both", 400), ("auth", "root", 200),
             ("echo", "root", 200)])
        self.assertNotIn("-secret-", self.daemon.log())

    def test_a_reload_selects_other_requests(self):
        self.start(request_log="none")
        self.request("GET", "/raw/before")
        self.configure(request_log="all", log_format="json")
        self.daemon.signal(signal.SIGHUP)
        self.daemon.wait_for_log_lines("reload: done")
        self.request("GET", "/raw/after")
        self.request("GET", "/kv/range?prefix=jobs/")
        self.assertEqual(self.stop_and_read("key"), [("after",), ("jobs/",)])


class Slow(LogCase):
    def test_keys_are_hidden(self):
        self.start(slow_request="50ms")
        conn = self.resp()
        self.switches.set("sync_slow", ALWAYS)  # each takes 100 ms
        for key in "session/hidden", "hidden-0123456789abcdef/cart", "hidden/":
            self.request("PUT", "/raw/" + key, b"", RAW)
        self.request("DELETE", "/kv?start=s/hidden&end=s/hidden2")
        conn.call("mset", "user:hidden", "", "hidden", "")
        self.assertGreater(self.metric("varve_command_duration_seconds_sum"), 0.1)

        # On a busy machine, other requests are slow too.
        lines = self.stop_and_read("method", "target", "token", "slow", "key")
        self.assertEqual(
            [line[1:] for line in lines if line[4]],
            [("/raw/:key", "both", True, "session/*"), ("/raw/:key", "both", True, "*"),
             ("/raw/:key", "both", True, "*"), ("/kv/:key", "both", True, "s/*"),
             ("resp_listen", "both", True, "user:*")])
        self.assertNotIn("hidden", "".join(self.daemon.wait_for_log_lines('"message":"request"')))

    @pytest.mark.full_only
    def test_a_wait_for_a_change_is_not_slow(self):
        self.start(slow_request="1ms")
        self.request("GET", "/kv/a?wait=1")
        self.request("GET", "/changes?wait=1")
        self.assertEqual(self.stop_and_read("target"), [])

    def test_the_rate_is_limited(self):
        self.start(slow_request="50ms")
        conn = self.resp()
        self.switches.set("sync_slow", ALWAYS)
        conn.send(pack("set", "a", "") * 100)
        self.assertEqual([conn.reply() for _ in range(100)], ["OK"] * 100)
        written = len(self.stop_and_read("method"))
        left_out = sum(map(int, re.findall(r"(\d+) more slow requests", self.daemon.log())))
        self.assertGreater(left_out, 0)
        self.assertGreaterEqual(written + left_out, 100)


class Counters(LogCase):
    def test_requests_are_counted_by_token(self):
        self.start()
        self.assertEqual(self.metric('varve_token_requests_total{token="writer"}'), 0)
        self.daemon.request("DELETE", "/kv/a", None, bearer("writer"))
        self.resp().pipeline([("get", "a"), ("auth", TOKENS["writer"][1]), ("set", "a", "")])
        self.assertEqual(self.metric('varve_token_requests_total{token="writer"}'), 3)
        self.assertEqual(self.metric("varve_command_duration_seconds_count"), 4)
