"""No slip of the hand destroys anything. Each command of backup, restore and repair gets a wrong
path, lacks an option, or gets another tool's unit or a time in the future."""

import os
import pathlib
import shutil
import subprocess
import time

import pytest

import harness
from buckets import FolderAsS3, ServerCase, age_files, export, url_of, format_utc
from exit_status import VarveExit
from nemesis import fault_switches
from programs import run_varve, run_varve_tool

DAY_S = 86400
ABSENT, REFUSED = 1, 4  # exit statuses of varve
CANNOT = 3  # that of varve-tool, if it fails for another reason than damage


def tree_of(folder):
    """The content of all files below the folder, and the names of all folders."""
    return {path: path.is_file() and path.read_bytes() for path in pathlib.Path(folder).rglob("*")}


def time_of(base):
    """The time in the name of a base, REVISION-TIME.zst, as messages print it."""
    return format_utc(int(base.stem.split("-")[1]))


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

    def send_bases(self, count, days_apart):
        """Sends bases, and moves the clock of all programs ahead between them. Returns its
        switches."""
        self.daemon.stop()
        switches = fault_switches(self.daemon.dir)
        self.env = self.daemon.env = switches.env()
        self.daemon.start()
        for number in range(count):
            switches.set("clock_set", number * days_apart * DAY_S)
            sender = self.start_backup([self.daemon], "--every=%dd" % (days_apart - 1),
                                       "--keep=90d")
            sender.until(lambda: "is complete" in sender.log())
            sender.stop()
        return switches

    def test_a_keep_in_minutes_prunes_no_base_that_is_over_a_day_old(self):
        self.send_bases(5, days_apart=2)
        bases = self.objects("base")

        # Both pass the check at the start, and ask to keep only the newest three bases.
        for options in (["--keep=60m"], ["--keep=12m", "--every=12m"]):
            sender = self.start_backup([self.daemon], *options)
            sender.until(lambda: "prun" in sender.log())
            self.assertRegex(sender.log(), r"pruning has stopped: .* reach back to %s, .* means "
                             r"minutes.* --keep \d+s" % time_of(bases[0]))
            self.put_and_wait_for_backup(sender, "the-backup-continues")
            sender.until(self.is_reported_failing)
            sender.stop()

        self.assertEqual(self.objects("base"), bases)

    def test_the_same_keep_in_hours_prunes_and_says_which_bases_have_gone(self):
        self.send_bases(5, days_apart=2)
        bases = self.objects("base")

        sender = self.start_backup([self.daemon], "--keep=1h")
        sender.until(lambda: "pruned" in sender.log())

        # Three stay: the period needs one step between bases, and the longest does not count.
        self.assertEqual(self.objects("base"), bases[2:])
        self.assertRegex(sender.log(), "2 of them bases; .* " + time_of(bases[2]))

    def prune_once(self, *args):
        """Runs the command until it has pruned. It removes old uploads after old bases."""
        upload = self.folder / "tmp" / ("0" * 16)
        upload.touch()
        age_files(self.folder)
        sender = self.start_backup([self.daemon], "--every=7d", *args)
        sender.until(lambda: not upload.exists())
        return sender

    def test_without_keep_only_one_base_goes_for_each_every(self):
        # Eight bases, eight days apart, of which the default of 14 days needs only four.
        switches = self.send_bases(8, days_apart=8)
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
class Place(SlipCase):
    def assert_refused(self, *places):
        for place in places:
            done = run_varve(url_of(self.daemon), "backup", "to", str(place), env=self.env)
            self.assertEqual(done.returncode, REFUSED, done)
            self.assertIn(b"choose a new folder", done.stderr)

    def test_a_folder_with_other_content_is_refused(self):
        notes, deep = self.dir / "notes", self.dir / "deep"
        notes.mkdir()
        (notes / "todo.txt").touch()
        (deep / "a/b/c/d").mkdir(parents=True)
        (deep / "a/b/c/d/below-all-objects-of-a-bucket").touch()
        self.make_monday()
        before = tree_of(self.dir)

        self.assert_refused(notes, deep, self.daemon.backup_dir)

        self.assertEqual(tree_of(self.dir), before)
        self.assertEqual(os.listdir(self.daemon.backup_dir), ["monday"])

    def test_a_store_and_all_places_within_it_are_refused(self):
        # The store that is compared is closed: an open one adds and removes files by itself.
        monday, store = self.make_monday(), self.dir / "store"
        self.assertEqual(run_varve_tool("restore", monday, store).returncode, 0)
        (self.dir / "link").symlink_to(store)
        before = tree_of(store), tree_of(monday)

        self.assert_refused(self.daemon.data_dir, store, store / "new", self.dir / "link/new",
                            monday / "new")

        self.assertEqual((tree_of(store), tree_of(monday)), before)

    def test_the_folders_of_another_backup_are_refused(self):
        self.use_encryption()  # so that the name of its mark cannot be guessed
        self.back_up_until(0).stop()
        history = self.spans()[0]["history"]
        self.serve_as_s3(FolderAsS3(self.dir))
        before = tree_of(self.dir)

        for outer in (self.folder, "s3://bucket/shop"):
            self.assert_refused(*("%s/%s" % (outer, inner) for inner in
                                  ("files", "files/new", "tmp", history, history + "/new")))

        self.assertEqual(tree_of(self.dir), before)

    def test_a_new_disk_is_accepted_even_below_a_folder_named_files(self):
        self.bucket = self.dir / "files/disk"
        for folder in ("lost+found", ".snapshot"):
            (self.bucket / folder).mkdir(parents=True)
            (self.bucket / folder / "left-by-the-system").touch()

        sender = self.start_backup([self.daemon])

        sender.until(lambda: self.can_restore(0))

    def test_a_backup_with_a_stray_file_is_continued_even_before_its_first_object(self):
        self.folder.mkdir()
        (self.folder / "varve-bucket-1").touch()  # the mark, which the command writes first
        (self.folder / "README").touch()

        self.back_up_until(self.put("a")).stop()
        self.back_up_until(self.put("b")).stop()

        self.assertEqual(list(self.restored_content()), [b"a", b"b"])


