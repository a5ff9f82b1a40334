"""Records histories of concurrent requests to the real daemon, which linear.py checks.

Several clients, each a thread with its own connection, send requests for a few keys. Meanwhile the
daemon is killed and restarted, or disturbed by nemesis.py.

A request without a response may have taken effect until its process ended, but not later. A request
with the error `outcome_unknown` may take effect until the next process is ready. Requests that were
refused without effect are not in the history, so a read of such a value is a violation.

If the daemon has a `resp_port`, some reads, writes and transactions are commands there.

A subscriber records the changes of the same keys, which stream.py checks.
"""

import base64
import collections
import json
import random
import threading
import time

from harness import b64, percent
from http_client import ProtocolError, make_request
from linear import ABSENT, INFINITE, UNCHANGED, Op, delete_range
from nemesis import STALL_S, Nemesis
from resp import ReplyError, Resp
from stream import Subscriber

KEYS = 4  # so few that requests often conflict
FAULT_KEYS = (4, 20, 100)  # with more keys, reads find fewer of them in a memtable
CLIENTS = 8
FILLERS = 6
FILL_KEYS, FILL_BATCH, FILL_BYTES = 2000, 16, 4000
RECENT = 6  # number of revisions of a key that a client remembers, most of them outdated
RAW_FIELD = ("Content-Type", "application/octet-stream")
RETRY_S = 0.01
RESP_REFUSALS = ("LOADING", "BUSY", "OOM", "EXECABORT", "ERR max number of clients")
HANG_S = 50  # shorter than the timeout of the clients
HISTORY_S = 600  # a limit in case all requests are refused
# Error codes after which the request had no effect. The second set only occurs with injected
# faults.
REFUSALS = {"busy", "recovering", "draining", "out_of_memory", "too_many_connections"}
FAULT_REFUSALS = {"io_error", "corruption", "out_of_files", "read_only", "no_space"}


class Run:
    """State that is shared by the clients of a history."""

    def __init__(self, daemon, name, count, keys=KEYS, switches=None):
        self.daemon = daemon
        self.name = name
        self.switches = switches
        self.refusals = REFUSALS | FAULT_REFUSALS if switches else REFUSALS
        self.value_bytes = 3000 if switches else 0  # a maximum; large values cause many flushes
        self.begin = time.monotonic()
        self.sent = 0
        self.asked = 0  # time of the last request to /health
        self.told = 0  # time when /health last reported a problem
        self.waiting = {}  # client: since when it waits for the response to a write
        self.events = []  # (time, action) of the nemesis
        self.keys = ["%s/%02d" % (name, number) for number in range(keys)]
        self.count = count
        self.lock = threading.Lock()
        self.started = 0
        self.ops = []
        self.unanswered = []  # (op, generation of the process that received it)
        self.unknown = []  # the same for requests with the error outcome_unknown
        self.errors = []
        self.generation = 0  # counts the daemon's processes
        self.resp_port = getattr(daemon, "resp_port", None)
        self.ended_at = []  # when each process had ended
        self.ready_at = []  # when the next process was ready

    def claim(self):
        """Returns the number of the next request, or None after the last one."""
        with self.lock:
            if self.errors or self.started >= self.count:
                return None
            self.started += 1
            return self.started

    def give_back(self):
        """Undoes `claim` for a request that was refused, and so is not in the history."""
        with self.lock:
            self.started -= 1

    def is_over(self):
        return bool(self.errors) or self.started >= self.count

    def progress(self):
        """The number of requests so far. After an error it is that of all requests."""
        with self.lock:
            return self.count if self.errors else self.started

    def restart(self, end):
        """Restarts the daemon. `end` is called to end the old process."""
        end()
        self.ended_at.append(time.monotonic_ns())
        self.generation += 1
        if self.switches:
            self.switches.clear()
        self.daemon.start()
        self.ready_at.append(time.monotonic_ns())

    def check_health(self):
        """Raises an error if the daemon has exited by itself, if a write waits for long while
        /health reports no problem, or if a write waits for very long."""
        if not self.daemon.alive():
            raise AssertionError("varved has exited unexpectedly")
        now = time.monotonic()
        if now - self.begin > HISTORY_S:
            raise AssertionError(
                "%d of %d requests in %d s" % (self.started, self.count, HISTORY_S)
            )

        # /health is asked only once a write has waited for a while, and then not too often.
        since = min(list(self.waiting.values()), default=now)
        if now - since < STALL_S / 4 or now - self.asked < STALL_S / 40:
            return
        self.asked = now
        health = self.daemon.request("GET", "/health")
        if health.status != 200:
            self.told = now
        if now - max(since, self.told) > STALL_S or now - since > HANG_S:
            raise AssertionError("a write has waited for %.1f s: %r" % (now - since, health))


