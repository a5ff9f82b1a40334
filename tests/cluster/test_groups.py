"""varve and a sharded store: it follows the map, and makes, grows and shrinks the store."""

import json
import os
import random
import subprocess
import unittest

import pytest

from cluster import (
    COMMAND_TIMEOUT_S,
    LONG_TIMEOUTS,
    SLOTS,
    call,
    export,
    open_site,
    read_map,
    replace_map,
    settled_claims,
    slot_of,
    start_groups,
    start_varve,
    varve,
)
from exit_status import VarveExit
from harness import b64, require_built, until

pytestmark = pytest.mark.integration

KEYS = 12000
HALF = SLOTS // 2  # at first, the group a has the slots below, and b the rest
TAG_IN_A, TAG_IN_B = "{b}", "{a}"  # all keys with such a tag have one slot of that group
FAR_FUTURE_S = 4000000000  # in the year 2096
NO_FORWARDING = [("X-Varve-Forward", "no")]


def lines_of(objects):
    return "".join(json.dumps(one) + "\n" for one in objects)


def as_export(items):
    return lines_of([*items, {"count": len(items)}])


def contents(items):
    """All that a move must keep. The revisions change."""
    return [
        (item["key"], item["value"], "expires_at" in item, item["modified_at_ms"]) for item in items
    ]


def slots_problem(group):
    """What /health says about slots with two owners or none. Empty if there are none."""
    return group.nodes[0].request("GET", "/health").json().get("slots", "")


