"""A join that fails, at whichever step, harms no machine that serves.

A new machine first becomes a learner of etcd, which has no vote. If its vote would raise the
quorum, it is promoted only when its node has caught up and has room for puts.
"""

import concurrent.futures
import contextlib
import itertools
import os
import random
import signal
import threading

import pytest

from constants import MIB
from membership import (
    SHORT_TIMEOUT,
    MembersCase,
    cluster_view,
    etcd_members,
    etcd_problem,
    get,
    health_reason,
    member_id,
    put,
    voters,
)
from nemesis import ALWAYS

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]

# What a joining node logs at each step before its promotion.
JOIN_STEPS = ("joining etcd as", ": fetching", ": ready")
NO_VOTE_FOR_LACK_OF_SPACE = "cannot vote yet, and its disk is too full"


def leave_no_room_for_puts(machine):
    """The store still fits on the disk. So the node joins, but is not promoted."""
    machine.node.disk.leave_free(12 * MIB)


def free_disks(machine):
    for program in machine.programs:
        program.disk.free()


def start_as_learner_with_full_disk(machine):
    """Returns when only the lack of space keeps the machine from getting its vote."""
    leave_no_room_for_puts(machine)
    node = machine.node.start(wait=False)
    node.until(lambda: NO_VOTE_FOR_LACK_OF_SPACE in health_reason(node) or node.state() == "ready")
    assert NO_VOTE_FOR_LACK_OF_SPACE in health_reason(node), "it votes"


