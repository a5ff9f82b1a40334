"""Slots move while clients use them, whatever happens to the command and to the nodes.

The maps name a relay in front of each node, which sees each request of `varve cluster move` before
the node does. So a fault strikes at an exact step. At each step the test also writes and deletes
*quiet* keys in the moving slots, which nobody else touches, and an export must show just those.
Meanwhile clients use a few *busy* keys on both ports, and the history of each must be linearizable.

By default the command and the nodes are struck in each phase. MOVES or VARVE_BUDGET=long asks for a
number of moves with random faults.
"""

import collections
import contextlib
import itertools
import json
import os
import random
import re
import socket
import socketserver
import threading
import time
import unittest

from groups import (COMMAND_TIMEOUT_S, claims_of, export, read_map, settled_claims, slot_of,
                    start_groups, start_varve, urls_of)
from harness import ProtocolError, b64, budget_choose, until
from history import RAW
from linear import ABSENT, INFINITE, Op, Violation, check, expires
from machines import Site
from resp import ReplyError
from workload import (LASTING_S, REFUSALS, RESP_REFUSALS, RESP_UNKNOWN, Count, check_counter,
                      served)

MOVES = int(os.environ.get("MOVES") or budget_choose(0, 0, 100))
MOVES_PER_HISTORY = 10
CLIENTS, BUSY_KEYS, PAUSE_S = 6, 4, 0.03
# The command's requests, by the phase that the source is in when they arrive.
STEPS = {"copying": ["map importing", "list", "page", "changes", "batch", "map frozen"],
         "frozen": ["frozen changes", "frozen batch", "map given"],
         "given": ["given list", "given batch", "map none"], "none": ["map copying"]}
COMMAND_FAULTS = ["kill", "lose_response", "deliver_late", "overtake", "abort_meanwhile"]
NODE_FAULTS = ["kill_source_node", "kill_target_node", "kill_source", "kill_target"]
KINDS = ["get"] * 5 + ["put", "put", "delete", "brief", "incr"]
REFUSED, UNKNOWN = object(), object()


class Relay(socketserver.ThreadingTCPServer):
    """Passes requests on to a node. `sees(head, body, hang_up)` returns False to drop one."""

    daemon_threads, block_on_close, allow_reuse_address = True, False, True

    def __init__(self, node, sees):
        super().__init__(("127.0.0.1", 0), None)
        self.node, self.sees = node, sees
        node.settings["peer_url"] = "http://127.0.0.1:%d" % self.server_address[1]
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def finish_request(self, request, _):
        request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError), request.makefile("rb") as source, \
                self.node.connect() as node:
            threading.Thread(target=self.respond, args=(node.socket, request), daemon=True).start()
            while head := b"".join(itertools.takewhile(bytes.strip, source)):
                size = re.search(rb"Content-Length: (\d+)", head)
                body = source.read(int(size[1]) if size else 0)
                if self.sees(self.node, head + b"\r\n", body, lambda: self.hang_up(request)):
                    node.send(head + b"\r\n" + body)
            self.hang_up(node.socket)

    def respond(self, source, target):
        with contextlib.suppress(OSError):
            while piece := source.recv(1 << 16):
                target.sendall(piece)
        self.hang_up(target)

    @staticmethod
    def hang_up(connection):
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


