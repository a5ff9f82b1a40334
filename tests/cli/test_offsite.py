"""varve backup to, varve backup ls BUCKET, and varve-tool restore and drill from a bucket."""

import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import threading
import time

import pytest

import harness
from buckets import (FolderAsS3, ServerCase, age_files, export, format_utc, launcher_of,
                     pack_object, url_of)
from cluster import LONG_TIMEOUTS, open_site, shard, start_groups, varve
from exit_status import ToolExit
from nemesis import fault_switches
from programs import run_varve, varve_path
from tokens import token_lines, write_private


class Folder(ServerCase):
    @pytest.mark.quick
    def test_a_wrong_delete_is_undone(self):
        self.put_and_flush("user/1")
        begun = int(time.time())
        sender = self.back_up_until(self.put("user/2"))
        self.put("user/3")
        before = export(self.daemon)
        good_ms = before[b"user/3"][1]
        harness.until(lambda: time.time() * 1000 > good_ms + 2)
        wrong = int(self.daemon.request("DELETE", "/kv?prefix=user/").header("X-Varve-Revision"))
        last = self.put("later")
        sender.until(lambda: self.can_restore(last) and self.reported_backup_time() >= begun)
        sender.stop()
        self.assertNotIn("another store", sender.log())
        self.assertEqual(os.listdir(self.daemon.data_dir + "/checkpoints"), [])

        an_hour_east = format_utc(good_ms + 3600000).replace("Z", "+01:00").replace("T", " ")
        for until in (wrong - 1, format_utc(good_ms), an_hour_east):
            self.assertEqual(self.restored_content("--until", until), before)
        self.assertEqual(list(self.restored_content()), [b"later"])
        self.assertIn("revision %d of %s" % (wrong - 1, format_utc(good_ms)),
                      self.run_tool("drill", self.dir / "drill", "--until", format_utc(good_ms)))
        self.assertIn("warning", self.run_tool("drill", self.dir / "drill", "--until=0s"))
        self.assertIn("in the future",
                      self.assert_restore_fails("--until=2999-01-01T00:00Z", code=ToolExit.USAGE))
        self.assertIn("oldest state", self.assert_restore_fails("--until=2001-01-01T00:00Z",
                                                                code=ToolExit.OTHER_FAILURE))
        self.assertIn("up to revision %d " % last,
                      self.assert_restore_fails("--until", last + 1, code=ToolExit.OTHER_FAILURE))
        for until in ("2026-03-01T14:05", "2026-02-30T14:05Z", "-1", "yesterday"):
            self.assert_restore_fails("--until=" + until, code=ToolExit.USAGE)
        listed = run_varve(url_of(self.daemon), "backup", "ls", str(self.bucket)).stdout.decode()
        self.assertRegex(listed, r"\A[0-9a-f]{16}  \S+Z  \S+Z +\d+  2 to %d\n\Z" % last)

    def test_a_base_sends_only_new_files(self):
        self.put_and_flush("a")
        self.back_up_new_base()
        self.put_and_flush("b")
        age_files(self.folder)
        log = self.back_up_new_base().log()
        total, sent = map(int, re.search(r"(\d+) bytes, of which (\d+) were sent", log).groups())
        self.assertTrue(100000 < sent < 110000 and total > 200000, log)

        # A file that the bucket has lost is noticed, and sent again.
        max(self.objects("files"), key=os.path.getsize).unlink()
        sender = self.start_backup([self.daemon])
        sender.until(lambda: "is complete" in sender.log())
        self.assertIn("is missing", sender.log())
        self.run_tool("drill", self.dir / "drill")

    def test_damage_is_named(self):
        sender = self.back_up_until(self.put_and_flush("a"))
        for key in "bcd":
            revision = self.put(key)
            sender.until(lambda: self.can_restore(revision))
        sender.stop()
        table = max(self.objects("files"), key=os.path.getsize)
        base, = self.objects("base")
        middle, newest = self.objects("changes")[-2:]
        self.assertTrue(middle.read_bytes()[4] & 4, "the frame has no checksum")

        for path in (table, base, middle):
            whole = path.read_bytes()
            altered = whole[:-1] + bytes([whole[-1] ^ 1])  # elsewhere zstd has unused bits
            for content in (None, b"", whole[:-1], altered, whole + b"x", newest.read_bytes()):
                with self.subTest(path=path.name, size=content and len(content)):
                    path.unlink()
                    if content is not None:
                        path.write_bytes(content)
                    if path == base and content is None:
                        self.assertIn("no base",
                                      self.assert_restore_fails(code=ToolExit.OTHER_FAILURE))
                    else:
                        message = self.assert_restore_fails()
                        self.assertIn(path.name[:17], message)
                        self.assertIn("up to revision 2 " if path == middle else "no restore",
                                      message)
                    path.write_bytes(whole)
        middle.unlink()
        self.assertEqual(list(self.restored_content("--until=2")), [b"a", b"b"])

    def test_emptied_changes_end_the_period_and_lead_to_a_base(self):
        sender = self.back_up_until(self.put("a"))
        for key in "bc":
            revision = self.put(key)
            sender.until(lambda: self.can_restore(revision))
        sender.stop()
        self.objects("changes")[-2].write_bytes(b"")
        self.assertEqual([span["last_revision"] for span in self.spans()], [1])
        self.back_up_until(revision)
        self.assertEqual(list(self.restored_content()), [b"a", b"b", b"c"])

    def test_nothing_is_written_to_a_bare_mount_point(self):
        sender = self.back_up_until(self.put("a"))
        self.folder.rename(self.dir / "away")
        self.folder.mkdir()
        revision, written = self.put("b"), time.time()
        sender.until(lambda: sender.log().count("Is the disk mounted?") > 3)
        sender.until(lambda: self.reported_backup_time() <= written + 1)  # a report may be delayed

        (self.dir / "away").rename(self.folder)  # this fails unless the folder is still empty
        sender.until(lambda: self.can_restore(revision))
        self.assertEqual(len(self.spans()), 1)

    def test_an_older_base_replaces_a_damaged_one(self):
        self.back_up_new_base()
        self.put_and_flush("a")
        self.back_up_new_base()
        table = max(self.objects("files"), key=os.path.getsize)
        table.write_bytes(table.read_bytes()[::-1])
        self.assertEqual(self.restored_content(), export(self.daemon))
        self.assertIn(table.name, self.run_tool("drill", self.dir / "drill", code=ToolExit.DAMAGED))

    def test_a_restart_leaves_no_gap_if_nobody_has_written_since_the_first_base(self):
        first = self.put("a")
        self.back_up_until(first).stop()
        last = self.put("b")

        sender = self.back_up_until(last)

        self.assertNotIn("changes were missed", sender.log())
        self.assertEqual([(span["first_revision"], span["last_revision"]) for span in self.spans()],
                         [(first, last)])
        self.assertEqual(self.restored_content(), export(self.daemon))

    def test_a_gap_for_want_of_a_commit_to_compare_is_explained_and_does_not_recur(self):
        self.back_up_until(self.put("a")).stop()
        self.leave_no_commit_to_compare()

        first_run = self.back_up_until(self.put("b"))
        first_run.stop()
        second_run = self.back_up_until(self.put("c"))

        self.assertIn("no commit can be compared", first_run.log())
        self.assertNotIn("changes were missed", second_run.log())

    def test_a_gap_is_never_hidden(self):
        self.daemon.stop()
        self.daemon.args += ["--changes-keep-bytes=0"]
        self.daemon.start()
        self.back_up_until(self.put("a")).stop()
        missed = self.put_and_flush("b")
        self.put_and_flush("c")
        harness.until(lambda: self.daemon.request("GET", "/changes?wait=0&since=1").status == 410)

        sender = self.back_up_until(self.put("d"))
        self.assertIn("changes were missed", sender.log())
        self.assertEqual([(span["first_revision"], span["last_revision"]) for span in self.spans()],
                         [(1, 1), (4, 4)])
        missed_ms = export(self.daemon)[b"b"][1]
        for until in (missed, format_utc(missed_ms)):
            self.assertRegex(self.assert_restore_fails("--until", until), "gap.* up to revision 1 ")
        self.assertEqual(len(self.restored_content()), 4)
        self.assertRegex(self.run_tool("drill"), r"gap from revision 1 .* to 4 .*--until 1 ")

    def test_a_quiet_time_before_a_gap_can_be_restored(self):
        self.put("a")
        self.back_up_until(1).stop()
        self.leave_no_commit_to_compare()
        sender = self.start_backup([self.daemon])
        self.wait_until_backup_is_fresh(sender)
        self.put("b")
        sender.until(lambda: self.can_restore(2))

        written_ms = export(self.daemon)[b"b"][1]
        self.assertEqual(list(self.restored_content("--until", format_utc(written_ms - 1))), [b"a"])
        self.assertIn("gap", self.assert_restore_fails("--until", format_utc(written_ms)))
        self.assertEqual(self.spans()[0]["last_time_ms"], written_ms - 1)

    def test_commits_that_a_power_outage_undid_are_not_mixed_with_later_ones(self):
        # One command has sent revision 3, which was lost. Another has continued from before it.
        self.back_up_until(self.put("a")).stop()
        history = self.spans()[0]["history"]

        def forge(since, *revisions):
            name = "%s/changes/%016d-%016d-%d.zst" % (history, since, revisions[-1], 2e12)
            (self.folder / name).write_bytes(pack_object(name, [
                {"op": "put", "key": "k%d" % revision, "value": "v", "encoding": "utf8",
                 "revision": revision, "time_ms": int(2e12)} for revision in revisions]))

        forge(1, 2, 3)
        self.assertEqual(list(self.restored_content()), [b"a", b"k2", b"k3"])
        forge(2, 9000)
        self.assertRegex(self.assert_restore_fails(code=ToolExit.USAGE),
                         r"(?s)line \w+\.3 ends.*line \w+\.9000 ends")
        self.assertEqual(list(self.restored_content("--history", history + ".3")),
                         [b"a", b"k2", b"k3"])

        # Objects that overlap and agree are fine.
        self.objects("changes")[-1].unlink()
        forge(2, 3, 9001)
        self.assertEqual(list(self.restored_content()), [b"a", b"k2", b"k3", b"k9001"])

    def test_the_store_that_replaced_a_lost_one_is_not_chosen(self):
        self.back_up_until(self.put_and_flush("a")).stop()
        lost, = self.spans()
        age_files(self.folder)
        self.daemon = self.add_backup_dir(harness.Daemon()).start()
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        sender.until(lambda: "pruned" in sender.log())
        sender.stop()
        self.assertEqual(sender.log().count("the server has another store"), 1, sender.log())

        for args in ([], ["--history=0123"]):
            self.assertIn(lost["history"], self.assert_restore_fails(*args, code=ToolExit.USAGE))
        self.assertEqual(list(self.restored_content("--history", lost["history"])), [b"a"])

    def test_revisions_continue_above_all_earlier_ones(self):
        def next_revision(store):
            return json.loads(run_varve(str(store), "put", "new", "v", "--json").stdout)["revision"]

        self.back_up_until(self.put("a")).stop()
        history, high = self.spans()[0]["history"], 2 ** 50  # no skip reaches it by chance
        self.run_tool("restore", self.dir / "one", "--above", 2 * high)
        self.assertGreater(next_revision(self.dir / "one"), 2 * high)

        other = self.folder / ("0000000000000001/changes/%016d-%016d-%d.zst" % (high, high, 2e12))
        other.parent.mkdir(parents=True)
        other.touch()
        self.run_tool("restore", self.dir / "two", "--history", history)
        self.assertGreater(next_revision(self.dir / "two"), high)

        self.daemon.request("POST", "/admin/backup", {"name": "plain"})
        self.bucket = self.daemon.backup_dir + "/plain"
        self.run_tool("restore", self.dir / "three", "--above", high)
        self.assertGreater(next_revision(self.dir / "three"), high)
        self.assertEqual(list(export(self.dir / "three")), [b"a", b"new"])
        self.assert_restore_fails("--until=1", code=ToolExit.USAGE)

    def test_wrong_settings_end_it_at_once(self):
        def attempt(*args, url=url_of(self.daemon), **env):
            done = run_varve(url, "backup", *map(str, args), env=env)
            return done.returncode, done.stderr.decode()

        without_folder = harness.Daemon().start()
        self.addCleanup(without_folder.remove)
        self.folder.mkdir()
        (self.folder / "varve-bucket-2").touch()
        for (code, message), expected in (
                (attempt("to"), (2, "usage")), (attempt("ls", "--keep=1d"), (2, "usage")),
                (attempt("to", self.dir / "no/where"), (7, "cannot be created")),
                (attempt("ls", self.dir / "nowhere"), (7, "cannot be listed")),
                (attempt("to", "gs://bucket"), (4, "s3://")),
                (attempt("to", "s3://bucket", AWS_ACCESS_KEY_ID="", HOME=str(self.dir)),
                 (4, "AWS_ACCESS_KEY_ID")),
                (attempt("to", "b2:shop"), (4, "begin with ./")),
                (attempt("ls", "user@host:dir/shop"), (4, "begin with ./")),
                (attempt("to", "s3:/bucket"), (4, "s3://")),
                (attempt("to", "s3://id:secret@bucket"), (4, "s3://BUCKET/PREFIX")),
                (attempt("to", self.folder), (7, "another version")),
                (attempt("to", self.folder, url="http://127.0.0.1:1"), (3, "127.0.0.1:1")),
                (attempt("to", self.folder, url=url_of(without_folder)), (4, "backup_dir"))):
            self.assertEqual((code, expected[1] in message), (expected[0], True), message)
            self.assertNotIn("secret", message)

    def test_the_scope_backup_is_enough(self):
        revision = self.put("a")
        self.daemon.stop()
        write_private(self.dir / "tokens",
                      token_lines({"job": ("backup", "job"), "ops": ("read", "ops")}))
        self.daemon.args += ["--token-file", str(self.dir / "tokens")]
        self.daemon.start()
        self.env = {"VARVE_CLIENT_TOKEN": "job"}
        self.back_up_until(revision).until(self.reported_backup_time)