class Filler:
    """Fills memtables with other keys all the time. So the values of the clients soon move to
    tables, and compactions never stop."""

    def __init__(self, run, seed):
        self.run = run
        self.random = random.Random(seed)

    def work(self):
        connection = None
        while not self.run.is_over():
            ops = [
                {
                    "op": "put",
                    "key": "fill/%04d" % self.random.randrange(FILL_KEYS),
                    "value": "x" * FILL_BYTES,
                    "encoding": "utf8",
                }
                for _ in range(FILL_BATCH)
            ]
            self.run.waiting[self] = time.monotonic()
            try:
                connection = connection or self.run.daemon.connect()
                if connection.request("POST", "/kv/batch?sync=false", {"ops": ops}).says_close():
                    connection = None
            except (OSError, ProtocolError):
                connection = None
            self.run.waiting.pop(self, None)
            time.sleep(self.random.choice((0, 0, 0, 0, 5 * RETRY_S)))
        if connection:
            connection.close()


class Client:
    """Sends random requests on its own connection, and records them in the history."""

    def __init__(self, run, number, seed):
        self.run = run
        self.number = number
        self.random = random.Random(seed)
        self.recent = {key: collections.deque([0], RECENT) for key in run.keys}
        self.written = 0
        self.connection = None
        self.generation = 0

    def work(self):
        try:
            while self.run.claim():
                self._one()
        except Exception as error:  # passes the error to the test through `run`
            self.run.errors.append(error)
        finally:
            self._disconnect()

    def _one(self):
        if self.run.resp_port and self.random.random() < 0.3:
            self._one_command()
            return
        parts, condition, request, read = self._draw()
        if not self.connection:
            self._connect()
        if not self.connection:
            return
        op = Op(parts, time.monotonic_ns(), INFINITE, None, condition, self.number)
        self.run.sent += 1  # an approximate number
        if op.writes():
            self.run.waiting[self.number] = time.monotonic()
        try:
            self.connection.send(request)
            answer = self.connection.response()
            op.end = time.monotonic_ns()
            if answer.says_close():
                self._disconnect()
        except (OSError, ProtocolError):
            self._disconnect()
            with self.run.lock:
                self.run.unanswered.append((op, self.generation))
            return
        finally:
            self.run.waiting.pop(self.number, None)
        code = answer.json()["code"] if answer.status in (429, 500, 503, 507) else None
        if code == "outcome_unknown":
            op.end = INFINITE
            with self.run.lock:
                self.run.unknown.append((op, self.generation))
        elif code in self.run.refusals:
            self.run.give_back()
        if code == "outcome_unknown" or code in self.run.refusals:
            time.sleep(RETRY_S)
            return
        op.outcome = read(answer)
        self._learn(op)
        self._keep(op)

    def _one_command(self):
        parts, calls = self._draw_command()
        op = Op(parts, time.monotonic_ns(), INFINITE, client=self.number, is_command=True)
        generation = None
        try:
            # A connection of its own: the other one may belong to another process.
            with self._connect_resp() as conn:
                generation = self.run.generation
                reply = conn.pipeline(calls)[-1]
        except (OSError, ProtocolError):
            if generation is not None:
                with self.run.lock:
                    self.run.unanswered.append((op, generation))
            return
        op.end = time.monotonic_ns()
        if isinstance(reply, ReplyError):
            self._command_failed(op, reply)
            return
        replies = reply if isinstance(reply, list) else [reply] * len(parts)
        op.outcome = ("done", 0, [read_reply(*pair) for pair in zip(parts, replies, strict=True)])
        self._keep(op)

    def _command_failed(self, op, reply):
        if not str(reply).startswith(RESP_REFUSALS):
            raise reply
        self.run.give_back()
        time.sleep(RETRY_S)

    def _connect_resp(self):
        return Resp(self.run.resp_port)

    def _connect(self):
        while not self.run.errors:
            try:
                self.connection = self.run.daemon.connect()
                # Read after connecting: the process that accepted has this generation or an older
                # one.
                self.generation = self.run.generation
                return
            except OSError:
                time.sleep(RETRY_S)

    def _disconnect(self):
        if self.connection:
            self.connection.close()
        self.connection = None

    def _keep(self, op):
        with self.run.lock:
            self.run.ops.append(op)

    def _learn(self, op):
        """Remembers revisions for later conditions, only those of values that this client read
        or wrote."""
        kind, *rest = op.outcome
        if kind != "done":
            return
        revision, results = rest
        for part, result in zip(op.parts, results):
            if part[0] == "put":
                self.recent[part[1]].append(revision)
            elif part[0] == "delete" or result == ABSENT:
                self.recent[part[1]].append(0)
            elif result and result[0] == "value":
                self.recent[part[1]].append(result[2])

    # Requests.

    def _draw(self):
        """Returns (parts, condition, bytes of the request, function that parses the response)."""
        # The relative frequency of each kind.
        kinds = {
            "get": 26,
            "put": 22,
            "delete": 8,
            "put_if": 12,
            "delete_if": 4,
            "get_if": 3,
            "batch": 12,
            "check": 8,
            "scan": 5,
            "delete_range": 2,
        }
        if self.run.switches:  # more requests that read before they write
            kinds |= {"get": 13, "put": 8, "put_if": 35, "check": 20}
        kind = self.random.choices(list(kinds), list(kinds.values()))[0]
        return getattr(self, "_draw_" + kind)()

    def _draw_command(self):
        """Returns (parts, commands). The reply to the last command has the results."""
        kind = self.random.choice(("mget", "getset", "single", "multi"))
        if kind == "mget":
            return [("get", key) for key in self.run.keys], [("mget", *self.run.keys)]
        if kind == "getset":
            key, value = self._key(), self._value()
            return [("get", key), ("put", key, value)], [("getset", key, pad(value))]
        parts = [self._part() for _ in range(1 if kind == "single" else self.random.randint(2, 4))]
        names = {"get": "get", "put": "set", "delete": "del"}
        calls = [(names[name], key, *map(pad, value)) for name, key, *value in parts]
        return parts, calls if kind == "single" else [("multi",), *calls, ("exec",)]

    def _part(self):
        key = self._key()
        return self.random.choice(
            (
                ("put", key, self._value()),
                ("get", key),
                ("put", key, self._value()),
                ("delete", key),
            )
        )

    def _key(self):
        return self.random.choice(self.run.keys)

    def _value(self):
        """A value that is unique in the history: CLIENT.COUNT.SIZE. `pad` gives it that size."""
        self.written += 1
        size = self.random.randint(0, self.run.value_bytes)
        return "%d.%d.%d" % (self.number, self.written, size)

    def _known(self, key):
        """The latest revision that this client knows, or an older one; 0: the key is absent."""
        if self.random.random() < 0.8:
            return self.recent[key][-1]
        return self.random.choice(self.recent[key])

    def _sync(self):
        return self.random.choice(("", "", "", "sync=true", "sync=false"))

    def _draw_get(self):
        key = self._key()
        if self.random.random() < 0.5:
            return (
                [("get", key)],
                None,
                make_request("GET", "/kv/%s?raw" % percent(key.encode())),
                read_raw,
            )
        return (
            [("get", key)],
            None,
            make_request("GET", "/kv?key=" + percent(key.encode())),
            read_json,
        )

    def _draw_get_if(self):
        key = self._key()
        known = {self._known(key), self._known(key)} - {0}
        if not known:
            return self._draw_get()
        tags = ", ".join('"%d"' % revision for revision in known)
        return (
            [("get", key)],
            ("none", known),
            make_request("GET", "/kv/%s?raw" % key, None, [("If-None-Match", tags)]),
            read_raw,
        )

    def _draw_put(self, condition=None, headers=()):
        key, value = self._key(), self._value()
        return self._put(key, value, condition, headers)

    def _put(self, key, value, condition, headers):
        query = self._sync()
        target = "/kv/%s%s" % (key, query and "?" + query)
        if self.random.random() < 0.5:
            request = make_request("PUT", target, pad(value), [RAW_FIELD, *headers])
        else:
            request = make_request("PUT", target, {"value": b64(pad(value))}, headers)
        return [("put", key, value)], condition, request, read_put

    def _draw_put_if(self):
        key = self._key()
        return self._put(key, self._value(), *self._condition(key))

    def _draw_delete(self):
        return self._delete(self._key(), None, ())

    def _draw_delete_if(self):
        key = self._key()
        return self._delete(key, *self._condition(key))

    def _delete(self, key, condition, headers):
        query = self._sync()
        request = make_request("DELETE", "/kv/%s%s" % (key, query and "?" + query), None, headers)
        return [("delete", key)], condition, request, read_delete

    def _range(self):
        """Returns (start, end) around at least one key. The end is a key, or just behind one."""
        keys = self.run.keys
        first = self.random.randrange(len(keys))
        last = min(first + self.random.choice((0, 1, 3, 30)), len(keys) - 1)
        return keys[first], self.random.choice((keys[last] + "0", *keys[last + 1 : last + 2]))

    def _draw_delete_range(self):
        start, end = self._range()
        query = "start=%s&end=%s" % (start, end)
        parts = delete_range(self.run.keys, start, end)
        if self.random.random() < 0.2:
            query, parts = "prefix=%s/" % self.run.name, [("delete", key) for key in self.run.keys]
        request = make_request("DELETE", "/kv?" + "&".join(filter(None, (query, self._sync()))))
        return parts, None, request, lambda answer: spread(read_delete(answer), [0] * len(parts))

    def _condition(self, key):
        """Returns (condition, header fields that express it)."""
        known = self._known(key)
        if self.random.random() < 0.15:
            return ("match_any",), [("If-Match", "*")]
        if known == 0:
            return ("none_any",), [("If-None-Match", "*")]
        if self.random.random() < 0.2:
            return ("none", {known}), [("If-None-Match", '"%d"' % known)]
        return ("match", {known}), [("If-Match", '"%d"' % known)]

    def _draw_batch(self, checks=0):
        parts = [
            ("check", key, self._known(key)) for key in self.random.sample(self.run.keys, checks)
        ]
        parts += [self._part() for _ in range(self.random.randint(1, 4))]
        if self.random.random() < 0.1:
            parts.append(("delete_range", *self._range()))
        self.random.shuffle(parts)
        ops, expanded, origins = [], [], []
        for index, part in enumerate(parts):
            op, own = {"op": part[0], "key": part[1]}, [part]
            if part[0] == "put":
                op["value"] = b64(pad(part[2]))
            elif part[0] == "check":
                op["revision"] = part[2]
            elif part[0] == "delete_range":
                op = {"op": part[0], "start": part[1], "end": part[2]}
                own = delete_range(self.run.keys, *part[1:])
            ops.append(op)
            expanded += own
            origins += [index] * len(own)
        query = self._sync()
        request = make_request("POST", "/kv/batch" + (query and "?" + query), {"ops": ops})
        return expanded, None, request, lambda answer: spread(read_batch(answer), origins)

    def _draw_check(self):
        return self._draw_batch(self.random.randint(1, 2))

    def _draw_scan(self):
        query = self.random.choice(("", "&reverse=true"))
        target = "/kv/range?prefix=%s/%s" % (self.run.name, query)
        keys = self.run.keys
        return (
            [("get", key) for key in keys],
            None,
            make_request("GET", target),
            lambda answer: read_page(answer, keys),
        )


