"""Two groups: the map, what each refuses on both ports, and the phases of a move. These tests set
them by hand: the nodes' token lacks the scope `peer`, so they cannot drive a move."""

import base64
import binascii
import collections
import concurrent.futures
import contextlib
import hashlib
import itertools
import json
import os
import signal
import struct
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site, start_groups
from harness import RAW, ClosedError, budget_choose, make_request, not_under_tsan, until
from resp import ReplyError, pack

pytestmark = pytest.mark.concurrent

TOKENS = {"all": "read,write,admin", "peer": "admin", "user": "read,write", "backup": "read,admin",
          "mover": "peer"}
HALVES = [[0, 8191, "a"], [8192, 16383, "b"]]
GIVEN = [[0, 999, "b"], [1000, 8191, "a"], [8192, 16383, "b"]]
MOVE = {"id": "m1", "slots": [0, 999], "from": "a", "to": "b"}


def slot_of(key):
    return binascii.crc_hqx(key.encode(), 0) % 16384


def keys_in(first, last, count=2):
    keys = ("k%d" % i for i in itertools.count())
    return sorted(itertools.islice((key for key in keys if first <= slot_of(key) <= last), count))


MOVING, STAYING, OTHER = keys_in(0, 999), keys_in(1000, 8191), keys_in(8192, 16383)


def secret(token):
    return token * 20


# What a node forwards is in test_forward.py.
DIRECT = ("X-Varve-Forward", "no")
AUTHORIZATION = [("Authorization", "Bearer " + secret("all")), DIRECT]


def call(node, method, target, body=None, headers=(), token="all"):
    return node.request(method, target, body,
                        [("Authorization", "Bearer " + secret(token)), DIRECT, *headers])


def put(node, key, query="", **options):
    return call(node, "PUT", "/kv/" + key + query, b"text", RAW, **options)


def batch(node, ops, query=""):
    return call(node, "POST", "/kv/batch" + query, {"ops": [
        {"op": op, "key": key} | ({"value": ""} if op == "put" else {}) for op, key in ops]})


MovePage = collections.namedtuple("MovePage", "puts deletes last_key revision")


def read_move_page(body):
    """See src/shards/move_page.h. It takes keys and values of less than 128 bytes."""
    key_size, _, revision = struct.unpack("<IQQ", body[-20:])
    page, at = MovePage([], [], body[-20 - key_size:-20], revision), 4
    for _ in range(int.from_bytes(body[:4], "little")):
        is_put, key = body[at] == 1, body[at + 2:at + 2 + body[at + 1]]
        (page.puts if is_put else page.deletes).append(key.decode())
        at += 2 + len(key)
        at += 1 + body[at] if is_put else 0
    return page


def figure(node, name):
    return call(node, "GET", "/stats").json()["cluster"][name]


