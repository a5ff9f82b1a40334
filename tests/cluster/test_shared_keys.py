"""A large transaction commits while small writes at all nodes keep changing one of its keys.

It reads that key, and so loses to any write that gets between its read and its commit. All nodes
have to hold their writes back for a whole attempt; see "Contention" in
src/cluster/replication/README.md.
"""

import random
import threading

from cluster_case import ClusterCase
from constants import KIB
from harness import b64
from usage import in_background

GET_HOT, ADD_TO_HOT = {"op": "get", "key": "hot"}, {"op": "add", "key": "hot"}
# With these values an attempt takes far longer than the 100 ms for which its keys are reserved at
# first.
PUTS, VALUE_BYTES = 4000, KIB


class LargeTransaction(ClusterCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.nodes = [cls.add_node(name, request_timeout="40s") for name in "abc"]
        cls.group.start()

    def assert_commits_beside(self, rival_ops):
        """A client at each node repeats a batch of these operations meanwhile."""
        is_over, are_running = threading.Event(), threading.Barrier(1 + len(self.nodes))

        def repeat(node):
            with node.connect() as conn:
                are_running.wait()
                while not is_over.is_set():
                    answer = conn.request("POST", "/kv/batch", {"ops": rival_ops})
                    self.assertEqual(answer.status, 200, answer)

        puts = [
            {"op": "put", "key": "k%d" % number, "value": b64(random.randbytes(VALUE_BYTES))}
            for number in range(PUTS)
        ]
        rivals = [in_background(repeat, node) for node in self.nodes]
        self.addCleanup(is_over.set)
        are_running.wait()

        answer = self.nodes[0].request("POST", "/kv/batch", {"ops": [GET_HOT, ADD_TO_HOT, *puts]})

        is_over.set()
        self.assertEqual(answer.status, 200, answer)
        for rival in rivals:
            rival.result()

    def test_it_commits_beside_a_counter(self):
        self.assert_commits_beside([ADD_TO_HOT])

    def test_it_commits_beside_plain_puts(self):
        self.assert_commits_beside([{"op": "put", "key": "hot", "value": "1", "encoding": "utf8"}])

    def test_it_commits_beside_writes_with_a_condition(self):
        """That is how the client libraries commit their transactions. The node reads no key for
        them, and so does not run them again."""
        check = {"op": "check", "key": "absent", "revision": 0}
        put = {"op": "put", "key": "hot", "value": "1", "encoding": "utf8"}

        self.assert_commits_beside([check, put])
