"""The client for JavaScript in Node, Deno and Bun.

The gate runs `Differences` in each of them, and the scenarios of test_clients.py only in Node."""

import json
import socket
import subprocess
import unittest
import unittest.mock

import pytest

from drivers import (
    QUIET_RUNTIMES,
    TOP,
    BunDriver,
    DenoDriver,
    Failure,
    NodeDriver,
    NodeFetchDriver,
    op,
)
from harness import WAIT_TIMEOUT_S, Case, b64, clean_env, until, url64
from lossy import LossyProxy
from scenario import ENDLESS_S, EVERY_TRY, LONG_TTL_S
from test_clients import Cluster, OneNodeWithTls, Shards, url_without_server
from tokens import write_private
from transactions import outside_in_first_attempt

pytestmark = pytest.mark.integration

CLIENT = (TOP / "api/clients/js/src/index.js").as_uri()


class Differences:
    """What the `fetch` or the event loop of a runtime does in its own way."""

    def setUp(self):
        super().setUp()
        self.url = self.daemon.url
        driver = self.Driver()
        self.addCleanup(driver.close)
        self.call = driver.call

    def test_no_kind_of_write_is_sent_twice_when_its_connection_breaks(self):
        """In Deno and Bun, `fetch` does that by itself, unless the body is a stream."""
        key = self.prefix + "k"
        writes = [
            (b"PUT /kv", "put", key, "1"),
            (b"PUT /kv", "put", key + "-empty", ""),
            (b"POST /kv", "add", key, 1),
            (b"POST /kv", "increment_by_update", key),
            (b"POST /kv", "transaction", [op("get", key), op("put", key, "")]),
            (b"DELETE /kv", "delete", key),
            (b"DELETE /kv", "delete_range", key),
        ]

        for request, *write in writes:
            with self.subTest(write), LossyProxy(self.daemon.port) as proxy:
                self.call("connect", proxy.url, timeout=WAIT_TIMEOUT_S)
                self.call("get", key)  # a runtime may repeat only on a connection that it has used
                proxy.lose_next(request, count=EVERY_TRY)

                self.assertRaisesRegex(Failure, "^OutcomeUnknown", self.call, *write)

                self.assertEqual(proxy.lost, 1)

    def test_with_receipts_a_commit_whose_response_is_lost_returns_its_revision(self):
        key, proxy = self.prefix + "k", self.enterContext(LossyProxy(self.daemon.port))
        self.call("connect", proxy.url, timeout=WAIT_TIMEOUT_S, receipt_prefix=self.prefix + "r/")
        proxy.lose_next(b'"value"')  # of the requests of a transaction, only the commit has this

        revision = self.call("increment_by_update", key)

        item = self.call("get", key)
        self.assertEqual((proxy.lost, item["value"], item["revision"]), (1, "1", revision))

    @pytest.mark.races_timer
    def test_with_receipts_a_commit_that_is_still_on_its_way_has_an_unknown_outcome(self):
        key, proxy = self.prefix + "k", self.enterContext(LossyProxy(self.daemon.port))
        self.call("connect", proxy.url, timeout=2, receipt_prefix=self.prefix + "r/")
        proxy.hold_requests(b'"value"')

        self.assertRaisesRegex(Failure, "^OutcomeUnknown", self.call, "increment_by_update", key)

        self.assertIn(b"GET /kv", proxy.sent[-1])  # it has looked for the receipt

    def assert_write_passes_over(self, first_url, timeout=WAIT_TIMEOUT_S):
        """The write must take effect exactly once, at the second URL."""
        self.call("connect", [first_url, self.url], timeout=timeout)
        self.assertEqual(self.call("add", self.prefix + "k", 1), 1)

    def test_a_write_passes_over_a_node_that_refuses_connections(self):
        self.assert_write_passes_over(url_without_server())

    @pytest.mark.races_timer
    def test_a_write_to_the_only_server_is_unavailable_if_that_refuses_connections(self):
        """No probe comes before this write, so the client must understand the error of `fetch`."""
        self.call("connect", url_without_server(), timeout=0.5)

        self.assertRaisesRegex(Failure, "^Unavailable", self.call, "add", self.prefix + "k", 1)

    def test_a_write_passes_over_a_node_that_is_busy(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        proxy.refuse_next(b"POST /kv/batch", count=EVERY_TRY)

        self.assert_write_passes_over(proxy.url)

    @pytest.mark.races_timer
    def test_a_write_passes_over_a_machine_that_is_off(self):
        # The kernel does not answer at a port whose backlog is full.
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0), backlog=0))
        self.enterContext(socket.create_connection(silent.getsockname()))

        # This is less than the ten seconds after which Node gives up connecting by itself.
        self.assert_write_passes_over("http://%s:%d" % silent.getsockname(), timeout=6)

    def test_items_have_plain_arrays_with_their_own_buffers(self):
        """Small instances of `Buffer` share a pool, and the items of a page arrive together."""
        self.call("connect", self.url, timeout=WAIT_TIMEOUT_S)
        script = """
            const prefix = %s;
            const keys = [0, 10, 100, 100_000].map((size) => `${prefix}\u00e9${size}`);
            for (const key of keys) await db.put(key, "v".repeat(key.split("\u00e9")[1]));
            const twice = (from) => Promise.all([...keys, ...keys].map((key) => from.get(key)));
            const items = [...(await twice(db)), ...(await db.transaction(twice))];
            items.push(...(await db.getMany([...keys, ...keys])));
            for (const key of keys) items.push(await db.get(new TextEncoder().encode(key)));
            for await (const item of db.range({ prefix })) items.push(item);

            const arrays = items.flatMap((item) => Object.values({ ...item }))
              .filter((field) => field instanceof Uint8Array);
            const isOwn = (one) =>
              one.constructor === Uint8Array && one.buffer.byteLength === one.length;
            return [items.length, new Set(arrays.filter(isOwn).map((one) => one.buffer)).size];"""

        items, buffers = self.call("evaluate", script % json.dumps(self.prefix))

        self.assertEqual(buffers, 2 * items)  # a key and a value

    def test_listing_behaves_like_any_async_generator(self):
        """Calls of `next` may overlap, and both `return` and an error end it within a page."""
        self.call("connect", self.url, timeout=WAIT_TIMEOUT_S)
        self.call("batch", [op("put", self.prefix + name, "") for name in (*"abcd", "e\xff", "f")])
        script = """
            const prefix = %s;
            const step = (keys) => keys.next().then(
              ({ done, value }) => (done ? "done" : value.at(-1)), (error) => error.name);
            const [failing, closed] = [db.keys({ prefix }), db.keys({ prefix })];
            const first = step(failing);
            const steps = await Promise.all([first, step(failing), step(failing)]);
            for (let count = 0; count < 3; count++) steps.push(await step(failing));
            await closed.next();
            await closed.return();
            return [steps, await step(closed)];"""

        steps, after_return = self.call("evaluate", script % json.dumps(self.prefix))

        self.assertEqual((steps, after_return), ([*"abcd", "TypeError", "done"], "done"))

    def test_a_transaction_that_leaves_work_for_later_writes_nothing(self):
        """Its commit would lack the writes of code that has not run yet."""
        key = self.prefix
        self.call("connect", self.url, timeout=WAIT_TIMEOUT_S)

        with self.assertRaisesRegex(Failure, "without awaiting"):
            self.call("transaction_with_unawaited_helper", key)
        for is_async in False, True:
            with self.assertRaisesRegex(Failure, "generator"):
                self.call("transaction_with_generator", key, is_async)

        self.assertIsNone(self.call("get", key))

    def test_an_exception_in_the_callback_of_a_mirror_is_logged_and_ends_nothing(self):
        key = self.prefix
        for is_async in False, True:
            with self.subTest(callback_is_async=is_async):
                self.call("connect", self.url, timeout=WAIT_TIMEOUT_S)
                self.call("put", key, "1")
                self.call("mirror_that_parses_json", key, is_async)

                self.call("put", key, "no JSON")
                logged = until(lambda: self.call("logged"))
                self.call("put", key, "2")

                self.assertIn("SyntaxError", logged[0])
                until(lambda: self.call("last_callback") == 2, "it parses the next value")


