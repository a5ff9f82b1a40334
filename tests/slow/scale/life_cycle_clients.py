"""The data and the clients of life_cycle.py.

A record has a number, and a version that each write raises. Its value follows from these two, so
the clients need to remember only the versions to check every byte.
"""

import base64
import collections
import concurrent.futures
import hashlib
import itertools
import json
import random
import threading
import time

from harness import JSON
from http_client import ProtocolError

RECORD_BYTES = 1000
VALUE_BYTES = RECORD_BYTES - len("record/0/000000000")
FOLDERS = 10  # record/0/ to record/9/, of equal size
# A prime has no factor in common with the count of records, so its multiples visit each one once.
PRIME = 2_147_483_647

LOADERS, RECORDS_PER_BATCH = 2, 1000
READERS = WRITERS = 16
REQUESTS_PER_S = 500  # of all readers together, and of all writers
RETRY_PAUSE_S = 0.05

Write = collections.namedtuple("Write", "revision number version")


class Records:
    """What the store must have. `versions` and `writes` know only what was acknowledged."""

    def __init__(self, count):
        self.count = count
        self.versions = {}  # by number; 0 if it is missing here
        self.writes = []  # each Write after the load

    def key(self, number):
        return "record/%d/%09d" % (number * FOLDERS // self.count, number)

    @staticmethod
    def value(number, version):
        """Bytes that do not compress."""
        return hashlib.shake_128(b"%d %d" % (number, version)).digest(VALUE_BYTES)

    def versions_at(self, revision):
        return {write.number: write.version for write in self.writes if write.revision <= revision}

    def check_export(self, lines, versions):
        """Fails unless the export has exactly all records, in these versions."""
        for number in range(self.count):
            item, version = json.loads(next(lines)), versions.get(number, 0)
            assert item.get("key") == self.key(number), f"{item} in place of record {number}"
            assert base64.b64decode(item["value"]) == self.value(number, version), (
                f"record {number} is not in version {version}"
            )
        assert json.loads(next(lines)).get("count") == self.count, "there are more records"


class Clients:
    """Threads with a connection each. `latencies` has {"read" or "write": seconds of each
    request}, and `failures` the reasons of the requests that had to be sent again."""

    def __init__(self, daemon, token, records):
        self.daemon, self.records = daemon, records
        self.fields = [("Authorization", "Bearer " + token)]
        self.deleted_prefix = None  # that of the records which may be missing now
        self.threads = concurrent.futures.ThreadPoolExecutor(READERS + WRITERS)
        self.running, self.must_stop = [], threading.Event()
        self.latencies, self.failures = collections.defaultdict(list), []

    def take_figures(self):
        """Returns `latencies` and `failures`, and begins anew."""
        figures = self.latencies, self.failures
        self.latencies, self.failures = collections.defaultdict(list), []
        return figures

    def check(self):
        """Raises the error of a client that has ended with one."""
        for client in self.running:
            if client.done():
                client.result()

    # The load

    def load(self):
        """Puts all records in a scattered order, as fast as the server takes them."""
        starts = range(0, self.records.count, RECORDS_PER_BATCH)
        list(self.threads.map(self.put_batches, (starts[i::LOADERS] for i in range(LOADERS))))

    def put_batches(self, starts):
        records = self.records
        with self.daemon.connect() as conn:
            for start in starts:
                numbers = [
                    i * PRIME % records.count for i in range(start, start + RECORDS_PER_BATCH)
                ]
                body = b'{"ops":[%s]}' % b",".join(
                    b'{"op":"put","key":"%s","value":"%s"}'
                    % (records.key(number).encode(), base64.b64encode(records.value(number, 0)))
                    for number in numbers
                )

                began = time.monotonic()
                response = conn.request("POST", "/kv/batch", body, self.fields + JSON)
                assert response.status == 200, response
                self.latencies["write"].append(time.monotonic() - began)

    # Steady reads and writes

    def start(self):
        self.running = [
            self.threads.submit(self.repeat, "read", self.read, READERS, i) for i in range(READERS)
        ]
        self.running += [
            self.threads.submit(self.repeat, "write", self.write, WRITERS, i)
            for i in range(WRITERS)
        ]

    def stop(self):
        self.must_stop.set()
        for client in self.running:
            client.result()

    def repeat(self, kind, request, clients, index):
        """Calls `request` on a fixed schedule, for random records of this client's share.

        A latency counts from the time at which the request was due. Otherwise a stall of a second
        would delay many requests, but show in only one ("coordinated omission")."""
        prng, period_s = random.Random(f"{kind} {index}"), clients / REQUESTS_PER_S
        due, conn = time.monotonic() + period_s * index / clients, None
        while not self.must_stop.wait(due - time.monotonic()):
            number = prng.randrange(index, self.records.count, clients)
            for attempt in itertools.count():
                try:
                    conn = conn or self.daemon.connect()
                    request(conn, number)
                    break
                except (OSError, ProtocolError) as error:
                    # The server is down. Sending a write again is safe: its value stays the same.
                    if attempt == 0:
                        self.failures.append(repr(error))
                    if conn:
                        conn.close()
                    if self.must_stop.wait(RETRY_PAUSE_S):
                        raise
                    due, conn = time.monotonic(), None

            self.latencies[kind].append(time.monotonic() - due)
            due += period_s

    def send(self, conn, method, number, body=None):
        response = conn.request(method, "/raw/" + self.records.key(number), body, self.fields)
        if response.status == 503:  # it is still recovering
            raise ConnectionRefusedError(response.body)
        return response

    def write(self, conn, number):
        """No other writer has this record."""
        records = self.records
        version = records.versions.get(number, 0) + 1
        response = self.send(conn, "PUT", number, records.value(number, version))
        assert response.status < 300, response
        records.versions[number] = version
        records.writes.append(Write(int(response.header("X-Varve-Revision")), number, version))

    def read(self, conn, number):
        records = self.records
        oldest, prefix_before = records.versions.get(number, 0), self.deleted_prefix
        response = self.send(conn, "GET", number)
        newest = records.versions.get(number, 0) + 1  # a write may not be acknowledged yet

        deleted_prefix = prefix_before or self.deleted_prefix
        if response.status == 404 and deleted_prefix:
            assert records.key(number).startswith(deleted_prefix), f"record {number} is missing"
        else:
            values = [records.value(number, version) for version in range(oldest, newest + 1)]
            assert response.body in values, f"record {number}, version {oldest}: {response}"
