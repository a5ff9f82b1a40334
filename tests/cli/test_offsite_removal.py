"""`varve backup rm BUCKET --history ID` removes an earlier timeline, and nothing that another one
needs. offsite_case.py explains the words."""

import harness
from buckets import export
from cli_case import read_tree
from disks import files_containing
from exit_status import VarveExit
from offsite_case import OffsiteCase
from programs import run_varve

SECRET = b"card 4e97b2c0d1f8"


class RemovingTimelines(OffsiteCase):
    def setUp(self):
        """Backs up a store with two tables, restores it to a new server, erases the key in one of
        the tables there, and backs that server up to the same bucket."""
        super().setUp()
        self.put_and_flush("kept")
        self.daemon.request("POST", "/admin/compact?wait=true")  # so that no later one rewrites it
        self.back_up_until(self.put("secret", SECRET)).stop()
        (self.old,) = {span["history"] for span in self.spans()}
        self.old_files = set(self.objects("files"))

        self.original, self.daemon = self.daemon, self.add_backup_dir(harness.Daemon())
        self.run_tool("restore", self.daemon.data_dir)
        self.daemon.start().request("DELETE", "/kv/secret")
        self.daemon.request("POST", "/admin/compact?wait=true")
        self.back_up_until(self.put("new")).stop()
        (self.new,) = {span["history"] for span in self.spans()} - {self.old}

    def remove(self, history, *args, code=VarveExit.OK):
        """Returns the messages."""
        done = run_varve(
            self.daemon.url, "backup", "rm", str(self.bucket), "--history", history, *args
        )
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stderr.decode()

    def assert_refused(self, history, *args, code, says):
        before = read_tree(self.folder)
        self.assertIn(says, self.remove(history, *args, code=code))
        self.assertEqual(read_tree(self.folder), before)

    def test_earlier_timeline_goes_with_its_own_files(self):
        self.assertNotEqual(files_containing(self.folder, SECRET), [])

        self.remove(self.old, "--yes")

        self.assertEqual(files_containing(self.folder, SECRET), [])
        self.assertEqual(list(self.folder.glob(self.old + "/*/*")), [])
        self.assertIn(self.largest_file(), self.old_files)  # both timelines have that table
        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_mistakes_remove_nothing(self):
        self.assert_refused(self.new, "--yes", code=VarveExit.REFUSED, says="current timeline")
        self.assert_refused(self.old, code=VarveExit.USAGE, says="add --yes")
        self.assert_refused("1234", "--yes", code=VarveExit.NO_SUCH_KEY, says="not found")
        self.assert_refused(self.old + ".1", "--yes", code=VarveExit.NO_SUCH_KEY, says="not found")
        self.assert_refused(
            self.old, "--history", self.new, code=VarveExit.USAGE, says="one --hist"
        )

    def test_idle_store_keeps_its_timeline_despite_later_base_of_another(self):
        self.daemon = self.original

        self.assert_refused(self.old, "--yes", code=VarveExit.REFUSED, says="current timeline")

    def test_timeline_stays_while_its_successor_is_incomplete(self):
        (set(self.objects("files")) - self.old_files).pop().unlink()

        self.assert_refused(self.old, "--yes", code=VarveExit.REFUSED, says="no later base backup")

    def test_interrupted_removal_can_be_repeated(self):
        for path in self.old_files:
            if SECRET in path.read_bytes():
                path.unlink()

        self.remove(self.old, "--yes")

        self.assertEqual({span["history"] for span in self.spans()}, {self.new})