@pytest.mark.races_timer
class Groups(unittest.TestCase):
    """Requests to a[1] and b[1] time out soon, and those to the others never."""

    @classmethod
    def setUpClass(cls):
        cls.site = open_site(cls)
        files = {"token_file": "".join(
                     "%s %s sha256:%s\n" % (name, scopes, hashlib.sha256(
                         secret(name).encode()).hexdigest()) for name, scopes in TOKENS.items()),
                 "peer_token_file": secret("backup")}
        for name, text in files.items():
            with open(os.open(cls.site.dir + "/" + name, os.O_WRONLY | os.O_CREAT, 0o600), "w",
                      encoding="ascii") as file:
                file.write(text)

        # The group b has to survive the loss of a node.
        groups = [cls.site.group(name, nodes, **LONG_TIMEOUTS,
                                 **{file: cls.site.dir + "/" + file for file in files})
                  for name, nodes in (("a", 2), ("b", 3))]
        cls.a, cls.b = (group.nodes for group in groups)
        for group in groups:
            group.nodes[1].settings["cluster_timeout"] = "2s"
        start_groups(groups)

        cls.groups = {group.name: [{"url": node.url,
                                    "resp": "%s:%d" % (node.machine.host_name, node.resp_port)}
                                   for node in group.nodes] for group in groups}
        cls.unsharded = [call(cls.a[0], "GET", target).status for target in (
            "/cluster/slots", "/kv/range", "/kv/range?group=a")]
        cls.unsharded.append(call(cls.a[0], "GET", "/kv/range?move=m1", token="mover").status)
        cls.pool = concurrent.futures.ThreadPoolExecutor(4)
        cls.addClassCleanup(cls.pool.shutdown)

    @classmethod
    def tearDownClass(cls):
        for group in cls.site.groups:
            group.stop()

    def setUp(self):
        for name, node in ("a", self.a[0]), ("b", self.b[0]):
            self.set_map(node, HALVES)
            self.expect(call(node, "DELETE", "/kv?start=%00&end=%ff&group=" + name), 204)

    def expect(self, answer, status, code=None):
        self.assertEqual(answer.status, status, answer)
        if code:
            self.assertEqual(answer.json()["code"], code)
        return answer

    def set_map(self, node, slots, /, phase=None, **move):
        """Returns the revision. Tries again if a node has just changed the map."""
        body = {"groups": self.groups, "slots": slots}
        body |= {"move": MOVE | {"phase": phase} | move} if phase else {}
        for _ in range(5):
            tag = call(node, "GET", "/cluster/slots").header("ETag")
            answer = call(node, "PUT", "/admin/cluster/slots", body,
                          [("If-Match", tag) if tag else ("If-None-Match", "*")])
            if answer.status != 412:
                break
        return self.expect(answer, 200).json()["revision"]

    def resp(self, node):
        conn = node.resp(anonymous=True)
        self.addCleanup(conn.close)
        conn.call("auth", secret("all"))
        return conn

    def map_of(self, node):
        return self.expect(call(node, "GET", "/cluster/slots"), 200).json()

    def listed(self, node, query, **options):
        answer = self.expect(call(node, "GET", "/kv/range?" + query, **options), 200)
        return [item["key"] for item in answer.json()["items"]], answer.header("X-Varve-Slots")

    def assert_moved(self, reply, key, group):
        self.assertIn(str(reply), ["MOVED %d %s" % (slot_of(key), node["resp"])
                                   for node in self.groups[group]])

    def assert_wrong_group(self, answer, key, group):
        problem = self.expect(answer, 421, "wrong_group").json()
        self.assertEqual((problem["slot"], problem["group"]), (slot_of(key), group))
        self.assertCountEqual(problem["urls"], [node["url"] for node in self.groups[group]])

    def test_without_a_map_nothing_is_sharded(self):
        self.assertEqual(self.unsharded, [404, 200, 400, 409])

    def test_the_map_changes_only_by_its_tag(self):
        node = self.a[0]
        answer = self.expect(call(node, "GET", "/cluster/slots", token="peer"), 200)
        good, tag = {"groups": self.groups, "slots": HALVES}, answer.header("ETag")
        self.assertEqual(answer.json(), good)
        self.expect(call(node, "GET", "/cluster/slots", None, [("If-None-Match", tag)]), 304)
        for status, body, headers in [
                (428, good, []), (428, good, [("If-Match", "*")]),
                (412, good, [("If-None-Match", "*")]), (412, good, [("If-Match", '"0"')]),
                (400, good | {"slots": HALVES[:1]}, [("If-Match", tag)]),
                (400, {"groups": {"b": self.groups["b"]}, "slots": [[0, 16383, "b"]]},
                 [("If-Match", tag)]),
                (400, good | {"move": MOVE | {"phase": "importing"}}, [("If-Match", tag)])]:
            self.expect(call(node, "PUT", "/admin/cluster/slots", body, headers), status)
        for token in ("user", "backup"):
            self.expect(call(node, "PUT", "/admin/cluster/slots", good, [("If-Match", tag)],
                             token=token), 403)
        results = self.pool.map(lambda _: call(node, "PUT", "/admin/cluster/slots", good,
                                              [("If-Match", tag)]).status, range(4))
        self.assertEqual(sorted(results), [200, 412, 412, 412])
        self.assertEqual(call(node, "GET", "/cluster").json()["resp"], self.groups["a"][0]["resp"])
        until(lambda: [listed.get("resp") for listed in call(node, "GET", "/cluster").json()[
            "nodes"]] == [listed["resp"] for listed in self.groups["a"]], "all ports are listed")

    def test_http_refuses_what_is_not_this_groups(self):
        node, key = self.a[0], OTHER[0]
        revision = call(node, "GET", "/cluster").json()["revision"]
        for answer in [put(node, key), put(node, key, "?group=a"), batch(node, [("put", key)]),
                       batch(node, [("put", STAYING[0]), ("get", key)], "?group=a"),
                       call(node, "DELETE", "/kv?prefix=%%7B%s%%7D" % key),
                       call(node, "DELETE", "/kv/" + key), call(node, "PUT", "/raw/" + key, b""),
                       *(call(node, "GET", target % key) for target in (
                           "/kv/%s", "/kv/%s?consistency=stale", "/kv/%s?wait=5", "/raw/%s",
                           "/changes?key=%s", "/kv/range?prefix=x%%7B%s%%7D"))]:
            self.assert_wrong_group(answer, key, "b")
        for keys in STAYING, [key, STAYING[0]], [STAYING[0], key]:
            self.expect(batch(node, [("put", key) for key in keys]), 400, "cross_slot")
        for method, target in [("GET", "/kv/range"), ("GET", "/kv/range?prefix=%7Bk"),
                               ("GET", "/kv/range?prefix=%7B%7Dk%7D"), ("GET", "/changes"),
                               ("GET", "/kv/range?start=%7Ba%7D&end=%7Bb%7D"),
                               ("GET", "/kv/range?count_only=true"), ("DELETE", "/kv?prefix=k")]:
            problem = self.expect(call(node, method, target), 400, "needs_group").json()
            self.assertEqual(problem["group"], "a")
        self.assertEqual(self.expect(put(node, key, "?group=b"), 421).json()["group"], "b")
        self.expect(put(node, key, "?group="), 400, "invalid_parameter")
        self.assertEqual(call(node, "GET", "/cluster").json()["revision"], revision)

    def test_forwarding_uses_the_clients_token(self):
        for token, status in ("user", 200), ("backup", 403):
            answer = self.a[0].request("POST", "/kv/batch", {"ops": [
                {"op": "delete", "key": OTHER[0]}]}, [("Authorization", "Bearer " + secret(token))])
            self.expect(answer, status)
        self.expect(call(self.a[0], "GET", "/kv/" + STAYING[0], None, [("X-Varve-Group", "b")]),
                    503, "group_unavailable")

    def test_tags_and_the_groups_name_allow_several_keys(self):
        node, slot = self.a[0], slot_of(STAYING[0])
        tagged = ["{%s}%d" % (STAYING[0], i) for i in range(3)]
        self.expect(batch(node, [("put", key) for key in tagged]), 200)
        self.expect(batch(node, [("put", key) for key in STAYING], "?group=a"), 200)
        query = "prefix=%%7B%s%%7D&limit=2" % STAYING[0]
        self.assertEqual(self.listed(node, query), (tagged[:2], "%d-%d" % (slot, slot)))
        cursor = call(node, "GET", "/kv/range?" + query).json()["next_cursor"]
        self.assertEqual(self.listed(node, query + "&cursor=" + cursor)[0], tagged[2:])
        self.assertEqual(self.listed(node, query + "&after=~")[0], [])
        self.assertEqual(self.listed(node, "group=a"), (STAYING + tagged, "0-8191"))
        self.expect(call(node, "LOCK", "/raw/%%7B%s%%7D" % STAYING[0], b"{}"), 200)
        with node.connect() as conn:
            conn.send(make_request("GET", "/changes?initial=true&key=" + STAYING[0], None,
                                   AUTHORIZATION))
            self.assertIn(b'"key":"%s"' % STAYING[0].encode(), conn.read_until(b'"synced"'))
        self.set_map(node, [[0, 16383, "b"]])
        self.assertEqual(self.listed(node, "group=a"), ([], ""))

    def test_resp_refuses_what_is_not_this_groups(self):
        conn, key = self.resp(self.a[0]), OTHER[0]
        replies = conn.pipeline([("set", STAYING[0], 1), ("set", key, 1), ("get", key),
                                 ("incr", STAYING[0]), ("msetnx", STAYING[0], 1, key, 1),
                                 ("mget", *STAYING),
                                 ("mset", "{%s}x" % STAYING[0], 1, STAYING[0], 3)])
        self.assertEqual([replies[i] for i in (0, 3, 6)], ["OK", 2, "OK"])
        for reply in replies[1:3]:
            self.assert_moved(reply, key, "b")
        for reply in replies[4:6]:
            self.assertRegex(str(reply), "^CROSSSLOT ")
        replies = conn.pipeline([("multi",), ("set", key, 1), ("exec",)])
        self.assert_moved(replies[1], key, "b")
        self.assertRegex(str(replies[2]), "^EXECABORT ")
        replies = conn.pipeline([("multi",), *(("set", key, 4) for key in STAYING), ("exec",),
                                 ("get", STAYING[0])])
        self.assertRegex(str(replies[3]), "^CROSSSLOT ")
        self.assertEqual(replies[4], b"3")
        conn.pipeline([("multi",), ("incr", STAYING[0])])
        self.set_map(self.a[0], [[0, 16383, "b"]])
        self.assert_moved(conn.pipeline([("exec",)])[0], STAYING[0], "b")

    def test_the_cluster_commands(self):
        def member(group, node):
            host, port = node["resp"].split(":")
            node_id = hashlib.sha1(("%s/%s" % (group, node["url"])).encode()).hexdigest()
            return [host.encode(), int(port), node_id.encode(), []]

        conn = self.resp(self.a[0])
        members = {name: [member(name, node) for node in nodes]
                   for name, nodes in self.groups.items()}
        until(lambda: conn.call("cluster", "slots") == [
            [first, last, *members[name]] for first, last, name in HALVES], "all are healthy")
        own = members["a"][0]
        self.assertEqual(conn.call("cluster", "myid"), own[2])
        self.assertEqual(conn.call("cluster", "keyslot", "x{123456789}"), 0x31c3)
        self.assertIn(b"cluster_enabled:1\r\n", conn.call("info"))
        self.assertIn(b"cluster_known_nodes:5\r\ncluster_size:2\r\n", conn.call("cluster", "info"))
        until(lambda: b"%s %s:%d@0 myself,master - 0 0 1 connected 0-8191\n" % (
            own[2], own[0], own[1]) in conn.call("cluster", "nodes"), "this node is a master")
        self.assertEqual([(shard[1], len(shard[3])) for shard in conn.call("cluster", "shards")],
                         [([0, 8191], 2), ([8192, 16383], 3)])
        self.b[0].kill()
        try:
            until(lambda: str(conn.pipeline([("get", OTHER[0])])[0]).endswith(
                self.groups["b"][1]["resp"]) and conn.call("cluster", "slots")[1][2:] ==
                members["b"][1:], "the next node is the master")
        finally:
            self.b[0].start()

    def test_a_move_by_hand(self):
        a, b = self.a[0], self.b[0]
        self.expect(batch(a, [("put", key) for key in MOVING + STAYING], "?group=a"), 200)
        self.expect(put(b, OTHER[0]), 200)
        self.set_map(b, GIVEN)
        self.expect(put(b, MOVING[0]), 200)  # stands for a copy
        self.set_map(a, HALVES, "copying")
        self.expect(call(a, "DELETE", "/kv?prefix=%%7B%s%%7D" % STAYING[0]), 204)
        position = self.set_map(a, HALVES, "copying")
        above = max(position, call(b, "GET", "/cluster").json()["revision"]) + 2**32
        self.assertGreaterEqual(self.set_map(b, HALVES, "importing", above=above), above)

        answer = self.expect(call(a, "GET", "/kv/range?move=m1", token="mover"), 200)
        self.assertEqual(read_move_page(answer.body).puts, MOVING)
        self.assertEqual(answer.header("X-Varve-Slots"), "0-999")
        for token in ("user", "backup", "peer"):
            self.expect(call(a, "GET", "/kv/range?move=m1", token=token), 403)
        self.expect(call(a, "GET", "/kv/range?group=a", token="mover"), 403)
        self.expect(put(a, STAYING[0], token="mover"), 403)
        self.expect(put(b, MOVING[0], "?move=m1"), 400)
        self.expect(call(a, "GET", "/kv/range?move=m0", token="mover"), 409, "wrong_move")
        until(lambda: "scope" in self.map_of(b)["move"].get("progress", {}).get("problem", ""),
              "the map says why the move is stuck")
        self.assert_wrong_group(call(b, "GET", "/kv/" + MOVING[0]), MOVING[0], "a")
        self.assert_only(b, "b", OTHER[:1])
        for name, node in ("a", a), ("b", b):
            self.expect(call(node, "DELETE", "/kv?prefix=k&group=" + name), 503, "slot_moving")
            self.assertRaisesRegex(ReplyError, "^TRYAGAIN ", self.resp(node).call, "flushdb")
        self.expect(call(a, "DELETE", "/kv?prefix=%%7B%s%%7D" % MOVING[0]), 503, "slot_moving")
        self.expect(batch(a, [("delete", MOVING[1]), ("put", STAYING[1])], "?group=a"), 200)

        frozen = self.set_map(a, HALVES, "frozen")
        poll = call(a, "GET", "/changes?move=m1&since=%d" % position, token="mover")
        self.assertEqual(read_move_page(poll.body), ([], [MOVING[1]], b"", frozen))
        self.expect(call(a, "GET", "/kv/" + MOVING[0]), 200)
        holds, writer = figure(a, "holds"), self.resp(a)
        held = [self.pool.submit(put, a, MOVING[0]),
                self.pool.submit(writer.pipeline, [("set", STAYING[0], 1), ("set", MOVING[0], 1)]),
                self.pool.submit(call, a, "GET", "/kv/%s?wait=50" % MOVING[1])]
        until(lambda: figure(a, "holds") >= holds + 2, "both writes wait")
        self.assertEqual(self.resp(a).call("set", STAYING[1], 1), "OK")

        with a.connect() as conn:
            conn.send(make_request("GET", "/changes?group=a", None, AUTHORIZATION))
            self.assertIn(b"X-Varve-Slots: 0-8191\r\n", conn.read_until(b'"start"'))
            given = self.set_map(a, GIVEN, "given")
            conn.read_until(b'{"op":"end","code":"history_changed"}')
        self.expect(call(b, "GET", "/kv/" + MOVING[0]), 200)
        self.assertEqual(call(b, "GET", "/cluster/slots").json(),
                         {"groups": self.groups, "slots": GIVEN})
        self.assert_wrong_group(held[0].result(), MOVING[0], "b")
        self.assertEqual(held[1].result()[0], "OK")
        self.assert_moved(held[1].result()[1], MOVING[0], "b")
        self.assert_wrong_group(held[2].result(), MOVING[1], "b")
        gone = call(a, "GET", "/changes?wait=0&group=a&since=%d" % (given - 1))
        self.assertEqual(self.expect(gone, 410, "history_changed").json()["oldest_revision"], given)
        self.assert_only(a, "a", STAYING)
        until(lambda: "move" not in self.map_of(a), "a has deleted its keys")
        self.expect(call(a, "GET", "/changes?wait=0&group=a&since=%d" % given), 200)
        self.set_map(a, HALVES)
        self.assert_only(a, "a", STAYING)

    def assert_only(self, node, group, keys):
        """Every way to list the group's keys shows these."""
        conn, wanted = self.resp(node), [key.encode() for key in keys]
        self.assertEqual(self.listed(node, "group=" + group)[0], keys)
        self.assertEqual(self.listed(node, "reverse=true&group=" + group)[0], keys[::-1])
        self.assertEqual(call(node, "GET", "/kv/range?count_only=true&group=" + group).json()[
            "count"], len(keys))
        lines = call(node, "GET", "/kv/range?group=" + group, None,
                     [("Accept", "application/x-ndjson")]).body.splitlines()
        self.assertEqual([json.loads(line)["key"] for line in lines[:-1]], keys)
        self.assertEqual(conn.pipeline([("keys", "*"), ("scan", 0), ("dbsize",)]),
                         [wanted, [b"0", wanted], len(keys)])
        self.assertLessEqual(set(conn.pipeline([("randomkey",)] * 20)), set(wanted))

    @not_under_tsan("only its size differs")
    def test_many_foreign_keys_take_several_slices(self):
        node, tag = self.a[0], MOVING[0]
        for part in range(3):
            self.expect(call(node, "POST", "/kv/batch", {"ops": [
                {"op": "put", "key": "%s{%s}%d/%d" % (first, tag, part, i), "value": "x" * 3000}
                for first in "az" for i in range(400)]}), 200)
        self.expect(batch(node, [("put", key) for key in STAYING], "?group=a"), 200)
        self.assert_pages_of_a_move_end_early(node)
        self.set_map(node, GIVEN)
        self.assert_only(node, "a", STAYING)

    def assert_pages_of_a_move_end_early(self, node):
        """Otherwise one page could read a whole group, for longer than any client waits."""
        self.set_map(node, HALVES, "copying", slots=[1000, 8191])
        pages = []
        while not pages or pages[-1].last_key:
            after = base64.urlsafe_b64encode(pages[-1].last_key).decode() if pages else ""
            answer = call(node, "GET", "/kv/range?move=m1&after64=" + after, token="mover")
            pages.append(read_move_page(self.expect(answer, 200).body))
        self.assertGreater(len(pages), 1)
        self.assertEqual([key for page in pages for key in page.puts], STAYING)

    def test_a_write_is_checked_against_the_map_of_its_commit(self):
        """The map changes under the writers, and no write lands after their slot has gone."""
        a = self.a[0]

        def write_until_refused(write):
            revisions = [0]
            while (answer := write()).status == 200:
                revisions.append(answer.json()["revision"])
            self.expect(answer, 421)
            return max(revisions)

        def count_until_refused(conn):
            count = 0
            while isinstance(reply := conn.pipeline([("incr", "{%s}n" % MOVING[0])])[0], int):
                count += 1
                self.assertEqual(reply, count)
            self.assert_moved(reply, MOVING[0], "b")
            return count

        writers = [self.pool.submit(write_until_refused, write) for write in (
            lambda: call(a, "PUT", "/kv/" + MOVING[0], {"value": ""}),
            lambda: batch(a, [("put", MOVING[0])]), lambda: batch(a, [("put", MOVING[1])]))]
        counter = self.pool.submit(count_until_refused, self.resp(a))
        for _ in range(3):
            self.set_map(a, HALVES)
        given = self.set_map(a, GIVEN)
        self.assertLess(max(writer.result() for writer in writers), given)
        count = counter.result()
        self.set_map(a, HALVES)
        self.assertEqual(int(self.resp(a).call("get", "{%s}n" % MOVING[0]) or 0), count)

    def test_a_node_that_is_behind_does_not_go_by_its_old_map(self):
        """Requests reach a stopped node, while their key is given away and deleted."""
        a, behind, key = self.a[0], self.a[1], MOVING[0]
        self.expect(put(a, key), 200)
        until(lambda: call(behind, "GET", "/kv/" + key).status == 200, "it has the key")
        requests = [("GET", "/kv/" + key, None), ("GET", "/kv/range?prefix=%%7B%s%%7D" % key, None),
                    ("POST", "/kv/batch", {"ops": [{"op": "get", "key": key}]}),
                    ("GET", "/changes?wait=0&key=" + key, None),
                    ("PUT", "/kv/" + key, {"value": ""})]
        conns, commands = [behind.connect() for _ in requests], self.resp(behind)
        behind.signal(signal.SIGSTOP)
        try:
            for _ in range(5):  # it takes the node some syncs to catch up
                self.set_map(a, HALVES)
            self.set_map(a, GIVEN, "given")
            self.set_map(self.b[0], GIVEN)
            until(lambda: "move" not in self.map_of(a), "a has deleted its keys")
            for conn, request in zip(conns, requests):
                self.addCleanup(conn.close)
                conn.send(make_request(*request, AUTHORIZATION))
            commands.send(pack("get", key))
        finally:
            behind.signal(signal.SIGCONT)
        for conn in conns:
            with contextlib.suppress(ClosedError, ConnectionError):  # it was idle for too long
                self.assertIn(conn.response().status, (421, 503))
        self.assertRegex(str(commands.reply(raises=False)), "^(MOVED|TRYAGAIN) ")
        until(lambda: call(behind, "GET", "/kv/" + key).status == 421, "it has settled its write")

    def test_the_newest_claim_replaces_a_hint(self):
        groups = self.groups | {"c": [{"url": self.site.groups[0].machines[0].free_url()}]}
        tag = call(self.a[0], "GET", "/cluster/slots").header("ETag")
        stale = {"groups": groups, "slots": [HALVES[0], [8192, 16383, "c"]]}
        self.expect(call(self.a[0], "PUT", "/admin/cluster/slots", stale, [("If-Match", tag)]), 200)
        until(lambda: put(self.a[0], OTHER[0]).json()["group"] == "b", "b's claim is seen")
        until(lambda: figure(self.a[0], "groups_down") == 1, "c is found to be down")
        self.assertEqual(call(self.a[0], "GET", "/cluster/slots").json(), stale)

    def test_the_target_takes_only_what_was_given_with_its_id(self):
        self.set_map(self.a[0], GIVEN, "given", id="m0")
        self.set_map(self.b[0], HALVES, "importing")
        self.assert_wrong_group(put(self.b[0], MOVING[0]), MOVING[0], "a")
        until(lambda: "move" not in self.map_of(self.b[0]), "b drops its move")
        self.assertEqual(self.map_of(self.b[0])["slots"], HALVES)
        self.set_map(self.a[0], GIVEN, "given")
        self.set_map(self.b[0], HALVES, "importing")
        until(lambda: self.map_of(self.b[0])["slots"] == GIVEN, "b takes them")

    @unittest.skipIf(budget_choose(True, False, False), "waits for timeouts")
    def test_waits_end(self):
        def is_refused(node, freezes):
            """False if the node was slow, or the slots were thawed first."""
            if freezes:
                self.set_map(self.a[0], HALVES, "frozen")
            command = self.pool.submit(self.resp(node).pipeline, [("set", MOVING[0], 1)])
            answer = put(node, MOVING[0])
            return (str(command.result()[0]).startswith("TRYAGAIN slot") and
                    answer.json().get("code") == "slot_moving" and
                    answer.header("Retry-After") == "1")

        until(lambda: is_refused(self.a[1], True), "a write to a frozen slot is refused")
        self.expect(put(self.a[0], MOVING[0]), 200)
        self.assertEqual(self.map_of(self.a[0])["move"]["phase"], "copying")

        self.set_map(self.b[0], HALVES, "importing")
        for node in self.a:
            node.signal(signal.SIGSTOP)
        try:
            until(lambda: is_refused(self.b[1], False), "b does not guess whose the slot is")
        finally:
            for node in self.a:
                node.signal(signal.SIGCONT)
        for node in self.a:
            node.wait_ready()

    @unittest.skipIf(budget_choose(True, False, False), "waits for timeouts")
    def test_a_move_that_the_target_lacks_is_aborted(self):
        self.set_map(self.a[0], HALVES, "copying")
        until(lambda: "move" not in self.map_of(self.a[0]), "a drops the move")
        self.assertEqual(self.map_of(self.a[0])["slots"], HALVES)

    def test_the_map_is_in_restarted_and_fetched_stores(self):
        self.expect(put(self.a[0], MOVING[0]), 200)
        self.set_map(self.a[0], GIVEN, "given")
        for empties in False, True:
            self.a[1].kill()
            if empties:
                self.a[1].delete_data()
            self.a[1].start()
            self.assert_wrong_group(call(self.a[1], "GET", "/kv/%s?consistency=stale" % MOVING[0]),
                                    MOVING[0], "b")
