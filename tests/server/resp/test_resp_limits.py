"""resp_listen: tokens, the limits for clients, and commands during a start, a pause or a stop."""

import concurrent.futures
import os
import signal
import tempfile
import time

import pytest

from constants import KIB, MIB, VALUE_BYTES_MAX
from exit_status import VarvedExit
from harness import run_varved
from http_client import Connection, ProtocolError, make_request
from nemesis import ALWAYS, fault_switches
from probes import reset_on_close, server_stats
from resp import CommandCase, ReplyError, pack
from tokens import TOKENS, token_lines, write_private

pytestmark = pytest.mark.concurrent

SECRET_OF = {name: secret for name, (_, secret) in TOKENS.items()}


class Access(CommandCase):
    """The daemon has the tokens of TOKENS. "ops" has only the scope admin, and "root" has all."""

    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.token_file = os.path.join(folder.name, "tokens")
        write_private(cls.token_file, token_lines(TOKENS | {"temporary": ("write", "short-lived")}))
        cls.env = {"VARVE_TOKEN_FILE": cls.token_file}
        super().setUpClass()

    def connect_as(self, token_name):
        conn = self.resp()
        self.assertEqual(conn.call("auth", SECRET_OF[token_name]), "OK")
        return conn

    def assert_no_permission(self, conn, *call):
        self.assertRaisesRegex(ReplyError, "NOPERM", conn.call, *call)

    def test_every_command_is_refused_until_the_client_has_sent_a_valid_token(self):
        conn = self.resp()
        token_with_wrong_user = ("auth", "writer", SECRET_OF["reader"])

        for call in (
            ("get", "absent"),
            ("ping",),
            ("hello", "3"),
            ("auth", "wrong"),
            ("nonsense",),
            token_with_wrong_user,
        ):
            self.assertRaises(ReplyError, conn.call, *call)

        self.assertEqual(conn.call("auth", SECRET_OF["reader"]), "OK")
        self.assertIsNone(conn.call("get", "absent"))

    def test_a_token_that_may_only_read_cannot_write(self):
        conn = self.connect_as("reader")

        for call in (("set", "a", "1"), ("incr", "a"), ("flushdb",)):
            self.assert_no_permission(conn, *call)

    def test_a_refused_hello_changes_neither_the_clients_token_nor_its_name(self):
        conn = self.connect_as("reader")
        hello_as_writer = ("hello", "2", "auth", "default", SECRET_OF["writer"])

        for mistake, more in {
            "an unknown option": ("nonsense",),
            "a name with a blank": ("setname", "a b"),
            "a wrong token later": ("setname", "a", "auth", "default", "no"),
        }.items():
            with self.subTest(mistake):
                self.assertRaises(ReplyError, conn.call, *hello_as_writer, *more)

                self.assert_no_permission(conn, "set", "a", "1")
                self.assertIsNone(conn.call("client", "getname"))

    def test_after_a_hello_with_a_write_token_no_command_shows_a_value(self):
        conn = self.connect_as("reader")

        hello = conn.call("hello", "2", "auth", "default", SECRET_OF["writer"])

        self.assertEqual(hello[:2], [b"server", b"varve"])
        self.assertEqual(conn.call("set", "a", "1"), "OK")
        for call in (("get", "a"), ("set", "a", "1", "get"), ("getdel", "a")):
            self.assert_no_permission(conn, *call)

    def test_the_line_protocol_is_refused_because_it_has_no_tokens(self):
        self.assertRegex(self.send_and_read_all(b"GET a\n"), rb"\AERROR ")

    def test_a_select_of_another_database_counts_even_if_it_comes_before_auth(self):
        """Otherwise a FLUSHDB that is meant for database 1 would delete all keys."""
        *_, flushdb = self.resp().pipeline(
            [("select", 1), ("auth", SECRET_OF["root"]), ("flushdb",)]
        )

        self.assertIn("SELECT 0", str(flushdb))

    def test_the_scope_admin_without_write_cannot_delete_all_keys(self):
        for command in ("flushdb", "flushall"):
            self.assert_no_permission(self.connect_as("ops"), command)

    def test_a_connection_is_closed_when_a_reload_removes_its_token(self):
        conn = self.resp()
        self.assertEqual(conn.pipeline([("auth", "short-lived"), ("set", "a", "1")]), ["OK", "OK"])

        write_private(self.token_file, token_lines(TOKENS))
        self.daemon.signal(signal.SIGHUP)

        self.assertEqual(conn.read_to_end(), b"")
        self.assertRaisesRegex(ReplyError, "WRONGPASS", self.resp().call, "auth", "short-lived")

    def test_without_tokens_the_port_may_not_listen_on_all_addresses(self):
        done = run_varved("--check-config", "--resp-listen=0.0.0.0:6380")

        self.assertEqual(done.returncode, VarvedExit.BAD_SETTINGS)
        self.assertIn("resp_listen", done.stderr)


