"""Records a history at the nodes of a cluster, and checks it.

The clients of history.py send their requests to both ports, two clients at each node. Here they
also write values that expire. Further clients increment counters, write keys that must stay, and
write large values. A subscriber moves from node to node. All of them pause between requests.

A write of unknown outcome may take effect until its node has completed a later request.
"""

import bisect
import collections
import contextlib
import hashlib
import itertools
import random
import threading
import time

import history
from harness import until
from history import RAW_FIELD, pad, read_page, read_put
from http_client import ProtocolError, make_request
from linear import INFINITE, Op, TooManyOrders, Violation, check, expires
from stream import Subscriber, check_stream

CLIENTS_PER_NODE = 2
PAUSE_S = 0.08  # on average
COUNTERS = 2
EXPIRING_SHARE = 0.12  # of a Client's requests; these write a value with a short time to live
LASTING_S = 86400  # a time to live that outlasts the test, but not a wrong clock
EARLY_S_MAX = 30  # a write may count from an old log time if its machine has been suspended
BALLAST_KEYS = 60
LARGE_KEYS, LARGE_BYTES = 3, (60000, 300000)
REFUSALS = history.REFUSALS | history.FAULT_REFUSALS | {"no_quorum"}
RESP_REFUSALS = (
    *history.RESP_REFUSALS,
    "TRYAGAIN",
    "ERR no space",
    "ERR damaged data",
    "ERR the store is closed",
    "ERR the command was canceled",
    "ERR input/output",
    "ERR out of file descriptors",
)
RESP_UNKNOWN = "ERR the write may or may not have happened"
REFUSED = object()

# One request to a counter. `adds` tells an increment from a read, and `value` is None if the
# outcome is unknown.
Count = collections.namedtuple("Count", "begin end adds value")
Kept = collections.namedtuple("Kept", "revision sent_s")  # `sent_s` is a wall-clock time


class AnyNode:
    """Stands for a daemon, and uses the nodes in turn."""

    def __init__(self, nodes):
        self.turns = itertools.cycle(nodes)

    def connect(self):
        return next(self.turns).connect()

    def request(self, method, target):
        return until(
            lambda: try_request(next(self.turns), method, target), "a response to " + target
        )


def try_request(node, method, target, body=None, headers=()):
    """The response, or None if the node is down or cannot serve the request now."""
    try:
        answer = node.request(method, target, body, headers)
    except (OSError, ProtocolError):
        return None
    is_refused = answer.status >= 429 and answer.json()["code"] in REFUSALS | {"outcome_unknown"}
    return None if is_refused else answer


class RoamingSubscriber(Subscriber):
    """Changes its node now and then. It gives up its position only if no node has that, which
    happens after each has fetched a new store."""

    def __init__(self, run):
        self.refused = collections.Counter()
        super().__init__(run, history.unpad)

    def lose_position(self, code):
        if code == "history_changed":
            raise AssertionError("the history of a cluster has changed")
        self.refused[self.position] += 1
        if self.refused[self.position] > 2 * len(self.run.nodes):
            self.position = None

    def wants_to_leave(self):
        return self.is_stopping or self.run.random.random() < 0.02

    def _stream(self):
        time.sleep(PAUSE_S)
        super()._stream()


class Client(history.Client):
    def __init__(self, run, number, seed):
        super().__init__(run, number, seed)
        self.node = run.node_of(number)

    def _one(self):
        self.run.pause(self.random)
        super()._one()

    def _connect(self):
        try:
            self.connection = self.node.connect()
        except OSError:
            self.connection = None

    def _connect_resp(self):
        return self.node.resp()

    def _command_failed(self, op, reply):
        if str(reply) == RESP_UNKNOWN:
            op.end = INFINITE
            self.run.unknown.append((op, 0))
        elif not str(reply).startswith(RESP_REFUSALS):
            raise reply

    def _brief(self):
        """Returns (key, value, time to live in milliseconds)."""
        return self._key(), "brief." + self._value(), self.random.choice((1, 20, 100, 500))

    def _draw(self):
        if self.random.random() > EXPIRING_SHARE:
            return super()._draw()
        key, value, ttl_ms = self._brief()
        condition, headers = self.random.choice(((None, ()), self._condition(key)))
        request = make_request(
            "PUT", "/kv/%s?ttl_ms=%d" % (key, ttl_ms), pad(value), [RAW_FIELD, *headers]
        )
        return [("put", key, value)], condition, request, read_put

    def _draw_command(self):
        if self.random.random() > EXPIRING_SHARE:
            return super()._draw_command()
        key, value, ttl_ms = self._brief()
        return [("get", key), ("put", key, value)], [("set", key, pad(value), "px", ttl_ms, "get")]


def count_by_http(conn, key, adds):
    """Returns the counter's value, REFUSED, or None if the outcome is unknown."""
    op = (
        {"op": "add", "key": key, "ttl": LASTING_S}
        if adds
        else {"op": "get", "key": key, "encoding": "utf8"}
    )
    answer = conn.request("POST", "/kv/batch", {"ops": [op]})
    if answer.json().get("code") in REFUSALS | {"outcome_unknown"}:
        return REFUSED if answer.json()["code"] in REFUSALS else None
    history.expect(answer, 200)
    return int(answer.json()["results"][0].get("value", 0))