@pytest.mark.quick
class Replace(SlipCase):
    def setUp(self):
        super().setUp()
        self.put_and_flush("a")
        self.monday, self.store = self.make_monday(), pathlib.Path(self.daemon.data_dir)

    def replace(self, target, *args, source=None):
        return run_varve_tool("restore", source or self.monday, target, "--replace",
                              *map(str, args))

    def test_a_folder_that_is_not_just_a_store_stays_as_it_is(self):
        self.back_up_until(1).stop()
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
            done = run_varve_tool(*command)
            self.assertNotEqual(done.returncode, 0, done)

        # Opening a store renews its manifest, and leaves an empty LOCK, but changes no data.
        after = tree_of(home)
        self.assertTrue(all(after[path] == content for path, content in before.items()
                            if path.parent != store))
        self.assertEqual(list(export(store)), [b"a"])

    def test_a_store_that_is_named_like_an_unfinished_copy_stays(self):
        self.back_up_until(1).stop()
        self.daemon.stop()
        target = self.dir / "new"
        mine = shutil.copytree(self.store, self.dir / "new.partial",
                               ignore=shutil.ignore_patterns("LOCK"))
        before = tree_of(mine)

        results = [run_varve_tool(*command, target) for command in (
            ("restore", self.folder), ("restore", self.monday), ("drill", self.folder),
            ("drill", self.monday), ("backup", self.store))]

        self.assertTrue(tree_of(mine) == before)
        for done in results:
            self.assertEqual(done.returncode, CANNOT, done)
            self.assertIn(b"new.partial: already exists", done.stdout)

    def test_a_folder_without_a_store_gets_no_lock_file(self):
        notes = self.dir / "notes"
        notes.mkdir()
        (notes / "todo.txt").touch()

        results = [run_varve_tool("repair", notes),
                   run_varve_tool("backup", notes, self.dir / "new")]

        self.assertEqual([done.returncode for done in results], [CANNOT, CANNOT])
        self.assertEqual(os.listdir(notes), ["todo.txt"])

    def test_the_earlier_store_as_a_source_gets_advice_on_how_to_go_back(self):
        self.put("after-monday")
        self.daemon.stop()
        self.replace(self.store)
        earlier = self.store.with_name(self.store.name + ".old-1")

        done = self.replace(self.store, source=earlier)

        self.assertEqual(done.returncode, CANNOT, done)
        self.assertRegex(done.stdout, b"(?s)is a store, not a backup.*varve-tool backup.*rename")
        run_varve_tool("backup", earlier, self.dir / "copy")  # as the message advises
        self.replace(self.store, source=self.dir / "copy")
        self.assertEqual(list(export(self.store)), [b"a", b"after-monday"])

    def test_a_mount_point_gets_the_advice_for_a_single_server(self):
        self.put("b")  # the store is now at revision 2
        self.daemon.stop()
        launcher = [*harness.require_namespaces("--mount"), "sh", "-c",
                    'mount --bind "$0" "$0" && exec "$@"', self.store]

        done = subprocess.run([*launcher, harness.require_built("VARVE_TOOL"), "restore",
                               self.monday, self.store, "--replace"],
                              capture_output=True, check=False)

        self.assertEqual(done.returncode, CANNOT, done)
        self.assertRegex(done.stderr, b"mount point.* without --replace. Add --above 2,")
        self.assertNotIn(b"cluster", done.stderr)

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
        self.back_up_until(1).stop()
        self.daemon.stop()
        os.chown(self.store, 1234, 1234)

        for source in (self.monday, self.folder):
            self.assertEqual(self.replace(self.store, source=source).returncode, 0)

            self.assertEqual({path.stat().st_uid for path in self.store.iterdir()}, {1234}, source)


