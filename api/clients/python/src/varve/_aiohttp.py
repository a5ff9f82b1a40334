"""The Network for asyncio, on aiohttp."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any

try:
    import aiohttp
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError("varve.aio needs aiohttp: install varve-client[async]") from missing

from ._settings import Settings
from ._transport import IDLE_SECONDS, Attempt, NoResponse, NotSent, Reply, T, Untrusted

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
    )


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


class _LoopState:
    """All that belongs to one event loop."""

    def __init__(self, settings: Settings) -> None:
        self.slots = asyncio.Semaphore(settings.max_connections)
        self.pooled = _make_session(settings, keepalive_timeout=IDLE_SECONDS)
        self.unpooled = _make_session(settings, force_close=True)
        self.failed_at = -math.inf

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
            await state.pooled.close()
            await state.unpooled.close()

    async def send(self, attempt: Attempt) -> Reply:
        state, request, progress = self._own_state(), attempt.request, {"is_sent": False}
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
            if request.is_stream and response.status == 200:
                return Reply(response.status, response.headers, _Stream(response))
            async with response:
                return Reply(response.status, response.headers, await response.read())
        except _ERRORS as error:
            reason = str(error) or "timed out"
            if progress["is_sent"]:
                state.failed_at = time.monotonic()
                raise NoResponse(reason) from error
            if isinstance(error, aiohttp.ClientConnectorCertificateError):
                raise Untrusted(error.certificate_error) from error
            raise NotSent(reason) from error

    def connection_slot(self) -> asyncio.Semaphore:
        return self._own_state().slots

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def shield(self, steps: Coroutine[Any, Any, T]) -> T:
        task, cancellation = asyncio.create_task(steps), None
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                cancellation = error

        if cancellation is not None and not task.cancelled():
            raise cancellation from task.exception()
        return task.result()

    def _own_state(self) -> _LoopState:
        owner = os.getpid(), asyncio.get_running_loop()
        if owner not in self._states:
            # Each asyncio.run has its own loop, whose sockets would otherwise stay open forever.
            for pid, loop in list(self._states):
                if loop.is_closed():
                    self._states.pop((pid, loop), None)
            self._states[owner] = _LoopState(self._settings)
        return self._states[owner]
