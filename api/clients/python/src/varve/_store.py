"""The calls on keys and ranges, for both clients. `Client` documents them."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from ._batch import batch_request
from ._errors import Conflict, Refused
from ._models import Duration, Item, Key, Value, check_revision, decode_item, encode_bounds
from ._models import encode_key, encode_ttl, encode_value, expiry_ms, to_bytes
from ._transport import Request, Transport, backoff

_PAGE_ITEMS = 1000
_COUNT_WAIT = 3600  # a count takes as long as its range is large

NO_CONDITION: Any = ...
"""The default of `if_revision`. None is refused, or `item and item.revision` would drop the
condition just when the key is absent."""


class Store:
    def __init__(self, transport: Transport) -> None:
        self.transport = transport

    async def get(self, key: Key) -> Item | None:
        document = await self._read(key)
        return None if document is None else decode_item(document)

    async def get_many(self, keys: Iterable[Key]) -> list[Item | None]:
        if isinstance(keys, (str, bytes)):
            raise TypeError("get_many() takes a list of keys")
        keys = list(keys)
        if len(keys) < 2:
            return [await self.get(key) for key in keys]

        ops = [{"op": "get", **encode_key(key)} for key in keys]
        try:
            response = await self.transport.send(batch_request(ops, is_read_only=True))
        except Refused as error:
            if error.code == "cross_slot":  # the keys are in several groups
                return [await self.get(key) for key in keys]
            if error.status != 413:
                raise
            half = len(keys) // 2
            return await self.get_many(keys[:half]) + await self.get_many(keys[half:])

        results = zip(ops, response.document["results"], strict=True)
        return [decode_item(op | result) if result["found"] else None for op, result in results]

    async def put(
        self,
        key: Key,
        value: Value,
        ttl: Duration | None = None,
        if_absent: bool = False,
        if_revision: int = NO_CONDITION,
        sync: bool | None = None,
    ) -> int:
        if not isinstance(if_absent, bool):
            raise TypeError("if_absent must be True or False")
        if if_absent and if_revision is not NO_CONDITION:
            raise TypeError("put() takes if_absent or if_revision, but not both")

        params: dict[str, Any] = {**encode_key(key), **encode_ttl(ttl), "sync": sync}
        headers = _condition(0 if if_absent else if_revision)
        headers["Content-Type"] = "application/octet-stream"
        request = Request("PUT", "/kv", params, headers, to_bytes(value))
        return (await self.transport.send(request)).revision

    async def update(
        self, key: Key, change: Callable[[Item | None], Awaitable[Value]], ttl: Duration | None
    ) -> int:
        pauses = backoff()
        while True:
            old = await self._read(key)
            value = await change(None if old is None else decode_item(old))

            # A line without "op" is a put, in the only form that takes a point in time.
            check = {"op": "check", **encode_key(key), "revision": old["revision"] if old else 0}
            put: dict[str, Any] = {**encode_key(key), "value": encode_value(value)}
            if old is None:
                put |= encode_ttl(ttl)
            elif expiry_ms(old):
                put["expires_at_ms"] = expiry_ms(old)

            try:
                return (await self.transport.send(batch_request([check, put]))).revision
            except Conflict:
                await self.transport.network.sleep(next(pauses) / 10)

    async def delete(
        self, key: Key, if_revision: int = NO_CONDITION, sync: bool | None = None
    ) -> int:
        params: dict[str, Any] = {**encode_key(key), "sync": sync}
        request = Request("DELETE", "/kv", params, _condition(if_revision))
        return (await self.transport.send(request)).revision

    async def delete_range(self, prefix: Key, start: Key | None, end: Key | None) -> int:
        request = Request("DELETE", "/kv", encode_bounds(prefix, start, end))
        return (await self.transport.send(request)).revision

    async def count(self, prefix: Key, start: Key | None, end: Key | None) -> int:
        # A count may be silent for long, which would hide a dead connection. A short read first
        # finds a node and a connection that work.
        bounds: dict[str, Any] = encode_bounds(prefix, start, end)
        await Scan(self.transport, bounds, limit=1, keys_only=True).next_page()

        request = Request("GET", "/kv/range", bounds | {"count_only": True}, wait=_COUNT_WAIT)
        return int((await self.transport.send(request)).document["count"])

    async def _read(self, key: Key) -> Any:
        try:
            return (await self.transport.send(Request("GET", "/kv", encode_key(key)))).document
        except Refused as error:
            if error.code == "not_found":
                return None
            raise


class Scan:
    """The pages of a range."""

    def __init__(
        self, transport: Transport, bounds: dict[str, str], limit: int | None, **options: bool
    ) -> None:
        if limit is not None and limit < 0:
            raise ValueError("limit must not be negative")
        self._transport = transport
        self._params: dict[str, Any] = {**bounds, **options}
        self._left = math.inf if limit is None else limit

    async def next_page(self) -> list[Any]:
        """Returns the documents of the next items, or none at the end."""
        items: list[Any] = []
        while self._left > 0 and not items:
            self._params["limit"] = min(self._left, _PAGE_ITEMS)
            page = (await self._transport.send(Request("GET", "/kv/range", self._params))).document
            items = page["items"]
            self._params["cursor"] = page.get("next_cursor")
            self._left = self._left - len(items) if "next_cursor" in page else 0
        return items


def _condition(revision: int) -> dict[str, str]:
    if revision is NO_CONDITION:
        return {}
    check_revision(revision)
    return {"If-None-Match": "*"} if revision == 0 else {"If-Match": f'"{revision}"'}
