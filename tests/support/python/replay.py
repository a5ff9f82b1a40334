"""Replays concurrent batches one by one, in the order of their revisions, and compares each result.

The change feed lists the commits. Each belongs to one request: the one that was acknowledged with
its revision, or else one of unknown outcome. The model executes that request on the state before
the commit, and must arrive at the same results and the same state. A batch without writes is
executed at its revision. A refusal must fit some state between its request and its response.

Keys expire, and a client does not learn at which time its batch ran. So the model looks for one
instant that explains all of a batch. Times are Unix milliseconds. A state maps each key to an item
like that of a get, and keeps expired items.

The last operation of a batch that writes is its tag, which identifies it in the feed. If the batch
sets any time to live, the tag is a put that has one, and so reveals from when they all count.
"""

import bisect
import dataclasses
import itertools
import math

# While a commit is under way, readers may judge expiry at its time, for at most this long.
LAG_MS = 1000
ROUNDING_MS = 1  # the server's clock counts whole milliseconds
ITEM_MEMBERS = ("value", "revision", "modified_at_ms", "expires_at_ms")
READING_OPS = ("get", "check")
NOT_A_NUMBER = "not_a_number"

# The outcomes of a request. REFUSED is a 412 or a 409. FAILED is an error that has written nothing.
DONE, REFUSED, FAILED, UNKNOWN = "done", "refused", "failed", "unknown"


@dataclasses.dataclass(eq=False)
class Request:
    """A batch and its response. `results` is None if the response has none. `failures` is the
    reason for a refusal: it has NOT_A_NUMBER, or (index, current revision) of failed operations."""

    ops: list
    sent: float
    received: float = math.inf
    outcome: str = UNKNOWN
    revision: int | None = None
    results: list | None = None
    failures: frozenset = frozenset()
    # No response may show the writes of this request before that time, nor before it is sent.
    hidden_until: float = 0

    def writes(self):
        return [op for op in self.ops if op["op"] not in READING_OPS]

    def was_open_at(self, time):
        return self.sent - ROUNDING_MS <= time <= self.received + ROUNDING_MS


@dataclasses.dataclass
class Commit:
    """A commit from the change feed."""

    revision: int | None
    time_ms: int | None
    changes: list

    def applied_to(self, before):
        state = dict(before)
        for change in self.changes:
            apply_change(state, change)
        return state


def item_of(document):
    """The members of a result or a change that describe the version of a key."""
    if "expires_at" in document:  # the server leaves out the milliseconds of a whole second
        document = {"expires_at_ms": document["expires_at"] * 1000} | document
    return {name: document[name] for name in ITEM_MEMBERS if document.get(name) is not None}


def expiry_of(item):
    return item.get("expires_at_ms", math.inf)


def apply_change(state, change):
    """`change` is a line of the feed, or an operation that deletes."""
    if change["op"] == "put":
        state[change["key"]] = item_of(change)
    elif change["op"] == "delete":
        state.pop(change["key"], None)
    elif "prefix" in change:
        for key in [key for key in state if key.startswith(change["prefix"])]:
            del state[key]
    else:
        for key in [key for key in state if change["start"] <= key < change["end"]]:
            del state[key]