# One large response takes all memory for responses, and is not cut off for being slow.
LITTLE_RESPONSE_MEMORY = {"VARVE_RESPONSES_IN_FLIGHT_BYTES": "1KiB", "VARVE_RESPONSE_MIN_RATE": "0"}


class NoRoomForReplies(CommandCase):
    env = LITTLE_RESPONSE_MEMORY

    def restart_with_request_timeout(self, timeout):
        self.daemon.stop()
        self.daemon.env = self.daemon.env | {"VARVE_REQUEST_TIMEOUT": timeout}
        self.daemon.start()

    def stall_download_of(self, key):
        """Requests a value by HTTP, and never reads the response, which so keeps its memory."""
        conn = self.enterContext(Connection(self.daemon.port))
        conn.send(b"GET /kv/%s HTTP/1.1\r\nHost: localhost\r\n\r\n" % key.encode())
        conn.socket.recv(1)

    def test_a_command_without_memory_for_its_reply_gets_busy_and_writes_nothing(self):
        """If GETDEL deleted the key and then failed to reply, the value would be lost."""
        large, small = bytes(VALUE_BYTES_MAX), bytes(1000)  # no socket buffer holds the large one
        self.resp().pipeline([("set", "k", large), ("set", "small", small)])
        self.restart_with_request_timeout("2s")
        self.stall_download_of("k")
        return_old_value = [
            ("getdel", "k"),
            ("getset", "k", ""),
            ("set", "k", "", "get"),
            ("getex", "k", "ex", 1000),
        ]
        pipelines = [[call] for call in return_old_value]
        pipelines += [
            [("multi",), ("set", "other", 1), call, ("exec",)] for call in return_old_value
        ]
        # These replies are large in other ways. Up to 1.5 MB, a reply would pass the download.
        pipelines += [[("mget", *["small"] * 2000)], [("ping", bytes(2000000))]]
        pipelines += [
            [("multi",), ("getrange", "k", 0, 1400000), *[(name,)] * 500, ("exec",)]
            for name in ("command", "info")
        ]

        conns = [self.resp() for _ in pipelines]
        for conn, calls in zip(conns, pipelines):
            conn.send(b"".join(pack(*call) for call in calls))

        for conn, calls in zip(conns, pipelines):
            *_, last_reply = [conn.reply(raises=False) for _ in calls]
            self.assertRegex(str(last_reply)[:100], "^BUSY", calls[-1][0])
            self.assertEqual(conn.call("strlen", "k"), len(large))
            self.assertEqual(conn.call("ttl", "k"), -1)  # it has no expiry
            self.assertEqual(conn.call("exists", "other"), 0)
            self.assertEqual(conn.call("mget", "small", "small"), [small, small])


def close_all(conns):
    for conn in conns:
        conn.close()


class QueueCase(CommandCase):
    """No time limit ends a wait, or the transfer that holds the memory."""

    env = {
        "VARVE_REQUEST_TIMEOUT": "1h",
        "VARVE_IDLE_TIMEOUT": "1h",
        "VARVE_RESPONSE_MIN_RATE": "0",
        "VARVE_BODY_MIN_RATE": "0",
        "VARVE_BODIES_IN_FLIGHT_BYTES": "96MiB",
        "VARVE_RESPONSES_IN_FLIGHT_BYTES": "128MiB",  # 112 MiB are for large responses
    }

    def wait_for_stat(self, name, value):
        self.daemon.until(
            lambda: server_stats(self.daemon)[name] == value, "%s is %d" % (name, value)
        )

    def hold_memory_for_responses(self):
        """Returns the connections of the downloads that hold it until they are closed."""
        self.resp().call("set", "large", bytes(16 * MIB))
        downloads = [self.enterContext(self.daemon.connect()) for _ in range(7)]
        for download in downloads:
            download.send(make_request("GET", "/raw/large"))
            self.daemon.until(download.peek, "its response has begun")
        return downloads


