"""What only the blocking client for Python has: threads, garbage collection, and forks."""

import contextlib
import gc
import multiprocessing
import os
import subprocess
import sys
import threading
import unittest
import warnings

import pytest

from drivers import varve
from harness import WAIT_TIMEOUT_S, Daemon, clean_env, until

pytestmark = pytest.mark.integration


class BlockingCase(unittest.TestCase):
    """Each test has its own server with the key "k", and the client `db`."""

    def setUp(self):
        daemon = Daemon()
        self.addCleanup(daemon.remove)
        self.url = daemon.start().url
        self.db = self.enterContext(varve.connect(self.url, timeout=WAIT_TIMEOUT_S))
        self.db.put("k", "v")


@pytest.mark.quick
class PythonObjects(BlockingCase):
    def test_garbage_collection_ends_no_mirror_or_lock_whose_block_was_never_left(self):
        mirror = self.db.mirror("k").__enter__()
        holder = self.db.lock("lock", ttl=3600).__enter__().id

        gc.collect()
        self.db.put("k", "new")

        until(lambda: mirror["k"].text == "new")
        self.assertEqual(self.db.get("lock").text, holder)

    def test_a_mirror_or_a_lock_cannot_be_entered_again_after_its_block(self):
        for opened in (self.db.mirror("k"), self.db.lock("lock", ttl=3600)):
            with opened:
                pass

            self.assertRaisesRegex(RuntimeError, "again for each block", opened.__enter__)

    def test_an_open_mirror_and_a_held_lock_do_not_keep_a_process_from_exiting(self):
        program = (
            "import sys, varve; db = varve.connect(sys.argv[1], timeout=600); "
            "db.mirror('k', on_change=len); db.lock('lock', ttl=3600)"
        )

        done = subprocess.run(
            [sys.executable, "-c", program, self.url],
            capture_output=True,
            env=clean_env({"PYTHONPATH": os.path.dirname(varve.__path__[0])}),
            timeout=WAIT_TIMEOUT_S,
            check=False,
        )

        self.assertEqual((done.returncode, done.stderr), (0, b""))

    def test_unclosed_client_causes_no_resource_warning(self):
        gc.collect()  # other tests' garbage may warn
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")

            varve.connect(self.url, timeout=WAIT_TIMEOUT_S).get("k")
            gc.collect()

        self.assertEqual(caught, [])

    def test_a_mirror_logs_the_exceptions_of_its_callback_and_can_be_closed_by_it(self):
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

            # It gets to this value although the earlier calls have raised.
            self.assertTrue(is_closed.wait(WAIT_TIMEOUT_S))
        self.assertTrue(mirror.stale)

    def test_a_mirror_refuses_a_callback_that_nobody_would_await(self):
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
    """A server such as gunicorn forks its workers after the client has been used."""

    def assert_passes_in_forked_child(self, function):
        """Fails if the function raises or hangs."""
        child = multiprocessing.get_context("fork").Process(target=function, daemon=True)
        child.start()
        child.join(WAIT_TIMEOUT_S)
        self.assertEqual(child.exitcode, 0)

    def address_of_connection(self):
        """Makes a request, and returns the local address of the client's only connection."""
        self.assertEqual(self.db.get("k").text, "v")
        [(_, connection)] = self.db._network._state.pool._idle[self.url]
        return connection.socket._socket.getsockname()

    def test_a_child_neither_uses_nor_closes_the_connection_of_its_parent(self):
        parents = self.address_of_connection()

        self.assert_passes_in_forked_child(
            lambda: self.assertNotEqual(self.address_of_connection(), parents)
        )
        with self.db._network._state.mutex:  # another thread may hold it during the fork
            self.assert_passes_in_forked_child(self.db.close)

        self.assertEqual(self.address_of_connection(), parents)

    def test_both_processes_continue_a_watch_from_the_same_commit(self):
        watch = self.enterContext(contextlib.closing(self.db.watch("k")))
        next(watch)
        revision = self.db.put("k", "first")

        self.assert_passes_in_forked_child(lambda: self.assertEqual(next(watch).revision, revision))

        self.db.put("k", "second")  # the parent would get this if the child had taken the first
        self.assertEqual(next(watch).revision, revision)

    def test_both_processes_continue_a_mirror(self):
        def put_and_see_it_in_the_mirror(value):
            self.db.put("k", value)
            until(lambda: mirror["k"].text == value and not mirror.stale)

        with self.db.mirror("k") as mirror:
            with mirror._mutex:  # the mirror's thread may hold it during the fork
                self.assert_passes_in_forked_child(lambda: put_and_see_it_in_the_mirror("child"))
            put_and_see_it_in_the_mirror("parent")

    def test_child_reads_mirror_forked_during_a_change(self):
        """A closed mirror is not loaded again, so the child has to repair its indexes."""
        with self.db.mirror("k") as mirror:
            pass

        with mirror._mutex:
            del mirror._items._items[b"k"]  # the first step of a delete
            self.assert_passes_in_forked_child(lambda: self.assertEqual(list(mirror), []))

    def test_the_first_read_of_a_mirror_in_a_child_is_current(self):
        def put_and_read_the_mirror_at_once():
            self.db.put("k", "new")
            self.assertEqual(mirror["k"].text, "new")

        with self.db.mirror("k") as mirror:
            self.assert_passes_in_forked_child(put_and_read_the_mirror_at_once)

    def test_a_child_gets_callbacks_without_reading_the_mirror(self):
        """The mirror's thread does not survive a fork, so the child must start another."""

        def put_and_await_the_callback():
            self.db.put("k", "child")
            until(lambda: values[-1] == "child")

        values = []
        with self.db.mirror("k", on_change=lambda copy: values.append(copy["k"].text)) as mirror:
            with mirror._callback_mutex:  # the mirror's thread may hold it during the fork
                self.assert_passes_in_forked_child(put_and_await_the_callback)

    def test_a_child_does_not_wait_for_the_turns_of_its_parent(self):
        """Updates of one key take turns. A turn that the parent has during the fork would never end
        in the child."""

        def fork_and_update_in_child(_):
            self.assert_passes_in_forked_child(lambda: self.db.update("other", lambda _: "child"))
            return "parent"

        # The child's write makes the parent's first try conflict, so there is a second.
        tries = iter([fork_and_update_in_child, lambda _: "parent"])
        self.db.update("other", lambda item: next(tries)(item))

        self.assertEqual(self.db.get("other").text, "parent")

    def test_a_lock_stays_with_the_parent(self):
        """For a child it counts as lost, and leaving its block there does not release it."""
        with contextlib.ExitStack() as block:
            lock = block.enter_context(self.db.lock("lock", ttl=3600))

            self.assert_passes_in_forked_child(lambda: self.assertTrue(lock.lost.is_set()))
            self.assert_passes_in_forked_child(
                lambda: self.assertRaises(varve.LockLost, block.close)
            )

            self.assertEqual(self.db.get("lock").text, lock.id)
