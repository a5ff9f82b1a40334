"""resp_listen: both protocols, the effects of the commands, and the limits for clients."""

import concurrent.futures
import os
import random
import re
import signal
import subprocess
import time

import pytest

from harness import (Connection, ProtocolError, not_under_tsan, percent, require_built,
                     require_module, require_program, run_varved)
from nemesis import Switches
from resp import CommandCase, ReplyError, pack
from tokens import TOKENS, token_lines, write_private

pytestmark = pytest.mark.concurrent

LARGE = 300 << 10  # bytes of a value that is read from disk, not from the cache
TTL = range(8700, 9001)  # what is left of 9,000 seconds, also on a slow machine


@pytest.mark.quick
class Lines(CommandCase):
    """The line protocol, byte for byte."""

    def test_commands(self):
        sent = (b"PUT a b 3\nxyzGET a b\nGET none\nDELETE a b\nGET a b\nDELETE none\n"
                b"PUT e 0\nGET e\n\nPUT n 5\n\n\r\0 \nGET n\n")
        answered = (b"OK\nOK 3\nxyzNOTFOUND\nOK\nNOTFOUND\nOK\nOK\nOK 0\nOK\nOK 5\n\n\r\0 \n")
        for piece in (None, 1, 7):
            with self.subTest(piece=piece):
                self.assertEqual(self.send_and_read_all(sent, piece), answered)

    def test_connection_continues_after_an_error(self):
        for refused in (b"FETCH a\n", b"GET \n", b"GET " + b"k" * 4097 + b"\n",
                        b"DELETE " + b"k" * 9000 + b"\n", b"PUT  3\nabc",
                        b"PUT " + b"k" * 4097 + b" 3\nabc",
                        b"PUT big %d\n" % (17 << 20) + b"GET a\n\n\n" * (17 << 17)):
            with self.subTest(refused=refused[:20]):
                answer = self.send_and_read_all(b"GET none\n" + refused + b"GET none\n")
                self.assertRegex(answer, rb"\ANOTFOUND\nERROR [^\n]+\nNOTFOUND\n\Z")

    def test_closes_after_a_protocol_error(self):
        for broken in 20 * (b"PUT a x\n", b"PUT a\n", b"PUT a -1\n", b"PUT " + b"k" * 9000,
                            b"PUT a 99999999999999999999\n"):
            with self.subTest(broken=broken[:20]):
                self.assertRegex(self.send_and_read_all(broken + b"\nGET none\n"),
                                 rb"\AERROR [^\n]+\n\Z")

    def test_other_protocols_run_no_command(self):
        """Each has bytes that a third party can choose, here a command."""
        chosen = b"\nPUT planted 1\nx\nSET planted x\r\n"
        for start in (b"\x16\3\1\2\0\1", b"\0\1\0\x58!\x12\xa4B", b"PRI * HTTP/2.0\r\n\r",
                      b"EHLO x\r", b"\n\r\nSSH-2.0-x\r", b"GET http://x/ HTTP/1.1\r",
                      b"GET /" + b"a" * 9000 + b" HTTP/1.1\r", b"x" * 9000,
                      b"GET none\n\x16\3\1", b"GET none\n\1" + b"x" * 9000, b"PING\r\n\x16\3\1"):
            with self.subTest(start=start[:20]):
                self.assertNotIn(b"OK", self.send_and_read_all(start + chosen))
                self.assertEqual(self.send_and_read_all(b"\r\n\nGET planted\n"), b"NOTFOUND\n")
        with Connection(self.resp_port) as conn:
            conn.send(b"\x16\3\1")
            self.assertRegex(conn.read_to_end(), rb"\AERROR ")
        with self.daemon.connect() as conn:
            conn.send(b"\x16\3\1\2\0\1\nPUT /kv/planted HTTP/1.0\r\nContent-Length: 1\r\n\r\nx")
            self.assertNotIn(b" 200 ", conn.read_to_end())
        self.assertEqual(self.send_and_read_all(b"GET planted\n"), b"NOTFOUND\n")

    def test_browsers_are_not_served(self):
        for sent in (b"POST / HTTP/1.1\r\nHost: x\r\n\r\nPUT a 1\nx", b"Host: x\r\n",
                     b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n", b"OPTIONS / HTTP/1.0\r\n\r\n",
                     b"PING\r\nPOST / HTTP/1.1\r\nPING\r\n"):
            with self.subTest(sent=sent):
                self.assertIn(self.send_and_read_all(sent), (b"", b"+PONG\r\n"))