@pytest.mark.quick
class ListingWithoutMemory(QueueCase):
    def test_a_listing_waits_in_the_queue_and_then_has_each_key_once(self):
        keys = [b"k/%01000d" % number for number in range(2000)]  # too much for a small response
        conn = self.resp()
        conn.call("mset", *(word for key in keys for word in (key, 1)))

        for command, reply in (
            (("keys", "k/*"), keys),
            (("scan", 0, "match", "k/*", "count", 10000), [b"0", keys]),
        ):
            with self.subTest(command[0]):
                downloads = self.hold_memory_for_responses()

                conn.send(pack(*command))
                self.wait_for_stat("requests_in_line", 1)
                close_all(downloads)

                self.assertTrue(conn.reply() == reply)


@pytest.mark.quick
class PipelineWithoutMemory(QueueCase):
    """Most clients send a whole pipeline before they read a reply. The replies of these pipelines
    fill the socket first, and SETS do not fit into it either."""

    GETS, SETS = [("get", "wide")] * 40, [("set", "ahead", bytes(MIB))] * 15
    REPLIES = [bytes(MIB)] * 40 + ["OK"] * 15
    PINGS = [("ping",)] * 6000  # 84 KB: they fit into the socket, but only 64 KiB are not charged

    def setUp(self):
        self.resp().call("set", "wide", bytes(MIB))
        self.wait_for_stat("body_bytes_in_flight", 0)

    def hold_memory_for_bodies(self):
        """Returns the connections of the uploads that hold it until they are closed."""
        uploads = [self.enterContext(self.daemon.connect()) for _ in range(6)]
        for upload in uploads:
            upload.send(make_request("PUT", "/raw/x", bytes(16 * MIB))[:MIB])
        self.wait_for_stat("body_bytes_in_flight", 96 * MIB)
        return uploads

    def send_until_queued(self, commands):
        """Returns the connection, and a future that is done when all commands are sent."""
        thread = self.enterContext(concurrent.futures.ThreadPoolExecutor())
        conn = self.resp()
        sent = thread.submit(conn.send, b"".join(pack(*command) for command in commands))
        self.wait_for_stat("requests_in_line", 1)
        return conn, sent

    def assert_replies(self, conn, replies):
        self.assertTrue([conn.reply() for _ in replies] == replies)  # too long to be printed

    def test_it_queues_for_the_memory_of_its_commands(self):
        uploads = self.hold_memory_for_bodies()
        conn, sent = self.send_until_queued(self.GETS + self.SETS)

        close_all(uploads)

        sent.result()
        self.assert_replies(conn, self.REPLIES)

    def test_it_queues_for_the_memory_of_its_replies_once_it_can_receive_no_more(self):
        """A session may have 32 MiB of unsent replies here, and as much of unserved commands."""
        gets, sets = 20, 60
        downloads = self.hold_memory_for_responses()
        conn, sent = self.send_until_queued(self.GETS[:gets] + self.SETS[:1] * sets)

        close_all(downloads)

        sent.result()
        self.assert_replies(conn, [bytes(MIB)] * gets + ["OK"] * sets)

    @pytest.mark.normal_limits
    def test_it_leaves_the_queue_when_its_client_reads_after_all(self):
        self.hold_memory_for_bodies()

        conn, _ = self.send_until_queued(self.GETS + self.PINGS)

        self.assert_replies(conn, [bytes(MIB)] * len(self.GETS) + ["PONG"] * len(self.PINGS))

    def test_it_leaves_the_queue_when_its_client_has_gone(self):
        self.hold_memory_for_bodies()
        conn, sent = self.send_until_queued(self.GETS + self.PINGS)
        sent.result()

        reset_on_close(conn)
        conn.close()

        self.wait_for_stat("requests_in_line", 0)


