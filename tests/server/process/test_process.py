"""The process: start, signals, shutdown, and what survives a restart."""

import concurrent.futures
import itertools
import os
import pathlib
import resource
import signal
import unittest

import pytest

from constants import MIB, VALUE_BYTES_MAX
from exit_status import VarvedExit
from harness import (
    RAW,
    Daemon,
    ProcessCase,
    b64,
    budget_choose,
    free_port,
    percent,
    require_built,
    run_varved,
)
from http_client import ClosedError, Connection, ProtocolError, make_request
from nemesis import ALWAYS, Switches

pytestmark = pytest.mark.concurrent


def in_parallel(work, clients):
    """Calls `work` with each number below `clients`, all at once. Returns the results."""
    with concurrent.futures.ThreadPoolExecutor(clients) as pool:
        return list(pool.map(work, range(clients)))


class ExitCase(ProcessCase):
    def assert_exits_cleanly(self):
        self.assertEqual(self.daemon.wait_for_exit(), VarvedExit.OK, self.daemon.log_tail())


@pytest.mark.quick
class Restart(ProcessCase):
    def put_with_and_without_sync(self):
        """Writes 300 values of many sizes, and returns them by their keys."""
        values = {"k%d" % n: b"v" * (n * 37 % 500) for n in range(300)}
        for (key, value), sync in zip(values.items(), itertools.cycle(("false", "true"))):
            self.put(key, value, "?sync=" + sync)
        return values

    def test_puts_and_deletes_survive_a_clean_restart(self):
        values = self.put_with_and_without_sync()
        self.daemon.request("DELETE", "/kv/k7")
        values["k7"] = None

        self.daemon.stop()
        self.daemon.start()

        for key, value in values.items():
            self.assertEqual(self.get(key), value, key)

    def test_even_writes_without_sync_survive_a_kill(self):
        """They have reached the kernel, so only a power outage can lose them."""
        values = self.put_with_and_without_sync()

        self.daemon.kill()
        self.daemon.start()

        for key, value in values.items():
            self.assertEqual(self.get(key), value, key)

    def test_largest_value_survives_kills_and_clean_restarts(self):
        size = budget_choose(4 * MIB, VALUE_BYTES_MAX, VALUE_BYTES_MAX)
        value = bytes(range(256)) * (size // 256)
        self.put("big", value)

        for end in (self.daemon.kill, self.daemon.stop, self.daemon.kill):
            end()
            self.daemon.start()

            self.assertTrue(self.get("big") == value)

    def test_a_key_keeps_its_revision_over_a_restart_and_later_writes_get_higher_ones(self):
        def first_page():
            return self.daemon.request("GET", "/kv/range").json()

        previous = 0
        for end in (self.daemon.stop, self.daemon.kill, self.daemon.stop, self.daemon.kill):
            revision = self.put("a", b"v")
            self.assertGreater(revision, previous)
            self.assertEqual(first_page()["items"][0]["revision"], revision)

            end()
            self.daemon.start()

            page = first_page()
            self.assertEqual(page["items"][0]["revision"], revision)
            self.assertGreaterEqual(page["revision"], revision)  # that of the store
            previous = revision

    def test_a_cursor_leads_to_the_same_items_after_a_restart(self):
        for n in range(10):
            self.put("c%d" % n, b"v")
        for query in ("prefix=c", "start=c2&end=c9&reverse=true"):
            page = self.daemon.request("GET", "/kv/range?limit=3&" + query).json()
            next_page = "/kv/range?cursor=" + percent(page["next_cursor"].encode())
            before = self.daemon.request("GET", next_page).json()["items"]

            self.daemon.stop()
            self.daemon.start()

            self.assertEqual(self.daemon.request("GET", next_page).json()["items"], before)

    def test_an_acknowledged_batch_survives_a_kill_whole_and_with_its_one_revision(self):
        ops = [{"op": "put", "key": "b%d" % n, "value": b64(b"%d" % n)} for n in range(1000)]
        answer = self.daemon.request("POST", "/kv/batch?sync=true", {"ops": ops})

        self.daemon.kill()
        self.daemon.start()

        page = self.daemon.request("GET", "/kv/range?limit=1000&keys_only=true").json()
        self.assertEqual(page["count"], len(ops))
        self.assertEqual({item["revision"] for item in page["items"]}, {answer.json()["revision"]})

    def test_the_keys_of_all_runs_survive_a_mixture_of_stops_kills_and_flushes(self):
        def flush():
            self.daemon.request("POST", "/admin/flush?wait=true")

        stop, kill = self.daemon.stop, self.daemon.kill
        endings = [[stop], [kill], [flush, stop], [kill], [stop], [flush, kill], [stop], [kill]]
        runs = range(budget_choose(4, len(endings), len(endings)))

        for run, ending in zip(runs, endings):
            self.put("t%d" % run, b"%d" % run)
            for step in ending:
                step()
            self.daemon.start()

        for run in runs:
            self.assertEqual(self.get("t%d" % run), b"%d" % run)


class Threads(ProcessCase):
    def test_the_threads_that_serve_a_write_have_names(self):
        self.put("key", b"value")

        tasks = pathlib.Path("/proc/%d/task" % self.daemon.process.pid)
        names = {path.read_text().strip() for path in tasks.glob("*/comm")}

        self.assertLessEqual({"http-0", "varve-commit"}, names)


class Lock(ProcessCase):
    def test_a_second_start_on_the_directory_is_refused_and_does_not_harm_the_first(self):
        self.put("a", b"before")

        second = run_varved(
            "--data-dir", self.daemon.data_dir, "--listen", "127.0.0.1:%d" % free_port()
        )

        self.assertEqual(second.returncode, VarvedExit.IN_USE, second)
        self.assertIn(self.daemon.data_dir, second.stderr)
        # The first still reads, and what it writes still survives a crash.
        self.assertEqual(self.get("a"), b"before")
        self.put("a", b"after")
        self.daemon.kill()
        self.daemon.start()
        self.assertEqual(self.get("a"), b"after")

    def test_a_second_start_on_the_address_is_refused_and_does_not_harm_the_first(self):
        second = run_varved(
            "--data-dir",
            self.daemon.dir + "/second",
            "--listen",
            "127.0.0.1:%d" % self.daemon.port,
            timeout=10,
        )

        self.assertEqual(second.returncode, VarvedExit.IN_USE, second)
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_a_data_directory_that_cannot_be_created_is_named_in_the_error(self):
        result = run_varved(
            "--data-dir", "/proc/none/data", "--listen", "127.0.0.1:%d" % free_port()
        )

        self.assertEqual(result.returncode, VarvedExit.FAILURE, result)
        self.assertIn("/proc/none/data", result.stderr)


class Directory(ProcessCase):
    """Others change the data directory of a running service."""

    args = ("--memtable-bytes=64KiB",)

    def test_removing_the_lock_file_does_not_let_a_second_process_open_the_store(self):
        self.put("a", b"1")
        os.unlink(os.path.join(self.daemon.data_dir, "LOCK"))

        second = run_varved(
            "--listen", "127.0.0.1:%d" % free_port(), "--data-dir", self.daemon.data_dir
        )

        self.assertIn("another process has this store open", second.stderr)
        self.assertEqual(second.returncode, VarvedExit.IN_USE)
        self.assertEqual(self.get("a"), b"1")

    def test_a_running_store_follows_its_directory_when_that_is_renamed(self):
        self.put("a", b"1")
        old_path, new_path = self.daemon.data_dir, self.daemon.data_dir + ".away"
        value = bytes(60000)  # nearly a memtable, so the store has to create new files

        os.rename(old_path, new_path)
        for n in range(10):
            self.put("big%d" % n, value)
        self.assertEqual(self.daemon.request("DELETE", "/kv/a").status, 204)
        self.daemon.stop()

        self.assertFalse(os.path.exists(old_path))
        self.daemon.data_dir = new_path
        self.daemon.start()
        self.assertIsNone(self.get("a"))
        self.assertEqual(self.get("big9"), value)

    def test_a_start_with_closed_standard_streams_does_not_log_into_a_file_of_the_store(self):
        """A file of the store could get descriptor 2, and the log would then damage it."""
        keys = ["k%d" % n for n in range(20)]
        self.daemon.stop()

        self.daemon.start(streams=False)
        for key in keys:
            self.put(key, b"v")
        self.daemon.kill()

        self.daemon.start()
        for key in keys:
            self.assertEqual(self.get(key), b"v")


class Signals(ExitCase):
    env = {"VARVE_DRAIN_DELAY": "1s"}

    def test_sigterm_and_sigint_exit_with_0(self):
        for number in (signal.SIGTERM, signal.SIGINT):
            self.daemon.signal(number)

            self.assert_exits_cleanly()
            self.daemon.start()

    def test_sigpipe_sigusr1_and_sigusr2_are_ignored(self):
        for number in (signal.SIGPIPE, signal.SIGUSR1, signal.SIGUSR2):
            self.daemon.signal(number)

            self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_idle_connections_do_not_prevent_the_shutdown(self):
        for _ in range(10):
            used, _never_used = (self.enterContext(self.daemon.connect()) for _ in range(2))
            self.assertEqual(used.request("GET", "/health").status, 200)

        self.daemon.signal(signal.SIGTERM)

        self.assert_exits_cleanly()

    def write_until_shutdown(self, writer, acknowledged):
        """Overwrites ten keys with growing numbers, and notes each key's last acknowledged number.
        Fails if a response is truncated, or is neither a 200 nor the 503 of a shutdown."""
        with self.daemon.connect() as conn:
            for number in itertools.count():
                key = "w%d/%d" % (writer, number % 10)
                try:
                    answer = conn.request("PUT", "/kv/" + key, b"%d" % number, RAW)
                except ClosedError:
                    self.assertEqual(conn.pending, b"", "a response is truncated")
                    return
                except OSError:
                    return
                if answer.status == 503:
                    return
                self.assertEqual(answer.status, 200, answer)
                acknowledged[key] = number

    @pytest.mark.many_writers
    def test_a_shutdown_under_load_truncates_no_response_and_loses_no_acknowledged_write(self):
        acknowledged = [{} for _ in range(8)]  # for each writer, the last number of each key
        pool = self.enterContext(concurrent.futures.ThreadPoolExecutor(len(acknowledged)))
        self.addCleanup(self.daemon.kill)  # ends the writers if the test fails
        writers = [
            pool.submit(self.write_until_shutdown, writer, numbers)
            for writer, numbers in enumerate(acknowledged)
        ]
        self.daemon.until(lambda: all(acknowledged) or any(writer.done() for writer in writers))

        self.daemon.stop()

        for writer in writers:
            writer.result()  # raises its failure
        self.daemon.start()
        for numbers in acknowledged:
            for key, number in numbers.items():
                stored = self.get(key)  # it may be from a later write, whose response was not sent
                self.assertTrue(stored is not None and int(stored) >= number, (key, stored))

    def test_a_second_sigterm_still_leads_to_a_clean_exit(self):
        self.put("a", b"v")

        self.daemon.signal(signal.SIGTERM)
        self.daemon.signal(signal.SIGTERM)

        self.assert_exits_cleanly()


class HangingDisk(unittest.TestCase):
    def setUp(self):
        """The daemon is not started yet."""
        require_built("FAULTS")
        self.daemon = Daemon()
        self.addCleanup(self.daemon.remove)
        self.switches = Switches(self.daemon.dir)
        self.daemon.env = self.switches.env()

    def health(self):
        return self.daemon.request("GET", "/health")

    def test_sigterm_ends_a_server_whose_store_hangs_while_it_opens(self):
        self.switches.set("sync_hangs", ALWAYS)
        self.daemon.env["VARVE_DRAIN_TIMEOUT"] = "100ms"
        self.daemon.start(wait=False)
        self.daemon.until(self.switches.injected_count, "no sync hangs")

        self.daemon.stop()  # fails unless varved exits, with status 0

        self.assertIn("the store has not opened", self.daemon.log())

    def test_metrics_show_the_last_known_free_space_while_statvfs_hangs(self):
        def free_bytes():
            return self.daemon.request("GET", "/stats").json()["disk"]["free_bytes"]

        self.daemon.start()

        self.switches.set("space_hangs", ALWAYS)
        self.daemon.signal(signal.SIGHUP)  # wakes the main thread, so the next sample begins now

        metrics = self.daemon.request("GET", "/metrics").body
        self.assertRegex(metrics, rb"\nvarve_disk_free_bytes [1-9]")
        self.assertGreater(free_bytes(), 0)

        # When the call returns, the figure follows the disk again.
        self.switches.set("disk_full", ALWAYS)
        self.switches.set("space_hangs", 0)
        self.daemon.until(lambda: free_bytes() == 0, "the free space is never sampled again")

    def test_health_reports_a_stall_for_as_long_as_a_read_from_disk_hangs(self):
        self.daemon.start()
        self.assertEqual(self.daemon.request("PUT", "/kv/a", {"value": ""}).status, 200)
        self.assertEqual(self.daemon.request("POST", "/admin/flush?wait=true").status, 200)
        self.switches.set("read_hangs", ALWAYS)

        with self.daemon.connect() as reader:
            reader.send(make_request("GET", "/kv/a"))

            self.daemon.until(lambda: self.health().status != 200)
            health = self.health().json()
            self.assertEqual(health["status"], "stalled")
            self.assertIn("a read has been waiting", health["reason"])

            self.switches.clear()
            self.assertEqual(reader.response().status, 200)
        # The response can be sent before the worker has returned to its pool.
        self.daemon.until(lambda: self.health().status == 200, "it stays stalled")
        self.daemon.stop()


class Drain(ExitCase):
    """The drain delay is longer than any test. A second signal ends it."""

    env = {"VARVE_DRAIN_DELAY": "10m", "VARVE_IDLE_TIMEOUT": "10m"}

    def wait_for_503_of_health(self):
        """Returns that response. Each request uses a new connection. If the drain starts while a
        response is created, that is a 200 that closes the connection."""

        def unhealthy():
            answer = self.daemon.request("GET", "/health")
            return answer if answer.status == 503 else None

        return self.daemon.until(unhealthy, "no 503 after SIGTERM")

    def test_during_drain_delay_health_says_draining_while_new_clients_are_still_served(self):
        """That gives a load balancer time to send its clients elsewhere."""
        self.assertEqual(self.daemon.request("GET", "/health/ready").status, 200)

        self.daemon.signal(signal.SIGTERM)

        health = self.wait_for_503_of_health()
        self.assertEqual(health.json()["status"], "draining")
        self.assertTrue(health.header("Retry-After"), health)
        self.assertEqual(self.daemon.request("GET", "/health/live").status, 200)
        self.assertEqual(self.daemon.request("GET", "/kv/none").status, 404)

        self.daemon.signal(signal.SIGTERM)  # ends the delay
        self.assert_exits_cleanly()
        with self.assertRaises(OSError):
            Connection(self.daemon.port)

    def test_during_drain_delay_a_response_closes_its_connection_and_says_so(self):
        conn = self.enterContext(self.daemon.connect())
        self.assertIsNone(conn.request("GET", "/health").header("Connection"))
        self.daemon.signal(signal.SIGTERM)
        self.wait_for_503_of_health()

        answer = conn.request("GET", "/health")

        self.assertEqual((answer.status, answer.header("Connection")), (503, "close"))
        self.assertTrue(conn.wait_closed())
        self.daemon.signal(signal.SIGTERM)  # ends the delay
        conn.close()
        self.assert_exits_cleanly()


class LateRequest(ExitCase):
    def wait_for_listener_to_close(self):
        while True:
            try:
                Connection(self.daemon.port).close()
            except OSError:
                return

    def test_a_new_connection_may_send_its_first_request_after_the_listener_has_closed(self):
        """It has a second for that. A slow machine may miss that time, so the test retries."""
        for _ in range(10):
            with self.daemon.connect() as conn:
                self.daemon.signal(signal.SIGTERM)
                self.wait_for_listener_to_close()
                try:
                    answer = conn.request("GET", "/health/live")
                except (OSError, ProtocolError):
                    answer = None
            self.assert_exits_cleanly()
            if answer is not None:
                break
            self.daemon.start()

        self.assertIsNotNone(answer, "no request was answered")
        self.assertEqual(answer.status, 200)


class DrainDeadline(ExitCase):
    env = {"VARVE_DRAIN_TIMEOUT": "1s"}

    def test_an_incomplete_upload_is_dropped_at_drain_timeout(self):
        conn = self.enterContext(self.daemon.connect())
        conn.send(make_request("PUT", "/kv/half", b"abc", RAW + [("Content-Length", 10)]))
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

        self.daemon.signal(signal.SIGTERM)

        self.assert_exits_cleanly()
        self.daemon.start()
        self.assertIsNone(self.get("half"))


@pytest.mark.quick
class Logs(ProcessCase):
    args = ("--log-level", "debug")

    def test_the_debug_log_has_one_line_for_each_request_with_its_status(self):
        self.daemon.request("GET", "/kv/some-key", headers=[("X-Request-Id", "id-one")])
        self.daemon.request("GET", "/health", headers=[("X-Request-Id", "id-two")])

        self.assertEqual(len(self.daemon.wait_for_log_lines("id-two")), 1)
        lines = self.daemon.wait_for_log_lines("id-one")
        self.assertEqual(len(lines), 1)
        self.assertIn("404", lines[0])

    def test_the_debug_log_has_no_values_bodies_or_tokens(self):
        self.daemon.request("PUT", "/kv/a", b"SECRET-RAW", RAW)
        self.daemon.request("PUT", "/kv/a", '{"value":"SECRET-BAD', [("X-Request-Id", "id-bad")])
        self.daemon.request("PUT", "/kv/a", {"value": "SECRET-JSON", "encoding": "utf8"})
        self.daemon.request(
            "GET",
            "/kv/a?raw",
            headers=[("Authorization", "Bearer SECRET-TOKEN"), ("X-Request-Id", "id-end")],
        )

        self.daemon.wait_for_log_lines("id-end")
        self.assertNotIn("SECRET", self.daemon.log())

    def test_a_client_can_put_neither_control_bytes_nor_a_forged_line_into_the_log(self):
        self.daemon.request("GET", "/kv/%0Aforged%1B%5B31m%00", headers=[("X-Request-Id", "id-a")])
        self.daemon.request("GET", "/kv/a?%0Aforged=1", headers=[("X-Request-Id", "id-b")])
        self.daemon.request("GET", b"/kv/\x1braw", headers=[("X-Request-Id", "id-c")])

        self.daemon.wait_for_log_lines("id-c")
        log = self.daemon.log()
        self.assertNotIn("\x1b", log)
        self.assertNotIn("\0", log)
        self.assertFalse([line for line in log.splitlines() if line.startswith("forged")])


class ConnectionLimit(ProcessCase):
    max_connections = 8
    env = {"VARVE_MAX_CONNECTIONS": str(max_connections)}

    def wait_for_a_served_connection(self):
        """A connection that was closed, as that of the readiness check, may count for a moment."""

        def connect():
            conn = self.enterContext(self.daemon.connect())
            return conn if conn.request("GET", "/kv/a").status == 404 else None

        return self.daemon.until(connect, "no connection is served")

    def test_a_connection_beyond_max_connections_gets_health_and_stats_but_503_for_keys(self):
        served = [self.wait_for_a_served_connection() for _ in range(self.max_connections)]

        with self.daemon.connect() as extra:
            for target in ("/health", "/stats"):
                self.assertEqual(extra.request("GET", target).status, 200)
            answer = extra.request("GET", "/kv/a")
            self.assertEqual(answer.status, 503, answer)
            self.assertTrue(answer.says_close(), answer)
            self.assertTrue(answer.header("Retry-After"), answer)
            self.assertTrue(extra.wait_closed())

        # The others still get the 404 of the absent key, and make room when they leave.
        for conn in served:
            self.assertEqual(conn.request("GET", "/kv/a").status, 404)
            conn.close()
        self.wait_for_a_served_connection()

    def test_a_connection_that_gets_503_counts_as_one_refused_request(self):
        series = 'varve_token_requests_refused_total{token="",resource="connections"}'
        served = [self.wait_for_a_served_connection() for _ in range(self.max_connections)]

        def refused_count():
            text = served[0].request("GET", "/metrics").body.decode()
            return sum(int(line.split()[-1]) for line in text.splitlines() if series in line)

        before = refused_count()

        self.assertEqual(self.daemon.request("GET", "/kv/a").status, 503)

        self.assertEqual(refused_count(), before + 1)


class NoFileDescriptors(ProcessCase):
    args = ("--http-threads=1",)

    def connect_while_descriptors_are_short(self):
        """Returns a connection that the server failed to accept, once the limit is lifted."""
        pid = self.daemon.process.pid
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))  # only the standard streams
        conn = self.enterContext(self.daemon.connect())
        self.daemon.wait_for_log_lines("cannot accept a connection")
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        return conn

    def test_the_server_accepts_again_after_a_shortage_although_no_connection_has_closed(self):
        stays_open = self.enterContext(self.daemon.connect())
        self.assertEqual(stays_open.request("GET", "/health").status, 200)

        during_shortage = self.connect_while_descriptors_are_short()
        afterwards = self.enterContext(self.daemon.connect())

        self.assertEqual(during_shortage.request("GET", "/health").status, 200)
        self.assertEqual(afterwards.request("GET", "/health").status, 200)


