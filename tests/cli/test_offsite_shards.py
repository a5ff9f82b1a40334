"""Continuous backups of a sharded store: one command and one bucket, with a folder for each group.
offsite_case.py explains the words."""

import json
import os
import random
import re
import shutil
import signal
import time

import pytest

from buckets import FolderAsS3, export, format_utc, launcher_of, url_of
from cluster import (
    LONG_TIMEOUTS,
    SLOTS,
    node_tool,
    open_site,
    read_map,
    replace_map,
    settled_claims,
    shard,
    slot_of,
    start_groups,
    start_varve,
    varve,
)
from exit_status import ToolExit, VarveExit
from harness import Daemon, b64, until
from nemesis import fault_switches
from offsite_case import (
    HUGE_REVISION,
    OffsiteCase,
    revision_of_next_write,
    wait_for_more_bases,
    wait_until_later_than,
)
from programs import run_varve

pytestmark = pytest.mark.integration

HALF = SLOTS // 2
UPPER_HALF = "%d-%d" % (HALF, SLOTS - 1)
KEYS = [
    "k%02d" % number for number in range(40)
]  # enough for each quarter of the slots to get some
KEY_THAT_MOVES = next(key for key in KEYS if slot_of(key) >= HALF)
KEY_THAT_STAYS = next(key for key in KEYS if slot_of(key) < HALF)
HOUR_MS = 3600 * 1000
CLOCK_ERRORS_S = 2 * 3600, -2 * 3600  # more than the time to live of an hour


def history_of(node):
    return node.request("GET", "/cluster").json()["history"]


def history_option(node):
    return "--history=" + history_of(node)


def now():
    """A time for --until that lies after all earlier writes, and before all later ones."""
    time_ms = int(time.time() * 1000) + 50  # a node's clock may be slightly ahead of the system's
    wait_until_later_than(time_ms + 50)
    return format_utc(time_ms)


class ShardedCase(OffsiteCase):
    """The clusters east and west have one node each, and are not sharded yet."""

    settings = {}

    def setUp(self):
        super().setUp()
        self.site = open_site(self)
        self.east, self.west = (
            self.add_backup_dir(self.site.group(name, 1, **LONG_TIMEOUTS, **self.settings).nodes[0])
            for name in ("east", "west")
        )
        start_groups(self.site.groups)

    def write_all(self, value, keys=KEYS):
        lines = [json.dumps({"key": key, "value": b64(value)}) + "\n" for key in keys]
        varve(self.east, "import", given="".join(lines) + '{"count":%d}\n' % len(lines))

    def shard_with_all_keys_in_east(self):
        self.write_all(b"old")
        varve(self.east, "cluster", "shard", self.east.url, self.west.url)

    def move(self, slots, to):
        varve(self.east, "cluster", "move", slots, "--to", to)

    def folder_of(self, group):
        (label,) = self.folder.glob("*/group/" + group)
        return label.parent.parent

    def wait_until_backed_up(self, sender, *nodes):
        """Waits until the folder of each node's group can restore its present revision."""
        for node in nodes or (self.east, self.west):
            view = node.request("GET", "/cluster").json()

            def can_restore(view=view):
                return any(
                    (span["history"], span.get("group", view["cluster"]))
                    == (view["history"], view["cluster"])
                    and span["last_revision"] >= view["revision"]
                    for span in self.spans()
                )

            sender.until(can_restore)

    def back_up(self, *args):
        sender = self.start_backup([self.east], *args)
        self.wait_until_backed_up(sender)
        return sender

    def run_backup_command(self, *args, code=VarveExit.OK):
        """Runs `varve backup` at east. Returns its output and its messages."""
        done = run_varve(
            url_of(self.east), "backup", *map(str, args), launcher=launcher_of(self.east)
        )
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stdout.decode(), done.stderr.decode()

    def undo(self, moment, *args, code=VarveExit.OK):
        """Sets all keys back to this time, and returns the messages."""
        undo = "undo", self.bucket, "k", "--until", moment, "--overwrite", "--yes"
        return self.run_backup_command(*undo, *args, code=code)[1]

    def values(self):
        return {key: value for key, (value, _, _) in export(self.east).items()}


