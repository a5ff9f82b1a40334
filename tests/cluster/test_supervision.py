"""A node looks after its etcd: one that is damaged, hangs, is deaf, or has a full disk."""

import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import time

import pytest

from cluster import DAMAGES, QUIET_DAMAGES
from harness import pause, until
from membership import (SHORT_TIMEOUT, MembersCase, Writer, cluster_view, health_reason,
                        host_and_port, member_id, put, voters)
from workload import try_request

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]


def exits(node):
    return node.log().count("etcd has exited")


def damage(machine, how="wal"):
    """Its node keeps running."""
    machine.member.signal(signal.SIGSTOP)
    machine.member.damage(how)
    machine.member.kill()


class DamageCase(MembersCase):
    def await_replacement(self, machine, old_id):
        node = machine.node
        node.until(lambda: not node.alive() or member_id(node) not in (None, old_id), "a new id")
        node.wait_ready()
        node.until(lambda: machine.name in voters(node))
        self.assertEqual(len(machine.member.old_data()), 1)


class Damage(DamageCase):
    def test_a_damaged_member_is_replaced_under_a_new_id(self):
        machines = self.make_group(3).start().machines
        writer = Writer()
        for machine, how in zip(machines, DAMAGES):
            writer.write(machine.node)
            old_id, began = member_id(machine.node), time.monotonic()
            damage(machine, how)
            self.await_replacement(machine, old_id)
            print("%s: replaced in %.1f s" % (how, time.monotonic() - began))

            # etcd would start without its WAL, and take its old id again.
            if how == "no_wal":
                self.assertEqual(exits(machine.node), 1)
            self.wait_until_tolerates_failures(machine.node, 1)
        self.assertEqual([writer.lost_keys(machine.node) for machine in machines], [set()] * 3)

    def test_data_stays_if_it_is_intact_or_the_others_have_no_quorum(self):
        a, b, c = self.make_group(3).start().machines
        ids = [member_id(machine.node) for machine in (b, c)]

        # A port that is taken is no damage. The node serves meanwhile, but is not ready.
        c.node.stop()
        with socket.create_server(c.member.peer_address):
            c.start()
            c.node.until(lambda: exits(c.node) >= 4)
            put(c.node, "k")
            self.assertEqual((c.node.health()[:2], c.node.state()), ((503, 503), "joining"))
            self.assertEqual(c.member.old_data(), [])
            c.node.stop()

        c.member.damage()
        damage(b)
        c.start()
        for machine in (b, c):
            machine.node.until(lambda node=machine.node: "is damaged" in health_reason(node))
        b.node.until(lambda: exits(b.node) >= 5)
        self.assertEqual([member_id(machine.node) for machine in (b, c)], ids)
        self.assertEqual(b.member.old_data() + c.member.old_data(), [])
        a.node.until(lambda: "no quorum" in health_reason(a.node))
        self.assertNotIn("init", health_reason(a.node))

    def test_two_of_five_rejoin_one_after_the_other(self):
        a, _, _, *damaged = self.make_group(5).start().machines
        writer = Writer()
        writer.write(a.node)
        ids = [member_id(machine.node) for machine in damaged]
        for machine in damaged:
            damage(machine)

        def have_rejoined():
            listed = cluster_view(a.node)["etcd"]["members"]
            self.assertLessEqual([one["votes"] for one in listed].count(False), 1)
            return sum(one["votes"] and one["id"] not in ids for one in listed) == 5

        until(have_rejoined, self.group.log_tails)
        self.assertEqual([writer.lost_keys(machine.node) for machine in damaged], [set()] * 2)


