"""varve backup undo, which writes keys from a backup into a running server. It gets a token for
only the prefix user/."""

import concurrent.futures
import json
import os
import pty
import re
import signal
import subprocess
import time
import unittest.mock

import pytest

import harness
from buckets import BucketCase, format_utc, launcher_of, url_of
from cluster import LONG_TIMEOUTS, open_site, shard, start_groups
from exit_status import VarveExit
from harness import b64
from offsite_case import wait_until_later_than
from programs import run_varve, varve_path
from tokens import digest, write_private

LONG_TTL_MS = 10**9


def item(value):
    """A key without an expiry, as `content` has it."""
    return b64(value), None


class UndoCase(BucketCase):
    def setUp(self):
        super().setUp()
        self.tokens = self.dir / "tokens"
        write_private(
            self.tokens,
            "ops read,write,admin,backup %s\napp read,write %s prefix=user/\n"
            % (digest("ops"), digest("app")),
        )
        self.let_undo_use_the_token("app")
        (self.dir / "tmp").mkdir()
        self.env = {"VARVE_CLIENT_TOKEN": "ops", "TMPDIR": str(self.dir / "tmp")}
        self.use_encryption()
        self.nodes = self.start_nodes()

    def tearDown(self):
        self.assertEqual(os.listdir(self.dir / "tmp"), [], "undo has left a temporary store")

    def let_undo_use_the_token(self, token):
        write_private(self.dir / "token", token)

    def request(self, method, target, body=None):
        """Sends a request that must succeed."""
        response = self.nodes[-1].request(method, target, body, [("Authorization", "Bearer ops")])
        self.assertLess(response.status, 300, response)
        return response

    def put(self, keys, value, **more):
        ops = [{"op": "put", "key": key, "value": b64(value), **more} for key in keys]
        self.request("POST", "/kv/batch", {"ops": ops})

    def content(self):
        """Returns {key: (value in base64, expiry)} of the server."""
        done = run_varve(
            url_of(*self.nodes), "export", env=self.env, launcher=launcher_of(self.nodes[0])
        )
        self.assertEqual(done.returncode, VarveExit.OK, done.stderr)
        return {
            line["key"]: (line["value"], line.get("expires_at"))
            for line in map(json.loads, done.stdout.splitlines()[:-1])
        }

    def back_up(self):
        """Runs `varve backup to` until the bucket has the present state. Returns its revision."""
        sender = self.start_backup(self.nodes)
        revision = sender.until(self.spans)[0]["last_revision"]
        sender.stop()
        return revision

    def start_undo(self, *args, stdin=subprocess.DEVNULL):
        with open(self.dir / "stderr", "wb") as stderr:
            process = subprocess.Popen(
                [
                    *launcher_of(self.nodes[0]),
                    varve_path(),
                    "--url",
                    url_of(*self.nodes),
                    "--json",
                    "--token-file",
                    self.dir / "token",
                    "backup",
                    "undo",
                    self.bucket,
                    *map(str, args),
                    *self.key_args,
                ],
                env=harness.clean_env(self.env),
                stdin=stdin,
                stdout=subprocess.PIPE,
                stderr=stderr,
            )
        self.addCleanup(process.kill)
        return process

    def undo_stderr(self):
        """The messages of the latest undo."""
        return (self.dir / "stderr").read_text()

    def wait_for_undo(self, process, code=VarveExit.OK):
        """Returns its summary, which has the numbers of keys."""
        output = process.communicate(timeout=harness.WAIT_TIMEOUT_S)[0]
        self.assertEqual(process.returncode, code, (process.args, self.undo_stderr()))
        self.assertNotRegex(self.undo_stderr(), harness.SANITIZER_REPORT)
        return json.loads(output) if output else None

    def undo(self, *args, code=VarveExit.OK):
        return self.wait_for_undo(self.start_undo(*args), code)

    def undo_from_single_backup(self, name_or_path, *args, code=VarveExit.OK):
        with unittest.mock.patch.multiple(self, bucket=name_or_path, key_args=[]):
            return self.undo("user/", "--yes", *args, code=code)

    def start_undo_until_its_question(self, *args):
        """Returns the process, which waits for a yes or no, and the descriptor for the answer."""
        keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, keyboard)
        process = self.start_undo(*args, stdin=terminal)
        os.close(terminal)
        harness.until(lambda: "[y/N]" in self.undo_stderr(), self.undo_stderr)
        return process, keyboard

    def let_the_clock_advance(self):
        """Gives the next write a later time than all so far. Returns a time between them, which
        holds only for a single server: a cluster's clock can trail this machine's."""
        now_ms = int(time.time() * 1000) + 1
        wait_until_later_than(now_ms)
        return format_utc(now_ms)

    def check_that_del_reports_revision_that_undoes_it(self):
        sender = self.start_backup(self.nodes)
        sender.until(self.spans)
        self.put(["user/a"], b"good")
        command = "del", "--prefix=user/", "--yes", "--json"
        done = run_varve(
            url_of(*self.nodes), *command, env=self.env, launcher=launcher_of(self.nodes[0])
        )
        self.assertEqual(done.returncode, VarveExit.OK, done.stderr)
        revision = json.loads(done.stdout)["revision_before"]
        sender.until(lambda: self.spans()[0]["last_revision"] > revision)

        self.undo("user/", "--until", str(revision), "--yes")

        self.assertEqual(self.content(), {"user/a": item(b"good")})

    def check_that_undo_refuses_a_time_whose_writes_the_bucket_lacks(
        self, keys=("user/price", "user/banned"), options=()
    ):
        """It would silently bring back an older value than that of the requested time."""
        price, banned = keys
        self.put([price], b"1")
        self.put([banned], b"1")
        backed_up, last_revision = self.content(), self.back_up()

        # The bucket lacks the following writes. That to another prefix does not matter.
        self.put(["other"], b"")
        self.let_the_clock_advance()
        self.put([price], b"2")
        unsent_ms = self.request("GET", "/kv/" + price).json()["modified_at_ms"]
        for key in (banned, price, "other"):
            self.request("DELETE", "/kv/" + key)

        self.undo(
            "user/",
            "--until",
            format_utc(unsent_ms),
            "--yes",
            *options,
            code=VarveExit.OTHER_FAILURE,
        )
        self.assertIn("accept that state with --until %d" % last_revision, self.undo_stderr())
        self.assertEqual(self.content(), {})

        # The bucket suffices up to the millisecond before that put, by the store's own clock.
        for until in (last_revision, format_utc(unsent_ms - 1)):
            summary = self.undo("user/", "--until", until, "--yes", *options)
            self.assertEqual((summary["written"], self.content()), (len(keys), backed_up))
            self.request("DELETE", "/kv?prefix=user/")

    def check_that_undo_keeps_what_others_write_while_it_runs(self):
        keys = ["user/%04d" % number for number in range(2000)]  # four of its batches
        beside_the_prefix = ["user", "user0"]
        self.put([*beside_the_prefix, *keys], b"good")
        self.put(keys[::7], b"good", ttl_ms=LONG_TTL_MS)
        expected, revision = self.content(), self.back_up()
        self.request("DELETE", "/kv?prefix=user")
        self.put([*keys[::2], "user/new"], b"bad")  # so half is changed, and half is missing

        process, keyboard = self.start_undo_until_its_question(
            "user/", "--until", revision, "--overwrite"
        )
        self.assertRegex(
            self.undo_stderr(), r"(?s)1000 missing.*user/0001.*1000 changed.*1 new.*user/new"
        )

        # Others write between the comparison and the answer, and then during undo's own writes.
        put_before, deleted_before, put_during = keys[:2], keys[2], keys[::15]
        self.put(put_before, b"newer")
        self.request("DELETE", "/kv/" + deleted_before)
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            writes = pool.map(lambda key: self.put([key], b"newer"), put_during)
            os.write(keyboard, b"y\n")
            list(writes)
        summary = self.wait_for_undo(process)

        for key in (*beside_the_prefix, deleted_before):
            del expected[key]
        expected |= dict.fromkeys(put_before + put_during, item(b"newer"))
        self.assertEqual(self.content(), expected | {"user/new": item(b"bad")})
        self.assertEqual(summary["written"] + summary["kept"], len(keys))


