"""The code of "Moving in", "Other languages" and "Clear a cache", with the programs that they
name."""

import base64
import json
import os
import pathlib
import random
import re
import signal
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
from recipes import READERS_KEYS, READERS_VALUE, store_readers_keys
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
        """Like a reader's shell, this one continues after a failure."""
        return self.run_program("sh", "-c", command)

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
    def setUp(self):
        super().setUp()
        store_readers_keys(self)

    def stored_items(self):
        def key_of(item):
            if "key" in item:
                return item["key"].encode()
            return base64.urlsafe_b64decode(item["key64"] + "==")

        page = self.daemon.request("GET", "/kv/range").json()
        return {key_of(item): item for item in page["items"]}

    def assert_store_has_exactly(self, pairs):
        """Besides the reader's own keys, which must be unchanged."""
        values = {key: base64.b64decode(item["value"]) for key, item in self.stored_items().items()}
        own = {key.encode(): READERS_VALUE for key in READERS_KEYS}
        self.assertTrue(values == pairs | own, sorted(values))

    def assert_repeat_keeps_newer_value(self, command, pairs):
        key = next(iter(pairs))
        self.run_program("varve", "put", key, "newer")

        self.shell(command)

        self.assert_store_has_exactly(pairs | {key: b"newer"})

    def test_csv_example_writes_only_example_keys(self):
        page = (TOP / "api/guides/migration.md").read_text()
        rows, command = re.search(r"\$ cat users.csv\n(.*?) *\$ (.*?)\n", page, re.S).groups()
        (self.dir / "users.csv").write_text(textwrap.dedent(rows))

        self.shell(command + "\n" + command)

        self.assert_store_has_exactly(
            {b"example/user/uk/7": b'{"id":"7","country":"uk","name":"Ada"}'}
        )

    def test_followed_log_is_imported_completely_across_rotation(self):
        """tail would start with the last ten lines. The log also repeats an ID."""
        records = ['{"id":%d}' % number for number in range(25)]
        log = self.dir / "events.jsonl"
        log.write_text("\n".join([*records[:-1], records[0], ""]))
        (command,) = self.blocks("migration.md", "Import a CSV or JSON file")
        follower = subprocess.Popen(
            ["sh", "-c", command], cwd=self.dir, env=self.env, start_new_session=True
        )
        self.enterContext(follower)
        self.addCleanup(os.killpg, follower.pid, signal.SIGKILL)
        until(lambda: b"example/events/23" in self.stored_items())

        log.rename(self.dir / "events.jsonl.1")
        log.write_text(records[-1] + "\n")
        until(lambda: b"example/events/24" in self.stored_items())

        self.assert_store_has_exactly(
            {b"example/events/%d" % number: text.encode() for number, text in enumerate(records)}
        )

    def install_consul(self, script):
        """Debian has no Consul."""
        (self.dir / "consul").write_text("#!/bin/sh\n" + script)
        (self.dir / "consul").chmod(0o755)
        self.env["PATH"] = "%s:%s" % (self.dir, self.env["PATH"])

    def test_the_guides_command_imports_an_export_of_consul(self):
        require_program("jq")
        pairs = {b"folder/": b"", b"folder/binary": bytes(range(256))}
        items = [{"key": key.decode(), "flags": 7, "value": b64(pairs[key])} for key in pairs]
        self.install_consul("echo '%s'" % json.dumps(items, indent="\t"))
        (command,) = self.blocks("migration.md", "Move in from Consul")

        self.shell(command)

        self.assert_store_has_exactly(pairs)
        self.assert_repeat_keeps_newer_value(command, pairs)

    def test_failed_export_fails_the_import(self):
        require_program("jq")
        self.install_consul("exit 1")
        (command,) = self.blocks("migration.md", "Move in from Consul")

        done = self.shell("! " + command)

        self.assertIn(b"the input is empty", done.stderr)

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
        list_leased_keys, convert_and_import = self.blocks("migration.md", "Move in from etcd")

        # The commands also work while etcd is empty.
        self.assertEqual(
            self.shell(convert_and_import).stderr, b"0 keys written, 0 existing ones kept\n"
        )

        # etcdctl takes a value from its input, and an empty one only as an argument.
        for key, value in PAIRS.items():
            self.run_program("etcdctl", "put", key, *([] if value else [""]), given=value)
        _, lease_id, *_ = self.run_program("etcdctl", "lease", "grant", "9000").stdout.split()
        self.run_program("etcdctl", "put", "lock", "holder", "--lease", lease_id)

        self.assertEqual(self.shell(list_leased_keys).stdout, b"lock\n")
        # Without the conversion, the import fails and points to the guide.
        export = convert_and_import.partition("|")[0]
        self.assertIn(b"migration.md", self.shell("! %s | varve import" % export).stderr)
        self.shell(convert_and_import)
        self.assert_store_has_exactly(PAIRS)
        self.assert_repeat_keeps_newer_value(convert_and_import, PAIRS)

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
        command = command.replace("6379", str(port))

        done = self.shell(command)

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
        self.assert_repeat_keeps_newer_value(command, strings)


class OtherLanguages(GuideCase):
    def test_the_description_for_a_generator_gets_the_servers_url(self):
        """The reader's directory has a description of another API, which must stay."""
        fetch, simplify, _ = self.blocks("languages.md", "Generate a client")
        (self.dir / "openapi.json").write_text("mine")

        self.shell(fetch + simplify)

        (saved,) = self.dir.glob("varve-client.*/simple.json")
        self.assertEqual(json.loads(saved.read_text())["servers"], [{"url": self.daemon.url}])
        self.assertEqual((self.dir / "openapi.json").read_text(), "mine")

    def test_the_guides_go_program_prints_what_it_says_with_revisions_beyond_32_bits(self):
        require_program("go")
        while self.put("k", b"v") < 2**32:  # each crash makes them jump
            self.daemon.kill()
            self.daemon.start()
        program, command, promised_output = self.blocks("languages.md", "Use varve from Go")
        (self.dir / "main.go").write_text(program)
        self.env["GOCACHE"] = str(self.dir / "cache")
        assert_other_keys_unchanged = store_readers_keys(self)

        outputs = [self.shell(command).stdout.decode() for _ in range(2)]

        self.assertEqual(outputs, [promised_output] * 2)
        assert_other_keys_unchanged()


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
            "site read,write %s prefix=example/site:\nshop read,write %s\n"
            % (digest("site-token"), digest("shop-token")),
        )
        self.daemon.start()
        shop = self.enterContext(Resp(port))
        others = [b"example/site", b"example/sites", b"site:1", b"user/1", b"users/1"]
        shop.pipeline([("auth", "shop-token"), *(("set", key, "") for key in others)])
        (self.dir / "settings.py").write_text(self.blocks("redis.md", "Clear a cache")[0])
        self.env["DJANGO_SETTINGS_MODULE"] = "settings"
        self.env["CACHE_URL"] = "redis://:site-token@127.0.0.1:%d/0" % port

        done = self.run_program(sys.executable, "-c", FILL_AND_CLEAR_DJANGOS_CACHE)

        self.assertEqual(done.stdout, b"<html> ['other', 'page', 'visits']\nNone []\n")
        self.assertEqual(shop.call("keys", "*"), others)
