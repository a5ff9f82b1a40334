"""A machine's varved."""

import os
import re
import shutil

import harness
from harness import WITH_ETCD, Daemon, free_port, polling_connection, require_built
from http_client import Connection, ProtocolError
from nemesis import ALWAYS, Switches
from resp import Resp

DISK_BYTES = 256 << 20
# With these settings no request times out, and no leader changes, even on a slow machine. An
# election takes 5 to 10 s.
LONG_TIMEOUTS = {"cluster_timeout": "50s"}
REQUEST_HEAD = re.compile(rb"[A-Z]+ \S+ HTTP/1\.1\r\n(.+\r\n)*")


class NodeConnection(Connection):
    """Adds the token to each request that has no Authorization. So code that was written for a
    single server also works with a node. A request must begin a call of `send`."""

    def __init__(self, node, token):
        super().__init__(node.port, node.tls, node.host)
        self.token = token

    def send(self, data):
        head = REQUEST_HEAD.match(data)
        if self.token and head and b"\nauthorization:" not in head[0].lower():
            field = b"Authorization: Bearer %s\r\n" % self.token.encode()
            data = head[0] + field + data[head.end() :]
        super().send(data)


class Node(Daemon):
    """`settings` may be changed between its starts. Without any, it runs as a single server."""

    def __init__(self, machine):
        super().__init__()
        self.machine, self.site = machine, machine.site
        self.host, self.launcher = machine.address, machine.launcher
        self.port, self.resp_port = free_port(WITH_ETCD), free_port()
        self.disk = self.site.disk(machine.name + "-varve", DISK_BYTES)
        self.data_dir = self.disk.path + "/data"
        self.log_path = "%s/%s-varve.log" % (self.site.dir, machine.name)
        self.settings = {
            "node_name": machine.name,
            "peer_url": self.url,
            "resp_listen": "%s:%d" % (self.host, self.resp_port),
        }

        self.token = None  # that of the test's requests; each start sets it
        self.creates_cluster = False  # whether wait_ready still has to do that
        self.starts = 0
        self._switches = Switches(self.dir)

    @property
    def url(self):
        """With the host name, which only nodes and programs under Site.client_launcher resolve."""
        return "https://%s:%d" % (self.machine.host_name, self.port)

    @property
    def address_url(self):
        """For all other clients, such as those in the process of the test."""
        return "https://%s:%d" % (self.host, self.port)

    # Starting

    def start(self, wait=True, streams=True):
        self.site.expect_open()
        self.starts += 1
        if "cluster" in self.settings and not LONG_TIMEOUTS.items() <= self.settings.items():
            assert harness.RUNS_ALONE, (
                "a busy machine can exceed this node's cluster_timeout; "
                "give it LONG_TIMEOUTS, or mark the test with races_timer"
            )

        # As in varved, TLS and tokens follow from peer_url.
        is_secured = self.settings.get("peer_url", "").startswith("https:")
        self.tls, self.token = (self.site.tls, self.site.token) if is_secured else (None, None)

        self.env = {"VARVE_" + name.upper(): str(value) for name, value in self.settings.items()}
        if self.creates_cluster and "etcd_endpoints" in self.settings:
            self.env["VARVE_CLUSTER_CREATE"] = "true"
        if os.environ.get("FAULTS"):
            self.env |= self._switches.env()

        # A node must not use a proxy for other nodes, so it gets one that does not work.
        self.env["http_proxy"] = self.env["https_proxy"] = "http://127.0.0.1:1"
        return super().start(wait, streams)

    def wait_ready(self):
        if self.creates_cluster and "cluster_join" in self.settings:
            self.create_cluster()
        super().wait_ready()
        self.creates_cluster = False

    def wait_quorum_lost(self):
        """Returns when it knows that all other members are down, and that its own has no leader.
        It learns these at different times, and `cluster init --again` requires both."""

        def is_alone():
            etcd = self.request("GET", "/cluster").json()["etcd"]
            up = [member for member in etcd["members"] if member["state"] != "down"]
            return etcd["members"] and len(up) <= 1 and not etcd["has_quorum"]

        self.until(
            lambda: self.responds_ok("/health/live") and is_alone(), "it has lost the quorum"
        )

    def create_cluster(self):
        """Does what `varve cluster init` does. All hosts in cluster_join must have been started."""
        self.until(
            lambda: (
                self.responds_ok("/health/live")
                and self.request("POST", "/admin/cluster/init").status == 200
            ),
            "it is created",
        )

    # Requests. Each connection costs a TLS handshake, so keep one for a loop of your own.

    def connect(self, anonymous=False):
        return NodeConnection(self, None if anonymous else self.token)

    def request(self, method, target, body=None, headers=()):
        """Within `until`, all requests share a connection. Otherwise each has a new one."""
        with polling_connection(self, self.connect) as conn:
            return conn.request(method, target, body, headers)

    def resp(self, anonymous=False):
        conn = Resp(self.resp_port, self.tls, self.host)
        try:
            if self.token and not anonymous:
                conn.call("auth", self.token)
        except ProtocolError as error:
            # No command of the caller was sent, so this counts as a failure to connect.
            conn.close()
            raise ConnectionError(error) from error
        return conn

    def state(self):
        """The node's state in GET /cluster, or None while it does not listen."""
        try:
            return self.request("GET", "/cluster").json().get("state")
        except (OSError, ProtocolError):
            return None

    def health(self):
        """(status of /health, status of /health/ready, reason)"""
        answer = self.request("GET", "/health")
        return (
            answer.status,
            self.request("GET", "/health/ready").status,
            answer.json().get("reason", ""),
        )

    def cluster_stats(self):
        """The section "cluster" of GET /stats."""
        return self.request("GET", "/stats").json()["cluster"]

    # Faults

    @property
    def switches(self):
        """They make the node's system calls fail, but not those of its etcd; see faults.c."""
        require_built("FAULTS")
        return self._switches

    def delete_data(self):
        shutil.rmtree(self.data_dir, ignore_errors=True)
        self.disk.sync()

    def fill_disk(self):
        if self.disk.image:
            self.disk.fill()
        else:
            self.switches.set("disk_full", ALWAYS)

    def free_disk(self):
        self.disk.free()
        self.switches.set("disk_full", 0)
