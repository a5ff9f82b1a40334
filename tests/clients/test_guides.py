"""The code of "Moving in", "Other languages" and "Clear a cache", with the programs that they
name."""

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

from harness import (
    TOP,
    WAIT_TIMEOUT_S,
    ProcessCase,
    b64,
    clean_env,
    free_port,
    require_module,
    require_program,
    until,
)
from processes import start_process
from programs import varve_path
from resp import Resp
from tokens import digest, use_token_file

pytestmark = pytest.mark.integration

# Their base64 has + and /, and some are not UTF-8. An argument of a program cannot have NUL.
PAIRS = {
    b"app/name": b"shop",
    b"/empty": b"",
    "größe".encode(): b"line\nbreak\n",
    b"\xfb\xff\xfe>?": bytes(range(256)),
    b"large": random.Random(1).randbytes(200_000),
}


class GuideCase(ProcessCase):
    def setUp(self):
        super().setUp()
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        path = [os.path.dirname(varve_path()), os.path.dirname(sys.executable), os.environ["PATH"]]
        self.env = clean_env({"VARVE_URL": self.daemon.url, "PATH": ":".join(path)})

    def blocks(self, page, heading):
        """The blocks of code under a heading, without those that are only for a console."""
        text = (TOP / "api/guides" / page).read_text().replace(":7070", ":%d" % self.daemon.port)
        section = text.partition("\n## " + heading + "\n")[2].partition("\n## ")[0]
        found = re.findall(r"^ *```(\w+)\n(.*?)^ *```$", section, re.S | re.M)
        return [textwrap.dedent(block) for language, block in found if language != "console"]

    def run_program(self, *command, given=b""):
        """Asserts its success, and returns the CompletedProcess."""
        done = subprocess.run(
            command,
            cwd=self.dir,
            env=self.env,
            input=given,
            capture_output=True,
            timeout=5 * WAIT_TIMEOUT_S,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done

    def shell(self, command):
        return self.run_program("sh", "-ec", command)

    def start_server(self, *command, **options):
        start_process(
            self,
            command,
            cwd=self.dir,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            **options,
        )


@pytest.mark.gate
class MovingIn(GuideCase):
    def stored_items(self):
        def key_of(item):
            if "key" in item:
                return item["key"].encode()
            return base64.urlsafe_b64decode(item["key64"] + "==")

        page = self.daemon.request("GET", "/kv/range").json()
        return {key_of(item): item for item in page["items"]}

    def assert_store_has_exactly(self, pairs):
        values = {key: base64.b64decode(item["value"]) for key, item in self.stored_items().items()}
        self.assertTrue(values == pairs, sorted(values))

    def test_the_guides_command_imports_an_export_of_consul(self):
        """Debian has no Consul, so this writes the format of `consul kv export`."""
        require_program("jq")
        pairs = {b"folder/": b"", b"folder/binary": bytes(range(256))}
        items = [{"key": key.decode(), "flags": 7, "value": b64(pairs[key])} for key in pairs]
        (self.dir / "consul.json").write_text(json.dumps(items, indent="\t"))

        self.shell(*self.blocks("migration.md", "Move in from Consul"))

        self.assert_store_has_exactly(pairs)

    def start_etcd(self):
        """Returns when it serves etcdctl."""
        url = "http://127.0.0.1:%d" % free_port()
        self.start_server(
            require_program("etcd"),
            "--listen-client-urls",
            url,
            "--advertise-client-urls",
            url,
            "--listen-peer-urls",
            "http://127.0.0.1:%d" % free_port(),
            env=clean_env({"ETCD_UNSUPPORTED_ARCH": "arm64"}),
        )  # 3.4 needs that there
        self.env |= {
            "ETCDCTL_ENDPOINTS": url,
            "ETCDCTL_DIAL_TIMEOUT": "100s",
            "ETCDCTL_COMMAND_TIMEOUT": "100s",
        }
        self.run_program("etcdctl", "get", "any")

    def test_the_guides_commands_import_the_keys_of_etcd_except_those_with_a_lease(self):
        require_program("jq")
        require_program("etcdctl")
        self.start_etcd()
        export, list_leased_keys, convert_and_import = self.blocks(
            "migration.md", "Move in from etcd"
        )

        # The commands also work while etcd is empty.
        self.assertEqual(self.shell(export + convert_and_import).stderr, b"0 keys written\n")

        # etcdctl takes a value from its input, and an empty one only as an argument.
        for key, value in PAIRS.items():
            self.run_program("etcdctl", "put", key, *([] if value else [""]), given=value)
        _, lease_id, *_ = self.run_program("etcdctl", "lease", "grant", "9000").stdout.split()
        self.run_program("etcdctl", "put", "lock", "holder", "--lease", lease_id)

        self.assertEqual(self.shell(export + list_leased_keys).stdout, b"lock\n")
        # Without the conversion, the import fails and points to the guide.
        self.assertIn(b"migration.md", self.shell("! varve import etcd.json").stderr)
        self.shell(convert_and_import)
        self.assert_store_has_exactly(PAIRS)

    def start_redis(self, port):
        """Returns a client, once it responds."""
        # Redis is one program with several names. Only this one comes without a running service.
        self.start_server(
            "redis-server",
            "--port",
            str(port),
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            executable=require_program("redis-check-rdb"),
        )
        redis = require_module("redis")
        client = self.enterContext(redis.Redis(port=port))

        def responds():
            try:
                return client.ping()
            except redis.ConnectionError:
                return False

        until(responds)
        return client

    def test_the_guides_program_imports_the_strings_of_redis_with_their_expiries(self):
        port, ttl_s = free_port(), 9000
        source = self.start_redis(port)
        strings = PAIRS | {b"\0": b"NUL", b"counter": b"7"}
        source.mset(strings)
        source.expire("counter", ttl_s)
        source.hset("hash", "field", "value")
        program, command = self.blocks("migration.md", "Move in from Redis")
        (self.dir / "export_redis.py").write_text(program)

        done = self.shell(command.replace("6379", str(port)))

        self.assertIn(b"left out: b'hash'", done.stderr)
        self.assert_store_has_exactly(strings)
        expiries = {
            key: item["expires_at"]
            for key, item in self.stored_items().items()
            if "expires_at" in item
        }
        self.assertEqual(list(expiries), [b"counter"])
        self.assertAlmostEqual(
            expiries[b"counter"], time.time() + ttl_s, delta=600
        )  # allows for a slow machine


class OtherLanguages(GuideCase):
    def test_the_description_for_a_generator_gets_the_servers_url(self):
        fetch, *_ = self.blocks("languages.md", "Generate a client")

        self.shell(fetch)

        saved = json.loads((self.dir / "openapi.json").read_text())
        self.assertEqual(saved["servers"], [{"url": self.daemon.url}])

    def test_the_guides_go_program_prints_what_it_says_with_revisions_beyond_32_bits(self):
        require_program("go")
        while self.put("k", b"v") < 2**32:  # each crash makes them jump
            self.daemon.kill()
            self.daemon.start()
        program, command, promised_output = self.blocks("languages.md", "Use varve from Go")
        (self.dir / "main.go").write_text(program)
        self.env["GOCACHE"] = str(self.dir / "cache")

        done = self.shell(command)

        self.assertEqual(done.stdout.decode(), promised_output)


FILL_AND_CLEAR_DJANGOS_CACHE = """
from django.core.cache import cache
cache.set("page", "<html>", timeout=3600)
cache.set_many({"visits": 1, "other": 2}, timeout=None)
print(cache.get("page"), sorted(cache.keys("*")))
cache.clear()
print(cache.get("page"), cache.keys("*"))
"""


@pytest.mark.gate
class ClearACache(GuideCase):
    def test_django_fills_and_clears_its_cache_with_a_token_for_a_prefix_and_other_keys_stay(self):
        require_module("django_redis")
        port = free_port()
        self.daemon.stop()
        self.daemon.args += ["--resp-listen", "127.0.0.1:%d" % port]
        use_token_file(
            self.daemon,
            "site read,write %s prefix=site:\nshop read,write %s\n"
            % (digest("site-token"), digest("shop-token")),
        )
        self.daemon.start()
        shop = self.enterContext(Resp(port))
        shop.pipeline([("auth", "shop-token"), ("mset", "orders/1", "", "site", "", "sites", "")])
        (self.dir / "settings.py").write_text(self.blocks("redis.md", "Clear a cache")[0])
        self.env["DJANGO_SETTINGS_MODULE"] = "settings"
        self.env["CACHE_URL"] = "redis://:site-token@127.0.0.1:%d/0" % port

        done = self.run_program(sys.executable, "-c", FILL_AND_CLEAR_DJANGOS_CACHE)

        self.assertEqual(done.stdout, b"<html> ['other', 'page', 'visits']\nNone []\n")
        self.assertEqual(shop.call("keys", "*"), [b"orders/1", b"site", b"sites"])
