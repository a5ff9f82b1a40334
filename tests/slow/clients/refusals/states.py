"""The states in which varved refuses requests. Each function starts the server and brings it into
one of them."""

import contextlib
import pathlib
import re
import resource
import signal
import socket
import struct
import threading

import harness
import http_client
from cluster import Site
from constants import MIB
from harness import until
from nemesis import ALWAYS, Switches
from tokens import TOKENS, bearer, token_lines, write_private

TABLE_HEADER_BYTES, TABLE_SALT = 32, slice(20, 28)  # see format/sstable.h
# The header fields of each request, unless it has others.
USUAL = {"Content-Type": "application/octet-stream", **dict(bearer("root"))}
LARGE_BYTES = 8 * MIB  # more than the buffers of the sockets hold
# All but the first get 3 MiB, which is together more than the 256 MiB that a batch may read.
LARGEST_KEYS = ["largest%d" % number for number in range(88)]


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Server(contextlib.ExitStack):
    """A varved with a new store and with fault injection."""

    def __init__(self, port):
        super().__init__()
        self.switches = Switches(".")
        self.daemon = harness.Daemon(env=self.switches.env())
        self.daemon.port = port
        self.callback(self.daemon.remove)

    def start(self, *args, wait=True):
        self.daemon.args = args
        self.daemon.start(wait)

    def ask(self, method, target, body=None, status=200):
        fields = USUAL.items() if method == "PUT" else ()
        response = self.daemon.request(method, target, body, fields)
        assert response.status == status, response
        return response

    def start_with_table(self, *args):
        self.start(*args)
        self.ask("PUT", "/kv/k", b"x")
        self.ask("POST", "/admin/flush?wait=true")

    def inject(self, fault):
        self.switches.set(fault, ALWAYS)


def with_tokens(server):
    write_private("tokens", token_lines(TOKENS))
    server.start("--token-file=tokens")


def without_tokens(server):
    server.start()


def with_a_key(server):
    """The store has the key "k", but no longer the change that has written it."""
    server.start_with_table("--changes-keep=0", "--changes-keep-bytes=0")
    server.ask("PUT", "/kv/later", b"x")
    server.ask("POST", "/admin/flush?wait=true")
    until(
        lambda: server.daemon.request("GET", "/changes?wait=0&since=0").status == 410,
        "the changes are gone",
    )


def start_node(server, timeout):
    """Starts a cluster of one node, and returns its etcd. It has no TLS, because the proxies are
    set up as in the guide, and speak plain HTTP to one port in all states."""
    site, port = server.enter_context(contextlib.closing(Site())), server.daemon.port
    (machine,) = site.group(
        "near",
        1,
        cluster_timeout=timeout,
        peer_url="http://127.0.0.1:%d" % port,
        cluster_join="127.0.0.1:%d" % port,
    ).machines
    machine.node.port = port
    server.daemon = machine.node.start()
    return machine.member


def start_group(server, timeout):
    """The node has the slot of the key "c", and imports that of "k" from a group that is down. That
    group also has the slot of "d"."""
    start_node(server, timeout)
    slots = {
        "groups": {
            "near": [{"url": "http://127.0.0.1:%d" % server.daemon.port}],
            "far": [{"url": "http://127.0.0.1:1"}],
        },
        "slots": [[0, 7499, "near"], [7500, 16383, "far"]],
        "move": {
            "id": "m",
            "slots": [7500, 7999],
            "from": "far",
            "to": "near",
            "phase": "importing",
        },
    }

    def has_map():
        server.daemon.request("PUT", "/admin/cluster/slots", slots, [("If-None-Match", "*")])
        return server.daemon.request("GET", "/cluster/slots").status == 200

    until(has_map, "the node has the map")


def in_a_group(server):
    start_group(server, "50s")


def other_group_down(server):
    start_group(server, "1s")


def etcd_hangs(server):
    start_node(server, "1s").signal(signal.SIGSTOP)


def with_largest_values(server):
    """All but the first are small enough to lie in the blocks of their keys, so a check reads
    them."""
    server.start(
        "--compression=lz4", "--sync=false", "--block-bytes=1MiB", "--block-cache-bytes=1MiB"
    )
    for key in LARGEST_KEYS:
        server.ask("PUT", "/kv/" + key, bytes(16 * MIB if key == LARGEST_KEYS[0] else 3 * MIB))
    server.ask("POST", "/admin/flush?wait=true")


