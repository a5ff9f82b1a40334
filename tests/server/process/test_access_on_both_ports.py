"""The rules that hold on both ports: for clients without a token, for shares of the memory budgets,
for tokens that are revoked, and for audit lines."""

import json
import re
import signal
import socket
import struct

import pytest

from constants import MIB
from harness import RAW, ProtocolError, free_port, make_request
from resp import ReplyError, Resp, pack
from tokens import TOKENS, AccessCase, bearer, token_lines, write_private

pytestmark = pytest.mark.concurrent

TRIES = 10
NEVER = "1h"
GONE = (OSError, ProtocolError)


class EntranceCase(AccessCase):
    settings = {}

    def setUp(self):
        self.resp_port = free_port()
        self.env = {"VARVE_RESP_LISTEN": "127.0.0.1:%d" % self.resp_port,
                    "VARVE_HTTP_THREADS": "1", "VARVE_DRAIN_TIMEOUT": "100ms",
                    **{"VARVE_" + name.upper(): text for name, text in self.settings.items()}}
        super().setUp()

    def http(self):
        return self.enterContext(self.daemon.connect())

    def resp(self, name=None):
        conn = self.enterContext(Resp(self.resp_port))
        if name is not None:
            conn.call("auth", TOKENS[name][1])
        return conn

    def figure(self, name):
        return self.request("root", "GET", "/stats").json()["server"][name]

    def store(self, key, size):
        """Tries again if the upload has taken longer than a short request timeout."""
        def attempt():
            try:
                return self.request("root", "PUT", "/kv/" + key, bytes(size), RAW)
            except GONE:
                return None
        self.assertEqual(self.daemon.until(attempt, "the value is stored").status, 200)

    def until_refused(self, attempt, what):
        """Repeats `attempt` until it fails because the server has closed the connection."""
        def fails():
            try:
                attempt()
            except GONE:
                return True
            return False
        self.daemon.until(fails, what)


class Tries(EntranceCase):
    settings = {"header_timeout": NEVER}

    def test_commands_before_auth(self):
        for command in (pack("auth", "guess"), pack("get", "a"), pack("reset"), b"GET a\n"):
            with self.subTest(command=command):
                conn = self.resp()
                conn.send(command * 1000)
                self.assertEqual(conn.read_to_end().count(b"\n"), TRIES)
        conn = self.resp()
        conn.send(b"\n" * 1000)
        self.assertTrue(conn.wait_closed())

    def test_last_try_may_succeed(self):
        calls = [("ping",)] * (TRIES - 1) + [("auth", TOKENS["reader"][1])] + [("ping",)] * 99
        self.assertEqual(self.resp().pipeline(calls)[TRIES:], ["PONG"] * 99)

    def test_requests_without_a_token(self):
        for headers in ((), [("Authorization", "Bearer guess")]):
            conn = self.http()
            conn.send(make_request("GET", "/kv/a", None, headers) * 100)
            self.assertEqual(conn.read_to_end().count(b"HTTP/1.1 401 "), TRIES)

    def test_one_token_does_not_allow_guessing_others(self):
        conn = self.resp("reader")
        conn.send(pack("auth", "guess") * 1000)
        self.assertEqual(conn.read_to_end().count(b"WRONGPASS"), TRIES)
        conn = self.http()
        conn.send((make_request("GET", "/kv/a", None, bearer("reader")) +
                   make_request("GET", "/kv/a", None, [("Authorization", "Bearer guess")])) * 50)
        self.assertEqual(conn.read_to_end().count(b"HTTP/1.1 401 "), TRIES)

    def test_health_checks_cost_no_try_and_have_no_large_body(self):
        conn = self.http()
        for _ in range(3 * TRIES):
            self.assertEqual(conn.request("GET", "/health").status, 200)
        self.assertEqual(conn.request("GET", "/health", bytes(MIB)).status, 413)


class Deadline(EntranceCase):
    settings = {"header_timeout": "1s", "idle_timeout": NEVER}

    def test_only_unauthenticated_connections_are_closed(self):
        known, probe = self.resp("reader"), self.http()
        self.assertEqual(probe.request("GET", "/health").status, 200)
        silent, refused, reset, http = self.resp(), self.resp(), self.resp("reader"), self.http()
        self.assertRaises(ReplyError, refused.call, "ping")
        self.assertEqual(reset.call("reset"), "RESET")
        self.assertEqual(http.request("GET", "/kv/a").status, 401)
        for conn in (silent, refused, reset, http):
            self.assertTrue(conn.wait_closed())
        self.assertEqual(known.call("ping"), "PONG")
        self.assertEqual(probe.request("GET", "/health").status, 200)


