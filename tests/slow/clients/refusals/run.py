"""Sends requests that varved refuses, with each client on each route. See ../refusals.sh.

A client takes a list of requests and yields status and body of each response; status 0 is a failure
of the connection. All but curl keep their connections from one request to the next. A header
field with an empty value is left out, as far as the client allows.
"""

import collections
import contextlib
import functools
import itertools
import json
import pathlib
import re
import subprocess
import sys

import httpx
import requests

import harness
import states
from constants import BATCH_OPS_MAX, BODY_BYTES_MAX, VALUE_BYTES_MAX
from harness import until
from states import USUAL
from tokens import bearer

HERE = pathlib.Path(__file__).resolve().parent
BODIES = {
    "small": b"x",
    "object": b"{}",
    "backup": b'{"name":"monday"}',
    "add": json.dumps({"ops": [{"op": "add", "key": "k", "by": 1}]}).encode(),
    "two-slots": json.dumps({"ops": [{"op": "get", "key": key} for key in "bc"]}).encode(),
    "large": bytes(states.LARGE_BYTES),
    "over-value": bytes(VALUE_BYTES_MAX + 1),
    "over-body": bytes(BODY_BYTES_MAX + 1),
    "over-batch": json.dumps({"ops": [{"op": "get", "key": "k"}] * (BATCH_OPS_MAX + 1)}).encode(),
    "over-result": json.dumps({"ops": [{"op": "get", "key": states.LARGEST_KEYS[0]}] * 2}).encode(),
    "over-reads": json.dumps(
        {
            "ops": [
                {"op": "check", "key": key, "revision": 1 + index}
                for index, key in enumerate(states.LARGEST_KEYS)
            ]
        }
    ).encode(),
}
JSON = {"Content-Type": "application/json"}
DIRECT = {"X-Varve-Forward": "no"}

