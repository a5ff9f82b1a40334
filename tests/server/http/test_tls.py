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

from harness import (RAW, Connection, TlsCase, clean_env, client_context, free_port,
                     make_certificate, make_request, require_ipv6, run_varved, socket_path,
                     varved_path)
from nemesis import Switches
from tokens import TOKENS, bearer, token_lines, write_private

HAND_OVER = """
import os, sys
count = int(sys.argv[2])
for number in range(count):
    os.dup2(int(sys.argv[1]), 3 + number)
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(count))
os.execv(sys.argv[3], sys.argv[3:])
"""


@pytest.mark.quick
class Sessions(TlsCase):
    def test_versions(self):
        for version, good in ((ssl.TLSVersion.TLSv1, False), (ssl.TLSVersion.TLSv1_1, False),
                              (ssl.TLSVersion.TLSv1_2, True), (ssl.TLSVersion.TLSv1_3, True)):
            context = client_context(self.path("server.pem"))
            context.set_ciphers("ALL:@SECLEVEL=0")
            context.minimum_version = ssl.TLSVersion.TLSv1
            context.maximum_version = version
            with socket.create_connection(("127.0.0.1", self.daemon.port)) as plain:
                try:
                    with context.wrap_socket(plain, server_hostname="127.0.0.1") as conn:
                        self.assertTrue(good, version)
                        self.assertRegex(conn.cipher()[0], "ECDHE|^TLS_")
                except (ssl.SSLError, ConnectionResetError):
                    self.assertFalse(good, version)

    def test_ciphers_without_forward_secrecy_or_authentication(self):
        for ciphers in ("AES256-GCM-SHA384", "ECDHE-ECDSA-AES256-SHA", "NULL", "aNULL"):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            context.maximum_version = ssl.TLSVersion.TLSv1_2
            context.set_ciphers(ciphers + ":@SECLEVEL=0")
            with socket.create_connection(("127.0.0.1", self.daemon.port)) as plain:
                with self.assertRaises((ssl.SSLError, ConnectionResetError), msg=ciphers):
                    context.wrap_socket(plain).close()

    def offer_groups(self, groups):
        return subprocess.run(["openssl", "s_client", "-msg", "-tls1_3", "-groups", groups,
                               "-connect", "127.0.0.1:%d" % self.daemon.port],
                              input="", capture_output=True, text=True, check=False)

    def test_the_usual_key_shares_need_no_second_hello(self):
        for groups in ("X25519:P-256:P-384", "P-256:P-384"):
            client = self.offer_groups(groups)
            self.assertEqual((client.returncode, client.stdout.count(", ClientHello")), (0, 1),
                             groups)

    def test_expensive_groups_are_avoided(self):
        self.assertIn("prime256v1", self.offer_groups("ffdhe2048:P-384:P-256").stdout)

    def test_large_bodies_both_ways_and_keep_alive(self):
        with self.daemon.connect() as conn:
            for size in (0, 1, 16383, 16384, 16385, 100000, 16 << 20):
                value = random.randbytes(size)
                answer = conn.request("PUT", "/kv/a", value, RAW)
                self.assertEqual(answer.status, 200, answer)
                self.assertTrue(conn.request("GET", "/kv/a?raw").body == value, size)

    def test_plain_text_is_not_served(self):
        with socket.create_connection(("127.0.0.1", self.daemon.port)) as plain:
            plain.sendall(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
            data = b""
            try:
                while piece := plain.recv(4096):
                    data += piece
            except ConnectionResetError:
                pass
        self.assertNotIn(b"HTTP", data)
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_expiry_is_shown(self):
        text = self.daemon.request("GET", "/metrics").body.decode()
        expires = int(re.search(r'\nvarve_tls_certificate_expiry_timestamp_seconds'
                                r'{certificate="server"} (\d+)\n', text)[1])
        shown = subprocess.run(["openssl", "x509", "-in", self.path("server.pem"), "-noout",
                                "-enddate"], capture_output=True, text=True, check=True).stdout
        self.assertEqual(expires, ssl.cert_time_to_seconds(shown.strip().partition("=")[2]))
        self.daemon.wait_for_log_lines(" is valid until ")


class BothPortsCase(TlsCase):
    def setUp(self):
        self.resp_port = free_port()
        self.args = ("--resp-listen", "127.0.0.1:%d" % self.resp_port)
        super().setUp()


class Resumption(BothPortsCase):
    def connect(self, port, context, session=None):
        """Returns the session, and whether it was resumed. A ticket may follow the handshake."""
        with socket.create_connection(("127.0.0.1", port)) as plain, \
                context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as conn:
            conn.sendall(b"PING\r\n" if port == self.resp_port else make_request("GET", "/health"))
            self.assertTrue(conn.recv(100))
            return conn.session, conn.session_reused

    def test_sessions_resume_until_the_key_is_an_hour_old(self):
        switches = Switches(self.daemon.dir)
        self.daemon.stop()
        self.daemon.env = switches.env()
        self.daemon.start()

        cases = itertools.product((self.daemon.port, self.resp_port),
                                  (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3))
        for hours, (port, version) in enumerate(cases, 1):
            context = client_context(self.path("server.pem"))
            context.maximum_version = version
            session, _ = self.connect(port, context)
            session, is_resumed = self.connect(port, context, session)
            self.assertTrue(is_resumed, (port, version))

            switches.set("uptime_lost", -hours * 3_600_000)
            self.assertFalse(self.connect(port, context, session)[1], (port, version))


class RecordsThatArriveTogether(BothPortsCase):
    def test_hello_in_many_records(self):
        hello = self.client_hello()[5:]
        pieces = [hello[at:at + 8] for at in range(0, len(hello), 8)]
        for port in (self.daemon.port, self.resp_port):
            with Connection(port) as plain:
                plain.send(b"".join(b"\x16\3\1\0%c%s" % (len(piece), piece) for piece in pieces))
                self.assertEqual(plain.read_exactly(1), b"\x16")

    def test_request_behind_a_key_update(self):
        command = ["timeout", "30", "openssl", "s_client", "-msg", "-connect",
                   "127.0.0.1:%d" % self.daemon.port]
        with subprocess.Popen(["stdbuf", "-oL", *command], bufsize=0, stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as client:
            def tell(text, awaited):
                client.stdin.write(text)
                self.assertTrue(any(awaited in line for line in client.stdout), awaited)

            request = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"
            tell(request, b"200 OK")
            self.daemon.signal(signal.SIGSTOP)
            for _ in range(3):
                tell(b"k\n", b"KeyUpdate")
            tell(request, b"InnerContent")
            time.sleep(0.1)  # lets the request arrive; the test also passes without it
            self.daemon.signal(signal.SIGCONT)
            tell(b"", b"200 OK")


class EndlessHandshake(BothPortsCase):
    env = {"VARVE_HEADER_TIMEOUT": "1h"}

    def test_hello_has_a_few_kib_and_alerts_end_it(self):
        for sent in (b"\x16\3\3\0\4\1\xff\0\0" + (b"\x16\3\3\4\0" + bytes(1024)) * 200,
                     self.client_hello() + b"\x15\3\3\0\2\1\x64" * 100):
            for port in (self.daemon.port, self.resp_port):
                with Connection(port) as plain, contextlib.suppress(ConnectionError):
                    plain.send(sent)
                    plain.read_to_end()


class HandshakeDeadline(BothPortsCase):
    env = {"VARVE_HEADER_TIMEOUT": "2s"}

    def test_missing_handshake(self):
        resp = Connection(self.resp_port)
        self.addCleanup(resp.close)
        resp.send(self.client_hello()[:20])
        for start in (b"", b"\x16\x03\x01\x02\x00\x01\x00"):
            with socket.create_connection(("127.0.0.1", self.daemon.port)) as plain:
                plain.sendall(start)
                plain.settimeout(60)
                try:
                    self.assertEqual(plain.recv(4096)[:5].count(b"HTTP"), 0)
                except ConnectionResetError:
                    pass
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)
        self.assertTrue(resp.wait_closed())


class StalledHandshake(TlsCase):
    env = {"VARVE_HEADER_TIMEOUT": "10m", "VARVE_HTTP_THREADS": "1",
           "VARVE_DRAIN_TIMEOUT": "100ms"}

    def stall(self):
        """Sends the first message of a handshake, and waits for the server's."""
        plain = Connection(self.daemon.port)
        self.addCleanup(plain.close)
        plain.send(self.client_hello())
        plain.read_exactly(1)

    def sleeps_of_the_loop(self):
        for path in Path("/proc/%d/task" % self.daemon.process.pid).iterdir():
            try:
                status = (path / "status").read_text()
            except (FileNotFoundError, ProcessLookupError):
                continue  # a worker has ended
            if status.startswith("Name:\thttp-0\n"):
                return int(re.search(r"\nvoluntary_ctxt_switches:\s*(\d+)", status)[1])
        raise AssertionError("there is no event loop")

    def test_loop_sleeps_serves_others_and_stops(self):
        self.stall()
        before = self.sleeps_of_the_loop()
        self.daemon.until(lambda: self.sleeps_of_the_loop() > before + 3, "the loop never sleeps")
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)
        self.stall()
        self.daemon.stop()


