"""Slots move while clients use them, whatever happens to the nodes, the etcds and the command.

The maps name a relay in front of each node, which sees each request of a move before the node does.
So a fault strikes at an exact step. At each step the test also writes and deletes *quiet* keys in
the moving slots, which nobody else touches, and an export must show just those. Meanwhile clients
use a few *busy* keys through any node and on both ports, and the history of each must be
linearizable. A continuous backup runs all the time, and is restored to random times at the end.

The node that copies the keys of a move is its *driver*. By default each phase is struck twice.
MOVES or VARVE_BUDGET=long asks for a number of moves with random faults. MEGABYTES is the size of
the large move. With OFFSITE_S3=minio or rclone, the backup goes to that real S3 server.
"""

import base64
import collections
import concurrent.futures
import contextlib
import itertools
import json
import os
import random
import re
import select
import signal
import socket
import socketserver
import subprocess
import threading
import time
import unittest

import pytest

from buckets import BucketCase
from cluster import (
    COMMAND_TIMEOUT_S,
    SLOTS,
    claims_of,
    export,
    open_site,
    read_map,
    settled_claims,
    slot_of,
    start_groups,
    start_varve,
    varve,
)
from exit_status import VarveExit
from harness import SEED, b64, budget_choose, free_port, until
from history import RAW_FIELD
from http_client import ProtocolError
from linear import ABSENT, INFINITE, Op, Violation, check, expires
from resp import ReplyError
from sharded_backup import BackedUpWrites
from workload import (
    LASTING_S,
    REFUSALS,
    RESP_REFUSALS,
    RESP_UNKNOWN,
    Count,
    check_counter,
    try_request,
)

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]

MOVES = int(os.environ.get("MOVES") or budget_choose(0, 0, 100))
MOVES_PER_HISTORY = 10
# A restore is refused for a time at which slots are changing hands, and faults make that last.
RESTORES, REFUSED_RESTORES_MAX = (50, 5) if MOVES else (5, 5)
CLIENTS, BUSY_KEYS, PAUSE_S = 6, 4, 0.03
MEGABYTES = int(os.environ.get("MEGABYTES") or budget_choose(30, 30, 1000))
# The requests of a move, by the phase that the source is in when they arrive.
STEPS = {
    "none": ["map copying"],
    "copying": ["map importing", "page", "changes", "map frozen"],
    "frozen": ["frozen changes", "map given"],
    "given": ["given"],
}
REQUEST_FAULTS = ["kill_command", "lose_response", "deliver_late", "abort_meanwhile"]
KILLS = ["kill_driver", "kill_source_node", "kill_target_node", "kill_source", "kill_target"]
SLOW_FAULTS = ["pause_driver", "pause_driver", "pause_source_node", "kill_etcd", "pause_etcd"]
PAUSES_S = 0.5, 3, 7  # the last one is enough for another node to take over
# What the clients do, by frequency. "brief" is a put with a short time to live.
KINDS = ["get"] * 5 + ["put", "put", "delete", "brief", "incr"]
REFUSED, UNKNOWN = object(), object()
REVISION_GAP = 1 << 32  # a move raises the target's revision so far above the source's
# How `varve cluster move` may end under faults. The fault kill_command kills it.
MOVE_EXITS = (
    VarveExit.OK,
    VarveExit.UNREACHABLE,
    VarveExit.REFUSED,
    VarveExit.CONDITION_FAILED,
    VarveExit.OUTCOME_UNKNOWN,
    -signal.SIGKILL,
)

# A request at a relay: the node that it is for, its bytes, and a function that ends its connection.
Request = collections.namedtuple("Request", "node data hang_up")


