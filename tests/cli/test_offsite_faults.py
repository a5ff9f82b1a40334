"""A bucket after clones, lifecycle rules, swapped disks, damage, outages and expired keys."""

import json
import os
import pathlib
import random
import re
import shutil
import threading
import time

import harness
from buckets import AWS_KEYS, FolderAsS3, ServerCase, age_files, export, format_utc
from nemesis import ALWAYS, Switches, fault_switches
from programs import run_varve, run_varve_tool
from exit_status import ToolExit


class Clones(ServerCase):
    def keys_of_lines(self):
        return sorted(b"".join(content) for content in self.restored_timelines().values())

    def begin(self):
        sender = self.back_up_until(0)
        self.put_and_wait_for_backup(sender, "a")
        return sender

    def run_clone(self, clone):
        other = self.start_backup([clone])
        self.wait_until_backup_is_fresh(other, clone)
        self.put_and_wait_for_backup(other, "x", clone)
        other.stop()

    def test_a_clone_that_continues_the_changes(self):
        sender = self.begin()
        self.run_clone(self.start_clone(self.daemon))
        self.put_and_wait_for_backup(sender, "b")
        self.assertEqual(self.keys_of_lines(), [b"ab", b"ax"])
        self.run_tool("drill", code=ToolExit.USAGE)
        self.assertEqual(run_varve("http://127.0.0.1:1", "backup", "ls", self.bucket).returncode, 7)

    def test_a_clone_that_lacks_a_commit_leaves_the_original_alone(self):
        sender = self.begin()
        clone = self.start_clone(self.daemon)
        self.put_and_wait_for_backup(sender, "b")
        self.run_clone(clone)
        self.put_and_wait_for_backup(sender, "c")
        self.assertEqual(self.keys_of_lines(), [b"abc", b"ax"])
        self.assertEqual(len(list(self.folder.glob("*/changes"))), 2)

        # A new command finds the original's line, although the clone's is newer.
        sender.stop()
        self.put_and_wait_for_backup(self.start_backup([self.daemon]), "d")
        self.assertEqual(self.keys_of_lines(), [b"abcd", b"ax"])

    def test_the_original_does_not_take_the_line_of_a_stopped_snapshot(self):
        self.begin().stop()
        self.daemon.stop()
        snapshot = self.start_clone(self.daemon)
        sender = self.start_backup([self.daemon.start()])
        self.put_and_wait_for_backup(sender, "b")
        other = self.start_backup([snapshot])
        self.wait_until_backup_is_fresh(other, snapshot)
        other.stop()

        sender.stop()
        self.put_and_wait_for_backup(sender.start(), "c")
        self.assertEqual(self.keys_of_lines(), [b"a", b"abc"])

    def test_a_clone_that_begins_after_a_gap(self):
        sender = self.begin()
        clone = self.start_clone(self.daemon)
        self.put_and_wait_for_backup(sender, "b")

        # Without its changes, the clone cannot tell that it lacks a commit.
        clone.stop()
        clone.args += ["--changes-keep-bytes=0"]
        clone.start()
        harness.until(lambda: clone.request("GET", "/changes?wait=0&since=2").status == 410)
        self.run_clone(clone)
        self.put_and_wait_for_backup(sender, "c")
        self.assertEqual(self.keys_of_lines(), [b"abc", b"ax"])
        self.assertEqual(len(list(self.folder.glob("*/changes"))), 1)

    def test_an_idle_server_notices_that_the_bucket_is_ahead(self):
        self.begin().stop()
        sender = self.start_backup([self.daemon], "--every=1s")
        self.wait_until_backup_is_fresh(sender)
        self.start_backup([self.start_clone(self.daemon)])
        sender.until(lambda: "Stop the clone" in sender.log())
        noticed, count = time.time(), sender.log().count("Stop the clone")
        sender.until(lambda: sender.log().count("Stop the clone") >= count + 2)
        self.assertLessEqual(self.reported_backup_time(), noticed + 1)
        self.assertEqual(self.keys_of_lines(), [b"a", b"a"])

    def test_lines_with_the_same_revisions_are_not_mixed(self):
        self.begin().stop()
        self.daemon.stop()
        clone = self.start_clone(self.daemon)
        sender = self.start_backup([self.daemon.start()])
        self.wait_until_backup_is_fresh(sender)
        self.run_clone(clone)
        of_clone = self.objects("changes")[-1]
        self.assertEqual([self.put_and_wait_for_backup(sender, key) for key in "bc"], [2, 3])

        line = re.findall(r"the timeline (\S+)", self.assert_restore_fails(code=ToolExit.USAGE))[-1]
        self.assertIn(of_clone.name,
                      self.assert_restore_fails("--history", line, code=ToolExit.OTHER_FAILURE))
        of_clone.unlink()
        self.assertEqual(self.restored_content(), export(self.daemon))


