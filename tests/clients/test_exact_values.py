"""A call stores or returns exactly what it was given, or it throws and writes nothing."""

import asyncio
import contextlib
import json

import pytest

from drivers import Failure, NodeDriver, varve
from harness import WAIT_TIMEOUT_S, Case, require_module
from lossy import LossyProxy
from scenario import LONG_TTL_S

pytestmark = [pytest.mark.quick, pytest.mark.integration]

# A double holds none of these. The last two would become infinity and zero.
INEXACT_FRACTIONS = ["0.12345678901234567890", "9007199254740993.0", "1e400", "1e-400"]
# The second one is a double, but JavaScript would write it as 1152921504606847000.
INEXACT_INTEGERS = ["9007199254740993", str(2**60), "-9007199254740993"]
EXACT_DOCUMENT = r"""[9007199254740991, 0.30000000000000004, 1.5000000000000000000, 1E+300, 5e-324,
    0.00000000000000000001, "9007199254740993", "\\", "\"9007199254740993", 0.0e-999,
    0.10000000000000001, 9.9999999999999992e22]"""


class JavaScript(Case):
    def setUp(self):
        super().setUp()
        self.driver = NodeDriver()
        self.addCleanup(self.driver.close)
        self.driver.call("connect", self.daemon.url, timeout=WAIT_TIMEOUT_S)
        self.name = self.prefix + "k"
        self.store(b"1")

    def store(self, value):
        self.daemon.request("PUT", "/raw/%s?ttl=%d" % (self.name, LONG_TTL_S), value)

    def evaluate(self, body):
        """Runs JavaScript that sees the client as `db`, and the test's key as `key`."""
        return self.driver.call("evaluate", "const key = %s; %s" % (json.dumps(self.name), body))

    def assert_throws_and_writes_nothing(self, body):
        before = self.driver.call("range", self.prefix)

        with self.assertRaisesRegex(Failure, "^UsageError", msg=body):
            self.evaluate(body)

        self.assertEqual(self.driver.call("range", self.prefix), before, body)

    def test_put_json_rejects_what_json_would_lose(self):
        values = [
            "Promise.resolve(1)",
            "new Map([[1, 2]])",
            "new Set([1])",
            "NaN",
            "-Infinity",
            "[undefined]",
            "new Array(1)",
            "new Date(NaN)",
            "new Error('text')",
            "/a/",
            "new Uint8Array(1)",
            "[1].values()",
            "() => 1",
            "Symbol()",
            "1n",
            "new (class { #id = 1 })()",
            "new (class { name = ''; #id = 1; get id() { return this.#id } })()",
            "Object.create({ inherited: 1 })",
            "{ toJSON: () => new Map() }",
        ]
        calls = [
            "await db.putJson(key, %s)",
            "await db.putJson(key, { list: [{ field: %s }] })",
            "await db.batch().putJson(key, %s).commit()",
            "await db.transaction((tx) => tx.putJson(key, %s))",
        ]
        for value in values:
            for call in calls:
                self.assert_throws_and_writes_nothing(call % value)

    def test_bytes_are_not_taken_for_json(self):
        """A Buffer has a toJSON method, which returns {"type":"Buffer","data":[...]}."""
        for value in (
            "Buffer.from('{}')",
            "new Uint8Array(2)",
            "new ArrayBuffer(2)",
            "new DataView(new ArrayBuffer(2))",
            "new Blob(['{}'])",
        ):
            for call in (
                "await db.patch(key, %s)",
                "await db.patch(key, { field: %s })",
                "await db.batch().patch(key, %s).commit()",
                "await db.putJson(key, %s)",
            ):
                self.assert_throws_and_writes_nothing(call % value)

    def test_put_json_takes_records_dates_and_optional_properties(self):
        stored = self.evaluate("""
            class User { name = "Ada"; greet() {} }
            const records = [{ absent: undefined }, Object.create(null)];
            await db.putJson(key, [new User(), new Date(0), ...records, null]);
            return (await db.get(key)).text();""")

        self.assertEqual(stored, '[{"name":"Ada"},"1970-01-01T00:00:00.000Z",{},{},null]')

    def test_update_does_not_round_numbers(self):
        for number in INEXACT_INTEGERS + INEXACT_FRACTIONS:
            self.store(b'{"path": "\\\\", "id": %s}' % number.encode())

            self.assert_throws_and_writes_nothing(
                "await db.update(key, (item) => JSON.stringify({ ...item.json(), likes: 1 }))"
            )

    def test_json_parses_long_numbers_that_stay_exact(self):
        self.store(EXACT_DOCUMENT.encode())

        parsed = self.evaluate("return (await db.get(key)).json()")

        self.assertEqual(parsed, json.loads(EXACT_DOCUMENT))

    def test_json_finds_inexact_number_in_any_position(self):
        for document in "%s", "[%s]", "[1,\n-%s ]", '{"a":%s}', '["\\" %s ", %%s]' % ("7" * 20):
            self.store((document % "9007199254740993").encode())

            self.assert_throws_and_writes_nothing("(await db.get(key)).json()")

    def test_json_ignores_long_numbers_in_strings(self):
        self.store(b'[ "ids: 9007199254740993, 1e400]" ]')

        parsed = self.evaluate("return (await db.get(key)).json()")

        self.assertEqual(parsed, ["ids: 9007199254740993, 1e400]"])

    def test_update_does_not_replace_bytes_that_are_not_utf8(self):
        self.store(b'"caf\xe9"')

        for read in "text", "json":
            self.assert_throws_and_writes_nothing("await db.update(key, (i) => i.%s())" % read)

    def test_lone_surrogates_are_rejected(self):
        for call in (
            r"put(key + '\ud83d', '')",
            r"put(key, '\ude00')",
            r"batch().put(key + '\ud83d', '').commit()",
            r"deleteRange({ start: key, end: key + '\ud83d' })",
            r"get(key + '\ud83d')",
            r"lock(key + '\ud83d', () => {})",
        ):
            self.assert_throws_and_writes_nothing("await db." + call)

    def test_surrogate_pair_is_accepted(self):
        self.evaluate(r"await db.put(key, '\ud83d\ude00')")

        self.assertEqual(self.get(self.name.encode()), "\U0001f600".encode())

    def test_listed_key_that_is_not_utf8_never_names_another_key(self):
        replacement_character = "\ufffd".encode().decode("latin-1")
        for ending in "\xfe", "\xff", replacement_character:
            self.driver.call("put", self.name + ending, "")
        last_two = "db.range({ prefix: key, reverse: true, limit: 2 })"

        self.assert_throws_and_writes_nothing(
            "for await (const item of %s) await db.delete(item.key)" % last_two
        )

        keys = self.evaluate(
            "const keys = []; for await (const i of %s) keys.push(i.key); return keys" % last_two
        )
        self.assertEqual(len(set(keys)), 2)

    def test_missing_ttl_or_amount_is_rejected(self):
        for call in (
            "touch(key, { ttlMs: undefined })",
            "touch(key, { ttlMs: null })",
            "touch(key, {})",
            "batch().touch(key, {}).commit()",
            "add(key, undefined)",
            "batch().add(key, undefined).commit()",
        ):
            self.assert_throws_and_writes_nothing("await db." + call)

    def test_put_stores_the_bytes_from_the_time_of_the_call(self):
        self.evaluate("""
            const bytes = Buffer.from("a");
            const putting = db.put(key, bytes);
            bytes.write("b");
            await putting;""")

        self.assertEqual(self.driver.call("get", self.name)["value"], "a")

    def test_batch_in_flight_rejects_operations_and_commits(self):
        outcomes = self.evaluate("""
            const batch = db.batch().add(key);
            const calls = [batch.commit(), batch.commit(), (async () => batch.put(key, ""))()];
            return (await Promise.allSettled(calls)).map(({ status }) => status);""")

        self.assertEqual(outcomes, ["fulfilled", "rejected", "rejected"])
        self.assertEqual(self.driver.call("get", self.name)["value"], "2")


