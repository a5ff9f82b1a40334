"""Locks, by "The lock protocol" of varve's tour. The other clients follow the same rules."""

from __future__ import annotations

import logging
import math
import os
import re
import secrets
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from ._batch import Batch
from ._errors import Conflict, LockLost, LockTimeout, OutcomeUnknown, Refused, Unavailable
from ._errors import VarveError
from ._models import Key, encode_keys, to_bytes
from ._transport import RETRY_PAUSE, Request, Response, Transport

if TYPE_CHECKING:
    from ._client import Client

_log = logging.getLogger("varve")


def _now() -> float:
    """Reads a monotonic clock that goes on while the machine is suspended."""
    if sys.platform == "win32":
        return time.monotonic()
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class _DeadlineEvent(threading.Event):
    """An event that also sets itself at a deadline. It needs no other thread for that, so a
    process that wakes from a pause sees the truth at once. It is always set in a forked child,
    where no thread renews the lock."""

    def __init__(self, deadline: float) -> None:
        super().__init__()
        self._pid = os.getpid()
        self._deadline = deadline

    def postpone(self, deadline: float) -> None:
        if not self.is_set():
            self._deadline = deadline

    def is_set(self) -> bool:
        if os.getpid() != self._pid:
            return True
        if _now() >= self._deadline:
            self.set()
        return super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        end = math.inf if timeout is None else _now() + timeout
        while not self.is_set() and _now() < end:
            super().wait(min(min(end, self._deadline) - _now(), 1))
        return self.is_set()


class Lock:
    """A lock that is held. Get one from `Client.lock`.

    Attributes:
        key: The lock's key.
        id: The holder's id, which is the key's value.
        revision: The fencing token. Each holder has a larger one than the holder before.
    """

    def __init__(
        self, transport: Transport, key: Key, ttl: float, id: str, revision: int, sent_at: float
    ) -> None:
        self.key = key
        self.id = id
        self.revision = revision
        self._transport = transport
        self._ttl = ttl
        self._written_at = sent_at
        self._lost = _DeadlineEvent(sent_at + 0.9 * ttl)

    @property
    def lost(self) -> threading.Event:
        """Set as soon as somebody else might get the lock, and after the release. Stop then."""
        return self._lost

    def batch(self) -> Batch:
        """Return a batch that the server applies only while this holder has the lock.

        Its commit raises LockLost otherwise.
        """
        return Batch(self._send_guarded).check(self.key, value=self.id)

    def _send_guarded(self, request: Request) -> Response:
        try:
            return self._transport.send(request)
        except Conflict as error:
            if error.problem["failed_ops"][0]["index"] != 0:  # one of the caller's own checks
                raise
            self._lost.set()
            raise LockLost(f"the lock {self.key!r} is lost") from error

    def _keep_renewing(self) -> None:
        has_warned = False
        while not self._lost.wait(max(self._written_at + self._ttl / 3 - _now(), 0.1)):
            sent_at = _now()
            try:
                _renew(self._transport, self.key, self.id, self._ttl)
            except (Conflict, RuntimeError):  # the latter: the client is closed
                self._lost.set()
            except VarveError as error:
                if not has_warned:
                    _log.warning("the lock %r could not be renewed: %s", self.key, error)
                has_warned = True
            else:
                has_warned = False
                self._written_at = sent_at
                self._lost.postpone(sent_at + 0.9 * self._ttl)

    def _release(self) -> bool:
        """Returns whether the lock was held until now."""
        was_held = not self._lost.is_set()
        self._lost.set()
        try:
            _as_holder(self._transport, self.key, self.id, self._ttl).delete(self.key).commit()
        except Conflict:
            return False
        except VarveError as error:
            _log.warning("the lock %r may stay until it expires: %s", self.key, error)
        return was_held


def _as_holder(transport: Transport, key: Key, holder: str, ttl: float) -> Batch:
    # If a node hangs, there must be time left to try another.
    timeout = min(transport.timeout, ttl / 4)
    batch = Batch(lambda request: transport.send(replace(request, timeout=timeout)), sync=True)
    return batch.check(key, value=holder)


def _renew(transport: Transport, key: Key, holder: str, ttl: float) -> int:
    return _as_holder(transport, key, holder, ttl).touch(key, ttl=ttl).commit().revision