def count_by_resp(conn, key, adds):
    """A lone INCR is a sum, which the applier makes. After MULTI it is a read and a write."""
    if adds and random.random() < 0.3:
        reply = conn.pipeline([("multi",), ("incr", key), ("exec",)])[-1]
        reply = reply[0] if isinstance(reply, list) else reply
    else:
        (reply,) = conn.pipeline([("incr" if adds else "get", key)])
    if str(reply) == RESP_UNKNOWN:
        return None
    return REFUSED if str(reply).startswith((*RESP_REFUSALS, "EXECABORT")) else int(reply or 0)


class Run(history.Run):
    """One history. Its clients work from its creation until finish()."""

    def __init__(self, nodes, name, seed):
        super().__init__(AnyNode(nodes), name, INFINITE)
        self.nodes, self.random = nodes, random.Random(seed)
        self.refusals, self.resp_port = REFUSALS, True
        self.counts = {"%s-count/%d" % (name, i): [] for i in range(COUNTERS)}
        self.kept = {}  # key: Kept
        self.subscriber = RoamingSubscriber(self)
        works = [
            Client(self, number, self.random.random()).work
            for number in range(CLIENTS_PER_NODE * len(nodes))
        ]
        works += [lambda node=node: self._repeat(self._count, node, 2) for node in nodes]
        works += [lambda node=node: self._repeat(self._keep, node, 3) for node in nodes]
        works += [lambda node=node: self._repeat(self._upload, node, 12) for node in 2 * nodes]
        self.threads = [threading.Thread(target=work, daemon=True) for work in works]
        for thread in self.threads:
            thread.start()

    def node_of(self, client):
        return self.nodes[client % len(self.nodes)]

    def pause(self, source, times=1):
        time.sleep(source.uniform(0, 2 * times * PAUSE_S))

    def _repeat(self, step, node, pauses):
        """Calls `step(node)` until the run stops, on average every `pauses` times PAUSE_S."""
        try:
            while self.claim():
                self.pause(self.random, pauses)
                step(node)
        except Exception as error:  # passes the error to the test
            self.errors.append(error)

    def _count(self, node):
        key, adds = self.random.choice(list(self.counts)), self.random.random() < 0.7
        connect, ask = self.random.choice(
            [(node.connect, count_by_http), (node.resp, count_by_resp)]
        )
        begin, value = None, None
        with contextlib.suppress(OSError, ProtocolError), connect() as conn:
            begin = time.monotonic_ns()
            value = ask(conn, key, adds)
        if begin and value is not REFUSED and (adds or value is not None):
            self.counts[key].append(Count(begin, time.monotonic_ns(), adds, value))

    def _keep(self, node):
        """Writes a key that must stay, or ballast, which makes tables."""
        ttl = self.random.choice(("", "?ttl=%d" % LASTING_S, "?ttl_ms=%d000" % LASTING_S))
        if self.random.random() < 0.5:
            size = self.random.randrange(8000)
            try_request(
                node,
                "PUT",
                "/kv/ballast/%d%s" % (self.random.randrange(BALLAST_KEYS), ttl),
                self.random.randbytes(size),
                [RAW_FIELD],
            )
            return
        key = "kept/%s/%016x" % (self.name, self.random.getrandbits(64))
        sent_s = time.time()
        if answer := try_request(node, "PUT", "/kv/" + key + ttl, b"", [RAW_FIELD]):
            self.kept[key] = Kept(read_put(answer)[1], sent_s)

    def _upload(self, node):
        """Writes a value that travels in parts, and reads one. Each ends with its own hash."""
        data = self.random.randbytes(self.random.randrange(*LARGE_BYTES))
        data += self.random.choice((b"", bytes(len(data))))  # half of them are compressed
        try_request(
            node,
            "PUT",
            "/kv/large/%d" % self.random.randrange(LARGE_KEYS),
            data + hashlib.sha256(data).digest(),
            [RAW_FIELD],
        )
        answer = try_request(node, "GET", "/raw/large/%d" % self.random.randrange(LARGE_KEYS))
        if (
            answer
            and answer.status == 200
            and hashlib.sha256(answer.body[:-32]).digest() != answer.body[-32:]
        ):
            raise Violation("a large value was put together wrongly")

    def stop(self):
        self.count = 0
        self.subscriber.is_stopping = True

    def finish(self):
        """Call it when all faults have ended. Reads the final state at each node."""
        self.stop()
        for thread in (*self.threads, self.subscriber.thread):
            thread.join()
        if self.errors:
            raise self.errors[0]
        for node in self.nodes:  # settles the writes of unknown outcome
            until(lambda node=node: try_request(node, "GET", "/kv/none"), "a read at " + node.url)
        for number, node in enumerate(self.nodes):
            until(lambda number=number: self._read_all(number), "all is expired at " + node.url)
        for key, counts in self.counts.items():
            begin, answer = time.monotonic_ns(), self.daemon.request("GET", "/kv/%s?raw" % key)
            value = 0 if answer.status == 404 else int(answer.body)
            counts.append(Count(begin, time.monotonic_ns(), False, value))
        self.subscriber.catch_up(self.ops[-1].outcome[1])

    def _read_all(self, client):
        """Adds a read of all keys to the history. True if no value that expires is left."""
        op = Op([("get", key) for key in self.keys], time.monotonic_ns(), 0, client=client)
        answer = try_request(self.node_of(client), "GET", "/kv/range?prefix=%s/" % self.name)
        if not answer:
            return False
        op.end, op.outcome = time.monotonic_ns(), read_page(answer, self.keys)
        self.ops.append(op)
        return not any(expires(result[1]) for result in op.outcome[2] if result[0] == "value")

    def settled(self):
        """The history, in which each write of unknown outcome has an end."""
        ops = sorted(self.ops, key=lambda op: op.begin)
        unknown = [op for op, _ in self.unanswered + self.unknown if op.writes()]
        for op in unknown:
            # The client sends one request at a time, so its next one began after this one failed.
            op.end = next(
                later.end
                for later in ops
                if later.begin > op.begin and (later.client == op.client or later is ops[-1])
            )
        return sorted(ops + unknown, key=lambda op: op.begin)

    def check(self, order):
        """Raises Violation, or returns figures. `order` is the Order of the cluster."""
        ops = self.settled()
        figures = collections.Counter(
            requests=len(ops),
            commands=sum(op.is_command for op in ops),
            unknown=sum(op.outcome is None for op in ops),
            followed=len(self.subscriber.commits),
            snapshots=sum(commit.is_snapshot for commit in self.subscriber.commits),
            counted=sum(map(len, self.counts.values())),
            kept=len(self.kept),
        )
        for counts in self.counts.values():
            check_counter(counts)
        order.check(ops)
        check_stream(ops, self.subscriber.commits)
        try:
            check(ops, self.keys)
        except TooManyOrders:
            figures["given up by the search"] += 1
        return figures