class FewConnections(EntranceCase):
    tokens = {"reader": TOKENS["reader"]}  # one of several would get only half
    settings = {"max_connections": "4", "header_timeout": NEVER, "idle_timeout": NEVER}

    def test_unauthenticated_connections_keep_no_client_out(self):
        known = self.resp("reader")
        for connect in (self.resp, self.http):
            tokenless = [connect() for _ in range(150)]
            self.assertTrue(all(conn.wait_closed() for conn in tokenless[:110]))
            self.assertEqual(self.resp("reader").call("ping"), "PONG")
            with self.daemon.connect() as conn:
                self.assertEqual(conn.request("GET", "/kv/a", None, bearer("reader")).status, 404)
                self.assertTrue(all(conn.wait_closed() for conn in tokenless[110:120]))
        self.assertEqual(known.call("ping"), "PONG")

    def test_limit_holds_for_those_who_connected_without_a_token(self):
        late_resp, late_http = self.resp(), self.http()
        self.assertRaises(ReplyError, late_resp.call, "ping")
        for _ in range(4):
            self.resp("reader")
        self.assertRaises((ReplyError, *GONE), late_resp.call, "auth", TOKENS["reader"][1])
        try:
            self.assertEqual(late_http.request("GET", "/kv/a", None, bearer("reader")).status, 503)
        except GONE:
            pass  # without a token it may also be closed without a response


class Shares(EntranceCase):
    settings = {"responses_in_flight_bytes": "64MiB", "bodies_in_flight_bytes": "8MiB",
                "max_body_bytes": "8MiB", "response_min_rate": "0", "body_min_rate": "0"}

    def test_pipeline_waits_for_its_client(self):
        self.store("big", MIB)
        conn = self.resp("reader")
        conn.send(pack("get", "big") * 60)
        self.daemon.until(lambda: self.figure("response_bytes_in_flight") >= 15 * MIB)
        for _ in range(60):
            self.assertLessEqual(self.figure("response_bytes_in_flight"), 18 * MIB)
            self.assertEqual(len(conn.reply()), MIB)

    def test_a_transaction_waits_for_the_memory_of_its_commands(self):
        upload = self.http()
        upload.send(make_request("PUT", "/kv/a", bytes(5 * MIB), RAW + bearer("writer"))[:-1])
        self.daemon.until(lambda: self.figure("body_bytes_in_flight") == 5 * MIB)
        conn = self.resp("writer")
        conn.send(pack("multi") + pack("set", "a", bytes(9000)) * 8 + pack("exec"))
        self.daemon.until(lambda: self.figure("requests_in_line") == 1)
        self.assertEqual(self.request("both", "PUT", "/kv/b", bytes(3 * MIB), RAW).status, 200)
        upload.send(b"x")
        self.assertEqual([conn.reply() for _ in range(10)], ["OK", *["QUEUED"] * 8, ["OK"] * 8])

    def test_begun_command_does_not_keep_a_large_buffer(self):
        conn, ping = self.resp("writer"), pack("ping")
        conn.send(pack("set", "a", bytes(2 * MIB)) + ping[:5])
        self.assertEqual(conn.reply(), "OK")
        conn.send(ping[5:] + ping[:5])
        self.assertEqual(conn.reply(), "PONG")
        self.assertEqual(self.figure("body_bytes_in_flight"), 0)


class SharesHaveDeadlines(EntranceCase):
    """More commands do not start the time anew."""

    settings = {"request_timeout": "1s", "idle_timeout": "1s"}

    def test_open_transaction(self):
        small, idle, busy = (self.resp("writer") for _ in range(3))
        small.pipeline([("multi",), ("set", "a", "b")])
        for conn in (idle, busy):
            conn.pipeline([("multi",), ("set", "a", bytes(200000))])
        self.until_refused(lambda: busy.call("ping"), "the transaction stays open")
        self.assertTrue(idle.wait_closed())
        self.assertEqual(small.call("exec"), ["OK"])

    def test_unread_replies(self):
        self.store("big", 12 * MIB)
        conn = self.resp("both")
        conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        conn.send(pack("get", "big"))
        self.until_refused(lambda: conn.send(pack("set", "a", "b")), "the reply stays")
        self.daemon.until(lambda: self.figure("response_bytes_in_flight") == 0)


