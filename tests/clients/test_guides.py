"""The commands of "Moving in" and "Other languages", with the programs that they name."""

import base64
import json
import os
import pathlib
import random
import re
import subprocess
import sys
import tempfile
import textwrap
import time

import pytest

from harness import (TOP, WAIT_TIMEOUT_S, ProcessCase, b64, clean_env, free_port, require_module,
                     require_program, until)
from programs import varve_path

pytestmark = pytest.mark.integration

# Their base64 has + and /, and some are not UTF-8. An argument of a program cannot have NUL.
PAIRS = {b"app/name": b"shop", b"/empty": b"", "größe".encode(): b"line\nbreak\n",
         b"\xfb\xff\xfe>?": bytes(range(256)), b"large": random.Random(1).randbytes(200_000)}


class GuideCase(ProcessCase):
    def setUp(self):
        super().setUp()
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        path = [os.path.dirname(varve_path()), os.path.dirname(sys.executable), os.environ["PATH"]]
        self.env = clean_env({"VARVE_URL": self.daemon.url,
                              "PATH": ":".join(path)})

    def blocks(self, page, heading):
        """The blocks of code under a heading, without those that are only for a console."""
        text = (TOP / "api/guides" / page).read_text().replace(":7070", ":%d" % self.daemon.port)
        section = text.partition("\n## " + heading + "\n")[2].partition("\n## ")[0]
        found = re.findall(r"^ *```(\w+)\n(.*?)^ *```$", section, re.S | re.M)
        return [textwrap.dedent(block) for language, block in found if language != "console"]

    def run_program(self, *command, given=b""):
        done = subprocess.run(command, cwd=self.dir, env=self.env, input=given, capture_output=True,
                              timeout=5 * WAIT_TIMEOUT_S, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done

    def shell(self, command):
        return self.run_program("sh", "-ec", command)

    def start(self, *command, **options):
        process = subprocess.Popen(command, cwd=self.dir, stdout=subprocess.DEVNULL,
                                   stderr=subprocess.DEVNULL, **options)
        self.enterContext(process)
        self.addCleanup(process.kill)


@pytest.mark.gate
class MovingIn(GuideCase):
    def stored_items(self):
        def key_of(item):
            if "key" in item:
                return item["key"].encode()
            return base64.urlsafe_b64decode(item["key64"] + "==")

        page = self.daemon.request("GET", "/kv/range").json()
        return {key_of(item): item for item in page["items"]}

    def assert_stored(self, pairs):
        values = {key: base64.b64decode(item["value"]) for key, item in self.stored_items().items()}
        self.assertTrue(values == pairs, sorted(values))

    def test_consul(self):
        """Debian has no Consul, so this writes the format of `consul kv export`."""
        require_program("jq")
        pairs = {b"folder/": b"", b"folder/binary": bytes(range(256))}
        items = [{"key": key.decode(), "flags": 7, "value": b64(pairs[key])} for key in pairs]
        (self.dir / "consul.json").write_text(json.dumps(items, indent="\t"))
        self.shell(*self.blocks("migration.md", "Move in from Consul"))
        self.assert_stored(pairs)

    def test_etcd(self):
        require_program("jq")
        require_program("etcdctl")
        url = "http://127.0.0.1:%d" % free_port()
        self.start(require_program("etcd"), "--listen-client-urls", url, "--advertise-client-urls",
                   url, "--listen-peer-urls", "http://127.0.0.1:%d" % free_port(),
                   env=clean_env({"ETCD_UNSUPPORTED_ARCH": "arm64"}))  # 3.4 needs that there
        self.env |= {"ETCDCTL_ENDPOINTS": url, "ETCDCTL_DIAL_TIMEOUT": "100s",
                     "ETCDCTL_COMMAND_TIMEOUT": "100s"}
        self.run_program("etcdctl", "get", "any")  # waits until etcd serves

        export, list_leases, convert = self.blocks("migration.md", "Move in from etcd")
        self.assertEqual(self.shell(export + convert).stderr, b"0 keys written\n")
        for key, value in PAIRS.items():
            self.run_program("etcdctl", "put", key, *([] if value else [""]), given=value)
        lease = self.run_program("etcdctl", "lease", "grant", "9000").stdout.split()[1]
        self.run_program("etcdctl", "put", "lock", "holder", "--lease", lease)

        self.assertEqual(self.shell(export + list_leases).stdout, b"lock\n")
        self.assertIn(b"migration.md", self.shell("! varve import etcd.json").stderr)
        self.shell(convert)
        self.assert_stored(PAIRS)

    def test_redis(self):
        # Redis is one program with several names. Only this one comes without a running service.
        port = free_port()
        self.start("redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "",
                   executable=require_program("redis-check-rdb"))
        redis = require_module("redis")
        source = self.enterContext(redis.Redis(port=port))

        def responds():
            try:
                return source.ping()
            except redis.ConnectionError:
                return False

        until(responds)
        pairs = PAIRS | {b"\0": b"NUL", b"counter": b"7"}
        source.mset(pairs)
        source.expire("counter", 9000)
        source.hset("hash", "field", "value")

        program, command = self.blocks("migration.md", "Move in from Redis")
        (self.dir / "export_redis.py").write_text(program)
        self.assertIn(b"left out: b'hash'", self.shell(command.replace("6379", str(port))).stderr)
        self.assert_stored(pairs)
        expiries = {key: item["expires_at"] for key, item in self.stored_items().items()
                    if "expires_at" in item}
        self.assertEqual(list(expiries), [b"counter"])
        self.assertAlmostEqual(expiries[b"counter"], time.time() + 9000, delta=600)


class OtherLanguages(GuideCase):
    def test_go_with_revisions_beyond_32_bits(self):
        require_program("go")
        while self.put("k", b"v") < 2**32:  # each crash makes them jump
            self.daemon.kill()
            self.daemon.start()

        program, command, output = self.blocks("languages.md", "Use varve from Go")
        (self.dir / "main.go").write_text(program)
        self.env["GOCACHE"] = str(self.dir / "cache")
        self.assertEqual(self.shell(command).stdout.decode(), output)
