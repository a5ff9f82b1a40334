"""Commands on a machine whose clock is wrong. Only the server's clock decides what has expired."""

import subprocess
import time

import pytest

import harness
from buckets import export
from cli_case import HOUR_S, RunsVarve, json_lines, program_path
from nemesis import fault_switches
from offsite_case import OffsiteCase

pytestmark = pytest.mark.quick

# The keys live for an hour, so each of these errors is larger than their time to live.
AHEAD_S, BEHIND_S = 2 * HOUR_S, -2 * HOUR_S
SLACK_MS = 600 * 1000  # for a slow machine


def export_line(key, value, expires_in_s):
    expires_at_ms = int((time.time() + expires_in_s) * 1000)
    return {"key": key, "value": harness.b64(value), "expires_at_ms": expires_at_ms}


class WrongClock(RunsVarve, OffsiteCase):
    def setUp(self):
        super().setUp()
        self.url = self.daemon.url
        self.switches = fault_switches(self.dir)

    def wrong_clock(self, error_s):
        """Returns the environment of a program whose wall clock is off by `error_s`."""
        self.switches.set("clock_set", error_s)
        return self.switches.env()

    def put_session(self, key):
        return self.put(key + "?ttl=%d" % HOUR_S)

    def assert_expire_in_an_hour(self, place, keys):
        """Checks that the server or directory has exactly these keys."""
        content = export(place)
        self.assertEqual(list(content), keys)
        for _, _, expires_at_ms in content.values():
            self.assertAlmostEqual(expires_at_ms, (time.time() + HOUR_S) * 1000, delta=SLACK_MS)

    def back_up_two_sessions(self):
        """Puts s/1 into the bucket's base, and s/2 into its changes. Returns the last revision."""
        sender = self.back_up_until(self.put_session("s/1"))
        revision = self.put_session("s/2")
        sender.until(lambda: self.can_restore(revision))
        sender.stop()
        return revision

    def test_import_writes_keys_that_are_live_on_the_server(self):
        given = json_lines(export_line("s/1", b"v", HOUR_S), {"count": 1})

        self.varve("import", given=given, env=self.wrong_clock(AHEAD_S))

        self.assert_expire_in_an_hour(self.daemon, [b"s/1"])

    def test_import_of_expired_key_keeps_live_key_of_that_name(self):
        self.put("s/1", b"live")
        given = json_lines(export_line("s/1", b"dead", -HOUR_S), {"count": 1})

        self.varve("import", given=given, env=self.wrong_clock(BEHIND_S))

        self.assertEqual(self.varve("get", "s/1"), b"live")

    def test_import_of_value_too_large_for_batch_keeps_expiry(self):
        """Such a value is sent alone, with a time to live instead of its expiry."""
        body_bytes = 65536
        self.restart_daemon("--max-body-bytes=%d" % body_bytes)
        value = bytes(body_bytes * 7 // 8)  # base64 makes it a third larger
        given = json_lines(export_line("s/1", value, HOUR_S), {"count": 1})

        for error_s in AHEAD_S, BEHIND_S:
            self.varve("import", given=given, env=self.wrong_clock(error_s))

            self.assert_expire_in_an_hour(self.daemon, [b"s/1"])

    def test_cp_and_ttl_use_the_servers_expiry(self):
        self.put_session("s/1")
        env = self.wrong_clock(AHEAD_S)

        self.varve("cp", "s/1", "s/2", env=env)

        self.assert_expire_in_an_hour(self.daemon, [b"s/1", b"s/2"])
        left_s = int(self.varve("ttl", "s/2", env=env))
        self.assertAlmostEqual(left_s * 1000, HOUR_S * 1000, delta=SLACK_MS)

    def test_undo_from_one_off_backup_restores_live_keys(self):
        self.put_session("s/1")
        self.varve("backup", "create", "monday")

        for error_s in AHEAD_S, BEHIND_S:
            self.varve("del", "s/1")

            self.varve("backup", "undo", "monday", "s/", "--yes", env=self.wrong_clock(error_s))

            self.assert_expire_in_an_hour(self.daemon, [b"s/1"])

    def test_restore_above_revision_keeps_live_keys(self):
        """With --above or --replace, the restore opens the store instead of only copying it."""
        self.put_session("s/1")
        backup = self.varve_json("backup", "create", "monday", "--json")["path"]

        for error_s in AHEAD_S, BEHIND_S:
            store = self.dir / ("restored%d" % error_s)
            restore = program_path("varve-tool"), "restore", "--above=1", backup, store

            subprocess.run(restore, env=harness.clean_env(self.wrong_clock(error_s)), check=True)

            self.assertEqual(export(store), export(self.daemon))

    @pytest.mark.lengthy
    def test_undo_from_bucket_restores_live_keys(self):
        revision = self.back_up_two_sessions()

        for error_s in AHEAD_S, BEHIND_S:
            self.varve("del", "s/1", "s/2")
            self.env = self.wrong_clock(error_s)

            self.undo_into(self.daemon, "s/", "--until", revision)

            self.assert_expire_in_an_hour(self.daemon, [b"s/1", b"s/2"])

    @pytest.mark.lengthy
    def test_undo_counts_a_duration_back_from_the_servers_time(self):
        """An hour ago by the server's clock, the backup did not exist. By the local clock, it did,
        and already had the mistake."""
        self.back_up_two_sessions()
        undo = "backup", "undo", str(self.bucket), "s/", "--until=1h", "--yes"

        done = self.run_varve(self.url, *undo, env=self.wrong_clock(AHEAD_S))

        self.assertNotEqual(done.returncode, 0, done.stderr)

    @pytest.mark.lengthy
    def test_restore_from_bucket_keeps_live_keys(self):
        """The store is then opened with the right time, as after the first contact with NTP."""
        self.back_up_two_sessions()

        for error_s in AHEAD_S, BEHIND_S:
            store = self.dir / ("restored%d" % error_s)
            self.env = self.wrong_clock(error_s)

            self.run_tool("restore", store)

            self.assertEqual(export(store), export(self.daemon))

    @pytest.mark.lengthy
    def test_restored_keys_expire_by_the_clock_that_opens_the_store(self):
        self.back_up_two_sessions()
        store = self.dir / "restored"

        self.run_tool("restore", store)

        self.assertEqual(self.varve("ls", url=str(store), env=self.wrong_clock(AHEAD_S)), b"")
