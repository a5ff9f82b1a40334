"""No token stops the others. For each row of "Limits for each token" in config/guides/tuning.md,
the token `greedy` takes all that it can, by either port, and the token `other` is still served. On
one node, and on three."""

import os
import re
import signal
import socket
import threading
import time
import unittest
from pathlib import Path

import pytest

from cluster import LONG_TIMEOUTS, open_site
from constants import MIB
from harness import (ACCEPT_NDJSON, Daemon, ProtocolError, budget_choose, chunked, free_port,
                     make_request, not_under_tsan)
from nemesis import ALWAYS, Switches
from resp import ReplyError, Resp, pack
from tokens import bearer_token, digest, write_private

pytestmark = pytest.mark.concurrent

BIG = 5 * MIB  # more than the kernel buffers for a client that does not read
LARGE = 200000  # enough to be charged
TOKENS = {"root": "read,write,admin %s", "greedy": "read,write %s prefix=g/",
          "other": "read,write %s prefix=o/"}
# Nothing ends by itself, so that no test depends on a time.
SETTINGS = {
    "max_connections": "64", "max_streams": "4", "max_body_bytes": "8MiB",
    "bodies_in_flight_bytes": "24MiB", "responses_in_flight_bytes": "24MiB",
    "memory_budget": "128MiB", "memtable_bytes": "16MiB", "block_cache_bytes": "16MiB",
    "response_min_rate": "0", "body_min_rate": "0", "request_timeout": "1h",
    "idle_timeout": "1h", "stream_idle": "1h", "drain_timeout": "100ms", "sync": "true"}


def use_tokens(daemon):
    lines = ("%s %s\n" % (name, line % digest(name)) for name, line in TOKENS.items())
    write_private(daemon.dir + "/tokens", "".join(lines))
    daemon.args += ["--token-file", daemon.dir + "/tokens"]


def single_node(case, **settings):
    """Starts a daemon for a test or for a class of tests."""
    daemon = Daemon(env={"VARVE_" + name.upper(): text
                         for name, text in (SETTINGS | settings).items()})
    (case.addClassCleanup if isinstance(case, type) else case.addCleanup)(daemon.remove)
    daemon.resp_port = free_port()
    daemon.args += ["--resp-listen=127.0.0.1:%d" % daemon.resp_port]
    use_tokens(daemon)
    return daemon


class QuotaCase(unittest.TestCase):
    daemon = None

    def request(self, token, method, target, body=None, headers=(), status=200):
        answer = self.daemon.request(method, target, body, [*bearer_token(token), *headers])
        self.assertEqual(answer.status, status, answer)
        return answer

    def send(self, method, target, body=None, headers=(), token="greedy"):
        """Sends a request, and reads nothing. The server may leave a large body unread for long."""
        conn = self.enterContext(self.daemon.connect())
        return self.send_on(conn,
                            make_request(method, target, body, [*bearer_token(token), *headers]))

    def command(self, *words, token="greedy"):
        return self.send_on(self.resp(token), pack(*words))

    def send_on(self, conn, data):
        def send():
            try:
                conn.send(data)
            except OSError:
                pass  # the test has closed it

        conn.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        conn.sender = threading.Thread(target=send, daemon=True)
        conn.sender.start()
        return conn

    def resp(self, token):
        conn = self.enterContext(Resp(self.daemon.resp_port, self.daemon.tls))
        conn.call("auth", token)
        return conn

    def figure(self, name, resource, token=None):
        labels = 'resource="%s"' % resource
        if token is not None:
            labels = 'token="%s",%s' % (token, labels)
        found = re.search(r"(?m)^%s\{%s\} (\d+)$" % (name, labels),
                          self.request("root", "GET", "/metrics").body.decode())
        return int(found[1]) if found else 0

    def used(self, resource, token="greedy"):
        return self.figure("varve_token_resource_used", resource, token)

    def in_line(self, resource, token="greedy"):
        return self.figure("varve_token_requests_in_line", resource, token)

    def until_in_line(self, resource, count):
        self.daemon.until(lambda: self.in_line(resource) >= count,
                          "no %d requests wait for %s" % (count, resource))

    def delete_ranges(self, numbers):
        ops = [{"op": "delete_range", "start": "g/a%04d" % n, "end": "g/z%04d" % n}
               for n in numbers]
        return self.send("POST", "/kv/batch", {"ops": ops})


