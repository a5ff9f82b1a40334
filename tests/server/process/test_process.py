"""The process: start, signals, shutdown, and what survives a restart."""

import os
import pathlib
import resource
import signal
import socket
import threading
import time
import unittest

import pytest

from harness import (RAW, ClosedError, Connection, Daemon, ProcessCase, ProtocolError, b64,
                     budget_choose, free_port, make_request, percent, require_built, run_varved)
from nemesis import ALWAYS, Switches

pytestmark = pytest.mark.concurrent


@pytest.mark.quick
class Restart(ProcessCase):
    def test_data_survives_a_clean_restart(self):
        values = {"k%d" % n: b"v" * (n * 37 % 500) for n in range(300)}
        for key, value in values.items():
            self.put(key, value, "?sync=%s" % ("true" if len(value) % 2 else "false"))
        self.daemon.request("DELETE", "/kv/k7")
        self.daemon.stop()
        self.daemon.start()
        values["k7"] = None
        for key, value in values.items():
            self.assertEqual(self.get(key), value, key)

    def test_data_survives_a_kill(self):
        values = {"k%d" % n: b"v" * (n * 37 % 500) for n in range(300)}
        for key, value in values.items():
            self.put(key, value, "?sync=%s" % ("true" if len(value) % 2 else "false"))
        self.daemon.kill()
        self.daemon.start()
        for key, value in values.items():
            self.assertEqual(self.get(key), value, key)

    def test_largest_value_survives_restarts(self):
        value = bytes(range(256)) * budget_choose(16384, 65536, 65536)
        self.put("big", value)
        for end in (self.daemon.kill, self.daemon.stop, self.daemon.kill):
            end()
            self.daemon.start()
            self.assertTrue(self.get("big") == value)

    def test_revisions_increase_over_restarts(self):
        last = 0
        for end in (self.daemon.stop, self.daemon.kill, self.daemon.stop, self.daemon.kill):
            revision = self.put("a", b"v")
            self.assertGreater(revision, last)
            page = self.daemon.request("GET", "/kv/range").json()
            self.assertEqual(page["items"][0]["revision"], revision)
            end()
            self.daemon.start()
            page = self.daemon.request("GET", "/kv/range").json()
            self.assertEqual(page["items"][0]["revision"], revision)
            self.assertGreaterEqual(page["revision"], revision)
            last = revision

    def test_cursor_survives_a_restart(self):
        for n in range(10):
            self.put("c%d" % n, b"v")
        for query in ("prefix=c", "start=c2&end=c9&reverse=true"):
            page = self.daemon.request("GET", "/kv/range?limit=3&" + query).json()
            target = "/kv/range?cursor=" + percent(page["next_cursor"].encode())
            before = self.daemon.request("GET", target).json()["items"]
            self.daemon.stop()
            self.daemon.start()
            self.assertEqual(self.daemon.request("GET", target).json()["items"], before)

    def test_batch_is_atomic_after_a_kill(self):
        ops = [{"op": "put", "key": "b%d" % n, "value": b64(b"%d" % n)} for n in range(1000)]
        answer = self.daemon.request("POST", "/kv/batch?sync=true", {"ops": ops})
        self.daemon.kill()
        self.daemon.start()
        page = self.daemon.request("GET", "/kv/range?limit=1000&keys_only=true").json()
        self.assertEqual(page["count"], 1000)
        self.assertEqual({item["revision"] for item in page["items"]}, {answer.json()["revision"]})

    def test_many_restarts(self):
        turns = budget_choose(4, 8, 8)
        for turn in range(turns):
            self.put("t%d" % turn, b"%d" % turn)
            if turn % 3 == 2:
                self.daemon.request("POST", "/admin/flush?wait=true")
            (self.daemon.kill if turn % 2 else self.daemon.stop)()
            self.daemon.start()
        for turn in range(turns):
            self.assertEqual(self.get("t%d" % turn), b"%d" % turn)


class Threads(ProcessCase):
    def test_threads_of_a_write_have_names(self):
        self.put("key", b"value")
        tasks = pathlib.Path("/proc/%d/task" % self.daemon.process.pid)
        names = {path.read_text().strip() for path in tasks.glob("*/comm")}
        self.assertLessEqual({"http-0", "varve-commit"}, names)


