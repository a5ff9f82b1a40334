"""The measurements of cluster.sh: nodes.py FOLDER [NAME...] writes files for table.py."""

import concurrent.futures
import contextlib
import json
import os
import queue
import random
import re
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable

from cluster import Site
from harness import until
from http_client import make_request
from rounds import SECONDS, note, time_round

ROUNDS, LOAD_MIB = (
    int(os.environ.get(name) or default) for name, default in (("ROUNDS", 3), ("LOAD_MIB", 1024))
)
CLIENTS = 1, 32, 256
GRPC_CONNECTIONS_MAX = 8  # etcd's clients share connections, which is faster
DEPOSITORS = 21  # at each node
FAILOVERS = 5
DISTANCE_S = 0.005
VALUE_BYTES = 16 << 10
REQUESTS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "requests.lua")
VALUES = os.path.join(os.path.dirname(REQUESTS), "values.lua")
ENTRY_BYTES = os.environ.get("ENTRY_BYTES") or "auto"
# (clients, bytes of a value, kind of its content)
DISTANT_PUTS = (
    (32, 100, ""),
    (32, 16000, ""),
    (16, 100000, ""),
    (16, 100000, " of JSON"),
    (1, 1000000, ""),
)
ELECTIONS = "--heartbeat-interval=50", "--election-timeout=500"  # as a node sets them
MIB = 1 << 20
# Fields of etcd's PutRequest and RangeRequest, in protobuf's encoding.
KEY_K = b"\x0a\x01k"  # field 1, of one byte
VALUE_TAG = b"\x12"  # field 2; its length and its bytes follow
SERIALIZABLE = b"\x38\x01"  # field 7, true


def run(*command):
    return subprocess.run(
        [str(word) for word in command], check=True, capture_output=True, text=True
    ).stdout


def new_group(site, separate_etcd=()):
    return site.group("bench", 3, separate_etcd, http_threads="auto", etcd_entry_bytes=ENTRY_BYTES)


def start_etcd(site, round_trip_ms=0):
    """Returns three members. They ask for no client certificate, because h2load can show none."""
    members = [site.new_etcd() for _ in range(3)]
    listen_urls = [member.peer_url for member in members]
    if round_trip_ms:
        for member in members:
            member.peer_url = delayed(member.peer_url, round_trip_ms / 1000)
    for member, url in zip(members, listen_urls):
        member.start(*ELECTIONS, "--listen-peer-urls", url, members=members, checks_clients=False)
    return members


def leader_of(members):
    return until(lambda: [member for member in members if member.is_leader()], "a leader")[0]


def leading_machine(group):
    return leader_of([machine.member for machine in group.machines]).machine


def pids_of(programs):
    """For nodes, and for members of a separate etcd."""
    return [program.process.pid for program in programs]


def pids_of_group(group):
    return pids_of(group.nodes) + [machine.member.pid for machine in group.machines]


def run_wrk(node, clients, *args):
    return run(
        "wrk",
        "-t1",
        "-c%d" % clients,
        "-d%ds" % SECONDS,
        "-H",
        "Authorization: Bearer " + node.token,
        *args,
    )


def wrk(node, target, clients, *kind):
    url = node.address_url + target
    found = run_wrk(node, clients, "--timeout=60s", "-s", REQUESTS, url, "--", *kind)
    _, rate, _, _, errors = re.search(r"^RESULT (.*)", found, re.M)[1].split()
    assert errors == "0", found
    return rate


def h2load(site, member, clients, call, message):
    """Calls a gRPC method of etcd with this protobuf message, for SECONDS. Returns the number of
    calls. Failures have status 200 too, so check their effect."""
    with tempfile.NamedTemporaryFile(dir=site.dir, delete=False) as file:
        file.write(struct.pack(">BI", 0, len(message)) + message)  # gRPC: not compressed, length
    connections = max(n for n in range(1, GRPC_CONNECTIONS_MAX + 1) if clients % n == 0)
    found = run(
        "h2load",
        "-c",
        connections,
        "-m",
        clients // connections,
        "-D",
        SECONDS,
        "-d",
        file.name,
        "-H",
        "content-type: application/grpc",
        "-H",
        "te: trailers",
        "%s/etcdserverpb.KV/%s" % (member.url, call),
    )
    return int(re.search(r"(\d+) succeeded, 0 failed", found)[1])