class WholeStore(ShardedCase):
    def back_up_keys_with_ttl(self, keys):
        shard(east=self.east, west=self.west)
        settled_claims(self.site.groups)
        for key in keys:
            varve(self.east, "put", key, "v", "--ttl=1h")
        self.back_up()

    def test_restore_with_wrong_clock_keeps_live_keys_of_all_groups(self):
        self.back_up_keys_with_ttl([KEY_THAT_MOVES, KEY_THAT_STAYS])
        switches = fault_switches(self.dir)
        self.env = switches.env()

        for error_s in CLOCK_ERRORS_S:
            switches.set("clock_set", error_s)

            self.assertEqual(set(self.restored_content()), set(export(self.east)))

    def test_undo_with_wrong_clock_restores_live_keys_of_all_groups(self):
        keys = KEY_THAT_MOVES, KEY_THAT_STAYS
        self.back_up_keys_with_ttl(keys)
        moment = now()
        switches = fault_switches(self.dir)
        self.env = switches.env()

        for error_s in CLOCK_ERRORS_S:
            varve(self.east, "del", *keys)
            switches.set("clock_set", error_s)

            undo = "backup", "undo", str(self.bucket), "k", "--until", moment, "--yes"
            done = run_varve(
                url_of(self.east), *undo, launcher=launcher_of(self.east), env=self.env
            )

            self.assertEqual(len(export(self.east)), len(keys), done.stderr)

    def test_one_command_backs_up_a_cluster_that_is_sharded_and_rebalanced(self):
        """The sender is never restarted. The steps build on each other."""
        self.write_all(b"old")
        sender = self.start_backup([self.east])
        self.wait_until_backed_up(sender, self.east)
        self.assertFalse((self.folder / "varve-bucket-2").exists())
        before_sharding, old_content = now(), export(self.east)

        varve(self.east, "cluster", "shard", self.east.url, self.west.url)
        self.wait_until_backed_up(sender)
        before_moves = now()
        for slots, to in (UPPER_HALF, "west"), ("0-4095", "west"), ("0-4095", "east"):
            self.write_all(b"before " + slots.encode() + to.encode())
            self.move(slots, to)
        self.write_all(b"new")
        varve(self.east, "del", KEYS[0])
        self.wait_until_backed_up(sender)

        self.check_that_no_group_has_a_gap_or_a_second_base(sender)
        self.check_that_a_restore_joins_the_groups_into_a_plain_store()
        for moment in before_sharding, before_moves:
            self.assertEqual(self.restored_content("--until", moment), old_content)
        self.check_that_one_group_is_restored_with_its_map_and_says_so()
        self.check_that_versions_hides_what_moves_have_written()
        self.check_that_undo_finds_the_keys_in_the_groups_that_have_them_now(before_moves)

    def check_that_no_group_has_a_gap_or_a_second_base(self, sender):
        self.assertNotIn("warning", sender.log())
        self.assertCountEqual([span["group"] for span in self.spans()], ["east", "west"])
        self.assertEqual(len(self.objects("base")), 2)
        self.assertTrue((self.folder / "varve-bucket-2").exists())

    def check_that_a_restore_joins_the_groups_into_a_plain_store(self):
        self.assertIn("%d keys" % (len(KEYS) - 1), self.run_tool("drill"))
        self.assertIn("--group", self.assert_restore_fails("--until=5", code=ToolExit.USAGE))

        store = self.dir / "joined"
        self.run_tool("restore", store, "--above", HUGE_REVISION)

        self.assertEqual(export(store), export(self.east))
        self.assertGreater(revision_of_next_write(store), HUGE_REVISION)
        self.assertNotIn(
            b'"slots"', b"".join(path.read_bytes() for path in store.glob("manifest*"))
        )

    def check_that_one_group_is_restored_with_its_map_and_says_so(self):
        store = self.dir / "west"
        output = self.run_tool("restore", store, "--group=west")

        self.assertIn("only the group west, with %d slots" % HALF, output)
        of_west = {
            key: item for key, item in export(self.east).items() if slot_of(key.decode()) >= HALF
        }
        self.assertEqual(export(store), of_west)
        self.assertIn(
            "no backup of", self.assert_restore_fails("--group=north", code=ToolExit.USAGE)
        )

    def check_that_versions_hides_what_moves_have_written(self):
        def list_versions(*args):
            output, notes = self.run_backup_command("versions", self.bucket, KEY_THAT_MOVES, *args)
            return [line.split(maxsplit=2)[2] for line in output.splitlines()], notes

        def values_of(rows):
            self.assertEqual({row.split()[0] for row in rows}, {"put"}, rows)  # never a delete
            return [row.split(maxsplit=1)[1] for row in rows]

        moved_value = "before %swest" % UPPER_HALF
        rows, notes = list_versions()  # in west, which has the key now
        self.assertEqual(
            values_of(rows), [moved_value, "before 0-4095west", "before 0-4095east", "new"]
        )
        self.assertIn("--group east lists its earlier", notes)

        rows, notes = list_versions("--group=east")
        self.assertEqual(values_of(rows), ["old", moved_value])
        self.assertIn("--group west lists its later", notes)

    def check_that_undo_finds_the_keys_in_the_groups_that_have_them_now(self, before_moves):
        self.run_backup_command(
            "undo", self.bucket, "k", "--until", before_moves, "--overwrite", "--yes"
        )

        self.assertEqual(self.values(), {key.encode(): b"old" for key in KEYS})

    def test_a_folder_that_ends_before_a_handover_fails_and_names_a_time_that_works(self):
        """Only east is backed up during the moves, so the folder of west stays as it was."""
        self.shard_with_all_keys_in_east()
        self.move(UPPER_HALF, "west")
        self.back_up().stop()
        sender = self.start_backup([self.east], "--group=east")
        self.wait_until_backed_up(sender, self.east)

        # An old folder still covers its slots, so the drill has to show how old each group is.
        self.assertRegex(self.run_tool("drill"), r"group west has 8192 slots, at revision \d+ of 2")

        content = export(self.east)
        for slots, to, flaw in ("0-99", "west", "no group has"), ("9000-9099", "east", "slot 0"):
            self.move(slots, to)
            self.wait_until_backed_up(sender, self.east)

            self.run_tool("drill", code=ToolExit.OTHER_FAILURE)
            message = self.assert_restore_fails(code=ToolExit.OTHER_FAILURE)
            self.assertIn(flaw, message)
            earlier = re.search(r"--until (\S+)", message)[1]
            self.assertEqual(self.restored_content("--until", earlier), content)

    def test_a_bucket_without_one_of_the_groups_is_no_backup_of_the_store(self):
        self.shard_with_all_keys_in_east()
        self.move(UPPER_HALF, "west")
        self.back_up().stop()
        moment = now()

        shutil.rmtree(self.folder_of("west"))

        self.assertIn(
            "no group has slot %d" % HALF, self.run_tool("drill", code=ToolExit.OTHER_FAILURE)
        )
        self.run_tool("drill", "--group=east")
        varve(self.east, "del", "--prefix=k", "--yes")
        _, message = self.run_backup_command(
            "undo", self.bucket, "k", "--until", moment, "--yes", code=VarveExit.NO_SUCH_KEY
        )
        self.assertIn("no group has slot", message)
        self.assertEqual(self.values(), {})

    def test_each_group_is_restored_from_its_own_folder_and_then_has_two_histories(self):
        self.shard_with_all_keys_in_east()
        sender = self.back_up()
        self.move(UPPER_HALF, "west")
        self.wait_until_backed_up(sender)
        sender.stop()
        content, old_folders = export(self.east), [self.folder_of("east"), self.folder_of("west")]

        for node in self.east, self.west:
            node.machine.kill()
            node_tool(node, "init", "--again", "--from", str(self.bucket))
        for node in self.east, self.west:
            node.start()
        for group in self.site.groups:
            until(lambda group=group: "unconfirmed" not in read_map(group), "confirmed slots")

        self.assertEqual(export(self.east), content)
        self.assertEqual(settled_claims(self.site.groups)["east"], set(range(HALF)))

        self.write_all(b"later")
        self.back_up().stop()
        self.assertIn("--history", self.assert_restore_fails(code=ToolExit.USAGE))
        options = ["--history=" + folder.name for folder in old_folders]
        self.assert_restore_fails(options[0], code=ToolExit.USAGE)
        self.assertEqual(self.restored_content(*options), content)

    def test_the_sender_of_a_removed_group_sends_its_last_handover_and_ends(self):
        self.shard_with_all_keys_in_east()
        sender = self.back_up()

        varve(self.west, "cluster", "rebalance", "--empty=east")
        varve(self.west, "cluster", "remove", "east")

        sender.until(lambda: "group east: this group has left the store" in sender.log())
        self.wait_until_backed_up(sender, self.west)
        self.east.machine.kill()
        sender.stop()
        self.assertEqual(self.restored_content(), export(self.west))

    def test_timeline_of_group_can_be_removed_only_after_the_group(self):
        def back_up_new_base_of_west():
            sender = self.start_backup([self.west], "--every=1s", "--group=west")
            wait_for_more_bases(sender, 1)
            sender.stop()

        def remove_timeline(code):
            varve(
                self.west, "backup", "rm", str(self.bucket), "--history", east, "--yes", code=code
            )

        self.shard_with_all_keys_in_east()
        self.back_up().stop()
        (east,) = {span["history"] for span in self.spans() if span["group"] == "east"}
        back_up_new_base_of_west()
        remove_timeline(VarveExit.REFUSED)

        varve(self.west, "cluster", "rebalance", "--empty=east")
        varve(self.west, "cluster", "remove", "east")
        back_up_new_base_of_west()
        remove_timeline(VarveExit.OK)

        self.assertEqual({span["group"] for span in self.spans()}, {"west"})
        self.assertEqual(self.restored_content(), export(self.west))

    def test_a_restored_group_does_not_wait_for_one_that_was_removed_after_the_last_move(self):
        self.shard_with_all_keys_in_east()
        sender = self.back_up()
        varve(self.west, "cluster", "rebalance", "--empty=east")
        self.wait_until_backed_up(sender)
        varve(self.west, "cluster", "remove", "east")
        self.wait_until_backed_up(sender, self.west)
        sender.stop()

        self.west.machine.kill()
        node_tool(self.west, "init", "--again", "--from", str(self.bucket))
        self.west.start()

        self.assertEqual(list(read_map(self.site.groups[1])["groups"]), ["west"])

    def test_a_group_that_was_emptied_and_removed_while_no_sender_ran_is_left_out(self):
        self.shard_with_all_keys_in_east()
        self.move(UPPER_HALF, "west")
        self.back_up().stop()
        moment, content = now(), export(self.east)
        varve(self.east, "cluster", "rebalance", "--empty=west")
        varve(self.east, "cluster", "remove", "west")
        self.write_all(b"new")

        sender = self.start_backup([self.east])
        self.wait_until_backed_up(sender, self.east)

        self.assertIn("group west is omitted", self.run_tool("drill"))
        self.assertEqual(self.restored_content(), export(self.east))
        self.assertEqual(self.restored_content("--until", moment), content)

    def test_undo_reaches_a_time_at_which_the_store_had_none_of_its_present_groups(self):
        """East is not even sharded at that time, so only its later map leads to west."""
        self.write_all(b"old")
        sender = self.start_backup([self.east])
        self.wait_until_backed_up(sender, self.east)
        moment = now()
        varve(self.east, "cluster", "shard", self.east.url, self.west.url)
        self.wait_until_backed_up(sender)
        varve(self.west, "cluster", "rebalance", "--empty=east")
        self.wait_until_backed_up(sender)
        varve(self.west, "cluster", "remove", "east")
        varve(self.west, "del", "--prefix=k", "--yes")

        undo = "backup", "undo", str(self.bucket), "k", "--until", moment, "--yes"
        varve(self.west, *undo)

        self.assertEqual(varve(self.west, "count"), "%d\n" % len(KEYS))

    def test_the_first_move_into_a_new_group_leaves_no_gap_after_a_restart_of_the_sender(self):
        """That group has no commit yet, by which the sender could recognize it."""
        self.shard_with_all_keys_in_east()
        self.back_up().stop()
        sender = self.start_backup([self.east])
        sender.until(lambda: sender.log().count("sending the changes after") == 2)

        self.move(UPPER_HALF, "west")

        self.wait_until_backed_up(sender)
        self.check_that_no_group_has_a_gap_or_a_second_base(sender)

    def test_labels_that_were_swapped_without_the_key_are_refused(self):
        """Each group would keep only the other's slots, so the store would be whole, and empty."""
        self.use_encryption()
        self.shard_with_all_keys_in_east()
        self.move(UPPER_HALF, "west")
        self.back_up().stop()

        east, west = (self.folder_of(name) / "group" for name in ("east", "west"))
        (east / "east").rename(west / "east")
        (west / "west").rename(east / "west")

        self.assertIn("/group/", self.assert_restore_fails())

    def test_each_base_renews_the_label_so_that_it_does_not_expire_first(self):
        self.shard_with_all_keys_in_east()
        sender = self.back_up("--every=1s")
        label = self.folder_of("east") / "group/east"
        os.utime(label, (1e9, 1e9))  # the year 2001

        self.write_all(b"new")

        sender.until(lambda: label.stat().st_mtime > 1e9)


