"""A blocked reader of the log delays no request, and clients cannot fill the log."""

import os
import re

import pytest

from harness import Daemon, ProcessCase

pytestmark = pytest.mark.concurrent

LONG = "x" * 500  # the longest part of a target that the log contains
LINES = 1200  # one request each: more than the queue of the log writer can hold


class StalledReader(ProcessCase):
    """The log is a pipe that is only read by the test."""

    def setUp(self):
        self.daemon = Daemon(["--log-level", "debug"])
        self.addCleanup(self.daemon.remove)
        file_path = self.daemon.log_path
        self.daemon.log_path = self.daemon.dir + "/pipe"
        os.mkfifo(self.daemon.log_path)
        self.pipe = os.open(self.daemon.log_path, os.O_RDWR)
        self.addCleanup(os.close, self.pipe)
        self.daemon.start(wait=False)
        self.daemon.log_path = file_path
        with open(file_path, "wb"):
            pass
        self.daemon.wait_ready()

    def ask_many(self):
        with self.daemon.connect() as conn:
            for _ in range(LINES):
                self.assertEqual(conn.request("GET", "/kv/" + LONG).status, 404)

    def dropped(self):
        text = self.daemon.request("GET", "/metrics").body.decode()
        return int(re.search(r"\nvarve_log_lines_dropped_total (\d+)\n", text)[1])

    def test_requests_continue(self):
        self.ask_many()
        self.assertGreater(self.dropped(), 0)
        self.assertEqual(self.daemon.request("PUT", "/kv/a", {"value": ""}).status, 200)
        said = b""
        while not re.search(rb"\d+ log lines were dropped because the output was blocked\n", said):
            said += os.read(self.pipe, 1 << 16)
        self.assertEqual(len(re.findall(rb"(?m)^20\d\d-.* (?:info|debug|warning) ", said)),
                         said.count(b"\n"))

    def test_shutdown_is_not_blocked(self):
        self.ask_many()
        self.daemon.stop()


class Journal(ProcessCase):
    """The log level before each line for systemd's journal, see sd-daemon(3)."""

    def setUp(self):
        self.daemon = Daemon(["--backup-dir", "nowhere"])  # causes a warning
        self.addCleanup(self.daemon.remove)
        with open(self.daemon.log_path, "wb") as file:
            info = os.fstat(file.fileno())
        self.stream = "%d:%d" % (info.st_dev, info.st_ino)

    def starts(self, stream):
        self.daemon.env = {"JOURNAL_STREAM": stream}
        before = len(self.daemon.log())
        self.daemon.start()
        self.daemon.stop()
        return set(re.findall(r"(?m)^(\S*?)20\d\d-\S+ (\w+) ", self.daemon.log()[before:]))

    def test_levels(self):
        self.assertEqual(self.starts(self.stream), {("<6>", "info"), ("<4>", "warning")})

    def test_another_stream(self):
        self.assertEqual(self.starts("1:" + self.stream), {("", "info"), ("", "warning")})

    def test_bad_settings(self):
        self.daemon.args = ["--log-level", "loud"]
        self.daemon.env = {"JOURNAL_STREAM": self.stream}
        self.daemon.start(wait=False)
        self.assertEqual(self.daemon.wait_for_exit(), 2)
        self.assertRegex(self.daemon.log(), r"\A<3>varved: --log-level: .*\n\Z")


class Refusals(ProcessCase):
    """Requests to /admin without a token: each one is logged, up to a limit."""

    COUNT = 100

    def setUp(self):
        self.daemon = Daemon(["--http-threads", "1", "--log-level", "error"])
        self.addCleanup(self.daemon.remove)
        path = self.daemon.dir + "/tokens"
        with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "w", encoding="ascii") as file:
            file.write("a read sha256:%s\n" % ("0" * 64))
        self.daemon.args += ["--token-file", path]
        self.daemon.start()

    def test_refusals_beyond_the_limit_are_counted(self):
        for _ in range(self.COUNT):
            self.assertEqual(self.daemon.request("POST", "/admin/flush").status, 401)
        self.daemon.stop()
        lines = self.daemon.log().splitlines()
        written = sum("outcome=unauthorized" in line for line in lines)
        left_out = sum(int(match[1]) for match in map(re.compile(
            r" warning (\d+) more similar refusals were not logged: missing_token$").search,
                                                      lines) if match)
        self.assertGreater(left_out, 0)
        self.assertEqual(written + left_out, self.COUNT)