def pad(value):
    """The bytes of a value, padded to the size that is the value's last number."""
    return value.encode().ljust(int(value.rpartition(".")[2]), b"~")


def unpad(data):
    value = data.rstrip(b"~").decode()
    if pad(value) != data:
        raise AssertionError("a value of %d bytes that was never written: %r" % (len(data), value))
    return value


# Conversion of responses to outcomes. Responses that the interface does not allow are errors.


def expect(answer, *statuses):
    if answer.status not in statuses:
        raise AssertionError("expected %r: %r" % (statuses, answer))


def read_reply(part, reply):
    if isinstance(reply, ReplyError):
        raise reply
    if part[0] != "get":
        return None
    return ABSENT if reply is None else ("value", unpad(reply), None)


def read_raw(answer):
    expect(answer, 200, 304, 404)
    if answer.status == 404:
        return "done", 0, [ABSENT]
    if answer.status == 304:
        return "done", 0, [UNCHANGED]
    revision = int(answer.header("X-Varve-Revision"))
    return "done", 0, [("value", unpad(answer.body), revision)]


def value_of(item):
    return "value", unpad(base64.b64decode(item["value"])), item["revision"]


def read_json(answer):
    expect(answer, 200, 404)
    return "done", 0, [ABSENT if answer.status == 404 else value_of(answer.json())]


