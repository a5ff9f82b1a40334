"""What commands ask of a bucket: many objects at once, and no more than their question needs.
offsite_case.py explains the words."""

import os
import random
import re
import signal
import subprocess
import threading

import pytest

import harness
from buckets import NO_SUCH_KEY, FolderAsS3, age_files, export, forge_changes, s3_error, url_of
from cli_case import run_on_terminal
from constants import MIB
from exit_status import ToolExit
from harness import b64
from nemesis import fault_switches
from offsite_case import OffsiteCase, cut_last_byte, refuse_new_bases, wait_for_more_bases
from programs import run_varve, varve_path

pytestmark = pytest.mark.concurrent


class WorkCase(OffsiteCase):
    def setUp(self):
        super().setUp()
        self.s3 = self.serve_as_s3(FolderAsS3(self.dir))
        self.s3.page_size = 1000  # as in Amazon's S3

    def backup_command(self, *args):
        return [varve_path(), "--url", url_of(self.daemon), "backup", *args]


@pytest.mark.gate
class Downloads(WorkCase):
    """The bucket has the base of an empty store, and then an object for each of the revisions 1 to
    100. Each sets the keys "kREVISION" and "last" to its number."""

    LAST = 100

    def setUp(self):
        super().setUp()
        self.back_up_until(revision=0).stop()
        revisions = range(1, self.LAST + 1)
        self.changes = dict(zip(revisions, forge_changes(self.folder, revisions)))

    def hold_back(self, late, until_later_ones):
        """Delays the object `late` until so many later ones are requested. A command that fetches
        one at a time never gets it."""
        later, has_enough = set(), threading.Event()

        def hook(_method, key):
            name = os.path.basename(key)
            if "/changes/" in key and name > late.name and not has_enough.is_set():
                later.add(name)
                if len(later) >= until_later_ones:
                    has_enough.set()
            if name == late.name and not has_enough.wait(harness.WAIT_TIMEOUT_S):
                return 403
            return None

        self.s3.hook = hook

    def test_each_command_fetches_objects_in_parallel_but_applies_them_in_order(self):
        """Each revision from 1 to LAST sets a key of its own, and the key "last", to its number."""

        def let_revision_91_arrive_after_all_later_ones():
            self.hold_back(self.changes[91], until_later_ones=self.LAST - 91)

        let_revision_91_arrive_after_all_later_ones()
        restored = self.restored_content()
        let_revision_91_arrive_after_all_later_ones()
        self.run_tool("drill")
        let_revision_91_arrive_after_all_later_ones()
        versions = self.versions(b"last")
        let_revision_91_arrive_after_all_later_ones()
        self.undo_into(self.daemon, "last", "--until", self.LAST)

        self.assertEqual((len(restored), restored[b"last"][0]), (self.LAST + 1, b"%d" % self.LAST))
        self.assertEqual([row["revision"] for row in versions], list(range(self.LAST + 1)))
        self.assertEqual(export(self.daemon)[b"last"][0], b"%d" % self.LAST)

    def test_the_first_damaged_object_is_reported_although_a_later_one_arrives_first(self):
        first, second = self.changes[50], self.changes[53]  # by revision
        cut_last_byte(first)
        cut_last_byte(second)
        self.hold_back(first, until_later_ones=10)

        message = self.assert_restore_fails()

        self.assertRegex(message, "%s: is damaged.* up to revision 49 " % first.name)
        self.assertNotIn(second.name, message)
        self.assertEqual(self.restored_content("--until=49")[b"last"][0], b"49")
        salvage = self.run_tool(
            "restore", self.dir / "salvaged", "--salvage", code=ToolExit.DAMAGED
        )
        self.assertEqual(re.findall(r"LOST: revisions (\d+)", salvage), ["50", "53"])

    def test_an_object_that_is_refused_or_gone_fails_the_restore_with_its_name(self):
        name = self.changes[50].name

        for status, code, reason in (
            (403, ToolExit.OTHER_FAILURE, "responded with 403"),
            ((404, NO_SUCH_KEY), ToolExit.DAMAGED, "is missing"),
        ):
            self.s3.hook = lambda method, key: status if name in key else None

            self.assertRegex(self.assert_restore_fails(code=code), "%s: .*%s" % (name, reason))

    def test_nothing_beyond_the_limit_of_a_restore_is_fetched(self):
        requested = []
        self.s3.hook = lambda method, key: requested.append(os.path.basename(key))

        self.restored_content("--until=20")

        fetched = [revision for revision, path in self.changes.items() if path.name in requested]
        self.assertEqual(fetched, list(range(1, 20 + 1)))

    def test_each_command_shows_its_progress_and_the_time_left_on_a_terminal(self):
        # For example: applying changes: [####      ]  40 %  0:05 left  1.2 MiB, 3.4 MiB/s
        progress = rb"\r\w+ changes: \[.{10}\] +\d+ %  \d+:\d\d left  [\d.]+ MiB, [\d.]+ MiB/s"

        for command in (
            self.tool_command("restore", self.dir / "new"),
            self.tool_command("drill"),
            self.backup_command("versions", self.bucket, "k7"),
            self.backup_command("undo", self.bucket, "k7", "--until=100", "--yes"),
        ):
            shown, _ = run_on_terminal(command, self.env)

            self.assertRegex(shown, progress, command)

    def test_a_response_that_is_cut_off_is_named_on_a_line_of_its_own(self):
        key = str(self.changes[51].relative_to(self.dir))  # by then, progress has been shown
        self.s3.cuts = {key: 5}  # the first four failures pass in silence

        shown, _ = run_on_terminal(self.tool_command("restore", self.dir / "new"), self.env)

        erase_progress = b"\r\033[K"
        self.assertIn(erase_progress + b"varve-tool: s3://bucket/" + key.encode(), shown)
        self.assertIn(b"cut off by the server, a proxy or the network", shown)
        self.assertNotIn(b"/health", shown)  # that advice is for varved, and not for S3
        self.assertIn(b"restored s3://bucket/shop", shown)

    def test_ctrl_c_during_a_download_is_not_reported_as_a_fault_of_that_file(self):
        for command in (
            self.tool_command("restore", self.dir / "new"),
            self.tool_command("drill"),
            self.backup_command("undo", self.bucket, "k7", "--until=100", "--yes"),
        ):
            is_downloading, may_continue = self.hold_requests(self.s3, "/files/")
            process = subprocess.Popen(
                command, env=harness.clean_env(self.env), stderr=subprocess.PIPE, text=True
            )
            harness.until(is_downloading.is_set)

            process.send_signal(signal.SIGINT)
            message = process.communicate()[1]
            may_continue.set()

            self.assertIn("interrupted", message, command)
            self.assertNotIn("files/", message, command)