class Snapshot:
    """Of a directory, like one of its disk. Links keep the inodes: by the creation times of its
    files, a store would recognize a copy."""

    def __init__(self, path):
        self.path = path
        self.links = pathlib.Path(shutil.copytree(path, path + ".links", copy_function=os.link))
        self.contents = {file: file.read_bytes() for file in self.links.rglob("*")
                         if file.is_file()}

    def reset(self):
        shutil.rmtree(self.path)
        for file, content in self.contents.items():
            file.write_bytes(content)
        self.links.rename(self.path)


class Rollback(ServerCase):
    """The server's disk is reset to a snapshot at revision 1, and revisions are used again."""

    def setUp(self):
        super().setUp()
        self.put("first")
        self.daemon.stop()
        self.snapshot = Snapshot(self.daemon.data_dir)
        self.daemon.start()

    def roll_back(self, keys):
        self.daemon.stop()
        self.snapshot.reset()
        self.daemon.start()
        self.assertEqual([self.put(key) for key in keys], list(range(2, 2 + len(keys))))

    def send_commits(self):
        sender = self.back_up_until(1)
        self.put("undone")
        revision = self.put("same")
        sender.until(lambda: self.can_restore(revision))
        return sender

    def assert_on_new_line(self, sender):
        """The bucket had the revisions up to 3. Both states are offered, and neither is chosen."""
        self.wait_until_backup_is_fresh(sender)
        self.assertEqual(sender.log().count("the server lacks commits"), 1, sender.log())
        lines = self.restored_timelines()
        new = re.findall(r"sending the changes after (\w+)", sender.log())[-1]
        self.assertEqual(lines.pop(new), export(self.daemon))
        self.assertEqual([list(old) for old in lines.values()], [[b"first", b"same", b"undone"]])
        self.run_tool("drill", code=ToolExit.USAGE)
        return next(iter(lines))

    def assert_gap_is_named(self, sender):
        """The bucket had the revisions up to 3, the server is at 5, and nothing can be compared."""
        sender.until(lambda: self.can_restore(5))
        self.assertEqual(self.restored_content(), export(self.daemon))
        self.assertRegex(self.run_tool("drill"), r"gap from revision 3 .*snapshot.*--until 3 ")
        self.assertEqual(list(self.restored_content("--until=3")), [b"first", b"same", b"undone"])
        self.assertIn("gap", self.assert_restore_fails("--until=4"))

    def test_while_the_command_runs(self):
        sender = self.send_commits()
        harness.pause(sender.process)
        self.roll_back(["new", "same", "x", "y"])
        sender.process.send_signal(signal.SIGCONT)
        self.assert_on_new_line(sender)

    def test_up_to_the_same_revision(self):
        self.send_commits().stop()
        self.roll_back(["new", "same"])
        self.assert_on_new_line(self.start_backup([self.daemon]))

    def test_the_new_line_is_continued_and_pruned_until_the_old_one_is_deleted(self):
        self.send_commits().stop()
        self.roll_back([])
        sender = self.start_backup([self.daemon])
        old = self.assert_on_new_line(sender)
        self.put_and_wait_for_backup(sender, "new")
        sender.stop()

        age_files(self.folder)
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        self.put_and_wait_for_backup(sender, "later")
        sender.until(lambda: "pruned" in sender.log())
        sender.stop()
        self.assertNotIn("lacks", sender.log())
        self.assertEqual(list(self.restored_content("--history", old)),
                         [b"first", b"same", b"undone"])

        shutil.rmtree(self.folder / old)
        self.assertEqual(self.restored_content(), export(self.daemon))
        self.assertNotIn("gap", self.run_tool("drill"))

    def test_a_skipped_revision_is_a_proof_too(self):
        # As after a power outage: the store has crashed, and no longer has its last commits.
        sender = self.back_up_until(1)
        booted = self.start_clone(self.daemon)
        self.put("undone")
        self.put_and_wait_for_backup(sender, "same")
        sender.stop()
        self.daemon = booted
        self.assert_on_new_line(self.start_backup([booted]))

    def test_the_bucket_has_only_a_base(self):
        self.put("undone")
        self.back_up_until(self.put("same")).stop()
        self.roll_back(["new", "same", "x", "y"])
        self.assert_on_new_line(self.start_backup([self.daemon]))

    def test_the_server_no_longer_has_the_commit(self):
        self.send_commits().stop()
        self.daemon.args += ["--changes-keep-bytes=0"]
        self.roll_back(["new", "same"])
        self.daemon.request("POST", "/admin/flush?wait=true")
        harness.until(lambda: self.daemon.request("GET", "/changes?wait=0&since=2").status == 410)
        self.put("x")
        self.put("y")
        self.assert_gap_is_named(self.start_backup([self.daemon]))

    def test_a_whole_cluster(self):
        machine, = open_site(self).group("n", 1, **LONG_TIMEOUTS).machines
        self.daemon, etcd = self.add_backup_dir(machine.node).start(), machine.member

        def while_stopped(act):
            self.daemon.stop()
            result = act()
            self.daemon.start()
            return result
        first = self.put("first")
        snapshots = while_stopped(lambda: [Snapshot(etcd.data_dir), Snapshot(self.daemon.data_dir)])
        sender = self.back_up_until(first)
        undone = self.put("undone")
        sender.until(lambda: self.can_restore(undone))
        sender.stop()

        while_stopped(lambda: [snapshot.reset() for snapshot in snapshots])
        for number in range(20):
            self.put("new%d" % number)
        self.wait_until_backup_is_fresh(self.start_backup([self.daemon]))
        self.assertCountEqual(map(list, self.restored_timelines().values()),
                              [[b"first", b"undone"], list(export(self.daemon))])

    def test_no_base_is_ahead_of_the_changes(self):
        sender = self.back_up_until(1, "--every=1s", "--interval=1h")
        revision = self.put("undone")
        time.sleep(3)  # a base that does not wait for the changes is sent meanwhile
        self.assertFalse(self.can_restore(revision), sender.log())

    def test_a_restart_alone_leaves_no_gap(self):
        sender = self.send_commits()
        self.daemon.stop()
        self.daemon.start()
        revision = self.put("later")
        sender.until(lambda: self.can_restore(revision))
        self.assertEqual(len(self.spans()), 1)
        self.assertNotIn("missed", sender.log())


