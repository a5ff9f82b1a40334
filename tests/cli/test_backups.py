"""varve backup ls, get and rm, and their routes under /admin/backups."""

import http.server
import json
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
from exit_status import VarveExit
from programs import run_varve, run_varve_tool, varve_path

pytestmark = pytest.mark.quick


def content_of(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


class Backups(unittest.TestCase):
    """The server has three tables and a log, and the backup "first"."""

    def setUp(self):
        self.daemon = harness.Daemon()
        self.addCleanup(self.daemon.remove)
        self.folder, self.copy = (pathlib.Path(self.daemon.dir, name) for name in ("all", "copy"))
        self.folder.mkdir()
        self.daemon.args += ["--backup-dir", str(self.folder)]
        self.url = self.daemon.start().url
        for number in range(4):
            self.daemon.request("POST", "/admin/flush?wait=true")
            self.daemon.request("PUT", "/raw/%d" % number, random.Random(number).randbytes(300000))
        self.backup("first")

    def tearDown(self):
        self.daemon.stop()

    def backup(self, *args, code=0, url=None):
        done = run_varve(url or self.url, "backup", *map(str, args))
        self.assertEqual(done.returncode, code, done.stderr)
        return (done.stderr if code else done.stdout).decode()

    def names(self):
        return [line.split()[0] for line in self.backup("ls").splitlines()]

    def assert_whole(self):
        verified = run_varve_tool("verify", self.copy)
        self.assertEqual(verified.returncode, 0, verified)
        self.assertEqual((self.copy / "BACKUP").read_bytes(),
                         (self.folder / "first/BACKUP").read_bytes())

    def proxy(self, change):
        """The URL of a server that passes on `change(path, body)` for each body."""
        daemon = self.daemon

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                body = change(self.path, daemon.request("GET", self.path).body)
                self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + body)

        server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return "http://127.0.0.1:%d" % server.server_port

    def test_a_copy_outlives_its_backup(self):
        self.backup("get", "first", self.copy)
        self.assert_whole()
        self.backup("rm", "first")
        self.assertEqual((self.names(), os.listdir(self.folder)), ([], []))
        self.assertEqual(run_varve_tool("restore", self.copy, self.daemon.dir + "/new").returncode,
                         0)
        for number in range(4):
            self.assertTrue(run_varve(self.daemon.dir + "/new", "get", str(number)).stdout ==
                            random.Random(number).randbytes(300000))

    def test_names(self):
        made = json.loads(self.backup("--json"))
        self.assertRegex(made["name"], r"^\d{8}T\d{6}Z$")
        self.assertEqual(made["path"], str(self.folder.resolve() / made["name"]))
        dated = "3026-01-02T03:04:05+01:00"
        self.assertIn(str(self.folder.resolve() / dated), self.backup(dated))
        (self.folder / "other").mkdir()
        (self.folder / "notes").touch()
        self.assertEqual(self.names(), [made["name"], dated, "first"])
        listed = json.loads(self.backup("ls", "--json"))["backups"][0]
        self.assertEqual([listed[name] for name in ("revision", "files", "bytes")],
                         [made[name] for name in ("revision", "files", "bytes")])
        for name in ("other", "notes", "absent"):
            self.backup("rm", name, code=VarveExit.NO_SUCH_KEY)
            self.backup("get", name, self.copy, code=VarveExit.NO_SUCH_KEY)
        for args in (["-"], ["rm"], ["get", "first"], ["ls", "a", "b"], ["a", "b"], ["rm", ".."],
                     ["rm", "first/CURRENT"], ["rm", "first?"], ["rm", ""], ["ls", "--salvage"]):
            self.backup(*args, code=VarveExit.USAGE)
        self.assertEqual((len(os.listdir(self.folder)), self.copy.exists()), (5, False))

    def test_only_listed_files_are_served(self):
        (self.folder / "first/000999.sst").touch()
        for rest in ("first/000999.sst", "first/LOCK", "first/../../log", "../data/CURRENT",
                     "..%2Fdata/CURRENT", "first/", "first%00/CURRENT", "%zz", "first.partial"):
            self.assertEqual(self.daemon.request("GET", "/admin/backups/" + rest).status, 404, rest)

    def test_a_download_is_checked_and_resumed(self):
        manifest = next(self.folder.glob("first/manifest-*")).name  # it comes after the data
        asked = []

        def damage(path, body):
            asked.append(path.rpartition("/")[2])
            return body[::-1] if asked[-1] == manifest and asked.count(manifest) == 1 else body

        url = self.proxy(damage)
        self.assertIn("checksum",
                      self.backup("get", "first", self.copy, code=VarveExit.OTHER_FAILURE, url=url))
        self.assertFalse({manifest, "BACKUP", "CURRENT"} & set(os.listdir(self.copy)))
        *whole, cut = sorted(self.copy.glob("0*"), key=os.path.getsize)
        os.truncate(cut, 1000)  # as after a kill
        self.backup("get", "first", self.copy, url=url)
        self.assert_whole()
        self.assertEqual([asked.count(path.name) for path in (cut, *whole)], [2] + [1] * len(whole))
        with open(cut, "r+b") as file:
            file.write(b"rot")
        self.backup("get", "first", self.copy)
        self.assert_whole()

    def test_a_server_cannot_name_other_paths(self):
        url = self.proxy(lambda path, body: body.replace(b'"manifest-', b'"../manifest-'))
        self.backup("get", "first", self.copy, code=VarveExit.OTHER_FAILURE, url=url)
        self.assertFalse(self.copy.exists())

    def test_a_missing_parent_is_named(self):
        self.assertIn("parent",
                      self.backup("get", "first", self.copy / "below", code=VarveExit.NO_SUCH_KEY))

    def test_other_files_are_never_touched(self):
        self.daemon.request("PUT", "/raw/later", b"")
        self.backup("second")
        self.backup("get", "second", self.copy)
        store = self.copy.with_name("store")
        self.backup("get", "first", store)
        (store / "BACKUP").unlink()
        for folder in (self.copy, store):
            before = content_of(folder)
            self.assertIn("new directory",
                          self.backup("get", "first", folder, code=VarveExit.REFUSED))
            self.assertTrue(content_of(folder) == before)
        self.backup("get", "first", self.daemon.dir, code=VarveExit.REFUSED)

    def test_damage_on_the_server(self):
        (self.folder / "first/BACKUP").write_text("damaged")
        self.assertIn("cannot be read", self.backup("ls"))
        for args in (["get", "first", self.copy], ["rm", "first"]):
            self.assertIn("damaged", self.backup(*args, code=VarveExit.OTHER_FAILURE))
        shutil.rmtree(self.folder)
        self.backup("ls", code=VarveExit.OTHER_FAILURE)

    def test_progress_on_a_terminal(self):
        screen, terminal = pty.openpty()
        self.addCleanup(os.close, screen)
        self.addCleanup(os.close, terminal)
        subprocess.run([varve_path(), "--url", self.url, "backup", "get", "first", self.copy],
                       env=harness.clean_env(), stdout=subprocess.DEVNULL, stderr=terminal,
                       timeout=60, check=True)
        shown = b""
        while not shown.endswith(b"\n"):
            shown += os.read(screen, 4096)
        self.assertIn(b"#] 100 %", shown)
