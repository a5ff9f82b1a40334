"""The client for JavaScript in Node, Deno and Bun.

The gate runs `Differences` in each of them, and the scenarios of test_clients.py only in Node."""

import json
import socket
import subprocess
import unittest
import unittest.mock

import pytest

from drivers import QUIET_RUNTIMES, TOP, BunDriver, DenoDriver, Failure, NodeDriver, op
from harness import WAIT_TIMEOUT_S, Case, clean_env, free_port, until, url64
from lossy import LossyProxy
from test_clients import Cluster, OneNodeWithTls, Shards, url_of
from tokens import write_private

pytestmark = pytest.mark.integration

CLIENT = (TOP / "api/clients/js/src/index.js").as_uri()


class Differences:
    """What the `fetch` or the event loop of a runtime does in its own way."""

    def setUp(self):
        super().setUp()
        self.url = url_of(self.daemon)
        driver = self.Driver()
        self.addCleanup(driver.close)
        self.call = driver.call

    def test_no_kind_of_write_is_sent_twice_when_its_connection_breaks(self):
        key = self.prefix + "k"
        writes = [(b"PUT /kv", "put", key, "1"), (b"PUT /kv", "put", key + "-empty", ""),
                  (b"POST /kv", "add", key, 1), (b"POST /kv", "increment", key),
                  (b"POST /kv", "transaction", [op("get", key), op("put", key, "")]),
                  (b"DELETE /kv", "delete", key), (b"DELETE /kv", "delete_range", key)]

        for mark, *write in writes:
            with self.subTest(write), LossyProxy(self.daemon.port) as proxy:
                self.call("connect", proxy.url, timeout=WAIT_TIMEOUT_S)
                self.call("get", key)  # a runtime may repeat only on a connection that it has used
                proxy.lose_next(mark, 100)

                self.assertRaisesRegex(Failure, "^OutcomeUnknown", self.call, *write)

                self.assertEqual(proxy.lost, 1)

    def assert_write_passes_over(self, first_url, timeout=WAIT_TIMEOUT_S):
        self.call("connect", [first_url, self.url], timeout=timeout)
        self.assertEqual(self.call("add", self.prefix + "k", 1), 1)

    def test_a_write_passes_over_a_node_that_refuses_connections(self):
        self.assert_write_passes_over("http://127.0.0.1:%d" % free_port())

    @pytest.mark.races_timer
    def test_a_write_to_the_only_server_is_unavailable_if_that_refuses_connections(self):
        """No probe comes before this write, so the client must understand the error of `fetch`."""
        self.call("connect", "http://127.0.0.1:%d" % free_port(), timeout=0.5)

        self.assertRaisesRegex(Failure, "^Unavailable", self.call, "add", self.prefix + "k", 1)

    def test_a_write_passes_over_a_node_that_is_busy(self):
        proxy = self.enterContext(LossyProxy(self.daemon.port))
        proxy.refuse_next(b"POST /kv/batch", 100)

        self.assert_write_passes_over(proxy.url)

    @pytest.mark.races_timer
    def test_a_write_passes_over_a_machine_that_is_off(self):
        # The kernel does not answer at a port whose backlog is full.
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0), backlog=0))
        self.enterContext(socket.create_connection(silent.getsockname()))

        # This is less than the ten seconds after which Node gives up connecting by itself.
        self.assert_write_passes_over("http://%s:%d" % silent.getsockname(), timeout=6)

    def test_a_transaction_that_leaves_work_for_later_writes_nothing(self):
        self.call("connect", self.url, timeout=WAIT_TIMEOUT_S)

        with self.assertRaisesRegex(Failure, "without awaiting"):
            self.call("forget_helper", self.prefix)
        for is_async in False, True:
            with self.assertRaisesRegex(Failure, "generator"):
                self.call("pass_generator", self.prefix, is_async)

        self.assertIsNone(self.call("get", self.prefix))

    def test_an_exception_in_the_callback_of_a_mirror_is_logged_and_ends_nothing(self):
        for is_async in False, True:
            self.call("connect", self.url, timeout=WAIT_TIMEOUT_S)
            self.call("put", self.prefix, "1")
            self.call("parsing_mirror", self.prefix, is_async)

            self.call("put", self.prefix, "no JSON")
            logged = until(lambda: self.call("logged"))
            self.call("put", self.prefix, "2")

            self.assertIn("SyntaxError", logged[0])
            until(lambda: self.call("last_callback") == 2)