class TwoStores(ShardedCase):
    """The shop, which consists of east and west, and a staging store write to the same bucket. Both
    have the same keys, divided in the same way. The folders of staging end later."""

    def back_up_both_stores(self, *staging_names):
        """Sets `moment` to a time at which both have their keys. Returns the nodes of staging."""
        groups = [self.site.group("staging-" + name, 1, **LONG_TIMEOUTS) for name in staging_names]
        for group, name in zip(groups, staging_names):  # only their machines have the long names
            group.name = group.nodes[0].settings["cluster"] = name
        nodes = [self.add_backup_dir(group.nodes[0]) for group in groups]
        start_groups(groups)

        self.shard_with_all_keys_in_east()
        self.move(UPPER_HALF, "west")
        varve(nodes[0], "cluster", "shard", *(node.url for node in nodes))  # this rebalances it
        for key in KEYS:
            varve(nodes[0], "put", key, "staging")

        self.shop_sender, self.staging_sender = self.back_up(), self.start_backup(nodes[:1])
        self.wait_until_backed_up(self.staging_sender, *nodes)
        self.moment = now()
        for key in KEY_THAT_STAYS, KEY_THAT_MOVES:
            varve(nodes[0], "put", key, "staging")
        self.wait_until_backed_up(self.staging_sender, *nodes)
        self.staging_sender.stop()
        self.shop_sender.stop()
        return nodes

    def restored_values(self, *nodes):
        """The values of the store that is restored with --history for the groups of these nodes."""
        content = self.restored_content(*map(history_option, nodes))
        self.assertEqual(len(content), len(KEYS))
        return {value for value, _, _ in content.values()}

    def assert_asks_for_history(self, *args):
        self.assertIn("--history", self.assert_restore_fails(*args, code=ToolExit.USAGE))
        self.assertIn("--history", self.run_tool("drill", *args, code=ToolExit.USAGE))

    def test_stores_with_different_names_of_groups_are_never_mixed(self):
        """The steps build on each other."""
        red, blue = self.back_up_both_stores("red", "blue")

        self.assertIn("different store", self.staging_sender.log())
        self.assertNotIn("warning", self.shop_sender.log())
        self.assert_asks_for_history()
        self.assert_asks_for_history(history_option(self.east), history_option(blue))
        self.assertEqual(self.restored_values(self.east), {b"old"})
        self.assertEqual(self.restored_values(red, blue), {b"staging"})
        self.check_that_undo_takes_the_other_store_only_if_that_is_named(red, blue)
        self.check_that_the_other_store_does_not_stand_in_for_a_lost_folder()

    def check_that_undo_takes_the_other_store_only_if_that_is_named(self, red, blue):
        self.undo(self.moment, history_option(red), history_option(blue))
        self.assertEqual(set(self.values().values()), {b"staging"})

        self.undo(self.moment)
        self.assertIn("--history", self.undo(self.moment, "--group=red", code=VarveExit.USAGE))
        self.assertEqual(set(self.values().values()), {b"old"})

    def check_that_the_other_store_does_not_stand_in_for_a_lost_folder(self):
        shutil.rmtree(self.folder_of("west"))

        for message in (
            self.assert_restore_fails(history_option(self.east), code=ToolExit.OTHER_FAILURE),
            self.undo(self.moment, code=VarveExit.NO_SUCH_KEY),
        ):
            self.assertIn("no group has slot %d" % HALF, message)

    def test_stores_with_the_same_names_of_groups_are_never_mixed(self):
        """The steps build on each other."""
        other_east, other_west = self.back_up_both_stores("east", "west")

        self.assert_asks_for_history()
        self.assert_asks_for_history(history_option(self.east), history_option(other_west))
        self.assertEqual(self.restored_values(self.east, self.west), {b"old"})

        # Now each name occurs only once, and the two folders have each slot once.
        for node in other_east, self.west:
            shutil.rmtree(self.folder / history_of(node))
        self.assert_asks_for_history()

        # A sender is not misled either by a folder that has the name of a group of its store.
        shutil.rmtree(self.folder / history_of(other_west))
        sender = self.start_backup([other_west], "--group=west")
        self.wait_until_backed_up(sender, other_west)
        self.assertIn("different store", sender.log())

    def test_a_store_that_has_all_slots_in_one_group_does_not_hide_another(self):
        """Neither group needs any other, so a restore could simply stop after the first."""
        for group in list(self.site.groups):
            node, spare = group.nodes[0], self.site.group(group.name + "-2", 1, **LONG_TIMEOUTS)
            varve(node, "put", "k", "v")  # a store with keys is not rebalanced at once
            varve(node, "cluster", "shard", node.url, spare.start().url)
            sender = self.start_backup([node], "--group=" + group.name)
            self.wait_until_backed_up(sender, node)
            sender.stop()

        self.assert_asks_for_history()


