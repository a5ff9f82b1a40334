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
from harness import WITH_ETCD, budget_choose, free_port
from membership import SHORT_TIMEOUT, MembersCase, Writer, cluster_view, etcd_members, host_and_port

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]

REFUSED = 3


def revision_of(node):
    return int(re.match(r"revision (\d+) of history", cluster_tool("position", node.data_dir))[1])


def move(nodes):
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


class Recovery(MembersCase):
    def answer(self, node, text, code):
        """Runs the command on a terminal."""
        keyboard, terminal = pty.openpty()
        self.addCleanup(os.close, keyboard)
        self.addCleanup(os.close, terminal)
        os.write(keyboard, text)
        return node_tool(node, "init", "--again", stdin=terminal, code=code)

    def test_new_addresses_lose_nothing(self):
        nodes = self.make_group(3, **SHORT_TIMEOUT).start().nodes
        writer = Writer()
        for moves in range(1, 1 + budget_choose(1, 1, 12)):
            first, second, last = random.sample(nodes, 3)
            writer.write(first)
            self.assertIn("varved is running", node_tool(first, "init", "--again", code=REFUSED))
            first.stop()
            self.assertIn("may still have a quorum",
                          node_tool(first, "init", "--again", "--accept-data-loss", code=REFUSED))
            writer.write(second)
            writer.write(last)
            second.stop()
            last.stop()
            before = {node: revision_of(node) for node in nodes}

            move(nodes)
            start_without_quorum(second, last)
            said = node_tool(first, "init", "--again", code=REFUSED)
            newest = nodes[int(re.search(r"the node n(\d) at \S+ has a newer store", said)[1])]
            self.assertEqual(before[newest], max(before.values()))
            self.assertEqual(revision_of(first), before[first])

            start_without_quorum(first)
            newest.stop()
            self.assertIn("No machine has a newer store", node_tool(newest, "init", "--again"))
            newest.start()
            for node in nodes:
                if node is not newest:
                    node.stop()
                    if node is first:  # a machine may have lost etcd's data too
                        shutil.rmtree(node.machine.member.data_dir + "/member/wal")
                    node_tool(node, "join", "--yes", host_and_port(newest))
                    node.start()
                self.assertEqual(writer.lost_keys(node), set())
                self.assertEqual(len(node.machine.member.old_data()), moves)

    def test_a_loss_is_announced_and_no_data_deleted(self):
        a, b = self.make_group(2, **SHORT_TIMEOUT).start().nodes
        writer = Writer()
        writer.write(a)
        for node in (b, a):
            node.machine.kill()

        said = node_tool(a, "init", "--again", code=REFUSED)
        self.assertIn("the node n1 does not respond", said)
        self.assertRegex(said, "may be lost.* revision %d" % revision_of(a))
        self.answer(a, b"\n", REFUSED)
        self.assertEqual(a.machine.member.old_data(), [])
        self.assertRegex(self.answer(a, b"y\n", 0), r"(?s)may be lost.*\[y/N\]")
        self.assertEqual(writer.lost_keys(a.start()), set())
        self.assertIn("in a new cluster already", node_tool(b, "init", "--again", code=REFUSED))

        # Without its list a machine cannot know that it was alone.
        a.stop()
        os.truncate(a.data_dir + "-etcd/members.json", 3)
        self.assertIn("no list", node_tool(a, "init", "--again", code=REFUSED))
        self.assertIn("may be lost", node_tool(a, "init", "--again", "--accept-data-loss"))
        self.assertEqual(writer.lost_keys(a.start()), set())
        self.assertEqual(len(a.machine.member.old_data()), 2)

    def test_a_member_that_only_others_know_counts(self):
        group = self.make_group(2, **SHORT_TIMEOUT).start()
        a, b = group.nodes
        saved = a.data_dir + "-etcd/members.json"
        a.until(lambda: "n1" in etcd_members(a))
        earlier = shutil.copy(saved, group.site.dir)
        group.add_machine().node.start()
        b.until(lambda: "n2" in etcd_members(b))
        group.stop()

        shutil.copy(earlier, saved)
        start_without_quorum(b)
        self.assertIn("n2 does not respond", node_tool(a, "init", "--again", code=REFUSED))

        # A machine that hangs is like one that is off.
        b.signal(signal.SIGSTOP)
        self.assertIn("n1 does not respond", node_tool(a, "init", "--again", code=REFUSED))
