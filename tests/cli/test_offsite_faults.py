"""A bucket after clones, lifecycle rules, swapped disks, damage, outages and expired keys.
offsite_case.py explains the words."""

import json
import os
import pathlib
import random
import re
import shutil
import threading
import time

import harness
from buckets import AWS_KEYS, FolderAsS3, Lifecycle, age_files, export, forge_changes, format_utc
from cli_case import UNREACHABLE_URL
from exit_status import ToolExit, VarveExit
from nemesis import ALWAYS, Switches
from offsite_case import (
    HUGE_REVISION,
    REPORT_DELAY_S,
    OffsiteCase,
    SharedBackupCase,
    accept_all,
    cut_last_byte,
    refuse_new_bases,
    revision_of_next_write,
    wait_for_more_log_lines,
    wait_until_changes_are_dropped,
    with_flipped_bit,
)
from programs import run_varve_tool


class Clones(OffsiteCase):
    """A clone is a second server, started from a snapshot of the original's disk. If both back up
    to one bucket, a restore must offer each state as a timeline, and never mix them."""

    def start_backup_and_put_a(self):
        sender = self.back_up_until(revision=0)
        self.put_and_wait_for_backup(sender, "a")
        return sender

    def let_clone_put_x_and_back_it_up(self, clone):
        sender = self.start_backup([clone])
        self.wait_until_backup_is_fresh(sender, clone)
        self.put_and_wait_for_backup(sender, "x", clone)
        sender.stop()

    def assert_timelines(self, original, clone):
        """Each argument has the keys that a restore of that timeline must give, a letter each."""
        restored = [b"".join(content).decode() for content in self.restored_timelines().values()]
        self.assertCountEqual(restored, [original, clone])

    def count_history_folders(self):
        return len(list(self.folder.glob("*/changes")))

    def test_a_clone_that_continues_the_same_changes_leads_to_two_timelines(self):
        sender = self.start_backup_and_put_a()

        self.let_clone_put_x_and_back_it_up(self.start_clone(self.daemon))
        self.put_and_wait_for_backup(sender, "b")

        self.assert_timelines(original="ab", clone="ax")
        self.run_tool("drill", code=ToolExit.USAGE)  # it asks which one is meant
        self.assertEqual(self.backup_ls(self.bucket).returncode, VarveExit.OTHER_FAILURE)

    def test_a_clone_that_lacks_a_commit_gets_a_folder_of_its_own(self):
        sender = self.start_backup_and_put_a()
        clone = self.start_clone(self.daemon)
        self.put_and_wait_for_backup(sender, "b")  # the clone lacks this

        self.let_clone_put_x_and_back_it_up(clone)
        self.put_and_wait_for_backup(sender, "c")

        self.assert_timelines(original="abc", clone="ax")
        self.assertEqual(self.count_history_folders(), 2)

        # A new sender of the original finds its own timeline, although the clone's is newer.
        sender.stop()
        self.put_and_wait_for_backup(self.start_backup([self.daemon]), "d")
        self.assert_timelines(original="abcd", clone="ax")

    def test_the_original_does_not_continue_the_timeline_of_an_idle_clone(self):
        """The clone's timeline is newer, and the original could continue from its end too."""
        self.start_backup_and_put_a().stop()
        self.daemon.stop()
        clone = self.start_clone(self.daemon)
        sender = self.start_backup([self.daemon.start()])
        self.put_and_wait_for_backup(sender, "b")
        sender_of_clone = self.start_backup([clone])
        self.wait_until_backup_is_fresh(sender_of_clone, clone)
        sender_of_clone.stop()

        sender.stop()
        self.put_and_wait_for_backup(sender.start(), "c")

        self.assert_timelines(original="abc", clone="a")

    def test_a_clone_that_begins_after_a_gap_is_told_apart_within_the_same_folder(self):
        sender = self.start_backup_and_put_a()
        clone = self.start_clone(self.daemon)
        revision_of_b = self.put_and_wait_for_backup(sender, "b")
        # Without its own changes, the clone cannot tell that it lacks "b", and assumes a gap.
        clone.stop()
        clone.args += ["--changes-keep-bytes=0"]
        clone.start()
        wait_until_changes_are_dropped(clone, since=revision_of_b)

        self.let_clone_put_x_and_back_it_up(clone)
        self.put_and_wait_for_backup(sender, "c")

        self.assert_timelines(original="abc", clone="ax")
        self.assertEqual(self.count_history_folders(), 1)

    def test_an_idle_original_notices_a_clone_and_stops_reporting_its_backup_as_fresh(self):
        """The clone skips revisions when it starts, so the bucket gets ahead of the original."""
        self.start_backup_and_put_a().stop()
        sender = self.start_backup([self.daemon], "--every=1s")
        self.wait_until_backup_is_fresh(sender)

        self.start_backup([self.start_clone(self.daemon)])
        sender.until(lambda: "Stop the clone" in sender.log())
        noticed_at = time.time()
        wait_for_more_log_lines(sender, "Stop the clone", 2)  # time for further reports

        self.assertLessEqual(self.reported_backup_time(), noticed_at + REPORT_DELAY_S)
        self.assert_timelines(original="a", clone="a")

    def test_timelines_that_use_the_same_revision_are_not_restored_until_one_is_removed(self):
        self.start_backup_and_put_a().stop()
        self.daemon.stop()
        clone = self.start_clone(self.daemon)  # after a clean stop, neither skips revisions
        sender = self.start_backup([self.daemon.start()])
        self.wait_until_backup_is_fresh(sender)

        self.let_clone_put_x_and_back_it_up(clone)  # revision 2
        changes_of_clone = self.objects("changes")[-1]
        self.assertEqual([self.put_and_wait_for_backup(sender, key) for key in "bc"], [2, 3])

        # Nothing tells which revision 2 leads to 3, so even the chosen timeline is refused.
        choices = self.assert_restore_fails(code=ToolExit.USAGE)
        longer_timeline = re.findall(r"the timeline (\S+)", choices)[-1]
        self.assertIn(
            changes_of_clone.name,
            self.assert_restore_fails("--history", longer_timeline, code=ToolExit.OTHER_FAILURE),
        )
        changes_of_clone.unlink()
        self.assertEqual(self.restored_content(), export(self.daemon))