class Listing(ServerCase):
    def test_a_swapped_disk_is_brought_up_to_date_without_a_write(self):
        sender = self.back_up_until(self.put("a"))
        self.put_and_wait_for_backup(sender, "b")
        shutil.copytree(self.folder, self.dir / "second")
        self.put_and_wait_for_backup(sender, "c")
        self.folder.rename(self.dir / "first")
        (self.dir / "second").rename(self.folder)
        self.wait_until_backup_is_fresh(sender)
        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_a_mark_that_appears_during_the_first_listing_is_no_swapped_disk(self):
        switches = Switches(self.dir)
        switches.set("list_hangs", ALWAYS)
        self.env = switches.env()
        slow = self.start_backup([self.daemon])
        slow.until(switches.injected_count)

        self.env = {}
        self.back_up_until(self.put("a")).stop()
        switches.clear()
        revision = self.put("b")
        slow.until(lambda: self.can_restore(revision))
        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_archived_objects_are_sent_again_and_can_be_retrieved(self):
        rule = self.serve_with_lifecycle()
        self.back_up_until(self.put_and_flush("a")).stop()
        rule.archived = {key for key in rule.keys if "/files/" in key}
        self.assertIn("restore-object", self.assert_restore_fails())
        rule.is_retrieved = True
        self.assertEqual(self.restored_content(), export(self.daemon))

        rule.is_retrieved = False
        sender = self.start_backup([self.daemon])
        self.wait_until_backup_is_fresh(sender)
        self.assertIn("lifecycle rule", sender.log())
        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_no_file_is_pruned_while_a_base_of_another_history_cannot_be_read(self):
        rule = self.serve_with_lifecycle()
        self.back_up_until(self.put_and_flush("old")).stop()
        old, = self.spans()
        for path in self.folder.glob(old["history"] + "/*/*"):
            os.utime(path, (1, 1))  # older than all files, so its time says nothing about them
        rule.archived = {key for key in rule.keys if old["history"] in key}
        self.daemon = self.add_backup_dir(harness.Daemon()).start()
        self.put_and_flush("new")
        self.back_up_new_base()
        age_files(self.folder)
        files, bases = set(self.objects("files")), set(self.objects("base"))

        self.put_and_flush("new")
        self.daemon.request("POST", "/admin/compact?wait=true")
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        sender.until(lambda: len(bases & set(self.objects("base"))) == 1)  # the archived one
        sender.until(self.is_reported_failing)

        self.assertRegex(sender.log(), "pruning has stopped: .*%s/base/" % old["history"])
        self.assertLessEqual(files, set(self.objects("files")))
        rule.is_retrieved = True
        sender.until(lambda: not files <= set(self.objects("files")))
        sender.until(lambda: not self.is_reported_failing())
        self.assertEqual(list(self.restored_content("--history", old["history"])), [b"old"])

    def test_bases_that_keep_failing_are_reported_while_the_changes_stay_current(self):
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        sender = self.back_up_until(self.put("a"), "--every=1s")
        self.assertFalse(self.is_reported_failing())

        s3.hook = lambda method, key: 403 if method == "PUT" and "/base/" in key else None
        sender.until(self.is_reported_failing)

        self.wait_until_backup_is_fresh(sender)
        s3.hook = lambda method, key: None
        sender.until(lambda: not self.is_reported_failing())

    def test_the_last_changes_vanish_while_bases_fail(self):
        sender = self.back_up_until(self.put("a"), "--every=2s")

        # A link that leads nowhere takes the place of the folder for bases. That fails while a
        # base is in it.
        def block_bases():
            os.rmdir(self.daemon.data_dir + "/checkpoints")
            os.symlink("gone", self.daemon.data_dir + "/checkpoints")
        sender.until(lambda: harness.succeeds(block_bases))
        sender.until(lambda: "not up to date" in sender.log())
        failed = time.monotonic()
        self.put_and_wait_for_backup(sender, "b")
        self.objects("changes")[-1].unlink()
        sender.until(lambda: "the backup is not current" in sender.log())

        # The attempts come after about 1, 5 and 21 seconds.
        sender.until(lambda: time.monotonic() > failed + 5)
        attempts = len(re.findall("not up to date|not current", sender.log()))
        self.assertLessEqual(4 ** (attempts - 2), 2 * (time.monotonic() - failed), sender.log())


