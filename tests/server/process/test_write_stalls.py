"""While a sync hangs, writes wait or are refused, and readers are served, on both ports. "Write
stalls" in src/service/scheduler/README.md has the rules."""

import contextlib
import json
import os
import re
import time
import unittest

import pytest

from constants import KIB, MIB
from harness import JSON, Daemon, free_port
from http_client import ProtocolError, make_request
from nemesis import ALWAYS, Switches
from resp import ReplyError, Resp, pack
from tokens import bearer_token, digest, use_token_file

pytestmark = pytest.mark.concurrent

MAX_CONNECTIONS = 64
STALLED = "writes are stalled, so nothing was written"


class StallCase(unittest.TestCase):
    def start(self, *args, tokens=(), tls=False):
        """Starts a server that syncs each write, with the key "setting". Clients use the first of
        `tokens`. No wait ends by a timeout."""
        self.resp_port = free_port()
        self.daemon = Daemon(
            [
                "--resp-listen=127.0.0.1:%d" % self.resp_port,
                "--sync=true",
                "--max-connections=%d" % MAX_CONNECTIONS,
                "--request-timeout=1h",
                "--idle-timeout=1h",
                *args,
            ]
        )
        self.addCleanup(self.daemon.remove)
        self.switches = Switches(self.daemon.dir)
        self.daemon.env = self.switches.env()
        if tls and not self.daemon.tls:
            self.daemon.use_tls()

        self.token = tokens[0] if tokens else None
        self.headers = bearer_token(self.token) if tokens else []
        if tokens:
            lines = ("%s read,write %s\n" % (name, digest(name)) for name in tokens)
            use_token_file(self.daemon, "".join(lines))

        self.daemon.start()
        self.assertEqual(self.request("PUT", "/raw/setting", b"on").status, 200)

    def request(self, method, target, body=None):
        return self.daemon.request(method, target, body, self.headers)

    def connect(self):
        return self.enterContext(self.daemon.connect())

    def resp(self):
        conn = self.enterContext(Resp(self.resp_port, self.daemon.tls))
        if self.token:
            conn.call("auth", self.token)
        return conn

    def send_put(self, key, value=b"v"):
        """Returns the connection, from which the response has not been read."""
        conn = self.connect()
        conn.send(make_request("PUT", "/raw/" + key, value, self.headers))
        return conn

    def send_set(self, key):
        conn = self.resp()
        conn.send(pack("set", key, "v"))
        return conn

    def hang_in_sync(self):
        """Returns the connection of a put of the key "first", whose sync hangs."""
        self.addCleanup(self.switches.clear)
        self.switches.set("sync_hangs", ALWAYS)
        conn = self.send_put("first")
        self.daemon.until(self.switches.injected_count, "the sync hangs")
        return conn

    def wait_for_long_stall(self):
        """A stall is long after 5 s. From then on /health reports it, and writes are refused."""
        self.daemon.until(
            lambda: self.request("GET", "/health").json()["status"] == "stalled",
            "the stall is reported",
        )

    def stored_keys(self, prefix):
        page = self.request("GET", "/kv/range?limit=1000&keys_only=true&prefix=" + prefix).json()
        return {item["key"] for item in page["items"]}