class EachResource:
    """The subclass has `daemon`, and can hold up its commits and its reads from disk."""

    @classmethod
    def store_big_value(cls):
        """The feed has it from `before_big` on."""
        def ask(*args):
            return cls.daemon.request(*args, bearer_token("greedy"))
        cls.before_big = ask("GET", "/changes?prefix=g/&wait=0", None).json()["revision"]
        assert ask("PUT", "/raw/g/big", bytes(BIG)).status == 200

    def tearDown(self):
        """Whatever the clients have held comes back when they leave."""
        self.doCleanups()
        for resource in ("connections", "followers", "body_bytes", "streams", "scans", "feed_bytes",
                         "stream_bytes", "response_bytes", "commit_bytes"):
            self.daemon.until(lambda: self.used(resource) + self.in_line(resource) == 0, resource)

    def assert_others_are_served(self, resource):
        """`greedy` holds all that it can have of the resource."""
        self.assertIn(self.used(resource),
                      range(1, self.figure("varve_resource_limit", resource)))
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

        follower = self.send("GET", "/changes?key=o/k", token="other")
        follower.read_until(b'"start"')
        for size in (10, LARGE):
            value = b"v" * size
            self.request("other", "PUT", "/raw/o/k", value)
            self.assertEqual(self.request("other", "GET", "/raw/o/k").body, value)
            follower.read_until(b'"op":"put"')
            with self.resp("other") as conn:
                self.assertEqual(conn.pipeline([("set", "o/r", value), ("get", "o/r")]),
                                 ["OK", value])
        follower.close()

        self.request("other", "GET", "/kv/range?prefix=o/&count_only=true")
        self.request("other", "GET", "/kv/range?prefix=o/", None, ACCEPT_NDJSON)
        self.request("other", "DELETE", "/kv?prefix=o/", status=204)

    def read_all(self, conns, read):
        """Reads at once, as separate clients would. Returns the results."""
        results = [None] * len(conns)

        def run(at):
            results[at] = read(conns[at])
        threads = [threading.Thread(target=run, args=(at,)) for at in range(len(conns))]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return results

    def test_connections(self):
        held = []
        with self.assertRaisesRegex(ReplyError, "max number of clients"):
            while True:
                held.append(self.resp("greedy"))
                held.append(self.send("GET", "/token"))
                held[-1].response()
        self.assertGreater(len(held), 24)
        self.assert_others_are_served("connections")

    def test_followers(self):
        held = []
        while not held or b" 200 " in held[-1].read_until(b"\r\n"):
            held.append(self.send("GET", "/changes?key=g/absent"))
        self.assertEqual(self.used("followers"), 24)
        self.assert_others_are_served("followers")

    def test_bodies(self):
        value, fields = bytes(BIG), bearer_token("greedy")
        requests = [make_request("PUT", "/raw/g/refused", value, [*fields, ("If-Match", '"0"')]),
                    make_request("PUT", "/raw/g/refused", chunked(value, [50000]),
                                 [*fields, ("If-Match", '"0"'), ("Transfer-Encoding", "chunked")])]
        sent = [(self.enterContext(self.daemon.connect()), data) for data in requests * 2]
        sent += [(self.resp("greedy"), pack("set", "g/absent", value, "xx")) for _ in range(3)]
        for conn, data in sent:
            self.send_on(conn, data[:-1])
        self.until_in_line("body_bytes", 3)
        self.daemon.until(lambda: self.used("body_bytes") > BIG)
        self.assert_others_are_served("body_bytes")

        def finish(pair):
            conn, data = pair
            conn.sender.join()
            conn.send(data[-1:])
            return conn.reply() if isinstance(conn, Resp) else conn.response().status
        self.assertEqual(self.read_all(sent, finish), [412] * 4 + [None] * 3)

    def test_responses(self):
        batch = {"ops": [{"op": "get", "key": "g/big"}]}
        http = [self.send("GET", "/raw/g/big"), self.send("GET", "/kv/g/big"),
                self.send("GET", "/kv/range?prefix=g/big"), self.send("POST", "/kv/batch", batch)]
        resp = [self.command("get", "g/big"), self.command("mget", "g/big", "g/absent"),
                self.send_on(self.resp("greedy"), pack("get", "g/big") * 2)]
        self.until_in_line("response_bytes", 5)
        self.assert_others_are_served("response_bytes")

        def read(conn):
            if conn is resp[2]:
                return conn.reply() + conn.reply()
            return conn.reply() if conn in resp else conn.response()
        *answers, one, several, two = self.read_all(http + resp, read)
        self.assertEqual([(a.status, len(a.body) >= BIG) for a in answers], [(200, True)] * 4)
        self.assertTrue((one, several, two) == (bytes(BIG), [bytes(BIG), None], bytes(2 * BIG)))

    def test_streams(self):
        conns = [self.send("GET", "/kv/range?prefix=g/big", None, ACCEPT_NDJSON) for _ in range(4)]
        self.until_in_line("streams", 2)
        initial = self.send("GET", "/changes?key=g/big&initial=true")
        self.until_in_line("streams", 3)
        self.assert_others_are_served("streams")
        self.assertEqual(self.read_all(conns, lambda conn: conn.response().status), [200] * 4)
        self.assertIn(b" 200 ", initial.read_until(b"\r\n"))

    def test_long_scans(self):
        self.request("greedy", "PUT", "/raw/g/cold", b"1")
        self.request("root", "POST", "/admin/compact?wait=true")
        self.switches.set("read_hangs", ALWAYS)
        self.addCleanup(self.switches.clear)
        conns = [self.send("GET", "/kv/range?prefix=g/&count_only=true") for _ in range(5)]
        self.until_in_line("scans", 3)

        # The disk hangs for everybody, but the other token does not wait in line.
        conns.append(self.send("GET", "/kv/range?prefix=o/&count_only=true", token="other"))
        self.daemon.until(lambda: self.used("scans", "other") == 1)
        self.switches.clear()
        self.assertEqual([conn.response().status for conn in conns], [200] * 6)

    def test_large_commits_in_the_feed(self):
        target = "/changes?key=g/big&since=%d" % self.before_big
        streams = [self.send("GET", target) for _ in range(4)]
        self.until_in_line("feed_bytes", 2)
        poll = self.send("GET", target + "&wait=0")
        self.until_in_line("feed_bytes", 3)
        self.assert_others_are_served("feed_bytes")

        def read(conn):
            if conn is poll:
                return len(conn.response().body) > BIG
            with conn:
                return bool(conn.read_exactly(BIG))
        self.assertEqual(self.read_all([*streams, poll], read), [True] * 5)

    def test_commits(self):
        self.request("greedy", "PUT", "/raw/g/value", bytes(3 * MIB))
        self.hold_commits()
        puts = [self.send("PUT", "/raw/g/put", bytes(3 * MIB)) for _ in range(4)]
        self.until_in_line("commit_bytes", 1)
        self.assertLessEqual(self.used("commit_bytes"), 10 * MIB)

        # No commit ends, but the other token does not wait in line.
        puts.append(self.send("PUT", "/raw/o/k", bytes(LARGE), token="other"))
        self.daemon.until(lambda: self.used("commit_bytes", "other") > 0)
        self.release_commits()
        self.assertEqual([conn.response().status for conn in puts], [200] * 5)

        # Here a short command makes a large batch.
        conns = [self.command("expire", "g/value", 9000) for _ in range(4)]
        while any(conn.sender.is_alive() for conn in conns) or self.used("commit_bytes") > 0:
            self.assertLessEqual(self.used("commit_bytes"), 10 * MIB)
            time.sleep(0.01)
        self.assertEqual([conn.reply() for conn in conns], [1] * 4)

    def test_range_tombstones(self):
        self.request("greedy", "PUT", "/raw/g/kept", b"1")
        self.request("greedy", "POST", "/kv/batch", {"ops": [
            {"op": "put", "key": "g/k%05d" % n, "value": ""} for n in range(10000)]})
        export = self.send("GET", "/kv/range?prefix=g/", None, ACCEPT_NDJSON)
        export.read_until(b"\r\n")  # its snapshot keeps the tombstones
        for first in range(0, 500, 100):
            self.assertEqual(self.delete_ranges(range(first, first + 100)).response().status, 200)
        late = self.delete_ranges(range(500, 600))
        self.until_in_line("range_tombstones", 1)
        self.assert_others_are_served("range_tombstones")

        export.close()
        self.assertEqual(late.response().status, 200)
        self.request("greedy", "PUT", "/raw/g/big", bytes(BIG))