def check_counter(counts):
    """Raises Violation unless some order of these increments and reads explains their values."""
    known = [count for count in counts if count.value is not None]
    made = sorted(count.value for count in known if count.adds)
    unknown = sorted(count.begin for count in counts if count.value is None)
    if len(set(made)) < len(made):
        raise Violation("two increments have the same result: %s" % made)
    for count in known:
        for other in known:
            if other.end < count.begin and other.value > count.value - count.adds:
                raise Violation("a counter went back: %s after %s" % (count, other))
        if count.value - bisect.bisect(made, count.value) > bisect.bisect(unknown, count.end):
            raise Violation("more than was added: %s" % (count,))


def read_store(node):
    """{key: item}, with values, revisions and expiries, or None if the node cannot tell now."""
    items, target = {}, "/kv/range?limit=1000"
    while answer := try_request(node, "GET", target):
        page = answer.json()
        items |= {item["key"]: item for item in page["items"]}
        if not page["truncated"]:
            return items
        target = "/kv/range?limit=1000&cursor=" + page["next_cursor"]
    return None


def check_expiries(items, kept):
    """The `kept` keys that expire have one time to live. So a later one must not expire sooner.
    None may expire much sooner than the test's clock says, as after a jump of log time."""
    expiries = [
        (items[key].get("expires_at_ms", 1000 * items[key]["expires_at"]), key)
        for key in sorted(kept, key=kept.get)
        if "expires_at" in items[key]
    ]
    for earlier, later in itertools.pairwise(expiries):
        if later[0] < earlier[0]:
            raise Violation("a key expires early: %s after %s" % (later, earlier))
    for expires_ms, key in expiries:
        early_s = kept[key].sent_s + LASTING_S - expires_ms / 1000
        if early_s > EARLY_S_MAX:
            raise Violation("a key expires %.0f s early: %s" % (early_s, key))


def check_stores(nodes, kept):
    """Raises Violation unless all stores are equal and have the `kept` keys. Nobody may write.
    After clocks were set, nodes need a moment to agree on the wall-clock time of an expiry."""
    differences = []

    def are_equal():
        first, *others = (until(lambda node=node: read_store(node), "a scan") for node in nodes)
        lost = [key for key in kept if first.get(key, {}).get("revision") != kept[key].revision]
        if lost:
            raise Violation("acknowledged writes are lost, or have expired early: %s" % lost[:10])
        differences[:] = [
            (first.get(key), other.get(key))
            for other in others
            for key in first.keys() | other.keys()
            if first.get(key) != other.get(key)
        ]
        if differences:
            time.sleep(1)
        else:
            check_expiries(first, kept)
        return not differences

    try:
        until(are_equal, "equal stores")
    except AssertionError as error:
        raise Violation(
            "%s: %d differences: %.2000s" % (error, len(differences), differences[:3])
        ) from None
