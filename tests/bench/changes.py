"""The measurements of changes.sh. Writes files for table.py to the folder that is its argument.

Each measurement has a new server with an empty store, so that none inherits the subscribers, the
memory or the kept log of another.
"""

import contextlib
import os
import re
import resource
import shutil
import subprocess
import tempfile
import time

from cluster import EtcdProcess
from harness import Daemon, b64, free_port, until
from http_client import Connection, make_request, parse_head
from rounds import SECONDS, note, time_round

ROUNDS, FEW, MANY, SAMPLES = (
    int(os.environ.get(name) or default)
    for name, default in (("ROUNDS", 3), ("FEW", 1000), ("MANY", 10000), ("SAMPLES", 500))
)
SPARE_CONNECTIONS = 200
TTL_MS = 50
REQUESTS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "requests.lua")


class Varved:
    name = "varved"

    def __init__(self):
        # Subscribers may take three quarters of the connections.
        limit = max(FEW, MANY) * 4 // 3 + SPARE_CONNECTIONS
        self.daemon = Daemon(
            env={"VARVE_MAX_CONNECTIONS": str(limit), "VARVE_HTTP_THREADS": None}
        ).start()
        self.port, self.process = self.daemon.port, self.daemon.process

    def close(self):
        self.daemon.remove()

    def watch(self, prefix):
        """Returns (target, body or None)."""
        return "/changes?heartbeat=60&prefix=" + prefix, None

    def put(self, key):
        """Returns (request, what a subscriber's line for it contains)."""
        return make_request("PUT", "/kv/" + key, {"value": ""}), key.encode()


class Etcd(EtcdProcess):
    name = "etcd"

    def __init__(self):
        self.dir, self.port = tempfile.mkdtemp(), free_port()
        super().__init__(
            self.name,
            "http://127.0.0.1:%d" % self.port,
            "http://127.0.0.1:%d" % free_port(),
            self.dir + "/data",
            self.dir + "/log",
        )
        self.launch("--heartbeat-interval=20", "--election-timeout=100")
        try:
            until(self.serves, self.log_tail)
        except AssertionError:
            self.close()
            raise

    def close(self):
        self.kill()
        shutil.rmtree(self.dir)

    def watch(self, prefix):
        """`prefix` ends with a slash. Its range ends at "0", the character after that."""
        return "/v3/watch", {
            "create_request": {
                "key": b64(prefix.encode()),
                "range_end": b64(prefix[:-1].encode() + b"0"),
            }
        }

    def put(self, key):
        name = b64(key.encode())
        return make_request("POST", "/v3/kv/put", {"key": name, "value": ""}), name.encode()


def follow(stack, server, prefix):
    """A connection whose stream has begun."""
    conn = stack.enter_context(Connection(server.port))
    target, body = server.watch(prefix)
    conn.send(make_request("POST" if body else "GET", target, body))
    head = conn.read_until(b"\r\n\r\n")
    assert parse_head(head)[1] == 200, head
    conn.read_until(b"}")
    return conn


def resident_kib(server):
    with open("/proc/%d/status" % server.process.pid, encoding="utf-8") as file:
        return int(re.search(r"VmRSS:\s*(\d+)", file.read())[1])


def put_rate(server):
    output = subprocess.run(
        [
            "wrk",
            "-t1",
            "-c32",
            "-d%d" % SECONDS,
            "-s",
            REQUESTS,
            "http://127.0.0.1:%d" % server.port,
            "--",
            server.name + "-put",
        ],
        check=True,
        capture_output=True,
        text=True,
    ).stdout
    _, rate, _, _, errors = re.search(r"RESULT (.*)", output)[1].split()
    assert errors == "0", output
    return float(rate)


@contextlib.contextmanager
def alone(stack, server):
    yield


def idle(count):
    @contextlib.contextmanager
    def add_subscribers(stack, server):
        before = resident_kib(server)
        for number in range(count):
            follow(stack, server, "idle/%d/" % number)
        note(
            "memory", f"{count:,} subscribers", server.name, (resident_kib(server) - before) / count
        )
        yield

    return add_subscribers


@contextlib.contextmanager
def reading(stack, server):
    """The subscriber is cat, which costs the machine the least."""
    conn = follow(stack, server, "bench/")
    conn.socket.setblocking(True)
    reader = stack.enter_context(
        subprocess.Popen(["cat"], stdin=conn.socket.fileno(), stdout=subprocess.DEVNULL)
    )
    stack.callback(reader.kill)
    yield
    assert reader.poll() is None, "the subscriber was disconnected"


@contextlib.contextmanager
def sleeping(stack, server):
    """The subscriber reads nothing."""
    follow(stack, server, "bench/")
    yield


def time_puts(stack, server, row, with_subscribers):
    with with_subscribers(stack, server):
        return time_round(row, server.name, [server.process.pid], put_rate, server)


def note_delays(row, server, seconds):
    seconds.sort()
    for name, share in (("median", 0.5), ("p99", 0.99)):
        note(
            "delays", "%s, %s" % (row, name), server.name, 1000 * seconds[int(share * len(seconds))]
        )


def delays(stack, server):
    """A line that arrives before the acknowledgement counts as no delay."""
    subscriber, writer = (
        follow(stack, server, "bench/"),
        stack.enter_context(Connection(server.port)),
    )
    since_sent, since_acknowledged = [], []
    for number in range(SAMPLES):
        request, mark = server.put("bench/%06d" % number)
        sent = time.monotonic()
        writer.send(request)
        assert writer.response().status == 200
        acknowledged = time.monotonic()
        subscriber.read_until(mark)
        since_sent.append(time.monotonic() - sent)
        since_acknowledged.append(time.monotonic() - acknowledged)
    note_delays("acknowledgement to subscriber", server, since_acknowledged)
    note_delays("request to subscriber", server, since_sent)


def expiries(stack, server):
    """The key's life is counted from before its PUT, so the delay is an upper bound."""
    conn, late = stack.enter_context(Connection(server.port)), []
    for _ in range(max(SAMPLES // 25, 1)):
        expiry = time.monotonic() + TTL_MS / 1000
        answer = conn.request(
            "PUT",
            "/kv/lock?sync=false&ttl_ms=%d" % TTL_MS,
            b"held",
            [("Content-Type", "application/octet-stream")],
        )
        assert answer.status == 200, answer
        answer = conn.request("GET", "/kv/lock?wait=10", None, [("If-None-Match", "*")])
        assert answer.status == 404, answer
        late.append(time.monotonic() - expiry)
    note_delays("expiry to waiting read", server, late)


def run(kind, measure, *arguments):
    with contextlib.ExitStack() as stack:
        server = kind()
        try:
            return measure(stack, server, *arguments)
        finally:
            server.close()


def main():
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    both = {
        "no subscriber": alone,
        f"{FEW:,} idle subscribers": idle(FEW),
        "one of all keys": reading,
    }
    own = {f"{MANY:,} idle subscribers": idle(MANY), "one that sleeps": sleeping}
    for _ in range(ROUNDS):
        for kind, loads in ((Varved, both | own), (Etcd, both)):
            rates = {
                row: run(kind, time_puts, row, subscribers) for row, subscribers in loads.items()
            }
            for row, rate in rates.items():
                note("shares", row, kind.name + ", %", 100 * rate / rates["no subscriber"])
            run(kind, delays)
        run(Varved, expiries)


if __name__ == "__main__":
    main()
