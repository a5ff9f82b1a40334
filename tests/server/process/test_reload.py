"""SIGHUP: which settings change at once, that the log names all others, and that an error
changes nothing. The token file and the certificate also come into use without a signal."""

import concurrent.futures
import itertools
import os
import pathlib
import random
import re
import signal
import socket
import ssl
import subprocess
import threading
import time

import pytest

from constants import KIB
from exit_status import VarvedExit
from harness import (
    DEFAULTS,
    RAW,
    Daemon,
    ProcessCase,
    client_context,
    free_port,
    make_certificate,
    run_varved,
    socket_path,
)
from http_client import ClosedError, Connection, make_request
from probes import metric, server_stats
from resp import ReplyError, Resp
from tokens import TOKENS, bearer, bearer_token, digest, token_lines, use_token_file, write_private

pytestmark = pytest.mark.concurrent

# For `openssl ca`, which can give a certificate dates in the past.
CA_CONFIG = """
[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
default_md = sha256
serial = serial
rand_serial = yes
policy = any
[any]
commonName = supplied
"""
END_OF_RELOAD = re.compile(r"reload: done|reload failed, and .* changed")


class ReloadCase(ProcessCase):
    """The daemon has a configuration file."""

    env = dict.fromkeys(DEFAULTS)  # the file decides
    settings = {}

    def setUp(self):
        self.daemon = Daemon(self.args, self.env)
        self.addCleanup(self.daemon.remove)
        self.config_path = self.path("varved.conf")
        self.daemon.args += ["--config", self.config_path]
        self.configure()
        self.prepare()
        self.daemon.start()

    def prepare(self):
        """Creates the files that the daemon needs when it starts."""

    def path(self, name):
        return os.path.join(self.daemon.dir, name)

    def configure(self, **settings):
        """Writes the file, with the settings of the class and these."""
        self.write_config(
            "".join("%s = %s\n" % pair for pair in {**self.settings, **settings}.items())
        )

    def write_config(self, text):
        with open(self.config_path, "w", encoding="utf-8") as file:
            file.write(text)

    def send_sighup_and_read_log(self):
        before = len(self.daemon.log())
        self.daemon.signal(signal.SIGHUP)

        def has_ended():
            self.assertTrue(self.daemon.alive(), self.daemon.log_tail())
            return END_OF_RELOAD.search(self.daemon.log()[before:])

        self.daemon.until(has_ended, "the reload does not end")
        return self.daemon.log()[before:]

    def reload(self):
        """The reload must succeed. Returns what it has logged."""
        log = self.send_sighup_and_read_log()
        self.assertIn("reload: done", log)
        return log

    def assert_reload_fails(self, in_error):
        log = self.send_sighup_and_read_log()
        self.assertNotIn("reload: done", log)
        self.assertIn(" error reload failed, and nothing was changed: ", log)
        self.assertIn(in_error, log)

    def stats(self):
        return self.daemon.request("GET", "/stats").json()


