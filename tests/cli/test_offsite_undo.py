"""varve backup undo, with a token for only the prefix user/."""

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
from programs import run_varve, varve_path
from tokens import digest, write_private


class UndoCase(BucketCase):
    def setUp(self):
        super().setUp()
        self.tokens = self.dir / "tokens"
        write_private(self.tokens,
                      "ops read,write,admin,backup %s\napp read,write %s prefix=user/\n"
                      % (digest("ops"), digest("app")))
        write_private(self.dir / "app", "app")
        (self.dir / "tmp").mkdir()
        self.env = {"VARVE_CLIENT_TOKEN": "ops", "TMPDIR": str(self.dir / "tmp")}
        self.use_encryption()
        self.nodes = self.start_nodes()

    def tearDown(self):
        self.assertEqual(os.listdir(self.dir / "tmp"), [])

    def ask(self, method, target, body=None):
        answer = self.nodes[-1].request(method, target, body, [("Authorization", "Bearer ops")])
        self.assertLess(answer.status, 300, answer)
        return answer

    def put(self, keys, value, **more):
        ops = [{"op": "put", "key": key, "value": b64(value), **more} for key in keys]
        return int(self.ask("POST", "/kv/batch", {"ops": ops}).header("X-Varve-Revision"))

    def content(self):
        """{key: (value in base64, expiry)}"""
        done = run_varve(url_of(*self.nodes), "export", env=self.env,
                         launcher=launcher_of(self.nodes[0]))
        self.assertEqual(done.returncode, 0, done.stderr)
        return {item["key"]: (item["value"], item.get("expires_at"))
                for item in map(json.loads, done.stdout.splitlines()[:-1])}

    def back_up(self):
        """Returns the revision."""
        sender = self.start_backup(self.nodes)
        revision = sender.until(self.spans)[0]["last_revision"]
        sender.stop()
        return revision

    def start_undo(self, *args, stdin=subprocess.DEVNULL):
        with open(self.dir / "said", "wb") as said:
            process = subprocess.Popen(
                [*launcher_of(self.nodes[0]), varve_path(), "--url", url_of(*self.nodes), "--json",
                 "--token-file", self.dir / "app", "backup", "undo", self.bucket, *map(str, args),
                 *self.key_args],
                env=harness.clean_env(self.env), stdin=stdin, stdout=subprocess.PIPE, stderr=said)
        self.addCleanup(process.kill)
        return process

    def said(self):
        return (self.dir / "said").read_text()

    def finish(self, process, code=0):
        output = process.communicate(timeout=harness.WAIT_TIMEOUT_S)[0]
        self.assertEqual(process.returncode, code, self.said())
        self.assertNotRegex(self.said(), harness.SANITIZER_REPORT)
        return json.loads(output) if output else None

    def undo(self, *args, code=0):
        return self.finish(self.start_undo(*args), code)

    def undo_single(self, backup, *args, code=0):
        """Undoes from the single backup with this name or path."""
        with unittest.mock.patch.multiple(self, bucket=backup, key_args=[]):
            return self.undo("user/", "--yes", *args, code=code)

    def let_the_clock_advance(self):
        """Gives the next write a later time than all so far. Returns a time between them, which
        holds only for a single server: a cluster's clock can trail this machine's."""
        now_ms = int(time.time() * 1000) + 1
        harness.until(lambda: time.time() * 1000 > now_ms + 2)
        return format_utc(now_ms)

    def check_lagging_bucket(self, keys=("user/price", "user/banned"), *args):
        price, banned = keys
        self.put([price], b"1")
        self.put([banned], b"1")
        old, revision = self.content(), self.back_up()

        # Writes to other keys do not matter.
        self.put(["other"], b"")
        self.let_the_clock_advance()
        self.put([price], b"2")

        # The bucket suffices up to the millisecond before that put, by the store's own clock.
        unsent_ms = self.ask("GET", "/kv/" + price).json()["modified_at_ms"]
        reached, unsent = format_utc(unsent_ms - 1), format_utc(unsent_ms)
        self.ask("DELETE", "/kv/" + banned)
        self.ask("DELETE", "/kv/" + price)
        self.ask("DELETE", "/kv/other")

        self.undo("user/", "--until", unsent, "--yes", *args, code=VarveExit.OTHER_FAILURE)
        self.assertIn("accept that state with --until %d" % revision, self.said())
        self.assertEqual(self.content(), {})
        for until in (revision, reached):
            self.assertEqual(self.undo("user/", "--until", until, "--yes", *args)["written"], 2)
            self.assertEqual(self.content(), old)
            self.ask("DELETE", "/kv?prefix=user/")

    def at_question(self, *args):
        """Returns the waiting process, and the descriptor for the answer."""
        keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, keyboard)
        process = self.start_undo(*args, stdin=terminal)
        os.close(terminal)
        harness.until(lambda: "[y/N]" in self.said(), self.said)
        return process, keyboard

    def check_beside_a_writer(self):
        keys = ["user/%04d" % number for number in range(2000)]
        self.put(["user", "user0", *keys], b"good")
        self.put(keys[::7], b"good", ttl_ms=10 ** 9)
        expected, revision = self.content(), self.back_up()
        self.ask("DELETE", "/kv?prefix=user")
        self.put([*keys[::2], "user/new"], b"bad")

        # The writer begins between the comparison and the answer, and continues during the writes.
        process, keyboard = self.at_question("user/", "--until", revision, "--overwrite")
        self.assertRegex(self.said(), r"(?s)1000 missing.*user/0001.*1000 changed.*1 new.*user/new")
        self.put(keys[:2], b"newer")
        self.ask("DELETE", "/kv/" + keys[2])
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            writes = pool.map(lambda key: self.put([key], b"newer"), keys[::15])
            os.write(keyboard, b"y\n")
            list(writes)
        result = self.finish(process)

        for key in ("user", "user0", keys[2]):
            del expected[key]
        expected |= dict.fromkeys(keys[:2] + keys[::15], (b64(b"newer"), None))
        self.assertEqual(self.content(), expected | {"user/new": (b64(b"bad"), None)})
        self.assertEqual(result["written"] + result["kept"], 2000)


