"""Operations that are committed together."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ._models import Duration, Key, Value, encode_keys, encode_ttl, to_bytes
from ._transport import Request, Response


@dataclass(frozen=True, slots=True)
class BatchResult:
    """The revision of the commit, and the sum of each `add`, in their order."""

    revision: int
    sums: tuple[int, ...]


class Batch:
    """Operations of which all happen, or none. Get one from `Client.batch` or `Lock.batch`.

    A `with` block commits at its end, unless it raises, and leaves the outcome in `result`.
    Or chain the calls, and end with `commit`.
    """

    def __init__(self, send: Callable[[Request], Response], sync: bool | None = None) -> None:
        self._send = send
        self._sync = sync
        self._ops: list[dict[str, Any]] = []
        self._result: BatchResult | None = None

    def __enter__(self) -> Batch:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is None and self._result is None:
            self.commit()

    @property
    def result(self) -> BatchResult:
        """What `commit` has returned."""
        if self._result is None:
            raise RuntimeError("the batch is not committed")
        return self._result

    def put(self, key: Key, value: Value, *, ttl: Duration | None = None) -> Batch:
        """Write a key. Without `ttl` it never expires."""
        return self._append("put", **encode_keys(key=key), value=_b64(value), **encode_ttl(ttl))

    def delete(self, key: Key) -> Batch:
        """Delete a key, if it is there."""
        return self._append("delete", **encode_keys(key=key))

    def delete_range(
        self, prefix: Key | None = None, *, start: Key | None = None, end: Key | None = None
    ) -> Batch:
        """Delete all keys with `prefix`, or from `start` up to `end`. None of them may be empty."""
        return self._append("delete_range", **encode_keys(prefix=prefix, start=start, end=end))

    def add(self, key: Key, by: int = 1, *, ttl: Duration | None = None) -> Batch:
        """Add to a decimal value. An absent key counts as 0, and only then does `ttl` apply."""
        return self._append("add", **encode_keys(key=key), by=by, **encode_ttl(ttl))

    def touch(self, key: Key, *, ttl: Duration | None) -> Batch:
        """Give a key a new time to live, or none. An absent key fails like a check."""
        return self._append("touch", **encode_keys(key=key), **encode_ttl(ttl))

    def check(self, key: Key, *, revision: int | None = None, value: Value | None = None) -> Batch:
        """Require that the key has this `revision` (0: is absent) or `value` before the batch."""
        if (revision is None) == (value is None):
            raise TypeError("check() takes either revision or value")
        if value is None:
            return self._append("check", **encode_keys(key=key), revision=revision)
        return self._append("check", **encode_keys(key=key), value=_b64(value))

    def commit(self) -> BatchResult:
        """Send the batch. Raises Conflict if a check fails. An empty batch has the revision 0."""
        self._require_open()
        if not self._ops:
            self._result = BatchResult(0, ())
            return self._result

        body = "".join(json.dumps(op) + "\n" for op in self._ops).encode()
        headers = {"Content-Type": "application/x-ndjson"}
        response = self._send(Request("POST", "/kv/batch", {"sync": self._sync}, headers, body))
        sums = (int(one["value"]) for one in response.document["results"] if one["op"] == "add")
        self._result = BatchResult(response.revision, tuple(sums))
        return self._result

    def _append(self, op: str, **members: object) -> Batch:
        self._require_open()
        self._ops.append({"op": op, **members})
        return self

    def _require_open(self) -> None:
        if self._result is not None:
            raise RuntimeError("the batch is committed already")


def _b64(value: Value) -> str:
    return base64.b64encode(to_bytes(value)).decode()
