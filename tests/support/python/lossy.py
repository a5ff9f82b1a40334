"""A TCP proxy on loopback that can lose a response after the server has done the request,
hold requests back or refuse them, forget its connections like a NAT, or be a slow link with large
buffers."""

import contextlib
import random
import socket
import struct
import threading
import time

from harness import SharedTlsSocket

BUSY = (
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nConnection: close\r\n"
    b"Access-Control-Allow-Origin: *\r\nAccess-Control-Expose-Headers: Retry-After\r\n"
    b'Content-Type: application/problem+json\r\nContent-Length: 15\r\n\r\n{"code":"busy"}'
)


class LossyProxy:
    """Forwards the connections that it accepts at `url` to a server's port."""

    def __init__(self, port, tls=None):
        """Clients speak plain HTTP to it. `tls` is the ssl.SSLContext for a server with TLS."""
        self.tls = tls
        if tls:  # each direction has its own thread
            tls.sslsocket_class = SharedTlsSocket
        self.port, self.mark, self.count, self.lost = port, b"", 0, 0
        self.loses_all, self.streams = False, []
        self.bytes_per_second = None
        self.share_to_lose = 0  # of all responses, at random
        self.sent = []  # all that it has passed to the server, in pieces
        self.marks_to_refuse = []
        self.clients, self.forgotten = [], {}
        self.hold_mark, self.held, self.released = None, [], threading.Event()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = "http://127.0.0.1:%d" % self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.released.set()
        self._stop_listening()

    def go_down(self):
        """Closes all connections and refuses new ones, like a server that has exited."""
        self._stop_listening()
        for client in self.clients:
            with contextlib.suppress(OSError):  # it is closed already
                client.shutdown(socket.SHUT_RDWR)

    def lose_next(self, mark, count=1):
        """Closes the connection in place of the response to the next requests with these bytes."""
        self.mark, self.count = mark.lower(), self.lost + count

    def refuse_next(self, mark, count=1):
        """Responds to the next requests with these bytes like a server that is too busy."""
        self.marks_to_refuse = [mark] * count

    def lose_all(self):
        """From now on, closes each connection in place of its next response."""
        self.loses_all = True

    def lose_streams(self):
        """Closes the connections of those that follow the feed now, in place of their next line."""
        while self.streams:
            self.streams.pop().set()

    def hold_requests(self, mark):
        """Keeps requests with these bytes in `held`, until `released` is set."""
        self.hold_mark, self.held, self.released = mark, [], threading.Event()

    def forget_connections(self, how):
        """Drops what is sent on the present connections. `how` says what the sender then gets:
        "reset" or "silence"."""
        self.forgotten = dict.fromkeys(self.clients, how)

    def _stop_listening(self):
        if self.listener.fileno() >= 0:
            self.listener.shutdown(socket.SHUT_RDWR)
            self.listener.close()

    def _send(self, to, data):
        if self.bytes_per_second:
            time.sleep(len(data) / self.bytes_per_second)
        to.sendall(data)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(
                    target=self._serve, args=self.listener.accept()[:1], daemon=True
                ).start()

    def _connect(self):
        server = socket.create_connection(("127.0.0.1", self.port))
        return self.tls.wrap_socket(server, server_hostname="127.0.0.1") if self.tls else server

    def _serve(self, client):
        loses = threading.Event()
        self.clients.append(client)
        with contextlib.suppress(OSError), client, self._connect() as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(
                target=self._pass_requests, args=(client, server, loses), daemon=True
            ).start()
            while (data := server.recv(1 << 16)) and not loses.is_set() and not self.loses_all:
                self._send(client, data)
            client.shutdown(socket.SHUT_RDWR)

    def _pass_requests(self, client, server, loses):
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                if self.forgotten.get(client) == "reset":
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    client.close()
                    break
                if client in self.forgotten:
                    continue
                if self.marks_to_refuse and self.marks_to_refuse[0] in data:
                    self.marks_to_refuse.pop()
                    self.forgotten[client] = "silence"  # drops the rest of the request
                    client.sendall(BUSY)
                    continue
                if self.hold_mark and self.hold_mark in data:
                    self.held.append(data)
                    self.released.wait()

                is_unlucky = b" HTTP/1.1" in data and random.random() < self.share_to_lose
                if is_unlucky or (self.lost < self.count and self.mark in data.lower()):
                    self.lost += 1
                    loses.set()
                if data.startswith(b"GET /changes"):
                    self.streams.append(loses)
                self.sent.append(data)
                self._send(server, data)
            server.shutdown(socket.SHUT_RDWR)
