"""What the programs of each release have written can still be read: a store, a backup, a bucket,
and the log of a cluster. freeze.py has put them into data/release-VERSION, with what they contain.

If one of these tests fails, the change breaks the data of users. Never change the files.
"""

import gzip
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import time
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site
from harness import Daemon, b64, clean_env, until, varved_path
from tokens import bearer_token, digest, write_private

pytestmark = pytest.mark.quick

DATA = pathlib.Path(__file__).resolve().parent / "data"


def run_program(name, *args):
    done = subprocess.run([os.path.join(os.path.dirname(varved_path()), name), *map(str, args)],
                          env=clean_env(), stdin=subprocess.DEVNULL, capture_output=True, text=True,
                          check=False)
    assert done.returncode == 0, (args, done.stdout, done.stderr)
    return done.stdout


def content_of(lines, has_revisions=True):
    """Reduces the lines of an export to what a later reader must find too."""
    content = {}
    for item in map(json.loads, lines.splitlines()[:-1]):
        # An expiry shifts if this machine's clock is behind the one that wrote it.
        decade = time.gmtime(item["expires_at"]).tm_year // 10 if "expires_at" in item else None
        content[item.get("key") or item["key64"]] = [
            item["value"], item["modified_at_ms"], decade, item["revision"] * has_revisions]
    return content


def export(daemon, query=""):
    answer = daemon.request("GET", "/kv/range" + query, None, [("Accept", "application/x-ndjson")])
    assert answer.status == 200, answer.body
    return answer.body.decode()


def read_packed(path):
    return json.loads(gzip.decompress(path.read_bytes()))


def guarded_daemon():
    """A daemon that demands a token, and knows "admin"."""
    daemon = Daemon()
    write_private(daemon.dir + "/tokens", "admin read,write,admin,backup %s\n" % digest("admin"))
    daemon.args += ["--token-file", daemon.dir + "/tokens"]
    return daemon


def key_options(folder):
    write_private(f"{folder}/key", "varve-backup-key-%s\n" % bytes(range(32)).hex())
    return ["--key-file", f"{folder}/key"]


class Released:
    """The tests of one release. `folder` has its files."""

    folder = None
    maxDiff = 2000

    def setUp(self):
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.expected = read_packed(self.folder / "expected.json.gz")

    def assert_content(self, lines, name, has_revisions=True):
        found = content_of(lines, has_revisions)
        expected = content_of(self.expected[name], has_revisions)
        wrong = [key for key in found.keys() | expected.keys()
                 if found.get(key) != expected.get(key)]
        self.assertEqual(sorted(wrong)[:20], [], "these keys differ")

    def restore(self, source, *options):
        """Returns an export of the restored store."""
        copy = shutil.copytree(self.folder / source, self.dir / source)
        run_program("varve-tool", "restore", copy, self.dir / "restored", *options)
        return run_program("varve", "--url", self.dir / "restored", "export")

    def test_store(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        shutil.copytree(self.folder / "store", daemon.data_dir)
        run_program("varve-tool", "verify", daemon.data_dir)
        self.assert_content(export(daemon.start()), "last")

        self.assertEqual(daemon.request("POST", "/admin/compact?wait=true").status, 200)
        self.assert_content(export(daemon), "last")
        daemon.stop()

    def test_backup(self):
        self.assert_content(self.restore("backup"), "at_time")

    # Keys that were written after the base get new revisions.

    def test_bucket(self):
        self.assert_content(self.restore("bucket"), "last", has_revisions=False)

    def test_bucket_to_a_time(self):
        self.assert_content(self.restore("bucket", "--until", self.expected["time"]), "at_time",
                            has_revisions=False)

    def start_node(self):
        """Starts the node's early store, on an etcd that has all which followed."""
        # The etcd is separate, because the test fills it before the node starts.
        site = open_site(self)
        etcd = site.new_etcd().start()
        node, = site.group("test", 1, [etcd], node_name="a", **LONG_TIMEOUTS).nodes
        shutil.copytree(self.folder / "node", node.data_dir)

        until(etcd.serves, etcd.log_tail)
        for revision, writes in enumerate(read_packed(self.folder / "log.json.gz"), 2):
            done = etcd.request("kv/txn", success=writes)
            self.assertEqual(int(done["header"]["revision"]), revision, done)
        return etcd, node.start()

    @pytest.mark.full_only
    def test_log_of_a_cluster(self):
        etcd, node = self.start_node()
        self.assert_content(export(node, "?group=test"), "cluster")

        def listed():
            try:
                return {one["name"]: one for one in node.request("GET", "/cluster").json()["nodes"]}
            except OSError:
                self.fail("the node has exited\n" + node.log_tail())

        def add_peer(name):
            etcd.request("kv/put", key=b64(b"varve/nodes/" + name.encode()),
                         value=self.expected["record"])
            return node.until(lambda: listed().get(name))

        # As in a rolling upgrade, two peers have the release's record, with its running hash. A
        # node that has computed another hash fails. It has compared them once it lists a third.
        for name in ("x", "y", "z"):
            peer = add_peer(name)
        self.assertEqual("release-" + peer["release"], self.folder.name)
        self.assertEqual(node.state(), "ready", node.log_tail())
        node.stop()

    def test_encrypted_bucket(self):
        content = content_of(self.restore("encrypted", *key_options(self.dir)))
        self.assertEqual(content["key"][0], b64(b"secret"))

    def test_managed_tokens(self):
        daemon = guarded_daemon()
        self.addCleanup(daemon.remove)
        os.mkdir(daemon.data_dir + "-tokens", 0o700)
        write_private(daemon.data_dir + "-tokens/list", (self.folder / "tokens/list").read_text())
        daemon.start()
        for key, status in ("app/1", 200), ("other", 403):
            answer = daemon.request("PUT", "/raw/" + key, b"", bearer_token("app"))
            self.assertEqual(answer.status, status)


# A class of tests for each release, such as release_0_3_0.
for release in sorted(DATA.glob("release-*")):
    class_name = release.name.replace("-", "_").replace(".", "_")
    globals()[class_name] = type(class_name, (Released, unittest.TestCase), {"folder": release})