@pytest.mark.gate
class OneNode(UndoCase):
    def start_nodes(self):
        return [self.add_backup_dir(harness.Daemon(["--token-file", str(self.tokens)])).start()]

    def test_undo_keeps_what_others_write_while_it_runs(self):
        self.check_that_undo_keeps_what_others_write_while_it_runs()

    def test_undo_refuses_a_time_whose_writes_the_bucket_lacks(self):
        self.check_that_undo_refuses_a_time_whose_writes_the_bucket_lacks()

    def test_undo_takes_the_data_of_another_store_only_if_history_names_it(self):
        self.put(["user/a"], b"staging")
        until = "--until=%d" % self.back_up()
        staging = self.spans()[0]["history"]
        self.request("POST", "/admin/backup", {"name": "staging"})
        single_backup = self.nodes[0].backup_dir + "/staging"
        self.nodes = self.start_nodes()  # another store
        self.put(["user/a"], b"production")

        self.check_that_backups_of_staging_are_refused(until, single_backup, staging)
        self.check_that_the_servers_own_store_is_chosen_once_the_bucket_has_both(until)
        self.check_that_history_selects_staging(until, single_backup, staging)

    def check_that_backups_of_staging_are_refused(self, until, single_backup, staging):
        self.undo("user/", until, "--overwrite", "--yes", code=VarveExit.USAGE)
        self.assertIn("not a backup of this server", self.undo_stderr())

        self.undo_from_single_backup(single_backup, "--overwrite", code=VarveExit.USAGE)
        self.assertIn("--history " + staging, self.undo_stderr())

        self.assertEqual(self.content(), {"user/a": item(b"production")})

    def check_that_the_servers_own_store_is_chosen_once_the_bucket_has_both(self, until):
        self.start_backup(self.nodes).until(lambda: len(self.spans()) == 2)
        self.request("DELETE", "/kv/user/a")

        self.undo("user/", until, "--yes")

        self.assertEqual(self.content(), {"user/a": item(b"production")})

    def check_that_history_selects_staging(self, until, single_backup, staging):
        # The server cannot tell what has happened to another store after its bucket's end.
        self.undo(
            "user/",
            "--until=0s",
            "--history",
            staging,
            "--overwrite",
            "--yes",
            code=VarveExit.OTHER_FAILURE,
        )

        self.undo("user/", until, "--history", staging, "--overwrite", "--yes")

        self.assertEqual(self.content(), {"user/a": item(b"staging")})
        summary = self.undo_from_single_backup(single_backup, "--history", staging)
        self.assertEqual(summary["changed"], 0)

    def test_an_import_is_undone_although_its_keys_have_older_modification_times(self):
        """The time of the commit counts, and not the one that the key carries."""
        self.put(["user/a"], b"good")
        self.back_up()
        earlier_ms = int(time.time() * 1000)
        before_import = self.let_the_clock_advance()
        self.put(["user/a"], b"imported", modified_at_ms=earlier_ms)

        self.undo("user/", "--until", before_import, "--overwrite", "--yes")

        self.assertEqual(self.content(), {"user/a": item(b"good")})

    def test_import_reports_revision_that_undoes_it(self):
        self.put(["user/a"], b"good")
        sender = self.start_backup(self.nodes)
        sender.until(self.spans)
        done = run_varve(
            url_of(*self.nodes), "import", "--csv", "--json", given=b"user/a,bad\n", env=self.env
        )
        revision = json.loads(done.stdout)["revision_before"]
        sender.until(lambda: self.spans()[0]["last_revision"] > revision)

        self.undo("user/", "--until", str(revision), "--overwrite", "--yes")

        self.assertEqual(self.content(), {"user/a": item(b"good")})

    def test_del_reports_revision_that_undoes_it(self):
        self.check_that_del_reports_revision_that_undoes_it()

    def test_revision_beyond_bucket_suggests_waiting(self):
        self.put(["user/a"], b"sent")
        last_sent = self.back_up()
        self.put(["user/a"], b"not sent")

        self.undo("user/", "--until", str(last_sent + 1), "--yes", code=VarveExit.NO_SUCH_KEY)

        self.assertRegex(self.undo_stderr(), "may not have uploaded it yet.* try again shortly")

    def test_undo_reads_a_single_backup_from_its_directory(self):
        self.put(["user/a", "user/b"], b"good")
        good = self.content()
        self.request("POST", "/admin/backup", {"name": "monday"})
        directory = self.nodes[0].backup_dir + "/monday"
        self.request("DELETE", "/kv/user/a")

        # Such a backup has only one moment.
        self.undo_from_single_backup(directory, "--until=1", code=VarveExit.USAGE)
        summary = self.undo_from_single_backup(directory)

        self.assertEqual((summary["written"], self.content()), (1, good))

    def test_undo_downloads_a_single_backup_by_name_only_with_an_administrators_token(self):
        self.put(["user/a", "user/b"], b"good")
        good = self.content()
        self.request("POST", "/admin/backup", {"name": "monday"})
        self.request("DELETE", "/kv/user/b")

        self.undo_from_single_backup("monday", code=VarveExit.REFUSED)  # with the token for user/
        self.let_undo_use_the_token("ops")
        self.undo_from_single_backup("no-such-backup", code=VarveExit.NO_SUCH_KEY)
        summary = self.undo_from_single_backup("monday")

        self.assertEqual((summary["written"], self.content()), (1, good))

    def test_undo_restores_missing_keys_skips_expired_ones_and_overwrites_only_if_told(self):
        self.put(["user/gone", "user/changed", "user/same", "user/touched"], b"good")
        good = self.content()
        self.put(["user/brief"], b"good", ttl_ms=1500)
        expires_at = time.time() + 1.5
        self.back_up()
        harness.until(lambda: time.time() > expires_at)
        self.undo("user/", "--until=1ms")  # it prints the absolute time that this means
        moment = re.search(r"--until (\S+Z)", self.undo_stderr())[1]

        # The deleted key comes back, and the expired one does not.
        self.request("DELETE", "/kv/user/gone")
        self.assertEqual(self.undo("user/", "--until", moment, "--yes")["written"], 1)
        self.assertEqual(self.content(), good)

        self.check_that_changed_keys_need_overwrite(moment, good)

    def check_that_changed_keys_need_overwrite(self, moment, good):
        self.put(["user/changed"], b"bad")
        self.put(["user/touched"], b"good", ttl_ms=LONG_TTL_MS)  # only the expiry differs
        bad = self.content()

        self.undo("user/", "--until", moment, "--yes")
        self.assertEqual(self.content(), bad)

        for written in (2, 0):  # a second run finds nothing to do
            summary = self.undo("user/", "--until", moment, "--yes", "--overwrite")
            self.assertEqual((summary["until"], summary["written"]), (moment, written))
        self.assertEqual(self.content(), good)

    def test_a_value_that_is_too_large_for_a_batch_overwrites_no_newer_write_either(self):
        """In base64 these values exceed a request, so undo has to send each alone."""
        self.nodes[0].stop()
        self.nodes[0].args += ["--max-value-bytes=64KiB", "--max-body-bytes=65KiB"]
        self.nodes[0].start()
        for key in "abcd":
            self.request("PUT", "/raw/user/" + key, b"\xff" * 65536)
        good, revision = self.content(), self.back_up()
        self.request("DELETE", "/kv?prefix=user/")
        self.put(["user/a", "user/b"], b"bad")  # so a and b are changed, and c and d are missing

        process, keyboard = self.start_undo_until_its_question(
            "user/", "--until", revision, "--overwrite"
        )
        self.put(["user/b", "user/c"], b"newer")
        os.write(keyboard, b"y\n")
        self.wait_for_undo(process)

        self.assertEqual(
            self.content(), good | {"user/b": item(b"newer"), "user/c": item(b"newer")}
        )

    def test_undo_writes_nothing_without_a_prefix_a_moment_the_right_and_consent(self):
        self.put(["user/a", "users"], b"good")
        until = "--until=%d" % self.back_up()
        self.request("DELETE", "/kv?prefix=user")

        without_prefix = ["", until, "-y"], [until, "-y"], ["==", "--key64", until, "-y"]
        without_moment = ["user/", "-y"], ["user/", "--until=", "-y"], ["user/", "--until=x", "-y"]
        for args in (*without_prefix, *without_moment):
            self.undo(*args, code=VarveExit.USAGE)
        self.undo("user/", "--until=1h", "--yes", code=VarveExit.NO_SUCH_KEY)  # before the backup
        self.undo("user", until, "--yes", code=VarveExit.REFUSED)  # the token is only for user/
        self.check_that_undo_needs_consent("user/", until)

        self.assertEqual(self.content(), {})

    def check_that_undo_needs_consent(self, *args):
        self.undo(*args, code=VarveExit.USAGE)  # it has no terminal to ask on

        process, keyboard = self.start_undo_until_its_question(*args)
        os.write(keyboard, b"\n")  # the default is no
        self.wait_for_undo(process, code=VarveExit.USAGE)

        process, keyboard = self.start_undo_until_its_question(*args)
        process.send_signal(signal.SIGTERM)
        os.write(keyboard, b"y\n")  # too late
        self.wait_for_undo(process, code=VarveExit.INTERRUPTED)

    def test_only_a_key_that_undo_overwrites_gets_a_new_modification_time(self):
        """`curl -z` downloads a value only if its time is later than that of the local copy."""
        good_ms, bad_ms = 1_600_000_000_000, 1_700_000_000_000  # in 2020 and 2023
        self.put(["user/changed", "user/missing"], b"good", modified_at_ms=good_ms)
        revision = self.back_up()
        self.put(["user/changed"], b"bad", modified_at_ms=bad_ms)
        self.request("DELETE", "/kv/user/missing")

        self.undo("user/", "--until", revision, "--overwrite", "--yes")

        changed, missing = self.request("GET", "/kv/range?prefix=user/").json()["items"]
        self.assertGreater(changed["modified_at_ms"], bad_ms)
        self.assertEqual(missing["modified_at_ms"], good_ms)


