"""What holds for every way to read a key, by HTTP and on the Redis port."""

import pathlib
import re
import unittest

import pytest

from harness import ACCEPT_NDJSON, TOP, Daemon, b64, free_port
from resp import ReplyError, Resp
from tokens import bearer_token, digest, use_token_file

pytestmark = pytest.mark.quick

VALUE = b"1234567890"  # of the keys k and k.lock; counters can use it too
SCOPES = {"root": "read,write,admin", "all-but-read": "write,admin,metrics"}


def batch(**op):
    return (
        "POST",
        "/kv/batch",
        {"ops": [{"op": "put", "key": "other", "value": ""}, {"key": "k", **op}]},
        [],
    )


# These tell the client something about a value. Each has method, target, body and header fields.
REQUESTS = [
    ("GET", "/kv/k", None, []),
    ("GET", "/raw/k", None, []),
    ("GET", "/get?key=k", None, []),
    ("GET", "/kv/range", None, []),
    ("GET", "/kv/range", None, ACCEPT_NDJSON),
    ("LOCK", "/raw/k", b"{}", []),
    ("UNLOCK", "/raw/k", b'{"ID":"a"}', []),
    batch(op="get"),
    batch(op="add"),
    batch(op="check", value=b64(VALUE)),
]
COMMANDS = [
    "get k",
    "mget k other",
    "getrange k 0 1",
    "strlen k",
    "getex k",
    "getdel k",
    "getset k v",
    "set k v get",
    "append k v",
    "setrange k 0 v",
    "incr k",
    "incrby k 2",
    "decr k",
    "decrby k 2",
    "exists k",
    "type k",
    "ttl k",
    "pttl k",
    "expiretime k",
    "pexpiretime k",
    "watch k",
    "scan 0",
    "keys *",
    "dbsize",
    "randomkey",
]

# These depend only on whether the key exists, which the scope write may learn.
CONDITIONAL_REQUESTS = [
    ("PUT", "/raw/k", b"v", [("If-None-Match", "*")]),
    batch(op="check", revision=0),
    batch(op="touch", ttl=60),
]
CONDITIONAL_COMMANDS = ["setnx k v", "set k v nx", "msetnx k v", "expire k 60", "persist k"]


class Reads(unittest.TestCase):
    def setUp(self):
        self.resp_port = free_port()
        self.daemon = Daemon(["--simple-paths", "--resp-listen=127.0.0.1:%d" % self.resp_port])
        self.addCleanup(self.daemon.remove)
        use_token_file(
            self.daemon,
            "".join("%s %s %s\n" % (name, scopes, digest(name)) for name, scopes in SCOPES.items()),
        )
        self.daemon.start()
        for key in "k", "k.lock":
            self.assertEqual(self.request("root", "PUT", "/raw/" + key, VALUE).status, 200)

    def request(self, token, method, target, body=None, headers=()):
        return self.daemon.request(method, target, body, [*bearer_token(token), *headers])

    def assert_requests_fail(self, token, requests, code):
        for request in requests:
            with self.subTest(request):
                answer = self.request(token, *request)
                self.assertGreaterEqual(answer.status, 400, answer)
                self.assertEqual(answer.json()["code"], code)

    def assert_commands_fail(self, token, commands, pattern):
        conn = self.enterContext(Resp(self.resp_port, self.daemon.tls))
        conn.call("auth", token)
        for command in commands:
            with self.subTest(command):
                self.assertRaisesRegex(ReplyError, pattern, conn.call, *command.split())

    def test_no_other_scope_stands_in_for_read(self):
        changes = ("GET", "/changes?wait=0", None, [])

        self.assert_requests_fail("all-but-read", [*REQUESTS, changes], "insufficient_scope")
        self.assert_commands_fail("all-but-read", COMMANDS, "^NOPERM")

    def test_a_damaged_key_never_passes_for_an_absent_one(self):
        self.assertEqual(self.request("root", "POST", "/admin/flush?wait=true").status, 200)
        self.daemon.stop()  # so that no cache has the intact block
        (table,) = pathlib.Path(self.daemon.data_dir).glob("*.sst")

        table.write_bytes(table.read_bytes().replace(VALUE, VALUE[::-1]))
        self.daemon.start()

        self.assert_requests_fail("root", REQUESTS + CONDITIONAL_REQUESTS, "corruption")
        self.assert_commands_fail("root", COMMANDS + CONDITIONAL_COMMANDS, "(?i)damage|corrupt")

    def test_each_command_that_reads_keys_is_listed_above(self):
        table = (TOP / "src/service/resp/dispatch.c").read_text()

        reading = set(re.findall(r'{"(\w+)",[^}]* (?:READ|BOTH),', table)) - {"config", "info"}

        self.assertLessEqual(reading, {command.split()[0] for command in COMMANDS})
