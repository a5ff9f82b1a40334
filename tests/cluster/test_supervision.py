"""A node looks after its etcd: one that is damaged, hangs, is deaf, or has a full disk."""

import itertools
import json
import random
import re
import shutil
import signal
import socket
import time

import pytest

from cluster import DAMAGES, QUIET_DAMAGES
from constants import MIB
from harness import pause, until
from membership import (
    SHORT_TIMEOUT,
    MembersCase,
    Writer,
    cluster_view,
    health_reason,
    host_and_port,
    member_id,
    put,
    replace_etcd,
    voters,
)
from workload import try_request

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]


def etcd_exit_count(node):
    return node.log().count("etcd has exited")


def damage_and_kill_etcd(machine, how="wal"):
    """Its node keeps running, and restarts it."""
    machine.member.signal(signal.SIGSTOP)
    machine.member.damage(how)
    machine.member.kill()


class DamageCase(MembersCase):
    def assert_member_is_replaced(self, machine, old_id):
        """Waits until the machine votes under a new id. Its old data must have been put aside."""
        node = machine.node
        node.until(lambda: not node.alive() or member_id(node) not in (None, old_id), "a new id")
        node.wait_ready()
        node.until(lambda: machine.name in voters(node))
        self.assertEqual(len(machine.member.old_data()), 1)

    def assert_no_write_is_lost(self, writer, machines):
        for machine in machines:
            self.assertEqual(writer.lost_keys(machine.node), set(), machine.name)

    def assert_no_data_is_put_aside(self, machines):
        """A node puts etcd's data aside when it replaces its member."""
        for machine in machines:
            self.assertEqual(machine.member.old_data(), [], machine.name)


class Damage(DamageCase):
    def test_a_damaged_member_is_replaced_under_a_new_id(self):
        """With its old id and without its data, a member of etcd would have forgotten its votes.
        Each machine in turn gets another kind of damage."""
        machines = self.make_group(nodes=3).start().machines
        writer = Writer()

        for machine, how in zip(machines, DAMAGES):
            with self.subTest(damage=how):
                writer.write(machine.node)
                old_id, began = member_id(machine.node), time.monotonic()

                damage_and_kill_etcd(machine, how)

                self.assert_member_is_replaced(machine, old_id)
                print("%s: replaced in %.1f s" % (how, time.monotonic() - began))
                if how == "no_wal":
                    # The kill is its only exit. If the node restarted it, etcd would start without
                    # its WAL, and take its old id again.
                    self.assertEqual(etcd_exit_count(machine.node), 1)
                self.wait_until_tolerates_failures(machine.node, count=1)

        self.assert_no_write_is_lost(writer, machines)

    def test_data_stays_if_it_is_intact_or_the_others_have_no_quorum(self):
        """A node replaces its member after three exits of etcd that show damage, but only if the
        other members are a quorum that has every write."""
        a, b, c = self.make_group(nodes=3).start().machines
        ids = [member_id(machine.node) for machine in (b, c)]

        # A port that is taken is no damage. The node serves meanwhile, but is not ready.
        c.node.stop()
        with socket.create_server(c.member.peer_address):
            c.start()
            c.node.until(lambda: etcd_exit_count(c.node) > 3)
            put(c.node, "k")
            health_status, ready_status, _ = c.node.health()
            self.assertEqual((health_status, ready_status, c.node.state()), (503, 503, "joining"))
            self.assert_no_data_is_put_aside([c])
            c.node.stop()

        # Two of three are damaged. They keep their ids and data, and no new cluster is advised.
        c.member.damage()
        damage_and_kill_etcd(b)
        c.start()
        for machine in (b, c):
            machine.node.until(lambda node=machine.node: "is damaged" in health_reason(node))
        b.node.until(lambda: etcd_exit_count(b.node) > 1 + 3)  # the first one is the kill
        self.assertEqual([member_id(machine.node) for machine in (b, c)], ids)
        self.assert_no_data_is_put_aside([b, c])
        a.node.until(lambda: "no quorum" in health_reason(a.node))
        self.assertNotIn("init", health_reason(a.node))

    def test_two_damaged_members_of_five_rejoin_one_after_the_other(self):
        """Each rejoins as a learner, which has no vote, and etcd allows only one of those."""
        machines = self.make_group(nodes=5).start().machines
        intact, damaged = machines[0], machines[-2:]
        writer = Writer()
        writer.write(intact.node)
        old_ids = [member_id(machine.node) for machine in damaged]

        for machine in damaged:
            damage_and_kill_etcd(machine)

        def all_vote_without_an_old_id():
            listed = cluster_view(intact.node)["etcd"]["members"]
            self.assertLessEqual(sum(not one["votes"] for one in listed), 1, "two learners")
            return sum(one["votes"] and one["id"] not in old_ids for one in listed) == len(machines)

        until(all_vote_without_an_old_id, self.group.log_tails)
        self.assert_no_write_is_lost(writer, damaged)