def rates(site):
    """Measures puts and gets at the leader, and gets at a follower."""
    group, members = new_group(site).start(), start_etcd(site)
    node, member = leading_machine(group).node, leader_of(members)
    follower = next(one for one in group.nodes if one is not node)
    plain_follower = next(one for one in members if one is not member)
    node.request("PUT", "/raw/k", bytes(100))
    ours, theirs = pids_of_group(group), pids_of(members)

    def etcd_puts_of_one_key(clients):
        before = int(member.try_request("kv/range", key="AA==")["header"]["revision"])
        value_field = VALUE_TAG + bytes([100]) + os.urandom(100)
        puts = h2load(site, member, clients, "Put", KEY_K + value_field)
        assert (
            int(member.try_request("kv/range", key="AA==")["header"]["revision"]) >= before + puts
        )
        return puts / SECONDS

    def etcd_gets(at, clients, message):
        return h2load(site, at, clients, "Range", message) / SECONDS

    for clients in ROUNDS * CLIENTS:
        row = "put, %d clients" % clients
        time_round(row, "varved", ours, wrk, node, "", clients, "varved-put")
        time_round(row, "etcd", theirs, etcd_puts_of_one_key, clients)
    for clients in ROUNDS * CLIENTS[:2]:
        for kind, serializable in (("linearizable", b""), ("stale", SERIALIZABLE)):
            row = "%s get, %d clients" % (kind, clients)
            time_round(row, "varved", ours, wrk, node, "/kv/k?consistency=" + kind, clients, "url")
            time_round(row, "etcd", theirs, etcd_gets, member, clients, KEY_K + serializable)

        row = "linearizable get at a follower, %d clients" % clients
        time_round(row, "varved", ours, wrk, follower, "/kv/k", clients, "url")
        time_round(row, "etcd", theirs, etcd_gets, plain_follower, clients, KEY_K)

    source, row = os.urandom(4 * MIB), "put 16000 B, 32 clients"
    for _ in range(ROUNDS):
        time_round(row, "varved", ours, varved_puts, site, node, 32, source, 16000)
        time_round(row, "etcd", theirs, etcd_puts, site, member, 32, source[:16000])


def nested(field, message):
    """A field of protobuf whose value is a message of less than 128 bytes."""
    return bytes([field << 3 | 2, len(message)]) + message


def shared(site):
    """Measures 64 clients on one key. etcd cannot add, so it gets a put in place of each add."""
    group, members = new_group(site).start(), start_etcd(site)
    node, member = leading_machine(group).node, leader_of(members)
    put = KEY_K + VALUE_TAG + b"\x011"
    # TxnRequest.success is field 2. Its operations have a range in field 1, or a put in field 2.
    get_and_put = nested(2, nested(1, KEY_K)) + nested(2, nested(2, put))

    def etcd_writes(call, message):
        before = int(member.request("kv/range", key="AA==")["header"]["revision"])
        writes = h2load(site, member, 64, call, message)
        assert int(member.request("kv/range", key="AA==")["header"]["revision"]) >= before + writes
        return writes / SECONDS

    for row, kind, call, message in ROUNDS * (
        ("a lone add", "varved-add", "Put", put),
        ("a get and an add in one batch", "varved-get-and-add", "Txn", get_and_put),
    ):
        note("rates", "one key, " + row, "varved", wrk(node, "", 64, kind))
        note("rates", "one key, " + row, "etcd", etcd_writes(call, message))


def deposits(site: Site) -> None:
    """Measures the batch that checks a marker, puts it, and adds to an account, at all nodes.

    etcd cannot add, so it gets a put of the account. h2load repeats one message, so etcd checks a
    key that stays absent, and overwrites a single marker."""
    group, members = new_group(site).start(), start_etcd(site)
    # TxnRequest.compare is field 1. A Compare has its key in field 3, and by default requires
    # version 0.
    check = nested(1, nested(3, b"absent"))
    puts = [nested(1, key) + nested(2, b"1") for key in (b"marker", b"account")]
    txn = check + b"".join(nested(2, nested(2, put)) for put in puts)

    def at_all(servers: list, load: Callable[..., float]) -> float:
        with concurrent.futures.ThreadPoolExecutor(len(servers)) as pool:
            return sum(pool.map(load, servers))

    def balance() -> int:
        return int(group.nodes[0].resp().call("get", "account") or 0)

    def varved_deposits() -> float:
        before = balance()
        rate = at_all(
            group.nodes,
            lambda node: float(wrk(node, "", DEPOSITORS, "varved-deposit", os.urandom(4).hex())),
        )
        assert balance() - before >= 0.99 * rate * SECONDS  # wrk rounds its rates
        return rate

    def etcd_deposits() -> float:
        before = int(members[0].request("kv/range", key="AA==")["header"]["revision"])
        count = at_all(members, lambda member: h2load(site, member, DEPOSITORS, "Txn", txn))
        after = int(members[0].request("kv/range", key="AA==")["header"]["revision"])
        assert after >= before + count
        return count / SECONDS

    row = "one account, deposits from %d clients" % (DEPOSITORS * len(members))
    for _ in range(ROUNDS):
        time_round(row, "varved", pids_of_group(group), varved_deposits)
        time_round(row, "etcd", pids_of(members), etcd_deposits)


