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

from constants import KEY_BYTES_MAX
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


class MovingCase(GuideCase):
    def setUp(self):
        super().setUp()
        store_readers_keys(self)

    def stored_items(self):
        def key_of(item):
            if "key" in item:
                return item["key"].encode()
            return base64.urlsafe_b64decode(item["key64"] + "==")

        page = self.daemon.request("GET", "/kv/range?limit=1000").json()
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


@pytest.mark.gate
class MovingIn(MovingCase):
    def test_followed_log_is_imported_completely_across_rotation(self):
        """tail would start with the last ten lines. The log also repeats an ID."""
        records = ['{"id":%d}' % number for number in range(25)]
        log = self.dir / "events.jsonl"
        log.write_text("\n".join([*records[:-1], records[0], ""]))
        (command,) = self.blocks("files.md", "Follow a log")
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


# Put in front of the guide's script, this runs a statement between two of the script's round trips.
INTERFERE = """
import redis, sys
pipelines, execute = 0, redis.client.Pipeline.execute
def execute_and_interfere(*arguments, **options):
    global pipelines
    replies = execute(*arguments, **options)
    pipelines += 1
    if pipelines == %d:
        %s
    return replies
redis.client.Pipeline.execute = execute_and_interfere
"""
AFTER_FIRST_TYPES, AFTER_FIRST_VALUES = 1, 2  # each page of the scan takes two pipelines
SEVERAL_PAGES = {b"key/%d" % number: b"%d" % number for number in range(500)}