class Lock(ProcessCase):
    def test_second_start_on_the_directory_is_refused(self):
        self.put("a", b"before")
        result = run_varved("--data-dir", self.daemon.data_dir, "--listen",
                            "127.0.0.1:%d" % free_port())
        self.assertGreater(result.returncode, 0, result)
        self.assertIn(self.daemon.data_dir, result.stderr)
        self.assertEqual(self.get("a"), b"before")
        self.put("a", b"after")
        self.daemon.kill()
        self.daemon.start()
        self.assertEqual(self.get("a"), b"after")

    def test_second_start_on_the_address_is_refused(self):
        second = Daemon()
        self.addCleanup(second.remove)
        result = run_varved("--data-dir", second.data_dir, "--listen",
                            "127.0.0.1:%d" % self.daemon.port, timeout=10)
        self.assertGreater(result.returncode, 0, result)
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_data_directory_that_cannot_be_created(self):
        result = run_varved("--data-dir", "/proc/none/data", "--listen",
                            "127.0.0.1:%d" % free_port())
        self.assertGreater(result.returncode, 0, result)
        self.assertIn("/proc/none/data", result.stderr)


class Directory(ProcessCase):
    """Others change the data directory of a running service."""

    args = ("--memtable-bytes=64KiB",)

    def test_removed_lock_file_still_excludes_others(self):
        self.put("a", b"1")
        os.unlink(os.path.join(self.daemon.data_dir, "LOCK"))
        other = run_varved("--listen", "127.0.0.1:%d" % free_port(), "--data-dir",
                           self.daemon.data_dir)
        self.assertIn("another process has this store open", other.stderr)
        self.assertEqual(other.returncode, 3)
        self.assertEqual(self.get("a"), b"1")

    def test_renamed_directory_still_belongs_to_the_store(self):
        self.put("a", b"1")
        os.rename(self.daemon.data_dir, self.daemon.data_dir + ".away")
        for n in range(10):
            self.put("big%d" % n, bytes(60000))
        self.assertEqual(self.daemon.request("DELETE", "/kv/a").status, 204)
        self.daemon.stop()
        self.assertFalse(os.path.exists(self.daemon.data_dir))
        self.daemon.data_dir += ".away"
        self.daemon.start()
        self.assertIsNone(self.get("a"))
        self.assertEqual(self.get("big9"), bytes(60000))

    def test_closed_standard_streams_never_reach_store_files(self):
        self.daemon.stop()
        self.daemon.start(streams=False)
        for n in range(20):
            self.put("k%d" % n, b"v")
        self.daemon.kill()
        self.daemon.start()
        for n in range(20):
            self.assertEqual(self.get("k%d" % n), b"v")


