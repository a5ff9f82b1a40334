"""Measures what one request of each kind costs varved, and compares two builds.

    cost.py [--time] [--beside PROGRAM] [--subscribers N] [WORD...]

The environment variable VARVED names the build. Words select the rows whose names contain one of
them. Prints a Markdown table. A ratio is the cost of VARVED divided by that of PROGRAM.

By default, callgrind counts the instructions and system calls of all threads for one client. Those
hardly depend on what else the machine does, but on the compiler and the libraries. With --time, the
builds take short turns, and the figure is their processor time, with the kernel's. That also shows
cache misses, which are most of what idle subscribers cost.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import random
import re
import resource
import statistics
import subprocess
import sys
import time
import typing

from harness import Daemon, b64, varved_path
from http_client import make_request

KEYS = 1000
COUNTED_TURNS, TIMED_TURNS = 3, 21
COLD_READS = 32  # in a turn; each reads a block that nothing has read before
DOCUMENT = {
    "rows": [
        {"id": number, "name": "row number %d" % number, "tags": ["a", "b"]} for number in range(20)
    ]
}


def key(family, number):
    return "%s/%08d" % (family, number)


def scattered(family, number):
    """Returns keys that are far apart for neighbouring numbers: 7919 is a prime."""
    return key(family, number * 7919 % KEYS)


def random_value(size):
    return {"value": b64(random.randbytes(size))}


def get(target, headers=()):
    return make_request("GET", target, headers=headers)


def put(name, members):
    return make_request("PUT", "/kv/" + name, members)


def batch(ops):
    return make_request("POST", "/kv/batch", {"ops": ops})


def puts(names, size):
    return batch([{"op": "put", "key": name, **random_value(size)} for name in names])


def document_lines(names: list[str]) -> bytes:
    """A batch in NDJSON, whose keys need escapes."""
    value = {"rows": DOCUMENT["rows"][:3]}
    ops = ({"op": "put", "key": name + '"', "value": value, "encoding": "json"} for name in names)
    headers = [("Content-Type", "application/x-ndjson")]
    return make_request("POST", "/kv/batch", "\n".join(map(json.dumps, ops)), headers)


def get_and_put(name, size):
    """A batch whose commit depends on a read. There is only one client, so it never conflicts."""
    return batch([{"op": "get", "key": name}, {"op": "put", "key": name, **random_value(size)}])


def page(family, number, limit):
    return get("/kv/range?start=%s&limit=%d" % (key(family, number % (KEYS - limit)), limit))


def written(first, count):
    return [scattered("written", first + offset) for offset in range(count)]


@dataclasses.dataclass
class Kind:
    per_turn: int  # how many requests a turn has
    make: typing.Callable[[int], bytes]  # the request with this number
    is_cold: bool = False  # the table files are dropped from the page cache before each turn
    is_followed: bool = False  # a subscriber gets each write
    reconnects: bool = False


KINDS = {
    "GET of 100 B": Kind(320, lambda n: get("/kv/" + scattered("small", n))),
    "GET of 100 B, raw": Kind(320, lambda n: get("/raw/" + scattered("small", n))),
    "GET of 1 KB": Kind(320, lambda n: get("/kv/" + scattered("medium", n))),
    "GET of a document": Kind(128, lambda n: get("/kv/document?encoding=json")),
    "GET of 100 KB": Kind(16, lambda n: get("/kv/large")),
    "GET of 4 KB, cold": Kind(COLD_READS, lambda n: get("/kv/" + key("cold", n)), is_cold=True),
    "GET on a new connection": Kind(
        16,
        lambda n: get("/kv/" + scattered("small", n), [("Connection", "close")]),
        reconnects=True,
    ),
    "page of 10 x 100 B": Kind(128, lambda n: page("small", n, 10)),
    "page of 50 x 1 KB": Kind(32, lambda n: page("medium", n, 50)),
    "batch of 100 gets": Kind(
        32,
        lambda n: batch(
            [{"op": "get", "key": scattered("small", 100 * n + offset)} for offset in range(100)]
        ),
    ),
    "PUT of 100 B": Kind(128, lambda n: put(scattered("written", n), random_value(100))),
    "PUT of a document": Kind(
        128, lambda n: put(scattered("written", n), {"value": DOCUMENT, "encoding": "json"})
    ),
    "PUT of a document, raw": Kind(
        128, lambda n: make_request("PUT", "/raw/" + scattered("written", n), json.dumps(DOCUMENT))
    ),
    "PATCH of a document": Kind(
        128, lambda n: make_request("PATCH", "/kv/" + scattered("document", n), {"version": n})
    ),
    "PUT of 100 KB": Kind(8, lambda n: put(scattered("written", n), random_value(100_000))),
    "PUT for one subscriber": Kind(
        32, lambda n: put("followed", random_value(100)), is_followed=True
    ),
    "DELETE": Kind(128, lambda n: make_request("DELETE", "/kv/" + scattered("written", n))),
    "batch of one add": Kind(128, lambda n: batch([{"op": "add", "key": scattered("counter", n)}])),
    "batch of a get and a put": Kind(128, lambda n: get_and_put(scattered("small", n), 100)),
    "batch of 100 puts": Kind(16, lambda n: puts(written(100 * n, 100), 100)),
    "batch of 100 documents, in NDJSON": Kind(16, lambda n: document_lines(written(100 * n, 100))),
    "batch of 1,000 puts": Kind(4, lambda n: puts(written(0, 1000), 100)),
}
# The ending of a row's name, and the kinds that are measured on such a server.
SETUPS = {
    "": list(KINDS),
    ", with TLS": ["GET of 100 B", "GET on a new connection"],
    ", beside idle subscribers": [
        "GET of 100 B",
        "GET of 4 KB, cold",
        "page of 10 x 100 B",
        "PUT of 100 B",
        "PUT for one subscriber",
        "batch of 1,000 puts",
    ],
}


class Server:
    """A varved with one event loop, and with the keys that the kinds read."""

    def __init__(self, program, setup, options):
        self.daemon = Daemon(
            ["--http-threads=1", "--max-connections=%d" % (2 * options.subscribers + 100)], env={}
        )
        self.daemon.program = program
        self.vgdb_prefix = "--vgdb-prefix=" + os.path.join(self.daemon.dir, "vgdb")
        if "TLS" in setup:
            self.daemon.use_tls()
        if not options.time:
            self.use_callgrind()

        self.connection = self.daemon.start().connect()
        self.load()
        self.subscribers = [
            self.follow("prefix=idle/%d/" % number)
            for number in range(options.subscribers if "subscribers" in setup else 0)
        ]

    def use_callgrind(self):
        self.daemon.launcher = [
            "valgrind",
            "--tool=callgrind",
            "--collect-systime=yes",
            "--callgrind-out-file=" + os.path.join(self.daemon.dir, "counts"),
            self.vgdb_prefix,
        ]
        # Otherwise each byte of a long memset or memcpy would count as an instruction.
        self.daemon.env["GLIBC_TUNABLES"] = ":".join(
            "glibc.cpu.x86_rep_%s_threshold=100000000" % name for name in ("stosb", "movsb")
        )

    def load(self):
        """Puts the cold keys into a table file, and leaves the others in the memtable."""
        for first in range(0, COLD_READS * (TIMED_TURNS + 1), COLD_READS):
            self.send(puts([key("cold", first + offset) for offset in range(COLD_READS)], 4096))
        self.send(make_request("POST", "/admin/flush?wait=true"))

        self.send(puts([key("small", number) for number in range(KEYS)], 100))
        self.send(puts([key("medium", number) for number in range(KEYS)], 1000))
        self.send(put("large", random_value(100_000)))
        self.send(put("document", {"value": DOCUMENT, "encoding": "json"}))
        versioned = {"op": "put", "value": DOCUMENT | {"version": 0}, "encoding": "json"}
        self.send(batch([versioned | {"key": key("document", number)} for number in range(KEYS)]))

    def follow(self, query):
        """Returns the connection of a new subscriber, which has got its first line."""
        subscriber = self.daemon.connect()
        subscriber.send(get("/changes?heartbeat=60&" + query))
        subscriber.read_until(b"}\n")
        return subscriber

    def send(self, request, connection=None):
        connection = connection or self.connection
        connection.send(request)
        response = connection.response()
        assert response.status in (200, 204), response

    def has_method_of(self, request):
        """Returns whether this build knows the request's method, which an older one may not."""
        if not request.startswith(b"PATCH "):
            return True
        with self.daemon.connect() as connection:
            connection.send(request)
            return connection.response().status != 405

    def drop_page_cache(self):
        for path in pathlib.Path(self.daemon.data_dir).glob("*.sst"):
            with open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def run_turn(self, kind, requests, subscriber):
        if kind.is_cold:
            self.drop_page_cache()
        for request in requests:
            if kind.reconnects:
                with self.daemon.connect() as connection:
                    self.send(request, connection)
            else:
                self.send(request)
            if subscriber:
                subscriber.read_until(b'"followed"')

    def microseconds(self):
        """The processor time of all threads, from the clock that clock_getcpuclockid gives."""
        clock = ~self.daemon.process.pid << 3 | 2  # as Linux encodes it; Python lacks that call
        return time.clock_gettime_ns(clock) / 1000

    def take_counts(self):
        """Returns the instructions and system calls of all threads since the last call."""
        subprocess.run(["vgdb", self.vgdb_prefix, "dump"], check=True, capture_output=True)
        (path,) = pathlib.Path(self.daemon.dir).glob("counts.*")
        profile = path.read_text()
        path.unlink()
        instructions, calls, *_ = re.search(r"^totals: (.*)", profile, re.M)[1].split() + [0]
        return int(instructions), int(calls) - calls_of_vdso(profile)