@pytest.mark.quick
class Grammar(CommandCase):
    def test_split_and_pipelined_commands(self):
        sent = (pack("set", "p", "1") + pack("incr", "p") + pack("get", "p") + b"PING\r\n" +
                pack("echo", b"\r\n*1\r\n") + b"*0\r\n\r\n" + pack("del", "p", "p") +
                pack("get", "p"))
        answered = b"+OK\r\n:2\r\n$1\r\n2\r\n+PONG\r\n$6\r\n\r\n*1\r\n\r\n:1\r\n$-1\r\n"
        for piece in (None, 1, 5):
            with self.subTest(piece=piece):
                self.assertEqual(self.send_and_read_all(sent, piece), answered)

    def test_inline_commands_of_a_bulk_load(self):
        sent = b"""SET "i j" '{"a": 1}'\nMSET  k "" l it's \r\nMGET 'i j' k l\n"""
        self.assertEqual(self.send_and_read_all(sent),
                         b"""+OK\r\n+OK\r\n*3\r\n$8\r\n{"a": 1}\r\n$0\r\n\r\n$4\r\nit's\r\n""")
        for word in (b'"', b'"a', b'"a"b', rb'"a\n"'):
            with self.subTest(word=word):
                self.assertRegex(self.send_and_read_all(b"SET i %s\nPING\n" % word),
                                 rb"\A-ERR Protocol error[^\n]+\r\n\Z")

    def test_invalid_lengths(self):
        for sent in (b"*1\r\n$99999999999\r\n", b"*99999999\r\n", b"*x\r\n", b"*1\r\n$-1\r\n",
                     b"*1\r\n:1\r\n", b"*1\n", b"*2\r\n$3\r\nGET\r\n$1\r\nabc", b"*" + b"1" * 99,
                     b"PING " + b"x" * 20000):
            with self.subTest(sent=sent[:30]):
                answer = self.send_and_read_all(sent + pack("set", "injected", "1"))
                self.assertRegex(answer, rb"\A-ERR Protocol error[^\n]+\r\n\Z")
        self.assertIsNone(self.resp().call("get", "injected"))

    def test_long_pipeline_before_any_reply_is_read(self):
        conn, count = self.resp(), 100000
        conn.call("set", "long", "x" * 100)
        conn.send(pack("get", "long") * count)
        for _ in range(count):
            self.assertEqual(len(conn.reply()), 100)

    @not_under_tsan("it has one client")
    def test_pipeline_is_received_while_replies_wait(self):
        conn, value = self.resp(), b"x" * (1 << 20)
        conn.call("set", "wide", value)
        conn.send(pack("get", "wide") * 80 + pack("set", "ahead", value) * 30)
        replies = 80 * [value] + 30 * ["OK"]
        if self.daemon.tls is None:
            conn.shutdown_write()
        else:  # an end without a close message would break the connection
            conn.send(pack("quit"))
            replies.append("OK")
        for reply in replies:
            self.assertEqual(conn.reply(), reply)
        self.assertTrue(conn.wait_closed())


