"""No slip of the hand destroys anything. Each command of backup, restore and repair gets a wrong
path, lacks an option, or gets another tool's unit or a time in the future."""

import os
import pathlib
import shutil
import time

import pytest

from buckets import ServerCase, age_files, export, url_of, utc
from nemesis import fault_switches
from programs import run_varve, tool

DAY_S = 86400


def tree_of(folder):
    """The content of all files below the folder, and the names of all folders."""
    return {path: path.is_file() and path.read_bytes() for path in pathlib.Path(folder).rglob("*")}


class SlipCase(ServerCase):
    def backup(self, *args):
        return run_varve(url_of(self.daemon), "backup", *map(str, args))

    def make_monday(self):
        """Makes a single backup, and returns its folder."""
        self.assertEqual(self.backup("monday").returncode, 0)
        return pathlib.Path(self.daemon.backup_dir, "monday")


@pytest.mark.quick
class Guesses(SlipCase):
    def test_a_guess_at_a_subcommand_makes_no_backup(self):
        guesses = ["list", "LIST", "status", "restore", "help", "show", "verify", "delete", "prune",
                   "create", "version", "restroe", "undo", "to"]

        codes = {word: self.backup(word).returncode for word in guesses}

        self.assertEqual(codes, dict.fromkeys(guesses, 2))
        self.assertEqual(os.listdir(self.daemon.backup_dir), [])

    def test_ordinary_names_still_make_backups(self):
        names = ["before-restore", "daily", "list-2026", "test", "version2"]

        for name in names:
            self.backup(name)

        self.assertEqual(sorted(os.listdir(self.daemon.backup_dir)), names)


class Pruning(SlipCase):
    @pytest.mark.quick
    def test_a_keep_that_is_meant_in_months_is_refused(self):
        options = [["--keep=6m"], ["--keep=59m", "--every=1h"], ["--keep=6M"], ["--keep=1y"],
                   ["--keep=14"], ["--keep=0"]]

        codes = [self.backup("to", self.folder, *each).returncode for each in options]

        self.assertEqual(codes, [2] * len(options))
        self.assertFalse(self.folder.exists())

    @pytest.mark.quick
    def test_the_folder_of_another_program_is_refused(self):
        (self.folder / "files").mkdir(parents=True)
        (self.folder / "files" / ("ab" * 32)).write_text("named by its SHA-256, as ours are")
        age_files(self.folder)
        before = tree_of(self.folder)

        done = self.backup("to", self.folder)

        self.assertIn(b"choose a new folder", done.stderr)
        self.assertEqual(tree_of(self.folder), before)

    def prune_once(self, *args):
        """Runs the command until it has pruned. It removes old uploads after old bases."""
        upload = self.folder / "tmp" / ("0" * 16)
        upload.touch()
        age_files(self.folder)
        sender = self.send([self.daemon], "--every=7d", *args)
        sender.until(lambda: not upload.exists())
        return sender

    def test_without_keep_only_one_base_goes_for_each_every(self):
        # Eight bases, eight days apart, of which the default of 14 days needs only four.
        self.daemon.stop()
        switches = fault_switches(self.daemon.dir)
        self.env = self.daemon.env = switches.env()
        self.daemon.start()
        for week in range(8):
            switches.set("clock_set", week * 8 * DAY_S)
            sender = self.send([self.daemon], "--every=7d", "--keep=90d")
            sender.until(lambda: "is complete" in sender.log())
            sender.stop()
        bases = self.objects("base")

        for _ in range(2):
            self.prune_once().stop()
        self.assertEqual(self.objects("base"), bases)
        switches.set("clock_set", 8 * 8 * DAY_S)  # the next base is due
        sender = self.prune_once()
        sender.until(lambda: "pruned" in sender.log().partition("is complete")[2])
        sender.stop()
        self.prune_once().stop()

        self.assertEqual(self.objects("base")[:-1], bases[1:])
        self.prune_once("--keep=14d").stop()
        self.assertEqual(len(self.objects("base")), 4)


