"""How varve reaches a server: through a proxy, over TLS, and with a token."""

import os
import shutil
import socketserver
import subprocess
import threading
import unittest

import pytest

import harness
from cli_case import RunsVarve, SharedServerCase
from exit_status import VarveExit
from programs import TIMEOUT_S, varve_path
from tokens import TOKENS, token_lines, write_private


@pytest.mark.quick
class Proxy(SharedServerCase):
    """http_proxy names a proxy that notes each connection, and closes it."""

    def setUp(self):
        super().setUp()
        self.callers = []
        proxy = self.enterContext(
            socketserver.TCPServer(
                ("127.0.0.1", 0), lambda _socket, caller, _server: self.callers.append(caller)
            )
        )
        threading.Thread(target=proxy.serve_forever, kwargs={"poll_interval": 0.01}).start()
        self.addCleanup(proxy.shutdown)
        self.env = {"http_proxy": "http://%s:%d" % proxy.server_address}

    def run_health(self, host):
        """Returns the exit status, and whether varve has connected to the proxy."""
        self.callers.clear()
        done = self.run_varve("http://%s:%d" % (host, self.daemon.port), "health", env=self.env)
        return done.returncode, bool(self.callers)

    def test_this_machine_is_reached_without_the_proxy(self):
        for host in ("127.0.0.1", "localhost", "LocalHost", "0.0.0.0"):
            status, has_used_proxy = self.run_health(host)

            self.assertFalse(has_used_proxy, host)
            self.assertEqual(status, VarveExit.OK, host)

    def test_unusual_spellings_of_this_machine_bypass_the_proxy_too(self):
        """Whether they reach the server depends on IPv6, and on the version of libcurl."""
        for host in (
            "app.LocalHost",
            "2130706433",
            "0x7f.0.0.1",
            "0177.0.0.1",
            "[0:0:0:0:0:0:0:1]",
            "[::ffff:127.0.0.1]",
        ):
            _, has_used_proxy = self.run_health(host)

            self.assertFalse(has_used_proxy, host)

    def test_hosts_that_only_resemble_this_machine_go_through_the_proxy(self):
        for host in (
            "128.0.0.1",
            "[::2]",
            "[::ffff:10.0.0.1]",
            "127.example",
            "not-localhost",
            "localhost.example",
            "localhost.",
            "app.localhost.",
        ):
            status, has_used_proxy = self.run_health(host)

            self.assertTrue(has_used_proxy, host)
            self.assertEqual(status, VarveExit.UNREACHABLE, host)  # this proxy only hangs up


class Trust(harness.TlsCase):
    def make_the_server_the_systems_only_ca(self):
        """Returns a function that runs a command on such a system, which is a mount namespace."""
        certs = self.path("system")
        os.mkdir(certs)
        shutil.copy(self.path("server.pem"), os.path.join(certs, "ca-certificates.crt"))
        subprocess.run(["openssl", "rehash", certs], check=True)
        script = 'mount --bind "$0" /etc/ssl/certs && exec "$@"'

        def run(*command):
            return subprocess.run(
                ["unshare", "-rm", "sh", "-c", script, certs, *command],
                env=harness.clean_env(),
                capture_output=True,
                timeout=TIMEOUT_S,
                check=False,
            )

        harness.require(
            shutil.which("unshare") and run("true").returncode == 0,
            "cannot replace /etc/ssl/certs in a mount namespace",
        )
        return run

    def test_a_given_ca_replaces_those_of_the_system(self):
        run = self.make_the_server_the_systems_only_ca()
        other_ca, _ = harness.make_certificate(self.daemon.dir, "other")
        varve = [varve_path(), "--url", self.daemon.url]

        with_system_ca = run(*varve, "put", "k", "v")
        with_other_ca = run(*varve, "--cacert", other_ca, "put", "k", "v")

        self.assertEqual(with_system_ca.returncode, VarveExit.OK, with_system_ca.stderr)
        self.assertEqual(with_other_ca.returncode, VarveExit.UNREACHABLE, with_other_ca.stderr)


@pytest.mark.quick
class Tokens(RunsVarve, unittest.TestCase):
    """The tests share a server that demands TLS and a token."""

    TOKEN = TOKENS["both"][1]  # it may read and write, but lacks the scope admin

    @classmethod
    def setUpClass(cls):
        cls.daemon = harness.Daemon()
        if cls.daemon.tls is None:
            cls.daemon.use_tls()
        cls.servers_token_list, cls.token_file, cls.wrong_token_file = (
            os.path.join(cls.daemon.dir, name) for name in ("tokens", "token", "wrong")
        )
        write_private(cls.servers_token_list, token_lines(TOKENS))
        write_private(cls.token_file, cls.TOKEN + "\n")
        write_private(cls.wrong_token_file, "other\n")
        cls.daemon.args += ["--token-file", cls.servers_token_list]
        cls.url = cls.daemon.start().url
        cls.with_ca = ["--cacert", cls.daemon.certificate]

    @classmethod
    def tearDownClass(cls):
        try:
            cls.daemon.stop()
        finally:
            cls.daemon.remove()

    def test_a_command_needs_the_ca_and_a_token_with_the_right_scope(self):
        with_wrong_token = [*self.with_ca, "--token-file", self.wrong_token_file]
        with_token = [*self.with_ca, "--token-file", self.token_file]  # for reads and writes

        for code, args in (
            (VarveExit.UNREACHABLE, ["get", "k"]),  # the certificate is not trusted
            (VarveExit.REFUSED, [*self.with_ca, "get", "k"]),
            (VarveExit.REFUSED, [*with_wrong_token, "get", "k"]),
            (VarveExit.OK, [*with_token, "put", "k", "v"]),
            (VarveExit.OK, [*with_token, "get", "k"]),
            (VarveExit.REFUSED, [*with_token, "flush"]),
        ):  # it needs the scope admin
            self.assertNotIn(self.TOKEN, self.varve_stderr(*args, code=code))

    def test_the_servers_variable_for_its_token_list_does_not_disturb_the_client(self):
        env = {
            "VARVE_TOKEN_FILE": self.servers_token_list,
            "VARVE_CLIENT_TOKEN_FILE": self.token_file,
        }

        self.varve(*self.with_ca, "put", "k", "v", env=env)

        self.assertEqual(self.varve(*self.with_ca, "get", "k", env=env), b"v")

    def test_the_servers_token_list_is_not_taken_for_a_token(self):
        done = self.run_varve(
            self.url, *self.with_ca, "--token-file", self.servers_token_list, "get", "k"
        )

        self.assertIn(b"must contain only the token", done.stderr)

    def test_plain_http_to_a_port_with_tls_suggests_https(self):
        message = self.varve_stderr(
            "get", "k", url="http://127.0.0.1:%d" % self.daemon.port, code=VarveExit.UNREACHABLE
        )

        self.assertIn("https://", message)