@pytest.mark.gate
class OneNode(UndoCase):
    def start_nodes(self):
        return [self.add_backup_dir(harness.Daemon(["--token-file", str(self.tokens)])).start()]

    def test_beside_a_writer(self):
        self.check_beside_a_writer()

    def test_a_lagging_bucket(self):
        self.check_lagging_bucket()

    def test_another_store(self):
        self.put(["user/a"], b"staging")
        until = "--until=%d" % self.back_up()
        staging = self.spans()[0]["history"]
        self.ask("POST", "/admin/backup", {"name": "staging"})
        single = self.nodes[0].backup_dir + "/staging"
        self.nodes = self.start_nodes()
        self.put(["user/a"], b"production")

        self.undo("user/", until, "--overwrite", "--yes", code=VarveExit.USAGE)
        self.assertIn("not a backup of this server", self.said())
        self.undo_single(single, "--overwrite", code=VarveExit.USAGE)
        self.assertIn("--history " + staging, self.said())
        self.assertEqual(self.content(), {"user/a": (b64(b"production"), None)})

        # Once the bucket has both stores, the server's own is meant.
        sender = self.start_backup(self.nodes)
        sender.until(lambda: len(self.spans()) == 2)
        self.ask("DELETE", "/kv/user/a")
        self.undo("user/", until, "--yes")
        self.assertEqual(self.content(), {"user/a": (b64(b"production"), None)})

        # The server cannot tell what has happened to another store after its bucket's end.
        self.undo("user/", "--until=0s", "--history", staging, "--overwrite", "--yes",
                  code=VarveExit.OTHER_FAILURE)
        self.undo("user/", until, "--history", staging, "--overwrite", "--yes")
        self.assertEqual(self.content(), {"user/a": (b64(b"staging"), None)})
        self.assertEqual(self.undo_single(single, "--history", staging)["changed"], 0)

    def test_an_import_that_keeps_older_times_is_undone(self):
        self.put(["user/a"], b"good")
        self.back_up()
        written = time.time()
        moment = self.let_the_clock_advance()
        self.put(["user/a"], b"imported", modified_at_ms=int(written * 1000))
        self.undo("user/", "--until", moment, "--overwrite", "--yes")
        self.assertEqual(self.content(), {"user/a": (b64(b"good"), None)})

    def test_a_single_backup(self):
        self.put(["user/a", "user/b"], b"good")
        good = self.content()
        self.ask("POST", "/admin/backup", {"name": "monday"})
        directory = self.nodes[0].backup_dir + "/monday"
        self.ask("DELETE", "/kv/user/a")
        self.undo_single(directory, "--until=1", code=VarveExit.USAGE)
        self.assertEqual(self.undo_single(directory)["written"], 1)

        # Only a token for backups may download one.
        self.ask("DELETE", "/kv/user/b")
        self.undo_single("monday", code=VarveExit.REFUSED)
        write_private(self.dir / "app", "ops")
        self.undo_single("tuesday", code=VarveExit.NO_SUCH_KEY)
        self.assertEqual(self.undo_single("monday")["written"], 1)
        self.assertEqual(self.content(), good)

    def test_changed_keys_need_overwrite_and_expired_ones_are_skipped(self):
        self.put(["user/gone", "user/changed", "user/same", "user/touched"], b"good")
        good = self.content()
        self.put(["user/brief"], b"good", ttl_ms=1500)
        expiry = time.time() + 1.5
        self.back_up()
        harness.until(lambda: time.time() > expiry)
        self.undo("user/", "--until=1ms")
        moment = re.search(r"--until (\S+Z)", self.said())[1]
        self.ask("DELETE", "/kv/user/gone")
        self.assertEqual(self.undo("user/", "--until", moment, "--yes")["written"], 1)
        self.assertEqual(self.content(), good)

        self.put(["user/changed"], b"bad")
        self.put(["user/touched"], b"good", ttl_ms=10 ** 9)
        bad = self.content()
        self.undo("user/", "--until", moment, "--yes")
        self.assertEqual(self.content(), bad)
        for written in (2, 0):
            result = self.undo("user/", "--until", moment, "--yes", "--overwrite")
            self.assertEqual((result["until"], result["written"]), (moment, written))
        self.assertEqual(self.content(), good)

    def test_a_value_that_is_too_large_for_a_batch_keeps_its_condition(self):
        self.nodes[0].stop()
        self.nodes[0].args += ["--max-value-bytes=64KiB", "--max-body-bytes=65KiB"]
        self.nodes[0].start()
        for key in "abcd":
            self.ask("PUT", "/raw/user/" + key, b"\xff" * 65536)
        good, revision = self.content(), self.back_up()
        self.ask("DELETE", "/kv?prefix=user/")
        self.put(["user/a", "user/b"], b"bad")

        process, keyboard = self.at_question("user/", "--until", revision, "--overwrite")
        self.put(["user/b", "user/c"], b"newer")
        os.write(keyboard, b"y\n")
        self.finish(process)
        self.assertEqual(self.content(),
                         good | dict.fromkeys(["user/b", "user/c"], (b64(b"newer"), None)))

    def test_nothing_is_written_without_a_prefix_a_moment_the_right_and_consent(self):
        self.put(["user/a", "users"], b"good")
        until = "--until=%d" % self.back_up()
        self.ask("DELETE", "/kv?prefix=user")
        for args in (["", until, "-y"], [until, "-y"], ["==", "--key64", until, "-y"],
                     ["user/", "-y"], ["user/", "--until=", "-y"], ["user/", "--until=x", "-y"],
                     ["user/", until]):
            self.undo(*args, code=VarveExit.USAGE)
        self.undo("user", until, "--yes", code=VarveExit.REFUSED)
        self.undo("user/", "--until=1h", "--yes", code=VarveExit.NO_SUCH_KEY)

        process, keyboard = self.at_question("user/", until)
        os.write(keyboard, b"\n")
        self.finish(process, 2)
        process, keyboard = self.at_question("user/", until)
        process.send_signal(signal.SIGTERM)
        os.write(keyboard, b"y\n")
        self.finish(process, 130)
        self.assertEqual(self.content(), {})


