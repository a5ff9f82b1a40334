"""The body of event_source.sh. The page has no code to reconnect or to resume: it only reports what
its two EventSources get."""

import contextlib
import http.server
import json
import os
import signal
import subprocess
import threading

from harness import Daemon, free_port

PAGE = """<!doctype html><script>
let reports = Promise.resolve();
for (const [way, port] of Object.entries(%s)) {
  const source = new EventSource(`http://127.0.0.1:${port}/changes?prefix=app/`);
  const report = line => {
    reports = reports.then(() => fetch('/' + way, {method: 'POST', body: JSON.stringify(line)}));
  };
  source.onmessage = event => report(JSON.parse(event.data));
  source.onerror = () => report({op: source.readyState == source.CLOSED ? 'gave_up' : 'error'});
}
</script>"""

# A browser gives up permanently on any status but 200. So while varved is away, nginx must respond
# with an empty stream instead of its 502.
NGINX = """daemon off; pid nginx.pid; error_log stderr crit;
events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    server {
        listen 127.0.0.1:%d;
        location = /changes {
            proxy_pass http://127.0.0.1:%d;
            proxy_http_version 1.1;
            error_page 502 504 = @away;
        }
        location @away {
            default_type text/event-stream;
            add_header Access-Control-Allow-Origin %s;
            return 200 "retry: 1000\\n\\n";
        }
    }
}
"""


class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write((PAGE % json.dumps(self.server.ports)).encode())

    def do_POST(self):
        line = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.lines[self.path[1:]].append(line)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def running(*command, **options):
    with subprocess.Popen(command, start_new_session=True, **options) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


class Trial:
    """A "way" is how an EventSource reaches varved: "direct" or "nginx". `lines` has, for each way,
    what the page has reported."""

    def __init__(self, daemon, lines):
        self.daemon = daemon
        self.lines = lines
        self.expected = []

    def write(self):
        """Makes commits of one change and of several, and adds them to `expected`."""
        for _ in range(10):
            key = "app/%d" % len(self.expected)
            for ops in (
                [{"op": "put", "key": key + "/" + name, "value": ""} for name in "abc"],
                [{"op": "delete", "key": key + "/a"}],
                [{"op": "delete_range", "start": key + "/", "end": key + "0"}],
            ):
                answer = self.daemon.request("POST", "/kv/batch", {"ops": ops})
                assert answer.status == 200, answer
                self.expected += [
                    (answer.json()["revision"], op["op"], op.get("key")) for op in ops
                ]

    def got(self, way, *kinds):
        """The lines of these kinds so far. The EventSource must not have given up or been reset."""
        lines = list(self.lines[way])
        for line in lines:
            assert line["op"] not in ("gave_up", "reset"), "%s: %r" % (way, line)
        return [
            (line.get("revision"), line["op"], line.get("key"))
            for line in lines
            if line["op"] in kinds
        ]

    def wait(self, way, count, *kinds):
        self.daemon.until(
            lambda: len(self.got(way, *kinds)) >= count,
            "%s: fewer than %d of %s" % (way, count, ", ".join(kinds)),
        )
        return self.got(way, *kinds)

    def compare(self):
        for way in self.lines:
            got = self.wait(way, len(self.expected), "put", "delete", "delete_range")
            assert got == self.expected, "%s: %r instead of %r" % (way, got, self.expected)

    def restart(self, end):
        """The browser tries in vain at least once. Meanwhile the store is written on another port,
        so these commits can only arrive by resuming."""
        errors = {way: len(self.got(way, "error")) for way in self.lines}
        end()
        port, self.daemon.port = self.daemon.port, free_port()
        self.daemon.start()
        self.write()
        end()
        for way, count in errors.items():
            self.wait(way, count + 2, "error")
        self.daemon.port = port
        self.daemon.start()

    def run(self):
        for way in self.lines:
            self.wait(way, 1, "start")
        for end in (None, self.daemon.stop, self.daemon.kill):
            if end:
                self.restart(end)
            self.write()
            self.compare()
        print("%d lines on each way" % len(self.expected))


def main():
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page)
    origin = "http://127.0.0.1:%d" % server.server_port
    daemon = Daemon(env={"VARVE_CORS_ORIGINS": origin}).start()
    server.ports = {"direct": daemon.port, "nginx": free_port()}
    server.lines = {way: [] for way in server.ports}
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with open(os.path.join(daemon.dir, "nginx.conf"), "w", encoding="utf-8") as file:
        file.write(NGINX % (server.ports["nginx"], daemon.port, origin))
    browser = [
        os.environ.get("CHROMIUM", "chromium"),
        "--headless",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-sync",
        "--no-proxy-server",
        "--remote-debugging-port=0",
        "--user-data-dir=%s/browser" % daemon.dir,
    ]
    if os.geteuid() == 0:
        browser.append("--no-sandbox")
    with (
        running("nginx", "-e", "stderr", "-p", daemon.dir, "-c", "nginx.conf"),
        running(*browser, origin, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL),
    ):
        Trial(daemon, server.lines).run()
    daemon.stop()


if __name__ == "__main__":
    main()
