"""Each client takes a new token from VARVE_CLIENT_TOKEN_FILE when the server refuses its own."""

import pathlib
import signal
import subprocess
import sys

import pytest

from harness import RAW, TOP, clean_env, require_module, require_program, until
from tokens import TOKENS, AccessCase, bearer_token, token_lines, write_private

pytestmark = [pytest.mark.integration, pytest.mark.gate]

# Each program mirrors all keys, and prints their number after each change. For each line of its
# input, it puts a key.
BLOCKING = """
import sys, varve
db = varve.connect(timeout=120)
with db.mirror("", on_change=lambda mirror: print("keys:", len(mirror))):
    print("ready")
    for line in sys.stdin:
        db.put(line, "")
"""
ASYNCIO = """
import asyncio, sys, varve.aio
async def main():
    db = varve.aio.connect(timeout=120)
    async with db.mirror("", on_change=lambda mirror: print("keys:", len(mirror))):
        print("ready")
        while line := await asyncio.to_thread(sys.stdin.readline):
            await db.put(line, "")
asyncio.run(main())
"""
JAVASCRIPT = """
const { connect } = await import(process.argv[1]);
const db = connect(undefined, { timeoutMs: 120_000 });
await db.mirror("", { onChange: (mirror) => console.log(`keys: ${mirror.size}`) });
console.log("ready");
for await (const line of process.stdin) await db.put(line, "");
"""


class TokenFile:
    """The program begins with the token "old". The server also accepts the token "new"."""

    tokens = TOKENS | {"old": ("read,write", "old"), "new": ("read,write", "new")}

    def setUp(self):
        command = self.command()
        super().setUp()
        folder = pathlib.Path(self.daemon.dir)
        self.token_file, self.output = folder / "client.token", folder / "output"
        write_private(self.token_file, "old\n")
        env = {
            "VARVE_URL": self.daemon.url,
            "VARVE_CLIENT_TOKEN_FILE": str(self.token_file),
            "PYTHONPATH": str(TOP / "api/clients/python/src"),
        }
        with open(self.output, "wb") as output:
            self.program = subprocess.Popen(
                command, env=clean_env(env), stdin=subprocess.PIPE, stdout=output, stderr=output
            )
        self.enterContext(self.program)
        self.addCleanup(self.program.kill)
        self.wait_for_output("ready")

    def wait_for_output(self, text):
        until(lambda: text in self.output.read_text(), self.output.read_text)

    def revoke_old_token(self):
        write_private(self.token_path, token_lines(TOKENS | {"new": self.tokens["new"]}))
        self.daemon.signal(signal.SIGHUP)
        until(lambda: self.daemon.request("GET", "/token", None, bearer_token("old")).status == 401)

    def test_writes_and_a_mirror_continue_with_the_new_token(self):
        write_private(self.token_file, "new\n")

        self.revoke_old_token()
        self.program.stdin.write(b"key\n")
        self.program.stdin.flush()

        self.wait_for_output("keys: 1")

    def test_a_mirror_logs_the_servers_reason_and_continues_once_the_file_has_a_new_token(self):
        self.token_file.unlink()
        self.revoke_old_token()
        self.wait_for_output("the token is unknown; the token file has no new token: ")

        write_private(self.token_file, "new\n")
        self.request("root", "PUT", "/kv/key", b"", RAW)

        self.wait_for_output("keys: 1")
        self.assertEqual(self.output.read_text().count("the token is unknown"), 1)


class Blocking(TokenFile, AccessCase):
    def command(self):
        require_module("httptools")
        return [sys.executable, "-Bu", "-c", BLOCKING]


class Asyncio(TokenFile, AccessCase):
    def command(self):
        require_module("httptools")
        return [sys.executable, "-Bu", "-c", ASYNCIO]


class JavaScript(TokenFile, AccessCase):
    def command(self):
        node = require_program("node")
        client = (TOP / "api/clients/js/src/index.js").as_uri()
        return [node, "--input-type=module", "-e", JAVASCRIPT, client]