class ChangesBehindTheSendersBack(OffsiteCase):
    def test_a_swapped_disk_is_brought_up_to_date_without_a_write(self):
        sender = self.back_up_until(self.put("a"))
        self.put_and_wait_for_backup(sender, "b")
        disk_without_c = shutil.copytree(self.folder, self.dir / "second-disk")
        self.put_and_wait_for_backup(sender, "c")

        self.folder.rename(self.dir / "first-disk")
        disk_without_c.rename(self.folder)
        self.wait_until_backup_is_fresh(sender)

        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_a_bucket_that_another_sender_creates_meanwhile_is_no_swapped_disk(self):
        """A sender recognises its disk by the bucket's mark, an empty file. Here the mark appears
        while the sender still lists the bucket for the first time."""
        switches = Switches(self.dir)
        switches.set("list_hangs", ALWAYS)
        self.env = switches.env()
        slow_sender = self.start_backup([self.daemon])
        slow_sender.until(lambda: switches.injected_count() > 0)

        self.env = {}  # the second sender does not hang
        self.back_up_until(self.put("a")).stop()
        switches.clear()

        self.wait_until_restorable(slow_sender, self.put("b"))
        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_files_that_s3_has_archived_can_be_retrieved_or_are_sent_again(self):
        """A lifecycle rule moves objects to Glacier, where they cannot be read at once."""
        s3 = self.serve_with_lifecycle()
        self.back_up_until(self.put_and_flush("a")).stop()
        s3.archived = {key for key in s3.keys if "/files/" in key}

        # A restore names the command of AWS that retrieves them, and works after that.
        self.assertIn("restore-object", self.assert_restore_fails())
        s3.is_retrieved = True
        self.assertEqual(self.restored_content(), export(self.daemon))

        # A sender warns, and uploads them again.
        s3.is_retrieved = False
        sender = self.start_backup([self.daemon])
        self.wait_until_backup_is_fresh(sender)
        self.assertIn("lifecycle rule", sender.log())
        self.assertEqual(self.restored_content(), export(self.daemon))

    def back_up_a_store_whose_base_gets_archived(self, s3):
        """Its only key is "old". Returns its history id."""
        self.back_up_until(self.put_and_flush("old")).stop()
        (history,) = [span["history"] for span in self.spans()]
        for path in self.folder.glob(history + "/*/*"):
            os.utime(path, (1, 1))  # older than all files, so its time says nothing about them
        s3.archived = {key for key in s3.keys if history in key}
        return history

    def test_no_file_is_pruned_while_a_base_of_another_store_cannot_be_read(self):
        """Stores share the bucket's files, and the unreadable base may need any of them."""
        s3 = self.serve_with_lifecycle()
        old_store = self.back_up_a_store_whose_base_gets_archived(s3)
        self.replace_daemon_by_an_empty_one()
        self.put_and_flush("new")
        self.back_up_new_base()
        age_files(self.folder)
        files, bases = set(self.objects("files")), set(self.objects("base"))

        self.put_and_flush("new")
        self.daemon.request("POST", "/admin/compact?wait=true")  # so its first table is obsolete
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        sender.until(lambda: len(bases & set(self.objects("base"))) == 1)  # the archived one stays
        sender.until(self.is_reported_failing)

        self.assertRegex(sender.log(), "pruning has stopped: .*%s/base/" % old_store)
        self.assertEqual(files - set(self.objects("files")), set())

        # Once that base can be read, obsolete files go, and those of the old store stay.
        s3.is_retrieved = True
        sender.until(lambda: files - set(self.objects("files")))
        sender.until(lambda: not self.is_reported_failing())
        self.assertEqual(self.restored_keys("--history", old_store), [b"old"])

    def test_bases_that_keep_failing_are_reported_while_the_changes_stay_current(self):
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        sender = self.back_up_until(self.put("a"), "--every=1s")
        self.assertFalse(self.is_reported_failing())

        s3.hook = refuse_new_bases
        sender.until(self.is_reported_failing)
        self.wait_until_backup_is_fresh(sender)

        s3.hook = accept_all
        sender.until(lambda: not self.is_reported_failing())

    def keep_the_server_from_making_bases(self, sender):
        """Puts a link that leads nowhere in place of their folder, once that is empty."""

        def replace_folder():
            os.rmdir(self.daemon.data_dir + "/checkpoints")
            os.symlink("gone", self.daemon.data_dir + "/checkpoints")

        sender.until(lambda: harness.succeeds(replace_folder))

    def test_lost_changes_are_noticed_while_bases_fail_and_the_retries_back_off(self):
        sender = self.back_up_until(self.put("a"), "--every=2s")
        self.keep_the_server_from_making_bases(sender)
        sender.until(lambda: "not up to date" in sender.log())
        first_failure = time.monotonic()

        self.put_and_wait_for_backup(sender, "b")
        self.objects("changes")[-1].unlink()

        sender.until(lambda: "the backup is not current" in sender.log())

        # The pause begins at a second and grows fourfold, less some jitter. So the last pause must
        # fit into twice the time that has passed. Without a backoff, five seconds would show that.
        sender.until(lambda: time.monotonic() > first_failure + 5)
        pauses = len(re.findall("not up to date|not current", sender.log())) - 1
        last_pause_s = 4 ** (pauses - 1)
        self.assertLessEqual(last_pause_s, 2 * (time.monotonic() - first_failure), sender.log())


