"""Runs each feature at one size and at ten times that size, and compares the CPU times.

    scaling.py [--rounds N] [--shrink FACTOR] [WORD...]

The environment variable VARVED names the server, and `varve` must be beside it. Words select the
rows whose names contain one of them. Prints a Markdown table, and exits with status 1 if a feature
takes more than 20 times as long at the larger size. With --shrink, all sizes are divided by FACTOR
and the ratios aren't checked.

Both the data and the number of operations grow with the size, so an operation that visits all the
data shows up as a ratio near 100.
"""

import argparse
import asyncio
import contextlib
import functools
import gc
import json
import os
import pathlib
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator

import varve
import varve.aio
from harness import RAW, Daemon, free_port, until, varved_path
from http_client import make_request
from resp import Resp

GROWTH, RATIO_MAX = 10, 20
BATCH_OPS, BATCH_RANGES = 10_000, 100  # the server's limits
HERE = pathlib.Path(__file__).resolve().parent


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of all threads of a running process."""
    return time.clock_gettime(~pid << 3 | 2)  # clock_getcpuclockid, as Linux encodes it


def cost_of(pid: int, work: Callable[[], object]) -> float:
    # As in timeit: Python's collector would also visit what earlier rows have left behind.
    gc.disable()
    before = cpu_seconds(pid)
    work()
    seconds = cpu_seconds(pid) - before
    gc.enable()
    return seconds


def numbered(prefix: str, count: int, suffix: str = "") -> list[str]:
    return [f"{prefix}{number:08}{suffix}" for number in range(count)]


class Server:
    """A varved that doesn't sync, so the disk has no part in the results."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack, self.resp_port = stack, free_port()
        self.daemon = Daemon(
            [
                "--sync=false",
                f"--resp-listen=127.0.0.1:{self.resp_port}",
                "--max-connections=4096",
                "--stream-idle=10m",  # these two let an export stall
                "--body-min-rate=0",
            ]
        )
        stack.callback(self.daemon.remove)
        self.pid = self.daemon.start().process.pid

    def send(self, requests: list[bytes]) -> None:
        """Pipelines the requests, a few at a time so that no socket buffer fills up."""
        with self.daemon.connect() as connection:
            for first in range(0, len(requests), 50):
                connection.send(b"".join(requests[first : first + 50]))
                for _ in requests[first : first + 50]:
                    response = connection.response()
                    assert response.status in (200, 204), response

    def apply(self, ops: list[dict[str, object]], per_batch: int = BATCH_OPS) -> None:
        for first in range(0, len(ops), per_batch):
            self.send([make_request("POST", "/kv/batch", {"ops": ops[first : first + per_batch]})])

    def put(self, keys: Iterable[str], **fields: object) -> None:
        self.apply([{"op": "put", "key": key, "value": "QQ==", **fields} for key in keys])

    def delete_prefixes(self, prefixes: list[str]) -> None:
        self.apply([{"op": "delete_range", "prefix": prefix} for prefix in prefixes], BATCH_RANGES)

    def put_bulk(self) -> None:
        """Adds 64 MB, because a nearly empty store flushes its memtable early."""
        for key in numbered("/raw/bulk/", 8):
            self.send([make_request("PUT", key, os.urandom(8_000_000), RAW)])
        self.send([make_request("POST", "/admin/flush?wait=true")])

    def stall_export(self) -> None:
        """Starts an export and stops reading it, so that its snapshot stays open."""
        self.put_bulk()
        export = self.stack.enter_context(self.daemon.connect())
        ndjson = [("Accept", "application/x-ndjson")]
        export.send(make_request("GET", "/kv/range?prefix=bulk/", headers=ndjson))
        export.read_until(b"\r\n\r\n")


