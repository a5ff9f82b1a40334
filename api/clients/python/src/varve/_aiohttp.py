"""The Network for asyncio, on aiohttp."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import Callable, Coroutine, Iterable
from types import SimpleNamespace
from typing import Any
from weakref import WeakSet

try:
    import aiohttp
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("varve.aio needs aiohttp: install varve-client[async]") from missing

from ._body import Body
from ._semaphore import Semaphore
from ._settings import Settings
from ._transport import IDLE_SECONDS, Attempt, NoResponse, NotSent, Reply, T, Untrusted
from ._turns import Turns

_ERRORS = (OSError, asyncio.TimeoutError, aiohttp.ClientError)


async def _before_sending(_session: object, context: SimpleNamespace, _params: object) -> None:
    # Since 3.10, aiohttp repeats a PUT or DELETE whose connection has closed. Forbid that.
    progress = context.trace_request_ctx
    if progress["is_sent"]:
        raise aiohttp.ServerDisconnectedError()
    progress["is_sent"] = True


def _make_session(settings: Settings, **options: Any) -> aiohttp.ClientSession:
    if settings.ssl_context is not None:
        options["ssl"] = settings.ssl_context
    trace: Any = aiohttp.TraceConfig()
    trace.on_request_headers_sent.append(_before_sending)
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(limit=0, **options),  # connection_slot is the limit
        cookie_jar=aiohttp.DummyCookieJar(),
        trace_configs=[trace],
        # aiohttp would inflate a body before its size can be checked.
        headers={"Accept-Encoding": "identity"},
        auto_decompress=False,
    )


async def _read_body(response: aiohttp.ClientResponse) -> Body:
    body = Body(response.status, response.headers)
    async with response:  # it closes the connection unless the whole body has arrived
        while not body.is_dropped and (data := await response.content.readany()):
            body.append(data)
    return body


class _Stream:
    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self._response = response

    async def read(self) -> bytes:
        try:
            return await self._response.content.readany()
        except _ERRORS as error:
            raise NoResponse(repr(error)) from error

    def close(self) -> None:
        self._response.close()

    def interrupt(self) -> None:
        self.close()


class _Signal:
    def __init__(self) -> None:
        self._future: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def set(self) -> None:
        self._future.set_result(None)

    async def wait(self, timeout: float) -> None:
        # Not wait_for, which can lose a cancellation before Python 3.12.
        await asyncio.wait([self._future], timeout=timeout)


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
        self.slots = Semaphore(settings.max_connections)
        self.pooled = _make_session(settings, keepalive_timeout=IDLE_SECONDS)
        self.unpooled = _make_session(settings, force_close=True)
        self.failed_at = -math.inf
        self.turns = Turns(_Signal)
        self.tasks: set[asyncio.Task[None]] = set()  # the loop has only weak references to them
        self.responses: WeakSet[aiohttp.ClientResponse] = WeakSet()

    def choose_session(self) -> aiohttp.ClientSession:
        # When one connection has died, the idle ones are likely dead too. Let them expire.
        return self.unpooled if time.monotonic() < self.failed_at + IDLE_SECONDS else self.pooled


class AsyncNetwork:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        # By process and loop. A forked child leaves its parent's state alone, also when it closes.
        self._states: dict[tuple[int, asyncio.AbstractEventLoop], _LoopState] = {}

    async def close(self) -> None:
        if state := self._states.get((os.getpid(), asyncio.get_running_loop())):
            await stop_tasks(state.tasks)
            # Closing a session does not wake a task that waits for more of a response.
            for response in list(state.responses):
                response.close()
            await state.pooled.close()
            await state.unpooled.close()

    def spawn(self, steps: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `steps` in the background, until they end or the client is closed."""
        tasks, task = self._own_state().tasks, asyncio.create_task(steps)
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        return task

    async def send(self, attempt: Attempt) -> Reply:
        progress = {"is_sent": False}
        sending = self._send(attempt, progress)
        if attempt.request.is_shielded:
            return await _run_shielded(sending, may_cancel=lambda: not progress["is_sent"])
        return await sending

    async def _send(self, attempt: Attempt, progress: dict[str, bool]) -> Reply:
        state, request = self._own_state(), attempt.request
        timeout = aiohttp.ClientTimeout(
            connect=attempt.connect_timeout,
            sock_read=attempt.read_timeout,
            # aiohttp has no other limit for sending a body.
            total=attempt.connect_timeout + attempt.read_timeout if request.is_write else None,
        )
        try:
            response = await state.choose_session().request(
                request.method,
                attempt.url + request.target,
                data=request.body,
                headers=attempt.headers,
                timeout=timeout,
                allow_redirects=False,
                trace_request_ctx=progress,
            )
            state.responses.add(response)
            if request.is_stream and response.status == 200:
                return Reply(response.status, response.headers, _Stream(response))
            return Reply(response.status, response.headers, await _read_body(response))
        except _ERRORS as error:
            reason = str(error) or "timed out"
            if progress["is_sent"]:
                state.failed_at = time.monotonic()
                raise NoResponse(reason) from error
            if isinstance(error, aiohttp.ClientConnectorCertificateError):
                raise Untrusted(error.certificate_error) from error
            raise NotSent(reason) from error

    def connection_slot(self) -> Semaphore:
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
