"""POST /admin/backup, and the content of backups."""

import concurrent.futures
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import time
import unittest

import pytest

from buckets import forge_changes
from constants import KIB, MIB
from disks import SmallDisk
from exit_status import ToolExit, VarveExit
from harness import ACCEPT_NDJSON, JSON, RAW, Case, Daemon, b64, clean_env, require, require_built
from probes import metric
from programs import run_varve, run_varve_tool, varve_path
from route_case import TABLE_HEADER_BYTES, RouteCase, start_own_daemon
from tokens import bearer_token, token_lines, write_private

NAME_BYTES_MAX = 64
LAST_BACKUP_METRIC = "varve_last_backup_timestamp_seconds"


def create_backup(daemon, name, **members):
    """Returns the response."""
    return daemon.request("POST", "/admin/backup", {"name": name, **members})


def temporary_dir(test):
    """Returns the path of a directory that is removed when `test` ends."""
    return test.enterContext(tempfile.TemporaryDirectory(prefix="varve-backup-"))


class Terminal(unittest.TestCase):
    def test_an_error_of_varve_tool_escapes_the_control_characters_of_a_path(self):
        """Otherwise this path would clear the terminal, and reverse the text after it."""
        path = "/nowhere/\x1b[2J\u202e"

        for command in (("verify", path), ("restore", path, "/nowhere/else")):
            result = run_varve_tool(*command)

            self.assertEqual(result.returncode, ToolExit.OTHER_FAILURE, result)
            self.assertIn(rb"/nowhere/\x1b[2J\xe2\x80\xae", result.stdout)
            self.assertEqual(result.stdout.count(b"\n"), 1)


