"""A join that fails, at whichever step, harms no machine that serves."""

import concurrent.futures
import contextlib
import itertools
import os
import random
import signal
import threading

import pytest

from membership import (SHORT_TIMEOUT, MembersCase, cluster_view, etcd_members, etcd_problem, get,
                        health_reason, member_id, put, voters)
from nemesis import ALWAYS

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]

# What a joining node logs at each step before its promotion.
STEPS = ("joining etcd as", ": fetching", ": ready")
HELD = "has no vote yet, and its disk is too full"


def hold(machine):
    """Leaves room for the store, but not for puts. So the node gets as far as its promotion."""
    machine.node.disk.leave_free(12 << 20)
    return machine


def start_held(machine):
    node = hold(machine).node.start(wait=False)
    node.until(lambda: HELD in health_reason(node) or node.state() == "ready")
    assert HELD in health_reason(node), "it votes"


class Joins(MembersCase):
    @contextlib.contextmanager
    def writing(self, node):
        """Each put must succeed at its first attempt. Yields a function that waits for more."""
        def write():
            with node.connect() as conn:
                while not ends.wait(0.02):
                    answer = conn.request("PUT", "/raw/count", b"%d" % len(done))
                    self.assertEqual(answer.status, 200, answer.body)
                    done.append(answer)

        def await_writes(count=10):
            count += len(done)
            node.until(lambda: writer.done() and writer.result() or len(done) >= count)

        ends, done = threading.Event(), []
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                yield await_writes
            finally:
                ends.set()
        writer.result()
        self.assertEqual(get(node, "count"), b"%d" % (len(done) - 1))

    def test_a_failure_at_any_step_costs_the_first_machine_no_write(self):
        group = self.make_group(1, isolates=True, cluster_timeout="10s").start()
        a, b = group.machines[0], group.add_machine()
        put(a.node, "large", random.randbytes(1 << 20))

        with self.writing(a.node) as await_writes:
            for step, fault in itertools.product(STEPS, ("kill", "cut", "full")):
                b.wipe()
                for program in b.programs:
                    program.disk.free()
                seen = len(b.node.log()) if b.node.starts else 0
                hold(b).start()
                b.node.until(lambda step=step, seen=seen: step in b.node.log()[seen:], step)

                # The first node reads the joiner's record once a second.
                await_writes(100 if step == STEPS[-1] else 0)
                with group.site.cut_links([(a, b), (b, a)] if fault == "cut" else []):
                    if fault == "kill":
                        b.kill()
                    for program in b.programs if fault == "full" else ():
                        program.disk.fill()
                    await_writes()
                self.assertEqual(voters(a.node), ["n0"])

            # The log is trimmed by what the nodes with a store have synced.
            self.assertEqual(cluster_view(a.node)["nodes"][1]["synced_version"], 0)
            for program in b.programs:
                program.disk.free()
            b.node.wait_ready()
            a.node.until(lambda: voters(a.node) == ["n0", "n1"])

    def test_a_dead_joiner_leaves_no_trace_and_can_return(self):
        group = self.make_group(1, isolates=True, **SHORT_TIMEOUT).start()
        a, b = group.machines[0], group.add_machine()
        start_held(b)
        a.node.until(lambda: len(cluster_view(a.node)["nodes"]) == 2)
        with group.site.cut_links([(a, b), (b, a)]):
            a.node.until(lambda: len(cluster_view(a.node)["nodes"]) ==
                         len(etcd_members(a.node)) == 1)

        b.node.disk.free()
        b.node.wait_ready()
        put(b.node, "k")

    def test_a_machine_checks_its_disks_first(self):
        group = self.make_group(1, isolates=True).start()
        a, b = group.machines[0], group.add_machine()
        put(a.node, "large", random.randbytes(4 << 20))
        os.mkdir(b.node.data_dir)
        b.node.disk.leave_free(2 << 20)
        b.member.disk.leave_free(100 << 20)

        b.start()
        for program, path in ((b.member, "/data-etcd: "), (b.node, "/data: ")):
            b.node.until(lambda path=path: path in etcd_problem(b.node) or member_id(b.node))
            self.assertIn("its disk is too full", health_reason(b.node))
            self.assertNotRegex(b.node.log(), "learner|ports")
            program.disk.free()
        b.node.wait_ready()

    def test_a_slow_learner_stays_and_the_next_one_waits(self):
        group = self.make_group(1, isolates=True, **SHORT_TIMEOUT).start()
        a, b, c = group.machines[0], group.add_machine(), group.add_machine()
        start_held(b)
        learner = member_id(b.node)

        # The wait is logged again after 15 s, and a dead learner would be removed after 12.
        hold(c).start()
        c.node.until(lambda: c.node.log().count("another machine is joining") >= 2 or
                     member_id(b.node) != learner)
        self.assertEqual((member_id(b.node), voters(a.node)), (learner, ["n0"]))
        self.assertEqual(b.node.health()[1], 503)

        # The third vote does not raise the quorum, so it is given at once. The fourth does.
        b.node.disk.free()
        a.node.until(lambda: len(voters(a.node)) == 3)
        d = group.add_machine()
        start_held(d)
        self.assertEqual(voters(d.node), ["n0", "n1", "n2"])


class Successors(MembersCase):
    def test_a_replaced_learner_does_not_replace_its_successor(self):
        group = self.make_group(1, isolates=True, cluster_timeout="3s").start()
        old, new = group.add_machine(), group.add_machine(node_name="n1")
        for machine in (old, new):
            start_held(machine)
            machine.kill()

        old.start()
        old.node.until(lambda: not old.node.alive() or "replaces an earlier" in old.node.log())
        self.assertNotIn("replaces an earlier", old.node.log())
        self.assert_exits(old, "has been removed")

    def test_a_machine_that_is_replaced_while_it_starts_claims_no_name(self):
        group = self.make_group(3, **SHORT_TIMEOUT).start()
        old = group.machines[2]
        old.node.stop()
        put(group.nodes[0], "k")

        # Its member is admitted, but its store does not open yet.
        old.node.switches.set("space_hangs", ALWAYS)
        old.start()
        old.node.until(lambda: etcd_members(old.node).get("n2", {}).get("state") == "follower")
        for program in old.programs:
            program.signal(signal.SIGSTOP)
        new = group.add_machine(node_name="n2").node.start()

        old.node.switches.clear()
        old.node.signal(signal.SIGCONT)
        old.node.until(lambda: "does not claim" in old.node.log() or
                       not (old.node.alive() and new.alive()))
        old.member.signal(signal.SIGCONT)
        self.assertTrue(new.alive(), new.log_tail())
        self.assert_exits(old, "has been removed")
        put(new, "k")
