"""varve backup to, varve backup ls BUCKET, and varve-tool restore and drill from a bucket: wrong
deletes, damage, gaps, rollbacks and pruning. offsite_case.py explains the words."""

import concurrent.futures
import itertools
import os
import pathlib
import re
import shutil
import signal
import time

import pytest

import harness
from buckets import FolderAsS3, age_files, export, forge_changes, format_utc, pack_object, url_of
from cli_case import HOUR_S, UNREACHABLE_URL
from cluster import LONG_TIMEOUTS, open_site
from exit_status import ToolExit, VarveExit
from offsite_case import (
    BASE_IS_COMPLETE,
    HUGE_REVISION,
    REPORT_DELAY_S,
    OffsiteCase,
    SharedBackupCase,
    cut_last_byte,
    modified_at_ms,
    revision_of_next_write,
    time_ms_of_base,
    wait_for_more_bases,
    wait_until_changes_are_dropped,
    wait_until_later_than,
    with_flipped_bit,
)
from programs import run_varve
from tokens import token_lines, write_private

IN_2033_MS = 2 * 10**12  # the time of forged objects, which is later than that of real ones


@pytest.mark.quick
class WrongDelete(SharedBackupCase):
    """While the backup runs, somebody deletes all keys under user/, and then puts "later"."""

    def make_backup(self):
        self.put_and_flush("user/1")
        begun = int(time.time())
        self.base_revision = self.put("user/2")
        self.sender = self.back_up_until(self.base_revision)

        self.last_good_revision = self.put("user/3")
        self.good_content = export(self.daemon)
        self.last_good_ms = modified_at_ms(self.daemon, "user/3")
        wait_until_later_than(self.last_good_ms)

        self.daemon.request("DELETE", "/kv?prefix=user/")
        self.last_revision = self.put("later")
        self.sender.until(
            lambda: self.can_restore(self.last_revision) and self.reported_backup_time() >= begun
        )
        self.sender.stop()

    def test_the_sender_has_no_false_alarm_and_leaves_no_base_on_the_server(self):
        self.assertNotIn("different store", self.shared.sender.log())
        self.assertEqual(self.bases_on_server(), [])

    def test_a_restore_to_a_revision_or_a_time_before_the_delete_has_the_deleted_keys(self):
        time_ms = self.shared.last_good_ms
        an_hour_east = format_utc(time_ms + HOUR_S * 1000).replace("Z", "+01:00").replace("T", " ")

        for until in (self.shared.last_good_revision, format_utc(time_ms), an_hour_east):
            self.assertEqual(self.restored_content("--until", until), self.shared.good_content)

    def test_a_restore_without_a_limit_has_the_newest_state(self):
        self.assertEqual(self.restored_keys(), [b"later"])

    def test_a_drill_prints_the_revision_and_the_time_that_it_has_reached(self):
        moment = format_utc(self.shared.last_good_ms)

        report = self.run_tool("drill", self.dir / "drill", "--until", moment)

        self.assertIn("revision %d of %s" % (self.shared.last_good_revision, moment), report)

    def test_a_drill_warns_if_the_bucket_ends_before_the_requested_time(self):
        self.assertIn("warning", self.run_tool("drill", self.dir / "drill", "--until=0s"))

    def test_a_limit_outside_of_the_backed_up_period_is_refused_with_the_reason(self):
        last = self.shared.last_revision
        for until, code, reason in (
            ("2999-01-01T00:00Z", ToolExit.USAGE, "in the future"),
            ("2001-01-01T00:00Z", ToolExit.OTHER_FAILURE, "oldest restore point"),
            (last + 1, ToolExit.OTHER_FAILURE, "up to revision %d " % last),
        ):
            self.assertIn(reason, self.assert_restore_fails("--until", until, code=code))

    def test_a_limit_that_is_no_valid_time_with_a_zone_and_no_revision_is_refused(self):
        for until in ("2026-03-01T14:05", "2026-02-30T14:05Z", "-1", "yesterday"):
            self.assert_restore_fails("--until=" + until, code=ToolExit.USAGE)

    def test_a_restore_of_one_group_is_refused_if_the_bucket_names_no_groups(self):
        message = self.assert_restore_fails("--group=east", code=ToolExit.USAGE)

        self.assertIn("omit --group", message)

    def test_backup_ls_prints_one_period_from_the_base_to_the_last_write(self):
        listed = self.backup_ls(self.bucket).stdout.decode()

        # The columns are the history id, the first and the last time, the size, and the revisions.
        self.assertRegex(
            listed,
            r"\A[0-9a-f]{16}  \S+Z  \S+Z +\d+  %d to %d\n\Z"
            % (self.shared.base_revision, self.shared.last_revision),
        )