@pytest.mark.gate
class MovingInFromRedis(MovingCase):
    def setUp(self):
        super().setUp()
        self.port = free_port()
        self.script, command = self.blocks("migration.md", "Move in from Redis")
        self.command = command.replace("6379", str(self.port))
        self.save_script()

    def save_script(self, preamble=""):
        (self.dir / "export_redis.py").write_text(preamble + self.script)

    def start_redis(self, *settings):
        """Returns a client once the server responds."""
        # Redis is one program with several names. Only this one comes without a running service.
        self.start_server(
            *("redis-server", "--port", str(self.port), "--bind", "127.0.0.1", "--save", ""),
            *settings,
            executable=require_program("redis-check-rdb"),
        )
        redis = require_module("redis")
        client = self.enterContext(redis.Redis(port=self.port))

        def responds():
            try:
                return client.ping()
            except redis.ConnectionError:
                return False

        until(responds)
        return client

    def command_accepting(self, patterns):
        return self.command.replace(" |", " %s |" % patterns)

    def errors_of_failing(self, command):
        """The shell doesn't have pipefail, so it's the import that must fail."""
        return self.shell("! " + command).stderr.decode()

    def test_strings_keep_their_bytes(self):
        strings = PAIRS | SEVERAL_PAGES | {b"\0": b"NUL"}
        self.start_redis().mset(strings)

        self.shell(self.command)

        self.assert_store_has_exactly(strings)
        self.assert_repeat_keeps_newer_value(self.command, strings)

    def test_hashes_lists_and_sets_become_json(self):
        source = self.start_redis()
        source.hset("hash", mapping={"größe": 7, "": '"a"\n'})
        source.rpush("list", "b", "a", "b", "")
        source.sadd("set", "red", "blue", 9, 10)

        self.shell(self.command)

        self.assert_store_has_exactly(
            {
                b"hash": r'{"größe":"7","":"\"a\"\n"}'.encode(),
                b"list": b'["b","a","b",""]',
                b"set": b'["10","9","blue","red"]',
            }
        )

    def test_keys_keep_their_ttls(self):
        source, ttl_s = self.start_redis(), 9000
        source.mset({"counter": 7, "permanent": ""})
        source.hset("hash", "field", "value")
        source.expire("counter", ttl_s)
        source.expire("hash", ttl_s)

        self.shell(self.command)

        items = self.stored_items()
        self.assertNotIn("expires_at", items[b"permanent"])
        for key in (b"counter", b"hash"):  # the delta allows for a slow machine
            self.assertAlmostEqual(items[key]["expires_at"], time.time() + ttl_s, delta=600)

    def test_left_out_key_is_named_and_fails_the_command(self):
        source = self.start_redis()
        long_key = "k" * (KEY_BYTES_MAX + 1)
        cases = {
            "sorted set": (("ZADD", "k", 1, "a"), "'k': type zset is not supported"),
            "stream": (("XADD", "k", "*", "a", "b"), "'k': type stream is not supported"),
            "binary field": (("HSET", "k", b"\xff", "a"), "'k': 'utf-8' codec can't decode"),
            "binary value": (("HSET", "k", "a", b"\xff"), "'k': 'utf-8' codec can't decode"),
            "binary element": (("SADD", "k", b"\xff"), "'k': 'utf-8' codec can't decode"),
            "empty key": (("SET", "", "a"), "'': key must be 1 to 4096 bytes"),
            "long key": (("SET", long_key, "a"), "'%s': key must be 1 to 4096 bytes" % long_key),
        }
        for name, (write, message) in cases.items():
            with self.subTest(name):
                source.flushall()
                source.set("other", "value")
                source.execute_command(*write)

                errors = self.errors_of_failing(self.command)

                self.assertIn("left out " + message, errors)
                self.assertIn("the export is incomplete", errors)

    def test_patterns_accept_only_the_losses_they_match(self):
        source = self.start_redis()
        source.zadd("scores:2027", {"ada": 1})
        source.xadd("events", {"a": "b"})
        source.set("scores:title", "Top ten")

        self.errors_of_failing(self.command_accepting("'scores:*'"))
        done = self.shell(self.command_accepting("'scores:*' events"))

        self.assertIn(b"left out 'scores:2027'", done.stderr)
        self.assert_store_has_exactly({b"scores:title": b"Top ten"})

    def test_hash_with_expiring_field_fails_the_command(self):
        """Debian 12's Redis is older than HEXPIRE, so the replies of Redis 8 are simulated."""
        self.start_redis().hset("session", mapping={"user": "ada", "code": "1234"})
        self.save_script(
            "import redis\n"
            "call = redis.Redis.execute_command\n"
            "replies = {('INFO', 'keyspace'): {'db0': {'subexpiry': 1}},\n"
            "           ('HPTTL', b'session'): [-1, 9000]}\n"
            "redis.Redis.execute_command = lambda self, *words, **options: (\n"
            "    replies.get(words[:2]) or call(self, *words, **options))\n"
        )

        errors = self.errors_of_failing(self.command)

        self.assertIn("left out 'session': hash fields have their own TTLs", errors)

    def test_keys_that_scan_returns_twice_are_stored_once(self):
        self.start_redis().mset(SEVERAL_PAGES)
        self.save_script(INTERFERE % (AFTER_FIRST_VALUES, "globals()['cursor'] = None"))

        done = self.shell(self.command)

        written, kept = map(int, re.findall(rb"\d+", done.stderr.splitlines()[0]))
        self.assertGreater(written + kept, len(SEVERAL_PAGES), "the first page was not repeated")
        self.assert_store_has_exactly(SEVERAL_PAGES)

    def test_keys_that_vanish_during_the_export_are_not_stored(self):
        source = self.start_redis()
        source.mset({"stays": "value", "string": "value"})
        source.hset("hash", "field", "value")
        source.zadd("zset", {"ada": 1})
        self.save_script(INTERFERE % (AFTER_FIRST_TYPES, "source.delete('string', 'hash', 'zset')"))

        self.shell(self.command)

        self.assert_store_has_exactly({b"stays": b"value"})

    def test_key_that_changes_its_type_fails_the_command(self):
        self.start_redis().hset("k", "field", "value")
        self.save_script(INTERFERE % (AFTER_FIRST_TYPES, "source.set('k', 'string')"))

        errors = self.errors_of_failing(self.command)

        self.assertIn("left out 'k': WRONGTYPE", errors)

    def test_lost_connection_fails_the_command(self):
        self.start_redis().mset(SEVERAL_PAGES)
        self.save_script(INTERFERE % (AFTER_FIRST_VALUES, "source.shutdown()"))

        errors = self.errors_of_failing(self.command_accepting("'*'"))

        self.assertIn("ConnectionError", errors)
        self.assertIn("the export is incomplete", errors)

    def test_reconnecting_to_another_server_fails_the_command(self):
        """The client reconnects silently, but a cursor is valid in only one process."""
        self.start_redis().mset(SEVERAL_PAGES)
        self.port = free_port()
        self.start_redis()
        reconnect = "source.connection_pool = redis.ConnectionPool(port=%d)" % self.port
        self.save_script(INTERFERE % (AFTER_FIRST_VALUES, reconnect))

        errors = self.errors_of_failing(self.command)

        self.assertIn("Redis restarted", errors)

    def test_read_only_user_logs_in_with_password_from_environment(self):
        source = self.start_redis()
        source.execute_command("ACL SETUSER ada on >p@ss/word ~* +@read +info +select")
        source.set("k", "value")
        source.move("k", 1)
        self.env["REDISCLI_AUTH"] = "p@ss/word"

        self.shell(self.command.replace("//", "//ada@").replace("/0", "/1"))

        self.assert_store_has_exactly({b"k": b"value"})

    def test_cluster_primary_exports_keys_of_different_slots(self):
        """A transaction around a page of keys would fail with CROSSSLOT."""
        source = self.start_redis("--cluster-enabled", "yes", "--cluster-port", str(free_port()))
        source.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)  # all slots
        until(lambda: b"cluster_state:ok" in source.execute_command("CLUSTER", "INFO"))
        source.set("a", "1")
        source.set("b", "2")

        self.shell(self.command)

        self.assert_store_has_exactly({b"a": b"1", b"b": b"2"})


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