class Salvage(SharedBackupCase):
    """The base has one table, with the values of a and b, of 100 kB each. The keys c, d and e have
    the revisions 3 to 5, and an object of changes each."""

    def make_backup(self):
        self.put("a", random.Random(1).randbytes(100000))
        self.back_up_each_in_its_own_object(self.put_and_flush("b"), "cde")

    def setUp(self):
        super().setUp()
        self.current, self.manifest, *self.wals, self.table = sorted(
            self.objects("files"), key=os.path.getsize
        )

    def salvage(self, code):
        """Returns the salvaged keys, a letter each, and the tool's report. The store must be
        intact, have only true values, and honour --above."""
        store = self.dir / ("salvaged-%d" % len(os.listdir(self.dir)))
        report = self.run_tool("restore", store, "--salvage", "--above", HUGE_REVISION, code=code)
        self.assertEqual(run_varve_tool("verify", store).returncode, ToolExit.OK)
        content = export(store)
        self.assertGreater(revision_of_next_write(store), HUGE_REVISION)
        self.assertLessEqual(content.items(), export(self.daemon).items())
        return b"".join(content).decode(), report

    def salvage_after_a_flipped_bit(self, path, offset, code):
        """An exact restore must fail, and advise --salvage. That must name the file. Returns the
        salvaged keys, and repairs the file."""
        whole = path.read_bytes()
        path.write_bytes(with_flipped_bit(whole, offset))
        self.assertIn("--salvage", self.assert_restore_fails())
        keys, report = self.salvage(code)
        self.assertIn(path.name, report)
        path.write_bytes(whole)
        return keys

    def test_a_salvage_of_an_intact_bucket_gives_all_keys(self):
        keys, _ = self.salvage(code=ToolExit.OK)

        self.assertEqual(keys, "abcde")

    def test_a_bad_bit_in_current_or_in_the_header_of_an_empty_wal_loses_nothing(self):
        for path in (self.current, *self.wals):
            keys = self.salvage_after_a_flipped_bit(path, offset=20, code=ToolExit.OK)

            self.assertEqual(keys, "abcde")

    def test_a_damaged_manifest_costs_no_key_but_a_loss_cannot_be_ruled_out(self):
        keys = self.salvage_after_a_flipped_bit(self.manifest, offset=20, code=ToolExit.DAMAGED)

        self.assertEqual(keys, "abcde")

    def test_a_bad_bit_in_a_value_costs_only_its_key(self):
        within_a = 50000  # the table begins with that value of 100 kB

        keys = self.salvage_after_a_flipped_bit(self.table, within_a, code=ToolExit.DAMAGED)

        self.assertEqual(keys, "bcde")

    def test_a_salvage_names_the_keys_of_a_lost_table_and_the_revisions_of_lost_changes(self):
        # The keys a to e have the revisions 1 to 5. The table has a and b.
        self.table.unlink()
        changes_of_d = self.objects("changes")[-2]

        for damage in (cut_last_byte, pathlib.Path.unlink):
            damage(changes_of_d)
            keys, report = self.salvage(code=ToolExit.DAMAGED)

            self.assertEqual(keys, "ce")
            self.assertRegex(report, r'(?s)\.sst.*"a".*"b".*LOST: revisions 4 to 4.*WITH LOSS')

    def test_a_salvage_that_cannot_replace_the_store_is_a_failure_and_not_a_loss(self):
        """The exit status for a loss would tell a script that the salvaged store is in place."""
        self.objects("changes")[-2].unlink()
        store = self.dir / "replaced"
        store.mkdir()
        # A folder cannot be renamed over a link, so the store cannot be put aside.
        (self.dir / "replaced.old-1").symlink_to("nowhere")

        report = self.run_tool(
            "restore", store, "--salvage", "--replace", code=ToolExit.OTHER_FAILURE
        )

        self.assertRegex(report, "(?s)LOST.*cannot move it aside")


