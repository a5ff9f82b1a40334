"""The client for JavaScript outside of browsers: the scenarios of test_clients.py, and its own."""

import socket
import subprocess
import unittest

import pytest

from drivers import NodeDriver, op
from harness import until
from test_clients import Cluster, OneNodeWithTls, Shards
from tokens import write_private

pytestmark = pytest.mark.integration


@pytest.mark.gate
class NodeOneNode(OneNodeWithTls, unittest.TestCase):
    Driver = NodeDriver

    def test_variables(self):
        token_file = self.owner.dir + "/token"
        write_private(token_file, self.token + "\n")
        variables = {"VARVE_URL": self.urls[0], "VARVE_CACERT": self.ca_file}
        self.use_driver(NodeDriver(**variables))
        self.assertIn("NODE_EXTRA_CA_CERTS", str(self.fails("Mistake", "connect", None)))

        self.use_driver(NodeDriver(self.ca_file, **variables, VARVE_CLIENT_TOKEN=self.token))
        self.call("connect", None)
        self.call("put", self.p, "")

        self.use_driver(NodeDriver(self.ca_file, **variables, VARVE_CLIENT_TOKEN="wrong",
                                   VARVE_CLIENT_TOKEN_FILE=token_file))
        if subprocess.check_output(["node", "-p", "!process.getBuiltinModule"]) == b"true\n":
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

    def test_a_transaction_that_forgets_an_await_writes_nothing(self):
        self.fails("Mistake", "forget_await", self.p + "k")

        self.assertIsNone(self.value("k"))

    def test_a_transaction_that_is_aborted_before_its_commit_writes_nothing(self):
        self.fails("Abort", "transaction", [op("put", self.p + "k", ""), op("once", "abort_waits")])

        self.assertIsNone(self.value("k"))

    def test_an_abort_while_the_lock_is_being_created(self):
        proxy = self.lossy()
        proxy.hold(b"PUT /kv")
        self.call("begin_lock", "a", self.p + "lock", ttl=3600)
        until(lambda: proxy.held)
        self.call("abort_waits")
        proxy.released.set()
        self.fails("Abort", "await_lock", "a")
        self.assertEqual(self.names(self.p), [])

    def test_a_write_goes_on_from_a_machine_that_is_off(self):
        """With the default timeout, which has to outlast Node's own for connecting."""
        # The kernel does not answer at a port whose backlog is full.
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0), backlog=0))
        self.enterContext(socket.create_connection(silent.getsockname()))

        self.call("connect", ["http://%s:%d" % silent.getsockname(), *self.urls], token=self.token)
        self.assertEqual(self.call("add", self.p + "k", 1), 1)


class NodeCluster(Cluster, unittest.TestCase):
    Driver = NodeDriver


class NodeShards(Shards, unittest.TestCase):
    Driver = NodeDriver
