"""What commands ask of a bucket: many objects at once, and no more than their question needs."""

import contextlib
import os
import pty
import random
import re
import signal
import subprocess
import threading

import pytest

import harness
from buckets import FolderAsS3, ServerCase, age_files, export, forge_changes, url_of
from exit_status import ToolExit
from harness import b64
from programs import run_varve, varve_path

pytestmark = pytest.mark.concurrent


class WorkCase(ServerCase):
    def setUp(self):
        super().setUp()
        self.s3 = self.serve_as_s3(FolderAsS3(self.dir))
        self.s3.page_size = 1000

    def varve_command(self, *args):
        return [varve_path(), "--url", url_of(self.daemon), "backup", *args]

    def show_on_terminal(self, command):
        """Runs the command on a terminal, and returns all that it prints."""
        screen, terminal = pty.openpty()
        self.addCleanup(os.close, screen)
        shown = b""
        with subprocess.Popen(command, env=harness.clean_env(self.env), stdout=terminal,
                              stderr=terminal), contextlib.suppress(OSError):
            os.close(terminal)
            while part := os.read(screen, 4096):  # it fails when the command has exited
                shown += part
        return shown


@pytest.mark.gate
class Downloads(WorkCase):
    """The bucket has the base of an empty store, and then 100 objects with one commit each."""

    def setUp(self):
        super().setUp()
        self.back_up_until(0).stop()
        self.changes = forge_changes(self.folder, range(1, 101))

    def hold_back(self, late, count):
        """Delays the object `late` until `count` later ones are asked for. Returns their names."""
        later, has_enough = set(), threading.Event()

        def hook(method, key):
            name = os.path.basename(key)
            if "/changes/" in key and name > late.name and not has_enough.is_set():
                later.add(name)
                if len(later) >= count:
                    has_enough.set()
            if name == late.name and not has_enough.wait(harness.WAIT_TIMEOUT_S):
                return 403
            return None
        self.s3.hook = hook
        return later

    def test_objects_are_fetched_at_once_and_applied_in_order(self):
        late, at_once = self.changes[90], 9  # all that follow it

        self.hold_back(late, at_once)
        restored = self.restored_content()
        self.hold_back(late, at_once)
        self.run_tool("drill")
        self.hold_back(late, at_once)
        rows = self.versions(b"last")
        self.hold_back(late, at_once)
        self.undo_into(self.daemon, "last", "--until=100")

        self.assertEqual((len(restored), restored[b"last"][0]), (101, b"100"))
        self.assertEqual([row["revision"] for row in rows], list(range(101)))
        self.assertEqual(export(self.daemon)[b"last"][0], b"100")

    def test_the_first_fault_is_reported_although_a_later_one_arrives_first(self):
        first, second = self.changes[49], self.changes[52]
        for path in (first, second):
            path.write_bytes(path.read_bytes()[:-1])
        self.hold_back(first, 10)

        message = self.assert_restore_fails()

        self.assertRegex(message, "%s: is damaged.* up to revision 49 " % first.name)
        self.assertNotIn(second.name, message)
        self.assertEqual(self.restored_content("--until=49")[b"last"][0], b"49")
        salvage = self.run_tool("restore", self.dir / "salvaged", "--salvage",
                                code=ToolExit.DAMAGED)
        self.assertEqual(re.findall(r"LOST: the revisions (\d+)", salvage), ["50", "53"])

    def test_an_object_that_is_refused_or_gone_fails_the_restore_with_its_name(self):
        name = self.changes[49].name

        for status, code, text in ((403, 3, "responded with 403"), (404, 1, "is missing")):
            self.s3.hook = lambda method, key: status if name in key else None

            self.assertRegex(self.assert_restore_fails(code=code), "%s: .*%s" % (name, text))

    def test_nothing_beyond_the_limit_is_fetched(self):
        asked = []
        self.s3.hook = lambda method, key: asked.append(os.path.basename(key))

        self.restored_content("--until=20")

        self.assertEqual([path for path in self.changes if path.name in asked], self.changes[:20])

    def test_a_terminal_shows_the_progress_and_the_time_left(self):
        for command in (self.tool_command("restore", self.dir / "new"), self.tool_command("drill"),
                        self.varve_command("versions", self.bucket, "k7"),
                        self.varve_command("undo", self.bucket, "k7", "--until=100", "--yes")):
            shown = self.show_on_terminal(command)

            self.assertRegex(shown, rb"\r\w+ changes: \[.{10}\] +\d+ %  \d+:\d\d left  "
                             rb"[\d.]+ MiB, [\d.]+ MiB/s", command)

    def test_a_response_that_is_cut_off_is_named_on_a_line_of_its_own(self):
        key = str(self.changes[50].relative_to(self.dir))  # by then, progress has been shown
        self.s3.cuts = {key: 5}  # the first four failures pass in silence

        shown = self.show_on_terminal(self.tool_command("restore", self.dir / "new")).decode()

        erase_line = "\r\033[K"
        self.assertIn(erase_line + "varve-tool: s3://bucket/" + key, shown)
        self.assertIn("cut off by the server, a proxy or the network", shown)
        self.assertNotIn("/health", shown)
        self.assertIn("restored s3://bucket/shop", shown)

    def test_an_interruption_does_not_read_like_damage(self):
        for command in (self.tool_command("restore", self.dir / "new"), self.tool_command("drill"),
                        self.varve_command("undo", self.bucket, "k7", "--until=100", "--yes")):
            is_asked, has_ended = threading.Event(), threading.Event()
            self.addCleanup(has_ended.set)

            def hold_files(method, key, is_asked=is_asked, has_ended=has_ended):
                if "/files/" in key:
                    is_asked.set()
                    has_ended.wait()
            self.s3.hook = hold_files
            process = subprocess.Popen(command, env=harness.clean_env(self.env),
                                       stderr=subprocess.PIPE, text=True)
            harness.until(is_asked.is_set)

            process.send_signal(signal.SIGINT)
            said = process.communicate()[1]
            has_ended.set()

            self.assertIn("interrupted", said)
            self.assertNotIn("files/", said)


