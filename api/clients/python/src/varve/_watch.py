"""The change feed, as whole commits."""

from __future__ import annotations

import json
from collections import deque
from typing import Any

from ._body import DOCUMENT_BYTES_MAX, too_large_error
from ._clock import RESOLUTION, ServerClock
from ._errors import Refused, Unavailable
from ._models import (
    Change,
    Commit,
    Deleted,
    DeletedRange,
    Key,
    decode_item,
    decode_key,
    encode_bounds,
    uptime,
)
from ._transport import NoResponse, Request, Stream, Transport, backoff

HEARTBEAT = 5
_CLOCK_CHECK_SECONDS = 60  # clocks also drift apart, which no commit may show


class Subscription:
    """One connection to the feed. It opens at the first read."""

    def __init__(self, transport: Transport, prefix: Key, initial: bool, since: str | None) -> None:
        params: dict[str, Any] = encode_bounds(prefix)
        params.update(since=since, initial=initial and since is None, heartbeat=HEARTBEAT)
        self._request = Request(
            "GET", "/changes", params, wait=HEARTBEAT, is_stream=True, is_limited=False
        )
        self._poll = Request(
            "GET", "/changes", {**encode_bounds(prefix), "wait": 0}, is_limited=False
        )
        self._transport = transport
        self._is_reset = since is None
        self._history = self._url = ""
        self._stream: Stream | None = None
        self._lines: deque[Any] = deque()  # parsed
        self._partial_line = bytearray()

        self.clock = ServerClock(b"")  # the expiries of this connection refer to it
        self._has_expiries = False
        self._commit_time: float | None = None  # the server's; a heartbeat has none
        self._checked_at = 0.0  # when the clock was last checked
        self._checked_lag = 0.0  # how old the latest commit seemed to be then

    def interrupt(self) -> None:
        if self._stream is not None:
            self._stream.interrupt()

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()

    async def next_commit(self) -> Commit:
        """Raises Unavailable when the stream ends, and drops a commit that was cut off."""
        changes: list[Change] = []
        while True:
            while not self._lines:
                await self._read_lines()
            line = self._lines.popleft()
            match line["op"]:
                case "start":
                    self._history = line["history"]
                case "put":
                    changes.append(decode_item(line))
                    self._has_expiries |= "expires_at" in line
                case "delete":
                    changes.append(Deleted(decode_key(line)))
                case "delete_range":
                    start, end = decode_key(line, "start"), decode_key(line, "end")
                    changes.append(DeletedRange(start or None, end or None))

            if "revision" in line and not line.get("more"):
                reset, self._is_reset = self._is_reset, False
                self._commit_time = line["time_ms"] / 1000 if "time_ms" in line else None
                position = f"{self._history}.{line['revision']}"
                return Commit(tuple(changes), line["revision"], position, reset)

    async def is_clock_off(self) -> bool:
        """Returns whether `clock` has become too wrong for the expiries up to the latest commit."""
        if not self._has_expiries:
            return False

        earliest = self.clock.now()
        lag = self._checked_lag if self._commit_time is None else earliest - self._commit_time
        has_jumped = abs(lag - self._checked_lag) > RESOLUTION
        if not has_jumped and uptime() < self._checked_at + _CLOCK_CHECK_SECONDS:
            return False

        # A commit that arrives late looks like a clock that was set back, so ask the server.
        clock = (await self._transport.send(self._poll)).clock
        self._checked_at, self._checked_lag = uptime(), lag

        slack = 2 * RESOLUTION  # each of the two readings may be off
        return not earliest - slack <= clock.now() <= self.clock.now() + slack

    async def _read_lines(self) -> None:
        data = await self._read()
        self._partial_line += data
        if b"\n" in data:
            lines, _, self._partial_line = self._partial_line.rpartition(b"\n")
            # Parsing them as one array is several times faster.
            self._lines.extend(json.loads("[%s]" % lines.decode().replace("\n", ",")))
        elif len(self._partial_line) > DOCUMENT_BYTES_MAX:
            self._partial_line.clear()
            self._transport.note_failure(self._url)
            raise too_large_error(self._url)

    async def _read(self) -> bytes:
        if self._stream is None:
            response = await self._transport.send(self._request)
            stream: Stream = response.document
            self._stream, self._url, self.clock = stream, response.url, response.clock
            self._checked_at = uptime()

        try:
            data = await self._stream.read()
        except NoResponse as error:
            self._transport.note_failure(self._url)
            raise Unavailable(f"the stream from {self._url} was cut off: {error}") from error
        if not data:
            raise Unavailable(f"the stream from {self._url} has ended")
        return data


class Watch:
    """Follows the feed across outages, with one Subscription after the other."""

    def __init__(
        self, transport: Transport, prefix: Key, initial: bool, since: str | None, progress: bool
    ) -> None:
        self._transport, self._prefix, self._initial = transport, prefix, initial
        self._position, self._shows_progress = since, progress
        self._subscription = Subscription(transport, prefix, initial, since)
        self._has_begun = False  # until then, a failure may well be a wrong URL or a limit

    def close(self) -> None:
        self._subscription.close()

    async def next_commit(self) -> Commit | None:
        """Returns None once the client is closed."""
        pauses = backoff()
        while not self._transport.closed:
            try:
                return await self._next_wanted()
            except Refused as error:
                if error.status != 410:
                    raise
                self._position = None  # the store no longer has those changes
            except (Unavailable, RuntimeError) as error:
                is_outage = self._has_begun and isinstance(error, Unavailable)
                if not is_outage and not self._transport.closed:
                    raise

            self._subscription.close()
            self._subscription = Subscription(
                self._transport, self._prefix, self._initial, self._position
            )
            await self._transport.network.sleep(next(pauses))
        return None

    async def _next_wanted(self) -> Commit | None:
        while not self._transport.closed:
            commit = await self._subscription.next_commit()
            self._position, self._has_begun = commit.position, True
            if commit.reset or commit.changes or self._shows_progress:
                return commit
        return None
