"""Runs each step of a client in a thread of its own, and records its errors and its waits."""

import collections
import contextlib
import threading
import time
import traceback

import varve
from connections import Connections

PAUSE_AFTER_ERROR_S = 0.1

# From the first try of a step until one has succeeded, by time.monotonic.
Wait = collections.namedtuple("Wait", "began ended")


class Worker:
    """Calls `step(connections)` at this rate, or as often as it can. After an error of the store it
    continues. After a wrong answer, which is any other exception, it ends, and keeps the text in
    `wrong_answer`."""

    def __init__(self, store, step, per_second):
        self.step, self.name, self.period_s = step, step.__qualname__, 1 / per_second
        self.connections = Connections(store)
        self.failures = self.connections.failures
        self.waits, self.wrong_answer = [], None
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def has_succeeded_since(self, moment):
        """Also true after a wrong answer, so that nobody waits for a worker that has ended."""
        return self.wrong_answer or (self.waits and self.waits[-1].began >= moment)

    def _run(self):
        try:
            while not self.is_over.is_set():
                began = time.monotonic()
                repeat_until_success(self.step, self.connections, self.is_over)
                self.waits.append(Wait(began, time.monotonic()))
                self.is_over.wait(began + self.period_s - time.monotonic())
        except Exception:  # the test reports it
            self.wrong_answer = traceback.format_exc()
        finally:
            self.connections.close()


def repeat_until_success(step, connections, is_over):
    """Returns the result of `step(connections)`, or None if the event `is_over` is set first. The
    errors of the tries before are in `connections.failures`."""
    while True:
        began = time.monotonic()
        try:
            return step(connections)
        except varve.VarveError as error:
            connections.record(error, began)
        if is_over.wait(PAUSE_AFTER_ERROR_S):
            return None


@contextlib.contextmanager
def working(store, steps):
    """A context in which a Worker runs for each (step, per second). Yields these workers."""
    workers = [Worker(store, step, per_second) for step, per_second in steps]
    try:
        yield workers
    finally:
        for worker in workers:
            worker.is_over.set()
        for worker in workers:
            worker.thread.join()
