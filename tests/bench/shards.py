"""The measurements of shards.sh. Writes files for table.py to the folder that is its argument."""

import concurrent.futures
import contextlib
import json
import os
import random
import re
import subprocess
import sys
import time

from cluster import SLOTS, Site, slot_of, start_groups, varve
from harness import b64
from history import RAW_FIELD
from rounds import SECONDS, note, processor_seconds

ROUNDS, MEGABYTES, NODES = (
    int(os.environ.get(name) or default)
    for name, default in (("ROUNDS", 2), ("MEGABYTES", 100), ("NODES", 1))
)
WORK = sys.argv[1]
SCRIPT = """
local keys, requests = {%s}, {}
function init()
    for i, key in ipairs(keys) do
        requests[i] = wrk.format("PUT", "/kv/" .. key, nil, ("v"):rep(100))
    end
end
function request() return requests[math.random(#requests)] end
"""


def start(site, names):
    return start_groups([site.group(name, NODES) for name in names])


def shard(groups):
    varve(groups[0], "cluster", "shard", *(group.url for group in groups))


def load(groups, number, entrance):
    """Sends PUTs for the keys of `groups[number]` to a node of the group `entrance`. Returns how
    many it has taken."""
    keys = [
        '"k%d"' % i
        for i in range(10000 * len(groups))
        if slot_of("k%d" % i) * len(groups) // SLOTS == number
    ]
    path = "%s/%d.lua" % (WORK, number)
    with open(path, "w", encoding="ascii") as file:
        file.write(SCRIPT % ",".join(keys))
    text = subprocess.run(
        [
            "wrk",
            "-t1",
            "-c32",
            "-d%d" % SECONDS,
            "-s",
            path,
            "-H",
            "Content-Type: application/octet-stream",
            "-H",
            "Authorization: Bearer " + entrance.site.token,
            entrance.nodes[0].address_url,
        ],
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    if "Non-2xx" in text:
        raise AssertionError(text)
    return int(re.search(r"(\d+) requests in", text)[1])


def measure_writes(row, groups):
    machines = [machine for group in groups for machine in group.machines]
    programs = {
        "varved": [machine.node.process.pid for machine in machines],
        "etcd": [machine.member.pid for machine in machines],
    }
    before = {name: processor_seconds(some) for name, some in programs.items()}
    count = sum(load(groups, number, group) for number, group in enumerate(groups))
    note("writes", row, "PUTs per second of a group", count / SECONDS / len(groups))
    for name, some in programs.items():
        note(
            "writes",
            row,
            "us of %s for each, on a machine" % name,
            (processor_seconds(some) - before[name]) * 1e6 / count / NODES,
        )


def measure_forwarding(groups):
    """Measures the node that forwards all its requests to another group."""
    before = processor_seconds([groups[0].nodes[0].process.pid])
    count = load(groups, 1, groups[0])
    note("writes", "forwarded", "PUTs per second of a group", count / SECONDS)
    note(
        "writes",
        "forwarded",
        "us of varved for each, on a machine",
        (processor_seconds([groups[0].nodes[0].process.pid]) - before) * 1e6 / count,
    )


def longest_wait(groups, command):
    """Writes one key until the command has ended."""
    longest = 0
    with groups[0].nodes[0].connect() as conn:
        while not command.done():
            begin = time.monotonic()
            while conn.request("PUT", "/kv/busy", b"v", [RAW_FIELD]).status != 200:
                pass
            longest = max(longest, time.monotonic() - begin)
            time.sleep(0.005)
    return longest


def measure_moves(groups, value_bytes):
    count = MEGABYTES * 1000000 // value_bytes
    varve(
        groups[0],
        "import",
        given="".join(
            '{"key":"k%09d","value":"%s"}\n' % (i, b64(random.randbytes(value_bytes)))
            for i in range(count)
        )
        + '{"count":%d}\n' % count,
    )
    shard(groups)
    row = "values of %d bytes" % value_bytes
    for turn in range(1, ROUNDS + 1):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            command = pool.submit(
                varve,
                groups[0],
                "cluster",
                "move",
                "0-%d" % (SLOTS - 1),
                "--json",
                "--to",
                groups[turn % 2].name,
            )
            note("moves", row, "longest wait of a write, ms", longest_wait(groups, command) * 1000)
        move = json.loads(command.result())
        note("moves", row, "MB per second, from start to end", MEGABYTES * 1000 / move["ms"])


def main():
    with contextlib.closing(Site()) as site:
        plain, one, *three = start(site, ["plain", "one", "a", "b", "c"])
        shard([one])
        shard(three)
        for _ in range(ROUNDS):
            for row, groups in (("no map", [plain]), ("1 group", [one]), ("3 groups", three)):
                measure_writes(row, groups)
            measure_forwarding(three)
    for value_bytes in (1000, 100000):
        with contextlib.closing(Site()) as site:
            measure_moves(start(site, "ab"), value_bytes)


if __name__ == "__main__":
    main()
