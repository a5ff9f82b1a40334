"""Nodes of a cluster over one etcd, all on loopback. For faults of machines and links, see
machines/machines.py."""

import shutil
import ssl
import tempfile

from etcd import EtcdProcess, etcd_path
from harness import Daemon, ProtocolError, b64, free_port, make_certificate, require_built
from nemesis import Switches
from resp import Resp


class Etcd(EtcdProcess):
    """A single member, which speaks TLS and wants a client certificate, that of `like` if given."""

    def __init__(self, like=None):
        etcd_path()  # skips the test before there is anything to remove
        self.dir = tempfile.mkdtemp(prefix="varve-etcd-")
        super().__init__("default", "https://127.0.0.1:%d" % free_port(),
                         "http://127.0.0.1:%d" % free_port(), self.dir + "/data", self.dir + "/log")
        certificate, key = self.pair = like.pair if like else make_certificate(self.dir)
        self.node_args = ["--etcd-endpoints", self.url, "--etcd-ca-file", certificate,
                          "--etcd-cert-file", certificate, "--etcd-key-file", key]
        self.tls = ssl.create_default_context(cafile=certificate)
        self.tls.load_cert_chain(certificate, key)

        # As in the unit. By default etcd keeps 100,000 entries in memory, however large they are.
        self.launch("--client-cert-auth", "--cert-file", certificate, "--key-file", key,
                    "--trusted-ca-file", certificate, "--snapshot-count=1000",
                    env={"ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES": "500"})

    def read(self, revision=0):
        """The response to a read as of this revision, by default the newest."""
        return self.request("kv/range", key="AA==", revision=revision)

    def revisions(self, folder):
        """Those of the keys under varve/FOLDER, which ends with a slash."""
        start = b"varve/" + folder.encode()
        found = self.request("kv/range", key=b64(start), range_end=b64(start[:-1] + b"0"),
                             keys_only=True)
        return [int(pair["mod_revision"]) for pair in found.get("kvs", [])]

    def forge_node(self, name, version):
        """Lists a node that has the running hash 0 at this version; see record.proto."""
        url, varint = b"http://127.0.0.1:1", bytes([version & 127 | 128, version >> 7])
        record = b"\x08\x01\x22%c%s\x30%s" % (len(url), url, varint)
        self.request("kv/put", key=b64(b"varve/nodes/" + name.encode()), value=b64(record))

    def remove(self):
        self.kill()
        shutil.rmtree(self.dir, ignore_errors=True)


class Node(Daemon):
    """The node "a" creates the cluster. By default no request times out, even on a slow machine."""

    def __init__(self, etcd, name, cluster="test", **settings):
        self.resp_port = free_port()
        settings = {"cluster_timeout_ms": "50s", **settings}
        super().__init__(env={"VARVE_" + key.upper(): text for key, text in settings.items()})
        self.args += ["--cluster", cluster, "--node-name", name, *etcd.node_args,
                      "--peer-url=http://127.0.0.1:%d" % self.port,
                      "--resp-listen=127.0.0.1:%d" % self.resp_port,
                      "--cluster-create=" + ("true" if name == "a" else "false")]

    def with_faults(self):
        """Preloads faults.c from the next start on. `switches` then makes system calls fail."""
        require_built("FAULTS")
        self.switches = Switches(self.dir)
        self.env |= self.switches.env()
        return self

    def health(self):
        """(status of /health, status of /health/ready, reason)"""
        answer = self.request("GET", "/health")
        return (answer.status, self.request("GET", "/health/ready").status,
                answer.json().get("reason", ""))

    def resp(self):
        return Resp(self.resp_port)

    def state(self):
        """None while it does not listen."""
        try:
            return self.request("GET", "/cluster").json()["state"]
        except (OSError, ProtocolError):
            return None

    def figures(self):
        return self.request("GET", "/stats").json()["cluster"]


def shard(**nodes):
    """Gives the first half of the slots to one group and the rest to another. Each is given by its
    name and one of its nodes."""
    first, second = nodes
    slots = {"slots": [[0, 8191, first], [8192, 16383, second]],
             "groups": {name: [{"url": "http://127.0.0.1:%d" % node.port}]
                        for name, node in nodes.items()}}
    for node in nodes.values():
        answer = node.request("PUT", "/admin/cluster/slots", slots, [("If-None-Match", "*")])
        assert answer.status == 200, answer