class QuietDamage(DamageCase):
    def stop_and_damage(self, machine, how):
        """Returns the id of the damaged member."""
        old_id = member_id(machine.node)
        machine.node.stop()
        self.assertTrue(machine.member.damage_undetectably(how))
        return old_id

    def test_each_kind_is_found_before_its_node_uses_the_member(self):
        machines = self.make_group(3).start().machines
        writer = Writer()
        for number, how in enumerate(QUIET_DAMAGES):
            machine, other = machines[number % 3], machines[(number + 1) % 3]
            for _ in range(5):
                writer.write(machine.node)
            old_id = self.stop_and_damage(machine, how)
            writer.write(other.node)
            machine.start()

            # The node serves through the other members at once.
            writer.write(machine.node)
            self.await_replacement(machine, old_id)
            shutil.rmtree(machine.member.old_data()[0])
            self.wait_until_tolerates_failures(machine.node, 1)
        self.assertEqual([writer.lost_keys(machine.node) for machine in machines], [set()] * 3)
        self.assertEqual([machine.member.old_data() for machine in machines], [[]] * 3)

    def test_nobody_is_replaced_without_an_agreeing_majority(self):
        a, b, c = self.make_group(3).start().machines
        writer = Writer()
        old_id = self.stop_and_damage(c, "record")
        writer.write(a.node)
        b.node.stop()
        c.start()
        c.node.until(lambda: "no majority says which is damaged" in health_reason(c.node))

        # The damaged member still gives its vote to the healthy one.
        writer.write(a.node)
        self.assertEqual((a.member.old_data(), c.member.old_data()), ([], []))
        b.start()
        self.await_replacement(c, old_id)
        self.assertEqual([writer.lost_keys(machine.node) for machine in (a, b, c)], [set()] * 3)

    def test_two_members_that_diverge_while_they_run_are_reported_and_not_used(self):
        a, b, c = self.make_group(3).start().machines
        self.wait_until_tolerates_failures(a.node, 1)
        b.node.stop()
        for machine in (a, c):
            put(machine.node, "k")

        # etcd reads its database through the page cache, once it has written the origin there.
        until(lambda: c.member.damage_undetectably("origin"))
        for machine in (a, c):
            machine.node.wait_for_log_lines("no majority says which is damaged")

        # If the leader's node is first, and restarts its member, the other node may continue.
        waiting = until(lambda: [one.node
                                 for one in (a, c) if "no majority" in health_reason(one.node)])
        self.assertIsNone(try_request(waiting[0], "PUT", "/raw/k", b""))

    def test_a_member_that_its_node_cannot_stop_misleads_no_other(self):
        a, b, c = self.make_group(3).start().machines
        writer = Writer()
        old_id = self.stop_and_damage(c, "record")

        # Its etcd runs by itself, while the others lose theirs in turn and look for another.
        c.start()
        until(c.member.find)
        pause(c.node.process)
        until(c.member.serves)
        for stopped in ([a], [b], [a, b]):
            resends = a.node.cluster_stats()["resends"]
            for machine in stopped:
                machine.member.signal(signal.SIGSTOP)
            if len(stopped) == 1:
                writer.write(stopped[0].node)
            else:  # without a quorum, a node tries each member
                a.node.until(lambda before=resends: a.node.cluster_stats()["resends"] > before + 3)
            for machine in stopped:
                machine.member.signal(signal.SIGCONT)
            writer.write(a.node)
            writer.write(b.node)

        c.node.signal(signal.SIGCONT)
        self.await_replacement(c, old_id)
        self.assertEqual([writer.lost_keys(machine.node) for machine in (a, b, c)], [set()] * 3)


