"""Sends requests that varved refuses, with each client on each route. See ../refusals.sh.

A client takes a list of requests and yields status and body of each response; status 0 is a failure
of the connection. All but curl keep their connections from one request to the next.
"""

import contextlib
import functools
import json
import pathlib
import re
import socket
import subprocess
import sys
import time

import httpx
import requests

import harness
from case_access import TOKENS, bearer, token_lines, write_private
from nemesis import ALWAYS, Switches

HERE = pathlib.Path(__file__).resolve().parent
MIB = 1 << 20
BODIES = {
    "small": b"x", "object": b"{}", "backup": b'{"name":"monday"}',
    "large": bytes(8 * MIB),  # more than the buffers of the sockets hold
    "over-value": bytes(16 * MIB + 1), "over-body": bytes(32 * MIB + 1),
    "over-batch": json.dumps({"ops": [{"op": "get", "key": "k"}] * 10001}).encode(),
}
USUAL = {"Content-Type": "application/octet-stream", **dict(bearer("root"))}
JSON = {"Content-Type": "application/json"}

# status, code, method, target, body, header fields
REFUSALS = [
    (400, "invalid_request", "PUT", "/kv/k", "large", {"If-Match": "12"}),
    (400, "invalid_key", "PUT", "/kv?key=", "large", {}),
    (400, "invalid_parameter", "PUT", "/kv/k?tll=1", "large", {}),
    (400, "invalid_cursor", "GET", "/kv/range?cursor=AAAA", None, {}),
    (400, "invalid_json", "PUT", "/kv/k", "small", JSON),
    (400, "invalid_body", "PUT", "/kv/k", "object", JSON),
    (400, "unsupported_header", "PUT", "/kv/k", "large", {"Content-Range": "bytes 1-2/3"}),
    (400, "digest_mismatch", "PUT", "/kv/k", "small",
     {"Content-Digest": "sha-256=:%s:" % harness.b64(bytes(32))}),
    (401, "unauthorized", "PUT", "/kv/k", "large", {"Authorization": None}),
    (401, "invalid_token", "PUT", "/kv/k", "large", {"Authorization": "Bearer other"}),
    (403, "insufficient_scope", "PUT", "/kv/k", "large", dict(bearer("reader"))),
    (403, "foreign_origin", "PUT", "/kv/k", "large", {"Origin": "https://page.example"}),
    (404, "not_found", "GET", "/kv/k", None, {"Cookie": "c=" + "x" * 12288}),
    (404, "no_such_path", "PUT", "/other", "large", {}),
    (405, "method_not_allowed", "PATCH", "/kv/k", "large", {}),
    (406, "not_acceptable", "GET", "/kv/range", None, {"Accept": "image/png"}),
    (409, "no_backup_dir", "POST", "/admin/backup", "backup", JSON),
    (412, "precondition_failed", "PUT", "/kv/k", "small", {"If-Match": '"12"'}),
    (413, "value_too_large", "PUT", "/kv/k", "over-value", {}),
    (413, "body_too_large", "POST", "/kv/batch", "over-body", JSON),
    (413, "batch_too_large", "POST", "/kv/batch", "over-batch", JSON),
    (414, "target_too_long", "GET", "/kv/" + "k" * 15500, None, {}),
    (415, "unsupported_media_type", "POST", "/kv/batch", "large", {"Content-Type": "image/png"}),
    (415, "unsupported_encoding", "PUT", "/kv/k", "large", {"Content-Encoding": "gzip"}),
    (431, "header_too_large", "PUT", "/kv/k", "large", {"Cookie": "c=" + "x" * 16500}),
]
# The fault of the disk, and what is refused during it.
PHASES = [
    (None, REFUSALS),
    ("disk_full", [(507, "no_space", "PUT", "/kv/k", "large", {})]),
    ("sync_fails", [(503, "read_only", "PUT", "/kv/k", "large", {})]),
]

NGINX = """daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path nginx; proxy_temp_path nginx;
    fastcgi_temp_path nginx; uwsgi_temp_path nginx; scgi_temp_path nginx;
%s}
"""


