"""Runs other people's programs with the settings of api/guides/recipes.md. A missing program
makes the test fail."""

import os
import pathlib
import re
import subprocess
import tempfile
import unittest

from harness import TOP, Daemon
from tokens import digest, write_private

PAGE = TOP / "api/guides/recipes.md"
TIMEOUT_S = 280


class RecipeCase(unittest.TestCase):
    """Each program has a token for its own prefix, which is also the token's text."""

    prefixes = (
        "files",
        "ccache",
        "gradle",
        "bazel",
        "nix",
        "tofu",
        "rate",
        "leader",
        "jobs",
        "flags",
        "cron",
        "shop",
        "users",
        "bank",
    )
    has_tokens = False
    args = ()

    @classmethod
    def setUpClass(cls):
        cls.daemon = Daemon(cls.args)
        cls.addClassCleanup(cls.daemon.remove)
        if cls.has_tokens:
            write_private(
                cls.daemon.dir + "/tokens",
                "".join(
                    "%s read,write %s prefix=%s/\n" % (name, digest(name), name)
                    for name in cls.prefixes
                ),
            )
            cls.daemon.args += ["--token-file", cls.daemon.dir + "/tokens"]
        cls.daemon.start()

    @classmethod
    def tearDownClass(cls):
        cls.daemon.stop()

    def setUp(self):
        self.home = pathlib.Path(tempfile.mkdtemp(dir=self.daemon.dir))
        self.env = {"HOME": str(self.home), "PATH": os.environ["PATH"]}

    def recipe(self, heading, token):
        """The blocks of code under a heading, for this server."""
        section = PAGE.read_text().partition("\n## " + heading + "\n")[2].partition("\n## ")[0]
        if not self.has_tokens:
            section = re.sub(r".*SECRET.*\n", "", section)
        section = section.replace("SECRET", token).replace(":7070", ":%d" % self.daemon.port)
        return re.findall(r"^```\w+\n(.*?)^```", section, re.S | re.M)

    def write(self, name, text):
        path = self.home / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def shell(self, command, succeeds=True):
        """Runs a command, asserts whether it succeeds, and returns all its output."""
        done = subprocess.run(
            command,
            shell=True,
            cwd=self.home,
            env=self.env,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=TIMEOUT_S,
            check=False,
        )
        self.assertEqual(done.returncode == 0, succeeds, command + "\n" + done.stdout)
        return done.stdout

    def request(self, method, key, body=None):
        token = [("Authorization", "Bearer " + key.partition("/")[0])]
        return self.daemon.request(method, "/raw/" + key, body, token)
