"""Continuous backups while S3 fails or lies, and restores that are interrupted. offsite_case.py
explains the words."""

import collections
import itertools
import os
import re
import signal
import stat
import subprocess
import threading
import time

import pytest

import harness
from buckets import WEB_PAGE, FolderAsS3, export, pack_object, s3_error, url_of
from exit_status import ToolExit, VarveExit
from offsite_case import REPORT_DELAY_S, OffsiteCase, SharedBackupCase, accept_all
from programs import run_varve, varve_path

pytestmark = pytest.mark.gate


class Reports(OffsiteCase):
    """The sender reports to the server up to what time a restore is possible. Alerts rely on it."""

    def test_the_reported_time_never_covers_what_cannot_be_restored(self):
        self.s3 = self.serve_as_s3(FolderAsS3(self.dir))

        sender = self.check_that_changes_without_a_base_are_not_reported()
        self.check_that_the_time_stands_still_while_the_bucket_is_down(sender)

    def check_that_changes_without_a_base_are_not_reported(self):
        self.s3.hook = lambda method, key: 403 if "/files/" in key else None
        sender = self.start_backup([self.daemon])
        sender.until(lambda: "403 Refused" in sender.log())

        self.put_and_wait_for_backup(sender, "a")
        self.assertEqual(self.reported_backup_time(), 0)

        self.s3.hook = accept_all
        sender.until(lambda: self.reported_backup_time() > 0)
        return sender

    def check_that_the_time_stands_still_while_the_bucket_is_down(self, sender):
        self.s3.hook = lambda method, key: 403
        revision = self.put("b")
        latest_true_report = time.time() + REPORT_DELAY_S

        sender.until(lambda: sender.log().count("changes are waiting") > 3)  # seconds pass
        sender.until(lambda: self.reported_backup_time() <= latest_true_report)

        self.s3.hook = accept_all
        sender.until(
            lambda: self.can_restore(revision) and self.reported_backup_time() > latest_true_report
        )


class MaintenancePage(OffsiteCase):
    def test_a_web_page_with_status_200_neither_stores_nor_damages_an_object(self):
        asked = set()

        def send_page_once_for_each_request(method, key):
            if (method, key) in asked:
                return None
            asked.add((method, key))
            return 200, WEB_PAGE

        self.serve_as_s3(FolderAsS3(self.dir)).hook = send_page_once_for_each_request

        self.back_up_until(self.put_and_flush("a")).stop()

        self.assertEqual(self.restored_keys(), [b"a"])


class Signatures(OffsiteCase):
    """Without botocore, only our own code checks signatures. This test then says so."""

    def test_s3_accepts_a_backup_only_with_the_right_secret_key(self):
        harness.require_module("botocore")
        self.serve_as_s3(FolderAsS3(self.dir))
        self.back_up_until(self.put_and_flush("a")).stop()

        done = run_varve(
            None, "backup", "ls", self.bucket, env=self.env | {"AWS_SECRET_ACCESS_KEY": "wrong"}
        )

        self.assertNotEqual(done.returncode, VarveExit.OK)
        self.assertIn(b"403", done.stderr)


