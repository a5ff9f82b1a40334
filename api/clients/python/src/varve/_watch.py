"""The change feed, as whole commits."""

from __future__ import annotations

import json
from collections import deque
from typing import Any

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
)
from ._transport import NoResponse, Request, Stream, Transport, backoff

HEARTBEAT = 5


class Subscription:
    """One connection to the feed. It opens at the first read."""

    def __init__(self, transport: Transport, prefix: Key, initial: bool, since: str | None) -> None:
        params: dict[str, Any] = encode_bounds(prefix)
        params.update(since=since, initial=initial and since is None, heartbeat=HEARTBEAT)
        self._request = Request(
            "GET", "/changes", params, wait=HEARTBEAT, is_stream=True, is_limited=False
        )
        self._transport = transport
        self._is_reset = since is None
        self._history = self._url = ""
        self._stream: Stream | None = None
        self._lines: deque[bytearray] = deque()
        self._partial_line = bytearray()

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
            line = await self._next_line()
            match line["op"]:
                case "start":
                    self._history = line["history"]
                case "put":
                    changes.append(decode_item(line))
                case "delete":
                    changes.append(Deleted(decode_key(line)))
                case "delete_range":
                    start, end = decode_key(line, "start"), decode_key(line, "end")
                    changes.append(DeletedRange(start or None, end or None))

            if "revision" in line and not line.get("more"):
                reset, self._is_reset = self._is_reset, False
                position = f"{self._history}.{line['revision']}"
                return Commit(tuple(changes), line["revision"], position, reset)

    async def _next_line(self) -> Any:
        while not self._lines:
            data = await self._read()
            self._partial_line += data
            if b"\n" in data:
                *lines, self._partial_line = self._partial_line.split(b"\n")
                self._lines.extend(lines)
        return json.loads(self._lines.popleft())

    async def _read(self) -> bytes:
        if self._stream is None:
            response = await self._transport.send(self._request)
            stream: Stream = response.document
            self._stream, self._url = stream, response.url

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
