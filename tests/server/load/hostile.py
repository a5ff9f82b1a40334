"""Hostile traffic against the real daemon, together with a normal client.

hostile.py --address A:P --pid N --lockstep PROGRAM [--seconds S] [--senders N] [--clients N]
           [--p99-ms-max MS] [--growth-mib-max M] [--resp-port P]

For S seconds these run at once: clients that send one header byte per second, clients that send no
body, clients that do not read, floods of connections, request smuggling, far too large headers and
bodies, and synchronised clients (lockstep.c). With --resp-port, such clients use the two protocols
of that port instead, except for the synchronised ones. All traffic stays on this machine.

A first round fills the daemon's caches. After each round there must be no more descriptors than
before. After the second round the memory may have grown by --growth-mib-max at most. The normal
client's p99 latency is only checked with --p99-ms-max.
"""

import argparse
import collections
import multiprocessing
import os
import random
import re
import resource
import socket
import struct
import subprocess
import sys
import time
import traceback

from constants import BODY_BYTES_MAX, KIB, MIB, VALUE_BYTES_MAX
from harness import CHUNKED, JSON, RAW, SEED
from http_client import ClosedError, Connection, ProtocolError, make_request
from resp import Resp, pack

WARM_UP_S = 30  # long enough to fill the memtables, and the buffers of each connection
SETTLE_S = 120  # the longest wait for the daemon to close the connections of a round
TRIM_S = 7  # by then an idle daemon has returned its free memory to the system
SLOW_BODIES, SLOW_READERS, FLOOD_CONNECTIONS = 100, 40, 300  # connections of each kind at once
BIG_BYTES = 4 * MIB  # of the values that slow readers ask for
OVERLONG = 200000  # bytes; far beyond the limits on a header and on a line
TERABYTE = 1 << 40
HEALTHY_PAUSE_S = 0.02  # between two requests of the normal client
SLICES = 20  # slow clients send at this many different times of a second

