"""Idle subscribers cost other requests little, and a request that waits delays no other.

libmicrohttpd walks all suspended connections to resume one. So an event loop with many connections
lets a few waiting requests "linger" instead of suspending them; see src/service/http/README.md.
"""

import os
import random
import socket
import statistics
import struct
import time

import pytest

from constants import KEY_BYTES_MAX, MIB
from harness import RAW, Daemon, ProcessCase, TlsCase, b64
from http_client import make_request
from nemesis import ALWAYS, Switches

IDLE_SUBSCRIBERS = 600  # above MANY_CONNECTIONS (500), from where subscribers linger
LOOP_SLEEP_S = 0.25  # SLEEP_MS: how long an event loop sleeps if it sees nothing to do


def follow(test, daemon, target):
    """Returns the connection of a new subscriber, which has got its first line."""
    conn = test.enterContext(daemon.connect())
    conn.send(make_request("GET", target))
    conn.read_until(b"}\n")
    return conn


def add_idle_subscribers(test, daemon, count):
    for number in range(count):
        follow(test, daemon, "/changes?heartbeat=60&prefix=idle/%d/" % number)


def close_with_reset(conn):
    conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    conn.close()


class CrowdedLoop(ProcessCase):
    """The only event loop has IDLE_SUBSCRIBERS, so further subscribers linger."""

    args = ["--http-threads=1"]

    def setUp(self):
        super().setUp()
        add_idle_subscribers(self, self.daemon, IDLE_SUBSCRIBERS)

    @pytest.mark.quick
    def test_on_a_crowded_loop_a_subscriber_gets_each_change_while_others_come_and_go(self):
        """There a waiting connection is not suspended at once, so it may close at any moment."""
        staying = follow(self, self.daemon, "/changes?key=busy")

        for _ in range(20):
            leaving_stream = follow(self, self.daemon, "/changes?heartbeat=60&key=quiet")
            leaving_read = self.daemon.connect()
            leaving_read.send(make_request("GET", "/kv/quiet?wait=60"))
            revision = self.put("busy", b"1")
            staying.read_until(b'"revision":%d' % revision)
            close_with_reset(leaving_stream)
            close_with_reset(leaving_read)

        # Those that have left are no longer counted, although no change has ever woken them.
        only_idle_and_staying = b"\nvarve_changes_followers %d\n" % (IDLE_SUBSCRIBERS + 1)
        self.daemon.until(
            lambda: only_idle_and_staying in self.daemon.request("GET", "/metrics").body
        )
        self.daemon.stop()

    @pytest.mark.races_timer
    def test_a_long_request_line_is_read_without_a_pause_while_a_subscriber_lingers(self):
        """Such a line takes several reads, and the loop must not go to sleep between them."""
        follow(self, self.daemon, "/changes?heartbeat=60&key=quiet")

        began = time.monotonic()
        answer = self.daemon.request("GET", "/kv?key=" + "%41" * KEY_BYTES_MAX)
        took_s = time.monotonic() - began

        self.assertEqual(answer.status, 404)
        self.assertLess(took_s, 0.8 * LOOP_SLEEP_S)


class HeaderFields(ProcessCase):
    ORIGIN = "https://app.example"
    args = ["--cors-origins=" + ORIGIN]

    @pytest.mark.quick
    def test_a_header_field_that_is_copied_for_a_worker_does_not_run_into_the_next(self):
        """The origin is sent back as a C string, so its copy needs its terminating NUL."""
        # A batch above 20 KiB runs on a worker.
        ops = [{"op": "put", "key": "a", "value": b64(bytes(20_000))}]

        answer = self.daemon.request(
            "POST", "/kv/batch", {"ops": ops}, [("Origin", self.ORIGIN), ("X-Next", "1")]
        )

        self.assertEqual(answer.header("Access-Control-Allow-Origin"), self.ORIGIN)


