"""Pastes procedures from config/guides into a shell that keeps going after an error. These are the
failures that guides/rehearsal.py cannot see, because they depend on the real programs or span
several blocks."""

import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

import pytest

from guides.pages import read_blocks, shell_scripts
from harness import TOP, Daemon, clean_env, make_certificate
from programs import TIMEOUT_S, varve_path
from tokens import digest, use_token_file

pytestmark = pytest.mark.gate

STAND_INS = """sudo() { "$@"; }
systemctl() { echo "$*" >>systemctl.log; }
chown() { :; }
"""
SYSTEM_PATH = re.compile(r"(?<![\w/])/(?=(?:etc|var|srv|usr|mnt)/)")


def read_guide(name):
    return (TOP / "config/guides" / name).read_text(encoding="utf-8")


def commands(guide, text):
    """Returns the commands of the first block that contains `text`."""
    blocks = [block for block in read_blocks(read_guide(guide)) if text in block.text]
    return "".join(shell_scripts(blocks[0]))


class Procedures(unittest.TestCase):
    def setUp(self):
        self.root = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        self.url = (self.root / "no-store").as_posix()

    def start_server(self, tokens=None):
        """Starts a server without a backup_dir. `tokens` is the text of its token file."""
        daemon = Daemon()
        if tokens:
            use_token_file(daemon, tokens)
        self.addCleanup(daemon.remove)
        self.url = daemon.start().url

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")

    def read(self, name):
        return (self.root / name).read_text(encoding="utf-8")

    def paste(self, script):
        """Runs a script with the system's directories moved under `self.root`."""
        # A command that names the default address must not reach a server of this machine.
        script = script.replace("http://127.0.0.1:7070", self.url)
        path = f"{pathlib.Path(varve_path()).parent}:/usr/bin:/bin"
        return subprocess.run(
            ["bash", "-c", STAND_INS + SYSTEM_PATH.sub(f"{self.root}/", script)],
            cwd=self.root,
            env=clean_env({"PATH": path, "VARVE_URL": self.url}),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def test_backup_example_deletes_nothing_without_a_backup(self):
        self.start_server("app read,write %s\n" % digest("secret"))
        sign_in = "export VARVE_CLIENT_TOKEN=secret\n"

        done = self.paste(sign_in + commands("backup.md", "varve del --prefix"))

        self.assertNotEqual(done.returncode, 0)
        self.assertIn("scope", done.stderr)
        self.assertEqual(self.paste(sign_in + "varve count").stdout, "1\n")  # the first put

    def test_server_stays_stopped_after_failed_restore(self):
        self.write("etc/varve/backup.env", "")
        restore = commands("backup.md", "--replace").replace("s3://my-bucket/shop", "./missing")

        self.paste(restore + commands("backup.md", "systemctl start varved"))

        self.assertEqual(self.read("systemctl.log"), "stop varve-backup varved\n")

    def test_moving_data_again_keeps_newer_store(self):
        self.write("var/lib/private/varve/CURRENT", "old")
        self.write("var/lib/private/varve-tokens/list", "old")
        (self.root / "srv/varve/store").mkdir(parents=True)
        copy = commands("operate.md", "cp -aT")
        self.assertEqual(self.paste(copy).returncode, 0)
        self.write("srv/varve/store/CURRENT", "new")

        self.paste(copy)

        self.assertEqual(self.read("srv/varve/store/CURRENT"), "new")

    def test_certificate_with_wrong_key_is_not_installed(self):
        (self.root / "etc/varve").mkdir(parents=True)
        install = commands("access.md", "server.key.new").replace("640 -g varve-tokens", "600")
        make_certificate(self.root)
        self.assertEqual(self.paste(install).returncode, 0)
        key = self.read("server.key")
        _, wrong_key = make_certificate(self.root, "other")
        shutil.copy(wrong_key, self.root / "server.key")

        self.paste(install)

        self.assertEqual(self.read("etc/varve/server.key"), key)

    def test_downgrade_deletes_nothing_if_export_is_incomplete(self):
        self.start_server()
        self.paste("varve put a 1 && varve put b 2 && varve export | head -n 1 >all-keys.jsonl")
        command = re.search(r"`([^`]*varve del --all[^`]*)`", read_guide("upgrade.md"))[1]

        self.paste(command.replace("--all", "--all --yes"))

        self.assertEqual(self.paste("varve count").stdout, "2\n")

    def test_removing_archive_deletes_only_its_files(self):
        for name in ("varve-0/bin/varve", "usr/local/bin/varve", "usr/local/bin/other"):
            self.write(name, "")
        self.paste("tar -czf varve-0.tar.gz varve-0")
        remove = re.sub(r"varve-[\d.]+-linux-\*", "varve-0", commands("archive.md", "xargs rm"))

        self.paste(remove)

        self.assertEqual([path.name for path in self.root.glob("usr/local/bin/*")], ["other"])

    def test_aws_cli_gets_a_private_home(self):
        """It runs commands from ~/.aws, and root uses the same aws.conf as the units."""
        self.assertNotIn("HOME=", read_guide("backup.md"))
        for name in ("varve-backup", "varve-drill"):
            unit = (TOP / f"systemd/{name}.service").read_text(encoding="utf-8").splitlines()

            self.assertIn(f"RuntimeDirectory={name}", unit)
            self.assertIn(f"Environment=HOME=%t/{name}", unit)