class Life(unittest.TestCase):
    """The groups a, b and c have one node each. `items` is what the store holds after the import,
    and `keys` are their keys, in order."""

    def setUp(self):
        site = open_site(self)
        self.groups = self.a, self.b, self.c = [
            site.group(name, nodes=1, http_threads=1, **LONG_TIMEOUTS) for name in "abc"
        ]
        # A move to c must work although that takes only small requests.
        self.c.nodes[0].settings |= {"max_body_bytes": "128KiB", "max_value_bytes": "64KiB"}
        self.backups = self.b.nodes[0].settings["backup_dir"] = site.dir + "/backups"
        os.mkdir(self.backups)
        start_groups(self.groups)

        # Long keys, so that a listing does not fit into the buffers on its way.
        self.keys = ["k/%05d/%s" % (i, "x" * 80) for i in range(KEYS)]
        self.items = [
            {
                "key": key,
                "value": b64(random.randbytes(i % 20)),
                "modified_at_ms": 1 + i,
                **({"expires_at": FAR_FUTURE_S} if i % 7 == 0 else {}),
            }
            for i, key in enumerate(self.keys)
        ]

    def test_a_sharded_store_keeps_all_keys_while_it_grows_shrinks_and_is_restored(self):
        """An operator's commands, on one store from its first map on. The steps build on each
        other, and each has its own checks."""
        self.check_that_only_empty_groups_with_different_names_can_be_sharded()
        self.check_that_shard_gives_each_group_half_of_the_slots()
        self.check_that_a_watch_ends_with_advice_when_its_slot_moves()

        self.check_that_import_and_listings_span_both_groups()
        self.check_that_keys_are_copied_between_slots_but_renamed_only_within_one()
        self.check_that_commands_for_one_tag_work_in_either_group()
        self.check_that_a_watch_reports_the_expirations_of_another_group()
        self.check_that_a_body_which_forwarding_would_drop_is_refused()
        self.check_that_batches_and_watches_across_groups_are_refused()
        self.check_that_wrong_moves_are_refused()

        self.check_that_a_third_group_gets_its_share_while_clients_read()
        self.check_that_an_emptied_group_can_die_and_be_removed()
        self.check_that_a_cluster_with_the_name_of_a_group_is_not_added()

        self.check_that_a_restored_group_confirms_its_slots()
        self.check_that_a_source_keeps_the_keys_of_slots_that_nobody_has_taken()
        self.check_that_a_backup_from_before_a_move_does_not_serve_the_moved_slot()
        self.check_that_two_owners_of_a_slot_both_stop_serving_it()
        self.check_that_range_deletions_reach_both_groups()

    def cluster(self, *args, code=VarveExit.OK):
        """Runs `varve cluster` at the group a."""
        return varve(self.a, "cluster", *args, code=code)

    def refusal_of(self, *args):
        """The message of a `varve cluster` that must be refused."""
        return self.cluster(*args, code=VarveExit.REFUSED)

    def assert_store_has_all_items(self):
        self.assertEqual(contents(export(self.a)), contents(self.items))

    # Sharding

    def check_that_only_empty_groups_with_different_names_can_be_sharded(self):
        self.assertIn("not sharded", self.refusal_of("rebalance"))

        varve(self.b, "put", "k", "v")
        self.assertIn("b has keys", self.refusal_of("shard", self.a.url, self.b.url))
        self.assertIn("named a", self.refusal_of("shard", self.a.url, self.a.url))
        varve(self.b, "del", "k")

    def check_that_shard_gives_each_group_half_of_the_slots(self):
        for _ in range(2):  # it can be repeated
            self.cluster("shard", self.a.url, self.b.url)

        self.assertEqual(
            settled_claims([self.a, self.b]), {"a": set(range(HALF)), "b": set(range(HALF, SLOTS))}
        )
        self.assertIn("already", self.refusal_of("shard", self.c.url, self.a.url))
        self.assertRegex(
            self.cluster("status"),
            r"(?s)group a .*0-8191\n +[1-9][^\n]* on each node\ngroup b .*8192-16383\n",
        )
        status = json.loads(self.cluster("status", "--json"))
        self.assertEqual(status["groups"]["b"]["slots"], [[HALF, SLOTS - 1]])

    def check_that_a_watch_ends_with_advice_when_its_slot_moves(self):
        """The advice is to begin again with --initial. The second round shows that this works."""
        key = TAG_IN_A + "1"
        varve(self.a, "put", key, "one")

        for target in "ba":  # there and back
            with start_varve(self.b, "watch", "--initial", TAG_IN_A) as watch:
                self.addCleanup(watch.kill)
                _, present, _ = [json.loads(watch.stdout.readline()) for _ in range(3)]
                self.assertEqual(present["key"], key)

                self.cluster("move", str(slot_of(key)), "--to", target)

                _, errors = watch.communicate(timeout=COMMAND_TIMEOUT_S)
            self.assertNotEqual(watch.returncode, VarveExit.OK)
            self.assertRegex(errors, "(?s)slots have moved.*--initial")
        varve(self.a, "del", key)

    # Commands for keys

    def check_that_import_and_listings_span_both_groups(self):
        first = varve(self.a, "import", "--json", given=as_export(self.items[:50]))
        plan = varve(self.a, "import", "--json", "--dry-run", given=as_export(self.items))
        self.assertIsNone(json.loads(first)["revision_before"])  # each group has its own
        self.assertEqual(json.loads(plan)["replaced"], 50)
        varve(self.a, "import", "--if-absent", given=as_export(self.items))

        self.assertEqual(contents(export(self.b)), contents(self.items))
        self.assertEqual(varve(self.a, "ls", "-r", "--limit=2500").split(), self.keys[::-1][:2500])
        self.assertEqual(varve(self.a, "ls", "k/0001").split(), self.keys[10:20])
        self.assertEqual(varve(self.a, "count", "--start=k/00100"), "%d\n" % (KEYS - 100))

    def check_that_keys_are_copied_between_slots_but_renamed_only_within_one(self):
        varve(self.a, "put", "old/" + TAG_IN_A, "v")
        varve(self.a, "cp", "old/" + TAG_IN_A, "old/" + TAG_IN_B)

        for operands in (
            ["old/" + TAG_IN_A, TAG_IN_B],
            ["--prefix", "k/", "new/"],
            ["--prefix", "k/", "new/", "--dry-run"],
        ):
            self.assertIn("between slots", varve(self.a, "mv", *operands, code=VarveExit.REFUSED))
        varve(self.a, "cp", "--prefix", "old/", "saved/")  # reads from both groups
        self.assertEqual(varve(self.b, "count", "saved/"), "2\n")
        varve(self.a, "del", "--prefix", "saved/", "--yes")
        varve(self.a, "mv", "--prefix", "old/", "new/")  # each key keeps its tag

        self.assertCountEqual(
            varve(self.b, "ls", "new/").split(), ["new/" + TAG_IN_A, "new/" + TAG_IN_B]
        )
        varve(self.a, "del", "--prefix", "new/", "--yes")
        self.assert_store_has_all_items()

    def first_key_of_watch(self, *args):
        with start_varve(self.a, "watch", "--initial", *args) as watch:
            _, first = [json.loads(watch.stdout.readline()) for _ in range(2)]
            watch.kill()
        return first["key"]

    def check_that_commands_for_one_tag_work_in_either_group(self):
        for key, group in ((TAG_IN_B + "1", "b"), (TAG_IN_A + "1", "a")):
            varve(self.a, "put", key, "one")
            varve(
                self.a,
                "batch",
                given=lines_of({"op": "put", "key": key + more, "value": ""} for more in "xy"),
            )

            self.assertEqual(varve(self.a, "get", key), "one")
            self.assertEqual(varve(self.a, "ls", key).split(), [key, key + "x", key + "y"])
            self.assertEqual(self.first_key_of_watch(key), key)
            self.assertEqual(self.first_key_of_watch("{", "--group", group), key)

            varve(self.a, "del", "--yes", "--prefix", key)
            varve(self.a, "get", key, code=VarveExit.NO_SUCH_KEY)

    def check_that_a_watch_reports_the_expirations_of_another_group(self):
        """The node of a forwards the watch and its probes to b."""
        untagged = [key for key in map("e/%d".__mod__, range(20)) if slot_of(key) >= HALF]
        tagged = [TAG_IN_B + "1", TAG_IN_B + "2"]
        for keys, watched in ((untagged, ["e/", "--group=b"]), (tagged, [TAG_IN_B])):
            with start_varve(self.a, "watch", "--expirations", *watched) as watch:
                self.addCleanup(watch.kill)
                events = map(json.loads, watch.stdout)
                next(events)  # the watch has begun

                for key in keys:
                    varve(self.a, "put", key, "v", "--ttl=100ms")

                expired = (event["key"] for event in events if event["op"] == "expire")
                self.assertCountEqual([next(expired) for _ in keys], keys)
                watch.kill()

    def check_that_a_body_which_forwarding_would_drop_is_refused(self):
        """These routes take no body. The owner could not refuse one that it never gets."""
        for method, target in (
            ("DELETE", "/kv?key=%s1" % TAG_IN_B),
            ("DELETE", "/kv?prefix=k/"),
            ("GET", "/kv/range"),
        ):
            answer = self.a.nodes[0].request(method, target, {"revision": 1})
            self.assertEqual((answer.status, answer.json()["code"]), (400, "invalid_body"))

    def check_that_batches_and_watches_across_groups_are_refused(self):
        varve(
            self.a,
            "batch",
            code=VarveExit.REFUSED,
            given=lines_of({"op": "delete", "key": key} for key in self.keys[:10]),
        )
        varve(
            self.a,
            "batch",
            code=VarveExit.REFUSED,
            given=lines_of([{"op": "delete_range", "prefix": "k"}]),
        )
        self.assertIn("--group", varve(self.a, "watch", code=VarveExit.REFUSED))

    def check_that_wrong_moves_are_refused(self):
        in_both_groups = "8000-9000"
        self.assertIn("a single owner", self.refusal_of("move", in_both_groups, "--to=b"))
        self.assertIn("a single owner", self.refusal_of("move", in_both_groups, "--to=a"))
        self.assertIn("no group", self.refusal_of("move", "1", "--to=c"))  # c is not added yet
        self.refusal_of("rebalance", "--empty=a,b")
        for wrong in (
            ["move", "1,3", "--to=b"],
            ["move", str(SLOTS), "--to=b"],
            ["move", "1"],
            [],
            ["move", "1", "--to=b", "--dry-run"],
            ["rebalance", "--abort"],
            ["other"],
        ):
            self.cluster(*wrong, code=VarveExit.USAGE)

        self.assertEqual(varve(self.a, "count"), "%d\n" % KEYS)

    # Growing and shrinking

    def rebalance_and_assert_a_third_moves(self, *args):
        """Returns how many slots each group has afterwards, sorted."""
        moves = map(json.loads, self.cluster("rebalance", "--json", *args).splitlines())

        self.assertAlmostEqual(
            sum(move["slots"][1] - move["slots"][0] + 1 for move in moves), SLOTS / 3, delta=1
        )
        self.assert_store_has_all_items()
        return sorted(map(len, settled_claims(self.groups).values()))

    def check_that_a_third_group_gets_its_share_while_clients_read(self):
        varve(self.c, "put", "k", "v")
        self.assertIn("c has keys", self.refusal_of("add", self.c.url))
        varve(self.c, "del", "k")
        for _ in range(2):  # it can be repeated
            self.cluster("add", self.c.url)
        plan = self.cluster("rebalance", "--dry-run")
        self.assertEqual(plan.count("would move"), 2)  # one from each of the old groups

        with start_varve(self.a, "ls") as listing, start_varve(self.a, "export") as stream:
            first_item, first_key = stream.stdout.readline(), listing.stdout.readline()
            third = SLOTS // 3
            self.assertEqual(self.rebalance_and_assert_a_third_moves(), [third, third, third + 1])

            # A cursor holds after a move, and a stream has its snapshots.
            listed = (first_key + listing.stdout.read()).split()
            self.assertEqual((listing.wait(), listed), (VarveExit.OK, self.keys))
            *items, _ = map(json.loads, (first_item, *stream.stdout))
            self.assertEqual(contents(items), contents(self.items))
        self.assertEqual(self.cluster("rebalance"), "")  # nothing is left to move

    def check_that_an_emptied_group_can_die_and_be_removed(self):
        self.assertIn("--empty c", self.refusal_of("remove", "c"))
        slots_of_c = settled_claims(self.groups)["c"]
        key = next(key for key in map("new{}".format, range(100)) if slot_of(key) in slots_of_c)

        with start_varve(self.a, "shell", stdin=subprocess.PIPE) as shell:
            print("put %s v\nget %s" % (key, key), file=shell.stdin, flush=True)
            while shell.stdout.readline() not in ("v\n", ""):
                pass
            varve(self.a, "del", key)
            self.assertEqual(self.rebalance_and_assert_a_third_moves("--empty=c"), [0, HALF, HALF])
            self.c.nodes[0].kill()

            # This client has last found the key in the group that is gone.
            output, errors = shell.communicate("put %s w\ncount\ndel %s\n" % (key, key))
        self.assertEqual(shell.returncode, VarveExit.OK, errors)
        self.assertIn("%d\n" % (KEYS + 1), output)

        self.assertIn("group c", self.refusal_of("status"))
        self.cluster("remove", "c")
        self.assertNotIn("group c", self.cluster("status"))

    def check_that_a_cluster_with_the_name_of_a_group_is_not_added(self):
        """It is empty, and must not get that group's requests."""
        machine, before = self.c.machines[0], read_map(self.a)
        machine.wipe()
        machine.node.settings["cluster"] = "b"
        machine.node.creates_cluster = True
        self.c.start()

        for group in (self.a, self.b):
            varve(group, "cluster", "add", self.c.url, code=VarveExit.REFUSED)

        self.assertEqual(read_map(self.a), before)

    # Restores, and slots with two owners or none

    def wait_until_each_slot_has_one_owner(self):
        until(
            lambda: not slots_problem(self.a) and not slots_problem(self.b), "the dispute is over"
        )

    def restore_b_from_monday(self):
        machine = self.b.machines[0]
        machine.wipe()
        call(
            require_built("VARVE_TOOL"), "restore", self.backups + "/monday", machine.node.data_dir
        )
        machine.node.creates_cluster = True
        self.b.start()

    def check_that_a_restored_group_confirms_its_slots(self):
        """Its map may be outdated, so it first asks whether another group has any of them."""
        varve(self.b, "backup", "create", "monday")
        slots_of_b = settled_claims([self.a, self.b])["b"]
        after_backup = next(
            key for key in map("lost{}".format, range(100)) if slot_of(key) in slots_of_b
        )
        varve(self.a, "put", after_backup, "")

        self.restore_b_from_monday()

        until(lambda: "unconfirmed" not in read_map(self.b), "b confirms its slots")
        self.cluster("add", self.b.url)
        self.assert_store_has_all_items()

    def check_that_a_source_keeps_the_keys_of_slots_that_nobody_has_taken(self):
        """The source has given slots to a group that knows nothing of it, as after a restore."""
        before = read_map(self.a)
        first, last, _ = run = next(run for run in before["slots"] if run[2] == "a")
        slots = "%d-%d" % (first, last)
        given = before | {
            "slots": [[first, last, "b"] if other is run else other for other in before["slots"]],
            "move": {"id": "m", "slots": [first, last], "from": "a", "to": "b", "phase": "given"},
        }
        self.assertIn("group a has slot", self.refusal_of("assign", slots, "--to=b"))

        # The second time, the map has an older problem of the same driver.
        for _ in range(2):
            replace_map(self.a.nodes[0], given)
            until(
                lambda: (
                    "keeps their keys"
                    in read_map(self.a)["move"].get("progress", {}).get("problem", "")
                ),
                "the source refuses to delete",
            )
            given["move"]["progress"] = read_map(self.a)["move"]["progress"] | {"problem": "old"}

        # The commands and /health name the slots, and advise giving them back.
        message = self.refusal_of("move", slots, "--to=b", "--timeout=1s")
        self.assertIn("varve cluster assign %s --to a" % slots, message)
        self.assertNotIn("--abort", message)
        self.assertIn("no group owns slots " + slots, self.refusal_of("status"))
        until(lambda: slots + " have no owner" in slots_problem(self.b), "the slots are named")

        # Only the group that has the keys can get the slots.
        self.assertIn("still has the keys", self.refusal_of("assign", slots, "--to=b"))
        self.cluster("assign", slots, "--to=a")
        self.wait_until_each_slot_has_one_owner()
        self.assert_store_has_all_items()

    def check_that_a_backup_from_before_a_move_does_not_serve_the_moved_slot(self):
        a, b = self.a.nodes[0], self.b.nodes[0]
        slots_of_b = settled_claims([self.a, self.b])["b"]
        moved, kept = [key for key in self.keys if slot_of(key) in slots_of_b][:2]
        slots = "%d-%d" % (slot_of(moved), slot_of(moved))
        self.cluster("move", slots, "--to=a")
        varve(self.a, "put", moved, "new")

        # While it cannot ask a, the restored group serves none of its slots.
        a.kill()
        self.restore_b_from_monday()
        self.assertRegex(varve(self.b, "health"), "^ok, but slots .* not confirmed")
        for target in "/kv/" + kept, "/kv/" + moved, "/kv/range?group=b":
            answer = b.request("GET", target, headers=NO_FORWARDING)
            self.assertEqual(answer.status, 503, answer)

        # Then it confirms all but the moved one, which a serves. Both report the dispute.
        a.start()
        until(lambda: read_map(self.b)["unconfirmed"] == slots, "b confirms the others")
        for group, node in (self.a, a), (self.b, b):
            until(
                lambda group=group: slots + " have two owners" in slots_problem(group),
                "the slot is named",
            )
            self.assertEqual(node.cluster_stats()["slots_disputed"], 1)
            self.assertEqual(node.request("GET", "/raw/" + moved).body, b"new")
            self.assertEqual(node.request("GET", "/raw/" + kept).status, 200)
        self.assertIn(slots + " have two owners, a and b", self.refusal_of("status"))
        self.assertIn("unconfirmed slots", self.refusal_of("move", str(slot_of(kept)), "--to=a"))

        # The operator has to give up the claim of b explicitly.
        self.assertIn("--drop", self.refusal_of("confirm", "b"))
        self.assertIn("given up 1", self.cluster("confirm", "b", "--drop"))
        self.wait_until_each_slot_has_one_owner()
        varve(self.a, "import", given=as_export([self.items[self.keys.index(moved)]]))
        self.assert_store_has_all_items()

    def check_that_two_owners_of_a_slot_both_stop_serving_it(self):
        """A map that was written by hand gives b all slots."""
        groups = self.a, self.b
        slots_of_b = settled_claims(groups)["b"]
        disputed = next(key for key in self.keys if slot_of(key) not in slots_of_b)
        undisputed = next(key for key in self.keys if slot_of(key) in slots_of_b)

        replace_map(self.b.nodes[0], read_map(self.b) | {"slots": [[0, SLOTS - 1, "b"]]})

        # A node logs it when it has changed both maps, unless the other one was as fast.
        until(
            lambda: (
                any("stopped serving" in group.nodes[0].log() for group in groups)
                or all("unconfirmed" in read_map(group) for group in groups)
            ),
            "a group stops",
        )
        for group in groups:
            self.assertIn("unconfirmed", read_map(group))
            answer = group.nodes[0].request("DELETE", "/kv/" + disputed, headers=NO_FORWARDING)
            self.assertIn(answer.status, (421, 503), answer)
        self.assertEqual(self.a.nodes[0].request("GET", "/raw/" + undisputed).status, 200)
        self.assertIn("have two owners, a and b", self.refusal_of("status"))

        self.assertIn(
            "given up %d" % (SLOTS - len(slots_of_b)), self.cluster("confirm", "b", "--drop")
        )
        self.wait_until_each_slot_has_one_owner()
        self.assert_store_has_all_items()

    def check_that_range_deletions_reach_both_groups(self):
        summary = varve(self.a, "del", "--yes", "--json", "--start=k/0", "--end=k/05")
        self.assertEqual(contents(export(self.a)), contents(self.items[5000:]))
        self.assertIsNone(json.loads(summary)["revision_before"])  # each group has its own

        varve(self.a, "del", "--yes", "--prefix=k/0")  # the keys up to k/09999
        self.assertEqual(contents(export(self.a)), contents(self.items[10000:]))

        varve(self.a, "del", "--yes", "--all")
        self.assertEqual(varve(self.a, "count"), "0\n")