class LargeBucket(OffsiteCase):
    """Its listing has three pages of Amazon's size. libcurl 8.14 to 8.18 would sign the requests
    for the later ones wrongly, because their continuation tokens contain a plus."""

    COMMITS = 2100

    def write_object_for_each_commit(self):
        """Adds the server's commits to the bucket, as a sender would if they came slowly."""
        (folder,) = self.folder.glob("*/changes")
        revision = 0
        while revision < self.COMMITS:
            poll = self.daemon.request("GET", "/changes?encoding=utf8&wait=0&since=%d" % revision)
            for put in poll.json()["changes"]:
                revision = put["revision"]
                path = folder / ("%016d-%016d-%d.zst" % (revision - 1, revision, put["time_ms"]))
                path.write_bytes(pack_object(str(path.relative_to(self.folder)), [put]))

    def test_thousands_of_objects_are_listed_restored_and_pruned(self):
        self.serve_as_s3(FolderAsS3(self.dir)).page_size = 1000
        self.back_up_until(revision=0).stop()
        with self.daemon.connect() as connection:
            for number in range(self.COMMITS):
                connection.request("PUT", "/raw/k%d?sync=false" % number, b"v")
        self.write_object_for_each_commit()
        self.assertGreater(len(self.objects("changes")), self.COMMITS)

        listing = run_varve(None, "backup", "ls", self.bucket, env=self.env)
        self.assertEqual(listing.returncode, VarveExit.OK, listing.stderr)
        self.assertEqual(self.revisions_of_spans(), [(0, self.COMMITS)])
        self.assertEqual(self.restored_content(), export(self.daemon))

        # The object that ends at the oldest base stays, since a sender continues from it.
        sender = self.start_backup([self.daemon], "--every=1s", "--keep=1s")
        sender.until(lambda: len(self.objects("changes")) == 1)
        sender.stop()

        self.assertEqual(self.revisions_of_spans(), [(self.COMMITS, self.COMMITS)])
        self.assertEqual(self.restored_content(), export(self.daemon))