def calls_of_vdso(profile):
    """Counts the system calls, such as clock_gettime, that enter the kernel only under valgrind."""
    total = 0
    for number in re.findall(
        r"fn=\((\d+)\) \w*(?:clock_gettime|gettimeofday|getcpu|time_syscall)", profile
    ):
        for block in re.findall(r"^fn=\(%s\).*?\n\n" % number, profile, re.M | re.S):
            own_lines = re.sub(r"calls=.*\n.*", "", block)
            total += sum(map(int, re.findall(r"^[-+*\d]+ \d+ (\d+)", own_lines, re.M)))
    return total


def count_turn(server, *turn):
    server.take_counts()
    server.run_turn(*turn)
    return server.take_counts()


def time_turn(server, *turn):
    before = server.microseconds()
    server.run_turn(*turn)
    return (server.microseconds() - before,)


def measure(servers, kind, is_timed):
    """Returns a list for each server, with the cost of one request in each unit."""
    measure_turn = time_turn if is_timed else count_turn
    samples = {server: [] for server in servers}
    with contextlib.ExitStack() as stack:
        subscribers = {
            server: kind.is_followed and stack.enter_context(server.follow("key=followed"))
            for server in servers
        }
        for turn in range(1 + (TIMED_TURNS if is_timed else COUNTED_TURNS)):
            requests = [kind.make(turn * kind.per_turn + offset) for offset in range(kind.per_turn)]
            for server in random.sample(servers, len(servers)):
                samples[server].append(measure_turn(server, kind, requests, subscribers[server]))

    # The first turn only warms up. Timers add to a count, but nothing takes away from it.
    choose = statistics.median if is_timed else min
    return [
        [choose(totals) / kind.per_turn for totals in zip(*samples[server][1:])]
        for server in servers
    ]