class Relay(socketserver.ThreadingTCPServer):
    """Passes requests to a node. `sees(node, head, body, hang_up)` returns False to drop one."""

    daemon_threads, block_on_close, allow_reuse_address = True, False, True

    def __init__(self, node, tls, sees):
        # The relay takes the port in the node's peer_url, and the node listens on another.
        super().__init__((node.host, node.port), None)
        node.port = free_port()
        self.node, self.tls, self.sees, self.response_bytes = node, tls, sees, 0
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def finish_request(self, request, _):
        request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with (
            contextlib.suppress(OSError),
            self.tls.wrap_socket(request, server_side=True) as request,
            request.makefile("rb") as source,
            self.node.connect(anonymous=True) as node,
        ):
            threading.Thread(target=self.respond, args=(node.socket, request), daemon=True).start()
            while head := b"".join(itertools.takewhile(bytes.strip, source)):
                size = re.search(rb"Content-Length: (\d+)", head)
                body = source.read(int(size[1]) if size else 0)
                if self.sees(self.node, head + b"\r\n", body, lambda: self.hang_up(request)):
                    node.send(head + b"\r\n" + body)
            self.hang_up(node.socket)

    def respond(self, source, target):
        with contextlib.suppress(OSError):
            while piece := source.recv(1 << 20):
                self.response_bytes += len(piece)
                target.sendall(piece)
        self.hang_up(target)

    @staticmethod
    def hang_up(connection):
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


def is_readable(conn):
    poll = select.poll()
    poll.register(conn.socket, select.POLLIN)
    return bool(poll.poll(0))


class Client:
    """Sends HTTP requests to any node, and commands to the group that MOVED has last named."""

    def __init__(self, groups, seed):
        self.nodes = [node for group in groups for node in group.nodes]
        self.random = random.Random(seed)
        self.by_port = {node.resp_port: group for group in groups for node in group.nodes}
        self.owners = collections.defaultdict(lambda: groups[0])
        self.revisions = collections.Counter()
        self.idle = {}  # connections, by the method of a node that has made them

    def close(self):
        while self.idle:
            self.idle.popitem()[1].close()

    def _call(self, connect, send):
        # An idle connection is readable only if its node has closed it.
        conn = self.idle.pop(connect, None)
        if conn and is_readable(conn):
            conn.close()
            conn = None
        try:
            conn = conn or connect()
        except OSError:
            return REFUSED

        try:
            result = send(conn)
        except (OSError, ProtocolError):
            conn.close()
            return UNKNOWN
        self.idle[connect] = conn
        return result

    def http(self, method, key, value=None, query=""):
        """Returns REFUSED, UNKNOWN, or for a GET the value or None."""
        target = "/kv/%s?%s" % (
            key.replace("{", "%7B").replace("}", "%7D"),
            "raw" if method == "GET" else query,
        )
        answer = self._call(
            self.random.choice(self.nodes).connect,
            lambda conn: conn.request(method, target, value, [RAW_FIELD] if value else []),
        )
        if answer in (REFUSED, UNKNOWN):
            return answer
        if answer.status in (200, 204):
            revision = int(answer.header("X-Varve-Revision"))
            if revision < self.revisions[key] and method != "GET":
                raise Violation("%s: revision %d after %d" % (key, revision, self.revisions[key]))
            self.revisions[key] = max(self.revisions[key], revision)
            return answer.body.decode() if method == "GET" else None
        code = answer.json()["code"]
        if code not in REFUSALS | {
            "not_found",
            "outcome_unknown",
            "slot_moving",
            "group_unavailable",
        }:
            raise AssertionError(answer)
        return {"not_found": None, "outcome_unknown": UNKNOWN}.get(code, REFUSED)

    def resp(self, name, key, *more):
        """Returns REFUSED, UNKNOWN, or the reply."""
        reply = self._call(
            self.random.choice(self.owners[key].nodes).resp,
            lambda conn: conn.pipeline([(name, key, *more)])[0],
        )
        if not isinstance(reply, ReplyError):
            return reply.decode() if isinstance(reply, bytes) else reply
        if str(reply).startswith("MOVED"):
            self.owners[key] = self.by_port[int(str(reply).rpartition(":")[2])]
        elif not str(reply).startswith((*RESP_REFUSALS, RESP_UNKNOWN)):
            raise reply
        return UNKNOWN if str(reply) == RESP_UNKNOWN else REFUSED


def tags_of_history(first_move):
    """Few tags, so that each move takes many of the requests with it."""
    return ["h%d-%d" % (first_move, number) for number in range(2)]