@pytest.mark.quick
class Backup(RouteCase):
    """The tests share a daemon with a backup directory."""

    @classmethod
    def setUpClass(cls):
        cls.parent_dir = tempfile.TemporaryDirectory(prefix="varve-backup-")
        cls.addClassCleanup(cls.parent_dir.cleanup)
        cls.backup_dir = pathlib.Path(cls.parent_dir.name, "backups")
        cls.backup_dir.mkdir()
        if Case.daemon is not None:
            Case.daemon.stop()
            Case.daemon.remove()
        Case.daemon = Daemon(env={"VARVE_BACKUP_DIR": str(cls.backup_dir)}).start()

    def back_up(self, name):
        """Creates a backup, which must succeed. Returns its path."""
        answer = create_backup(self.daemon, name)
        self.assertEqual(answer.status, 200, answer)
        return self.backup_dir / name

    def all_items(self, daemon):
        answer = daemon.request("GET", "/kv/range?limit=1000")
        self.assertEqual(answer.status, 200)
        return answer.json()["items"]

    def assert_tool_succeeds(self, *args):
        result = run_varve_tool(*args)
        self.assertEqual(result.returncode, ToolExit.OK, result)

    def restore_and_start(self, backup):
        """Restores a backup into a new, empty directory. Returns a daemon that runs on it."""
        restored = Daemon()
        self.addCleanup(restored.remove)
        os.mkdir(restored.data_dir)
        self.assert_tool_succeeds("restore", backup, restored.data_dir)
        return restored.start()

    def test_a_backup_restores_exactly_the_state_at_the_revision_that_it_reports(self):
        self.batch([self.put_op(str(n), b"%d" % n) for n in range(100)])
        self.flush()
        self.put(self.key("not flushed"), bytes(range(256)))
        last_revision = self.delete(self.key("7"))
        items, name = self.all_items(self.daemon), "whole-1.0_A"

        answer = create_backup(self.daemon, name)
        self.put(self.key("after the backup"), b"v")

        self.assertEqual(answer.status, 200, answer)
        report = answer.json()
        self.assertEqual(sorted(report), ["bytes", "files", "history", "name", "revision"])
        self.assertEqual((report["name"], report["revision"]), (name, last_revision))
        self.assert_tool_succeeds("verify", self.backup_dir / name)
        restored = self.restore_and_start(self.backup_dir / name)
        self.assertEqual(self.all_items(restored), items)
        restored.stop()

    def test_a_drill_leaves_its_directory_as_it_found_it(self):
        self.put(self.key("flushed"), b"v")
        self.flush()
        self.put(self.key("not flushed"), b"v")
        backup, place = self.back_up("drilled"), temporary_dir(self) + "/drill"

        self.assert_tool_succeeds("drill", backup, place)
        self.assertFalse(os.path.exists(place))

        os.mkdir(place)
        self.assert_tool_succeeds("drill", backup, place)
        self.assertEqual(os.listdir(place), [])

    def test_an_etag_of_the_original_store_never_matches_in_a_restored_one_or_the_reverse(self):
        """If both stores continued with the same revisions, a client that switches from one to the
        other would take a different value for the one that it knows."""
        original, restored = self.daemon, self.restore_and_start(self.back_up("forked"))
        path = self.kv_path("doc")

        original_etag = original.request("PUT", path, b"text", RAW).header("ETag")
        restored_etag = restored.request("PUT", path, b"text", RAW).header("ETag")

        self.assertNotEqual(original_etag, restored_etag)
        self.assertNotEqual(
            *(
                daemon.request("GET", "/stats").json()["store"]["history"]
                for daemon in (original, restored)
            )
        )
        for daemon, foreign_etag in ((original, restored_etag), (restored, original_etag)):
            read = daemon.request("GET", path + "?raw", headers=[("If-None-Match", foreign_etag)])
            write = daemon.request("PUT", path, b"old client", RAW + [("If-Match", foreign_etag)])
            self.assertEqual((read.status, write.status), (200, 412))
        restored.stop()

    def test_the_reported_files_and_bytes_are_those_on_disk(self):
        value = b"v" * 100000
        self.put(self.key(), value)

        report = create_backup(self.daemon, "counted").json()

        files = (self.backup_dir / "counted").iterdir()
        sizes = [file.stat().st_size for file in files if file.name != "LOCK"]
        sizes = [size for size in sizes if size > 0]
        self.assertEqual(report["files"], len(sizes) - 1, sizes)  # one file is the list of the rest
        self.assertGreaterEqual(report["bytes"], len(value))
        self.assertLessEqual(report["bytes"], sum(sizes))

    def test_a_name_that_is_taken_gets_409_and_its_backup_stays(self):
        backup = self.back_up("twice")
        files = sorted(os.listdir(backup))

        problem = self.assert_rejected_but_open(
            "POST", "/admin/backup", 409, {"name": "twice"}, code="conflict"
        )

        self.assertIn("name", problem["detail"])
        self.assertEqual(sorted(os.listdir(backup)), files)
        self.back_up("twice-more")  # a name that only begins like it is free

    def test_an_invalid_name_is_refused_and_creates_nothing(self):
        invalid_names = {
            "empty or too long": ["", "x" * (NAME_BYTES_MAX + 1)],
            "a path": [".", "..", "a/b", "../a"],
            "a hidden file": [".hidden"],
            "a forbidden character": ["a b", "a\n", "ä", "a\0"],
            "the suffix of unfinished backups": ["a.partial", ".partial"],
        }
        before = sorted(os.listdir(self.backup_dir))

        for mistake, names in invalid_names.items():
            for name in names:
                with self.subTest(mistake, name=name):
                    problem = self.assert_rejected_but_open(
                        "POST",
                        "/admin/backup",
                        400,
                        {"name": name},
                        code="invalid_body",
                        names="name",
                    )
                    self.assertEqual([error["pointer"] for error in problem["errors"]], ["/name"])

        self.assertEqual(sorted(os.listdir(self.backup_dir)), before)
        self.assertEqual(os.listdir(self.parent_dir.name), ["backups"])

    def test_unusual_names_that_break_no_rule_are_accepted(self):
        for name in ("x" * NAME_BYTES_MAX, "-", "_", "9", "a..", "partial", "a.partial.b"):
            self.assertEqual(create_backup(self.daemon, name).status, 200, name)

    def test_a_body_that_is_not_one_json_object_gets_invalid_json(self):
        for body in ("", "[]", "{", '{"name":"a","name":"b"}', '{"name":"a"} x'):
            self.assert_rejected_but_open(
                "POST", "/admin/backup", 400, body, JSON, code="invalid_json"
            )

    def test_a_body_without_a_name_or_with_an_unknown_member_gets_invalid_body(self):
        for body in ("{}", '{"name":1}', '{"name":null}', '{"name":"a","colour":"blue"}'):
            self.assert_rejected_but_open(
                "POST", "/admin/backup", 400, body, JSON, code="invalid_body"
            )

    def test_salvage_may_be_null(self):
        answer = create_backup(self.daemon, "with-null", salvage=None)

        self.assertEqual(answer.status, 200, answer)

    def test_a_request_that_is_no_plain_post_of_json_creates_no_backup(self):
        body = json.dumps({"name": "never"})

        self.assert_rejected("POST", "/admin/backup", 415, body, [("Content-Type", "text/plain")])
        self.assert_rejected("POST", "/admin/backup?colour=1", 400, body, JSON, names="colour")
        self.assert_rejected("POST", "/admin/backup", 411, code="length_required")
        self.assert_rejected("GET", "/admin/backup", 405, code="method_not_allowed")

        self.assertFalse((self.backup_dir / "never").exists())

    def test_a_backup_removes_what_a_crash_has_left_of_one_with_the_same_name(self):
        """A backup in progress has the suffix .partial, and contains the marker file STAGED."""
        leftover = self.back_up("model").rename(self.backup_dir / "left.partial")
        (leftover / "STAGED").touch()

        self.back_up("left")

        self.assertFalse(leftover.exists())


