"""A client that speaks plain HTTP/1.1 over raw sockets, so a test can also send what is invalid.

The client is strict: a response that violates RFC 9112 fails the test.
"""

import contextlib
import json
import re
import select
import socket
import ssl

ANSWER_TIMEOUT_S = 60


class ProtocolError(Exception):
    """The server did not send a valid HTTP/1.1 response."""


class ClosedError(ProtocolError):
    """The server closed the connection instead of sending a response."""


class Response:
    """An HTTP response, with its whole body."""

    def __init__(self, version, status, reason, headers, body):
        self.version = version
        self.status = status
        self.reason = reason
        self.headers = headers  # list of (lower-case name, value), as received
        self.body = body

    def header(self, name):
        """The value of a header field, or None. Only challenges may be repeated, and are joined."""
        values = [v for k, v in self.headers if k == name.lower()]
        if len(values) > 1 and name.lower() != "www-authenticate":
            raise ProtocolError("header %s is repeated: %r" % (name, values))
        return ", ".join(values) if values else None

    def json(self):
        def refuse_repeated(pairs):
            names = [k for k, _ in pairs]
            if len(names) != len(set(names)):
                raise ProtocolError("repeated JSON member in %r" % self.body)
            return dict(pairs)

        return json.loads(self.body.decode("utf-8"), object_pairs_hook=refuse_repeated)

    def says_close(self):
        return (self.header("Connection") or "").lower() == "close"

    def __repr__(self):
        return "<%d %s %r %r>" % (self.status, self.reason, self.headers, self.body[:300])


class Connection:
    """An HTTP/1.1 connection to a server, on which a test can also send and read raw bytes."""

    def __init__(self, port, tls=None, host="127.0.0.1", timeout=ANSWER_TIMEOUT_S):
        self.socket = socket.create_connection((host, port), timeout=timeout)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.pending = b""
        self.will_close = False  # whether a response has announced that

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.socket.close()

    def send(self, data):
        try:
            self.socket.sendall(data)
        except ssl.SSLEOFError as error:
            raise BrokenPipeError from error

    def send_slowly(self, data, piece=1):
        for at in range(0, len(data), piece):
            self.send(data[at : at + piece])

    def shutdown_write(self):
        """Closes the sending side of the socket, without a TLS close message."""
        socket.socket.shutdown(self.socket, socket.SHUT_WR)

    def request(self, method, target, body=None, headers=()):
        self.send(make_request(method, target, body, headers))
        return self.response(method)

    def response(self, method="GET", interim=False):
        """Reads the next response. Skips 1xx responses unless `interim` is set."""
        while True:
            head = self.read_until(b"\r\n\r\n")
            version, status, reason, headers = parse_head(head)
            if 100 <= status < 200:
                if interim:
                    return Response(version, status, reason, headers, b"")
                continue
            answer = Response(version, status, reason, headers, b"")
            self.will_close = answer.says_close()
            if method != "HEAD" and status not in (204, 304):
                answer.body = self._read_body(answer)
            return answer

    def is_idle(self):
        """Whether the server has neither sent more nor closed the connection. It does not wait."""
        poll = select.poll()
        poll.register(self.socket, select.POLLIN)
        return not self.pending and not poll.poll(0)

    def wait_closed(self, timeout=ANSWER_TIMEOUT_S):
        """Waits for the server's next step. True if it closes the connection; false if it sends
        more data, or does nothing until the timeout."""
        if self.pending:
            return False
        self.socket.settimeout(timeout)
        try:
            self.pending = self.socket.recv(1)
            return not self.pending
        except ConnectionResetError:
            return True
        except TimeoutError:
            return False
        finally:
            self.socket.settimeout(ANSWER_TIMEOUT_S)

    def peek(self):
        """What has arrived and was not read yet. It does not wait. With TLS, select cannot tell."""
        self.socket.settimeout(0)
        try:
            with contextlib.suppress(BlockingIOError, TimeoutError, ssl.SSLWantReadError):
                self.pending += self.socket.recv(1 << 16)
        finally:
            self.socket.settimeout(ANSWER_TIMEOUT_S)
        return self.pending

    def read_to_end(self):
        """Reads everything until the connection is closed or reset."""
        parts = [self.pending]
        self.pending = b""
        try:
            while piece := self.socket.recv(65536):
                parts.append(piece)
        except ConnectionResetError:
            pass
        return b"".join(parts)

    def _receive(self):
        try:
            # Python allocates the full size for each read, and larger blocks with mmap, which is
            # slow.
            piece = self.socket.recv(1 << 16)
        except TimeoutError:
            raise ProtocolError(
                "no answer in %d s, received %r" % (self.socket.gettimeout(), self.pending[:300])
            ) from None
        except ConnectionResetError:
            piece = b""
        if not piece:
            raise ClosedError("closed after %r" % self.pending[:300])
        return piece

    def read_until(self, mark):
        while mark not in self.pending:
            self.pending += self._receive()
        head, _, self.pending = self.pending.partition(mark)
        return head

    def read_exactly(self, count):
        parts, have = [self.pending], len(self.pending)
        while have < count:
            parts.append(self._receive())
            have += len(parts[-1])
        data = b"".join(parts)
        self.pending = data[count:]
        return data[:count]

    def _read_body(self, answer):
        encoding = answer.header("Transfer-Encoding")
        length = answer.header("Content-Length")
        if encoding is not None:
            if encoding.lower() != "chunked" or length is not None:
                raise ProtocolError("bad framing %r" % answer.headers)
            return self.read_chunks()
        if length is not None:
            if not re.fullmatch(r"[0-9]+", length):
                raise ProtocolError("bad Content-Length %r" % length)
            return self.read_exactly(int(length))
        if not answer.says_close() and answer.version != "HTTP/1.0":
            raise ProtocolError("no framing at all %r" % answer.headers)
        return self.read_to_end()

    def read_chunks(self):
        parts = []
        while True:
            size = int(self.read_until(b"\r\n").split(b";")[0], 16)
            if size == 0:
                while self.read_until(b"\r\n"):
                    pass
                return b"".join(parts)
            parts.append(self.read_exactly(size))
            if self.read_exactly(2) != b"\r\n":
                raise ProtocolError("a chunk does not end in CR LF")