class Client:
    """Sends each request to any node of the group that was last named for its key."""

    def __init__(self, groups, seed):
        self.groups, self.random = {group.name: group for group in groups}, random.Random(seed)
        self.by_port = {node.resp_port: group for group in groups for node in group.nodes}
        self.owners = collections.defaultdict(lambda: groups[0])
        self.revisions = collections.Counter()

    def _call(self, key, connect, send):
        try:
            conn = connect(self.random.choice(self.owners[key].nodes))
        except OSError:
            return REFUSED
        try:
            with conn:
                return send(conn)
        except (OSError, ProtocolError):
            return UNKNOWN

    def http(self, method, key, value=None, query=""):
        """Returns REFUSED, UNKNOWN, or for a GET the value or None."""
        target = "/kv/%s?%s" % (key.replace("{", "%7B").replace("}", "%7D"),
                                "raw" if method == "GET" else query)
        answer = self._call(key, lambda node: node.connect(), lambda conn: conn.request(
            method, target, value, [RAW] if value else []))
        if answer in (REFUSED, UNKNOWN):
            return answer
        if answer.status in (200, 204):
            revision = int(answer.header("X-Varve-Revision"))
            if revision < self.revisions[key] and method != "GET":
                raise Violation("%s: revision %d after %d" % (key, revision, self.revisions[key]))
            self.revisions[key] = max(self.revisions[key], revision)
            return answer.body.decode() if method == "GET" else None
        code = answer.json()["code"]
        if code == "wrong_group":
            self.owners[key] = self.groups[answer.json()["group"]]
        elif code not in REFUSALS | {"not_found", "outcome_unknown", "slot_moving",
                                      "group_unavailable"}:
            raise AssertionError(answer)
        return {"not_found": None, "outcome_unknown": UNKNOWN}.get(code, REFUSED)

    def resp(self, name, key, *more):
        reply = self._call(key, lambda node: node.resp(),
                           lambda conn: conn.pipeline([(name, key, *more)])[0])
        if not isinstance(reply, ReplyError):
            return reply.decode() if isinstance(reply, bytes) else reply
        if str(reply).startswith("MOVED"):
            self.owners[key] = self.by_port[int(str(reply).rpartition(":")[2])]
        elif not str(reply).startswith((*RESP_REFUSALS, RESP_UNKNOWN)):
            raise reply
        return UNKNOWN if str(reply) == RESP_UNKNOWN else REFUSED


class History:
    """Clients that read, write and delete the busy keys, and increment a counter."""

    def __init__(self, groups, name, source):
        # Few slots, so that each move takes many of the requests with it.
        self.keys = ["busy/{%s-%d}%d" % (name, i % 2, i) for i in range(BUSY_KEYS)]
        self.counter = "busy/{%s-0}counter" % name
        self.ops, self.unknown, self.counts, self.errors = [], [], [], []
        self.values, self.is_over = itertools.count(), False
        self.clients = [Client(groups, source.random()) for _ in range(CLIENTS)]
        self.threads = [threading.Thread(target=self._work, args=(client,), daemon=True)
                        for client in self.clients]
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
            self.counts.append(Count(begin, time.monotonic_ns(), name == "incr",
                                     None if value is UNKNOWN else int(value or 0)))
        return value not in (REFUSED, UNKNOWN)

    def _request(self, client, kind, key):
        """Keys get new revisions when they move, so the history has none."""
        value, ttl_ms = "%s.%d" % (kind, next(self.values)), client.random.choice((20, 200, 900))
        part = (kind, key) if kind in ("get", "delete") else ("put", key, value)
        op = Op([part], time.monotonic_ns(), INFINITE, client=self.clients.index(client),
                is_command=True)
        if client.random.random() < 0.5:
            result = client.http(part[0].upper(), *part[1:], **(
                {"query": "ttl_ms=%d" % ttl_ms} if kind == "brief" else {}))
        else:
            result = client.resp({"put": "set", "delete": "del"}.get(part[0], "get"), *part[1:],
                                 *(("px", ttl_ms) if kind == "brief" else ()))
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
            until(lambda node=node: served(node, "GET", "/cluster/slots"), "a read at " + node.url)
        for op in unknown:
            op.end = time.monotonic_ns()

    def stop(self):
        self.is_over = True
        for thread in self.threads:
            thread.join()

    def check(self, nodes):
        self.stop()
        if self.errors:
            raise self.errors[0]
        self.settle(nodes)
        until(lambda: self._count(self.clients[0], "get"), "a read of the counter")
        check_counter(self.counts)
        for key in self.keys:
            until(lambda key=key: (value := self._request(self.clients[0], "get", key)) not in
                  (REFUSED, UNKNOWN) and not expires(value), key + " can be read, and has expired")
            check([op for op in self.ops + self.unknown if op.parts[0][1] == key], [key])
        return {"requests": len(self.ops) + len(self.counts), "unknown": len(self.unknown)}