class Settings(ReloadCase):
    max_connections = 8
    # With a low limit of open files, the tables would take all that 8 connections leave over.
    settings = {
        "max_body_bytes": "1MiB",
        "max_connections": max_connections,
        "header_timeout": "60m",
        "max_open_tables": "100",
        "slow_request": "1h",
    }  # a slow request is logged at any log level

    def connect(self):
        return self.enterContext(self.daemon.connect())

    def assert_serves_keys(self, conn):
        self.assertEqual(conn.request("GET", "/kv/absent").status, 404)

    def status_or_closed(self, conn):
        try:
            return conn.request("GET", "/kv/absent").status
        except (ConnectionError, ClosedError):
            return "closed"

    def restart_with_a_pipe_as_config(self):
        """Returns while varved waits for somebody to open the pipe."""
        self.daemon.stop()
        os.unlink(self.config_path)
        os.mkfifo(self.config_path)
        self.daemon.start(wait=False)

    def test_a_reload_logs_each_change_and_applies_it_to_connections_that_are_open(self):
        def new_connection_is_refused():
            with self.daemon.connect() as other:
                other.send(make_request("PUT", "/kv/a", None, RAW + [("Content-Length", 5000)]))
                return other.response().status == 413

        old_connection = self.connect()
        self.assertEqual(old_connection.request("PUT", "/kv/a", bytes(5000), RAW).status, 200)

        self.configure(max_body_bytes="4KiB", idle_timeout="90s")
        log = self.reload()

        self.assertIn("reload: max_body_bytes = 4KiB (was 1MiB)\n", log)
        self.assertIn("reload: idle_timeout = 90s (was 75s)\n", log)  # the default
        self.assertNotIn("restart", log)
        self.daemon.until(new_connection_is_refused, "the limit does not change")
        answer = old_connection.request("PUT", "/kv/a", bytes(5000), RAW)
        self.assertEqual((answer.status, answer.json()["limit"]), (413, 4 * KIB), answer)
        self.assertEqual(self.stats()["config"]["max_body_bytes"], "4KiB")

    def test_after_a_reload_to_log_level_debug_requests_are_logged(self):
        self.daemon.request("GET", "/kv/before", headers=[("X-Request-Id", "id-before")])

        self.configure(log_level="debug")
        self.reload()
        self.daemon.request("GET", "/kv/after", headers=[("X-Request-Id", "id-after")])

        self.daemon.wait_for_log_lines("id-after")
        self.assertNotIn("id-before", self.daemon.log())

    def test_max_connections_can_be_raised_and_lowering_it_refuses_only_new_connections(self):
        def new_connection_is_refused():
            with self.daemon.connect() as conn:
                return self.status_or_closed(conn) in (503, "closed")

        self.configure(max_connections=100)  # the server has started with 8
        self.reload()
        conns = []
        for _ in range(90):
            conns.append(self.connect())
            self.assert_serves_keys(conns[-1])

        self.configure(max_connections=8)
        self.reload()

        self.daemon.until(new_connection_is_refused, "the limit does not change")
        for conn in conns:
            self.assert_serves_keys(conn)

    def test_of_a_flood_beyond_max_connections_a_few_get_503_and_the_others_are_closed(self):
        kept_for_a_503 = 64  # FILE_BUDGET_REFUSED; so many more sockets may be open

        def open_connections():
            return served[0].request("GET", "/stats").json()["server"]["connections"]

        served = [self.connect()]
        self.daemon.until(lambda: open_connections() == 1)  # the readiness check has left
        served += [self.connect() for _ in range(self.max_connections - 1)]
        for conn in served:
            self.assert_serves_keys(conn)

        flood = [self.connect() for _ in range(200)]

        self.daemon.until(lambda: open_connections() <= self.max_connections + kept_for_a_503)
        for conn in served:
            self.assertEqual(conn.request("GET", "/health").status, 200)
        self.assertLessEqual({self.status_or_closed(conn) for conn in flood}, {503, "closed"})
        self.daemon.until(lambda: self.status_or_closed(self.connect()) == 503)

    def test_a_reload_warns_of_settings_that_need_a_restart_and_applies_the_others(self):
        threads = self.stats()["server"]["http_threads"]
        need_restart = (
            ("http_threads", "7", "auto"),  # the name, the new value and the default
            ("memtable_bytes", "1MiB", "auto"),
            ("max_value_bytes", "1KiB", "16MiB"),
            ("token_file", "/nowhere", "none"),
            ("log_format", "json", "text"),
        )

        self.configure(
            **{name: new for name, new, _ in need_restart}, drain_delay="10ms", data_dir="elsewhere"
        )
        log = self.reload()

        for setting in need_restart:
            self.assertIn(
                " warning reload: %s = %s needs a restart; until then it stays %s\n" % setting, log
            )
        self.assertIn("reload: drain_delay = 10ms (was 1s)", log)
        # A restart would not change data_dir either, since the daemon has the flag --data-dir.
        self.assertNotIn("reload: data_dir", log)
        self.assertIn(
            " info data_dir is %s: a flag or environment variable overrides the "
            "configuration file\n" % self.daemon.data_dir,
            log,
        )

        # The old values still apply, and each later reload warns again.
        self.assertEqual(self.stats()["server"]["http_threads"], threads)
        self.assertEqual(self.stats()["config"]["max_value_bytes"], "16MiB")
        self.put("a", bytes(5 * KIB))
        self.assertIn("needs a restart", self.reload())

    def test_a_file_with_any_error_changes_nothing_and_is_counted_as_a_failed_reload(self):
        valid_line = "max_body_bytes = 4KiB\n"  # it was 1MiB
        errors = (
            ("colour = blue\n", "varved.conf: line 2: colour"),
            ("log_level = loud\n", "line 2: log_level"),
            ("nonsense\n", "varved.conf: line 2"),
            # bodies_in_flight_bytes must not be less than max_body_bytes.
            ("listen = 0.0.0.0:80\nbodies_in_flight_bytes = 1KiB\n", "bodies_in_flight_bytes"),
        )

        for lines, in_error in errors:
            self.write_config(valid_line + lines)
            self.assert_reload_fails(in_error)
        os.unlink(self.config_path)
        self.assert_reload_fails("varved.conf")
        failures = len(errors) + 1

        self.put("a", bytes(5 * KIB))
        self.assertEqual(self.stats()["config"]["max_body_bytes"], "1MiB")
        self.assertEqual(self.stats()["server"]["reloads_failed"], failures)

        # A valid file is accepted again.
        self.configure()
        self.reload()
        self.assertEqual(metric(self.daemon, 'varve_config_reloads_total{result="ok"}'), 1)
        self.assertEqual(
            metric(self.daemon, 'varve_config_reloads_total{result="failed"}'), failures
        )

    def test_settings_from_a_pipe_stay_because_a_reload_refuses_to_read_it_again(self):
        self.restart_with_a_pipe_as_config()
        self.write_config("max_body_bytes = 4KiB\n")
        self.daemon.wait_ready()

        self.assert_reload_fails("is a pipe and cannot be reloaded")

        self.assertEqual(self.stats()["config"]["max_body_bytes"], "4KiB")

    def test_sighup_during_the_start_does_not_kill_the_server_and_is_logged(self):
        self.restart_with_a_pipe_as_config()

        with open(self.config_path, "wb"):  # while the pipe is open, varved is reading its settings
            self.daemon.signal(signal.SIGHUP)

        self.daemon.wait_ready()
        self.daemon.wait_for_log_lines("SIGHUP")

    def test_a_file_that_a_crash_has_filled_with_zeros_is_not_taken_for_an_empty_one(self):
        self.write_config("\0" * 40)

        self.assert_reload_fails("contains a NUL")

    def test_sighup_is_ignored_during_a_shutdown(self):
        self.configure(drain_delay="60m")
        self.reload()
        before = len(self.daemon.log())
        self.daemon.signal(signal.SIGTERM)
        self.daemon.wait_for_log_lines("shutting down")

        for _ in range(10):
            self.daemon.signal(signal.SIGHUP)
            time.sleep(0.05)  # no event shows that a signal was ignored
            self.assertEqual(self.daemon.request("GET", "/health").status, 503)  # still draining

        self.daemon.signal(signal.SIGTERM)  # ends the drain delay
        self.assertEqual(self.daemon.wait_for_exit(), VarvedExit.OK, self.daemon.log_tail())
        self.assertNotIn("reload:", self.daemon.log()[before:])