class DamagedObjects(SharedBackupCase):
    """The base has "a" in a table. The keys b, c and d have an object of changes each."""

    def make_backup(self):
        self.back_up_each_in_its_own_object(self.put_and_flush("a"), "bcd")

    def damage_in_each_way(self, path):
        """Yields the name of a kind of damage, after it has done that to the object."""
        whole, another_object = path.read_bytes(), self.objects("changes")[-1].read_bytes()
        for name, content in (
            ("emptied", b""),
            ("truncated", whole[:-1]),
            ("extended", whole + b"x"),
            ("replaced", another_object),
            # Elsewhere than in the last byte, zstd has unused bits.
            ("altered", with_flipped_bit(whole, -1)),
        ):
            path.write_bytes(content)
            yield name

    def assert_restore_names(self, path, advice, damage):
        message = self.assert_restore_fails(code=ToolExit.DAMAGED)
        # Of missing changes, it can know only the 16 digits of the revision that they continue.
        self.assertIn(path.name[:17], message, damage)
        self.assertIn(advice, message, damage)

    def test_a_damaged_or_missing_table_is_named_and_allows_no_restore(self):
        table = self.largest_file()

        for damage in self.damage_in_each_way(table):
            self.assert_restore_names(table, "no restore", damage)
        table.unlink()
        self.assert_restore_names(table, "no restore", "missing")

    def test_a_damaged_or_missing_base_allows_no_restore(self):
        (base,) = self.objects("base")

        for damage in self.damage_in_each_way(base):
            self.assert_restore_names(base, "no restore", damage)
        base.unlink()
        self.assertIn("no base", self.assert_restore_fails(code=ToolExit.OTHER_FAILURE))

    def test_damaged_or_missing_changes_are_named_and_allow_a_restore_up_to_them(self):
        # The keys a, b, c and d have the revisions 1 to 4, and the last three an object each.
        changes_of_c = self.objects("changes")[-2]
        zstd_flags, has_checksum = changes_of_c.read_bytes()[4], 0x04
        self.assertTrue(zstd_flags & has_checksum, "without it, zstd may miss an alteration")

        for damage in self.damage_in_each_way(changes_of_c):
            self.assert_restore_names(changes_of_c, "up to revision 2 ", damage)
        changes_of_c.unlink()
        self.assert_restore_names(changes_of_c, "up to revision 2 ", "missing")

        self.assertEqual(self.restored_keys("--until=2"), [b"a", b"b"])


class Bases(OffsiteCase):
    def test_a_base_uploads_only_the_files_that_the_bucket_lacks(self):
        table_bytes = 100000  # put_and_flush writes a table with a value of this size
        self.put_and_flush("a")
        self.back_up_new_base()
        self.put_and_flush("b")
        age_files(self.folder)  # even old files are used again if the last base names them

        log = self.back_up_new_base().log()

        total, sent = map(int, re.search(r"(\d+) bytes, of which (\d+) were sent", log).groups())
        self.assertGreater(total, 2 * table_bytes, log)
        self.assertTrue(table_bytes < sent < 1.1 * table_bytes, log)  # one table, and small files
        self.check_that_a_lost_file_is_noticed_and_sent_again()

    def check_that_a_lost_file_is_noticed_and_sent_again(self):
        self.largest_file().unlink()

        sender = self.start_backup([self.daemon])
        sender.until(lambda: BASE_IS_COMPLETE in sender.log())

        self.assertIn("is missing", sender.log())
        self.run_tool("drill", self.dir / "drill")

    def test_a_restore_falls_back_to_an_older_base_but_a_drill_reports_the_damage(self):
        self.back_up_new_base()
        self.put_and_flush("a")
        self.back_up_new_base()
        table_of_newer_base = self.largest_file()

        table_of_newer_base.write_bytes(table_of_newer_base.read_bytes()[::-1])

        self.assertEqual(self.restored_content(), export(self.daemon))
        self.assertIn(
            table_of_newer_base.name,
            self.run_tool("drill", self.dir / "drill", code=ToolExit.DAMAGED),
        )