class Restores(SharedBackupCase):
    """The bucket has a backup of the key "a", which is some seconds old."""

    def make_backup(self):
        self.back_up_until(self.put("a")).stop()

    def test_a_drill_fails_if_the_backup_is_older_than_max_age(self):
        self.run_tool("drill", "--max-age=1h")

        report = self.run_tool("drill", "--max-age=1ms", code=ToolExit.DAMAGED)

        self.assertIn("Are backups still being made?", report)

    def test_until_takes_a_duration_as_that_long_ago(self):
        self.assertEqual(self.restored_keys("--until=1ms"), [b"a"])
        self.assertIn(
            "oldest restore point",
            self.assert_restore_fails("--until=1h30m", code=ToolExit.OTHER_FAILURE),
        )


class Outage(OffsiteCase):
    def test_a_drill_outlasts_an_outage_of_s3_and_says_how_long_it_will_try(self):
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        self.back_up_until(self.put_and_flush("a")).stop()
        failures = [503, 500, 429, 503, 503]  # the first four pass in silence
        table = self.largest_file().name
        s3.hook = lambda method, key: failures.pop() if failures and table in key else None

        report = self.run_tool("drill")

        self.assertRegex(report, r"trying again for \d\d\d seconds")  # the rest of five minutes


class Credentials(OffsiteCase):
    """The keys for S3 come from the profile "shop" in ~/.aws. If `self.s3.token` is set, the server
    refuses any other session token as expired."""

    def setUp(self):
        super().setUp()
        self.storage = self.serve_as_s3(FolderAsS3(self.dir))
        self.s3 = self.serve_as_s3(Lifecycle(self.storage.server_port))
        self.env |= dict.fromkeys([*AWS_KEYS, "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"])
        self.env |= {"HOME": str(self.dir), "AWS_PROFILE": "shop"}
        (self.dir / ".aws").mkdir()
        self.key_lines = "".join("%s = %s\n" % pair for pair in AWS_KEYS.items())
        self.process_runs = self.dir / "runs"  # the credential process adds a line for each run

    def write_aws_file(self, name, text):
        (self.dir / "new").write_text(text)
        (self.dir / "new").rename(self.dir / ".aws" / name)

    def use_credential_process(self, **members):
        """The process prints the keys, and these members, in the JSON that AWS defines."""
        self.write_aws_file(
            "config", "[profile shop]\ncredential_process = cat ~/.aws/json; echo >>~/runs"
        )
        keys = dict(zip(("AccessKeyId", "SecretAccessKey"), AWS_KEYS.values()))
        self.write_aws_file("json", json.dumps({"Version": 1, **keys, **members}))

    def issue_session_token(self, token):
        """The file also has a comment, a CR and another profile, which must not confuse varve."""
        self.write_aws_file(
            "credentials",
            "[shop] # ours\r\n%saws_session_token=%s\n#aws_session_token = old\n"
            "[default]\naws_session_token = other\n" % (self.key_lines, token),
        )
        self.s3.token = token

    def test_the_credentials_file_is_read_again_when_its_token_has_expired(self):
        self.issue_session_token("first")
        sender = self.back_up_until(self.put("a"))

        self.issue_session_token("long" * 500 + "==")  # as long as a real one

        self.put_and_wait_for_backup(sender, "b")

    def test_a_credential_process_is_run_again_only_when_its_keys_are_about_to_expire(self):
        self.s3.token = "t"  # the server never refuses it, so only the expiry can cause a run
        in_two_seconds = format_utc(int(time.time() + 2) * 1000)
        self.use_credential_process(SessionToken="t", Expiration=in_two_seconds)
        sender = self.back_up_until(self.put("a"))

        self.process_runs.unlink()
        sender.until(lambda: self.put("b") and self.process_runs.exists())
        sender.stop()

        # With keys that last, one run serves all requests of a drill.
        self.process_runs.unlink()
        self.use_credential_process(SessionToken="t", Expiration="2999-01-01T00:00:00+00:00")
        self.run_tool("drill")
        self.assertEqual(len(self.process_runs.read_text().splitlines()), 1)

    def test_parallel_downloads_share_one_renewal_of_their_keys(self):
        self.use_credential_process(SessionToken="first")
        self.back_up_until(revision=0).stop()
        forge_changes(self.folder, range(1, 33))  # enough for each of the 16 connections
        self.process_runs.unlink()
        is_first_file = threading.Lock()

        def expire_the_token_at_the_first_file(_method, key):
            if "/files/" in key and is_first_file.acquire(blocking=False):
                self.use_credential_process(SessionToken="second")
                self.s3.token = "second"

        self.storage.hook = expire_the_token_at_the_first_file

        self.run_tool("drill")

        self.assertEqual(len(self.process_runs.read_text().splitlines()), 2)  # one for each token

    def test_the_most_specific_endpoint_of_the_environment_and_the_profile_is_used(self):
        """`self.spans()` lists the bucket, which works only through the right endpoint."""
        right, wrong = self.env["AWS_ENDPOINT_URL"], UNREACHABLE_URL
        self.write_aws_file("credentials", "[shop]\n" + self.key_lines)
        self.back_up_until(self.put("a")).stop()

        self.write_aws_file("config", f"[profile shop]\nendpoint_url = {wrong}\n")
        self.assertTrue(self.spans(), "the variable must have precedence over the profile")

        # In a profile, the endpoint for S3 has precedence, and that of another service is ignored.
        self.env["AWS_ENDPOINT_URL"] = None
        for config in (
            f"[profile shop]\nendpoint_url = {right}\nsqs =\n  endpoint_url = {wrong}",
            f"[profile shop]\ns3 =\n  endpoint_url = {right}\nendpoint_url = {wrong}",
            f"[services ours]\ns3 =\n  endpoint_url = {right}\n"
            f"[profile shop]\nservices = ours\nendpoint_url = {wrong}",
        ):
            self.write_aws_file("config", config)
            self.assertTrue(self.spans(), config)

        (self.dir / ".aws/credentials").unlink()
        self.env |= AWS_KEYS
        self.assertTrue(self.spans(), "the profile must also apply with keys from the environment")

    def message_of_failed_drill(self):
        return self.run_tool("drill", code=ToolExit.OTHER_FAILURE)

    def test_a_misspelt_profile_is_refused_although_the_environment_has_keys(self):
        """Otherwise the request would go to Amazon, and not to the profile's endpoint."""
        self.write_aws_file("config", "[profile shop]\nendpoint_url = " + UNREACHABLE_URL)
        self.env |= {**AWS_KEYS, "AWS_ENDPOINT_URL": None, "AWS_PROFILE": "shpo"}

        self.assertIn("profile shpo not found", self.message_of_failed_drill())

    def test_wrong_output_of_a_credential_process_is_explained(self):
        for members, explanation in (
            ({"Version": 2}, "Version 1"),
            ({"Expiration": "x"}, "Expiration"),
            ({"SessionToken": "a\r\nHost: b"}, "control character"),
            ({"SessionToken": "a" * 9000}, "too long"),
        ):  # above 8 KiB
            self.use_credential_process(**members)

            self.assertIn(explanation, self.message_of_failed_drill())

    def test_a_profile_that_gives_no_keys_is_explained(self):
        for line, explanation in (
            ("credential_process = false", "did not exit with status 0"),
            ("credential_process = yes", "Message too"),  # endless output
            ("role_arn = r", "export-credentials"),  # varve assumes no role
            ("", "to profile shop"),
        ):
            self.write_aws_file("config", "[profile shop]\n" + line)

            self.assertIn(explanation, self.message_of_failed_drill())