class Python(Case):
    def setUp(self):
        super().setUp()
        self.db = self.enterContext(varve.connect(self.daemon.url, timeout=WAIT_TIMEOUT_S))
        self.name = self.prefix + "k"

    def test_put_json_rejects_what_json_would_lose(self):
        for value in {1: "a"}, [{"a": ({None: 1},)}], {1}, float("nan"), b"":
            with self.subTest(value), self.assertRaises((TypeError, ValueError)):
                self.db.put_json(self.name, value)

        self.assertIsNone(self.db.get(self.name))

    def test_put_json_tells_converted_dict_keys_from_strings(self):
        for name in -1, 1.5, 1e100, -1e-100, True, False, None:
            with self.subTest(name):
                self.assertRaises(TypeError, self.db.put_json, self.name, {"a": 1, name: 2})

                self.db.put_json(self.name, lookalike := {json.dumps(name): 2})
                self.assertEqual(self.db.get(self.name).json(), lookalike)

    def test_json_does_not_round_numbers(self):
        for number in INEXACT_FRACTIONS:
            self.db.put(self.name, "[%s]" % number)

            with self.subTest(number), self.assertRaisesRegex(ValueError, "would become"):
                self.db.get(self.name).json()

    def test_json_parses_long_numbers_that_stay_exact(self):
        for document in EXACT_DOCUMENT, *INEXACT_INTEGERS:
            self.db.put(self.name, document)

            self.assertEqual(self.db.get(self.name).json(), json.loads(document))

    def test_surrogates_that_would_name_another_key_are_rejected(self):
        escaped_bytes_of_e_acute = "\udcc3\udca9"
        for ending in escaped_bytes_of_e_acute, "\ud83d":
            self.assertRaises(ValueError, self.db.put, self.name + ending, "")

        self.db.put(self.name + "\udcff", "")

        self.assertEqual(list(self.db.keys(self.prefix)), [self.name + "\udcff"])

    def test_value_with_lone_surrogate_is_rejected(self):
        self.assertRaises(ValueError, self.db.put, self.name, "\udc80")
        self.assertRaises(ValueError, self.db.batch().put, self.name, "\udc80")

    def test_with_block_does_not_repeat_a_failed_commit(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        proxy.lose_next(b'"add"')
        db = self.enterContext(varve.connect(proxy.url, timeout=WAIT_TIMEOUT_S))

        with db.batch() as batch, contextlib.suppress(varve.OutcomeUnknown):
            batch.add(self.name, 100).commit()

        self.assertEqual((proxy.lost, self.db.get(self.name).text), (1, "100"))

    def test_batch_in_flight_rejects_a_second_commit(self):
        require_module("httptools")
        aio = require_module("varve.aio")

        async def commit_twice_at_once():
            async with aio.connect(self.daemon.url, timeout=WAIT_TIMEOUT_S) as db:
                batch = db.batch().add(self.name)
                return await asyncio.gather(batch.commit(), batch.commit(), return_exceptions=True)

        _, second = asyncio.run(commit_twice_at_once())

        self.assertIsInstance(second, RuntimeError)
        self.assertEqual(self.db.get(self.name).text, "1")