@pytest.mark.gate
class NodeDifferences(Differences, Case):
    Driver = NodeDriver

    def test_many_gets_of_a_transaction_share_its_signal_without_a_warning(self):
        script = """import { setMaxListeners } from "node:events";
            import { connect } from "%s";
            const getAll = (tx) => Promise.all([..."abcdefghijk"].map((key) => tx.get(key)));
            const { signal } = new AbortController();
            setMaxListeners(10, signal); // one fewer than the gets; by default, Node never warns
            await connect("%s").transaction(getAll, { signal });""" % (CLIENT, self.url)

        done = subprocess.run(
            ["node", "--input-type=module"],
            input=script,
            env=clean_env({}),
            capture_output=True,
            text=True,
            timeout=WAIT_TIMEOUT_S,
            check=True,
        )

        self.assertNotIn("MaxListenersExceededWarning", done.stderr)


@pytest.mark.gate
class NodeFetchDifferences(Differences, Case):
    Driver = NodeFetchDriver


@pytest.mark.gate
class DenoDifferences(Differences, Case):
    Driver = DenoDriver

    def test_the_permission_for_the_network_is_enough(self):
        """A lock's id is HOST:PID:RANDOM. The host's name would need another permission, so "deno"
        takes its place."""
        script = """import { connect } from "%s";
            const lock = await connect("%s").lock("%slock");
            await lock.release();
            console.log(lock.id);""" % (CLIENT, self.url, self.prefix)

        done = subprocess.run(
            ["deno", "run", "--allow-net", "--no-prompt", "-"],
            input=script,
            env=clean_env(QUIET_RUNTIMES),
            capture_output=True,
            text=True,
            timeout=WAIT_TIMEOUT_S,
            check=False,
        )

        self.assertRegex(done.stdout, r"^deno:\d+:", done.stderr)


