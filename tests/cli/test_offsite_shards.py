"""Continuous backups of a sharded store, in which each group has a sender and a bucket of its own.
offsite_case.py explains the words."""

from buckets import export, launcher_of, url_of
from cluster import LONG_TIMEOUTS, open_site, shard, start_groups, varve
from offsite_case import OffsiteCase
from programs import run_varve


class Shards(OffsiteCase):
    """The groups east and west have one node each. Sharding gives east the slots 0 to 8191."""

    def setUp(self):
        super().setUp()
        site = open_site(self)
        self.nodes = {
            name: self.add_backup_dir(site.group(name, 1, **LONG_TIMEOUTS).nodes[0])
            for name in ("east", "west")
        }
        self.east = self.nodes["east"]
        self.backed_up_revisions = {}  # by group, as of restore_group
        start_groups(site.groups)

    def let_east_give_away_slots_0_to_4095_but_keep_their_keys(self):
        """Edits east's slot map. West knows nothing of this move, so east never deletes a key."""
        before = self.east.request("GET", "/cluster/slots")
        after = before.json() | {
            "slots": [[0, 4095, "west"], [4096, 8191, "east"], [8192, 16383, "west"]],
            "move": {"id": "m", "slots": [0, 4095], "from": "east", "to": "west", "phase": "given"},
        }
        response = self.east.request(
            "PUT", "/admin/cluster/slots", after, [("If-Match", before.header("ETag"))]
        )
        self.assertEqual(response.status, 200, response)

    def test_keys_that_a_group_has_given_away_are_not_restored(self):
        """No later change would update them, so they would pass for the restored state."""
        shard(**self.nodes)
        given_away, kept = "b", "c"  # in the slots 3300 and 7365
        for key in (given_away, kept):
            varve(self.east, "put", key, "v")
        self.let_east_give_away_slots_0_to_4095_but_keep_their_keys()

        self.start_backup([self.east]).until(lambda: self.reported_backup_time(self.east) > 0)

        self.assertEqual(self.restored_keys(), [kept.encode()])

    def start_backup_of_group(self, name):
        self.bucket = self.dir / name
        sender = self.start_backup([self.nodes[name]])
        sender.until(lambda: self.reported_backup_time(self.nodes[name]) > 0)
        return sender

    def restore_group(self, name, sender):
        """Returns the restored content, once the group's bucket has caught up."""
        self.bucket = self.dir / name
        revision = self.nodes[name].request("GET", "/stats").json()["store"]["revision"]
        self.wait_until_restorable(sender, revision)
        self.backed_up_revisions[name] = revision
        return self.restored_content()

    def test_the_buckets_of_all_groups_hold_each_key_once_after_sharding_and_a_move(self):
        senders = {name: self.start_backup_of_group(name) for name in ("east", "west")}
        keys = ["k%d" % number for number in range(20)]  # enough for each group to get some

        # Sharding and a move change the keys of a group, so each sender has to send new bases.
        shard(**self.nodes)
        for key in keys:
            varve(self.east, "put", key, "v")
        varve(self.east, "cluster", "move", "0-4095", "--to", "west")
        for key in keys:
            varve(self.east, "put", key, "w")

        of_east, of_west = (self.restore_group(name, senders[name]) for name in ("east", "west"))
        self.assertTrue(of_east and of_west, "a group has no keys")
        self.assertEqual(of_east.keys() & of_west.keys(), set())
        self.assertEqual(of_east | of_west, export(self.east))  # an export covers all groups
        for sender in senders.values():
            self.assertNotIn("lacks commits", sender.log(), "it takes the move for a rollback")
        self.check_that_undo_needs_a_run_for_each_group_and_says_so()
        self.check_that_the_backup_of_one_group_does_not_count_for_another()

    def check_that_undo_needs_a_run_for_each_group_and_says_so(self):
        content = export(self.east)
        varve(self.east, "del", "--prefix", "k", "--yes")

        for name, revision in self.backed_up_revisions.items():
            done = run_varve(
                url_of(self.east),
                "backup",
                "undo",
                self.dir / name,
                "k",
                "-y",
                "--until=%d" % revision,
                "--group",
                name,
                launcher=launcher_of(self.east),
            )
            # The keys of the other group are not taken for new ones.
            self.assertRegex(done.stderr, b"(?s)only one group.*\n0 new")

        self.assertEqual(export(self.east), content)

    def check_that_the_backup_of_one_group_does_not_count_for_another(self):
        sender = self.start_backup(list(self.nodes.values()))

        sender.until(lambda: "it serves another store" in sender.log())