class Revocation(EntranceCase):
    settings = {name: NEVER for name in ("header_timeout", "request_timeout", "idle_timeout",
                                         "stream_idle")}
    settings |= {"response_min_rate": "0", "body_min_rate": "0"}

    def revoke(self, **changed):
        write_private(self.token_path, token_lines({"root": TOKENS["root"], **changed}))
        self.daemon.signal(signal.SIGHUP)
        self.daemon.wait_for_log_lines("reload: done")

    def begin_stream(self, name):
        conn = self.http()
        conn.send(make_request("GET", "/kv/range", None,
                               bearer(name) + [("Accept", "application/x-ndjson")]))
        conn.read_until(b"\r\n\r\n")
        return conn

    def test_streams_and_responses_end(self):
        for key in "ab":
            self.store(key, 12 * MIB)
        removed, changed, kept = (self.begin_stream(name) for name in ("reader", "both", "root"))
        response, reply = self.http(), self.resp("reader")
        response.send(make_request("GET", "/kv/a?raw", None, bearer("reader")))
        reply.send(pack("get", "a"))
        for conn in (response, reply):
            conn.socket.recv(1)
        self.revoke(both=("write", TOKENS["both"][1]))
        # Each of the five held a value of 12 MiB. Only that of the stream `kept` remains.
        self.daemon.until(lambda: self.figure("response_bytes_in_flight") < 13 * MIB)
        for conn in (removed, changed):
            self.assertRaises(ProtocolError, conn.read_chunks)
        for conn in (response, reply):
            self.assertLess(len(conn.read_to_end()), 12 * MIB)
        self.assertGreater(len(kept.read_chunks()), 24 * MIB)
        self.assertIn('varve_scans_cut_off_total{reason="revoked"} 2\n',
                      self.request("root", "GET", "/metrics").body.decode())

    def test_uploads_and_transactions_end(self):
        sent = make_request("PUT", "/kv/late", bytes(MIB), RAW + bearer("writer"))
        finished, stalled, queued = self.http(), self.http(), self.resp("writer")
        for conn in (finished, stalled):
            conn.send(sent[:-1])
        self.daemon.until(lambda: self.figure("body_bytes_in_flight") == 2 * MIB)
        queued.pipeline([("multi",), ("set", "late", bytes(MIB))])
        self.revoke()
        try:
            finished.send(sent[-1:])
            self.assertEqual(finished.response().json()["code"], "invalid_token")
        except GONE:
            pass  # it was cut first
        self.assertTrue(stalled.wait_closed() and queued.wait_closed())
        self.daemon.until(lambda: self.figure("body_bytes_in_flight") == 0)
        self.assertEqual(self.request("root", "GET", "/kv/late").status, 404)

    def test_idle_session_may_show_another_token(self):
        conn = self.resp("writer")
        self.revoke()
        self.assertRaisesRegex(ReplyError, "NOAUTH", conn.call, "set", "a", "b")
        self.assertEqual(conn.pipeline([("auth", TOKENS["root"][1]), ("set", "a", "b")]),
                         ["OK", "OK"])


class LastToken(EntranceCase):
    def assert_nobody_gets_in(self):
        for name in (None, "root"):
            self.assertEqual(self.request(name, "GET", "/kv/a").status, 401)
            self.assertEqual(self.request(name, "POST", "/admin/flush").status, 401)
        self.assertRaisesRegex(ReplyError, "^NOAUTH", self.resp().call, "get", "a")
        self.assertRaisesRegex(ReplyError, "^WRONGPASS", self.resp, "root")
        self.assertEqual(self.request(None, "GET", "/health").status, 200)

    def test_an_empty_file_lets_nobody_in(self):
        conn = self.resp("root")
        write_private(self.token_path, "# none\n")
        self.daemon.signal(signal.SIGHUP)
        self.assertIn("has no token, so every client is refused",
                      self.daemon.wait_for_log_lines(" warning " + self.token_path)[0])
        self.daemon.until(lambda: isinstance(conn.pipeline([("get", "a")])[0], ReplyError))
        self.daemon.until(lambda: self.request("root", "GET", "/kv/a").status == 401)
        self.assert_nobody_gets_in()

        self.daemon.stop()
        write_private(self.token_path, "")
        self.daemon.start()
        self.assert_nobody_gets_in()

        write_private(self.token_path, token_lines(TOKENS))
        self.daemon.signal(signal.SIGHUP)
        self.daemon.until(lambda: self.request("root", "GET", "/kv/a").status == 404)


class AuditOfCommands(EntranceCase):
    settings = {"log_level": "error"}

    def test_refusals_and_admin_commands(self):
        for name, call, line in (
                (None, ("auth", "SECRET-GUESS"), ("auth", "-", "invalid_token", 401)),
                (None, ("hello", 3, "auth", "a", "SECRET"), ("auth", "-", "invalid_token", 401)),
                (None, ("flushall",), ("flushall", "-", "unauthorized", 401)),
                ("reader", ("del", "a"), ("del", "reader", "insufficient_scope", 403)),
                ("writer", ("set", "a", 1, "get"), ("set", "writer", "insufficient_scope", 403)),
                ("root", ("flushdb",), ("flushdb", "root", "ok", 200)),
                (None, b"POST / HTTP/1.1\r\n", ("HTTP", "-", "foreign_origin", 403))):
            with self.subTest(call=call):
                conn = self.resp(name)
                peer = "peer=127.0.0.1:%d " % conn.socket.getsockname()[1]
                conn.send(call if isinstance(call, bytes) else pack(*call))
                lines = self.daemon.wait_for_log_lines(peer)
                self.assertEqual(len(lines), 1)
                self.assertIn(" audit method=%s target=resp_listen token=%s %soutcome=%s status=%d"
                              % (*line[:2], peer, *line[2:]), lines[0])
        self.assertNotIn("SECRET", self.daemon.log())

    def test_lines_that_were_left_out_are_counted(self):
        self.resp("reader").pipeline([("del", "a")] * 100)
        self.daemon.stop()
        log = self.daemon.log()
        left_out = sum(map(int, re.findall(r"(\d+) more similar refusals", log)))
        self.assertEqual(log.count(" audit ") + left_out, 100)
        self.assertGreater(left_out, 0)