def with_backup(server):
    server.start("--backup-dir", server.daemon.dir)
    server.ask("POST", "/admin/backup", b'{"name":"monday"}')


def with_staged_base(server):
    server.start()
    server.ask("POST", "/admin/backup", b'{"name":"offsite-0123456789abcdef"}')


def backup_folder_missing(server):
    server.start("--backup-dir=missing")


def reads_fail(server):
    server.start_with_table()
    server.inject("read_fails")


def table_damaged(server):
    server.start_with_table()
    server.inject("read_damaged")


def masked_crc(data):
    """The checksum of a block as a table stores it; see base/crc32c.h."""
    crc = harness.crc32c(data)
    return struct.pack("<I", ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF)


def compression_unknown(server):
    """The first block of a table has a valid checksum, and a compression that does not exist."""
    server.start_with_table()
    [table] = pathlib.Path(server.daemon.data_dir).glob("*.sst")
    whole = table.read_bytes()
    data, salt = whole[TABLE_HEADER_BYTES:], whole[TABLE_SALT]
    place = salt + struct.pack("<QQ", int(table.stem), TABLE_HEADER_BYTES)

    # The block ends where its checksum follows. Its last byte names the compression.
    end = next(at for at in range(len(data)) if data.startswith(masked_crc(place + data[:at]), at))
    block = data[: end - 1] + b"\x7f"
    with table.open("r+b") as file:
        file.seek(TABLE_HEADER_BYTES)
        file.write(block + masked_crc(place + block))


def body_budget_used(server):
    server.start(
        "--max-body-bytes=%d" % LARGE_BYTES,
        "--bodies-in-flight-bytes=%d" % LARGE_BYTES,
        "--request-timeout=3s",
    )
    server.inject("sync_hangs")  # so the body stays, with no time limit
    request = http_client.make_request("PUT", "/kv/k", bytes(LARGE_BYTES), USUAL.items())
    server.enter_context(server.daemon.connect()).send(request)
    until(
        lambda: b"body_bytes_in_flight %d\n" % LARGE_BYTES in server.ask("GET", "/metrics").body,
        "the body",
    )


def connections_used(server):
    server.start("--max-connections=1", "--idle-timeout=1h")
    until(
        lambda: (
            server.enter_context(server.daemon.connect()).request("GET", "/kv/absent").status == 404
        ),
        "the only connection",
    )


def memory_used(server):
    server.start()
    pid = server.daemon.process.pid
    used_kib = re.search(r"VmData:\s*(\d+)", pathlib.Path("/proc/%d/status" % pid).read_text())[1]
    resource.prlimit(pid, resource.RLIMIT_DATA, [int(used_kib) * 1024 + LARGE_BYTES // 2] * 2)


def descriptors_used(server):
    server.start("--backup-dir", server.daemon.dir)
    server.inject("open_fails")


def opening(server):
    server.inject("sync_hangs")
    server.start(wait=False)
    until(lambda: is_listening(server.daemon.port), "varved")


def stopping_in_compaction(server):
    """The server gets SIGTERM while the client's compaction waits for a sync. Hanging reads would
    not hold it up, because that fault spares the threads of compactions."""

    def stop():
        until(
            lambda: b"varve_compactions_running 1\n" in server.ask("GET", "/metrics").body,
            "a compaction",
        )
        server.daemon.signal(signal.SIGTERM)

    server.start_with_table("--drain-timeout=2s")
    server.inject("sync_hangs")
    thread = threading.Thread(target=stop)
    thread.start()
    server.callback(thread.join)


def next_sync_fails(server):
    server.start()
    server.inject("sync_fails")


def sync_has_failed(server):
    next_sync_fails(server)
    server.ask("PUT", "/kv/k", b"x", 503)


def disk_full(server):
    server.start()
    server.inject("disk_full")
    server.ask("PUT", "/kv/k", bytes(LARGE_BYTES), 507)


# One request ends these states.
FOR_ONE_REQUEST = {reads_fail, compression_unknown, stopping_in_compaction, next_sync_fails}
