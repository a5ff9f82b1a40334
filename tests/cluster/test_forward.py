"""Three groups, and clients that know nothing of them: forwarding, and ranges over all groups.

The groups a, b and c have one node each, and a third of the slots. Most requests go to the node of
a, which forwards them. See "Forwarding" in src/shards/README.md.
"""

import base64
import concurrent.futures
import contextlib
import http.server
import itertools
import json
import random
import re
import signal
import socket
import threading
import time
import unittest
from urllib.parse import quote

import pytest

import listings
from cluster import (
    LONG_TIMEOUTS,
    SLOTS,
    addresses_of,
    open_site,
    replace_map,
    slot_of,
    start_groups,
    varve,
)
from constants import KIB, MIB, UNCHARGED_BYTES
from harness import ACCEPT_NDJSON, RAW, b64, budget_choose, not_under_tsan, pause, until, url64
from http_client import make_request
from probes import limit_receive_buffer, metrics_text
from stream import read_lines
from tokens import bearer_token, token_lines, write_private

pytestmark = pytest.mark.concurrent

# The runs of a map: first slot, last slot, owner.
THIRDS = A_THIRD, B_THIRD, C_THIRD = [[0, 5461, "a"], [5462, 10922, "b"], [10923, SLOTS - 1, "c"]]
EMPTY_OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


def key_in_group(group, form="k%d"):
    """The first key of this form that belongs to the group."""
    first, last, _ = THIRDS["abc".index(group)]
    return next(form % i for i in itertools.count() if first <= slot_of(form % i) <= last)


def b_and_c_owned_by(group):
    """The runs of a map in which this group has the slots of both b and c."""
    return [A_THIRD, [B_THIRD[0], C_THIRD[1], group]]


def quota_used(node, resource, holder='[^"]*', headers=()):
    """How much of a shared resource of the node is in use, by default by all holders together."""
    pattern = r'_used{token="%s",resource="%s"} (\d+)' % (holder, resource)
    return sum(map(int, re.findall(pattern, metrics_text(node, headers))))


def names_of(items):
    """The key of each item, or the prefix of a folder, as bytes."""
    return [
        base64.urlsafe_b64decode(item["key64"] + "==")
        if "key64" in item
        else item.get("key", item.get("prefix")).encode()
        for item in items
    ]


class Store(unittest.TestCase):
    SETTINGS = LONG_TIMEOUTS

    @classmethod
    def setUpClass(cls):
        cls.site = open_site(cls)
        groups = [cls.site.group(name, nodes=1, http_threads=1, **cls.SETTINGS) for name in "abc"]
        cls.fake_node_tls = cls.site.fake_node_tls()
        start_groups(groups)
        cls.nodes = cls.a, cls.b, cls.c = [group.nodes[0] for group in groups]
        cls.map = {
            "slots": THIRDS,
            "groups": {group.name: addresses_of(group.nodes[0]) for group in groups},
        }

    @classmethod
    def tearDownClass(cls):
        for node in cls.nodes:
            node.stop()

    def setUp(self):
        for node in self.nodes:
            self.set_map(node)
        self.prefix = self.id().split(".")[-1] + "/"

    def set_map(self, node, **changes):
        """Changes only the map of this node's group."""
        replace_map(node, self.map | changes)

    def tell_a_that_b_is_at(self, *urls):
        self.set_map(self.a, groups=self.map["groups"] | {"b": [{"url": url} for url in urls]})

    @contextlib.contextmanager
    def fake_b(self, response):
        """Replaces b, for a, by a server that sends this response to each GET. Yields the list of
        the targets that it receives, among which are a's health checks and its polls of the map."""

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                targets.append(self.path)
                self.wfile.write(response)

        targets = []
        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
            server.socket = self.fake_node_tls.wrap_socket(server.socket, server_side=True)
            threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
            try:
                self.tell_a_that_b_is_at("https://127.0.0.1:%d" % server.server_port)
                yield targets
            finally:
                server.shutdown()

    def own_key_in_group(self, group, form="%d"):
        """Such a key begins with `self.prefix`, so no other test uses it."""
        return key_in_group(group, self.prefix + form)

    def expect(self, status, node, method, target, body=None, headers=()):
        """Sends a request, asserts its status, and returns the response."""
        answer = node.request(method, target, body, headers)
        self.assertEqual(answer.status, status, answer)
        return answer