class AuditOfDeletions(EntranceCase):
    settings = {"log_level": "error", "log_format": "json"}

    def lines(self):
        """Stops the daemon, so that the log is complete."""
        self.daemon.stop()
        return [json.loads(line) for line in self.daemon.log().splitlines()]

    def deletions(self, *names):
        return [tuple(line[name] for name in names) for line in self.lines() if "ranges" in line]

    def test_each_way_to_delete_a_range(self):
        def batch(*ops):
            return self.request("both", "POST", "/kv/batch", {"ops": list(ops)}).status

        self.request("writer", "DELETE", "/kv?prefix=jobs/")
        self.request("writer", "DELETE", "/kv?start=id/1SECRET&end=id/2SECRET")
        self.request("writer", "DELETE", "/kv?prefix=%22%0A" + "x" * 62 + "SECRET")
        self.assertEqual(batch({"op": "delete_range", "prefix": "a/b/"},
                               {"op": "delete_range", "start": "a/c", "end": "a/d"}), 200)
        conn = self.resp("root")
        conn.pipeline([("set", "k", 1), ("flushall",), ("get", "k"), ("set", "k", 2)])
        conn.pipeline([("multi",), ("flushdb",), ("set", "k", 1), ("flushdb",), ("exec",)])

        # These delete no range.
        self.request("writer", "DELETE", "/kv/k")
        self.assertEqual(batch({"op": "check", "key": "k", "revision": 1},
                               {"op": "delete_range", "prefix": "k"}), 412)
        conn.pipeline([("multi",), ("flushdb",), ("discard",), ("flushdb", "x"), ("set", "k", 1)])

        self.assertEqual(self.deletions("method", "target", "token", "ranges", "prefix"), [
            ("DELETE", "/kv", "writer", 1, "jobs/"),
            ("DELETE", "/kv", "writer", 1, "id/"),
            ("DELETE", "/kv", "writer", 1, '"\n' + "x" * 62),
            ("POST", "/kv/batch", "both", 2, "a/"),
            ("flushall", "resp_listen", "root", 1, ""),
            ("exec", "resp_listen", "root", 2, "")])
        self.assertNotIn("SECRET", self.daemon.log())

    def test_the_line_has_the_revision_to_undo(self):
        self.request("writer", "PUT", "/raw/k", b"")
        revision = int(self.request("writer", "DELETE", "/kv?prefix=k").header("X-Varve-Revision"))
        self.resp("root").pipeline([("flushall",)])
        self.assertEqual(self.deletions("revision"), [(revision,), (revision + 1,)])

    def test_a_client_that_disconnects_is_logged(self):
        """The reset may also arrive before the request is read. Then the key remains."""
        keys = ["k%d" % number for number in range(10)]
        for key in keys:
            self.store(key, 1)
            with self.daemon.connect() as conn:
                conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                conn.send(make_request("DELETE", "/kv?prefix=" + key, None, bearer("writer")))
        logged = self.deletions("prefix")
        self.daemon.start()
        self.assertCountEqual(logged, [
            (key,) for key in keys if self.request("root", "GET", "/kv/" + key).status == 404])

    def test_a_queue_hides_no_other_line(self):
        turns = 300
        queue, commands = self.http(), self.resp("root")
        for number in range(turns):
            answer = queue.request("DELETE", "/kv?start=q/&end=q/%04d&sync=false" % number, None,
                                   bearer("writer"))
            self.assertEqual(answer.status, 204, answer)
        self.assertEqual(commands.pipeline([("flushdb",)] * turns), ["OK"] * turns)
        self.request("both", "DELETE", "/kv?prefix=other/")
        self.request("ops", "POST", "/admin/flush")

        tokens = [line.get("token") for line in self.lines()]
        self.assertEqual((tokens.count("both"), tokens.count("ops")), (1, 1))
        for name in ("writer", "root"):
            left_out = sum(map(int, re.findall(
                r"(\d+) more requests that deleted ranges were not logged: token=" + name,
                self.daemon.log())))
            self.assertGreater(left_out, 0)
            self.assertEqual(tokens.count(name) + left_out, turns)