class History:
    """Clients that read, write and delete the busy keys, and increment a counter."""

    def __init__(self, groups, tags, source):
        self.keys = ["busy/{%s}%d" % (tags[i % len(tags)], i) for i in range(BUSY_KEYS)]
        self.counter = "busy/{%s}counter" % tags[0]
        self.ops, self.unknown, self.counts, self.errors = [], [], [], []
        self.values, self.is_over = itertools.count(), False
        self.clients = [Client(groups, source.random()) for _ in range(CLIENTS)]
        self.threads = [
            threading.Thread(target=self._work, args=(client,), daemon=True)
            for client in self.clients
        ]
        for thread in self.threads:
            thread.start()

    def _work(self, client):
        try:
            while not self.is_over:
                time.sleep(client.random.uniform(0, 2 * PAUSE_S))
                kind = client.random.choice(KINDS)
                if kind == "incr":
                    self._count(client, "incr")
                else:
                    self._request(client, kind, client.random.choice(self.keys))
        except Exception as error:  # passes the error to the test
            self.errors.append(error)

    def _count(self, client, name):
        begin, value = time.monotonic_ns(), client.resp(name, self.counter)
        if value is not REFUSED and (value is not UNKNOWN or name == "incr"):
            self.counts.append(
                Count(
                    begin,
                    time.monotonic_ns(),
                    name == "incr",
                    None if value is UNKNOWN else int(value or 0),
                )
            )
        return value not in (REFUSED, UNKNOWN)

    def _request(self, client, kind, key):
        """Keys get new revisions when they move, so the history has none."""
        value, ttl_ms = "%s.%d" % (kind, next(self.values)), client.random.choice((20, 200, 900))
        part = (kind, key) if kind in ("get", "delete") else ("put", key, value)
        op = Op(
            [part],
            time.monotonic_ns(),
            INFINITE,
            client=self.clients.index(client),
            is_command=True,
        )
        if client.random.random() < 0.5:
            result = client.http(
                part[0].upper(),
                *part[1:],
                **({"query": "ttl_ms=%d" % ttl_ms} if kind == "brief" else {}),
            )
        else:
            result = client.resp(
                {"put": "set", "delete": "del"}.get(part[0], "get"),
                *part[1:],
                *(("px", ttl_ms) if kind == "brief" else ()),
            )
        if result is UNKNOWN and kind != "get":
            self.unknown.append(op)
        elif result not in (REFUSED, UNKNOWN):
            read = None if kind != "get" else ABSENT if result is None else ("value", result, None)
            op.end, op.outcome = time.monotonic_ns(), ("done", 0, [read])
            self.ops.append(op)
        return result

    def settle(self, nodes):
        """A write of unknown outcome may take effect until its node has passed a later barrier."""
        unknown = [op for op in self.unknown if op.end == INFINITE]
        for node in nodes:
            until(
                lambda node=node: try_request(node, "GET", "/cluster/slots"),
                "a read at " + node.url,
            )
        for op in unknown:
            op.end = time.monotonic_ns()

    def stop(self):
        self.is_over = True
        for thread in self.threads:
            thread.join()
        for client in self.clients:
            client.close()

    def check(self, nodes):
        """Stops the clients. Raises Violation unless each key's history is linearizable, and
        otherwise returns figures."""
        self.stop()
        if self.errors:
            raise self.errors[0]
        self.settle(nodes)
        until(lambda: self._count(self.clients[0], "get"), "a read of the counter")
        check_counter(self.counts)
        for key in self.keys:
            until(
                lambda key=key: (
                    (value := self._request(self.clients[0], "get", key)) not in (REFUSED, UNKNOWN)
                    and not expires(value)
                ),
                key + " can be read, and has expired",
            )
            check([op for op in self.ops + self.unknown if op.parts[0][1] == key], [key])
        return {"requests": len(self.ops) + len(self.counts), "unknown": len(self.unknown)}


def add_relays(test, nodes, sees):
    tls = nodes[0].site.fake_node_tls()
    relays = [Relay(node, tls, sees) for node in nodes]
    for relay in relays:
        test.addCleanup(relay.server_close)
        test.addCleanup(relay.shutdown)
    return relays


def driver_of(group):
    """The node that the group's map names as the driver of its move, or else its first one."""
    name = (read_map(group) or {}).get("move", {}).get("progress", {}).get("driver")
    return next(
        (node for node in group.nodes if node.settings["node_name"] == name), group.nodes[0]
    )


def print_figures(figures):
    print(", ".join("%d %s" % (n, what) for what, n in figures.items()), flush=True)


