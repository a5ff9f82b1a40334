"""POST /admin/backup, and the content of backups."""

import concurrent.futures
import json
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import time
import unittest

import pytest

from buckets import forge_changes
from disks import SmallDisk
from harness import JSON, RAW, Case, Daemon, b64, clean_env, percent, require_built, varved_path
from programs import run_varve, run_varve_tool, varve_path
from tokens import token_lines, write_private

BAD_NAMES = ("", ".", "..", ".hidden", "a/b", "../a", "a b", "a\n", "ä", "a\0", "x" * 65,
             "a.partial", ".partial", "ls", "get", "rm", "to")


class Terminal(unittest.TestCase):
    def test_output_escapes_control_characters(self):
        for command in (("verify",), ("restore", "/nowhere/else")):
            result = run_varve_tool(command[0], "/nowhere/\x1b[2J\u202e", *command[1:])
            self.assertEqual(result.returncode, 3, result)
            self.assertIn(rb"/nowhere/\x1b[2J\xe2\x80\xae", result.stdout)
            self.assertEqual(result.stdout.count(b"\n"), 1)


@pytest.mark.quick
class Backup(Case):
    """The tests share a daemon with a backup directory."""

    @classmethod
    def setUpClass(cls):
        cls.dir = tempfile.TemporaryDirectory(prefix="varve-backup-")
        cls.addClassCleanup(cls.dir.cleanup)
        cls.backups = os.path.join(cls.dir.name, "backups")
        os.mkdir(cls.backups)
        if Case.daemon is not None:
            Case.daemon.stop()
            Case.daemon.remove()
        Case.daemon = Daemon(env={"VARVE_BACKUP_DIR": cls.backups}).start()

    def backup(self, name):
        return self.request("POST", "/admin/backup", {"name": name})

    def items(self, daemon):
        answer = daemon.request("GET", "/kv/range?limit=1000")
        self.assertEqual(answer.status, 200)
        return answer.json()["items"]

    def test_restored_store_has_the_reported_revision(self):
        self.batch([{"op": "put", "key": "%s%d" % (self.prefix, n), "value": b64(b"%d" % n)}
                    for n in range(100)])
        self.assertEqual(self.request("POST", "/admin/flush?wait=true").status, 200)
        self.put(self.key("raw"), bytes(range(256)))
        revision = self.delete(self.key("7"))
        before = self.items(self.daemon)
        answer = self.backup("whole-1.0_A")
        self.assertEqual(answer.status, 200, answer)
        self.put(self.key("later"), b"v")
        document = answer.json()
        self.assertEqual(sorted(document), ["bytes", "files", "history", "name", "revision"])
        self.assertEqual((document["name"], document["revision"]), ("whole-1.0_A", revision))
        path = os.path.join(self.backups, "whole-1.0_A")
        verified = run_varve_tool("verify", path)
        self.assertEqual(verified.returncode, 0, verified)

        restored = Daemon()
        try:
            drill = run_varve_tool("drill", path, restored.data_dir)
            self.assertEqual(drill.returncode, 0, drill)
            self.assertFalse(os.path.exists(restored.data_dir))
            os.mkdir(restored.data_dir)
            self.assertEqual(run_varve_tool("drill", path, restored.data_dir).returncode, 0)
            self.assertEqual(os.listdir(restored.data_dir), [])
            result = run_varve_tool("restore", path, restored.data_dir)
            self.assertEqual(result.returncode, 0, result)
            restored.start()
            self.assertEqual(self.items(restored), before)
            self.check_revisions_differ(restored)
            restored.stop()
        finally:
            restored.remove()

    def check_revisions_differ(self, restored):
        """ETags and revisions of one store never match in the other one."""
        histories = [daemon.request("GET", "/stats").json()["store"]["history"]
                     for daemon in (self.daemon, restored)]
        self.assertNotEqual(*histories)
        path = "/kv/" + percent(self.key("doc"))
        raw = [("Content-Type", "application/octet-stream")]
        tags = [daemon.request("PUT", path, b"text", raw).header("ETag")
                for daemon in (self.daemon, restored)]
        self.assertNotEqual(*tags)
        for daemon, tag in ((self.daemon, tags[1]), (restored, tags[0])):
            fresh = daemon.request("GET", path + "?raw", headers=[("If-None-Match", tag)])
            self.assertEqual(fresh.status, 200)
            stale = daemon.request("PUT", path, b"old client", raw + [("If-Match", tag)])
            self.assertEqual(stale.status, 412)

    def test_files_and_bytes_are_those_on_disk(self):
        self.put(self.key(), b"v" * 100000)
        document = self.backup("counted").json()
        path = os.path.join(self.backups, "counted")
        files = [os.path.join(path, name) for name in os.listdir(path)]
        listed = [file for file in files if os.path.getsize(file) > 0]
        self.assertEqual(document["files"], len(listed) - 1, listed)  # without the list itself
        self.assertGreaterEqual(document["bytes"], 100000)
        self.assertLessEqual(document["bytes"], sum(map(os.path.getsize, listed)))

    def test_existing_name_is_a_conflict(self):
        self.assertEqual(self.backup("twice").status, 200)
        inside = sorted(os.listdir(os.path.join(self.backups, "twice")))
        problem = self.assert_rejected_but_open("POST", "/admin/backup", 409, {"name": "twice"},
                                                code="conflict")
        self.assertIn("name", problem["detail"])
        self.assertEqual(sorted(os.listdir(os.path.join(self.backups, "twice"))), inside)
        self.assertEqual(self.backup("twice-more").status, 200)

    def test_invalid_names(self):
        before = sorted(os.listdir(self.backups))
        for name in BAD_NAMES:
            problem = self.assert_rejected_but_open("POST", "/admin/backup", 400, {"name": name},
                                                    code="invalid_body", names="name")
            self.assertEqual([error["pointer"] for error in problem["errors"]], ["/name"])
        self.assertEqual(sorted(os.listdir(self.backups)), before)
        self.assertEqual(os.listdir(self.dir.name), ["backups"])

    def test_names_at_the_limits(self):
        for name in ("x" * 64, "-", "_", "9", "a..", "partial", "a.partial.b"):
            self.assertEqual(self.backup(name).status, 200, name)

    def test_invalid_bodies(self):
        for body, code in (("", "invalid_json"), ("[]", "invalid_json"), ("{", "invalid_json"),
                           ('{"name":"a","name":"b"}', "invalid_json"), ("{}", "invalid_body"),
                           ('{"name":1}', "invalid_body"), ('{"name":null}', "invalid_body"),
                           ('{"name":"a","colour":"blue"}', "invalid_body"),
                           ('{"name":"a"} x', "invalid_json")):
            self.assert_rejected_but_open("POST", "/admin/backup", 400, body, JSON, code=code)

    def test_null_for_salvage(self):
        answer = self.request("POST", "/admin/backup", {"name": "with-null", "salvage": None})
        self.assertEqual(answer.status, 200, answer)

    def test_invalid_requests(self):
        body = json.dumps({"name": "never"})
        self.assert_rejected("POST", "/admin/backup", 415, body, [("Content-Type", "text/plain")])
        self.assert_rejected("POST", "/admin/backup?colour=1", 400, body, JSON, names="colour")
        self.assert_rejected("POST", "/admin/backup", 411)
        problem = self.assert_rejected("GET", "/admin/backup", 405)
        self.assertEqual(problem["code"], "method_not_allowed")
        self.assertFalse(os.path.exists(os.path.join(self.backups, "never")))

    def test_unfinished_backup_is_removed(self):
        """What a crash leaves of a backup. A complete backup cannot have such a name."""
        self.assertEqual(self.backup("model").status, 200)
        os.rename(os.path.join(self.backups, "model"), os.path.join(self.backups, "left.partial"))
        with open(os.path.join(self.backups, "left.partial", "STAGED"), "wb"):
            pass  # this marker stays in a backup until it has its name
        self.assertEqual(self.backup("left").status, 200)
        self.assertFalse(os.path.exists(os.path.join(self.backups, "left.partial")))