class Restores(ServerCase):
    def salvaged(self, code):
        store = self.dir / ("salvaged-%d" % len(os.listdir(self.dir)))
        message = self.run_tool("restore", store, "--salvage", "--above", 2 ** 50, code=code)
        self.assertEqual(run_varve_tool("verify", store).returncode, 0)
        content = export(store)
        written = json.loads(run_varve(str(store), "put", "new", "v", "--json").stdout)
        self.assertGreater(written["revision"], 2 ** 50)
        self.assertLessEqual(content.items(), export(self.daemon).items())
        return b"".join(content), message

    def test_a_salvage_gives_what_is_intact_and_names_the_rest(self):
        self.put("a", random.Random(1).randbytes(100000))
        sender = self.back_up_until(self.put_and_flush("b"))
        for key in "cde":
            self.put_and_wait_for_backup(sender, key)
        sender.stop()
        self.assertEqual(self.salvaged(0)[0], b"abcde")

        # A bad bit in CURRENT, or in the header of an empty WAL, loses nothing.
        current, manifest, *logs, table = sorted(self.objects("files"), key=os.path.getsize)
        for path in (current, manifest, *logs, table):
            whole = path.read_bytes()
            at = 50000 if path == table else 20
            path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1:])
            self.assertIn("--salvage", self.assert_restore_fails())
            keys, message = self.salvaged(1 if path in (manifest, table) else 0)
            self.assertEqual(keys, b"bcde" if path == table else b"abcde")
            self.assertIn(path.name, message)
            path.write_bytes(whole)

        table.unlink()
        middle = self.objects("changes")[-2]
        for damage in (lambda: middle.write_bytes(middle.read_bytes()[:-1]), middle.unlink):
            damage()
            keys, message = self.salvaged(1)
            self.assertEqual(keys, b"ce")
            self.assertRegex(message, r'(?s)\.sst.*"a".*"b".*LOST: the revisions 4 to 4.*WITH LOSS')

    def test_a_salvage_that_cannot_replace_the_store_is_a_failure_and_not_a_loss(self):
        sender = self.back_up_until(self.put("a"))
        for key in "bcd":
            self.put_and_wait_for_backup(sender, key)
        sender.stop()
        self.objects("changes")[-2].unlink()

        # A folder cannot be renamed over a link, so the store cannot be put aside.
        store = self.dir / "replaced"
        store.mkdir()
        (self.dir / "replaced.old-1").symlink_to("nowhere")
        message = self.run_tool("restore", store, "--salvage", "--replace",
                                code=ToolExit.OTHER_FAILURE)
        self.assertRegex(message, "(?s)LOST.*cannot put it aside")

    def test_an_outage_throws_nothing_away(self):
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        self.back_up_until(self.put_and_flush("a")).stop()
        statuses = [503, 500, 429, 503, 503]
        table = max(self.objects("files"), key=os.path.getsize).name
        s3.hook = lambda method, key: statuses.pop() if statuses and table in key else None
        self.assertRegex(self.run_tool("drill"), r"trying again for \d\d\d seconds")

    def test_times_ago(self):
        self.back_up_until(self.put("a")).stop()
        self.run_tool("drill", "--max-age=1h")
        self.assertIn("Are backups still made?",
                      self.run_tool("drill", "--max-age=1ms", code=ToolExit.DAMAGED))
        self.assertEqual(list(self.restored_content("--until=1ms")), [b"a"])
        self.assertIn("oldest state",
                      self.assert_restore_fails("--until=1h30m", code=ToolExit.OTHER_FAILURE))


