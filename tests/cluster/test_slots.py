"""Two groups: the map, what each refuses on both ports, and the phases of a move. These tests set
them by hand: the nodes' token lacks the scope `peer`, so they cannot drive a move.

The group a has the lower half of the slots, and b the upper half. A move takes the slots 0 to 999
from a to b; "Moves" in src/shards/README.md has its phases. The requests here forbid forwarding,
which test_forward.py covers.
"""

import base64
import collections
import concurrent.futures
import contextlib
import hashlib
import itertools
import json
import signal
import struct
import unittest
from urllib.parse import quote

import pytest

from cluster import LONG_TIMEOUTS, SLOTS, open_site, slot_of, start_groups
from harness import ACCEPT_NDJSON, RAW, budget_choose, not_under_tsan, until
from http_client import ClosedError, make_request
from resp import ReplyError, pack
from tokens import bearer_token, token_lines, write_private

pytestmark = pytest.mark.concurrent

# There is a token for each of these lists of scopes.
ALL_SCOPES = "read,write,admin"
SCOPES = (ALL_SCOPES, "admin", "read,write", "read,admin", "peer")

# The runs of a map: first slot, last slot, owner.
HALVES = [[0, 8191, "a"], [8192, SLOTS - 1, "b"]]
AFTER_MOVE = [[0, 999, "b"], [1000, 8191, "a"], [8192, SLOTS - 1, "b"]]
ALL_IN_B = [[0, SLOTS - 1, "b"]]
MOVE = {"id": "m1", "slots": [0, 999], "from": "a", "to": "b"}


def two_keys_in_slots(first, last):
    keys = ("k%d" % i for i in itertools.count())
    return sorted(itertools.islice((key for key in keys if first <= slot_of(key) <= last), 2))


MOVING_KEYS, KEYS_OF_A, KEYS_OF_B = (
    two_keys_in_slots(first, last) for first, last, _ in AFTER_MOVE
)


def token_with(scopes):
    """The text of the token, which is also its name."""
    return "token-" + scopes.replace(",", "-")


def without_forwarding(scopes=ALL_SCOPES):
    return [*bearer_token(token_with(scopes)), ("X-Varve-Forward", "no")]


def request(node, method, target, body=None, headers=(), scopes=ALL_SCOPES):
    """Sends a request that the node must not forward, with a token that has these scopes."""
    return node.request(method, target, body, [*without_forwarding(scopes), *headers])


def put(node, key, query="", **options):
    return request(node, "PUT", "/kv/" + key + query, b"text", RAW, **options)


def batch(node, ops, query=""):
    """Each operation is (kind, key)."""
    return request(
        node,
        "POST",
        "/kv/batch" + query,
        {
            "ops": [
                {"op": op, "key": key} | ({"value": ""} if op == "put" else {}) for op, key in ops
            ]
        },
    )


def tag_of(key):
    """{KEY}, for a URL. All keys that contain this tag have the slot of `key`."""
    return quote("{%s}" % key)


MovePage = collections.namedtuple("MovePage", "puts deletes last_key revision")


def read_move_page(body):
    """See src/shards/move_page.h. It takes keys and values of less than 128 bytes."""
    footer, count_bytes, kind_put = struct.Struct("<IQQ"), 4, 1
    key_size, _, revision = footer.unpack(body[-footer.size :])
    page, at = MovePage([], [], body[-footer.size - key_size : -footer.size], revision), count_bytes
    for _ in range(int.from_bytes(body[:count_bytes], "little")):
        # Its kind, the key's length and the key. A put also has the value's length and the value.
        is_put, key = body[at] == kind_put, body[at + 2 : at + 2 + body[at + 1]]
        (page.puts if is_put else page.deletes).append(key.decode())
        at += 2 + len(key)
        at += 1 + body[at] if is_put else 0
    return page


def revision_of(node):
    return request(node, "GET", "/cluster").json()["revision"]