class Execution:
    """The model: executes a batch on the state `before`, at the instant `now`. Times to live count
    from `ttl_base`. Writes get the revision and the time of `commit`."""

    def __init__(self, ops, before, now, ttl_base, commit):
        self.before, self.state = before, dict(before)
        self.now, self.ttl_base, self.commit = now, ttl_base, commit
        self.failures = set()
        # These sets have pairs of a key and an expiry time in `before`. A pair outlasts an add.
        self.seen_alive, self.seen_expired, self.extended = set(), set(), set()
        self.results = [getattr(self, op["op"])(op, index) or {} for index, op in enumerate(ops)]

    def read(self, key, state):
        """Returns the item of `key`, which is empty if the key is absent or has expired."""
        item = state.get(key, {})
        if item is not self.before.get(key):  # no write of a batch expires in that batch
            return item
        is_alive = self.now < expiry_of(item)
        if "expires_at_ms" in item:
            (self.seen_alive if is_alive else self.seen_expired).add((key, expiry_of(item)))
        return item if is_alive else {}

    def write(self, key, value, modified_at_ms, expires_at_ms):
        members = (value, self.commit.revision, modified_at_ms, expires_at_ms)
        self.state[key] = item_of(dict(zip(ITEM_MEMBERS, members)))

    def new_expiry(self, op):
        return self.ttl_base + op["ttl_ms"] if "ttl_ms" in op else None

    # One method for each kind of operation. It returns the result, if there is one.

    def get(self, op, _):
        return self.read(op["key"], self.state)

    def check(self, op, index):
        item = self.read(op["key"], self.before)
        revision = item.get("revision", 0)
        holds = item.get("value") == op["value"] if "value" in op else revision == op["revision"]
        if not holds:
            self.failures.add((index, revision))

    def put(self, op, _):
        self.write(op["key"], op["value"], self.commit.time_ms, self.new_expiry(op))

    def delete(self, op, _):
        apply_change(self.state, op)

    delete_range = delete

    def add(self, op, _):
        item = self.read(op["key"], self.state)
        if not item.get("value", "0").isdigit():
            self.failures.add(NOT_A_NUMBER)
            return None
        value = str(int(item.get("value", "0")) + op["by"])
        expiry = item.get("expires_at_ms") if item else self.new_expiry(op)
        self.write(op["key"], value, self.commit.time_ms, expiry)
        return item_of({"value": value, "expires_at_ms": expiry})

    def touch(self, op, index):
        key, item = op["key"], self.read(op["key"], self.state)
        if not item:
            self.failures.add((index, 0))
            return
        self.write(key, item["value"], item.get("modified_at_ms"), self.new_expiry(op))
        if expiry_of(item) < expiry_of(self.state[key]):
            self.extended |= self.seen_alive & {(key, expiry_of(item))}

    def explains(self, request):
        """Whether this execution leads to the response of `request`, and to its commit."""
        if request.outcome == REFUSED:  # the server need not name all reasons
            return bool(request.failures) and request.failures <= self.failures
        if self.failures or self.state != self.commit.applied_to(self.before):
            return False
        return request.results is None or (
            len(request.results) == len(self.results)
            and all(map(self.is_same_result, request.results, self.results))
        )

    def is_same_result(self, shown, expected):
        """A get of the batch's own write may leave out the time, which comes with the commit."""
        if shown and shown.get("revision") == self.commit.revision:
            shown = {"modified_at_ms": self.commit.time_ms} | shown
        return shown == expected


NO_COMMIT = Commit(revision=None, time_ms=None, changes=[])


def explain(request, before, commit=NO_COMMIT, not_before=0):
    """Returns the earliest Execution on `before` that explains `request`, or None."""
    earliest = max(request.sent - LAG_MS - ROUNDING_MS, not_before)
    latest = request.received + ROUNDING_MS
    if commit is NO_COMMIT:
        base = latest  # nothing is written, so any time will do
    else:
        tag = request.ops[-1]
        change = next((c for c in commit.changes if c.get("key") == tag["key"]), None)
        if change is None:
            return None
        base = expiry_of(item_of(change)) - tag["ttl_ms"] if "ttl_ms" in tag else commit.time_ms
        if not request.was_open_at(base) or not request.was_open_at(commit.time_ms):
            return None

    # An execution changes with the time only when a key expires, so other instants need no try.
    expiries = {expiry_of(before.get(op.get("key"), {})) for op in request.ops}
    instants = sorted(time for time in {earliest, *expiries} if earliest <= time <= latest)
    for now in instants:
        execution = Execution(request.ops, before, now, base, commit)
        if execution.explains(request):
            return execution
    return None


