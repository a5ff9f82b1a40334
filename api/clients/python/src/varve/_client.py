"""The client."""

from __future__ import annotations

import math
import os
import re
import ssl
from collections.abc import Generator, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from ._batch import Batch
from ._errors import Refused
from ._lock import Lock, hold
from ._models import Commit, Duration, Item, Key, Value, decode_item, decode_key
from ._models import encode_keys, encode_ttl, to_bytes, to_seconds
from ._transport import Request, Transport
from ._watch import watch

_PAGE_ITEMS = 1000
_COUNT_WAIT = 3600  # a count takes as long as its range is large


def connect(
    urls: str | Sequence[str] | None = None,
    *,
    token: str | None = None,
    timeout: Duration = 10,
    ssl_context: ssl.SSLContext | None = None,
    insecure: bool = False,
) -> Client:
    """Return a client. It opens connections when it needs them.

    Args:
        urls: A server, or the nodes of a cluster, as a list or with commas between them.
            By default $VARVE_URL, or http://127.0.0.1:7070.
        token: By default the first line of $VARVE_CLIENT_TOKEN_FILE, or $VARVE_CLIENT_TOKEN.
        timeout: How long a node may be silent, and how long a busy one is asked again.
            For slow links it grows by a second for each 32 KB that are sent.
        ssl_context: By default the CAs in $VARVE_CACERT are trusted, or else the system's.
        insecure: Allow the token to go to another machine over http://.
    """
    if urls is None:
        urls = os.environ.get("VARVE_URL", "http://127.0.0.1:7070")
    if not urls:
        raise ValueError("there is no URL")

    if token is None and "VARVE_CLIENT_TOKEN_FILE" in os.environ:
        token = Path(os.environ["VARVE_CLIENT_TOKEN_FILE"]).read_text().partition("\n")[0].strip()
    if token is None:
        token = os.environ.get("VARVE_CLIENT_TOKEN")
    if token is not None and not re.fullmatch("[!-~]+", token):
        raise ValueError("the token is empty, or has blanks or other characters than ASCII")

    if ssl_context is None and "VARVE_CACERT" in os.environ:
        certificates = Path(os.environ["VARVE_CACERT"]).read_text("ascii", errors="ignore")
        if not certificates:  # ssl would fall back to the system's CAs
            raise ValueError("the file in VARVE_CACERT contains no certificate")
        ssl_context = ssl.create_default_context(cadata=certificates)
    nodes = urls.split(",") if isinstance(urls, str) else urls
    return Client(Transport(nodes, token, to_seconds(timeout), ssl_context, insecure))


