"""Checks whether a history of concurrent requests is linearizable.

A history is a list of Op. Each has the time before the request was sent, the time after its
response arrived (`end`), and the response. Without a response, `end` is the latest time at which
the request can have taken effect. check() searches for an order of all operations that respects
these times, and in which each response is that of a simple map that processes one request at a
time. It raises Violation if there is none.

The search is just-in-time linearization. It processes the starts and ends of operations in order of
time, and keeps every configuration that explains the history so far. A configuration is a state of
the map and the set of running operations that have already taken effect. When an operation ends,
each configuration in which it has not taken effect is extended by every sequence of running
operations that ends with it. Equal configurations are examined only once, and configurations that
allow no more than another one are dropped.

A state has the value of each key, or None, and the highest revision in any response so far. Each
value is written only once in a history, so it identifies its write. If the value of an unanswered
write was read, the write has taken effect, with the revision in that response. Revisions are
checked as well: a write must have a higher revision than all before it, and a read must return the
revision of the write.

A value whose name begins with "brief" has a time to live. It may vanish at any moment, but only
once, and for all clients.
"""

import collections
import dataclasses

CONFIGURATIONS_MAX = 200000  # limit per step; beyond it, a history cannot be checked
SEARCH_MAX = 300000  # limit for all steps
INFINITE = 1 << 62

ABSENT = ("absent",)
UNCHANGED = ("unchanged",)  # status 304


class TooManyOrders(Exception):
    """The search was stopped without a result."""


class Violation(Exception):
    """No order of the operations explains the responses."""


@dataclasses.dataclass
class Op:
    """One request.

    `parts` is a list of ("get", key), ("put", key, value), ("delete", key) and ("check", key,
    revision). A batch has several parts, and a scan has a get for each key. `condition` belongs to
    a single get, put or delete: ("match", {revision, …}), ("match_any",), ("none", {revision, …})
    or ("none_any",).

    `outcome` is one of:
    - None: no response.
    - ("done", revision, results): one result per part. For a get it is ABSENT, UNCHANGED or
      ("value", value, revision), for others None. The revision is 0 if the response has none.
    - ("failed", {index of a part: its current revision}).

    `is_command` marks a request to resp_listen. Its reply names no revisions (None for a value),
    and it may share its commit, and so its revision, with other commands.
    """

    parts: list
    begin: int
    end: int
    outcome: tuple = None
    condition: tuple = None
    client: int = 0
    number: int = 0
    is_command: bool = False

    def writes(self):
        return [part for part in self.parts if part[0] in ("put", "delete")]

    def __str__(self):
        text = "; ".join(" ".join(str(word) for word in part) for part in self.parts)
        if self.condition:
            text += " if " + " ".join(str(word) for word in self.condition)
        return "#%d client %d [%d, %d] %s -> %s" % (
            self.number,
            self.client,
            self.begin,
            self.end,
            text,
            self.outcome,
        )


def delete_range(keys, start, end):
    """The parts of a range deletion: it deletes each of the history's keys from `start` to before
    `end`, in one step."""
    return [("delete", key) for key in keys if start <= key < end]


def expires(value):
    return value is not None and value.startswith("brief")


class Revisions:
    """The revision of each value, as far as the responses reveal it."""

    def __init__(self, history):
        self.of = {}  # value: revision
        self.writer = {}  # value: Op that wrote it
        self.taken = {}  # revision: Op that was acknowledged with it
        for op in history:
            for part in op.parts:
                if part[0] == "put":
                    if part[2] in self.writer:
                        raise ValueError("%r is written twice" % (part[2],))
                    self.writer[part[2]] = op
        for op in history:
            if op.outcome and op.outcome[0] == "done":
                self._learn(op)
        for op in history:
            self._spread(op)
        # The revisions whose values are all known.
        self.known = {
            *self.taken,
            *(revision for value, revision in self.of.items() if not self.writer[value].is_command),
        }

    def _learn(self, op):
        _, revision, results = op.outcome
        if op.writes() and not op.is_command:
            if revision <= 0 or self.taken.setdefault(revision, op) is not op:
                raise Violation(
                    "two commits of revision %d: %s; %s" % (revision, op, self.taken.get(revision))
                )
            for part in op.writes():
                if part[0] == "put":
                    self._bind(part[2], revision, op)
        for result in results:
            if result and result[0] == "value":
                self._bind(result[1], result[2], op)

    def _spread(self, op):
        """All values of one commit have the same revision, so one known revision applies to all
        of them."""
        values = [part[2] for part in op.parts if part[0] == "put"]
        for revision in {self.of[value] for value in values if value in self.of}:
            for value in values:
                self._bind(value, revision, op)

    def _bind(self, value, revision, op):
        if value not in self.writer:
            raise Violation("%r was never written: %s" % (value, op))
        if revision is not None and self.of.setdefault(value, revision) != revision:
            raise Violation("%r has revision %d and another: %s" % (value, self.of[value], op))

    def current(self, value):
        """The revision of a key with this value, or None if no response revealed it."""
        return 0 if value is None else self.of.get(value)

    def of_op(self, op):
        """The revision of a write, or None if no response revealed it."""
        if op.outcome and not op.is_command:
            return op.outcome[1] if op.outcome[0] == "done" and op.writes() else None
        return next(
            (self.of[part[2]] for part in op.parts if part[0] == "put" and part[2] in self.of), None
        )