@pytest.mark.gate
class NodeDifferences(Differences, Case):
    Driver = NodeDriver

    def test_many_gets_of_a_transaction_share_its_signal_without_a_warning(self):
        # Node warns from the eleventh listener on. Before 20.16 the client cannot prevent that.
        script = """import { connect } from "%s";
            const getAll = (tx) => Promise.all([..."abcdefghijk"].map((key) => tx.get(key)));
            const signal = process.getBuiltinModule && new AbortController().signal;
            await connect("%s").transaction(getAll, { signal });""" % (CLIENT, self.url)

        done = subprocess.run(["node", "--input-type=module"], input=script, env=clean_env({}),
                              capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=True)

        self.assertNotIn("MaxListenersExceededWarning", done.stderr)


@pytest.mark.gate
class DenoDifferences(Differences, Case):
    Driver = DenoDriver

    def test_the_permission_for_the_network_is_enough(self):
        script = """import { connect } from "%s";
            const lock = await connect("%s").lock("%slock");
            await lock.release();
            console.log(lock.id);""" % (CLIENT, self.url, self.prefix)

        done = subprocess.run(["deno", "run", "--allow-net", "--no-prompt", "-"], input=script,
                              env=clean_env(QUIET_RUNTIMES), capture_output=True, text=True,
                              timeout=WAIT_TIMEOUT_S, check=False)

        self.assertRegex(done.stdout, r"^deno:\d+:", done.stderr)


@pytest.mark.gate
class BunDifferences(Differences, Case):
    Driver = BunDriver


