"""The Network for asyncio."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from socket import SOCK_STREAM
from typing import Any, cast
from weakref import WeakSet

from ._pool import Pool
from ._semaphore import Semaphore
from ._settings import Node, Settings
from ._transport import Attempt, Reply, T
from ._turns import Turns

_UNREAD_PARTS_MAX = 4  # then the server has to wait for the reader
_FRESH_SECONDS = 0.005  # for this long after a response, a request doesn't wait for the loop


class _Socket(asyncio.Protocol):
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None  # while the connection is open
        self._error: Exception | None = None  # why it ended, unless the peer closed it
        self._unread: deque[bytes] = deque()
        self._arrival: asyncio.Future[None] | None = None
        self._deadline = 0.0  # for `_arrival`, by the loop's clock
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = math.inf

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._unread.append(data)
        if self._transport is not None and len(self._unread) == _UNREAD_PARTS_MAX:
            self._transport.pause_reading()
        _resolve(self._arrival)

    def eof_received(self) -> None:
        self._abort(None)  # otherwise the transport would wait to send the rest of a request

    def connection_lost(self, error: Exception | None) -> None:
        if self._transport is not None:
            self._transport, self._error = None, error
            self._set_timer(math.inf)
            _resolve(self._arrival)

    async def send(self, head: bytes, body: bytes, timeout: float) -> None:
        if self._transport is not None:
            self._transport.write(head + body)  # the timeout of `receive` allows for the upload

    async def receive(self, timeout: float) -> bytes:
        if self._transport is not None and not self._unread:
            self._arrival, self._deadline = self._loop.create_future(), self._loop.time() + timeout
            # A timer is expensive, so one that is due earlier stays, and sets the next one.
            if self._deadline < self._timer_due:
                self._set_timer(self._deadline)
            await self._arrival

        if self._unread:
            if self._transport is not None and len(self._unread) == _UNREAD_PARTS_MAX:
                self._transport.resume_reading()
            return self._unread.popleft()
        if self._transport is not None:
            raise TimeoutError("timed out")
        if self._error is not None:
            raise ConnectionError(self._error) from self._error
        return b""

    def is_quiet(self) -> bool:
        if self._transport is None or self._unread:
            return False
        return not self._transport.is_closing() and not self._transport.get_write_buffer_size()

    def close(self) -> None:
        self._abort(ConnectionAbortedError("the client closed the connection"))

    interrupt = close

    def _abort(self, error: Exception | None) -> None:
        # A watch may be finalized after its loop has been closed.
        if self._transport is not None and not self._loop.is_closed():
            self._transport.abort()
            self.connection_lost(error)

    def _set_timer(self, due: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if due == math.inf else self._loop.call_at(due, self._check_deadline)
        self._timer_due = due

    def _check_deadline(self) -> None:
        if self._deadline > self._timer_due:
            self._set_timer(self._deadline)
        else:
            self._set_timer(math.inf)
            _resolve(self._arrival)


def _resolve(future: asyncio.Future[None] | None) -> None:
    if future is not None and not future.done():
        future.set_result(None)


class _Signal:
    def __init__(self) -> None:
        self._future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def set(self) -> None:
        _resolve(self._future)

    async def wait(self, timeout: float) -> None:
        if timeout == math.inf:
            await self._future
        else:  # not wait_for, which can lose a cancellation before Python 3.12
            await asyncio.wait([self._future], timeout=timeout)


async def _within(timeout: float, steps: Coroutine[Any, Any, T]) -> T:
    """Runs `steps` in a task, and raises TimeoutError if they take longer than `timeout`."""
    task = asyncio.create_task(steps)
    try:
        await asyncio.wait([task], timeout=timeout)  # not wait_for, as in _Signal
        if not task.done():
            raise TimeoutError("timed out")
        return task.result()
    finally:
        task.cancel()


async def _run_shielded(steps: Coroutine[Any, Any, T], may_cancel: Callable[[], bool]) -> T:
    """Runs `steps` in a task. If the caller is cancelled, that task is too if `may_cancel()`, and
    otherwise runs to its end. Either way the caller gets its cancellation afterwards."""
    task, cancellation = asyncio.create_task(steps), None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = error
            if may_cancel():
                task.cancel()

    if cancellation is not None and not task.cancelled():
        raise cancellation from task.exception()
    return task.result()


async def stop_tasks(tasks: Iterable[asyncio.Task[None]]) -> None:
    """Cancels the tasks, except the caller's own, and waits for them."""
    others = [task for task in tasks if task is not asyncio.current_task() and task.cancel()]
    if others:
        await asyncio.wait(others)


