"""Lets two groups of processes run in turns of 10 ms, until the first process of each has ended.

    turns.py [--barrier FIFO FIFO] PID[,PID...] PID[,PID...]

The speed of a shared machine changes by tens of percent within seconds. In such short turns both
groups meet the same speed, and each has the whole machine for half of the time.

With --barrier, the first process of each group writes its results to a FIFO, which is copied to
FIFO.out. After each write it is stopped until the other one has written too. So both start each
workload together, and neither gains time for its background work by waiting.
"""

import argparse
import contextlib
import fcntl
import os
import select
import signal
import time

TURN_S = 0.01


def is_readable(fd):
    return bool(select.select([fd], [], [], 0)[0])


class Group:
    def __init__(self, pids, fifo):
        self.processes = [os.pidfd_open(pid) for pid in pids]
        self.fifo = fifo
        if fifo:
            # Also open for writing, so that the end of the process does not count as a write.
            self.results = os.open(fifo, os.O_RDWR)
            self.copy = open(fifo + ".out", "wb", buffering=0)
            # The kernel stops the process as soon as it has written.
            fcntl.fcntl(self.results, fcntl.F_SETOWN, pids[0])
            fcntl.fcntl(self.results, fcntl.F_SETSIG, signal.SIGSTOP)
            fcntl.fcntl(self.results, fcntl.F_SETFL, os.O_ASYNC)

    def send(self, number):
        for process in self.processes:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(process, number)

    def has_ended(self):
        return is_readable(self.processes[0])

    def is_at_barrier(self):
        return self.fifo and is_readable(self.results)

    def pass_barrier(self):
        if self.is_at_barrier():
            self.copy.write(os.read(self.results, 1 << 16))


def take_turns(runs, waits):
    while not (runs.has_ended() and waits.has_ended()):
        waits.send(signal.SIGSTOP)
        if all(group.is_at_barrier() or group.has_ended() for group in (runs, waits)):
            runs.pass_barrier()
            waits.pass_barrier()
        if not runs.is_at_barrier():
            runs.send(signal.SIGCONT)
        time.sleep(TURN_S - time.monotonic() % TURN_S)
        runs, waits = waits, runs


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--barrier", nargs=2, default=[None, None])
    parser.add_argument("groups", nargs=2, type=lambda text: [int(pid) for pid in text.split(",")])
    options = parser.parse_args()
    groups = [Group(pids, fifo) for pids, fifo in zip(options.groups, options.barrier)]
    with contextlib.suppress(PermissionError):  # without it, turns are less even
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(50))
    try:
        take_turns(*groups)
    finally:
        for group in groups:
            group.pass_barrier()
            group.send(signal.SIGCONT)


if __name__ == "__main__":
    main()
