"""Three groups, and clients that know nothing of them: forwarding, and ranges over all groups."""

import binascii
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
import unittest
from urllib.parse import parse_qsl, quote, urlsplit

import pytest

import listings
from cluster import LONG_TIMEOUTS, open_site, slot_of, start_groups, varve
from harness import (WAIT_TIMEOUT_S, b64, budget_choose, make_request, not_under_tsan, pause, until,
                     url64)
from history import RAW_FIELD
from tokens import token_lines, write_private

pytestmark = pytest.mark.concurrent

THIRDS = [[0, 5461, "a"], [5462, 10922, "b"], [10923, 16383, "c"]]
NDJSON = ("Accept", "application/x-ndjson")


def key_of(group, form="k%d"):
    first, last, _ = THIRDS["abc".index(group)]
    return next(form % i for i in itertools.count() if first <= slot_of(form % i) <= last)


def bearer(token):
    return "Authorization", "Bearer " + 20 * token


class Store(unittest.TestCase):
    SETTINGS = LONG_TIMEOUTS

    @classmethod
    def setUpClass(cls):
        cls.site = open_site(cls)
        groups = [cls.site.group(name, nodes=1, http_threads=1, **cls.SETTINGS) for name in "abc"]
        cls.fake_node_tls = cls.site.fake_node_tls()
        start_groups(groups)
        cls.nodes = cls.a, cls.b, cls.c = [group.nodes[0] for group in groups]
        cls.map = {"slots": THIRDS,
                   "groups": {group.name: [{"url": group.nodes[0].url}] for group in groups}}

    @classmethod
    def tearDownClass(cls):
        for node in cls.nodes:
            node.stop()

    def setUp(self):
        for node in self.nodes:
            self.set_map(node)
        self.prefix = self.id().split(".")[-1] + "/"

    def set_map(self, node, **changes):
        def put():
            tag = node.request("GET", "/cluster/slots").header("ETag")
            return node.request("PUT", "/admin/cluster/slots", self.map | changes,
                                [("If-Match", tag) if tag else ("If-None-Match", "*")])
        until(lambda: put().status == 200, "the group takes the map")

    def ask(self, status, method, target, body=None, headers=(), node=None):
        answer = (node or self.a).request(method, target, body, list(headers))
        self.assertEqual(answer.status, status, answer)
        return answer

    def held(self, resource, node=None, headers=(), holder='[^"]*'):
        text = (node or self.a).request("GET", "/metrics", None, headers).body.decode()
        pattern = r'_used{token="%s",resource="%s"} (\d+)' % (holder, resource)
        return sum(map(int, re.findall(pattern, text)))