class Notifications(ReloadCase):
    def prepare(self):
        self.notified = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(self.notified.close)
        path = socket_path(self, self.daemon.dir, "notify")
        self.notified.bind(path)
        self.notified.settimeout(60)
        self.daemon.env = {"NOTIFY_SOCKET": path}

    def wait_for_notifications(self, *starts):
        """Reads messages until there was one that begins with each of `starts`, in this order."""
        left = list(starts)
        while left:
            message = self.notified.recv(4096).decode()
            if message.startswith(left[0]):
                left.pop(0)

    def test_systemd_is_told_when_a_reload_begins_and_ends_even_if_it_fails(self):
        self.wait_for_notifications("READY=1")

        self.reload()
        self.wait_for_notifications("RELOADING=1\nMONOTONIC_USEC=", "READY=1")

        self.write_config("nonsense\n")
        self.assert_reload_fails("line 1")
        self.wait_for_notifications("RELOADING=1\nMONOTONIC_USEC=", "READY=1")


@pytest.mark.quick
class Tokens(ReloadCase):
    def prepare(self):
        self.token_path = use_token_file(self.daemon, token_lines(TOKENS))

    def test_a_token_can_be_rotated_by_two_reloads_while_a_connection_stays_open(self):
        def status_with(token):
            return conn.request("GET", "/kv/absent", headers=bearer_token(token)).status

        old, new = TOKENS["reader"][1], "new"
        accepted, refused = 404, 401
        conn = self.enterContext(self.daemon.connect())
        self.assertEqual((status_with(old), status_with(new)), (accepted, refused))

        # First both tokens are valid.
        write_private(
            self.token_path, "reader read %s\nnext read %s\n" % (digest(old), digest(new))
        )
        self.assertIn(" 2 tokens in ", self.reload())
        self.daemon.until(lambda: status_with(new) == accepted)
        self.assertEqual(status_with(old), accepted)

        # Then only the new one is.
        write_private(self.token_path, "next read %s\n" % digest(new))
        self.reload()
        self.daemon.until(lambda: status_with(old) == refused)
        self.assertEqual(status_with(new), accepted)

    def test_a_token_file_without_a_final_line_feed_is_refused_at_the_start_too(self):
        """Otherwise it would seem to work, but no later removal of a line would take effect."""
        write_private(self.token_path, token_lines(TOKENS).rstrip())

        result = run_varved("--check-config", "--token-file", self.token_path)

        self.assertNotEqual(result.returncode, VarvedExit.OK)
        self.assertIn("does not end with a line feed", result.stderr)

    def test_unusable_token_file_keeps_unchanged_tokens_and_old_settings(self):
        self.configure(max_body_bytes="2MiB")  # the default is 32MiB

        for name, text, mode, in_error in (
            ("malformed", "x\n" + token_lines(TOKENS), 0o600, "tokens: line 1"),
            ("cut off", token_lines(TOKENS).rstrip(), 0o600, "does not end with a line feed"),
            ("others can read it", token_lines(TOKENS), 0o644, "0600"),
        ):
            with self.subTest(name):
                write_private(self.token_path, text, mode)

                self.assert_reload_fails(in_error)

                answer = self.daemon.request("GET", "/stats", headers=bearer("reader"))
                self.assertEqual(answer.json()["config"]["max_body_bytes"], "32MiB")