class OneNode(EachResource, QuotaCase):
    @classmethod
    def setUpClass(cls):
        cls.daemon = single_node(cls)
        cls.switches = Switches(cls.daemon.dir)
        cls.daemon.env |= cls.switches.env()
        cls.daemon.start()
        cls.store_big_value()

    def hold_commits(self):
        self.addCleanup(self.release_commits)
        self.switches.set("sync_hangs", ALWAYS)

    def release_commits(self):
        self.switches.clear()


class ThreeNodes(EachResource, QuotaCase):
    @classmethod
    def setUpClass(cls):
        cls.group = open_site(cls).group("n", **LONG_TIMEOUTS, **SETTINGS)
        cls.nodes = cls.group.nodes
        cls.daemon, cls.switches = cls.nodes[0], cls.nodes[0].switches
        for node in cls.nodes:
            use_tokens(node)
        cls.group.start()
        cls.store_big_value()

    def hold_commits(self):
        self.addCleanup(self.release_commits)
        for machine in self.group.machines:
            machine.member.signal(signal.SIGSTOP)

    def release_commits(self):
        for machine in self.group.machines:
            machine.member.signal(signal.SIGCONT)

    def assert_others_are_served(self, resource):
        super().assert_others_are_served(resource)
        for node in self.nodes[1:]:
            self.assertEqual(node.request("DELETE", "/kv?prefix=o/", None,
                                          bearer_token("other")).status, 204)

    as_on_one_node = not_under_tsan("it takes the same path as on one node")
    test_bodies = as_on_one_node(EachResource.test_bodies)
    test_responses = as_on_one_node(EachResource.test_responses)
    test_range_tombstones = as_on_one_node(EachResource.test_range_tombstones)
    test_streams = as_on_one_node(EachResource.test_streams)
    test_large_commits_in_the_feed = as_on_one_node(EachResource.test_large_commits_in_the_feed)

    def test_conditions_are_charged_before_they_enter_the_log(self):
        ops = [{"op": "check", "key": "g/%d" % n, "revision": 0} for n in range(12)]
        self.hold_commits()
        conn = self.send("POST", "/kv/batch", {"ops": [*ops, {"op": "delete", "key": "g/k"}]})
        self.daemon.until(lambda: self.used("commit_bytes") > 12 * 16384)
        self.release_commits()
        self.assertEqual(conn.response().status, 200)


