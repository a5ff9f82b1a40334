"""An HTTP proxy on loopback that removes headers from a server's responses."""

import contextlib
import http.client
import http.server
import threading
from collections.abc import Iterator


@contextlib.contextmanager
def stripping_proxy(port: int, *names: str, cut_bytes: int = 0) -> Iterator[str]:
    """Yields the URL of a proxy for the server on `port`. It removes the headers in `names`, and
    closes each connection after one response, without sending the body's last `cut_bytes`."""

    class Relay(http.server.BaseHTTPRequestHandler):
        def relay(self) -> None:
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as server:
                server.request(self.command, self.path, sent, dict(self.headers))
                response = server.getresponse()
                body = response.read()

            self.send_response_only(response.status)
            self.send_header("Connection", "close")
            for name, value in response.getheaders():
                if name not in (*names, "Connection", "Transfer-Encoding"):
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body[: max(len(body) - cut_bytes, 0)])

        do_GET = do_PUT = do_POST = do_DELETE = relay

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Relay) as proxy:
        threading.Thread(target=proxy.serve_forever, kwargs={"poll_interval": 0.01}).start()
        try:
            yield "http://127.0.0.1:%d" % proxy.server_port
        finally:
            proxy.shutdown()