class Client:
    """A client of one store. Get one from `connect`. Threads and forked children may use it.

    Any call may raise Refused or Unavailable, and any write also OutcomeUnknown. A write returns
    the revision of its commit. With `sync=False` it does not wait for stable storage.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections. That also ends each `watch`, in any thread."""
        self._transport.close()

    def get(self, key: Key) -> Item | None:
        """Return the item, or None if there is no such key."""
        try:
            response = self._transport.send(Request("GET", "/kv", encode_keys(key=key)))
        except Refused as error:
            if error.code == "not_found":
                return None
            raise
        return decode_item(response.document)

    def put(
        self,
        key: Key,
        value: Value,
        *,
        ttl: Duration | None = None,
        if_absent: bool = False,
        if_revision: int | None = None,
        sync: bool | None = None,
    ) -> int:
        """Write a key. Without `ttl` it never expires. Raises Conflict if a condition fails."""
        if if_absent and if_revision is not None:
            raise TypeError("put() takes if_absent or if_revision, but not both")
        params: dict[str, Any] = {**encode_keys(key=key), **encode_ttl(ttl), "sync": sync}
        headers = _condition(0 if if_absent else if_revision)
        headers["Content-Type"] = "application/octet-stream"
        request = Request("PUT", "/kv", params, headers, to_bytes(value))
        return self._transport.send(request).revision

    def delete(self, key: Key, *, if_revision: int | None = None, sync: bool | None = None) -> int:
        """Delete a key, if it is there. Raises Conflict if the condition fails."""
        params: dict[str, Any] = {**encode_keys(key=key), "sync": sync}
        request = Request("DELETE", "/kv", params, _condition(if_revision))
        return self._transport.send(request).revision

    def delete_range(
        self, prefix: Key | None = None, *, start: Key | None = None, end: Key | None = None
    ) -> int:
        """Delete all keys with `prefix`, or from `start` up to `end`. None of them may be empty."""
        params = encode_keys(prefix=prefix, start=start, end=end)
        return self._transport.send(Request("DELETE", "/kv", params)).revision

    def add(self, key: Key, by: int = 1, *, ttl: Duration | None = None) -> int:
        """Add to a counter, and return the sum. `ttl` applies only to a new counter."""
        return self.batch().add(key, by, ttl=ttl).commit().sums[0]

    def touch(self, key: Key, *, ttl: Duration | None) -> int:
        """Give a key a new time to live, or none. Raises Conflict if it is absent."""
        return self.batch().touch(key, ttl=ttl).commit().revision

    def batch(self, *, sync: bool | None = None) -> Batch:
        """Return an empty batch."""
        return Batch(self._transport.send, sync)

    def range(
        self,
        prefix: Key | None = None,
        *,
        start: Key | None = None,
        end: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Item]:
        """Iterate over the items with `prefix`, or from `start` up to `end`, in order.

        They are fetched in pages, and each page shows the store as it is at that time.
        """
        params = encode_keys(prefix=prefix, start=start, end=end)
        return map(decode_item, self._scan(limit, reverse=reverse, **params))

    def keys(
        self,
        prefix: Key | None = None,
        *,
        start: Key | None = None,
        end: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[str]:
        """Like `range`, without fetching the values."""
        params = encode_keys(prefix=prefix, start=start, end=end)
        return map(decode_key, self._scan(limit, reverse=reverse, keys_only=True, **params))

    def count(
        self, prefix: Key | None = None, *, start: Key | None = None, end: Key | None = None
    ) -> int:
        """Return the number of keys in a range."""
        params: dict[str, Any] = encode_keys(prefix=prefix, start=start, end=end)
        request = Request("GET", "/kv/range", params | {"count_only": True}, wait=_COUNT_WAIT)
        return int(self._transport.send(request).document["count"])

    def watch(
        self,
        prefix: Key = "",
        *,
        initial: bool = False,
        since: str | None = None,
        progress: bool = False,
    ) -> Generator[Commit, None, None]:
        """Iterate over all commits to keys with `prefix`, in order, each once.

        Without `since`, the first commit has `reset` set; with `initial`, it has the present keys.
        Once the feed has begun, it resumes by itself after any outage. If the store no longer has
        the changes since then, another such commit comes. Expiry is no commit.

        With `progress`, a commit without changes comes every few seconds while the prefix is quiet.
        Its position is recent, so that a saved one does not get too old to continue from.
        """
        return watch(self._transport, prefix, initial, since, progress)

    def lock(
        self, key: Key, *, ttl: Duration = 15, timeout: Duration | None = None
    ) -> AbstractContextManager[Lock]:
        """Wait for a lock, and hold it for a `with` block. A thread renews it meanwhile.

        Once the store has been reached, the wait outlasts any outage.

        Args:
            ttl: How long the lock outlives a holder that dies; at least one second.
            timeout: How long to wait, rounded up to seconds. 0 tries once; None has no limit.

        Raises:
            LockTimeout: On entry, if somebody else still has the lock, or is ahead in its queue.
            LockLost: On exit, if the lock was lost meanwhile. `Lock.lost` tells that earlier.
        """
        if to_seconds(ttl) < 1:
            raise ValueError("a lock needs a ttl of at least one second")
        limit = math.inf if timeout is None else to_seconds(timeout)
        return hold(self, self._transport, key, to_seconds(ttl), limit)

    def _scan(self, limit: int | None, **params: Any) -> Iterator[Any]:
        if limit is not None and limit < 0:
            raise ValueError("limit must not be negative")
        left = math.inf if limit is None else limit
        while left > 0:
            params["limit"] = min(left, _PAGE_ITEMS)
            page = self._transport.send(Request("GET", "/kv/range", params)).document
            yield from page["items"]
            if "next_cursor" not in page:
                return
            params["cursor"] = page["next_cursor"]
            left -= len(page["items"])


def _condition(revision: int | None) -> dict[str, str]:
    if revision is None:
        return {}
    return {"If-None-Match": "*"} if revision == 0 else {"If-Match": f'"{revision}"'}