@pytest.mark.quick
class NoFolder(unittest.TestCase):
    def answer(self, env):
        daemon = Daemon(env=env)
        try:
            daemon.start()
            answer = daemon.request("POST", "/admin/backup", {"name": "a"})
            daemon.stop()
            return answer, daemon.log()
        finally:
            daemon.remove()

    def test_without_a_backup_directory(self):
        answer, _ = self.answer({})
        self.assertEqual((answer.status, answer.json()["code"]), (409, "no_backup_dir"))
        self.assertIn("backup_dir", answer.json()["detail"])

    def test_missing_backup_directory(self):
        """The log names the directory, the response does not."""
        with tempfile.TemporaryDirectory() as folder:
            missing = os.path.join(folder, "missing")
            answer, log = self.answer({"VARVE_BACKUP_DIR": missing})
            self.assertEqual((answer.status, answer.json()["code"]), (503, "backup_failed"))
            self.assertNotIn(folder, answer.body.decode())
            self.assertIn(missing, log)
            self.assertFalse(os.path.exists(missing))

    def test_unwritable_backup_directory_is_reported_at_the_start(self):
        daemon = Daemon(["--backup-dir", "/proc/sys"])  # not even root may write there
        self.addCleanup(daemon.remove)
        daemon.start()
        daemon.wait_for_log_lines("backup_dir = /proc/sys cannot be used")


