"""The measurements of ycsb.sh: ycsb.py FOLDER writes files for table.py."""

import contextlib
import os
import re

from cluster import Site
from harness import Daemon, b64, until
from nodes import ROUNDS, new_group, pids_of_group, run
from rounds import SECONDS, note, time_round

KEYS = int(os.environ.get("KEYS") or 100_000)
SCRIPT = os.path.join(os.path.dirname(os.path.abspath(__file__)), "ycsb.lua")
ROWS = (
    "A: half updates",
    "B: 5 % updates",
    "C: reads",
    "D: reads of new keys",
    "E: short scans",
    "F: read, modify, write",
)


def new_value():
    """1,000 bytes that compress to about half."""
    return b64(os.urandom(500).hex().encode())


def load(server):
    """Writes the keys that key_of in ycsb.lua makes of the numbers below KEYS."""
    for first in range(0, KEYS, 1000):
        ops = [
            {"op": "put", "key": "user%010d" % (number * 7919 % 1000003), "value": new_value()}
            for number in range(first, first + 1000)
        ]
        until(lambda ops=ops: server.request("POST", "/kv/batch", {"ops": ops}).status == 200)


def run_workload(column, server, row, *flags):
    """Notes the 99th percentile, and returns the rate."""
    url = "%s://%s:%d" % ("https" if server.tls else "http", server.host, server.port)
    if token := getattr(server, "token", None):
        flags += ("-H", "Authorization: Bearer " + token)
    found = run(
        "wrk",
        "-t1",
        "-c32",
        "-d%ds" % SECONDS,
        "--timeout=60s",
        *flags,
        "-s",
        SCRIPT,
        url,
        "--",
        row[0],
        KEYS,
        new_value(),
    )
    rate, tail_us, errors = re.search(r"^RESULT (.*)", found, re.M)[1].split()
    assert errors == "0", "%s, %s: %s" % (column, row, found)
    note("tails", row, column, tail_us)
    return rate


def main():
    with contextlib.closing(Site()) as site:
        plain, secure = Daemon(["--http-threads=auto"]), Daemon(["--http-threads=auto"])
        secure.use_tls()
        group = new_group(site).start()
        follower = next(
            machine.node for machine in group.machines if not machine.member.is_leader()
        )
        servers = {"one server": plain.start(), "with TLS": secure.start(), "three nodes": follower}
        pids = {
            plain: [plain.process.pid],
            secure: [secure.process.pid],
            follower: pids_of_group(group),
        }
        for server in servers.values():
            load(server)

        workloads = [(row,) for row in ROWS]
        workloads.append(("C, a connection for each", "-H", "Connection: close"))
        for row, *flags in ROUNDS * workloads:
            for column, server in servers.items():
                time_round(row, column, pids[server], run_workload, column, server, row, *flags)


if __name__ == "__main__":
    main()
