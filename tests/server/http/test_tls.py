"""TLS: versions, certificates and files; and on which addresses the daemon listens."""

import contextlib
import itertools
import os
import random
import re
import signal
import socket
import ssl
import subprocess
import sys
import time
from pathlib import Path

import pytest

from class_daemon import DaemonPerClass
from constants import KIB, VALUE_BYTES_MAX
from exit_status import VarvedExit
from harness import (
    ACCEPT_NDJSON,
    RAW,
    STOP_TIMEOUT_S,
    Daemon,
    TlsCase,
    clean_env,
    client_context,
    free_port,
    make_certificate,
    require_ipv6,
    run_varved,
    socket_path,
    varved_path,
)
from http_client import Connection, make_request
from nemesis import Switches
from probes import metric
from tokens import TOKENS, bearer, token_lines, write_private

# Takes a descriptor, a count and a command. Runs the command with so many copies of that socket,
# which it passes as systemd does.
HAND_OVER = """
import os, sys
count = int(sys.argv[2])
for number in range(count):
    os.dup2(int(sys.argv[1]), 3 + number)
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(count))
os.execv(sys.argv[3], sys.argv[3:])
"""

ALERT, HANDSHAKE = b"\x15", b"\x16"  # types of records
RECORD_HEADER_BYTES = 5
HANDSHAKE_FAILURES = (ssl.SSLError, ConnectionResetError)


def tls_record(kind, content, version=b"\3\3"):
    return kind + version + len(content).to_bytes(2, "big") + content