class Moves(BucketCase):
    def setUp(self):
        super().setUp()
        if os.environ.get("OFFSITE_S3"):
            self.start_s3(os.environ["OFFSITE_S3"])
        self.seed = SEED
        self.random = random.Random(self.seed)
        site = open_site(self)
        self.groups = [
            site.group(
                name,
                nodes=3 if MOVES else 2,
                http_threads=1,
                cluster_timeout="2s",
                memtable_bytes="64KiB",
            )
            for name in ("abc" if MOVES else "ab")
        ]
        self.nodes = [self.add_backup_dir(node) for group in self.groups for node in group.nodes]
        add_relays(self, self.nodes, self.sees)
        self.lock = threading.Lock()
        self.is_watching, self.errors, self.events, self.late = False, [], [], []
        self.figures = collections.Counter()
        self.quiet, self.doubtful, self.numbers = {}, set(), itertools.count()
        self.writer = Client(self.groups, self.random.random())
        self.addCleanup(self.writer.close)
        # Of the present move:
        self.source = self.target = self.arguments = self.command = self.tag = self.phase = None
        self.faults, self.pool, self.pauses = [], [], []
        self.addCleanup(self.end_pauses)

    # Quiet keys

    def write_quiet(self, key, value):
        """A refusal changes nothing, and after an unknown outcome the key is no longer checked. The
        value None deletes it. Keys that end with 0 get a time to live."""
        query = "ttl=%d" % LASTING_S if value and key.endswith("0") else ""
        for _ in range(2 * len(self.groups)):
            result = self.writer.http("PUT" if value else "DELETE", key, value, query)
            if result is not REFUSED:
                self.quiet[key] = value
                self.doubtful |= {key} if result is UNKNOWN else set()
                return

    def add_quiet(self):
        self.pool.append("quiet/{%s}%d" % (self.tag, next(self.numbers)))
        self.write_quiet(self.pool[-1], "%016x" % self.random.getrandbits(64))

    def check_quiet(self):
        """Raises Violation unless an export has exactly the quiet keys. Returns its items."""
        items = export(self.groups, "quiet/")
        found = [
            (item["key"], item["value"], "expires_at" in item)
            for item in items
            if item["key"] not in self.doubtful
        ]
        wanted = sorted(
            (key, b64(value.encode()), key.endswith("0"))
            for key, value in self.quiet.items()
            if value and key not in self.doubtful
        )
        if found != wanted:
            raise Violation(
                "lost: %s; not wanted: %s" % (set(wanted) - set(found), set(found) - set(wanted))
            )
        self.figures["exports"] += 1
        return items

    # Steps

    def name_step(self, head, body):
        """Which of the STEPS this request is. Also notes the phase that a map sets."""
        line = head.partition(b"\r\n")[0].decode()
        if line.startswith("PUT"):
            self.phase = json.loads(body).get("move", {"phase": "none"})["phase"]
            return "map " + self.phase
        if "move=" not in line:
            return "given"
        if "/changes" not in line:
            return "page"
        return "frozen changes" if self.phase == "frozen" else "changes"

    def sees(self, node, head, body, hang_up):
        # After the commit, all that the groups do is to read each other's maps.
        ends = self.phase == "given" and any(step == "given" for step, _ in self.faults[:1])
        if not self.is_watching or not (
            b"move=" in head
            or head.startswith(b"PUT /admin")
            or (ends and head.startswith(b"GET /cluster/slots"))
        ):
            return True
        with self.lock:
            try:
                return self.take_step(
                    self.name_step(head, body), Request(node, head + body, hang_up)
                )
            except Exception as error:  # passes the error to the test
                self.errors.append(error)
                return True

    def take_step(self, step, request):
        """Checks the maps, changes quiet keys, and injects the next fault if this is its step.
        Returns whether the request goes on to its node."""
        # The target first: the source gives slots up before the target takes them.
        maps = read_map(self.target), read_map(self.source)
        if all(maps) and claims_of(self.target, maps[0]) & claims_of(self.source, maps[1]):
            raise Violation("two owners at %s: %s" % (step, maps))
        phase = maps[1] and maps[1].get("move", {}).get("phase")
        if maps[1] and phase in (None, "copying") and step != "given":
            self.add_quiet()
            self.write_quiet(self.pool.pop(0), None)
        if self.late and self.random.random() < 0.2:
            self.deliver(self.late.pop())
        if not self.faults or self.faults[0][0] != step:
            return True
        fault = self.faults.pop(0)[1]
        self.events.append("%s at %s" % (fault, step))
        self.figures["faults"] += 1
        if (
            step != "given"
            and not self.pauses
            and all(maps)
            and all(node.state() == "ready" for node in self.nodes)
        ):
            self.check_quiet()
        return getattr(self, fault)(request)

    # Faults. Each returns whether the request goes on to its node.

    def kill_command(self, _):
        self.command.kill()
        return True

    @staticmethod
    def deliver(request):
        with contextlib.suppress(OSError, ProtocolError), request.node.connect() as conn:
            conn.send(request.data)
            conn.response()

    def lose_response(self, request):
        self.deliver(request)
        request.hang_up()
        return False

    def deliver_late(self, request):
        self.late.append(request)
        request.hang_up()
        return False

    def abort_meanwhile(self, _):
        """The sender of the request stands still meanwhile."""
        self.is_watching = False
        with start_varve(self.groups, *self.arguments, "--abort", "--timeout=1s") as other:
            other.communicate(timeout=COMMAND_TIMEOUT_S)
        self.is_watching = True
        return True

    def pause(self, program):
        program.signal(signal.SIGSTOP)
        self.pauses.append(
            threading.Timer(self.random.choice(PAUSES_S), program.signal, [signal.SIGCONT])
        )
        self.pauses[-1].start()
        return True

    def end_pauses(self):
        while self.pauses:
            self.pauses.pop().join()

    def pause_driver(self, _):
        return self.pause(driver_of(self.source if self.phase == "given" else self.target))

    def pause_source_node(self, _):
        return self.pause(self.random.choice(self.source.nodes))

    def choose_etcd(self):
        return self.random.choice(self.source.machines + self.target.machines).member

    def pause_etcd(self, _):
        return self.pause(self.choose_etcd())

    def kill_etcd(self, _):
        self.choose_etcd().kill()  # its node starts it again
        return True

    def kill_driver(self, _):
        return self.restart([driver_of(self.source if self.phase == "given" else self.target)])

    def restart(self, nodes):
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start(wait=False)
        return True

    def kill_source_node(self, _):
        return self.restart(self.random.sample(self.source.nodes, 1))

    def kill_target_node(self, _):
        return self.restart(self.random.sample(self.target.nodes, 1))

    def kill_source(self, _):
        return self.restart(self.source.nodes)

    def kill_target(self, _):
        return self.restart(self.target.nodes)

    # Moves

    def choose_slots(self, history):
        """Chooses the next move: a slot with busy keys, and some or many of its neighbours."""
        self.tag = re.search("{(.*)}", self.random.choice(history.keys))[1]
        claims, first = settled_claims(self.groups), slot_of(self.tag)
        self.source = next(group for group in self.groups if first in claims[group.name])
        self.target = self.random.choice([g for g in self.groups if g is not self.source])
        last = first
        for _ in range(self.random.choice((0, 50, 3000))):
            first -= first - 1 in claims[self.source.name]
            last += last + 1 in claims[self.source.name]
        self.arguments = ["cluster", "move", "%d-%d" % (first, last), "--to", self.target.name]

    def run_command(self, *more):
        """Runs the command of the present move. Returns whether it has succeeded."""
        with self.lock:
            self.is_watching = True
            self.command = start_varve(self.groups, *self.arguments, *more)
        with self.command:
            try:
                _, errors = self.command.communicate(timeout=COMMAND_TIMEOUT_S)
            finally:
                self.command.kill()
        self.events.append(
            "%s: %d %s"
            % (" ".join((*self.arguments, *more)), self.command.returncode, errors.strip())
        )
        if self.errors:
            raise self.errors[0]
        self.assertIn(self.command.returncode, MOVE_EXITS, errors)
        return self.command.returncode == VarveExit.OK

    def move_and_check(self, history, faults, may_abort):
        """Repeats the command until the move has ended, while these (step, fault) strike. Then the
        target must have the slots, and all quiet keys must be there with higher revisions."""
        self.choose_slots(history)
        self.faults, self.pool, self.phase = list(faults), [], None
        for _ in range(20):
            self.add_quiet()
        before = max((self.writer.revisions[key] for key in self.pool), default=0)

        for attempt in itertools.count():
            if self.run_command():
                break
            self.assertLess(attempt, 50, "the move does not end")
            if may_abort and self.random.random() < 0.3 and self.run_command("--abort"):
                self.figures["aborts"] += 1
        with self.lock:
            self.is_watching = False
        self.end_pauses()
        while self.late:
            self.deliver(self.late.pop())
        history.settle(self.nodes)

        self.assertIn(slot_of(self.tag), settled_claims(self.groups)[self.target.name])
        for item in self.check_quiet():
            if slot_of(item["key"]) == slot_of(self.tag):
                self.assertGreater(item["revision"], before + REVISION_GAP, item)
        self.figures["moves"] += 1

    def choose_faults(self):
        """A list for each move."""
        choose, steps = self.random.choice, sum(STEPS.values(), [])
        if MOVES:
            return [
                [
                    (step, choose(choose((REQUEST_FAULTS, KILLS, SLOW_FAULTS))))
                    for step in sorted(self.random.sample(steps, 2), key=steps.index)
                ]
                for _ in range(MOVES)
            ]
        # The first move begins anew with a full copy in its target.
        return [[("map frozen", "kill_driver")]] + [
            [(choose(STEPS[phase]), choose(faults))]
            for phase in ("copying", "frozen", "given")
            for faults in (REQUEST_FAULTS, KILLS)
        ]

    def start_backed_up_writes(self, tags):
        client = Client(self.groups, self.random.random())
        self.addCleanup(client.close)

        def send(key, value):
            result = client.http("PUT" if value else "DELETE", key, value)
            return None if result is UNKNOWN else 0 if result is REFUSED else client.revisions[key]

        return BackedUpWrites(self, self.groups, send, tags, self.random.random())

    def test_moves_under_faults_lose_nothing(self):
        """Slots move between groups while clients use them. At exact steps of each move, programs
        are killed or paused, and requests are lost or late. No key may be lost or come back, no
        slot may have two owners, and the history of each key must be linearizable. The backup must
        have no gap, although its sender is killed too."""
        print("seed %d" % self.seed, flush=True)
        faults_by_move = self.choose_faults()
        try:
            start_groups(self.groups)
            urls = [group.url for group in self.groups]
            until(lambda: self.varve_succeeds("cluster", "shard", *urls), "maps")

            # A history is checked after a few moves, because the check of a long one is slow.
            firsts = range(0, len(faults_by_move), MOVES_PER_HISTORY)
            backup = self.start_backed_up_writes(sum(map(tags_of_history, firsts), []))
            for first in firsts:
                backup.busy_tags = tags_of_history(first)
                history = History(self.groups, backup.busy_tags, self.random)
                self.addCleanup(history.stop)
                for number, faults in enumerate(
                    faults_by_move[first : first + MOVES_PER_HISTORY], start=first
                ):
                    # An abort would delete the copy that the first move is meant to find.
                    self.move_and_check(history, faults, may_abort=number > 0)

                self.figures.update(history.check(self.nodes))
                print_figures(self.figures)

            figures = backup.check(RESTORES)
            print_figures(figures)
            self.assertLessEqual(figures["refused"], REFUSED_RESTORES_MAX)
        except Exception:
            print(*self.events[-30:], *(group.log_tails() for group in self.groups), sep="\n")
            raise

    def varve_succeeds(self, *args):
        with start_varve(self.groups, *args) as command:
            self.events.append(command.communicate(timeout=COMMAND_TIMEOUT_S)[1])
        return command.returncode == VarveExit.OK