def parse_head(head):
    lines = head.split(b"\r\n")
    match = re.fullmatch(rb"(HTTP/1\.[01]) ([1-5][0-9][0-9]) ([\x20-\x7e]*)", lines[0])
    if not match:
        raise ProtocolError("bad status line %r" % lines[0][:200])
    headers = []
    for line in lines[1:]:
        field = re.fullmatch(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+):[ \t]*([\x20-\x7e\t]*?)[ \t]*", line)
        if not field:
            raise ProtocolError("bad header line %r" % line[:200])
        headers.append((field[1].decode().lower(), field[2].decode()))
    return match[1].decode(), int(match[2]), match[3].decode(), headers


def make_request(method, target, body=None, headers=(), version="HTTP/1.1"):
    """The bytes of a request. `target` may be str or bytes and is sent unchanged. A dict or list
    as the body is sent as JSON. A body gets a Content-Length unless `headers` define the
    framing."""
    if isinstance(target, str):
        target = target.encode("latin-1")
    if isinstance(body, (dict, list)):
        body = json.dumps(body).encode()
        headers = [("Content-Type", "application/json"), *headers]
    elif isinstance(body, str):
        body = body.encode()
    names = {name.lower() for name, _ in headers}
    lines = [method.encode() + b" " + target + b" " + version.encode()]
    if "host" not in names:
        lines.append(b"Host: localhost")
    for name, value in headers:
        value = value if isinstance(value, bytes) else str(value).encode("latin-1")
        lines.append(name.encode("latin-1") + b": " + value)
    if body is not None and not names & {"content-length", "transfer-encoding"}:
        lines.append(b"Content-Length: %d" % len(body))
    return b"\r\n".join(lines) + b"\r\n\r\n" + (body or b"")


def chunked(data, sizes):
    """Encodes `data` in chunks, whose sizes cycle through `sizes`."""
    out, at, turn = [], 0, 0
    while at < len(data):
        size = min(sizes[turn % len(sizes)], len(data) - at)
        out.append(b"%x\r\n%s\r\n" % (size, data[at : at + size]))
        at, turn = at + size, turn + 1
    return b"".join(out) + b"0\r\n\r\n"