class DamagedStore(unittest.TestCase):
    def test_salvage_copies_undamaged_data(self):
        with tempfile.TemporaryDirectory() as folder:
            daemon = Daemon(env={"VARVE_BACKUP_DIR": folder}).start()
            self.addCleanup(daemon.remove)
            self.assertEqual(daemon.request("PUT", "/kv/a", {"value": b64(b"1")}).status, 200)
            self.assertEqual(daemon.request("POST", "/admin/flush?wait=true").status, 200)
            table, = (name for name in os.listdir(daemon.data_dir) if name.endswith(".sst"))
            with open(os.path.join(daemon.data_dir, table), "r+b") as file:
                file.seek(32)  # the first block, behind the header
                file.write(bytes(8))
            answer = daemon.request("POST", "/admin/backup", {"name": "whole"})
            self.assertEqual((answer.status, answer.json()["code"]), (500, "corruption"))
            self.assertIn("salvage", answer.json()["detail"])
            daemon.wait_for_log_lines("%s/%s" % (daemon.data_dir, table))
            until = time.monotonic() + 30
            while answer.status == 500 and time.monotonic() < until:  # until the damage is known
                answer = daemon.request("POST", "/admin/backup", {"name": "part", "salvage": True})
            self.assertEqual((answer.status, answer.json()["tables_damaged"]), (200, 1))

            self.assertEqual(daemon.request("PUT", "/kv/b", {"value": b64(b"2")}).status, 200)
            lines = [("Accept", "application/x-ndjson")]
            self.assertEqual(daemon.request("GET", "/kv/range", headers=lines).status, 500)
            target = "/kv/range?skip_damaged=true"
            self.assertEqual(daemon.request("GET", target).status, 400)
            answer = daemon.request("GET", target, headers=lines)
            item, end = map(json.loads, answer.body.splitlines())
            self.assertEqual((item["key"], end["count"]), ("b", 1))
            self.assertGreater(end["damaged"], 0)