class QuietDamage(DamageCase):
    """etcd's database has no checksums, so a member with a flipped bit starts and votes. The nodes
    find it by comparing the data of all members."""

    def stop_and_flip_bits_in_etcd(self, machine, how):
        """Returns the id of the damaged member."""
        old_id = member_id(machine.node)
        machine.node.stop()
        self.assertTrue(machine.member.damage_undetectably(how))
        return old_id

    def test_each_kind_of_flipped_bit_in_etcd_is_found_before_its_node_uses_the_member(self):
        """etcd itself notices nothing. A node that wrote through such a member could acknowledge
        writes that the other members refuse."""
        machines = self.make_group(nodes=3).start().machines
        writer = Writer()
        victims, helpers = itertools.cycle(machines), itertools.cycle(machines[1:] + machines[:1])

        for how, victim, other in zip(QUIET_DAMAGES, victims, helpers):
            with self.subTest(damage=how):
                writer.write(victim.node, count=25)
                old_id = self.stop_and_flip_bits_in_etcd(victim, how)
                writer.write(other.node)

                victim.start()

                writer.write(victim.node)  # it serves through the other members at once
                self.assert_member_is_replaced(victim, old_id)
                shutil.rmtree(victim.member.old_data()[0])
                self.wait_until_tolerates_failures(victim.node, count=1)

        self.assert_no_write_is_lost(writer, machines)
        self.assert_no_data_is_put_aside(machines)  # so no intact member was replaced

    def test_nobody_is_replaced_without_an_agreeing_majority(self):
        """Of two members whose data differs, either may be the damaged one. A third decides."""
        intact, absent, damaged = machines = self.make_group(nodes=3).start().machines
        writer = Writer()
        old_id = self.stop_and_flip_bits_in_etcd(damaged, "record")
        writer.write(intact.node)
        absent.node.stop()

        damaged.start()

        damaged.node.until(
            lambda: "no majority to decide which is damaged" in health_reason(damaged.node)
        )
        writer.write(intact.node)  # the damaged member still gives its vote
        self.assert_no_data_is_put_aside([intact, damaged])

        absent.start()

        self.assert_member_is_replaced(damaged, old_id)
        self.assert_no_write_is_lost(writer, machines)

    def test_two_members_that_diverge_while_they_run_are_reported_and_not_used(self):
        """The third member is down, so nobody can tell which of the two is damaged."""
        intact, absent, damaged = self.make_group(nodes=3).start().nodes
        self.wait_until_tolerates_failures(intact, count=1)
        absent.stop()
        for node in (intact, damaged):
            put(node, "k")

        # etcd reads its database through the page cache, so it sees the change at once. The test
        # tries again until etcd has written the key `origin` to that file.
        until(lambda: damaged.machine.member.damage_undetectably("origin"))

        for node in (intact, damaged):
            node.wait_for_log_lines("no majority to decide which is damaged")
        # If the leader's node is first, and restarts its member, the other node may continue.
        waiting = until(
            lambda: [node for node in (intact, damaged) if "no majority" in health_reason(node)]
        )
        self.assertIsNone(try_request(waiting[0], "PUT", "/raw/k", b""), "it takes a write")

    def test_a_damaged_member_that_its_node_cannot_stop_misleads_no_other_node(self):
        """A node whose own etcd hangs turns to another member. It must never use the damaged one,
        which here keeps running because its node is paused."""
        a, b, damaged = machines = self.make_group(nodes=3).start().machines
        writer = Writer()
        old_id = self.stop_and_flip_bits_in_etcd(damaged, "record")
        damaged.start()
        until(damaged.member.find)
        pause(damaged.node.process)
        until(damaged.member.serves)

        def moves():
            return a.node.cluster_stats()["member_changes"]

        for hanging in ([a], [b], [a, b]):
            moves_before = moves()
            for machine in hanging:
                machine.member.signal(signal.SIGSTOP)
            if len(hanging) == 1:
                writer.write(hanging[0].node)
            else:  # there is no quorum, so wait until a has had the time to try each member
                a.node.until(lambda before=moves_before: moves() > before + len(machines))
            for machine in hanging:
                machine.member.signal(signal.SIGCONT)
            writer.write(a.node)
            writer.write(b.node)
        damaged.node.signal(signal.SIGCONT)

        self.assert_member_is_replaced(damaged, old_id)
        self.assert_no_write_is_lost(writer, machines)