@pytest.mark.quick
class Replace(SlipCase):
    def setUp(self):
        super().setUp()
        self.put_table("a")
        self.monday, self.store = self.make_monday(), pathlib.Path(self.daemon.data_dir)

    def replace(self, target, *args, source=None):
        return tool("restore", source or self.monday, target, "--replace", *map(str, args))

    def test_a_folder_that_is_not_just_a_store_stays_as_it_is(self):
        self.send_until(1).stop()
        self.daemon.stop()
        notes, rocksdb = self.dir / "notes", self.dir / "rocksdb"
        for folder, name in ((notes, ".profile"), (rocksdb, "000003.sst"), (rocksdb, "CURRENT")):
            folder.mkdir(exist_ok=True)
            (folder / name).write_text("MANIFEST-000005\n")
        with_backups = shutil.copytree(self.store, self.dir / "with-backups")
        shutil.copytree(self.monday, with_backups / "backups/monday")
        second = shutil.copytree(self.monday, self.dir / "second")
        before = tree_of(self.dir), tree_of(self.daemon.dir)

        for target in (self.store.parent, self.monday.parent, second, self.folder, notes,
                       notes / ".profile", rocksdb, with_backups):
            done = self.replace(target)
            self.assertEqual(done.returncode, 3, done)

        self.assertTrue((tree_of(self.dir), tree_of(self.daemon.dir)) == before)

    def test_other_commands_leave_a_wrong_path_as_it_is(self):
        self.daemon.stop()
        home, monday, store = self.store.parent, self.monday, self.store
        before = tree_of(home)

        for command in (("restore", monday, store), ("restore", monday, home),
                        ("restore", store, monday), ("restore", store, monday, "--replace"),
                        ("drill", monday, store), ("drill", monday, home),
                        ("backup", store, monday), ("backup", monday, self.dir / "new"),
                        ("repair", monday, "--accept-data-loss"),
                        ("repair", home, "--accept-data-loss")):
            done = tool(*command)
            self.assertNotEqual(done.returncode, 0, done)

        # Opening a store renews its manifest, and leaves an empty LOCK, but changes no data.
        after = tree_of(home)
        self.assertTrue(all(after[path] == content for path, content in before.items()
                            if path.parent != store))
        self.assertEqual(list(export(store)), [b"a"])

    def test_revisions_keep_growing_through_each_replacement(self):
        self.daemon.stop()
        self.assertEqual(self.replace(self.store, "--above", 2 ** 50).returncode, 0)
        revisions = []  # a skip from the backup's own revision would end below 2 ** 46

        for _ in range(2):
            revisions.append(self.put("lock", daemon=self.daemon.start()))
            self.daemon.kill()
            self.assertEqual(self.replace(self.store).returncode, 0)
        revisions.append(self.put("lock", daemon=self.daemon.start()))

        self.assertTrue(2 ** 50 < revisions[0] < revisions[1] < revisions[2], revisions)

    def test_a_damaged_table_does_not_hide_the_revision(self):
        self.daemon.stop()
        self.replace(self.store, "--above", 2 ** 50)
        next(self.store.glob("*.sst")).unlink()

        done = self.replace(self.store)

        self.assertNotIn(b"warning", done.stdout)
        self.assertGreater(self.put("lock", daemon=self.daemon.start()), 2 ** 50)

    def test_a_store_without_a_readable_revision_is_replaced_with_a_warning(self):
        self.daemon.stop()
        next(self.store.glob("manifest-*")).write_bytes(b"damaged")
        (self.store / "CURRENT").unlink()
        (self.store / "notes.txt").touch()

        done = self.replace(self.store)

        self.assertEqual(done.returncode, 0, done)
        self.assertRegex(done.stdout, b"warning: the revision of .* cannot be read")
        self.assertEqual(list(export(self.store)), [b"a"])
        self.assertTrue(self.store.with_name(self.store.name + ".old-1").is_dir())

    def test_the_restored_files_belong_to_the_owner_of_the_store(self):
        if os.geteuid() != 0:
            self.skipTest("only root restores the store of another user")
        self.send_until(1).stop()
        self.daemon.stop()
        os.chown(self.store, 1234, 1234)

        for source in (self.monday, self.folder):
            self.assertEqual(self.replace(self.store, source=source).returncode, 0)

            self.assertEqual({path.stat().st_uid for path in self.store.iterdir()}, {1234}, source)


@pytest.mark.quick
class Undo(SlipCase):
    def setUp(self):
        super().setUp()
        sender = self.send_until(0)
        self.put("0815")
        self.before = self.put_and_send(sender, "user/1")
        self.daemon.request("DELETE", "/kv?start=0&end=z")
        self.put_and_send(sender, "later")

    def test_all_keys_come_back_only_with_all(self):
        for selection in ([], [""], ["--all", "user/"]):
            self.undo_into(self.daemon, *selection, "--until", self.before, code=2)
        self.assertEqual(list(export(self.daemon)), [b"later"])

        self.undo_into(self.daemon, "--all", "--until", self.before)

        self.assertEqual(list(export(self.daemon)), [b"0815", b"later", b"user/1"])

    def test_a_time_in_the_future_is_refused(self):
        local_time = utc(int(time.time() + 3600) * 1000)  # of a zone east of Greenwich, with a Z

        said = self.undo_into(self.daemon, "--all", "--overwrite", "--until", local_time, code=2)
        self.daemon.stop()
        said_too = self.tool("restore", self.daemon.data_dir, "--replace", "--until", local_time,
                             code=2)

        self.assertIn("is in the future", said)
        self.assertIn("is in the future", said_too)
        self.assertEqual(list(pathlib.Path(self.daemon.dir).glob("data.*")), [])