class Forwarding(Store):
    def test_a_forwarded_response_equals_that_of_the_keys_owner(self):
        key = self.own_key_in_group("b")
        etag = self.expect(200, self.a, "PUT", "/raw/" + key, b"0123456789").header("ETag")
        other_etag, same_id = '"1"', ("X-Request-Id", "x")  # the body of an error has the id

        for name, method, target, headers in [
            ("get", "GET", "/raw/" + key, []),
            ("head", "HEAD", "/raw/" + key, []),
            ("range of bytes", "GET", "/raw/" + key, [("Range", "bytes=2-4")]),
            ("not modified", "GET", "/raw/" + key, [("If-None-Match", etag)]),
            ("failed read", "GET", "/raw/" + key, [("If-Match", other_etag)]),
            ("JSON", "GET", "/kv/" + key, []),
            ("absent key", "GET", "/kv/" + key_in_group("b"), []),
            ("failed delete", "DELETE", "/raw/" + key, [("If-Match", other_etag)]),
            ("empty header field", "DELETE", "/raw/" + key, [("If-Match", "")]),
        ]:
            with self.subTest(name):
                forwarded = self.a.request(method, target, headers=[*headers, same_id])
                direct = self.b.request(method, target, headers=[*headers, same_id])

                self.assertEqual((forwarded.status, forwarded.body), (direct.status, direct.body))
                for field in (
                    "ETag",
                    "Content-Type",
                    "Content-Length",
                    "Content-Range",
                    "Vary",
                    "Last-Modified",
                    "Content-Security-Policy",
                    "X-Varve-Group",
                ):
                    self.assertEqual(forwarded.header(field), direct.header(field), (field, direct))

    def test_a_forwarded_delete_removes_the_key_at_its_owner(self):
        key = self.own_key_in_group("b")
        self.expect(200, self.a, "PUT", "/raw/" + key, b"x")

        self.expect(204, self.a, "DELETE", "/kv/" + key)

        self.expect(404, self.b, "GET", "/raw/" + key)

    def test_forwarded_patch_changes_key_at_its_owner(self):
        key = self.own_key_in_group("b")
        etag = self.expect(200, self.a, "PUT", "/raw/" + key + "?ttl=9000", b"{}").header("ETag")
        expiry = self.b.request("GET", "/kv/" + key).json()["expires_at"]
        headers = [("Content-Type", "application/merge-patch+json"), ("If-Match", etag)]
        batch = {"ops": [{"op": "patch", "key": key, "value": {"b": 2}}]}

        self.expect(200, self.a, "PATCH", "/kv/" + key, b'{"a":1}', headers)
        self.expect(412, self.a, "PATCH", "/kv/" + key, b'{"stale":1}', headers)
        self.expect(200, self.a, "POST", "/kv/batch", batch)

        item = self.b.request("GET", "/kv/" + key + "?encoding=json").json()
        self.assertEqual((item["value"], item["expires_at"]), ({"a": 1, "b": 2}, expiry))

    def test_x_varve_forward_turns_forwarding_off_and_has_no_value_but_no(self):
        target = "/raw/" + self.own_key_in_group("b")

        self.expect(421, self.a, "GET", target, headers=[("X-Varve-Forward", "no")])
        self.expect(400, self.a, "GET", target, headers=[("X-Varve-Forward", "yes")])

    def test_forwarding_changes_neither_odd_keys_nor_values_of_any_size(self):
        """An HTTP library would resolve the dots and slashes in such a path by default."""
        forms, sizes = ("a/../%d", "%d//#?%% ä", "{%d}/."), (0, UNCHARGED_BYTES, 3 * MIB)
        for form, size in itertools.product(forms, sizes):
            with self.subTest(key=form, size=size):
                target, value = "/raw/" + quote(key_in_group("c", form)), random.randbytes(size)

                self.expect(200, self.a, "PUT", target, value)

                for node in self.a, self.c:
                    answer = self.expect(200, node, "GET", target)
                    self.assertEqual(answer.body, value)
                    self.assertEqual(answer.header("Content-Length"), str(size))

        until(
            lambda: quota_used(self.a, "forwarded_bytes") + quota_used(self.a, "forwards") == 0,
            "all is released",
        )

    def test_a_batch_is_forwarded_to_the_group_of_its_tag_or_to_the_one_that_it_names(self):
        # Keys with the same {tag} have the same slot. The body is too large for the event loop.
        tag = "{%s}" % key_in_group("b")
        one_slot = [
            {"op": "put", "key": tag + "1", "value": b64(b"x" * 100000)},
            {"op": "add", "key": tag + "n"},
        ]
        answer = self.expect(200, self.a, "POST", "/kv/batch", {"ops": one_slot})
        _, added = answer.json()["results"]
        self.assertEqual(added["value"], "1")

        # A batch with two slots needs the name of the group that has both.
        two_slots = {"ops": [*one_slot, {"op": "delete", "key": key_in_group("b", "other%d")}]}
        self.expect(400, self.a, "POST", "/kv/batch", two_slots)
        self.expect(200, self.a, "POST", "/kv/batch?group=b", two_slots)
        refusal = self.expect(421, self.a, "POST", "/kv/batch?group=c", two_slots)
        self.assertEqual(refusal.json()["group"], "b")

    def test_a_request_for_the_map_is_forwarded_to_the_group_that_it_names(self):
        answer = self.expect(200, self.a, "GET", "/cluster/slots?group=c")

        self.assertEqual(answer.header("X-Varve-Group"), "c")

    def test_a_lock_works_through_any_node_and_has_the_slot_of_its_key(self):
        """A lock is stored as the key KEY.lock-XXXX, whose last four characters give it the slot of
        KEY. So one group has both."""
        key = self.own_key_in_group("b")
        suffixes = map("".join, itertools.product("0123456789abcdefghijklmnopqrstuvwxyz", repeat=4))
        lock_key = next(
            name
            for name in (key + ".lock-" + suffix for suffix in suffixes)
            if slot_of(name) == slot_of(key)
        )

        # A 423 has this body. The forwarding node must not take its "code" for the owner's refusal.
        self.expect(200, self.a, "LOCK", "/raw/" + key, b'{"ID":"one","code":"no_quorum"}')

        self.assertIn(b"one", self.expect(423, self.c, "LOCK", "/raw/" + key, b"{}").body)
        self.expect(409, self.a, "POST", "/raw/%s?ID=two" % key, b"state")
        self.expect(200, self.a, "POST", "/raw/%s?ID=one" % key, b"state")
        self.expect(200, self.a, "GET", "/raw/" + lock_key)
        self.expect(200, self.a, "UNLOCK", "/raw/" + key, b'{"ID":"one"}')
        self.expect(404, self.a, "GET", "/raw/" + lock_key)

    def test_forwarded_subscribers_and_waiting_reads_see_a_write_and_end_with_their_client(self):
        key = self.own_key_in_group("c")
        with self.a.connect() as subscriber, self.a.connect() as reader:
            subscriber.send(make_request("GET", "/changes?key=" + key))
            reader.send(make_request("GET", "/raw/%s?wait=50" % key))
            subscriber.read_until(b'"start"')

            self.expect(200, self.b, "PUT", "/raw/" + key, b"news")

            subscriber.read_until(b64(b"news").encode())
            self.assertEqual(reader.response().body, b"news")
        until(lambda: not any(quota_used(node, "followers") for node in self.nodes), "they end")

    def test_following_or_waiting_for_the_keys_of_all_groups_is_refused(self):
        """Each group has its own revisions, so there is no common position."""
        for target in "/changes", "/kv/range?wait=1":
            with self.subTest(target):
                answer = self.expect(400, self.a, "GET", target)

                self.assertEqual(answer.json()["code"], "needs_group")

    def test_a_write_reaches_its_owner_although_the_map_names_another_group(self):
        """A group's map is only a hint about the slots of the others."""
        key = self.own_key_in_group("c")
        self.set_map(self.a, slots=b_and_c_owned_by("b"))

        self.expect(200, self.a, "PUT", "/raw/" + key, b"x")

        self.assertEqual(self.expect(200, self.c, "GET", "/raw/" + key).body, b"x")

    @contextlib.contextmanager
    def fake_b_that_drops_a_write_on_a_reused_connection(self):
        """It responds to all else with 200. Yields the list of the DELETEs that it receives."""

        def serve(conn):
            with (
                contextlib.suppress(OSError),
                self.fake_node_tls.wrap_socket(conn, server_side=True) as conn,
            ):
                for earlier_requests in itertools.count():
                    if not (text := conn.recv(64 * KIB)):
                        return
                    deletes.extend(re.findall(rb"^DELETE \S+", text))
                    if earlier_requests > 0 and text.startswith(b"DELETE"):
                        return
                    conn.sendall(EMPTY_OK)

        def accept():
            with contextlib.suppress(OSError):
                while True:
                    threading.Thread(target=serve, args=(server.accept()[0],), daemon=True).start()

        deletes = []
        with socket.create_server(("127.0.0.1", 0)) as server:
            threading.Thread(target=accept, daemon=True).start()
            self.tell_a_that_b_is_at("https://127.0.0.1:%d" % server.getsockname()[1])
            yield deletes

    def test_a_write_without_a_response_is_not_sent_again(self):
        """libcurl by itself repeats a request if a reused connection closes without a response.
        But the owner may have committed the write."""
        target = "/raw/" + key_in_group("b")
        with self.fake_b_that_drops_a_write_on_a_reused_connection() as received:
            self.expect(200, self.a, "DELETE", target)  # opens the connection

            answer = self.expect(503, self.a, "DELETE", target)

        self.assertEqual(answer.json()["code"], "outcome_unknown")
        self.assertEqual(len(received), 2)  # each of the two once

    def test_response_cut_off_in_its_header_is_an_outage(self):
        """libcurl reports success for it."""
        target = "/raw/" + key_in_group("b")

        with self.fake_b(b"HTTP/1.1 200 OK\r\nServer: fake\r\n") as targets:
            until(
                lambda: (
                    self.expect(503, self.a, "GET", target)
                    and any(seen.startswith(target) for seen in targets)
                ),
                "a has forwarded the request",
            )

    def test_a_node_that_is_down_is_passed_over_wherever_the_map_lists_it(self):
        dead = self.a.machine.free_url()
        for name, urls in ("first", [dead, self.b.url]), ("last", [self.b.url, dead]):
            with self.subTest(name):
                self.tell_a_that_b_is_at(*urls)

                self.expect(200, self.a, "PUT", "/raw/" + self.own_key_in_group("b"), b"x")

    def test_a_read_goes_to_the_new_owner_if_the_old_one_hangs(self):
        self.b.signal(signal.SIGSTOP)
        self.addCleanup(self.b.wait_ready)
        self.addCleanup(self.b.signal, signal.SIGCONT)
        self.addCleanup(self.set_map, self.c)
        with self.a.connect() as conn:
            conn.send(make_request("GET", "/raw/" + self.own_key_in_group("b")))
            until(lambda: quota_used(self.a, "forwards") == 1, "it is sent to b")

            self.set_map(self.c, slots=b_and_c_owned_by("c"))
            answer = conn.response()

        # Nobody has written the key, so 404 is the regular response of c.
        self.assertEqual((answer.status, answer.header("X-Varve-Group")), (404, "c"))

    # Ranges

    def import_keys(self, keys, value=b"v" * 10):
        """The keys are text or bytes."""
        lines = [
            {"key64": url64(key.encode() if isinstance(key, str) else key), "value": b64(value)}
            for key in keys
        ] + [{"count": len(keys)}]
        varve(self.a, "import", given="".join(json.dumps(line) + "\n" for line in lines))

    def import_keys_with_folders_and_odd_characters(self, value=b"v" * 10):
        """Returns the keys in order, as bytes. The last one is not UTF-8."""
        keys = sorted(
            ("%s%s%d" % (self.prefix, start, i)).encode()
            for start in ("", "d/", 'e"\\/', "é")
            for i in range(budget_choose(5, 30, 30))
        ) + [self.prefix.encode() + b"\xff"]
        self.import_keys(keys, value)
        return keys

    def read_all_pages(self, query):
        """The items under this test's prefix. Each page comes from the next node."""
        items, cursor = [], ""
        for node in itertools.cycle(self.nodes):
            target = "/kv/range?prefix=%s&%s%s" % (self.prefix, query, cursor)
            page = self.expect(200, node, "GET", target).json()
            self.assertEqual(page["count"], len(page["items"]))
            items += page["items"]
            if not page["truncated"]:
                return items
            cursor = "&cursor=" + page["next_cursor"]

    def read_stream(self, query):
        """The items under this test's prefix, and the stream's last line."""
        target = "/kv/range?prefix=%s&%s" % (self.prefix, query)
        answer = self.expect(200, self.a, "GET", target, headers=ACCEPT_NDJSON)
        *items, end = map(json.loads, answer.body.splitlines())
        self.assertEqual(end["count"], len(items))
        return items, end

    def test_pages_folders_and_streams_of_all_groups_are_merged_in_order(self):
        keys = self.import_keys_with_folders_and_odd_characters()
        # With delimiter=/, the keys of a folder below the prefix count as one item.
        folded = sorted({re.sub(rb"(/[^/]*/).*", rb"\1", key) for key in keys})

        for limit, reverse in itertools.product((1, 7, 1000), ("false", "true")):
            with self.subTest(limit=limit, reverse=reverse):
                query = "limit=%d&reverse=%s" % (limit, reverse)
                step = -1 if reverse == "true" else 1

                self.assertEqual(names_of(self.read_all_pages(query)), keys[::step])
                self.assertEqual(
                    names_of(self.read_all_pages(query + "&delimiter=/")), folded[::step]
                )
                items, end = self.read_stream(query)
                self.assertEqual(names_of(items), keys[::step][:limit])
                self.assertEqual(end["truncated"], limit < len(keys))

    def test_a_merged_stream_continues_at_its_cursor(self):
        keys, limit = self.import_keys_with_folders_and_odd_characters(), 7
        _, end = self.read_stream("limit=%d" % limit)

        rest, _ = self.read_stream("cursor=" + end["next_cursor"])

        self.assertEqual(names_of(rest), keys[limit:])

    def test_a_count_adds_up_the_keys_and_bytes_of_all_groups(self):
        value = b"v" * 10
        keys = self.import_keys_with_folders_and_odd_characters(value)

        answer = self.expect(200, self.a, "GET", "/kv/range?count_only=true&prefix=" + self.prefix)

        self.assertEqual(answer.json()["count"], len(keys))
        self.assertEqual(answer.json()["bytes"], sum(len(key) + len(value) for key in keys))

    def test_the_etag_of_a_merged_range_holds_at_another_node(self):
        self.import_keys_with_folders_and_odd_characters()
        target = "/kv/range?prefix=" + self.prefix

        etag = self.expect(200, self.a, "HEAD", target).header("ETag")

        self.expect(304, self.b, "GET", target, headers=[("If-None-Match", etag)])

    def test_a_range_deletion_reaches_all_groups(self):
        self.import_keys_with_folders_and_odd_characters()

        self.expect(204, self.a, "DELETE", "/kv?prefix=" + self.prefix)

        self.assertEqual(self.read_all_pages("limit=5"), [])

    def test_random_combinations_of_bounds_equal_the_model(self):
        """Each request goes to the next node. Keys without a tag are merged from all groups. Those
        with a tag are in one group, to which two of the nodes forward."""
        nodes = itertools.cycle(self.nodes)
        for base in "listings-", "{listings}":
            self.import_keys(listings.keys_under(base))

            listings.check_over_http(
                self,
                lambda *request: next(nodes).request(*request),
                base,
                count=budget_choose(15, 200, 2000),
            )

    @not_under_tsan("only its size differs")
    def test_a_page_ends_where_a_groups_page_does(self):
        """The pages of b are cut by their size. A merged page must end there too, although c has
        sent later keys, or it would skip the next keys of b."""
        large_value, small_value = b"v" * 1700000, b"v" * 10  # in base64, two exceed a page's 4 MiB
        large = [self.own_key_in_group("b", "%d-%%d" % i) for i in range(4)]
        small = [self.own_key_in_group("c", "%d-%%dx" % i) for i in range(9)]  # between and behind
        self.import_keys(large, large_value)
        self.import_keys(small, small_value)

        paged = self.read_all_pages("limit=1000")
        streamed, _ = self.read_stream("reverse=false")

        for items in paged, streamed:
            self.assertEqual([item["key"] for item in items], sorted(large + small))
            self.assertEqual(
                {len(item["value"]) for item in items},
                {len(b64(small_value)), len(b64(large_value))},
            )

    @not_under_tsan("only its size differs")
    def test_a_node_holds_only_one_item_that_exceeds_a_page_while_it_merges(self):
        """A page always takes its first item, however large. Here each group begins with such an
        item, and the merging node must receive only the one that comes first."""
        large, small = b"\1" * 1000000, b"\1"
        large_json_bytes = len(large) * len(r"\u0001")  # more than the 4 MiB of a page
        values = [
            ("b", large),
            ("c", large),
            ("a", large),
            ("b", small),
            ("c", large),
            ("a", small),
        ]
        keys = [self.own_key_in_group(group, "%d-%%d" % i) for i, (group, _) in enumerate(values)]
        for key, (_, value) in zip(keys, values):
            self.expect(200, self.a, "PUT", "/raw/" + key, value)

        for reverse, expected in ("false", keys), ("true", keys[::-1]):
            items = self.read_all_pages("encoding=utf8&reverse=" + reverse)
            self.assertEqual([item["key"] for item in items], expected)

        # While a client stalls, the node has the item twice: in a group's response and in the page.
        with self.a.connect() as conn:
            limit_receive_buffer(conn, 64 * KIB)
            conn.send(make_request("GET", "/kv/range?encoding=utf8&prefix=" + self.prefix))
            conn.read_until(keys[0].encode())
            self.assertLess(quota_used(self.a, "forwarded_bytes"), 2 * large_json_bytes + 1000000)
        self.expect(204, self.a, "DELETE", "/kv?prefix=" + self.prefix)

    def test_a_groups_cursor_ends_when_the_groups_slots_change(self):
        """A client that lists group by group would otherwise miss the keys that have moved."""
        self.import_keys([self.prefix + str(i) for i in range(30)])
        first_page = "/kv/range?group=b&limit=1&prefix=" + self.prefix
        cursor = self.expect(200, self.a, "GET", first_page).json()["next_cursor"]
        next_page = first_page + "&cursor=" + cursor

        self.set_map(self.b, slots=THIRDS)  # a new map, with the same slots
        self.expect(200, self.a, "GET", next_page)

        first, last, _ = B_THIRD
        self.set_map(self.b, slots=[[0, first, "a"], [first + 1, last, "b"], C_THIRD])  # one less
        self.assertEqual(
            self.expect(410, self.a, "GET", next_page).json()["code"], "history_changed"
        )


