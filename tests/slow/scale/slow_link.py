"""The work of slow_link.sh: slow_link.py MEGABYTES MBIT_PER_S. Prints its figures, or fails."""

import contextlib
import os
import random
import sys
import time

import harness
from cluster import Site
from membership import get, put

MEGABYTE = 1000000
VALUE_BYTES = 200000
MISSED_SHARE = 0.25  # so much of the first data's size is written while the machine is away
harness.WAIT_TIMEOUT_S = 3600


def write(node, prefix, size):
    """Returns the last key and its value."""
    for number in range(size // VALUE_BYTES):
        key, value = "%s/%d" % (prefix, number), random.randbytes(VALUE_BYTES)
        put(node, key, value)
    return key, value


def catch_up(machine, leader, bits_per_s, lacked_bytes):
    """Starts the machine behind a slow link. Checks what it costs, and returns that as a text."""
    snapshot_bytes = os.path.getsize(leader.member.data_dir + "/member/snap/db")
    before, began, pids = machine.received_bytes(), time.monotonic(), set()

    def is_ready():
        if found := machine.member.find():
            pids.add(found[0])
        has_snapshot.append(machine.member.receives_snapshot())
        time.sleep(0.5)
        return machine.node.responds_ok("/health/ready")

    has_snapshot = []
    with machine.slow_link(bits_per_s):
        machine.start()
        machine.node.until(is_ready)

    received = machine.received_bytes() - before
    text = "ready after %.0f s, with %d MB received for %d MB of data and a snapshot of %d MB" % (
        time.monotonic() - began,
        received / MEGABYTE,
        lacked_bytes / MEGABYTE,
        snapshot_bytes / MEGABYTE,
    )
    assert any(has_snapshot), "etcd has needed no snapshot; " + text
    assert len(pids) == 1, "etcd was restarted; %s\n%s" % (text, machine.node.log())
    assert received <= 2 * (lacked_bytes + snapshot_bytes), text
    return text


def main(size, bits_per_s):
    with contextlib.closing(Site(isolates=True, has_disks=False)) as site:
        assert site.has_links, "it needs root"
        group = site.group("shop", 2).start()
        others = list(group.machines)
        last = write(others[0].node, "data", size)
        group.write_until_etcd_needs_snapshot(others)
        far = group.add_machine()

        joined = catch_up(far, others[0], bits_per_s, size)
        assert get(far.node, last[0]) == last[1]

        far.node.stop()
        missed_bytes = int(size * MISSED_SHARE)
        last = write(others[0].node, "missed", missed_bytes)
        group.write_until_etcd_needs_snapshot(others)

        returned = catch_up(far, others[0], bits_per_s, missed_bytes)
        assert get(far.node, last[0]) == last[1]
        print("joining: %s; returning: %s" % (joined, returned))


main(int(sys.argv[1]) * MEGABYTE, int(sys.argv[2]) * MEGABYTE)