class EndOfAWait(QuotaCase):
    def begin(self, **settings):
        """One response holds all that the token can have."""
        self.daemon = single_node(self, responses_in_flight_bytes="1MiB", **settings).start()
        self.request("greedy", "PUT", "/raw/g/big", bytes(BIG))

    def hold(self):
        conn = self.send("GET", "/raw/g/big")
        conn.read_until(b"\r\n")
        return conn

    def test_at_the_timeout_the_error_names_the_limit(self):
        self.begin()
        self.daemon.stop()
        self.daemon.env["VARVE_REQUEST_TIMEOUT"] = "1s"
        self.daemon.start()
        self.hold()
        http, resp = self.send("GET", "/raw/g/big"), self.command("getdel", "g/big")
        answer = http.response()
        self.assertEqual((answer.status, answer.header("Retry-After")), (503, "1"))
        self.assertIn("(responses_in_flight_bytes)", answer.json()["detail"])
        self.assertRaisesRegex(ReplyError, r"^BUSY .*\(responses_in_flight_bytes\)", resp.reply)
        self.assertEqual(resp.call("strlen", "g/big"), BIG)
        self.assertEqual(
            self.figure("varve_token_requests_refused_total", "response_bytes", "greedy"), 2)

    def test_a_slow_reader_is_cut_off_for_a_request_in_line(self):
        self.begin(response_min_rate="1GiB")
        slow = self.hold()
        self.request("other", "GET", "/raw/o/absent", status=404)
        self.assertEqual(len(self.request("greedy", "GET", "/raw/g/big").body), BIG)
        self.assertLess(len(slow.read_to_end()), BIG)

    def test_a_slow_follower_is_cut_off_for_one_in_line(self):
        self.daemon = single_node(self, response_min_rate="1GiB").start()
        slow = self.send("GET", "/changes?prefix=g/")
        slow.read_until(b'"start"')
        self.request("greedy", "PUT", "/raw/g/big", bytes(8 * MIB))
        self.daemon.until(lambda: self.used("feed_bytes") > 0)
        self.request("greedy", "GET", "/changes?prefix=g/&since=0&wait=0")
        self.assertLess(len(slow.read_to_end()), 8 * MIB)

    def export(self):
        self.request("other", "PUT", "/raw/o/big", bytes(BIG))
        self.request("other", "PUT", "/raw/o/big2", bytes(BIG))
        conn = self.send("GET", "/kv/range?prefix=o/", None, ACCEPT_NDJSON, token="other")
        conn.read_until(b"\r\n")
        return conn

    def test_a_slow_export_is_cut_off_for_the_range_deletions_of_another_token(self):
        self.daemon = single_node(self, response_min_rate="1GiB").start()
        self.request("greedy", "POST", "/kv/batch", {"ops": [
            {"op": "put", "key": "g/k%05d" % n, "value": ""} for n in range(10000)]})
        slow = self.export()
        for first in range(0, 600, 100):
            self.assertEqual(self.delete_ranges(range(first, first + 100)).response().status, 200)
        self.assertLess(len(slow.read_to_end()), 2 * BIG)

    def test_a_node_without_space_cuts_its_exports(self):
        self.daemon, = open_site(self).group("n", 1, **LONG_TIMEOUTS, **SETTINGS).nodes
        use_tokens(self.daemon)
        self.daemon.start()

        self.export()
        self.daemon.switches.set("disk_full", ALWAYS)
        self.send("DELETE", "/raw/g/k")
        self.daemon.until(lambda: b'varve_scans_cut_off_total{reason="no_space"} 1'
                          in self.request("root", "GET", "/metrics").body)

    def test_a_revoked_token_leaves_the_line(self):
        self.begin()
        self.hold()
        waiting = self.send("GET", "/raw/g/big")
        self.until_in_line("response_bytes", 1)
        write_private(self.daemon.dir + "/tokens", "root " + TOKENS["root"] % digest("root"))
        self.daemon.signal(signal.SIGHUP)
        try:
            self.assertEqual(waiting.response().status, 401)
        except ProtocolError:
            pass  # the connection is closed if that takes more than half a second
        self.daemon.until(lambda: self.in_line("response_bytes") == 0)

    def test_a_shutdown_does_not_wait_for_the_line(self):
        self.begin(bodies_in_flight_bytes="8MiB")
        self.hold()
        self.send("GET", "/raw/g/big")
        self.command("get", "g/big")
        upload = make_request("PUT", "/raw/g/k", bytes(BIG), bearer_token("greedy"))
        for _ in range(2):
            self.send_on(self.enterContext(self.daemon.connect()), upload[:-1])
        self.until_in_line("body_bytes", 1)
        self.command("set", "g/k", bytes(BIG))
        self.until_in_line("body_bytes", 2)
        self.until_in_line("response_bytes", 2)
        self.daemon.stop()

    def test_the_download_of_an_administrator_waits_for_its_buffers(self):
        # This is room for the buffers of one download, which take 288 KiB.
        self.daemon = single_node(self, responses_in_flight_bytes="300KiB")
        self.daemon.args += ["--backup-dir", self.daemon.dir]
        self.daemon.start()
        self.request("greedy", "PUT", "/raw/g/big", os.urandom(BIG))  # it must not compress
        self.request("root", "POST", "/admin/flush?wait=true")
        self.request("root", "POST", "/admin/backup", {"name": "b"})
        table, = Path(self.daemon.dir, "b").glob("*.sst")

        stalled = self.send("GET", "/admin/backups/b/" + table.name, token="root")
        stalled.read_until(b"\r\n")
        waiting = self.send("GET", "/admin/backups/b/" + table.name, token="root")
        self.daemon.until(lambda: self.in_line("stream_bytes", "root") == 1, "a download waits")
        stalled.close()
        self.assertTrue(waiting.response().body == table.read_bytes())

    def test_health_and_administrators_get_into_a_full_server(self):
        self.daemon = single_node(self, max_connections="1").start()
        self.daemon.until(lambda: self.send("GET", "/token").response().status == 200)
        self.assertEqual(self.daemon.request("GET", "/health/live").status, 200)
        self.request("root", "POST", "/admin/flush?wait=true")
        self.request("root", "GET", "/raw/k", status=503)