class Forwarding(Store):
    def test_a_response_is_the_owners(self):
        target = "/raw/" + key_of("b", self.prefix + "%d")
        tag = self.ask(200, "PUT", target, b"0123456789").header("ETag")
        for method, path, headers in [
                ("GET", target, []), ("HEAD", target, []),
                ("GET", target, [("Range", "bytes=2-4")]),
                ("GET", target, [("If-None-Match", tag)]), ("GET", target, [("If-Match", '"1"')]),
                ("GET", target.replace("/raw/", "/kv/"), []), ("GET", "/kv/" + key_of("b"), []),
                ("DELETE", target, [("If-Match", '"1"')]), ("DELETE", target, [("If-Match", "")])]:
            forwarded, direct = (node.request(method, path, None, [*headers, ("X-Request-Id", "x")])
                                 for node in (self.a, self.b))
            self.assertEqual((forwarded.status, forwarded.body), (direct.status, direct.body))
            for name in ("ETag", "Content-Type", "Content-Length", "Content-Range", "Vary",
                         "Last-Modified", "Content-Security-Policy", "X-Varve-Group"):
                self.assertEqual(forwarded.header(name), direct.header(name), (name, direct))
        self.ask(204, "DELETE", target.replace("/raw/", "/kv/"))
        self.ask(404, "GET", target, node=self.b)
        self.ask(421, "GET", target, None, [("X-Varve-Forward", "no")])
        self.ask(400, "GET", target, None, [("X-Varve-Forward", "yes")])

    def test_keys_and_values_arrive_as_they_are(self):
        for form, size in itertools.product(("a/../%d", "%d//#?%% ä", "{%d}/."),
                                            (0, 65536, 3 << 20)):
            key, value = key_of("c", form), random.randbytes(size)
            self.ask(200, "PUT", "/raw/" + quote(key), value)
            for node in self.a, self.c:
                answer = self.ask(200, "GET", "/raw/" + quote(key), node=node)
                self.assertEqual((answer.body, answer.header("Content-Length")), (value, str(size)))
        until(lambda: self.held("forwarded_bytes") + self.held("forwards") == 0, "all is released")

    def test_batches_go_to_their_tag_or_group(self):
        tag = "{%s}" % key_of("b")
        ops = [{"op": "put", "key": tag + "1", "value": b64(b"x" * 100000)},
               {"op": "add", "key": tag + "n"}]
        self.assertEqual(self.ask(200, "POST", "/kv/batch", {"ops": ops}).json()["results"][1][
            "value"], "1")
        ops.append({"op": "delete", "key": key_of("b", "other%d")})
        self.ask(400, "POST", "/kv/batch", {"ops": ops})
        self.ask(200, "POST", "/kv/batch?group=b", {"ops": ops})
        self.assertEqual(self.ask(421, "POST", "/kv/batch?group=c", {"ops": ops}).json()["group"],
                         "b")
        answer = self.ask(200, "GET", "/cluster/slots?group=c")
        self.assertEqual(answer.header("X-Varve-Group"), "c")

    def test_a_lock_has_the_slot_of_its_key(self):
        key = key_of("b", self.prefix + "%d")
        self.ask(200, "LOCK", "/raw/" + key, b'{"ID":"one","code":"no_quorum"}')
        self.assertIn(b"one", self.ask(423, "LOCK", "/raw/" + key, b"{}", node=self.c).body)
        self.ask(409, "POST", "/raw/%s?ID=two" % key, b"state")
        self.ask(200, "POST", "/raw/%s?ID=one" % key, b"state")
        suffixes = map("".join, itertools.product("0123456789abcdefghijklmnopqrstuvwxyz", repeat=4))
        name = next(name for name in (key + ".lock-" + suffix for suffix in suffixes)
                    if binascii.crc_hqx(name.encode(), 0) % 16384 == slot_of(key))
        self.ask(200, "GET", "/raw/" + name)
        self.ask(200, "UNLOCK", "/raw/" + key, b'{"ID":"one"}')
        self.ask(404, "GET", "/raw/" + name)

    def test_followers_and_waiting_reads(self):
        key = key_of("c", self.prefix + "%d")
        with self.a.connect() as follower, self.a.connect() as reader:
            follower.send(make_request("GET", "/changes?key=" + key))
            reader.send(make_request("GET", "/raw/%s?wait=50" % key))
            follower.read_until(b'"start"')
            self.ask(200, "PUT", "/raw/" + key, b"news", node=self.b)
            follower.read_until(b64(b"news").encode())
            self.assertEqual(reader.response().body, b"news")
        until(lambda: not any(self.held("followers", node) for node in self.nodes), "they end")
        for target in "/changes", "/kv/range?wait=1":
            self.assertEqual(self.ask(400, "GET", target).json()["code"], "needs_group")

    def test_a_wrong_hint_is_followed(self):
        key = key_of("c", self.prefix + "%d")
        self.set_map(self.a, slots=[THIRDS[0], [5462, 16383, "b"]])
        self.ask(200, "PUT", "/raw/" + key, b"x")
        self.assertEqual(self.ask(200, "GET", "/raw/" + key, node=self.c).body, b"x")

    def test_a_write_without_a_response_is_not_sent_again(self):
        """A stand-in for b responds to the first write on each connection, and drops the second."""
        writes = []

        def serve(conn):
            with contextlib.suppress(OSError), \
                    self.fake_node_tls.wrap_socket(conn, server_side=True) as conn:
                for count in itertools.count():
                    if not (text := conn.recv(65536)):
                        return
                    writes.extend(re.findall(rb"^DELETE \S+", text))
                    if count > 0 and text.startswith(b"DELETE"):
                        return
                    conn.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

        def accept():
            with contextlib.suppress(OSError):
                while True:
                    threading.Thread(target=serve, args=(server.accept()[0],), daemon=True).start()

        with socket.create_server(("127.0.0.1", 0)) as server:
            threading.Thread(target=accept, daemon=True).start()
            self.set_map(self.a, groups=self.map["groups"] | {
                "b": [{"url": "https://127.0.0.1:%d" % server.getsockname()[1]}]})
            self.ask(200, "DELETE", "/raw/" + key_of("b"))
            answer = self.ask(503, "DELETE", "/raw/" + key_of("b"))
        self.assertEqual((answer.json()["code"], len(writes)), ("outcome_unknown", 2))

    def test_a_node_that_is_down_is_passed_over(self):
        dead = {"url": self.site.groups[0].machines[0].free_url()}
        for nodes in [dead, *self.map["groups"]["b"]], [*self.map["groups"]["b"], dead]:
            self.set_map(self.a, groups=self.map["groups"] | {"b": nodes})
            self.ask(200, "PUT", "/raw/" + key_of("b", self.prefix + "%d"), b"x")

    def test_a_read_goes_to_the_new_owner_if_the_old_one_hangs(self):
        self.b.signal(signal.SIGSTOP)
        self.addCleanup(self.b.wait_ready)
        self.addCleanup(self.b.signal, signal.SIGCONT)
        self.addCleanup(self.set_map, self.c)
        with self.a.connect() as conn:
            conn.send(make_request("GET", "/raw/" + key_of("b", self.prefix + "%d")))
            until(lambda: self.held("forwards") == 1, "it is sent to b")
            self.set_map(self.c, slots=[THIRDS[0], [5462, 16383, "c"]])
            answer = conn.response()
        self.assertEqual((answer.status, answer.header("X-Varve-Group")), (404, "c"))

    # Ranges

    def fill(self, keys, size=10):
        varve(self.a, "import", given="".join(
            json.dumps({"key64": b64(key).replace("+", "-").replace("/", "_").rstrip("="),
                        "value": b64(b"v" * size)}) + "\n" for key in keys) +
            '{"count":%d}\n' % len(keys))

    def pages(self, query):
        items, cursor = [], ""
        for node in itertools.cycle(self.nodes):
            page = self.ask(200, "GET", "/kv/range?prefix=%s&%s%s" % (self.prefix, query, cursor),
                            node=node).json()
            self.assertEqual(page["count"], len(page["items"]))
            items += page["items"]
            if not page["truncated"]:
                return items
            cursor = "&cursor=" + page["next_cursor"]

    def stream(self, query):
        target = "/kv/range?prefix=%s&%s" % (self.prefix, query)
        answer = self.ask(200, "GET", target, None, [NDJSON])
        *items, end = map(json.loads, answer.body.splitlines())
        self.assertEqual(end["count"], len(items))
        return items, end

    def test_ranges_are_merged(self):
        keys = sorted(self.prefix + "%s%d" % (folder, i) for folder in ("", "d/", 'e"\\/', "é")
                      for i in range(budget_choose(5, 30, 30)))
        self.fill([key.encode() for key in keys] + [self.prefix.encode() + b"\xff"])
        names = lambda items: [item.get("key", item.get("prefix")) for item in items]
        folders = sorted({re.sub(r"(/[^/]*/).*", r"\1", key) for key in keys}) + [None]
        for limit, (order, step) in itertools.product((1, 7, 1000), (("false", 1), ("true", -1))):
            query = "limit=%d&reverse=%s" % (limit, order)
            self.assertEqual(names(self.pages(query)), (keys + [None])[::step])
            self.assertEqual(names(self.pages(query + "&delimiter=/")), folders[::step])
            items, end = self.stream(query)
            self.assertEqual(names(items), (keys + [None])[::step][:limit])
            self.assertEqual(end["truncated"], limit < 1000)
        cursor = self.stream("limit=7")[1]["next_cursor"]
        self.assertEqual(names(self.stream("cursor=" + cursor)[0]), keys[7:] + [None])

        target = "/kv/range?prefix=" + self.prefix
        count = self.ask(200, "GET", target + "&count_only=true").json()
        self.assertEqual((count["count"], count["bytes"]),
                         (len(keys) + 1,
                          sum(len(key.encode()) + 10 for key in keys) + len(self.prefix) + 11))
        tag = self.ask(200, "HEAD", target).header("ETag")
        self.ask(304, "GET", target, None, [("If-None-Match", tag)], self.b)
        self.ask(204, "DELETE", "/kv?prefix=" + self.prefix)
        self.assertEqual(self.pages("limit=5"), [])

    def test_random_combinations_of_bounds_equal_the_model(self):
        """Each request goes to the next node. Keys without a tag are merged from all groups. Those
        with a tag are in one group, to which two of the nodes forward."""
        nodes = itertools.cycle(self.nodes)
        for base in "listings-", "{listings}":
            self.fill([key.encode() for key in listings.keys_under(base)])

            listings.check_over_http(self, lambda *request: next(nodes).request(*request), base,
                                     count=budget_choose(15, 200, 2000))

    def test_in_reverse_after_is_forwarded_as_end(self):
        """A group that still runs 0.3.0 would take `after` for a lower bound."""
        with socket.create_server(("127.0.0.1", 0)) as stand_in, self.a.connect() as client:
            stand_in.settimeout(WAIT_TIMEOUT_S)
            self.set_map(self.a, groups=self.map["groups"] | {
                "b": [{"url": "https://127.0.0.1:%d" % stand_in.getsockname()[1]}]})

            client.send(make_request("GET", "/kv/range?after=m&end=x&reverse=true&group=b"))
            with self.fake_node_tls.wrap_socket(stand_in.accept()[0], server_side=True) as conn:
                target = conn.recv(65536).split()[1].decode()
                conn.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                client.response()

        self.assertEqual(dict(parse_qsl(urlsplit(target).query)),
                         {"end64": url64(b"m"), "reverse": "true", "group": "b"})

    @not_under_tsan("only its size differs")
    def test_a_page_ends_where_a_groups_page_does(self):
        """The large values are all in one group, whose pages are cut by their size."""
        large = [key_of("b", self.prefix + "%d-%%d" % i) for i in range(4)]
        small = [key_of("c", self.prefix + "%d-%%dx" % i) for i in range(9)]
        self.fill([key.encode() for key in large], 1700000)
        self.fill([key.encode() for key in small])
        for items in self.pages("limit=1000"), self.stream("reverse=false")[0]:
            self.assertEqual([item["key"] for item in items], sorted(large + small))
            self.assertEqual({len(item["value"]) for item in items}, {16, 2266668})

    @not_under_tsan("only its size differs")
    def test_only_one_item_that_exceeds_a_page_is_held(self):
        """As text, each large value has 6 MB."""
        keys = [key_of(group, self.prefix + "%d-%%d" % i) for i, group in enumerate("bcabca")]
        for i, key in enumerate(keys):
            self.ask(200, "PUT", "/raw/" + key, b"\1" * (1000000 if i in (0, 1, 2, 4) else 1))
        for order, step in ("false", 1), ("true", -1):
            items = self.pages("encoding=utf8&reverse=" + order)
            self.assertEqual([item["key"] for item in items], keys[::step])

        with self.a.connect() as conn:
            conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
            conn.send(make_request("GET", "/kv/range?encoding=utf8&prefix=" + self.prefix))
            conn.read_until(keys[0].encode())
            self.assertLess(self.held("forwarded_bytes"), 13000000)  # the part, and the page
        self.ask(204, "DELETE", "/kv?prefix=" + self.prefix)

    def test_a_groups_cursor_ends_with_its_slots(self):
        self.fill([(self.prefix + str(i)).encode() for i in range(30)])
        target = "/kv/range?group=b&limit=1&prefix=" + self.prefix
        target += "&cursor=" + self.ask(200, "GET", target).json()["next_cursor"]
        self.set_map(self.b)
        self.ask(200, "GET", target)
        self.set_map(self.b, slots=[[0, 5462, "a"], [5463, 10922, "b"], THIRDS[2]])
        self.assertEqual(self.ask(410, "GET", target).json()["code"], "history_changed")