class ManyClients(ProcessCase):
    @pytest.mark.many_writers
    def test_each_of_many_concurrent_clients_reads_what_it_has_just_written(self):
        clients, keys_per_client = 32, 5

        def write_and_read(client):
            with self.daemon.connect() as conn:
                for turn in range(budget_choose(30, 60, 150)):
                    target = "/kv/m%d/%d" % (client, turn % keys_per_client)
                    value = b"%d.%d" % (client, turn)
                    put = conn.request("PUT", target, value, RAW)
                    get = conn.request("GET", target + "?raw")
                    self.assertEqual((put.status, get.body), (200, value), (put, get))

        in_parallel(write_and_read, clients)

        page = self.daemon.request("GET", "/kv/range?prefix=m&limit=1000&keys_only=true").json()
        self.assertEqual(page["count"], clients * keys_per_client)

    @pytest.mark.many_writers
    def test_a_key_that_many_clients_overwrite_ends_with_the_value_of_the_highest_revision(self):
        clients, turns = 8, 100
        acknowledged = []  # the revision and the value of each put

        def overwrite(client):
            with self.daemon.connect() as conn:
                for turn in range(turns):
                    value = b"%d.%d" % (client, turn)
                    answer = conn.request("PUT", "/kv/same", value, RAW)
                    acknowledged.append((answer.json()["revision"], value))

        in_parallel(overwrite, clients)

        self.assertEqual(len(acknowledged), clients * turns)
        _, newest_value = max(acknowledged)
        self.assertEqual(self.get("same"), newest_value)

    def test_silent_connections_and_half_sent_headers_do_not_block_other_clients(self):
        stalled = []
        for beginning in [b"", b"GET /health HTTP/1.1\r\nHost"] * 50:
            stalled.append(Connection(self.daemon.port))
            stalled[-1].send(beginning)

        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

        for conn in stalled:
            conn.close()
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)