class HugeReplies(CommandCase):
    """However little memory responses have, one reply may have 32 MiB, but not more."""

    env = LITTLE_RESPONSE_MEMORY

    def test_an_mget_of_more_than_32_mib_gets_oom_and_the_connection_continues(self):
        conn = self.resp()
        for value in (bytes(8 * KIB), bytes(MIB)):
            conn.call("set", "k", value)

            self.assertRaisesRegex(
                ReplyError, "OOM", conn.call, "mget", *["k"] * (34 * MIB // len(value))
            )

            self.assertEqual(conn.call("mget", "k", "k"), [value, value])

    def test_a_transaction_whose_replies_exceed_32_mib_gets_oom_and_writes_nothing(self):
        conn = self.resp()
        conn.call("set", "k", bytes(MIB))

        *_, result = conn.pipeline([("multi",), *[("get", "k")] * 34, ("del", "k"), ("exec",)])

        self.assertRegex(str(result), "^OOM")
        self.assertEqual(conn.call("exists", "k"), 1)


class FaultCase(CommandCase):
    def stop_and_add_fault_switches(self):
        """Returns the switches, which apply from the daemon's next start on."""
        switches = fault_switches(self.daemon.dir)
        self.addCleanup(switches.clear)
        self.daemon.stop()
        self.daemon.env.update(switches.env())
        return switches


class Recovery(FaultCase):
    def test_a_transaction_begun_during_recovery_runs_only_if_none_of_it_was_refused(self):
        """Commands on data get LOADING until the store is open. If a transaction went on without
        such a command, only a part of it would be applied."""
        switches = self.stop_and_add_fault_switches()
        switches.set("sync_hangs", ALWAYS)  # so the recovery does not end
        self.daemon.start(wait=False)
        self.daemon.until(switches.injected_count)  # the daemon listens before it opens the store

        intact, with_gap, ended = self.resp(), self.resp(), self.resp()
        self.assertEqual(intact.pipeline([("multi",), ("discard",)]), ["OK", "OK"])
        for conn in (intact, with_gap, ended):
            self.assertEqual(conn.call("multi"), "OK")
        self.assertRaisesRegex(ReplyError, "LOADING", with_gap.call, "incr", "n")
        self.assertRaisesRegex(ReplyError, "LOADING", ended.call, "exec")
        switches.clear()
        self.daemon.wait_ready()

        self.assertEqual(with_gap.call("incr", "n"), "QUEUED")
        self.assertRaisesRegex(ReplyError, "EXECABORT", with_gap.call, "exec")
        self.assertEqual(intact.pipeline([("incr", "n"), ("exec",)]), ["QUEUED", [1]])
        self.assertEqual(ended.call("get", "n"), b"1")  # not QUEUED: its EXEC has ended the MULTI


class HeldSync(FaultCase):
    env = {"VARVE_HTTP_THREADS": "1"}  # all clients share one event loop

    def send_sets_as_one_commit(self, writers, value):
        """The daemon is paused while the commands arrive, so that it finds them all at once."""
        self.daemon.signal(signal.SIGSTOP)
        for writer in writers:
            writer.send(pack("set", "k", value))
        self.daemon.signal(signal.SIGCONT)

    def test_a_read_is_served_while_a_commit_of_several_clients_waits_for_the_disk(self):
        """While several clients write and none has read lately, the loop sleeps until their commit
        is done. It must still wake up for a read."""
        switches = self.stop_and_add_fault_switches()
        self.daemon.start()
        reader, writers = self.resp(), [self.resp() for _ in range(8)]
        committed_values = [b"%d" % turn for turn in range(20)]
        for value in committed_values:
            self.send_sets_as_one_commit(writers, value)
            self.assertEqual({writer.reply() for writer in writers}, {"OK"})

        switches.set("sync_hangs", ALWAYS)
        self.send_sets_as_one_commit(writers, b"not durable yet")
        self.daemon.until(switches.injected_count)

        self.assertEqual(reader.call("get", "k"), committed_values[-1])
        switches.clear()
        self.assertEqual({writer.reply() for writer in writers}, {"OK"})


class Limits(CommandCase):
    MAX_CONNECTIONS, IDLE_TIMEOUT_S = 8, 1
    env = {
        "VARVE_MAX_CONNECTIONS": str(MAX_CONNECTIONS),
        "VARVE_REQUEST_TIMEOUT": "500ms",
        "VARVE_HEADER_TIMEOUT": "500ms",
        "VARVE_IDLE_TIMEOUT": "%ds" % IDLE_TIMEOUT_S,
        "VARVE_RESPONSES_IN_FLIGHT_BYTES": "1MiB",
    }

    def connect_until_served(self):
        """Returns a connection that has got a reply, after as many attempts as that takes."""

        def try_once():
            conn = self.resp()
            try:
                conn.call("ping")
                return conn
            except (ReplyError, ProtocolError, OSError):
                conn.close()
                return None

        return self.daemon.until(try_once, "no new client is served")

    def test_a_client_that_stops_within_a_command_times_out_but_an_idle_one_does_not(self):
        with self.connect_until_served() as stalled, self.connect_until_served() as idle:
            stalled.send(b"*2\r\n$3\r\nGET\r\n")  # the key never follows

            self.assertTrue(stalled.wait_closed(timeout=30))
            self.assertEqual(idle.call("ping"), "PONG")

    def test_idle_clients_outlast_idle_timeout_until_others_need_their_connections(self):
        """Clients of Redis keep pools of connections, and expect them to stay open."""
        idle = [self.connect_until_served() for _ in range(self.MAX_CONNECTIONS - 1)]

        time.sleep(1.5 * self.IDLE_TIMEOUT_S)
        self.assertEqual([conn.call("ping") for conn in idle], ["PONG"] * len(idle))

        for _ in range(self.MAX_CONNECTIONS):
            self.connect_until_served()
        self.assertTrue(any(conn.wait_closed(timeout=1) for conn in idle))

    def test_a_client_that_keeps_sending_but_reads_no_reply_is_disconnected(self):
        with self.connect_until_served() as never_reads, self.connect_until_served() as other:
            other.call("set", "big", b"x" * (512 * KIB))
            never_reads.socket.settimeout(30)

            with self.assertRaises(ConnectionError):
                while True:
                    never_reads.send(pack("get", "big") * 100)

            self.assertEqual(other.call("ping"), "PONG")


class Paused(CommandCase):
    TIMEOUT_S = 4
    env = {"VARVE_REQUEST_TIMEOUT": "%ds" % TIMEOUT_S, "VARVE_HEADER_TIMEOUT": "%ds" % TIMEOUT_S}

    def test_a_pause_of_the_server_does_not_count_against_unfinished_requests(self):
        """The server is stopped for longer than its timeouts, as by `docker pause`."""
        resp, http = self.resp(), self.enterContext(self.daemon.connect())
        ping = pack("ping")
        resp.send(ping + ping[:5])
        self.assertEqual(resp.reply(), "PONG")  # so the server has the part of the second one too
        http.send(b"GET /health HTTP/1.1\r\n")
        time.sleep(0.005)  # lets the server read that line

        self.daemon.signal(signal.SIGSTOP)
        time.sleep(self.TIMEOUT_S + 0.2)
        self.daemon.signal(signal.SIGCONT)
        time.sleep(0.3)  # like the rest of a large upload, the rest arrives only after the pause
        resp.send(ping[5:])
        http.send(b"Host: localhost\r\n\r\n")

        with self.subTest("HTTP"):
            self.assertEqual(http.response().status, 200)
        with self.subTest("RESP"):
            self.assertEqual(resp.reply(), "PONG")


class Draining(CommandCase):
    def test_a_shutdown_replies_to_the_pipeline_in_flight_and_then_closes_all_connections(self):
        busy, idle = self.resp(), self.resp()
        idle.call("ping")
        calls = [("set", "drain%d" % n, "x" * 1000) for n in range(3000)]
        busy.send(b"".join(pack(*call) for call in calls))
        self.assertEqual(busy.reply(), "OK")  # the server has begun with them

        self.daemon.signal(signal.SIGTERM)

        for _ in calls[1:]:
            self.assertEqual(busy.reply(), "OK")
        self.assertTrue(busy.wait_closed() and idle.wait_closed())
        self.assertEqual(self.daemon.wait_for_exit(), VarvedExit.OK)