def failover(site):
    group = new_group(site).start()
    for number, row in FAILOVERS * ((signal.SIGKILL, "killed"), (signal.SIGSTOP, "silent")):
        leader = leading_machine(group)
        node = next(one.node for one in group.machines if one is not leader)
        leader.member.signal(number)
        begin = time.monotonic()
        until(lambda: node.request("PUT", "/raw/k", b"").status == 200, "a write")
        waited_ms = 1000 * (time.monotonic() - begin)
        note("figures", "failover, leader %s, ms" % row, "varved", waited_ms)

        # A node restarts its etcd with growing pauses, so the whole machine is restarted.
        leader.kill()
        leader.node.start()
        until(
            lambda: "header" in leader.member.try_request("kv/range", key="AA=="),
            "the member is back",
        )


def delayed(url, round_trip_s=DISTANCE_S):
    """The URL of a proxy that delays the bytes of each direction, but passes as many as come."""

    def receive(source, under_way):
        with contextlib.suppress(OSError):
            while data := source.recv(MIB):
                under_way.put((time.monotonic() + round_trip_s / 2, data))
        under_way.put((0, b""))

    def deliver(under_way, target):
        with contextlib.suppress(OSError):
            for due, data in iter(under_way.get, (0, b"")):
                time.sleep(max(0, due - time.monotonic()))
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    def serve():
        while True:
            client = listener.accept()[0]
            with contextlib.suppress(OSError):
                server = socket.create_connection(("127.0.0.1", int(url.split(":")[2])))
                for source, target in ((client, server), (server, client)):
                    source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    under_way = queue.SimpleQueue()
                    threading.Thread(target=receive, args=(source, under_way), daemon=True).start()
                    threading.Thread(target=deliver, args=(under_way, target), daemon=True).start()

    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=serve, daemon=True).start()
    return "%s:%d" % (url.rpartition(":")[0], listener.getsockname()[1])


def increments(nodes, seconds):
    """Lets a client at each of these nodes send INCR of one key. Returns the waits of each."""

    def increment(node):
        conn, waits = node.resp(), []
        while (begin := time.monotonic()) < end:
            conn.call("incr", key)
            waits.append(time.monotonic() - begin)
        return waits

    key, end = os.urandom(8).hex(), time.monotonic() + seconds
    with concurrent.futures.ThreadPoolExecutor(len(nodes)) as pool:
        waits = list(pool.map(increment, nodes))
    assert int(nodes[0].resp().call("get", key)) == sum(map(len, waits))
    return waits