@pytest.mark.races_timer
class Groups(unittest.TestCase):
    """`a` and `b` are the lists of the groups' nodes. Requests to a[1] and b[1] time out soon, and
    those to the others never."""

    @classmethod
    def setUpClass(cls):
        cls.site = open_site(cls)
        files = {name: cls.site.dir + "/" + name for name in ("token_file", "peer_token_file")}
        write_private(
            files["token_file"],
            token_lines({token_with(scopes): (scopes, token_with(scopes)) for scopes in SCOPES}),
        )
        write_private(files["peer_token_file"], token_with("read,admin"))

        # The group b has to survive the loss of a node.
        groups = [
            cls.site.group(name, nodes, **LONG_TIMEOUTS, **files)
            for name, nodes in (("a", 2), ("b", 3))
        ]
        cls.a, cls.b = (group.nodes for group in groups)
        for group in groups:
            group.nodes[1].settings["cluster_timeout"] = "2s"
        start_groups(groups)

        cls.groups = {
            group.name: [
                {"url": node.url, "resp": "%s:%d" % (node.machine.host_name, node.resp_port)}
                for node in group.nodes
            ]
            for group in groups
        }
        cls.pool = concurrent.futures.ThreadPoolExecutor(4)
        cls.addClassCleanup(cls.pool.shutdown)

        # A map cannot be removed, so these are asked before the first test.
        cls.statuses_before_first_map = {
            target: request(cls.a[0], "GET", target, scopes=scopes).status
            for target, scopes in (
                ("/cluster/slots", ALL_SCOPES),
                ("/kv/range", ALL_SCOPES),
                ("/kv/range?group=a", ALL_SCOPES),
                ("/kv/range?move=m1", "peer"),
            )
        }

    @classmethod
    def tearDownClass(cls):
        for group in cls.site.groups:
            group.stop()

    def setUp(self):
        for name, node in ("a", self.a[0]), ("b", self.b[0]):
            self.set_map(node, HALVES)
            self.expect(request(node, "DELETE", "/kv?start=%00&end=%ff&group=" + name), 204)

    def expect(self, answer, status, code=None):
        self.assertEqual(answer.status, status, answer)
        if code:
            self.assertEqual(answer.json()["code"], code)
        return answer

    def set_map(self, node, slots, /, phase=None, **move):
        """Sets the map of the node's group, which has MOVE if there is a `phase`. Returns the
        revision. Tries again if a node has just changed the map."""
        body = {"groups": self.groups, "slots": slots}
        body |= {"move": MOVE | {"phase": phase} | move} if phase else {}
        for _ in range(5):
            etag = self.etag_of_map(node)
            answer = self.put_map(
                node, body, [("If-Match", etag) if etag else ("If-None-Match", "*")]
            )
            if answer.status != 412:
                break
        return self.expect(answer, 200).json()["revision"]

    @staticmethod
    def put_map(node, body, headers, **options):
        return request(node, "PUT", "/admin/cluster/slots", body, headers, **options)

    @staticmethod
    def etag_of_map(node):
        return request(node, "GET", "/cluster/slots").header("ETag")

    def map_of(self, node):
        return self.expect(request(node, "GET", "/cluster/slots"), 200).json()

    def resp(self, node):
        conn = node.resp(anonymous=True)
        self.addCleanup(conn.close)
        conn.call("auth", token_with(ALL_SCOPES))
        return conn

    def keys_and_slots(self, node, query):
        """The keys of a page, and the slots that its response says it covers."""
        answer = self.expect(request(node, "GET", "/kv/range?" + query), 200)
        return [item["key"] for item in answer.json()["items"]], answer.header("X-Varve-Slots")

    def assert_moved(self, reply, key, to):
        self.assertIn(
            str(reply), ["MOVED %d %s" % (slot_of(key), node["resp"]) for node in self.groups[to]]
        )

    def assert_wrong_group(self, answer, key, owner):
        problem = self.expect(answer, 421, "wrong_group").json()
        self.assertEqual((problem["slot"], problem["group"]), (slot_of(key), owner))
        self.assertCountEqual(problem["urls"], [node["url"] for node in self.groups[owner]])

    def assert_every_listing_shows_only(self, node, group, keys):
        conn, wanted = self.resp(node), [key.encode() for key in keys]
        self.assertEqual(self.keys_and_slots(node, "group=" + group)[0], keys)
        self.assertEqual(self.keys_and_slots(node, "reverse=true&group=" + group)[0], keys[::-1])
        counted = request(node, "GET", "/kv/range?count_only=true&group=" + group)
        self.assertEqual(counted.json()["count"], len(keys))
        stream = request(node, "GET", "/kv/range?group=" + group, headers=ACCEPT_NDJSON)
        self.assertEqual([json.loads(line)["key"] for line in stream.body.splitlines()[:-1]], keys)
        self.assertEqual(
            conn.pipeline([("keys", "*"), ("scan", 0), ("dbsize",)]),
            [wanted, [b"0", wanted], len(keys)],
        )
        self.assertLessEqual(set(conn.pipeline([("randomkey",)] * 20)), set(wanted))

    # The map

    def test_without_a_map_a_cluster_serves_all_keys_and_knows_no_group_or_move(self):
        self.assertEqual(
            self.statuses_before_first_map,
            {
                "/cluster/slots": 404,
                "/kv/range": 200,
                "/kv/range?group=a": 400,
                "/kv/range?move=m1": 409,
            },
        )

    def test_the_map_is_read_with_an_etag_and_without_the_scope_read(self):
        answer = self.expect(request(self.a[0], "GET", "/cluster/slots", scopes="admin"), 200)

        self.assertEqual(answer.json(), {"groups": self.groups, "slots": HALVES})
        unless_changed = [("If-None-Match", answer.header("ETag"))]
        self.expect(request(self.a[0], "GET", "/cluster/slots", headers=unless_changed), 304)

    def test_the_map_is_replaced_only_by_a_valid_one_with_the_current_etag(self):
        node, valid = self.a[0], {"groups": self.groups, "slots": HALVES}
        current = [("If-Match", self.etag_of_map(node))]

        for name, body, headers, status in [
            ("no condition", valid, [], 428),
            ("a condition that any map meets", valid, [("If-Match", "*")], 428),
            ("as the first map", valid, [("If-None-Match", "*")], 412),
            ("another ETag", valid, [("If-Match", '"0"')], 412),
            ("an unknown field", valid | {"moves": MOVE}, current, 400),
            ("slots without an owner", valid | {"slots": HALVES[:1]}, current, 400),
            (
                "without the own group",
                {"groups": {"b": self.groups["b"]}, "slots": ALL_IN_B},
                current,
                400,
            ),
            (
                "a target's phase at the source",
                valid | {"move": MOVE | {"phase": "importing"}},
                current,
                400,
            ),
        ]:
            with self.subTest(name):
                self.expect(self.put_map(node, body, headers), status)

    def test_the_map_is_replaced_only_by_a_token_with_both_write_and_admin(self):
        node, valid = self.a[0], {"groups": self.groups, "slots": HALVES}
        current = [("If-Match", self.etag_of_map(node))]

        for scopes in ("read,write", "read,admin"):
            with self.subTest(scopes):
                self.expect(self.put_map(node, valid, current, scopes=scopes), 403)

    def test_the_map_is_replaced_by_only_one_of_four_concurrent_requests(self):
        node, valid = self.a[0], {"groups": self.groups, "slots": HALVES}
        current = [("If-Match", self.etag_of_map(node))]

        statuses = self.pool.map(lambda _: self.put_map(node, valid, current).status, range(4))

        self.assertEqual(sorted(statuses), [200, 412, 412, 412])

    def test_the_redis_address_of_each_node_is_published_for_the_map(self):
        def view():
            return request(self.a[0], "GET", "/cluster").json()

        addresses = [node["resp"] for node in self.groups["a"]]

        self.assertEqual(view()["resp"], addresses[0])
        until(
            lambda: [node.get("resp") for node in view()["nodes"]] == addresses,
            "all ports are listed",
        )

    def test_the_map_survives_a_restart_and_comes_along_with_a_fetched_store(self):
        """A stale read passes no barrier, so it shows which map the node has."""
        key, node = MOVING_KEYS[0], self.a[1]
        self.expect(put(self.a[0], key), 200)
        self.set_map(self.a[0], AFTER_MOVE, phase="given")

        for has_lost_its_store in False, True:
            with self.subTest(has_lost_its_store=has_lost_its_store):
                node.kill()
                if has_lost_its_store:
                    node.delete_data()
                node.start()

                answer = request(node, "GET", "/kv/%s?consistency=stale" % key)
                self.assert_wrong_group(answer, key, owner="b")

    def test_the_newest_claim_replaces_a_wrong_hint_only_in_memory(self):
        """A group's map is only a hint about the others. Here that of a gives the slots of b to a
        group c, which does not run. Its nodes learn the truth from the map of b."""
        node = self.a[0]
        wrong = {
            "groups": self.groups | {"c": [{"url": node.machine.free_url()}]},
            "slots": [HALVES[0], [8192, SLOTS - 1, "c"]],
        }

        self.expect(self.put_map(node, wrong, [("If-Match", self.etag_of_map(node))]), 200)

        until(lambda: put(node, KEYS_OF_B[0]).json()["group"] == "b", "refusals name b")
        until(lambda: node.cluster_stats()["groups_down"] == 1, "c is found to be down")
        self.assertEqual(self.map_of(node), wrong)

    # HTTP

    @contextlib.contextmanager
    def assert_commits_nothing(self, node):
        revision = revision_of(node)
        yield
        self.assertEqual(revision_of(node), revision)

    def test_http_refuses_each_request_for_a_key_of_another_group_and_names_that(self):
        """The requests forbid forwarding."""
        a, key = self.a[0], KEYS_OF_B[0]

        with self.assert_commits_nothing(a):
            answers = {
                "put": put(a, key),
                "put that names a": put(a, key, "?group=a"),
                "raw put": request(a, "PUT", "/raw/" + key, b""),
                "batch": batch(a, [("put", key)]),
                "batch with both groups' keys": batch(
                    a, [("put", KEYS_OF_A[0]), ("get", key)], "?group=a"
                ),
                "delete": request(a, "DELETE", "/kv/" + key),
                "range deletion": request(a, "DELETE", "/kv?prefix=" + tag_of(key)),
                "range": request(a, "GET", "/kv/range?prefix=x" + tag_of(key)),
            }
            answers |= {
                target: request(a, "GET", target % key)
                for target in (
                    "/kv/%s",
                    "/kv/%s?consistency=stale",
                    "/kv/%s?wait=5",
                    "/raw/%s",
                    "/changes?key=%s",
                )
            }

        for name, answer in answers.items():
            with self.subTest(name):
                self.assert_wrong_group(answer, key, owner="b")

    def test_http_refuses_a_batch_with_several_slots_that_names_no_group(self):
        a = self.a[0]
        for name, keys in (
            ("both are its own", KEYS_OF_A),
            ("the first is foreign", [KEYS_OF_B[0], KEYS_OF_A[0]]),
            ("the last is foreign", [KEYS_OF_A[0], KEYS_OF_B[0]]),
        ):
            with self.subTest(name), self.assert_commits_nothing(a):
                self.expect(batch(a, [("put", key) for key in keys]), 400, "cross_slot")

    def test_http_refuses_a_range_that_may_span_groups_and_names_no_group(self):
        """The requests forbid forwarding. Only a prefix with a whole {tag} lies in one slot."""
        a = self.a[0]
        for name, method, target in [
            ("all keys", "GET", "/kv/range"),
            ("a tag without its end", "GET", "/kv/range?prefix=" + quote("{k")),
            ("an empty tag", "GET", "/kv/range?prefix=" + quote("{}k}")),
            ("two tags", "GET", "/kv/range?start=%s&end=%s" % (tag_of("a"), tag_of("b"))),
            ("a count", "GET", "/kv/range?count_only=true"),
            ("all changes", "GET", "/changes"),
            ("a deletion", "DELETE", "/kv?prefix=k"),
        ]:
            with self.subTest(name), self.assert_commits_nothing(a):
                problem = self.expect(request(a, method, target), 400, "needs_group").json()
                self.assertEqual(problem["group"], "a")

    def test_http_refuses_the_name_of_another_group_or_an_empty_one(self):
        """The requests forbid forwarding."""
        a, key = self.a[0], KEYS_OF_B[0]

        with self.assert_commits_nothing(a):
            self.assertEqual(self.expect(put(a, key, "?group=b"), 421).json()["group"], "b")
            self.expect(put(a, key, "?group="), 400, "invalid_parameter")

    def test_forwarding_uses_the_clients_token(self):
        """The nodes' own token has the scopes read and admin, so it could not delete."""
        delete = {"ops": [{"op": "delete", "key": KEYS_OF_B[0]}]}

        for scopes, status in ("read,write", 200), ("read,admin", 403):
            with self.subTest(scopes):
                answer = self.a[0].request(
                    "POST", "/kv/batch", delete, bearer_token(token_with(scopes))
                )

                self.expect(answer, status)

    def test_forwarded_requests_that_are_meant_for_another_group_are_refused(self):
        """A forwarding node names the group in X-Varve-Group, since an address may be reused."""
        answer = request(self.a[0], "GET", "/kv/" + KEYS_OF_A[0], headers=[("X-Varve-Group", "b")])

        self.expect(answer, 503, "group_unavailable")

    def test_tags_allow_batches_ranges_and_locks_without_the_name_of_a_group(self):
        """All keys with the same {tag} have one slot, which a page names in X-Varve-Slots."""
        a, key = self.a[0], KEYS_OF_A[0]
        tagged = ["{%s}%d" % (key, i) for i in range(3)]
        two_with_tag = "prefix=%s&limit=2" % tag_of(key)

        self.expect(batch(a, [("put", one) for one in tagged]), 200)

        self.assertEqual(
            self.keys_and_slots(a, two_with_tag),
            (tagged[:2], "%d-%d" % (slot_of(key), slot_of(key))),
        )
        cursor = request(a, "GET", "/kv/range?" + two_with_tag).json()["next_cursor"]
        self.assertEqual(self.keys_and_slots(a, two_with_tag + "&cursor=" + cursor)[0], tagged[2:])
        self.assertEqual(self.keys_and_slots(a, two_with_tag + "&after=~")[0], [])  # "~" > "{"
        self.expect(request(a, "LOCK", "/raw/" + tag_of(key), b"{}"), 200)

    def test_the_name_of_a_group_allows_batches_and_ranges_over_all_slots_that_it_has(self):
        a = self.a[0]
        keys = KEYS_OF_A + ["{%s}%d" % (KEYS_OF_A[0], i) for i in range(3)]

        self.expect(batch(a, [("put", key) for key in keys], "?group=a"), 200)

        self.assertEqual(self.keys_and_slots(a, "group=a"), (keys, "0-8191"))  # the lower half

        # Without slots it shows no keys, although its store still has them.
        self.set_map(a, ALL_IN_B)
        self.assertEqual(self.keys_and_slots(a, "group=a"), ([], ""))

    def test_the_changes_of_one_key_need_neither_a_tag_nor_the_name_of_a_group(self):
        a, key = self.a[0], KEYS_OF_A[0]
        self.expect(put(a, key), 200)

        with a.connect() as conn:
            conn.send(
                make_request(
                    "GET", "/changes?initial=true&key=" + key, headers=without_forwarding()
                )
            )

            self.assertIn(b'"key":"%s"' % key.encode(), conn.read_until(b'"synced"'))

    # The Redis port

    def test_resp_refuses_only_those_commands_of_a_pipeline_with_foreign_or_mixed_slots(self):
        own, foreign = KEYS_OF_A[0], KEYS_OF_B[0]
        conn = self.resp(self.a[0])

        set_own, set_foreign, get_foreign, incr_own, two_groups, two_slots, one_slot = (
            conn.pipeline(
                [
                    ("set", own, 1),
                    ("set", foreign, 1),
                    ("get", foreign),
                    ("incr", own),
                    ("msetnx", own, 1, foreign, 1),
                    ("mget", *KEYS_OF_A),
                    ("mset", "{%s}x" % own, 1, own, 3),
                ]
            )
        )

        self.assertEqual((set_own, incr_own, one_slot), ("OK", 2, "OK"))
        self.assertEqual(conn.call("get", own), b"3")
        for reply in set_foreign, get_foreign:
            self.assert_moved(reply, foreign, to="b")
        for reply in two_groups, two_slots:
            self.assertRegex(str(reply), "^CROSSSLOT ")

    def test_resp_aborts_a_transaction_with_a_key_of_another_group(self):
        conn = self.resp(self.a[0])

        _, queued, executed = conn.pipeline([("multi",), ("set", KEYS_OF_B[0], 1), ("exec",)])

        self.assert_moved(queued, KEYS_OF_B[0], to="b")
        self.assertRegex(str(executed), "^EXECABORT ")

    def test_resp_refuses_a_transaction_with_two_slots_and_writes_nothing(self):
        conn, (first, second) = self.resp(self.a[0]), KEYS_OF_A
        conn.call("set", first, "old")

        *_, executed, value = conn.pipeline(
            [("multi",), ("set", first, "new"), ("set", second, "new"), ("exec",), ("get", first)]
        )

        self.assertRegex(str(executed), "^CROSSSLOT ")
        self.assertEqual(value, b"old")

    def test_resp_redirects_a_transaction_whose_slot_has_moved_before_exec(self):
        conn = self.resp(self.a[0])
        conn.pipeline([("multi",), ("incr", KEYS_OF_A[0])])

        self.set_map(self.a[0], ALL_IN_B)

        (executed,) = conn.pipeline([("exec",)])
        self.assert_moved(executed, KEYS_OF_A[0], to="b")

    def redis_nodes(self, group):
        """The group's nodes as CLUSTER SLOTS lists them: host, port, id, and no further data."""

        def describe(node):
            host, port = node["resp"].split(":")
            node_id = hashlib.sha1(("%s/%s" % (group, node["url"])).encode()).hexdigest()
            return [host.encode(), int(port), node_id.encode(), []]

        return [describe(node) for node in self.groups[group]]

    def wait_until_cluster_slots_lists_all_nodes(self, conn):
        until(
            lambda: (
                conn.call("cluster", "slots")
                == [[first, last, *self.redis_nodes(name)] for first, last, name in HALVES]
            ),
            "all are healthy",
        )

    def test_the_cluster_commands_describe_the_groups_as_shards_of_a_redis_cluster(self):
        conn = self.resp(self.a[0])
        host, port, own_id, _ = self.redis_nodes("a")[0]

        self.wait_until_cluster_slots_lists_all_nodes(conn)

        self.assertEqual(conn.call("cluster", "myid"), own_id)
        # This is the test value of CRC16 in the specification of Redis Cluster.
        self.assertEqual(conn.call("cluster", "keyslot", "x{123456789}"), 0x31C3)
        self.assertIn(b"cluster_enabled:1\r\n", conn.call("info"))
        self.assertIn(
            b"cluster_known_nodes:%d\r\ncluster_size:%d\r\n"
            % (len(self.a + self.b), len(self.groups)),
            conn.call("cluster", "info"),
        )
        # The fields are: id, address, flags, master, ping, pong, epoch, link state and slots.
        own_line = b"%s %s:%d@0 myself,master - 0 0 1 connected 0-8191\n" % (own_id, host, port)
        until(lambda: own_line in conn.call("cluster", "nodes"), "this node is a master")
        shards = [(slots, len(nodes)) for _, slots, _, nodes in conn.call("cluster", "shards")]
        self.assertEqual(shards, [([0, 8191], len(self.a)), ([8192, SLOTS - 1], len(self.b))])

    def test_the_cluster_commands_and_moved_name_the_next_node_when_a_master_dies(self):
        """Clients of Redis Cluster use the first node of a group, and call it the master."""

        def names_only_the_other_nodes_of_b():
            (moved,) = conn.pipeline([("get", KEYS_OF_B[0])])
            _, (_, _, *nodes_of_b) = conn.call("cluster", "slots")
            return (
                str(moved).endswith(self.groups["b"][1]["resp"])
                and nodes_of_b == self.redis_nodes("b")[1:]
            )

        conn = self.resp(self.a[0])
        self.wait_until_cluster_slots_lists_all_nodes(conn)

        self.b[0].kill()
        self.addCleanup(self.b[0].start)

        until(names_only_the_other_nodes_of_b, "the next node is the master")

    # Moves

    def test_a_move_by_hand_has_one_owner_in_each_phase_and_leaves_no_key_behind(self):
        """The test takes the place of the node that drives a move of the MOVING_KEYS from a to b.
        The steps build on each other, and each has its own checks."""
        a, b = self.a[0], self.b[0]
        self.expect(batch(a, [("put", key) for key in MOVING_KEYS + KEYS_OF_A], "?group=a"), 200)
        self.expect(put(b, KEYS_OF_B[0]), 200)
        self.set_map(b, AFTER_MOVE)
        self.expect(put(b, MOVING_KEYS[0]), 200)  # stands for the driver's copy

        began_at = self.begin_move(a, b)
        self.check_that_only_a_peer_reads_the_moving_keys_and_only_with_the_moves_id(a, b)
        self.check_that_the_target_hides_its_copies(b)
        self.check_that_no_range_deletion_reaches_the_moving_slots(a, b)
        self.check_that_a_freeze_ends_the_changes_of_the_moving_slots(a, since=began_at)
        held = self.check_that_frozen_slots_serve_reads_and_hold_writes(a)
        given_at = self.check_that_giving_the_slots_ends_subscribers_and_the_target_takes_them(a, b)
        self.check_that_the_held_requests_are_sent_to_the_target(*held)
        self.check_that_the_source_hides_and_then_deletes_the_moved_keys(a, given_at)

    def begin_move(self, a, b):
        """Returns the source's revision, from which on the driver would read its changes."""
        self.set_map(a, HALVES, phase="copying")
        # A range within a slot that stays may still be deleted.
        self.expect(request(a, "DELETE", "/kv?prefix=" + tag_of(KEYS_OF_A[0])), 204)
        began_at = self.set_map(a, HALVES, phase="copying")

        # The target raises its revision, so that a moved key's never falls. varve adds 2^32.
        above = max(began_at, revision_of(b)) + 2**32
        self.assertGreaterEqual(self.set_map(b, HALVES, phase="importing", above=above), above)
        return began_at

    def check_that_only_a_peer_reads_the_moving_keys_and_only_with_the_moves_id(self, a, b):
        answer = self.expect(request(a, "GET", "/kv/range?move=m1", scopes="peer"), 200)
        self.assertEqual(read_move_page(answer.body).puts, MOVING_KEYS)
        self.assertEqual(answer.header("X-Varve-Slots"), "%d-%d" % tuple(MOVE["slots"]))

        for scopes in ("read,write", "read,admin", "admin"):
            self.expect(request(a, "GET", "/kv/range?move=m1", scopes=scopes), 403)
        self.expect(request(a, "GET", "/kv/range?move=m0", scopes="peer"), 409, "wrong_move")

        # A peer can do nothing else with keys, and nobody writes on behalf of a move.
        self.expect(request(a, "GET", "/kv/range?group=a", scopes="peer"), 403)
        self.expect(put(a, KEYS_OF_A[0], scopes="peer"), 403)
        self.expect(put(b, MOVING_KEYS[0], "?move=m1"), 400)

        until(
            lambda: "scope" in self.map_of(b)["move"].get("progress", {}).get("problem", ""),
            "the map says that the nodes' own token cannot drive the move",
        )

    def check_that_the_target_hides_its_copies(self, b):
        key = MOVING_KEYS[0]
        self.assert_wrong_group(request(b, "GET", "/kv/" + key), key, owner="a")
        self.assert_every_listing_shows_only(b, "b", KEYS_OF_B[:1])

    def check_that_no_range_deletion_reaches_the_moving_slots(self, a, b):
        """At the source it would not be copied, and at the target it would hit the copies."""
        for name, node in ("a", a), ("b", b):
            self.expect(request(node, "DELETE", "/kv?prefix=k&group=" + name), 503, "slot_moving")
            self.assertRaisesRegex(ReplyError, "^TRYAGAIN ", self.resp(node).call, "flushdb")
        self.expect(
            request(a, "DELETE", "/kv?prefix=" + tag_of(MOVING_KEYS[0])), 503, "slot_moving"
        )

    def check_that_a_freeze_ends_the_changes_of_the_moving_slots(self, a, since):
        self.expect(batch(a, [("delete", MOVING_KEYS[1]), ("put", KEYS_OF_A[1])], "?group=a"), 200)

        frozen_at = self.set_map(a, HALVES, phase="frozen")

        changes = request(a, "GET", "/changes?move=m1&since=%d" % since, scopes="peer")
        self.assertEqual(
            read_move_page(changes.body),
            MovePage(puts=[], deletes=[MOVING_KEYS[1]], last_key=b"", revision=frozen_at),
        )

    def check_that_frozen_slots_serve_reads_and_hold_writes(self, a):
        """Returns the futures of a put, a pipeline and a waiting read."""
        self.expect(request(a, "GET", "/kv/" + MOVING_KEYS[0]), 200)
        holds, writer = a.cluster_stats()["holds"], self.resp(a)

        held = [
            self.pool.submit(put, a, MOVING_KEYS[0]),
            self.pool.submit(
                writer.pipeline, [("set", KEYS_OF_A[0], 1), ("set", MOVING_KEYS[0], 1)]
            ),
            self.pool.submit(request, a, "GET", "/kv/%s?wait=50" % MOVING_KEYS[1]),
        ]

        until(lambda: a.cluster_stats()["holds"] >= holds + 2, "both writes wait")
        self.assertEqual(self.resp(a).call("set", KEYS_OF_A[1], 1), "OK")  # other slots continue
        return held

    def check_that_giving_the_slots_ends_subscribers_and_the_target_takes_them(self, a, b):
        """Returns the source's revision at which it has given them."""
        with a.connect() as conn:
            conn.send(make_request("GET", "/changes?group=a", headers=without_forwarding()))
            self.assertIn(b"X-Varve-Slots: 0-8191\r\n", conn.read_until(b'"start"'))

            given_at = self.set_map(a, AFTER_MOVE, phase="given")

            conn.read_until(b'{"op":"end","code":"history_changed"}')
        self.expect(request(b, "GET", "/kv/" + MOVING_KEYS[0]), 200)
        self.assertEqual(self.map_of(b), {"groups": self.groups, "slots": AFTER_MOVE})
        return given_at

    def check_that_the_held_requests_are_sent_to_the_target(self, http_put, pipeline, waiting_read):
        self.assert_wrong_group(http_put.result(), MOVING_KEYS[0], owner="b")
        set_staying, set_moving = pipeline.result()
        self.assertEqual(set_staying, "OK")
        self.assert_moved(set_moving, MOVING_KEYS[0], to="b")
        self.assert_wrong_group(waiting_read.result(), MOVING_KEYS[1], owner="b")

    def check_that_the_source_hides_and_then_deletes_the_moved_keys(self, a, given_at):
        changes = "/changes?wait=0&group=a&since=%d"
        gone = self.expect(request(a, "GET", changes % (given_at - 1)), 410, "history_changed")
        self.assertEqual(gone.json()["oldest_revision"], given_at)
        self.assert_every_listing_shows_only(a, "a", KEYS_OF_A)

        until(lambda: "move" not in self.map_of(a), "a has deleted its keys")
        self.expect(request(a, "GET", changes % given_at), 200)

        # With the slots back, it would show any key that is left.
        self.set_map(a, HALVES)
        self.assert_every_listing_shows_only(a, "a", KEYS_OF_A)

    def read_all_move_pages(self, node):
        pages = []
        while not pages or pages[-1].last_key:
            after = base64.urlsafe_b64encode(pages[-1].last_key).decode() if pages else ""
            answer = request(node, "GET", "/kv/range?move=m1&after64=" + after, scopes="peer")
            pages.append(read_move_page(self.expect(answer, 200).body))
        return pages

    @not_under_tsan("only its size differs")
    def test_many_keys_of_other_slots_end_a_moves_page_early_and_show_in_no_listing(self):
        # 5 MB in a slot below 1000, which is more than one step of a scan reads (4 MiB). These keys
        # sort before and behind the two KEYS_OF_A, which have higher slots.
        a, tag = self.a[0], MOVING_KEYS[0]
        for part in range(3):
            self.expect(
                request(
                    a,
                    "POST",
                    "/kv/batch",
                    {
                        "ops": [
                            {
                                "op": "put",
                                "key": "%s{%s}%d/%d" % (first, tag, part, i),
                                "value": "x" * 3000,
                            }
                            for first in "az"
                            for i in range(400)
                        ]
                    },
                ),
                200,
            )
        self.expect(batch(a, [("put", key) for key in KEYS_OF_A], "?group=a"), 200)

        # If a page skipped any number of keys, it could take longer than any client waits.
        self.set_map(a, HALVES, phase="copying", slots=[1000, 8191])
        pages = self.read_all_move_pages(a)
        self.assertGreater(len(pages), 1)
        self.assertEqual([key for page in pages for key in page.puts], KEYS_OF_A)

        # A listing skips all those keys once their slot belongs to b.
        self.set_map(a, AFTER_MOVE)
        self.assert_every_listing_shows_only(a, "a", KEYS_OF_A)

    def write_until_slot_is_gone(self, write):
        """Returns the highest revision of the writes that have succeeded."""
        revisions = [0]
        while (answer := write()).status == 200:
            revisions.append(answer.json()["revision"])
        self.expect(answer, 421)
        return max(revisions)

    def increment_until_slot_is_gone(self, conn, key):
        """Returns the number of increments that have succeeded."""
        count = 0
        while isinstance(reply := conn.pipeline([("incr", key)])[0], int):
            count += 1
            self.assertEqual(reply, count)
        self.assert_moved(reply, key, to="b")
        return count

    def test_a_write_is_checked_against_the_map_of_its_commit(self):
        """The map changes while writes are under way. None may be committed after its slot has
        gone, and none twice when it begins again with a new map."""
        a, counter_key = self.a[0], "{%s}n" % MOVING_KEYS[0]
        writers = [
            self.pool.submit(self.write_until_slot_is_gone, write)
            for write in (
                lambda: request(a, "PUT", "/kv/" + MOVING_KEYS[0], {"value": ""}),
                lambda: batch(a, [("put", MOVING_KEYS[0])]),
                lambda: batch(a, [("put", MOVING_KEYS[1])]),
            )
        ]
        counter = self.pool.submit(self.increment_until_slot_is_gone, self.resp(a), counter_key)

        for _ in range(3):
            self.set_map(a, HALVES)  # a new map, with the same slots
        gone_at = self.set_map(a, AFTER_MOVE)

        self.assertLess(max(writer.result() for writer in writers), gone_at)
        acknowledged = counter.result()
        self.set_map(a, HALVES)  # so that the counter can be read
        self.assertEqual(int(self.resp(a).call("get", counter_key) or 0), acknowledged)

    def test_a_node_that_is_behind_does_not_go_by_its_old_map(self):
        """Requests reach a paused node, while their key is given away and deleted. By its old map
        it would serve them, and report the key as absent or accept a write that is lost."""
        a, behind, key = self.a[0], self.a[1], MOVING_KEYS[0]
        self.expect(put(a, key), 200)
        until(lambda: request(behind, "GET", "/kv/" + key).status == 200, "it has the key")
        requests = {
            self.enterContext(behind.connect()): one
            for one in [
                ("GET", "/kv/" + key, None),
                ("GET", "/kv/range?prefix=" + tag_of(key), None),
                ("POST", "/kv/batch", {"ops": [{"op": "get", "key": key}]}),
                ("GET", "/changes?wait=0&key=" + key, None),
                ("PUT", "/kv/" + key, {"value": ""}),
            ]
        }
        redis = self.resp(behind)

        behind.signal(signal.SIGSTOP)
        try:
            for _ in range(5):  # it takes the node some syncs to catch up
                self.set_map(a, HALVES)
            self.set_map(a, AFTER_MOVE, phase="given")
            self.set_map(self.b[0], AFTER_MOVE)
            until(lambda: "move" not in self.map_of(a), "a has deleted its keys")
            for conn, one in requests.items():
                conn.send(make_request(*one, without_forwarding()))
            redis.send(pack("get", key))
        finally:
            behind.signal(signal.SIGCONT)

        # Each is sent to the other group, or refused because the node's short timeout has passed.
        for conn in requests:
            with contextlib.suppress(ClosedError, ConnectionError):  # it was idle for too long
                self.assertIn(conn.response().status, (421, 503))
        self.assertRegex(str(redis.reply(raises=False)), "^(MOVED|TRYAGAIN) ")
        until(lambda: request(behind, "GET", "/kv/" + key).status == 421, "it has caught up")

    def test_the_target_takes_only_slots_that_were_given_with_the_id_of_its_move(self):
        a, b, key = self.a[0], self.b[0], MOVING_KEYS[0]

        # The source has committed another move of the same slots, so the target does not take them.
        # It keeps its move for as long as no group has them, since its copies may be the last ones.
        self.set_map(a, AFTER_MOVE, phase="given", id="m0")
        self.set_map(b, HALVES, phase="importing", id="m1")
        self.assert_wrong_group(put(b, key), key, owner="a")
        until(lambda: "keeps their keys" in str(self.map_of(b)["move"]), "b reports a problem")
        self.assertEqual(self.map_of(b)["slots"], HALVES)

        # Once a group has them again, the target drops its move.
        self.set_map(a, HALVES)
        until(lambda: "move" not in self.map_of(b), "b drops its move")
        self.assertEqual(self.map_of(b)["slots"], HALVES)

        # With the same id, it takes the slots.
        self.set_map(a, AFTER_MOVE, phase="given", id="m1")
        self.set_map(b, HALVES, phase="importing", id="m1")
        until(lambda: self.map_of(b)["slots"] == AFTER_MOVE, "b takes them")

    def refuses_writes_as_moving(self, node):
        """Whether it tells a client on each port to try a write to a moving slot again later."""
        command = self.pool.submit(self.resp(node).pipeline, [("set", MOVING_KEYS[0], 1)])
        answer = put(node, MOVING_KEYS[0])
        return (
            str(command.result()[0]).startswith("TRYAGAIN slot")
            and answer.json().get("code") == "slot_moving"
            and answer.header("Retry-After") == "1"
        )

    @unittest.skipIf(budget_choose(True, False, False), "waits for timeouts")
    def test_waits_for_a_frozen_slot_end_with_the_timeout_or_when_it_thaws(self):
        """A source whose move is not finished within 10 s thaws the slots by itself."""
        patient, impatient = self.a  # with a cluster_timeout of 50 s and of 2 s

        def freeze_and_see_refusals():
            """False if the node was slow, or the slots were thawed first."""
            self.set_map(patient, HALVES, phase="frozen")
            return self.refuses_writes_as_moving(impatient)

        until(freeze_and_see_refusals, "a write to a frozen slot is refused")

        self.expect(put(patient, MOVING_KEYS[0]), 200)
        self.assertEqual(self.map_of(patient)["move"]["phase"], "copying")

    @unittest.skipIf(budget_choose(True, False, False), "waits for timeouts")
    def test_waits_of_a_target_for_a_source_that_hangs_end_with_a_refusal_for_now(self):
        """The source may have given the slots already. So the target may neither serve them, nor
        send the client to the source, before it has asked."""
        impatient = self.b[1]  # with a cluster_timeout of 2 s
        self.set_map(self.a[0], HALVES, phase="copying")
        self.set_map(self.b[0], HALVES, phase="importing")

        for node in self.a:
            node.signal(signal.SIGSTOP)
        try:
            until(
                lambda: self.refuses_writes_as_moving(impatient),
                "b does not guess whose the slot is",
            )
        finally:
            for node in self.a:
                node.signal(signal.SIGCONT)
        for node in self.a:
            node.wait_ready()

    @unittest.skipIf(budget_choose(True, False, False), "waits for timeouts")
    def test_a_move_that_the_target_lacks_is_aborted(self):
        """That happens if `varve cluster move` dies between its writes of the two maps."""
        self.set_map(self.a[0], HALVES, phase="copying")

        until(lambda: "move" not in self.map_of(self.a[0]), "a drops the move")

        self.assertEqual(self.map_of(self.a[0])["slots"], HALVES)