@pytest.mark.quick
class Commands(CommandCase):
    def assert_calls(self, conn, calls):
        for call, reply in calls:
            with self.subTest(call=call):
                if reply is ReplyError:
                    self.assertRaises(ReplyError, conn.call, *call.split())
                elif isinstance(reply, range):
                    self.assertIn(conn.call(*call.split()), reply)
                else:
                    self.assertEqual(conn.call(*call.split()), reply)

    def test_values(self):
        self.assert_calls(self.resp(), [
            ("set a 1", "OK"), ("set a 2 nx", None), ("set a 2 xx get", b"1"), ("set b 1 xx", None),
            ("get a", b"2"), ("getset a 3", b"2"), ("incr a", 4), ("incrby a 10", 14),
            ("decr a", 13), ("decrby a 20", -7), ("append a x", 3), ("incr a", ReplyError),
            ("strlen a", 3), ("getrange a 0 -2", b"-7"), ("getrange a -9 0", b"-"),
            ("getrange a 2 1", b""), ("getrange e 0 -1", b""), ("setrange r 2 xy", 4),
            ("setrange r 0 a", 4), ("getdel r", b"a\0xy"), ("setrange r -1 a", ReplyError),
            ("setrange r 99999999 a", ReplyError),
            ("getdel a", b"-7x"), ("getdel a", None), ("append a y", 1),
            ("mset a 1 b 2 a 3", "OK"), ("mget a b c", [b"3", b"2", None]), ("exists a b c a", 3),
            ("msetnx c 1 a 1", 0), ("msetnx c 1 d 1", 1), ("setnx c 2", 0), ("type c", "string"),
            ("type e", "none"), ("del a b c d e", 4), ("unlink a", 0),
            ("set a 1 nx xx", ReplyError), ("set a 9223372036854775807", "OK"),
            ("incr a", ReplyError), ("mset a", ReplyError), ("get", ReplyError),
            ("lpush a 1", ReplyError), ("set " + "k" * 4097 + " 1", ReplyError),
        ])

    @pytest.mark.full_only
    def test_expiry(self):
        now = int(time.time())
        conn = self.resp()
        self.assert_calls(conn, [
            ("set a 1 ex 9000", "OK"), ("ttl a", TTL), ("set a 2 keepttl", "OK"), ("ttl a", TTL),
            ("incr a", 3), ("ttl a", TTL), ("persist a", 1), ("persist a", 0), ("ttl a", -1),
            ("ttl b", -2), ("expire a 5000", 1), ("expire b 50", 0), ("expire a 6000 nx", 0),
            ("expire a 4000 gt", 0), ("expire a 4000 xx lt", 1), ("expire a 9 nx lt", ReplyError),
            ("expire a -9223372036854775808", ReplyError), ("getex a persist", b"3"), ("ttl a", -1),
            ("set a 1 exat %d" % (now + 1000), "OK"), ("expiretime a", now + 1000),
            ("set a 1", "OK"), ("ttl a", -1), ("psetex a 900500 1", "OK"), ("expire a 0", 1),
            ("get a", None), ("set a 1 ex 0", ReplyError), ("setex a -1 1", ReplyError),
            ("set a 1 ex 5 px 5", ReplyError),
        ])

    @pytest.mark.full_only
    def test_expiry_is_exact_to_the_millisecond(self):
        conn, at = self.resp(), (int(time.time()) + 9000) * 1000 + 499
        self.assert_calls(conn, [
            ("set a 1 pxat %d" % at, "OK"), ("pexpiretime a", at), ("expiretime a", at // 1000),
            ("incr a", 2), ("append a 0", 2), ("setrange a 0 1", 2), ("set a 1 keepttl", "OK"),
            ("pexpiretime a", at), ("pexpireat a %d gt" % at, 0),
            ("pexpireat a %d gt" % (at + 1), 1),
            ("expiretime a", at // 1000 + 1), ("getex a pxat %d" % at, b"1"), ("pexpiretime a", at),
            ("pexpire a 315360000001", ReplyError), ("expire a 9223372036854775807", ReplyError),
        ])
        for call in (("set", "a", 1, "px", 900001), ("psetex", "a", 900001, 1),
                     ("pexpire", "a", 900001)):
            inside = conn.pipeline([("multi",), call, ("pttl", "a"), ("exec",)])[-1][1]
            self.assertTrue(800000 < conn.call("pttl", "a") <= inside <= 900001, call)
        conn.call("set", "a", 1, "px", 20)
        time.sleep(0.025)
        self.assertIsNone(conn.call("get", "a"))

    def test_http_and_resp_share_the_data(self):
        conn, key = self.resp(), self.key("both")
        conn.call("set", key, "1", "ex", "1000")
        answer = self.request("GET", "/kv/" + percent(key)).json()
        self.assertEqual(answer.get("expires_at_ms", answer["expires_at"] * 1000),
                         conn.call("pexpiretime", key))
        conn.call("watch", key)
        self.assertGreater(self.put(key, b"2"), answer["revision"])
        self.assertEqual(conn.call("get", key), b"2")
        self.assertEqual(conn.pipeline([("multi",), ("set", key, "3"), ("exec",)])[2], None)
        self.assertEqual(self.get(key), b"2")
        conn.call("del", key)
        self.assertIsNone(self.get(key))

    def test_connection_commands_in_transactions(self):
        conn = self.resp()
        calls = [("multi",), ("client", "getname"), ("client", "setname", "new"), ("set", "c", 1)]
        self.assertEqual(conn.pipeline(calls + [("discard",)])[1:4], ["QUEUED"] * 3)
        self.assertEqual(conn.pipeline(calls + [("exec",)])[4], [None, "OK", "OK"])
        self.assertEqual(conn.call("client", "getname"), b"new")
        self.request("POST", "/admin/flush?wait=true")  # so that EXEC runs again, on a worker
        self.assertEqual(self.resp().pipeline(calls[:3] + [("get", "c"), ("exec",)])[4],
                         [None, "OK", b"1"])
        for call in (("hello", 3), ("auth", "token")):
            _, refused, ended = conn.pipeline([("multi",), call, ("exec",)])
            self.assertIn("not supported in transactions", str(refused))
            self.assertIn("EXECABORT", str(ended))

    def test_transactions(self):
        one, other = self.resp(), self.resp()
        self.assertEqual(one.pipeline([("multi",), ("set", "t", "1"), ("incr", "t"), ("get", "t"),
                                       ("append", "t", "x"), ("incr", "t"), ("exec",)])[6][:4],
                         ["OK", 2, b"2", 2])
        self.assertEqual(one.call("get", "t"), b"2x")
        one.call("watch", "t", "u")
        other.call("set", "u", "1")
        for calls in ([("multi",), ("get", "t"), ("exec",)], [("multi",), ("get", "t"), ("exec",)]):
            last = one.pipeline(calls)[2]  # EXEC ends all watches
        self.assertEqual(last, [b"2x"])
        large = one.pipeline([("multi",)] + [("set", "t%d" % n, b"x" * 100000) for n in range(99)] +
                             [("exec",)])[-1]
        self.assertEqual(large, ["OK"] * 99)
        refused = one.pipeline([("multi",), ("lpush", "t"), ("set", "t", "3"), ("exec",)])[3]
        self.assertRegex(str(refused), "EXECABORT")
        self.assertEqual(one.pipeline([("multi",), ("exec", "x"), ("ping",)])[2], "PONG")
        self.assertEqual(one.pipeline([("multi",), ("set", "t", "3"), ("discard",),
                                       ("get", "t")])[3], b"2x")

    @not_under_tsan("it has one client")
    def test_short_commands_do_not_copy_values_without_limit(self):
        conn, calls = self.resp(), [("setrange", "wide%d" % n, 13 << 20, "x") for n in range(4)]
        self.assertRegex(str(conn.pipeline([("multi",), *calls, ("exec",)])[-1]), r"\AOOM")
        self.assertEqual(conn.call("exists", "wide0"), 0)
        self.assertEqual(conn.pipeline(calls), 4 * [(13 << 20) + 1])

    @pytest.mark.full_only
    def test_concurrent_increments_are_atomic(self):
        def count(number):
            conn = self.resp()
            for _ in range(50):
                replies = conn.pipeline([("incr", "counter"), ("set", "own%d" % number, "1"),
                                         ("incr", "counter")])
                self.assertGreater(replies[2], replies[0])

        def count_by_http():
            done = 0
            while done < 20:
                old = self.request("GET", "/kv/counter?raw")
                done += self.request("PUT", "/kv/counter", b"%d" % (int(old.body) + 1),
                                     [("Content-Type", "application/octet-stream"),
                                      ("If-Match", old.header("ETag"))]).status == 200

        def send_lines():
            """Invalid input after a write is refused again when its commit is repeated."""
            for _ in range(100):
                self.assertEqual(self.send_and_read_all(b"PUT line 1\nxPUT a x\n")[:9],
                                 b"OK\nERROR ")
                answer = self.send_and_read_all(b"PUT line 1\nxPUT a 99999999\n" +
                                                b"GET line\n" * 9)
                self.assertEqual(answer[:9], b"OK\nERROR ")

        self.resp().call("set", "counter", "0")
        with concurrent.futures.ThreadPoolExecutor(14) as pool:
            runs = [pool.submit(count, n) for n in range(12)]
            runs += [pool.submit(count_by_http), pool.submit(send_lines)]
        for run in runs:
            run.result()
        self.assertEqual(self.resp().call("get", "counter"), b"1220")

    def test_long_pipelines_on_shared_keys_count_once(self):
        """They are committed in parts, of which some depend on others and some conflict."""
        conns, source, counts = [self.resp() for _ in range(80)], random.Random(1), {}
        for number in range(12):
            keys = [["part%d" % source.randrange(1000 << number % 6) for _ in range(16)]
                    for _ in conns]
            self.daemon.signal(signal.SIGSTOP)  # so that all pipelines arrive together
            for conn, own in zip(conns, keys):
                conn.send(b"".join(pack("incr", key) for key in own))
            self.daemon.signal(signal.SIGCONT)
            for conn, own in zip(conns, keys):
                for key in own:
                    counts.setdefault(key, []).append(conn.reply())
        for (key, seen), last in zip(counts.items(), conns[0].call("mget", *counts)):
            self.assertEqual(sorted(seen), list(range(1, int(last) + 1)), key)

    @pytest.mark.full_only
    def test_reads_are_atomic_after_a_command_that_writes_nothing(self):
        def write():
            with Connection(self.daemon.port) as http:
                for number in range(300):
                    op = {"op": "put", "value": ""} if number % 2 else {"op": "delete"}
                    ops = [op | {"key": key} for key in ("left", "right")]
                    http.request("POST", "/kv/batch?sync=false", {"ops": ops})

        conn = self.resp()
        sent = pack("del", "none") + pack("exists", "left", *["-"] * 2000, "right")
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            while not writer.done():
                conn.send(sent)
                conn.reply(raises=False)  # BUSY after too many conflicts
                self.assertIn(conn.reply(), (0, 2))
        writer.result()
        self.assertEqual(conn.call("exists", "left", "right"), 2)

    def test_commands_that_read_from_disk(self):
        conn, value = self.resp(), b"v" * LARGE
        conn.call("mset", "disk1", value, "disk2", value)
        self.assertEqual(self.request("POST", "/admin/flush?wait=true").status, 200)
        replies = conn.pipeline([("get", "disk1"), ("append", "disk1", "x"), ("strlen", "disk1"),
                                 ("watch", "disk2"), ("multi",), ("append", "disk2", "y"),
                                 ("exec",), ("strlen", "disk2"), ("del", "disk1", "disk2")])
        self.assertEqual(replies, [value, LARGE + 1, LARGE + 1, "OK", "OK", "QUEUED", [LARGE + 1],
                                   LARGE + 1, 2])

    def test_scan(self):
        conn = self.resp()
        keys = {b"scan/%04d" % n for n in range(1000)}
        conn.pipeline([("set", key, "1") for key in keys] + [("set", "scbn", "1")])
        for options in ((), ("count", "300"), ("type", "string")):
            found, cursor = [], b"0"
            while cursor != b"0" or not found:
                cursor, page = conn.call("scan", cursor, "match", "scan/*", *options)
                found += page
            self.assertEqual((len(found), set(found)), (1000, keys))
        self.assertEqual(conn.call("scan", "0", "match", "sc[ac]n/000?", "count", "9999")[1],
                         sorted(keys)[:10])
        self.assertEqual(conn.call("exists", conn.call("randomkey")), 1)
        self.assertEqual(conn.call("keys", "sc[ac]n/000?"), sorted(keys)[:10])
        self.assertEqual(conn.call("scan", "0", "match", "", "count", "9999"), [b"0", []])
        self.assertRaises(ReplyError, conn.call, "scan", "12345")
        self.assertRaises(ReplyError, conn.call, "flushdb", "scan/*")
        self.assertGreater(conn.call("dbsize"), 1000)
        self.assertEqual(conn.call("flushdb"), "OK")
        self.assertEqual((conn.call("dbsize"), conn.call("randomkey")), (0, None))

    @not_under_tsan("it has one client")
    @pytest.mark.full_only
    def test_fast_scan_does_not_end_a_slow_one(self):
        conn, options = self.resp(), ("match", "pace/*", "count", "1")
        conn.pipeline([("set", "pace/%02d" % n, "") for n in range(86)])
        slow = conn.call("scan", "0", *options)[0]
        fast = 256 * ["0"]
        for _ in range(85):  # more cursors than both rings hold
            fast = [page[0] for page in conn.pipeline([("scan", at, *options) for at in fast])]
        self.assertEqual(conn.call("scan", slow, *options)[1], [b"pace/01"])

    def test_commands_that_libraries_send_first(self):
        conn = self.resp()
        hello = conn.call("hello", "3", "setname", "me")
        self.assertEqual((hello[b"proto"], hello[b"version"]), (3, b"7.0.0"))
        self.assertEqual(conn.call("client", "getname"), b"me")
        self.assertIsNone(conn.call("get", "none"))
        self.assertEqual(conn.call("config", "get", "save"), {b"save": b""})
        self.assertRaises(ReplyError, conn.call, "hello", "4")
        self.assertEqual(conn.call("client", "setinfo", "lib-name", "x"), "OK")
        self.assertEqual(conn.call("select", "0"), "OK")
        self.assertEqual(conn.call("reset"), "RESET")
        self.assertEqual(conn.call("quit"), "OK")
        self.assertTrue(conn.wait_closed())

    def test_commands_for_another_database_are_refused(self):
        """Each command on data, whatever else the client sends, until it selects 0."""
        conn = self.resp()
        on_data = [[entry[0]] + (abs(entry[1]) - 1) * ["1"] for entry in conn.call("command")
                   if {"write", "readonly"} & set(entry[2])]
        self.assertIn([b"flushall"], on_data)
        for refused, cure in (([("select", 1)], ("select", 0)), ([("select", "")], ("reset",)),
                              ([("select",)], ("select", 0)),
                              ([("multi",), ("select", 1), ("discard",)], ("select", 0))):
            self.assertEqual(conn.pipeline([("set", "1", "kept"), *refused])[0], "OK")
            conn.pipeline([("hello", 2), ("auth", "default", "a"), ("multi",), ("select", 0),
                           ("discard",)])
            for call, reply in zip(on_data, conn.pipeline(on_data)):
                self.assertIn("SELECT 0", str(reply), call)
            conn.call("unwatch")
            self.assertEqual(conn.pipeline([cure, ("get", "1")])[1], b"kept")
        replies = conn.pipeline([("multi",), ("select", 1), ("del", "1"), ("exec",)])
        self.assertIn("EXECABORT", str(replies[-1]))
        self.assertEqual(self.resp().call("get", "1"), b"kept")

    def test_flushdb_is_one_write(self):
        conn, watcher = self.resp(), self.resp()
        conn.call("mset", "a", 1, "b", 1)
        watcher.call("watch", "a")
        before = self.scan("")["revision"]
        replies = conn.pipeline([("multi",), ("set", "c", 1), ("flushdb",), ("incr", "b"),
                                 ("mget", "a", "b", "c"), ("exec",), ("keys", "*")])
        self.assertEqual(replies[-2:], [["OK", "OK", 1, [None, b"1", None]], [b"b"]])
        self.assertEqual(self.scan("")["revision"], before + 1)
        self.assertIsNone(watcher.pipeline([("multi",), ("set", "a", 2), ("exec",)])[-1])
        watcher.call("watch", "b")
        self.assertEqual(self.request("DELETE", "/kv?prefix=b").status, 204)
        self.assertIsNone(watcher.pipeline([("multi",), ("set", "a", 2), ("exec",)])[-1])
        replies = conn.pipeline([("incr", "a"), ("flushall", "async"), ("get", "a")] * 150)
        self.assertEqual(replies, [1, "OK", None] * 150)

    def test_transaction_does_not_run_without_its_watch(self):
        conn, transaction = self.resp(), [("multi",), ("set", "watched", 1), ("exec",)]
        self.assertIn("EXECABORT", str(conn.pipeline([("watch", "a", ""), *transaction])[-1]))
        self.assertIsNone(conn.call("get", "watched"))
        self.assertEqual(conn.pipeline([("watch", ""), ("unwatch",), *transaction])[-1], ["OK"])

    def test_handshakes_that_redis_accepts(self):
        """Also with a password that the server does not need, and with the name of a pod."""
        conn, name = self.resp(), b"pod-" * 100
        self.assertEqual(conn.call("auth", "default", "secret"), "OK")
        hello = conn.call("hello", 3, "auth", "default", "secret", "setname", name)
        self.assertEqual(hello[b"proto"], 3)
        self.assertRaisesRegex(ReplyError, "without any password configured for the default user",
                               conn.call, "auth", "secret")
        self.assertRaisesRegex(ReplyError, "WRONGPASS", conn.call, "auth", "other", "secret")
        self.assertIn(b" name=%s " % name, conn.call("client", "info"))
        self.assert_calls(conn, [
            ("client reply on", "OK"), ("client reply off", ReplyError),
            ("client tracking off", "OK"), ("client tracking on", ReplyError),
            ("role", [b"master", 0, []]), ("config get TIMEOUT", {b"timeout": b"0"}),
            ("config get maxmemory*", {b"maxmemory": b"0", b"maxmemory-policy": b"noeviction"}),
        ])

    def test_command_has_the_form_of_redis_7(self):
        conn = self.resp()
        for version in (2, 3):
            conn.call("hello", version)
            described = conn.call("command")
            self.assertEqual({len(entry) for entry in described}, {10})
            self.assertEqual(conn.call("command", "info"), described)
            self.assertEqual(conn.call("command", "list"), [entry[0] for entry in described])
            self.assertEqual(conn.call("command", "count"), len(described))
        self.assertEqual(list(conn.call("command", "docs")), conn.call("command", "list"))
        self.assertEqual(list(conn.call("command", "docs", "GET", "get", "none")), [b"get"])
        mset, flushdb, ping, none = conn.call("command", "info", "MSET", "flushdb", "ping", "none")
        self.assertEqual((mset[:2], mset[3:6], none), ([b"mset", -3], [1, -1, 2], None))
        self.assertEqual(mset[8][0][b"find_keys"],
                         {b"type": b"range", b"spec": {b"lastkey": -1, b"keystep": 2, b"limit": 0}})
        self.assertIn("write", flushdb[2])
        self.assertFalse({"write", "readonly"} & set(ping[2]))
        self.assert_calls(conn, [
            ("command getkeys mset a 1 b 2", [b"a", b"b"]), ("command getkeys get", ReplyError),
            ("command getkeys echo a", ReplyError), ("command getkeys none a", ReplyError),
            ("command getkeysandflags get a", [[b"a", ["RO", "access"]]]),
            ("command list filterby pattern getr*", [b"getrange"]),
            ("command list filterby aclcat dangerous", [b"flushdb", b"flushall"]),
            ("command list filterby module a", []), ("command list filterby", ReplyError),
        ])
        self.assertEqual(conn.call("command", "list", "filterby", "pattern", ""), [])


@pytest.mark.quick
class Documents(CommandCase):
    def test_documentation_lists_exactly_the_commands(self):
        path = os.path.join(os.path.dirname(__file__), "../../../api/guides/redis.md")
        with open(path, encoding="utf-8") as file:
            rows = re.findall(r"(?m)^\| `([^|]*)` \|", file.read())
        named = {name.lower() for row in rows for name in row.split("`, `")}
        served = {reply[0].decode() for reply in self.resp().call("command")}
        self.assertEqual(named, served)


class Access(CommandCase):
    def test_tokens(self):
        path = os.path.join(self.daemon.dir, "tokens")
        write_private(path, token_lines(TOKENS))
        self.daemon.stop()
        self.daemon.env["VARVE_TOKEN_FILE"] = path
        self.daemon.start()
        conn = self.resp()
        for call in (("get", "a"), ("ping",), ("hello", "3"), ("auth", "wrong"), ("nonsense",),
                     ("auth", "writer", TOKENS["reader"][1])):
            self.assertRaises(ReplyError, conn.call, *call)
        self.assertEqual(conn.call("auth", TOKENS["reader"][1]), "OK")
        self.assertIsNone(conn.call("get", "a"))
        for call in (("set", "a", "1"), ("incr", "a"), ("flushdb",)):
            self.assertRaisesRegex(ReplyError, "NOPERM", conn.call, *call)
        # A refused HELLO changes neither the client's rights nor its name.
        for rest in (("nonsense",), ("setname", "a b"), ("setname", "a", "auth", "default", "no")):
            self.assertRaises(ReplyError, conn.call,
                              "hello", "2", "auth", "default", TOKENS["writer"][1], *rest)
            self.assertRaisesRegex(ReplyError, "NOPERM", conn.call, "set", "a", "1")
            self.assertIsNone(conn.call("client", "getname"))
        self.assertEqual(conn.call("hello", "2", "auth", "default", TOKENS["writer"][1])[1],
                         b"varve")
        self.assertEqual(conn.call("set", "a", "1"), "OK")
        for call in (("get", "a"), ("set", "a", "1", "get"), ("getdel", "a")):
            self.assertRaisesRegex(ReplyError, "NOPERM", conn.call, *call)
        self.assertRegex(self.send_and_read_all(b"GET a\n"), rb"\AERROR ")
        early = self.resp()  # a SELECT that comes before AUTH counts too
        replies = early.pipeline([("select", 1), ("auth", TOKENS["root"][1]), ("flushdb",)])
        self.assertIn("SELECT 0", str(replies[-1]))
        for name in ("flushdb", "flushall"):
            replies = self.resp().pipeline([("auth", TOKENS["ops"][1]), (name,)])
            self.assertIn("NOPERM", str(replies[-1]))
        # A token that a reload removes is not valid any more.
        write_private(path, token_lines({"reader": TOKENS["reader"]}))
        self.daemon.signal(1)
        deadline = time.monotonic() + 30
        with self.assertRaisesRegex(ReplyError, "NOAUTH"):
            while time.monotonic() < deadline:
                conn.call("set", "a", "1")

    def test_remote_access_needs_a_setting(self):
        refused = run_varved("--check-config", "--resp-listen=0.0.0.0:6380")
        self.assertNotEqual(refused.returncode, 0)
        self.assertIn("resp_listen", refused.stderr)


class NoRoomForReplies(CommandCase):
    env = {"VARVE_RESPONSES_IN_FLIGHT_BYTES": "1KiB", "VARVE_RESPONSE_MIN_RATE": "0"}

    def test_command_that_cannot_return_the_value_does_not_change_it(self):
        size = 16 << 20  # more than the buffers of the sockets hold
        self.resp().pipeline([("set", "k", bytes(size)), ("set", "small", bytes(1000))])
        self.daemon.stop()
        self.daemon.env = self.daemon.env | {"VARVE_REQUEST_TIMEOUT": "2s"}
        self.daemon.start()

        writes = [("getdel", "k"), ("getset", "k", ""), ("set", "k", "", "get"),
                  ("getex", "k", "ex", 1000)]
        pipelines = [[call] for call in writes]
        pipelines += [[("multi",), ("set", "other", 1), call, ("exec",)] for call in writes]
        pipelines += [[("mget", *["small"] * 100)], [("ping", bytes(100000))]]
        pipelines += [[("multi",), *[(name,)] * 500, ("exec",)] for name in ("command", "info")]
        with Connection(self.daemon.port) as stalled:
            stalled.send(b"GET /kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n")
            stalled.socket.recv(1)
            conns = [self.resp() for _ in pipelines]
            for conn, calls in zip(conns, pipelines):
                conn.send(b"".join(pack(*call) for call in calls))
            for conn, calls in zip(conns, pipelines):
                replies = [conn.reply(raises=False) for _ in calls]
                self.assertRegex(str(replies[-1])[:100], "^BUSY", calls[-1][0])
                self.assertEqual(conn.pipeline([("strlen", "k"), ("ttl", "k"), ("exists", "other"),
                                                ("mget", "small", "small")]),
                                 [size, -1, 0, [bytes(1000)] * 2])


class HugeReplies(CommandCase):
    env = NoRoomForReplies.env

    def test_one_reply_cannot_take_all_memory(self):
        conn = self.resp()
        for size in (8 << 10, 1 << 20):
            conn.call("set", "k", bytes(size))
            count = (34 << 20) // size
            self.assertRaisesRegex(ReplyError, "OOM", conn.call, "mget", *["k"] * count)
            self.assertEqual(conn.call("mget", "k", "k"), [bytes(size)] * 2)
        replies = conn.pipeline([("multi",), *[("get", "k")] * count, ("del", "k"), ("exec",)])
        self.assertRegex(str(replies[-1]), "^OOM")
        self.assertEqual(conn.call("exists", "k"), 1)


@pytest.mark.quick
class Info(CommandCase):
    def test_fields_of_redis_cli_stat(self):
        conn = self.resp()
        conn.call("mset", "a", 1, "b", 2)
        conn.call("set", "c", 3, "ex", 1000)
        self.request("POST", "/admin/flush?wait=true")
        conn.call("set", "d", 4, "ex", 1000)
        lines = conn.call("info").decode().split()
        for line in ("db0:keys=4,expires=2,avg_ttl=0", "blocked_clients:0",
                     "total_commands_processed:3", "total_connections_received:1"):
            self.assertIn(line, lines)

    def test_sections(self):
        conn = self.resp()
        for asked, titles in ((["MEMORY"], [b"Memory"]), (["none"], []), ([""], []),
                              (["cluster", "server"], [b"Server", b"Cluster"])):
            self.assertEqual(re.findall(rb"# (\w+)", conn.call("info", *asked)), titles)
        for line in (b"maxmemory_policy:noeviction", b"maxmemory_human:0B", b"cluster_enabled:0",
                     b"role:master", b"loading:0", b"redis_version:7.0.0"):
            self.assertIn(line, conn.call("info", "all").split())


class Recovery(CommandCase):
    def test_transaction_that_begins_during_recovery(self):
        require_built("FAULTS")
        self.daemon.stop()
        switches = Switches(os.path.dirname(self.daemon.log_path))
        self.addCleanup(switches.clear)
        switches.set("sync_hangs", 1000000)
        self.daemon.env.update(switches.env())
        self.daemon.start(wait=False)
        self.daemon.until(switches.injected_count)  # the daemon listens before it opens the store
        whole, partial, ended = self.resp(), self.resp(), self.resp()
        self.assertEqual(whole.pipeline([("multi",), ("discard",)]), ["OK", "OK"])
        for conn in (whole, partial, ended):
            self.assertEqual(conn.call("multi"), "OK")
        self.assertRaisesRegex(ReplyError, "LOADING", partial.call, "incr", "n")
        self.assertRaisesRegex(ReplyError, "LOADING", ended.call, "exec")
        switches.clear()
        self.daemon.wait_ready()
        self.assertEqual(partial.call("incr", "n"), "QUEUED")
        self.assertRaisesRegex(ReplyError, "EXECABORT", partial.call, "exec")
        self.assertEqual(whole.pipeline([("incr", "n"), ("exec",)]), ["QUEUED", [1]])
        self.assertEqual(ended.call("get", "n"), b"1")


class HeldSync(CommandCase):
    env = {"VARVE_HTTP_THREADS": "1"}

    def test_reads_do_not_wait_for_it(self):
        """The daemon is stopped while the writes arrive, so that they share the commit."""
        switches = Switches(os.path.dirname(self.daemon.log_path))
        self.addCleanup(switches.clear)
        self.daemon.stop()
        self.daemon.env.update(switches.env())
        self.daemon.start()
        reader, *writers = (self.resp() for _ in range(9))
        for value in range(21):
            if value == 20:
                switches.set("sync_hangs", 1000000)
            self.daemon.signal(signal.SIGSTOP)
            for writer in writers:
                writer.send(pack("set", "k", value))
            self.daemon.signal(signal.SIGCONT)
            if value < 20:
                self.assertEqual({writer.reply() for writer in writers}, {"OK"})
        self.daemon.until(switches.injected_count)
        self.assertEqual(reader.call("get", "k"), b"19")
        switches.clear()
        self.assertEqual({writer.reply() for writer in writers}, {"OK"})


class Tls(CommandCase):
    def setUp(self):
        if self.daemon.tls is None:
            self.daemon.stop()
            self.daemon.use_tls()
            self.daemon.start()

    test_long_pipeline = Grammar.test_pipeline_is_received_while_replies_wait

    def test_tls(self):
        conn, value = self.resp(), random.randbytes(3 << 20)
        self.assertEqual(conn.pipeline([("set", "a", value), ("get", "a"), ("incr", "b")]),
                         ["OK", value, 1])
        conn.send_slowly(pack("get", "b") + b"PING\r\n")
        self.assertEqual((conn.reply(), conn.reply()), (b"1", "PONG"))
        conn.send(pack("get", "a") * 20)
        for _ in range(20):
            self.assertEqual(conn.reply(), value)
        self.assertEqual(conn.call("quit"), "OK")
        self.assertTrue(conn.wait_closed())
        with Connection(self.resp_port) as plain:
            plain.send(b"PING\r\n" * 10)
            self.assertNotIn(b"PONG", plain.read_to_end())


class Limits(CommandCase):
    env = {"VARVE_MAX_CONNECTIONS": "8", "VARVE_REQUEST_TIMEOUT": "500ms",
           "VARVE_HEADER_TIMEOUT": "500ms", "VARVE_IDLE_TIMEOUT": "1s",
           "VARVE_RESPONSES_IN_FLIGHT_BYTES": "1MiB"}

    def test_unfinished_commands_time_out(self):
        with self.served_client() as slow, self.served_client() as idle:
            slow.send(b"*2\r\n$3\r\nGET\r\n")
            self.assertTrue(slow.wait_closed(30))
            self.assertEqual(idle.call("ping"), "PONG")

    def served_client(self):
        """A client that has been served, after as many attempts as that takes."""
        deadline = time.monotonic() + 30
        while True:
            conn = self.resp()
            try:
                conn.call("ping")
                return conn
            except (ReplyError, ProtocolError, OSError):
                conn.close()
                self.assertLess(time.monotonic(), deadline)
                time.sleep(0.05)

    def test_connections(self):
        """Idle clients stay connected until other clients need their connections."""
        idle = [self.served_client() for _ in range(7)]
        time.sleep(1.5)
        self.assertEqual([conn.call("ping") for conn in idle], 7 * ["PONG"])
        for _ in range(8):
            self.served_client()
        self.assertTrue(any(conn.wait_closed(1) for conn in idle))

    def test_unread_replies_close_the_connection(self):
        with self.served_client() as deaf, self.served_client() as other:
            other.call("set", "big", b"x" * (512 << 10))
            deaf.socket.settimeout(30)
            with self.assertRaises(OSError):
                while True:
                    deaf.send(pack("get", "big") * 100)
            self.assertEqual(other.call("ping"), "PONG")


class Paused(CommandCase):
    env = {"VARVE_REQUEST_TIMEOUT": "4s", "VARVE_HEADER_TIMEOUT": "4s"}

    def test_pause_does_not_count_against_requests(self):
        """The server is stopped for longer than its timeouts, as by `docker pause`."""
        resp, ping = self.resp(), pack("ping")
        resp.send(ping + ping[:5])
        self.assertEqual(resp.reply(), "PONG")
        with self.daemon.connect() as http:
            http.send(b"GET /health HTTP/1.1\r\n")
            time.sleep(0.005)
            self.daemon.signal(signal.SIGSTOP)
            time.sleep(4.2)
            self.daemon.signal(signal.SIGCONT)
            time.sleep(0.3)  # the rest of a large upload can only be sent after the pause
            resp.send(ping[5:])
            http.send(b"Host: localhost\r\n\r\n")
            with self.subTest("HTTP"):
                self.assertEqual(http.response().status, 200)
            with self.subTest("RESP"):
                self.assertEqual(resp.reply(), "PONG")


class Draining(CommandCase):
    def test_commands_in_flight_get_their_replies(self):
        busy, idle = self.resp(), self.resp()
        idle.call("ping")
        calls = [("set", "drain%d" % n, "x" * 1000) for n in range(3000)]
        busy.send(b"".join(pack(*call) for call in calls))
        self.assertEqual(busy.reply(), "OK")
        self.daemon.signal(15)
        for _ in calls[1:]:
            self.assertEqual(busy.reply(), "OK")
        self.assertTrue(busy.wait_closed() and idle.wait_closed())
        self.assertEqual(self.daemon.wait_for_exit(), 0)


class Clients(CommandCase):
    """Programs that were written for Redis."""

    def test_redis_cli(self):
        require_program("redis-cli")
        def run(*words):
            return subprocess.run(["redis-cli", "-p", str(self.resp_port), *words], check=True,
                                  capture_output=True, text=True, timeout=60).stdout.strip()
        self.assertEqual(run("set", "cli", "1"), "OK")
        self.assertEqual(run("-3", "incr", "cli"), "2")
        self.assertEqual(run("--scan", "--pattern", "cli*"), "cli")

    def test_redis_benchmark(self):
        require_program("redis-benchmark")
        done = subprocess.run(["redis-benchmark", "-p", str(self.resp_port), "-n", "2000", "-P",
                               "4", "--csv", "-t", "ping,set,get,incr,mset"], check=True,
                              capture_output=True, text=True, timeout=120)
        self.assertEqual(len(re.findall(r'(?m)^"(?:PING|SET|GET|INCR|MSET)', done.stdout)), 6,
                         done.stdout + done.stderr)

    def test_redis_py(self):
        redis = require_module("redis")
        client = redis.Redis(port=self.resp_port, decode_responses=True)
        self.addCleanup(client.close)
        client.set("foo", "bar", ex=9000)
        self.assertEqual(client.get("foo"), "bar")
        self.assertIn(client.ttl("foo"), TTL)
        with client.pipeline() as pipe:
            pipe.watch("foo")
            pipe.multi()
            pipe.set("foo", "2").incr("foo").get("foo")
            self.assertEqual(pipe.execute(), [True, 3, "3"])
        with client.pipeline() as pipe:
            pipe.watch("foo")
            client.set("foo", "other")
            pipe.multi()
            pipe.set("foo", "mine")
            self.assertRaises(redis.WatchError, pipe.execute)
        client.mset({"k%d" % n: n for n in range(100)})
        self.assertEqual(len(list(client.scan_iter("k[0-9]*"))), 100)
        self.assertEqual(client.info()["redis_mode"], "standalone")