class UnneededFolder(ShardedCase):
    """West has given all its slots back to east, and the folder of west has a gap."""

    def setUp(self):
        super().setUp()
        self.shard_with_all_keys_in_east()
        sender = self.back_up()
        self.move(UPPER_HALF, "west")
        self.wait_until_backed_up(sender)
        self.while_west_had_slots = now()
        self.move(UPPER_HALF, "east")
        self.wait_until_backed_up(sender)
        sender.stop()

        # Remove the changes that continue the base. Names are REVISION-TIME and SINCE-LAST-TIME.
        west = self.folder_of("west")
        (base,) = west.glob("base/*")
        revision = base.name.split("-")[0]
        min(path for path in west.glob("changes/*") if path.name.split("-")[1] > revision).unlink()

    def back_up_east(self):
        sender = self.start_backup([self.east], "--group=east")
        self.wait_until_backed_up(sender, self.east)
        sender.stop()

    def test_a_gap_matters_only_for_the_times_at_which_its_group_had_slots(self):
        self.write_all(b"new")
        moment = now()
        self.write_all(b"newer")
        self.back_up_east()
        s3 = self.serve_as_s3(FolderAsS3(self.dir))
        keys = []
        s3.hook = lambda _method, key: keys.append(key)

        self.assertIn("%d keys" % len(KEYS), self.run_tool("drill"))
        self.assertEqual([key for key in keys if history_of(self.west) in key], [])

        self.bucket = self.folder
        self.assertEqual(self.restored_content(), export(self.east))
        self.undo(moment)
        self.assertEqual(set(self.values().values()), {b"new"})
        self.assertIn("a gap", self.assert_restore_fails("--until", self.while_west_had_slots))

    def test_a_damaged_folder_that_ends_last_is_left_out_only_if_its_group_was_removed(self):
        """Until then, west might have taken slots again after the end of east's folder."""
        last = max(self.folder_of("west").glob("changes/*"))
        since, revision, time_ms = last.stem.split("-")
        last.rename(last.with_name("%s-%s-%d.zst" % (since, revision, int(time_ms) + HOUR_MS)))
        self.assertIn("a gap", self.assert_restore_fails())

        varve(self.east, "cluster", "remove", "west")
        self.back_up_east()

        self.assertEqual(self.restored_content(), export(self.east))

    def test_two_histories_of_a_removed_group_need_no_choice(self):
        varve(self.east, "cluster", "remove", "west")
        self.back_up_east()

        shutil.copytree(self.folder_of("west"), self.folder / "0123456789abcdef")

        self.assertEqual(self.restored_content(), export(self.east))