@pytest.mark.quick
class UnreliableServer(SharedBackupCase):
    def make_backup(self):
        self.serve_as_s3(FolderAsS3(self.dir))
        self.back_up_until(self.put_and_flush("a")).stop()

    def setUp(self):
        super().setUp()
        self.s3 = self.serve_as_s3(FolderAsS3(self.dir))

    def test_a_restore_succeeds_although_the_first_request_for_each_object_fails(self):
        refused = set()

        def refuse_each_object_once(_method, key):
            if key in refused:
                return None
            refused.add(key)
            return 503

        self.s3.hook = refuse_each_object_once

        self.assertEqual(self.restored_keys(), [b"a"])

    def test_a_404_that_is_not_no_such_key_counts_as_an_outage(self):
        responses = [(404, b"404 page not found"), (404, b"<Error><Code>NoRoute</Code></Error>")]
        table = self.largest_file().name
        self.s3.hook = lambda method, key: responses.pop() if table in key and responses else None

        self.assertEqual(self.restored_keys(), [b"a"])
        self.assertEqual(responses, [])

    def test_restore_retries_errors_with_status_200(self):
        """Some of the objects are smaller than the error."""
        failed = set()

        def fail_each_object_once(_method, key):
            if key in failed:
                return None
            failed.add(key)
            return s3_error(200, "InternalError")

        self.s3.hook = fail_each_object_once

        self.assertEqual(self.restored_keys(), [b"a"])

    def test_restore_retries_broken_pages(self):
        pages = itertools.count()
        self.s3.change_page = lambda page: page if next(pages) % 2 else page[:-5]

        self.assertEqual(self.restored_keys(), [b"a"])

    def test_throttling_is_retried_whatever_its_status(self):
        """botocore retries these codes; see its retries/standard.py."""
        responses = []
        self.s3.hook = lambda method, key: responses.pop() if responses else None
        for status, code in (
            (400, "ThrottlingException"),
            (403, "RequestThrottled"),
            (400, "SlowDown"),
            (400, "RequestLimitExceeded"),
            (400, "PriorRequestNotComplete"),
        ):
            with self.subTest(code):
                responses.append(s3_error(status, code))

                self.assertEqual((len(self.spans()), responses), (1, []))

    def test_request_that_arrives_too_late_is_retried(self):
        """S3 takes a long delay on the way for a wrong clock."""
        responses = [s3_error(403, "RequestTimeTooSkewed")]
        self.s3.hook = lambda method, key: responses.pop() if responses else None

        self.assertEqual((len(self.spans()), responses), (1, []))

    def test_empty_page_does_not_end_listing(self):
        """In a versioned bucket, the delete markers of pruned objects can fill whole pages."""
        self.s3.page_size = 1
        (self.folder / "0").touch()  # sorts before the objects of the backup
        self.s3.change_page = lambda page: re.sub("<Contents><Key>shop/0<.*</Contents>", "", page)

        self.assertEqual(self.restored_keys(), [b"a"])

    def test_token_on_last_page_is_ignored(self):
        end = "<NextContinuationToken>invalid</NextContinuationToken></ListBucketResult>"
        self.s3.page_size = 1000
        self.s3.change_page = lambda page: page.replace("</ListBucketResult>", end)

        self.assertEqual(self.restored_keys(), [b"a"])

    def test_signature_covers_long_token_and_endpoint_with_slash(self):
        self.env["AWS_SESSION_TOKEN"] = "a+b/" * 1000 + "=="
        self.env["AWS_ENDPOINT_URL"] += "/"

        self.assertEqual(self.restored_keys(), [b"a"])

    def test_spaces_around_endpoint_are_ignored(self):
        self.env["AWS_ENDPOINT_URL"] = " %s/ " % self.env["AWS_ENDPOINT_URL"]

        self.assertEqual(self.restored_keys(), [b"a"])

    def test_foreign_keys_do_not_break_listing(self):
        """XML can't represent the control character. Each key also ends a page."""
        self.s3.page_size = 1
        for name in ("bell\a", "a b+c", "100%", "<é&>"):
            (self.folder / name).touch()

        for unencoded in ("/", ""):
            with self.subTest(unencoded=unencoded):
                self.s3.unencoded = unencoded

                self.assertEqual(len(self.spans()), 1)

    def test_server_may_ignore_encoding_type(self):
        self.s3.knows_encoding_type = False
        (self.folder / "100%").touch()

        self.assertEqual(self.restored_keys(), [b"a"])

    def test_a_missing_bucket_fails_a_restore_without_a_wait(self):
        self.s3.hook = lambda method, key: (404, b"<Error><Code>NoSuchBucket</Code></Error>")

        message = self.assert_restore_fails(code=ToolExit.OTHER_FAILURE)

        self.assertIn("NoSuchBucket", message)
        self.assertNotIn("trying again", message)

    @pytest.mark.lengthy  # each flaw is retried for 1.5 s
    def test_a_restore_trusts_no_listing_that_may_be_incomplete(self):
        """It would take the last object that it has seen for the end of the backup."""
        flaws = {
            "truncated": lambda page: page[:-5],
            "no token for the next page": lambda page: re.sub("<Next.*Token>", "", page),
            "declares entities": lambda page: '<!DOCTYPE a [<!ENTITY b "c">]>' + page,
            "too deep": lambda page: page.replace("<Key>", "<a>" * 999 + "</a>" * 999 + "<Key>"),
            "a web page": lambda page: "<html>Welcome</html>",
        }
        for name, flaw in flaws.items():
            self.s3.change_page = flaw

            message = self.assert_restore_fails(code=ToolExit.OTHER_FAILURE)

            self.assertIn("not a complete listing", message, name)


class FailedUploads(OffsiteCase):
    def test_each_upload_is_retried_silently(self):
        """The first attempt is damaged on its way, and the second fails after its status."""
        failures = collections.defaultdict(
            lambda: [s3_error(200, "InternalError"), s3_error(400, "BadDigest")]
        )
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        s3.hook = lambda method, key: (
            failures[key].pop() if method == "PUT" and failures[key] else None
        )

        sender = self.back_up_until(self.put_and_flush("a"))

        self.assertNotIn("responded with", sender.log())
        self.assertEqual(self.restored_keys(), [b"a"])