class Replay:
    """Checks `requests` and `commits`, which have followed the state `initial` at `revision`.
    `violations` then has a text for each finding, whose first line names the broken rule."""

    def __init__(self, initial, revision, requests, commits):
        self.violations = []
        self.executions = {}  # by request, for those that have committed or read
        # For each state: its items, its revision, and the time from which a response may show it.
        self.states, self.revisions, self.visible_from = [initial], [revision], [0]

        done = sorted((r for r in requests if r.outcome == DONE), key=lambda r: r.received)
        self.response_times = [request.received for request in done]
        self.newest_shown = list(itertools.accumulate([revision, *(r.revision for r in done)], max))

        self.replay_commits(requests, commits)
        for request in requests:
            if request.outcome == REFUSED:
                self.check_refusal(request)
            elif request.outcome == DONE and not request.writes():
                self.check_read(request)
        self.check_expired_keys_stay_expired()

    def report(self, rule, *evidence):
        self.violations.append("\n  ".join([rule, *map(repr, evidence)]))

    def newest_revision_before(self, request):
        """The highest revision of the responses that had arrived when `request` was sent."""
        return self.newest_shown[bisect.bisect_left(self.response_times, request.sent)]

    def replay_commits(self, requests, commits):
        acknowledged = {}
        for request in requests:
            if request.outcome == DONE and request.writes():
                if acknowledged.setdefault(request.revision, request) is not request:
                    self.report("two writes share a revision", request)
        unknown = [r for r in requests if r.outcome == UNKNOWN and r.writes()]
        unknown.sort(key=lambda request: max(request.sent, request.hidden_until))

        now = 0
        for commit in commits:
            before = self.states[-1]
            request = acknowledged.pop(commit.revision, None)
            if request is None:
                request = next((r for r in unknown if explain(r, before, commit, now)), None)
                unknown = [other for other in unknown if other is not request]
            visible_from = self.visible_from[-1]
            if request is None:
                self.report("no request explains a commit", commit, before)
            else:
                now = self.check_commit(request, commit, now)
                visible_from = max(visible_from, request.sent, request.hidden_until)

            self.states.append(commit.applied_to(before))
            self.revisions.append(commit.revision)
            self.visible_from.append(visible_from)

        for request in acknowledged.values():
            self.report("an acknowledged write is lost", request)

    def check_commit(self, request, commit, not_before):
        """Checks the next commit. Returns the earliest time at which it can have run."""
        before = self.states[-1]
        if commit.revision <= max(self.revisions[-1], self.newest_revision_before(request)):
            self.report("revisions go back", request, commit)
        if request.outcome == DONE and request.received < self.visible_from[-1]:
            self.report("a commit is acknowledged before an earlier one", request, commit)

        execution = explain(request, before, commit, not_before)
        if execution:
            self.executions[request] = execution
            return execution.now
        if explain(request, before, commit):
            self.report("time goes back between commits", request, commit, before, not_before)
        else:
            self.report("a commit differs from the model", request, commit, before)
        return not_before

    def check_read(self, request):
        index = bisect.bisect_right(self.revisions, request.revision) - 1
        if request.revision < self.newest_revision_before(request):
            self.report("a read is stale", request)
        elif self.revisions[index] != request.revision:
            self.report("a read shows a revision that is lost", request)
        elif request.received < self.visible_from[index]:
            self.report("a read shows a write that is not durable yet", request)
        elif execution := explain(request, self.states[index]):
            self.executions[request] = execution
        else:
            self.report("a read differs from the model", request, self.states[index])

    def check_refusal(self, request):
        first = bisect.bisect_right(self.revisions, self.newest_revision_before(request)) - 1
        states = self.states[first : bisect.bisect_right(self.visible_from, request.received)]
        if not any(explain(request, state) for state in reversed(states)):
            keys = {op.get("key") for op in request.ops}
            items = [{key: state[key] for key in state if key in keys} for state in states]
            self.report("no state explains a refusal", request, *items)

    def check_expired_keys_stay_expired(self):
        """Only responses with results count here. Several states may explain a refusal, and several
        instants a commit whose response was lost."""
        done = {r: execution for r, execution in self.executions.items() if r.outcome == DONE}
        witnesses = {}  # for a key and its expiry time: the first response that showed it expired
        for request in sorted(done, key=lambda request: request.received):
            for pair in done[request].seen_expired:
                witnesses.setdefault(pair, request)

        for request, execution in done.items():
            for pair in execution.seen_alive & witnesses.keys():
                witness = witnesses[pair]
                if witness.received < request.sent:
                    self.report("an expired key is seen again", pair, witness, request)
                elif pair in execution.extended and witness.revision < execution.commit.revision:
                    # Readers do not hold their time back for a commit that takes longer.
                    is_quick = request.received - request.sent < LAG_MS
                    if is_quick and not self.was_replaced(pair, witness.revision, request.revision):
                        self.report("a touch revives an expired key", pair, witness, request)

    def was_replaced(self, pair, after, before):
        """Whether a commit between two revisions wrote the key without relying on this version.
        A later version that expires in the same millisecond is then another one."""
        key, _ = pair
        return any(
            after < execution.commit.revision < before
            and execution.state.get(key) is not execution.before.get(key)
            and pair not in execution.seen_alive
            for execution in self.executions.values()
            if execution.commit is not NO_COMMIT
        )