@pytest.mark.quick
class Undo(SlipCase):
    def setUp(self):
        super().setUp()
        sender = self.back_up_until(0)
        self.put("0815")
        self.before = self.put_and_wait_for_backup(sender, "user/1")
        self.daemon.request("DELETE", "/kv?start=0&end=z")
        self.put_and_wait_for_backup(sender, "later")

    def test_all_keys_come_back_only_with_all(self):
        for selection in ([], [""], ["--all", "user/"]):
            self.undo_into(self.daemon, *selection, "--until", self.before, code=VarveExit.USAGE)
        self.assertEqual(list(export(self.daemon)), [b"later"])

        self.undo_into(self.daemon, "--all", "--until", self.before)

        self.assertEqual(list(export(self.daemon)), [b"0815", b"later", b"user/1"])

    def test_a_prefix_that_no_key_has_is_not_taken_for_nothing_to_undo(self):
        said = self.undo_into(self.daemon, "usr/", "--until", self.before, code=ABSENT)
        said_of_new_key = self.undo_into(self.daemon, "later", "--until", self.before, code=0)

        self.assertIn("no key has this prefix", said)
        self.assertIn("1 new, left alone", said_of_new_key)

    def test_a_time_in_the_future_is_refused(self):
        # The time of a zone east of Greenwich, with a Z.
        local_time = format_utc(int(time.time() + 3600) * 1000)

        said = self.undo_into(self.daemon, "--all", "--overwrite", "--until", local_time,
                              code=VarveExit.USAGE)
        self.daemon.stop()
        said_too = self.run_tool("restore", self.daemon.data_dir, "--replace", "--until",
                                 local_time,
                                 code=VarveExit.USAGE)

        self.assertIn("is in the future", said)
        self.assertIn("is in the future", said_too)
        self.assertEqual(list(pathlib.Path(self.daemon.dir).glob("data.*")), [])