class Memory(WorkCase):
    def let_listing_claim_size_of_changes(self, size):
        self.s3.change_page = lambda page: re.sub(
            r"(/changes/[^<]*</Key><LastModified>[^<]*</LastModified><Size>)\d+",
            r"\g<1>%d" % size,
            page,
        )

    def test_a_restore_fetches_only_as_many_large_objects_ahead_as_fit_into_memory(self):
        """It downloads up to 160 MiB ahead: WINDOW_BYTES in offsite/storage/prefetch.c."""
        self.back_up_until(revision=0).stop()
        changes = [path.name for path in forge_changes(self.folder, range(1, 11))]
        self.let_listing_claim_size_of_changes(70 * MIB)
        requested = set()

        def refuse_the_first(_method, key):  # so the restore gets no further
            requested.add(os.path.basename(key))
            return 403 if changes[0] in key else None

        self.s3.hook = refuse_the_first
        self.assert_restore_fails(code=ToolExit.OTHER_FAILURE)

        # Two fit into the window. The third may begin when the restore takes the first.
        self.assertEqual(requested & set(changes[3:]), set())

    def test_on_a_small_machine_a_large_object_is_fetched_only_when_it_is_needed(self):
        self.back_up_until(revision=0).stop()
        first, *later = [path.name for path in forge_changes(self.folder, range(1, 11))]
        switches = fault_switches(self.daemon.dir)
        switches.set("memory_mib", 128)
        self.env |= switches.env()
        self.let_listing_claim_size_of_changes(17 * MIB)  # more than an eighth of the memory
        requested = set()

        def refuse_the_first(_method, key):
            requested.add(os.path.basename(key))
            return 403 if first in key else None

        self.s3.hook = refuse_the_first
        self.assert_restore_fails(code=ToolExit.OTHER_FAILURE)

        self.assertEqual(requested & {first, *later}, {first})


