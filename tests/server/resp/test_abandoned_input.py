"""Clients that give up while much of their input is still on its way, so that the server can't see
its end yet. tests/server/loop/test_abandoned.c has the cases with little input."""

import socket
import time
import unittest

import pytest

from constants import KIB, MIB
from harness import Daemon, free_port
from http_client import make_request
from nemesis import ALWAYS, fault_switches
from probes import server_stats
from resp import Resp, pack

pytestmark = [pytest.mark.gate, pytest.mark.unforced]

BACKLOG_BYTES = 500 * KIB  # more than the server's socket takes, but less than the client's
UPLOAD_BYTES = 16 * MIB
CLIENT_TIMEOUT_S = 0.05  # longer than HOLD_MS in hold.h
FIN_WAIT2 = b"\x05"  # the TCP state after the peer has acknowledged a FIN


class AbandonedInput(unittest.TestCase):
    def setUp(self):
        self.resp_port = free_port()
        self.daemon = Daemon(
            [
                "--resp-listen=127.0.0.1:%d" % self.resp_port,
                "--http-threads=1",  # all Redis clients share one loop
                "--bodies-in-flight-bytes=%d" % (2 * UPLOAD_BYTES),
                "--max-body-bytes=%d" % (2 * UPLOAD_BYTES),
                "--response-min-rate=0",
                "--body-min-rate=0",
            ]
        )
        self.addCleanup(self.daemon.remove)
        self.switches = fault_switches(self.daemon.dir)
        self.daemon.env = self.switches.env()
        self.daemon.start()

    def resp(self):
        return self.enterContext(Resp(self.resp_port, self.daemon.tls))

    def wait_for_stat(self, name, value):
        self.daemon.until(lambda: server_stats(self.daemon)[name] == value, name)

    def assert_newer_value_stays(self):
        self.wait_for_stat("body_bytes_in_flight", 0)  # the old client has been served
        self.assertEqual(self.daemon.request("GET", "/raw/k").body[:10], b"newer")

    def test_set_that_waited_for_memory_does_not_undo_later_write(self):
        uploads = [self.enterContext(self.daemon.connect()) for _ in range(2)]
        for upload in uploads:
            upload.send(make_request("PUT", "/raw/x", bytes(UPLOAD_BYTES))[:MIB])
        self.wait_for_stat("body_bytes_in_flight", 2 * UPLOAD_BYTES)
        old = self.resp()
        old.send(pack("set", "k", bytes(BACKLOG_BYTES)))
        self.wait_for_stat("requests_in_line", 1)

        old.close()
        self.assertEqual(self.resp().call("set", "k", "newer"), "OK")
        for upload in uploads:
            upload.close()

        self.assert_newer_value_stays()

    def test_pipeline_behind_slow_sync_does_not_undo_later_write(self):
        self.switches.set("sync_hangs", ALWAYS)
        self.resp().send(pack("set", "unrelated", "1"))
        self.daemon.until(self.switches.injected_count)
        old = self.resp()
        old.send(
            pack("set", "k", "older") + pack("set", "pad", bytes(KIB)) * (BACKLOG_BYTES // KIB)
        )

        old.shutdown_write()
        self.daemon.until(
            lambda: old.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == FIN_WAIT2,
            "the end of the input has reached the server",
        )
        for _ in range(2):  # the loop finishes the iteration in which it sees that
            self.resp().call("ping")
        time.sleep(CLIENT_TIMEOUT_S)  # a write that waits less doesn't count as held back
        newer = self.enterContext(self.daemon.connect())
        newer.send(make_request("PUT", "/raw/k", b"newer"))
        self.switches.clear()

        self.assertEqual(newer.response().status, 200)
        old.read_to_end()
        self.assert_newer_value_stays()
