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
from harness import ACCEPT_NDJSON, Daemon, b64, clean_env, until, varved_path
from tokens import bearer_token, digest, write_private

pytestmark = pytest.mark.quick

DATA = pathlib.Path(__file__).resolve().parent / "data"


def run_program(name, *args):
    done = subprocess.run(
        [os.path.join(os.path.dirname(varved_path()), name), *map(str, args)],
        env=clean_env(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, (args, done.stdout, done.stderr)
    return done.stdout


def content_of(lines, has_revisions=True):
    """Reduces the lines of an export to what a later reader must find too."""
    content = {}
    for item in map(json.loads, lines.splitlines()[:-1]):
        # An expiry shifts if this machine's clock is behind the one that wrote it.
        decade = time.gmtime(item["expires_at"]).tm_year // 10 if "expires_at" in item else None
        content[item.get("key") or item["key64"]] = [
            item["value"],
            item["modified_at_ms"],
            decade,
            item["revision"] if has_revisions else None,
        ]
    return content


def export(daemon, query=""):
    response = daemon.request("GET", "/kv/range" + query, None, ACCEPT_NDJSON)
    assert response.status == 200, response.body
    return response.body.decode()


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
    """The tests of one release. `folder` has its files. `self.expected` has the exports that the
    release made: "last" at the end, "at_time" at the earlier "time", and "cluster" of its node."""

    folder = None
    maxDiff = 2000

    def setUp(self):
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.expected = read_packed(self.folder / "expected.json.gz")

    def assert_equals_export(self, lines, name, has_revisions=True):
        found = content_of(lines, has_revisions)
        expected = content_of(self.expected[name], has_revisions)
        wrong = [
            key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key)
        ]
        self.assertEqual(sorted(wrong)[:20], [], "these keys differ, and maybe more")

    def restore(self, source, *options):
        """Returns an export of the restored store."""
        copy = shutil.copytree(self.folder / source, self.dir / source)
        run_program("varve-tool", "restore", copy, self.dir / "restored", *options)
        return run_program("varve", "--url", self.dir / "restored", "export")

    def test_a_killed_store_of_the_release_verifies_opens_and_compacts_with_its_content(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        shutil.copytree(self.folder / "store", daemon.data_dir)

        run_program("varve-tool", "verify", daemon.data_dir)
        self.assert_equals_export(export(daemon.start()), "last")

        self.assertEqual(daemon.request("POST", "/admin/compact?wait=true").status, 200)
        self.assert_equals_export(export(daemon), "last")
        daemon.stop()

    def test_a_backup_of_the_release_can_be_restored(self):
        self.assert_equals_export(self.restore("backup"), "at_time")

    def test_a_bucket_of_the_release_can_be_restored_to_its_end(self):
        """Keys that were written after its base get new revisions."""
        self.assert_equals_export(self.restore("bucket"), "last", has_revisions=False)

    def test_a_bucket_of_the_release_can_be_restored_to_an_earlier_time(self):
        restored = self.restore("bucket", "--until", self.expected["time"])

        self.assert_equals_export(restored, "at_time", has_revisions=False)

    def start_node_on_the_released_log(self):
        """Starts the node's early store, on an etcd that has all which followed."""
        # The etcd is separate, because the test fills it before the node starts.
        site = open_site(self)
        etcd = site.new_etcd().start()
        (node,) = site.group("test", 1, [etcd], node_name="a", **LONG_TIMEOUTS).nodes
        shutil.copytree(self.folder / "node", node.data_dir)

        until(etcd.serves, etcd.log_tail)
        log = read_packed(self.folder / "log.json.gz")
        for revision, writes in enumerate(log, 2):  # a new etcd is at revision 1
            done = etcd.request("kv/txn", success=writes)
            self.assertEqual(int(done["header"]["revision"]), revision, done)
        return etcd, node.start()

    def add_peer_of_the_release(self, etcd, node, name):
        """Gives etcd the record that the release's node has written, under another name. Returns
        that peer as the node lists it."""

        def listed():
            try:
                return {one["name"]: one for one in node.request("GET", "/cluster").json()["nodes"]}
            except OSError:
                self.fail("the node has exited\n" + node.log_tail())

        etcd.request(
            "kv/put", key=b64(b"varve/nodes/" + name.encode()), value=self.expected["record"]
        )
        return node.until(lambda: listed().get(name))

    @pytest.mark.full_only
    def test_a_node_applies_the_log_of_the_release_exactly_as_the_release_did(self):
        """In a rolling upgrade, nodes of both versions compare a running hash of what they have
        applied. A node that differs from two others fails."""
        etcd, node = self.start_node_on_the_released_log()
        self.assert_equals_export(export(node, "?group=test"), "cluster")

        # The node has compared the hashes of the first two peers once it lists the third.
        peers = [self.add_peer_of_the_release(etcd, node, name) for name in ("x", "y", "z")]

        self.assertEqual("release-" + peers[-1]["release"], self.folder.name)
        self.assertEqual(node.state(), "ready", node.log_tail())
        node.stop()


class ReleasedWithSecrets(Released):
    """From 0.2.0 on, a bucket can be encrypted, and a server manages tokens."""

    def test_an_encrypted_bucket_of_the_release_can_be_restored(self):
        content = content_of(self.restore("encrypted", *key_options(self.dir)))

        value, *_ = content["key"]
        self.assertEqual(value, b64(b"secret"))  # see freeze_secured in freeze.py

    def test_a_managed_token_of_the_release_keeps_its_rights(self):
        """The list has the token "app", which may write only under app/."""
        daemon = guarded_daemon()
        self.addCleanup(daemon.remove)
        os.mkdir(daemon.data_dir + "-tokens", 0o700)
        write_private(daemon.data_dir + "-tokens/list", (self.folder / "tokens/list").read_text())

        daemon.start()

        self.assertEqual(daemon.request("PUT", "/raw/app/1", b"", bearer_token("app")).status, 200)
        self.assertEqual(daemon.request("PUT", "/raw/other", b"", bearer_token("app")).status, 403)


class ReleasedWithShards(ReleasedWithSecrets):
    """From 0.6.0 on, one bucket can have several groups. Their export is "sharded"."""

    def test_a_bucket_of_two_groups_is_restored_across_a_move_of_slots(self):
        self.assert_equals_export(self.restore("sharded"), "sharded", has_revisions=False)


def test_bucket_with_clock_readings_is_restored(tmp_path: pathlib.Path) -> None:
    """The server's clock was 20 years ahead for the base, and 40 for the changes, which include a
    lock of 2 seconds. Only a clock/ object shows its correction after the last commit."""
    folder = DATA / "clock-readings"
    bucket = shutil.copytree(folder / "bucket", tmp_path / "bucket")

    run_program("varve-tool", "restore", bucket, tmp_path / "store")

    restored = run_program("varve", "--url", tmp_path / "store", "export")
    expected = read_packed(folder / "expected.json.gz")["last"]
    assert content_of(restored, has_revisions=False) == content_of(expected, has_revisions=False)


@pytest.mark.parametrize("group", ["east", "west"])
def test_bucket_of_one_group_is_restored(tmp_path: pathlib.Path, group: str) -> None:
    """Up to 0.5.0, each group of a sharded store had its own bucket, without a label. The programs
    of 0.5.0 wrote these two after a rebalance."""
    folder = DATA / "groups-0.5.0"
    bucket = shutil.copytree(folder / group, tmp_path / "bucket")

    run_program("varve-tool", "restore", bucket, tmp_path / "store", "--group", group)

    restored = run_program("varve", "--url", tmp_path / "store", "export")
    expected = read_packed(folder / "expected.json.gz")[group]
    assert content_of(restored, has_revisions=False) == content_of(expected, has_revisions=False)


# A class of tests for each release, such as release_0_4_0.
for release in sorted(DATA.glob("release-*")):
    class_name = release.name.replace("-", "_").replace(".", "_")
    tests = Released
    if (release / "tokens").exists():
        tests = ReleasedWithShards if (release / "sharded").exists() else ReleasedWithSecrets
    globals()[class_name] = type(class_name, (tests, unittest.TestCase), {"folder": release})