@pytest.mark.races_timer
class Cost(ProcessCase):
    args = ["--http-threads=1", "--max-connections=10000"]

    def cpu_meter(self, daemon, request):
        """Returns a function that sends 40 such requests, and returns the daemon's processor time
        for them. A request for the key "followed" also has to reach a subscriber of that key."""
        conn = self.enterContext(daemon.connect())
        cpu_clock = ~daemon.process.pid << 3 | 2  # the id that clock_getcpuclockid would return
        subscriber = b"followed" in request and follow(self, daemon, "/changes?key=followed")

        def measure():
            before = time.clock_gettime(cpu_clock)
            for _ in range(40):
                conn.send(request)
                self.assertEqual(conn.response().status, 200)
                if subscriber:
                    subscriber.read_until(b'"followed"')
            return time.clock_gettime(cpu_clock) - before

        return measure

    def test_thousands_of_idle_subscribers_do_not_double_the_cost_of_a_request(self):
        """Each of these requests waits briefly. If its connection were suspended, resuming it would
        walk those of all subscribers, which makes it 3 to 15 times as expensive."""
        quiet, crowded = self.daemon, Daemon(self.args).start()
        self.addCleanup(crowded.remove)
        add_idle_subscribers(self, crowded, 7000)
        above_8_kib = {"ops": 3 * [{"op": "get", "key": "k" * 4000}]}

        for name, request in {
            "page": make_request("GET", "/kv/range?prefix=k"),
            "batch on a worker": make_request("POST", "/kv/batch", above_8_kib),
            "change": make_request("PUT", "/kv/followed?sync=false", {"value": b64(b"1")}),
        }.items():
            with self.subTest(name):
                crowded_cost = self.cpu_meter(crowded, request)
                quiet_cost = self.cpu_meter(quiet, request)

                ratios = [crowded_cost() / quiet_cost() for _ in range(11)]

                self.assertLess(statistics.median(ratios), 2)


@pytest.mark.races_timer
class Download(TlsCase):
    args = ["--http-threads=1"]

    def test_a_tls_download_keeps_its_speed_while_another_request_waits_for_the_disk(self):
        """libmicrohttpd sends one TLS record in each run, and no event announces the next one. So
        the loop must not sleep between records, although its other request only waits."""
        switches = Switches(self.daemon.dir)
        self.daemon.stop()
        self.daemon.env = switches.env()
        self.daemon.start()
        self.put("on-disk", b"1")
        self.daemon.request("POST", "/admin/flush?wait=true")
        in_memtable = random.randbytes(MIB)  # 64 records of 16 KiB
        self.daemon.request("PUT", "/raw/large", in_memtable, RAW)
        switches.set("read_hangs", ALWAYS)
        waiting = self.enterContext(self.daemon.connect())
        waiting.send(make_request("GET", "/kv/range?prefix=on-disk"))
        self.daemon.until(switches.injected_count)

        began = time.monotonic()
        download = self.daemon.request("GET", "/raw/large")
        took_s = time.monotonic() - began

        self.assertTrue(download.body == in_memtable)
        self.assertLess(took_s, 4 * LOOP_SLEEP_S)  # far less than a sleep for each record
        switches.clear()
        self.assertEqual(waiting.response().status, 200)


@pytest.mark.quick
class LeavingSubscribers(ProcessCase):
    args = ["--http-threads=1"]

    def open_files(self):
        return len(os.listdir("/proc/%d/fd" % self.daemon.process.pid))

    def test_the_sockets_of_subscribers_that_leave_are_closed_beside_an_older_connection(self):
        """libmicrohttpd would keep them for as long as an older connection stays, such as that of
        Prometheus. Subscribers that come and go would then use up max_connections."""
        older = self.enterContext(self.daemon.connect())
        older.request("PUT", "/raw/a", b"1", RAW)
        files_before, subscribers = self.open_files(), 20

        for _ in range(subscribers):
            follow(self, self.daemon, "/changes?key=b").close()

        # The store may open a few files meanwhile.
        self.daemon.until(
            lambda: self.open_files() < files_before + subscribers // 2, "the sockets stay open"
        )