@pytest.mark.quick
class Sessions(DaemonPerClass, TlsCase):
    def handshake(self, context):
        """Returns the name of the cipher suite on which both sides agree."""
        with Connection(self.daemon.port, context) as conn:
            return conn.socket.cipher()[0]

    def client_with_versions_up_to(self, version):
        context = client_context(self.daemon.certificate)
        context.set_ciphers("ALL:@SECLEVEL=0")  # or OpenSSL itself would refuse old versions
        context.minimum_version = ssl.TLSVersion.TLSv1
        context.maximum_version = version
        return context

    def s_client_with_groups(self, groups):
        """Makes a handshake of TLS 1.3 with openssl, which prints each message."""
        return subprocess.run(
            [
                "openssl",
                "s_client",
                "-msg",
                "-tls1_3",
                "-groups",
                groups,
                "-connect",
                "127.0.0.1:%d" % self.daemon.port,
            ],
            input="",
            capture_output=True,
            text=True,
            check=False,
        )

    def test_tls_1_0_and_1_1_are_refused(self):
        for version in (ssl.TLSVersion.TLSv1, ssl.TLSVersion.TLSv1_1):
            context = self.client_with_versions_up_to(version)

            with self.assertRaises(HANDSHAKE_FAILURES, msg=version):
                self.handshake(context)

    def test_tls_1_2_and_1_3_are_served_with_forward_secrecy(self):
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            cipher = self.handshake(self.client_with_versions_up_to(version))

            self.assertRegex(cipher, "ECDHE|^TLS_")  # the suites of 1.3 all begin with TLS_

    def test_weak_cipher_suites_are_refused(self):
        for weakness, suite in (
            ("no forward secrecy", "AES256-GCM-SHA384"),
            ("CBC", "ECDHE-ECDSA-AES256-SHA"),
            ("no encryption", "NULL"),
            ("no authentication", "aNULL"),
        ):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            context.maximum_version = ssl.TLSVersion.TLSv1_2  # 1.3 has no such suites
            context.set_ciphers(suite + ":@SECLEVEL=0")

            with self.assertRaises(HANDSHAKE_FAILURES, msg=weakness):
                self.handshake(context)

    def test_the_usual_key_shares_need_no_second_hello(self):
        """A client sends a key share for its first group. Asking for another costs a round trip."""
        for groups in ("X25519:P-256:P-384", "P-256:P-384"):
            client = self.s_client_with_groups(groups)

            self.assertEqual(client.returncode, 0, groups)
            self.assertEqual(client.stdout.count(", ClientHello"), 1, groups)

    def test_the_server_picks_the_cheapest_group_whatever_the_client_prefers(self):
        client = self.s_client_with_groups("ffdhe2048:P-384:P-256")

        self.assertIn("prime256v1", client.stdout)  # another name of P-256

    def test_values_of_any_size_go_both_ways_on_one_connection(self):
        record = 16 * KIB  # the most data in one record of TLS
        with self.daemon.connect() as conn:
            for size in (0, 1, record - 1, record, record + 1, 100000, VALUE_BYTES_MAX):
                value = random.randbytes(size)

                answer = conn.request("PUT", "/kv/a", value, RAW)

                self.assertEqual(answer.status, 200, answer)
                self.assertTrue(conn.request("GET", "/kv/a?raw").body == value, size)

    def test_each_change_reaches_a_subscriber_although_it_fills_no_packet(self):
        """libmicrohttpd corks a socket with TLS for its first small response, and leaves it so.
        Not every kernel sends corked data."""
        with self.daemon.connect() as subscriber:
            self.assertEqual(subscriber.request("GET", "/health").status, 200)
            subscriber.send(make_request("GET", "/changes?prefix=feed/", None, ACCEPT_NDJSON))
            subscriber.read_until(b"\r\n\r\n")

            for key in ("feed/1", "feed/2", "feed/3"):
                self.put(key, b"")

                subscriber.read_until(key.encode())  # raises if it does not arrive

    def test_a_request_in_plain_text_gets_no_response_and_does_no_harm(self):
        with Connection(self.daemon.port, tls=None) as plain:
            plain.send(make_request("GET", "/health"))

            self.assertNotIn(b"HTTP", plain.read_to_end())
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_the_expiry_of_the_certificate_is_in_the_metrics_and_the_log(self):
        line = subprocess.run(
            ["openssl", "x509", "-in", self.daemon.certificate, "-noout", "-enddate"],
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        expected = ssl.cert_time_to_seconds(line.strip().removeprefix("notAfter="))

        shown = metric(
            self.daemon, 'varve_tls_certificate_expiry_timestamp_seconds{certificate="server"}'
        )

        self.assertEqual(shown, expected)
        self.daemon.wait_for_log_lines(" is valid until ")


class BothPortsCase(TlsCase):
    def setUp(self):
        self.resp_port = free_port()
        self.args = ("--resp-listen", "127.0.0.1:%d" % self.resp_port)
        super().setUp()


@pytest.mark.quick
class RedisSessions(BothPortsCase):
    def test_the_redis_port_refuses_old_versions_and_weak_suites_too(self):
        for version in ssl.TLSVersion.TLSv1_1, ssl.TLSVersion.TLSv1_2:
            context = client_context(self.daemon.certificate)
            context.set_ciphers("ECDHE-ECDSA-AES256-SHA:@SECLEVEL=0")  # CBC; both versions have it
            context.minimum_version = context.maximum_version = version

            with self.assertRaises(HANDSHAKE_FAILURES, msg=version):
                Connection(self.resp_port, context)


class Resumption(BothPortsCase):
    def connect(self, port, context, session=None):
        """Returns the session, and whether it was resumed. A ticket may follow the handshake."""
        with (
            socket.create_connection(("127.0.0.1", port)) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as conn,
        ):
            conn.sendall(b"PING\r\n" if port == self.resp_port else make_request("GET", "/health"))
            self.assertTrue(conn.recv(100))
            return conn.session, conn.session_reused

    def test_sessions_resume_until_the_key_of_their_tickets_is_an_hour_old(self):
        switches = Switches(self.daemon.dir)
        self.daemon.stop()
        self.daemon.env = switches.env()
        self.daemon.start()
        hour_ms, uptime_gained_ms = 3_600_000, 0

        for port, version in itertools.product(
            (self.daemon.port, self.resp_port), (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
        ):
            context = client_context(self.daemon.certificate)
            context.maximum_version = version
            session, _ = self.connect(port, context)
            session, is_resumed = self.connect(port, context, session)
            self.assertTrue(is_resumed, (port, version))

            uptime_gained_ms += hour_ms
            switches.set("uptime_lost", -uptime_gained_ms)

            _, is_resumed = self.connect(port, context, session)
            self.assertFalse(is_resumed, (port, version))


class RecordsThatArriveTogether(BothPortsCase):
    def test_a_hello_that_is_split_into_many_records_is_answered_on_both_ports(self):
        hello = self.client_hello()[RECORD_HEADER_BYTES:]
        records = b"".join(
            tls_record(HANDSHAKE, hello[at : at + 8], version=b"\3\1")
            for at in range(0, len(hello), 8)
        )

        for port in (self.daemon.port, self.resp_port):
            with Connection(port) as plain:
                plain.send(records)

                self.assertEqual(plain.read_exactly(1), HANDSHAKE)  # and not an alert

    def test_a_request_that_arrives_together_with_key_updates_is_answered(self):
        """Key updates are records without data. The server must read on behind them, although no
        further input will wake it."""
        command = [
            "timeout",
            "30",
            "openssl",
            "s_client",
            "-msg",
            "-connect",
            "127.0.0.1:%d" % self.daemon.port,
        ]
        request = make_request("GET", "/health")
        with subprocess.Popen(
            ["stdbuf", "-oL", *command],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        ) as client:

            def wait_for_output(text):
                self.assertTrue(any(text in line for line in client.stdout), text)

            client.stdin.write(request)
            wait_for_output(b"200 OK")

            # While the server is stopped, the records gather in its socket.
            self.daemon.signal(signal.SIGSTOP)
            for _ in range(3):
                client.stdin.write(b"k\n")  # the command of s_client for a key update
                wait_for_output(b"KeyUpdate")
            client.stdin.write(request)
            wait_for_output(b"InnerContent")  # it has sent a record
            time.sleep(0.1)  # lets the request arrive; the test also passes without it
            self.daemon.signal(signal.SIGCONT)

            wait_for_output(b"200 OK")


class EndlessHandshake(BothPortsCase):
    env = {"VARVE_HEADER_TIMEOUT": "1h"}

    def test_a_huge_hello_or_a_flood_of_alerts_closes_the_connection_at_once(self):
        """header_timeout is an hour here, so that is not what closes the connection."""
        hello_of_16_mib = tls_record(HANDSHAKE, b"\1\xff\0\0")  # only its type and its length
        warning = tls_record(ALERT, b"\1\x64")  # "no renegotiation"

        for name, sent in (
            ("huge hello", hello_of_16_mib + tls_record(HANDSHAKE, bytes(KIB)) * 200),
            ("alerts", self.client_hello() + warning * 100),
        ):
            for port in (self.daemon.port, self.resp_port):
                with (
                    self.subTest(name, port=port),
                    Connection(port) as plain,
                    contextlib.suppress(ConnectionError),
                ):
                    plain.send(sent)

                    plain.read_to_end()  # raises TimeoutError if the connection stays open


class HandshakeDeadline(BothPortsCase):
    env = {"VARVE_HEADER_TIMEOUT": "2s"}

    @pytest.mark.normal_limits
    def test_a_missing_or_incomplete_hello_is_closed_after_header_timeout_on_both_ports(self):
        resp = self.enterContext(Connection(self.resp_port))
        resp.send(self.client_hello()[:20])
        incomplete = tls_record(HANDSHAKE, b"\1" + bytes(511), version=b"\3\1")[:7]

        for sent in (b"", incomplete):
            with Connection(self.daemon.port) as http:
                http.send(sent)

                self.assertNotIn(b"HTTP", http.read_to_end())  # waits for the close
        self.assertTrue(resp.wait_closed())
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)


class StalledHandshake(TlsCase):
    env = {"VARVE_HEADER_TIMEOUT": "10m", "VARVE_HTTP_THREADS": "1", "VARVE_DRAIN_TIMEOUT": "100ms"}

    def stall_a_handshake(self):
        """Sends the first message of a handshake, and waits for the server's."""
        plain = self.enterContext(Connection(self.daemon.port))
        plain.send(self.client_hello())
        plain.read_exactly(1)

    def sleeps_of_the_event_loop(self):
        for path in Path("/proc/%d/task" % self.daemon.process.pid).iterdir():
            try:
                status = (path / "status").read_text()
            except (FileNotFoundError, ProcessLookupError):
                continue  # a worker has ended
            if status.startswith("Name:\thttp-0\n"):
                return int(re.search(r"\nvoluntary_ctxt_switches:\s*(\d+)", status)[1])
        raise AssertionError("there is no event loop")

    def test_a_stalled_handshake_neither_busies_the_event_loop_nor_blocks_others_or_a_stop(self):
        self.stall_a_handshake()

        before = self.sleeps_of_the_event_loop()
        self.daemon.until(lambda: self.sleeps_of_the_event_loop() > before + 3, "the loop spins")
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

        self.stall_a_handshake()
        self.daemon.stop()  # fails unless varved exits, with status 0


class StartCase(TlsCase):
    """The daemon has a folder with a certificate, a key and tokens, but is not started."""

    def setUp(self):
        self.daemon = Daemon()
        self.addCleanup(self.daemon.remove)
        if self.daemon.tls is None:
            self.daemon.use_tls()
        self.certificate, self.key = self.path("server.pem"), self.path("server.key")
        self.tls_flags = ("--tls-cert-file", self.certificate, "--tls-key-file", self.key)
        write_private(self.path("tokens"), token_lines(TOKENS))
        self.token_flags = ("--token-file", self.path("tokens"))


class PublicAddress(StartCase):
    def test_with_tls_and_tokens_all_addresses_are_served_without_a_warning(self):
        self.daemon.args += [*self.token_flags, "--listen", "0.0.0.0:%d" % self.daemon.port]

        self.daemon.start()

        self.assertEqual(self.daemon.request("GET", "/stats").status, 401)
        self.assertEqual(self.daemon.request("GET", "/stats", headers=bearer("reader")).status, 200)
        self.daemon.stop()  # completes the log
        self.assertNotIn("insecure", self.daemon.log())


class Starting(StartCase):
    def assert_start_is_refused(self, args, in_error, listen="127.0.0.1"):
        """The error has each text of `in_error`, and no store is created."""
        result = run_varved(
            "--data-dir", self.path("none"), "--listen", "%s:%d" % (listen, free_port()), *args
        )
        self.assertEqual(result.returncode, VarvedExit.BAD_SETTINGS, result)
        for text in in_error:
            self.assertIn(text, result.stderr)
        self.assertFalse(os.path.exists(self.path("none")))

    def assert_check_config_fails(self, args, in_error):
        result = run_varved("--check-config", *args)
        self.assertEqual(result.returncode, VarvedExit.BAD_SETTINGS, result)
        self.assertIn(in_error, result.stderr)

    def test_an_invalid_certificate_or_key_fails_both_the_start_and_check_config(self):
        _, other_key = make_certificate(self.daemon.dir, "other")
        os.chmod(self.certificate, 0o600)  # one case passes it as the key
        nonsense = self.path("nonsense")
        write_private(nonsense, "-----BEGIN CERTIFICATE-----\nnonsense\n")

        for name, certificate, key, in_error in (
            ("the key of another certificate", self.certificate, other_key, "other.key"),
            ("both files swapped", self.key, self.certificate, "server.key"),
            ("malformed certificate", nonsense, self.key, "nonsense"),
            ("malformed key", self.certificate, nonsense, "nonsense"),
            ("a folder", self.daemon.dir, self.key, "regular"),
        ):
            with self.subTest(name):
                args = ("--tls-cert-file", certificate, "--tls-key-file", key)

                self.assert_start_is_refused(args, [in_error])
                self.assert_check_config_fails(args, in_error)

    def test_check_config_names_a_missing_certificate(self):
        args = ("--tls-cert-file", self.path("absent"), "--tls-key-file", self.key)

        self.assert_check_config_fails(args, in_error="absent")

    def test_only_one_of_certificate_and_key_fails_the_start(self):
        for flag in ("--tls-cert-file", "--tls-key-file"):
            self.assert_start_is_refused(
                (flag, self.certificate), in_error=["tls_cert_file", "tls_key_file"]
            )

    def test_the_key_must_be_private_but_the_certificate_need_not(self):
        os.chmod(self.certificate, 0o644)

        for mode in (0o644, 0o604, 0o620):
            os.chmod(self.key, mode)
            self.assert_check_config_fails(self.tls_flags, "server.key: has mode %04o" % mode)

        os.chmod(self.key, 0o400)
        result = run_varved("--check-config", *self.tls_flags)
        self.assertEqual(result.returncode, VarvedExit.OK, result)

    def test_listening_on_all_addresses_needs_both_tls_and_tokens_or_insecure(self):
        for address in ("0.0.0.0", "[::]"):
            for too_little in ((), self.tls_flags, self.token_flags):
                self.assert_start_is_refused(
                    too_little, listen=address, in_error=["insecure", "token_file", "tls_cert_file"]
                )

            for enough in (self.tls_flags + self.token_flags, ("--insecure",)):
                result = run_varved("--check-config", "--listen", address + ":80", *enough)
                self.assertEqual(result.returncode, VarvedExit.OK, result)

    def start_with_inherited(self, listener, *args, copies=1):
        """Starts varved like systemd does, which passes it the socket to listen on."""
        process = self.enterContext(
            subprocess.Popen(
                [
                    sys.executable,
                    "-c",
                    HAND_OVER,
                    str(listener.fileno()),
                    str(copies),
                    varved_path(),
                    "--data-dir",
                    self.path("inherited"),
                    *args,
                ],
                env=clean_env(),
                pass_fds=[listener.fileno()],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
            )
        )
        self.addCleanup(process.kill)
        return process

    def listen(self, family, address):
        listener = self.enterContext(socket.socket(family))
        listener.bind(address)
        listener.listen()
        return listener

    def assert_inherited_is_refused(self, listener, *args):
        process = self.start_with_inherited(listener, *args)
        self.assertEqual(process.wait(STOP_TIMEOUT_S), VarvedExit.BAD_SETTINGS)
        self.assertIn("inherited socket is not on a loopback", process.stderr.read())

    def assert_inherited_is_accepted(self, listener, *args):
        """varved starts, warns only if it runs with --insecure, and leaves the socket listening
        when it stops, so that clients can wait there for the next varved."""
        process = self.start_with_inherited(listener, *args)
        log = ""
        while "the store is open" not in log:
            line = process.stderr.readline()
            self.assertTrue(line, log)
            log += line
        self.assertEqual("insecure: everyone who can reach" in log, "--insecure" in args, log)
        process.terminate()
        self.assertEqual(process.wait(STOP_TIMEOUT_S), VarvedExit.OK)
        with socket.socket(listener.family) as client:
            client.connect(listener.getsockname())

    def test_the_connections_of_an_inherited_socket_are_spread_over_the_loops(self):
        """All loops share that one socket, and all clients are waiting when the first loop starts.
        It must not take them all."""
        clients, loops = 64, 4
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
            conns = [self.enterContext(Connection(port)) for _ in range(clients)]
            process = self.start_with_inherited(listener, "--http-threads=%d" % loops)

        for conn in conns:
            self.assertEqual(conn.request("GET", "/health/live").status, 200)

        # Each loop has its sockets in an epoll set, for each of which the kernel shows a "tfd:".
        set_sizes = []
        for path in Path("/proc/%d/fdinfo" % process.pid).iterdir():
            with contextlib.suppress(FileNotFoundError):  # the store has closed a file
                set_sizes.append(path.read_text().count("tfd:"))
        average = clients // loops
        self.assertIn(max(set_sizes), range(average, average + 5))  # a loop may be a little ahead

    def test_several_inherited_sockets_are_refused(self):
        listener = self.listen(socket.AF_INET, ("127.0.0.1", 0))

        process = self.start_with_inherited(listener, copies=2)

        self.assertEqual(process.wait(STOP_TIMEOUT_S), VarvedExit.BAD_SETTINGS)
        self.assertIn("systemd passed 2 sockets", process.stderr.read())

    def test_an_inherited_socket_on_all_addresses_needs_both_tls_and_tokens_or_insecure(self):
        for too_little in ((), self.tls_flags):
            self.assert_inherited_is_refused(
                self.listen(socket.AF_INET, ("0.0.0.0", 0)), *too_little
            )

        for enough in (self.tls_flags + self.token_flags, ("--insecure",)):
            self.assert_inherited_is_accepted(self.listen(socket.AF_INET, ("0.0.0.0", 0)), *enough)

    def test_an_inherited_loopback_or_unix_socket_needs_neither_tls_nor_tokens(self):
        path = socket_path(self, self.daemon.dir, "socket")

        self.assert_inherited_is_accepted(self.listen(socket.AF_INET, ("127.0.0.1", 0)))
        self.assert_inherited_is_accepted(self.listen(socket.AF_UNIX, path))

    def test_without_tls_and_tokens_an_inherited_ipv6_socket_must_be_on_loopback(self):
        require_ipv6()

        self.assert_inherited_is_refused(self.listen(socket.AF_INET6, ("::", 0)))
        self.assert_inherited_is_accepted(self.listen(socket.AF_INET6, ("::1", 0)))
