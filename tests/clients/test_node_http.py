"""How the JavaScript client uses node:http, against servers that close or stall at bad moments."""

import contextlib
import json
import random
import socket
import subprocess
import threading
from collections.abc import Callable

import pytest

from constants import MIB
from drivers import Failure, NodeDriver
from harness import TOP, WAIT_TIMEOUT_S, Case, b64, clean_env, require_program, until
from lossy import LossyProxy

pytestmark = [pytest.mark.integration, pytest.mark.gate]

CLIENT = (TOP / "api/clients/js/src/index.js").as_uri()
RAW_HEAD = b"HTTP/1.1 200 OK\r\nX-Varve-Revision: 1\r\nX-Varve-Modified-At-Ms: 1\r\n"


def response(status: int, document: object, content_type: str = "application/json") -> bytes:
    body = json.dumps(document)
    head = "HTTP/1.1 %d X\r\nContent-Type: %s\r\nContent-Length: %d\r\nConnection: close\r\n\r\n"
    return (head % (status, content_type, len(body)) + body).encode()


class NodeHttp(Case):
    def setUp(self) -> None:
        super().setUp()
        driver = NodeDriver()
        self.addCleanup(driver.close)
        self.call = driver.call
        self.proxy = self.enterContext(LossyProxy(self.daemon.port))

    def serve(self, respond: Callable[[socket.socket, bytes], object]) -> str:
        """Returns the URL of a server that calls `respond` with each connection and its first
        bytes, and then closes the connection."""
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        self.addCleanup(listener.shutdown, socket.SHUT_RDWR)

        def accept() -> None:
            with contextlib.suppress(OSError):  # the test has ended
                while True:
                    with listener.accept()[0] as client:
                        respond(client, client.recv(1 << 16))

        threading.Thread(target=accept, daemon=True).start()
        return "http://127.0.0.1:%d" % listener.getsockname()[1]

    def run_script(self, body: str) -> str:
        """Runs a program that has `connect`, the proxy's `url`, and a `key`. Returns its output."""
        script = 'import { connect } from "%s"; const url = "%s", key = "%s";\n%s'
        return subprocess.check_output(
            [require_program("node"), "--no-warnings", "--input-type=module"],
            input=script % (CLIENT, self.proxy.url, self.prefix, body),
            env=clean_env({}),
            text=True,
            timeout=WAIT_TIMEOUT_S,
        ).strip()

    def test_fetch_is_used_only_if_passed(self) -> None:
        output = self.run_script("""
            const real = fetch, methods = [];
            globalThis.fetch = (url, init) => (methods.push(init.method), real(url, init));
            await connect(url).put(key, "");
            await connect(url, { fetch }).get(key);
            console.log(methods.join());""")

        self.assertEqual(output, "GET")

    def test_headers_survive_tracing(self) -> None:
        """OpenTelemetry and Sentry wrap `request`, and copy its headers like this."""
        output = self.run_script("""
            const { default: http } = await import("node:http"), real = http.request;
            http.request = (options) =>
              real({ ...options, headers: Object.assign({}, options.headers) });
            const db = connect(url), revision = await db.put(key, "v");
            await db.delete(key, { ifRevision: revision + 1 }).catch((error) =>
              console.log(error.name));""")

        self.assertEqual(output, "ConflictError")

    def test_calls_complete_with_fake_timers(self) -> None:
        output = self.run_script("""
            const never = () => new Promise(() => {});
            (await import("node:timers/promises")).default.setImmediate = never;
            globalThis.setImmediate = globalThis.setTimeout = () => {};
            await connect(url).put(key, "v");
            console.log((await connect(url).get(key)).text());""")

        self.assertEqual(output, "v")

    def test_hint_about_tls_is_omitted_after_response(self) -> None:
        self.proxy.lose_next(b"DELETE")

        output = self.run_script("""
            const db = connect(url);
            await db.put(key, "v");
            await db.delete(key).catch((error) => console.log(error.name, error.message));""")

        self.assertIn("OutcomeUnknownError", output)
        self.assertNotIn("https://", output)

    def test_large_get_frees_its_chunks(self) -> None:
        """Unless they are freed, Node's chunks take twice the size of the value."""
        size = 4 * MIB
        self.put(self.prefix.encode(), b"v" * size)

        output = self.run_script("""
            const before = process.memoryUsage().arrayBuffers;
            await connect(url).get(key);
            console.log(process.memoryUsage().arrayBuffers - before);""")

        self.assertLess(int(output), 1.5 * size)

    def test_chunks_that_a_tracer_keeps_stay_intact(self) -> None:
        self.put(self.prefix.encode(), random.randbytes(MIB))

        for emitter in "response", "response.socket":
            with self.subTest(emitter):
                output = self.run_script(f"""
                    import {{ subscribe }} from "node:diagnostics_channel";
                    const kept = [];
                    subscribe("http.client.response.finish", ({{ response }}) => {{
                      response.pause(); // the client hasn't added its own listener yet
                      {emitter}.prependListener("data", (chunk) => kept.push(chunk));
                    }});
                    const {{ value }} = await connect(url).get(key);
                    const traced = Buffer.concat(kept); // the socket's first chunk is missing
                    console.log(traced.length > value.length / 2,
                                traced.equals(value.subarray(-traced.length)));""")

                self.assertEqual(output, "true true")

    def test_works_without_global_fetch(self) -> None:
        output = self.run_script("""
            delete globalThis.fetch;
            await connect(url).put(key, "v");
            console.log((await connect(url).get(key)).text());""")

        self.assertEqual(output, "v")

    @pytest.mark.races_timer
    def test_idle_client_does_not_keep_node_running(self) -> None:
        output = self.run_script("""
            const db = connect(url, { token: "any", timeoutMs: 120_000 });
            await db.put(key, "");
            await Promise.all([db.get(key), db.get(key + "absent")]);
            console.log(process.getActiveResourcesInfo().filter((one) => /TCP|Timeout/.test(one)));
        """)

        self.assertEqual(output, "[]")

    def test_calls_and_errors_reuse_one_connection_without_probes(self) -> None:
        self.call("connect", [self.proxy.url, self.daemon.url], timeout=WAIT_TIMEOUT_S)
        script = """
            const key = "%s";
            await db.put(key, new Uint8Array(1 << 20));
            await db.get(key);
            await db.get(key + "absent");
            await db.put(key, "", { ifAbsent: true }).catch(() => db.delete(key));"""

        self.call("evaluate", script % self.prefix)

        self.assertEqual(len(self.proxy.clients), 1)
        self.assertNotIn(b"/health", b"".join(self.proxy.sent))

    def test_write_avoids_connection_closed_while_event_loop_was_blocked(self) -> None:
        """The program blocks in a read of a pipe, while the server closes its connection."""
        script = """
            import { readSync } from "node:fs";
            import { connect } from "%s";
            const db = connect("%s", { timeoutMs: 120_000 });
            await db.put("%s", "1");
            console.log("blocked");
            readSync(0, new Uint8Array(1));
            Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);
            console.log(await db.add("%s"));"""
        script %= (CLIENT, self.proxy.url, self.prefix, self.prefix)
        command = [require_program("node"), "--no-warnings", "--input-type=module", "-e", script]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        program = self.enterContext(subprocess.Popen(command, env=clean_env({}), **pipes))
        self.assertEqual(program.stdout.readline(), "blocked\n")

        self.proxy.clients[0].shutdown(socket.SHUT_RDWR)
        output, _ = program.communicate("\n", timeout=WAIT_TIMEOUT_S)

        self.assertEqual(output, "2\n")

    @pytest.mark.races_timer
    def test_write_passes_over_node_that_stalls_in_tls_handshake(self) -> None:
        """The kernel accepts connections for a process that is frozen."""
        frozen = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        self.call("connect", ["https://%s:%d" % frozen.getsockname(), self.daemon.url], timeout=3)

        self.assertEqual(self.call("add", self.prefix, 1), 1)

    def test_rejection_before_end_of_upload_is_reported_and_ends_upload(self) -> None:
        size, received = 40 * MIB, []  # far more than the buffers of a connection

        def reject(client: socket.socket, first: bytes) -> None:
            client.sendall(response(413, {"code": "value_too_large"}, "application/problem+json"))
            has_failed.wait(WAIT_TIMEOUT_S)
            count = len(first)
            with contextlib.suppress(ConnectionError):
                while data := client.recv(MIB):
                    count += len(data)
            received.append(count)

        has_failed = threading.Event()
        self.call("connect", self.serve(reject), timeout=WAIT_TIMEOUT_S)

        with self.assertRaisesRegex(Failure, "^Refused") as caught:
            self.call("evaluate", "await db.put('k', new Uint8Array(%d))" % size)
        has_failed.set()

        self.assertEqual(caught.exception.code, "value_too_large")
        self.assertLess(until(lambda: received)[0], size)

    def test_truncated_response_is_never_a_result(self) -> None:
        for framing in b"Content-Length: 9\r\n\r\n{}", b"Transfer-Encoding: chunked\r\n\r\n2\r\n{}":
            with self.subTest(framing):
                url = self.serve(lambda client, _, sent=RAW_HEAD + framing: client.sendall(sent))
                self.call("connect", [url, self.daemon.url], timeout=WAIT_TIMEOUT_S)
                self.assertIsNone(self.call("get", self.prefix))  # from the second node

                self.call("connect", [url, self.daemon.url], timeout=WAIT_TIMEOUT_S)
                self.assertRaisesRegex(Failure, "^OutcomeUnknown", self.call, "put", "k", "v")

    def test_raw_value_without_times_or_length_is_read_again_as_json(self) -> None:
        item = {"key": "k", "value": b64(b"whole"), "revision": 2, "expires_at": 4_000_000_000}
        raw_responses = {
            "no times": b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 3\r\n\r\nold",
            "no length": RAW_HEAD + b"\r\nwho",
        }
        for name, raw in raw_responses.items():

            def respond(client: socket.socket, request: bytes, raw: bytes = raw) -> None:
                client.sendall(raw if b"raw=" in request else response(200, item))

            with self.subTest(name):
                self.call("connect", self.serve(respond), timeout=WAIT_TIMEOUT_S)

                got = self.call("get", "k")

                self.assertEqual((got["value"], got["expires_at"]), ("whole", item["expires_at"]))

    def test_request_keeps_base_path_and_bypasses_caches(self) -> None:
        def respond(client: socket.socket, request: bytes) -> None:
            requests.append(request)
            client.sendall(response(404, {"code": "not_found"}, "application/problem+json"))

        requests: list[bytes] = []
        self.call("connect", self.serve(respond) + "/behind/proxy/", timeout=WAIT_TIMEOUT_S)

        self.assertIsNone(self.call("get", "k"))

        self.assertRegex(requests[0], rb"(?s)^GET /behind/proxy/kv\?.*Cache-Control: no-cache")
