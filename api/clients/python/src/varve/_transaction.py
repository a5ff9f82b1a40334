"""Transactions over several keys, for both clients. `Client.transaction` documents them.

They are optimistic: reads take no locks, and writes wait in memory. One batch then checks that all
keys that were read still have their revisions, and applies the writes. So the function has seen
exactly what the store held at the time of that batch, which makes the transactions serializable.

After a conflict, the transactions of one client take turns. api/clients/DESIGN.md has the argument.
"""

from __future__ import annotations

import inspect
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, TypeVar

from ._batch import batch_request, read_snapshot
from ._errors import Conflict, OutcomeUnknown, Refused, Unavailable
from ._json import to_json
from ._models import (
    Duration,
    Item,
    Key,
    Value,
    decode_item,
    encode_key,
    encode_ttl,
    encode_value,
    expiry_ms,
    to_bytes,
    uptime,
)
from ._transport import T, Transport, backoff

Tx = TypeVar("Tx", bound="TransactionBase")

_ATTEMPTS_PER_TURN = 2  # the first may lose against a commit that was already in flight
_TURN_SLACK_SECONDS = 1  # a turn lasts this much longer than its attempts are expected to
_SLOW_UPDATE_SECONDS = 0.1  # an attempt that has taken this long reads the key's expiry again


class TransactionBase:
    """One attempt of a transaction. Each client adds its own `get`."""

    def __init__(self, transport: Transport, deadline: float) -> None:
        self._transport, self._deadline = transport, deadline
        self._reads: dict[bytes, Any] = {}  # the server's document, or None for an absent key
        self._writes: dict[bytes, dict[str, Any]] = {}  # the last operation on each key
        self._prefetched: dict[bytes, Any] = {}  # documents as in _reads, all from one snapshot
        self._began_at = uptime()
        self._has_ended = False
        self._was_used_after_end = False

    def put(self, key: Key, value: Value, *, ttl: Duration | None = None) -> None:
        """Write a key at the commit. Without `ttl` it never expires, even if it did before."""
        self._write(key, op="put", value=encode_value(value), **encode_ttl(ttl))

    def put_json(self, key: Key, value: object, *, ttl: Duration | None = None) -> None:
        """Like `put`, with the value written as JSON."""
        self.put(key, to_json(value), ttl=ttl)

    def delete(self, key: Key) -> None:
        """Delete a key at the commit, if it is there."""
        self._write(key, op="delete")

    async def _put_keeping_expiry(self, key: Key, value: Value) -> None:
        """Writes a key that this attempt has read. `get` must not be called for it afterwards."""
        expires_at_ms = expiry_ms(self._reads[to_bytes(key)] or {})

        # If the server's clock is set in the meantime, the expiry moves, but the revision stays.
        if expires_at_ms and uptime() > self._began_at + _SLOW_UPDATE_SECONDS:
            document = await self._transport.read_key(key, self._deadline)
            expires_at_ms = expiry_ms(document) if document else expires_at_ms
        expiry = {"expires_at_ms": expires_at_ms} if expires_at_ms else {}

        # A line without "op" is a put, in the only form that takes a point in time.
        self._write(key, value=encode_value(value), **expiry)

    def _write(self, key: Key, **op: object) -> None:
        self._require_open()
        self._writes[to_bytes(key)] = {**op, **encode_key(key)}

    async def _get(self, name: Key) -> Item | None:
        self._require_open()
        key = to_bytes(name)
        if key in self._writes:
            return await self._item_after(self._writes[key])

        async def fetch() -> None:
            if key in self._prefetched:
                self._reads[key] = self._prefetched[key]
            elif key not in self._reads:
                self._reads[key] = await self._transport.read_key(key, self._deadline)

        # Threads or tasks that get the same key take turns, so that only the first fetches it.
        await self._transport.network.turns().take([(self, key)], math.inf, fetch)
        return None if self._reads[key] is None else decode_item(self._reads[key])

    async def _item_after(self, op: dict[str, Any]) -> Item | None:
        """Returns what a put or a delete will leave. The revision is 0, as it is not known yet."""
        if op["op"] == "delete":
            return None
        now_ms = int(await self._transport.read_time(self._began_at, self._deadline) * 1000)
        expires_at_ms = now_ms + op["ttl_ms"] if "ttl_ms" in op else 0
        return decode_item(dict(op, revision=0, modified_at_ms=now_ms, expires_at_ms=expires_at_ms))

    async def _prefetch(self, keys: list[bytes]) -> None:
        """Fetches the keys that the function will probably read, in one request."""
        try:
            documents = await read_snapshot(self._transport, keys, deadline=self._deadline)
        except Refused:
            return  # they may be too large for one batch, so `_get` fetches each by itself
        self._prefetched = dict(zip(keys, documents, strict=True))

    async def _give_way(self) -> Conflict | None:
        """Lets transactions go first that have the turn on a key which this attempt writes.
        Returns a conflict if it has also read such a key, since that is about to change."""

        async def go_on() -> None:
            """These writes depend on nothing, so it is enough to have waited."""

        turns = self._transport.network.turns()
        unread = [key for key in self._writes if key not in self._reads and turns.is_taken(key)]
        await turns.take(unread, self._deadline, go_on)

        for key in self._writes:
            if key in self._reads and turns.is_taken(key):
                conflict = Conflict("another transaction of this client is using the key")
                conflict.key = key.decode(errors="surrogateescape")
                return conflict
        return None

    def _contended_keys(self) -> set[bytes]:
        """Returns the keys of the first turn, after this attempt has had a conflict."""
        return {key for key in self._writes if key in self._reads}

    async def _commit(self) -> int | Conflict:
        """Sends the checks and the writes. Returns the revision, or the failure of a check."""
        checks = [
            {"op": "check", **encode_key(key), "revision": read["revision"] if read else 0}
            for key, read in self._reads.copy().items()  # another thread may still be reading
        ]
        if not self._writes and set(self._reads) <= self._prefetched.keys():
            return 0  # all that it has read was true at the time of the snapshot

        request = batch_request([*checks, *self._writes.values()], is_read_only=not self._writes)
        try:
            return (await self._transport.send(replace(request, deadline=self._deadline))).revision
        except Conflict as conflict:
            return conflict

    def _require_open(self) -> None:
        if self._has_ended:
            self._was_used_after_end = True
            raise RuntimeError("a transaction cannot be used after its function has returned")


