"""varve watch, and the range deletions and milliseconds of the client."""

import json
import queue
import shlex
import signal
import subprocess
import threading
import time
import unittest

import pytest

import harness
from cli_case import (
    DAY_S,
    HANG_UP,
    HISTORY,
    FolderCase,
    http_response,
    json_lines,
    run_on_scripted_server,
    start_daemon,
)
from constants import KEY_BYTES_MAX
from exit_status import VarveExit
from nemesis import fault_switches
from programs import TIMEOUT_S, varve_path
from usage import measure_process

LONG_TTL_S = 9000  # such a key outlives the test


class Case(FolderCase):
    """Each test has a server of its own."""

    def setUp(self):
        super().setUp()
        self.daemon = start_daemon(self)
        self.url = self.daemon.url

    def start_watch(self, *args, env=None):
        """Returns the process, and a function that waits for its next line of JSON."""
        process = subprocess.Popen(
            [varve_path(), "--url", self.url, "watch", *args],
            env=harness.clean_env(env),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        lines = queue.Queue()
        threading.Thread(
            target=lambda: [lines.put(line) for line in process.stdout], daemon=True
        ).start()
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process, lambda: json.loads(lines.get(timeout=TIMEOUT_S))


@pytest.mark.quick
class Watch(Case):
    def test_watch_of_a_prefix_resumes_after_a_stop_and_a_crash_of_the_server(self):
        self.varve("put", "a/0", "old")
        _, next_line = self.start_watch("a/", "--initial")
        self.assertEqual([next_line()["op"] for _ in range(3)], ["start", "put", "synced"])

        for value, end_server in (("stopped", self.daemon.stop), ("crashed", self.daemon.kill)):
            end_server()
            self.daemon.start()
            self.varve("put", "b", "outside of the prefix")
            self.varve("put", "a/1", value)
            self.assertEqual(next_line()["value"], value)

        self.varve("del", "--prefix", "a/", "--yes")
        self.assertEqual(next_line()["op"], "delete_range")

    def test_watch_refuses_a_position_of_another_store_or_of_the_future(self):
        for since in (HISTORY + ".0", "999"):
            self.assertEqual(self.varve("watch", "--since", since, code=VarveExit.REFUSED), b"")

    def test_exec_runs_once_for_each_commit_and_can_repeat_one_that_failed(self):
        # The script prints the number of its lines, and the position after them. It fails for two.
        report = 'n=$(wc -l); echo "[$n, \\"$1\\"]"'
        watch, next_report = self.start_watch("--initial", "--exec", report + "; test $n != 2")
        count, position_before = next_report()
        self.assertEqual(count, 1, "an empty store has only the line `synced`")

        self.varve(
            "batch", given=json_lines({"op": "delete", "key": "a"}, {"op": "delete", "key": "b"})
        )
        count, position_after = next_report()
        self.assertEqual(count, 2)
        self.assertEqual(watch.wait(TIMEOUT_S), VarveExit.OTHER_FAILURE)

        _, next_report = self.start_watch("--since", position_before, "--exec", report)
        self.assertEqual(next_report(), [2, position_after])


def stream(body):
    """A response whose body ends with the connection."""
    return [b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + body, HANG_UP]


class BrokenFeed(unittest.TestCase):
    def test_a_commit_that_is_cut_off_is_printed_once_and_whole(self):
        start = {"op": "start", "history": HISTORY, "revision": 5}
        first_half = {"op": "delete", "key": "a", "revision": 6, "more": True}
        second_half = {"op": "delete", "key": "b", "revision": 6}
        close = [("Connection", "close")]
        responses = [
            stream(json_lines(start, first_half) + b'{"op'),
            http_response(502, headers=close),
            stream(json_lines(start, first_half, second_half)),
            http_response(410, b'{"code":"history_gone"}', close),
        ]  # this ends the watch

        done, requests = run_on_scripted_server(responses, "watch")

        self.assertEqual(done.returncode, VarveExit.REFUSED)
        self.assertEqual(done.stdout, json_lines(start, first_half, second_half))
        # It asks from revision 5 on, until it has got all of revision 6.
        targets = [request.split()[1].decode() for request in requests]
        self.assertEqual(
            [target.partition("since=")[2] for target in targets],
            ["", HISTORY + ".5", HISTORY + ".5", HISTORY + ".6"],
        )

    def test_each_new_reason_for_an_outage_is_printed_once(self):
        start = {"op": "start", "history": HISTORY, "revision": 5}
        close = [("Connection", "close")]
        responses = [stream(json_lines(start))]
        responses += [http_response(status, headers=close) for status in (502, 502, 504)]
        responses.append(http_response(410, b'{"code":"history_gone"}', close))

        done, _ = run_on_scripted_server(responses, "watch")

        notes = [line for line in done.stderr.splitlines() if line.endswith(b"; trying again")]
        self.assertEqual(len(notes), 3, notes)  # the first is about the end of the stream
        self.assertRegex(notes[1], rb"\b502\b")
        self.assertRegex(notes[2], rb"\b504\b")

    def test_watch_of_expirations_refuses_a_listing_that_has_a_key_twice(self):
        """After the start of the feed, it lists the keys that have an expiry."""
        start = {"op": "start", "history": HISTORY, "revision": 5}
        item = {"key": "a", "revision": 5, "expires_at_ms": 1000}
        page = {"items": [item, item], "count": 2, "revision": 5}
        clock = http_response(200, headers=[("Date", "Thu, 01 Jan 2026 00:00:00 GMT")])

        done, _ = run_on_scripted_server(
            [stream(json_lines(start)), clock, stream(json_lines(page))], "watch", "--expirations"
        )

        self.assertEqual(done.returncode, VarveExit.OTHER_FAILURE, done.stderr)
        self.assertIn(b"damaged", done.stderr)


@pytest.mark.quick
class Writes(Case):
    """Each test runs on the server, and on a directory."""

    def test_batch_deletes_a_range_only_by_a_prefix_or_by_both_bounds(self):
        puts = [{"key": key, "value": ""} for key in ("a", "b", "c", "d/1", "e")]
        puts.append({"key64": harness.url64(b"\0"), "value": ""})
        valid = [
            {"op": "delete_range", "start": "b", "end64": harness.url64(b"c")},
            {"op": "delete_range", "prefix": "d/"},
        ]

        for url in (self.url, "./data"):
            self.varve("batch", given=json_lines(*puts, *valid), url=url)
            for invalid in ({"prefix": ""}, {"start": "a"}, {}, {"prefix": "a", "end": "b"}):
                self.varve(
                    "batch",
                    given=json_lines({"op": "delete_range"} | invalid),
                    url=url,
                    code=VarveExit.USAGE,
                )

            items = map(json.loads, self.varve("ls", "--json", url=url).splitlines())
            keys = [item.get("key") or item["key64"] for item in items]
            self.assertEqual(keys, [harness.url64(b"\0"), "a", "c", "e"])

    def test_del_all_removes_even_the_least_and_the_greatest_key(self):
        keys = b"\0", b"a", b"\xff" * KEY_BYTES_MAX
        for url in (self.url, "./data"):
            self.varve(
                "batch",
                url=url,
                given=json_lines(*({"key64": harness.url64(key), "value": ""} for key in keys)),
            )

            self.varve("del", "--all", "--yes", url=url)

            self.assertEqual(self.varve("count", url=url), b"0\n")

    def test_the_milliseconds_of_an_expiry_survive_import_and_export(self):
        item = {
            "key": "k",
            "value": "",
            "expires_at_ms": 2100000000250,
            "expires_at": 2100000001,
        }  # the same time, rounded up to a second

        for url in (self.url, "./data"):
            self.varve("import", given=json_lines(item, {"count": 1}), url=url)

            (exported,) = self.exported_items(url=url)
            self.assertEqual({name: exported.get(name) for name in item}, item)


class Expirations(Case):
    """varve watch --expirations."""

    def commit(self, ops):
        response = self.daemon.request("POST", "/kv/batch", {"ops": list(ops)})
        self.assertEqual(response.status, 200, response)

    def put(self, keys, **lifetime):
        self.commit({"op": "put", "key": key, "value": "", **lifetime} for key in keys)

    def expirations_so_far(self, next_line, sentinel):
        """Lets the new key `sentinel` expire, and returns the keys that are reported before it."""
        self.put([sentinel], ttl_ms=1)
        keys = []
        while (event := next_line())["op"] != "expire" or event.get("key") != sentinel:
            if event["op"] == "expire":
                keys.append(event.get("key") or event["key64"])
        return keys

    @pytest.mark.quick
    def test_only_keys_of_the_prefix_that_really_expire_are_reported(self):
        self.put(["a/deleted", "a/range/1", "a/range/2", "a/renewed", "a/kept"], ttl=LONG_TTL_S)
        _, next_line = self.start_watch("a/", "--expirations")
        self.assertEqual(next_line()["op"], "start")
        expiring_key64 = harness.url64(b"a/\xff")
        in_prefix = [
            {"op": "delete", "key": "a/deleted"},
            {"op": "delete_range", "prefix": "a/range/"},
            {"op": "touch", "key": "a/renewed"},
            {"op": "put", "key64": expiring_key64, "value": "", "ttl_ms": 1},
        ]

        self.commit([*in_prefix, {"op": "put", "key": "elsewhere", "value": "", "ttl_ms": 1}])

        self.assertNotIn("expire", [next_line()["op"] for _ in in_prefix])  # the commit itself
        event = next_line()
        self.assertEqual((event["op"], event["key64"]), ("expire", expiring_key64))
        self.assertEqual(event.keys() - {"expires_at_ms"}, {"op", "key64", "expires_at"})
        self.assertEqual(self.expirations_so_far(next_line, sentinel="a/last"), [])

    @pytest.mark.quick
    def test_a_key_is_reported_although_it_was_written_again_before_the_watch_looked(self):
        keys = ["put-again", "deleted", "range/1"]
        watch, next_line = self.start_watch("--expirations")
        next_line()  # "start"

        harness.pause(watch)
        self.put(keys, ttl_ms=1)
        expired_at = time.time() + 0.002
        self.daemon.until(lambda: time.time() > expired_at + 1)  # beyond any clock offset
        self.commit(
            [
                {"op": "put", "key": "put-again", "value": ""},
                {"op": "delete", "key": "deleted"},
                {"op": "delete_range", "prefix": "range/"},
            ]
        )
        watch.send_signal(signal.SIGCONT)

        self.assertCountEqual(self.expirations_so_far(next_line, sentinel="last"), keys)

    @pytest.mark.quick
    def test_a_delete_that_is_still_on_its_way_is_not_taken_for_an_expiry(self):
        """The watch asks the server whether keys are gone. Here the script of --exec deletes one,
        so that the watch finds it gone before it has read that delete from the feed."""
        self.put(["victim"], ttl=LONG_TTL_S)
        self.put(["other"])
        delete = shlex.join([varve_path(), "--url", self.url, "del", "victim"])
        mark = shlex.quote(self.dir + "/has-run")
        print_lines_and_delete_once = f"cat; test -e {mark} || {{ touch {mark}; {delete}; }}"

        _, next_line = self.start_watch(
            "--expirations", "--initial", "--exec", print_lines_and_delete_once
        )

        self.assertEqual([next_line()["op"] for _ in range(4)], ["put", "put", "synced", "delete"])
        self.assertEqual(self.expirations_so_far(next_line, sentinel="last"), [])

    @pytest.mark.quick
    def test_exec_runs_once_for_each_key_that_expires(self):
        print_lines_as_one_array = 'echo "[$(paste -sd,)]"'
        _, next_run = self.start_watch(
            "--initial", "--expirations", "--exec", print_lines_as_one_array
        )
        self.assertEqual([line["op"] for line in next_run()], ["synced"])

        self.put(["a", "b"], ttl_ms=1)

        runs = [[(line["op"], line["key"]) for line in next_run()] for _ in range(3)]
        self.assertEqual(runs[0], [("put", "a"), ("put", "b")])
        self.assertCountEqual(runs[1:], [[("expire", "a")], [("expire", "b")]])

    def test_step_of_server_clock_neither_hides_nor_invents_an_expiry(self):
        """One key is renewed before the watch can have noticed the step, and one afterward. The
        third is older than the sentinels, so after a step ahead it seems to expire before them."""
        switches = fault_switches(self.dir)
        self.daemon = start_daemon(self, env=switches.env())
        self.url = self.daemon.url
        self.put(["early", "late", "untouched"], ttl=LONG_TTL_S)
        _, next_line = self.start_watch("--expirations")
        next_line()  # "start"
        self.assertEqual(self.expirations_so_far(next_line, "before"), [])

        for offset_s in DAY_S, -DAY_S:
            switches.set("clock_set", offset_s)
            switches.set("date_set", offset_s)

            for key in "early", "late":
                self.put([key], ttl=LONG_TTL_S)
                self.assertEqual(self.expirations_so_far(next_line, "after " + key), [])

    def test_a_wrong_local_clock_neither_hides_nor_invents_an_expiry(self):
        switches = fault_switches(self.dir)
        self.put(["alive"], ttl=LONG_TTL_S)
        _, next_line = self.start_watch("--expirations", env=switches.env())
        next_line()  # "start"

        for sentinel, offset_s in (("a day ahead", DAY_S), ("a day behind", -DAY_S)):
            switches.set("clock_set", offset_s)

            self.assertEqual(self.expirations_so_far(next_line, sentinel), [])

    def test_range_deletion_visits_only_its_own_keys(self):
        """Loading the keys visits each of them once, and so sets the scale for CPU time."""
        for batch in range(5):
            self.put(("%d/%04d" % (batch, number) for number in range(10000)), ttl=LONG_TTL_S)
        watch, next_line = self.start_watch("--expirations")
        next_line()  # "start", which follows the loading
        loading_s = measure_process(watch.pid)["processor"]

        for batch in range(30):
            self.commit(
                {"op": "delete_range", "prefix": "0/%02d%02d" % (batch, n)} for n in range(100)
            )
        self.assertEqual(self.expirations_so_far(next_line, sentinel="last"), [])

        self.assertLess(measure_process(watch.pid)["processor"] - loading_s, loading_s)

    @pytest.mark.races_timer
    def test_of_a_thousand_keys_exactly_those_that_are_not_renewed_are_reported(self):
        """The keys are there before the watches begin, and the server restarts while they live."""
        keys = ["k/%04d" % number for number in range(1000)]
        touched, put_again, expiring = keys[0::4], keys[2::4], keys[1::2]
        self.put(keys, ttl=8)  # the renewals below must be done within these seconds
        watches = [
            self.start_watch("k/", "--expirations", *options)[1]
            for options in ([], ["--initial"], ["--since", "0"])
        ]
        for next_line in watches:
            self.assertEqual(next_line()["op"], "start")

        self.commit({"op": "touch", "key": key, "ttl": LONG_TTL_S} for key in touched)
        for end_server in self.daemon.stop, self.daemon.kill:
            end_server()
            self.daemon.start()
        self.put(put_again, ttl=LONG_TTL_S)
        self.daemon.until(lambda: self.daemon.request("GET", "/kv/" + expiring[-1]).status == 404)

        for number, next_line in enumerate(watches):
            reported = self.expirations_so_far(next_line, sentinel="k/sentinel%d" % number)
            self.assertCountEqual([key for key in reported if "sentinel" not in key], expiring)
