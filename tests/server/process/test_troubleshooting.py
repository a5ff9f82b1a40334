"""The commands with which troubleshooting.md answers who did it, why it is slow, and what fills
the disk. tests/slow/system/second_day.sh runs them under a real systemd."""

import os
import re
import subprocess

import pytest

from harness import RAW, TOP, Daemon, ProcessCase, clean_env
from nemesis import ALWAYS, Switches
from programs import varve_path
from tokens import TOKENS, bearer, token_lines, write_private

pytestmark = pytest.mark.gate

STAND_INS = """sudo() { "$@"; }
journalctl() { cat "$LOG"; }
systemctl() { [ "$*" = "reload varved" ] && kill -HUP "$PID"; }
varve() { "$PROGRAM" "$@"; }
"""


class Questions(ProcessCase):
    def setUp(self):
        self.daemon = daemon = Daemon()
        self.addCleanup(daemon.remove)
        self.switches = Switches(daemon.dir)
        os.mkdir(daemon.data_dir + "-backups")
        write_private(daemon.dir + "/varved.conf", "slow_request = 50ms\n")
        write_private(daemon.dir + "/tokens", token_lines(TOKENS))
        daemon.env = self.switches.env()
        daemon.args += ["--config", daemon.dir + "/varved.conf", "--token-file",
                        daemon.dir + "/tokens", "--backup-dir", daemon.data_dir + "-backups"]
        daemon.start()

    def request(self, token, method, target, body=None):
        answer = self.daemon.request(method, target, body, bearer(token) + RAW * (method == "PUT"))
        self.assertLess(answer.status, 300, answer)

    def commands(self, heading):
        page = (TOP / "config/guides/troubleshooting.md").read_text(encoding="utf-8")
        return re.findall(r"(?m)^ *\$ (.*)", page.split("\n## %s\n" % heading)[1].split("\n## ")[0])

    def output(self, command):
        daemon = self.daemon
        command = command.replace("/etc/varve", daemon.dir)
        command = command.replace("/var/lib/private/varve", daemon.data_dir)
        env = {"LOG": daemon.log_path, "PID": str(daemon.process.pid), "PROGRAM": varve_path(),
               "VARVE_URL": daemon.url,
               "VARVE_CLIENT_TOKEN": TOKENS["root"][1]}
        return subprocess.run(["sh", "-c", STAND_INS + command], env=clean_env(env), text=True,
                              stdout=subprocess.PIPE, check=False).stdout

    def wait_for(self, command, pattern):
        self.daemon.until(lambda: re.search(pattern, self.output(command)), command)

    def test_who_did_it(self):
        find_range, turn_on, reload, find_key = self.commands("Who changed or deleted a key")
        self.request("both", "DELETE", "/kv?prefix=invoice/")
        self.wait_for(find_range, r"token=both peer=127\.0\.0\.1:.* prefix=invoice/")

        self.output(turn_on + " && " + reload)
        self.daemon.wait_for_log_lines("reload: done")
        self.request("both", "DELETE", "/kv/invoice/77")
        self.request("writer", "DELETE", "/kv/invoice/7")
        self.wait_for(find_key, r"\A.* method=DELETE .* token=writer peer=127.* revision=3 .*\n\Z")

    def test_why_is_it_slow(self):
        by_token, last = self.commands("Why is it slow")
        self.switches.set("sync_slow", ALWAYS)
        self.request("writer", "PUT", "/raw/reports/1", b"")
        self.wait_for(by_token, "1 method=PUT target=/raw/:key token=writer\n")
        self.wait_for(last, r"duration_us=\d{6,} .* key=reports/\*\n")

    def test_what_fills_the_disk(self):
        free, folders, backups, keys, some_keys = self.commands("What fills the disk")
        self.request("both", "PUT", "/raw/session:1", bytes(100000))
        self.request("root", "POST", "/admin/backup", {"name": "monday"})
        self.assertIn("%", self.output(free))
        self.assertRegex(self.output(folders), r"\d.*/data\n\d.*/data-backups\n")
        self.assertRegex(self.output(backups), r"monday .* \d+")
        self.assertRegex(self.output(keys), r"100009 +1 +\(in no folder\)")
        self.assertRegex(self.output(some_keys), r"100009 +1 +session:")
