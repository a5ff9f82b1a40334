"""The steps of "The lock protocol" in varve's languages.md, for both clients."""

from __future__ import annotations

import logging
import math
import os
import re
import secrets
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from ._batch import BatchBase
from ._errors import (
    Conflict,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    Refused,
    Unavailable,
    VarveError,
)
from ._models import (
    Duration,
    Key,
    decode_key,
    encode_bounds,
    encode_key,
    to_bytes,
    to_seconds,
    uptime,
)
from ._store import Scan, put_request
from ._transport import Request, Response, Transport, backoff

_log = logging.getLogger("varve")
_DELETE_TRIES = 3


class Lease:
    """The lock's key with one holder id, and the writes that keep it."""

    def __init__(self, transport: Transport, key: Key, ttl: float) -> None:
        self.key = key
        self.id = f"{socket.gethostname()}:{os.getpid()}:{secrets.token_hex(16)}"
        self.revision = 0
        self.written_at = uptime()  # when the last acknowledged write was sent
        self.on_loss: Callable[[], None] = lambda: None
        self._transport, self._ttl = transport, ttl
        self._pid = os.getpid()
        self._is_lost = self._has_warned = False

    def seconds_left(self) -> float:
        return self.written_at + 0.9 * self._ttl - uptime()

    def seconds_to_renewal(self) -> float:
        return max(self.written_at + self._ttl / 3 - uptime(), 0.1)

    def is_held(self) -> bool:
        """Looks at the clock, so a process that wakes from a pause sees the truth at once. False
        in a forked child, where nothing renews the lock."""
        if os.getpid() != self._pid:
            return False
        if self.seconds_left() <= 0:
            self.lose()
        return not self._is_lost

    def lose(self) -> None:
        self._is_lost = True
        self.on_loss()

    async def touch(self) -> int:
        """Raises Conflict unless the key has this id."""
        return (await self._as_holder().touch(self.key, ttl=self._ttl)._commit()).revision

    async def renew(self) -> None:
        """After most failures the caller may try again, until the lock is lost."""
        sent_at = uptime()
        try:
            await self.touch()
        except (Conflict, RuntimeError):  # the latter: the client is closed
            self.lose()
        except VarveError as error:
            if not self._has_warned:
                _log.warning("the lock %r could not be renewed: %s", self.key, error)
            self._has_warned = True
        else:
            self._has_warned = False
            if self.is_held():
                self.written_at = sent_at

    async def release(self, deadline: float) -> bool:
        """Returns whether the lock was held until now. `deadline` is as in Request."""
        was_held = self.is_held()
        self.lose()
        return await _commit_delete(self._as_holder(deadline), self.key) and was_held

    async def send_guarded(self, request: Request) -> Response:
        """Sends a batch whose first operation checks the holder id."""
        try:
            return await self._transport.send(request)
        except Conflict as error:
            if error.problem["failed_ops"][0]["index"] != 0:  # one of the caller's own checks
                raise
            self.lose()
            raise LockLost(f"the lock {self.key!r} is no longer held") from error

    def _as_holder(self, deadline: float = math.inf) -> BatchBase:
        return _urgent_batch(self._transport, self._ttl, deadline).check(self.key, value=self.id)


def _urgent_batch(transport: Transport, ttl: float, deadline: float) -> BatchBase:
    """A batch that waits for no connection. If a node hangs, there is time left to try another."""

    async def send(request: Request) -> Response:
        timeout = min(transport.timeout, ttl / 4)
        urgent = replace(request, timeout=timeout, is_limited=False, deadline=deadline)
        return await transport.send(urgent)

    return BatchBase(send, True)


async def _commit_delete(batch: BatchBase, key: Key, max_tries: int = _DELETE_TRIES) -> bool:
    """Deletes a lock or a ticket, which is safe to repeat. False if the batch's check fails."""
    batch.delete(key)
    for tries in range(1, max_tries + 1):
        try:
            await batch._commit()
            break
        except Conflict:
            return tries > 1  # then an earlier try may have deleted the key
        except (VarveError, RuntimeError) as error:
            if not isinstance(error, OutcomeUnknown) or tries == max_tries:
                _log.warning("the key %r could not be deleted, but will expire: %s", key, error)
                break
    return True


