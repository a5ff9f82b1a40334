"""The blocking Network, on urllib3 1.26 or 2. Its coroutines block, and never suspend."""

from __future__ import annotations

import os
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any, cast
from urllib.parse import urlsplit
from weakref import WeakSet

import urllib3
from urllib3.connection import HTTPConnection

from ._body import Body
from ._settings import Settings
from ._transport import IDLE_SECONDS, Attempt, NoResponse, NotSent, Reply, T, Untrusted
from ._turns import Turns

_ERRORS = (OSError, urllib3.exceptions.HTTPError)
# Locks and watches may exceed max_connections. urllib3 logs a warning if its pool is too small.
_POOL_SIZE = 1024


def run(steps: Coroutine[Any, Any, T]) -> T:
    """Runs the shared code with a BlockingNetwork. That needs no event loop."""
    try:
        steps.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking call has been suspended")


class _Connection(HTTPConnection):
    """Adds what urllib3 lacks: it tells whether a request was sent, and expires when idle."""

    def __init__(
        self, *args: Any, owner: _ProcessState, tls: ssl.SSLContext | None, **options: Any
    ) -> None:
        super().__init__(*args, **options)
        self._owner, self._tls = owner, tls
        self._used_at = 0.0

    def connect(self) -> None:
        connect: Callable[[], None] = super().connect  # it has no types in urllib3 1.26
        try:
            connect()
            # HTTPSConnection of urllib3 1.26 fails for an IP address if it is given a context.
            if self._tls is not None:
                plain: Any = self.sock
                self.sock = self._tls.wrap_socket(plain, server_hostname=self.host)
        except ssl.SSLCertVerificationError as error:
            raise Untrusted(error) from error
        except _ERRORS as error:
            raise NotSent(error.__context__ or error) from error
        self._used_at = time.monotonic()
        self.last_socket: Any = self.sock  # http.client drops `sock` before the last response ends

    def request(self, *args: Any, **options: Any) -> None:
        # When one connection has died, those that were idle meanwhile are likely dead too.
        now = time.monotonic()
        if self.sock is None or self._used_at < max(now - IDLE_SECONDS, self._owner.failed_at):
            self.close()
            self.connect()
        self._used_at = now

        # A server that refuses a large body responds without reading it.
        self.last_socket.settimeout(self.timeout)
        with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
            super().request(*args, **options)

    def send(self, data: Any) -> None:
        # The timeout applies to a whole call, so a large body goes in pieces.
        view = memoryview(data)
        for start in range(0, len(view), 1 << 16):
            super().send(view[start : start + (1 << 16)])


def _read_body(response: Any) -> Body:
    """Reads a response, and returns its connection to the pool."""
    body = Body(response.status, response.headers)
    while not body.is_dropped and (data := response.read(1 << 16, decode_content=False)):
        body.append(data)
    if body.is_dropped:
        response.close()
    response.release_conn()
    return body


class _Stream:
    def __init__(self, response: Any) -> None:
        self._response = response
        self._chunks = response.stream(decode_content=False)
        self._socket = response.connection.last_socket
        self._pid = os.getpid()

    async def read(self) -> bytes:
        if os.getpid() != self._pid:  # reading would take bytes away from the parent
            raise NoResponse("the stream belongs to the parent process")
        try:
            return next(self._chunks, b"")
        except _ERRORS as error:
            raise NoResponse(error) from error

    def interrupt(self) -> None:
        if os.getpid() == self._pid:
            with suppress(OSError):  # it is closed already
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        if os.getpid() == self._pid:
            self._response.close()


class _Signal:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, timeout: float) -> None:
        self._event.wait(timeout)


class _ProcessState:
    """All that a forked child must not share: sockets, and mutexes that may be held forever."""

    def __init__(self, settings: Settings) -> None:
        self.pid = os.getpid()
        self.successors: dict[int, _ProcessState] = {}  # in a forked child: its own, by its pid
        self.failed_at = 0.0
        self.slots = threading.Semaphore(settings.max_connections)
        self.turns = Turns(_Signal)
        self.pools = {url: self._make_pool(url, settings) for url in settings.urls}
        self.mutex = threading.Lock()  # guards `streams`
        self.streams: WeakSet[_Stream] = WeakSet()

    def _make_pool(self, url: str, settings: Settings) -> Any:
        parts = urlsplit(url)
        tls = settings.ssl_context if parts.scheme == "https" else None
        port = parts.port or (443 if tls else 80)
        pool: Any = urllib3.HTTPConnectionPool(
            str(parts.hostname), port, maxsize=_POOL_SIZE, owner=self, tls=tls
        )
        pool.ConnectionCls = _Connection
        return pool


class BlockingNetwork:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._state = _ProcessState(settings)

    def close(self) -> None:
        state = self._own_state()
        with state.mutex:
            for stream in state.streams:
                stream.interrupt()
        for pool in state.pools.values():
            pool.close()

    async def send(self, attempt: Attempt) -> Reply:
        state, request = self._own_state(), attempt.request
        try:
            response = state.pools[attempt.url].urlopen(
                request.method,
                urlsplit(attempt.url).path + request.target,
                request.body,
                attempt.headers,
                timeout=urllib3.Timeout(connect=attempt.connect_timeout, read=attempt.read_timeout),
                retries=False,
                redirect=False,
                preload_content=False,
                enforce_content_length=True,
            )
            if not request.is_stream or response.status != 200:
                return Reply(response.status, response.headers, _read_body(response))
        except _ERRORS as error:
            state.failed_at = time.monotonic()
            raise NoResponse(error) from error

        stream = _Stream(response)
        with state.mutex:
            state.streams.add(stream)
        return Reply(response.status, response.headers, stream)

    @asynccontextmanager
    async def connection_slot(self) -> AsyncIterator[None]:
        with self._own_state().slots:
            yield

    def turns(self) -> Turns:
        return self._own_state().turns

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (these coroutines run without an event loop)

    async def shield(self, steps: Coroutine[Any, Any, T]) -> T:
        return await steps  # a thread cannot be cancelled

    def _own_state(self) -> _ProcessState:
        # setdefault is atomic, so all threads of a forked child get the same new state. Dropping
        # the parent's closes only this process's descriptors, and sends nothing.
        state, pid = self._state, os.getpid()
        if state.pid != pid:
            self._state = state.successors.setdefault(pid, _ProcessState(self._settings))
        return self._state
