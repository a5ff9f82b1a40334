"""Measures the CPU time that a piece of work costs several processes."""

import resource
import time

SETTLING_S = 0.005
SETTLING_TRIES = 200  # an etcd is never quite idle


def cpu_seconds(pids):
    """Returns the CPU time of all threads of these running processes."""
    # The clock's ID is what clock_getcpuclockid returns on Linux.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def settled_cpu_seconds(pids):
    """Waits until the processes are nearly idle, so that each trial pays for the background work
    that it causes. Returns their CPU time, plus that of the children that have exited."""
    used = cpu_seconds(pids)
    for _ in range(SETTLING_TRIES):
        time.sleep(SETTLING_S)
        before, used = used, cpu_seconds(pids)
        if used - before < SETTLING_S / 20:
            break
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used + children.ru_utime + children.ru_stime


def cpu_cost(pids, work):
    before = settled_cpu_seconds(pids)
    work()
    return settled_cpu_seconds(pids) - before
