"""varve and a sharded store: it follows the map, and makes, grows and shrinks the store."""

import json
import os
import random
import subprocess
import unittest

import pytest

from cluster import (COMMAND_TIMEOUT_S, LONG_TIMEOUTS, SLOTS, call, export, open_site, read_map,
                     settled_claims, slot_of, start_groups, start_varve, varve)
from exit_status import VarveExit
from harness import b64, require_built, until

pytestmark = pytest.mark.integration

KEYS = 12000


def lines_of(objects):
    return "".join(json.dumps(one) + "\n" for one in objects)


def contents(items):
    return [(item["key"], item["value"], "expires_at" in item, item["modified_at_ms"])
            for item in items]


class Life(unittest.TestCase):
    """One store, from its first map to the removal of a group."""

    def setUp(self):
        site = open_site(self)
        self.groups = self.a, self.b, self.c = [
            site.group(name, nodes=1, http_threads=1, **LONG_TIMEOUTS) for name in "abc"]
        self.c.nodes[0].settings |= {"max_body_bytes": "128KiB", "max_value_bytes": "64KiB"}
        self.backups = self.b.nodes[0].settings["backup_dir"] = site.dir + "/backups"
        os.mkdir(self.backups)
        start_groups(self.groups)
        # Long keys, so that a listing does not fit into the buffers on its way.
        self.keys = ["k/%05d/%s" % (i, "x" * 80) for i in range(KEYS)]
        self.items = [{"key": key, "value": b64(random.randbytes(i % 20)), "modified_at_ms": 1 + i,
                       **({"expires_at": 4000000000} if i % 7 == 0 else {})}
                      for i, key in enumerate(self.keys)]

    def cluster(self, *args, code=0):
        return varve(self.a, "cluster", *args, code=code)

    def test_life(self):
        for stage in (self.shard, self.move_a_followed_tag, self.follow_the_map,
                      self.report_expirations, self.refuse_a_body_that_would_be_lost_on_the_way,
                      self.refuse_what_spans_groups, self.grow, self.shrink, self.refuse_a_namesake,
                      self.restore, self.keep_the_last_copy, self.restore_what_is_older_than_a_move,
                      self.stop_two_owners, self.delete_ranges):
            stage()

    def shard(self):
        self.assertIn("not sharded", self.cluster("rebalance", code=VarveExit.REFUSED))
        varve(self.b, "put", "k", "v")
        self.assertIn("b has keys",
                      self.cluster("shard", self.a.url, self.b.url, code=VarveExit.REFUSED))
        self.assertIn("named a",
                      self.cluster("shard", self.a.url, self.a.url, code=VarveExit.REFUSED))
        varve(self.b, "del", "k")
        for _ in range(2):
            self.cluster("shard", self.a.url, self.b.url)
        self.assertEqual(settled_claims(self.groups[:2]),
                         {"a": set(range(8192)), "b": set(range(8192, SLOTS))})
        self.assertIn("already",
                      self.cluster("shard", self.c.url, self.a.url, code=VarveExit.REFUSED))
        self.assertRegex(self.cluster("status"), r"(?s)group a .*0-8191\ngroup b .*8192-16383\n")
        status = json.loads(self.cluster("status", "--json"))
        self.assertEqual(status["groups"]["b"]["slots"], [[8192, 16383]])

    def move_a_followed_tag(self):
        """The follower is told why it ends, and how to begin again. That then works."""
        varve(self.a, "put", "{b}1", "one")  # in the group a
        for target in "ba":
            with start_varve(self.b, "watch", "--initial", "{b}") as watch:
                self.addCleanup(watch.kill)
                _, present, _ = [json.loads(watch.stdout.readline()) for _ in range(3)]
                self.assertEqual(present["key"], "{b}1")
                self.cluster("move", str(slot_of("{b}")), "--to", target)
                _, errors = watch.communicate(timeout=COMMAND_TIMEOUT_S)
            self.assertNotEqual(watch.returncode, 0)
            self.assertRegex(errors, "(?s)slots have moved.*--initial")
        varve(self.a, "del", "{b}1")

    def follow_the_map(self):
        given = lines_of([*self.items, {"count": KEYS}])
        varve(self.a, "import", given=lines_of([*self.items[:50], {"count": 50}]))
        varve(self.a, "import", "--if-absent", given=given)
        self.assertEqual(contents(export(self.b)), contents(self.items))
        self.assertEqual(varve(self.a, "ls", "-r", "--limit=2500").split(), self.keys[:-2501:-1])
        self.assertEqual(varve(self.a, "ls", "k/0001").split(), self.keys[10:20])
        self.assertEqual(varve(self.a, "count", "--start=k/00100"), "%d\n" % (KEYS - 100))
        for key in ("{a}1", "{b}1"):  # in the groups b and a
            varve(self.a, "put", key, "one")
            varve(self.a, "batch", given=lines_of({"op": "put", "key": key + more, "value": ""}
                                                    for more in "xy"))
            self.assertEqual(varve(self.a, "get", key), "one")
            self.assertEqual(varve(self.a, "ls", key).split(), [key, key + "x", key + "y"])
            for more in ((), ("--group", "ab"[slot_of(key) >= 8192])):
                with start_varve(self.a, "watch", "--initial", "{" if more else key,
                                 *more) as watch:
                    lines = [json.loads(watch.stdout.readline()) for _ in range(2)]
                    watch.kill()
                self.assertEqual(lines[1]["key"], key)
            varve(self.a, "del", "--yes", "--prefix", key)
            varve(self.a, "get", key, code=VarveExit.NO_SUCH_KEY)

    def report_expirations(self):
        """The node in use forwards the watch and its probes to the other group."""
        keys = [key for key in map("e/%d".__mod__, range(20)) if slot_of(key) >= 8192]
        for names, more in ((keys, ["e/", "--group=b"]), (["{a}1", "{a}2"], ["{a}"])):
            with start_varve(self.a, "watch", "--expirations", *more) as watch:
                self.addCleanup(watch.kill)
                events = map(json.loads, watch.stdout)
                next(events)
                for name in names:
                    varve(self.a, "put", name, "v", "--ttl=100ms")
                expired = (event["key"] for event in events if event["op"] == "expire")
                self.assertCountEqual([next(expired) for _ in names], names)
                watch.kill()

    def refuse_a_body_that_would_be_lost_on_the_way(self):
        for method, target in (("DELETE", "/kv?key={a}1"), ("DELETE", "/kv?prefix=k/"),
                               ("GET", "/kv/range")):
            answer = self.a.nodes[0].request(method, target, {"revision": 1})
            self.assertEqual((answer.status, answer.json()["code"]), (400, "invalid_body"))

    def refuse_what_spans_groups(self):
        varve(self.a, "batch", code=VarveExit.REFUSED,
              given=lines_of({"op": "delete", "key": key} for key in self.keys[:10]))
        varve(self.a, "batch", code=VarveExit.REFUSED,
              given=lines_of([{"op": "delete_range", "prefix": "k"}]))
        self.assertIn("--group", varve(self.a, "watch", code=VarveExit.REFUSED))
        self.assertIn("one owner",
                      self.cluster("move", "8000-9000", "--to=b", code=VarveExit.REFUSED))
        self.assertIn("one owner",
                      self.cluster("move", "8000-9000", "--to=a", code=VarveExit.REFUSED))
        self.assertIn("no group", self.cluster("move", "1", "--to=c", code=VarveExit.REFUSED))
        for wrong in (["move", "1,3", "--to=b"], ["move", "16384", "--to=b"], ["move", "1"], [],
                      ["move", "1", "--to=b", "--dry-run"], ["rebalance", "--abort"], ["other"]):
            self.cluster(*wrong, code=VarveExit.USAGE)
        self.cluster("rebalance", "--empty=a,b", code=VarveExit.REFUSED)
        self.assertEqual(varve(self.a, "count"), "%d\n" % KEYS)

    def rebalance(self, *args):
        moves = map(json.loads, self.cluster("rebalance", "--json", *args).splitlines())
        self.assertAlmostEqual(sum(move["slots"][1] - move["slots"][0] + 1 for move in moves),
                               SLOTS / 3, delta=1)
        self.assertEqual(contents(export(self.a)), contents(self.items))
        return sorted(map(len, settled_claims(self.groups).values()))

    def grow(self):
        varve(self.c, "put", "k", "v")
        self.assertIn("c has keys", self.cluster("add", self.c.url, code=VarveExit.REFUSED))
        varve(self.c, "del", "k")
        for _ in range(2):
            self.cluster("add", self.c.url)
        self.assertEqual(self.cluster("rebalance", "--dry-run").count("would move"), 2)
        with start_varve(self.a, "ls") as listing, \
                start_varve(self.a, "export") as stream:
            first = stream.stdout.readline(), listing.stdout.readline()
            self.assertEqual(self.rebalance(), [5461, 5461, 5462])
            # A cursor holds after a move, and a stream has its snapshots.
            listed = (first[1] + listing.stdout.read()).split()
            self.assertEqual((listing.wait(), listed), (0, self.keys))
            *items, _ = map(json.loads, (first[0], *stream.stdout))
            self.assertEqual(contents(items), contents(self.items))
        self.assertEqual(self.cluster("rebalance"), "")
        self.assertIn("--empty c", self.cluster("remove", "c", code=VarveExit.REFUSED))

    def shrink(self):
        slots = settled_claims(self.groups)["c"]
        key = next(key for key in map("new{}".format, range(100)) if slot_of(key) in slots)
        with start_varve(self.a, "shell", stdin=subprocess.PIPE) as shell:
            print("put %s v\nget %s" % (key, key), file=shell.stdin, flush=True)
            while shell.stdout.readline() not in ("v\n", ""):
                pass
            varve(self.a, "del", key)
            self.assertEqual(self.rebalance("--empty=c"), [0, 8192, 8192])
            self.c.nodes[0].kill()
            # This client still believes that the key is in the group that is gone.
            output, errors = shell.communicate("put %s w\ncount\ndel %s\n" % (key, key))
        self.assertEqual(shell.returncode, 0, errors)
        self.assertIn("%d\n" % (KEYS + 1), output)
        self.assertIn("group c", self.cluster("status", code=VarveExit.REFUSED))
        self.cluster("remove", "c")
        self.assertNotIn("group c", self.cluster("status"))

    def refuse_a_namesake(self):
        """An empty cluster that is called like a group must not get that group's requests."""
        machine, before = self.c.machines[0], read_map(self.a)
        machine.wipe()
        machine.node.settings["cluster"] = "b"
        machine.node.creates_cluster = True
        self.c.start()
        for group in (self.a, self.b):
            varve(group, "cluster", "add", self.c.url, code=VarveExit.REFUSED)
        self.assertEqual(read_map(self.a), before)

    @staticmethod
    def set_map(group, slot_map):
        """Tries again if a node has just changed the map."""
        def put():
            tag = group.nodes[0].request("GET", "/cluster/slots").header("ETag")
            return group.nodes[0].request("PUT", "/admin/cluster/slots", slot_map,
                                          [("If-Match", tag)])
        until(lambda: put().status == 200, "the group takes the map")

    def await_all_confirmed(self):
        until(lambda: all("slots" not in group.nodes[0].request("GET", "/health").json()
                          for group in (self.a, self.b)), "the dispute is over")

    def keep_the_last_copy(self):
        """The source has given slots to a group that knows nothing of it, as after a restore."""
        before = read_map(self.a)
        first, last, _ = run = next(run for run in before["slots"] if run[2] == "a")
        slots = "%d-%d" % (first, last)
        given = before | {
            "slots": [[first, last, "b"] if other is run else other for other in before["slots"]],
            "move": {"id": "m", "slots": [first, last], "from": "a", "to": "b", "phase": "given"}}
        self.assertIn("group a has slot",
                      self.cluster("assign", slots, "--to=b", code=VarveExit.REFUSED))

        # The second time, the map has an older problem of the same driver.
        for _ in range(2):
            self.set_map(self.a, given)
            until(lambda: "keeps their keys" in read_map(self.a)["move"].get("progress", {}).get(
                "problem", ""), "the source refuses to delete")
            given["move"]["progress"] = read_map(self.a)["move"]["progress"] | {"problem": "old"}

        message = self.cluster("move", slots, "--to=b", "--timeout=1s", code=VarveExit.REFUSED)
        self.assertIn("varve cluster assign %s --to a" % slots, message)
        self.assertNotIn("--abort", message)
        self.assertIn("no group has the slots " + slots,
                      self.cluster("status", code=VarveExit.REFUSED))
        until(lambda: slots + " have no owner" in self.b.nodes[0].request(
            "GET", "/health").json().get("slots", ""), "the slots are named")

        self.assertIn("still has the keys",
                      self.cluster("assign", slots, "--to=b", code=VarveExit.REFUSED))
        self.cluster("assign", slots, "--to=a")
        self.await_all_confirmed()
        self.assertEqual(contents(export(self.a)), contents(self.items))

    def stop_two_owners(self):
        """A map that was written by hand gives b all slots."""
        own = settled_claims([self.a, self.b])["b"]
        doubled, kept = (next(key for key in self.keys if (slot_of(key) in own) == is_own)
                         for is_own in (False, True))
        self.set_map(self.b, read_map(self.b) | {"slots": [[0, SLOTS - 1, "b"]]})

        # A node logs it when it has changed both maps, unless the other one was as fast.
        groups = self.a, self.b
        until(lambda: any("stopped serving" in group.nodes[0].log() for group in groups) or
              all("unconfirmed" in read_map(group) for group in groups), "a group stops")
        for group in groups:
            self.assertIn("unconfirmed", read_map(group))
            answer = group.nodes[0].request("DELETE", "/kv/" + doubled, None,
                                            [("X-Varve-Forward", "no")])
            self.assertIn(answer.status, (421, 503), answer)
        self.assertEqual(self.a.nodes[0].request("GET", "/raw/" + kept).status, 200)
        self.assertIn("have two owners, a and b", self.cluster("status", code=VarveExit.REFUSED))

        self.assertIn("given up %d" % (SLOTS - len(own)), self.cluster("confirm", "b", "--drop"))
        self.await_all_confirmed()
        self.assertEqual(contents(export(self.a)), contents(self.items))

    def restore_b(self):
        machine = self.b.machines[0]
        machine.wipe()
        call(require_built("VARVE_TOOL"), "restore", self.backups + "/monday",
             machine.node.data_dir)
        machine.node.creates_cluster = True
        self.b.start()

    def restore(self):
        varve(self.b, "backup", "monday")
        varve(self.a, "put", next(key for key in map("lost{}".format, range(100))
                                    if slot_of(key) in settled_claims([self.a, self.b])["b"]), "")
        self.restore_b()
        until(lambda: "unconfirmed" not in read_map(self.b), "b confirms its slots")
        self.cluster("add", self.b.url)
        self.assertEqual(contents(export(self.a)), contents(self.items))

    def restore_what_is_older_than_a_move(self):
        a, b = self.a.nodes[0], self.b.nodes[0]
        claims = settled_claims([self.a, self.b])["b"]
        moved, kept = [key for key in self.keys if slot_of(key) in claims][:2]
        slots = "%d-%d" % (slot_of(moved), slot_of(moved))
        self.cluster("move", slots, "--to=a")
        varve(self.a, "put", moved, "new")

        a.kill()
        self.restore_b()
        self.assertIn("not confirmed", b.request("GET", "/health").json()["slots"])
        for target in "/kv/" + kept, "/kv/" + moved, "/kv/range?group=b":
            answer = b.request("GET", target, None, [("X-Varve-Forward", "no")])
            self.assertEqual(answer.status, 503, answer)
        a.start()
        until(lambda: read_map(self.b)["unconfirmed"] == slots, "b confirms the others")
        for node in a, b:
            until(lambda node=node: slots + " have two owners" in node.request(
                "GET", "/health").json().get("slots", ""), "the slot is named")
            self.assertEqual(node.request("GET", "/stats").json()["cluster"]["slots_disputed"], 1)
            self.assertEqual(node.request("GET", "/raw/" + moved).body, b"new")
            self.assertEqual(node.request("GET", "/raw/" + kept).status, 200)
        self.assertIn(slots + " have two owners, a and b",
                      self.cluster("status", code=VarveExit.REFUSED))
        self.assertIn("not confirmed",
                      self.cluster("move", str(slot_of(kept)), "--to=a", code=VarveExit.REFUSED))

        self.assertIn("--drop", self.cluster("confirm", "b", code=VarveExit.REFUSED))
        self.assertIn("given up 1", self.cluster("confirm", "b", "--drop"))
        self.await_all_confirmed()
        varve(self.a, "import", given=lines_of([self.items[self.keys.index(moved)],
                                                  {"count": 1}]))
        self.assertEqual(contents(export(self.a)), contents(self.items))

    def delete_ranges(self):
        varve(self.a, "del", "--yes", "--prefix=k/0")
        self.assertEqual(contents(export(self.a)), contents(self.items[10000:]))
        varve(self.a, "del", "--yes", "--all")
        self.assertEqual(varve(self.a, "count"), "0\n")
