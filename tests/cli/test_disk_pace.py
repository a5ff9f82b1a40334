"""No writer of large files gets far ahead of the disk, where it would delay the syncs of a WAL."""

import random

import pytest

from buckets import ServerCase
from constants import MIB
from gauges import Gauges
from programs import run_varve

pytestmark = pytest.mark.quick

VALUE_BYTES = MIB // 4
DATA_BYTES = 8 * MIB
# The widest window of a paced file, and the piece that waits for room in it. The window depends on
# this machine's disk; tests/unit/os/test_writeback.c checks it for modeled ones.
PACED_BYTES_MAX = 2 * MIB + MIB // 4
# A restore syncs each batch, which has 1 MiB and one more value. The WAL first grows by as many
# zeros, or by up to 1 MiB more.
REPLAYED_BYTES_MAX = 2 * (MIB + VALUE_BYTES) + MIB


class DiskPace(ServerCase):
    """The server and all commands are measured by `self.gauges`."""

    def setUp(self):
        super().setUp()
        self.gauges = Gauges(self.dir)
        self.daemon.stop()
        self.env = self.daemon.env = self.gauges.env()
        self.daemon.start()

    def put_data(self):
        """Puts DATA_BYTES that cannot be compressed. Returns the last revision."""
        keys = range(DATA_BYTES // VALUE_BYTES)
        return max(self.put(str(key), random.randbytes(VALUE_BYTES)) for key in keys)

    def admin(self, target, body=None):
        answer = self.daemon.request("POST", "/admin/" + target, body)
        self.assertLess(answer.status, 300, answer)

    def make_local_backup(self):
        """Makes a backup named "b", which has all data in one table."""
        self.put_data()
        self.admin("flush?wait=true")
        self.admin("backup", {"name": "b"})

    def assert_data_was_written_at_the_disks_pace(self, ahead_bytes_max=PACED_BYTES_MAX):
        self.assertGreaterEqual(self.gauges["written_bytes"], DATA_BYTES)
        self.assertLessEqual(self.gauges["unawaited_bytes"], ahead_bytes_max)

    def test_a_flush_is_paced(self):
        self.put_data()
        self.gauges.reset()

        self.admin("flush?wait=true")

        self.assert_data_was_written_at_the_disks_pace()

    def test_a_compaction_is_paced(self):
        self.put_data()
        self.admin("flush?wait=true")
        # A new value for one of its keys makes the compaction rewrite the table.
        self.put("1", random.randbytes(VALUE_BYTES))
        self.gauges.reset()

        self.admin("compact?wait=true")

        self.assert_data_was_written_at_the_disks_pace()

    def test_a_download_is_paced(self):
        """A node fetches another node's store with the same code."""
        self.make_local_backup()
        self.gauges.reset()

        done = run_varve(self.daemon.url, "backup", "get", "b", self.dir / "copy", env=self.env)

        self.assertEqual(done.returncode, 0, done)
        self.assert_data_was_written_at_the_disks_pace()

    def test_a_restore_of_a_local_backup_is_paced(self):
        """A backup copies its files with the same code, if it cannot link them."""
        self.make_local_backup()
        self.bucket = self.daemon.backup_dir + "/b"
        self.gauges.reset()

        self.run_tool("restore", self.dir / "restored")

        self.assert_data_was_written_at_the_disks_pace()

    def test_a_drill_is_paced_while_it_fetches_the_base_backup(self):
        revision = self.put_data()
        self.admin("flush?wait=true")
        self.back_up_until(revision).stop()
        self.gauges.reset()

        self.run_tool("drill")

        self.assert_data_was_written_at_the_disks_pace()

    def test_a_restore_is_paced_while_it_replays_the_changes(self):
        sender = self.back_up_until(self.put("in-the-base-backup"))
        revision = self.put_data()
        sender.until(lambda: self.can_restore(revision))
        sender.stop()
        self.gauges.reset()

        self.run_tool("restore", self.dir / "restored")

        self.assert_data_was_written_at_the_disks_pace(REPLAYED_BYTES_MAX)