class LittleMemory(Store):
    """Each node has the memory for one large value at a time, and for the chunks of four streams of
    one token."""

    SETTINGS = LONG_TIMEOUTS | {
        "responses_in_flight_bytes": "4MiB",
        "stream_idle": "1h",
        "body_min_rate": 0,
        "response_min_rate": 0,
    }

    def test_forwarded_batch_is_charged_for_its_parsed_operations(self):
        count, op_bytes = 1000, 120  # the size of a struct varve_client_op
        ops = [{"op": "delete", "key": key_in_group("b")}] * count
        self.assertLess(len(json.dumps(ops)), UNCHARGED_BYTES)
        conn = self.enterContext(self.a.connect())

        pause(self.b.process)
        try:
            conn.send(make_request("POST", "/kv/batch", {"ops": ops}))
            until(lambda: quota_used(self.a, "forwards") > 0)
            charged = quota_used(self.a, "forwarded_bytes")
        finally:
            self.b.signal(signal.SIGCONT)

        self.assertGreater(charged, count * op_bytes)
        self.assertEqual(conn.response().status, 200)
        until(lambda: quota_used(self.a, "forwarded_bytes") == 0)

    def test_merged_exports_do_not_wait_for_each_other(self):
        """An export needs the first key of both groups before it reads on from either. So two
        exports can each hold the memory that the other needs in the other group."""
        value = bytes(6 * MIB)  # more than the kernel buffers between two nodes
        keys = [self.own_key_in_group("b"), self.own_key_in_group("c")]
        for key in keys:
            self.expect(200, self.a, "PUT", "/raw/" + key, value)

        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            exports = [
                pool.submit(
                    self.expect,
                    200,
                    self.a,
                    "GET",
                    "/kv/range?prefix=" + self.prefix,
                    headers=ACCEPT_NDJSON,
                )
                for _ in range(4)
            ]

        for export in exports:
            last_line = export.result().body.splitlines()[-1]
            self.assertEqual(json.loads(last_line)["count"], len(keys))