@pytest.mark.quick
class Folder(unittest.TestCase):
    """What varved does with the backups that it finds at its start."""

    def setUp(self):
        self.backups = self.enterContext(tempfile.TemporaryDirectory(prefix="varve-backup-"))

    def store_with(self, *names):
        """Returns a stopped daemon that has made these backups."""
        daemon = Daemon(["--backup-dir", self.backups]).start()
        self.addCleanup(daemon.remove)
        for name in names:
            self.assertEqual(daemon.request("POST", "/admin/backup", {"name": name}).status, 200)
        daemon.stop()
        return daemon

    def test_an_interval_is_refused_and_its_replacement_is_named(self):
        command = [varved_path(), "--data-dir", self.backups + "/store", "--backup-interval=24h"]

        done = subprocess.run(command, env=clean_env(), capture_output=True, timeout=60)

        self.assertEqual((done.returncode, os.listdir(self.backups)), (2, []))
        self.assertIn(b"varve backup to FOLDER", done.stderr)

    def test_backup_keep_only_causes_a_warning_and_scheduled_backups_stay(self):
        names = ["auto-20000101T000000Z", "auto-20000102T000000Z"]
        daemon = self.store_with(*names)

        daemon.args += ["--backup-keep=1", "--backup-interval=0"]
        daemon.start().request("POST", "/admin/backup", {"name": "new"})
        daemon.stop()

        self.assertIn("warning backup_keep has no effect", daemon.log())
        self.assertEqual(sorted(os.listdir(self.backups)), [*names, "new"])

    def test_the_time_of_the_newest_backup_ignores_those_of_other_stores(self):
        own = self.store_with("own")
        made = time.time()
        own.until(lambda: time.time() > made + 1)  # the metric has whole seconds
        self.store_with("foreign")

        own.start()
        found = own.until(lambda: re.search(rb"\nvarve_last_backup_timestamp_seconds (\d+)",
                                            own.request("GET", "/metrics").body))

        self.assertTrue(0 < int(found[1]) <= made)


@pytest.mark.quick
class Offsite(unittest.TestCase):
    """What the server does for `varve backup to`."""

    def setUp(self):
        self.daemon = Daemon()
        self.addCleanup(self.daemon.remove)
        tokens = os.path.join(self.daemon.dir, "tokens")
        write_private(tokens, token_lines({"job": ("backup", "job"), "ops": ("read,admin", "ops")}))
        self.daemon.args += ["--token-file", tokens, "--backup-dir", self.daemon.dir]
        self.daemon.start()

    def request(self, token, method, target, body=None):
        return self.daemon.request(method, target, body, [("Authorization", "Bearer " + token)])

    def metric(self, name):
        metrics = self.request("ops", "GET", "/metrics").body.decode()
        found = re.search(r"^%s (\d+)$" % name, metrics, re.M)
        return found and int(found[1])

    def test_the_scope_backup_allows_no_more_than_is_needed(self):
        self.assertEqual(self.request("ops", "POST", "/admin/backup", {"name": "mine"}).status, 200)
        for status, *request in (
                (200, "GET", "/changes?wait=0"),
                (200, "POST", "/admin/backup", {"name": "offsite-1"}),
                (200, "GET", "/admin/backups/offsite-1"),
                (200, "GET", "/admin/backups/offsite-1/CURRENT"),
                (204, "DELETE", "/admin/backups/offsite-1"),
                (200, "POST", "/offsite?history=0&age_ms=0"),
                (403, "POST", "/admin/backup", {"name": "other"}),
                (403, "GET", "/admin/backups"), (403, "GET", "/admin/backups/mine"),
                (403, "GET", "/admin/backups/mine/CURRENT"), (403, "DELETE", "/admin/backups/mine"),
                (404, "DELETE", "/admin/backups/offsite-1%2F..%2Fmine"),
                (403, "POST", "/admin/compact"), (403, "GET", "/metrics"), (403, "GET", "/raw/k"),
                (403, "PUT", "/raw/k", b""), (403, "DELETE", "/kv?prefix=k"),
                (403, "POST", "/kv/batch", {"ops": [{"op": "delete", "key": "k"}]})):
            self.assertEqual(self.request("job", *request).status, status, request)

    @pytest.mark.full_only
    def test_a_report_counts_only_for_its_own_store(self):
        name = "varve_offsite_backup_timestamp_seconds"
        history = self.request("job", "GET", "/changes?wait=0").json()["history"]
        answer = self.request("job", "POST", "/offsite?history=0123456789abcdef&age_ms=0")
        self.assertEqual((answer.json(), self.metric(name)), ({"accepted": False}, 0))
        before = int(time.time())
        answer = self.request("job", "POST", "/offsite?history=%s&age_ms=3600000" % history)
        self.assertEqual(answer.json(), {"accepted": True})
        self.assertTrue(before <= self.metric(name) + 3600 <= time.time())
        self.assertEqual(self.request("job", "POST", "/offsite?history=" + history).status, 400)

    def test_its_backups_do_not_count_as_those_of_the_server(self):
        name = "varve_last_backup_timestamp_seconds"
        self.request("job", "POST", "/admin/backup", {"name": "offsite-1"})
        self.assertIsNone(self.metric(name))
        self.request("ops", "POST", "/admin/backup", {"name": "mine"})
        self.assertGreater(self.metric(name), 0)


