"""A TCP proxy on loopback that can lose a response after the server has done the request, or
be a slow link with large buffers."""

import contextlib
import socket
import threading
import time


class LossyProxy:
    def __init__(self, port, tls=None):
        """Clients speak plain HTTP to it. `tls` is the ssl.SSLContext for a server with TLS."""
        self.tls = tls
        self.port, self.mark, self.count, self.lost = port, b"", 0, 0
        self.loses_all, self.streams = False, []
        self.bytes_per_second = None
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = "http://127.0.0.1:%d" % self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def lose_next(self, mark, count=1):
        """Closes the connection in place of the response to the next requests with these bytes."""
        self.mark, self.count = mark.lower(), self.lost + count

    def lose_all(self):
        self.loses_all = True

    def lose_streams(self):
        """Closes the connections of those that follow the feed now, in place of their next line."""
        while self.streams:
            self.streams.pop().set()

    def _send(self, to, data):
        if self.bytes_per_second:
            time.sleep(len(data) / self.bytes_per_second)
        to.sendall(data)

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self.listener.accept()[:1],
                                 daemon=True).start()

    def _connect(self):
        server = socket.create_connection(("127.0.0.1", self.port))
        return self.tls.wrap_socket(server, server_hostname="127.0.0.1") if self.tls else server

    def _serve(self, client):
        loses = threading.Event()
        with contextlib.suppress(OSError), client, self._connect() as server:
            threading.Thread(target=self._pass_requests, args=(client, server, loses),
                             daemon=True).start()
            while (data := server.recv(1 << 16)) and not loses.is_set() and not self.loses_all:
                self._send(client, data)
            client.shutdown(socket.SHUT_RDWR)

    def _pass_requests(self, client, server, loses):
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                if self.lost < self.count and self.mark in data.lower():
                    self.lost += 1
                    loses.set()
                if data.startswith(b"GET /changes"):
                    self.streams.append(loses)
                self._send(server, data)
            server.shutdown(socket.SHUT_RDWR)