@pytest.mark.races_timer
class ShortIdleTime(Store):
    SETTINGS = LONG_TIMEOUTS | {"stream_idle": "2s"}

    def fill_b_and_then_c(self):
        """All keys of b sort before those of c. Each group has more than the buffers on the way
        hold. Returns the number of keys."""
        for i in range(24):
            for group in "bc":
                key = self.own_key_in_group(group, "%s%02d-%%d" % (group, i))
                self.expect(200, self.a, "PUT", "/raw/" + key, bytes(MIB))
        return 48

    def begin_stream(self, node, query="", headers=()):
        conn = self.enterContext(node.connect())
        target = "/kv/range?prefix=" + self.prefix + query
        conn.send(make_request("GET", target, headers=[*ACCEPT_NDJSON, *headers]))
        self.assertIn(b" 200 ", conn.read_until(b"\r\n\r\n"))
        return conn

    def wait_until_no_stream_is_left(self, node):
        until(lambda: quota_used(node, "streams") == 0, "the stream is cancelled")

    def test_the_part_of_one_group_waits_while_a_steady_reader_takes_that_of_another(self):
        count, lines = self.fill_b_and_then_c(), []

        for line in read_lines(self.begin_stream(self.a)):
            lines.append(line.get("count"))
            time.sleep(0.25 if len(lines) < count // 2 else 0)  # b's part takes three idle times

        self.assertEqual(lines, [None] * count + [count])

    def test_an_idle_reader_loses_all_parts_even_if_it_claims_to_be_a_node(self):
        self.fill_b_and_then_c()
        claim = [("X-Varve-Peer-Token", self.b.token), ("X-Varve-Forward", "no")]

        self.begin_stream(self.a)
        self.begin_stream(self.b, "&group=b", claim)

        for node in self.b, self.c:
            self.wait_until_no_stream_is_left(node)


class Tokens(Store):
    def restart_with_tokens(self, nodes, names, **settings):
        """The text of each token is its name."""
        path = self.site.dir + "/tokens"
        write_private(path, token_lines({name: ("read", name) for name in names}))
        for node in nodes:
            node.stop()
            node.settings |= {"token_file": path, **settings}
            node.start(wait=False)
        for node in nodes:
            node.wait_ready()

    def test_a_token_that_waits_for_a_group_leaves_room_for_others(self):
        """A group's share is no hard limit: the room beyond it is divided among the tokens."""

        def send_read_for_c(token):
            conn = self.enterContext(self.a.connect())
            conn.send(make_request("GET", "/raw/" + key_in_group("c"), headers=bearer_token(token)))
            return conn

        def waiting():
            return quota_used(self.a, "forwards", headers=bearer_token("other"))

        # A third of the connections may wait for other groups, and one group gets half of those.
        max_connections = 120
        share_of_c = max_connections // 3 // 2
        self.restart_with_tokens(
            [self.a, self.c], ["greedy", "other"], max_connections=max_connections
        )

        pause(self.c.process)
        try:
            for _ in range(share_of_c):
                send_read_for_c("greedy")
            until(lambda: waiting() == share_of_c, "they wait for c")
            other = send_read_for_c("other")
            until(lambda: waiting() == share_of_c + 1, "the other token's request waits too")
        finally:
            self.c.signal(signal.SIGCONT)

        self.assertEqual(other.response().status, 404)  # from c, which has no such key


@pytest.mark.races_timer
class Failures(Store):
    """The nodes give up soon, and have little room."""

    SETTINGS = {
        "cluster_timeout": "3s",
        "max_connections": 60,
        "max_value_bytes": "1MiB",
        "max_body_bytes": "2MiB",
        "bodies_in_flight_bytes": "4MiB",
    }

    def repeat_at_a_until_ok(self, *request):
        until(lambda: self.a.request(*request).status == 200, "%s %s is served" % request[:2])

    def expect_all_unavailable_at_a(self, requests):
        """Sends them at once, because each takes the whole timeout."""
        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(lambda request: self.expect(503, self.a, *request), requests))

    def test_a_partial_answer_is_no_success(self):
        """A merged range could repeat or miss keys, unless each slot has exactly one owner."""
        key = self.own_key_in_group("b")
        self.repeat_at_a_until_ok("PUT", "/raw/" + key, b"x")
        ranges = [
            ("GET", "/kv/range"),
            ("GET", "/kv/range?count_only=true"),
            ("GET", "/kv/range", None, ACCEPT_NDJSON),
        ]

        # The group b also claims all slots of a, and some of c.
        self.set_map(self.b, slots=[[0, 10999, "b"], [11000, SLOTS - 1, "c"]])
        self.expect_all_unavailable_at_a(ranges)

        # The group b disclaims its slots above 10000, and c does not claim them.
        self.set_map(self.b, slots=[A_THIRD, [B_THIRD[0], 10000, "b"], [10001, SLOTS - 1, "c"]])
        unowned = next(
            name for name in map(str, itertools.count()) if 10000 < slot_of(name) <= B_THIRD[1]
        )
        self.expect_all_unavailable_at_a(
            ranges + [("GET", "/raw/" + unowned), ("HEAD", "/raw/" + unowned)]
        )

        # One group can still be read by its name. A range deletion fails, and says who has done it.
        self.assertIn(key, varve(self.a, "export", "--group=b"))
        until(
            lambda: (
                self.expect(503, self.a, "DELETE", "/kv?prefix=none").json().get("committed")
                == ["a", "b", "c"]
            ),
            "all groups are asked",
        )

    def test_a_refusal_that_lasts_names_its_group(self):
        """The node repeats a refused read until its timeout of 3 s. Each attempt gets only the rest
        of the client's wait of 1 s, so the last one gets none."""
        target = "/kv/%s?raw&wait=1&consistency=stale" % key_in_group("b")
        body = b'{"code":"no_quorum","detail":"no leader"}'
        refusal = b"HTTP/1.0 503 No\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)

        def last_forwarded_wait():
            return re.findall(r"\?raw&wait=(\d+)&", " ".join(targets))[-1]

        with self.fake_b(refusal) as targets:
            until(
                lambda: (
                    self.expect(503, self.a, "GET", target).json()["detail"] == "group b: no leader"
                    and last_forwarded_wait() == "0"
                ),
                "the group is named, and the wait has run out",
            )

    @not_under_tsan("one event loop does all of it, on 40 MiB")
    def test_a_broken_stream_has_no_last_line(self):
        """If a group dies during a merged export, the client must not take that for complete."""
        for i in range(40):  # far more MiB than the buffers on the way hold
            key = self.own_key_in_group("c", "%d-%%d" % i)
            self.repeat_at_a_until_ok("PUT", "/raw/" + key, bytes(MIB))

        def begin_stream():
            conn = self.enterContext(self.a.connect())
            conn.send(make_request("GET", "/kv/range?prefix=" + self.prefix, headers=ACCEPT_NDJSON))
            return b" 200 " in conn.read_until(b"\r\n") and conn

        conn = until(begin_stream, "the stream begins")
        conn.read_until(b'"key"')

        self.c.kill()
        self.addCleanup(self.c.start)

        rest = conn.read_to_end()
        self.assertNotIn(b'"count"', rest)
        self.assertFalse(rest.endswith(b"0\r\n\r\n"), "it has the last chunk of an HTTP body")

    @contextlib.contextmanager
    def flood_a_with_puts_for_c(self, small_clients, large_clients):
        """Yields the list of the error codes that these clients get."""

        def flood(size):
            while not is_over.is_set():
                with contextlib.suppress(OSError):
                    answer = self.a.request("PUT", "/raw/" + key_in_group("c"), bytes(size))
                    codes.append(answer.json()["code"])

                # Each request costs a TLS handshake. Without this pause, those would take all the
                # time of a node under a sanitizer.
                is_over.wait(2)

        codes, is_over = [], threading.Event()
        sizes = [10] * small_clients + [MIB] * large_clients
        with concurrent.futures.ThreadPoolExecutor(len(sizes)) as pool:
            floods = [pool.submit(flood, size) for size in sizes]
            try:
                yield codes
            finally:
                is_over.set()
            for one in floods:
                one.result()

    def assert_other_groups_are_served_and_c_keeps_to_its_share(self):
        for group, size in itertools.product("ab", (10, MIB)):
            self.repeat_at_a_until_ok("PUT", "/raw/" + key_in_group(group), bytes(size))

        # The group gets half of the places, and then the token half of the rest.
        places = self.SETTINGS["max_connections"] // 3
        self.assertLessEqual(quota_used(self.a, "forwards", holder="group:c"), places // 2)
        self.assertLess(quota_used(self.a, "forwards"), places)
        self.assertLessEqual(quota_used(self.a, "forwarded_bytes"), 4 * MIB)  # as in SETTINGS

    def test_a_group_that_hangs_makes_only_its_own_keys_unavailable(self):
        """Requests that wait for c must not use up the places and the memory that a has for
        forwarding. The flood exceeds both, which are 20 places and 4 MiB."""
        # A node that hangs finishes no TLS handshake, so a write is sent to it only on a connection
        # that is open already.
        self.repeat_at_a_until_ok("PUT", "/raw/" + key_in_group("c"), b"")
        self.c.signal(signal.SIGSTOP)
        self.addCleanup(self.c.wait_ready)
        self.addCleanup(self.c.signal, signal.SIGCONT)

        # Some puts find no place, and one that was sent gets no response.
        with self.flood_a_with_puts_for_c(small_clients=16, large_clients=8) as codes:

            def has_seen_both_refusals():
                self.assert_other_groups_are_served_and_c_keeps_to_its_share()
                return {"busy", "outcome_unknown"} <= set(codes)

            until(has_seen_both_refusals, lambda: str(set(codes)))

        # All that needs c is refused with its name, unless the node's own timeout comes first.
        def blames_c(method, target):
            problem = self.expect(503, self.a, method, target).json()
            return problem["code"] == "group_unavailable" and "group c" in problem["detail"]

        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(
                pool.map(
                    lambda request: until(lambda: blames_c(*request), request[1]),
                    [
                        ("GET", "/kv/range"),
                        ("DELETE", "/kv?prefix=k"),
                        ("GET", "/raw/%s?wait=1" % key_in_group("c")),
                    ],
                )
            )

        # The refused deletion has not reached b.
        self.repeat_at_a_until_ok("GET", "/raw/" + key_in_group("b"), None, RAW)
        self.assertIn(key_in_group("b"), varve(self.a, "ls", "--group=b"))
