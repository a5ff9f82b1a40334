"""Continuous backups while clocks are wrong. A base must never bring in a commit that is later than
the time of a restore, and no jump may prune anything early. offsite_case.py explains the words."""

import time

import harness
from buckets import export, format_utc
from cli_case import DAY_S, HOUR_S
from cluster import LONG_TIMEOUTS, open_site
from exit_status import ToolExit
from nemesis import fault_switches
from offsite_case import BASE_IS_COMPLETE, YEAR_S, OffsiteCase, modified_at_ms, wait_for_more_bases


class Clocks(OffsiteCase):
    def overwrite_a_good_value_by_mistake(self, node):
        """Returns the good item of "key", as `export` has it. The mistake has a later time."""
        self.put("key", b"good", node)
        good = export(node)[b"key"]
        good_ms = good[1]

        def is_later():
            self.put("tick", b"", node)
            return modified_at_ms(node, "tick") > good_ms + 1

        harness.until(is_later)
        self.put("key", b"mistake", node)
        return good

    def assert_new_base_does_not_hide(self, good):
        """Lets self.daemon make a base, which has the mistake. A restore to the time of `good` must
        still give that item. Returns what a drill to that time prints."""
        self.back_up_new_base()

        until = format_utc(good[1])
        self.assertEqual(self.restored_content("--until", until)[b"key"], good)
        self.assertEqual(self.restored_content()[b"key"][0], b"mistake")
        return self.run_tool("drill", self.dir / "drill", "--until", until)

    def test_a_base_from_a_clock_that_has_jumped_brings_in_no_later_commit(self):
        switches = self.restart_daemon_with_faults()
        switches.set("clock_set", -2 * HOUR_S)  # so that the clock never gets into the future
        self.back_up_new_base()

        # While the clock is steady, there is no warning.
        good = self.overwrite_a_good_value_by_mistake(self.daemon)
        self.assertNotRegex(self.assert_new_base_does_not_hide(good), r"\bclocks?\b")

        # The clock jumps an hour ahead.
        good = self.overwrite_a_good_value_by_mistake(self.daemon)
        switches.set("clock_set", -HOUR_S)
        self.assert_new_base_does_not_hide(good)

        # It jumps back by half an hour, so the base seems older than the good value.
        good = self.overwrite_a_good_value_by_mistake(self.daemon)
        switches.set("clock_set", -HOUR_S * 3 // 2)
        self.assertIn("clock", self.assert_new_base_does_not_hide(good))

    def test_a_base_from_a_node_whose_clock_is_behind_brings_in_no_later_commit(self):
        group = open_site(self).group("n", 2, **LONG_TIMEOUTS)
        other_node, self.daemon = map(self.add_backup_dir, group.nodes)  # self.daemon makes bases
        group.start()
        self.back_up_new_base()
        self.assert_new_base_does_not_hide(self.overwrite_a_good_value_by_mistake(other_node))

        good = self.overwrite_a_good_value_by_mistake(other_node)
        self.daemon.switches.set("clock_set", -HOUR_S)

        self.assert_new_base_does_not_hide(good)

    def start_backup_on_the_servers_clock(self, *args):
        """As on the server's own machine. Other commands keep the right time."""
        usual, self.env = self.env, self.daemon.env
        sender = self.start_backup([self.daemon], *args)
        self.env = usual
        return sender

    def put_and_get_time(self, key):
        self.put(key)
        return format_utc(modified_at_ms(self.daemon, key))

    def test_a_clock_that_was_a_year_ahead_spoils_no_restore_and_prunes_nothing(self):
        switches = self.restart_daemon_with_faults()
        sender = self.start_backup_on_the_servers_clock("--every=1s", "--keep=1h")
        wait_for_more_bases(sender, 2)  # the first may have begun earlier, so wait for the second
        time_of_a = self.put_and_get_time("a")

        switches.set("clock_set", YEAR_S)
        self.put("b")
        wait_for_more_bases(sender, 2)
        self.put("c")
        switches.set("clock_set", 0)
        time_of_d = self.put_and_get_time("d")
        self.put_and_wait_for_backup(sender, "mistake")
        wait_for_more_bases(sender, 2)

        self.assertNotIn("pruned", sender.log())
        self.assertEqual(self.restored_keys("--until", time_of_a), [b"a"])
        self.assertEqual(self.restored_keys("--until", time_of_d), [b"a", b"b", b"c", b"d"])
        self.check_that_a_backup_from_the_future_does_not_count_as_fresh(sender, switches)
        self.check_that_a_base_from_the_future_does_not_postpone_the_next()

    def check_that_a_backup_from_the_future_does_not_count_as_fresh(self, sender, switches):
        switches.set("clock_set", YEAR_S)
        sender.until(lambda: self.reported_backup_time() > time.time() + DAY_S)
        wait_for_more_bases(sender, 2)

        sender.stop()
        switches.set("clock_set", 0)

        self.assertLessEqual(self.reported_backup_time(), time.time())
        self.assertIn(
            "Check the clocks", self.run_tool("drill", "--max-age=1d", code=ToolExit.DAMAGED)
        )

    def check_that_a_base_from_the_future_does_not_postpone_the_next(self):
        sender = self.start_backup([self.daemon])

        sender.until(lambda: BASE_IS_COMPLETE in sender.log())

    def test_base_from_a_clock_that_was_ahead_hides_no_gap(self):
        self.restart_daemon("--changes-keep-bytes=0")
        switches = self.restart_daemon_with_faults()
        sender = self.back_up_until(self.put("a"), "--every=1s")
        switches.set("clock_set", HOUR_S)
        wait_for_more_bases(sender, 2)  # the first may have begun earlier
        sender.stop()
        switches.set("clock_set", 0)

        missed_ms = self.miss_a_write("b")

        self.assertLess(self.spans()[0]["last_time_ms"], missed_ms)
        self.assertIn("gap", self.assert_restore_fails("--until", format_utc(missed_ms)))

    def test_a_sender_whose_clock_is_a_year_ahead_prunes_no_running_upload(self):
        """Pruning removes uploads that were abandoned long ago, by the bucket's own clock."""
        self.back_up_new_base()
        upload_of_another_sender = self.folder / "tmp" / ("0" * 16)
        upload_of_another_sender.write_bytes(b"half")
        switches = fault_switches(self.daemon.dir)
        switches.set("clock_set", YEAR_S)
        self.env |= switches.env()

        sender = self.start_backup([self.daemon], "--every=1s")
        sender.until(lambda: sender.log().count(BASE_IS_COMPLETE) >= 2)  # it prunes between them

        self.assertTrue(upload_of_another_sender.exists(), sender.log())