@pytest.mark.quick
class NoFolder(unittest.TestCase):
    def test_a_backup_without_backup_dir_gets_409_and_the_name_of_the_setting(self):
        daemon = start_own_daemon(self)

        answer = create_backup(daemon, "a")

        self.assertEqual((answer.status, answer.json()["code"]), (409, "no_backup_dir"))
        self.assertIn("backup_dir", answer.json()["detail"])
        daemon.stop()

    def test_a_missing_backup_dir_is_not_created_and_only_the_log_names_it(self):
        parent = temporary_dir(self)
        missing = os.path.join(parent, "missing")
        daemon = start_own_daemon(self, "--backup-dir", missing)

        answer = create_backup(daemon, "a")
        daemon.stop()

        self.assertEqual((answer.status, answer.json()["code"]), (503, "backup_failed"))
        self.assertNotIn(parent, answer.body.decode())
        self.assertIn(missing, daemon.log())
        self.assertFalse(os.path.exists(missing))

    def test_an_unwritable_backup_dir_is_reported_at_the_start(self):
        require(not os.access("/proc/sys", os.W_OK), "/proc/sys is not read-only for root")

        daemon = start_own_daemon(self, "--backup-dir", "/proc/sys")

        daemon.wait_for_log_lines("backup_dir = /proc/sys cannot be used")


class DamagedStore(unittest.TestCase):
    def setUp(self):
        """The store has one table, whose only block is damaged."""
        self.daemon = start_own_daemon(self, "--backup-dir", temporary_dir(self))
        self.assertEqual(self.daemon.request("PUT", "/raw/lost", b"1").status, 200)
        self.assertEqual(self.daemon.request("POST", "/admin/flush?wait=true").status, 200)
        (self.damaged_table,) = pathlib.Path(self.daemon.data_dir).glob("*.sst")
        with open(self.damaged_table, "r+b") as file:
            file.seek(TABLE_HEADER_BYTES)
            file.write(bytes(8))

    def test_a_store_with_a_damaged_table_is_backed_up_only_with_salvage(self):
        refused = create_backup(self.daemon, "whole")

        self.assertEqual((refused.status, refused.json()["code"]), (500, "corruption"))
        self.assertIn("salvage", refused.json()["detail"])
        self.daemon.wait_for_log_lines(str(self.damaged_table))

        def try_salvage():
            """It fails too, until the server has marked the table as damaged."""
            answer = create_backup(self.daemon, "part", salvage=True)
            return answer.status != 500 and answer

        salvaged = self.daemon.until(try_salvage)

        self.assertEqual((salvaged.status, salvaged.json()["tables_damaged"]), (200, 1))

    def test_only_a_stream_with_skip_damaged_gets_past_a_damaged_table(self):
        self.assertEqual(self.daemon.request("PUT", "/raw/readable", b"2").status, 200)
        skipping = "/kv/range?skip_damaged=true"

        plain_stream = self.daemon.request("GET", "/kv/range", headers=ACCEPT_NDJSON)
        skipping_page = self.daemon.request("GET", skipping)
        skipping_stream = self.daemon.request("GET", skipping, headers=ACCEPT_NDJSON)

        self.assertEqual((plain_stream.status, skipping_page.status), (500, 400))
        item, last_line = map(json.loads, skipping_stream.body.splitlines())
        self.assertEqual((item["key"], last_line["count"]), ("readable", 1))
        self.assertGreater(last_line["damaged"], 0)