async def run_transaction(
    kind: type[Tx], transport: Transport, fn: Callable[[Tx], Awaitable[T]], deadline: float
) -> tuple[T, int]:
    """Calls `fn` until an attempt has no conflict. Returns its result and the revision."""
    tx = kind(transport, deadline)
    outcome = await _run_attempt(fn, tx, gives_way=True)
    if not isinstance(outcome, Conflict):
        return outcome

    conflict, conflicts, pauses = outcome, 1, backoff()

    async def use_turn() -> tuple[T, int] | None:
        nonlocal tx, conflict, conflicts
        for _ in range(_ATTEMPTS_PER_TURN):
            previous, tx = tx, kind(transport, deadline)
            await tx._prefetch(list(previous._reads))
            outcome = await _run_attempt(fn, tx, gives_way=False)
            if not isinstance(outcome, Conflict):
                return outcome

            conflict, conflicts = outcome, conflicts + 1
            if time.monotonic() >= deadline:
                break
        return None

    keys, pause = tx._contended_keys(), 0.0
    while time.monotonic() + pause < deadline:
        turn_seconds = _ATTEMPTS_PER_TURN * (uptime() - tx._began_at) + _TURN_SLACK_SECONDS
        await transport.network.sleep(pause)
        if success := await transport.network.turns().take(keys, deadline, use_turn, turn_seconds):
            return success

        # The turn has covered too few keys, or the winner is a writer that takes no turns.
        keys, pause = set(tx._reads), next(pauses)

    counted = "a conflict" if conflicts == 1 else f"{conflicts} conflicts, the last"
    raise Unavailable(f"timed out after {counted} on {conflict.key!r}") from conflict


async def _run_attempt(
    fn: Callable[[Tx], Awaitable[T]], tx: Tx, gives_way: bool
) -> tuple[T, int] | Conflict:
    """Calls `fn`, and commits. Returns its result and the revision, or a conflict."""
    try:
        result = await _call_once(fn, tx)
    except OutcomeUnknown:
        raise  # of a write that `fn` has made by itself, which another attempt would repeat
    except Exception:
        # The exception may come from values that never existed together. So it counts only if the
        # checks hold.
        tx._writes.clear()
        outcome = await tx._commit()
        if isinstance(outcome, Conflict):
            return outcome
        raise

    conflict = await tx._give_way() if gives_way else None
    if conflict is not None:
        return conflict
    outcome = await tx._commit()
    return outcome if isinstance(outcome, Conflict) else (result, outcome)


async def _call_once(fn: Callable[[Tx], Awaitable[T]], tx: Tx) -> T:
    """Calls `fn`, and then refuses further use of `tx`, whose writes would be lost in silence."""
    try:
        result = await fn(tx)
    finally:
        tx._has_ended = True

    # The code of these has not run yet, so the commit would lack its writes.
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("fn returned a coroutine without awaiting it; async code needs varve.aio")
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("fn returned a generator, which would run too late; return a list instead")
    return result
