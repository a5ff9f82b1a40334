"""HTTP: a pool of connections, and the choice of a node.

A request is sent again only if it has certainly written nothing.
"""

from __future__ import annotations

import http.client
import ipaddress
import json
import os
import selectors
import socket
import ssl
import threading
import time
from collections import defaultdict
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode, urlsplit
from weakref import WeakSet

from ._errors import Conflict, OutcomeUnknown, Refused, Unavailable, VarveError

RETRY_PAUSE = 0.2
_IDLE_CONNECTIONS = 16  # for each node
_SLOW_LINK_BYTES_PER_SECOND = 32_000
_NETWORK_ERRORS = (OSError, http.client.HTTPException)


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    params: Mapping[str, str | int | bool | None] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    timeout: float | None = None  # None: the client's
    wait: float = 0  # for how much longer than the timeout the server may be silent
    streams: bool = False

    @property
    def writes(self) -> bool:
        return self.method != "GET"

    @property
    def sending_time(self) -> float:
        """How long a slow link may carry the body, without any sign of progress."""
        return len(self.body or b"") / _SLOW_LINK_BYTES_PER_SECOND

    @property
    def target(self) -> str:
        params = {
            name: str(value).lower() if isinstance(value, bool) else value
            for name, value in self.params.items()
            if value is not None
        }
        return f"{self.path}?{urlencode(params)}"


@dataclass(frozen=True)
class Response:
    revision: int
    document: Any  # the parsed body; of a stream, a generator of its parsed lines


