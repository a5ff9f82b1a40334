"""The worker for Python: worker.py Python|asyncio LIBRARY. clients.py describes its protocol."""

import asyncio
import dataclasses
import os
import sys

import asyncio_stores
import blocking_stores


@dataclasses.dataclass
class Job:
    times: int
    prefix: str
    key_count: int
    value: bytes
    position: str

    def key_lists(self, size):
        """Returns `size` keys for each repetition."""
        keys = [self.key(n) for n in range(self.times * size)]
        return [keys[first : first + size] for first in range(0, len(keys), size)]

    def key(self, n):
        return f"{self.prefix}{n * 997 % self.key_count:06}"


def calls_of(operation, job):
    """Returns the name of the store's method, and its arguments for each repetition."""
    repetitions = range(job.times)
    match operation:
        case "get":
            return "get", [(job.key(n),) for n in repetitions]
        case "put":
            return "put", [(job.key(n), job.value) for n in repetitions]
        case "get_32":
            return "get_at_once", [(keys,) for keys in job.key_lists(32)]
        case "get_100":
            return "get_many", [(keys,) for keys in job.key_lists(100)]
        case "put_100":
            return "put_many", [(keys, job.value) for keys in job.key_lists(100)]
        case "range" | "keys":
            return operation, [(job.prefix,) for _ in repetitions]
        case "watch":
            return "watch", [(job.prefix, job.position, job.key_count) for _ in repetitions]
        case "echo":
            return "echo", [(job.key(0), job.value, job.times)] if job.times else []
    raise ValueError(operation)


def total(method, calls):
    return sum(method(*arguments) for arguments in calls)


async def async_total(method, calls):
    return sum([await method(*arguments) for arguments in calls])


def serve(store, add_up):
    for line in sys.stdin:
        operation, times, prefix, key_count, value_bytes, position = line.split()
        value = os.urandom(int(value_bytes) // 2).hex().encode()
        name, calls = calls_of(operation, Job(int(times), prefix, int(key_count), value, position))
        method = getattr(store, name, None)
        print(add_up(method, calls) if method else "unsupported", flush=True)


def main():
    language, library = sys.argv[1:]
    settings = [os.environ["BENCH_" + name] or None for name in ("URL", "CA_FILE", "TOKEN")]
    if language == "Python":
        serve(blocking_stores.STORES[library](*settings), total)
        return

    async def open_store():  # aiohttp needs a running loop for that
        return asyncio_stores.STORES[library](*settings)

    run = asyncio.new_event_loop().run_until_complete
    store = run(open_store())
    serve(store, lambda method, calls: run(async_total(method, calls)))


if __name__ == "__main__":
    main()
