"""The clients of cluster_load.sh: cluster_load.py MIB. Prints its figures, or fails."""

import concurrent.futures
import contextlib
import itertools
import random
import sys
import time

from cluster import Site
from constants import MIB

WRITERS = 16
VALUE_BYTES = 100000
FETCH_S_MAX = 3600


def write(node, writer, numbers):
    """Puts a value for each number, and returns the last key and value."""
    key = value = None
    with node.connect() as conn:
        for number in numbers:
            key, value = "/raw/%s/%09d" % (writer, number), random.randbytes(VALUE_BYTES)
            answer = conn.request("PUT", key, value)
            assert answer.status == 200, "%s\n%s" % (answer, node.log_tail())
    return key, value


def load(pool, nodes, size):
    """Writes `size` bytes. Returns {key: value} of each writer's last put."""
    numbers = range(size // VALUE_BYTES // WRITERS)
    jobs = [
        pool.submit(write, nodes[i % len(nodes)], "load/%02d" % i, numbers) for i in range(WRITERS)
    ]
    return dict(job.result() for job in jobs)


def wipe_under_load(pool, wiped, others):
    """Deletes a node's store while the others take writes, and waits until it is ready again. The
    writers overwrite a few keys, so the disks do not fill up however long this takes."""

    def numbers():
        return itertools.takewhile(lambda _: not is_over, itertools.cycle(range(100)))

    is_over, deadline = False, time.monotonic() + FETCH_S_MAX
    jobs = [
        pool.submit(write, others[i % len(others)], "more/%02d" % i, numbers())
        for i in range(WRITERS)
    ]
    try:
        wiped.kill()
        wiped.delete_data()
        wiped.start(wait=False)
        while wiped.state() != "ready" and not any(job.done() for job in jobs):
            assert wiped.process.poll() is None and time.monotonic() < deadline, wiped.log_tail()
            time.sleep(0.2)
    finally:
        is_over = True
    for job in jobs:
        job.result()


def main(mib):
    with contextlib.closing(Site()) as site, concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
        nodes = site.group("load", etcd_entry_bytes="256KiB").start().nodes
        began = time.monotonic()
        samples = load(pool, nodes, mib * MIB)
        loaded = time.monotonic()
        wipe_under_load(pool, nodes[2], nodes[:2])
        fetched = time.monotonic()

        for key, value in samples.items():
            assert nodes[2].until(
                lambda key=key, value=value: nodes[2].request("GET", key).body == value
            )
        log = nodes[2].log()
        rounds = (
            1 + log.count("fetching the latest changes") + log.count("discarding the local store")
        )
        print(
            "%d MiB at %.0f MiB/s without a refusal; a wiped node was ready after %.0f s and %d "
            "rounds of fetching" % (mib, mib / (loaded - began), fetched - loaded, rounds)
        )


if __name__ == "__main__":
    main(int(sys.argv[1]))
