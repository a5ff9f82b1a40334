"""The blocking client. It runs the shared code on urllib3, and its background work in threads."""

from __future__ import annotations

import math
import os
import ssl
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

from ._batch import BatchBase, BatchResult
from ._errors import Unavailable, VarveError
from ._lock import Lease, Waiter
from ._mirror import Mirror
from ._models import Commit, Duration, Item, Key, Value, decode_item, decode_key, encode_bounds
from ._models import to_json, uptime
from ._settings import Settings
from ._store import NO_CONDITION, Scan, Store
from ._transport import T, Transport
from ._urllib3 import BlockingNetwork, run
from ._watch import Watch


def connect(
    urls: str | Sequence[str] | None = None,
    *,
    token: str | None = None,
    timeout: Duration = 10,
    ssl_context: ssl.SSLContext | None = None,
    insecure: bool = False,
    max_connections: int = 32,
) -> Client:
    """Return a client. It opens connections when it needs them.

    Args:
        urls: A server, or the nodes of a cluster, as a list or with commas between them.
            By default $VARVE_URL, or http://127.0.0.1:7070.
        token: By default the first line of $VARVE_CLIENT_TOKEN_FILE, or $VARVE_CLIENT_TOKEN.
        timeout: How long a call waits for a server that is down, busy or silent.
            For slow links it grows by a second for each 32 KB that are sent.
        ssl_context: By default the CAs in $VARVE_CACERT are trusted, or else the system's.
        insecure: Allow the token to go to another machine over http://.
        max_connections: Further calls wait. Watches, mirrors, waits for a lock and renewals do not
            count, and never wait.
    """
    return Client(Settings(urls, token, timeout, ssl_context, insecure, max_connections))


