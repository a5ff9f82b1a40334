"""Each client writes under a lock and reads a range, for the default suite."""

import asyncio
import subprocess

import pytest

from harness import TOP, WAIT_TIMEOUT_S, ProcessCase, require, require_module, require_program

pytestmark = [pytest.mark.quick, pytest.mark.integration]

# Its arguments are the URLs of the client's module and of the server.
WRITE_GRACE_AND_PRINT_USERS = """
const { connect } = await import(process.argv[1]);
const db = connect(process.argv[2], { timeoutMs: 120_000 });
await db.lock("lock", () => db.put("user/2", "Grace"), { ttlMs: 3_600_000 });
for await (const item of db.range({ prefix: "user/" })) console.log(item.text());
"""


class Basics(ProcessCase):
    def setUp(self):
        super().setUp()
        self.url = self.daemon.url

    def test_the_blocking_client_writes_under_a_lock_releases_it_and_reads_a_range(self):
        require_module("httptools")
        varve = require_module("varve")
        self.put("user/1", b"Ada")

        with varve.connect(self.url, timeout=WAIT_TIMEOUT_S) as db:
            with db.lock("lock", ttl=3600):
                db.put("user/2", "Grace")
            users = [item.text for item in db.range("user/")]

        self.assertEqual(users, ["Ada", "Grace"])
        self.assertIsNone(self.get("lock"))

    def test_the_asyncio_client_writes_under_a_lock_releases_it_and_reads_a_range(self):
        require_module("httptools")
        aio = require_module("varve.aio")
        self.put("user/1", b"Ada")

        async def main():
            async with aio.connect(self.url, timeout=WAIT_TIMEOUT_S) as db:
                async with db.lock("lock", ttl=3600):
                    await db.put("user/2", "Grace")
                return [item.text async for item in db.range("user/")]

        self.assertEqual(asyncio.run(main()), ["Ada", "Grace"])
        self.assertIsNone(self.get("lock"))

    def test_the_javascript_client_writes_under_a_lock_releases_it_and_reads_a_range(self):
        node = require_program("node")
        version = subprocess.check_output([node, "-p", "parseInt(process.versions.node)"])
        require(int(version) >= 26, "Node.js is older than version 26")
        client = (TOP / "api/clients/js/src/index.js").as_uri()
        self.put("user/1", b"Ada")

        output = subprocess.check_output(
            [node, "--input-type=module", "-e", WRITE_GRACE_AND_PRINT_USERS, client, self.url],
            text=True,
        )

        self.assertEqual(output.split(), ["Ada", "Grace"])
        self.assertIsNone(self.get("lock"))
