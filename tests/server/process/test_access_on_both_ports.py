"""The rules that hold on both ports: for clients without a token, for shares of the memory budgets,
for tokens that are revoked, and for audit lines."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest

from class_daemon import DaemonPerClass
from constants import MIB, UNAUTHENTICATED_TRIES
from harness import ACCEPT_NDJSON, RAW, free_port
from http_client import ProtocolError, make_request
from probes import (
    count_unlogged,
    limit_receive_buffer,
    memory_mib,
    metric,
    reset_on_close,
    server_stats,
)
from resp import ReplyError, Resp, pack
from tokens import TOKENS, AccessCase, bearer, bearer_token, digest, token_lines, write_private

pytestmark = pytest.mark.concurrent

NEVER = "1h"
CONNECTION_CLOSED = (OSError, ProtocolError)


class BothPortsCase(AccessCase):
    settings = {}

    @classmethod
    def env_with_redis_port(cls):
        cls.resp_port = free_port()
        return {
            "VARVE_RESP_LISTEN": "127.0.0.1:%d" % cls.resp_port,
            "VARVE_HTTP_THREADS": "1",
            "VARVE_DRAIN_TIMEOUT": "100ms",
            **{"VARVE_" + name.upper(): text for name, text in cls.settings.items()},
        }

    def setUp(self):
        self.env = self.env_with_redis_port()
        super().setUp()

    def http(self):
        return self.enterContext(self.daemon.connect())

    def resp(self, token=None):
        """A connection to the Redis port, signed in with the token of this name in TOKENS."""
        conn = self.enterContext(Resp(self.resp_port))
        if token is not None:
            conn.call("auth", TOKENS[token][1])
        return conn

    def server_stat(self, name):
        return server_stats(self.daemon, bearer("root"))[name]

    def store(self, key, size):
        """Tries again if the upload has taken longer than a short request timeout."""

        def attempt():
            try:
                return self.request("root", "PUT", "/kv/" + key, bytes(size), RAW)
            except CONNECTION_CLOSED:
                return None

        self.assertEqual(self.daemon.until(attempt, "the value is stored").status, 200)

    def repeat_until_closed(self, attempt):
        """Repeats `attempt` until it fails because the server has closed the connection."""

        def fails():
            try:
                attempt()
            except CONNECTION_CLOSED:
                return True
            return False

        self.daemon.until(fails, "the connection stays open")


class Tries(DaemonPerClass, BothPortsCase):
    settings = {"header_timeout": NEVER}

    @classmethod
    def prepare(cls):
        cls.daemon.env = cls.env_with_redis_port()

    def test_the_redis_port_closes_after_ten_commands_without_a_valid_token(self):
        for command in (pack("auth", "guess"), pack("get", "a"), pack("reset"), b"GET a\n"):
            with self.subTest(command=command):
                conn = self.resp()

                conn.send(command * 1000)

                replies = conn.read_to_end().count(b"\n")  # each has one line
                self.assertEqual(replies, UNAUTHENTICATED_TRIES)

    def test_empty_lines_count_as_tries_on_the_redis_port(self):
        conn = self.resp()

        conn.send(b"\n" * 1000)

        self.assertTrue(conn.wait_closed())

    def test_a_valid_token_at_the_last_try_lifts_the_limit(self):
        pings = 99
        conn = self.resp()
        tries = [("ping",)] * (UNAUTHENTICATED_TRIES - 1) + [("auth", TOKENS["reader"][1])]

        replies = conn.pipeline(tries + [("ping",)] * pings)

        self.assertEqual(replies[len(tries) :], ["PONG"] * pings)

    def test_the_http_port_closes_after_ten_requests_without_a_valid_token(self):
        for headers in ((), bearer_token("guess")):
            conn = self.http()

            conn.send(make_request("GET", "/kv/a", None, headers) * 100)

            self.assertEqual(conn.read_to_end().count(b"HTTP/1.1 401 "), UNAUTHENTICATED_TRIES)

    def test_a_valid_token_earns_a_connection_no_more_guesses_at_other_tokens(self):
        redis, http = self.resp("reader"), self.http()
        valid = make_request("GET", "/kv/a", None, bearer("reader"))
        guess = make_request("GET", "/kv/a", None, bearer_token("guess"))

        redis.send(pack("auth", "guess") * 1000)
        http.send((valid + guess) * 50)

        self.assertEqual(redis.read_to_end().count(b"WRONGPASS"), UNAUTHENTICATED_TRIES)
        self.assertEqual(http.read_to_end().count(b"HTTP/1.1 401 "), UNAUTHENTICATED_TRIES)

    def test_health_checks_cost_no_try_but_may_have_no_large_body(self):
        conn = self.http()

        for _ in range(3 * UNAUTHENTICATED_TRIES):
            self.assertEqual(conn.request("GET", "/health").status, 200)

        # Without a token, a body may have only 16 KiB.
        self.assertEqual(conn.request("GET", "/health", bytes(MIB)).status, 413)


class Deadline(BothPortsCase):
    settings = {"header_timeout": "1s", "idle_timeout": NEVER}

    def test_header_timeout_closes_connections_without_a_token_except_health_probes(self):
        signed_in, probe = self.resp("reader"), self.http()
        self.assertEqual(probe.request("GET", "/health").status, 200)
        silent, refused_redis = self.resp(), self.resp()
        signed_out, refused_http = self.resp("reader"), self.http()
        self.assertRaises(ReplyError, refused_redis.call, "ping")
        self.assertEqual(signed_out.call("reset"), "RESET")
        self.assertEqual(refused_http.request("GET", "/kv/a").status, 401)

        for conn in (silent, refused_redis, signed_out, refused_http):
            self.assertTrue(conn.wait_closed())

        # These two are older than those that were closed.
        self.assertEqual(signed_in.call("ping"), "PONG")
        self.assertEqual(probe.request("GET", "/health").status, 200)


class FewConnections(BothPortsCase):
    max_connections = 4
    tokens = {"reader": TOKENS["reader"]}  # one of several would get only half
    settings = {
        "max_connections": str(max_connections),
        "header_timeout": NEVER,
        "idle_timeout": NEVER,
    }

    def test_a_flood_of_connections_without_a_token_keeps_no_client_out(self):
        """Such connections get 32 sockets beyond max_connections, which is 4. After that each new
        connection replaces the oldest of them, so fewer than 40 of a flood stay open."""
        earlier_client = self.resp("reader")

        for connect in (self.resp, self.http):
            flood = [connect() for _ in range(150)]

            self.assertTrue(all(conn.wait_closed() for conn in flood[:-40]))
            self.assertEqual(self.resp("reader").call("ping"), "PONG")
            with self.daemon.connect() as client:
                self.assertEqual(client.request("GET", "/kv/a", None, bearer("reader")).status, 404)
                # While sockets are short, those that are older than a second are closed too.
                self.assertTrue(all(conn.wait_closed() for conn in flood[-40:-30]))
        self.assertEqual(earlier_client.call("ping"), "PONG")

    def test_a_connection_that_shows_its_token_late_is_refused_if_the_server_is_full_by_then(self):
        late_redis, late_http = self.resp(), self.http()
        self.assertRaises(ReplyError, late_redis.call, "ping")  # it has been accepted

        for _ in range(self.max_connections):
            self.resp("reader")

        with self.assertRaises((ReplyError, *CONNECTION_CLOSED)):
            late_redis.call("auth", TOKENS["reader"][1])
        try:
            self.assertEqual(late_http.request("GET", "/kv/a", None, bearer("reader")).status, 503)
        except CONNECTION_CLOSED:
            pass  # without a token it may also be closed without a response


class Shares(BothPortsCase):
    settings = {
        "responses_in_flight_bytes": "64MiB",
        "bodies_in_flight_bytes": "8MiB",
        "max_body_bytes": "8MiB",
        "response_min_rate": "0",
        "body_min_rate": "0",
    }

    def test_a_redis_pipeline_pauses_when_its_unread_replies_take_a_quarter_of_the_budget(self):
        quarter = 64 * MIB // 4  # of responses_in_flight_bytes
        gets = 60
        self.store("big", MIB)
        conn = self.resp("reader")

        conn.send(pack("get", "big") * gets)

        # It can pause only between two replies, so the test allows for a reply or two.
        self.daemon.until(lambda: self.server_stat("response_bytes_in_flight") >= quarter - MIB)
        for _ in range(gets):
            self.assertLessEqual(self.server_stat("response_bytes_in_flight"), quarter + 2 * MIB)
            self.assertEqual(len(conn.reply()), MIB)

    def test_the_commands_of_a_redis_transaction_wait_for_body_memory_like_an_upload(self):
        # An upload without its last byte holds 5 of the 8 MiB, which is over its token's share.
        upload = self.http()
        upload.send(make_request("PUT", "/kv/a", bytes(5 * MIB), RAW + bearer("writer"))[:-1])
        self.daemon.until(lambda: self.server_stat("body_bytes_in_flight") == 5 * MIB)
        sets = [pack("set", "a", bytes(9000))] * 300  # only together are they no small batch

        thread, conn = self.enterContext(ThreadPoolExecutor()), self.resp("writer")
        sent = thread.submit(conn.send, pack("multi") + b"".join(sets) + pack("exec"))

        # The transaction waits, while another token gets the remaining 3 MiB.
        self.daemon.until(lambda: self.server_stat("requests_in_line") == 1)
        self.assertEqual(self.request("both", "PUT", "/kv/b", bytes(3 * MIB), RAW).status, 200)
        upload.send(b"x")
        sent.result()
        expected = ["OK", *["QUEUED"] * len(sets), ["OK"] * len(sets)]
        self.assertEqual([conn.reply() for _ in expected], expected)

    def test_a_client_cannot_keep_a_large_buffer_by_always_having_begun_a_command(self):
        conn, ping = self.resp("writer"), pack("ping")
        beginning, rest = ping[:5], ping[5:]

        conn.send(pack("set", "a", bytes(2 * MIB)) + beginning)
        self.assertEqual(conn.reply(), "OK")
        conn.send(rest + beginning)
        self.assertEqual(conn.reply(), "PONG")

        self.assertEqual(self.server_stat("body_bytes_in_flight"), 0)


class SharesHaveDeadlines(BothPortsCase):
    settings = {"request_timeout": "1s", "idle_timeout": "1s"}

    def test_an_open_transaction_that_holds_memory_times_out_even_if_its_client_stays_busy(self):
        """Only commands of over 64 KiB count as memory, so a small transaction may stay open."""
        small, large_and_idle, large_and_busy = (self.resp("writer") for _ in range(3))
        small.pipeline([("multi",), ("set", "a", "b")])
        for conn in (large_and_idle, large_and_busy):
            conn.pipeline([("multi",), ("set", "a", bytes(200000))])

        self.repeat_until_closed(lambda: large_and_busy.call("ping"))

        self.assertTrue(large_and_idle.wait_closed())
        self.assertEqual(small.call("exec"), ["OK"])

    def test_an_unread_reply_times_out_even_if_its_client_sends_further_commands(self):
        self.store("big", 12 * MIB)  # more than the kernel buffers
        conn = self.resp("both")
        limit_receive_buffer(conn, 4096)
        conn.send(pack("get", "big"))

        self.repeat_until_closed(lambda: conn.send(pack("set", "a", "b")))

        self.daemon.until(lambda: self.server_stat("response_bytes_in_flight") == 0)


class Revocation(BothPortsCase):
    settings = {
        name: NEVER for name in ("header_timeout", "request_timeout", "idle_timeout", "stream_idle")
    }
    settings |= {"response_min_rate": "0", "body_min_rate": "0"}

    def revoke_all_but_root(self, **replacements):
        write_private(self.token_path, token_lines({"root": TOKENS["root"], **replacements}))
        self.daemon.signal(signal.SIGHUP)
        self.daemon.wait_for_log_lines("reload: done")

    def stall_an_export(self, token):
        conn = self.http()
        conn.send(make_request("GET", "/kv/range", None, bearer(token) + ACCEPT_NDJSON))
        conn.read_until(b"\r\n\r\n")
        return conn

    def test_removing_or_changing_a_token_cuts_off_its_streams_and_unread_responses(self):
        size = 12 * MIB  # more than the kernel buffers
        for key in "ab":
            self.store(key, size)
        removed, changed, kept = map(self.stall_an_export, ("reader", "both", "root"))
        http_get, redis_get = self.http(), self.resp("reader")
        http_get.send(make_request("GET", "/kv/a?raw", None, bearer("reader")))
        redis_get.send(pack("get", "a"))
        for conn in (http_get, redis_get):
            conn.socket.recv(1)  # the response has started

        self.revoke_all_but_root(both=("write", TOKENS["both"][1]))  # "both" loses the scope read

        # Each of the five held a value. Only that of the stream `kept` remains.
        self.daemon.until(lambda: self.server_stat("response_bytes_in_flight") < size + MIB)
        for conn in (removed, changed):
            self.assertRaises(ProtocolError, conn.read_chunks)
        for conn in (http_get, redis_get):
            self.assertLess(len(conn.read_to_end()), size)
        self.assertGreater(len(kept.read_chunks()), 2 * size)
        cut_off = metric(self.daemon, 'varve_scans_cut_off_total{reason="revoked"}', bearer("root"))
        self.assertEqual(cut_off, len([removed, changed]))

    def test_uploads_and_transactions_that_began_before_a_revocation_write_nothing(self):
        put = make_request("PUT", "/kv/late", bytes(MIB), RAW + bearer("writer"))
        finishing, stalled, transaction = self.http(), self.http(), self.resp("writer")
        for conn in (finishing, stalled):
            conn.send(put[:-1])
        self.daemon.until(lambda: self.server_stat("body_bytes_in_flight") == 2 * MIB)
        transaction.pipeline([("multi",), ("set", "late", bytes(MIB))])

        self.revoke_all_but_root()

        try:
            finishing.send(put[-1:])
            self.assertEqual(finishing.response().json()["code"], "invalid_token")
        except CONNECTION_CLOSED:
            pass  # the server was faster
        self.assertTrue(stalled.wait_closed())
        self.assertTrue(transaction.wait_closed())
        self.daemon.until(lambda: self.server_stat("body_bytes_in_flight") == 0)
        self.assertEqual(self.request("root", "GET", "/kv/late").status, 404)

    def test_only_the_redis_connections_of_changed_or_revoked_tokens_are_closed(self):
        """A Redis client sends its token only when it connects."""
        changed, revoked, kept = self.resp("both"), self.resp("writer"), self.resp("root")

        self.revoke_all_but_root(both=("read,write,metrics", TOKENS["both"][1]))

        self.assertEqual((changed.read_to_end(), revoked.read_to_end()), (b"", b""))
        for conn in (kept, self.resp("both")):
            self.assertEqual(conn.call("set", "a", "b"), "OK")


class FlushOfAPrefix(BothPortsCase):
    INSIDE = ["cache:", "cache:1", b"cache:\xff"]
    OUTSIDE = ["a", "cache", "cache;", "z"]  # with the nearest keys on both sides

    def setUp(self):
        super().setUp()
        lines = [
            "%s %s %s prefix=cache:\n" % (scope + "-cache", scope, digest(scope + "-cache"))
            for scope in ("read", "write")
        ]
        self.daemon.stop()
        write_private(self.token_path, token_lines(TOKENS) + "".join(lines))
        self.daemon.start()
        self.root = self.resp("root")
        self.root.pipeline([("set", key, "") for key in self.INSIDE + self.OUTSIDE])

    def replies_to(self, token, *calls):
        return self.resp().pipeline([("auth", token), *calls])[1:]

    def test_flushdb_needs_only_the_scope_write_and_deletes_only_the_tokens_prefix(self):
        self.assertEqual(self.replies_to("write-cache", ("flushdb",)), ["OK"])

        self.assertEqual(self.root.call("keys", "*"), [key.encode() for key in self.OUTSIDE])

    def test_the_audit_line_of_a_flushdb_in_a_transaction_shows_the_prefix(self):
        self.replies_to("write-cache", ("multi",), ("flushdb", "async"), ("exec",))

        [line] = self.daemon.wait_for_log_lines("ranges=1")
        self.assertRegex(line, "token=write-cache .* prefix=cache: ")
        self.assertEqual(self.root.call("dbsize"), len(self.OUTSIDE))

    def test_other_tokens_and_flushall_are_refused(self):
        for case, (token, command) in {
            "FLUSHALL with a prefix": ("write-cache", "flushall"),
            "a prefix without the scope write": ("read-cache", "flushdb"),
            "neither a prefix nor the scope admin": (TOKENS["both"][1], "flushdb"),
        }.items():
            with self.subTest(case):
                self.assertIn("NOPERM", str(self.replies_to(token, (command,))))

                self.assertEqual(self.root.call("dbsize"), len(self.INSIDE + self.OUTSIDE))


class ArgumentLists(BothPortsCase):
    """The server lists the arguments of a command, which takes far more memory than empty arguments
    do on the wire."""

    LISTED_BYTES = 32  # for each argument
    COUNT = 500_000
    settings = {"bodies_in_flight_bytes": "32MiB", "request_timeout": NEVER, "body_min_rate": "0"}
    COMMAND = pack("unknown", *[b""] * (COUNT - 1))

    def begin_command_that_takes_the_tokens_share(self):
        """Its lists and its input take over half of the 32 MiB, and its last byte is missing."""
        conn = self.resp("both")
        conn.send(self.COMMAND[:-1])

        # The lists are charged after the first bytes, but alone they take less than half.
        charged = self.COUNT * self.LISTED_BYTES + len(self.COMMAND[:-1])
        self.daemon.until(lambda: self.server_stat("body_bytes_in_flight") >= charged)
        return conn

    def test_the_lists_are_charged_from_before_the_commands_last_byte_until_its_reply(self):
        conn = self.begin_command_that_takes_the_tokens_share()

        conn.send(self.COMMAND[-1:])

        self.assertRaisesRegex(ReplyError, "unknown command", conn.reply)
        self.daemon.until(lambda: self.server_stat("body_bytes_in_flight") == 0)

    def test_a_command_waits_for_the_memory_of_its_lists_after_earlier_writes_are_committed(self):
        holders, waiter = [self.begin_command_that_takes_the_tokens_share()], self.resp("both")
        # The lists of a second command leave 40 KB of the 2 MiB for small Redis batches.
        holders.append(self.resp("both"))
        small = 'varve_token_resource_used{token="both",resource="small_body_bytes"}'
        holders[-1].send(b"*%d\r\n$1\r\nx\r\n" % ((2 * MIB - 40_000) // self.LISTED_BYTES))
        self.daemon.until(lambda: metric(self.daemon, small, bearer("root")))
        keys = ["k"] * 2100  # their lists exceed the 64 KiB that need no reservation

        waiter.send(pack("incr", "k") + pack("exists", *keys) + pack("incr", "k"))
        self.assertEqual(waiter.reply(), 1)
        waiting = 'varve_token_requests_in_line{token="both",resource="body_bytes"}'
        self.daemon.until(lambda: metric(self.daemon, waiting, bearer("root")) == 1)
        for holder in holders:
            holder.close()

        self.assertEqual([waiter.reply(), waiter.reply()], [len(keys), 2])

    @pytest.mark.integration  # sanitizers replace the allocator, so it needs the release build
    def test_connections_that_stay_busy_do_not_keep_their_lists(self):
        before_mib, pool = memory_mib(self.daemon, "RssAnon"), []

        for _ in range(20):
            pool.append(self.resp("reader"))
            pool[-1].send(self.COMMAND)
            self.assertRaisesRegex(ReplyError, "unknown command", pool[-1].reply)
            for conn in pool:  # the buffers of an idle connection would be freed anyway
                conn.call("ping")

        # The allocator may keep some freed memory, but not that of half the connections.
        growth = (memory_mib(self.daemon, "RssAnon") - before_mib) * MIB
        self.assertLess(growth, len(pool) // 2 * self.COUNT * self.LISTED_BYTES)

    def test_unwatch_gives_back_the_memory_of_the_watched_keys(self):
        conn = self.resp("reader")
        conn.call("watch", *("%01000d" % number for number in range(100)))  # over 64 KiB
        self.assertGreater(self.server_stat("body_bytes_in_flight"), 0)

        conn.call("unwatch")

        self.daemon.until(lambda: self.server_stat("body_bytes_in_flight") == 0)


class LastToken(BothPortsCase):
    def reload_tokens(self, text):
        write_private(self.token_path, text)
        self.daemon.signal(signal.SIGHUP)

    def assert_only_health_is_served(self):
        for name in (None, "root"):
            self.assertEqual(self.request(name, "GET", "/kv/a").status, 401)
            self.assertEqual(self.request(name, "POST", "/admin/flush").status, 401)
        self.assertRaisesRegex(ReplyError, "^NOAUTH", self.resp().call, "get", "a")
        self.assertRaisesRegex(ReplyError, "^WRONGPASS", self.resp, "root")
        self.assertEqual(self.request(None, "GET", "/health").status, 200)

    def test_a_file_without_tokens_lets_nobody_in_until_it_has_tokens_again(self):
        """It must never be taken for "no token file", which lets everybody in."""
        session = self.resp("root")

        # A reload removes the last token.
        self.reload_tokens("# none\n")
        self.assertIn(
            "contains no tokens, so every client without a managed token is rejected",
            self.daemon.wait_for_log_lines(" warning " + self.token_path)[0],
        )
        self.assertEqual(session.read_to_end(), b"")
        self.daemon.until(lambda: self.request("root", "GET", "/kv/a").status == 401)
        self.assert_only_health_is_served()

        # The server starts with an empty file.
        self.daemon.stop()
        write_private(self.token_path, "")
        self.daemon.start()
        self.assert_only_health_is_served()

        # A reload brings the tokens back. The key does not exist, so a read now gets 404.
        self.reload_tokens(token_lines(TOKENS))
        self.daemon.until(lambda: self.request("root", "GET", "/kv/a").status == 404)


class AuditOfCommands(BothPortsCase):
    # A slow request would get a second line, at any log level.
    settings = {"log_level": "error", "slow_request": "1h"}

    def test_each_refused_or_administrative_command_gets_one_audit_line_without_secrets(self):
        """The line has the outcome and the status that such a request would get over HTTP."""
        for token, sent, method, outcome, status in (
            (None, pack("auth", "SECRET-GUESS"), "auth", "invalid_token", 401),
            (None, pack("hello", 3, "auth", "a", "SECRET"), "auth", "invalid_token", 401),
            (None, pack("flushall"), "flushall", "unauthorized", 401),
            ("reader", pack("del", "a"), "del", "insufficient_scope", 403),
            ("writer", pack("set", "a", 1, "get"), "set", "insufficient_scope", 403),  # a read
            ("root", pack("flushdb"), "flushdb", "ok", 200),
            (None, b"POST / HTTP/1.1\r\n", "HTTP", "foreign_origin", 403),
        ):  # from a web page
            with self.subTest(sent=sent):
                conn = self.resp(token)
                peer = "peer=127.0.0.1:%d " % conn.socket.getsockname()[1]

                conn.send(sent)

                lines = self.daemon.wait_for_log_lines(peer)
                self.assertEqual(len(lines), 1)
                self.assertIn(
                    " audit method=%s target=resp_listen token=%s %soutcome=%s status=%d"
                    % (method, token or "-", peer, outcome, status),
                    lines[0],
                )
        self.assertNotIn("SECRET", self.daemon.log())

    def test_refusals_beyond_the_rate_limit_of_the_log_are_counted_in_it(self):
        refusals = 100  # the log takes 20 in 10 s

        self.resp("reader").pipeline([("del", "a")] * refusals)
        self.daemon.stop()  # completes the log

        unlogged = count_unlogged(self.daemon, "similar rejections")
        self.assertGreater(unlogged, 0)
        self.assertEqual(self.daemon.log().count(" audit ") + unlogged, refusals)


class AuditOfDeletions(BothPortsCase):
    # A slow request would get a second line, at any log level.
    settings = {"log_level": "error", "log_format": "json", "slow_request": "1h"}

    def stop_and_read_log(self):
        self.daemon.stop()
        return [json.loads(line) for line in self.daemon.log().splitlines()]

    def stop_and_read_deletions(self, *members):
        """These members of each audit line about range deletions."""
        return [
            tuple(line[name] for name in members)
            for line in self.stop_and_read_log()
            if "ranges" in line
        ]

    def batch_status(self, *ops):
        return self.request("both", "POST", "/kv/batch", {"ops": list(ops)}).status

    def test_each_committed_range_deletion_is_audited_with_only_the_prefix_of_its_keys(self):
        """The bounds stay out of the log, because they may be secrets such as session ids."""
        shown = '"\n'.ljust(64, "x")  # the log has the first 64 bytes of a prefix
        redis = self.resp("root")

        self.request("writer", "DELETE", "/kv?prefix=jobs/")
        self.request("writer", "DELETE", "/kv?start=id/1SECRET&end=id/2SECRET")
        self.request("writer", "DELETE", "/kv?prefix=" + quote(shown + "SECRET"))
        self.assertEqual(
            self.batch_status(
                {"op": "delete_range", "prefix": "a/b/"},
                {"op": "delete_range", "start": "a/c", "end": "a/d"},
            ),
            200,
        )
        redis.pipeline([("set", "k", 1), ("flushall",), ("get", "k"), ("set", "k", 2)])
        redis.pipeline([("multi",), ("flushdb",), ("set", "k", 1), ("flushdb",), ("exec",)])
        # These get no line: a single key, a failed batch, a discarded and a malformed FLUSHDB.
        self.request("writer", "DELETE", "/kv/k")
        self.assertEqual(
            self.batch_status(
                {"op": "check", "key": "k", "revision": 1}, {"op": "delete_range", "prefix": "k"}
            ),
            412,
        )
        redis.pipeline([("multi",), ("flushdb",), ("discard",), ("flushdb", "x"), ("set", "k", 1)])

        lines = self.stop_and_read_deletions("method", "target", "token", "ranges", "prefix")
        self.assertEqual(
            lines,
            [
                ("DELETE", "/kv", "writer", 1, "jobs/"),
                ("DELETE", "/kv", "writer", 1, "id/"),
                ("DELETE", "/kv", "writer", 1, shown),
                ("POST", "/kv/batch", "both", 2, "a/"),
                ("flushall", "resp_listen", "root", 1, ""),
                ("exec", "resp_listen", "root", 2, ""),
            ],
        )
        self.assertNotIn("SECRET", self.daemon.log())

    def test_the_audit_line_has_the_revision_that_is_needed_to_undo_the_deletion(self):
        self.request("writer", "PUT", "/raw/k", b"")

        revision = int(self.request("writer", "DELETE", "/kv?prefix=k").header("X-Varve-Revision"))
        self.resp("root").pipeline([("flushall",)])  # the next commit

        self.assertEqual(self.stop_and_read_deletions("revision"), [(revision,), (revision + 1,)])

    def test_a_client_cannot_avoid_the_audit_line_by_disconnecting(self):
        """The reset may also arrive before the request is read. Then the key remains, and there is
        no line."""
        keys = ["k%d" % number for number in range(10)]

        for key in keys:
            self.store(key, size=1)
            with self.daemon.connect() as conn:
                reset_on_close(conn)
                conn.send(make_request("DELETE", "/kv?prefix=" + key, None, bearer("writer")))

        audited = [prefix for (prefix,) in self.stop_and_read_deletions("prefix")]
        self.daemon.start()
        deleted = [key for key in keys if self.request("root", "GET", "/kv/" + key).status == 404]
        self.assertCountEqual(audited, deleted)

    def test_tokens_that_delete_many_ranges_are_rate_limited_and_hide_no_line_of_others(self):
        deletions = 300  # the log takes 20 in 10 s for each token
        http, redis = self.http(), self.resp("root")
        for number in range(deletions):
            answer = http.request(
                "DELETE", "/kv?start=q/&end=q/%04d&sync=false" % number, None, bearer("writer")
            )
            self.assertEqual(answer.status, 204, answer)
        self.assertEqual(redis.pipeline([("flushdb",)] * deletions), ["OK"] * deletions)

        self.request("both", "DELETE", "/kv?prefix=other/")
        self.request("ops", "POST", "/admin/flush")

        tokens = [line.get("token") for line in self.stop_and_read_log()]
        self.assertEqual((tokens.count("both"), tokens.count("ops")), (1, 1))
        for busy_token in ("writer", "root"):
            unlogged = count_unlogged(
                self.daemon, "requests that deleted ranges were not logged: token=" + busy_token
            )
            self.assertGreater(unlogged, 0)
            self.assertEqual(tokens.count(busy_token) + unlogged, deletions)