class ThrottledUploads(OffsiteCase):
    """The server reads its whole store for each base, so a short outage must not cost one."""

    def setUp(self):
        super().setUp()
        self.s3 = self.serve_as_s3(FolderAsS3(self.dir))

    def assert_first_base_outlasts_throttling_of(self, part_of_key):
        """Throttles these uploads until the sender logs a failure, after its quick retries."""

        def hook(method, key):
            if key.endswith(".zst") and not self.objects("changes"):
                self.put("a")  # at the start of the span, so the base has to wait for this change
                return None
            return 503 if method == "PUT" and part_of_key in key else None

        self.s3.hook = hook
        sender = self.start_backup([self.daemon])
        sender.until(lambda: "responded with 503" in sender.log())

        self.s3.hook = accept_all
        self.wait_until_restorable(sender, revision=1)

        self.assertEqual(sender.log().count("creating the first base"), 1, sender.log())

    def test_a_base_outlasts_the_throttling_of_its_files(self):
        self.assert_first_base_outlasts_throttling_of("/files/")

    def test_a_base_outlasts_the_throttling_of_its_list(self):
        self.assert_first_base_outlasts_throttling_of("/base/")

    def test_a_base_outlasts_the_throttling_of_the_changes_before_it(self):
        self.assert_first_base_outlasts_throttling_of("/changes/")


class Interruptions(OffsiteCase):
    def setUp(self):
        super().setUp()
        self.s3 = self.serve_as_s3(FolderAsS3(self.dir))

    def kill_restore_before_its_changes(self, store):
        has_arrived, may_continue = self.hold_requests(self.s3, "/changes/")
        with subprocess.Popen(
            self.tool_command("restore", store), env=harness.clean_env(self.env)
        ) as restore:
            harness.until(has_arrived.is_set)
            restore.kill()
        may_continue.set()

    def test_a_killed_restore_leaves_no_usable_store_and_can_be_repeated(self):
        """A store with only the base would look complete, but lack the newest writes."""
        self.back_up_each_in_its_own_object(self.put("a"), "b")
        (self.dir / "empty").mkdir()

        for store in (self.dir / "empty", self.dir / "new"):
            self.kill_restore_before_its_changes(store)
            self.assertNotEqual(run_varve(str(store), "get", "a").returncode, VarveExit.OK)

            self.run_tool("restore", store)
            self.assertEqual(list(export(store)), [b"a", b"b"])
            self.assertEqual([path for path in store.iterdir() if path.is_dir()], [])

        self.assertEqual(list(self.dir.glob("*.partial")), [], "an unfinished copy is left")

    def interrupt_once_a_table_is_in(self, folder, command, signal_number):
        """Runs the command. The bucket is down from that moment on, so it cannot finish first."""
        is_down = threading.Event()

        def fail_after_table(_method, _key):
            if any(folder.rglob("*.sst")):
                is_down.set()
            return 503 if is_down.is_set() else None

        self.s3.hook = fail_after_table
        with subprocess.Popen(
            command,
            env=harness.clean_env(self.env),
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as process:
            harness.until(is_down.is_set)
            process.send_signal(signal_number)
        self.s3.hook = accept_all
        self.assertNotEqual(process.returncode, 0)

    def test_an_interrupted_command_leaves_no_decrypted_data(self):
        self.use_encryption()
        self.back_up_each_in_its_own_object(self.put_and_flush("a"), "b")
        tmp = self.dir / "place"
        tmp.mkdir()
        self.env["TMPDIR"] = str(tmp)
        drill, restore = self.tool_command("drill"), self.tool_command("restore", tmp / "store")
        undo = [
            varve_path(),
            "--url",
            url_of(self.daemon),
            "backup",
            *self.key_args,
            "undo",
            self.bucket,
            "a",
            "--until=2",
        ]  # the revision of "b"

        for command in (drill, restore, undo):
            self.interrupt_once_a_table_is_in(tmp, command, signal.SIGTERM)
            self.assertEqual(os.listdir(tmp), [], command)

        # SIGKILL allows no cleanup. So the folder is private, and the next drill removes it.
        self.interrupt_once_a_table_is_in(tmp, drill, signal.SIGKILL)
        (leftover,) = tmp.iterdir()
        self.assertEqual(stat.S_IMODE(leftover.stat().st_mode), 0o700)
        self.run_tool("drill")
        self.assertEqual(os.listdir(tmp), [])
