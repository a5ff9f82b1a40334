"""varve watch, and the range deletions and milliseconds of the client."""

import json
import os
import queue
import shlex
import signal
import socket
import subprocess
import tempfile
import threading
import time

import pytest

import harness
from exit_status import VarveExit
from nemesis import fault_switches
from programs import TIMEOUT_S, run_varve, varve_path

HISTORY = "0123456789abcdef"


def lines_of(*objects):
    return b"".join(json.dumps(one).encode() + b"\n" for one in objects)


class Case(harness.Case):
    def setUp(self):
        self.own = harness.Daemon().start()
        self.addCleanup(self.own.remove)
        self.url = self.own.url

    def varve(self, *args, code=0, url=None, **more):
        done = run_varve(url or self.url, *args, **more)
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stdout

    def watch(self, *args, env=None):
        """Returns the process, and a function that waits for its next line."""
        process = subprocess.Popen([varve_path(), "--url", self.url, "watch", *args],
                                   env=harness.clean_env(env), stdout=subprocess.PIPE,
                                   stderr=subprocess.DEVNULL)
        lines = queue.Queue()
        threading.Thread(target=lambda: [lines.put(line) for line in process.stdout],
                         daemon=True).start()
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process, lambda: json.loads(lines.get(timeout=TIMEOUT_S))


@pytest.mark.quick
class Watch(Case):
    def test_resumes_after_a_stop_and_a_crash(self):
        self.varve("put", "a/0", "old")
        _, line = self.watch("a/", "--initial")
        self.assertEqual([line()["op"] for _ in range(3)], ["start", "put", "synced"])
        for end in (self.own.stop, self.own.kill):
            end()
            self.own.start()
            self.varve("put", "b", "elsewhere")
            self.varve("put", "a/1", end.__name__)
            self.assertEqual(line()["value"], end.__name__)
        self.varve("del", "--prefix", "a/", "--yes")
        self.assertEqual(line()["op"], "delete_range")

    def test_position_that_cannot_be_served(self):
        for since in (HISTORY + ".0", "999"):
            self.assertEqual(self.varve("watch", "--since", since, code=VarveExit.REFUSED), b"")

    def test_exec_runs_once_for_each_commit(self):
        process, line = self.watch("--initial", "--exec",
                                   'n=$(wc -l); echo "[$n, \\"$1\\"]"; test $n != 2')
        count, position = line()
        self.assertEqual(count, 1)
        self.varve("batch", given=lines_of(*({"op": "delete", "key": key} for key in "ab")))
        failed = line()
        self.assertEqual((failed[0], process.wait(TIMEOUT_S)), (2, 7))
        _, line = self.watch("--since", position, "--exec", 'echo "[$(wc -l), \\"$1\\"]"')
        self.assertEqual(line(), failed)


class Cut(harness.Case):
    def test_commit_that_is_cut_comes_once_and_whole(self):
        start = {"op": "start", "history": HISTORY, "revision": 5}
        first = {"op": "delete", "key": "a", "revision": 6, "more": True}
        last = {"op": "delete", "key": "b", "revision": 6}
        answers = [(b"200 OK", lines_of(start, first) + b'{"op'), (b"502 Bad Gateway", b""),
                   (b"200 OK", lines_of(start, first, last)),
                   (b"410 Gone", b'{"code":"history_gone"}')]
        targets = []

        def serve(listener):
            for status, body in answers:
                with listener.accept()[0] as peer:
                    targets.append(peer.recv(65536).split()[1].decode())
                    peer.sendall(b"HTTP/1.1 %s\r\nConnection: close\r\n\r\n%s" % (status, body))

        with socket.create_server(("127.0.0.1", 0)) as listener:
            threading.Thread(target=serve, args=(listener,), daemon=True).start()
            done = run_varve("http://127.0.0.1:%d" % listener.getsockname()[1], "watch")
        self.assertEqual((done.returncode, done.stdout), (4, lines_of(start, first, last)))
        self.assertEqual([target.partition("since=")[2] for target in targets],
                         ["", HISTORY + ".5", HISTORY + ".5", HISTORY + ".6"])

    def test_a_key_that_is_listed_twice_is_refused(self):
        start = {"op": "start", "history": HISTORY, "revision": 5}
        item = {"key": "a", "revision": 5, "expires_at_ms": 1000}
        page = {"items": [item, item], "count": 2, "revision": 5}

        def serve(listener):
            for body in lines_of(start), lines_of(page):
                with listener.accept()[0] as peer:
                    peer.recv(65536)
                    peer.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + body)
            listener.close()

        with socket.create_server(("127.0.0.1", 0)) as listener:
            threading.Thread(target=serve, args=(listener,), daemon=True).start()
            url = "http://127.0.0.1:%d" % listener.getsockname()[1]
            done = run_varve(url, "watch", "--expirations")
        self.assertEqual(done.returncode, 7, done.stderr)
        self.assertIn(b"damaged", done.stderr)