@not_under_tsan("it has one client")
class Queue(QuotaCase):
    """Range deletions that follow each other are never refused, and do not get dearer."""

    TURNS = budget_choose(1500, 5000, 100000)

    def processor_time(self):
        return self.request("root", "GET", "/stats").json()["server"]["cpu_seconds"]

    def assert_level(self, turns, turn):
        """Only the long run is long enough to compare processor times."""
        times = [self.processor_time()]
        for tenth in range(10):
            for number in range(tenth * turns // 10, (tenth + 1) * turns // 10):
                turn(number)
            times.append(self.processor_time())
            stats = self.request("root", "GET", "/stats").json()
            self.assertLess(stats["store"]["range_tombstones"], 10)
        if budget_choose(False, False, True):
            first, last = times[1] - times[0], times[-1] - times[-2]
            print("%d turns: first tenth %.2f s, last %.2f s" % (turns, first, last), flush=True)
            self.assertLessEqual(last, 2 * first)

    def setUp(self):
        self.daemon = single_node(self, sync="false", request_timeout="1m").start()

    def test_a_consumer_deletes_up_to_its_position(self):
        conn = self.enterContext(self.daemon.connect())

        def turn(number):
            put = conn.request("PUT", "/raw/g/q/%09d" % (number + 50), b"message",
                               bearer_token("greedy"))
            gone = conn.request("DELETE", "/kv?start=g/q/&end=g/q/%09d" % number, None,
                                bearer_token("greedy"))
            self.assertEqual((put.status, gone.status), (200, 204))
        self.assert_level(self.TURNS, turn)

    def test_flushdb_and_mset(self):
        conn = self.resp("root")
        self.assert_level(self.TURNS // 5, lambda number: self.assertEqual(
            conn.pipeline([("flushdb",), ("mset", "a", number, "b", number)]), ["OK", "OK"]))
