"""`varve compact` erases deleted data from a store's files, or says what keeps it from doing so.
Nothing is compressed, so the tests can search the files."""

import os
import random

import pytest

import harness
from cli_case import FolderCase, start_daemon
from constants import MIB
from disks import files_containing
from exit_status import VarveExit
from http_client import make_request
from resp import Resp

KEY, VALUE = "customers/7/ada-lovelace", "card 4e97b2c0d1f8"
UNCOMPRESSED = ("--compression=none", "--compression-bottom=none")
BASE = "offsite-0123456789abcdef"  # a backup with such a name is staged in the store's directory


class ErasureCase(FolderCase):
    def start_with_secret(self, *args):
        self.daemon = start_daemon(self, *UNCOMPRESSED, *args)
        self.url = self.daemon.url
        self.varve("put", KEY, VALUE)
        self.assertNotEqual(self.remains(), [])

    def remains(self, directory=None):
        directory = directory or self.daemon.data_dir
        return files_containing(directory, KEY.encode()) + files_containing(
            directory, VALUE.encode()
        )

    def assert_compaction_erases(self, *args):
        self.varve("compact", *args)
        self.assertEqual(self.remains(), [])


class WaysOfDeleting(ErasureCase):
    def test_deleted_prefix_is_in_neither_store_nor_new_backup(self):
        self.start_with_secret("--backup-dir", self.dir)
        self.varve("flush")
        self.varve("del", "--prefix", "customers/7/", "--yes")

        self.assert_compaction_erases("--start", "customers/7/", "--end", "customers/70")

        self.varve("backup", "create", "later")
        self.assertEqual(self.remains(self.dir), [])

    def test_flushdb_is_erased(self):
        port = harness.free_port()
        self.start_with_secret("--resp-listen=127.0.0.1:%d" % port)
        conn = Resp(port)
        self.addCleanup(conn.close)

        conn.call("FLUSHDB")

        self.assert_compaction_erases()

    def test_evicted_key_is_erased(self):
        self.start_with_secret("--cache=customers/ 1MiB")

        def is_evicted():
            self.daemon.request("PUT", "/raw/customers/8/%x" % random.getrandbits(64), b"." * 65536)
            return KEY not in self.varve_text("ls", "customers/7/")  # a get would count as a use

        self.daemon.until(is_evicted)

        self.assert_compaction_erases()

    def test_directory_loses_copies_that_crashed_server_left(self):
        self.start_with_secret()
        self.varve("backup", "create", BASE)
        self.varve("del", KEY)
        self.daemon.kill()

        self.url = self.daemon.data_dir

        self.assert_compaction_erases()


class Users(ErasureCase):
    def start_export(self):
        """Starts an export that is too large for the socket's buffers, and reads none of it."""
        for number in range(24):
            self.daemon.request("PUT", "/raw/films/%d?sync=false" % number, os.urandom(MIB))
        conn = self.daemon.connect()
        self.addCleanup(conn.close)
        conn.send(make_request("GET", "/kv/range", headers=[("Accept", "application/x-ndjson")]))
        self.daemon.until(lambda: self.varve_json("stats", "--json")["index"]["iterators"] > 0)
        return conn

    @pytest.mark.gate
    def test_earlier_export_fails_compaction_until_it_ends(self):
        self.start_with_secret()
        export = self.start_export()
        self.varve("del", KEY)

        message = self.varve_stderr("compact", code=VarveExit.NOT_ERASED)

        self.assertRegex(message, "the compaction finished.*an export")
        export.close()
        self.assert_compaction_erases()

    def test_export_that_holds_nothing_deleted_is_no_obstacle(self):
        self.start_with_secret()
        self.varve("del", KEY)
        self.start_export()
        self.varve("put", "newer", "than the export")

        self.assert_compaction_erases()

    @pytest.mark.gate
    def test_staged_base_fails_compaction_until_it_is_removed(self):
        self.start_with_secret()
        self.varve("backup", "create", BASE)
        self.varve("del", KEY)

        answer = self.daemon.request("POST", "/admin/compact?wait=true")

        self.assertEqual((answer.status, answer.json()["code"]), (409, "not_erased"))
        self.assertIn("being sent to a bucket", answer.json()["detail"])
        self.varve("backup", "rm", BASE)
        self.assert_compaction_erases()

    def test_subscriber_keeps_its_place(self):
        self.start_with_secret()
        self.daemon.request("GET", "/changes?wait=0")  # the WAL is kept from now on
        self.varve("del", KEY)

        self.varve("compact")

        answer = self.daemon.request("GET", "/changes?wait=0&since=1")  # after the put
        self.assertEqual(answer.status, 200, answer)
        self.assertIn(KEY.encode(), answer.body)
        self.assertEqual({os.path.splitext(name)[1] for name in self.remains()}, {".wal"})