class Client:
    """A client of one store. Get one from `connect`. Threads and forked children may use it.

    Any call may raise Refused or Unavailable, and any write also OutcomeUnknown. A write returns
    the revision of its commit. With `sync=False` it does not wait for stable storage.
    """

    def __init__(self, settings: Settings) -> None:
        self._network = BlockingNetwork(settings)
        self._transport = Transport(settings, self._network)
        self._store = Store(self._transport)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections. That also ends each `watch`, in any thread."""
        self._transport.closed = True
        self._network.close()

    def get(self, key: Key) -> Item | None:
        """Return the item, or None if there is no such key."""
        return run(self._store.get(key))

    def get_many(self, keys: Iterable[Key]) -> list[Item | None]:
        """Return the item or None for each key, in their order.

        They are a consistent snapshot, unless they lie in several slots of a sharded store, or
        exceed a batch (10,000 keys, 32 MiB).
        """
        return run(self._store.get_many(keys))

    def put(
        self,
        key: Key,
        value: Value,
        *,
        ttl: Duration | None = None,
        if_absent: bool = False,
        if_revision: int = NO_CONDITION,
        sync: bool | None = None,
    ) -> int:
        """Write a key. Without `ttl` it never expires. Raises Conflict if a condition fails."""
        return run(self._store.put(key, value, ttl, if_absent, if_revision, sync))

    def put_json(
        self,
        key: Key,
        value: object,
        *,
        ttl: Duration | None = None,
        if_absent: bool = False,
        if_revision: int = NO_CONDITION,
        sync: bool | None = None,
    ) -> int:
        """Like `put`, with the value written as JSON. `Item.json` reads it."""
        return run(self._store.put(key, to_json(value), ttl, if_absent, if_revision, sync))

    def update(
        self, key: Key, fn: Callable[[Item | None], Value], *, ttl: Duration | None = None
    ) -> int:
        """Replace a value by `fn(item)`, or create it as `fn(None)`, with compare-and-set.

        If somebody else writes the key meanwhile, `fn` is called again. The key keeps its expiry;
        `ttl` applies only to a new key. After OutcomeUnknown, a second call may apply `fn` twice.
        """

        async def change(item: Item | None) -> Value:
            return fn(item)

        return run(self._store.update(key, change, ttl))

    def delete(
        self, key: Key, *, if_revision: int = NO_CONDITION, sync: bool | None = None
    ) -> int:
        """Delete a key, if it is there. Raises Conflict if the condition fails."""
        return run(self._store.delete(key, if_revision, sync))

    def delete_range(
        self, prefix: Key = "", *, start: Key | None = None, end: Key | None = None
    ) -> int:
        """Delete all keys with `prefix`, or from `start` up to `end`. None of them may be empty."""
        return run(self._store.delete_range(prefix, start, end))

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
        prefix: Key = "",
        *,
        start: Key | None = None,
        end: Key | None = None,
        after: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[Item]:
        """Iterate over the items with `prefix`, or from `start` up to `end`, in order.

        They are fetched in pages, and each page shows the store as it is at that time. For the
        next page of your own, pass the last key as `after`.
        """
        bounds = encode_bounds(prefix, start, end, after, reverse)
        return _iterate(Scan(self._transport, bounds, limit, reverse=reverse), decode_item)

    def keys(
        self,
        prefix: Key = "",
        *,
        start: Key | None = None,
        end: Key | None = None,
        after: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> Iterator[str]:
        """Like `range`, without fetching the values."""
        bounds = encode_bounds(prefix, start, end, after, reverse)
        scan = Scan(self._transport, bounds, limit, reverse=reverse, keys_only=True)
        return _iterate(scan, decode_key)

    def count(
        self, prefix: Key = "", *, start: Key | None = None, end: Key | None = None
    ) -> int:
        """Return the number of keys in a range."""
        return run(self._store.count(prefix, start, end))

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
        with closing(Watch(self._transport, prefix, initial, since, progress)) as watch:
            while commit := run(watch.next_commit()):
                yield commit

    @contextmanager
    def mirror(self, prefix: Key) -> Iterator[Mirror]:
        """Load all items with `prefix`, and keep that copy current for a `with` block."""
        mirror = _ThreadMirror(self._transport, prefix)
        try:
            yield mirror
        finally:
            mirror._stop()

    @contextmanager
    def lock(
        self, key: Key, *, ttl: Duration = 15, timeout: Duration | None = None
    ) -> Iterator[Lock]:
        """Wait for a lock, and hold it for a `with` block. A thread renews it meanwhile.

        Once the store has been reached, the wait outlasts any outage.

        Args:
            ttl: How long the lock outlives a holder that dies; at least one second.
            timeout: How long to wait, rounded up to seconds. 0 tries once; None has no limit.

        Raises:
            LockTimeout: On entry, if somebody else still has the lock, or is ahead in its queue.
            LockLost: On exit, if the lock was lost meanwhile. `Lock.lost` tells that earlier.
        """
        waiter = Waiter(self._store, key, ttl, timeout)
        try:
            lock = Lock(run(waiter.acquire()))
            threading.Thread(target=lock._keep_renewing, name="varve-lock", daemon=True).start()
            yield lock
        finally:
            run(waiter.leave())
        waiter.require_held_to_the_end()


class Batch(BatchBase):
    """Operations of which all happen, or none. Get one from `Client.batch` or `Lock.batch`.

    A `with` block commits at its end, unless it raises, and leaves the outcome in `result`.
    Or chain the calls, and end with `commit`.
    """

    def __enter__(self) -> Batch:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is None and self._result is None:
            self.commit()

    def commit(self) -> BatchResult:
        """Send the batch. Raises Conflict if a check fails. An empty batch has the revision 0."""
        return run(self._commit())


class Lock:
    """A lock that is held. Get one from `Client.lock`.

    Attributes:
        key: The lock's key.
        id: The holder's id, which is the key's value. It begins with host and process.
        revision: The fencing token. Each holder has a larger one than the holder before.
        lost: Set as soon as somebody else might get the lock, and after the release. Stop then.
    """

    def __init__(self, lease: Lease) -> None:
        self.key, self.id, self.revision = lease.key, lease.id, lease.revision
        self.lost: threading.Event = _LossEvent(lease)
        self._lease = lease

    def batch(self) -> Batch:
        """Return a batch that the server applies only while this holder has the lock.

        Its commit raises LockLost otherwise.
        """
        return Batch(self._lease.send_guarded).check(self.key, value=self.id)

    def _keep_renewing(self) -> None:
        while not self.lost.wait(self._lease.seconds_to_renewal()):
            run(self._lease.renew())


class _LossEvent(threading.Event):
    """An event that also sets itself when the lease runs out, even while a renewal hangs."""

    def __init__(self, lease: Lease) -> None:
        super().__init__()
        self._lease = lease
        lease.on_loss = self.set

    def is_set(self) -> bool:
        return not self._lease.is_held()

    def wait(self, timeout: float | None = None) -> bool:
        # Wake every second, because timers stand still while the machine is suspended.
        end = math.inf if timeout is None else uptime() + timeout
        while not self.is_set() and uptime() < end:
            super().wait(min(end - uptime(), self._lease.seconds_left(), 1))
        return self.is_set()


class _ThreadMirror(Mirror):
    def __init__(self, transport: Transport, prefix: Key) -> None:
        super().__init__(transport, prefix)
        run(self._load())
        self._mutexes = {os.getpid(): self._mutex}
        self._start_thread()

    def _start_thread(self) -> None:
        thread = threading.Thread(
            target=lambda: run(self._follow()), name="varve-mirror", daemon=True
        )
        thread.start()

    def _before_read(self) -> None:
        # A forked child needs its own mutex, connection and thread. setdefault is atomic, so only
        # one of the child's threads sets them up.
        mutex = threading.Lock()
        self._mutex = self._mutexes.setdefault(os.getpid(), mutex)
        if self._mutex is not mutex or self._is_stopped or self._transport.closed:
            return

        # The copy is as old as the fork, which may be hours ago. So this read waits for a new one.
        self.error = Unavailable("the process has forked, and loads the keys again")
        self._subscription = self._subscribe()
        try:
            run(self._load())
        except VarveError as error:
            self.error, self._subscription = error, self._subscribe()
        finally:
            self._start_thread()


def _iterate(scan: Scan, decode: Callable[[Any], T]) -> Iterator[T]:
    while page := run(scan.next_page()):
        yield from map(decode, page)