class _Pool:
    """The connections of one process. `mutex` guards `idle` and `sockets`."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.mutex = threading.Lock()
        self.idle: defaultdict[str, list[http.client.HTTPConnection]] = defaultdict(list)
        self.sockets: WeakSet[socket.socket] = WeakSet()


class Transport:
    def __init__(
        self,
        urls: Sequence[str],
        token: str | None,
        timeout: float,
        ssl_context: ssl.SSLContext | None,
        insecure: bool,
    ) -> None:
        self.timeout = timeout
        self.closed = False
        self.has_responded = False  # until then, a failure may well be a wrong URL
        self._headers = {} if token is None else {"Authorization": f"Bearer {token}"}
        self._needs_tls = token is not None and not insecure
        self._ssl_context = ssl_context
        self._urls = [self._check_url(url) for url in urls]
        self._failed_at: dict[str, float] = {}
        self._pool = _Pool()

    def close(self) -> None:
        pool = self._own_pool()
        with pool.mutex:
            self.closed = True
            for sock in pool.sockets:
                with suppress(OSError):  # wakes a thread that waits for it
                    socket.socket.shutdown(sock, socket.SHUT_RDWR)
            for connections in pool.idle.values():
                while connections:
                    connections.pop().close()

    def send(self, request: Request) -> Response:
        timeout = request.timeout or self.timeout
        deadline = time.monotonic() + timeout
        while True:
            try:
                return self._try_nodes(request, timeout)
            except Unavailable as error:
                # Without any response, nothing suggests that waiting would help.
                if error.status is None or time.monotonic() + RETRY_PAUSE >= deadline:
                    raise
                time.sleep(RETRY_PAUSE)

    def _check_url(self, url: str) -> str:
        parts = urlsplit(url.strip())
        if parts.username or parts.password or parts.query:
            raise ValueError("a server's URL must not contain a password or a query")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"{url!r} does not begin with http:// or https:// and a host")
        if self._needs_tls and parts.scheme == "http" and not _is_loopback(parts.hostname):
            raise ValueError(f"the token would go to {url} unencrypted; use https, or insecure")
        return parts.geturl().rstrip("/")

    def _try_nodes(self, request: Request, timeout: float) -> Response:
        """Tries each node once, beginning with the one that has not failed for longest."""
        errors: list[VarveError] = []
        for url in sorted(self._urls, key=lambda url: self._failed_at.get(url, 0)):
            try:
                connection = self._take_idle(url) or self._connect(url, timeout / len(self._urls))
                connection.sock.settimeout(timeout + request.wait + request.sending_time)
                return self._exchange(url, connection, request)
            except OutcomeUnknown:
                self._failed_at[url] = time.monotonic()
                raise
            except VarveError as error:
                # A node that has joined late lacks changes that the others may still have.
                is_of_node = isinstance(error, Unavailable) or error.code == "history_gone"
                if not is_of_node:
                    raise
                self._failed_at[url] = time.monotonic()
                errors.append(error)

        # One node's refusal says more than another's absence.
        raise max(errors, key=lambda error: error.status or 0)

    def _own_pool(self) -> _Pool:
        # After a fork, the sockets are shared with the parent, and the mutex may be held forever.
        # Dropping the pool closes only this process's descriptors, and sends nothing.
        if self._pool.pid != os.getpid():
            self._pool = _Pool()
        return self._pool

    def _take_idle(self, url: str) -> http.client.HTTPConnection | None:
        pool = self._own_pool()
        with pool.mutex:
            if self.closed:
                raise RuntimeError("the client is closed")
            while pool.idle[url]:
                connection = pool.idle[url].pop()
                if not _is_readable(connection.sock):
                    return connection
                connection.close()  # the server has closed its side
        return None

    def _put_back(self, url: str, connection: http.client.HTTPConnection) -> None:
        pool = self._own_pool()
        with pool.mutex:
            if connection.sock and not self.closed and len(pool.idle[url]) < _IDLE_CONNECTIONS:
                pool.idle[url].append(connection)
            else:
                connection.close()

    def _connect(self, url: str, timeout: float) -> http.client.HTTPConnection:
        parts = urlsplit(url)
        connection = (
            http.client.HTTPSConnection(parts.netloc, timeout=timeout, context=self._ssl_context)
            if parts.scheme == "https"
            else http.client.HTTPConnection(parts.netloc, timeout=timeout)
        )
        try:
            connection.connect()
        except _NETWORK_ERRORS as error:
            connection.close()
            raise Unavailable(f"{url}: {error}") from error
        pool = self._own_pool()
        with pool.mutex:
            pool.sockets.add(connection.sock)
        return connection

    def _exchange(
        self, url: str, connection: http.client.HTTPConnection, request: Request
    ) -> Response:
        target = urlsplit(url).path + request.target
        try:
            # A server that refuses a large body responds without reading it.
            with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
                headers = {**self._headers, **request.headers}
                connection.request(request.method, target, request.body, headers)
            response = connection.getresponse()
            self.has_responded = True
            if request.streams and response.status == 200:
                return Response(0, self._read_lines(url, connection, response))
            body = response.read()
        except BaseException as error:
            connection.close()
            if not isinstance(error, _NETWORK_ERRORS):
                raise
            kind = OutcomeUnknown if request.writes else Unavailable
            raise kind(f"no response from {url}: {error}") from error

        self._put_back(url, connection)
        if response.status >= 300 and response.status != 304:
            raise _error_of(request, response, body)
        revision = int(response.getheader("X-Varve-Revision", "0"))
        return Response(revision, json.loads(body) if body else None)

    def _read_lines(
        self, url: str, connection: http.client.HTTPConnection, response: http.client.HTTPResponse
    ) -> Generator[Any, None, None]:
        pid = os.getpid()
        with closing(connection), response:
            try:
                while (line := response.readline()).endswith(b"\n"):
                    yield json.loads(line)
                    if os.getpid() != pid:  # reading on would take lines away from the parent
                        raise Unavailable(f"the stream from {url} belongs to the parent process")
            except _NETWORK_ERRORS as error:
                self._failed_at[url] = time.monotonic()
                raise Unavailable(f"the stream from {url} has broken: {error}") from error


def _error_of(request: Request, response: http.client.HTTPResponse, body: bytes) -> VarveError:
    is_problem = response.getheader("Content-Type") == "application/problem+json"
    problem = json.loads(body) if is_problem else {}
    status, code = response.status, problem.get("code")

    kind: type[VarveError] = Refused
    if code is None and status >= 500:
        # This is from a proxy, which may have passed the request on.
        kind = OutcomeUnknown if request.writes else Unavailable
    elif code == "outcome_unknown":
        kind = OutcomeUnknown
    elif response.getheader("Retry-After"):
        kind = Unavailable
    elif status == 412:
        kind = Conflict
    return kind(problem.get("detail", f"HTTP status {status}"), status=status, problem=problem)


def _is_readable(sock: socket.socket) -> bool:
    with selectors.DefaultSelector() as selector:
        selector.register(sock, selectors.EVENT_READ)
        return bool(selector.select(0))


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