class _LoopState:
    """All that belongs to one event loop."""

    def __init__(self, settings: Settings) -> None:
        self.slots = Semaphore(settings.max_connections, _Signal)
        self.turns = Turns(_Signal)
        self.pool = Pool(settings, self._connect)
        self.tasks: set[asyncio.Task[None]] = set()  # the loop has only weak references to them
        self.sockets: WeakSet[_Socket] = WeakSet()
        self._responded_at = -math.inf

    async def send(self, attempt: Attempt) -> Reply:
        # A blocked loop doesn't notice that an idle connection has been closed, and a write on that
        # would have an unknown outcome. Between its next two turns, the loop is certain to poll.
        if time.monotonic() > self._responded_at + _FRESH_SECONDS:
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        reply = await self.pool.send(attempt)
        self._responded_at = time.monotonic()
        return reply

    async def _connect(self, node: Node, timeout: float) -> _Socket:
        """Gives each of the node's addresses `timeout` seconds, as the blocking client does."""
        try:
            return await self._connect_to(node, node.host, timeout)
        except TimeoutError as error:
            failure: OSError = error

        # create_connection moves on to the next address after an error, but not after silence.
        lookup = asyncio.get_running_loop().getaddrinfo(node.host, node.port, type=SOCK_STREAM)
        for *_, address in (await _within(timeout, lookup))[1:]:
            try:
                return await self._connect_to(node, str(address[0]), timeout)
            except OSError as error:
                failure = error
        raise failure

    async def _connect_to(self, node: Node, host: str, timeout: float) -> _Socket:
        socket, name = _Socket(), node.name if node.tls else None
        opening = asyncio.get_running_loop().create_connection(
            lambda: socket, host, node.port, ssl=node.tls, server_hostname=name
        )
        try:
            await _within(timeout, opening)
        except BaseException:
            socket.close()  # it may have opened just before the caller was cancelled
            raise
        self.sockets.add(socket)
        return socket


class AsyncNetwork:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        # By process and loop. A forked child leaves its parent's state alone, also when it closes.
        self._states: dict[tuple[int, asyncio.AbstractEventLoop], _LoopState] = {}

    async def close(self) -> None:
        if state := self._states.get((os.getpid(), asyncio.get_running_loop())):
            await stop_tasks(state.tasks)
            state.pool.close()
            for socket in list(state.sockets):
                socket.close()
            await asyncio.sleep(0)  # the transports close their descriptors in the next turn

    def spawn(self, steps: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `steps` in the background, until they end or the client is closed."""
        tasks, task = self._own_state().tasks, asyncio.create_task(steps)
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        return task

    def send(self, attempt: Attempt) -> Awaitable[Reply]:
        sending = self._own_state().send(attempt)
        if attempt.request.is_shielded:
            return _run_shielded(sending, may_cancel=lambda: not attempt.is_sent)
        return sending

    def slots(self) -> Semaphore:
        return self._own_state().slots

    def turns(self) -> Turns:
        return self._own_state().turns

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def shield(self, steps: Coroutine[Any, Any, T]) -> T:
        return await _run_shielded(steps, may_cancel=lambda: False)

    def _own_state(self) -> _LoopState:
        owner = os.getpid(), asyncio.get_running_loop()
        if owner not in self._states:
            # Each asyncio.run has its own loop, whose sockets would otherwise stay open forever.
            for pid, loop in list(self._states):
                if loop.is_closed():
                    self._states.pop((pid, loop), None)
            self._states[owner] = _LoopState(self._settings)
        return self._states[owner]