@pytest.mark.quick
class Folder(unittest.TestCase):
    """What varved does with the backups that it finds at its start."""

    def setUp(self):
        self.backup_dir = temporary_dir(self)

    def stopped_daemon_with_backups(self, *names):
        """Returns the stopped daemon of a new store, which has made these backups."""
        daemon = start_own_daemon(self, "--backup-dir", self.backup_dir)
        for name in names:
            self.assertEqual(create_backup(daemon, name).status, 200)
        daemon.stop()
        return daemon

    def test_the_time_of_the_newest_backup_ignores_those_of_other_stores(self):
        own = self.stopped_daemon_with_backups("own")
        own_backup_done_at = time.time()
        own.until(lambda: time.time() > own_backup_done_at + 1)  # the metric has whole seconds
        self.stopped_daemon_with_backups("newer-but-foreign")

        own.start()
        reported = own.until(lambda: metric(own, LAST_BACKUP_METRIC))

        self.assertLessEqual(reported, own_backup_done_at)


@pytest.mark.quick
class Offsite(unittest.TestCase):
    """What the server does for `varve backup to`."""

    def setUp(self):
        """The tokens "backup" and "admin" are named after their scopes."""
        self.daemon = Daemon()
        self.addCleanup(self.daemon.remove)
        tokens = os.path.join(self.daemon.dir, "tokens")
        write_private(
            tokens, token_lines({"backup": ("backup", "backup"), "admin": ("read,admin", "admin")})
        )
        self.daemon.args += ["--token-file", tokens, "--backup-dir", self.daemon.dir]
        self.daemon.start()

    def request(self, method, target, body=None, *, token):
        return self.daemon.request(method, target, body, bearer_token(token))

    def metric(self, name):
        return metric(self.daemon, name, bearer_token("admin"))

    def test_the_scope_backup_allows_no_more_than_an_offsite_backup_needs(self):
        """That is to follow the changes, to handle backups named offsite-*, and to report."""
        created = self.request("POST", "/admin/backup", {"name": "mine"}, token="admin")
        self.assertEqual(created.status, 200)

        for status, *request in (
            (200, "GET", "/changes?wait=0"),
            (200, "POST", "/admin/backup", {"name": "offsite-1"}),
            (200, "GET", "/admin/backups/offsite-1"),
            (200, "GET", "/admin/backups/offsite-1/CURRENT"),
            (204, "DELETE", "/admin/backups/offsite-1"),
            (200, "POST", "/offsite?history=0&age_ms=0"),
            # Other backups are closed to it, also by a path that begins with offsite-.
            (403, "POST", "/admin/backup", {"name": "other"}),
            (403, "GET", "/admin/backups"),
            (403, "GET", "/admin/backups/mine"),
            (403, "GET", "/admin/backups/mine/CURRENT"),
            (403, "DELETE", "/admin/backups/mine"),
            (404, "DELETE", "/admin/backups/offsite-1%2F..%2Fmine"),
            # So are administration, metrics and keys.
            (403, "POST", "/admin/compact"),
            (403, "GET", "/metrics"),
            (403, "GET", "/raw/k"),
            (403, "PUT", "/raw/k", b""),
            (403, "DELETE", "/kv?prefix=k"),
            (403, "POST", "/kv/batch", {"ops": [{"op": "delete", "key": "k"}]}),
        ):
            self.assertEqual(self.request(*request, token="backup").status, status, request)

    @pytest.mark.full_only
    def test_a_report_of_the_backups_age_counts_only_if_it_names_this_store(self):
        metric, age_s = "varve_offsite_backup_timestamp_seconds", 3600
        own_history = self.request("GET", "/changes?wait=0", token="backup").json()["history"]

        def report(query):
            return self.request("POST", "/offsite?" + query, token="backup")

        foreign = report("history=0123456789abcdef&age_ms=0")
        self.assertEqual((foreign.json(), self.metric(metric)), ({"accepted": False}, 0))

        sent_at = int(time.time())
        own = report("history=%s&age_ms=%d" % (own_history, age_s * 1000))
        self.assertEqual(own.json(), {"accepted": True})
        self.assertTrue(sent_at - age_s <= self.metric(metric) <= time.time() - age_s)

        self.assertEqual(report("history=" + own_history).status, 400)  # the age is required

    def test_an_offsite_backup_does_not_count_as_the_last_local_one(self):
        self.request("POST", "/admin/backup", {"name": "offsite-1"}, token="backup")
        self.assertIsNone(self.metric(LAST_BACKUP_METRIC))

        self.request("POST", "/admin/backup", {"name": "mine"}, token="admin")
        self.assertGreater(self.metric(LAST_BACKUP_METRIC), 0)


