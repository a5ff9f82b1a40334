"""Runs other people's programs with the settings of api/guides/recipes.md. A missing program
makes the test fail."""

import os
import pathlib
import re
import subprocess
import tempfile
import unittest

from harness import TOP, Daemon
from tokens import bearer_token, digest, write_private

PAGE = TOP / "api/guides/recipes.md"
TIMEOUT_S = 280

# A reader's own keys, under names that an example might be tempted to use.
READERS_KEYS = (
    "user/1",
    "user/uk/7",
    "users/1",
    "users/by-id/1",
    "users/by-email/new",
    "files/photo.jpg",
    "tofu/production",
    "rate/a",
    "leader/scheduler",
    "cron/report",
    "shop/carts/ada",
    "bank/balances/ada",
    "jobs/todo/1",
    "flags/new-checkout",
)
READERS_VALUE = b'{"plan": "gold"}'


def store_readers_keys(test, prefixes=("example/",), headers=()):
    """Stores READERS_KEYS. Returns a function that fails the test if any key outside the prefixes
    has been written or deleted since."""

    def other_keys():
        found, query = {}, "limit=1000"
        while query:
            page = test.daemon.request("GET", "/kv/range?" + query, None, headers).json()
            for item in page["items"]:
                key = item.get("key") or item["key64"]
                if not key.startswith(prefixes):
                    found[key] = item["value"], item.get("expires_at")
            query = page.get("next_cursor") and "cursor=" + page["next_cursor"]
        return found

    for key in READERS_KEYS:
        response = test.daemon.request("PUT", "/raw/" + key, READERS_VALUE, headers)
        test.assertEqual(response.status, 200)
    before = other_keys()
    return lambda: test.assertEqual(other_keys(), before)


class RecipeCase(unittest.TestCase):
    """Each of the prefixes has a token, whose text is its name. The token "all" has no prefix."""

    prefixes = ("example", "ccache", "gradle", "bazel", "nix")
    has_tokens = False
    args = ()

    @classmethod
    def setUpClass(cls):
        cls.daemon = Daemon(cls.args)
        cls.addClassCleanup(cls.daemon.remove)
        if cls.has_tokens:
            write_private(
                cls.daemon.dir + "/tokens",
                "all read,write %s\n" % digest("all")
                + "".join(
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
        writable = tuple(name + "/" for name in self.prefixes)
        self.addCleanup(store_readers_keys(self, writable, bearer_token("all")))

    def recipe(self, heading, token="example"):
        """The blocks of code under a heading, for this server."""
        section = PAGE.read_text().partition("\n## " + heading + "\n")[2].partition("\n## ")[0]
        if not self.has_tokens:
            section = re.sub(r".*SECRET.*\n", "", section.replace("|bearer-token=SECRET", ""))
        section = re.sub("SECRET|PUBLIC_TOKEN", token, section)
        section = section.replace(":7070", ":%d" % self.daemon.port)
        return re.findall(r"^```\w+\n(.*?)^```", section, re.S | re.M)

    def write_netrc(self, token="example"):
        self.write(".netrc", self.recipe("curl", token)[1]).chmod(0o600)

    def pass_token(self, variable, token="example"):
        """Sets an environment variable to the token, if the server has tokens."""
        if self.has_tokens:
            self.env[variable] = token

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
