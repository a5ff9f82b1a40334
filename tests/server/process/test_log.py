"""A blocked reader of the log delays no request, and clients cannot fill the log."""

import os
import re

import pytest

from exit_status import VarvedExit
from harness import Daemon, ProcessCase
from probes import count_unlogged, metric
from tokens import AccessCase

pytestmark = pytest.mark.concurrent


class StalledReader(ProcessCase):
    """The log is a pipe that is only read by the test."""

    def setUp(self):
        self.daemon = Daemon(["--log-level", "debug"])
        self.addCleanup(self.daemon.remove)
        file_path = self.daemon.log_path
        self.daemon.log_path = self.daemon.dir + "/pipe"
        os.mkfifo(self.daemon.log_path)
        self.log_pipe = os.open(self.daemon.log_path, os.O_RDWR)
        self.addCleanup(os.close, self.log_pipe)
        self.daemon.start(wait=False)

        # The harness would block if it read the pipe, so it gets an empty file instead.
        self.daemon.log_path = file_path
        with open(file_path, "wb"):
            pass
        self.daemon.wait_ready()

    def overflow_the_log_with_requests(self):
        """Their lines take over 600 KB, and the pipe and the log's queue hold 64 and 256 KiB."""
        key = "x" * 500  # a line shows up to 512 bytes of a target
        with self.daemon.connect() as conn:
            for _ in range(1200):
                self.assertEqual(conn.request("GET", "/kv/" + key).status, 404)

    def test_while_nobody_reads_the_log_requests_are_served_and_whole_lines_are_dropped(self):
        self.overflow_the_log_with_requests()

        self.assertGreater(metric(self.daemon, "varve_log_lines_dropped_total"), 0)
        self.assertEqual(self.daemon.request("PUT", "/kv/a", {"value": ""}).status, 200)

        # When the log is read again, it reports the loss. Each line begins with a time and a level.
        log = b""
        while not re.search(rb"\d+ log lines were dropped because the output was blocked\n", log):
            log += os.read(self.log_pipe, 1 << 16)
        beginnings = re.findall(rb"(?m)^20\d\d-.* (?:info|debug|warning) ", log)
        self.assertEqual(len(beginnings), log.count(b"\n"))

    def test_a_log_that_nobody_reads_does_not_block_the_shutdown(self):
        self.overflow_the_log_with_requests()

        self.daemon.stop()  # fails unless varved exits, with status 0


class Journal(ProcessCase):
    """For systemd's journal, each line begins with its priority; see sd-daemon(3). systemd names
    its stream in JOURNAL_STREAM, by device and inode."""

    def setUp(self):
        self.daemon = Daemon(["--backup-dir", "nowhere"])  # causes a warning
        self.addCleanup(self.daemon.remove)
        with open(self.daemon.log_path, "wb") as file:
            info = os.fstat(file.fileno())
        self.own_stream = "%d:%d" % (info.st_dev, info.st_ino)

    def prefixes_and_levels_of_a_run(self, journal_stream):
        self.daemon.env = {"JOURNAL_STREAM": journal_stream}
        self.daemon.start()
        self.daemon.stop()
        return set(re.findall(r"(?m)^(\S*?)20\d\d-\S+ (\w+) ", self.daemon.log()))

    def test_lines_for_the_journal_begin_with_their_syslog_priority(self):
        found = self.prefixes_and_levels_of_a_run(journal_stream=self.own_stream)

        self.assertEqual(found, {("<6>", "info"), ("<4>", "warning")})

    def test_lines_have_no_priority_if_journal_stream_names_another_stream(self):
        found = self.prefixes_and_levels_of_a_run(journal_stream="1:" + self.own_stream)

        self.assertEqual(found, {("", "info"), ("", "warning")})

    def test_an_error_in_the_settings_reaches_the_journal_with_the_priority_of_an_error(self):
        self.daemon.args = ["--log-level", "loud"]
        self.daemon.env = {"JOURNAL_STREAM": self.own_stream}

        self.daemon.start(wait=False)

        self.assertEqual(self.daemon.wait_for_exit(), VarvedExit.BAD_SETTINGS)
        self.assertRegex(self.daemon.log(), r"\A<3>varved: --log-level: .*\n\Z")


class Refusals(AccessCase):
    # A slow request would get a second line, at any log level.
    args = ("--http-threads", "1", "--log-level", "error", "--slow-request", "1h")

    def test_refusals_beyond_the_rate_limit_of_the_log_are_counted_in_a_warning(self):
        refusals = 100  # the log takes 20 in 10 s

        for _ in range(refusals):
            self.assertEqual(self.daemon.request("POST", "/admin/flush").status, 401)
        self.daemon.stop()  # completes the log

        summary = "similar rejections were not logged: missing_token\n"
        self.assertRegex(self.daemon.log(), r" warning \d+ more " + summary)
        logged = self.daemon.log().count("outcome=unauthorized")
        unlogged = count_unlogged(self.daemon, summary)
        self.assertGreater(unlogged, 0)
        self.assertEqual(logged + unlogged, refusals)