def print_row(cells):
    print("| " + " | ".join(cells) + " |", flush=True)


def format_cells(costs):
    """For each unit the own cost, and if there is another build, its cost and the ratio."""
    for figures in zip(*costs):
        yield from (f"{figure:,.0f}" if figure >= 100 else f"{figure:.1f}" for figure in figures)
        if len(figures) > 1:
            yield f"{figures[0] / figures[1]:.2f}"


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--time", action="store_true")
    parser.add_argument("--beside", type=os.path.abspath)
    parser.add_argument("--subscribers", type=int, help="default: 8,000 with --time, else 2,000")
    parser.add_argument("words", nargs="*", default=[""])
    options = parser.parse_args()
    options.subscribers = options.subscribers or (8_000 if options.time else 2_000)
    programs = [varved_path(), *filter(None, [options.beside])]
    resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])

    # If client and server take turns on one processor, the server's loop makes the same number of
    # iterations for each request.
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))

    units = ["microseconds"] if options.time else ["instructions", "system calls"]
    comparison = ["before", "ratio"] if options.beside else []
    heads = ["request", *(head for unit in units for head in [unit, *comparison])]
    print_row(heads)
    print("|" + "---|" * len(heads))

    for setup, names in SETUPS.items():
        names = [name for name in names if any(word in name + setup for word in options.words)]
        servers = [Server(program, setup, options) for program in programs if names]
        for name in names:
            kind = KINDS[name]
            if not all(server.has_method_of(kind.make(0)) for server in servers[1:]):
                print(f"skipping {name}: the other build doesn't support it", file=sys.stderr)
                continue
            print_row([name + setup, *format_cells(measure(servers, kind, options.time))])
        for server in servers:
            server.daemon.remove()


if __name__ == "__main__":
    main()