def json_lines(size):
    """Records with recurring names, of which lz4 leaves about a third."""
    states = "new", "paid", "shipped", "returned"
    return "".join(
        json.dumps(
            {
                "order": random.randrange(10**7),
                "state": random.choice(states),
                "customer": "customer-%d" % random.randrange(10**5),
                "total": random.randrange(10**5) / 100,
            }
        )
        + "\n"
        for _ in range(size // 60)
    ).encode()[:size]


def varved_puts(site, node, clients, source, size):
    """Puts per second, of values that are cut from `source`."""
    with open(site.dir + "/values", "wb") as file:
        file.write(source)
    found = run_wrk(
        node,
        clients,
        "--timeout=60s",
        "-s",
        VALUES,
        node.address_url,
        "--",
        file.name,
        size,
        os.urandom(4).hex(),
    )
    rate, errors = re.search(r"^RESULT (.*)", found, re.M)[1].split()
    assert errors == "0", found
    node.request("PUT", "/raw/last", b"")  # so that nothing is left to slow the next measurement
    return float(rate)


def etcd_puts(site, member, clients, value):
    """Puts per second. Compacts afterwards, as varve does."""

    def revision():
        return int(member.request("kv/range", key="AA==")["header"]["revision"])

    # A varint of four bytes. Each has 7 bits of the length, and all but the last have the top bit.
    length = bytes(
        len(value) >> shift & 127 | (128 if shift < 21 else 0) for shift in (0, 7, 14, 21)
    )
    before = revision()
    puts = h2load(site, member, clients, "Put", KEY_K + VALUE_TAG + length + value)
    assert revision() >= before + puts
    member.request("kv/compaction", revision=revision(), physical=True)
    return puts / SECONDS


def compare_at_distance(site, round_trip_ms):
    """Plain etcd has no counter, so it gets as many clients with small puts."""
    # Our etcd is separate too, because proxies have to stand between its members.
    members, plain = start_etcd(site, round_trip_ms), start_etcd(site, round_trip_ms)
    group = new_group(site, members).start()
    ours, theirs = pids_of([*members, *group.nodes]), pids_of(plain)

    def increment_rate(nodes):
        return sum(map(len, increments(nodes, SECONDS))) / SECONDS

    sources = {"": os.urandom(4 * MIB), " of JSON": json_lines(4 * MIB)}
    for _ in range(ROUNDS):
        node, member = group.nodes[members.index(leader_of(members))], leader_of(plain)
        for clients, size, kind in DISTANT_PUTS:
            row = "%g ms: put %d B%s, %d clients" % (round_trip_ms, size, kind, clients)
            time_round(row, "varved", ours, varved_puts, site, node, clients, sources[kind], size)
            time_round(row, "etcd", theirs, etcd_puts, site, member, clients, sources[kind][:size])
        for nodes, who in (([node], "1 client"), (2 * group.nodes, "2 clients at each node")):
            row = "%g ms: INCR, %s" % (round_trip_ms, who)
            time_round(row, "varved", ours, increment_rate, nodes)
            time_round(row, "etcd", theirs, etcd_puts, site, member, len(nodes), bytes(8))


def near(site):
    compare_at_distance(site, 1)


def far(site):
    compare_at_distance(site, 30)


def counter(site):
    # The etcd is separate, because proxies have to stand between it and one node.
    group = new_group(site, start_etcd(site))
    settings = group.nodes[2].settings
    settings["etcd_endpoints"] = ",".join(map(delayed, settings["etcd_endpoints"].split(",")))
    waits = increments(2 * group.start().nodes, 3 * SECONDS)
    note("figures", "INCR, per second", "varved", sum(map(len, waits)) / (3 * SECONDS))
    note("figures", "INCR at the far node, median ms", "varved", 1000 * statistics.median(waits[2]))
    note("figures", "INCR, longest wait, ms", "varved", 1000 * max(map(max, waits)))


def peak_mib(pid):
    with open("/proc/%d/status" % pid, encoding="ascii") as file:
        return int(re.search(r"VmHWM:\s*(\d+)", file.read())[1]) / 1024


def disk_mib(path):
    """du complains of files that go away meanwhile."""
    found = subprocess.run(["du", "-sm", path], check=False, capture_output=True).stdout
    return int(found.split()[0])


def load(site):
    def write(writer):
        with group.nodes[writer % 3].connect() as conn:
            for number in range(LOAD_MIB * MIB // VALUE_BYTES // writers):
                request = make_request(
                    "PUT", "/raw/%02d/%09d" % (writer, number), os.urandom(VALUE_BYTES)
                )
                until(lambda: conn.send(request) or conn.response().status == 200, "a write")

    group, writers, disk = new_group(site).start(), 16, 0
    members = [machine.member for machine in group.machines]
    idle_mib, begin = peak_mib(group.nodes[1].process.pid), time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(writers) as pool:
        jobs = [pool.submit(write, writer) for writer in range(writers)]
        while concurrent.futures.wait(jobs, timeout=1).not_done:
            disk = max(disk, *(disk_mib(member.data_dir) for member in members))
        for job in jobs:
            job.result()
    note(
        "figures",
        "load of %d MiB, MiB/s" % LOAD_MIB,
        "varved",
        LOAD_MIB / (time.monotonic() - begin),
    )
    note("figures", "etcd's disk at most, MiB", "varved", disk)
    note(
        "figures",
        "etcd's memory at most, MiB",
        "varved",
        max(peak_mib(member.pid) for member in members),
    )

    # The third node loses its store, which also makes room on the disk.
    machine = group.machines[2]
    machine.node.stop()
    machine.node.delete_data()
    machine.node.start(wait=False)
    begin = time.monotonic()
    while machine.node.state() != "ready":
        assert machine.node.process.poll() is None, machine.node.log_tail()
        time.sleep(0.1)
    note("figures", "fetch by a new node, ms", "varved", 1000 * (time.monotonic() - begin))
    note(
        "figures",
        "its memory above a new node's, MiB",
        "varved",
        peak_mib(machine.node.process.pid) - idle_mib,
    )


def main():
    usual = {one.__name__: one for one in (rates, near, far, failover, counter, load)}
    measurements = usual | {"shared": shared, "deposits": deposits}
    for name in sys.argv[2:] or usual:
        with contextlib.closing(Site()) as site:
            measurements[name](site)


if __name__ == "__main__":
    main()
