"""varve, the client: the same commands on a server and on a directory. Checks exit codes and
output."""

import contextlib
import glob
import json
import os
import pty
import random
import re
import shutil
import signal
import socket
import socketserver
import subprocess
import tempfile
import threading
import time

import pytest

import harness
import listings
from constants import MIB
from harness import TlsCase
from nemesis import fault_switches
from programs import TIMEOUT_S, run_varve, varve_path
from tokens import TOKENS, token_lines, write_private


@pytest.mark.quick
class Proxy(harness.Case):
    def setUp(self):
        """Starts a proxy that notes each connection, and closes it."""
        super().setUp()
        self.callers = []
        proxy = self.enterContext(socketserver.TCPServer(
            ("127.0.0.1", 0), lambda _socket, caller, _server: self.callers.append(caller)))
        threading.Thread(target=proxy.serve_forever, args=(0.05,)).start()
        self.addCleanup(proxy.shutdown)
        self.env = {"http_proxy": "http://%s:%d" % proxy.server_address}

    def ask(self, host):
        """Returns the exit code, and whether the client has connected to the proxy."""
        self.callers.clear()
        done = run_varve("http://%s:%d" % (host, self.daemon.port), "health", env=self.env)
        return done.returncode, bool(self.callers)

    def test_only_other_machines_are_reached_through_it(self):
        for host in ("127.0.0.1", "localhost", "LocalHost", "0.0.0.0"):
            self.assertEqual(self.ask(host), (0, False), host)
        for host in ("128.0.0.1", "[::2]", "[::ffff:10.0.0.1]", "127.example", "not-localhost",
                     "localhost.example"):
            self.assertEqual(self.ask(host), (3, True), host)

        # Whether these reach the server depends on IPv6 and on the version of libcurl.
        for host in ("app.LocalHost", "127.0.0.1.", "2130706433", "0x7f.0.0.1", "0177.0.0.1",
                     "[0:0:0:0:0:0:0:1]", "[::ffff:127.0.0.1]"):
            self.assertFalse(self.ask(host)[1], host)


@pytest.mark.quick
class Usage(harness.Case):
    def test_folders_and_their_sum(self):
        for url in ("http://127.0.0.1:%d" % self.daemon.port, self.daemon.dir + "/usage"):
            for key, size in (("a", 1), ("a/1", 10), ("a/b/2", 100000), ("b", 0), ("c/", 7)):
                run_varve(url, "put", "du/" + key, given=b"x" * size)
            self.assertEqual(run_varve(url, "du", "du/").stdout.decode().split(),
                             "100024 2 du/a/  12 1 du/c/  9 2 (in no folder)  100045 5 du/".split())
            *rows, total = map(json.loads, run_varve(url, "du", "du/", "--json").stdout.split())
            self.assertEqual(sum(row["bytes"] for row in rows), total["bytes"])
            self.assertTrue(rows[-1]["outside_folders"])
            self.assertEqual(json.loads(run_varve(url, "du", "du/none", "--json").stdout),
                             {"prefix": "du/none", "count": 0, "bytes": 0})
        self.assertEqual(run_varve(url, "du").stdout.decode().split(),
                         "100045 5 du/  100045 5 (all)".split())


