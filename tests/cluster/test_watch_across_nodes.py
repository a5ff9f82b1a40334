"""WATCH of an absent key at one node, while clients of other nodes set and delete that key."""

import pytest

from cluster_case import ClusterCase
from contention import assert_watch_of_free_lock_is_enough

pytestmark = [pytest.mark.gate, pytest.mark.concurrent]


class WatchAcrossNodes(ClusterCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.nodes = [cls.add_node(name) for name in "abc"]
        cls.group.start()

    def test_watch_notices_absent_key_set_and_deleted_at_other_node(self):
        watcher, other = self.resp(self.nodes[0]), self.resp(self.nodes[1])
        transaction = [["multi"], ["set", "result", 1], ["exec"]]

        for written, exec_reply in ("came and went", None), ("unrelated", ["OK"]):
            watcher.call("watch", "came and went")
            other.call("set", written, 1)
            other.call("del", written)

            self.assertEqual(watcher.pipeline(transaction)[-1], exec_reply, written)

    def test_watch_of_free_lock_loses_no_update_of_other_nodes(self):
        conns = [self.resp(node) for node in self.nodes]

        assert_watch_of_free_lock_is_enough(self, conns, rounds=20)
