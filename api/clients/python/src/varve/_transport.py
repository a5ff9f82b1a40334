"""Requests, responses, the choice of a node, and the rules for retries.

A request is sent again only if it has certainly written nothing. Nothing here waits: that is
left to a Network, of which there is a blocking one and one for asyncio.
"""

from __future__ import annotations

import json
import math
import random
import time
from collections.abc import Coroutine, Iterator, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol, TypeVar
from urllib.parse import urlencode

from ._body import Body, too_large_error
from ._clock import ServerClock
from ._errors import Conflict, OutcomeUnknown, Refused, Unavailable, VarveError
from ._models import Key, decode_key, encode_key
from ._settings import Settings, read_token
from ._turns import Turns

T = TypeVar("T")

IDLE_SECONDS = 4
"""An older connection is not used again. A NAT may have forgotten it, and a write that fails on it
could not be repeated."""

_SLOW_LINK_BYTES_PER_SECOND = 32_000
_LATE_SHARE_SECONDS = 1  # what a node gets to respond, if the request's deadline leaves less


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    params: Mapping[str, str | bytes | int | bool | None] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    timeout: float | None = None  # None: the client's
    wait: float = 0  # for how much longer than the timeout the server may be silent
    is_stream: bool = False
    is_read_only: bool = False  # although it is no GET
    is_limited: bool = True  # it counts against max_connections
    is_shielded: bool = False  # once it is sent, a cancellation waits for its response
    # By time.monotonic. No further round of the nodes begins after it, but the first always does.
    deadline: float = math.inf

    @property
    def is_write(self) -> bool:
        return self.method != "GET" and not self.is_read_only

    @property
    def target(self) -> str:
        params = {
            name: str(value).lower() if isinstance(value, bool) else value
            for name, value in self.params.items()
            if value is not None
        }
        return f"{self.path}?{urlencode(params)}"


@dataclass
class Attempt:
    """One try of a request, at one node. Times are in seconds."""

    request: Request
    url: str
    headers: dict[str, str]
    connect_timeout: float
    read_timeout: float


class Stream(Protocol):
    """The body of a response that does not end."""

    async def read(self) -> bytes:
        """Returns the next bytes, or none at the end. Raises NoResponse."""

    def interrupt(self) -> None:
        """Ends a `read` that another thread or task waits in."""

    def close(self) -> None:
        """Frees the connection."""


@dataclass
class Reply:
    """A response as it has arrived. `body` is a Stream if the request has asked for one, and the
    status is 200."""

    status: int
    headers: Mapping[str, str]
    body: Body | Stream


@dataclass
class Response:
    url: str
    revision: int
    document: Any  # the parsed body, or the Stream
    clock: ServerClock


class NotSent(Exception):
    """No byte of the request has left this machine."""


class Untrusted(Exception):
    """The server's certificate was not accepted, so nothing was sent."""


class NoResponse(Exception):
    """The request may have reached the server."""


class Network(Protocol):
    """All that waits."""

    async def send(self, attempt: Attempt) -> Reply:
        """Sends a request at most once. Raises NotSent, Untrusted or NoResponse."""

    def connection_slot(self) -> AbstractAsyncContextManager[Any]:
        """Waits until fewer than max_connections requests are inside this block."""

    def turns(self) -> Turns:
        """Returns the queues of this process and event loop."""

    async def sleep(self, seconds: float) -> None:
        """Pauses the caller."""

    async def shield(self, steps: Coroutine[Any, Any, T]) -> T:
        """Runs `steps` to their end. If the caller is cancelled, it learns that afterwards."""


def backoff() -> Iterator[float]:
    """Yields pauses that double up to a second. They are random, so that clients which have failed
    together do not return together."""
    limit = 0.01
    while True:
        yield random.uniform(limit / 2, limit)
        limit = min(2 * limit, 1)