class Credentials(ServerCase):
    def setUp(self):
        super().setUp()
        self.rule = self.serve_with_lifecycle()
        self.env |= dict.fromkeys([*AWS_KEYS, "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"])
        self.env |= {"HOME": str(self.dir), "AWS_PROFILE": "shop"}
        (self.dir / ".aws").mkdir()

    def write(self, name, text):
        (self.dir / "new").write_text(text)
        (self.dir / "new").rename(self.dir / ".aws" / name)

    def print_keys(self, **more):
        self.write("config", "[profile shop]\ncredential_process = cat ~/.aws/json; echo >>~/runs")
        self.write("json", json.dumps(
            {"Version": 1, **dict(zip(("AccessKeyId", "SecretAccessKey"), AWS_KEYS.values())),
             **more}))

    def test_a_file_is_read_again_when_its_keys_are_refused(self):
        def issue(token):
            self.write("credentials", "[shop] # ours\r\n%s\naws_session_token=%s\n"
                       "#aws_session_token = old\n[default]\naws_session_token = other\n"
                       % ("\n".join("%s = %s" % pair for pair in AWS_KEYS.items()), token))
            self.rule.token = token

        issue("first")
        sender = self.back_up_until(self.put("a"))
        issue("long" * 500 + "==")
        self.put_and_wait_for_backup(sender, "b")

    def test_a_process_is_run_again_before_its_keys_expire(self):
        self.rule.token = "t"
        self.print_keys(SessionToken="t", Expiration=format_utc(int(time.time() + 2) * 1000))
        sender = self.back_up_until(self.put("a"))
        (self.dir / "runs").unlink()
        sender.until(lambda: self.put("b") and (self.dir / "runs").exists())
        sender.stop()

        (self.dir / "runs").unlink()
        self.print_keys(SessionToken="t", Expiration="2999-01-01T00:00:00+00:00")
        self.run_tool("drill")
        self.assertEqual((self.dir / "runs").read_text(), "\n")

    def test_the_endpoint_of_a_profile_is_used(self):
        right, wrong = self.env["AWS_ENDPOINT_URL"], "http://127.0.0.1:1"
        keys = "".join("%s = %s\n" % pair for pair in AWS_KEYS.items())
        self.write("credentials", "[shop]\n" + keys)
        self.back_up_until(self.put("a")).stop()

        self.write("config", "[profile shop]\nendpoint_url = %s\n" % wrong)
        self.assertTrue(self.spans(), "the variable has no precedence")
        self.env["AWS_ENDPOINT_URL"] = None
        for text in (f"[profile shop]\nendpoint_url = {right}\nsqs =\n  endpoint_url = {wrong}",
                     f"[profile shop]\ns3 =\n  endpoint_url = {right}\nendpoint_url = {wrong}",
                     f"[services ours]\ns3 =\n  endpoint_url = {right}\n"
                     f"[profile shop]\nservices = ours\nendpoint_url = {wrong}"):
            self.write("config", text)
            self.assertTrue(self.spans(), text)

        (self.dir / ".aws/credentials").unlink()
        self.env |= AWS_KEYS
        self.assertTrue(self.spans(), "with keys from the environment")
        self.env["AWS_PROFILE"] = "shpo"
        self.assertIn("do not have the profile shpo",
                      self.run_tool("drill", code=ToolExit.OTHER_FAILURE))

    def test_mistakes_are_explained(self):
        for more, expected in (({"Version": 2}, "Version 1"), ({"Expiration": "x"}, "Expiration"),
                               ({"SessionToken": "a\r\nHost: b"}, "control character"),
                               ({"SessionToken": "a" * 9000}, "too long")):
            self.print_keys(**more)
            self.assertIn(expected, self.run_tool("drill", code=ToolExit.OTHER_FAILURE))
        for line, expected in (("credential_process = false", "exit status"),
                               ("credential_process = yes", "Message too"),
                               ("role_arn = r", "export-credentials"), ("", "the profile shop")):
            self.write("config", "[profile shop]\n" + line)
            self.assertIn(expected, self.run_tool("drill", code=3))


class StopDuringABase(ServerCase):
    """A base that stays on the server keeps old tables on its disk."""

    def bases_on_server(self):
        return self.daemon.request("GET", "/admin/backups").json()["backups"]

    def send_until_upload_hangs(self):
        """Returns the sender, and an event that lets the bucket accept files again."""
        is_uploading, may_continue = threading.Event(), threading.Event()

        def hold_files(method, key):
            if "/files/" in key:
                is_uploading.set()
                may_continue.wait()
        self.serve_as_s3(FolderAsS3(self.dir)).hook = hold_files
        self.addCleanup(may_continue.set)
        sender = self.start_backup([self.daemon])
        sender.until(is_uploading.is_set)
        return sender, may_continue

    def test_a_command_that_is_stopped_during_the_upload_removes_its_base(self):
        sender, _ = self.send_until_upload_hangs()
        self.assertEqual(len(self.bases_on_server()), 1)

        sender.stop()

        self.assertEqual(self.bases_on_server(), [])

    def test_the_next_start_removes_the_base_of_a_killed_command(self):
        sender, may_continue = self.send_until_upload_hangs()
        sender.kill()
        self.assertEqual(len(self.bases_on_server()), 1)
        may_continue.set()

        sender.start()

        sender.until(lambda: self.can_restore(0) and not self.bases_on_server())

    def test_the_server_removes_a_base_that_it_completes_after_the_stop(self):
        self.daemon.stop()
        switches = fault_switches(self.daemon.dir)
        self.daemon.env = switches.env()
        self.daemon.start()
        self.put_and_flush("a")
        switches.set("read_hangs", ALWAYS)  # so the server cannot verify that table
        self.addCleanup(switches.clear)
        sender = self.start_backup([self.daemon])
        sender.until(lambda: list(pathlib.Path(self.daemon.data_dir).glob("checkpoints/*/*.sst")))

        sender.stop()
        switches.clear()

        self.daemon.wait_for_log_lines("backup offsite-")  # waits until it is complete
        harness.until(lambda: not self.bases_on_server())