@pytest.mark.gate
class SeparateMounts(unittest.TestCase):
    """Store and backup_dir are two mounts of one disk, as under the systemd unit."""

    DISK_MIB = 100
    # `varve backup to` gives such a name to the backup that it downloads as its base.
    OFFSITE_BASE = "offsite-0123456789abcdef"

    def setUp(self):
        self.daemon = daemon = Daemon(["--memtable-bytes=1MiB"])
        self.addCleanup(daemon.remove)
        self.disk = SmallDisk(self, daemon.dir + "/disk", self.DISK_MIB, ["store", "backups"])
        daemon.launcher, daemon.data_dir = self.disk.launcher, self.disk.path + "/store"
        daemon.args += ["--backup-dir", self.disk.path + "/backups"]
        daemon.start()

    def varve(self, *args):
        return run_varve(self.daemon.url, *args)

    def fill_store(self, mib):
        """Gives the keys "0", "1" and so on a random MiB each, and compacts them."""
        for number in range(mib):
            answer = self.daemon.request("PUT", "/raw/%d" % number, os.urandom(MIB), RAW)
            self.assertEqual(answer.status, 200, answer)
        self.daemon.request("POST", "/admin/compact?wait=true")

    def fill_disk(self, leave_mib):
        (self.disk.dir / "other").write_bytes(bytes((self.disk.free_mib() - leave_mib) * MIB))

    def back_up_to_bucket(self):
        """Sends a base to a bucket on another disk, and returns the bucket's folder."""
        url, bucket = self.daemon.url, self.daemon.dir + "/bucket"
        with subprocess.Popen(
            [varve_path(), "--url", url, "backup", "to", bucket, "--keep=14d"],
            env=clean_env(),
            stderr=subprocess.DEVNULL,
        ) as sender:
            try:
                self.daemon.until(
                    lambda: self.varve("backup", "ls", bucket).returncode == VarveExit.OK
                )
            finally:
                sender.terminate()
        return bucket

    def run_with_tmpdir_on_disk(self, *command):
        """Runs a command whose temporary files go to the server's disk."""
        env = {"TMPDIR": self.disk.path, "VARVE_URL": self.daemon.url}
        return subprocess.run(
            [*self.disk.launcher, *command], env=clean_env(env), capture_output=True, check=False
        )

    def test_a_backup_that_cannot_use_hard_links_says_so_and_leaves_a_tenth_of_the_disk_free(self):
        store_mib = 10
        self.fill_store(mib=store_mib)

        first = self.varve("backup", "create", "first")
        self.assertRegex(first.stderr, b"full copy.*[Cc]ross-device link")
        self.daemon.wait_for_log_lines("backup first: the backup is a full copy")

        # Another copy would fit, but would leave only 4 MiB, less than a tenth of DISK_MIB.
        self.fill_disk(leave_mib=store_mib + 4)
        second = create_backup(self.daemon, "second")
        self.assertEqual(second.status, 507, second)
        self.assertIn("less than a tenth", second.json()["detail"])
        self.assertEqual(os.listdir(self.disk.dir / "backups"), ["first"])

        # A base is linked within the store's own mount, so it needs no room and no such note.
        base = create_backup(self.daemon, self.OFFSITE_BASE)
        self.assertEqual(base.status, 200, base)
        self.assertNotIn("note", base.json())

    def test_a_command_that_restores_a_temporary_store_refuses_to_fill_the_servers_disk(self):
        store_mib = 10  # one key and one revision for each MiB
        self.fill_store(mib=store_mib)
        bucket, local = self.back_up_to_bucket(), self.disk.path + "/backups/first"
        self.assertEqual(create_backup(self.daemon, "first").status, 200)
        drill, backup = (require_built("VARVE_TOOL"), "drill"), (varve_path(), "backup")
        need_all_keys = [
            (*drill, bucket),
            (*drill, local),
            (*drill, bucket, self.disk.path + "/named"),
            (*backup, "undo", bucket, "--all", "--until=%d" % store_mib),
            (*backup, "undo", local, "--all"),
            (*backup, "undo", "first", "--all"),
        ]
        need_one_key = [
            (*backup, "versions", bucket, "3"),
            (*backup, "undo", "first", "3"),
            (*backup, "undo", local, "3"),
        ]
        for command in need_all_keys:
            self.assertEqual(self.run_with_tmpdir_on_disk(*command).returncode, 0, command)

        # The store would still fit, but a temporary one may take only half of so little space.
        self.fill_disk(leave_mib=store_mib + 4)

        for command in need_all_keys:
            done = self.run_with_tmpdir_on_disk(*command)
            self.assertIn(b"would fill the disk", done.stderr, command)
        for command in need_one_key:
            done = self.run_with_tmpdir_on_disk(*command)
            self.assertEqual(done.returncode, VarveExit.OK, done.stderr)

    def test_changes_that_outgrow_the_disk_stop_a_drill_before_it_is_full(self):
        """The base is empty, so the drill cannot know at its start how much room it needs."""
        bucket = pathlib.Path(self.back_up_to_bucket())
        # Each revision adds a value of 1 MiB (768 KiB in base64), which hardly compresses.
        revisions = range(1, self.DISK_MIB + 10 + 1)
        forge_changes(bucket, revisions, lambda _: b64(os.urandom(768 * KIB)))

        least_free_mib = self.DISK_MIB
        with concurrent.futures.ThreadPoolExecutor() as pool:
            drill = pool.submit(
                self.run_with_tmpdir_on_disk, require_built("VARVE_TOOL"), "drill", bucket
            )
            while not concurrent.futures.wait([drill], timeout=0.001).done:
                least_free_mib = min(least_free_mib, self.disk.free_mib())

        self.assertIn(b"would fill the disk", drill.result().stderr)
        # A drill stops when a tenth of the disk (10 MiB) is left, but its last flush may take a
        # part of that. So this demands only that the disk never comes close to being full.
        self.assertGreaterEqual(least_free_mib, 3)

    def test_a_drill_advises_another_tmpdir_if_its_store_fits_but_cannot_be_opened(self):
        bucket = self.back_up_to_bucket()  # of an empty store
        left_bytes = 64 * KIB  # enough for the base, but not for the WAL of an open store
        (self.disk.dir / "other").write_bytes(
            bytes(shutil.disk_usage(self.disk.dir).free - left_bytes)
        )

        drill = self.run_with_tmpdir_on_disk(require_built("VARVE_TOOL"), "drill", bucket)

        self.assertRegex(drill.stderr, b"would fill the disk.* set TMPDIR")

    def test_an_offsite_base_is_linked_within_the_store_and_removed_at_a_restart(self):
        """A base only waits to be downloaded, so it must neither be a full copy nor stay for ever.
        Any other backup is in backup_dir, even if its name begins in the same way."""
        self.fill_store(mib=1)
        checkpoints = self.disk.dir / "store/checkpoints"

        for name in (self.OFFSITE_BASE, "offsite-may"):
            self.assertEqual(create_backup(self.daemon, name).status, 200)

        table, *_ = (checkpoints / self.OFFSITE_BASE).glob("*.sst")
        self.assertEqual(table.stat().st_nlink, 2)  # the store's own link, and that of the base
        listed = self.varve("backup", "ls").stdout.decode()
        self.assertRegex(listed, "(?s)offsite-may.*" + self.OFFSITE_BASE)

        self.daemon.kill()
        self.daemon.start()

        self.assertFalse(checkpoints.exists())
        deletion = self.daemon.request("DELETE", "/admin/backups/" + self.OFFSITE_BASE)
        self.assertEqual(deletion.status, 404)
        self.assertEqual(os.listdir(self.disk.dir / "backups"), ["offsite-may"])