class Large(unittest.TestCase):
    """All slots move from a to b."""

    VALUE_BYTES = 50000

    def setUp(self):
        site = open_site(self)
        self.a, self.b = self.groups = [
            site.group(name, nodes=nodes, http_threads=1) for name, nodes in (("a", 1), ("b", 3))
        ]
        self.on_page = lambda: None
        self.offsets = []  # for each page that was asked for, the bytes of the values before it
        (self.relay,) = add_relays(self, self.a.nodes, self.sees)
        start_groups(self.groups)

    def sees(self, _, head, *__):
        if head.startswith(b"GET /kv/range") and b"move=" in head:
            after = re.search(rb"after64=([\w-]+)", head)
            skipped = int(base64.urlsafe_b64decode(after[1] + b"==")[1:]) + 1 if after else 0
            self.offsets.append(skipped * self.VALUE_BYTES)
            self.on_page()
        return True

    def fill_a_and_shard(self, megabytes):
        """A group that has keys gets all slots. Returns the keys, in order."""
        keys = ["k%06d" % i for i in range(megabytes * 1000000 // self.VALUE_BYTES)]
        with start_varve(self.a, "import", stdin=subprocess.PIPE) as command:
            for key in keys:
                command.stdin.write(
                    '{"key":"%s","value":"%s"}\n' % (key, b64(random.randbytes(self.VALUE_BYTES)))
                )
            errors = command.communicate('{"count":%d}\n' % len(keys))[1]
        self.assertEqual(command.returncode, VarveExit.OK, errors)
        varve(self.a, "cluster", "shard", self.a.url, self.b.url)
        return keys

    def move_all_slots_to_b(self):
        """Asserts its success, and returns the command's output."""
        with start_varve(self.a, "cluster", "move", "0-%d" % (SLOTS - 1), "--to=b") as command:
            output, errors = command.communicate()
        self.assertEqual(command.returncode, VarveExit.OK, errors)
        self.assertFalse(settled_claims(self.groups)["a"])
        return output.strip()

    def test_the_next_driver_continues(self):
        """The node that copies the keys, the driver, is killed. The next one must resume from the
        saved progress, and must not miss the deletion of a key that has been copied already."""
        keys, size = self.fill_a_and_shard(MEGABYTES), MEGABYTES * 1000000
        kills, deleted = min(10, MEGABYTES // 30), []

        def sent():
            return self.relay.response_bytes

        def kill_driver_and_delete_a_copied_key():
            # The kills are spread evenly, a little late, so that each driver has saved progress.
            if len(deleted) < kills and sent() > size * (len(deleted) + 1.2) / (kills + 1):
                driver = driver_of(self.b)
                deleted.append(keys.pop(0))
                driver.kill()
                varve(self.a, "del", deleted[-1])
                driver.start(wait=False)

        self.on_page = kill_driver_and_delete_a_copied_key
        output = self.move_all_slots_to_b()

        print(
            "%s; %d kills; %d of %d MB sent" % (output, len(deleted), sent() // 1000000, MEGABYTES)
        )
        self.assertEqual(len(deleted), kills)
        self.assertEqual(varve(self.a, "ls").split(), keys)

        # A driver saves every 12 MiB, so the next one repeats at most that and a page of 4 MiB. On
        # a busy machine it is also replaced without a kill, so the limit is for each attempt.
        repeated_max = 18000000
        repeated = [old - new for old, new in zip(self.offsets, self.offsets[1:]) if new <= old]
        self.assertLess(max(repeated), repeated_max)
        self.assertLess(sent(), size + len(repeated) * repeated_max)

    def overwrite_until(self, is_over, keys, last_counts):
        """Puts the keys in turn, with values that begin with a count. Notes that of each key's last
        write, unless its outcome is unknown. Returns the last count."""
        padding = random.randbytes(self.VALUE_BYTES)
        with self.a.nodes[0].connect() as conn:
            for count, key in enumerate(itertools.cycle(keys)):
                answer = conn.request("PUT", "/raw/" + key, b"%d " % count + padding, [RAW_FIELD])
                if answer.status == 200:
                    last_counts[key] = count
                elif answer.json()["code"] != "slot_moving":
                    last_counts.pop(key, None)
                if is_over.is_set():
                    return count

    @unittest.skipIf(budget_choose(True, True, False) and not MOVES, "takes all processors")
    def test_a_move_ends_and_loses_no_write_while_writers_outrun_its_copy(self):
        keys, last_counts, is_over = self.fill_a_and_shard(MEGABYTES // 10), {}, threading.Event()
        clients = 16  # each has its own keys

        with concurrent.futures.ThreadPoolExecutor(clients) as pool:
            writers = [
                pool.submit(self.overwrite_until, is_over, keys[i::clients], last_counts)
                for i in range(clients)
            ]
            try:
                output = self.move_all_slots_to_b()
            finally:
                is_over.set()

        print("%s; %d writes meanwhile" % (output, sum(writer.result() for writer in writers)))
        for key, count in last_counts.items():
            value = self.b.nodes[0].request("GET", "/raw/" + key).body
            self.assertTrue(value.startswith(b"%d " % count), key)