# Each row has: status, code, method, target, the name of a body, and header fields. A target may
# have 15 KiB and a header 16 KiB, so the cookie of 12 KiB must pass the proxies too.
REFUSALS = [
    (400, "invalid_request", "PUT", "/kv/k", "large", {"If-Match": "12"}),
    (400, "invalid_key", "PUT", "/kv?key=", "large", {}),
    (400, "invalid_parameter", "PUT", "/kv/k?tll=1", "large", {}),
    (400, "invalid_cursor", "GET", "/kv/range?cursor=AAAA", None, {}),
    (400, "invalid_json", "PUT", "/kv/k", "small", JSON),
    (400, "invalid_body", "PUT", "/kv/k", "object", JSON),
    (400, "bad_framing", "PUT", "/kv/other", "large", {"Host": "localhost:http"}),
    (400, "unsupported_header", "PUT", "/kv/k", "large", {"Content-Range": "bytes 1-2/3"}),
    (
        400,
        "digest_mismatch",
        "PUT",
        "/kv/k",
        "small",
        {"Content-Digest": "sha-256=:%s:" % harness.b64(bytes(32))},
    ),
    (401, "unauthorized", "PUT", "/kv/k", "large", {"Authorization": ""}),
    (401, "invalid_token", "PUT", "/kv/k", "large", {"Authorization": "Bearer other"}),
    (403, "insufficient_scope", "PUT", "/kv/k", "large", dict(bearer("reader"))),
    (403, "foreign_origin", "PUT", "/kv/k", "large", {"Origin": "https://page.example"}),
    (404, "not_found", "GET", "/kv/k", None, {"Cookie": "c=" + "x" * 12288}),
    (404, "no_such_path", "PUT", "/other", "large", {}),
    (405, "method_not_allowed", "POST", "/kv/k", "large", {}),
    (406, "not_acceptable", "GET", "/kv/range", None, {"Accept": "image/png"}),
    (409, "no_backup_dir", "POST", "/admin/backup", "backup", JSON),
    (411, "length_required", "PUT", "/kv/other", None, {"Content-Length": ""}),
    (412, "precondition_failed", "PUT", "/kv/k", "small", {"If-Match": '"12"'}),
    (413, "value_too_large", "PUT", "/kv/k", "over-value", {}),
    (413, "body_too_large", "POST", "/kv/batch", "over-body", JSON),
    (413, "batch_too_large", "POST", "/kv/batch", "over-batch", JSON),
    (414, "target_too_long", "GET", "/kv/" + "k" * 15500, None, {}),
    (415, "unsupported_media_type", "POST", "/kv/batch", "large", {"Content-Type": "image/png"}),
    (415, "unsupported_encoding", "PUT", "/kv/k", "large", {"Content-Encoding": "gzip"}),
    (417, "expectation_failed", "PUT", "/kv/other", "large", {"Expect": "other"}),
    (431, "header_too_large", "PUT", "/kv/k", "large", {"Cookie": "c=" + "x" * 16500}),
]
GET = ("GET", "/kv/k", None, {})
PUT = ("PUT", "/kv/k", "large", {})
BACKUP = ("POST", "/admin/backup", "backup", JSON)
# The state of the server, and what is refused in it.
PHASES = {
    states.with_tokens: REFUSALS,
    states.without_tokens: [(421, "unknown_host", *PUT)],
    states.with_a_key: [
        (409, "lock_not_held", "POST", "/raw/k?ID=other", "large", {}),
        (409, "not_a_number", "POST", "/kv/batch", "add", JSON),
        (410, "history_gone", "GET", "/changes?wait=0&since=0", None, {}),
        (410, "history_changed", "GET", "/changes?wait=0&since=0000000000000001.1", None, {}),
        (416, "range_not_satisfiable", "GET", "/raw/k", None, {"Range": "bytes=9-"}),
    ],
    states.in_a_group: [
        (400, "cross_slot", "POST", "/kv/batch", "two-slots", JSON),
        (400, "needs_group", "GET", "/changes?wait=0", None, {}),
        (409, "wrong_move", "GET", "/kv/range?move=other", None, {}),
        (421, "wrong_group", "PUT", "/kv/d", "large", DIRECT),
        (428, "precondition_required", "PUT", "/admin/cluster/slots", "object", JSON),
    ],
    states.other_group_down: [
        (503, "slot_moving", "PUT", "/kv/k", "large", DIRECT),
        (503, "group_unavailable", "PUT", "/kv/d", "large", {}),
    ],
    states.etcd_hangs: [(503, "no_quorum", *GET)],
    states.with_backup: [(409, "conflict", *BACKUP)],
    states.with_staged_base: [(409, "not_erased", "POST", "/admin/compact?wait=true", None, {})],
    states.with_largest_values: [
        (413, "result_too_large", "POST", "/kv/batch", "over-result", JSON),
        (413, "reads_too_large", "POST", "/kv/batch", "over-reads", JSON),
    ],
    states.compression_unknown: [(500, "internal", *GET)],
    states.reads_fail: [(500, "io_error", *GET)],
    states.table_damaged: [(500, "corruption", *GET)],
    states.body_budget_used: [(503, "busy", *PUT)],
    states.memory_used: [(503, "out_of_memory", *PUT)],
    states.descriptors_used: [(503, "out_of_files", *BACKUP)],
    states.connections_used: [(503, "too_many_connections", *PUT)],
    states.opening: [(503, "recovering", *PUT)],
    states.stopping_in_compaction: [
        (503, "draining", "POST", "/admin/compact?wait=true", None, {})
    ],
    states.next_sync_fails: [(503, "outcome_unknown", "PUT", "/kv/k", "small", {})],
    states.sync_has_failed: [(503, "read_only", *PUT)],
    states.backup_folder_missing: [(503, "backup_failed", *BACKUP)],
    states.disk_full: [(507, "no_space", *PUT)],
}
# fetch cannot set Host. This address reaches the local machine, but is not a loopback address.
HOSTS = {"unknown_host": "0.0.0.0"}
# Why a client or a route cannot provoke a code. The request is sent all the same, and the run fails
# if it does provoke the code.
EXEMPT = {
    ("bad_framing", "fetch"): "it writes Host and the framing itself, and joins repeated fields",
    ("length_required", "fetch"): "it adds Content-Length: 0",
    ("length_required", "requests"): "http.client adds Content-Length: 0",
    ("expectation_failed", "fetch"): "it refuses to send Expect",
    ("expectation_failed", "nginx"): "it removes Expect",
}

NGINX = """daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path nginx; proxy_temp_path nginx;
    fastcgi_temp_path nginx; uwsgi_temp_path nginx; scgi_temp_path nginx;
%s}
"""


def by_program(command, given):
    done = subprocess.run(
        command, input=json.dumps(given), stdout=subprocess.PIPE, text=True, check=True, timeout=600
    )
    return map(json.loads, done.stdout.splitlines())