class OneGroup(ShardedCase):
    def let_east_give_away_slots_0_to_4095_but_keep_their_keys(self):
        """Edits east's slot map. West knows nothing of this move, so east never deletes a key."""
        slot_map = read_map(self.site.groups[0]) | {
            "slots": [[0, 4095, "west"], [4096, 8191, "east"], [8192, 16383, "west"]],
            "move": {"id": "m", "slots": [0, 4095], "from": "east", "to": "west", "phase": "given"},
        }
        replace_map(self.east, slot_map)

    def remove_labels(self):
        """Makes the bucket look as if version 0.5.0 had written it."""
        for folder in self.folder.glob("*/group"):
            shutil.rmtree(folder)
        (self.folder / "varve-bucket-2").unlink()

    def test_keys_that_a_group_has_given_away_are_not_restored(self):
        """No later change would update them, so they would pass for the restored state."""
        shard(east=self.east, west=self.west)
        given_away, kept = "b", "c"  # in the slots 3300 and 7365
        for key in (given_away, kept):
            varve(self.east, "put", key, "v")
        self.let_east_give_away_slots_0_to_4095_but_keep_their_keys()
        sender = self.start_backup([self.east], "--group=east")
        self.wait_until_backed_up(sender, self.east)
        sender.stop()

        self.assertEqual(self.restored_keys("--group=east"), [kept.encode()])

        self.remove_labels()
        self.assertEqual(self.restored_keys("--group=east"), [kept.encode()])
        self.assertIn("only one group", self.run_tool("drill", "--group=east"))

    def back_up_both_groups_but_keep_only(self, group):
        """Leaves a bucket with only the folder of this group, and without its label."""
        self.back_up().stop()
        shutil.rmtree(self.folder_of("west" if group == "east" else "east"))
        self.remove_labels()

    def test_a_part_without_its_label_needs_the_name_of_its_group(self):
        self.shard_with_all_keys_in_east()
        self.move(UPPER_HALF, "west")
        self.back_up_both_groups_but_keep_only("east")

        self.assertIn("--group", self.assert_restore_fails(code=ToolExit.USAGE))
        self.assertIn("--group", self.run_tool("drill", code=ToolExit.USAGE))
        for other in "west", "north":
            self.run_tool("drill", "--group", other, code=ToolExit.USAGE)
        self.assertEqual(
            self.restored_keys("--group=east"),
            [key.encode() for key in KEYS if slot_of(key) < HALF],
        )

    def test_a_group_without_slots_does_not_pass_for_the_one_that_has_all(self):
        """Both have the same map."""
        self.shard_with_all_keys_in_east()
        self.back_up_both_groups_but_keep_only("west")

        self.assertIn("--group", self.run_tool("drill", code=ToolExit.USAGE))

    def test_a_group_with_all_slots_is_the_whole_store_even_without_its_label(self):
        self.shard_with_all_keys_in_east()
        self.back_up_both_groups_but_keep_only("east")

        self.assertEqual(self.restored_content(), export(self.east))

    def test_a_folder_without_its_label_is_refused_if_its_base_is_from_within_a_move(self):
        """A restore takes such a folder for one of 0.5.0, and deletes the copies in its base. West
        keeps them here, because the map of east gives it those slots."""
        shard(east=self.east, west=self.west)
        self.write_all(b"old")
        before = read_map(self.site.groups[1])
        move = {"id": "m", "slots": [HALF, SLOTS - 1], "from": "east", "to": "west"}
        move |= {"phase": "importing", "above": 1}
        replace_map(self.west, before | {"slots": [[0, SLOTS - 1, "east"]], "move": move})
        sender = self.start_backup([self.west], "--group=west")
        self.wait_until_backed_up(sender, self.west)
        replace_map(self.west, before)  # west takes the slots
        self.wait_until_backed_up(sender, self.west)
        sender.stop()
        self.assertIn(KEY_THAT_MOVES.encode(), self.restored_keys("--group=west"))

        self.remove_labels()

        self.assertIn("does not continue", self.assert_restore_fails("--group=west"))

    def test_a_group_that_has_become_a_single_server_loses_no_key_to_its_old_map(self):
        """That map gives it only a part of the slots, and has a move that gives more away."""
        shard(east=self.east, west=self.west)
        self.let_east_give_away_slots_0_to_4095_but_keep_their_keys()
        varve(self.east, "backup", "create", "monday")
        single = self.add_backup_dir(Daemon())
        self.bucket = self.east.backup_dir + "/monday"
        self.run_tool("restore", single.data_dir)
        single.start()
        for key in KEYS:
            revision = self.put(key, daemon=single)

        self.bucket = self.folder = self.dir / "single"
        self.back_up_until(revision, daemons=[single]).stop()

        self.assertEqual(self.restored_keys(), [key.encode() for key in KEYS])

    def test_a_folder_from_a_filtered_feed_continues_with_a_new_base_and_is_never_mixed(self):
        """Version 0.5.0 has left out the copies of moves, so its changes lead to no handover."""
        self.shard_with_all_keys_in_east()
        sender = self.start_backup([self.east], "--group=east")
        self.wait_until_backed_up(sender, self.east)
        self.write_all(b"after the old base")
        self.wait_until_backed_up(sender, self.east)
        sender.stop()
        self.remove_labels()
        (old_base,) = self.objects("base")

        # The store is idle, so no revision is missing between the old changes and the new ones.
        sender = self.start_backup([self.east])
        sender.until(lambda: len(list(old_base.parent.iterdir())) == 2)
        self.wait_until_backed_up(sender)
        self.move(UPPER_HALF, "west")
        self.wait_until_backed_up(sender)
        sender.stop()

        self.assertIn("an older version omitted the slot moves", sender.log())
        self.assertEqual(self.folder_of("east"), old_base.parent.parent)
        self.assertEqual(self.restored_content(), export(self.east))
        max(old_base.parent.iterdir()).unlink()
        self.assertIn("does not continue", self.assert_restore_fails())

    def test_undo_from_the_backup_of_one_group_needs_its_name_and_takes_only_its_slots(self):
        shard(east=self.east, west=self.west)
        self.write_all(b"old")
        self.let_east_give_away_slots_0_to_4095_but_keep_their_keys()
        varve(self.east, "backup", "create", "monday")
        varve(self.east, "cluster", "assign", "0-4095", "--to=east")
        until(lambda: "unconfirmed" not in read_map(self.site.groups[0]), "confirmed slots")
        self.move("4096-8191", "west")
        self.write_all(b"new")
        undo = "undo", "monday", "k", "--overwrite", "--yes"

        self.assertIn("--group east", self.run_backup_command(*undo, code=VarveExit.USAGE)[1])
        self.run_backup_command(*undo, "--group=west", code=VarveExit.USAGE)
        _, notes = self.run_backup_command(*undo, "--group=east")

        self.assertIn("\n0 new", notes)  # the keys of other slots are not taken for new ones
        self.assertEqual(
            self.values(),
            {key.encode(): b"old" if 4096 <= slot_of(key) < HALF else b"new" for key in KEYS},
        )