@pytest.mark.quick
class Writes(Case):
    def places(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return self.url, os.path.join(folder.name, "data")

    def test_range_deletions(self):
        puts = [{"key": key, "value": ""} for key in ("a", "b", "c", "d/1", "e")]
        puts.append({"key64": "AA", "value": ""})
        for url in self.places():
            self.varve("batch", url=url, given=lines_of(
                *puts, {"op": "delete_range", "start": "b", "end64": "Yw"},
                {"op": "delete_range", "prefix": "d/"}))
            for wrong in ({"prefix": ""}, {"start": "a"}, {}, {"prefix": "a", "end": "b"}):
                self.varve("batch", url=url, code=VarveExit.USAGE,
                           given=lines_of({"op": "delete_range"} | wrong))
            self.assertEqual(self.varve("ls", url=url), b"\0\na\nc\ne\n")
            self.varve("put", b"\xff" * 4096, "v", url=url)
            self.varve("del", "--all", "--yes", url=url)
            self.assertEqual(self.varve("count", url=url), b"0\n")

    def test_milliseconds_survive_import_and_export(self):
        item = {"key": "k", "value": "", "expires_at": 2100000001, "expires_at_ms": 2100000000250}
        for url in self.places():
            self.varve("import", url=url, given=lines_of(item, {"count": 1}))
            exported = json.loads(self.varve("export", url=url).splitlines()[0])
            self.assertEqual({name: exported.get(name) for name in item}, item)


class Expirations(Case):
    def put(self, keys, **lifetime):
        self.batch_of({"op": "put", "key": key, "value": "", **lifetime} for key in keys)

    def batch_of(self, ops):
        answer = self.own.request("POST", "/kv/batch", {"ops": list(ops)})
        self.assertEqual(answer.status, 200, answer)

    def await_absence(self, key):
        self.own.until(lambda: self.own.request("GET", "/kv/" + key).status == 404)

    def expired_until(self, line, last):
        """Lets the key `last` expire, and returns the keys that are reported before it."""
        self.put([last], ttl_ms=1)
        keys = []
        while (event := line())["op"] != "expire" or event.get("key") != last:
            if event["op"] == "expire":
                keys.append(event.get("key") or event["key64"])
        return keys

    @pytest.mark.quick
    def test_only_keys_that_expire_are_reported(self):
        self.put(["a/deleted", "a/range/1", "a/range/2", "a/renewed", "a/kept"], ttl=9000)
        _, line = self.watch("a/", "--expirations")
        self.assertEqual(line()["op"], "start")
        self.batch_of([{"op": "delete", "key": "a/deleted"},
                       {"op": "delete_range", "prefix": "a/range/"},
                       {"op": "touch", "key": "a/renewed"},
                       {"op": "put", "key": "elsewhere", "value": "", "ttl_ms": 1},
                       {"op": "put", "key64": "YS__", "value": "", "ttl_ms": 1}])
        self.assertEqual([line()["op"] for _ in range(4)].count("expire"), 0)
        event = line()
        self.assertEqual(event.keys() - {"expires_at_ms"}, {"op", "key64", "expires_at"})
        self.assertEqual((event["op"], event["key64"]), ("expire", "YS__"))
        self.assertEqual(self.expired_until(line, "a/last"), [])

    @pytest.mark.quick
    def test_a_key_that_expires_and_is_written_before_the_watch_looks(self):
        process, line = self.watch("--expirations")
        line()
        harness.pause(process)
        self.put(["again", "deleted", "range/1"], ttl_ms=1)
        expiry_ms = time.time() * 1000 + 2
        self.own.until(lambda: time.time() * 1000 > expiry_ms + 1000)  # beyond any clock offset
        self.batch_of([{"op": "put", "key": "again", "value": ""},
                       {"op": "delete", "key": "deleted"},
                       {"op": "delete_range", "prefix": "range/"}])
        process.send_signal(signal.SIGCONT)
        self.assertCountEqual(self.expired_until(line, "last"), ["again", "deleted", "range/1"])

    @pytest.mark.quick
    def test_a_delete_that_the_watch_has_not_seen_yet(self):
        """The command of the first commit deletes the key, so the probe after it misses the key."""
        self.put(["victim"], ttl=9000)
        self.put(["first"])
        delete = shlex.join([varve_path(), "--url", self.url, "del", "victim"])
        _, line = self.watch("--expirations", "--initial", "--exec",
                             'cat; test -e "%s" || { touch "%s"; %s; }'
                             % (*[self.own.dir + "/done"] * 2, delete))
        self.assertEqual([line()["op"] for _ in range(4)], ["put", "put", "synced", "delete"])
        self.assertEqual(self.expired_until(line, "last"), [])

    @pytest.mark.quick
    def test_exec_runs_once_for_each_key(self):
        _, line = self.watch("--initial", "--expirations", "--exec",
                             "echo \"[$(paste -sd,)]\"")
        self.assertEqual([one["op"] for one in line()], ["synced"])
        self.put("ab", ttl_ms=1)
        self.assertEqual(len(line()), 2)
        self.assertCountEqual([[(one["op"], one["key"]) for one in line()] for _ in "ab"],
                              [[("expire", "a")], [("expire", "b")]])

    def test_the_local_clock_does_not_matter(self):
        switches = fault_switches(self.own.dir)
        self.put(["alive"], ttl=9000)
        _, line = self.watch("--expirations", env=switches.env())
        line()
        for days in 1, -1:
            switches.set("clock_set", days * 86400)
            self.assertEqual(self.expired_until(line, "last%d" % days), [])

    @pytest.mark.races_timer
    def test_half_of_a_thousand_keys_are_renewed(self):
        """The keys are there before the watches begin, and the server restarts while they live."""
        keys = ["k/%04d" % number for number in range(1000)]
        self.put(keys, ttl=8)
        lines = [self.watch("k/", "--expirations", *more)[1]
                 for more in ([], ["--initial"], ["--since", "0"])]
        for line in lines:
            self.assertEqual(line()["op"], "start")

        self.batch_of({"op": "touch", "key": key, "ttl": 9000} for key in keys[0::4])
        for end in self.own.stop, self.own.kill:
            end()
            self.own.start()
        self.put(keys[2::4], ttl=9000)
        self.await_absence(keys[-1])
        for number, line in enumerate(lines):
            reported = self.expired_until(line, "k/last%d" % number)
            self.assertCountEqual([key for key in reported if "last" not in key], keys[1::2])
