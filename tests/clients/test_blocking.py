"""What only the blocking client for Python has: threads, garbage collection, and forks."""

import contextlib
import gc
import multiprocessing
import os
import subprocess
import sys
import threading
import unittest

import pytest

from drivers import varve
from harness import WAIT_TIMEOUT_S, Daemon, clean_env, until

pytestmark = pytest.mark.integration


class BlockingCase(unittest.TestCase):
    def setUp(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        self.url = daemon.start().url
        self.db = self.enterContext(varve.connect(self.url, timeout=WAIT_TIMEOUT_S))
        self.db.put("k", "v")


@pytest.mark.quick
class PythonObjects(BlockingCase):
    def test_what_was_entered_and_never_left_stays_open(self):
        mirror = self.db.mirror("k").__enter__()
        holder = self.db.lock("lock", ttl=3600).__enter__().id
        gc.collect()
        self.db.put("k", "new")
        until(lambda: mirror["k"].text == "new")
        self.assertEqual(self.db.get("lock").text, holder)

    def test_a_second_block_is_refused(self):
        for opened in (self.db.mirror("k"), self.db.lock("lock", ttl=3600)):
            with opened:
                pass
            self.assertRaisesRegex(RuntimeError, "again for each block", opened.__enter__)

    def test_they_do_not_keep_a_process_from_exiting(self):
        program = ("import sys, varve; db = varve.connect(sys.argv[1], timeout=600); "
                   "db.mirror('k', on_change=len); db.lock('lock', ttl=3600)")
        done = subprocess.run([sys.executable, "-c", program, self.url], capture_output=True,
                              env=clean_env({"PYTHONPATH": os.path.dirname(varve.__path__[0])}),
                              timeout=WAIT_TIMEOUT_S, check=False)
        self.assertEqual((done.returncode, done.stderr), (0, b""))

    def test_a_callback_that_fails_or_closes_the_mirror(self):
        def on_change(mirror):
            if mirror["k"].text == "close":
                mirror.close()
                is_closed.set()
            raise ValueError(mirror["k"].text)

        is_closed = threading.Event()
        with self.assertLogs("varve", "ERROR"):
            mirror = self.db.mirror("k", on_change=on_change)
            self.db.put("k", "next")
            self.db.put("k", "close")
            self.assertTrue(is_closed.wait(WAIT_TIMEOUT_S))
        self.assertTrue(mirror.stale)

    def test_a_callback_that_nobody_would_await(self):
        async def on_change(_):
            pass

        self.assertRaises(TypeError, self.db.mirror, "k", on_change=on_change)

    def test_a_transaction_refuses_a_function_that_nobody_would_await(self):
        async def overwrite(tx):
            tx.put("k", "new")

        self.assertRaisesRegex(TypeError, "varve.aio", self.db.transaction, overwrite)

    def test_a_transaction_refuses_a_generator_that_nobody_would_run(self):
        def overwrite(tx):
            yield tx.put("k", "new")

        self.assertRaisesRegex(TypeError, "generator", self.db.transaction, overwrite)

    def test_update_gives_up_on_a_key_that_keeps_changing(self):
        def change(_):
            self.db.put("k", "other")
            return "mine"

        self.assertRaises(varve.Unavailable, self.db.update, "k", change, timeout=0.2)
        self.assertNotEqual(self.db.get("k").text, "mine")


@pytest.mark.quick
class PythonFork(BlockingCase):
    def in_child(self, function):
        child = multiprocessing.get_context("fork").Process(target=function, daemon=True)
        child.start()
        child.join(WAIT_TIMEOUT_S)
        self.assertEqual(child.exitcode, 0)

    def local_address(self):
        """Makes a request, and returns the address of the client's only connection."""
        self.assertEqual(self.db.get("k").text, "v")
        [pool] = self.db._network._state.pools.values()
        [connection] = filter(None, pool.pool.queue)
        return connection.sock.getsockname()

    def test_a_child_neither_uses_nor_closes_the_connection_of_its_parent(self):
        address = self.local_address()
        self.in_child(lambda: self.assertNotEqual(self.local_address(), address))
        with self.db._network._state.mutex:  # as another thread may, during the fork
            self.in_child(self.db.close)
        self.assertEqual(self.local_address(), address)

    def test_both_processes_continue_a_watch(self):
        watch = self.enterContext(contextlib.closing(self.db.watch("k")))
        next(watch)
        revision = self.db.put("k", "first")
        self.in_child(lambda: self.assertEqual(next(watch).revision, revision))
        self.db.put("k", "second")
        self.assertEqual(next(watch).revision, revision)

    def test_both_processes_continue_a_mirror(self):
        def follow(value):
            self.db.put("k", value)
            until(lambda: mirror["k"].text == value and not mirror.stale)

        with self.db.mirror("k") as mirror:
            with mirror._mutex:  # as its thread may, during the fork
                self.in_child(lambda: follow("child"))
            follow("parent")

    def test_the_first_read_of_a_mirror_in_a_child_is_current(self):
        def read():
            self.db.put("k", "new")
            self.assertEqual(mirror["k"].text, "new")

        with self.db.mirror("k") as mirror:
            self.in_child(read)

    def test_a_child_gets_callbacks_without_reading_the_mirror(self):
        def follow():
            self.db.put("k", "child")
            until(lambda: values[-1] == "child")

        values = []
        with self.db.mirror("k", on_change=lambda copy: values.append(copy["k"].text)) as mirror:
            with mirror._callback_mutex:  # as its thread may, during the fork
                self.in_child(follow)

    def test_a_child_does_not_wait_for_the_turns_of_its_parent(self):
        def change(_):
            self.in_child(lambda: self.db.update("other", lambda _: "child"))
            return "parent"

        tries = iter([change, lambda _: "parent"])
        self.db.update("other", lambda item: next(tries)(item))
        self.assertEqual(self.db.get("other").text, "parent")

    def test_a_lock_stays_with_the_parent(self):
        with contextlib.ExitStack() as block:
            lock = block.enter_context(self.db.lock("lock", ttl=3600))
            self.in_child(lambda: self.assertTrue(lock.lost.is_set()))
            self.in_child(lambda: self.assertRaises(varve.LockLost, block.close))
            self.assertEqual(self.db.get("lock").text, lock.id)
