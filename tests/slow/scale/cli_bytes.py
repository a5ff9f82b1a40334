"""The checks of cli_bytes.sh that are too large for the suite, or need tmux."""

import base64
import json
import os
import pathlib
import random
import re
import shlex
import subprocess
import time
import unittest

import harness
from constants import KEY_BYTES_MAX, VALUE_BYTES_MAX
from programs import run_varve, varve_path


class Client(unittest.TestCase):
    def setUp(self):
        self.server = self.start_server()
        self.folder = pathlib.Path(self.daemon.dir)
        self.directory = str(self.folder / "store")

    def start_server(self):
        self.daemon = harness.Daemon()
        self.addCleanup(self.daemon.remove)
        return self.daemon.start().url

    def varve(self, url, *args, given=b""):
        done = run_varve(url, *args, given=given)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def pipe(self, first, second):
        """Runs `varve --url FIRST... | varve --url SECOND...`. Both must succeed."""
        line = " | ".join(shlex.join([varve_path(), "--url", *args]) for args in (first, second))
        subprocess.run(["bash", "-o", "pipefail", "-c", line], check=True)

    def test_any_keys_values_and_expiries_survive_a_chain_of_exports_and_imports(self):
        """They go from a file to a server, to a directory, to another server, and back to a file.
        Keys have 2 to 33 random bytes, values up to 63, and every third key expires."""
        source, count = random.Random(1), int(os.environ["KEYS"])
        keys = {bytes([byte]) for byte in range(256)}
        keys |= {b"\xff" * KEY_BYTES_MAX, b"a/../b", '"\\\u2028\U0001f30a'.encode()}
        while len(keys) < count:
            keys.add(source.randbytes(2 + source.getrandbits(5)))
        tomorrow = int(time.time()) + 86400
        items = [
            (
                key,
                harness.b64(source.randbytes(source.getrandbits(6))),
                None if i % 3 else tomorrow + i,
            )
            for i, key in enumerate(keys)
        ]
        lines = [
            '{"key64":"%s","value":"%s"%s}\n'
            % (harness.url64(key), value, ',"expires_at":%d' % expiry if expiry else "")
            for key, value, expiry in items
        ]

        subprocess.run(
            [varve_path(), "--url", self.server, "import"],
            check=True,
            text=True,
            input="".join(lines) + '{"count":%d}\n' % len(items),
        )
        other = self.start_server()
        self.pipe([self.server, "export"], [self.directory, "import"])
        self.pipe([self.directory, "export"], [other, "import"])
        lines = self.varve(other, "export").splitlines()

        self.assertEqual(json.loads(lines.pop())["count"], len(items))
        for item, expected in zip(map(json.loads, lines), sorted(items), strict=True):
            key = (
                item["key"].encode()
                if "key" in item
                else base64.urlsafe_b64decode(item["key64"] + "==")
            )
            self.assertEqual((key, item["value"], item.get("expires_at")), expected)

    def test_values_from_empty_to_the_largest_pass_through_pipes_unchanged(self):
        """The sizes lie around the powers of four, of which 4^12 is the limit for a value."""
        sizes = {4**power + step for power in range(13) for step in (-1, 0, 1)}
        sizes.remove(VALUE_BYTES_MAX + 1)
        values = {"v/%d" % size: random.Random(size).randbytes(size) for size in sorted(sizes)}

        # From the server to the directory, by get and put.
        for key, value in values.items():
            self.varve(self.server, "put", key, given=value)
            self.pipe([self.server, "get", key], [self.directory, "put", key])
            self.assertTrue(self.varve(self.directory, "get", key) == value, key)

        # There and back by export and import, which adds the prefix "1/".
        self.pipe([self.directory, "export"], [self.server, "import", "--add", "1/"])
        self.pipe([self.server, "export", "1/"], [self.directory, "import"])
        for key, value in values.items():
            self.assertTrue(self.varve(self.directory, "get", "1/" + key) == value, key)

    def tmux(self, *args):
        return subprocess.run(
            ["tmux", "-u", "-f", os.devnull, "-S", "tmux", *args],
            check=True,
            cwd=self.folder,
            stdout=subprocess.PIPE,
            text=True,
        ).stdout

    def wait_for(self, text):
        """Waits until the terminal has received `text`. Returns all bytes since the last call."""
        deadline = time.monotonic() + 60
        received = b""
        while text not in received:
            self.assertLess(time.monotonic(), deadline, received)
            time.sleep(0.02)
            received += self.recording.read()
        return received

    def type(self, keys, until=b"ready> "):
        self.tmux("send-keys", "-l", keys)
        return self.wait_for(until)

    def start_shell_in_tmux(self):
        """Its prompt is "ready> ". `recording` has all bytes that its terminal receives."""
        (self.folder / "received").touch()
        self.recording = self.enterContext(open(self.folder / "received", "rb"))
        self.tmux(
            "new-session",
            "-d",
            "-x",
            "200",
            "env",
            "-i",
            "TERM=screen",
            "LANG=C.UTF-8",
            "VARVE_URL=" + self.server,
            "PATH=" + os.path.dirname(varve_path()),
            "/bin/sh",
        )
        self.addCleanup(self.tmux, "kill-server")
        self.tmux("pipe-pane", "cat >>" + shlex.quote(self.recording.name))
        self.type("PS1=ready'> '\n")

    def test_no_key_or_value_controls_a_terminal_unless_raw_output_is_asked_for(self):
        # These sequences set the title to "taken", and the colour to red by ESC [ and by CSI.
        attack = b"\x1b]2;taken\x07\x1b[31m\xc2\x9b31m"
        for key in (b"k/" + attack, b"k/" + bytes(range(256)), b"k/v", b"c/\xc2\x9b31m"):
            self.varve(
                self.server, "put", "--key64", harness.url64(key), given=attack + bytes(range(256))
            )
        self.start_shell_in_tmux()

        # Each command that shows keys or values, then a question, and completions in the shell.
        received = [
            self.type("varve %s\n" % command)
            for command in (
                "get k/v",
                "get --json k/v",
                "ls",
                "ls -l",
                "ls --dirs k/",
                "ls --json",
                "export",
                "ls -v --json",
                "get --key64 " + harness.url64(attack),
            )
        ]
        received += [
            self.type("varve del --prefix k/\n", b"?"),
            self.type("n\n"),
            self.type("varve shell\n", b"varve> "),
            self.type("GET k/v\n", b"varve> "),
            self.type("get k/\t", b"varve> "),
            self.type("v\n", b"varve> "),
            self.type("get c\t\n", b"varve> "),
            self.type("QUIT\n"),
        ]

        for data in received:
            # The line editor clears its own line, and moves the cursor in it.
            text = re.sub(r"\r\n|\r\x1b\[(K|\d+G)", "", data.decode())
            self.assertNotRegex(text, r"[\x00-\x1f\x7f-\x9f]")  # any control character
        screen = self.tmux("capture-pane", "-p", "-e", "-S", "-")
        self.assertIn(r"k/\x1b]2;taken\x07", screen)
        self.assertNotIn("\x1b", screen)  # nothing has a colour
        self.assertNotEqual(self.tmux("display", "-p", "#{pane_title}"), "taken\n")

        self.type("varve get --raw k/v\n")  # this shows that the attack would have worked
        self.assertEqual(self.tmux("display", "-p", "#{pane_title}"), "taken\n")