class Transport:
    def __init__(self, settings: Settings, network: Network) -> None:
        self.network = network
        self.timeout = settings.timeout
        self.closed = False
        self._token, self._token_file = settings.token, settings.token_file
        self._failed_at = dict.fromkeys(settings.urls, 0.0)
        self._served_at = 0.0
        self._clock = ServerClock("")  # from the latest response

    @property
    def has_served(self) -> bool:
        """Until a request has been served, a failure may well be a wrong URL."""
        return self._served_at > 0

    def note_failure(self, url: str) -> None:
        """Makes this node the last one to try."""
        self._failed_at[url] = time.monotonic()

    async def send(self, request: Request) -> Response:
        timeout, began_at = request.timeout or self.timeout, time.monotonic()
        if not request.is_limited:
            return await self._retry(request, timeout, began_at + timeout)

        # Waiting behind requests that are being served does not use up the timeout.
        async with self.network.connection_slot():
            deadline = max(began_at, self._served_at) + timeout
            if time.monotonic() >= deadline:
                raise Unavailable("timed out waiting for a free connection")
            return await self._retry(request, timeout, deadline)

    async def read_key(self, key: Key, deadline: float = math.inf) -> Any:
        """Returns the document of an item, or None if there is no such key."""
        request = Request("GET", "/kv", encode_key(key), deadline=deadline)
        try:
            return (await self.send(request)).document
        except Refused as error:
            if error.code == "not_found":
                return None
            raise

    async def read_time(self, since: float, deadline: float) -> float:
        """Returns the server's time in Unix seconds. Asks for it unless a response has arrived
        since `since`, which is by `uptime`."""
        if self._clock.read_at <= since:
            try:
                await self.send(Request("GET", "/health/live", deadline=deadline))
            except Refused as error:
                # A refusal has the time too, such as that of a proxy which passes only /kv.
                if error.status is None:
                    raise
        return self._clock.now()

    async def _retry(self, request: Request, timeout: float, deadline: float) -> Response:
        # A dead connection or node shows only by its silence. So the first round leaves time for
        # a second one.
        nodes, pauses = len(self._failed_at), backoff()
        share = timeout / (nodes + 1)
        while True:
            share = min(share, max(request.deadline - time.monotonic(), _LATE_SHARE_SECONDS))
            try:
                return await self._try_tokens(request, timeout, share)
            except Unavailable:
                pause = next(pauses)
                if time.monotonic() + pause >= min(deadline, request.deadline):
                    raise
            await self.network.sleep(pause)
            share = max(deadline - time.monotonic(), timeout / 10) / nodes

    async def _try_tokens(self, request: Request, timeout: float, share: float) -> Response:
        """Tries the nodes. After a 401, tries them once more if the token file has a new token."""
        # Another request may renew the token meanwhile, so the file is compared with this one.
        token = self._token
        try:
            return await self._try_nodes(request, token, timeout, share)
        except Refused as error:
            if error.status != 401 or self._token_file is None:
                raise
            self._token = token = _read_new_token(self._token_file, token, error)
        return await self._try_nodes(request, token, timeout, share)

    async def _try_nodes(
        self, request: Request, token: str | None, timeout: float, share: float
    ) -> Response:
        """Tries each node once, for `share` seconds, beginning with the one that has not failed for
        longest. A write gets the whole timeout once it is sent, since it has no second try."""
        sending_time = len(request.body or b"") / _SLOW_LINK_BYTES_PER_SECOND
        read_timeout = (timeout if request.is_write else share) + request.wait + sending_time
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        headers.update(request.headers)

        errors: list[VarveError] = []
        for url in sorted(self._failed_at, key=self._failed_at.__getitem__):
            if self.closed:
                raise RuntimeError("the client is closed")
            try:
                return await self._try_node(Attempt(request, url, headers, share, read_timeout))
            except OutcomeUnknown:
                self.note_failure(url)
                raise
            except VarveError as error:
                if not _concerns_one_node(error):
                    raise
                self.note_failure(url)
                errors.append(error)

        # One node's refusal says more than another's absence.
        raise max(errors, key=lambda error: (error.status or 0, isinstance(error, Refused)))

    async def _try_node(self, attempt: Attempt) -> Response:
        url, request = attempt.url, attempt.request
        try:
            reply = await self.network.send(attempt)
            document = _parse_body(reply)
        except Untrusted as error:
            advice = "see VARVE_CACERT, and the server's server_names"
            message = f"the certificate of {url} is not trusted; {advice}: {error}"
            raise Refused(message, problem={"code": "untrusted_certificate"}) from error
        except NotSent as error:
            raise Unavailable(f"{url}: {error}") from error
        except NoResponse as error:
            kind = OutcomeUnknown if request.is_write else Unavailable
            # A TLS port closes the connection when it receives plain HTTP.
            hint = "; if the server uses TLS, write https://" if url.startswith("http:") else ""
            raise kind(f"no response from {url}: {error}{hint}") from error

        # An error's status is enough without its body, but a success is of no use.
        if reply.status < 300 and isinstance(reply.body, Body) and reply.body.is_dropped:
            too_large = too_large_error(url)
            raise OutcomeUnknown(str(too_large)) if request.is_write else too_large

        self._clock = clock = ServerClock(reply.headers.get("Date", ""))
        if reply.status < 500 and "Retry-After" not in reply.headers:
            self._served_at = time.monotonic()
        if reply.status >= 300 and reply.status != 304:
            raise _error_of(request, reply, document or {})
        return Response(url, int(reply.headers.get("X-Varve-Revision", 0)), document, clock)