class CertificateCase(ReloadCase):
    def prepare(self):
        if self.daemon.tls is None:
            self.daemon.use_tls()

    def install_certificate(self, name):
        """Replaces the server's certificate and key with those of this name."""
        for ending in (".pem", ".key"):
            os.replace(self.path(name + ending), self.path("server" + ending))

    def served_certificate(self):
        """The certificate that a new connection gets, in DER."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with Connection(self.daemon.port, context) as conn:
            return conn.socket.getpeercert(binary_form=True)


@pytest.mark.quick
class Certificates(CertificateCase):
    def make_expired_certificate(self, name, not_after):
        make_certificate(self.daemon.dir, name)  # for its key
        write_private(self.path("ca.conf"), CA_CONFIG)
        write_private(self.path("index"), "")
        for command in (
            ("req", "-new", "-key", name + ".key", "-subj", "/CN=" + name, "-out", "request.csr"),
            (
                "ca",
                "-batch",
                "-selfsign",
                "-config",
                "ca.conf",
                "-keyfile",
                name + ".key",
                "-in",
                "request.csr",
                "-startdate",
                "20200101000000Z",
                "-enddate",
                not_after,
                "-notext",
                "-out",
                name + ".pem",
            ),
        ):
            subprocess.run(
                ["openssl", *command], cwd=self.daemon.dir, check=True, capture_output=True
            )

    def test_new_connections_get_a_reloaded_certificate_while_old_ones_keep_working(self):
        first = self.served_certificate()
        old_connection = self.enterContext(self.daemon.connect())
        self.assertEqual(old_connection.request("GET", "/health").status, 200)

        for name in ("second", "third", "fourth"):
            path, _ = make_certificate(self.daemon.dir, name)
            new = ssl.PEM_cert_to_DER_cert(pathlib.Path(path).read_text(encoding="ascii"))
            self.assertNotEqual(new, first)
            self.install_certificate(name)
            self.assertIn("is valid until", self.reload())

            self.daemon.until(lambda: self.served_certificate() == new, "the old one is served")
            value = random.randbytes(200000)  # it takes many records of TLS
            self.assertEqual(old_connection.request("PUT", "/kv/a", value, RAW).status, 200)
            self.assertTrue(old_connection.request("GET", "/kv/a?raw").body == value)

        self.daemon.tls = client_context(self.path("server.pem"))  # trusts only the last one
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_a_mismatched_malformed_or_missing_certificate_leaves_the_old_one(self):
        old = self.served_certificate()

        of_another_key, _ = make_certificate(self.daemon.dir, "other")
        os.replace(of_another_key, self.path("server.pem"))
        self.assert_reload_fails("server.key")
        self.assertEqual(self.served_certificate(), old)

        write_private(self.path("server.pem"), "nonsense")
        self.assert_reload_fails("server.pem")
        os.unlink(self.path("server.pem"))
        self.assert_reload_fails("server.pem")

        self.assertEqual(self.served_certificate(), old)
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_an_expired_certificate_is_loaded_with_a_warning_that_has_its_date(self):
        self.make_expired_certificate("old", not_after="20200102000000Z")
        self.install_certificate("old")

        log = self.reload()

        self.assertRegex(log, " warning the certificate in .* expired at 2020-01-02T00:00:00Z\n")


class WithoutSignal(CertificateCase):
    """The server reads its files every five seconds, so each change takes up to ten."""

    REFUSAL = "error a file cannot be used, and nothing was changed: "
    REVOCATION = "error a file cannot be used, and only tokens were changed: "

    def prepare(self):
        super().prepare()
        self.token_path = use_token_file(self.daemon, token_lines(TOKENS))

    def replace_tokens(self, text, mode=0o600):
        write_private(self.path("next"), text, mode)
        os.replace(self.path("next"), self.token_path)

    def renew_certificate(self, name):
        """Installs a new certificate, and waits until it is served."""
        path, _ = make_certificate(self.daemon.dir, name)
        new = ssl.PEM_cert_to_DER_cert(pathlib.Path(path).read_text(encoding="ascii"))
        self.daemon.tls.load_verify_locations(path)
        self.install_certificate(name)
        self.daemon.until(lambda: self.served_certificate() == new, "the old one is served")

    def status_with(self, name):
        headers = bearer(name) if name else []
        return self.daemon.request("GET", "/kv/range", headers=headers).status

    def unusable_files(self):
        """Returns the label `file` of each gauge that is 1."""
        text = self.daemon.request("GET", "/metrics", headers=bearer("both")).body.decode()
        return re.findall(r'^varve_config_file_unusable\{file="(\w+)"\} 1$', text, re.M)

    def test_a_renewed_certificate_comes_into_use_but_changed_settings_do_not(self):
        self.configure(max_body_bytes="2MiB")  # the default is 32MiB

        self.renew_certificate("second")

        stats = self.daemon.request("GET", "/stats", headers=bearer("reader")).json()
        self.assertEqual(stats["config"]["max_body_bytes"], "32MiB")

    @pytest.mark.quick
    @pytest.mark.lengthy
    def test_a_token_is_revoked_although_the_certificate_is_invalid(self):
        old = self.served_certificate()
        write_private(self.path("server.pem"), "nonsense")

        self.replace_tokens(token_lines({"both": TOKENS["both"]}))

        self.daemon.until(lambda: self.status_with("reader") == 401)
        self.assertEqual(self.status_with("both"), 200)
        self.assertEqual(self.served_certificate(), old)

    def test_an_empty_token_file_lets_nobody_in(self):
        self.replace_tokens("")

        self.daemon.until(lambda: self.status_with("reader") == 401)
        self.assertEqual(self.status_with(None), 401)

    def test_unusable_token_file_revokes_and_is_logged_once(self):
        """Each file revokes one more token."""
        cut_off = "writer read,write " + digest(TOKENS["writer"][1])  # " prefix=a/" is missing
        both, reader = (token_lines({name: TOKENS[name]}) for name in ("both", "reader"))
        for name, text, reason, working in (
            ("cut-off", both + reader + cut_off, "does not end with a line", ["both", "reader"]),
            ("malformed", "x\n" + both, "line 1", ["both"]),
            ("missing", None, "cannot be read", []),
        ):
            with self.subTest(name):
                line = "%s: %s" % (self.token_path, reason)
                if text is None:
                    os.unlink(self.token_path)
                else:
                    self.replace_tokens(text)

                self.daemon.wait_for_log_lines(self.REVOCATION + line)
                self.renew_certificate(name)  # so both files have been read again since

                self.assertEqual(self.daemon.log().count(line), 1)
                tokens = ("both", "reader", "writer", None)
                self.assertEqual(
                    [each for each in tokens if self.status_with(each) != 401], working
                )

        self.replace_tokens(token_lines(TOKENS))  # exactly what the server has loaded last
        self.daemon.until(lambda: self.status_with("reader") == 200)

    @pytest.mark.quick
    @pytest.mark.lengthy
    def test_token_file_with_wrong_mode_revokes_and_sets_gauge(self):
        self.replace_tokens(token_lines({"both": TOKENS["both"]}), mode=0o644)

        self.daemon.until(lambda: self.status_with("reader") == 401)
        self.assertEqual(self.unusable_files(), ["token_file"])
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

        os.chmod(self.token_path, 0o600)

        self.daemon.until(lambda: self.unusable_files() == [])

    def test_a_gauge_shows_a_missing_key_of_the_certificate_until_it_is_back(self):
        os.rename(self.path("server.key"), self.path("away"))

        self.daemon.wait_for_log_lines(self.REFUSAL)
        self.assertEqual(self.unusable_files(), ["certificate"])
        self.assertEqual(self.daemon.request("GET", "/health").status, 200)

        os.rename(self.path("away"), self.path("server.key"))

        self.daemon.until(lambda: self.unusable_files() == [])

    @pytest.mark.races_timer
    def test_a_token_file_that_keeps_changing_is_not_used(self):
        """No two readings agree, while the certificate shows that there have been several."""
        stop = threading.Event()

        def keep_changing():
            for number in itertools.count():
                self.replace_tokens("# version %d has no tokens\n" % number)
                if stop.wait(0.1):
                    return

        with concurrent.futures.ThreadPoolExecutor() as pool:
            pool.submit(keep_changing)
            try:
                self.renew_certificate("second")

                self.assertEqual(self.status_with("reader"), 200)
            finally:
                stop.set()


class UnderLoad(ReloadCase):
    def prepare(self):
        use_token_file(self.daemon, token_lines(TOKENS))
        if self.daemon.tls is None:
            self.daemon.use_tls()

    def write_and_read_until(self, stop, key):
        """Opens a new connection after every 20 pairs of requests, all of which must succeed."""
        while not stop.is_set():
            with self.daemon.connect() as conn:
                for value in (b"%d" % number for number in range(20)):
                    put = conn.request("PUT", "/kv/" + key, value, RAW + bearer("both"))
                    get = conn.request("GET", "/kv/%s?raw" % key, headers=bearer("reader"))
                    self.assertEqual((put.status, get.body), (200, value), (put, get))

    def test_reloads_of_settings_tokens_and_certificate_interrupt_no_request(self):
        stop, keys = threading.Event(), ["w0", "w1", "w2", "w3"]
        pool = self.enterContext(concurrent.futures.ThreadPoolExecutor(len(keys)))
        self.addCleanup(stop.set)
        clients = [pool.submit(self.write_and_read_until, stop, key) for key in keys]

        for done, level in zip(range(20), itertools.cycle(("info", "warning", "debug"))):
            self.configure(max_connections=100 + done, log_level=level)
            self.daemon.signal(signal.SIGHUP)
            self.daemon.until(lambda: server_stats(self.daemon, bearer("reader"))["reloads"] > done)
        stop.set()

        for client in clients:
            client.result()  # raises its failure
        self.daemon.stop()  # fails unless varved exits, with status 0
        self.daemon.start()


class RedisClients(ReloadCase):
    def prepare(self):
        self.port = free_port()
        self.settings = {"resp_listen": "127.0.0.1:%d" % self.port}
        self.configure(max_body_bytes="4KiB")

    def test_a_raised_max_body_bytes_applies_to_an_open_redis_session(self):
        # Its 9,000 bytes exceed the 4 KiB with which the server has started.
        transaction = [["MULTI"], *[["SET", "a", bytes(3000)]] * 3, ["EXEC"]]
        conn = self.enterContext(Resp(self.port, self.daemon.tls))
        self.assertIsInstance(conn.pipeline(transaction)[-1], ReplyError)

        self.configure(max_body_bytes="1MiB")
        self.reload()

        self.assertEqual(conn.pipeline(transaction)[-1], ["OK"] * 3)
        conn.call("SET", "a", bytes(200000))
        self.assertEqual(conn.call("GET", "a"), bytes(200000))