class SlowSender(ShardedCase):
    settings = {"changes_keep_bytes": "32MiB", "memtable_bytes": "2MiB"}

    def test_a_move_waits_for_a_backup_that_would_otherwise_miss_its_copies(self):
        """The move copies 48 MB, so the WAL cannot keep all of that."""
        keys = ["k%03d" % number for number in range(480)]
        for first in range(0, len(keys), 40):
            self.write_all(random.randbytes(100000), keys[first : first + 40])
        varve(self.east, "cluster", "shard", self.east.url, self.west.url)
        sender = self.back_up()
        sender.until(lambda: self.reported_backup_time(self.west) > 0)  # its revision comes first

        sender.process.send_signal(signal.SIGSTOP)
        with start_varve(self.east, "cluster", "move", "0-%d" % (SLOTS - 1), "--to=west") as move:
            self.addCleanup(move.kill)
            until(
                lambda: "waiting for the continuous backup" in varve(self.east, "cluster", "status")
            )
            self.assertIsNone(move.poll())
            sender.process.send_signal(signal.SIGCONT)
            self.assertEqual(move.wait(), VarveExit.OK)

        self.wait_until_backed_up(sender)
        self.assertEqual(len(self.objects("base")), 2, sender.log())
        self.assertIn("%d keys" % len(keys), self.run_tool("drill"))