def read_put(answer):
    expect(answer, 200, 412)
    if answer.status == 412:
        return "failed", {0: answer.json()["current_revision"]}
    return "done", answer.json()["revision"], [None]


def read_delete(answer):
    expect(answer, 204, 412)
    if answer.status == 412:
        return "failed", {0: answer.json()["current_revision"]}
    return "done", int(answer.header("X-Varve-Revision")), [None]


def read_batch(answer):
    expect(answer, 200, 412)
    document = answer.json()
    if answer.status == 412:
        return "failed", {op["index"]: op["current_revision"] for op in document["failed_ops"]}
    results = [
        None if result["op"] != "get" else value_of(result) if result["found"] else ABSENT
        for result in document["results"]
    ]
    return "done", document["revision"], results


def spread(outcome, origins):
    """Turns the outcome of a request's operations into that of its parts, of which a range deletion
    has several. For each part, `origins` has the index of its operation."""
    if outcome[0] == "failed":
        return "failed", {origins.index(index): current for index, current in outcome[1].items()}
    return "done", outcome[1], [outcome[2][index] for index in origins]


def read_page(answer, keys):
    expect(answer, 200)
    document = answer.json()
    found = {item["key"]: value_of(item) for item in document["items"]}
    if document["truncated"] or not set(found) <= set(keys):
        raise AssertionError("not a page of these keys: %s" % json.dumps(document))
    return "done", document["revision"], [found.get(key, ABSENT) for key in keys]


