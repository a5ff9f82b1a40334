"""Follows the keys of a history with GET /changes, and checks what arrived against the history.

The subscriber resumes after its last position whenever its stream ends. After a 410 it begins again
with `initial=true`; only the commits that this snapshot replaces may be missing.
"""

import base64
import dataclasses
import json
import threading
import time

from http_client import ProtocolError, make_request, parse_head
from linear import ABSENT, Revisions, Violation, delete_range, expires

RETRY_S = 0.01
GONE = ("history_gone", "history_changed")


@dataclasses.dataclass
class Commit:
    """`parts` are puts and deletes as in an Op. A snapshot replaces the whole copy."""

    revision: int
    parts: list
    is_snapshot: bool = False


class Subscriber:
    def __init__(self, run, decode):
        """Begins at the present revision. `decode` turns bytes into a value of the history."""
        self.run = run
        self.decode = decode
        self.target = "/changes?prefix=%s/" % run.name
        self.commits = []
        self.is_stopping = False
        first = run.daemon.request("GET", self.target + "&wait=0").json()
        self.history, self.position = first["history"], first["revision"]
        self.thread = threading.Thread(target=self._work)
        self.thread.start()

    def catch_up(self, revision):
        """Gets the rest by long polls, once the thread has ended."""
        while self.position is None or self.position < revision:
            if self.position is None:
                self._stream()
                continue
            answer = self.run.daemon.request("GET", self._next_target() + "&wait=0")
            if answer.status == 410:
                self.lose_position(answer.json()["code"])
                continue
            if answer.status != 200 or answer.json()["revision"] <= self.position:
                raise AssertionError("no way from %d to %d: %r" % (self.position, revision, answer))
            parts = []
            for line in answer.json()["changes"]:
                self._take(line, parts)
            self.position = answer.json()["revision"]

    def lose_position(self, code):
        """The server no longer has the position, so the next stream begins with a snapshot."""
        self.position = None

    def wants_to_leave(self):
        """Whether to close the stream after the present line."""
        return self.is_stopping

    def _next_target(self):
        if self.position is None:
            return self.target + "&initial=true"
        return "%s&since=%s.%d" % (self.target, self.history, self.position)

    def _work(self):
        while not self.is_stopping:
            try:
                self._stream()
            except (OSError, ProtocolError):
                pass
            except Exception as error:  # passes the error to the test through `run`
                self.run.errors.append(error)
                return
            time.sleep(RETRY_S)

    def _stream(self):
        with self.run.daemon.connect() as conn:
            conn.send(make_request("GET", self._next_target() + "&heartbeat=1"))
            status = parse_head(conn.read_until(b"\r\n\r\n"))[1]
            if status == 410:
                self.lose_position(None)
            elif status not in (200, 429, 500, 503, 507):
                raise AssertionError("status %d for %s" % (status, self._next_target()))
            parts = []
            for line in read_lines(conn) if status == 200 else ():
                self._take(line, parts)
                if self.wants_to_leave() and self.position is not None:
                    return

    def _take(self, line, parts):
        """`parts` collects the commit that is not complete yet."""
        kind = line["op"]
        if kind == "put":
            parts.append(("put", line["key"], self.decode(base64.b64decode(line["value"]))))
        elif kind == "delete":
            parts.append(("delete", line["key"]))
        elif kind == "delete_range":
            parts += delete_range(self.run.keys, line["start"], line["end"])
        elif kind == "end" and line["code"] in GONE:
            self.lose_position(line["code"])
        if "revision" not in line or line.get("more"):
            return
        if kind not in ("start", "progress"):
            self.commits.append(Commit(line["revision"], parts[:], kind == "synced"))
            parts.clear()
        elif parts or (kind == "start" and line["revision"] != self.position):
            raise AssertionError("%r at position %r, after %r" % (line, self.position, parts))
        self.position = line["revision"]


def read_lines(conn):
    """The documents of a chunked NDJSON body, as they arrive."""
    rest = b""
    while size := int(conn.read_until(b"\r\n"), 16):
        *lines, rest = (rest + conn.read_exactly(size + 2)[:-2]).split(b"\n")
        yield from map(json.loads, lines)


def effect(parts):
    """{key: its value after these parts, or None}"""
    return {
        part[1]: part[2] if part[0] == "put" else None
        for part in parts
        if part[0] in ("put", "delete")
    }


def check_stream(history, commits):
    """Raises Violation unless a subscriber may have got `commits`. The last operation of the
    history reads all keys."""
    revisions = Revisions(history)
    gaps = check_order(commits)
    sent = {commit.revision: effect(commit.parts) for commit in commits if not commit.is_snapshot}
    for op in history:
        revision = revisions.of_op(op)
        if not revision or any(low < revision <= high for low, high in gaps):
            continue
        if revision not in sent or not (op.is_command or sent[revision] == effect(op.parts)):
            raise Violation("the subscriber got %s for %s" % (sent.get(revision), op))
    check_unnumbered(history, revisions, sent, bool(gaps))
    copy = {}
    for commit in commits:
        copy = ({} if commit.is_snapshot else copy) | effect(commit.parts)
    for (_, key), result in zip(history[-1].parts, history[-1].outcome[2], strict=True):
        if result == ABSENT and expires(copy.get(key)):
            continue
        if copy.get(key) != (None if result == ABSENT else result[1]):
            raise Violation("the copy has %r for %s, the store %s" % (copy.get(key), key, result))


def check_order(commits):
    """Returns the revisions that snapshots replace, as (above, up to)."""
    gaps, last = [], 0
    for commit in commits:
        if commit.revision < last or (commit.revision == last and not commit.is_snapshot):
            raise Violation("after revision %d the subscriber got %s" % (last, commit))
        if commit.is_snapshot:
            gaps.append((last, commit.revision))
        last = commit.revision
    return gaps


def check_unnumbered(history, revisions, sent, has_gaps):
    """Commands and unanswered requests name no revision. They must explain all other commits, and
    a command's value may be missing only if a concurrent one can have replaced it in its commit."""
    writers = [op for op in history if op.writes() and (op.is_command or op.outcome is None)]
    possible = {change for op in writers for change in effect(op.parts).items()}
    seen = set()
    for revision in sent.keys() - revisions.taken.keys():
        for key, value in sent[revision].items():
            if (key, value) not in possible or value in seen:
                raise Violation("no request explains %s = %r at %d" % (key, value, revision))
            seen |= {value} - {None}
    commands = [op for op in writers if op.is_command and not has_gaps]
    for op in commands:
        for key, value in effect(op.parts).items() if op.outcome else ():
            if (
                value
                and value not in seen
                and not any(
                    other is not op
                    and other.begin <= op.end
                    and op.begin <= other.end
                    and key in effect(other.parts)
                    for other in commands
                )
            ):
                raise Violation("the subscriber never got %r of %s" % (value, op))