class _Waiter:
    """One attempt to get a lock. Its ticket only decides when to try; the key gives exclusion."""

    def __init__(self, client: Client, transport: Transport, key: Key, ttl: float) -> None:
        self._client = client
        self._transport = transport
        self._key = key
        self._ttl = ttl
        self._doubtful_id: str | None = None  # the key may have been created with it
        self._queue = to_bytes(key) + b".queue/"
        self._ticket: bytes | None = None
        self._ticket_ttl = min(max(ttl, 3), 15)
        self._ticket_due = -math.inf

    def acquire(self, timeout: float) -> Lock | None:
        if timeout <= 0:
            return self._try_to_take()

        end, has_arrived = _now() + timeout, False
        while True:
            left = end - _now()
            try:
                if not has_arrived and (lock := self._arrive()):
                    return lock
                has_arrived = True

                ahead = self._stand_in_line()
                if ahead is None and (lock := self._try_to_take()):
                    return lock
                if left <= 0:
                    return None
                self._wait_until_gone(ahead or self._key, min(left, self._ticket_ttl / 3))
            except (Unavailable, OutcomeUnknown):
                if left <= 0 or not self._transport.has_responded:
                    raise
                time.sleep(RETRY_PAUSE)

    def leave_queue(self) -> None:
        if self._ticket is not None:
            with suppress(VarveError):  # then it expires
                self._client.delete(self._ticket)

    def _arrive(self) -> Lock | None:
        """Takes a lock that nobody holds or waits for, or else names a ticket."""
        try:
            last = self._find_last(before=self._queue + b":")
        except Refused:  # for example, because the queue's keys would be too long
            return None
        if last is None and (lock := self._try_to_take()):
            return lock

        digits = re.match(rb"\d{1,16}", (last or b"")[len(self._queue) :])
        number = int(digits[0]) + 1 if digits else 1
        self._ticket = self._queue + f"{number:016}-{secrets.token_hex(16)}".encode()
        return None

    def _try_to_take(self) -> Lock | None:
        # Each attempt has a new id. So a request that arrives late never revives a lost lock.
        holder, sent_at = secrets.token_hex(16), _now()
        try:
            revision = self._client.put(self._key, holder, ttl=self._ttl, if_absent=True, sync=True)
        except Conflict:
            pass
        except OutcomeUnknown:
            self._doubtful_id = holder
        else:
            if _now() < sent_at + self._ttl / 3:
                return Lock(self._transport, self._key, self._ttl, holder, revision, sent_at)
            self._doubtful_id = holder

        # A response was lost or has come late. Only a renewal shows whether the key is ours.
        if self._doubtful_id is not None:
            with suppress(Conflict):
                holder, sent_at = self._doubtful_id, _now()
                revision = _renew(self._transport, self._key, holder, self._ttl)
                return Lock(self._transport, self._key, self._ttl, holder, revision, sent_at)
        return None

    def _stand_in_line(self) -> bytes | None:
        """Writes the ticket if that is due, and returns the one before it."""
        if self._ticket is None:
            return None
        try:
            if (now := _now()) >= self._ticket_due:
                self._client.put(self._ticket, b"", ttl=self._ticket_ttl)
                self._ticket_due = now + self._ticket_ttl / 3
            return self._find_last(before=self._ticket)
        except Refused:  # such as a key that is too long
            self._ticket = None
            return None

    def _find_last(self, before: bytes) -> bytes | None:
        keys = self._client.keys(start=self._queue + b"0", end=before, reverse=True, limit=1)
        return next(map(to_bytes, keys), None)

    def _wait_until_gone(self, key: Key, timeout: float) -> None:
        wait = math.ceil(timeout)
        params: dict[str, str | int] = {**encode_keys(key=key), "wait": wait}
        try:
            self._transport.send(Request("GET", "/kv", params, {"If-None-Match": "*"}, wait=wait))
        except Refused as error:
            if error.code != "not_found":
                raise


@contextmanager
def hold(
    client: Client, transport: Transport, key: Key, ttl: float, timeout: float
) -> Iterator[Lock]:
    # A holder keeps its ticket, so that the next waiter wakes only when the lock is free.
    waiter = _Waiter(client, transport, key, ttl)
    pid = os.getpid()  # a forked child that leaves the block must not release its parent's lock
    try:
        lock = waiter.acquire(timeout)
        if lock is None:
            raise LockTimeout(f"somebody else has the lock {key!r}, or is ahead in its queue")
        try:
            threading.Thread(target=lock._keep_renewing, name="varve-lock", daemon=True).start()
            yield lock
        finally:
            was_held = os.getpid() == pid and lock._release()
        if not was_held:
            raise LockLost(f"the lock {key!r} was lost before the end of the block")
    finally:
        if os.getpid() == pid:
            waiter.leave_queue()