class Memory(WorkCase):
    def test_large_objects_wait_until_there_is_room_for_them(self):
        # The listing says that each object has 70 MiB, so that two fit into the 160 MiB.
        self.back_up_until(0).stop()
        changes = [path.name for path in forge_changes(self.folder, range(1, 11))]
        self.s3.change_page = lambda text: re.sub(
            r"(/changes/[^<]*</Key><LastModified>[^<]*</LastModified><Size>)\d+",
            r"\g<1>%d" % (70 << 20), text)
        asked = set()

        def refuse_the_first(method, key):
            asked.add(os.path.basename(key))
            return 403 if changes[0] in key else None
        self.s3.hook = refuse_the_first
        self.assert_restore_fails(code=ToolExit.OTHER_FAILURE)

        # The third begins when the first is taken.
        self.assertLessEqual(asked & set(changes), set(changes[:3]))


class Tables(WorkCase):
    def fill(self):
        """Gives the server 200 tables of 128 KiB, with the keys 000/00 to 199/31."""
        self.daemon.stop()
        self.daemon.args += ["--table-bytes=128KiB", "--memtable-bytes=128KiB"]
        self.daemon.start()
        luck = random.Random(1)
        for folder in range(200):
            ops = [{"op": "put", "key": "%03d/%02d" % (folder, number),
                    "value": b64(luck.randbytes(4200))} for number in range(32)]
            self.daemon.request("POST", "/kv/batch?sync=false", {"ops": ops})
        self.daemon.request("POST", "/admin/compact?wait=true")
        tables = [name for name in os.listdir(self.daemon.data_dir) if name.endswith(".sst")]
        self.assertGreaterEqual(len(tables), 200)

    def fetched_bytes(self, action):
        """The size of the files of bases that `action` downloads."""
        asked = []
        self.s3.hook = lambda method, key: asked.append(key) if "/files/" in key else None
        action()
        return sum((self.dir / key).stat().st_size for key in asked)

    @pytest.mark.gate
    def test_versions_and_undo_fetch_under_a_tenth_of_200_tables(self):
        self.use_encryption()
        self.fill()
        revision = self.put("117/in-the-wal")
        self.back_up_until(revision).stop()
        before = export(self.daemon)
        self.daemon.request("DELETE", "/kv?prefix=117/")

        rows = []
        whole = self.fetched_bytes(lambda: self.run_tool("drill"))
        for_versions = self.fetched_bytes(lambda: rows.extend(self.versions(b"117/07")))
        for_undo = self.fetched_bytes(
            lambda: self.undo_into(self.daemon, "117/", "--until", revision))

        print("of %d bytes, versions fetches %d, and undo %d" % (whole, for_versions, for_undo))
        self.assertLess(max(for_versions, for_undo), whole / 10)
        self.assertEqual([row["value"] for row in rows], [before[b"117/07"][0]])
        self.assertTrue(export(self.daemon) == before)

    def test_keys_at_the_bounds_of_tables_and_under_range_deletes_are_right(self):
        # Four tables: a to c, c alone, c to e, and f. The range delete hides b and spares c.
        for keys in ("abc", "c", "cde", "f"):
            for key in keys:
                self.put(key, keys.encode())
            if keys == "f":
                self.daemon.request("DELETE", "/kv?start=b&end=c")
            self.daemon.request("POST", "/admin/flush?wait=true")
        self.back_up_until(9).stop()  # eight puts and the delete
        run_varve(url_of(self.daemon), "backup", "single")
        expected = export(self.daemon)

        for key in "abcdefg":
            self.daemon.request("DELETE", "/kv?start=a&end=z")
            run_varve(url_of(self.daemon), "backup", "undo", "single", key, "--yes")
            value = self.versions(key.encode())[0]["value"]

            own = {name: item for name, item in expected.items() if name == key.encode()}
            self.assertEqual(export(self.daemon), own)
            self.assertEqual(value, own.get(key.encode(), [None])[0])


