"""Commands that run for long continue with the new token in their token file, and with the new
certificate in their CA file."""

import json
import os
import pathlib
import signal
import subprocess

import pytest

from exit_status import VarveExit
from harness import RAW, WAIT_TIMEOUT_S, clean_env, until
from programs import varve_path
from tokens import TOKENS, AccessCase, bearer_token, digest, token_lines, write_private

SCOPES = "read,write,backup"
PAST = "2020-01-01T00:00:00.000Z"


class Renewal(AccessCase):
    """The commands begin with the token "old". The server also accepts the token "new"."""

    tokens = TOKENS | {"old": (SCOPES, "old"), "new": (SCOPES, "new")}

    def setUp(self):
        super().setUp()
        self.dir = pathlib.Path(self.daemon.dir)
        self.token_file, self.output = self.dir / "client.token", self.dir / "output"
        write_private(self.token_file, "old\n")

    def start_varve(self, *args):
        options = ["--url", self.daemon.url, "--token-file", self.token_file]
        with open(self.output, "wb") as output:
            process = subprocess.Popen(
                [varve_path(), *options, *args],
                env=clean_env({"VARVE_CACERT": self.daemon.certificate}),
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
            )
        self.enterContext(process)
        self.addCleanup(process.kill)
        return process

    def wait_for_output(self, text):
        until(lambda: text in self.output.read_text(), self.output.read_text)

    def put(self, key):
        return self.request("root", "PUT", "/kv/" + key, b"", RAW).json()["revision"]

    def expire_old_token(self):
        others = {name: token for name, token in self.tokens.items() if name != "old"}
        expired = "old %s %s expires=%s\n" % (SCOPES, digest("old"), PAST)
        write_private(self.dir / "next", token_lines(others) + expired)
        os.replace(self.dir / "next", self.token_path)
        self.daemon.signal(signal.SIGHUP)
        until(lambda: self.daemon.request("GET", "/token", None, bearer_token("old")).status == 401)

    def start_watch(self):
        self.put("before")
        watch = self.start_varve("watch", "--initial")
        self.wait_for_output("before")
        return watch

    @pytest.mark.quick
    def test_watch_continues_with_the_new_token(self):
        self.start_watch()

        write_private(self.token_file, "new\n", mode=0o640)  # varve takes it at its start too
        self.expire_old_token()
        self.put("after")

        self.wait_for_output("after")

    def test_watch_without_a_new_token_exits_with_the_servers_reason(self):
        watch = self.start_watch()

        self.expire_old_token()

        self.assertEqual(watch.wait(WAIT_TIMEOUT_S), VarveExit.REFUSED)
        self.wait_for_output("the token expired at %s; the token file has no new token" % PAST)

    def test_watch_says_why_its_token_file_cannot_be_read_again(self):
        self.start_watch()

        self.token_file.unlink()
        self.expire_old_token()

        self.wait_for_output("has no new token: cannot be read: No such file or directory")

    def test_lock_is_released_with_the_new_token(self):
        lock = self.start_varve("lock", "job", "--ttl", "1h", "--", "sh", "-c", "echo held; cat")
        self.wait_for_output("held")

        write_private(self.token_file, "new\n")
        self.expire_old_token()
        lock.stdin.close()  # this ends the command

        self.assertEqual(lock.wait(WAIT_TIMEOUT_S), 0)
        self.assertEqual(self.request("root", "GET", "/kv/job").status, 404)

    def test_backup_reports_an_expired_token_and_continues_once_its_file_has_a_new_one(self):
        """The backup's threads work with copies of the command's client."""
        bucket = self.dir / "bucket"
        (self.dir / "backups").mkdir()
        self.daemon.stop()
        self.daemon.args += ["--backup-dir", self.dir / "backups"]
        self.daemon.start()
        self.start_varve("backup", "to", bucket, "--keep", "7d", "--interval", "1s")
        self.wait_for_output("sending the changes")

        self.expire_old_token()
        self.wait_for_output("the token expired at " + PAST)
        write_private(self.token_file, "new\n")
        revision = self.put("after")

        def bucket_has_the_put():
            command = [varve_path(), "backup", "ls", bucket, "--json"]
            listing = subprocess.run(command, env=clean_env(), capture_output=True, check=False)
            spans = json.loads(listing.stdout or "{}").get("spans", [])
            return any(span["last_revision"] >= revision for span in spans)

        until(bucket_has_the_put, self.output.read_text)

    def test_watch_trusts_a_certificate_that_was_added_to_its_ca_file_meanwhile(self):
        self.daemon.stop()
        self.daemon.use_tls()
        self.daemon.start()
        self.start_watch()

        self.daemon.stop()
        self.daemon.use_tls()  # a new certificate, in the file that is also the command's CA
        self.daemon.start()
        self.put("after")

        self.wait_for_output("after")