def _read_new_token(file: Path, refused_token: str | None, refusal: Refused) -> str:
    """Returns the file's token if it is not the refused one. Otherwise raises Refused, with the
    server's reason."""
    message = f"{refusal}; the token file has no new token"
    try:
        token = read_token(file)
        if token != refused_token:
            return token
    except (OSError, ValueError) as error:
        message += f": {error}"
    raise Refused(message, status=refusal.status, problem=refusal.problem) from None


def _concerns_one_node(error: VarveError) -> bool:
    # A node that has joined late lacks changes that the others may still have.
    codes = "history_gone", "untrusted_certificate", "response_too_large"
    return isinstance(error, Unavailable) or error.code in codes


def _parse_body(reply: Reply) -> Any:
    if not isinstance(reply.body, Body):
        return reply.body
    if not reply.body.data:
        return None
    try:
        return json.loads(reply.body.data)
    except ValueError as error:
        raise NoResponse("the response is not JSON") from error


def _error_of(request: Request, reply: Reply, problem: Mapping[str, Any]) -> VarveError:
    status, code = reply.status, problem.get("code")

    kind: type[VarveError] = Refused
    if code is None and status >= 500:
        # This is from a proxy, which may have passed the request on.
        kind = OutcomeUnknown if request.is_write else Unavailable
    elif code == "outcome_unknown":
        kind = OutcomeUnknown
    elif "Retry-After" in reply.headers:
        kind = Unavailable
    elif status == 412:
        return _conflict_of(request, problem)
    return kind(problem.get("detail", f"HTTP status {status}"), status=status, problem=problem)


def _conflict_of(request: Request, problem: Mapping[str, Any]) -> Conflict:
    """Returns the error for a 412. The server does not repeat the key, so it is looked up in the
    request: in the line of a batch's first failed operation, or else in the query."""
    if failed_ops := problem.get("failed_ops"):
        key = decode_key(json.loads((request.body or b"").splitlines()[failed_ops[0]["index"]]))
    else:
        key = decode_key(request.params)

    message = f"the condition on the key {key!r} does not hold; nothing was written"
    conflict = Conflict(message, status=412, problem=problem)
    conflict.key = key
    return conflict
