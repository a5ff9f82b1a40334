"""The base class of the tests in test_replication.py and test_resync.py."""

import glob
import unittest

from cluster import LONG_TIMEOUTS, open_site
from exit_status import VarvedExit
from harness import RAW


class ClusterCase(unittest.TestCase):
    """The tests of a class share a group, which has no nodes at first."""

    has_separate_etcd = False

    @classmethod
    def setUpClass(cls):
        cls.site = open_site(cls)
        members = [cls.site.new_etcd().start()] if cls.has_separate_etcd else []
        cls.group = cls.site.group(
            "test", nodes=0, separate_etcd=members, etcd_entry_bytes="64KiB", **LONG_TIMEOUTS
        )

    @classmethod
    def add_node(cls, name, **settings):
        """Does not start it."""
        return cls.group.add_machine(node_name=name, **settings).node

    @property
    def etcd(self):
        """The member that the first node uses."""
        return self.group.machines[0].member or self.group.separate_etcd[0]

    def restart(self, node, **settings):
        """The node has these settings until the test ends."""

        def restart_with(all_settings):
            if node.alive():
                node.stop()
            node.settings = all_settings
            return node.start()

        self.addCleanup(restart_with, node.settings)
        return restart_with(node.settings | settings)

    def assert_gives_up_its_store(self, node):
        """Returns the reason. A node with a child keeps running, so that etcd keeps its vote."""
        if self.has_separate_etcd:
            self.assertEqual(node.wait_for_exit(), VarvedExit.DAMAGED)
            return node.wait_for_log_lines("Z error ")[-1]  # the level follows the time
        node.until(lambda: node.state() == "failed")
        self.assertEqual(node.request("GET", "/kv/k?consistency=stale").status, 503)
        return node.request("GET", "/cluster").json()["reason"]

    def resp(self, node):
        conn = node.resp()
        self.addCleanup(conn.close)
        return conn

    def put(self, node, key, value=b"text"):
        answer = node.request("PUT", "/kv/" + key, value, RAW)
        self.assertEqual(answer.status, 200, answer)
        return answer

    def flush(self, node):
        self.assertEqual(node.request("POST", "/admin/flush?wait=true").status, 200)

    def damage_a_table_and_let_a_compaction_find_it(self, node):
        """The table has the key "k", with the value "text"."""
        self.put(node, "k")
        self.flush(node)
        with open(max(glob.glob(node.data_dir + "/*.sst")), "r+b") as file:
            file.seek(32)  # the first block, behind the header
            file.write(b"\xff")

        for key in ("j", "l"):  # a table that overlaps nothing would be moved without being read
            self.put(node, key)
        self.assertEqual(node.request("POST", "/admin/compact?wait=true").status, 500)

    def etcd_revision(self):
        return int(self.etcd.read()["header"]["revision"])

    def is_trimmed_from_etcd(self, revision):
        return "compacted" in self.etcd.read(revision).get("message", "")

    def assert_unavailable(self, answer, code):
        """The response to a HEAD has no body, and so no code."""
        self.assertEqual(answer.status, 503, answer)
        self.assertEqual(answer.json()["code"] if answer.body else code, code)
