"""The base backup that a server stages in its data directory while `varve backup to` uploads it.
These servers have no backup_dir. offsite_case.py explains the words."""

import pathlib
import threading
import time

import pytest

import harness
from buckets import BackupProcess, BucketCase, FolderAsS3
from cluster import LONG_TIMEOUTS, open_site
from offsite_case import BASE_IS_COMPLETE

UNUSED_S = 60  # CHECKPOINT_UNUSED_MS in peer_checkpoints.h


def staged_names(daemons: list[harness.Daemon]) -> set[str]:
    folders = (pathlib.Path(daemon.data_dir, "checkpoints") for daemon in daemons)
    return {path.name for folder in folders for path in folder.glob("offsite-*")}


class Staging(BucketCase):
    def start_server(self) -> harness.Daemon:
        daemon = harness.Daemon()
        self.addCleanup(daemon.remove)
        return daemon.start()

    def start_hanging_upload(
        self, daemons: list[harness.Daemon], prefix: str
    ) -> tuple[BackupProcess, threading.Event]:
        """Starts a sender whose upload of a base hangs until the returned event is set."""
        is_uploading, may_continue = threading.Event(), threading.Event()

        def hook(_method: str, key: str) -> None:
            if "/files/" in key:
                is_uploading.set()
                may_continue.wait()

        self.serve_as_s3(FolderAsS3(self.dir)).hook = hook
        self.addCleanup(may_continue.set)
        self.bucket = "s3://bucket/" + prefix
        sender = self.start_backup(daemons)
        sender.until(is_uploading.is_set)
        return sender, may_continue

    @pytest.mark.gate
    def test_backup_works_with_default_settings(self) -> None:
        daemon = self.start_server()
        daemon.request("PUT", "/raw/greeting", b"hello")

        sender = self.start_backup([daemon])
        sender.until(lambda: self.can_restore(revision=1) and not staged_names([daemon]))

        self.assertEqual(self.restored_content()[b"greeting"][0], b"hello")
        one_off = daemon.request("POST", "/admin/backup", {"name": "offsite-may"})
        self.assertEqual(one_off.json()["code"], "no_backup_dir")

    def test_restart_of_server_during_upload_leads_to_new_base(self) -> None:
        daemon = self.start_server()
        sender, may_continue = self.start_hanging_upload([daemon], "shop")

        daemon.kill()
        daemon.start()
        self.assertEqual(staged_names([daemon]), set())
        may_continue.set()

        sender.until(lambda: BASE_IS_COMPLETE in sender.log() and not staged_names([daemon]))

    def assert_base_lasts_as_long_as_its_sender(self, daemons: list[harness.Daemon]) -> None:
        alive, may_continue = self.start_hanging_upload(daemons, "alive")
        base_of_alive = staged_names(daemons)
        killed, _ = self.start_hanging_upload(daemons, "killed")
        self.assertEqual(len(staged_names(daemons)), 2)

        killed_at = time.monotonic()
        killed.kill()

        # The base of the live sender has gone without a download for longer than the other one.
        harness.until(lambda: len(staged_names(daemons)) < 2)
        self.assertGreater(time.monotonic() - killed_at, UNUSED_S / 2)
        self.assertEqual(staged_names(daemons), base_of_alive)
        may_continue.set()
        alive.until(lambda: BASE_IS_COMPLETE in alive.log())
        self.assertEqual(alive.log().count("creating "), 1, alive.log())

    def test_base_on_single_server_lasts_as_long_as_its_sender(self) -> None:
        self.assert_base_lasts_as_long_as_its_sender([self.start_server()])

    def test_base_on_cluster_lasts_as_long_as_its_sender(self) -> None:
        group = open_site(self).group("n", **LONG_TIMEOUTS).start()

        self.assert_base_lasts_as_long_as_its_sender(group.nodes)
