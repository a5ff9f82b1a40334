"""The measurements of ycsb.sh: ycsb.py FOLDER writes files for table.py."""

import contextlib
import os
import re

from cluster import Site
from harness import Daemon, b64, until
from nodes import ROUNDS, SECONDS, new_group, note, run

KEYS = int(os.environ.get("KEYS") or 100_000)
SCRIPT = os.path.join(os.path.dirname(os.path.abspath(__file__)), "ycsb.lua")
ROWS = ("A: half updates", "B: 5 % updates", "C: reads", "D: reads of new keys", "E: short scans",
        "F: read, modify, write")


def new_value():
    """1,000 bytes that compress to about half."""
    return b64(os.urandom(500).hex().encode())


def load(server):
    for first in range(0, KEYS, 1000):
        ops = [{"op": "put", "key": "user%010d" % (number * 7919 % 1000003), "value": new_value()}
               for number in range(first, first + 1000)]
        until(lambda ops=ops: server.request("POST", "/kv/batch", {"ops": ops}).status == 200)


def measure(column, server, row, *flags):
    url = "%s://%s:%d" % ("https" if server.tls else "http", server.host, server.port)
    if token := getattr(server, "token", None):
        flags += ("-H", "Authorization: Bearer " + token)
    found = run("wrk", "-t1", "-c32", "-d%ds" % SECONDS, "--timeout=60s", *flags, "-s", SCRIPT, url,
                "--", row[0], KEYS, new_value())
    rate, tail_us, errors = re.search(r"^RESULT (.*)", found, re.M)[1].split()
    assert errors == "0", "%s, %s: %s" % (column, row, found)
    note("rates", row, column, rate)
    note("tails", row, column, tail_us)


def main():
    with contextlib.closing(Site()) as site:
        plain, secure = Daemon(["--http-threads=auto"]), Daemon(["--http-threads=auto"])
        secure.use_tls()
        follower = next(machine.node for machine in new_group(site).start().machines
                        if not machine.member.is_leader())
        servers = {"one server": plain.start(), "with TLS": secure.start(), "three nodes": follower}
        for server in servers.values():
            load(server)

        for _ in range(ROUNDS):
            for column, server in servers.items():
                for row in ROWS:
                    measure(column, server, row)
                measure(column, server, "C, a connection for each", "-H", "Connection: close")


if __name__ == "__main__":
    main()
