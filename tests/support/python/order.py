"""Checks the order of all operations on a store by the revisions in its responses.

Each commit has its own revision, higher than all before it, and each value is read with the
revision of its commit. So the order of most commits is known, and no search is needed: each
response is compared with the commits that it must have seen. This finds fewer violations than
linear.py within one history. But it covers all histories of a store, whatever happened in between,
and is fast for any number of concurrent requests.

A write without a response whose value nobody read has no known revision. If it could explain a
response, the response is accepted.
"""

import bisect

from linear import ABSENT, UNCHANGED, Revisions, Violation, expires, holds


class Key:
    """The known commits of one key, sorted by revision and by end."""

    def __init__(self):
        self.commits = []  # (revision, value or None, Op)
        self.unknown = []  # writes with an unknown revision

    def arrange(self):
        """Sorts the commits. `highest[i]` becomes the highest revision up to the time `ends[i]`."""
        self.commits.sort(key=lambda commit: commit[0])
        self.revisions = [commit[0] for commit in self.commits]
        ended = sorted((op.end, revision) for revision, _, op in self.commits)
        self.ends = [end for end, _ in ended]
        self.highest = []
        for _, revision in ended:
            self.highest.append(max(revision, self.highest[-1] if self.highest else 0))

    def before(self, revision):
        """Returns (revision, value) before the commit with this revision; (0, None) if there was
        no earlier commit."""
        at = bisect.bisect_left(self.revisions, revision)
        return self.commits[at - 1][:2] if at else (0, None)

    def ended_before(self, moment):
        """Like before(), but after the highest revision of all commits whose responses arrived
        before this time."""
        at = bisect.bisect_left(self.ends, moment)
        return self.before(self.highest[at - 1] + 1) if at else (0, None)


class Order:
    """A store. Its histories are checked one after the other, each with its own keys."""

    def __init__(self):
        self.highest = 0  # the highest revision in previous histories

    def check(self, history):
        self.revisions = Revisions(history)
        self.keys = {part[1]: Key() for op in history for part in op.parts}
        for op in history:
            self._place(op)
        for key in self.keys.values():
            key.arrange()
        self._check_times(history)
        for op in history:
            if op.outcome and op.outcome[0] == "done":
                self._check_answer(op)
        self.highest = max(self.revisions.known, default=self.highest)

    def _place(self, op):
        """Adds the writes of an operation to their keys."""
        last = {part[1]: part[2] if part[0] == "put" else None for part in op.writes()}
        revision = self.revisions.of_op(op)
        for key, value in last.items():
            if op.outcome and op.outcome[0] == "failed":
                continue
            # Commands share commits, in which the order of a put and a delete is unknown.
            if revision and not (op.is_command and value is None):
                self.keys[key].commits.append((revision, value, op))
            else:
                self.keys[key].unknown.append(op)

    def _check_times(self, history):
        """The revision of a commit must be higher than all that were known when its request
        started."""
        told = sorted((op.end, self._told(op)) for op in history if op.outcome)
        at, highest = 0, self.highest
        for op in sorted(history, key=lambda op: op.begin):
            while at < len(told) and told[at][0] < op.begin:
                highest = max(highest, told[at][1])
                at += 1
            revision = self.revisions.of_op(op)
            if revision and revision <= highest:
                raise Violation(
                    "revision %d is not above %d, which was returned before: %s"
                    % (revision, highest, op)
                )

    def _told(self, op):
        """The highest revision that the response names, or 0."""
        if op.outcome[0] == "failed":
            return max((number or 0 for number in op.outcome[1].values()), default=0)
        return max(
            [
                op.outcome[1],
                *(result[2] or 0 for result in op.outcome[2] if result and result[0] == "value"),
            ]
        )

    def _check_answer(self, op):
        """A request must see the last commit below its own revision. A response without a
        revision must see at least all commits that had ended before the request started."""
        _, revision, results = op.outcome
        written = set()
        for part, result in zip(op.parts, results):
            key = self.keys[part[1]]
            if part[0] in ("put", "delete"):
                if op.condition and not self._may_hold(op, key, op.condition, revision):
                    raise Violation(
                        "its condition did not hold at revision %d, after %s: %s"
                        % (revision, key.before(revision), op)
                    )
                written.add(part[1])
            elif part[0] == "check":
                condition = ("match", {part[2]}) if part[2] else ("none_any",)
                below = revision if op.writes() else revision + 1
                if not self._may_hold(op, key, condition, below):
                    raise Violation(
                        "a check did not hold at revision %d, after %s: %s"
                        % (revision, key.before(below), op)
                    )
            elif result != UNCHANGED and part[1] not in written:
                self._check_read(op, key, result, revision)

    def _check_read(self, op, key, result, revision):
        if revision:
            expected = key.before(revision if op.writes() else revision + 1)
        else:
            expected = key.ended_before(op.begin)
        if result == ABSENT:
            right = (
                expected[1] is None
                or expires(expected[1])
                or self._is_hidden(op, key, expected[0], revision)
            )
        else:
            found = self.revisions.current(result[1])
            right = found is None or (found == expected[0] if revision else found >= expected[0])
            if self.revisions.writer[result[1]].begin > op.end:
                raise Violation("read before it was written: %s" % op)
        if not right:
            raise Violation("expected %s, not %s: %s" % (expected, result, op))

    def _is_hidden(self, op, key, revision, limit):
        """Whether a delete may follow this revision: one with an unknown revision, or, for a
        response without a revision, one that ran at the same time."""
        return (
            any(other.begin <= op.end for other in key.unknown)
            or not limit
            and any(
                number > revision and (value is None or expires(value)) and other.begin <= op.end
                for number, value, other in key.commits[
                    bisect.bisect_right(key.revisions, revision) :
                ]
            )
        )

    def _may_hold(self, op, key, condition, below):
        """Whether the condition can have been true just before the revision `below`."""
        current = key.before(below)
        if holds(condition, current[0] if current[1] is not None else 0):
            return True
        if expires(current[1]) and holds(condition, 0):
            return True
        # A revision in a condition is known, so only later writes can have an unknown revision.
        return condition[0] != "match" and any(other.begin <= op.end for other in key.unknown)