class Restarts(MembersCase):
    def test_a_hung_member_is_restarted_and_a_needed_one_is_not(self):
        a, b, c = self.make_group(3, cluster_timeout="3s").start().machines
        c.member.signal(signal.SIGSTOP)
        c.node.until(lambda: "does not vote" in health_reason(c.node))
        c.node.wait_for_log_lines("restarting it")
        self.wait_until_tolerates_failures(c.node, 1)

        # Two deaf members still vote, over the connections that they have.
        c.node.stop()
        for machine in (a, b):
            machine.member.hang_peer_port()
        for machine in (a, b):
            self.assertIn("the quorum needs its vote",
                          machine.node.wait_for_log_lines("peer port")[0])
        put(a.node, "k")

    def test_deaf_members_are_restarted_one_at_a_time(self):
        machines = self.make_group(3, cluster_timeout="3s").start().machines
        self.wait_until_tolerates_failures(machines[0].node, 1)
        machines = sorted(machines, key=lambda machine: int(member_id(machine.node), 16))

        # The last in turn gets a head start of two of the watchdog's checks. Otherwise nodes that
        # ignore the turns might keep them by chance.
        machines[-1].member.hang_peer_port()
        time.sleep(4)
        for machine in machines[:-1]:
            machine.member.hang_peer_port()

        # Each line begins with its time.
        lines = [machine.node.wait_for_log_lines("restarting it")[0] for machine in machines]
        self.assertEqual(lines, sorted(lines))
        for machine in machines:
            self.wait_until_tolerates_failures(machine.node, 1)
            until(lambda member=machine.member: not member.peer_port_hangs())

    def test_long_warnings_are_readable_and_restarts_back_off(self):
        machine = self.make_group(1, **SHORT_TIMEOUT).start().machines[0]
        node = machine.node
        node.stop()

        # This stand-in for etcd warns, and then hangs. A healthy cluster causes the first warning.
        lines = [{"level": "warn", "msg": "failed to apply request",
                  "error": "mvcc: required revision has been compacted"},
                 {"level": "warn", "msg": "a long one", "error": "why", "request": '"\\' * 9000},
                 {"level": "warn", "msg": "a large id", "id": 2 ** 64 - 1, "key": "\0"}]
        program = pathlib.Path(node.dir, "etcd")
        program.write_text("#!/bin/sh\ncat <<'END'\n%s\nEND\nexec sleep 999\n"
                           % "\n".join(map(json.dumps, lines)))
        program.chmod(0o755)
        node.launcher = [*node.launcher, "env", "PATH=%s:%s" % (node.dir, os.environ["PATH"])]
        machine.start()
        self.assertTrue(node.wait_for_log_lines("a long one")[0].endswith("etcd: a long one: why"))
        self.assertTrue(node.wait_for_log_lines("a large id")[0].endswith("etcd: a large id"))
        self.assertNotIn("compacted", node.log())

        node.until(lambda: node.log().count("restarting it") >= 2)
        self.assertEqual(re.findall(r"restarting it after (\d+) s", node.log()), ["10", "20"])


class FullDisks(MembersCase):
    def test_health_names_the_disk_and_stale_reads_continue(self):
        group = self.make_group(3, isolates=True, cluster_timeout="2s").start()
        writer = Writer()
        writer.write(group.nodes[0])
        self.assertEqual([writer.lost_keys(node) for node in group.nodes], [set()] * 3)

        def have_run_out():
            """What an etcd frees as it exits is taken as well."""
            for machine in group.machines:
                machine.member.disk.fill()
            try_request(group.nodes[0], "PUT", "/raw/ballast", random.randbytes(1 << 20))
            return (sum("no space left" in node.log() for node in group.nodes) >= 2 and
                    all("disk of this node's etcd is full" in health_reason(node)
                        for node in group.nodes))

        until(have_run_out, group.log_tails)
        for node in group.nodes:
            self.assertEqual(node.request("GET", "/raw/model/0?consistency=stale").status, 200)

        # A new machine finds no etcd, but must not conclude that there is no cluster.
        full = [host_and_port(node) for node in group.nodes if exits(node)]
        new = group.add_machine(cluster_join=",".join(full)).node.start(wait=False)
        new.until(lambda: re.search("waits for a cluster|no quorum", health_reason(new)))
        self.assertNotIn("init", health_reason(new))
        new.stop()

        for machine in group.machines:
            machine.member.disk.free()
        for machine in group.machines[:3]:
            machine.node.wait_ready()
            self.assertEqual((writer.lost_keys(machine.node), machine.member.old_data()),
                             (set(), []))