class Moves(unittest.TestCase):
    def setUp(self):
        self.seed = int(os.environ.get("VARVE_SEED") or random.SystemRandom().getrandbits(32))
        self.random = random.Random(self.seed)
        site = Site(isolates=False)
        self.addCleanup(site.close)
        self.groups = [site.group(name, nodes=3 if MOVES else 2, members=1, http_threads=1,
                                  cluster_timeout_ms="2s", memtable_bytes="64KiB")
                       for name in ("abc" if MOVES else "ab")]
        self.nodes = [node for group in self.groups for node in group.nodes]
        for node in self.nodes:
            relay = Relay(node, self.sees)
            self.addCleanup(relay.server_close)
            self.addCleanup(relay.shutdown)
        self.url = ",".join(map(urls_of, self.groups))
        self.lock = threading.Lock()
        self.is_watching, self.errors, self.events, self.late = False, [], [], []
        self.figures = collections.Counter()
        self.quiet, self.doubtful, self.numbers = {}, set(), itertools.count()
        self.writer = Client(self.groups, self.random.random())
        # Of the present move:
        self.source = self.target = self.arguments = self.command = self.tag = self.phase = None
        self.faults, self.pool = [], []

    # Quiet keys

    def write_quiet(self, key, value):
        """A refusal changes nothing, and after an unknown outcome the key is no longer checked."""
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
        items = export(self.url, "quiet/")
        found = [(item["key"], item["value"], "expires_at" in item) for item in items
                 if item["key"] not in self.doubtful]
        wanted = sorted((key, b64(value.encode()), key.endswith("0"))
                        for key, value in self.quiet.items() if value and key not in self.doubtful)
        if found != wanted:
            raise Violation("lost: %s; not wanted: %s" % (set(wanted) - set(found),
                                                          set(found) - set(wanted)))
        self.figures["exports"] += 1
        return items

    # Steps

    def name_step(self, head, body):
        line = head.partition(b"\r\n")[0].decode()
        if line.startswith("PUT /admin/cluster/slots"):
            ending = {"phase": "thawed" if self.phase == "frozen" else "none"}
            self.phase = json.loads(body).get("move", ending)["phase"]
            return "map " + self.phase
        if "move=" not in line:
            return None
        kind = ("batch" if "/batch" in line else "changes" if "/changes" in line else
                "list" if "keys_only" in line else "page")
        return "%s %s" % (self.phase, kind) if self.phase in ("frozen", "given") else kind

    def sees(self, node, head, body, hang_up):
        if not self.is_watching or not (b"move=" in head or head.startswith(b"PUT")):
            return True
        with self.lock:
            try:
                return self.take_step(self.name_step(head, body), (node, head + body, hang_up))
            except Exception as error:  # passes the error to the test
                self.errors.append(error)
                return True

    def take_step(self, step, request):
        # The target first: the source gives slots up before the target takes them.
        maps = read_map(self.target), read_map(self.source)
        if all(maps) and claims_of(self.target, maps[0]) & claims_of(self.source, maps[1]):
            raise Violation("two owners at %s: %s" % (step, maps))
        phase = maps[1] and maps[1].get("move", {}).get("phase")
        if maps[1] and phase in (None, "copying"):
            self.add_quiet()
            self.write_quiet(self.pool.pop(0), None)
        if step == "map none" and phase == "given":
            left = served(request[0], "GET", "/kv/range?move=" + maps[1]["move"]["id"])
            self.assertFalse(left and left.json()["items"], "the source keeps keys")
        if self.late and self.random.random() < 0.2:
            self.deliver(self.late.pop())
        if not self.faults or self.faults[0][0] != step:
            return True
        fault = self.faults.pop(0)[1]
        self.events.append("%s at %s" % (fault, step))
        self.figures["faults"] += 1
        if all(maps) and all(node.state() == "ready" for node in self.nodes):
            self.check_quiet()
        return getattr(self, fault)(request)

    # Faults. Each returns whether the request goes on to its node.

    def kill(self, _):
        self.command.kill()
        return False

    @staticmethod
    def deliver(request):
        with contextlib.suppress(OSError, ProtocolError), request[0].connect() as conn:
            conn.send(request[1])
            conn.response()

    def lose_response(self, request):
        self.deliver(request)
        request[2]()
        return False

    def deliver_late(self, request):
        self.late.append(request)
        request[2]()
        return False

    def overtake(self, _, *more):
        """Another command runs from start to end, while the first one stands still."""
        self.is_watching = False
        with start_varve(self.url, *self.arguments, *more) as other:
            other.communicate(timeout=COMMAND_TIMEOUT_S)
        self.is_watching = True
        return True

    def abort_meanwhile(self, request):
        return self.overtake(request, "--abort")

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
        with self.lock:
            self.phase, self.is_watching = None, not more
            self.command = start_varve(self.url, *self.arguments, *more)
        with self.command:
            try:
                _, errors = self.command.communicate(timeout=COMMAND_TIMEOUT_S)
            finally:
                self.command.kill()
        with self.lock:
            self.is_watching = False
        self.events.append("%s: %d %s" % (" ".join((*self.arguments, *more)),
                                          self.command.returncode, errors.strip()))
        if self.errors:
            raise self.errors[0]
        self.assertIn(self.command.returncode, (0, 3, 4, 5, 6, -9), errors)
        return self.command.returncode == 0

    def move(self, history, faults, may_abort):
        self.choose_slots(history)
        self.faults, self.pool = list(faults), []
        for _ in range(20):
            self.add_quiet()
        before = max((self.writer.revisions[key] for key in self.pool), default=0)
        for attempt in itertools.count():
            if self.run_command():
                break
            self.assertLess(attempt, 50, "the move does not end")
            history.settle(self.nodes)
            if may_abort and self.random.random() < 0.3 and self.run_command("--abort"):
                self.figures["aborts"] += 1
        while self.late:
            self.deliver(self.late.pop())
        history.settle(self.nodes)
        self.assertIn(slot_of(self.tag), settled_claims(self.groups)[self.target.name])
        for item in self.check_quiet():
            if slot_of(item["key"]) == slot_of(self.tag):
                self.assertGreater(item["revision"], before + (1 << 32), item)
        self.figures["moves"] += 1

    def choose_faults(self):
        """A list for each move."""
        choose, steps = self.random.choice, sum(STEPS.values(), [])
        if MOVES:
            return [[(step, choose(choose((COMMAND_FAULTS, NODE_FAULTS))))
                     for step in sorted(self.random.sample(steps, 2), key=steps.index)]
                    for _ in range(MOVES)]
        # The first move begins anew with a full copy in its target.
        return [[("map frozen", "kill")]] + [
            [(choose(STEPS[phase]), choose(faults))] for phase in ("copying", "frozen", "given")
            for faults in (COMMAND_FAULTS, NODE_FAULTS)]

    def test_moves_under_faults_lose_nothing(self):
        print("seed %d" % self.seed, flush=True)
        faults = self.choose_faults()
        try:
            start_groups(self.groups)
            until(lambda: self.attempt("cluster", "shard", *map(urls_of, self.groups)), "maps")
            for first in range(0, len(faults), MOVES_PER_HISTORY):
                history = History(self.groups, "h%d" % first, self.random)
                self.addCleanup(history.stop)
                for number, some in enumerate(faults[first:first + MOVES_PER_HISTORY], first):
                    self.move(history, some, number > 0)
                self.figures.update(history.check(self.nodes))
                print(", ".join("%d %s" % (n, what) for what, n in self.figures.items()),
                      flush=True)
        except Exception:
            print(*self.events[-30:], *(group.log_tails() for group in self.groups), sep="\n")
            raise

    def attempt(self, *args):
        with start_varve(self.url, *args) as command:
            self.events.append(command.communicate(timeout=COMMAND_TIMEOUT_S)[1])
        return command.returncode == 0
