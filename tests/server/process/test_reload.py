"""SIGHUP: which settings change at once, that the log names all others, and that an error
changes nothing."""

import os
import random
import re
import signal
import socket
import ssl
import subprocess
import threading
import time

import pytest

from harness import (DEFAULTS, RAW, Connection, Daemon, ProcessCase, ProtocolError, client_context,
                     free_port, make_certificate, make_request, socket_path)
from resp import ReplyError, Resp
from tokens import TOKENS, bearer, digest, token_lines, write_private

pytestmark = pytest.mark.concurrent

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
END = re.compile(r"reload: done|reload failed, and nothing was changed")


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
        self.write_config("".join("%s = %s\n" % pair
                                  for pair in {**self.settings, **settings}.items()))

    def write_config(self, text):
        with open(self.config_path, "w", encoding="utf-8") as file:
            file.write(text)

    def reload(self, good=True):
        """Reloads, and returns the log lines about it."""
        before = len(self.daemon.log())
        self.daemon.signal(signal.SIGHUP)
        deadline = time.monotonic() + 60
        while not END.search(self.daemon.log()[before:]):
            self.assertTrue(self.daemon.alive(), self.daemon.log_tail())
            self.assertLess(time.monotonic(), deadline, self.daemon.log_tail())
            time.sleep(0.01)
        said = self.daemon.log()[before:]
        self.assertEqual("reload: done" in said, good, said)
        return said

    def stats(self):
        return self.daemon.request("GET", "/stats").json()


