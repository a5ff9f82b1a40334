"""The pool of connections, for both clients."""

from __future__ import annotations

import ssl
import time
from collections.abc import Awaitable, Callable

from ._http import Connection, Socket
from ._settings import Node, Settings
from ._transport import Attempt, NoResponse, NotSent, Reply, Untrusted

IDLE_SECONDS = 4
"""An older connection is not used again. A NAT may have forgotten it, and a write that fails on it
could not be repeated."""


class Pool:
    """The idle connections of one process and event loop.

    Threads may share it, because `append` and `pop` are atomic. A connection returns to the pool
    only after its whole response, so an interrupt or a cancellation can only lose it.
    """

    def __init__(
        self, settings: Settings, connect: Callable[[Node, float], Awaitable[Socket]]
    ) -> None:
        self._nodes, self._connect = settings.nodes, connect
        # By URL, with the time of each connection's last request.
        self._idle: dict[str, list[tuple[float, Connection]]] = {url: [] for url in self._nodes}
        self._failed_at = 0.0
        self._is_closed = False

    def close(self) -> None:
        self._is_closed = True
        for url in self._idle:
            self._take_idle(url)

    async def send(self, attempt: Attempt) -> Reply:
        """Sends a request at most once. Raises NotSent, Untrusted, or NoResponse."""
        head = _encode_head(self._nodes[attempt.url], attempt)
        connection = self._take_idle(attempt.url) or await self._open(attempt)
        sent_at, attempt.is_sent = time.monotonic(), True
        try:
            reply = await connection.exchange(head, attempt)
        except BaseException as error:
            connection.close()
            if isinstance(error, NoResponse):
                self._failed_at = time.monotonic()
            raise

        if connection.is_reusable:
            self._idle[attempt.url].append((sent_at, connection))
            if self._is_closed:  # in the meantime
                self.close()
        elif reply.body is not connection:
            connection.close()
        return reply

    async def _open(self, attempt: Attempt) -> Connection:
        try:
            socket = await self._connect(self._nodes[attempt.url], attempt.connect_timeout)
        except ssl.SSLCertVerificationError as error:
            raise Untrusted(error) from error
        except OSError as error:
            raise NotSent(str(error) or "the connection was closed") from error

        if self._is_closed:
            socket.close()
            raise NotSent("the client is closed")
        return Connection(socket)

    def _take_idle(self, url: str) -> Connection | None:
        """Returns a connection that is fit for a write, and closes the unfit ones that it finds."""
        # When one connection has died, those that were idle at that time are likely dead too.
        oldest = max(time.monotonic() - IDLE_SECONDS, self._failed_at)
        while True:
            try:
                used_at, connection = self._idle[url].pop()
            except IndexError:
                return None
            if used_at >= oldest and not self._is_closed and connection.socket.is_quiet():
                return connection
            connection.close()


def _encode_head(node: Node, attempt: Attempt) -> bytes:
    """No part can contain a line break: the query is encoded, and header values are checked."""
    request = attempt.request
    head = (
        f"{request.method} {node.path}{request.target} HTTP/1.1\r\n"
        f"Host: {node.authority}\r\nUser-Agent: varve-client\r\nAccept-Encoding: identity\r\n"
    )
    if attempt.token is not None:
        head += f"Authorization: Bearer {attempt.token}\r\n"
    if request.body is not None:
        head += f"Content-Length: {len(request.body)}\r\n"
    for name, value in request.headers.items():
        head += f"{name}: {value}\r\n"
    return f"{head}\r\n".encode()