class Waiter:
    """One attempt to get a lock. Its ticket only decides when to try; the key gives exclusion.

    A write that has been sent is shielded from cancellation, so that none can arrive after the
    delete that undoes it. All other steps can be cancelled at once.
    """

    def __init__(
        self, transport: Transport, key: Key, ttl: Duration, timeout: Duration | None
    ) -> None:
        self._transport, self._network, self._key = transport, transport.network, key
        self._ttl = to_seconds(ttl)
        self._timeout = math.inf if timeout is None else to_seconds(timeout)
        if not self._ttl >= 1 or math.isnan(self._timeout):
            raise ValueError("ttl must be at least one second, and timeout must be a number")

        self._pid = os.getpid()
        self._leases: list[Lease] = []  # the key may have the id of any of them
        self._is_released = False
        self._queue = to_bytes(key) + b".queue/"
        self._ticket: bytes | None = None
        self._ticket_ttl = min(max(self._ttl, 3), 15)
        self._ticket_due = -math.inf

    async def acquire(self) -> Lease:
        """Waits for the lock. If it raises, it has removed what it wrote, as far as it could."""
        try:
            lease = await (self._wait_and_take() if self._timeout > 0 else self._try_to_take())
            if lease is None:
                message = f"somebody else has the lock {self._key!r}, or is ahead in its queue"
                raise LockTimeout(message)
        except BaseException as error:
            # After a cancellation or a failure, an outage is not waited out: the keys expire.
            await self._delete_keys(deadline=math.inf if isinstance(error, LockTimeout) else 0)
            raise
        self._leases = [lease]
        return lease

    def require_unreleased(self) -> None:
        """Keeps a second `with` block from running without the lock."""
        if self._is_released:
            raise RuntimeError("this lock has been released; call lock() again for each block")

    async def release(self, must_be_held: bool) -> None:
        """Releases the lock, once. With `must_be_held`, raises LockLost if it was lost before."""
        if self._is_released:
            return
        self._is_released = True
        if not await self._delete_keys(deadline=math.inf) and must_be_held:
            raise LockLost(f"the lock {self._key!r} was lost before it was released")

    async def _delete_keys(self, deadline: float) -> bool:
        """Deletes the lock and the ticket, and returns whether the lock was held until now."""

        async def delete() -> bool:
            were_held = [await lease.release(deadline) for lease in self._leases]

            # A holder keeps its ticket until now, so that the next waiter wakes to a free lock.
            if self._ticket is not None and deadline == math.inf:
                batch = _urgent_batch(self._transport, self._ttl, deadline)
                await _commit_delete(batch, self._ticket)
            elif self._ticket is not None:  # it expires soon, so it is not worth a long wait
                batch = _urgent_batch(self._transport, self._ticket_ttl, deadline)
                await _commit_delete(batch, self._ticket, max_tries=1)
            return any(were_held)

        # A forked child leaves the keys of its parent alone.
        return os.getpid() == self._pid and await self._network.shield(delete())

    async def _put_shielded(self, request: Request) -> int:
        return (await self._transport.send(replace(request, is_shielded=True))).revision

    async def _wait_and_take(self) -> Lease | None:
        end, has_arrived, pauses = uptime() + self._timeout, False, backoff()
        while True:
            left = end - uptime()
            try:
                if not has_arrived and (lease := await self._arrive()):
                    return lease
                has_arrived = True

                ahead = await self._enqueue()
                if ahead is None and (lease := await self._try_to_take()):
                    return lease
                if left <= 0:
                    return None
                await self._wait_until_gone(ahead or self._key, min(left, self._ticket_ttl / 3))
            except (Unavailable, OutcomeUnknown):
                if uptime() >= end or not self._transport.has_served:
                    raise
                await self._network.sleep(next(pauses))

    async def _arrive(self) -> Lease | None:
        """Takes a lock that nobody holds or waits for, or else names a ticket."""
        try:
            last = await self._find_last(before=self._queue + b":")
        except Refused:  # for example, because the queue's keys would be too long
            return None
        if last is None and (lease := await self._try_to_take()):
            return lease

        digits = re.match(rb"\d{1,16}", (last or b"")[len(self._queue) :])
        number = int(digits[0]) + 1 if digits else 1
        self._ticket = self._queue + f"{number:016}-{secrets.token_hex(16)}".encode()
        return None

    async def _try_to_take(self) -> Lease | None:
        # Each attempt has a new id. So a request that arrives late never revives a lost lock.
        lease = Lease(self._transport, self._key, self._ttl)
        self._leases.append(lease)
        try:
            lease.revision = await self._put_shielded(
                put_request(self._key, lease.id, self._ttl, if_absent=True, sync=True)
            )
            if uptime() < lease.written_at + self._ttl / 3:
                return lease
        except OutcomeUnknown:
            pass
        except VarveError as error:
            self._leases.remove(lease)  # nothing was written
            if not isinstance(error, Conflict):
                raise

        # A response was lost or has come late. Only a renewal shows whether the key is ours.
        for lease in self._leases:
            with suppress(Conflict):
                lease.written_at = uptime()
                lease.revision = await lease.touch()
                return lease
        return None

    async def _enqueue(self) -> bytes | None:
        """Writes the ticket if that is due, and returns the one before it."""
        if self._ticket is None:
            return None
        try:
            if (now := uptime()) >= self._ticket_due:
                await self._put_shielded(put_request(self._ticket, b"", self._ticket_ttl))
                self._ticket_due = now + self._ticket_ttl / 3
            return await self._find_last(before=self._ticket)
        except Refused:  # such as a key that is too long
            self._ticket = None
            return None

    async def _find_last(self, before: bytes) -> bytes | None:
        bounds = encode_bounds(start=self._queue + b"0", end=before)
        page = await Scan(self._transport, bounds, 1, reverse=True, keys_only=True).next_page()
        return to_bytes(decode_key(page[0])) if page else None

    async def _wait_until_gone(self, key: Key, timeout: float) -> None:
        wait = math.ceil(timeout)
        params: dict[str, str | int] = {**encode_key(key), "wait": wait}
        request = Request("GET", "/kv", params, {"If-None-Match": "*"}, wait=wait, is_limited=False)
        try:
            await self._transport.send(request)
        except Refused as error:
            if error.code != "not_found":
                raise