class Restarts(MembersCase):
    def test_a_hung_member_is_restarted_and_a_needed_one_is_not(self):
        a, b, c = self.make_group(nodes=3, cluster_timeout="3s").start().machines

        # The other two are a quorum, so the node restarts its hung etcd.
        c.member.signal(signal.SIGSTOP)
        c.node.until(lambda: "is not voting" in health_reason(c.node))
        c.node.wait_for_log_lines("restarting it")
        self.wait_until_tolerates_failures(c.node, count=1)

        # A member whose peer port hangs still votes, over the connections that it has. With c down,
        # a restart of either of the others would cost the quorum.
        c.node.stop()
        for machine in (a, b):
            machine.member.hang_peer_port()
        for machine in (a, b):
            self.assertIn(
                "the quorum needs its vote", machine.node.wait_for_log_lines("peer port")[0]
            )
        put(a.node, "k")

    def test_deaf_members_are_restarted_one_at_a_time(self):
        """A deaf member accepts no new connection from its peers, but still votes. Restarting all
        at once would cost the quorum, so they take turns in the order of their ids."""
        machines = self.make_group(nodes=3, cluster_timeout="3s").start().machines
        self.wait_until_tolerates_failures(machines[0].node, count=1)
        machines = sorted(machines, key=lambda machine: int(member_id(machine.node), base=16))

        # The last in turn gets a head start of two of the watchdog's checks. Otherwise nodes that
        # ignore the turns might keep them by chance.
        machines[-1].member.hang_peer_port()
        time.sleep(4)
        for machine in machines[:-1]:
            machine.member.hang_peer_port()

        # Each line begins with its time, so sorted lines are in the order of the restarts.
        lines = [machine.node.wait_for_log_lines("restarting it")[0] for machine in machines]
        self.assertEqual(lines, sorted(lines))
        for machine in machines:
            self.wait_until_tolerates_failures(machine.node, count=1)
            until(lambda member=machine.member: not member.peer_port_hangs())

    def test_warnings_of_etcd_are_logged_as_text_and_its_restarts_back_off(self):
        """A script takes the place of etcd. It prints three warnings in JSON, and then hangs."""
        node = self.make_group(nodes=1, **SHORT_TIMEOUT).start().nodes[0]
        node.stop()
        harmless = {
            "level": "warn",
            "msg": "failed to apply request",
            "error": "mvcc: required revision has been compacted",
        }
        too_long = {"level": "warn", "msg": "a long one", "error": "why", "request": '"\\' * 9000}
        hard_to_parse = {"level": "warn", "msg": "a large id", "id": 2**64 - 1, "key": "\0"}
        warnings = "\n".join(map(json.dumps, (harmless, too_long, hard_to_parse)))
        replace_etcd(node, "cat <<'END'\n%s\nEND\nexec sleep 999" % warnings)

        node.start(wait=False)

        # The log has only the message and the error, and no warning that a healthy cluster causes.
        self.assertTrue(node.wait_for_log_lines("a long one")[0].endswith("etcd: a long one: why"))
        self.assertTrue(node.wait_for_log_lines("a large id")[0].endswith("etcd: a large id"))
        self.assertNotIn("compacted", node.log())

        # A hung etcd gets at least 10 s, and each restart doubles that.
        node.until(lambda: node.log().count("restarting it") >= 2)
        self.assertEqual(re.findall(r"restarting it after (\d+) s", node.log()), ["10", "20"])


class FullDisks(DamageCase):
    def write_until_the_disks_of_all_etcds_are_full(self):
        """Returns when most etcds have run out of space, and /health of each node names the
        disk."""

        def have_run_out():
            for machine in self.group.machines:
                machine.member.disk.fill()  # again each time, since an etcd frees space as it exits
            try_request(nodes[0], "PUT", "/raw/ballast", random.randbytes(MIB))
            return sum("no space left" in node.log() for node in nodes) > len(nodes) / 2 and all(
                "this node's etcd data is full" in health_reason(node) for node in nodes
            )

        nodes = self.group.nodes
        until(have_run_out, self.group.log_tails)

    def test_full_disks_of_etcd_leave_stale_reads_and_count_as_neither_damage_nor_loss(self):
        group = self.make_group(nodes=3, isolates=True, cluster_timeout="2s").start()
        machines = list(group.machines)
        writer = Writer()
        writer.write(group.nodes[0])  # the keys model/0, model/1 and so on
        self.assert_no_write_is_lost(writer, machines)

        self.write_until_the_disks_of_all_etcds_are_full()

        for node in group.nodes:
            self.assertEqual(node.request("GET", "/raw/model/0?consistency=stale").status, 200)

        # A new machine finds no etcd at its hosts, but must not advise `cluster init`.
        without_etcd = [host_and_port(node) for node in group.nodes if etcd_exit_count(node)]
        new = group.add_machine(cluster_join=",".join(without_etcd)).node.start(wait=False)
        new.until(lambda: re.search("waiting for a cluster|no quorum", health_reason(new)))
        self.assertNotIn("init", health_reason(new))
        new.stop()

        # With space, all members continue with their data.
        for machine in group.machines:
            machine.member.disk.free()
        for machine in machines:
            machine.node.wait_ready()
        self.assert_no_write_is_lost(writer, machines)
        self.assert_no_data_is_put_aside(machines)