@pytest.mark.quick
class Unreadable(unittest.TestCase):
    def test_a_restore_from_an_unreadable_path_gives_the_reason(self):
        folder = temporary_dir(self)
        os.symlink("loop", folder + "/loop")  # it points to itself

        result = run_varve_tool("restore", folder + "/loop", folder + "/new")

        self.assertIn(b"cannot be read: unexpected symbolic link", result.stdout)


class Interrupted(unittest.TestCase):
    def test_a_start_removes_an_interrupted_backup_but_no_folder_that_only_looks_like_one(self):
        """Only the marker file STAGED proves that varved has created a folder named *.partial."""
        backup_dir = pathlib.Path(temporary_dir(self))
        for folder, files in {
            "interrupted.partial": ("LOCK", "STAGED", "000007.sst"),
            "foreign.partial": ("000007.sst",),
        }.items():
            (backup_dir / folder).mkdir()
            for file in files:
                (backup_dir / folder / file).touch()

        daemon = start_own_daemon(self, "--backup-dir", backup_dir)

        daemon.wait_for_log_lines("removed 1 incomplete")
        self.assertEqual(os.listdir(backup_dir), ["foreign.partial"])
        self.assertEqual(os.listdir(backup_dir / "foreign.partial"), ["000007.sst"])
        daemon.stop()
