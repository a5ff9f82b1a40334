"""Idle followers cost other requests little, and a request that waits holds up no other."""

import os
import random
import socket
import statistics
import struct
import time

import pytest

from harness import RAW, Daemon, ProcessCase, TlsCase, b64, make_request
from nemesis import ALWAYS, Switches

CROWD = 600  # enough connections for a loop to let followers linger


def follow(test, daemon, target):
    """Returns the connection of a new follower, which has got its first line."""
    conn = test.enterContext(daemon.connect())
    conn.send(make_request("GET", target))
    conn.read_until(b"}\n")
    return conn


def add_idle_followers(test, daemon, count):
    for number in range(count):
        follow(test, daemon, "/changes?heartbeat=60&prefix=idle/%d/" % number)


def reset(conn):
    conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    conn.close()


class CrowdedLoop(ProcessCase):
    args = ["--http-threads=1"]

    def setUp(self):
        super().setUp()
        add_idle_followers(self, self.daemon, CROWD)

    @pytest.mark.quick
    def test_followers_get_every_change_and_may_leave_at_any_time(self):
        staying = follow(self, self.daemon, "/changes?key=busy")
        for _ in range(20):
            stream = follow(self, self.daemon, "/changes?heartbeat=60&key=quiet")
            waiting = self.daemon.connect()
            waiting.send(make_request("GET", "/kv/quiet?wait=60"))
            staying.read_until(b'"revision":%d' % self.put("busy", b"1"))
            reset(stream)
            reset(waiting)

        # Those that have left hold nothing, although no change has ever woken them.
        held = b"\nvarve_changes_followers %d\n" % (CROWD + 1)
        self.daemon.until(lambda: held in self.daemon.request("GET", "/metrics").body)
        self.daemon.stop()

    @pytest.mark.races_timer
    def test_long_request_line_is_read_while_a_follower_lingers(self):
        follow(self, self.daemon, "/changes?heartbeat=60&key=quiet")
        began = time.monotonic()
        self.assertEqual(self.daemon.request("GET", "/kv?key=" + 4096 * "%41").status, 404)
        self.assertLess(time.monotonic() - began, 0.2)  # a loop otherwise sleeps for 250 ms


class HeaderFields(ProcessCase):
    args = ["--cors-origins=https://app.example"]

    @pytest.mark.quick
    def test_keep_their_ends_when_they_are_copied_for_a_worker(self):
        ops = [{"op": "put", "key": "a", "value": b64(bytes(9000))}]
        answer = self.daemon.request("POST", "/kv/batch", {"ops": ops},
                                     [("Origin", "https://app.example"), ("X-Next", "1")])
        self.assertEqual(answer.header("Access-Control-Allow-Origin"), "https://app.example")


@pytest.mark.races_timer
class Cost(ProcessCase):
    """Resuming a suspended connection walks all others, which makes these requests 3 to 15 times
    as expensive."""

    args = ["--http-threads=1", "--max-connections=10000"]

    def cost_of(self, daemon, request):
        """Returns a function that measures the processor time for 40 such requests."""
        conn = self.enterContext(daemon.connect())
        clock = ~daemon.process.pid << 3 | 2  # as clock_getcpuclockid gives it
        follower = b"followed" in request and follow(self, daemon, "/changes?key=followed")

        def measure():
            before = time.clock_gettime(clock)
            for _ in range(40):
                conn.send(request)
                self.assertEqual(conn.response().status, 200)
                if follower:
                    follower.read_until(b'"followed"')
            return time.clock_gettime(clock) - before
        return measure

    def test_beside_idle_followers(self):
        crowded = Daemon(self.args).start()
        self.addCleanup(crowded.remove)
        add_idle_followers(self, crowded, 7000)
        long_key = {"op": "get", "key": "k" * 4000}
        for name, request in {
                "page": make_request("GET", "/kv/range?prefix=k"),
                "batch on a worker": make_request("POST", "/kv/batch", {"ops": 3 * [long_key]}),
                "change": make_request("PUT", "/kv/followed?sync=false", {"value": b64(b"1")}),
        }.items():
            with self.subTest(name):
                beside, alone = (self.cost_of(each, request) for each in (crowded, self.daemon))
                self.assertLess(statistics.median(beside() / alone() for _ in range(11)), 2)


@pytest.mark.races_timer
class Download(TlsCase):
    args = ["--http-threads=1"]

    def test_continues_while_another_request_waits_for_the_disk(self):
        """libmicrohttpd sends one TLS record in each run, and no event announces the next one."""
        switches = Switches(self.daemon.dir)
        self.daemon.stop()
        self.daemon.env = switches.env()
        self.daemon.start()
        self.put("cold", b"1")
        self.daemon.request("POST", "/admin/flush?wait=true")
        value = random.randbytes(1 << 20)
        self.daemon.request("PUT", "/raw/large", value, RAW)

        switches.set("read_hangs", ALWAYS)
        with self.daemon.connect() as waiting:
            waiting.send(make_request("GET", "/kv/range?prefix=cold"))
            self.daemon.until(switches.injected_count)
            began = time.monotonic()
            self.assertTrue(self.daemon.request("GET", "/raw/large").body == value)
            self.assertLess(time.monotonic() - began, 1)  # a loop otherwise sleeps for 250 ms
            switches.clear()
            self.assertEqual(waiting.response().status, 200)


@pytest.mark.quick
class LeavingFollowers(ProcessCase):
    args = ["--http-threads=1"]

    def test_their_sockets_are_closed_beside_an_older_connection(self):
        def open_files():
            return len(os.listdir("/proc/%d/fd" % self.daemon.process.pid))

        older = self.enterContext(self.daemon.connect())
        older.request("PUT", "/raw/a", b"1", RAW)
        before = open_files()
        for _ in range(20):
            follow(self, self.daemon, "/changes?key=b").close()
        self.daemon.until(lambda: open_files() < before + 10, "the sockets stay open")