class Starting(TlsCase):
    def refuse(self, args, words, listen="127.0.0.1"):
        result = run_varved("--data-dir", self.path("none"), "--listen",
                            "%s:%d" % (listen, free_port()), *args)
        self.assertEqual(result.returncode, 2, result)
        for word in words:
            self.assertIn(word, result.stderr)
        self.assertFalse(os.path.exists(self.path("none")))

    def test_invalid_files_prevent_the_start(self):
        certificate, key = self.path("server.pem"), self.path("server.key")
        _, other_key = make_certificate(self.daemon.dir, "other")
        os.chmod(certificate, 0o600)  # the test also passes it as a key
        nonsense = self.path("nonsense")
        write_private(nonsense, "-----BEGIN CERTIFICATE-----\nnonsense\n")
        for files, word in (((certificate, other_key), "other.key"),
                            ((key, certificate), "server.key"), ((nonsense, key), "nonsense"),
                            ((certificate, nonsense), "nonsense"),
                            ((self.daemon.dir, key), "regular"),
                            ((self.path("absent"), key), "absent")):
            args = ("--tls-cert-file", files[0], "--tls-key-file", files[1])
            if word != "absent":
                self.refuse(args, [word])
            checked = run_varved("--check-config", *args)
            self.assertEqual(checked.returncode, 2, checked)
            self.assertIn(word, checked.stderr)
        for flag in ("--tls-cert-file", "--tls-key-file"):
            self.refuse((flag, certificate), ["tls_cert_file", "tls_key_file"])

    def test_key_that_others_have_access_to(self):
        certificate, key = self.path("server.pem"), self.path("server.key")
        args = ("--tls-cert-file", certificate, "--tls-key-file", key)
        os.chmod(certificate, 0o644)
        for mode, good in ((0o644, False), (0o604, False), (0o620, False), (0o400, True)):
            os.chmod(key, mode)
            checked = run_varved("--check-config", *args)
            self.assertEqual(checked.returncode, 0 if good else 2, checked)
            if not good:
                self.assertIn("server.key: has mode %04o" % mode, checked.stderr)

    def test_remote_access_needs_tokens_and_tls(self):
        tls = ("--tls-cert-file", self.path("server.pem"), "--tls-key-file",
               self.path("server.key"))
        write_private(self.path("tokens"), token_lines(TOKENS))
        tokens = ("--token-file", self.path("tokens"))
        for address in ("0.0.0.0", "[::]"):
            for args in ((), tls, tokens):
                self.refuse(args, ["insecure", "token_file", "tls_cert_file"], address)
            for args in (tls + tokens, ("--insecure",)):
                result = run_varved("--check-config", "--listen", address + ":80", *args)
                self.assertEqual(result.returncode, 0, result)
        self.daemon.stop()
        self.daemon.args += [*tokens, "--listen", "0.0.0.0:%d" % self.daemon.port]
        self.daemon.start()
        self.assertEqual(self.daemon.request("GET", "/stats").status, 401)
        self.assertEqual(self.daemon.request("GET", "/stats", headers=bearer("reader")).status,
                         200)
        self.daemon.stop()  # completes the log
        self.assertNotIn("insecure", self.daemon.log())

    def start_with(self, peer, *args, count=1):
        """Starts varved like systemd does, with one or more inherited sockets."""
        return subprocess.Popen([sys.executable, "-c", HAND_OVER, str(peer.fileno()), str(count),
                                 varved_path(), "--data-dir", self.path("inherited"), *args],
                                env=clean_env(), pass_fds=[peer.fileno()],
                                stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                                stderr=subprocess.PIPE, text=True)

    def test_the_connections_of_an_inherited_socket_are_spread_over_the_loops(self):
        with socket.create_server(("127.0.0.1", 0)) as peer:
            # All are waiting when the first loop starts, which would take them.
            conns = [self.enterContext(Connection(peer.getsockname()[1])) for _ in range(64)]
            process = self.enterContext(self.start_with(peer, "--http-threads=4"))
            self.addCleanup(process.kill)
        for conn in conns:
            self.assertEqual(conn.request("GET", "/health/live").status, 200)

        # Each loop has its sockets in an epoll set.
        sizes = []
        for path in Path("/proc/%d/fdinfo" % process.pid).iterdir():
            with contextlib.suppress(FileNotFoundError):  # the store has closed a file
                sizes.append(path.read_text().count("tfd:"))
        self.assertIn(max(sizes), range(16, 21))

    def test_several_inherited_sockets_are_rejected(self):
        with socket.socket() as peer:
            peer.bind(("127.0.0.1", 0))
            peer.listen(8)
            process = self.start_with(peer, count=2)
            try:
                self.assertEqual(process.wait(60), 2)
                self.assertIn("systemd has passed 2 sockets", process.stderr.read())
            finally:
                process.kill()
                process.wait()
                process.stderr.close()

    def test_inherited_sockets_need_tokens_and_tls(self):
        tls = ("--tls-cert-file", self.path("server.pem"), "--tls-key-file",
               self.path("server.key"))
        write_private(self.path("tokens"), token_lines(TOKENS))
        both = (*tls, "--token-file", self.path("tokens"))
        for family, address, args, good in (
                (socket.AF_INET, ("0.0.0.0", 0), (), False),
                (socket.AF_INET, ("0.0.0.0", 0), tls, False),
                (socket.AF_INET, ("0.0.0.0", 0), both, True),
                (socket.AF_INET, ("0.0.0.0", 0), ("--insecure",), True),
                (socket.AF_INET, ("127.0.0.1", 0), (), True),
                (socket.AF_UNIX, socket_path(self, self.daemon.dir, "socket"), (), True)):
            with self.subTest(address=address, args=args):
                self.check_inherited(family, address, args, good)

    def test_inherited_ipv6_sockets(self):
        require_ipv6()
        self.check_inherited(socket.AF_INET6, ("::", 0), (), good=False)
        self.check_inherited(socket.AF_INET6, ("::1", 0), (), good=True)

    def check_inherited(self, family, address, args, good):
        """varved must accept a socket with this address if `good`, and else refuse it."""
        with socket.socket(family) as peer:
            peer.bind(address)
            peer.listen(8)
            process = self.start_with(peer, *args)
            try:
                if good:
                    log = ""
                    while "the store is open" not in log:
                        line = process.stderr.readline()
                        self.assertTrue(line, log)
                        log += line
                    warned = "insecure: everyone who can reach" in log
                    self.assertEqual(warned, "--insecure" in args, log)
                    process.terminate()
                    self.assertEqual(process.wait(60), 0)
                    with socket.socket(family) as client:  # it waits for the next varved
                        client.connect(peer.getsockname())
                else:
                    self.assertEqual(process.wait(60), 2)
                    self.assertIn("inherited socket is not on a loopback",
                                  process.stderr.read())
            finally:
                process.kill()
                process.wait()
                process.stderr.close()