class Signals(ProcessCase):
    env = {"VARVE_DRAIN_DELAY": "1s"}

    def test_sigterm_and_sigint_exit_with_0(self):
        for number in (signal.SIGTERM, signal.SIGINT):
            self.daemon.signal(number)
            self.assertEqual(self.daemon.wait_for_exit(), 0, self.daemon.log_tail())
            self.daemon.start()

    def test_some_signals_are_ignored(self):
        for number in (signal.SIGPIPE, signal.SIGUSR1, signal.SIGUSR2):
            self.daemon.signal(number)
            self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_idle_connections_do_not_delay_the_shutdown(self):
        idle = [self.daemon.connect() for _ in range(20)]
        for conn in idle[::2]:
            self.assertEqual(conn.request("GET", "/health").status, 200)
        self.daemon.signal(signal.SIGTERM)
        self.assertEqual(self.daemon.wait_for_exit(), 0, self.daemon.log_tail())
        for conn in idle:
            conn.close()

    def test_requests_in_flight_are_finished(self):
        """All acknowledged writes survive a shutdown, and no response is truncated."""
        acknowledged, errors = [{} for _ in range(8)], []

        def write(number):
            try:
                with self.daemon.connect() as conn:
                    for turn in range(1000000):
                        key, value = "w%d/%d" % (number, turn % 10), b"%d" % turn
                        answer = conn.request("PUT", "/kv/" + key, value, RAW)
                        if answer.status == 503:
                            return
                        if answer.status != 200:
                            errors.append(answer)
                            return
                        acknowledged[number][key] = value
            except ClosedError as error:
                if not str(error).endswith("b''"):
                    errors.append(error)
            except OSError:
                pass
            except ProtocolError as error:
                errors.append(error)

        threads = [threading.Thread(target=write, args=(number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        while not all(acknowledged) and not errors:
            time.sleep(0.01)
        self.daemon.stop()
        for thread in threads:
            thread.join()
        self.assertEqual(errors, [])
        self.daemon.start()
        for number, known in enumerate(acknowledged):
            for key, value in known.items():
                found = self.get(key)
                self.assertTrue(found is not None and int(found) >= int(value),
                                (number, key, found))

    def test_second_sigterm_changes_nothing(self):
        self.put("a", b"v")
        self.daemon.signal(signal.SIGTERM)
        self.daemon.signal(signal.SIGTERM)
        self.assertEqual(self.daemon.wait_for_exit(), 0, self.daemon.log_tail())


class HangingDisk(unittest.TestCase):
    def make_daemon(self):
        """A daemon that is not started yet, and the switches of its faults."""
        require_built("FAULTS")
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        switches = Switches(daemon.dir)
        daemon.env = switches.env()
        return daemon, switches

    def test_shutdown_while_the_store_opens(self):
        daemon, switches = self.make_daemon()
        switches.set("sync_hangs", ALWAYS)
        daemon.env["VARVE_DRAIN_TIMEOUT"] = "100ms"
        daemon.start(wait=False)
        daemon.until(switches.injected_count)
        daemon.stop()
        self.assertIn("the store has not opened", daemon.log())

    def test_metrics_do_not_wait_for_the_disk(self):
        daemon, switches = self.make_daemon()
        daemon.start()

        def free_bytes():
            return daemon.request("GET", "/stats").json()["disk"]["free_bytes"]
        switches.set("space_hangs", ALWAYS)
        daemon.signal(signal.SIGHUP)  # wakes the main thread, so the next sample begins now
        self.assertRegex(daemon.request("GET", "/metrics").body, rb"\nvarve_disk_free_bytes [1-9]")
        self.assertGreater(free_bytes(), 0)
        switches.set("disk_full", ALWAYS)
        switches.set("space_hangs", 0)
        daemon.until(lambda: free_bytes() == 0, "the free space is never sampled again")

    def test_health_reports_a_hanging_read(self):
        daemon, switches = self.make_daemon()
        daemon.start()
        self.assertEqual(daemon.request("PUT", "/kv/a", b"{\"value\":\"\"}").status, 200)
        self.assertEqual(daemon.request("POST", "/admin/flush?wait=true").status, 200)
        switches.set("read_hangs", ALWAYS)
        with daemon.connect() as conn:
            conn.send(b"GET /kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n")
            daemon.until(lambda: daemon.request("GET", "/health").status != 200)
            health = daemon.request("GET", "/health")
            self.assertEqual(health.json()["status"], "stalled")
            self.assertIn("a read has waited", health.json()["reason"])
            switches.clear()
            self.assertEqual(conn.response().status, 200)
        # The response can be sent before the worker has returned to its pool.
        daemon.until(lambda: daemon.request("GET", "/health").status == 200, "it stays stalled")
        daemon.stop()


class Drain(ProcessCase):
    """The drain delay is longer than any test. A second signal ends it."""

    env = {"VARVE_DRAIN_DELAY": "10m", "VARVE_IDLE_TIMEOUT": "10m"}

    def test_drain_is_reported_before_the_listener_closes(self):
        self.assertEqual(self.daemon.request("GET", "/health/ready").status, 200)
        self.daemon.signal(signal.SIGTERM)
        answer = self.until_draining()
        self.assertEqual(answer.json()["status"], "draining")
        self.assertTrue(answer.header("Retry-After"), answer)
        live = self.daemon.request("GET", "/health/live")  # new connections are still accepted
        self.assertEqual(live.status, 200)
        self.assertEqual(self.daemon.request("GET", "/kv/none").status, 404)
        self.daemon.signal(signal.SIGTERM)
        self.assertEqual(self.daemon.wait_for_exit(), 0, self.daemon.log_tail())
        with self.assertRaises(OSError):
            Connection(self.daemon.port)

    def test_responses_announce_the_close(self):
        with self.daemon.connect() as conn:
            self.assertIsNone(conn.request("GET", "/health").header("Connection"))
            self.daemon.signal(signal.SIGTERM)
            self.until_draining()
            answer = conn.request("GET", "/health")
            self.assertEqual(answer.status, 503)
            self.assertEqual(answer.header("Connection"), "close")
            self.assertTrue(conn.wait_closed(timeout=60))
            self.daemon.signal(signal.SIGTERM)
        self.assertEqual(self.daemon.wait_for_exit(), 0, self.daemon.log_tail())

    def until_draining(self):
        """Each request uses a new connection. If the drain starts while a response is created,
        that is a 200 that closes the connection."""
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            answer = self.daemon.request("GET", "/health")
            if answer.status == 503:
                return answer
            time.sleep(0.005)
        self.fail("no 503 after SIGTERM")


class LateRequest(ProcessCase):
    def test_new_connections_are_served_during_the_drain(self):
        """On a slow machine a single attempt may be too late, so the test retries."""
        for _ in range(10):
            with self.daemon.connect() as conn:
                self.daemon.signal(signal.SIGTERM)
                self.wait_for_listener_to_close()
                try:
                    answer = conn.request("GET", "/health/live")
                except (OSError, ProtocolError):
                    answer = None
            self.assertEqual(self.daemon.wait_for_exit(), 0, self.daemon.log_tail())
            if answer is not None:
                self.assertEqual(answer.status, 200)
                return
            self.daemon.start()
        self.fail("no request was answered")

    def wait_for_listener_to_close(self):
        while True:
            try:
                Connection(self.daemon.port).close()
            except OSError:
                return


class DrainDeadline(ProcessCase):
    env = {"VARVE_DRAIN_TIMEOUT": "1s"}

    def test_incomplete_request_does_not_delay_the_shutdown(self):
        with self.daemon.connect() as conn:
            conn.send(make_request("PUT", "/kv/half", b"abc", RAW + [("Content-Length", 10)]))
            self.assertEqual(self.daemon.request("GET", "/health").status, 200)
            self.daemon.signal(signal.SIGTERM)
            self.assertEqual(self.daemon.wait_for_exit(), 0, self.daemon.log_tail())
        self.daemon.start()
        self.assertIsNone(self.get("half"))


@pytest.mark.quick
class Logs(ProcessCase):
    args = ("--log-level", "debug")

    def test_one_log_line_per_request(self):
        self.daemon.request("GET", "/kv/some-key", headers=[("X-Request-Id", "id-one")])
        self.daemon.request("GET", "/health", headers=[("X-Request-Id", "id-two")])
        self.assertEqual(len(self.daemon.wait_for_log_lines("id-two")), 1)
        lines = self.daemon.wait_for_log_lines("id-one")
        self.assertEqual(len(lines), 1)
        self.assertIn("404", lines[0])

    def test_values_are_not_logged(self):
        self.daemon.request("PUT", "/kv/a", b"SECRET-RAW", RAW)
        self.daemon.request("PUT", "/kv/a", '{"value":"SECRET-BAD', [("X-Request-Id", "id-bad")])
        self.daemon.request("PUT", "/kv/a", {"value": "SECRET-JSON", "encoding": "utf8"})
        self.daemon.request("GET", "/kv/a?raw", headers=[("Authorization", "Bearer SECRET-TOKEN"),
                                                         ("X-Request-Id", "id-end")])
        self.daemon.wait_for_log_lines("id-end")
        self.assertNotIn("SECRET", self.daemon.log())

    def test_control_bytes_do_not_reach_the_log(self):
        self.daemon.request("GET", "/kv/%0Aforged%1B%5B31m%00", headers=[("X-Request-Id", "id-a")])
        self.daemon.request("GET", "/kv/a?%0Aforged=1", headers=[("X-Request-Id", "id-b")])
        self.daemon.request("GET", b"/kv/\x1braw", headers=[("X-Request-Id", "id-c")])
        self.daemon.wait_for_log_lines("id-c")
        log = self.daemon.log()
        self.assertNotIn("\x1b", log)
        self.assertNotIn("\0", log)
        self.assertFalse([line for line in log.splitlines() if line.startswith("forged")])


class ConnectionLimit(ProcessCase):
    env = {"VARVE_MAX_CONNECTIONS": "8"}

    def served(self):
        """The connection of the readiness check may still be counted for a moment."""
        conn = self.enterContext(self.daemon.connect())
        return conn if conn.request("GET", "/kv/a").status == 404 else None

    def test_one_connection_too_many(self):
        held = [self.daemon.until(self.served) for _ in range(8)]
        with self.daemon.connect() as conn:
            for target in ("/health", "/stats"):
                self.assertEqual(conn.request("GET", target).status, 200)
            answer = conn.request("GET", "/kv/a")
            self.assertEqual(answer.status, 503, answer)
            self.assertTrue(answer.says_close(), answer)
            self.assertTrue(answer.header("Retry-After"), answer)
            self.assertTrue(conn.wait_closed())
        for conn in held:
            self.assertEqual(conn.request("GET", "/kv/a").status, 404)
            conn.close()
        self.daemon.until(self.served, "the limit holds on after the clients left")


class NoFileDescriptors(ProcessCase):
    args = ("--http-threads=1",)

    def fail_to_accept(self):
        """Returns a connection that the server failed to accept, once the limit is lifted."""
        pid = self.daemon.process.pid
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        conn = self.daemon.connect()
        self.daemon.wait_for_log_lines("cannot accept a connection")
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        return conn

    def test_accepts_again_while_other_connections_stay_open(self):
        with self.daemon.connect() as held:
            self.assertEqual(held.request("GET", "/health").status, 200)
            with self.fail_to_accept() as first, self.daemon.connect() as second:
                self.assertEqual(first.request("GET", "/health").status, 200)
                self.assertEqual(second.request("GET", "/health").status, 200)


class ManyClients(ProcessCase):
    def test_threads_that_write_and_read_their_own(self):
        errors = []

        def work(number):
            try:
                with self.daemon.connect() as conn:
                    for turn in range(budget_choose(30, 60, 150)):
                        target = "/kv/m%d/%d" % (number, turn % 5)
                        value = b"%d.%d" % (number, turn)
                        put = conn.request("PUT", target, value, RAW)
                        got = conn.request("GET", target + "?raw")
                        if (put.status, got.body) != (200, value):
                            errors.append((number, turn, put, got))
            except Exception as error:  # passes a thread's error to the test
                errors.append(error)

        threads = [threading.Thread(target=work, args=(number,)) for number in range(32)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(errors, [])
        page = self.daemon.request("GET", "/kv/range?prefix=m&limit=1000&keys_only=true").json()
        self.assertEqual(page["count"], 32 * 5)

    def test_same_key_from_many_connections(self):
        """In the end the key has the value of the highest acknowledged revision."""
        acknowledged, lock = [], threading.Lock()

        def work(number):
            with self.daemon.connect() as conn:
                for turn in range(100):
                    value = b"%d.%d" % (number, turn)
                    answer = conn.request("PUT", "/kv/same", value, RAW)
                    with lock:
                        acknowledged.append((answer.json()["revision"], value))

        threads = [threading.Thread(target=work, args=(number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(len(acknowledged), 800)
        self.assertEqual(self.get("same"), max(acknowledged)[1])

    def test_incomplete_connections(self):
        sockets = []
        for turn in range(100):
            peer = socket.create_connection(("127.0.0.1", self.daemon.port))
            if turn % 2:
                peer.sendall(b"GET /health HTTP/1.1\r\nHost")
            sockets.append(peer)
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)
        for peer in sockets:
            peer.close()
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)
