"""Interrupts the blocking client at random points, and fails if that leaves any damage.

    interrupted.py URL ROUNDS

It is a program, because Python runs signal handlers only in the main thread.
"""

import contextlib
import random
import signal
import sys
import threading
import time
import warnings

import varve

VALUES = {"small": b"s", "large": b"l" * 200_000}  # the large one arrives in several pieces


def call_all(db: varve.Client) -> None:
    for key, value in VALUES.items():
        item = db.get(key)
        assert item and item.value == value, "got the response to another call"
    db.update("updated", lambda _: "v")  # hangs if an interrupted call has kept its turn


def call_until_interrupted(db: varve.Client, seconds_max: float) -> None:
    signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-6, seconds_max))
    while signal.getitimer(signal.ITIMER_REAL)[0] > 0:
        call_all(db)
    time.sleep(10)  # the signal may still be on its way
    sys.exit("a KeyboardInterrupt was swallowed")


def main(url: str, rounds: int) -> None:
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")

    # With a single slot, the next call hangs if the slot leaks.
    db = varve.connect(url, timeout=600, max_connections=1)
    for key, value in VALUES.items():
        db.put(key, value)

    def interrupt_rounds() -> None:
        for _ in range(rounds):
            began = time.monotonic()
            call_all(db)
            with contextlib.suppress(KeyboardInterrupt):
                call_until_interrupted(db, min(time.monotonic() - began, 0.002))

    interrupt_rounds()

    # While another exception is being handled, Python replaces the context of a new one.
    try:
        raise LookupError
    except LookupError:
        interrupt_rounds()

    # With a rival, interrupts also strike while a call waits for the slot, or passes it on.
    def compete() -> None:
        while not is_over.is_set():
            call_all(db)

    is_over, rival = threading.Event(), threading.Thread(target=compete, daemon=True)
    rival.start()
    interrupt_rounds()
    is_over.set()
    rival.join()


main(sys.argv[1], int(sys.argv[2]))
