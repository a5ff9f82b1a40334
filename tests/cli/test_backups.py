"""varve backup ls, get and rm, and their routes under /admin/backups."""

import http.server
import os
import pathlib
import pty
import random
import shutil
import subprocess
import threading
import unittest

import pytest

import harness
from cli_case import RunsVarve, read_tree
from exit_status import ToolExit, VarveExit
from programs import TIMEOUT_S, run_varve_tool, varve_path

pytestmark = pytest.mark.quick

VALUES = {str(number): random.Random(number).randbytes(300000) for number in range(4)}


class Backups(RunsVarve, unittest.TestCase):
    """The server has VALUES in three tables and a WAL, and one backup, which is named "first".
    `self.backup_dir` is the server's folder for backups. `self.download` does not exist yet."""

    def setUp(self):
        self.daemon = harness.Daemon()
        self.addCleanup(self.daemon.remove)
        self.backup_dir = pathlib.Path(self.daemon.dir, "backups")
        self.download = pathlib.Path(self.daemon.dir, "download")
        self.backup_dir.mkdir()
        self.daemon.args += ["--backup-dir", str(self.backup_dir)]
        self.url = self.daemon.start().url
        for key, value in VALUES.items():
            self.daemon.request("POST", "/admin/flush?wait=true")
            self.daemon.request("PUT", "/raw/" + key, value)
        self.varve("backup", "create", "first")

    def tearDown(self):
        self.daemon.stop()

    def listed_names(self):
        return [line.split()[0] for line in self.varve_text("backup", "ls").splitlines()]

    def assert_download_is_complete(self):
        verified = run_varve_tool("verify", self.download)
        self.assertEqual(verified.returncode, ToolExit.OK, verified)
        self.assertEqual(
            (self.download / "BACKUP").read_bytes(), (self.backup_dir / "first/BACKUP").read_bytes()
        )

    def start_proxy(self, change):
        """Returns the URL of a server that passes on `change(path, body)` for each body."""
        daemon = self.daemon

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                body = change(self.path, daemon.request("GET", self.path).body)
                self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + body)

        server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return "http://127.0.0.1:%d" % server.server_port

    def test_a_download_can_be_restored_after_the_backup_is_removed_from_the_server(self):
        self.varve("backup", "get", "first", self.download)
        self.assert_download_is_complete()
        restored = self.daemon.dir + "/restored"

        self.varve("backup", "rm", "first")
        restore = run_varve_tool("restore", self.download, restored)

        self.assertEqual((self.listed_names(), os.listdir(self.backup_dir)), ([], []))
        self.assertEqual(restore.returncode, ToolExit.OK, restore)
        for key, value in VALUES.items():
            self.assertTrue(self.varve("get", key, url=restored) == value, key)

    def test_a_backup_is_listed_under_its_given_name_or_else_its_time(self):
        name_with_colons = "3026-01-02T03:04:05+01:00"  # as from `date -Iseconds`

        unnamed = self.varve_json("backup", "create", "--json")
        printed = self.varve_text("backup", "create", name_with_colons)

        self.assertRegex(unnamed["name"], r"^\d{8}T\d{6}Z$")
        self.assertEqual(unnamed["path"], str(self.backup_dir.resolve() / unnamed["name"]))
        self.assertIn(str(self.backup_dir.resolve() / name_with_colons), printed)
        self.assertEqual(self.listed_names(), [unnamed["name"], name_with_colons, "first"])
        listed = self.varve_json("backup", "ls", "--json")["backups"][0]
        for figure in ("revision", "files", "bytes"):
            self.assertEqual(listed[figure], unnamed[figure], figure)

    def test_a_wrong_name_or_usage_neither_removes_nor_downloads_anything(self):
        (self.backup_dir / "a-folder").mkdir()
        (self.backup_dir / "a-file").touch()

        for no_backup in ("a-folder", "a-file", "absent"):
            self.varve("backup", "rm", no_backup, code=VarveExit.NO_SUCH_KEY)
            self.varve("backup", "get", no_backup, self.download, code=VarveExit.NO_SUCH_KEY)
        for args in (
            ["create", "-"],
            ["rm"],
            ["get", "first"],
            ["ls", "a", "b"],
            ["a", "b"],
            ["rm", ".."],
            ["rm", "first/CURRENT"],
            ["rm", "first?"],
            ["rm", ""],
            ["ls", "--salvage"],
            ["ls", "--key-file=key"],
        ):
            self.varve("backup", *args, code=VarveExit.USAGE)

        self.assertEqual(self.listed_names(), ["first"])
        self.assertCountEqual(os.listdir(self.backup_dir), ["first", "a-folder", "a-file"])
        self.assertFalse(self.download.exists())

    def test_the_server_serves_only_the_files_that_a_backup_lists(self):
        (self.backup_dir / "first/000999.sst").touch()

        for rest in (
            "first/000999.sst",
            "first/LOCK",
            "first/../../log",
            "../data/CURRENT",
            "..%2Fdata/CURRENT",
            "first/",
            "first%00/CURRENT",
            "%zz",
            "first.partial",
        ):
            self.assertEqual(self.daemon.request("GET", "/admin/backups/" + rest).status, 404, rest)

    def test_a_failed_download_is_resumed_without_fetching_complete_files_again(self):
        manifest = next(self.backup_dir.glob("first/manifest-*")).name  # it comes after the data
        requested = []

        def damage_the_manifest_once(path, body):
            requested.append(path.rpartition("/")[2])
            is_first_request = requested[-1] == manifest and requested.count(manifest) == 1
            return body[::-1] if is_first_request else body

        # The first attempt fails, and leaves nothing that could be taken for a backup.
        self.url = self.start_proxy(damage_the_manifest_once)
        self.assertIn(
            "checksum",
            self.varve_stderr(
                "backup", "get", "first", self.download, code=VarveExit.OTHER_FAILURE
            ),
        )
        self.assertFalse({manifest, "BACKUP", "CURRENT"} & set(os.listdir(self.download)))
        *complete, truncated = sorted(self.download.glob("0*"), key=os.path.getsize)
        os.truncate(truncated, 1000)  # as after a kill

        self.varve("backup", "get", "first", self.download)

        self.assert_download_is_complete()
        self.assertEqual(requested.count(truncated.name), 2)
        for path in complete:
            self.assertEqual(requested.count(path.name), 1, path.name)

    def test_a_repeated_download_replaces_a_file_that_has_been_damaged_since(self):
        self.varve("backup", "get", "first", self.download)
        with open(max(self.download.iterdir(), key=os.path.getsize), "r+b") as file:
            file.write(b"rot")

        self.varve("backup", "get", "first", self.download)

        self.assert_download_is_complete()

    def test_a_hostile_server_cannot_make_a_download_write_outside_its_folder(self):
        self.url = self.start_proxy(lambda _, body: body.replace(b'"manifest-', b'"../manifest-'))

        self.varve("backup", "get", "first", self.download, code=VarveExit.OTHER_FAILURE)

        self.assertFalse(self.download.exists())

    def test_a_download_says_that_the_parent_of_its_folder_is_missing(self):
        message = self.varve_stderr(
            "backup", "get", "first", self.download / "below", code=VarveExit.NO_SUCH_KEY
        )

        self.assertIn("parent", message)

    def test_a_download_refuses_a_folder_with_another_backup_a_store_or_other_files(self):
        other_backup, store = self.download, self.download.with_name("store")
        self.daemon.request("PUT", "/raw/later", b"")
        self.varve("backup", "create", "second")
        self.varve("backup", "get", "second", other_backup)
        self.varve("backup", "get", "first", store)
        (store / "BACKUP").unlink()  # without this file, a backup looks like a store
        before = read_tree(other_backup), read_tree(store)

        for folder in (other_backup, store):
            message = self.varve_stderr("backup", "get", "first", folder, code=VarveExit.REFUSED)
            self.assertIn("new directory", message)
        self.varve("backup", "get", "first", self.daemon.dir, code=VarveExit.REFUSED)

        self.assertTrue((read_tree(other_backup), read_tree(store)) == before, "a file has changed")

    def test_a_backup_with_a_damaged_list_is_reported_and_neither_served_nor_removed(self):
        (self.backup_dir / "first/BACKUP").write_text("damaged")

        self.assertIn("cannot be read", self.varve_text("backup", "ls"))
        for args in (["get", "first", self.download], ["rm", "first"]):
            self.assertIn(
                "damaged", self.varve_stderr("backup", *args, code=VarveExit.OTHER_FAILURE)
            )

    def test_a_missing_folder_for_backups_is_a_failure_and_not_an_empty_list(self):
        shutil.rmtree(self.backup_dir)

        self.varve("backup", "ls", code=VarveExit.OTHER_FAILURE)

    def test_a_download_shows_its_progress_on_a_terminal(self):
        screen, terminal = pty.openpty()
        self.addCleanup(os.close, screen)
        self.addCleanup(os.close, terminal)

        subprocess.run(
            [varve_path(), "--url", self.url, "backup", "get", "first", self.download],
            env=harness.clean_env(),
            stdout=subprocess.DEVNULL,
            stderr=terminal,
            timeout=TIMEOUT_S,
            check=True,
        )

        shown = b""
        while not shown.endswith(b"\n"):
            shown += os.read(screen, 4096)
        self.assertIn(b"#] 100 %", shown)  # the end of a full bar