class Settings(ReloadCase):
    # With a low limit of open files, the tables would take all that 8 connections leave over.
    settings = {"max_body_bytes": "1MiB", "max_connections": "8", "header_timeout": "60m",
                "max_open_tables": "100"}

    def test_limits_change_for_connections_that_are_open(self):
        with self.daemon.connect() as conn:
            self.assertEqual(conn.request("PUT", "/kv/a", bytes(5000), RAW).status, 200)
            self.configure(max_body_bytes="4KiB", idle_timeout="90s")
            said = self.reload()
            self.assertIn("reload: max_body_bytes = 4KiB (was 1MiB)\n", said)
            self.assertIn("reload: idle_timeout = 90s (was 75s)\n", said)
            self.assertNotIn("restart", said)

            def is_refused():
                with self.daemon.connect() as other:
                    other.send(make_request("PUT", "/kv/a", None,
                                            RAW + [("Content-Length", 5000)]))
                    return other.response().status in (100, 413)
            self.daemon.until(is_refused, "the limit does not change")
            answer = conn.request("PUT", "/kv/a", bytes(5000), RAW)
            self.assertEqual((answer.status, answer.json()["limit"]), (413, 4096), answer)
        self.assertEqual(self.stats()["config"]["max_body_bytes"], "4KiB")

    def test_log_level_changes(self):
        self.daemon.request("GET", "/kv/before", headers=[("X-Request-Id", "id-before")])
        self.configure(log_level="debug")
        self.reload()
        self.daemon.request("GET", "/kv/after", headers=[("X-Request-Id", "id-after")])
        self.daemon.wait_for_log_lines("id-after")
        self.assertNotIn("id-before", self.daemon.log())

    def test_more_connections_than_at_the_start(self):
        held = []
        try:
            self.configure(max_connections="100")
            self.reload()
            for _ in range(90):
                conn = self.daemon.connect()
                held.append(conn)
                self.assertEqual(conn.request("GET", "/kv/a").status, 404)
            self.configure(max_connections="8")
            self.reload()
            self.daemon.until(lambda: self.status_over_limit() == 503, "the limit does not change")
            for conn in held:
                self.assertEqual(conn.request("GET", "/kv/a").status, 404)
        finally:
            for conn in held:
                conn.close()

    def status_over_limit(self):
        try:
            return self.daemon.request("GET", "/kv/a").status
        except (OSError, ProtocolError):
            return 503  # closed at once, because the limit is far exceeded

    def test_flood_over_the_limit_is_closed(self):
        """This many connections get a 503, the others are closed at once."""
        held = [self.daemon.connect()]
        try:
            self.daemon.until(
                lambda: held[0].request("GET", "/stats").json()["server"]["connections"] == 1)
            held += [self.daemon.connect() for _ in range(7)]
            for conn in held:
                self.assertEqual(conn.request("GET", "/kv/a").status, 404)
            flood = [socket.create_connection(("127.0.0.1", self.daemon.port))
                     for _ in range(200)]
            self.daemon.until(
                lambda: held[0].request("GET", "/stats").json()["server"]["connections"] <= 8 + 64,
                "they are kept")
            for conn in held:
                self.assertEqual(conn.request("GET", "/health").status, 200)
            for peer in flood:
                peer.close()
        finally:
            for conn in held:
                conn.close()

    def test_settings_that_need_a_restart_are_named(self):
        threads = self.stats()["server"]["http_threads"]
        self.configure(http_threads="7", memtable_bytes="1MiB", max_value_bytes="1KiB",
                       data_dir="elsewhere", token_file="/nowhere", log_format="json",
                       drain_delay="10ms")
        said = self.reload()
        for name, new, old in (("http_threads", "7", "auto"), ("memtable_bytes", "1MiB", "64MiB"),
                               ("max_value_bytes", "1KiB", "16MiB"),
                               ("token_file", "/nowhere", "none"), ("log_format", "json", "text")):
            self.assertIn(" warning reload: %s = %s needs a restart; until then it stays %s\n"
                          % (name, new, old), said)
        self.assertNotIn("reload: data_dir", said)  # the flag has precedence over the file
        self.assertIn(" info data_dir is %s: a flag or environment variable overrides the "
                      "configuration file\n"
                      % self.daemon.data_dir, said)
        self.assertIn("reload: drain_delay = 10ms (was 1s)", said)
        self.assertEqual(self.stats()["server"]["http_threads"], threads)
        self.assertEqual(self.stats()["config"]["max_value_bytes"], "16MiB")
        self.put("a", bytes(5000))
        self.assertIn("needs a restart", self.reload())  # also reported by later reloads

    def test_errors_change_nothing_and_name_the_line(self):
        good = "max_body_bytes = 4KiB\n"
        for text, words in ((good + "colour = blue\n", "varved.conf: line 2: colour"),
                            (good + "log_level = loud\n", "line 2: log_level"),
                            (good + "nonsense\n", "varved.conf: line 2"),
                            (good + "listen = 0.0.0.0:80\nbodies_in_flight_bytes = 1KiB\n",
                             "bodies_in_flight_bytes")):
            self.write_config(text)
            said = self.reload(good=False)
            self.assertIn(" error reload failed, and nothing was changed: ", said)
            self.assertIn(words, said)
        os.unlink(self.config_path)
        self.assertIn("varved.conf", self.reload(good=False))
        self.put("a", bytes(5000))
        self.assertEqual(self.stats()["config"]["max_body_bytes"], "1MiB")
        self.assertEqual(self.stats()["server"]["reloads_failed"], 5)
        self.configure()
        self.reload()
        text = self.daemon.request("GET", "/metrics").body.decode()
        for result, count in (("ok", 1), ("failed", 5)):
            self.assertIn('\nvarve_config_reloads_total{result="%s"} %d\n' % (result, count), text)

    def test_a_pipe_is_read_once(self):
        self.daemon.stop()
        os.unlink(self.config_path)
        os.mkfifo(self.config_path)
        self.daemon.start(wait=False)
        self.write_config("max_body_bytes = 4KiB\n")  # blocks until varved has opened the pipe
        self.daemon.wait_ready()
        self.assertIn("is a pipe and cannot be reloaded", self.reload(good=False))
        self.assertEqual(self.stats()["config"]["max_body_bytes"], "4KiB")

    def test_during_the_start(self):
        self.daemon.stop()
        os.unlink(self.config_path)
        os.mkfifo(self.config_path)
        self.daemon.start(wait=False)
        with open(self.config_path, "wb"):  # varved is reading its settings
            self.daemon.signal(signal.SIGHUP)
        self.daemon.wait_ready()
        self.daemon.wait_for_log_lines("SIGHUP")

    def test_file_that_a_crash_filled_with_zeros(self):
        self.write_config("\0" * 40)
        self.assertIn("contains a NUL", self.reload(good=False))

    def test_ignored_during_the_drain(self):
        self.configure(drain_delay="60m")
        self.reload()
        before = len(self.daemon.log())
        self.daemon.signal(signal.SIGTERM)
        self.daemon.wait_for_log_lines("shutting down")
        for _ in range(10):
            self.daemon.signal(signal.SIGHUP)
            time.sleep(0.05)
            self.assertEqual(self.daemon.request("GET", "/health").status, 503)
        self.daemon.signal(signal.SIGTERM)  # ends the drain delay
        self.assertEqual(self.daemon.wait_for_exit(), 0, self.daemon.log_tail())
        self.assertNotIn("reload:", self.daemon.log()[before:])


