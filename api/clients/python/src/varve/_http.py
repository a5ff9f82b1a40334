"""HTTP/1.1 on one connection, for both clients. httptools parses the responses."""

# httptools has types only since 0.8.
# mypy: allow-subclassing-any, disable-error-code="import"

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any, Protocol

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from ._body import Headers, body_bytes_max, is_framed
from ._transport import Attempt, NoResponse, Reply

_FRAMING_BYTES_MAX = 1 << 16  # for the headers, a chunk's size line, or the trailers
_BODILESS_STATUSES = (204, 304)


class Socket(Protocol):
    """A TCP or TLS connection. Raises OSError, even for `timeout` seconds without progress."""

    async def send(self, head: bytes, body: bytes, timeout: float) -> None:
        """Sends a request. If the peer stops reading it, `receive` may still get a response."""

    async def receive(self, timeout: float) -> bytes:
        """Returns the next bytes, or none at the end."""

    def is_quiet(self) -> bool:
        """Returns whether the connection is open, with nothing left to send or receive."""

    def interrupt(self) -> None:
        """Ends a `receive` that another thread or task waits in."""

    def close(self) -> None:
        """Closes the connection without waiting for the peer."""


def _recorder(log: list[Any], *getters: Callable[[], object]) -> Callable[[], None]:
    """Returns the equivalent of `lambda: log.append(tuple(get() for get in getters))`, in C."""
    return map(log.append, zip(*(iter(get, ...) for get in getters))).__next__


class _Parser(HttpResponseParser):
    """Records what httptools finds.

    No callback may run Python code. A signal handler could raise KeyboardInterrupt there, which
    httptools replaces with its own error. Inside an `except` block, it doesn't even keep the cause.
    """

    def __init__(self) -> None:
        self.starts: list[object] = []  # these three lists get one entry per message
        self.heads: list[tuple[int, Headers]] = []
        self.ends: list[tuple[bool]] = []  # whether the server keeps the connection open
        self.body = io.BytesIO()  # unlike a list of parts, it holds a large value only once

        headers: Headers = {}
        self.on_message_begin = _recorder(self.starts, headers.clear)
        self.on_header = headers.__setitem__
        self.on_headers_complete = _recorder(self.heads, self.get_status_code, headers.copy)
        self.on_body = self.body.write
        self.on_message_complete = _recorder(self.ends, self.should_keep_alive)
        super().__init__(self)


class Connection:
    """Exchanges one request at a time. It is also the Stream of a response that doesn't end."""

    def __init__(self, socket: Socket) -> None:
        self.socket = socket
        self.is_reusable = False  # true once a whole response has been read, and nothing else
        self._parser = _Parser()
        self._timeout = 0.0
        self._framing_bytes = 0  # received since the last byte of a body
        self._ends_at_close = False  # true if the end of the connection is that of the body

    async def exchange(self, head: bytes, attempt: Attempt) -> Reply:
        """Sends a request and reads its response. Raises NoResponse."""
        parser, request = self._parser, attempt.request
        self.is_reusable = self._ends_at_close = False
        self._timeout, self._framing_bytes = attempt.read_timeout, 0
        try:
            await self.socket.send(head, request.body or b"", self._timeout)
        except OSError as error:
            raise NoResponse(error) from error

        while not parser.heads:
            await self._receive()
        status, received_headers = parser.heads[0]
        headers = {name.lower(): value for name, value in received_headers.items()}
        self._ends_at_close = not is_framed(headers)
        if request.is_stream and status == 200:
            return Reply(status, headers, self)

        # Older parsers would wait for the body that the Content-Length of a 304 describes.
        if status in _BODILESS_STATUSES and not parser.ends:
            return Reply(status, headers, b"")

        bytes_max = body_bytes_max(status, headers, request.wanted_bytes_max)
        if not parser.ends:
            await self._receive_rest(float(headers.get(b"content-length", 0)), bytes_max)
        body = self._take_body()
        if not parser.ends or len(body) > bytes_max:
            return Reply(status, headers, None)

        (self.is_reusable,) = parser.ends.pop()
        del parser.starts[0], parser.heads[0]
        return Reply(status, headers, body)

    async def read(self) -> bytes:
        while not self._parser.body.tell() and not self._parser.ends:
            await self._receive()
        return self._take_body()

    def interrupt(self) -> None:
        self.socket.interrupt()

    def close(self) -> None:
        self.socket.close()
        self._take_body()  # the parser refers to itself, so it lasts until a garbage collection

    async def _receive_rest(self, announced_bytes: float, bytes_max: int) -> None:
        """Receives until the response ends, or its body turns out to exceed `bytes_max`."""
        if announced_bytes > bytes_max:
            return

        # A buffer that grows step by step takes several times as long, mostly for page faults.
        buffer, position = self._parser.body, self._parser.body.tell()
        if announced_bytes > position:
            buffer.seek(int(announced_bytes) - 1)
            buffer.write(b"\0")
            buffer.seek(position)

        while not self._parser.ends and buffer.tell() <= bytes_max:
            await self._receive()

    async def _receive(self) -> None:
        """Parses the next bytes, and skips interim responses. Raises NoResponse."""
        parser, body_bytes = self._parser, self._parser.body.tell()
        try:
            data = await self.socket.receive(self._timeout)
            parser.feed_data(data)
        except OSError as error:
            raise NoResponse(error) from error
        except (HttpParserError, HttpParserUpgrade) as error:
            raise NoResponse(f"the response is not valid HTTP: {error}") from error

        if not data:
            if not self._ends_at_close:
                raise NoResponse("the connection was closed")
            parser.ends[:] = [(False,)]
        while parser.heads and parser.heads[0][0] < 200:
            del parser.starts[:1], parser.heads[:1], parser.ends[:1]
        if len(parser.starts) > 1:
            raise NoResponse("the server sent more than one response")

        has_progressed = parser.body.tell() > body_bytes
        self._framing_bytes = 0 if has_progressed else self._framing_bytes + len(data)
        if self._framing_bytes > _FRAMING_BYTES_MAX:
            raise NoResponse(f"the response's headers exceed {_FRAMING_BYTES_MAX >> 10} KiB")

    def _take_body(self) -> bytes:
        buffer = self._parser.body
        body = buffer.getvalue()
        buffer.seek(0)
        buffer.truncate()
        return body