class LongStall(StallCase):
    def test_new_writes_are_refused_and_write_nothing_while_queued_ones_keep_their_result(self):
        self.start()  # with the key "setting", whose value is "on"
        queued = self.hang_in_sync()  # a put of the key "first"
        self.wait_for_long_stall()
        batch = {"ops": [{"op": "put", "key": "new/batch", "value": ""}]}
        busy = "BUSY %s; try again later" % STALLED
        commands_and_replies = (
            (("set", "new/set", "v"), busy),
            (("incr", "new/incr"), busy),
            (("del", "setting"), busy),
            (("multi",), "OK"),
            (("set", "new/exec", "v"), "QUEUED"),
            (("exec",), busy),
        )

        http, redis = self.connect(), self.resp()
        answers = [
            http.request("PUT", "/raw/new/small", b"v"),
            http.request("PUT", "/raw/new/large", bytes(2 * MIB)),
            http.request("POST", "/kv/batch", batch),
            http.request("LOCK", "/raw/new/lock", b"v"),
            http.request("DELETE", "/raw/setting"),
            http.request("DELETE", "/kv?prefix=set"),
        ]
        *replies, redis_read = redis.pipeline(
            [*(command for command, _ in commands_and_replies), ("get", "setting")]
        )
        http_read = http.request("GET", "/raw/setting").body
        self.switches.clear()

        for answer in answers:
            self.assertEqual((answer.status, answer.json()["code"]), (503, "busy"), answer)
            self.assertEqual(answer.header("Retry-After"), "1")
            self.assertIn(STALLED, answer.json()["detail"])
        self.assertEqual(list(map(str, replies)), [reply for _, reply in commands_and_replies])
        self.assertEqual((http_read, redis_read), (b"on", b"on"))
        self.assertEqual(queued.response().status, 200)
        self.assertEqual(self.stored_keys(prefix=""), {"first", "setting"})

    def test_writes_are_accepted_as_soon_as_the_stall_has_ended(self):
        self.start()
        first = self.hang_in_sync()
        self.wait_for_long_stall()

        self.switches.clear()
        self.assertEqual(first.response().status, 200)

        self.assertEqual(self.request("PUT", "/raw/k", b"v").status, 200)
        self.assertEqual(self.resp().call("set", "k", "v"), "OK")

    def test_the_log_says_when_a_stall_begins_that_it_lasts_and_when_it_ends(self):
        self.start()
        self.hang_in_sync()

        self.daemon.wait_for_log_lines("writes are still stalled")
        self.switches.clear()
        self.daemon.wait_for_log_lines("the write stall ended")

        # Each event loop checks the stall, but only one of them logs it.
        lines = re.findall("writes are (?:still )?stalled|stall ended", self.daemon.log())
        self.assertEqual(lines[0], "writes are stalled")
        self.assertEqual(set(lines[1:-1]), {"writes are still stalled"})

    def test_a_large_write_that_waits_for_the_memory_of_stalled_ones_is_refused(self):
        """It would otherwise wait for request_timeout."""
        self.start("--max-body-bytes=1MiB", "--bodies-in-flight-bytes=1MiB")
        self.hang_in_sync()

        # The memory for bodies has room for only one of these.
        conns = [self.send_put("large/%d" % number, bytes(900 * KIB)) for number in range(2)]
        refused = self.daemon.until(lambda: [conn for conn in conns if conn.peek()], "a response")

        self.assertIn(STALLED, refused[0].response().json()["detail"])


class PausedProcess(StallCase):
    @pytest.mark.races_timer
    def test_a_pause_of_the_whole_process_is_no_stall(self):
        """A write that arrives just after the pause is accepted, although an earlier one seems to
        have waited for longer than the 5 s after which new writes are refused."""
        self.start()
        before_pause, after_pause = self.hang_in_sync(), self.connect()

        self.switches.set("uptime_lost", -9000)  # to the server, a jump of 9 s is such a pause
        after_pause.send(make_request("PUT", "/raw/second", b"v"))
        self.wait_for_long_stall()  # the server has certainly read the write by then
        self.switches.set("sync_hangs", 0)

        self.assertEqual(
            (before_pause.response().status, after_pause.response().status), (200, 200)
        )