def list_expired_keys(server: Server, keys: int) -> float:
    server.put_bulk()
    sessions = numbered("session/", keys)
    server.put(sessions, ttl_ms=1000)
    until(lambda: server.daemon.request("GET", "/kv/" + sessions[-1]).status == 404)
    page = make_request("GET", "/kv/range?prefix=session/&limit=10")
    return cost_of(server.pid, lambda: server.send([page] * (keys // 20)))


def match_beside_deleted_keys(server: Server, keys: int) -> float:
    deleted = numbered("b:", keys)
    server.put(["a:1", *deleted])
    server.stall_export()
    server.apply([{"op": "delete", "key": key} for key in deleted])

    def match() -> None:
        with Resp(server.resp_port) as redis:
            for _ in range(keys // 20):
                replies = redis.pipeline([("keys", "a:*"), ("scan", 0, "match", "a:*")])
                assert replies == [[b"a:1"], [b"0", [b"a:1"]]], replies

    return cost_of(server.pid, match)


def drain_queue(server: Server, jobs: int, reverse: bool = False) -> float:
    keys = numbered("job/", jobs)
    server.put(keys)
    server.stall_export()
    first = make_request("GET", f"/kv/range?prefix=job/&limit=1&reverse={str(reverse).lower()}")
    requests = []
    for key in sorted(keys, reverse=reverse):
        requests += [first, make_request("DELETE", "/kv/" + key)]
    return cost_of(server.pid, lambda: server.send(requests))


def wake_watchers(server: Server, count: int, value: str = "QQ==") -> float:
    """Each watcher has its own prefix and gets four keys from each batch."""
    server.put_bulk()
    prefixes = numbered("tenant/", count, "/")
    watchers = [server.stack.enter_context(server.daemon.connect()) for _ in prefixes]
    for watcher, prefix in zip(watchers, prefixes):
        watcher.send(make_request("GET", f"/changes?heartbeat=60&prefix={prefix}"))
        watcher.read_until(b"}\n")

    def write() -> None:
        for turn in range(5):
            names = [f"{turn}-{number}" for number in range(4)]
            server.put((prefix + name for name in names for prefix in prefixes), value=value)
            for watcher, prefix in zip(watchers, prefixes):
                watcher.read_until((prefix + names[-1]).encode())

    return cost_of(server.pid, write)


def patch_fields(server: Server, fields: int, prefix: str = "field ", levels: int = 0) -> float:
    """The patch changes every tenth field of an object that lies inside `levels` other ones."""

    def document(names: list[str], value: int) -> str:
        return '{"a":' * levels + json.dumps(dict.fromkeys(names, value)) + "}" * levels

    names = numbered(prefix, fields)
    server.send([make_request("PUT", "/raw/document", document(names, 0))])
    patch = make_request("PATCH", "/kv/document", document(names[::10], 1))
    return cost_of(server.pid, lambda: server.send([patch] * 20))


@contextlib.contextmanager
def started(*command: str | pathlib.Path) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def watch_range_deletes(server: Server, keys: int) -> float:
    server.put(numbered("user/", keys, "/name"), ttl=3600)
    command = [pathlib.Path(varved_path()).with_name("varve"), "--url", server.daemon.url]
    with started(*command, "watch", "user/", "--initial", "--expirations") as cli:

        def read_until(text: str) -> None:
            assert cli.stdout and any(text in line for line in cli.stdout), "varve watch exited"

        def delete() -> None:
            for first in range(0, len(prefixes), BATCH_RANGES):
                server.delete_prefixes(prefixes[first : first + BATCH_RANGES])
                read_until(prefixes[first : first + BATCH_RANGES][-1])

        read_until(f"user/{keys - 1:08}/name")
        prefixes = numbered("user/", keys // 5, "/")
        return cost_of(cli.pid, delete)


def python_mirror_range_deletes(server: Server, keys: int) -> float:
    server.put(numbered("user/", keys, "/name"))
    prefixes = numbered("user/", keys // 30, "/")
    with varve.connect(server.daemon.url) as db, db.mirror("user/") as mirror:

        def delete() -> None:
            server.delete_prefixes(prefixes)
            until(lambda: prefixes[-1] + "name" not in mirror)

        return cost_of(os.getpid(), delete)


def python_mirror_length(server: Server, keys: int) -> float:
    server.put(numbered("user/", keys))
    with varve.connect(server.daemon.url) as db, db.mirror("user/") as mirror:
        return cost_of(os.getpid(), lambda: [len(mirror) for _ in range(keys)])


def python_get_many(server: Server, keys: int) -> float:
    names = numbered("user/", keys)
    with varve.connect(server.daemon.url) as db:
        return cost_of(os.getpid(), lambda: db.get_many(names))


def python_waiting_updates(server: Server, calls: int) -> float:
    """All calls update one key, and wait for the first one. More calls also wait longer, as they
    would if each took 0.5 ms."""

    async def never_finish(_: varve.Item | None) -> str:
        return await asyncio.Future()

    async def update() -> None:
        async with varve.aio.connect(server.daemon.url, timeout=600) as db:
            updates = asyncio.gather(*(db.update("counter", never_finish) for _ in range(calls)))
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(updates, calls * 0.0005)

    return cost_of(os.getpid(), lambda: asyncio.run(update()))


def javascript(feature: str, server: Server, keys: int) -> float:
    server.put(numbered("user/", keys, "/name"))
    command = ["node", str(HERE / "scaling.mjs"), feature, server.daemon.url, str(keys)]
    return float(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


# The name of each row, its smaller size, and the function that measures it.
FEATURES: list[tuple[str, int, Callable[[Server, int], float]]] = [
    ("server: listings of expired keys", 20_000, list_expired_keys),
    ("server: KEYS and SCAN beside deleted keys", 10_000, match_beside_deleted_keys),
    ("server: queue during an export", 3000, drain_queue),
    ("server: stack during an export", 3000, functools.partial(drain_queue, reverse=True)),
    ("server: watchers of one batch", 250, wake_watchers),
    ("server: watchers of 600-byte values", 250, functools.partial(wake_watchers, value="A" * 800)),
    ("server: patch of a tenth of the fields", 10_000, patch_fields),
    ("server: patch, 60 levels deep", 10_000, functools.partial(patch_fields, levels=60)),
    ("server: patch of escaped names", 10_000, functools.partial(patch_fields, prefix="é")),
    ("varve watch --expirations: range deletes", 9000, watch_range_deletes),
    ("Python: range deletes in a mirror", 3000, python_mirror_range_deletes),
    ("Python: length of a mirror", 3000, python_mirror_length),
    ("Python: get_many", 20_000, python_get_many),
    ("Python: waiting asyncio updates", 1000, python_waiting_updates),
    ("JavaScript: range deletes in a mirror", 9000, functools.partial(javascript, "deleteRange")),
    ("JavaScript: size of a mirror", 9000, functools.partial(javascript, "size")),
    ("JavaScript: getMany", 20_000, functools.partial(javascript, "getMany")),
]


def measure(feature: Callable[[Server, int], float], size: int) -> float:
    with contextlib.ExitStack() as stack:
        return feature(Server(stack), size)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=int(os.environ.get("ROUNDS", "3")))
    parser.add_argument("--shrink", type=int, default=1)
    parser.add_argument("words", nargs="*", default=[""])
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])

    too_slow = []
    print("| feature | size | CPU ms | CPU ms at ten times the size | ratio |")
    print("|---|---|---|---|---|")
    for name, full_size, feature in FEATURES:
        if not any(word in name for word in options.words):
            continue
        size = full_size // options.shrink
        # The sizes take turns, because the machine's speed changes with its other load.
        rounds = [
            (measure(feature, size) * 1000, measure(feature, GROWTH * size) * 1000)
            for _ in range(options.rounds)
        ]
        small, large = sorted(rounds, key=lambda pair: pair[1] / pair[0])[len(rounds) // 2]
        ratio = large / small
        print(f"| {name} | {size:,} | {small:,.1f} | {large:,.1f} | {ratio:.1f} |", flush=True)
        if ratio > RATIO_MAX and options.shrink == 1:
            too_slow.append(name)

    if too_slow:
        sys.exit(f"more than {RATIO_MAX} times the CPU time: " + "; ".join(too_slow))


if __name__ == "__main__":
    main()