class Tables(WorkCase):
    def fill_200_tables(self):
        """Gives the server a table of 128 KiB for each of the folders 000/ to 199/."""
        self.restart_daemon("--table-bytes=128KiB", "--memtable-bytes=128KiB")
        source = random.Random(1)
        for folder in range(200):
            ops = [
                {
                    "op": "put",
                    "key": "%03d/%02d" % (folder, number),
                    "value": b64(source.randbytes(4200)),
                }
                for number in range(32)
            ]
            self.daemon.request("POST", "/kv/batch?sync=false", {"ops": ops})
        self.daemon.request("POST", "/admin/compact?wait=true")
        tables = [name for name in os.listdir(self.daemon.data_dir) if name.endswith(".sst")]
        self.assertGreaterEqual(len(tables), 200)

    def bytes_fetched_by(self, action):
        """The size of the files of bases that `action` downloads."""
        requested = []
        self.s3.hook = lambda method, key: requested.append(key) if "/files/" in key else None
        action()
        return sum((self.dir / key).stat().st_size for key in requested)

    @pytest.mark.gate
    def test_versions_and_undo_of_one_folder_fetch_under_a_tenth_of_200_tables(self):
        self.use_encryption()
        self.fill_200_tables()  # with the keys 000/00 to 199/31
        revision = self.put("117/in-the-wal")
        self.back_up_until(revision).stop()
        before = export(self.daemon)
        self.daemon.request("DELETE", "/kv?prefix=117/")

        rows = []
        whole = self.bytes_fetched_by(lambda: self.run_tool("drill"))
        for_versions = self.bytes_fetched_by(lambda: rows.extend(self.versions(b"117/07")))
        for_undo = self.bytes_fetched_by(
            lambda: self.undo_into(self.daemon, "117/", "--until", revision)
        )

        print("of %d bytes, versions fetches %d, and undo %d" % (whole, for_versions, for_undo))
        self.assertLess(max(for_versions, for_undo), whole / 10)
        self.assertEqual([row["value"] for row in rows], [before[b"117/07"][0]])
        self.assertTrue(export(self.daemon) == before)

    def put_table(self, keys, then_delete=None):
        """Flushes these keys, a letter each, and a range deletion. Returns the last revision."""
        for key in keys:
            revision = self.put(key, keys.encode())
        if then_delete:
            response = self.daemon.request("DELETE", "/kv?start=%s&end=%s" % then_delete)
            revision = int(response.header("X-Varve-Revision"))
        self.daemon.request("POST", "/admin/flush?wait=true")
        return revision

    def test_undo_and_versions_of_one_key_miss_no_table_and_no_range_deletion(self):
        """They read only the tables that may have the key. Here "c" is at the bounds of three
        tables, and the deletion of "b" comes with a table that has only "f"."""
        for keys in ("abc", "c", "cde"):
            self.put_table(keys)
        revision = self.put_table("f", then_delete=("b", "c"))  # this spares "c"
        self.back_up_until(revision).stop()
        run_varve(url_of(self.daemon), "backup", "create", "single")
        backed_up = export(self.daemon)

        for key in (letter.encode() for letter in "abcdefg"):
            self.daemon.request("DELETE", "/kv?start=a&end=z")
            run_varve(url_of(self.daemon), "backup", "undo", "single", key, "--yes")
            listed_value = self.versions(key)[0]["value"]

            item = backed_up.get(key)  # None for "b" and "g"
            self.assertEqual(export(self.daemon), {key: item} if item else {})
            self.assertEqual(listed_value, item[0] if item else None, key)


