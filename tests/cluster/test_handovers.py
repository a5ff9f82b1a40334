"""What a move of slots means for subscribers of the change feed. A handover is the commit in which
a group gives or takes slots; "Handovers" in src/shards/README.md explains the design."""

import unittest
from urllib.parse import quote

import pytest

from cluster import (
    LONG_TIMEOUTS,
    SLOTS,
    open_site,
    read_map,
    replace_map,
    slot_of,
    start_groups,
    varve,
)
from harness import ACCEPT_NDJSON, RAW
from http_client import make_request
from stream import read_lines
from tokens import bearer_token, token_lines, write_private

pytestmark = pytest.mark.integration

TAG_THAT_STAYS, TAG_THAT_MOVES = "{b}", "{a}"  # in the slots 3300 and 15495
MOVING_SLOT = slot_of(TAG_THAT_MOVES)
HANDOVERS_MAX = 64  # that a map remembers


class Handovers(unittest.TestCase):
    """The clusters a and b have one node each, and are not sharded yet."""

    def setUp(self):
        site = open_site(self)
        token_file = site.dir + "/tokens"
        write_private(
            token_file, token_lines({scope: (scope, scope) for scope in ("read", "backup", "peer")})
        )
        self.groups = [site.group(name, 1, token_file=token_file, **LONG_TIMEOUTS) for name in "ab"]
        self.a, self.b = (group.nodes[0] for group in self.groups)
        start_groups(self.groups)
        self.put("first")  # a store without keys would be rebalanced when it is sharded

    def put(self, key):
        """Returns the revision."""
        answer = self.a.request("PUT", "/raw/" + quote(key), b"v", RAW)
        self.assertEqual(answer.status, 200, answer)
        return int(answer.header("X-Varve-Revision"))

    def shard(self):
        varve(self.a, "cluster", "shard", self.a.url, self.b.url)

    def move(self, to):
        varve(self.a, "cluster", "move", str(MOVING_SLOT), "--to", to)

    def position(self):
        return self.a.request("GET", "/cluster").json()["revision"]

    def poll(self, query, since):
        return self.a.request("GET", "/changes?wait=0&since=%d&%s" % (since, query))

    def follow(self, query):
        """Opens a stream. Returns its first line, and an iterator over the others."""
        conn = self.a.connect()
        self.addCleanup(conn.close)
        conn.send(make_request("GET", "/changes?heartbeat=1&" + query, headers=ACCEPT_NDJSON))
        self.assertIn(b" 200 ", conn.read_until(b"\r\n\r\n"))
        events = read_lines(conn)
        return next(events), events

    @staticmethod
    def next_change(events):
        return next(event for event in events if event["op"] != "progress")

    def test_a_move_ends_only_the_subscribers_whose_keys_it_may_concern(self):
        """All of them are from before the first map, which itself ends nobody."""
        staying = ["prefix=" + quote(TAG_THAT_STAYS), "key=" + quote(TAG_THAT_STAYS)]
        ending = ["prefix=" + quote(TAG_THAT_MOVES), "key=" + quote(TAG_THAT_MOVES), "prefix=%7B"]
        since = self.position()
        streams = {query: self.follow(query)[1] for query in staying + ending}

        self.shard()
        self.put(TAG_THAT_MOVES)
        for query in ending:
            self.assertEqual(self.next_change(streams[query])["key"], TAG_THAT_MOVES)
        cursor = self.a.request("GET", "/kv/range?group=a&limit=1").json()["next_cursor"]

        self.move(to="b")
        self.put(TAG_THAT_STAYS)

        for query in staying:
            self.assertEqual(self.next_change(streams[query])["key"], TAG_THAT_STAYS)
            self.assertEqual(self.poll(query, since).json()["changes"][0]["key"], TAG_THAT_STAYS)
        for query in ending:  # they never see the deletion of the key that has moved
            self.assertEqual(
                self.next_change(streams[query]), {"op": "end", "code": "history_changed"}
            )
        self.assertEqual(self.a.request("GET", "/kv/range?group=a&cursor=" + cursor).status, 410)

        # The slot is back, but its keys may have changed in the other group.
        self.move(to="a")
        for query in [*ending, "group=a"]:
            refusal = self.poll(query, since)
            self.assertEqual(refusal.status, 410, query)
            self.assertEqual(self.poll(query, refusal.json()["oldest_revision"]).status, 200)

    def test_a_physical_feed_has_all_commits_and_each_handover_in_its_place(self):
        """One subscriber keeps up. Another begins at the end, when the other group is long gone."""
        since = self.position()
        start, live = self.follow("physical=true")
        self.assertNotIn("group", start)

        self.shard()
        self.put(TAG_THAT_MOVES)
        self.move(to="b")
        self.move(to="a")
        varve(self.a, "cluster", "remove", "b")

        only_a = [[0, SLOTS - 1, "a"]]
        split = [
            [0, MOVING_SLOT - 1, "a"],
            [MOVING_SLOT, MOVING_SLOT, "b"],
            [MOVING_SLOT + 1, SLOTS - 1, "a"],
        ]
        late_start, late = self.follow("physical=true&since=%d" % since)
        self.assertNotIn("group", late_start)
        for events in live, late:
            changes = [self.next_change(events) for _ in range(8)]
            self.assertEqual(
                [change.get("map", {}).get("slots") or change["op"] for change in changes],
                # The first map, the addition of b, a move and back, and the removal of b.
                [only_a, only_a, "put", split, "delete", "put", only_a, only_a],
            )
            revisions = [change["revision"] for change in changes]
            self.assertEqual(revisions, sorted(set(revisions)))
            self.assertEqual(changes[3]["map"]["groups"]["b"][0]["url"], self.b.url)
            self.assertEqual(list(changes[-1]["map"]["groups"]), ["a"])
        self.assertEqual(self.follow("physical=true")[0]["group"], "a")

    def test_a_physical_feed_is_only_for_backups(self):
        for scope, status in ("read", 403), ("backup", 200):
            answer = self.a.request("HEAD", "/changes?physical=true", None, bearer_token(scope))
            self.assertEqual(answer.status, status)
        for query in "wait=0", "initial=true", "key=k":
            self.assertEqual(self.a.request("GET", "/changes?physical=true&" + query).status, 400)

    def test_a_change_of_slots_that_is_no_handover_ends_every_subscriber(self):
        """The first map does not have all slots. The second is edited by hand."""
        groups = {"a": [{"url": self.a.url}], "b": [{"url": self.b.url}]}
        for last in 8191, 8190:
            streams = [self.follow(query)[1] for query in ("physical=true", "key=b")]

            replace_map(
                self.a, {"groups": groups, "slots": [[0, last, "a"], [last + 1, SLOTS - 1, "b"]]}
            )

            for events in streams:
                self.assertEqual(self.next_change(events)["code"], "history_changed")

    def handovers_for_peers(self):
        slot_map = self.a.request("GET", "/cluster/slots", None, bearer_token("peer")).json()
        return slot_map.get("handovers")

    def test_only_peers_see_the_handovers_and_nobody_can_write_them(self):
        self.shard()
        handovers = self.handovers_for_peers()
        self.assertEqual([one["kind"] for one in handovers["list"]], ["first_map", "other_groups"])
        public = self.a.request("GET", "/cluster/slots", None, bearer_token("read")).json()
        self.assertEqual(set(public), {"groups", "slots"})

        forged = {"after": 0, "list": [{"kind": "first_map", "revision": 1, "time_ms": 1}]}
        replace_map(self.a, public | {"handovers": forged})
        self.assertEqual(self.handovers_for_peers(), handovers)

        replace_map(self.a, public | {"slots": [[0, 0, "b"], [1, SLOTS - 1, "a"]]})
        self.assertIsNone(self.handovers_for_peers())  # an empty list is not written

    def give_slot_by_hand(self, slot):
        """A handover of the slot to b, which does not learn of it. All lower slots are b's."""
        move = {"id": "m", "slots": [slot, slot], "from": "a", "to": "b", "phase": "frozen"}
        replace_map(self.a, read_map(self.groups[0]) | {"move": move})
        given = {"slots": [[0, slot, "b"], [slot + 1, SLOTS - 1, "a"]], "move": None}
        replace_map(self.a, read_map(self.groups[0]) | given)

    def test_a_position_before_a_forgotten_handover_is_refused_but_an_open_stream_continues(self):
        self.shard()
        query, since = "prefix=" + quote(TAG_THAT_STAYS), self.position()
        _, events = self.follow(query)

        # The handovers of the sharding are the first to be forgotten. `since` is after them.
        for slot in range(HANDOVERS_MAX):
            self.give_slot_by_hand(slot)
        self.assertEqual(self.poll(query, since).status, 200)
        self.give_slot_by_hand(HANDOVERS_MAX)

        self.assertEqual(self.poll(query, since).status, 410)
        self.assertEqual(len(self.handovers_for_peers()["list"]), HANDOVERS_MAX)
        self.put(TAG_THAT_STAYS)
        self.assertEqual(self.next_change(events)["key"], TAG_THAT_STAYS)
