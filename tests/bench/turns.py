"""Lets two groups of processes run in turns of 10 ms, until the first process of each has ended.

    turns.py PID[,PID...] PID[,PID...]

The speed of a shared machine changes by tens of percent within seconds. In such short turns both
groups meet the same speed, and each has the whole machine for half of the time.
"""

import contextlib
import itertools
import os
import select
import signal
import sys
import time

TURN_S = 0.01


def send(group, number):
    for process in group:
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(process, number)


def main():
    groups = [[os.pidfd_open(int(pid)) for pid in pids.split(",")] for pids in sys.argv[1:]]
    firsts = [group[0] for group in groups]
    with contextlib.suppress(PermissionError):  # without it, turns are less even
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(50))
    try:
        for runs, waits in itertools.cycle((groups, groups[::-1])):
            if len(select.select(firsts, [], [], 0)[0]) == len(firsts):
                break
            send(waits, signal.SIGSTOP)
            send(runs, signal.SIGCONT)
            time.sleep(TURN_S - time.monotonic() % TURN_S)
    finally:
        for group in groups:
            send(group, signal.SIGCONT)


if __name__ == "__main__":
    main()
