"""The commands with which troubleshooting.md answers who did it, why it is slow, and what fills
the disk. tests/slow/system/second_day.sh runs them under a real systemd. Also checks the messages
that the page quotes."""

import errno
import os
import pathlib
import re
import subprocess
import unittest

import pytest

from harness import RAW, TOP, Daemon, ProcessCase, clean_env, varved_path
from nemesis import ALWAYS, Switches
from programs import varve_path
from tokens import TOKENS, bearer, token_lines, use_token_file, write_private

pytestmark = pytest.mark.gate

PAGE = TOP / "config/guides/troubleshooting.md"

# Functions of the shell that stand in for the programs of an installed system.
STAND_INS = """sudo() { "$@"; }
journalctl() { cat "$LOG"; }
systemctl() { [ "$*" = "reload varved" ] && kill -HUP "$PID"; }
varve() { "$PROGRAM" "$@"; }
"""


class Quotations(unittest.TestCase):
    # Code spans that are commands, settings, paths, or alert names rather than output.
    NOT_OUTPUT = re.compile(r"^(?:sudo|systemctl|iostat|varve) |^--|^Varve|[=/…]")

    def test_programs_contain_each_quoted_message(self):
        """Searches the executables, since many messages need a failing disk or a broken cluster."""
        directory = pathlib.Path(varved_path()).parent
        known = b"\0".join(
            [(directory / name).read_bytes() for name in ("varved", "varve", "varve-tool")]
            + [os.strerror(number).encode() for number in errno.errorcode]
        )
        prose = re.sub(r"(?s)```.*?```", "", PAGE.read_text(encoding="utf-8"))
        spans = {" ".join(span.split()) for span in re.findall(r"`([^`]+)`", prose)}
        quoted = {span for span in spans if not self.NOT_OUTPUT.search(span)}

        # A trailing number or colon comes from a format string.
        missing = {span for span in quoted if span.rstrip("0123456789:").encode() not in known}

        self.assertIn("Address already in use", quoted)
        self.assertEqual(missing, set())


class Questions(ProcessCase):
    def setUp(self):
        self.daemon = daemon = Daemon()
        self.addCleanup(daemon.remove)
        self.switches = Switches(daemon.dir)
        os.mkdir(daemon.data_dir + "-backups")
        write_private(daemon.dir + "/varved.conf", "slow_request = 50ms\n")
        use_token_file(daemon, token_lines(TOKENS))
        daemon.env = self.switches.env()
        daemon.args += [
            "--config",
            daemon.dir + "/varved.conf",
            "--backup-dir",
            daemon.data_dir + "-backups",
        ]
        daemon.start()

    def request(self, token, method, target, body=None):
        """The request must succeed."""
        content_type = RAW if method == "PUT" else []
        answer = self.daemon.request(method, target, body, bearer(token) + content_type)
        self.assertLess(answer.status, 300, answer)

    def commands_in_guide(self, heading):
        page = PAGE.read_text(encoding="utf-8")
        return re.findall(r"(?m)^ *\$ (.*)", page.split("\n## %s\n" % heading)[1].split("\n## ")[0])

    def run_command(self, command):
        """Runs a command of the guide on the test's daemon, and returns its output."""
        daemon = self.daemon
        command = command.replace("/etc/varve", daemon.dir)
        command = command.replace("/var/lib/private/varve", daemon.data_dir)
        env = {
            "LOG": daemon.log_path,
            "PID": str(daemon.process.pid),
            "PROGRAM": varve_path(),
            "VARVE_URL": daemon.url,
            "VARVE_CLIENT_TOKEN": TOKENS["root"][1],
        }
        return subprocess.run(
            ["sh", "-c", STAND_INS + command],
            env=clean_env(env),
            text=True,
            stdout=subprocess.PIPE,
            check=False,
        ).stdout

    def repeat_until_output_matches(self, command, pattern):
        self.daemon.until(lambda: re.search(pattern, self.run_command(command)), command)

    def test_the_commands_of_the_guide_find_who_deleted_a_range_or_a_key(self):
        find_range, reload, find_key = self.commands_in_guide("Who changed or deleted a key")

        # Range deletions are always logged.
        self.request("both", "DELETE", "/kv?prefix=invoice/")
        self.repeat_until_output_matches(
            find_range, r"token=both peer=127\.0\.0\.1:.* prefix=invoice/"
        )

        # Single keys are logged once that is turned on. The guide looks for invoice/7, so it must
        # print the third commit and nothing else.
        setting = re.search(r"`(request_log = \w+)`", PAGE.read_text(encoding="utf-8"))[1]
        write_private(self.daemon.dir + "/varved.conf", setting + "\n")
        self.run_command(reload)
        self.daemon.wait_for_log_lines("reload: done")
        self.request("both", "DELETE", "/kv/invoice/77")
        self.request("writer", "DELETE", "/kv/invoice/7")
        self.repeat_until_output_matches(
            find_key, r"\A.* method=DELETE .* token=writer peer=127.* revision=3 .*\n\Z"
        )

    def test_the_commands_of_the_guide_count_and_show_slow_requests(self):
        count_by_token, show_last = self.commands_in_guide("Why is it slow")
        self.switches.set("sync_slow", ALWAYS)  # each takes 100 ms, and slow_request is 50 ms

        self.request("writer", "PUT", "/raw/reports/1", b"")

        self.repeat_until_output_matches(
            count_by_token, "1 method=PUT target=/raw/:key token=writer\n"
        )
        self.repeat_until_output_matches(show_last, r"duration_us=\d{6,} .* key=reports/\*\n")

    def test_the_commands_of_the_guide_show_what_fills_the_disk(self):
        free, folders, backups, all_keys, one_prefix = self.commands_in_guide("What fills the disk")
        key, value = "session:1", bytes(100000)

        self.request("both", "PUT", "/raw/" + key, value)
        self.request("root", "POST", "/admin/backup", {"name": "monday"})

        self.assertIn("%", self.run_command(free))
        self.assertRegex(self.run_command(folders), r"\d.*/data\n\d.*/data-backups\n")
        self.assertRegex(self.run_command(backups), r"monday .* \d+")
        bytes_and_keys = "%d +1 +" % (len(key) + len(value))
        self.assertRegex(self.run_command(all_keys), bytes_and_keys + r"\(in no folder\)")
        self.assertRegex(self.run_command(one_prefix), bytes_and_keys + "session:")
