"""Lets concurrent gets in asyncio share a batch, which costs far less than a request for each.

The batch stands in for the first attempt of each get. If it fails for any reason, each get
continues alone with the rest of its timeout, so an error always comes from the call's own request.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any

from ._batch import read_snapshot
from ._errors import Refused, VarveError
from ._models import Item, Key, decode_item, to_bytes
from ._transport import Request, Transport

_GETS_PER_BATCH = 100  # more would save little
_VALUE_BYTES_MAX = 8192  # a larger value costs more in base64 than a request does
_PAUSE_SECONDS = 5  # how long gets travel alone after a large value or a failed batch


class _Group:
    """The gets of one turn of an event loop. The first one sends the batch."""

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.documents: list[Any] | None = None  # None unless the batch has succeeded
        self.has_ended = asyncio.Event()


class SharedGets:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._running = 0
        self._open_groups: dict[asyncio.AbstractEventLoop, _Group] = {}
        self._takes_batches: bool | None = None  # None until the server has been asked
        self._paused_until = 0.0

    async def get(self, key: Key) -> Item | None:
        began_at, documents = time.monotonic(), None
        self._running += 1
        try:
            # A get that is the only one doesn't wait for company.
            if self._running > 1 and self._may_share(began_at):
                documents, index = await self._join_group(to_bytes(key))
            if documents is None:
                document = await self._transport.read_key(key, began_at=began_at)
            else:
                document = documents[index]
        finally:
            self._running -= 1

        if document is None:
            return None
        item = decode_item(document)
        if len(item.value) > _VALUE_BYTES_MAX:
            self._paused_until = time.monotonic() + _PAUSE_SECONDS
        return item

    def _may_share(self, now: float) -> bool:
        return self._takes_batches is not False and now >= self._paused_until

    async def _join_group(self, key: bytes) -> tuple[list[Any] | None, int]:
        """Returns the group's documents, or None if it has none, and the index of this key."""
        loop = asyncio.get_running_loop()
        group = self._open_groups.get(loop)
        if group is not None and (index := len(group.keys)) < _GETS_PER_BATCH:
            group.keys.append(key)
            await group.has_ended.wait()
            return group.documents, index

        group = self._open_groups[loop] = _Group()
        group.keys.append(key)
        try:
            try:
                await asyncio.sleep(0)
            finally:  # a get must not join a batch that was sent before the get began
                if self._open_groups.get(loop) is group:
                    del self._open_groups[loop]
            if len(group.keys) > 1:
                group.documents = await self._read_batch(group.keys)
        finally:
            group.has_ended.set()
        return group.documents, 0

    async def _read_batch(self, keys: list[bytes]) -> list[Any] | None:
        """Returns None if the keys have to be read one by one."""
        try:
            if self._takes_batches is None:
                self._takes_batches = await self._ask_server()
            if self._may_share(time.monotonic()):
                # A large value must not hold up the other gets.
                bytes_max = 2 * _VALUE_BYTES_MAX * len(keys)
                return await read_snapshot(
                    self._transport, keys, is_retried=False, wanted_bytes_max=bytes_max
                )
        except VarveError:
            # The store may have been sharded, or its tokens changed, so ask again after the pause.
            self._takes_batches, self._paused_until = None, time.monotonic() + _PAUSE_SECONDS
        return None

    async def _ask_server(self) -> bool:
        """Returns whether a batch can read all the keys that single gets can. A request for the
        slot map gets a 404 only if the store isn't sharded and the client isn't anonymous."""
        try:
            await self._transport.send(Request("GET", "/cluster/slots", is_retried=False))
        except Refused as error:
            return error.status == 404 and error.code is not None  # not a proxy's own 404
        return False
