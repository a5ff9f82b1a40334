"""Keys keep their time to live in every kind of backup when the server's clock is stepped.
test_offsite_model.py has random series of steps, and offsite_case.py explains the words."""

import pathlib

import pytest

import harness
from buckets import url_of
from cli_case import DAY_S, HOUR_S
from cluster import LONG_TIMEOUTS, open_site, settled_claims, shard, start_groups, varve
from offsite_case import YEAR_S, SteppedClockCase, wait_for_more_bases
from programs import run_varve
from tokens import digest, use_token_file

STEPS_S = {"ahead": 3 * HOUR_S, "back": -6 * HOUR_S}  # each exceeds the keys' time to live
SESSIONS = {"s/base": 1, "s/changes": 1}  # with their hours to live


class ExpiryCase(SteppedClockCase):
    def put_session(self, key: str) -> int:
        return self.put(key + "?ttl=%d" % HOUR_S)

    def back_up_sessions(self) -> int:
        """Starts self.sender, puts SESSIONS into the bucket, and returns the last revision."""
        self.sender = self.back_up_until(self.put_session("s/base"))
        revision = self.put_session("s/changes")
        self.wait_until_restorable(self.sender, revision)
        return revision

    def run_varve(self, *args: str) -> None:
        done = run_varve(url_of(self.daemon), *args, env=self.env)
        self.assertEqual(done.returncode, 0, done.stderr)


@pytest.mark.gate
class Undo(ExpiryCase):
    def test_undo_from_bucket_follows_step_that_sender_missed(self) -> None:
        revision = self.back_up_sessions()
        self.sender.stop()

        for name, by_s in STEPS_S.items():
            with self.subTest(name):
                self.step_clock(by_s)
                self.run_varve("del", *SESSIONS)

                self.undo_into(self.daemon, "s/", "--until", revision)

                self.assertEqual(self.hours_left(self.daemon), SESSIONS)

    def test_undo_follows_missed_step_without_backup_scope(self) -> None:
        revision = self.back_up_sessions()
        self.sender.stop()
        self.run_varve("del", *SESSIONS)
        args = list(self.daemon.args)
        use_token_file(self.daemon, "app read,write %s\n" % digest("secret"))
        self.restart_daemon()
        self.step_clock(STEPS_S["ahead"])
        self.env = self.env | {"VARVE_CLIENT_TOKEN": "secret"}

        self.undo_into(self.daemon, "s/", "--until", revision)

        self.daemon.args = args
        self.restart_daemon()
        self.assertEqual(self.hours_left(self.daemon), SESSIONS)

    def test_undo_from_one_off_backup_follows_later_step(self) -> None:
        self.put_session("s/1")
        self.run_varve("backup", "create", "monday")

        for name, by_s in STEPS_S.items():
            with self.subTest(name):
                self.step_clock(by_s)
                self.run_varve("del", "s/1")

                self.run_varve("backup", "undo", "monday", "s/", "--yes")

                self.assertEqual(self.hours_left(self.daemon), {"s/1": 1})


class Restore(ExpiryCase):
    def test_one_off_backup_right_after_step_keeps_lifetimes(self) -> None:
        self.put_session("s/1")

        for name, by_s in STEPS_S.items():
            with self.subTest(name):
                self.step_clock(by_s)
                self.run_varve("backup", "create", name)
                self.bucket = pathlib.Path(self.daemon.backup_dir, name)

                self.assertEqual(self.restored_hours_left(), {"s/1": 1})
                self.assertEqual(self.restored_hours_left("--above=1"), {"s/1": 1})

    def test_lock_from_wrong_clock_stays_expired_without_correction(self) -> None:
        """The server is lost while its clock is a year ahead. The restoring machine's is right."""
        self.back_up_sessions()
        self.step_clock(YEAR_S)
        self.wait_until_restorable(self.sender, self.put("lock?ttl=2"))
        harness.until(lambda: self.daemon.request("GET", "/raw/lock").status == 404)
        self.wait_until_restorable(self.sender, self.put("later"))
        self.sender.kill()
        self.daemon.kill()

        self.step_clock(-YEAR_S)

        self.assertEqual(self.restored_hours_left(), SESSIONS | {"later": None})

    def test_time_since_backup_counts_after_large_correction(self) -> None:
        self.step_clock(YEAR_S)
        self.back_up_sessions()
        self.step_clock(-2 * YEAR_S)
        self.wait_until_restorable(self.sender, self.put("month?ttl=%d" % (30 * DAY_S)))
        self.sender.stop()

        self.step_clock(7 * DAY_S)

        self.assertEqual(self.restored_hours_left(), {"month": (30 - 7) * 24})

    def test_forged_clock_reading_in_encrypted_bucket_is_ignored(self) -> None:
        self.use_encryption()
        self.back_up_sessions()
        self.sender.stop()
        forged = self.objects("base")[0].parents[1] / "clock" / "-".join(["9" * 13] * 3)
        forged.parent.mkdir()

        forged.write_bytes(bytes(48))  # as long as an encrypted empty object

        self.assertIn("ignoring a clock step", self.run_tool("drill"))
        self.assertEqual(self.restored_hours_left(), SESSIONS)

    def test_pruning_keeps_only_newest_clock_reading(self) -> None:
        sender = self.back_up_until(self.put_session("s/1"), "--every=1s", "--keep=1s")
        for by_s in STEPS_S.values():
            self.step_clock(by_s)
            self.wait_until_bucket_has_offset(sender)
        newest = self.objects("clock")[-1]

        sender.until(lambda: self.objects("clock") == [newest])
        wait_for_more_bases(sender, 2)

        self.assertEqual(self.objects("clock"), [newest])


class Clusters(ExpiryCase):
    def assert_steps_change_no_lifetime(self, nodes: list, keys: list[str]) -> None:
        """Steps the clocks of all `nodes`, and checks a restore and an undo after each step."""
        self.daemon = nodes[0]
        sender = self.start_backup(nodes)
        sender.until(self.spans)
        for key in keys:
            varve(self.daemon, "put", key, "v", "--ttl=1h")
        expected = dict.fromkeys(keys, 1)
        for node in nodes:
            self.wait_until_backup_is_fresh(sender, node)

        # The step ahead is last, so that the undo can name a time before the mistake.
        for name, by_s in {"back": -3 * HOUR_S, "ahead": 6 * HOUR_S}.items():
            with self.subTest(name):
                readings = len(self.objects("clock")) + len(list(self.folder.glob("*/base")))
                self.step_clock(by_s)
                for node in nodes:
                    node.switches.set("clock_set", self.clock_error_s)
                    node.switches.set("date_set", self.clock_error_s)
                sender.until(lambda goal=readings: len(self.objects("clock")) >= goal)

                self.assertEqual(self.restored_hours_left(), expected)

        sender.stop()
        varve(self.daemon, "del", *keys)
        self.undo_into(self.daemon, "--all", "--until", "1h")
        self.assertEqual(self.hours_left(self.daemon), expected)

    def test_cluster_keeps_lifetimes(self) -> None:
        group = open_site(self).group("n", **LONG_TIMEOUTS).start()

        self.assert_steps_change_no_lifetime(group.nodes, ["s/1"])

    def test_sharded_store_keeps_lifetimes(self) -> None:
        site = open_site(self)
        east, west = (site.group(name, 1, **LONG_TIMEOUTS).nodes[0] for name in ("east", "west"))
        start_groups(site.groups)
        shard(east=east, west=west)
        settled_claims(site.groups)

        # There are enough keys for each group to get some.
        self.assert_steps_change_no_lifetime([east, west], ["s/%d" % i for i in range(12)])