class RuntimeOneNode(OneNodeWithTls):
    """Adds the scenarios that only the client for JavaScript has."""

    def test_variables(self):
        token_file = self.owner.dir + "/token"
        write_private(token_file, self.token + "\n")
        variables = {"VARVE_URL": self.urls[0], "VARVE_CACERT": self.ca_file}
        self.use_driver(self.Driver(**variables))
        self.assertIn(self.Driver.CA_VARIABLE, str(self.fails("Mistake", "connect", None)))

        self.use_driver(self.Driver(self.ca_file, **variables, VARVE_CLIENT_TOKEN=self.token))
        self.call("connect", None)
        self.call("put", self.p, "")

        self.use_driver(self.Driver(self.ca_file, **variables, VARVE_CLIENT_TOKEN="wrong",
                                    VARVE_CLIENT_TOKEN_FILE=token_file))
        lacks_modules = ["node", "-p", "!process.getBuiltinModule"]
        if self.Driver is NodeDriver and subprocess.check_output(lacks_modules) == b"true\n":
            self.assertIn("needs Node 20.16", str(self.fails("Mistake", "connect", None)))
        else:
            self.call("connect", None)
            self.call("put", self.p, "")

    def test_an_aborted_wait_for_a_lock_does_not_wait_out_an_outage(self):
        """Without the abort, each call would try for ten minutes."""
        proxy = self.lossy(timeout=600)
        self.call("put", self.p + "lock", "other")
        self.call("begin_lock", "queued", self.p + "lock", ttl=3600)
        until(lambda: self.call("count", self.p + "lock.queue/") == 1)
        proxy.go_down()
        self.call("begin_lock", "once", self.p + "lock", ttl=3600, timeout=0)
        self.call("begin_lock", "arriving", self.p + "lock", ttl=3600)
        self.call("abort_waits")
        for name in "queued", "once", "arriving":
            self.fails("Abort", "await_lock", name)

    def stringified(self, *call, **options):
        return json.loads(self.call("stringified", *call, **options))

    def test_items_and_folders_survive_stringify(self):
        text, binary = self.p + "a", self.p + "b\xff"
        revision = self.call("batch", [op("put", text, "Ada"), op("put", binary, "\xff"),
                                       op("put", self.p + "c/1", "")])["revision"]
        stamp = {"revision": revision, "modifiedAt": unittest.mock.ANY, "expiresAt": None}

        listed = self.stringified("range", self.p, delimiter="/")

        self.assertEqual(listed, [
            {"key": text, "value": "Ada", "encoding": "utf8", **stamp},
            {"key64": url64(binary.encode("latin-1")), "value": "/w==", "encoding": "base64",
             **stamp},
            {"key": self.p + "c/"}])

    def test_commits_and_mirrors_survive_stringify(self):
        self.call("watch", self.p)
        self.call("next_commit")
        self.call("batch", [op("put", self.p + "a", "1"), op("delete", self.p + "b")])
        item = self.stringified("get", self.p + "a")
        self.call("mirror", self.p)

        self.assertEqual(self.stringified("the_mirror"), [item])
        self.assertCountEqual(self.stringified("next_commit")["changes"],
                              [{"type": "put", "key": self.p + "a", "item": item},
                               {"type": "delete", "key": self.p + "b"}])

    def test_a_counter_is_a_number_until_that_would_round_it(self):
        for sign in 1, -1:
            key, largest = self.p + str(sign), sign * (2**53 - 1)

            self.assertEqual(self.stringified("add", key, largest), largest)
            self.assertEqual(self.call("describe_sum", key, 2 * sign),
                             "bigint %d" % (largest + 2 * sign))

    def test_watch_takes_its_prefix_as_range_does(self):
        self.call("batch", [op("put", self.p + name, "") for name in ("a/1", "b/1")])

        self.call("watch_like_range", prefix=self.p + "a/", initial=True)

        self.assertEqual(self.call("next_commit")["changes"], self.call("range", self.p + "a/"))

    def test_watch_does_not_take_a_wrong_prefix_for_all_keys(self):
        for options in {"prefix": None}, {"prefx": self.p}, {"start": self.p}:
            self.call("watch_like_range", **options)
            self.fails("Mistake", "next_commit")

    def test_a_transaction_that_forgets_an_await_writes_nothing(self):
        self.fails("Mistake", "forget_await", self.p + "k")

        self.assertIsNone(self.value("k"))

    def test_a_transaction_that_is_aborted_before_its_commit_writes_nothing(self):
        self.fails("Abort", "transaction", [op("put", self.p + "k", ""), op("once", "abort_waits")])

        self.assertIsNone(self.value("k"))

    def test_an_abort_while_the_lock_is_being_created(self):
        proxy = self.lossy()
        proxy.hold_requests(b"PUT /kv")
        self.call("begin_lock", "a", self.p + "lock", ttl=3600)
        until(lambda: proxy.held)
        self.call("abort_waits")
        proxy.released.set()
        self.fails("Abort", "await_lock", "a")
        self.assertEqual(self.names(self.p), [])


@pytest.mark.gate
class NodeOneNode(RuntimeOneNode, unittest.TestCase):
    Driver = NodeDriver


class NodeCluster(Cluster, unittest.TestCase):
    Driver = NodeDriver


class NodeShards(Shards, unittest.TestCase):
    Driver = NodeDriver


class DenoOneNode(RuntimeOneNode, unittest.TestCase):
    Driver = DenoDriver


class DenoCluster(Cluster, unittest.TestCase):
    Driver = DenoDriver


class BunOneNode(RuntimeOneNode, unittest.TestCase):
    Driver = BunDriver


class BunCluster(Cluster, unittest.TestCase):
    Driver = BunDriver
