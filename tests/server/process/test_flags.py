"""Flags, environment and configuration file: accepted values, precedence, and errors that name
the setting."""

import os
import re
import shlex
import shutil
import socket
import subprocess
import tempfile
import unittest

import pytest

from harness import Daemon, clean_env, free_port, require, run_varved, succeeds, varved_path

pytestmark = pytest.mark.quick

SETTING = re.compile(r"^([a-z][a-z0-9_]*)\s*=\s*(.*?)\s*$", re.MULTILINE)


class Flags(unittest.TestCase):
    root = os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../..")

    def setUp(self):
        varved_path()
        self.dir = tempfile.TemporaryDirectory(prefix="varve-http-")
        self.addCleanup(self.dir.cleanup)

    def file(self, text):
        path = os.path.join(self.dir.name, "varved.conf")
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
        return path

    def printed(self, *args, env=None):
        result = run_varved("--print-config", *args, env=env)
        self.assertEqual(result.returncode, 0, result)
        return result.stdout

    def settings(self, *args, env=None):
        return dict(SETTING.findall(self.printed(*args, env=env)))

    def assert_refused(self, *args, names, env=None):
        result = run_varved(*args, env=env)
        self.assertNotEqual(result.returncode, 0, (args, result))
        self.assertGreater(result.returncode, 0, (args, result))
        self.assertIn(names, result.stderr, args)

    def test_help(self):
        result = run_varved("--help")
        self.assertEqual(result.returncode, 0)
        self.assertEqual(run_varved("-h").stdout, result.stdout)
        for flag in ("--config", "--listen", "--data-dir", "--log-level", "--version", "--help",
                     "--print-config", "--check-config"):
            self.assertIn(flag, result.stdout)

    def test_version(self):
        result = run_varved("--version")
        self.assertEqual(result.returncode, 0)
        self.assertRegex(result.stdout, r"varved? .*[0-9]+\.[0-9]+\.[0-9]+")

    def test_unknown_flag_is_named(self):
        self.assert_refused("--colour", names="colour")
        self.assert_refused("--listen", names="listen")
        self.assert_refused("--check-config", "stray", names="stray")

    def test_printed_configuration_is_accepted(self):
        text = self.printed()
        self.assertTrue(SETTING.findall(text))
        path = self.file(text)
        self.assertEqual(run_varved("--check-config", "--config", path).returncode, 0)
        self.assertEqual(self.printed("--config", path), text)

    def test_shipped_configuration_is_accepted(self):
        path = os.path.join(self.root, "config", "varved.conf")
        result = run_varved("--check-config", "--config", path)
        self.assertEqual(result.returncode, 0, result)
        with open(path, encoding="utf-8") as file:
            text = file.read()
        for name in self.settings():
            self.assertRegex(text, r"(?m)^[#; ]*%s\s*=" % re.escape(name))

    def test_unknown_key_is_named(self):
        path = self.file(self.printed() + "\ncolour = blue\n")
        self.assert_refused("--check-config", "--config", path, names="colour")
        self.assert_refused("--config", path, "--data-dir", self.dir.name + "/data", "--listen",
                            "127.0.0.1:%d" % free_port(), names="colour")
        self.assertFalse(os.path.exists(self.dir.name + "/data"))

    def test_bad_values_are_named(self):
        text = self.printed()
        for name, value in (("http_threads", "many"), ("http_threads", "-1"), ("http_threads", "0"),
                            ("http_threads", "2x"), ("http_threads", "99999999999999999999"),
                            ("listen", "nowhere"), ("listen", "127.0.0.1:99999"),
                            ("log_level", "loud"), ("max_connections", "x"),
                            ("recovery_mode", "hope")):
            changed, count = re.subn(r"(?m)^%s\s*=.*$" % name, "%s = %s" % (name, value), text)
            self.assertEqual(count, 1, "%s is no setting" % name)
            self.assert_refused("--check-config", "--config", self.file(changed), names=name)

    def test_bad_flag_values_are_named(self):
        for flag, value in (("--listen", "x"), ("--listen", "127.0.0.1:0x50"), ("--listen", ":"),
                            ("--listen", "127.0.0.1:65536"), ("--log-level", "loud")):
            self.assert_refused("--check-config", flag, value, names=flag.lstrip("-").split("-")[0])

    def test_missing_configuration_file_is_named(self):
        self.assert_refused("--check-config", "--config", self.dir.name + "/absent.conf",
                            names="absent.conf")

    def test_errors_contain_no_control_characters(self):
        result = run_varved("--config", "/nowhere/\x1b[2J\x9b\u202e\nforged")
        self.assertIn(r"/nowhere/\x1b[2J\xc2\x9b\xe2\x80\xae\x0aforged", result.stderr)
        self.assertEqual(result.stderr.count("\n"), 1)

    def test_malformed_configuration_line(self):
        path = self.file(self.printed() + "\nthis is no setting\n")
        self.assert_refused("--check-config", "--config", path, names="varved.conf")

    def test_precedence(self):
        """Flags override the environment, which overrides the file, which overrides the
        defaults."""
        text = re.sub(r"(?m)^listen\s*=.*$", "listen = 127.0.0.1:1001", self.printed())
        config = ("--config", self.file(text))
        env = {"VARVE_LISTEN": "127.0.0.1:1002"}
        self.assertEqual(self.settings(*config)["listen"], "127.0.0.1:1001")
        self.assertEqual(self.settings(*config, env=env)["listen"], "127.0.0.1:1002")
        self.assertEqual(self.settings(*config, "--listen", "127.0.0.1:1003", env=env)["listen"],
                         "127.0.0.1:1003")
        self.assertEqual(self.settings()["listen"], "127.0.0.1:7070")

    def test_bad_environment_value_is_named(self):
        self.assert_refused("--check-config", env={"VARVE_LISTEN": "nowhere"}, names="LISTEN")

    def test_ambiguous_data_directories(self):
        """Values that could mean another directory than intended are refused."""
        path = self.file('data_dir = "/srv/a #1"  # on the ssd\n')
        self.assertIn("\ndata_dir = '/srv/a #1'\n", self.printed("--config", path))
        for value in ("~/data", "$HOME/data", '"data', "data\\", "data #1"):
            self.assert_refused("--check-config", "--config", self.file("data_dir = " + value),
                                names="varved.conf: line 1: data_dir: ")
        self.assertEqual(self.settings(env={"VARVE_DATA_DIR": '"data"'})["data_dir"], "data")

    def test_service_of_kubernetes_called_varve(self):
        link = {"VARVE_SERVICE_HOST": "10.96.0.17", "VARVE_PORT": "tcp://10.96.0.17:7070"}
        self.assertEqual(self.printed(env=link), self.printed())
        daemon = Daemon(env=link)
        self.addCleanup(daemon.remove)
        self.assertRegex(daemon.start().log(), "ignoring variables.* VARVE_PORT")

    def test_the_file_wins_over_the_listen_of_varve_tool(self):
        # varve-tool writes one of these two, depending on whether the file has `listen` already.
        secret = "/run/credentials/varved.service/cluster-secret"
        unmarked = {"VARVE_LISTEN": "0.0.0.0:7070", "VARVE_SECRET_FILE": secret}
        drop_in = unmarked | {"VARVED_ANY_LISTEN_WINS": "1"}
        of_0_3_0 = {"VARVE_LISTEN": "0.0.0.0:7070", "VARVE_CLUSTER_SECRET_FILE": secret}
        for env, in_file, expected in (
                (drop_in, None, "0.0.0.0:7070"),
                (drop_in, "10.0.0.2:7070", "10.0.0.2:7070"),
                (drop_in, "127.0.0.1:7070", "127.0.0.1:7070"),
                (unmarked, "10.0.0.2:7070", "10.0.0.2:7070"),
                (unmarked, "127.0.0.1:7070", "0.0.0.0:7070"),
                (of_0_3_0, "10.0.0.2:7070", "10.0.0.2:7070"),
                (drop_in | {"VARVE_LISTEN": "10.0.0.3:7070"}, "10.0.0.2:7070", "10.0.0.3:7070"),
                (drop_in | {"VARVE_SECRET_FILE": "own"}, "10.0.0.2:7070", "0.0.0.0:7070")):
            path = self.file("listen = %s\n" % in_file if in_file else "")
            printed = run_varved("--config", path, "--print-config", env=env).stdout
            self.assertRegex(printed, "(?m)^listen = %s$" % expected, (env, in_file))

    def test_unit_checks_the_settings_before_a_reload(self):
        unit = os.path.join(self.root, "systemd", "varved.service")
        with open(unit, encoding="utf-8") as file:
            first, last = re.findall(r"(?m)^ExecReload=(.*)$", file.read())
        self.assertEqual(last, "/bin/sh -c 'kill -HUP ${MAINPID}'")
        for text, code in (("log_level = debug\n", 0), ("log_level = loud\n", 2)):
            args = first.replace("/etc/varve/varved.conf", shlex.quote(self.file(text)))
            result = run_varved(*shlex.split(args.replace("%S", "/data"))[1:])
            self.assertEqual(result.returncode, code, result)

    def run_as_nobody(self, *args, env=None):
        nobody = {"user": 65534, "group": 65534, "extra_groups": [], "cwd": "/"}
        require(os.geteuid() == 0 and succeeds(lambda: subprocess.check_call(["true"], **nobody)),
                "there is no right to become another user")

        # It runs a copy, because the build may be in a home directory that is closed to others.
        program = shutil.copy(varved_path(), self.dir.name)
        for path in (self.dir.name, program):
            os.chmod(path, 0o755)
        require(succeeds(lambda: subprocess.check_call(["test", "-x", program], **nobody)),
                "other users cannot run a program in the temporary directory")
        return subprocess.run([program, *args], env=clean_env(env), timeout=60,
                              capture_output=True, text=True, **nobody)

    def test_store_of_another_user_is_explained(self):
        data = self.dir.name + "/data"
        os.mkdir(data, 0o700)
        result = self.run_as_nobody("--data-dir", data, "--listen", "127.0.0.1:%d" % free_port())
        self.assertEqual(result.returncode, 1, result)
        self.assertIn("Permission denied", result.stderr)
        self.assertIn("%s belongs to user 0, but varved runs as user 65534" % data, result.stderr)

    def test_no_chown_is_advised_for_what_is_no_store(self):
        for path, text in (("/etc", "Permission denied; check its owner"),
                           ("/etc/passwd", "is not a directory")):
            result = self.run_as_nobody("--data-dir", path, "--listen=127.0.0.1:%d" % free_port())
            self.assertIn(text, result.stderr)
            self.assertNotIn("chown", result.stderr)

    def test_failed_start_says_what_to_do(self):
        with socket.create_server(("127.0.0.1", 0)) as taken:
            for port, text in ((taken.getsockname()[1], "ss -ltnp"), (free_port(), "its parent")):
                result = run_varved("--data-dir", self.dir.name + "/missing/data",
                                    "--listen=127.0.0.1:%d" % port)
                self.assertIn(text, result.stderr)

    def test_credentials_that_a_reload_cannot_see(self):
        """systemd gives credentials to the service, but not to the commands of ExecReload."""
        hidden = self.dir.name + "/credentials"
        os.mkdir(hidden, 0o700)
        args = ("--check-config", "--token-file", hidden + "/tokens", "--tls-cert-file",
                hidden + "/cert", "--tls-key-file", hidden + "/key")
        for directory, code in ((hidden, 0), (self.dir.name + "/other", 2), (None, 2)):
            result = self.run_as_nobody(*args, env={"CREDENTIALS_DIRECTORY": directory})
            self.assertEqual(result.returncode, code, result)

    def test_check_config_serves_nothing(self):
        data = self.dir.name + "/data"
        result = run_varved("--check-config", "--data-dir", data)
        self.assertEqual(result.returncode, 0, result)
        self.assertFalse(os.path.exists(data))