def by_requests(session, one):
    request = session.prepare_request(
        requests.Request(one["method"], one["url"], one["headers"], data=BODIES.get(one["file"]))
    )
    return session.send(without_empty_fields(request, one), timeout=60)


def by_httpx(session, one):
    request = session.build_request(
        one["method"],
        one["url"],
        headers=one["headers"],
        content=BODIES.get(one["file"]),
        timeout=60,
    )
    return session.send(without_empty_fields(request, one))


def without_empty_fields(request, one):
    for name, value in one["headers"].items():
        if not value:
            del request.headers[name]
    return request


def by_library(new_session, send, given):
    with new_session() as session:
        for one in given:
            try:
                response = send(session, one)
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
    "requests": functools.partial(by_library, requests.Session, by_requests),
    "httpx": functools.partial(by_library, httpx.Client, by_httpx),
    "Go": functools.partial(by_program, ["./go-client"]),
    "curl": by_curl,
}


def start_proxy(stack, name, varved_port):
    """Starts a proxy with the settings of the guide, and returns its port."""
    port = harness.free_port()
    guide = (HERE.parents[3] / "config/guides/access.md").read_text(encoding="utf-8")
    settings = re.search(r"```%s\n(.*?)```" % name, guide, re.S)[1]
    settings = settings.replace(":7070", ":%d" % varved_port).replace(":8080", ":%d" % port)
    pathlib.Path(name + ".conf").write_text(NGINX % settings if name == "nginx" else settings)
    options = ["-p", ".", "-e", "stderr", "-c"] if name == "nginx" else ["-n", "100", "-f"]
    process = stack.enter_context(subprocess.Popen([name, *options, name + ".conf"]))
    stack.callback(process.kill)
    until(lambda: states.is_listening(port), name)
    return port


def check(client, route, port, refusals):
    """Yields for each refusal its code and "seen", "exempt" or "wrong"."""
    given = [
        {
            "method": method,
            "file": body,
            "headers": USUAL | fields,
            "url": "http://%s:%d%s" % (HOSTS.get(code, "127.0.0.1"), port, target),
        }
        for _, code, method, target, body, fields in refusals
    ]
    for (status, code, *_), (seen, body) in zip(refusals, CLIENTS[client](given), strict=True):
        is_seen = seen == status and body.startswith("{") and json.loads(body)["code"] == code
        reason = EXEMPT.get((code, client)) or EXEMPT.get((code, route))
        if is_seen != bool(reason):
            yield code, "seen" if is_seen else "exempt"
            continue
        if reason:
            print("%s, %s: %s although %s" % (client, route, code, reason))
        else:
            print("%s, %s: not %d %s but %d %r" % (client, route, status, code, seen, body[:150]))
        yield code, "wrong"


def run_phase(state, routes, rounds):
    pairs = list(itertools.product(CLIENTS, routes))
    once = state in states.FOR_ONE_REQUEST
    refusals = PHASES[state] * (1 if once else rounds)
    results = []
    for group in [[pair] for pair in pairs] if once else [pairs]:
        with states.Server(routes["direct"]) as server:
            state(server)
            for client, route in group:
                results += check(client, route, routes[route], refusals)
    counts = collections.Counter(result for _, result in results)
    print(
        "%s: %d refusals seen as meant, %d wrong, %d exempt"
        % (state.__name__, counts["seen"], counts["wrong"], counts["exempt"]),
        flush=True,
    )
    return results


def covers_all_codes(results):
    header = (HERE.parents[3] / "src/service/message/problem.h").read_text(encoding="utf-8")
    codes = set(re.findall(r'\bX\(\w+,[\s\\]*"(\w+)"', header))
    seen = {code for code, result in results if result == "seen"}
    for (code, who), reason in EXEMPT.items():
        print("no %s with %s: %s" % (code, who, reason))
    for code in sorted(codes ^ seen):
        print(code, "was seen by no client" if code in codes else "is not in problem.h")
    print("%d of %d problem codes seen" % (len(seen), len(codes)))
    return codes == seen


def main(rounds):
    for name, body in BODIES.items():
        pathlib.Path(name).write_bytes(body)
    with contextlib.ExitStack() as stack:
        port = harness.free_port(harness.WITH_ETCD)
        routes = {"direct": port}
        routes |= {name: start_proxy(stack, name, port) for name in ("nginx", "haproxy")}
        results = [result for state in PHASES for result in run_phase(state, routes, rounds)]
    return 0 if covers_all_codes(results) and all(result != "wrong" for _, result in results) else 1


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1])))