@pytest.mark.quick
class Client(harness.Case):
    """Commands on the server that all tests share."""

    def url(self):
        return "http://127.0.0.1:%d" % self.daemon.port

    def varve(self, *args, code=0, **more):
        """Runs a command and returns its output."""
        done = run_varve(self.url(), *args, **more)
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stdout

    def fresh(self):
        """A key prefix that no other test uses."""
        return self.key().decode()

    def test_values_are_exact(self):
        key = self.fresh() + "v"
        for size in (0, 1, 5, 3 * MIB + 1, 16 * MIB):
            value = random.Random(size).randbytes(size)
            self.assertEqual(self.varve("put", key, given=value), b"")
            self.assertTrue(self.varve("get", key) == value, size)
        with tempfile.NamedTemporaryFile() as file:
            file.write(b"\0 from a file\n")
            file.flush()
            self.varve("put", key, "--file", file.name)
        self.assertEqual(self.varve("get", key), b"\0 from a file\n")
        self.assertIn(b"-- before an argument", run_varve(self.url(), "put", key, "-5").stderr)
        self.varve("put", key, "--", "-5")
        self.assertEqual(self.varve("get", key), b"-5")

    def test_conditions(self):
        key = self.fresh() + "lock"
        self.varve("put", key, "a", "--if-absent")
        self.varve("put", key, "b", "--if-absent", code=5)
        revision = json.loads(self.varve("get", "--json", key))["revision"]
        self.varve("put", key, "b", "--if-revision", str(revision + 1), code=5)
        self.varve("put", key, "b", "--if-revision", str(revision))
        self.varve("del", key, "--if-revision", str(revision), code=5)
        self.assertEqual(self.varve("get", key), b"b")
        self.varve("del", key, key + "there is none")
        self.varve("get", key, code=1)

    def test_listing(self):
        prefix = self.fresh()
        for name in ("a", "b/1", "b/2", "b/x/3", "c"):
            self.varve("put", prefix + name, "v")

        def names(*args):
            return self.varve("ls", *args).decode().replace(prefix, "").split()
        self.assertEqual(names(prefix), ["a", "b/1", "b/2", "b/x/3", "c"])
        self.assertEqual(names(prefix, "--dirs"), ["a", "b/", "c"])
        self.assertEqual(names(prefix + "b/", "--dirs"), ["b/1", "b/2", "b/x/"])
        self.assertEqual(names(prefix, "--reverse", "--limit", "2"), ["c", "b/x/3"])
        self.assertEqual(names("--start", prefix + "b/2", "--end", prefix + "c"), ["b/2", "b/x/3"])
        self.assertEqual(self.varve("ls", prefix + "b/1", "-0"), (prefix + "b/1\0").encode())
        self.assertEqual(self.varve("count", prefix), b"5\n")

    def test_random_combinations_of_bounds_equal_the_model(self):
        base = "cli-listings-"
        keys = listings.keys_under(base)
        self.varve("batch", given="\n".join(json.dumps({"key": key, "value": ""})
                                            for key in keys).encode())

        for listing in listings.draw(base, harness.budget_choose(30, 150, 1500), delimiters=["/"]):
            bounds = ["--%s=%s" % (name, value) for name, value in listing.given().items()
                      if name in ("prefix", "start", "end", "after")]
            switches = ["--dirs"] * bool(listing.delimiter) + ["--reverse"] * listing.reverse
            self.assertEqual(self.varve("ls", *bounds, *switches).decode().split(),
                             listing.expected(keys), listing)
            self.assertEqual(int(self.varve("count", *bounds)),
                             len(listing.but(delimiter=None, reverse=False).expected(keys)))

    def test_folders_with_many_keys(self):
        prefix = self.fresh()
        ops = [{"op": "put", "key": "%s%s/%04d" % (prefix, folder, i), "value": ""}
               for folder in "ab" for i in range(1500)]
        self.varve("batch", given="\n".join(map(json.dumps, ops)).encode())
        self.assertEqual(self.varve("ls", prefix, "--dirs").decode().split(),
                         [prefix + "a/", prefix + "b/"])
        self.assertEqual(self.varve("ls", prefix, "--dirs", "--reverse").decode().split(),
                         [prefix + "b/", prefix + "a/"])
        self.assertEqual(self.varve("ls", prefix, "--dirs", "--after", prefix + "a/").decode(),
                         prefix + "b/\n")
        self.assertEqual(self.varve("ls", prefix).count(b"\n"), 3000)

    def test_long_keys_are_listed_beyond_the_first_page(self):
        prefix = self.fresh() + "p" * 4000  # a cursor has this twice, and nearly fills a request
        ops = [{"key": "%s%04d" % (prefix, i), "value": ""} for i in range(1001)]
        self.varve("batch", given="\n".join(map(json.dumps, ops)).encode())

        for options in [], ["--reverse"]:
            self.assertEqual(self.varve("ls", prefix, *options).count(b"\n"), len(ops))

    def test_bounds_out_of_order_are_refused(self):
        for command in "ls", "count", "export":
            self.varve(command, "--start=b", "--end=a", code=4)

    def test_deletion_by_prefix(self):
        prefix = self.fresh()
        for name in ("test", "test2", "test/1", "tess"):
            self.varve("put", prefix + name, "v")
        self.varve("del", prefix + "test")
        self.assertEqual(self.varve("count", prefix), b"3\n")
        self.varve("del", "--prefix", prefix + "test", code=2)  # it cannot ask
        self.assertEqual(self.varve("count", prefix), b"3\n")
        self.varve("del", "--prefix", prefix + "test", "--yes")
        self.assertEqual(self.varve("ls", prefix).decode(), prefix + "tess\n")

    def test_deletion_by_prefix_stops_at_the_greatest_key(self):
        other, greatest = self.fresh(), b"\xff" * 4096
        self.varve("put", other, "v")
        self.varve("put", greatest, "v")
        self.varve("del", "--prefix", b"\xff", "--yes")
        self.varve("get", greatest, code=1)
        self.assertEqual(self.varve("get", other), b"v")

    def test_export_and_import_round_trip(self):
        prefix, source = self.fresh(), random.Random(5)
        keys = {source.randbytes(source.randint(1, 40)) for _ in range(3000)}
        keys |= {b"\n", b"\0", b"\xff"}
        ops = [{"key64": harness.url64(prefix.encode() + b"x/" + key),
                "value": harness.b64(source.randbytes(source.randint(0, 200))),
                **({"expires_at": 4000000000 + i} if i % 3 == 0 else {}),
                **({"modified_at_ms": 1000 + i} if i % 2 == 0 else {})}
               for i, key in enumerate(sorted(keys))]
        self.varve("import", given=b"\n".join(json.dumps(op).encode() for op in ops)
                   + b'\n{"count":%d,"revision":1}\n' % len(ops))
        first = self.varve("export", prefix + "x/")
        self.varve("import", "--strip", prefix + "x/", "--add", prefix + "y/", given=first)
        second = self.varve("export", prefix + "y/")

        def items(text, folder):
            lines = [json.loads(line) for line in text.splitlines()]
            self.assertEqual(lines.pop()["count"], len(keys))
            size = len(prefix + folder)
            return [((item["key"].encode() if "key" in item
                      else harness.base64.urlsafe_b64decode(item["key64"] + "=="))[size:],
                     item["value"], item.get("expires_at"), item["modified_at_ms"])
                    for item in lines]
        self.assertEqual(items(first, "x/"), items(second, "y/"))
        self.assertEqual([item[3] for item in items(first, "x/")],
                         [op.get("modified_at_ms", harness.RECENT_MS) for op in ops])
        self.assertEqual({key for key, *_ in items(first, "x/")}, keys)

        self.varve("import", "--if-absent", given=first)  # all keys exist
        self.assertEqual(self.varve("export", prefix + "x/").splitlines()[:-1],
                         first.splitlines()[:-1])
        for cut in (len(first) // 2, first.rindex(b"\n", 0, -1) + 1):
            self.varve("import", given=first[:cut], code=7)
        self.varve("import", given=b'{"count":0,"revision":1,"truncated":true}\n', code=2)
        self.varve("import", given=b'{"key":"a"}\n', code=2)

    def test_documents_are_not_changed(self):
        """Numbers have more digits than programs can hold."""
        key, document = self.fresh() + "d", b'{"n": 123456789012345678901, "x":[1.10, "\\u00e9"]}'
        line = b'{"key":"%s","value" : %s,"encoding":"json"}\n' % (key.encode(), document)
        for command, end in (("batch", b""), ("import", b'{"count":1}\n')):
            self.varve(command, given=line + end)
            self.assertEqual(self.varve("get", key), document)
            self.varve("del", key)

    def test_help_and_version(self):
        for args in (["--help"], ["-h"]):
            self.assertEqual(self.varve(*args), self.varve("help"))
            self.assertEqual(self.varve("put", *args), self.varve("help", "put"))
        self.assertEqual(self.varve("--version"), self.varve("version"))

    @pytest.mark.full_only
    def test_time_to_live_has_units(self):
        key = self.fresh() + "t"
        self.varve("put", key, "v", "--ttl", "2h")
        expires_at = json.loads(self.varve("get", "--json", key))["expires_at"]
        self.assertAlmostEqual(expires_at, time.time() + 7200, delta=60)

    @pytest.mark.full_only
    def test_counters(self):
        key = self.fresh() + "n"
        self.assertEqual(self.varve("incr", key, "--ttl", "1h"), b"1\n")
        self.assertEqual(self.varve("incr", key, "--by", "-3"), b"-2\n")
        ops = [{"op": "add", "key": key, "by": 2**63 - 1, "ttl": 1}, {"op": "get", "key": key}]
        added, read = json.loads(self.varve(
            "batch", given="".join(json.dumps(op) + "\n" for op in ops).encode()))["results"]
        self.assertEqual((added["value"], read["value"], added["expires_at"]),
                         (str(2**63 - 3), harness.b64(b"%d" % (2**63 - 3)), read["expires_at"]))
        self.assertGreater(read["expires_at"], time.time() + 3000)
        self.varve("incr", key, "--by", "1.5", code=2)
        self.assertIn(b"overflow", run_varve(self.url(), "incr", key, "--by", "3").stderr)
        self.assertEqual(self.varve("get", key), b"%d" % (2**63 - 3))

    @pytest.mark.full_only
    def test_touch(self):
        key = self.fresh() + "k"
        self.varve("touch", key, "--ttl", "1h", code=5)
        self.varve("put", key, "v")
        touched = json.loads(self.varve("touch", key, "--ttl", "2h", "--json"))
        item = json.loads(self.varve("get", key, "--json"))
        self.assertEqual((item["value"], item["revision"]), ("dg==", touched["revision"]))
        self.assertAlmostEqual(item["expires_at"], time.time() + 7200, delta=120)
        self.assertEqual(self.varve("touch", key), b"")
        self.assertNotIn("expires_at", json.loads(self.varve("get", key, "--json")))
        done = run_varve(self.url(), "batch", given=b'{"op":"touch","key":"%s2"}' % key.encode())
        self.assertEqual((done.returncode, b"operation 1 finds no such key" in done.stderr),
                         (5, True))

    @pytest.mark.full_only
    def test_batch(self):
        prefix = self.fresh()
        key = prefix + "k"
        ops = [{"op": "check", "key": key, "revision": 0},
               {"op": "put", "key": key, "value": "text", "encoding": "utf8", "ttl": 1000},
               {"op": "get", "key": key}, {"op": "get", "key": prefix + "none"}]
        text = "\n".join(map(json.dumps, ops)).encode()
        answer = json.loads(self.varve("batch", given=text))
        got = answer["results"][2]
        self.assertAlmostEqual(got.pop("expires_at"), time.time() + 1000, delta=30)
        got.pop("expires_at_ms", None)  # absent on a whole second
        self.assertEqual(got, {"op": "get", "found": True, "value": "dGV4dA==",
                               "encoding": "base64", "revision": answer["revision"]})
        self.assertEqual(answer["results"][3], {"op": "get", "found": False})
        self.varve("batch", given=text, code=5)
        self.varve("batch", given=b"{}", code=2)
        wrong = [ops[0], {**ops[1], "tll": 5}, {**ops[2], "by": 1}]
        done = run_varve(self.url(), "batch", given="\n".join(map(json.dumps, wrong)).encode())
        self.assertEqual((done.returncode, done.stderr.decode().splitlines()), (2, [
            'varve: standard input: line 2: the member "tll" is unknown',
            'varve: standard input: line 3: "by" is not a member of "get"']))

    def test_shell(self):
        key = self.fresh() + "a b"
        said = self.varve("shell", given=('PUT "%s" \'1 2\'\nGET "%s"\nDELETE "%s"\nGET "%s"\n'
                                          'put k v\nget k\nSTATS\nQUIT\nget k\n'
                                          % (key, key, key, key)).encode()).decode().split("\n")
        self.assertEqual(said[:5], ["OK", "1 2", "OK", "(nil)", "v"])
        self.assertGreater(len(said), 10)  # the output of STATS
        self.assertNotEqual(said[-2], "v")
        self.varve("shell", given=("put %sempty\n" % key.split()[0]).encode(), code=2)

    def test_shell_takes_json_as_it_is_typed(self):
        key = "{tag}" + self.fresh()  # it begins like JSON, but is none

        for value in (b'{"name":"Alice","age":30}', b'[1, "a b", {"c": null}]', b"{}",
                      rb"""{"text": "it's \"quoted\" \\ \u0000"}""", b"[1%s]" % (b"0" * 30)):
            for line in b"PUT %s %s\n", b"put %s %s --ttl 1h\n":
                self.varve("shell", given=line % (key.encode(), value))
                self.assertEqual(self.varve("get", key), value)

    def test_shell_takes_json_in_quotes_too(self):
        key = self.fresh()

        for value in b"""'{"a":1}'""", rb'"{\"a\":1}"', rb'{\"a\":1}':
            self.varve("shell", given=b"put %s %s\n" % (key.encode(), value))
            self.assertEqual(self.varve("get", key), b'{"a":1}')

    def test_shell_refuses_broken_json_instead_of_stripping_its_quotes(self):
        key = self.fresh()

        for value in b'{"a":tru}', b'[1,"a"]x', b'x{"a":1}', b'{ "a": 1', b"['a']", b"{":
            self.varve("shell", given=b"put %s %s\n" % (key.encode(), value), code=2)

        self.varve("get", key, code=1)

    def test_maintenance(self):
        self.varve("flush")
        self.varve("compact", "--start", "a", "--end", "b")
        self.assertEqual(self.varve("health"), b"ok\n")
        self.assertEqual(json.loads(self.varve("health", "--json")), {"status": "ok"})
        self.assertIn("revision", self.varve("stats").decode())
        stats = json.loads(self.varve("stats", "--json"))  # a directory has the server's names
        self.assertEqual((stats["store"]["state"], stats["disk"]["tables_damaged"]), ("ok", 0))


class Directory(Client):
    """The same commands on a directory, without a server."""

    def setUp(self):
        super().setUp()
        self.dir = tempfile.mkdtemp(prefix="varve-client-")
        self.addCleanup(shutil.rmtree, self.dir)
        self.varve("put", "first", "makes the store")

    def url(self):
        return os.path.join(self.dir, "data")

    def test_health_after_a_failed_sync(self):
        switches = fault_switches(self.dir)
        env = harness.clean_env({"VARVE_URL": self.url(), **switches.env()})
        with subprocess.Popen([varve_path(), "shell"], env=env, bufsize=0, stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as shell:
            shell.stdin.write(b"health\n")
            self.assertEqual(shell.stdout.readline(), b"ok\n")
            switches.set("sync_fails", 1000000)
            said, _ = shell.communicate(b"put k v\nhealth --json\n", TIMEOUT_S)
        self.assertRegex(said, rb'"status": ?"read_only"')

    def test_other_states(self):
        self.varve("get", "k", env={"VARVE_URL": self.dir + "/none"}, code=3)
        self.varve("put", "k", "v", env={"VARVE_URL": self.dir + "/host:7070"}, code=3)
        self.assertEqual(os.listdir(self.dir), ["data"])
        self.varve("backup", self.dir + "/copy")
        held = run_varve(self.daemon.data_dir, "get", "k")
        self.assertEqual(held.returncode, 3)
        self.assertIn(b"127.0.0.1:%d" % self.daemon.port, held.stderr)


@pytest.mark.quick
class Damaged(harness.unittest.TestCase):
    """A store with two damaged tables and a sound one."""

    def setUp(self):
        self.dir = tempfile.mkdtemp(prefix="varve-client-")
        self.addCleanup(shutil.rmtree, self.dir)
        self.daemon = harness.Daemon(env={"VARVE_BACKUP_DIR": self.dir}).start()
        self.addCleanup(self.daemon.remove)
        for key in "abc":
            self.daemon.request("PUT", "/kv/" + key, {"value": harness.b64(b"1")})
            self.daemon.request("POST", "/admin/flush?wait=true")
        for table in sorted(glob.glob(self.daemon.data_dir + "/*.sst"))[:2]:
            with open(table, "r+b") as file:
                file.seek(32)  # the first block, behind the header
                file.write(bytes(8))

    def check(self, url, name):
        for options in ([], ["--accept-data-loss"]):  # nothing has met the damage yet
            done = run_varve(url, "discard-damaged", *options)
            self.assertEqual((done.returncode, done.stdout), (0, b""))
            self.assertRegex(done.stderr, rb"no table is known to be damaged.*\n.*varve backup")

        done = run_varve(url, "backup", name, "--salvage")
        self.assertEqual(done.stderr, b"varve: damaged tables in the backup: 2\n")
        self.assertEqual(done.returncode, 0)
        self.assertNotEqual(run_varve(url, "backup", name + "2").returncode, 0)
        self.assertNotEqual(run_varve(url, "export").returncode, 0)
        done = run_varve(url, "export", "--skip-damaged")
        item, end = map(json.loads, done.stdout.splitlines())
        self.assertEqual((done.returncode, item["key"], end["count"]), (0, "c", 1))
        self.assertIn(b"left out: %d" % end["damaged"], done.stderr)
        self.assertEqual(run_varve(self.dir + "/new", "import", given=done.stdout).returncode, 0)

        done = run_varve(url, "discard-damaged")
        self.assertEqual((done.returncode, done.stdout.count(b"would be lost: ")), (0, 2))
        self.assertIn(b"written since the damaged table are kept", done.stderr)
        self.assertNotEqual(run_varve(url, "export").returncode, 0)
        done = run_varve(url, "discard-damaged", "--accept-data-loss")
        self.assertEqual(done.returncode, 0)
        lost = re.findall(rb'(?m)^lost: table \d+, .* keys from "(.)" up to "\1"; ', done.stdout)
        self.assertCountEqual(lost, [b"a", b"b"])  # in the order in which they were found
        self.assertEqual(len(glob.glob(self.daemon.data_dir + "/lost/*")), 4)
        self.assertEqual(run_varve(url, "ls").stdout, b"c\n")
        self.assertEqual(run_varve(url, "backup", name + "3").returncode, 0)

    def test_server(self):
        self.check("http://127.0.0.1:%d" % self.daemon.port, "part")

    def test_directory(self):
        self.daemon.stop()
        self.check(self.daemon.data_dir, self.dir + "/part")


def refusal(status, body):
    head = b"HTTP/1.1 %d No\r\nRetry-After: 1\r\nContent-Length: %d\r\n\r\n"
    return head % (status, len(body)) + body


class Outcomes(harness.Case):
    """What scripts and people at a terminal get if a command fails."""

    def url(self):
        return "http://127.0.0.1:%d" % self.daemon.port

    def test_exit_codes(self):
        key = self.key().decode()
        with socket.socket() as nobody:
            nobody.bind(("127.0.0.1", 0))
            there_is_none = "http://127.0.0.1:%d" % nobody.getsockname()[1]
            self.assertEqual(run_varve(there_is_none, "put", key, "v").returncode, 3)
        for code, args in ((0, ["put", key, "v"]), (1, ["get", key + "x"]), (2, ["get"]),
                           (2, ["get", key, "--no-such"]), (2, ["put", key, "--ttl", "x"]),
                           (2, ["gett", key]), (4, ["put", key, "v", "--ttl", "9999999d"]),
                           (5, ["put", key, "v", "--if-absent"])):
            done = run_varve(self.url(), *args)
            self.assertEqual(done.returncode, code, (args, done.stderr))
            self.assertEqual(bool(done.stderr), code != 0)
        with open("/dev/full", "wb") as full:
            done = subprocess.run([varve_path(), "--url", self.url(), "get", key], stdout=full,
                                  stderr=subprocess.PIPE, timeout=TIMEOUT_S, check=False)
        self.assertEqual(done.returncode, 7)
        self.assertIn(b"No space left", done.stderr)
        done = subprocess.run(["sh", "-c", 'exec "$0" --url "$1" get "$2" >&-', varve_path(),
                               self.url(), key], stderr=subprocess.PIPE, timeout=TIMEOUT_S,
                              check=False)
        self.assertEqual(done.returncode, 7)

    def test_server_with_two_addresses(self):
        resp = "127.0.0.1:%d" % harness.free_port()
        daemon = harness.Daemon(["--resp-listen", resp])
        self.addCleanup(daemon.remove)
        said = run_varve(daemon.start().data_dir, "count").stderr.decode()
        self.assertCountEqual(re.findall(r"127.0.0.1:\d+", said),
                              [resp, "127.0.0.1:%d" % daemon.port])
        self.assertIn("Redis", self.with_answers([None], "count")[1])

    def test_texts_are_complete(self):
        """The manual contains each command and option, and the completion each command."""
        source = os.path.join(os.path.dirname(os.path.abspath(__file__)),
                              "../../config/man/varve.1.scd")
        with open(source, encoding="utf-8") as file:
            manual = file.read()
        text = run_varve(self.url(), "help").stdout.decode()
        names = re.findall(r"(?m)^  ([a-z]+) ", text)
        self.assertGreater(len(names), 15)
        completion = run_varve(self.url(), "completion", "bash").stdout.decode()
        for name in names:
            self.assertRegex(manual, r"(?m)^.*\*%s\b" % name)
            self.assertIn(name, completion)
            text += run_varve(self.url(), "help", name).stdout.decode()
        for option in re.findall(r"(?m)^  (?:-., )?(--[a-z0-9-]+)", text):
            short = {"--reverse": "-r", "--long": "-l", "--null": "-0", "--times": "-n"}
            self.assertTrue("*%s" % short.get(option, option) in manual, option)

    def with_answers(self, answers, *args, given=b""):
        """Runs a command on a server that sends these responses; None closes the connection.
        Returns the exit code, the error output and the number of requests. Leaves the requests in
        self.requests."""
        requests = self.requests = []

        def serve(listener):
            while len(requests) < len(answers):
                try:
                    peer, _ = listener.accept()
                except OSError:
                    return
                with peer, contextlib.suppress(OSError):  # the client may have given up
                    while len(requests) < len(answers) and (data := peer.recv(65536)):
                        requests.append(data)
                        if (answer := answers[len(requests) - 1]) is None:
                            break
                        for piece in answer if isinstance(answer, list) else [answer]:
                            if piece is None:
                                peer.shutdown(socket.SHUT_WR)
                                break
                            peer.sendall(piece)
                            time.sleep(0.2 if isinstance(answer, list) else 0)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            thread = threading.Thread(target=serve, args=[listener])
            thread.start()
            done = run_varve("http://127.0.0.1:%d" % listener.getsockname()[1], *args, given=given)
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()
        return done.returncode, done.stderr.decode(), len(requests)

    def test_a_continued_export_stays_in_its_group(self):
        head = b"HTTP/1.1 200 OK\r\nX-Varve-Revision: 1\r\nContent-Length: %d\r\n\r\n"
        item, end = b'{"key":"k/1","value":""}\n', b'{"count":0,"revision":1}\n'
        answers = [[head % 1000 + item, None], head % len(end) + end]
        code, said, count = self.with_answers(answers, "export", "k/", "--group", "a")
        self.assertEqual((code, count), (0, 2), said)
        self.assertIn(b"group=a", self.requests[1])

    def test_retries(self):
        """A write is only repeated if the server reports that it did not take effect. libcurl
        itself would repeat a write without a response on a reused connection."""
        good = b"HTTP/1.1 200 OK\r\nX-Varve-Revision: 1\r\nContent-Length: 0\r\n\r\n"
        busy = refusal(503, b'{"code": "busy"}')
        code, said, count = self.with_answers([good, None, good], "shell",
                                              given=b"put a 1\nput b 2\n")
        self.assertEqual((code, count), (6, 2), said)
        begin = time.monotonic()
        code, said, count = self.with_answers([busy, busy, good], "put", "a", "1")
        self.assertEqual((code, count), (0, 3), said)
        self.assertGreaterEqual(time.monotonic() - begin, 2)
        for seconds in (3600, 2**61 + 1):  # beyond the time limit
            later = busy.replace(b"After: 1", b"After: %d" % seconds)
            code, said, count = self.with_answers([later, good], "put", "a", "1")
            self.assertEqual((code, count), (4, 1), said)
        code, said, count = self.with_answers([busy.replace(b"Retry-After: 1\r\n", b""), good],
                                              "put", "a", "1")
        self.assertEqual((code, count), (4, 1), said)

    def test_unknown_outcome_is_not_retried(self):
        """A proxy may add Retry-After, or fail after it has passed the write on."""
        good = b"HTTP/1.1 200 OK\r\nX-Varve-Revision: 1\r\nContent-Length: 0\r\n\r\n"
        for answer in (refusal(503, b'{"code": "outcome_unknown"}'), refusal(503, b"reset"),
                       refusal(502, b""), refusal(504, b'{"code": "timeout"}')):
            with self.subTest(answer):
                code, said, count = self.with_answers([answer, good], "put", "a", "1")
                self.assertEqual((code, count), (6, 1), said)
        code, said, count = self.with_answers([refusal(502, b""), good], "get", "a")
        self.assertEqual(count, 2, said)

    def test_time_limit(self):
        """The time limit applies to connections without progress, not to slow ones."""
        head = b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n"
        slow = [head, *[b"x"] * 10]
        args = "--timeout", "1s", "get", "k"
        harness.until(lambda: self.with_answers([slow], *args)[0] == 0)  # the server may be late
        code, said, _ = self.with_answers([head, b""], *args)
        self.assertEqual(code, 3, said)
        self.assertIn("no data was transferred for 1000 ms", said)

    def test_time_limit_of_a_large_write(self):
        """The body is sent at once, and may be in the buffers of a slow link for 2 seconds."""
        late = [*[b""] * 10, b"HTTP/1.1 204 No Content\r\nX-Varve-Revision: 1\r\n\r\n"]
        harness.until(lambda: self.with_answers([late], "--timeout", "500ms", "put", "k",
                                                given=b"x" * 500_000)[0] == 0)

    def test_truncated_stream(self):
        line = b'{"key":"a","value":"","encoding":"base64","revision":1}\n'
        end = b'{"count":%d,"revision":1,"truncated":false}\n'
        for body, code in ((line + end % 1, 0), (line, 3), (line + end % 2, 3), (line[:9], 3)):
            head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body)
            self.assertEqual(self.with_answers([head + body], "export")[0], code, body)

    def test_messages_name_the_next_step(self):
        cut = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
        self.assertIn("see its /health", self.with_answers([cut], "export")[1])
        for args in (["restore", "monday"], ["help", "restore"], ["shell"]):
            done = run_varve(self.url(), *args, given=b"restore monday\n")
            self.assertIn(b"varve-tool restore", done.stderr)

    def test_more_or_longer_keys_than_requested(self):
        """The client rejects more keys than it requested, and keys that are too long."""
        for count, key, command in ((1001, "k", ["ls", "--limit", "1000"]),
                                    (1, "k" * 5000, ["ls", "--dirs"])):
            page = {"items": [{"key": key, "revision": 1}] * count, "count": count, "revision": 1,
                    "truncated": False}
            body = json.dumps(page).encode()
            head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body)
            code, said, requests = self.with_answers([head + body, None], *command)
            self.assertEqual((code, requests), (7, 1), said)

    def test_responses_without_a_next_step(self):
        """A page without the cursor of the next one, and a conflict that names no key."""
        page = b'{"items":[],"count":0,"truncated":true,"revision":1}'
        line = b'{"key":"a","value":"","revision":1}\n{"count":1,"revision":1,"truncated":false}\n'
        for status, body, code, command in ((b"200 OK", page, 7, ["ls"]),
                                            (b"412 No", b"{}", 5, ["import", "--if-absent"])):
            answer = b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)
            result = self.with_answers([answer, None], *command, given=line)
            self.assertEqual((result[0], result[2]), (code, 1), result[1])

    def test_closed_output_pipe(self):
        prefix = self.key().decode()
        ops = ['{"op":"put","key":"%s%d","value":""}' % (prefix, i) for i in range(9000)]
        run_varve(self.url(), "batch", given="\n".join(ops).encode())
        for command in ("ls", "export"):
            with subprocess.Popen([varve_path(), "--url", self.url(), command, prefix],
                                  stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
                process.stdout.readline()
                process.stdout.close()
                self.assertIn(process.wait(TIMEOUT_S), (-signal.SIGPIPE, 141))
                self.assertEqual(process.stderr.read(), b"")

    def on_terminal(self, *args, typed=b"", launcher=()):
        """Runs a command on a terminal. Returns its output and the exit code."""
        child, terminal = pty.fork()
        if child == 0:
            signal.alarm(TIMEOUT_S)
            command = [*launcher, varve_path(), "--url", self.url(), *args]
            os.execvpe(command[0], command,
                       harness.clean_env({"TERM": "dumb", "HOME": "/nonexistent"}))
        shown = b""
        try:
            if typed:
                os.write(terminal, typed)
            while (data := os.read(terminal, 65536)):
                shown += data
        except OSError:  # the child has closed its side
            pass
        os.close(terminal)
        return shown, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    def test_shell_keeps_typed_letters_beyond_ascii(self):
        key = self.key("caf\u00e9")
        self.on_terminal("shell", typed=b"put %s \xc3\xa9\nQUIT\n" % key)
        self.assertEqual(self.get(key), b"\xc3\xa9")

    @pytest.mark.full_only
    def test_shell_keeps_them_on_a_system_without_locales(self):
        launcher = [*harness.require_namespaces("--mount"), "sh", "-c",
                    'mount -t tmpfs none /usr/lib/locale && exec "$0" "$@"']
        key = self.key("caf\u00e9")
        self.on_terminal("shell", typed=b"put %s \xc3\xa9\nQUIT\n" % key, launcher=launcher)
        self.assertEqual(self.get(key), b"\xc3\xa9")

    def test_shell_completes_what_all_keys_share(self):
        shared = self.key("shared/")
        names = [b"a%d" % i for i in range(50)] + [b"b"]
        run_varve(self.url(), "shell", given=b"".join(b"put %s v\n" % (shared + n) for n in names))
        self.on_terminal("shell", typed=b"put %s\tb new\nQUIT\n" % shared[:-3])
        self.assertEqual(self.get(shared + b"b"), b"new")

    def test_terminal(self):
        key = self.key("\x1b[31m").decode()
        run_varve(self.url(), "put", key, given=b"\x1b]0;title\x07 \xff two\nlines")
        for args in (["get", key], ["ls", self.prefix], ["get", key + "x"],
                     ["export", self.prefix]):
            shown, _ = self.on_terminal(*args)
            self.assertNotIn(b"\x1b", shown)
            self.assertNotIn(b"\x07", shown)
        self.assertEqual(self.on_terminal("get", key),
                         (b"\\x1b]0;title\\x07 \\xff two\r\nlines\r\n", 0))
        self.assertIn(b"\x1b", self.on_terminal("get", "--raw", key)[0])
        key = self.key("\x9b31m").decode()  # CSI as one character, which JSON need not escape
        run_varve(self.url(), "put", key, "v")
        for args in (["ls", "--json", key], ["get", "--json", key], ["export", key]):
            shown, _ = self.on_terminal(*args)
            self.assertNotIn("\x9b", shown.decode())
            self.assertEqual(json.loads(shown.splitlines()[0])["key"], key)
        for typed, code in ((b"\x04", 2), (b"n\n", 2), (b"y\n", 0)):
            shown, result = self.on_terminal("del", "--prefix", self.prefix, typed=typed)
            self.assertEqual(result, code, shown)
        self.assertEqual(run_varve(self.url(), "count", self.prefix).stdout, b"0\n")


class Trust(TlsCase):
    def test_a_given_ca_replaces_those_of_the_system(self):
        # In a mount namespace, the server's certificate is the system's only CA.
        system = self.path("system")
        os.mkdir(system)
        shutil.copy(self.path("server.pem"), os.path.join(system, "ca-certificates.crt"))
        subprocess.run(["openssl", "rehash", system], check=True)
        script = 'mount --bind "$0" /etc/ssl/certs && exec "$@"'

        def run(*command):
            return subprocess.run(["unshare", "-rm", "sh", "-c", script, system, *command],
                                  env=harness.clean_env(), capture_output=True, timeout=TIMEOUT_S)

        harness.require(shutil.which("unshare") and run("true").returncode == 0,
                        "cannot replace /etc/ssl/certs in a mount namespace")

        varve = [varve_path(), "--url", "https://127.0.0.1:%d" % self.daemon.port]
        other, _ = harness.make_certificate(self.daemon.dir, "other")
        for code, trust in ((0, []), (3, ["--cacert", other])):
            done = run(*varve, *trust, "put", "k", "v")
            self.assertEqual(done.returncode, code, done.stderr)


@pytest.mark.quick
class Access(TlsCase):
    def test_tls_and_tokens(self):
        write_private(self.path("tokens"), token_lines(TOKENS))
        write_private(self.path("token"), TOKENS["both"][1] + "\n")
        write_private(self.path("wrong"), "other\n")
        self.daemon.stop()
        self.daemon.args += ["--token-file", self.path("tokens")]
        self.daemon.start()
        trust = ["--cacert", self.path("server.pem")]
        token = [*trust, "--token-file", self.path("token")]
        for code, args in ((3, ["get", "k"]), (4, [*trust, "get", "k"]),
                           (4, [*trust, "--token-file", self.path("wrong"), "get", "k"]),
                           (0, [*token, "put", "k", "v"]), (0, [*token, "get", "k"]),
                           (4, [*token, "flush"])):
            done = run_varve("https://127.0.0.1:%d" % self.daemon.port, *args)
            self.assertEqual(done.returncode, code, (args, done.stderr))
            self.assertNotIn(TOKENS["both"][1].encode(), done.stderr)
        url = "https://127.0.0.1:%d" % self.daemon.port
        both = {"VARVE_TOKEN_FILE": self.path("tokens"),
                "VARVE_CLIENT_TOKEN_FILE": self.path("token")}
        self.assertEqual(run_varve(url, *trust, "get", "k", env=both).stdout, b"v")
        done = run_varve(url, *trust, "--token-file", self.path("tokens"), "get", "k")
        self.assertIn(b"must contain only the token", done.stderr)
        done = run_varve("http://127.0.0.1:%d" % self.daemon.port, "get", "k")
        self.assertEqual((done.returncode, b"https://" in done.stderr), (3, True), done.stderr)