def holds(condition, current):
    """Whether a condition is true. `current` is the revision of the key: 0 if it is absent, None
    if it is unknown. No response contained an unknown revision, so no condition can name it."""
    kind = condition[0]
    if kind == "match_any":
        return current != 0
    if kind == "none_any":
        return current == 0
    named = current is not None and current != 0 and current in condition[1]
    return named if kind == "match" else not named


class Antichain:
    """A set of configurations without redundant ones. If two configurations differ only in
    optional operations, the one in which fewer of them have taken effect allows everything
    that the other one does."""

    def __init__(self, optional):
        self.optional = optional
        self.sets = {}
        self.count = 0

    def add(self, state, done):
        """Adds a configuration. False if there is an equal or better one."""
        chosen = done & self.optional
        others = self.sets.setdefault((state, done - chosen), [])
        if any(other <= chosen for other in others):
            return False
        self.count += 1
        others[:] = [other for other in others if not chosen <= other]
        others.append(chosen)
        return True

    def all(self):
        return [
            (state, rest | chosen) for (state, rest), sets in self.sets.items() for chosen in sets
        ]


class Checker:
    """Searches for an order of the operations that explains all responses."""

    def __init__(self, history, keys):
        self.history = history
        for number, op in enumerate(history):
            op.number = number
        self.place = {key: at for at, key in enumerate(keys)}
        self.revisions = Revisions(history)
        self.revision = {op.number: self.revisions.of_op(op) for op in history}
        # Unanswered operations whose revision no response names. They may have had no effect.
        self.optional = {
            op.number for op in history if op.outcome is None and self.revision[op.number] is None
        }
        self.idle = self._find_idle()
        self.searched = 0
        # Writes without revisions allow more orders.
        self.search_max = SEARCH_MAX * (10 if any(op.is_command for op in history) else 1)

    def _find_idle(self):
        """Optional operations that the search can ignore: puts whose values nobody read. Only
        responses that match a value with an unknown revision could reveal such a put. If its
        keys have no such response, the put is not needed to explain the history. A put that
        expires may act as a delete."""
        telling = {
            part[1]
            for op in self.history
            for index, part in enumerate(op.parts)
            if self._is_telling(op, index)
        }
        seen = {
            result[1]
            for op in self.history
            if op.outcome and op.outcome[0] == "done"
            for result in op.outcome[2]
            if result and result[0] == "value"
        }
        return {
            number
            for number in self.optional
            if all(
                part[0] != "delete"
                and part[1] not in telling
                and not expires(part[-1])
                and part[-1] not in seen
                for part in self.history[number].parts
                if part[0] != "check"
            )
        }

    def _is_telling(self, op, index):
        """Whether this part's response may depend on a value whose revision is unknown."""
        if not op.outcome:
            return False
        if op.outcome[0] == "failed":
            return (
                bool(op.outcome[1].get(index)) and op.outcome[1][index] not in self.revisions.known
            )
        return bool(op.condition) and op.condition[0] in ("match_any", "none")

    # The effect of an operation on a state: the new state, or None if the operation is impossible
    # there.

    def apply(self, state, op):
        if op.outcome and op.outcome[0] == "failed":
            return state if self._failures(state, op) == op.outcome[1] else None
        if self._failures(state, op):
            return None
        return self._commit(state, op)

    def _failures(self, state, op):
        """Returns {index: current revision} of the failed conditions. An unknown revision is
        replaced by the one in the response if that one can belong to it, else by None."""
        found = {}
        told = op.outcome[1] if op.outcome and op.outcome[0] == "failed" else {}
        is_read = op.parts[0][0] == "get"
        for index, part in enumerate(op.parts):
            current = self.revisions.current(state[0][self.place[part[1]]])
            if part[0] == "check":
                failed = current != part[2]
            elif op.condition and not is_read:
                failed = not holds(op.condition, current)
            else:
                failed = False
            if failed:
                if current is None and told.get(index, 0) not in self.revisions.known:
                    current = told.get(index, 0) or None
                found[index] = current
        return found

    def _commit(self, state, op):
        values, highest = list(state[0]), state[1]
        results = op.outcome[2] if op.outcome else None
        own = self.revision[op.number]
        for index, part in enumerate(op.parts):
            place = self.place[part[1]]
            if part[0] == "put":
                values[place] = part[2]
            elif part[0] == "delete":
                values[place] = None
            elif part[0] == "get" and results is not None:
                if not self._is_result(values[place], op, results[index]):
                    return None
        told = own if op.writes() else op.outcome[1] if op.outcome else 0
        if told:
            if told < highest or (op.writes() and told == highest and not op.is_command):
                return None
            highest = told
        return tuple(values), highest

    def _is_result(self, value, op, result):
        if result == UNCHANGED:
            return not holds(op.condition, self.revisions.current(value))
        if op.condition and not holds(op.condition, self.revisions.current(value)):
            return False
        if result == ABSENT:
            return value is None
        return value == result[1]

    # The search.

    def check(self):
        """Returns the maximum number of configurations that were kept."""
        events = []
        for op in self.history:
            if op.end < op.begin:
                raise ValueError("ends before it begins: %s" % op)
            if op.number in self.idle:
                continue
            events.append((op.begin, 0, op.number))  # starts sort before ends at the same time
            if op.end < INFINITE:
                events.append((op.end, 1, op.number))
        running, most = {}, 1
        configurations = [(((None,) * len(self.place), 0), frozenset())]
        for _, ends, number in sorted(events):
            op = self.history[number]
            if not ends:
                running[number] = op
                continue
            next_ones = self._step(configurations, running, op)
            if not next_ones:
                raise Violation(self._explain(configurations, running, op))
            configurations = next_ones
            most = max(most, len(configurations))
            del running[number]
        return most

    def _step(self, configurations, running, target):
        """All configurations in which `target` has taken effect, reached from the given ones."""
        found, seen = Antichain(self.optional), Antichain(self.optional)
        queue = collections.deque(sorted(configurations, key=lambda c: len(c[1])))
        if target.number in self.optional:
            for state, done in configurations:
                if target.number not in done:
                    found.add(state, done)
        while queue:
            state, done = self._take_reads(queue.popleft(), running)
            if not seen.add(state, done):
                continue
            self.searched += 1
            if seen.count > CONFIGURATIONS_MAX or self.searched > self.search_max:
                raise TooManyOrders("%d at %s" % (seen.count, target))
            if target.number in done:
                found.add(state, done - {target.number})
                continue
            queue.extend((after, done) for after in self._expire_one(state, running))
            lowest = self._lowest_open(running, done)
            for number, op in running.items():
                if number in done or (self.revision[number] or 0) > lowest:
                    continue
                after = self.apply(state, op)
                if after is not None:
                    queue.append((after, done | {number}))
        return found.all()

    def _expire_one(self, state, running):
        """The states in which one more value has expired, if a running operation can notice."""
        values, highest = state
        for place, value in enumerate(values):
            if expires(value) and any(
                self.place[part[1]] == place for op in running.values() for part in op.parts
            ):
                yield (*values[:place], None, *values[place + 1 :]), highest

    def _take_reads(self, configuration, running):
        """Running operations whose response matches the state and that do not change it can take
        effect here. A command that deletes an absent key may also take effect later."""
        state, done = configuration
        taken = {
            number
            for number, op in running.items()
            if number not in done
            and op.outcome
            and self.apply(state, op) == state
            and not (op.is_command and op.writes())
        }
        return state, done | taken

    def _lowest_open(self, running, done):
        """A write that has certainly taken effect precedes all writes with higher revisions."""
        return min(
            (
                self.revision[number]
                for number in running
                if number not in done and self.revision[number]
            ),
            default=INFINITE,
        )

    def _explain(self, configurations, running, op):
        lines = ["no order explains %s" % op, "running:"]
        lines += ["  %s" % other for other in running.values() if other is not op]
        lines.append("ended before:")
        ended = sorted((o for o in self.history if o.end < op.end), key=lambda o: o.end)
        lines += ["  %s" % other for other in ended[-12:]]
        lines.append("states up to here (values, highest revision; took effect):")
        lines += ["  %s %s" % (state, sorted(done)) for state, done in configurations[:12]]
        return "\n".join(lines)


def check(history, keys):
    """Raises Violation or TooManyOrders, or returns the most configurations that were kept."""
    return Checker(history, keys).check()