class Notifications(ReloadCase):
    def prepare(self):
        self.notified = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(self.notified.close)
        path = socket_path(self, self.daemon.dir, "notify")
        self.notified.bind(path)
        self.notified.settimeout(60)
        self.daemon.env = {"NOTIFY_SOCKET": path}

    def wait_for(self, *starts):
        """Reads messages until there was one that begins with each of `starts`, in this order."""
        left = list(starts)
        while left:
            message = self.notified.recv(4096).decode()
            if message.startswith(left[0]):
                left.pop(0)

    def test_service_manager_is_notified(self):
        self.wait_for("READY=1")
        self.reload()
        self.wait_for("RELOADING=1\nMONOTONIC_USEC=", "READY=1")
        self.write_config("nonsense\n")
        self.reload(good=False)
        self.wait_for("RELOADING=1\nMONOTONIC_USEC=", "READY=1")


@pytest.mark.quick
class Tokens(ReloadCase):
    def prepare(self):
        write_private(self.path("tokens"), token_lines(TOKENS))
        self.daemon.args += ["--token-file", self.path("tokens")]

    def status(self, conn, token):
        return conn.request("GET", "/kv/a", headers=[("Authorization", "Bearer " + token)]).status

    def test_rotation(self):
        old = TOKENS["reader"][1]
        with self.daemon.connect() as conn:
            self.assertEqual((self.status(conn, old), self.status(conn, "new")), (404, 401))
            write_private(self.path("tokens"), "reader read %s\nnext read %s\n"
                          % (digest(old), digest("new")))
            self.assertIn(" 2 tokens in ", self.reload())
            self.daemon.until(lambda: self.status(conn, "new") == 404, "the new token is not taken")
            self.assertEqual(self.status(conn, old), 404)
            write_private(self.path("tokens"), "next read %s\n" % digest("new"))
            self.reload()
            self.daemon.until(lambda: self.status(conn, old) == 401, "the old token is still taken")
            self.assertEqual(self.status(conn, "new"), 404)

    def test_bad_files_leave_the_old_tokens(self):
        for text, mode, words in (("x", 0o600, "tokens: line 1"),
                                  (token_lines(TOKENS), 0o644, "0600")):
            write_private(self.path("tokens"), text, mode)
            self.configure(max_body_bytes="2MiB")
            self.assertIn(words, self.reload(good=False))
            answer = self.daemon.request("GET", "/stats", headers=bearer("reader"))
            self.assertEqual(answer.json()["config"]["max_body_bytes"], "32MiB")


