"""Two processes open one store. "File locks" in src/os/README.md has the rules."""

import fcntl
import os
import pathlib
import re
import signal
import struct
import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import RAW, TOP, Daemon, clean_env, require, require_built
from nemesis import ALWAYS, Switches

IN_USE = "another process has this store open"
EXIT_IN_USE = 3


class SecondOpenerCase(unittest.TestCase):
    def setUp(self):
        self.old = Daemon()
        self.addCleanup(self.old.remove)
        self.switches = Switches(self.old.dir)
        self.old.env = self.switches.env()

        self.new = Daemon(env=self.old.env)
        self.addCleanup(self.new.remove)
        self.new.data_dir = self.old.data_dir

    def disable_locks(self):
        """Every file lock succeeds from now on, as between two sandboxes."""
        self.switches.set("no_locks", ALWAYS)

    def put(self, daemon, key, query=""):
        return daemon.request("PUT", "/kv/" + key + query, b"v", RAW).status

    def get(self, daemon, key):
        return daemon.request("GET", "/kv/" + key).status

    def files(self):
        return {path.name: path.read_bytes() for path in pathlib.Path(self.old.data_dir).iterdir()}

    def run_tool(self, *args):
        return subprocess.run(
            [require_built("VARVE_TOOL"), *args],
            env=clean_env(self.switches.env()),
            capture_output=True,
            text=True,
            check=False,
        )

    def assert_new_server_is_refused(self):
        self.new.start(wait=False)
        self.assertEqual(self.new.wait_for_exit(), EXIT_IN_USE, self.new.log())
        self.assertIn(IN_USE, self.new.log())


@pytest.mark.quick
@pytest.mark.concurrent
class FrozenHolder(SecondOpenerCase):
    def setUp(self):
        super().setUp()

        # Under Meson, our process group is orphaned. If such a group has a stopped process, gVisor
        # sends it SIGHUP whenever another member exits, which would kill pytest.
        self.old.launcher = ["setsid"]

    def test_frozen_holder_keeps_store_where_locks_work(self):
        self.old.start()

        self.old.signal(signal.SIGSTOP)
        self.assert_new_server_is_refused()
        self.old.signal(signal.SIGCONT)

        self.assertEqual(self.put(self.old, "k"), 200)

    def test_replaced_holder_acknowledges_and_changes_nothing(self):
        self.disable_locks()
        self.old.start()
        self.assertEqual(self.put(self.old, "before"), 200)
        self.old.signal(signal.SIGSTOP)
        self.new.start()
        self.assertEqual(self.put(self.new, "after"), 200)
        self.new.stop()
        files = self.files()

        self.old.signal(signal.SIGCONT)

        self.assertGreaterEqual(self.put(self.old, "unsynced", "?sync=false"), 500)
        self.assertGreaterEqual(self.put(self.old, "synced"), 500)
        self.old.until(lambda: self.get(self.old, "after") == 503, "outdated reads end")
        for route in "/health", "/health/ready":
            self.assertEqual(self.old.request("GET", route).status, 503, route)
        self.old.signal(signal.SIGTERM)
        self.old.wait_for_exit()
        self.assertTrue(self.files() == files, "the old server has changed a file")
        self.new.start()
        self.assertEqual([self.get(self.new, key) for key in ("before", "after")], [200, 200])


@pytest.mark.quick
class LockFile(SecondOpenerCase):
    def lock_path(self):
        return pathlib.Path(self.old.data_dir, "LOCK")

    def test_store_opens_where_locks_are_mandatory(self):
        """On SMB, only the descriptor that holds a lock may read the locked bytes."""
        self.switches.set("mandatory_locks", ALWAYS)

        self.old.start()

        self.assert_new_server_is_refused()
        self.assertEqual(self.put(self.old, "k"), 200)

    def test_lock_on_whole_file_is_refused(self):
        """Earlier releases lock the whole file."""
        self.old.start()

        with self.lock_path().open("r+b") as file, self.assertRaises(OSError):
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def test_removing_lock_file_loses_no_acknowledged_write(self):
        self.disable_locks()
        self.old.start()

        def write_until_rejected():
            count = 0
            while self.put(self.old, "k%d" % count, "?sync=false") == 200:
                count += 1
            return count

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write_until_rejected)
            self.old.until(lambda: self.get(self.old, "k0") == 200)
            self.lock_path().unlink()
            try:
                self.new.start()
            except AssertionError:
                self.old.kill()  # ends the writer
                raise

        self.assertEqual(self.get(self.new, "k%d" % (writer.result() - 1)), 200)


@pytest.mark.quick
class WaitForHolder(SecondOpenerCase):
    """A blank lock file beside data makes an opener wait until a holder's lease has expired."""

    def setUp(self):
        super().setUp()
        self.switches.set("sleep_skipped", ALWAYS)  # each counts as an injected fault

    def test_store_without_lock_file_waits_once(self):
        self.old.start().stop()
        pathlib.Path(self.old.data_dir, "LOCK").unlink()

        for _ in range(2):
            self.old.start().stop()

        self.assertEqual(self.switches.injected_count(), 1)

    def test_fresh_volume_does_not_wait(self):
        pathlib.Path(self.old.data_dir, "lost+found").mkdir(parents=True)

        self.old.start()

        self.assertEqual(self.switches.injected_count(), 0)

    def test_deep_verify_does_not_wait(self):
        self.old.start().stop()

        result = self.run_tool("verify", "--deep", self.old.data_dir)

        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertEqual(self.switches.injected_count(), 0)


@pytest.mark.gate
class UnderUnit(SecondOpenerCase):
    def scope_of_next_start(self):
        self.old.start()
        owner, seal, _ = struct.unpack("=3Q", pathlib.Path(self.old.data_dir, "LOCK").read_bytes())
        self.old.kill()
        return owner ^ seal

    def test_restart_recognizes_crashed_holder(self):
        """A process that has the scope of the last holder doesn't have to wait for its answer."""
        unit = (TOP / "systemd/varved.service").read_text()
        options = "subset=pid" if re.search(r"(?m)^ProcSubset=pid", unit) else "rw"
        mount = 'mount -t proc -o %s proc /proc && exec "$@"' % options
        self.old.launcher = ["unshare", "--mount", "sh", "-c", mount, "sh"]
        can_mount = subprocess.run([*self.old.launcher, "true"], check=False).returncode == 0
        require(can_mount, "cannot mount /proc")

        self.assertEqual(self.scope_of_next_start(), self.scope_of_next_start())


@pytest.mark.races_timer
class RunningHolder(SecondOpenerCase):
    """The holder has to answer within a few seconds."""

    def setUp(self):
        super().setUp()
        self.disable_locks()
        self.old.start()

    def test_second_server_is_refused_without_locks(self):
        self.assert_new_server_is_refused()

        self.assertEqual(self.put(self.old, "k"), 200)

    def test_tools_are_refused_without_locks(self):
        store, backup = self.old.data_dir, os.path.join(self.old.dir, "backup")
        self.old.stop()
        self.assertEqual(self.run_tool("backup", store, backup).returncode, 0)
        self.old.start()

        for args in (
            ["verify", store],
            ["repair", store],
            ["restore", "--replace", backup, store],
        ):
            with self.subTest(args[0]):
                result = self.run_tool(*args)

                self.assertNotEqual(result.returncode, 0)
                self.assertRegex(result.stderr, IN_USE + "|it is open")
                self.assertEqual(self.put(self.old, "k"), 200)