class CrowdedServer(StallCase):
    """More writers arrive in a stall's first second than may wait."""

    def send_writes(self, send, count):
        """Returns a connection for each key that `send` has been called with."""
        return {key: send(key) for key in ("crowd/%d" % number for number in range(count))}

    def wait_until_refused(self, conns, count):
        """Waits until `count` of the connections have a response."""
        self.daemon.until(
            lambda: sum(bool(conn.peek()) for conn in conns.values()) >= count,
            "%d writes are refused" % count,
        )

    def assert_new_readers_are_served(self):
        def read():
            with (
                contextlib.suppress(OSError, ProtocolError, ReplyError),
                self.daemon.connect() as http,
                self.resp() as redis,
            ):
                return (
                    http.request("GET", "/raw/setting", None, self.headers).body == b"on"
                    and redis.call("get", "setting") == b"on"
                )
            return False

        self.daemon.until(read, "new readers are served on both ports")

    def test_http_writes_keep_only_three_quarters_of_the_connections(self):
        self.start()
        self.hang_in_sync()  # its put has one connection

        conns = self.send_writes(self.send_put, MAX_CONNECTIONS - 1)

        self.wait_until_refused(conns, MAX_CONNECTIONS // 4)
        self.assert_new_readers_are_served()

        # After the stall, exactly the writes that were not refused are stored.
        self.switches.clear()
        answers = {key: conn.response() for key, conn in conns.items()}
        written = {key for key, answer in answers.items() if answer.status == 200}
        self.assertEqual(self.stored_keys("crowd/"), written)
        for key in answers.keys() - written:
            self.assertEqual(answers[key].json()["code"], "busy")

    def test_redis_writes_keep_only_three_quarters_of_the_connections(self):
        self.start()
        self.hang_in_sync()  # its put has one connection

        conns = self.send_writes(self.send_set, MAX_CONNECTIONS - 1)

        self.wait_until_refused(conns, MAX_CONNECTIONS // 4)
        self.assert_new_readers_are_served()

        # After the stall, exactly the writes that were not refused are stored.
        self.switches.clear()
        replies = {key: str(conn.reply(raises=False)) for key, conn in conns.items()}
        written = {key for key, reply in replies.items() if reply == "OK"}
        self.assertEqual(self.stored_keys("crowd/"), written)
        for key in replies.keys() - written:
            self.assertIn("BUSY " + STALLED, replies[key])

    def test_stalled_writes_leave_a_quarter_of_their_tokens_connections_to_its_readers(self):
        share = MAX_CONNECTIONS // 2  # with several tokens, each may have only half
        self.start(tokens=("app", "other"))  # all clients use the first
        self.hang_in_sync()  # its put has one connection

        conns = self.send_writes(self.send_put, share - 1)

        self.wait_until_refused(conns, share // 4)
        self.assert_new_readers_are_served()

    def test_abandoned_writes_do_not_use_up_the_connections(self):
        self.start()
        self.hang_in_sync()

        for conn in self.send_writes(self.send_put, MAX_CONNECTIONS - 1).values():
            conn.close()

        self.assert_new_readers_are_served()

    @pytest.mark.races_timer
    def test_surplus_writes_are_refused_before_the_stall_is_long_enough_for_health_to_fail(self):
        """A crowded server refuses them after 1 s, and /health reports a stall after 5 s."""
        self.start()
        self.hang_in_sync()
        conns = self.send_writes(self.send_put, MAX_CONNECTIONS - 1)

        self.wait_until_refused(conns, MAX_CONNECTIONS // 4)

        self.assertEqual(self.request("GET", "/health").json()["status"], "ok")


class OtherWaits(StallCase):
    """Other requests than plain writes wait for a sync too. They leave readers what those need."""

    def send_many(self, count, method, target, body=None, headers=()):
        """Returns their connections, from which no response has been read."""
        conns = [self.connect() for _ in range(count)]
        for conn in conns:
            conn.send(make_request(method, target, body, headers))
        return conns

    def assert_requests_leave_the_workers_to_readers(self, method, target):
        self.start("--memory-budget=64MiB", "--memtable-bytes=4MiB")
        workers = 4  # of a server with so little memory
        self.hang_in_sync()

        self.send_many(workers, method, target)
        self.wait_for_long_stall()

        # A batch of over 20 KiB is parsed on a worker.
        gets = json.dumps({"ops": [{"op": "get", "key": "setting"}] * 1000})
        answer = self.daemon.request("POST", "/kv/batch", gets, JSON)
        self.assertEqual(answer.status, 200)
        self.assertEqual(self.request("GET", "/health/ready").status, 200)

    def test_first_subscribers_leave_the_workers_to_readers(self):
        """The store syncs a record when it gets its first subscriber."""
        self.assert_requests_leave_the_workers_to_readers("GET", "/changes")

    def test_a_first_subscriber_is_refused_during_a_long_stall(self):
        self.start()
        self.hang_in_sync()
        self.wait_for_long_stall()

        answer = self.request("GET", "/changes?wait=0")

        self.assertEqual((answer.status, answer.json()["code"]), (503, "busy"))

    def test_flushes_leave_the_workers_to_readers(self):
        self.assert_requests_leave_the_workers_to_readers("POST", "/admin/flush")

    def test_flushes_keep_only_an_eighth_of_the_connections(self):
        sent, may_wait = MAX_CONNECTIONS // 2, MAX_CONNECTIONS // 8
        self.start()
        self.hang_in_sync()

        conns = self.send_many(sent, "POST", "/admin/flush?wait=true")
        self.daemon.until(
            lambda: sum(not conn.peek() for conn in conns) == may_wait, "all others have a response"
        )
        self.switches.clear()

        statuses = sorted(conn.response().status for conn in conns)
        self.assertEqual(statuses, [200] * may_wait + [503] * (sent - may_wait))

    def start_with_room_for_8_large_responses(self):
        self.start("--responses-in-flight-bytes=32MiB")
        self.assertEqual(self.request("PUT", "/raw/large", bytes(4 * MIB)).status, 200)

    def test_batches_that_read_and_write_leave_memory_for_responses(self):
        """Each holds the value that it has read while it waits for its commit."""
        self.start_with_room_for_8_large_responses()
        self.hang_in_sync()

        batch = {"ops": [{"op": "get", "key": "large"}, {"op": "put", "key": "k", "value": ""}]}
        self.send_many(32, "POST", "/kv/batch", json.dumps(batch), JSON)
        self.wait_for_long_stall()

        self.assertEqual(self.request("GET", "/raw/large").status, 200)

    def test_redis_transactions_that_read_and_write_leave_memory_for_responses(self):
        """Each holds the value that it has read while it waits for its commit."""
        self.start_with_room_for_8_large_responses()
        self.hang_in_sync()

        transaction = pack("multi") + pack("get", "large") + pack("set", "k", "v") + pack("exec")
        for _ in range(32):
            self.resp().send(transaction)
        self.wait_for_long_stall()

        self.assertEqual(self.request("GET", "/raw/large").status, 200)


class ReadyResponses(StallCase):
    """They go out while a write on the same event loop waits for its sync."""

    # More than the kernel buffers for a connection, and than the server sends in one time slice.
    LARGE = os.urandom(12 * MIB)

    def start_with_large_value(self, **options):
        self.start("--http-threads=1", **options)
        self.assertEqual(self.request("PUT", "/raw/large", self.LARGE).status, 200)

    @pytest.mark.races_timer
    def test_a_response_over_tls_does_not_wait_between_its_records_while_a_sync_hangs(self):
        """The response takes 25 records of 16 KiB. An event loop that slept for its usual 250 ms
        after each would need 6 s."""
        size = 400_000  # so small a part is served from memory, on the event loop
        self.start_with_large_value(tls=True)
        reader = self.connect()
        self.hang_in_sync()

        began = time.monotonic()
        answer = reader.request("GET", "/raw/large", None, [("Range", "bytes=0-%d" % (size - 1))])
        seconds = time.monotonic() - began

        self.assertEqual(answer.body, self.LARGE[:size])
        self.assertLess(seconds, 2)

    def test_a_redis_reply_does_not_wait_for_the_commit_of_another_client(self):
        self.start_with_large_value()
        self.addCleanup(self.switches.clear)
        self.switches.set("sync_hangs", ALWAYS)
        self.send_set("other")
        self.daemon.until(self.switches.injected_count, "the sync hangs")

        conn = self.resp()
        conn.send(pack("get", "large") + pack("set", "own", "v"))

        self.assertEqual(conn.reply(), self.LARGE)

    def test_a_redis_reply_does_not_wait_for_the_commit_of_a_later_command(self):
        self.start_with_large_value()
        self.hang_in_sync()

        conn = self.resp()
        conn.send(pack("get", "large") + pack("set", "own", "v"))

        self.assertEqual(conn.reply(), self.LARGE)


@pytest.mark.races_timer
class SlowDisk(StallCase):
    def test_a_bulk_load_sees_no_error_however_long_its_queue_is(self):
        """No commit takes a second, so this is no stall."""
        self.start()
        self.switches.set("sync_slow", ALWAYS)

        # Each of these is a commit group of its own, whose sync takes 0.1 s. So the last ones wait
        # for over 5 s, and most first wait for a permit or for memory.
        value = os.urandom(600 * KIB)
        conns = [self.send_put("bulk/%d" % number, value) for number in range(60)]  # of 64 allowed

        self.assertEqual({conn.response().status for conn in conns}, {200})