class Joins(MembersCase):
    @contextlib.contextmanager
    def assert_no_put_fails(self, node):
        """Puts a key every 20 ms meanwhile, and repeats none. Yields a function that waits for a
        number of further puts."""

        def write():
            with node.connect() as conn:
                while not ends.wait(0.02):
                    answer = conn.request("PUT", "/raw/count", b"%d" % len(done))
                    self.assertEqual(answer.status, 200, answer.body)
                    done.append(answer)

        def wait_for_puts(count):
            count += len(done)
            node.until(lambda: writer.done() and writer.result() or len(done) >= count)

        ends, done = threading.Event(), []
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                yield wait_for_puts
            finally:
                ends.set()
        writer.result()
        self.assertEqual(get(node, "count"), b"%d" % (len(done) - 1))

    def join_anew_until(self, machine, logged):
        """Wipes and starts the machine. Returns when it has logged this step of its join."""
        machine.wipe()
        free_disks(machine)
        seen = len(machine.node.log()) if machine.node.starts else 0
        leave_no_room_for_puts(machine)
        machine.start()
        machine.node.until(lambda: logged in machine.node.log()[seen:], logged)

    @contextlib.contextmanager
    def fault_at(self, joiner, fault):
        """A context in which the joiner is "killed", "cut off", or has "full disks"."""
        first = self.group.machines[0]
        links = [(first, joiner), (joiner, first)] if fault == "cut off" else []
        with self.group.site.cut_links(links):
            if fault == "killed":
                joiner.kill()
            if fault == "full disks":
                for program in joiner.programs:
                    program.disk.fill()
            yield

    def test_a_failure_at_any_step_costs_the_first_machine_no_write(self):
        """A second voter would raise the quorum to two. So until a joiner can do its part, it must
        count neither as a voter, nor for the admission of puts, nor for trimming the log."""
        group = self.make_group(nodes=1, isolates=True, cluster_timeout="10s").start()
        first, joiner = group.nodes[0], group.add_machine()  # named n0 and n1
        put(first, "large", random.randbytes(MIB))

        with self.assert_no_put_fails(first) as wait_for_puts:
            for step, fault in itertools.product(JOIN_STEPS, ("killed", "cut off", "full disks")):
                with self.subTest(step=step, fault=fault):
                    self.join_anew_until(joiner, logged=step)
                    if step == ": ready":
                        wait_for_puts(100)  # 2 s; n0 reads the joiner's record once a second

                    with self.fault_at(joiner, fault):
                        wait_for_puts(10)

                    self.assertEqual(voters(first), ["n0"])

            # The joiner claims to have synced nothing, so trimming does not rely on its store.
            self.assertEqual(cluster_view(first)["nodes"][1]["synced_version"], 0)

            # With enough space, the join completes.
            free_disks(joiner)
            joiner.node.wait_ready()
            first.until(lambda: voters(first) == ["n0", "n1"])

    def test_a_dead_joiner_leaves_no_trace_and_can_return(self):
        """etcd allows only one learner, so a dead one would keep all other machines out."""
        group = self.make_group(nodes=1, isolates=True, **SHORT_TIMEOUT).start()
        first, joiner = group.machines[0], group.add_machine()
        start_as_learner_with_full_disk(joiner)
        first.node.until(lambda: len(cluster_view(first.node)["nodes"]) == 2)

        # The first node removes both the joiner's member of etcd and its record.
        with group.site.cut_links([(first, joiner), (joiner, first)]):
            first.node.until(
                lambda: len(cluster_view(first.node)["nodes"]) == len(etcd_members(first.node)) == 1
            )

        # With its link and enough space, the joiner begins again by itself.
        joiner.node.disk.free()
        joiner.node.wait_ready()
        put(joiner.node, "k")

    def test_a_machine_names_a_disk_that_is_too_full_before_it_becomes_a_learner(self):
        group = self.make_group(nodes=1, isolates=True).start()
        joiner = group.add_machine()
        store_bytes = 4 * MIB
        put(group.nodes[0], "large", random.randbytes(store_bytes))
        os.mkdir(joiner.node.data_dir)
        joiner.node.disk.leave_free(store_bytes // 2)
        joiner.member.disk.leave_free(100 * MIB)  # etcd needs 128 MiB

        joiner.start()

        # It names etcd's folder first, and the store's once etcd has room. It blames no port.
        node = joiner.node
        for disk, folder in ((joiner.member.disk, "/data-etcd: "), (node.disk, "/data: ")):
            node.until(lambda folder=folder: folder in etcd_problem(node) or member_id(node))
            self.assertIn("its disk is too full", health_reason(node))
            self.assertNotRegex(node.log(), r"learner|\bports\b")
            disk.free()
        node.wait_ready()

    def test_a_slow_learner_stays_and_the_next_one_waits(self):
        """etcd allows one learner at a time. One whose node responds must not be removed as dead,
        however long it takes. Here full disks keep the joiners from their promotion."""
        group = self.make_group(nodes=1, isolates=True, **SHORT_TIMEOUT).start()
        first, second, third = group.machines[0], group.add_machine(), group.add_machine()
        start_as_learner_with_full_disk(second)
        learner_id = member_id(second.node)

        # The wait is logged again after 15 s, and a dead learner would be removed after 12.
        leave_no_room_for_puts(third)
        third.start()
        third.node.until(
            lambda: (
                third.node.log().count("another machine is joining") >= 2
                or member_id(second.node) != learner_id
            )
        )

        self.assertEqual((member_id(second.node), voters(first.node)), (learner_id, ["n0"]))
        _, ready_status, _ = second.node.health()
        self.assertEqual(ready_status, 503)

        # The third vote does not raise the quorum, so it is given in spite of the full disk.
        second.node.disk.free()
        first.node.until(lambda: len(voters(first.node)) == 3)

        # The fourth vote does raise it, so that machine stays a learner.
        fourth = group.add_machine()
        start_as_learner_with_full_disk(fourth)
        self.assertEqual(voters(fourth.node), ["n0", "n1", "n2"])


class CorrectedAddresses(MembersCase):
    def join_after_wrong_address(self):
        node = self.group.add_machine().node
        right_url = node.settings["peer_url"]
        node.settings["peer_url"] = "https://127.0.0.2:%d" % node.port  # it does not listen there
        node.start(wait=False).until(lambda: "cannot reach this node's etcd" in etcd_problem(node))
        node.stop()
        node.settings["peer_url"] = right_url
        return node.start()

    def test_nodes_with_corrected_addresses_vote(self):
        """Older versions of etcd list a learner as a voter once its address is updated, although
        Raft gives it no vote. Only the loss of a real voter shows the difference."""
        first = self.make_group(nodes=1, cluster_timeout="3s").start().machines[0]
        second, third = self.join_after_wrong_address(), self.join_after_wrong_address()
        self.wait_until_tolerates_failures(second, count=1)

        first.kill()

        put(second, "k", b"value")
        self.assertEqual(get(third, "k"), b"value")


class Successors(MembersCase):
    def test_a_replaced_learner_does_not_replace_its_successor(self):
        """A machine that joins removes a dead member of the same name. If the removed machine did
        the same when it returns, the two would keep replacing each other."""
        group = self.make_group(nodes=1, isolates=True, cluster_timeout="3s").start()
        old, successor = group.add_machine(), group.add_machine(node_name="n1")  # both are n1
        for machine in (old, successor):
            start_as_learner_with_full_disk(machine)
            machine.kill()

        old.start()
        old.node.until(lambda: not old.node.alive() or "will replace an earlier" in old.node.log())

        self.assertNotIn("will replace an earlier", old.node.log())
        self.assert_exits(old, "has been removed")

    def test_a_machine_that_is_replaced_while_it_starts_claims_no_name(self):
        """A node that claims a name ends the earlier process with that name. So a late claim of
        the old machine would end its successor."""
        group = self.make_group(nodes=3, **SHORT_TIMEOUT).start()
        old = group.machines[2]  # named n2
        old.node.stop()
        put(group.nodes[0], "k")

        # The old machine is paused when its etcd has rejoined, but before its store is open and its
        # name is claimed. Meanwhile another machine takes its place.
        old.node.switches.set("space_hangs", ALWAYS)
        old.start()
        old.node.until(lambda: etcd_members(old.node).get("n2", {}).get("state") == "follower")
        for program in old.programs:
            program.signal(signal.SIGSTOP)
        successor = group.add_machine(node_name="n2").node.start()

        # The old node continues first, while its etcd cannot yet tell it of the removal.
        old.node.switches.clear()
        old.node.signal(signal.SIGCONT)
        old.node.until(
            lambda: (
                "cannot claim its name" in old.node.log()
                or not (old.node.alive() and successor.alive())
            )
        )
        old.member.signal(signal.SIGCONT)

        self.assertTrue(successor.alive(), successor.log_tail())
        self.assert_exits(old, "has been removed")
        put(successor, "k")
