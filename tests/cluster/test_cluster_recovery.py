"""`varve-tool cluster init --again` keeps what the disks have, or says beforehand what may be lost.
These tests run it without systemd; install/guides/cluster.py runs it with a unit."""

import os
import pty
import random
import re
import shutil
import signal

import pytest

from cluster import cluster_tool, node_tool
from exit_status import ToolExit
from harness import WITH_ETCD, budget_choose, free_port
from membership import SHORT_TIMEOUT, MembersCase, Writer, cluster_view, etcd_members, host_and_port

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]


def revision_of(node):
    """That of a stopped node's store."""
    return int(re.match(r"revision (\d+) of history", cluster_tool("position", node.data_dir))[1])


def change_addresses(nodes):
    """From their next start they use other ports, so their etcds no longer find each other."""
    for node in nodes:
        node.port = free_port(WITH_ETCD)
        node.settings["peer_url"] = node.url
    for node in nodes:
        node.settings["cluster_join"] = ",".join(map(host_and_port, nodes))


def start_without_quorum(*nodes):
    for node in nodes:
        node.start(wait=False)
    for node in nodes:
        node.wait_quorum_lost()
        node.until(lambda node=node: "revision" in cluster_view(node))


def refusal_of_init_again(node, *flags):
    """Runs `varve-tool cluster init --again`, which must fail. Returns what it has printed."""
    return node_tool(node, "init", "--again", *flags, code=ToolExit.OTHER_FAILURE)


class Recovery(MembersCase):
    def init_again_on_terminal(self, node, typed, code):
        """Returns what the command has printed. `typed` is the operator's reply to its question."""
        keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, keyboard)
        self.addCleanup(os.close, terminal)
        os.write(keyboard, typed)
        return node_tool(node, "init", "--again", stdin=terminal, code=code)

    def test_new_addresses_lose_nothing(self):
        """If all machines get new addresses, the operator makes a new cluster from one store. The
        tool must insist on the newest store, because only that has every acknowledged write."""
        nodes = self.make_group(nodes=3, **SHORT_TIMEOUT).start().nodes
        writer = Writer()
        for recoveries in range(1, 1 + budget_choose(1, 1, 12)):
            # The node `stale` stops first, and misses the last writes.
            stale, *others = random.sample(nodes, 3)
            writer.write(stale)
            self.stop_and_assert_init_is_refused_beside_a_quorum(stale)
            for node in others:
                writer.write(node)
            for node in others:
                node.stop()

            change_addresses(nodes)
            newest = self.assert_init_is_refused_and_names_newest_node(stale, others)

            # The operator follows that advice. The other nodes run, so the tool can compare stores.
            start_without_quorum(stale)
            newest.stop()
            self.assertIn("No machine has a newer store", node_tool(newest, "init", "--again"))
            newest.start()

            # The others join again. One has lost etcd's WAL too, which must not stop it.
            for node in nodes:
                if node is not newest:
                    self.join_again(node, newest, has_lost_etcd_wal=node is stale)
                self.assertEqual(writer.lost_keys(node), set())
                # Each recovery puts etcd's data aside in a folder, and deletes none.
                self.assertEqual(len(node.machine.member.old_data()), recoveries)

    def stop_and_assert_init_is_refused_beside_a_quorum(self, node):
        self.assertIn("varved is running", refusal_of_init_again(node))
        node.stop()
        self.assertIn("may still have a quorum", refusal_of_init_again(node, "--accept-data-loss"))

    def assert_init_is_refused_and_names_newest_node(self, stale, others):
        """All nodes are stopped. Starts the others, and returns the one that the tool names."""
        revisions = {node: revision_of(node) for node in self.group.nodes}
        start_without_quorum(*others)

        said = refusal_of_init_again(stale)

        number = int(re.search(r"node n(\d) at \S+ has a newer store", said)[1])
        newest = self.group.nodes[number]
        self.assertEqual(revisions[newest], max(revisions.values()))
        self.assertEqual(revision_of(stale), revisions[stale])
        return newest

    @staticmethod
    def join_again(node, founder, has_lost_etcd_wal):
        node.stop()
        if has_lost_etcd_wal:
            shutil.rmtree(node.machine.member.data_dir + "/member/wal")
        node_tool(node, "join", "--yes", host_and_port(founder))
        node.start()

    def test_init_again_needs_consent_if_writes_may_be_lost_and_deletes_no_data(self):
        """A machine that does not respond may have a newer store. The tool warns of that, and
        puts etcd's data aside in a folder (`old_data`) instead of deleting it."""
        a, b = self.make_group(nodes=2, **SHORT_TIMEOUT).start().nodes  # named n0 and n1
        writer = Writer()
        writer.write(a)
        for node in (b, a):
            node.machine.kill()

        # Without a terminal, or without a yes, it refuses and changes nothing.
        said = refusal_of_init_again(a)
        self.assertIn("node n1 does not respond", said)
        self.assertRegex(said, "may be lost.* revision %d" % revision_of(a))
        self.init_again_on_terminal(a, typed=b"\n", code=ToolExit.OTHER_FAILURE)
        self.assertEqual(a.machine.member.old_data(), [])

        # After a yes the new cluster has all keys, and b cannot make a second one beside it.
        said = self.init_again_on_terminal(a, typed=b"y\n", code=ToolExit.OK)
        self.assertRegex(said, r"(?s)may be lost.*\[y/N\]")
        self.assertEqual(writer.lost_keys(a.start()), set())
        self.assertIn("already in a new cluster", refusal_of_init_again(b))

        # With a damaged list of members, a cannot know that it was alone, and needs consent again.
        a.stop()
        os.truncate(a.data_dir + "-etcd/members.json", 3)
        self.assertIn("no list", refusal_of_init_again(a))
        self.assertIn("may be lost", node_tool(a, "init", "--again", "--accept-data-loss"))
        self.assertEqual(writer.lost_keys(a.start()), set())
        self.assertEqual(len(a.machine.member.old_data()), 2)  # one from each init that succeeded

    def test_init_again_also_asks_a_member_that_only_other_machines_know(self):
        """A machine that was off may have missed a join, and the new member may have the newest
        store. Here n0 gets back its list of members from before n2 joined."""
        group = self.make_group(nodes=2, **SHORT_TIMEOUT).start()
        n0, n1 = group.nodes
        saved_list = n0.data_dir + "-etcd/members.json"
        n0.until(lambda: "n1" in etcd_members(n0))
        list_without_n2 = shutil.copy(saved_list, group.site.dir)
        group.add_machine().node.start()
        n1.until(lambda: "n2" in etcd_members(n1))
        group.stop()

        shutil.copy(list_without_n2, saved_list)
        start_without_quorum(n1)

        self.assertIn("n2 does not respond", refusal_of_init_again(n0))

        # A machine that hangs counts like one that is off.
        n1.signal(signal.SIGSTOP)
        self.assertIn("n1 does not respond", refusal_of_init_again(n0))