@pytest.mark.gate
class S3(ServerCase):
    def setUp(self):
        super().setUp()
        self.s3 = self.serve_as_s3(FolderAsS3(self.dir))

    def test_nothing_is_reported_until_it_can_be_restored(self):
        self.s3.hook = lambda method, key: 403 if "/files/" in key else None
        sender = self.start_backup([self.daemon])
        sender.until(lambda: "403 Refused" in sender.log())
        revision = self.put("a")
        sender.until(lambda: list(self.folder.glob("*/changes/*-%016d-*" % revision)))
        self.assertEqual(self.reported_backup_time(), 0)
        self.s3.hook = lambda method, key: None
        sender.until(self.reported_backup_time)

        # While the bucket is down, the reported time stays before the commit that waits.
        self.s3.hook = lambda method, key: 403
        revision, written = self.put("b"), time.time()
        sender.until(lambda: sender.log().count("changes are waiting") > 3)
        sender.until(lambda: self.reported_backup_time() <= written + 1)  # a report may be delayed
        self.s3.hook = lambda method, key: None
        sender.until(lambda: self.can_restore(revision) and
                     self.reported_backup_time() > written + 1)

    def test_a_full_bucket_is_pruned_and_keeps_no_backup_on_the_server(self):
        for _ in range(5):  # the newest three stay, or four if a step is just under a second
            self.back_up_new_base()
        self.s3.hook = lambda method, key: 403 if method == "PUT" else None
        self.put("waits")

        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        sender.until(lambda: "pruned" in sender.log())
        sender.until(lambda: sender.log().count("changes are waiting") > 3)
        sender.until(lambda: not os.listdir(self.daemon.data_dir + "/checkpoints"))

    @pytest.mark.quick
    def test_a_restore_outlasts_failures_but_trusts_no_partial_listing(self):
        self.back_up_until(self.put_and_flush("a")).stop()
        asked = set()
        self.s3.hook = lambda method, key: None if key in asked else asked.add(key) or 503
        self.assertEqual(list(self.restored_content()), [b"a"])
        for change in (lambda text: text[:-5], lambda text: re.sub("<Next.*Token>", "", text),
                       lambda text: '<!DOCTYPE a [<!ENTITY b "c">]>' + text,
                       lambda text: text.replace("<Key>", "<a>" * 999 + "</a>" * 999 + "<Key>"),
                       lambda text: "<html>Welcome</html>"):
            self.s3.change_page = change
            self.assertIn("not a complete listing",
                          self.assert_restore_fails(code=ToolExit.OTHER_FAILURE))

    def test_a_killed_restore_leaves_no_store(self):
        sender = self.back_up_until(self.put("a"))
        revision = self.put("b")
        sender.until(lambda: self.can_restore(revision))
        sender.stop()

        (self.dir / "empty").mkdir()
        for store in (self.dir / "empty", self.dir / "new"):
            arrived, killed = threading.Event(), threading.Event()

            def hold_changes(method, key):
                if "/changes/" in key:
                    arrived.set()
                    killed.wait()
            self.s3.hook = hold_changes
            with subprocess.Popen(self.tool_command("restore", store),
                                  env=harness.clean_env(self.env)) as restore:
                harness.until(arrived.is_set)
                restore.kill()
            killed.set()
            self.assertNotEqual(run_varve(str(store), "get", "a").returncode, 0)

            self.run_tool("restore", store)
            self.assertEqual(list(export(store)), [b"a", b"b"])
            self.assertEqual([path for path in store.iterdir() if path.is_dir()], [])
        self.assertEqual(list(self.dir.glob("*.partial")), [])

    def test_an_interrupted_command_leaves_no_decrypted_data(self):
        self.use_encryption()
        sender = self.back_up_until(self.put_and_flush("a"))
        self.put_and_wait_for_backup(sender, "b")
        sender.stop()
        place = self.dir / "place"
        place.mkdir()
        self.env["TMPDIR"] = str(place)

        def interrupt(command, number):
            """Sends the signal once a table is decrypted. From then on the bucket is down."""
            is_down = threading.Event()

            def fail_after_table(method, key):
                if any(place.rglob("*.sst")):
                    is_down.set()
                return 503 if is_down.is_set() else None
            self.s3.hook = fail_after_table
            with subprocess.Popen(command, env=harness.clean_env(self.env),
                                  stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
                harness.until(is_down.is_set)
                process.send_signal(number)
            self.s3.hook = lambda method, key: None
            self.assertNotEqual(process.returncode, 0)

        client = [varve_path(), "--url", url_of(self.daemon), "backup", *self.key_args]
        for command in (self.tool_command("drill"), self.tool_command("restore", place / "store"),
                        [*client, "undo", self.bucket, "a", "--until=2"]):
            interrupt(command, signal.SIGTERM)
            self.assertEqual(os.listdir(place), [], command)

        interrupt(self.tool_command("drill"), signal.SIGKILL)
        left, = place.iterdir()
        self.assertEqual(left.stat().st_mode & 0o777, 0o700)
        self.run_tool("drill")
        self.assertEqual(os.listdir(place), [])

    def test_pruning_can_be_killed_at_any_removal(self):
        states = {}
        for _ in range(3):
            revision = self.put_and_flush("a")
            states[revision] = export(self.daemon)
            self.daemon.request("POST", "/admin/compact?wait=true")
            self.back_up_new_base()
        for _ in range(2):  # --keep is at least a second
            self.back_up_new_base()
        bases = self.objects("base")
        times = [int(base.stem.split("-")[1]) for base in bases]
        anchor = max(i for i, base in enumerate(bases) if int(base.name[:16]) < revision)
        steps = [later - earlier for earlier, later in zip(times[anchor:], times[anchor + 1:])]
        keep_ms = sum(steps) - max(steps)  # the longest step may be a jump of the clock
        age_files(self.folder)
        before = self.objects("files")

        # So short a --keep needs as short an --every. New bases would move the anchor.
        def refuse_bases(method, key):
            return 403 if method == "PUT" and "/changes/" not in key else None

        # An unreadable base stops all pruning.
        whole = bases[anchor].read_bytes()
        bases[anchor].write_bytes(b"")
        self.s3.hook = refuse_bases
        sender = self.start_backup([self.daemon], "--keep=%dms" % keep_ms, "--every=%dms" % keep_ms)
        sender.until(lambda: "pruning has stopped" in sender.log())
        sender.stop()
        self.assertEqual((self.objects("base"), self.objects("files")), (bases, before))
        bases[anchor].write_bytes(whole)

        # Each run removes one object, and is killed at the next. The last one has finished.
        removed = []

        def allow_one(method, key):
            if method == "DELETE" and len(removed) > runs:
                sender.process.kill()
                return 500
            return removed.append(key) if method == "DELETE" else refuse_bases(method, key)
        self.s3.hook = allow_one
        for runs in range(1000):
            sender.start()
            harness.until(lambda: sender.process.poll() is not None or "pruned" in sender.log())
            if "pruned" in sender.log():
                break
            self.assertEqual(self.restored_content("--until", revision), states[revision])
            self.assertEqual(run_varve("http://127.0.0.1:1", "backup", "ls", str(self.folder))
                             .returncode, 0)

        self.assertEqual(self.objects("base"), bases[anchor:])
        self.assertEqual({key.split("/")[-2] for key in removed}, {"base", "changes", "files"})
        self.assertEqual(self.restored_content("--until", revision), states[revision])


class Clocks(ServerCase):
    """A base must never bring in a commit that is later than the time of a restore."""

    def with_clock(self, daemon):
        """Starts the daemon. Returns a function that shifts its wall clock by some seconds."""
        switches = fault_switches(daemon.dir)
        daemon.env = (daemon.env or {}) | switches.env()
        daemon.start()
        return lambda seconds: switches.set("clock_set", seconds)

    def assert_mistake_is_left_out(self, writer, set_clock):
        """The mistake goes to `writer`. Then the clock is set, and self.daemon makes a base."""
        self.put("key", b"good", writer)
        good = export(writer)
        good_ms = good[b"key"][1]

        def is_later():
            self.put("tick", b"", writer)
            return export(writer)[b"tick"][1] > good_ms + 1
        harness.until(is_later)
        self.put("key", b"mistake", writer)
        set_clock()
        self.back_up_new_base()
        self.assertEqual(self.restored_content("--until", format_utc(good_ms))[b"key"],
                         good[b"key"])
        self.assertEqual(self.restored_content()[b"key"][0], b"mistake")
        return self.run_tool("drill", self.dir / "drill", "--until", format_utc(good_ms))

    def test_one_node(self):
        self.daemon.stop()
        shift = self.with_clock(self.daemon)
        shift(-7200)
        self.back_up_new_base()
        self.assertNotIn("clock", self.assert_mistake_is_left_out(self.daemon, lambda: None))
        self.assert_mistake_is_left_out(self.daemon, lambda: shift(-3600))
        self.assertIn("clock", self.assert_mistake_is_left_out(self.daemon, lambda: shift(-5400)))

    def test_a_clock_that_was_ahead_for_a_while(self):
        self.daemon.stop()
        shift = self.with_clock(self.daemon)
        right, self.env = self.env, self.daemon.env  # the command is on the same machine
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1h")
        self.env = right

        def two_more_bases():
            goal = sender.log().count("is complete") + 2
            sender.until(lambda: sender.log().count("is complete") >= goal)

        def put_in_own_millisecond(key):
            self.put(key)
            return format_utc(export(self.daemon)[key.encode()][1])

        two_more_bases()
        before = put_in_own_millisecond("a")
        shift(365 * 86400)
        self.put("b")
        two_more_bases()
        self.put("c")
        shift(0)
        after = put_in_own_millisecond("d")
        self.put_and_wait_for_backup(sender, "mistake")
        two_more_bases()

        self.assertNotIn("pruned", sender.log())
        self.assertEqual(list(self.restored_content("--until", before)), [b"a"])
        self.assertEqual(list(self.restored_content("--until", after)), [b"a", b"b", b"c", b"d"])

        # A report from the future must not stay fresh after the command has died.
        shift(365 * 86400)
        sender.until(lambda: self.reported_backup_time() > time.time() + 86400)
        two_more_bases()
        sender.stop()
        shift(0)
        self.assertLessEqual(self.reported_backup_time(), time.time())
        self.assertIn("Check the clocks",
                      self.run_tool("drill", "--max-age=1d", code=ToolExit.DAMAGED))

        # The newest base is from the future, and that does not postpone the next one.
        sender = self.start_backup([self.daemon])
        sender.until(lambda: "is complete" in sender.log())

    def test_a_clock_ahead_of_the_buckets_prunes_no_running_upload(self):
        self.back_up_new_base()
        upload = self.folder / "tmp" / ("0" * 16)
        upload.write_bytes(b"half")

        switches = fault_switches(self.daemon.dir)
        switches.set("clock_set", 365 * 86400)
        self.env |= switches.env()
        sender = self.start_backup([self.daemon], "--every=1s")
        sender.until(lambda: sender.log().count("is complete") >= 2)
        self.assertTrue(upload.exists(), sender.log())

    def test_a_node_whose_clock_is_behind_makes_the_base(self):
        group = open_site(self).group("n", 2, **LONG_TIMEOUTS)
        writer, self.daemon = map(self.add_backup_dir, group.nodes)
        group.start()
        self.back_up_new_base()
        self.assert_mistake_is_left_out(writer, lambda: None)
        self.assert_mistake_is_left_out(writer,
                                        lambda: self.daemon.switches.set("clock_set", -3600))


class Shards(ServerCase):
    def start_groups(self):
        site = open_site(self)
        groups = {name: self.add_backup_dir(site.group(name, 1, **LONG_TIMEOUTS).nodes[0])
                  for name in ("east", "west")}
        start_groups(site.groups)
        return groups

    def test_keys_that_a_group_has_given_away_are_not_restored(self):
        groups = self.start_groups()
        east = groups["east"]
        shard(**groups)
        given, kept = "b", "c"  # in the slots 3300 and 7365
        for key in (given, kept):
            varve(east, "put", key, "v")

        # West knows nothing of this move, so east never deletes the key.
        before = east.request("GET", "/cluster/slots")
        after = before.json() | {
            "slots": [[0, 4095, "west"], [4096, 8191, "east"], [8192, 16383, "west"]],
            "move": {"id": "m", "slots": [0, 4095], "from": "east", "to": "west", "phase": "given"}}
        answer = east.request("PUT", "/admin/cluster/slots", after,
                              [("If-Match", before.header("ETag"))])
        self.assertEqual(answer.status, 200, answer)

        self.start_backup([east]).until(lambda: self.reported_backup_time(east))
        self.assertEqual(list(self.restored_content()), [kept.encode()])

    def test_each_group_has_a_command_of_its_own(self):
        groups = self.start_groups()
        senders = {}
        for name, node in groups.items():
            self.bucket = self.dir / name
            senders[name] = self.start_backup([node])
            senders[name].until(lambda: self.reported_backup_time(node))

        # Sharding and a move change the keys of a group, so each command has to send new bases.
        shard(**groups)
        keys = ["k%d" % number for number in range(20)]
        for key in keys:
            varve(groups["east"], "put", key, "v")
        varve(groups["east"], "cluster", "move", "0-4095", "--to", "west")
        for key in keys:
            varve(groups["east"], "put", key, "w")

        content, revisions = {}, {}
        for name, node in groups.items():
            self.bucket = self.dir / name
            revision = revisions[name] = node.request("GET", "/stats").json()["store"]["revision"]
            senders[name].until(lambda: self.can_restore(revision))
            part = self.restored_content()
            self.assertTrue(0 < len(part) < len(keys))
            self.assertFalse(content.keys() & part.keys())
            content |= part
        self.assertEqual(content, export(groups["east"]))

        self.assertNotIn("lacks commits", "".join(sender.log() for sender in senders.values()))

        # So an undo needs a run for each group, and says so.
        varve(groups["east"], "del", "--prefix", "k", "--yes")
        for name, revision in revisions.items():
            done = run_varve(url_of(groups["east"]), "backup", "undo", self.dir / name, "k", "-y",
                             "--until=%d" % revision, "--group", name,
                             launcher=launcher_of(groups["east"]))
            self.assertRegex(done.stderr, b"(?s)only one group.*\n0 new")
        self.assertEqual(content, export(groups["east"]))

        # The copy of one group does not count for another.
        both = self.start_backup(list(groups.values()))
        both.until(lambda: "it serves another store" in both.log())