class Cluster(UndoCase):
    def start_nodes(self):
        group = open_site(self).group("n", **LONG_TIMEOUTS, token_file=str(self.tokens))
        nodes = [self.add_backup_dir(node) for node in group.nodes]
        group.start()
        return nodes

    def test_del_reports_revision_that_undoes_it(self):
        self.check_that_del_reports_revision_that_undoes_it()

    def test_undo_keeps_what_others_write_while_it_runs(self):
        self.check_that_undo_keeps_what_others_write_while_it_runs()

    def test_undo_refuses_a_time_whose_writes_the_bucket_lacks(self):
        self.check_that_undo_refuses_a_time_whose_writes_the_bucket_lacks()


class Shards(UndoCase):
    """The store has the groups east and west. The bucket is that of east."""

    def start_nodes(self):
        site = open_site(self)
        self.groups = {
            name: self.add_backup_dir(
                site.group(name, 1, **LONG_TIMEOUTS, token_file=str(self.tokens)).nodes[0]
            )
            for name in ("east", "west")
        }
        start_groups(site.groups)
        shard(**self.groups)
        return [self.groups["east"]]

    def start_backup(self, daemons, *args):
        return super().start_backup(daemons, "--group=east", *args)

    def two_keys_of_east(self):
        """Finds them by trial. It leaves the store empty."""
        for number in range(20):
            self.put(["user/%d" % number], b"")
        page = self.request("GET", "/kv/range?prefix=user/&group=east").json()
        self.request("DELETE", "/kv?prefix=user/")
        return [found["key"] for found in page["items"]][:2]

    def test_undo_refuses_a_time_whose_writes_the_bucket_lacks(self):
        self.check_that_undo_refuses_a_time_whose_writes_the_bucket_lacks(
            keys=self.two_keys_of_east(), options=["--group=east"]
        )

    def test_undo_needs_the_name_of_the_group_whose_bucket_it_reads(self):
        key, _ = self.two_keys_of_east()
        self.put([key], b"good")
        until = "--until=%d" % self.back_up()  # of east
        self.request("DELETE", "/kv/" + key)

        self.undo("user/", until, "--yes", code=VarveExit.NO_SUCH_KEY)
        self.assertIn("--group", self.undo_stderr())
        self.undo("user/", until, "--yes", "--group=west", code=VarveExit.USAGE)
        self.assertEqual(self.content(), {})

        # With the right group, any node will do.
        self.nodes = [self.groups["west"]]
        self.undo("user/", until, "--yes", "--group=east")
        self.assertEqual(self.content(), {key: item(b"good")})