class Listings(WorkCase):
    """The bucket has 300 objects of changes from before its first base, in pages of 20. The sender
    checks the bucket around each base, and should skip those, which the present does not need."""

    def setUp(self):
        super().setUp()
        self.s3.page_size = 20
        old_revisions = range(1, 301)
        for _ in old_revisions:
            self.daemon.request("PUT", "/raw/k?sync=false", b"v")
        self.back_up_each_in_its_own_object(old_revisions[-1], ["k"])
        self.old_changes = forge_changes(self.folder, old_revisions, time_ms=10**12)  # in 2001

    def test_only_the_first_check_of_a_sender_lists_the_old_changes(self):
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1h")
        wait_for_more_bases(sender, 1)
        listed = []
        self.s3.change_page = lambda page: listed.extend(re.findall("<Key>", page)) or page

        wait_for_more_bases(sender, 1)
        sender.stop()

        # A round has a listing before its base and one after it. Each has about 35 entries.
        self.assertLess(len(listed), len(self.old_changes))

    def check_that_only_a_real_loss_of_changes_is_reported(self):
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1h")
        wait_for_more_bases(sender, 1)
        self.put_and_wait_for_backup(sender, "a")
        wait_for_more_bases(sender, 2)
        self.s3.hook = refuse_new_bases  # one would make the following changes unnecessary
        sender.until(lambda: "not up to date" in sender.log())
        self.assertNotIn("have a gap", sender.log())

        self.put_and_wait_for_backup(sender, "b")
        self.put_and_wait_for_backup(sender, "c")
        self.objects("changes")[-2].unlink()  # those of "b"

        sender.until(lambda: "have a gap" in sender.log())

    def test_a_check_that_skips_old_changes_still_finds_a_loss_after_the_newest_base(self):
        self.check_that_only_a_real_loss_of_changes_is_reported()

    def test_the_loss_is_also_found_on_an_s3_server_that_cannot_skip(self):
        self.s3.knows_start_after = False

        self.check_that_only_a_real_loss_of_changes_is_reported()

    def test_pruning_works_where_start_after_is_rejected(self):
        errors = {
            "an error that looks transient": s3_error(400, "BadDigest"),
            "a plain rejection": s3_error(400, "InvalidArgument"),
            "an unknown parameter": s3_error(501, "NotImplemented"),
        }
        contents = {path: path.read_bytes() for path in self.old_changes}
        for name, self.s3.start_after_error in errors.items():
            with self.subTest(name):
                for path, content in contents.items():
                    path.write_bytes(content)

                sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
                wait_for_more_bases(sender, 2)  # the second round is the first that skips changes

                self.assertNotIn("warning", sender.log())
                sender.until(lambda: not any(path.exists() for path in self.old_changes))
                self.assertNotIn("warning", sender.log())
                sender.stop()

    def test_pruning_removes_its_own_old_changes_and_nothing_of_a_skipped_store(self):
        (folder_of_old_store,) = [path.parent for path in self.folder.glob("*/changes")]
        files_of_old_store = set(self.objects("files"))
        age_files(self.folder)  # so that they could be pruned
        self.replace_daemon_by_an_empty_one()

        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        self.put_and_wait_for_backup(sender, "a")
        own_changes = [
            path for path in self.objects("changes") if folder_of_old_store not in path.parents
        ]
        self.put_and_wait_for_backup(sender, "b")
        sender.until(lambda: not any(path.exists() for path in own_changes))
        sender.stop()

        self.assertEqual(files_of_old_store - set(self.objects("files")), set())
        self.assertEqual([path for path in self.old_changes if not path.exists()], [])