@pytest.mark.gate
class SeparateMounts(unittest.TestCase):
    """Store and backup_dir are two mounts of one disk, as under the systemd unit."""

    BASE = "offsite-0123456789abcdef"

    def setUp(self):
        self.daemon = daemon = Daemon(["--memtable-bytes=1MiB"])
        self.addCleanup(daemon.remove)
        self.disk = SmallDisk(self, daemon.dir + "/disk", 100, ["store", "backups"])
        daemon.launcher, daemon.data_dir = self.disk.launcher, self.disk.path + "/store"
        daemon.args += ["--backup-dir", self.disk.path + "/backups"]
        daemon.start()

    def varve(self, *args):
        return run_varve(self.daemon.url, *args)

    def put_mib(self, count):
        for number in range(count):
            answer = self.daemon.request("PUT", "/raw/%d" % number, os.urandom(1 << 20), RAW)
            self.assertEqual(answer.status, 200, answer)
        self.daemon.request("POST", "/admin/compact?wait=true")

    def backup(self, name):
        return self.daemon.request("POST", "/admin/backup", {"name": name})

    def test_a_copy_says_why_and_leaves_a_tenth_free(self):
        self.put_mib(10)
        self.assertRegex(self.varve("backup", "first").stderr, b"full copy.*[Cc]ross-device link")
        self.daemon.wait_for_log_lines("backup first: the backup is a full copy")

        # Another copy would fit, but only into the last tenth.
        (self.disk.dir / "other").write_bytes(bytes((self.disk.free_mib() - 14) << 20))
        answer = self.backup("second")
        self.assertEqual(answer.status, 507, answer)
        self.assertIn("less than a tenth", answer.json()["detail"])
        self.assertEqual(os.listdir(self.disk.dir / "backups"), ["first"])
        self.assertNotIn("note", self.backup(self.BASE).json())

    def send_base(self):
        """Returns the folder of a bucket on another disk."""
        url, bucket = self.daemon.url, self.daemon.dir + "/bucket"
        with subprocess.Popen([varve_path(), "--url", url, "backup", "to", bucket],
                              env=clean_env(), stderr=subprocess.DEVNULL) as sender:
            try:
                self.daemon.until(lambda: self.varve("backup", "ls", bucket).returncode == 0)
            finally:
                sender.terminate()
        return bucket

    def run_on_disk(self, *command):
        """Runs a command whose temporary files go to the server's disk."""
        env = {"TMPDIR": self.disk.path, "VARVE_URL": self.daemon.url}
        return subprocess.run([*self.disk.launcher, *command], env=clean_env(env),
                              capture_output=True)

    def test_no_temporary_store_fills_the_disk(self):
        self.put_mib(10)
        bucket = self.send_base()
        self.assertEqual(self.backup("first").status, 200)
        single, program = self.disk.path + "/backups/first", require_built("VARVE_TOOL")
        commands = [(program, "drill", bucket), (program, "drill", single),
                    (program, "drill", bucket, self.disk.path + "/named"),
                    (varve_path(), "backup", "undo", bucket, "--all", "--until=10"),
                    (varve_path(), "backup", "undo", single, "--all"),
                    (varve_path(), "backup", "undo", "first", "--all")]
        self.assertEqual([self.run_on_disk(*each).returncode for each in commands], [0] * 6)

        # The 10 MiB would still fit, but half of the free space must stay free.
        (self.disk.dir / "other").write_bytes(bytes((self.disk.free_mib() - 14) << 20))

        for command in commands:
            self.assertIn(b"would fill the disk", self.run_on_disk(*command).stderr, command)
        for command in (("versions", bucket, "3"), ("undo", "first", "3"), ("undo", single, "3")):
            done = self.run_on_disk(varve_path(), "backup", *command)  # one key needs little room
            self.assertEqual(done.returncode, 0, done.stderr)

    def test_changes_that_outgrow_the_disk_stop_a_drill_before_it_is_full(self):
        bucket = pathlib.Path(self.send_base())  # of an empty store
        # Each object adds a value of 1 MiB that hardly compresses, and the disk has 100 MiB.
        forge_changes(bucket, range(1, 111), lambda _: b64(os.urandom(768 << 10)))

        least_free_mib = 100
        with concurrent.futures.ThreadPoolExecutor() as pool:
            drill = pool.submit(self.run_on_disk, require_built("VARVE_TOOL"), "drill", bucket)
            while not concurrent.futures.wait([drill], timeout=0.001).done:
                least_free_mib = min(least_free_mib, self.disk.free_mib())

        self.assertIn(b"would fill the disk", drill.result().stderr)
        self.assertGreaterEqual(least_free_mib, 3)  # of the tenth, a last flush may take a part

    def test_a_drill_whose_store_finds_no_room_gets_the_same_advice(self):
        # The base of an empty store fits into this, but not the log that it needs once it is open.
        left_bytes = 64 << 10
        bucket = self.send_base()
        (self.disk.dir / "other").write_bytes(
            bytes(shutil.disk_usage(self.disk.dir).free - left_bytes))

        drill = self.run_on_disk(require_built("VARVE_TOOL"), "drill", bucket)

        self.assertRegex(drill.stderr, b"would fill the disk.* set TMPDIR")

    def test_a_base_is_linked_and_does_not_outlive_the_server(self):
        self.put_mib(1)
        for name in self.BASE, "offsite-may":
            self.assertEqual(self.backup(name).status, 200)
        table, *_ = (self.disk.dir / "store/checkpoints" / self.BASE).glob("*.sst")
        self.assertEqual(table.stat().st_nlink, 2)
        listed = self.varve("backup", "ls").stdout.decode()
        self.assertRegex(listed, "(?s)offsite-may.*" + self.BASE)

        self.daemon.kill()
        self.daemon.start()
        self.assertFalse((self.disk.dir / "store/checkpoints").exists())
        self.assertEqual(self.daemon.request("DELETE", "/admin/backups/" + self.BASE).status, 404)
        self.assertEqual(os.listdir(self.disk.dir / "backups"), ["offsite-may"])