class StopDuringABase(OffsiteCase):
    """A base that stays on the server keeps old tables on its disk."""

    def complete_bases_on_server(self):
        return self.daemon.request("GET", "/admin/backups").json()["backups"]

    def send_until_upload_hangs(self):
        """Returns the sender, and an event that lets the bucket accept files again."""
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        is_uploading, may_continue = self.hold_requests(s3, "/files/")
        sender = self.start_backup([self.daemon])
        sender.until(is_uploading.is_set)
        return sender, may_continue

    def test_a_sender_that_is_stopped_during_the_upload_removes_its_base(self):
        sender, _ = self.send_until_upload_hangs()
        self.assertEqual(len(self.complete_bases_on_server()), 1)

        sender.stop()

        self.assertEqual(self.complete_bases_on_server(), [])

    def test_the_next_start_removes_the_base_of_a_killed_sender(self):
        sender, may_continue = self.send_until_upload_hangs()
        sender.kill()
        self.assertEqual(len(self.complete_bases_on_server()), 1)
        may_continue.set()

        sender.start()

        sender.until(lambda: self.can_restore(revision=0) and not self.complete_bases_on_server())

    def test_the_server_removes_a_base_that_it_completes_after_the_sender_has_stopped(self):
        switches = self.restart_daemon_with_faults()
        self.put_and_flush("a")
        switches.set("read_hangs", ALWAYS)  # so the server cannot verify that table
        self.addCleanup(switches.clear)
        sender = self.start_backup([self.daemon])
        sender.until(lambda: list(pathlib.Path(self.daemon.data_dir).glob("checkpoints/*/*.sst")))

        sender.stop()
        switches.clear()

        self.daemon.wait_for_log_lines("backup offsite-")  # waits until it is complete
        harness.until(lambda: not self.complete_bases_on_server())