class Listings(WorkCase):
    """The bucket has 300 objects of changes from before its first base, in pages of 20."""

    def setUp(self):
        super().setUp()
        self.s3.page_size = 20
        for _ in range(300):
            self.daemon.request("PUT", "/raw/k?sync=false", b"v")
        sender = self.back_up_until(300)
        self.put_and_wait_for_backup(sender, "k")
        sender.stop()
        self.old = forge_changes(self.folder, range(1, 301), time_ms=10 ** 12)
        self.listed = []  # each entry of each page
        self.s3.change_page = lambda text: self.listed.extend(re.findall("<Key>", text)) or text

    def wait_for_bases(self, sender, count):
        goal = sender.log().count("is complete") + count
        sender.until(lambda: sender.log().count("is complete") >= goal)

    def test_only_the_first_check_lists_the_old_changes(self):
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1h")
        self.wait_for_bases(sender, 1)

        self.listed.clear()
        self.wait_for_bases(sender, 1)
        sender.stop()

        # A round has a listing before its base and one after it. Each has about 35 entries.
        self.assertLess(len(self.listed), len(self.old))

    def check_a_later_loss_is_found(self):
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1h")
        self.wait_for_bases(sender, 1)
        self.put_and_wait_for_backup(sender, "a")
        self.wait_for_bases(sender, 2)
        self.s3.hook = lambda method, key: 403 if method == "PUT" and "/base/" in key else None
        sender.until(lambda: "not up to date" in sender.log())
        self.assertNotIn("have a gap", sender.log())

        self.put_and_wait_for_backup(sender, "b")
        self.put_and_wait_for_backup(sender, "c")
        self.objects("changes")[-2].unlink()

        sender.until(lambda: "have a gap" in sender.log())

    def test_a_check_still_finds_a_loss_after_the_newest_base(self):
        self.check_a_later_loss_is_found()

    def test_a_server_that_cannot_skip_gives_the_same_result(self):
        self.s3.knows_start_after = False
        self.check_a_later_loss_is_found()

    def test_pruning_removes_its_own_old_changes_and_nothing_of_a_skipped_history(self):
        first, = [path.parent for path in self.folder.glob("*/changes")]
        files = set(self.objects("files"))
        self.daemon = self.add_backup_dir(harness.Daemon()).start()
        age_files(self.folder)

        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        self.put_and_wait_for_backup(sender, "a")
        own = [path for path in self.objects("changes") if first not in path.parents]
        self.put_and_wait_for_backup(sender, "b")
        sender.until(lambda: not any(path.exists() for path in own))
        sender.stop()

        self.assertLessEqual(files, set(self.objects("files")))
        self.assertTrue(all(path.exists() for path in self.old))