@pytest.mark.quick
class Unreadable(unittest.TestCase):
    def test_restore_names_the_error_of_the_system(self):
        with tempfile.TemporaryDirectory(prefix="varve-backup-") as folder:
            os.symlink("loop", folder + "/loop")
            result = run_varve_tool("restore", folder + "/loop", folder + "/new")
            self.assertIn(b"cannot be read: unexpected symbolic link", result.stdout)


class CutShort(unittest.TestCase):
    """The next start removes an incomplete backup of a service that was killed."""

    def test_removed_at_the_next_start(self):
        with tempfile.TemporaryDirectory(prefix="varve-backup-") as backups:
            left = os.path.join(backups, "monday.partial")
            kept = os.path.join(backups, "mine.partial")
            for path, names in ((left, ("LOCK", "STAGED", "000007.sst")), (kept, ("000007.sst",))):
                os.mkdir(path)
                for name in names:
                    with open(os.path.join(path, name), "wb"):
                        pass
            daemon = Daemon(env={"VARVE_BACKUP_DIR": backups}).start()
            self.addCleanup(daemon.remove)
            daemon.wait_for_log_lines("removed 1 incomplete")
            self.assertEqual(os.listdir(backups), ["mine.partial"])
            self.assertEqual(os.listdir(kept), ["000007.sst"])
            daemon.stop()