class Gaps(OffsiteCase):
    """A gap is a period whose commits the bucket lacks. The sender then makes a new base."""

    def test_an_emptied_object_of_changes_ends_the_span_until_a_new_base_is_sent(self):
        revision_of_a = self.put("a")
        self.back_up_each_in_its_own_object(revision_of_a, "bc")
        changes_of_b = self.objects("changes")[-2]

        changes_of_b.write_bytes(b"")
        self.assertEqual(self.revisions_of_spans(), [(revision_of_a, revision_of_a)])

        revision_of_c = revision_of_a + 2
        self.back_up_until(revision_of_c)
        self.assertEqual(self.restored_keys(), [b"a", b"b", b"c"])

    def test_while_its_disk_is_unmounted_the_sender_waits_and_leaves_no_gap(self):
        """It must not begin a new backup in the empty mount point, nor report a fresh one."""
        sender = self.back_up_until(self.put("a"))
        self.folder.rename(self.dir / "unmounted")
        self.folder.mkdir()

        revision, written_at = self.put("b"), time.time()
        sender.until(lambda: sender.log().count("Is the disk mounted?") > 3)  # seconds pass
        sender.until(lambda: self.reported_backup_time() <= written_at + REPORT_DELAY_S)
        (self.dir / "unmounted").rename(self.folder)  # this fails unless the folder is still empty

        self.wait_until_restorable(sender, revision)
        self.assertEqual(len(self.spans()), 1, "a second span means a gap")

    def test_a_restart_leaves_no_gap_if_nobody_has_written_since_the_first_base(self):
        first = self.put("a")
        self.back_up_until(first).stop()
        last = self.put("b")

        sender = self.back_up_until(last)

        self.assertNotIn("changes were missed", sender.log())
        self.assertEqual(self.revisions_of_spans(), [(first, last)])
        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_a_gap_for_want_of_a_commit_to_compare_is_explained_and_does_not_recur(self):
        """A sender continues a bucket only if the server repeats the bucket's last commit. Without
        one it has to assume a gap, but it then leaves a commit for the next start."""
        self.back_up_until(self.put("a")).stop()
        self.leave_no_commit_to_compare()

        first_run = self.back_up_until(self.put("b"))
        first_run.stop()
        second_run = self.back_up_until(self.put("c"))

        self.assertIn("no commit to compare", first_run.log())
        self.assertNotIn("changes were missed", second_run.log())

    def test_commits_that_the_server_has_dropped_are_a_gap_that_every_command_shows(self):
        self.restart_daemon("--changes-keep-bytes=0")
        before_gap = self.put("a")
        self.back_up_until(before_gap).stop()
        missed = self.put_and_flush("b")
        self.put_and_flush("c")
        wait_until_changes_are_dropped(self.daemon, since=before_gap)

        after_gap = self.put("d")
        sender = self.back_up_until(after_gap)

        self.assertIn("changes were missed", sender.log())
        self.assertEqual(
            self.revisions_of_spans(), [(before_gap, before_gap), (after_gap, after_gap)]
        )
        for within_gap in (missed, format_utc(modified_at_ms(self.daemon, "b"))):
            self.assertRegex(
                self.assert_restore_fails("--until", within_gap),
                f"gap.* up to revision {before_gap} ",
            )
        self.assertEqual(self.restored_keys(), [b"a", b"b", b"c", b"d"])  # from the new base
        self.assertRegex(
            self.run_tool("drill"),
            f"gap from revision {before_gap} .* to {after_gap} .*--until {before_gap} ",
        )

    def test_the_idle_time_before_a_gap_can_be_restored_to_its_last_millisecond(self):
        """The sender has watched the store stay idle, so the gap begins only with the next put."""
        self.back_up_until(self.put("a")).stop()
        self.leave_no_commit_to_compare()  # so the next put begins a gap
        sender = self.start_backup([self.daemon])
        self.wait_until_backup_is_fresh(sender)

        self.wait_until_restorable(sender, self.put("b"))

        put_ms = modified_at_ms(self.daemon, "b")
        self.assertEqual(self.restored_keys("--until", format_utc(put_ms - 1)), [b"a"])
        self.assertIn("gap", self.assert_restore_fails("--until", format_utc(put_ms)))
        self.assertEqual(self.spans()[0]["last_time_ms"], put_ms - 1)

    def test_every_listed_time_before_a_gap_can_be_restored(self):
        """Only the bases show that the store stayed idle after its last write."""
        self.restart_daemon("--changes-keep-bytes=0")
        sender = self.back_up_until(self.put("a"), "--every=1s")
        wait_for_more_bases(sender, 3)
        sender.stop()
        self.miss_a_write("b")

        before_gap, _ = self.spans()

        first_ms, last_ms = before_gap["first_time_ms"], before_gap["last_time_ms"]
        self.assertEqual(last_ms, time_ms_of_base(self.objects("base")[-2]))
        for time_ms in (first_ms, (first_ms + last_ms) // 2, last_ms):
            self.assertEqual(self.restored_keys("--until", format_utc(time_ms)), [b"a"])
        self.assertIn("gap", self.assert_restore_fails("--until", format_utc(last_ms + 1)))

    def test_truncated_last_changes_bring_a_base_before_a_fresh_report(self):
        revision_of_a = self.put("a")
        self.back_up_each_in_its_own_object(revision_of_a, "bc")
        changes_of_c = self.objects("changes")[-1]
        cut_last_byte(changes_of_c)

        sender = self.start_backup([self.daemon])
        self.wait_until_backup_is_fresh(sender)

        self.assertEqual(self.restored_keys(), [b"a", b"b", b"c"])
        self.assertIn(changes_of_c.name + ": is damaged", sender.log())
        revision_of_b, revision_of_c = revision_of_a + 1, revision_of_a + 2
        self.assertEqual(
            self.revisions_of_spans(),
            [(revision_of_a, revision_of_b), (revision_of_c, revision_of_c)],
        )
        end_of_first_span = format_utc(self.spans()[0]["last_time_ms"])
        self.assertEqual(self.restored_keys("--until", end_of_first_span), [b"a", b"b"])

    def test_write_after_truncated_changes_continues_the_new_period(self):
        revision_of_a = self.put("a")
        self.back_up_each_in_its_own_object(revision_of_a, "bc")
        cut_last_byte(self.objects("changes")[-1])
        sender = self.start_backup([self.daemon])
        self.wait_until_backup_is_fresh(sender)

        revision_of_d = self.put("d")
        sender.until(lambda: self.can_restore(revision_of_d))

        revision_of_b, revision_of_c = revision_of_a + 1, revision_of_a + 2
        self.assertEqual(
            self.revisions_of_spans(),
            [(revision_of_a, revision_of_b), (revision_of_c, revision_of_d)],
        )
        self.assertNotIn("rolled back", sender.log())

    def test_damage_found_by_comparing_overlapping_changes_brings_a_base(self):
        """A second sender's object has the commits of b and c, so a restore prefers it."""
        self.back_up_each_in_its_own_object(self.put("a"), "bcd")
        changes_of_b = self.objects("changes")[-3]
        overlapping = changes_of_b.with_name("%016d-%016d-%d.zst" % (1, 3, IN_2033_MS))
        overlapping.write_bytes(b"damaged, but long enough for an object")

        self.wait_until_backup_is_fresh(self.start_backup([self.daemon]))

        self.assertEqual(self.restored_keys(), [b"a", b"b", b"c", b"d"])


class ConcurrentListings(OffsiteCase):
    """The sender adds and removes objects while another command lists the bucket."""

    def test_changes_that_arrive_during_a_listing_show_no_gap(self):
        """It takes a large directory, on a file system that lists in no order, to miss one."""
        self.back_up_until(revision=0).stop()
        (directory,) = self.folder.glob("*/changes")
        for number in range(10000):  # as a file server leaves them; they sort after all objects
            os.link(self.objects("base")[0], directory / ("@thumbnail-%d" % number))
        staging = shutil.copytree(
            self.folder, self.dir / "staging", ignore=shutil.ignore_patterns("@*")
        )
        arriving = forge_changes(staging, range(1, 1001))

        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            drill = pool.submit(self.run_tool, "drill")
            for path in itertools.takewhile(lambda _: not drill.done(), arriving):
                path.rename(directory / path.name)
                time.sleep(0.001)

        self.assertIn("can be restored", drill.result())

    def test_base_pruned_after_the_listing_is_not_reported_as_damaged(self):
        self.back_up_new_base()
        self.back_up_new_base()
        oldest = self.objects("base")[0]
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        s3.hook = lambda _, key: oldest.unlink(missing_ok=True) if oldest.name in key else None

        done = run_varve(UNREACHABLE_URL, "backup", "ls", self.bucket, env=self.env)

        self.assertFalse(oldest.exists())
        self.assertEqual((done.returncode, done.stderr), (VarveExit.OK, b""))


class SeveralHistories(OffsiteCase):
    def forge_changes(self, since, revisions):
        """Adds an object in which each of these revisions puts the key "kREVISION"."""
        history = self.objects("base")[0].parent.parent.name
        name = "%s/changes/%016d-%016d-%d.zst" % (history, since, revisions[-1], IN_2033_MS)
        (self.folder / name).write_bytes(
            pack_object(
                name,
                [
                    {
                        "op": "put",
                        "key": "k%d" % revision,
                        "value": "v",
                        "encoding": "utf8",
                        "revision": revision,
                        "time_ms": IN_2033_MS,
                    }
                    for revision in revisions
                ],
            )
        )
        return self.folder / name

    def test_commits_that_a_power_outage_undid_are_not_mixed_with_later_ones(self):
        self.back_up_until(self.put("a")).stop()
        history = self.spans()[0]["history"]
        self.forge_changes(since=1, revisions=[2, 3])
        self.assertEqual(self.restored_keys(), [b"a", b"k2", b"k3"])

        # The store has lost revision 3, and has skipped ahead. A second sender continues from 2.
        contradiction = self.forge_changes(since=2, revisions=[9000])

        # The restore offers two timelines, each named HISTORY.LAST_REVISION, and chooses neither.
        self.assertRegex(
            self.assert_restore_fails(code=ToolExit.USAGE),
            r"(?s)line \w+\.3 ends.*line \w+\.9000 ends",
        )
        self.assertEqual(self.restored_keys("--history", history + ".3"), [b"a", b"k2", b"k3"])

        # In contrast, objects that overlap and agree are one timeline.
        contradiction.unlink()
        self.forge_changes(since=2, revisions=[3, 9001])
        self.assertEqual(self.restored_keys(), [b"a", b"k2", b"k3", b"k9001"])

    def test_an_empty_store_that_replaces_a_lost_one_neither_prunes_nor_hides_its_backup(self):
        self.back_up_until(self.put_and_flush("a")).stop()
        (lost_store,) = [span["history"] for span in self.spans()]
        age_files(self.folder)  # so that they could be pruned

        self.replace_daemon_by_an_empty_one()
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        sender.until(lambda: "pruned" in sender.log())
        sender.stop()

        self.assertEqual(sender.log().count("not the one backed up"), 1, sender.log())
        for no_valid_choice in ([], ["--history=0123"]):  # the restore then lists the stores
            self.assertIn(
                lost_store, self.assert_restore_fails(*no_valid_choice, code=ToolExit.USAGE)
            )
        self.assertEqual(self.restored_keys("--history", lost_store), [b"a"])


class RevisionsAfterARestore(SharedBackupCase):
    """Revisions serve as fencing tokens, so a restored store must never use one again."""

    def make_backup(self):
        self.back_up_until(self.put("a")).stop()

    def test_a_restore_continues_above_the_revision_of_the_option_above(self):
        self.run_tool("restore", self.dir / "new", "--above", 2 * HUGE_REVISION)

        self.assertGreater(revision_of_next_write(self.dir / "new"), 2 * HUGE_REVISION)

    def test_a_restore_continues_above_the_revisions_of_other_stores_in_the_bucket(self):
        history = self.spans()[0]["history"]
        name = "%016d-%016d-%d.zst" % (HUGE_REVISION, HUGE_REVISION, IN_2033_MS)  # SINCE-LAST-TIME
        changes_of_other_store = self.folder / "0000000000000001/changes" / name
        changes_of_other_store.parent.mkdir(parents=True)
        changes_of_other_store.touch()

        self.run_tool("restore", self.dir / "new", "--history", history)

        self.assertGreater(revision_of_next_write(self.dir / "new"), HUGE_REVISION)

    def test_the_restore_of_a_single_backup_takes_above_but_not_until(self):
        self.daemon.request("POST", "/admin/backup", {"name": "single"})
        self.bucket = self.daemon.backup_dir + "/single"

        self.run_tool("restore", self.dir / "new", "--above", HUGE_REVISION)

        self.assertGreater(revision_of_next_write(self.dir / "new"), HUGE_REVISION)
        self.assertEqual(list(export(self.dir / "new")), [b"a", b"new"])
        self.assert_restore_fails("--until=1", code=ToolExit.USAGE)


class Settings(OffsiteCase):
    def assert_backup_fails(self, *args, code, says, url=None, env=None):
        if args[0] == "to":
            args += ("--keep=14d",)
        done = run_varve(url or url_of(self.daemon), "backup", *map(str, args), env=env or {})

        self.assertEqual(done.returncode, code, done.stderr)
        self.assertIn(says, done.stderr.decode())
        self.assertNotIn(b"secret", done.stderr)

    def test_wrong_usage_or_a_malformed_address_of_a_bucket_fails_at_once(self):
        self.assert_backup_fails("to", code=VarveExit.USAGE, says="usage")
        self.assert_backup_fails("ls", "--keep=1d", code=VarveExit.USAGE, says="usage")

        for command, address, hint in (
            ("to", "gs://bucket", "s3://"),
            ("to", "s3:/bucket", "s3://"),
            ("to", "s3://id:secret@bucket", "s3://BUCKET/PREFIX"),
            # rclone and scp take these for remote places.
            ("to", "b2:shop", "start it with ./"),
            ("ls", "user@host:dir/shop", "start it with ./"),
        ):
            self.assert_backup_fails(command, address, code=VarveExit.REFUSED, says=hint)

    def test_a_bucket_or_a_server_that_cannot_be_used_fails_at_once_with_the_reason(self):
        fails, other = self.assert_backup_fails, VarveExit.OTHER_FAILURE
        no_keys = {"AWS_ACCESS_KEY_ID": "", "HOME": str(self.dir)}
        self.folder.mkdir()
        (self.folder / "varve-bucket-3").touch()  # the mark of a future layout

        fails("to", self.dir / "no/where", code=other, says="cannot be created")
        fails("ls", self.dir / "nowhere", code=other, says="cannot be listed")
        fails("to", self.folder, code=other, says="different version")
        fails("to", "s3://bucket", env=no_keys, code=VarveExit.REFUSED, says="AWS_ACCESS_KEY_ID")
        fails(
            "to",
            self.folder,
            url=UNREACHABLE_URL,
            code=VarveExit.UNREACHABLE,
            says=UNREACHABLE_URL.removeprefix("http://"),
        )

    def test_a_token_with_only_the_scope_backup_can_back_up_and_report(self):
        revision = self.put("a")
        # The test itself reads /stats with the token "ops".
        write_private(
            self.dir / "tokens", token_lines({"job": ("backup", "job"), "ops": ("read", "ops")})
        )
        self.restart_daemon("--token-file", str(self.dir / "tokens"))
        self.env = {"VARVE_CLIENT_TOKEN": "job"}

        sender = self.back_up_until(revision)

        sender.until(lambda: self.reported_backup_time() > 0)


class Snapshot:
    """Of a directory, like one of its disk. Links keep the inodes: by the creation times of its
    files, a store would recognize a copy."""

    def __init__(self, path):
        self.path = path
        self.links = pathlib.Path(shutil.copytree(path, path + ".links", copy_function=os.link))
        self.contents = {
            file: file.read_bytes() for file in self.links.rglob("*") if file.is_file()
        }

    def reset(self):
        shutil.rmtree(self.path)
        for file, content in self.contents.items():
            file.write_bytes(content)
        self.links.rename(self.path)


class Rollback(OffsiteCase):
    """The server's disk is reset to a snapshot at revision 1, and revisions are used again. The
    bucket then has commits that the server lacks, so the sender must begin a new timeline."""

    KEYS_BEFORE_ROLLBACK = [b"first", b"same", b"undone"]

    def setUp(self):
        super().setUp()
        self.put("first")
        self.daemon.stop()
        self.snapshot = Snapshot(self.daemon.data_dir)
        self.daemon.start()

    def back_up_revisions_1_to_3(self):
        """Puts "undone" and "same" while a sender runs, and returns that sender."""
        sender = self.back_up_until(revision=1)
        self.put("undone")
        self.wait_until_restorable(sender, self.put("same"))
        return sender

    def roll_back_to_revision_1(self, then_put):
        self.daemon.stop()
        self.snapshot.reset()
        self.daemon.start()
        for revision, key in enumerate(then_put, 2):
            self.assertEqual(self.put(key), revision, "the revisions are not used again")

    def assert_begins_new_timeline(self, sender):
        """A restore must offer the old and the new state, and choose neither. Returns the id of the
        old timeline."""
        self.wait_until_backup_is_fresh(sender)
        self.assertEqual(sender.log().count("server is missing commits"), 1, sender.log())
        timelines = self.restored_timelines()
        new = re.findall(r"sending the changes after (\w+)", sender.log())[-1]
        self.assertEqual(timelines.pop(new), export(self.daemon))
        self.assertEqual([list(old) for old in timelines.values()], [self.KEYS_BEFORE_ROLLBACK])
        self.run_tool("drill", code=ToolExit.USAGE)
        return next(iter(timelines))

    def test_a_rollback_while_the_sender_runs_begins_a_new_timeline(self):
        sender = self.back_up_revisions_1_to_3()

        harness.pause(sender.process)  # so it finds the server beyond the bucket's revision
        self.roll_back_to_revision_1(then_put=["new", "same", "x", "y"])
        sender.process.send_signal(signal.SIGCONT)

        self.assert_begins_new_timeline(sender)

    def test_a_rollback_is_noticed_although_the_same_revision_has_the_same_write_again(self):
        self.back_up_revisions_1_to_3().stop()

        self.roll_back_to_revision_1(then_put=["new", "same"])  # only the time of 3 differs

        self.assert_begins_new_timeline(self.start_backup([self.daemon]))

    def test_a_rollback_is_noticed_although_the_bucket_has_only_a_base(self):
        self.put("undone")
        self.back_up_until(self.put("same")).stop()

        self.roll_back_to_revision_1(then_put=["new", "same", "x", "y"])

        self.assert_begins_new_timeline(self.start_backup([self.daemon]))

    def test_the_new_timeline_is_continued_and_pruned_and_the_old_one_is_left_alone(self):
        self.back_up_revisions_1_to_3().stop()
        self.roll_back_to_revision_1(then_put=[])
        sender = self.start_backup([self.daemon])
        old_timeline = self.assert_begins_new_timeline(sender)
        self.put_and_wait_for_backup(sender, "new")
        sender.stop()
        age_files(self.folder)  # so that they could be pruned

        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        self.put_and_wait_for_backup(sender, "later")
        sender.until(lambda: "pruned" in sender.log())
        sender.stop()

        self.assertNotIn("is missing commits", sender.log(), "it has begun yet another timeline")
        self.assertEqual(self.restored_keys("--history", old_timeline), self.KEYS_BEFORE_ROLLBACK)

        # Once the operator has deleted the old timeline, a restore needs no choice.
        shutil.rmtree(self.folder / old_timeline)
        self.assertEqual(self.restored_content(), export(self.daemon))
        self.assertNotRegex(self.run_tool("drill"), r"\bgap\b")

    def test_a_server_that_has_lost_commits_in_a_crash_begins_a_new_timeline(self):
        """A snapshot of a running server starts as after a power outage. It skips the revisions
        that it may have lost, and refuses the bucket's position among them."""
        sender = self.back_up_until(revision=1)
        without_last_commits = self.start_clone(self.daemon)
        self.put("undone")
        self.put_and_wait_for_backup(sender, "same")
        sender.stop()

        self.daemon = without_last_commits

        self.assert_begins_new_timeline(self.start_backup([self.daemon]))

    def test_a_rollback_that_cannot_be_proved_becomes_a_gap_with_a_warning(self):
        """The server has dropped its own revision 3, so the sender cannot compare the bucket's."""
        self.back_up_revisions_1_to_3().stop()
        self.daemon.args += ["--changes-keep-bytes=0"]
        self.roll_back_to_revision_1(then_put=["new", "same"])
        self.daemon.request("POST", "/admin/flush?wait=true")
        wait_until_changes_are_dropped(self.daemon, since=2)
        within_gap, after_gap = self.put("x"), self.put("y")

        self.back_up_until(after_gap)

        self.assertEqual(self.restored_content(), export(self.daemon))
        self.assertRegex(self.run_tool("drill"), r"gap from revision 3 .*snapshot.*--until 3 ")
        self.assertEqual(self.restored_keys("--until=3"), self.KEYS_BEFORE_ROLLBACK)
        self.assertIn("gap", self.assert_restore_fails("--until", within_gap))

    def test_the_rollback_of_a_whole_cluster_with_its_etcd_begins_a_new_timeline(self):
        (machine,) = open_site(self).group("n", 1, **LONG_TIMEOUTS).machines
        self.daemon = self.add_backup_dir(machine.node).start()
        first = self.put("first")
        self.daemon.stop()
        snapshots = [Snapshot(machine.member.data_dir), Snapshot(self.daemon.data_dir)]
        self.daemon.start()
        sender = self.back_up_until(first)
        self.wait_until_restorable(sender, self.put("undone"))
        sender.stop()

        self.daemon.stop()
        for snapshot in snapshots:
            snapshot.reset()
        self.daemon.start()
        for number in range(20):  # enough to pass the bucket's last revision
            self.put("new%d" % number)
        self.wait_until_backup_is_fresh(self.start_backup([self.daemon]))

        keys_of_timelines = [list(content) for content in self.restored_timelines().values()]
        self.assertCountEqual(keys_of_timelines, [[b"first", b"undone"], list(export(self.daemon))])

    def test_no_base_is_sent_ahead_of_the_changes(self):
        """A base cannot be compared with the server, so its commits could hide a rollback."""
        sender = self.back_up_until(1, "--every=1s", "--interval=1h")

        revision = self.put("undone")
        time.sleep(3)  # a base that does not wait for the changes is sent meanwhile

        self.assertFalse(self.can_restore(revision), sender.log())

    def test_a_restart_of_the_server_without_a_rollback_leaves_no_gap(self):
        sender = self.back_up_revisions_1_to_3()

        self.restart_daemon()
        self.wait_until_restorable(sender, self.put("later"))

        self.assertEqual(len(self.spans()), 1)
        self.assertNotIn("missed", sender.log())


def refuse_all_but_changes(method, key):
    """A hook for FolderAsS3. New bases would change which ones pruning has to keep."""
    return 403 if method == "PUT" and "/changes/" not in key else None


@pytest.mark.gate
class Pruning(OffsiteCase):
    def setUp(self):
        super().setUp()
        self.s3 = self.serve_as_s3(FolderAsS3(self.dir))

    def test_a_full_bucket_is_still_pruned_and_no_base_waits_on_the_server(self):
        """Pruning may free the space. A base that waits would keep old tables on the server."""
        for _ in range(5):  # the newest three stay, or four if a step is just under a second
            self.back_up_new_base()
        self.s3.hook = lambda method, key: 403 if method == "PUT" else None
        self.put("cannot-be-sent")

        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")

        sender.until(lambda: "pruned" in sender.log())
        sender.until(lambda: sender.log().count("changes are waiting") > 3)  # a base is due by now
        sender.until(lambda: not self.bases_on_server())

    def back_up_three_versions_of_a_table(self):
        """Each base replaces the table of the one before. Two more bases follow, because --keep is
        at least a second. Returns the revision of the last version, and the store's content."""
        for _ in range(3):
            revision = self.put_and_flush("a")
            content = export(self.daemon)
            self.daemon.request("POST", "/admin/compact?wait=true")
            self.back_up_new_base()
        for _ in range(2):
            self.back_up_new_base()
        age_files(self.folder)
        return revision, content

    def bases_needed_from(self, revision):
        """The newest base before the revision, and all later ones."""
        bases = self.objects("base")  # their names begin with their revisions, in 16 digits
        return bases[max(i for i, base in enumerate(bases) if int(base.name[:16]) < revision) :]

    def options_that_keep(self, bases):
        """Pruning adds up the steps between bases, without the longest, which may be a jump of the
        clock. So short a --keep needs as short an --every."""
        times = [time_ms_of_base(base) for base in bases]
        steps = [later - earlier for earlier, later in itertools.pairwise(times)]
        keep_ms = sum(steps) - max(steps)
        return "--keep=%dms" % keep_ms, "--every=%dms" % keep_ms

    def check_that_an_unreadable_base_stops_all_pruning(self, base, options):
        """Returns the sender, which is stopped. The base is intact again."""
        before, whole = (self.objects("base"), self.objects("files")), base.read_bytes()
        base.write_bytes(b"")
        self.s3.hook = refuse_all_but_changes

        sender = self.start_backup([self.daemon], *options)
        sender.until(lambda: "pruning has stopped" in sender.log())
        sender.stop()

        self.assertEqual((self.objects("base"), self.objects("files")), before)
        base.write_bytes(whole)
        return sender

    def kill_after_each_removal(self, sender, removed):
        """Starts the sender again and again. Each run removes one object, whose key is added to
        `removed`, and is killed at the next. Yields after each kill, until a run has finished."""

        def allow_one_removal(method, key):
            if method != "DELETE":
                return refuse_all_but_changes(method, key)
            if len(removed) >= runs:
                sender.process.kill()
                return 500
            removed.append(key)
            return None

        self.s3.hook = allow_one_removal

        for runs in itertools.count(1):
            self.assertLessEqual(runs, 1000, "pruning never finishes")
            sender.start()
            harness.until(lambda: sender.process.poll() is not None or "pruned" in sender.log())
            if "pruned" in sender.log():
                return
            yield

    def test_pruning_that_is_killed_at_any_removal_leaves_the_kept_period_restorable(self):
        revision, content = self.back_up_three_versions_of_a_table()
        needed_bases = self.bases_needed_from(revision)
        sender = self.check_that_an_unreadable_base_stops_all_pruning(
            needed_bases[0], self.options_that_keep(needed_bases)
        )

        removed = []
        for _ in self.kill_after_each_removal(sender, removed):
            self.assertEqual(self.restored_content("--until", revision), content)
            self.assertEqual(
                self.backup_ls(self.folder).returncode, VarveExit.OK, "a base has lost a file"
            )

        self.assertEqual(self.objects("base"), needed_bases)
        kinds_removed = {key.split("/")[-2] for key in removed}
        self.assertEqual(kinds_removed, {"base", "changes", "files"})
        self.assertEqual(self.restored_content("--until", revision), content)
