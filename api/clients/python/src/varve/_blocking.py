"""The blocking Network, on sockets. Its coroutines block, and never suspend."""

from __future__ import annotations

import os
import socket
import ssl
import threading
import time
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, cast
from weakref import WeakSet, finalize

from ._http import Connection
from ._pool import Pool
from ._semaphore import Semaphore
from ._settings import Node, Settings
from ._transport import Attempt, Reply, T
from ._turns import Turns

_PIECE_BYTES = 1 << 16


def run(steps: Coroutine[Any, Any, T]) -> T:
    """Runs the shared code with a BlockingNetwork. That needs no event loop."""
    try:
        steps.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking call has been suspended")


class _Socket:
    def __init__(self, connected: socket.socket) -> None:
        self._socket, self._pid = connected, os.getpid()

    async def send(self, head: bytes, body: bytes, timeout: float) -> None:
        self._socket.settimeout(timeout)
        try:
            self._socket.sendall(head + body[:_PIECE_BYTES])

            # The timeout of sendall would apply to the whole body, even while data keeps moving.
            sent = _PIECE_BYTES
            while sent < len(body):
                sent += self._socket.send(memoryview(body)[sent:])
        except (ConnectionError, ssl.SSLEOFError):
            return  # a server that rejects a large body responds without reading it

    async def receive(self, timeout: float) -> bytes:
        if os.getpid() != self._pid:  # reading would take bytes away from the parent
            raise ConnectionError("the stream belongs to the parent process")
        if timeout != self._socket.gettimeout():  # which saves a system call
            self._socket.settimeout(timeout)
        return self._socket.recv(_PIECE_BYTES)

    def is_quiet(self) -> bool:
        self._socket.settimeout(0)
        try:
            self._socket.recv(1)
        except OSError as error:
            return isinstance(error, (BlockingIOError, ssl.SSLWantReadError))
        return False

    def interrupt(self) -> None:
        if os.getpid() == self._pid:
            with suppress(OSError):  # it is closed already
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        self._socket.close()


async def _connect(node: Node, timeout: float) -> _Socket:
    plain = socket.create_connection((node.host, node.port), timeout)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return _Socket(node.tls.wrap_socket(plain, server_hostname=node.name) if node.tls else plain)


class _Signal:
    """KeyboardInterrupt could leave the mutex of a threading.Event locked."""

    def __init__(self) -> None:
        self._gate = threading.Lock()
        self._gate.acquire()

    def set(self) -> None:
        if self._gate.locked():
            self._gate.release()

    async def wait(self, timeout: float) -> None:
        self._gate.acquire(timeout=max(timeout, 0) if timeout < threading.TIMEOUT_MAX else -1)


class _ProcessState:
    """All that a forked child must not share: sockets, and mutexes that may be held forever."""

    def __init__(self, settings: Settings) -> None:
        self.pid = os.getpid()
        self.successors: dict[int, _ProcessState] = {}  # in a forked child: its own, by its pid
        self.slots = Semaphore(settings.max_connections, _Signal)
        self.turns = Turns(_Signal)
        self.pool = Pool(settings, _connect)
        finalize(self, self.pool.close)  # a client that is never closed causes no ResourceWarning
        self.mutex = threading.Lock()  # guards `streams`
        self.streams: WeakSet[Connection] = WeakSet()


class BlockingNetwork:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._state = _ProcessState(settings)

    def close(self) -> None:
        state = self._own_state()
        with state.mutex:
            for stream in state.streams:
                stream.interrupt()
        state.pool.close()

    async def send(self, attempt: Attempt) -> Reply:
        state = self._own_state()
        reply = await state.pool.send(attempt)
        if isinstance(reply.body, Connection):
            with state.mutex:
                state.streams.add(reply.body)
        return reply

    def slots(self) -> Semaphore:
        return self._own_state().slots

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
