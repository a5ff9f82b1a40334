"""A compaction on a node erases what was deleted through any node."""

import signal
import time
import unittest

import pytest

from cluster import LONG_TIMEOUTS, open_site
from disks import files_containing

COMPACT = "/admin/compact?wait=true"


class Erasure(unittest.TestCase):
    def start_nodes(self, count, **settings):
        site = open_site(self)
        self.etcd = site.new_etcd().start()
        settings |= {"compression": "none", "compression_bottom": "none", "changes_keep_bytes": "0"}
        nodes = site.group("test", nodes=count, separate_etcd=[self.etcd], **settings).start().nodes
        nodes[0].until(lambda: nodes[0].request("PUT", "/raw/kept", b"value").status == 200)
        return nodes

    def test_node_erases_what_another_has_deleted_and_what_has_expired(self):
        first, second = self.start_nodes(2, **LONG_TIMEOUTS)
        first.request("PUT", "/raw/expiring?ttl=1", b"secret that expires")
        first.request("PUT", "/raw/deleted", b"secret that is deleted")
        first.request("DELETE", "/kv/deleted")
        time.sleep(2)  # the TTL, and a margin; no request tells the nodes that the time has passed

        self.assertEqual(second.request("POST", COMPACT).status, 200)

        self.assertEqual(files_containing(second.data_dir, b"secret that"), [])

    @pytest.mark.gate
    @pytest.mark.races_timer
    def test_cut_off_node_compacts_but_reports_no_erasure(self):
        (node,) = self.start_nodes(1, cluster_timeout="3s")
        self.etcd.signal(signal.SIGSTOP)
        self.addCleanup(self.etcd.signal, signal.SIGCONT)
        node.until(lambda: node.state() == "cut_off")

        answer = node.request("POST", COMPACT)

        self.assertEqual((answer.status, answer.json()["code"]), (409, "not_erased"))
        self.assertIn("may have missed deletes", answer.json()["detail"])
        self.assertTrue(any(f.endswith(".sst") for f in files_containing(node.data_dir, b"kept")))