@pytest.mark.quick
class Certificates(ReloadCase):
    def prepare(self):
        if self.daemon.tls is None:
            self.daemon.use_tls()

    def replace(self, name):
        for ending in (".pem", ".key"):
            os.replace(self.path(name + ending), self.path("server" + ending))

    def shown(self):
        """Returns the certificate that a new connection gets."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with Connection(self.daemon.port, context) as conn:
            return conn.socket.getpeercert(binary_form=True)

    def test_new_connections_see_the_new_certificate(self):
        old = self.shown()
        with self.daemon.connect() as conn:
            self.assertEqual(conn.request("GET", "/health").status, 200)
            for turn in range(3):
                make_certificate(self.daemon.dir, "next%d" % turn)
                new = ssl.PEM_cert_to_DER_cert(open(self.path("next%d.pem" % turn),
                                                    encoding="ascii").read())
                self.replace("next%d" % turn)
                self.assertIn("is valid until", self.reload())
                self.daemon.until(lambda: self.shown() == new, "the old certificate is shown")
                self.assertNotEqual(new, old)
                value = random.randbytes(200000)
                self.assertEqual(conn.request("PUT", "/kv/a", value, RAW).status, 200)
                self.assertTrue(conn.request("GET", "/kv/a?raw").body == value)
            self.daemon.tls = client_context(self.path("server.pem"))
            self.assertEqual(self.daemon.request("GET", "/health").status, 200)

    def test_bad_certificates_leave_the_old_one(self):
        old = self.shown()
        make_certificate(self.daemon.dir, "other")
        os.replace(self.path("other.pem"), self.path("server.pem"))  # the key does not belong to it
        self.assertIn("server.key", self.reload(good=False))
        self.assertEqual(self.shown(), old)
        write_private(self.path("server.pem"), "nonsense")
        self.assertIn("server.pem", self.reload(good=False))
        os.unlink(self.path("server.pem"))
        self.assertIn("server.pem", self.reload(good=False))
        self.assertEqual(self.shown(), old)
        with self.daemon.connect() as conn:
            self.assertEqual(conn.request("GET", "/health").status, 200)

    def test_expired_certificate_is_reported(self):
        make_certificate(self.daemon.dir, "old")
        write_private(self.path("ca.conf"), CA_CONFIG)
        write_private(self.path("index"), "")
        for command in (("req", "-new", "-key", "old.key", "-subj", "/CN=old", "-out", "old.csr"),
                        ("ca", "-batch", "-selfsign", "-config", "ca.conf", "-keyfile", "old.key",
                         "-in", "old.csr", "-startdate", "20200101000000Z",
                         "-enddate", "20200102000000Z", "-notext", "-out", "old.pem")):
            subprocess.run(["openssl", *command], cwd=self.daemon.dir, check=True,
                           capture_output=True)
        self.replace("old")
        said = self.reload()
        self.assertRegex(said, " warning the certificate in .* expired at "
                               "2020-01-02T00:00:00Z\n")


class UnderLoad(ReloadCase):
    def prepare(self):
        write_private(self.path("tokens"), token_lines(TOKENS))
        self.daemon.args += ["--token-file", self.path("tokens")]
        if self.daemon.tls is None:
            self.daemon.use_tls()

    def reloads(self):
        answer = self.daemon.request("GET", "/stats", headers=bearer("reader"))
        return answer.json()["server"]["reloads"]

    def test_reloads_interrupt_no_request(self):
        errors, stop = [], threading.Event()

        def work(number):
            try:
                while not stop.is_set():
                    with self.daemon.connect() as conn:
                        for turn in range(20):
                            put = conn.request("PUT", "/kv/w%d" % number, b"%d" % turn,
                                               RAW + bearer("both"))
                            got = conn.request("GET", "/kv/w%d?raw" % number,
                                               headers=bearer("reader"))
                            if (put.status, got.body) != (200, b"%d" % turn):
                                errors.append((put, got))
            except Exception as error:  # passes a thread's error to the test
                errors.append(error)

        threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
        for thread in threads:
            thread.start()
        try:
            for turn in range(20):
                self.configure(max_connections=str(100 + turn),
                               log_level=("info", "warning", "debug")[turn % 3])
                self.daemon.signal(signal.SIGHUP)
                self.daemon.until(lambda: self.reloads() > turn, "no reload")
        finally:
            stop.set()
            for thread in threads:
                thread.join()
        self.assertEqual(errors, [])
        self.daemon.stop()
        self.daemon.start()


class RedisClients(ReloadCase):
    def prepare(self):
        self.port = free_port()
        self.settings = {"resp_listen": "127.0.0.1:%d" % self.port}
        self.configure(max_body_bytes="4KiB")

    def test_body_limit_changes(self):
        transaction = [["MULTI"], *[["SET", "a", bytes(3000)]] * 3, ["EXEC"]]
        with Resp(self.port, self.daemon.tls) as conn:
            self.assertIsInstance(conn.pipeline(transaction)[-1], ReplyError)
            self.configure(max_body_bytes="1MiB")
            self.reload()
            self.assertIsInstance(conn.pipeline(transaction)[-1], list)
            conn.call("SET", "a", bytes(200000))
            self.assertEqual(conn.call("GET", "a"), bytes(200000))
