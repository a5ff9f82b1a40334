"""A slow link carries each byte once, and no deadline throws progress away."""

import concurrent.futures
import contextlib
import os
import random
import time
import unittest

import pytest

from cluster import LONG_TIMEOUTS, SLOTS, open_site, shard, slot_of, start_groups, varve
from constants import KIB
from harness import require
from http_client import make_request
from membership import SHORT_TIMEOUT, MembersCase, get, health_reason, put

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]

MEGABYTE = 1000000


def bits_per_s(size, seconds):
    """The rate of a link that takes this long for `size` bytes."""
    return 8 * size // seconds


class ThreeMachines(MembersCase):
    def start_three(self, **settings):
        """Returns the machines. The last one has etcd's leader."""
        machines = self.make_group(nodes=3, isolates=True, **settings).start().machines
        return sorted(machines, key=lambda machine: machine.member.is_leader())


class SlowLeader(ThreeMachines):
    def test_each_value_crosses_the_link_of_the_leader_once_for_each_follower(self):
        """At 2 Mbit/s, the two copies of a value take longer than a node first waits for etcd."""
        *followers, leader = self.start_three(**LONG_TIMEOUTS)
        values = [random.randbytes(60_000) for _ in range(12)]
        before = leader.sent_bytes()

        with leader.slow_link(bits_per_s=2_000_000, queue_ms=100):
            with concurrent.futures.ThreadPoolExecutor(4) as clients:
                list(clients.map(lambda n: put(followers[n % 2].node, "k", values[n]), range(12)))

        # Headers and heartbeats come on top. A watch at the leader would be a third copy.
        self.assertLess(leader.sent_bytes() - before, 2.8 * sum(map(len, values)))

    def test_small_puts_succeed_while_a_large_value_is_sent_in_small_entries(self):
        """A 256 KiB entry would use up two of cluster_timeout's five seconds, and a put can wait
        behind several. The test also counts entries, because large ones don't always cause a
        timeout: they can delay heartbeats until etcd elects a leader with a fast link."""
        *followers, leader = self.start_three(etcd_entry_bytes="256KiB")
        writer, uploader = (machine.node for machine in followers)
        entries_before = uploader.cluster_stats()["entries_proposed"]

        with leader.slow_link(bits_per_s=2_000_000, queue_ms=100):
            with concurrent.futures.ThreadPoolExecutor() as clients:
                upload = clients.submit(put, uploader, "large", random.randbytes(MEGABYTE))
                while not upload.done():
                    put(writer, "small")

        upload.result()
        self.assertEqual([node.cluster_stats()["timeouts"] for node in (writer, uploader)], [0, 0])
        entries = uploader.cluster_stats()["entries_proposed"] - entries_before
        self.assertGreater(entries, MEGABYTE // (64 * KIB))


class ReturningMachine(ThreeMachines):
    def write_backlog(self, node, megabytes=50):
        """Writes values that cannot be compressed, and returns their size in bytes."""
        count, value_bytes = 5 * megabytes, MEGABYTE // 5
        for number in range(count):
            put(node, "missed/%d" % number, random.randbytes(value_bytes))
        return count * value_bytes

    def bytes_received_until_ready(self, machine, come_back):
        """Calls `come_back`, and lets the machine catch up on a link of 40 Mbit/s."""
        before = machine.received_bytes()
        with machine.slow_link(bits_per_s=40_000_000):
            come_back()
            machine.node.wait_ready()
        return machine.received_bytes() - before

    def assert_received_only_one_copy(self, received_bytes, missed_bytes):
        """etcd's leader repeats the first megabyte up to 25 times, until that is confirmed. This
        adds up to 25 MB, and packets have headers. A second copy would double the backlog."""
        self.assertLess(received_bytes, 1.7 * missed_bytes)

    def test_after_a_restart_a_machine_receives_what_it_has_missed_only_once(self):
        """Both its etcd and its store lack the entries. The node must take them from its own etcd,
        and not fetch them over the link again."""
        away, _, leader = self.start_three(etcd_entry_bytes="256KiB")
        away.node.stop()
        missed_bytes = self.write_backlog(leader.node)

        received_bytes = self.bytes_received_until_ready(away, come_back=away.start)

        self.assert_received_only_one_copy(received_bytes, missed_bytes)

    def test_after_a_partition_a_machine_receives_what_it_has_missed_only_once(self):
        """Here the node also reads from the others for some seconds, until it sees that its own
        etcd makes progress. The backlog is larger, so that this cannot pass for a second copy."""
        away, *others = self.start_three(etcd_entry_bytes="256KiB")
        with contextlib.ExitStack() as partition:
            partition.enter_context(self.group.site.cut_links([(other, away) for other in others]))
            missed_bytes = self.write_backlog(others[-1].node, megabytes=100)
            away.node.until(lambda: away.node.state() == "cut_off")

            received_bytes = self.bytes_received_until_ready(away, come_back=partition.close)

        self.assert_received_only_one_copy(received_bytes, missed_bytes)

    def test_after_a_partition_the_log_is_kept_beyond_its_limit_while_a_machine_catches_up(self):
        away, *others = self.start_three(etcd_keep_bytes="8MiB")
        writer, stats = others[-1].node, away.node.cluster_stats
        with away.slow_link(bits_per_s=4_000_000):
            with self.group.site.cut_links([(other, away) for other in others]):
                self.write_backlog(writer, megabytes=6)
                away.node.until(lambda: away.node.state() == "cut_off")

            # The others learn from the machine's entries that it is back.
            away.node.until(lambda: "is receiving the log" in health_reason(away.node))
            proposed = stats()["entries_proposed"]
            away.node.until(lambda: stats()["entries_proposed"] > proposed + 1)
            self.write_backlog(writer, megabytes=6)

            # It sends an entry every second, and the others consider trimming every two. Then the
            # link becomes fast, because etcd may repeat its first megabyte for minutes.
            proposed = stats()["entries_proposed"]
            away.node.until(lambda: stats()["entries_proposed"] > proposed + 10)
        away.node.wait_ready()

        self.assertNotIn("discarding the local store", away.node.log())

    def test_etcd_is_not_restarted_while_it_receives_the_log_after_a_partition(self):
        away, *others = self.start_three()
        links = [link for other in others for link in ((other, away), (away, other))]
        with contextlib.ExitStack() as partition:
            partition.enter_context(self.group.site.cut_links(links))
            missed_bytes = self.write_backlog(others[-1].node)
            away.node.until(lambda: away.node.state() == "cut_off")

            # The transfer takes far longer than the 15 s after which a hung etcd is restarted.
            with away.slow_link(bits_per_s(missed_bytes, seconds=35)):
                partition.close()
                away.node.wait_ready()

        self.assertEqual(away.node.cluster_stats()["etcd_restarts"], 0)

    def test_etcd_is_not_restarted_while_it_receives_a_snapshot(self):
        away, *others = self.start_three(**SHORT_TIMEOUT)
        away.node.stop()
        snapshot_bytes = self.group.write_until_etcd_needs_snapshot(others)

        # With the short timeout, a hung etcd is restarted after 10 s. The transfer takes longer.
        with away.slow_link(bits_per_s(snapshot_bytes, seconds=20)):
            away.start()
            away.node.until(away.member.receives_snapshot)
            away.node.until(lambda: "is receiving the log" in health_reason(away.node))
            away.node.wait_ready()

        self.assertEqual(away.node.cluster_stats()["etcd_restarts"], 0)


class Shards(unittest.TestCase):
    """The group west has the slot of KEY. The link to the other machines is up to the test."""

    KEY = "a"

    def start_east_and_west(self, east_nodes, **settings):
        site = open_site(self, isolates=True)
        require(site.has_links, "no network namespace can be set up")
        self.east, self.west = start_groups(
            [site.group("east", east_nodes, **settings), site.group("west", nodes=1, **settings)]
        )
        shard(east=self.east.nodes[0], west=self.west.nodes[0])
        self.assertGreaterEqual(slot_of(self.KEY), SLOTS // 2)

    def test_a_forwarded_put_may_take_longer_than_all_timeouts(self):
        """East forwards the put to west, which owns the key. A timeout measures silence, so it
        must not end a transfer that still moves."""
        self.start_east_and_west(east_nodes=1, request_timeout="3s", **SHORT_TIMEOUT)
        put(self.east.nodes[0], self.KEY)
        value = random.randbytes(4 * MEGABYTE)

        # The link's long queue also makes the health checks of west fail.
        with self.west.machines[0].slow_link(bits_per_s(len(value), seconds=12), queue_ms=2000):
            answer = self.east.nodes[0].request("PUT", "/raw/" + self.KEY, value)

        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(get(self.west.nodes[0], self.KEY), value)

    def test_a_move_is_not_taken_over_while_a_page_arrives(self):
        self.start_east_and_west(east_nodes=3)
        value = random.randbytes(4 * MEGABYTE)
        put(self.west.nodes[0], self.KEY, value)
        source = self.west.machines[0]
        before = source.sent_bytes()

        # Another node takes a move over if its driver has saved nothing for 30 s.
        with source.slow_link(bits_per_s(len(value), seconds=40)):
            varve(self.east, "cluster", "move", str(slot_of(self.KEY)), "--to", "east")

        # After a takeover, the source would have sent the value a second time.
        self.assertLess(source.sent_bytes() - before, 1.5 * len(value))
        self.assertEqual(get(self.east.nodes[0], self.KEY), value)


class Checkpoints(unittest.TestCase):
    def test_a_checkpoint_stays_while_one_of_its_files_is_being_sent(self):
        """A node removes a checkpoint after a minute without use. One slow download is use too, or
        a peer on a slow link could never fetch the store."""
        node = open_site(self).group("n", nodes=1, **LONG_TIMEOUTS).start().nodes[0]
        for number in range(40):  # far more than the buffers of a connection hold
            put(node, "k%d" % number, random.randbytes(MEGABYTE))
        used, unused = (node.request("POST", "/admin/cluster/checkpoint").json() for _ in range(2))
        largest = max(used["files"], key=lambda file: file["bytes"])
        folder = "/admin/cluster/checkpoint/%s/" % used["id"]

        # Read at a pace at which the file takes 150 s, until the newer checkpoint has expired.
        with node.connect() as conn:
            conn.send(make_request("GET", folder + largest["name"]))
            while unused["id"] in os.listdir(node.data_dir + "/checkpoints"):
                conn.read_exactly(largest["bytes"] // 150)
                time.sleep(1)

        self.assertEqual(node.request("GET", folder + "CURRENT").status, 200)