class Cluster(UndoCase):
    def start_nodes(self):
        group = open_site(self).group("n", **LONG_TIMEOUTS, token_file=str(self.tokens))
        nodes = [self.add_backup_dir(node) for node in group.nodes]
        group.start()
        return nodes

    def test_beside_a_writer(self):
        self.check_beside_a_writer()

    def test_a_lagging_bucket(self):
        self.check_lagging_bucket()


class Shards(UndoCase):
    def start_nodes(self):
        site = open_site(self)
        self.groups = {
            name: self.add_backup_dir(site.group(name, 1, **LONG_TIMEOUTS,
                                                 token_file=str(self.tokens)).nodes[0])
            for name in ("east", "west")}
        start_groups(site.groups)
        shard(**self.groups)
        return [self.groups["east"]]

    def keys_of_east(self):
        keys = ["user/%d" % number for number in range(20)]
        for key in keys:
            self.put([key], b"")
        page = self.ask("GET", "/kv/range?prefix=user/&group=east").json()
        self.ask("DELETE", "/kv?prefix=user/")
        return [item["key"] for item in page["items"]][:2]

    def test_a_lagging_bucket(self):
        self.check_lagging_bucket(self.keys_of_east(), "--group=east")

    def test_the_bucket_must_be_that_of_the_group(self):
        key, _ = self.keys_of_east()
        self.put([key], b"good")
        until = "--until=%d" % self.back_up()
        self.ask("DELETE", "/kv/" + key)

        self.undo("user/", until, "--yes", code=VarveExit.REFUSED)
        self.assertIn("group", self.said())
        self.undo("user/", until, "--yes", "--group=west", code=VarveExit.USAGE)
        self.assertEqual(self.content(), {})

        # Any node will do.
        self.nodes = [self.groups["west"]]
        self.undo("user/", until, "--yes", "--group=east")
        self.assertEqual(self.content(), {key: (b64(b"good"), None)})