class LittleMemory(Store):
    """Each node has the memory for one large value at a time, and for the chunks of four streams of
    one token."""

    SETTINGS = LONG_TIMEOUTS | {"responses_in_flight_bytes": "4MiB", "stream_idle": "1h",
                                "body_min_rate": 0, "response_min_rate": 0}

    def test_merged_exports_do_not_wait_for_each_other(self):
        """An export needs the first key of both groups before it reads on from either. So two
        exports can each hold the memory that the other needs in the other group."""
        value = bytes(6 << 20)  # more than the kernel buffers between two nodes
        for group in "bc":
            self.ask(200, "PUT", "/raw/" + key_of(group, self.prefix + "%d"), value)

        def export(_):
            return self.ask(200, "GET", "/kv/range?prefix=" + self.prefix, None, [NDJSON]).body
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            bodies = list(pool.map(export, range(4)))

        self.assertEqual([json.loads(body.splitlines()[-1])["count"] for body in bodies], [2] * 4)


class Tokens(Store):
    def test_a_token_that_waits_for_a_group_leaves_room_for_others(self):
        def send(token):
            conn = self.a.connect()
            self.addCleanup(conn.close)
            conn.send(make_request("GET", "/raw/" + key_of("c"), None, [bearer(token)]))
            return conn

        def waiting():
            return self.held("forwards", headers=[bearer("other")])

        tokens = self.site.dir + "/tokens"
        write_private(tokens, token_lines({name: ("read", 20 * name)
                                           for name in ("greedy", "other")}))
        for node in self.a, self.c:
            node.stop()
            node.settings |= {"token_file": tokens, "max_connections": 120}
            node.start(wait=False)
        for node in self.a, self.c:
            node.wait_ready()

        # The group c has a share of 20 requests.
        pause(self.c.process)
        try:
            for _ in range(20):
                send("greedy")
            until(lambda: waiting() == 20, "they wait for c")
            other = send("other")
            until(lambda: waiting() == 21, "the other token's request waits too")
        finally:
            self.c.signal(signal.SIGCONT)
        self.assertEqual(other.response().status, 404)