LARGE_GETS = [
    make_request("GET", target) for target in ("/kv/big?raw", "/kv/big", "/kv/range?prefix=big")
]
# This request follows each malformed one. If it ever runs, the key "hidden" exists afterwards.
HIDDEN = (
    b"PUT /kv/hidden HTTP/1.1\r\nHost: localhost\r\n"
    b"Content-Type: application/octet-stream\r\n"
    b"Content-Length: 1\r\n\r\nx"
)
# Header fields and bodies for which a proxy and the server could disagree on the request's end.
SMUGGLING = (
    (b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n", b"0\r\n\r\n"),
    (b"Transfer-Encoding: chunked\r\nContent-Length: 0\r\n", b"0\r\n\r\n"),
    (b"Content-Length: 0\r\nContent-Length: 4\r\n", b"abcd"),
    (b"Content-Length: 4\r\nContent-Length: 4\r\n", b"abcd"),
    (b"Content-Length: 4, 4\r\n", b"abcd"),
    (b"Content-Length: +4\r\n", b"abcd"),
    (b"Transfer-Encoding: xchunked\r\n", b"0\r\n\r\n"),
    (b"Transfer-Encoding: gzip, chunked\r\n", b"0\r\n\r\n"),
    (b"Transfer-Encoding : chunked\r\n", b"0\r\n\r\n"),
    (b"X: a\r\n Transfer-Encoding: chunked\r\nContent-Length: 0\r\nContent-Length: 0\r\n", b""),
    (b"Content-Length\x00: 4\r\n", b"abcd"),
    (b"Host: b\r\nContent-Length: 0\r\n", b""),
    (b"Transfer-Encoding: chunked\r\n", b"0x0\r\n\r\n"),
    (b"Transfer-Encoding: chunked\r\n", b"-1\r\nx\r\n0\r\n\r\n"),
    (b"Transfer-Encoding: chunked\r\n", b"ffffffffffffffff1\r\nx\r\n0\r\n\r\n"),
)


class Attack:
    """What each kind of client gets: the port, when to stop, and its own random numbers."""

    def __init__(self, port, seconds, seed):
        self.port = port
        self.end = time.monotonic() + seconds
        self.random = random.Random(seed)

    def is_running(self):
        return time.monotonic() < self.end

    def connect(self, receive_bytes=None):
        """A non-blocking socket, or None if none can be opened now."""
        peer = socket.socket()
        if receive_bytes:
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
        peer.settimeout(5)
        try:
            peer.connect(("127.0.0.1", self.port))
        except OSError:
            peer.close()
            return None
        peer.setblocking(False)
        return peer

    def hold(self, count, open_one, poke):
        """Keeps this many connections open. Once a second calls poke() for each, which returns
        whether the connection is still open. Returns how many the daemon has closed."""
        ended, held = 0, [None] * count
        try:
            while self.is_running():
                for part in range(SLICES):
                    for at in range(part, count, SLICES):
                        if held[at] and not poke(held[at]):
                            held[at].close()
                            held[at] = None
                            ended += 1
                        held[at] = held[at] or open_one()
                    time.sleep(1 / SLICES)
        finally:
            for peer in held:
                if peer:
                    peer.close()
        return ended


def trickle(peer, data):
    """Sends a few bytes. False if the server has closed the connection."""
    try:
        peer.send(data)
        return peer.recv(4096, socket.MSG_DONTWAIT) != b""
    except BlockingIOError:
        return True
    except OSError:
        return False


# Each kind of client is a function of an Attack and a number of connections. It returns a figure
# for the report, and raises an error if the daemon has responded wrongly.


def slow_senders(attack, count):
    """Sends a header that never ends. Returns how many connections the daemon has closed."""

    def poke(peer):
        return trickle(peer, attack.random.choice((b"G", b"x", b"a: b\r\n")))

    return attack.hold(count, attack.connect, poke)


def slow_bodies(attack, count):
    """Announces a body, and sends one byte of it per second."""

    def open_one():
        peer = attack.connect()
        if peer:
            length = attack.random.choice((10, 100000, VALUE_BYTES_MAX))
            trickle(peer, make_request("PUT", "/kv/slow", None, RAW + [("Content-Length", length)]))
        return peer

    return attack.hold(count, open_one, lambda peer: trickle(peer, b"x"))


def slow_readers(attack, count, requests=LARGE_GETS):
    """Asks for megabytes, and reads 512 bytes of them per second."""

    def open_one():
        peer = attack.connect(receive_bytes=4096)
        if peer:
            trickle(peer, attack.random.choice(requests))
        return peer

    def poke(peer):
        try:
            return peer.recv(512) != b""
        except BlockingIOError:
            return True
        except OSError:
            return False

    return attack.hold(count, open_one, poke)


def flood(attack, count, whole=make_request("GET", "/health"), half=b"PUT /kv/a HTTP/1.1\r\nHos"):
    """Opens connections and closes them: normally, by a reset, with half a request, or without a
    request."""
    opened, held = 0, []
    while attack.is_running():
        peer = attack.connect()
        if peer:
            opened += 1
            held.append(peer)
            how = attack.random.random()
            if how < 0.3:
                trickle(peer, whole)
            elif how < 0.5:
                trickle(peer, half)
        if len(held) > count or not peer:
            for old in held:
                if attack.random.random() < 0.5:  # then the close sends a reset
                    old.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                old.close()
            held = []
            time.sleep(0.05)
    for old in held:
        old.close()
    return opened


def smugglers(attack, _):
    """Sends requests that contain hidden requests, which must never be answered."""
    sent = 0
    while attack.is_running():
        head, body = attack.random.choice(SMUGGLING)
        data = b"PUT /kv/seen HTTP/1.1\r\nHost: localhost\r\n" + head + b"\r\n" + body + HIDDEN
        try:
            with Connection(attack.port) as conn:
                conn.send(data)
                answer = conn.read_to_end()
        except OSError:
            continue
        sent += 1
        # libmicrohttpd's own response to an invalid length contains its header twice.
        if set(re.findall(rb"HTTP/1\.1 ([0-9]{3})", answer)) - {b"400", b"413"}:
            raise AssertionError("%r was answered with %r" % (data, answer))
        time.sleep(0.01)
    return sent


def giants(attack, _):
    """Sends far too large headers and bodies, as many at once as possible."""
    sent = 0
    chunk = b"%x\r\n%s\r\n" % (256 * KIB, bytes(256 * KIB))
    too_many_chunks = (BODY_BYTES_MAX + 8 * MIB) // (256 * KIB)
    while attack.is_running():
        data = attack.random.choice(
            (
                make_request("GET", "/health", None, [("X-Big", "x" * OVERLONG)]),
                make_request("GET", "/health", None, [("X-%d" % n, "x") for n in range(20000)]),
                make_request("GET", "/kv/" + "x" * OVERLONG),
                make_request("PUT", "/kv/a", bytes(OVERLONG), RAW + [("Content-Length", TERABYTE)]),
                make_request("PUT", "/kv/a", bytes(8 * MIB), JSON),
                make_request("PUT", "/kv/a", "[" * (4 * MIB), JSON),
                make_request("PUT", "/kv/a", chunk * too_many_chunks, CHUNKED),
                make_request("POST", "/kv/batch", b'{"ops":[' + b"{}," * MIB),
            )
        )
        try:
            with Connection(attack.port) as conn:
                conn.send(data)
                if conn.response().status < 400:
                    raise AssertionError("the daemon has accepted %r" % data[:200])
        except (OSError, ProtocolError):
            pass  # refused while the request was sent
        sent += 1
        time.sleep(0.05)
    return sent


def healthy(attack, _):
    """A normal client, which reads and writes in turn. Returns its sorted latencies in ms."""
    took = []
    conn = Connection(attack.port)
    while attack.is_running():
        key = "/kv/healthy%d" % (len(took) % 100)
        if len(took) % 2:
            method, target, body, headers = "PUT", key, b"v" * 100, RAW
        else:
            method, target, body, headers = "GET", key + "?raw", None, ()
        begin = time.monotonic()
        answer = conn.request(method, target, body, headers)
        took.append((time.monotonic() - begin) * 1000)
        if answer.status not in (200, 404) or answer.says_close():
            raise AssertionError("the healthy client was answered with %r" % answer)
        time.sleep(HEALTHY_PAUSE_S)
    conn.close()
    return sorted(took)


# The same kinds of clients on resp_listen.


def slow_commands(attack, count):
    """Begins a command, and sends one more byte of it per second."""

    def open_one():
        peer = attack.connect()
        if peer:
            trickle(
                peer,
                attack.random.choice(
                    (
                        b"GET ",
                        b"PING ",
                        b"PUT slow 100000\n",
                        pack("multi") + b"*1\r\n$999\r\n",
                        b"*3\r\n$3\r\nSET\r\n$4\r\nslow\r\n$16000000\r\n",
                    )
                ),
            )
        return peer

    return attack.hold(count, open_one, lambda peer: trickle(peer, b"x"))


def slow_reply_readers(attack, count):
    return slow_readers(attack, count, (b"GET big\n" * 9, pack("mget", "big", "big1", "big2")))


def command_flood(attack, count):
    """Clients disconnect during commits, scans and transactions."""
    whole = pack("incr", "flood") + pack("scan", 0, "match", "flood*") + pack("watch", "flood")
    return flood(attack, count, whole + pack("multi"), b"PUT hidden 2\nx")


def giant_commands(attack, _):
    """Sends far too large commands. The commands that are hidden in them must never run."""
    sent, hidden, line = 0, pack("set", "hidden", "x"), b"PUT hidden 1\nx"
    while attack.is_running():
        data = attack.random.choice(
            (
                b"*2\r\n$3\r\nGET\r\n$%d\r\n" % TERABYTE + hidden * 9999,
                b"*99999999\r\n" + hidden,
                b"PING " + b"x" * OVERLONG + b"\r\n" + hidden,
                b"PUT a %d\n" % TERABYTE + line * 99999,
                b"GET " + b"k" * OVERLONG + line,
                pack("multi") + hidden + b"*99999999\r\n" + pack("exec"),
            )
        )
        try:
            with Connection(attack.port) as conn:
                conn.send(data)
                conn.shutdown_write()
                if not re.search(rb"(?m)^(-|ERROR )", conn.read_to_end()):
                    raise AssertionError("the daemon has accepted %r" % data[:200])
        except OSError:
            pass  # refused while the command was sent
        sent += 1
        time.sleep(0.05)
    return sent


def healthy_commands(attack, _):
    """A normal client, which must read what it has written. Returns its sorted latencies in ms."""
    took = []
    with Resp(attack.port) as conn:
        while attack.is_running():
            value, begin = b"%d" % len(took), time.monotonic()
            replies = conn.pipeline([("set", "healthy", value), ("get", "healthy")])
            took.append((time.monotonic() - begin) * 1000)
            if replies != ["OK", value]:
                raise AssertionError("the healthy client got %r" % replies)
            time.sleep(HEALTHY_PAUSE_S)
    return sorted(took)


def http_clients(senders):
    """Returns {name: (function, number of connections)}. Those with 0 use one at a time."""
    return {
        "healthy": (healthy, 0),
        "slow_senders": (slow_senders, senders),
        "slow_bodies": (slow_bodies, SLOW_BODIES),
        "slow_readers": (slow_readers, SLOW_READERS),
        "flood": (flood, FLOOD_CONNECTIONS),
        "smugglers": (smugglers, 0),
        "giants": (giants, 0),
    }


def command_clients(senders):
    """The same for resp_listen."""
    return {
        "healthy": (healthy_commands, 0),
        "slow_senders": (slow_commands, senders),
        "slow_readers": (slow_reply_readers, SLOW_READERS),
        "flood": (command_flood, FLOOD_CONNECTIONS),
        "giants": (giant_commands, 0),
    }


def run_client(work, attack, count, pipe):
    """Runs in a process of its own, and sends the result or the failure through `pipe`."""
    try:
        pipe.send(("ok", work(attack, count)))
    except (ClosedError, ProtocolError, OSError, AssertionError):
        pipe.send(("failed", traceback.format_exc()))


class Round:
    """Runs all attackers at once. `results` then has what each of them returned."""

    def __init__(self, port, seconds, clients, seed):
        self.results = {}
        self.errors = []
        self.running = []
        for number, (name, (work, count)) in enumerate(clients.items()):
            ours, theirs = multiprocessing.Pipe()
            attack = Attack(port, seconds, seed + number)
            process = multiprocessing.Process(target=run_client, args=(work, attack, count, theirs))
            process.start()
            theirs.close()
            self.running.append((name, process, ours))

    def finish(self):
        for name, process, pipe in self.running:
            try:
                verdict, result = pipe.recv()
            except EOFError:
                verdict, result = "failed", "died"
            process.join()
            if verdict == "ok":
                self.results[name] = result
            else:
                self.errors.append("%s: %s" % (name, result))


def percentile(values, share):
    """`values` must be sorted."""
    return values[min(len(values) - 1, int(len(values) * share))]


class Usage:
    """Resources of the daemon: resident memory, and open descriptors without data files, whose
    number changes with flushes and compactions."""

    def __init__(self, pid):
        folder = "/proc/%d/fd/" % pid
        self.descriptors = []
        for name in os.listdir(folder):
            try:
                target = os.readlink(folder + name)
            except OSError:
                continue
            kind = target.split(":")[0]
            if not target.startswith("/") or not os.path.isfile(target.split(" (deleted)")[0]):
                self.descriptors.append(kind)
        self.descriptors.sort()
        with open("/proc/%d/statm" % pid, encoding="ascii") as file:
            self.memory_bytes = int(file.read().split()[1]) * resource.getpagesize()

    def leaked_since(self, before):
        """Fewer descriptors are no error: `before` may have seen a folder while it was synced."""
        return collections.Counter(self.descriptors) - collections.Counter(before.descriptors)


def usage_once_settled(port, pid, before=None):
    """Returns the Usage once all other connections are closed and no descriptor is left over
    since `before`, or else after SETTLE_S."""
    deadline = time.monotonic() + SETTLE_S
    with Connection(port) as conn:
        while True:
            left = conn.request("GET", "/stats").json()["server"]["connections"]
            now = Usage(pid)
            released = before is None or not now.leaked_since(before)
            if (left == 1 and released) or time.monotonic() > deadline:
                return now
            time.sleep(0.1)


def attack_and_check(port, pid, seconds, slow_sender_count, lockstep, before, resp_port=None):
    """Runs all kinds of clients and the command `lockstep` at once. Then checks that the daemon is
    ready, has run no hidden request, and has no more descriptors than in the Usage `before`.
    Returns (a list of errors, the Round, the Usage after it)."""
    lockstep_process = subprocess.Popen(
        [*lockstep, "--address", "127.0.0.1:%d" % port, "--seconds", str(int(seconds))],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    clients = (command_clients if resp_port else http_clients)(slow_sender_count)
    attack = Round(resp_port or port, seconds, clients, SEED)
    attack.finish()
    output = lockstep_process.communicate()[0].strip()
    attack.results["lockstep"] = output

    errors = list(attack.errors)
    if lockstep_process.returncode != 0:
        errors.append("lockstep: " + output)
    after = usage_once_settled(port, pid, before)
    if after.leaked_since(before):
        errors.append("descriptors before: %s, after: %s" % (before.descriptors, after.descriptors))
    with Connection(port) as conn:
        if conn.request("GET", "/health/ready").status != 200:
            errors.append("not ready afterwards")
        if conn.request("GET", "/kv/hidden").status != 404:
            errors.append("a hidden request has run")
    return errors, attack, after


def put_large_values(port):
    """Puts the keys "big", "big1" and "big2", which the slow readers ask for."""
    with Connection(port) as conn:
        for key in ("big", "big1", "big2"):
            conn.request("PUT", "/kv/" + key, random.randbytes(BIG_BYTES), RAW)


def raise_open_files_limit():
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--address", required=True)
    parser.add_argument("--pid", type=int, required=True)
    parser.add_argument("--lockstep", required=True)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--senders", type=int, default=1000)
    parser.add_argument("--clients", type=int, default=1024)
    parser.add_argument("--p99-ms-max", type=float)
    parser.add_argument("--growth-mib-max", type=float, default=16)
    parser.add_argument("--resp-port", type=int)
    arguments = parser.parse_args()

    port = int(arguments.address.rpartition(":")[2])
    lockstep = [arguments.lockstep, "--clients", str(arguments.clients)]
    raise_open_files_limit()
    put_large_values(port)
    before = usage_once_settled(port, arguments.pid)

    errors, usages = [], []
    for seconds in (WARM_UP_S, arguments.seconds):
        more, attack, _ = attack_and_check(
            port, arguments.pid, seconds, arguments.senders, lockstep, before, arguments.resp_port
        )
        errors += more
        time.sleep(TRIM_S)
        usages.append(Usage(arguments.pid))

    base, after = usages
    growth = (after.memory_bytes - base.memory_bytes) / MIB
    if growth > arguments.growth_mib_max:
        errors.append("memory grew by %.1f MiB" % growth)
    took = attack.results.pop("healthy", None)
    if took:
        p99 = percentile(took, 0.99)
        print(
            "healthy client: %d requests, p50 %.1f ms, p99 %.1f ms, longest %.1f ms"
            % (len(took), percentile(took, 0.5), p99, took[-1])
        )
        if arguments.p99_ms_max and p99 > arguments.p99_ms_max:
            errors.append("p99 is %.1f ms" % p99)
    for name, result in attack.results.items():
        print("%s: %s" % (name, result))
    print(
        "memory: %.1f MiB at first, %.1f after %d s, %.1f after %d s more; descriptors: %d"
        % (
            before.memory_bytes / MIB,
            base.memory_bytes / MIB,
            WARM_UP_S,
            after.memory_bytes / MIB,
            arguments.seconds,
            len(after.descriptors),
        )
    )
    for error in errors:
        print("FAILED: " + error)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