def by_program(command, given):
    done = subprocess.run(command, input=json.dumps(given), stdout=subprocess.PIPE, text=True,
                          check=True, timeout=600)
    return map(json.loads, done.stdout.splitlines())


def by_library(new_session, body_argument, given):
    with new_session() as session:
        for one in given:
            try:
                response = session.request(one["method"], one["url"], headers=one["headers"],
                                           timeout=60, **{body_argument: BODIES.get(one["file"])})
                yield response.status_code, response.text
            except (requests.RequestException, httpx.HTTPError) as error:
                yield 0, repr(error)


def by_curl(given):
    for one in given:
        command = ["curl", "-sS", "-m", "60", "-w", "%{http_code}", "-X", one["method"], one["url"]]
        command += ["-H%s: %s" % field for field in one["headers"].items()]
        command += ["-T", one["file"]] if one["file"] else []
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        yield (0, done.stderr) if done.returncode else (int(done.stdout[-3:]), done.stdout[:-3])


CLIENTS = {
    "fetch": functools.partial(by_program, ["node", HERE / "client.mjs"]),
    "requests": functools.partial(by_library, requests.Session, "data"),
    "httpx": functools.partial(by_library, httpx.Client, "content"),
    "Go": functools.partial(by_program, ["./go-client"]),
    "curl": by_curl,
}


def start_proxy(stack, name, daemon):
    """Starts a proxy with the settings of the guide, and returns its port."""
    port = harness.free_port()
    guide = (HERE.parents[2] / "config/OPERATE.md").read_text(encoding="utf-8")
    settings = re.search(r"```%s\n(.*?)```" % name, guide, re.S)[1]
    settings = settings.replace(":7070", ":%d" % daemon.port).replace(":8080", ":%d" % port)
    pathlib.Path(name + ".conf").write_text(NGINX % settings if name == "nginx" else settings)
    options = ["-p", ".", "-e", "stderr", "-c"] if name == "nginx" else ["-n", "100", "-f"]
    process = stack.enter_context(subprocess.Popen([name, *options, name + ".conf"]))
    stack.callback(process.kill)
    while process.poll() is None:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return port
        time.sleep(0.05)
    raise SystemExit(name + " does not start")


def count_wrong(client, route, port, refusals):
    given = [{"method": method, "url": "http://127.0.0.1:%d%s" % (port, target), "file": body,
              "headers": {name: value for name, value in (USUAL | fields).items() if value}}
             for _, _, method, target, body, fields in refusals]
    wrong = 0
    for (status, code, *_), (seen, body) in zip(refusals, CLIENTS[client](given), strict=True):
        if seen != status or not body.startswith("{") or json.loads(body)["code"] != code:
            print("%s, %s: not %d %s but %d %r" % (client, route, status, code, seen, body[:150]))
            wrong += 1
    return wrong


def run_phase(fault, refusals):
    with contextlib.ExitStack() as stack:
        switches = Switches(".")
        daemon = harness.Daemon(["--token-file", "tokens"], switches.env())
        stack.callback(daemon.remove)
        routes = {"direct": daemon.start().port}
        routes |= {name: start_proxy(stack, name, daemon) for name in ("nginx", "haproxy")}
        if fault:
            switches.set(fault, ALWAYS)
            daemon.request("PUT", "/kv/k", BODIES["large"], USUAL.items())  # meets the fault
        wrong = sum(count_wrong(client, route, port, refusals)
                    for route, port in routes.items() for client in CLIENTS)
    total = len(refusals) * len(routes) * len(CLIENTS)
    print("%s: %d of %d refusals seen as meant" % (fault or "no fault", total - wrong, total))
    return wrong == 0


def main(rounds):
    for name, body in BODIES.items():
        pathlib.Path(name).write_bytes(body)
    write_private("tokens", token_lines(TOKENS))
    results = [run_phase(fault, refusals * rounds) for fault, refusals in PHASES]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1])))