@pytest.mark.races_timer
class Failures(Store):
    """The node of group a gives up soon, and has little room."""

    SETTINGS = {"cluster_timeout": "3s", "max_connections": 60, "max_value_bytes": "1MiB",
                "max_body_bytes": "2MiB", "bodies_in_flight_bytes": "4MiB"}

    def served(self, *request):
        until(lambda: self.a.request(*request).status == 200, "%s %s is served" % request[:2])

    def test_a_partial_answer_is_no_success(self):
        key = key_of("b", self.prefix + "%d")
        self.served("PUT", "/raw/" + key, b"x")
        doubled = [[0, 10999, "b"], [11000, 16383, "c"]]
        unowned = [[0, 5461, "a"], [5462, 10000, "b"], [10001, 16383, "c"]]
        ranges = [("GET", "/kv/range"), ("GET", "/kv/range?count_only=true"),
                  ("GET", "/kv/range", None, [NDJSON])]
        lost = next(name for name in map(str, itertools.count()) if 10000 < slot_of(name) <= 10922)
        for slots, requests in ((doubled, ranges), (unowned, ranges + [
                ("GET", "/raw/" + lost), ("HEAD", "/raw/" + lost)])):
            self.set_map(self.b, slots=slots)
            with concurrent.futures.ThreadPoolExecutor() as pool:
                for answer in pool.map(lambda request: self.a.request(*request), requests):
                    self.assertEqual(answer.status, 503, answer)
        self.assertIn(key, varve(self.a, "export", "--group=b"))
        until(lambda: self.ask(503, "DELETE", "/kv?prefix=none").json().get("committed") ==
              ["a", "b", "c"], "all groups are asked")

    def test_a_refusal_that_lasts_names_its_group(self):
        """A stand-in for b has no quorum. Each attempt gets only the rest of the wait."""
        waits = []

        class Refuser(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                waits.extend(re.findall(r"\?raw&wait=(\d+)&", self.path))
                body = b'{"code":"no_quorum","detail":"no leader"}'
                self.wfile.write(b"HTTP/1.0 503 No\r\nContent-Length: %d\r\n\r\n%s" % (
                    len(body), body))

        def is_refused():
            problem = self.ask(503, "GET", "/kv/%s?raw&wait=1&consistency=stale" % key_of("b"))
            return problem.json()["detail"] == "group b: no leader" and waits[-1] == "0"

        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refuser) as server:
            server.socket = self.fake_node_tls.wrap_socket(server.socket, server_side=True)
            threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
            try:
                self.set_map(self.a, groups=self.map["groups"] | {
                    "b": [{"url": "https://127.0.0.1:%d" % server.server_port}]})
                until(is_refused, "the group is named, and the wait has run out")
            finally:
                server.shutdown()

    @not_under_tsan("one event loop does all of it, on 40 MiB")
    def test_a_broken_stream_has_no_last_line(self):
        for i in range(40):
            self.served("PUT", "/raw/" + key_of("c", self.prefix + "%d-%%d" % i), bytes(1 << 20))

        def begin_stream():
            conn = self.enterContext(self.a.connect())
            conn.send(make_request("GET", "/kv/range?prefix=" + self.prefix, None, [NDJSON]))
            return b" 200 " in conn.read_until(b"\r\n") and conn

        conn = until(begin_stream, "the stream begins")
        conn.read_until(b'"key"')
        self.c.kill()
        self.addCleanup(self.c.start)
        rest = conn.read_to_end()
        self.assertNotIn(b'"count"', rest)
        self.assertFalse(rest.endswith(b"0\r\n\r\n"))

    def test_a_group_that_hangs_keeps_only_its_own_keys(self):
        outcomes, is_over = [], threading.Event()

        def flood(size):
            while not is_over.is_set():
                with contextlib.suppress(OSError):
                    answer = self.a.request("PUT", "/raw/" + key_of("c"), bytes(size))
                    outcomes.append(answer.json()["code"])

                # Each request costs a TLS handshake. Without this pause, those would take all the
                # time of a node under a sanitizer.
                is_over.wait(2)

        def has_seen_both_refusals():
            for group, size in itertools.product("ab", (10, 1 << 20)):
                self.served("PUT", "/raw/" + key_of(group), bytes(size))

            # Of 20 places, the group gets half, and then the token half of the rest.
            self.assertLessEqual(self.held("forwards", holder="group:c"), 10)
            self.assertLess(self.held("forwards"), 20)
            self.assertLessEqual(self.held("forwarded_bytes"), 4 << 20)
            return {"busy", "outcome_unknown"} <= set(outcomes)

        # A node that hangs finishes no TLS handshake, so a write is sent to it only on a connection
        # that is open already.
        self.served("PUT", "/raw/" + key_of("c"), b"")
        self.c.signal(signal.SIGSTOP)
        self.addCleanup(self.c.wait_ready)
        self.addCleanup(self.c.signal, signal.SIGCONT)
        with concurrent.futures.ThreadPoolExecutor(24) as pool:
            floods = [pool.submit(flood, size) for size in [10] * 16 + [1 << 20] * 8]
            try:
                until(has_seen_both_refusals, lambda: str(set(outcomes)))
            finally:
                is_over.set()
            for one in floods:
                one.result()

        def names_the_group(request):
            """It may also be this node's own timeout."""
            problem = self.ask(503, *request).json()
            return problem["code"] == "group_unavailable" and "group c" in problem["detail"]

        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(lambda request: until(lambda: names_the_group(request), request[1]), [
                ("GET", "/kv/range"), ("DELETE", "/kv?prefix=k"),
                ("GET", "/raw/%s?wait=1" % key_of("c"))]))
        self.served("GET", "/raw/" + key_of("b"), None, [RAW_FIELD])
        self.assertIn(key_of("b"), varve(self.a, "ls", "--group=b"))