def record(daemon, name, count, seed, kinds, switches=None):
    """Returns (keys, history, the subscriber's commits) of `count` requests. Meanwhile each of the
    `kinds` of nemesis.py disturbs the daemon, one after the other. The daemon must be running, and
    runs afterwards. It was started with `switches`."""
    source = random.Random(seed)
    run = Run(daemon, name, count, source.choice(FAULT_KEYS) if switches else KEYS, switches)
    marks = sorted(source.sample(range(count // 10, count), len(kinds)))
    clients = [
        threading.Thread(target=Client(run, number, source.random()).work)
        for number in range(CLIENTS)
    ]
    if switches:
        clients += [
            threading.Thread(target=Filler(run, source.random()).work) for _ in range(FILLERS)
        ]
    nemesis = Nemesis(run, switches, source)
    subscriber = Subscriber(run, unpad)
    for client in clients:
        client.start()
    try:
        for mark, kind in zip(marks, kinds):
            watch(run, lambda mark=mark: run.progress() >= mark)
            if run.errors:
                break
            nemesis.strike(kind)
        watch(run, lambda: not any(client.is_alive() for client in clients))
        subscriber.is_stopping = True
        if not run.errors:
            nemesis.strike("kill")
            run.ops.append(read_all(run))
    except AssertionError as error:
        run.errors.append(error)
        daemon.kill()
    finally:
        subscriber.is_stopping = True
    for thread in (*clients, subscriber.thread):
        thread.join()
    if run.errors:
        raise run.errors[0]
    subscriber.catch_up(run.ops[-1].outcome[1])
    return run.keys, settle(run), subscriber.commits


def read_all(run):
    """Reads the final state, after all acknowledged requests."""
    op = Op([("get", key) for key in run.keys], time.monotonic_ns(), 0, None, None, CLIENTS)
    answer = run.daemon.request("GET", "/kv/range?prefix=%s/" % run.name)
    op.end = time.monotonic_ns()
    op.outcome = read_page(answer, run.keys)
    return op


def watch(run, is_reached):
    """Checks the daemon's health until `is_reached()` is true."""
    while not is_reached():
        run.check_health()
        time.sleep(0.0005)


def settle(run):
    """Sets the end time of unanswered writes. Omits those that were sent after their process had
    ended."""
    history = list(run.ops)
    for ends, ops in ((run.ended_at, run.unanswered), (run.ready_at, run.unknown)):
        for op, generation in ops:
            if generation < len(ends):
                op.end = ends[generation]
            if op.begin <= op.end and op.writes():
                history.append(op)
    history.sort(key=lambda op: op.begin)
    return history