@pytest.mark.gate
class BunDifferences(Differences, Case):
    Driver = BunDriver


class RuntimeOneNode(OneNodeWithTls):
    """Adds the scenarios that only the client for JavaScript has."""

    def start_runtime_with_variables(self, ca_file, **variables):
        """Besides these, it gets VARVE_URL and VARVE_CACERT. It trusts only `ca_file`."""
        self.use_driver(
            self.Driver(ca_file, VARVE_URL=self.owner_url, VARVE_CACERT=self.ca_file, **variables)
        )

    def test_varve_cacert_alone_is_an_error_that_names_the_runtimes_own_variable(self):
        """The client doesn't use that variable, and must not ignore it in silence."""
        self.start_runtime_with_variables(ca_file=None)

        failure = self.assert_fails("UsageError", "connect", None)

        self.assertIn(self.Driver.CA_VARIABLE, str(failure))

    def test_connect_without_a_url_takes_the_url_and_the_token_from_variables(self):
        self.start_runtime_with_variables(self.ca_file, VARVE_CLIENT_TOKEN=self.token)

        self.call("connect", None)

        self.call("put", self.prefix, "")  # the server needs the token

    def test_the_variable_for_a_token_file_wins_over_that_for_a_token(self):
        token_file = self.owner.dir + "/token"
        write_private(token_file, self.token + "\n")
        self.start_runtime_with_variables(
            self.ca_file, VARVE_CLIENT_TOKEN="wrong", VARVE_CLIENT_TOKEN_FILE=token_file
        )

        self.call("connect", None)

        self.call("put", self.prefix, "")  # the server needs the right token

    def test_an_aborted_wait_for_a_lock_does_not_wait_out_an_outage(self):
        """Without the abort, each call would try for ten minutes."""
        proxy = self.connect_through_proxy(timeout=ENDLESS_S)
        self.call("put", self.lock_key, "another holder")
        self.call("begin_lock", "queued", self.lock_key, ttl=LONG_TTL_S)
        until(lambda: self.call("count", self.lock_key + ".queue/") == 1)
        proxy.go_down()
        self.call("begin_lock", "trying once", self.lock_key, ttl=LONG_TTL_S, timeout=0)
        self.call("begin_lock", "arriving", self.lock_key, ttl=LONG_TTL_S)

        self.call("abort_waits")

        for waiter in "queued", "trying once", "arriving":
            self.assert_fails("Abort", "await_lock", waiter)

    def stringified(self, *call, **options):
        """What `JSON.stringify` makes of the call's result, parsed again."""
        return json.loads(self.call("stringified", *call, **options))

    def test_json_stringify_gives_items_and_folders_as_text_or_else_as_base64(self):
        text, binary = self.prefix + "a", self.prefix + "b\xff"
        revision = self.call(
            "batch",
            [op("put", text, "Ada"), op("put", binary, "\xff"), op("put", self.prefix + "c/1", "")],
        )["revision"]
        stamp = {"revision": revision, "modifiedAt": unittest.mock.ANY, "expiresAt": None}

        listed = self.stringified("range", self.prefix, delimiter="/")

        self.assertEqual(
            listed,
            [
                {"key": text, "value": "Ada", "encoding": "utf8", **stamp},
                {
                    "key64": url64(binary.encode("latin-1")),
                    "value": b64(b"\xff"),
                    "encoding": "base64",
                    **stamp,
                },
                {"key": self.prefix + "c/"},
            ],
        )

    def test_json_stringify_gives_the_items_of_a_mirror_and_the_changes_of_a_commit(self):
        written, deleted = self.prefix + "a", self.prefix + "b"
        self.call("watch", self.prefix)
        self.call("next_commit")
        self.call("batch", [op("put", written, "1"), op("delete", deleted)])
        item = self.stringified("get", written)
        self.call("mirror", self.prefix)

        self.assertEqual(self.stringified("the_mirror"), [item])
        self.assertCountEqual(
            self.stringified("next_commit")["changes"],
            [{"type": "put", "key": written, "item": item}, {"type": "delete", "key": deleted}],
        )

    def test_a_counter_is_a_number_until_that_would_round_it(self):
        max_safe_integer = 2**53 - 1
        for sign in 1, -1:
            key, largest = self.prefix + str(sign), sign * max_safe_integer

            self.assertEqual(self.stringified("add", key, largest), largest)  # a bigint would throw
            self.assertEqual(
                self.call("add_and_describe_type", key, 2 * sign),
                "bigint %d" % (largest + 2 * sign),
            )

    def test_watch_takes_its_prefix_in_an_object_of_options_as_range_does(self):
        self.call("batch", [op("put", self.prefix + name, "") for name in ("a/1", "b/1")])

        self.call("watch_with_options_object", prefix=self.prefix + "a/", initial=True)

        self.assertEqual(
            self.call("next_commit")["changes"], self.call("range", self.prefix + "a/")
        )

    def test_watch_does_not_take_a_wrong_prefix_for_all_keys(self):
        for options in {"prefix": None}, {"prefx": self.prefix}, {"start": self.prefix}:
            self.call("watch_with_options_object", **options)

            self.assert_fails("UsageError", "next_commit")

    def test_a_transaction_that_forgets_an_await_writes_nothing(self):
        key = self.prefix + "k"

        self.assert_fails("UsageError", "transaction_with_unawaited_get", key)

        self.assertIsNone(self.value_of(key))

    def test_a_transaction_that_is_aborted_before_its_commit_writes_nothing(self):
        key = self.prefix + "k"

        self.assert_fails(
            "Abort", "transaction", [op("put", key, ""), outside_in_first_attempt("abort_waits")]
        )

        self.assertIsNone(self.value_of(key))

    def test_an_abort_while_the_put_of_a_lock_is_on_its_way_leaves_no_lock(self):
        """The client must wait for that put, and then delete the key."""
        proxy = self.connect_through_proxy()
        proxy.hold_requests(b"PUT /kv")
        self.call("begin_lock", "holder", self.lock_key, ttl=LONG_TTL_S)
        until(lambda: proxy.held)

        self.call("abort_waits")
        proxy.released.set()

        self.assert_fails("Abort", "await_lock", "holder")
        self.assertEqual(self.list_names(), [])


@pytest.mark.gate
class NodeOneNode(RuntimeOneNode, unittest.TestCase):
    Driver = NodeDriver


class NodeCluster(Cluster, unittest.TestCase):
    Driver = NodeDriver


class NodeShards(Shards, unittest.TestCase):
    Driver = NodeDriver


class NodeFetchOneNode(OneNodeWithTls, unittest.TestCase):
    Driver = NodeFetchDriver


class NodeFetchCluster(Cluster, unittest.TestCase):
    Driver = NodeFetchDriver


class NodeFetchShards(Shards, unittest.TestCase):
    Driver = NodeFetchDriver


class DenoOneNode(RuntimeOneNode, unittest.TestCase):
    Driver = DenoDriver


class DenoCluster(Cluster, unittest.TestCase):
    Driver = DenoDriver


class DenoShards(Shards, unittest.TestCase):
    Driver = DenoDriver


class BunOneNode(RuntimeOneNode, unittest.TestCase):
    Driver = BunDriver


class BunCluster(Cluster, unittest.TestCase):
    Driver = BunDriver


class BunShards(Shards, unittest.TestCase):
    Driver = BunDriver
