"""Faults of the machines of a cluster, several at a time.

Each kind is a method of ClusterFaults, run in a thread of its own. It starts the fault, and ends
it as an operator would. Meanwhile it holds the things that it disturbs, so two faults never work on
the same process or disk. Only one at a time may destroy a store or a member.

No varved may end unless its fault allows that. Each runs its own etcd, which must end with it.
"""

import concurrent.futures
import contextlib
import glob
import math
import os
import random
import re
import shutil
import signal
import threading
import time

from cluster import DAMAGES, QUIET_DAMAGES, cut_power
from exit_status import VarvedExit
from harness import SANITIZER_REPORT, until
from history import RAW_FIELD
from http_client import ProtocolError
from nemesis import ALWAYS
from workload import LASTING_S, try_request

AT_ONCE = 3  # the most faults that overlap
PATIENCE_S = 4  # a fault that has waited so long for the cluster holds back further ones
SLOW_SYNC_S = 0.1  # as in faults.c
BULK_FREE_BYTES, BULK_VALUE_BYTES = 20 << 20, 200000  # 12.8 MiB of the former are the margin
EVERYTHING = "node etcd disk"
SLOW_BITS_PER_S = (2000000, 20000000)  # the clients' large values need more than the first

# Kind: (relative frequency, the things that it holds). Two faults never hold the same thing. The
# things are those of the fault's machine, or after the word "all" those of each machine. Only
# "copies" exists once: it is the right to destroy a store or a member.
KINDS = {
    "cut_both_ways": (6, ""),
    "cut_one_way": (6, ""),
    "cut_one_link": (4, ""),
    "slow_link": (5, "link"),
    "cut_behind_balancer": (3, "all %s copies link" % EVERYTHING),
    "kill_node": (6, "node"),
    "kill_member": (5, "etcd"),
    "pause_node": (5, "node"),
    "pause_member": (4, "etcd"),
    "pause_machine": (2, "node etcd"),
    "full_disk": (4, "disk"),
    "failing_disk": (3, "node disk"),
    "set_clock": (4, "all clock"),
    "power_cut": (5, EVERYTHING),
    "pause_leader": (6, "all etcd"),
    "grow_and_shrink": (1, "copies"),
    "all_disks_fill_up": (1, "all node disk"),
    "suspend_machine": (2, "node etcd"),
    "restart_with_wrong_clock": (2, "all clock node"),
    "power_cut_of_all": (2, "all " + EVERYTHING),
    "rolling_restart": (1, "all " + EVERYTHING),
    "long_absence": (1, "node disk copies"),
    "damaged_table": (2, "node disk copies"),
    "kill_during_fetch": (2, "node disk copies"),
    "power_cut_during_fetch": (2, EVERYTHING + " copies"),
    "hung_member": (3, "etcd"),
    "damaged_member": (3, EVERYTHING + " copies"),
    "quiet_damage": (4, EVERYTHING + " copies"),
    "quiet_damage_in_power_outage": (2, "all %s copies" % EVERYTHING),
    "replace_machine": (1, EVERYTHING + " copies"),
    "power_cut_during_join": (3, "all %s copies" % EVERYTHING),
    "power_cut_during_removal": (2, "all %s copies" % EVERYTHING),
}
OUTVOTED = "differs from that of a majority"  # a node logs this if it finds its etcd damaged
STORE_DIFFERS = re.compile(r"(this store|the store of \S+) differs from")  # no fault may cause that
# What a wiped machine logs before each step of joining.
JOIN_STEPS = (
    "will replace an earlier node",
    "removed the earlier member",
    "joining etcd as",
    "cannot reach this node's etcd yet|is receiving the log|: fetching",
    ": fetching",
)


class ClusterFaults:
    def __init__(self, group, source, longest_s):
        """A fault lasts up to `longest_s`, apart from the time that its repair takes."""
        self.group, self.site, self.machines = group, group.site, group.machines
        self.random, self.longest_s = source, longest_s

        # No client uses these two, and the group does not start them.
        self.spares = [group.add_machine(), group.add_machine()]
        del group.machines[-2:], group.nodes[-2:]

        self.active = {}  # thread: what it holds
        self.waiting = {}  # thread: since when it waits for the cluster
        self.errors = []
        self.events = []
        self.victim = self.machines[0]
        self.balanced = None  # the KeepAliveWriters of the present history
        self.joins = source.randrange(len(JOIN_STEPS))  # selects the next of JOIN_STEPS
        # Always the same one: a node stores how wrong its clock is, so two could agree later.
        self.wrong_clock = source.choice(self.machines)
        self.uptime_lost_ms = dict.fromkeys(self.machines, 0)
        self.outvoted = dict.fromkeys(self.machines, 0)  # how often each has rightly logged that

    def kinds(self):
        """The kinds of faults that this site allows."""
        return [
            kind
            for kind in KINDS
            if (self.site.has_links or not kind.startswith(("cut", "slow_link")))
            and (self.site.has_disks or kind != "all_disks_fill_up")
        ]

    def strike(self, kind):
        """Starts a fault as soon as it may. Mostly it hits the machine that the previous one has
        hit, so that the others keep a quorum, or else the one of etcd's leader."""
        if self.random.random() < 0.5:
            self.victim = self.random.choice(self.machines)
        elif self.random.random() < 0.3:
            self.victim = next((m for m in self.machines if m.member.is_leader()), self.victim)
        things = KINDS[kind][1].split()
        while True:
            held = self.check_health()
            waited_s = time.monotonic() - min(self.waiting.copy().values(), default=math.inf)
            for machine in (self.victim, *self.machines):
                needs = {
                    (other if thing != "copies" else None, thing)
                    for thing in things
                    for other in (self.machines if "all" in things else [machine])
                }
                if len(self.active) < AT_ONCE and waited_s < PATIENCE_S and not needs & held:
                    thread = threading.Thread(target=self._run, args=(kind, machine), daemon=True)
                    self.active[thread] = needs
                    thread.start()
                    return
            time.sleep(0.05)

    def heal(self):
        """Waits until all faults have ended, and all nodes are ready."""
        while self.check_health() or self.active:
            time.sleep(0.05)
        until(
            lambda: not self.check_health() and self._are_ready(self.machines),
            "all nodes are ready",
        )

    def check_health(self):
        """Raises the error of a fault, or of a program that has ended. Returns what is held."""
        self.active = {thread: held for thread, held in self.active.items() if thread.is_alive()}
        if self.errors:
            raise self.errors[0]
        held = set().union(*self.active.values())
        for machine in self.machines:
            if (machine, "node") not in held:
                self._expect_running(machine.node)
        return held

    def _run(self, kind, machine):
        try:
            self._note("%s at %s" % (kind, machine.name))
            getattr(self, kind)(machine)
            self._note("end of %s at %s" % (kind, machine.name))
        except Exception as error:  # passes the error to the test
            self.errors.append(error)

    def _note(self, text):
        self.events.append(
            "%s.%03d %s" % (time.strftime("%H:%M:%S", time.gmtime()), time.time() % 1 * 1000, text)
        )

    def _let_fault_last(self):
        time.sleep(self.random.uniform(0.1, 1) * self.longest_s)

    def _until(self, holds, what):
        self.waiting[threading.current_thread()] = time.monotonic()
        try:
            return until(holds, what)
        finally:
            del self.waiting[threading.current_thread()]

    def _others(self, machine):
        return [other for other in self.machines if other is not machine]

    @staticmethod
    def _are_ready(machines):
        return all(machine.node.state() == "ready" for machine in machines)

    def _expect_running(self, *programs):
        """A node may fail to start on a full disk. Then it is started again, as systemd would."""
        for program in programs:
            status = program.process.poll()
            if status == VarvedExit.FAILURE and "no space left" in program.log()[-2000:]:
                self._note("restart after a full disk: " + program.log_path)
                program.start(wait=False)
            elif status is not None:
                raise AssertionError("%s has ended with %d" % (program.log_path, status))

    def _wait_ready(self, machine):
        self._until(
            lambda: self._expect_running(machine.node) or self._are_ready([machine]),
            machine.name + " is ready",
        )

    # Links.

    def _cut(self, links):
        with self.site.cut_links(links):
            self._let_fault_last()

    def _links(self, machine):
        return [
            pair for other in self._others(machine) for pair in ((machine, other), (other, machine))
        ]

    def cut_both_ways(self, machine):
        self._cut(self._links(machine))

    def cut_one_way(self, machine):
        """Cuts all outgoing links, or all incoming ones. They alternate in the list."""
        self._cut(self._links(machine)[self.random.randrange(2) :: 2])

    def cut_one_link(self, machine):
        self._cut(self.random.sample(self._links(machine), self.random.randint(1, 2)))

    def slow_link(self, machine):
        with machine.slow_link(self.random.choice(SLOW_BITS_PER_S)):
            self._let_fault_last()
            self._let_fault_last()

    def cut_behind_balancer(self, machine):
        """The partition lasts until all clients of the load balancer have left that machine."""
        self._wait_for_copies()
        with self.site.cut_links(self._links(machine)):
            self._until(lambda: machine.node.state() == "cut_off", "it is cut off")
            since = time.monotonic()
            self._until(lambda: self.balanced.are_served_since(since), "its clients are served")

    # Processes.

    def kill_node(self, machine):
        self._expect_running(machine.node)
        machine.node.kill()
        machine.member.wait_for_exit()
        self._let_fault_last()
        machine.node.start(wait=False)

    def kill_member(self, machine):
        machine.member.kill()
        self._let_fault_last()

    def _pause(self, *programs, at_least_s=0, before_resuming=lambda: None):
        for program in programs:
            program.signal(signal.SIGSTOP)
        time.sleep(at_least_s)
        self._let_fault_last()
        before_resuming()
        for program in programs:
            program.signal(signal.SIGCONT)

    def pause_node(self, machine):
        self._pause(machine.node)

    def pause_member(self, machine):
        self._pause(machine.member)

    def pause_leader(self, machine):
        """The others elect a new one. It wakes up to reads, and takes itself for the leader."""
        leader = next((one for one in self.machines if one.member.is_leader()), machine)
        self._pause(leader.member, at_least_s=1.5)

    def hung_member(self, machine):
        """Nobody resumes it, so its node has to restart it."""

        def is_gone():
            try:
                os.kill(pid, signal.SIGSTOP)  # each time, since pause_leader may have resumed it
            except ProcessLookupError:
                return True
            return not machine.member.find()

        pid = self._until(machine.member.find, "etcd runs")[0]
        self._until(is_gone, "the hung etcd is gone")

    def pause_machine(self, machine):
        self._pause(*machine.programs)

    def rolling_restart(self, _):
        for machine in self.machines:
            self._wait_ready(machine)
            machine.node.stop()
            if machine.member.find():
                raise AssertionError("%s has stopped, but not its etcd" % machine.name)
            machine.start()

    def long_absence(self, machine):
        """The node stays away until the log that it needs has been trimmed, and fetches again."""
        self._wait_for_copies()
        machine.node.kill()
        other = self._others(machine)[0]
        revision = self._until(
            lambda: other.member.try_request("kv/range", key="AA==").get("header"), "etcd responds"
        )["revision"]

        def is_trimmed():
            try_request(other.node, "PUT", "/kv/ballast/0", random.randbytes(50000), [RAW_FIELD])
            time.sleep(0.3)
            return "compacted" in str(
                other.member.try_request("kv/range", key="AA==", revision=revision)
            )

        self._until(is_trimmed, "the log is trimmed")
        machine.node.start(wait=False)
        self._wait_ready(machine)

    # Clocks, disks and power. The keys and counters of workload.Run have a time to live, and so
    # show whether a wrong clock makes one expire early.

    def set_clock(self, _):
        machine = self.wrong_clock
        machine.node.switches.set(
            "clock_set",
            self.random.choice((-1, 1))
            * self.random.choice((2, 60, 3600, 2 * LASTING_S, 30 * 86400)),
        )
        self._let_fault_last()
        machine.node.switches.set("clock_set", 0)

    def restart_with_wrong_clock(self, _):
        """Meanwhile the other nodes are silent, or they restart as well."""
        machine = self.wrong_clock
        others = [other.node for other in self._others(machine)]
        restarting = [machine.node] + self.random.choice(([], others))
        self._expect_running(*self.group.nodes)
        for node in restarting:
            node.kill()
        machine.node.switches.set("clock_set", self.random.choice((2 * LASTING_S, 3600, -3600)))
        for node in restarting:
            node.start(wait=False)
        self._pause(*others, at_least_s=2)
        self._until(
            lambda: self._expect_running(*others) or self._are_ready(self._others(machine)),
            "the other nodes are ready",
        )
        self._wait_ready(machine)
        machine.node.switches.set("clock_set", 0)

    def suspend_machine(self, machine):
        """Like a virtual machine that is migrated: its uptime does not count the pause."""

        def lose_uptime():
            self.uptime_lost_ms[machine] += int(1000 * (time.monotonic() - began))
            machine.node.switches.set("uptime_lost", self.uptime_lost_ms[machine])

        began = time.monotonic()
        self._pause(*machine.programs, before_resuming=lose_uptime)

    def full_disk(self, machine):
        """What the node frees meanwhile is taken as well."""
        end = time.monotonic() + self.random.uniform(0.5, 1.5) * self.longest_s
        while time.monotonic() < end:
            machine.node.fill_disk()
            time.sleep(0.1)
        machine.node.free_disk()

    def all_disks_fill_up(self, _):
        """Clients fill them, at all nodes at once. A delete must pass, and make room for puts."""

        def put(node):
            key = "/kv/bulk/%016x" % self.random.getrandbits(64)
            return try_request(node, "PUT", key, random.randbytes(BULK_VALUE_BYTES), [RAW_FIELD])

        def is_full():
            self._expect_running(*nodes)
            with concurrent.futures.ThreadPoolExecutor(2 * len(nodes)) as pool:
                list(pool.map(put, 2 * nodes))
            return any(
                (answer := try_request(node, "GET", "/stats"))
                and answer.json()["cluster"]["room_bytes"] < 6 * BULK_VALUE_BYTES
                for node in nodes
            )

        nodes = self.group.nodes
        self._wait_for_copies()
        for node in nodes:
            node.disk.leave_free(BULK_FREE_BYTES)
        self._until(is_full, "the disks are full")
        self._until(
            lambda: try_request(self.random.choice(nodes), "DELETE", "/kv?prefix=bulk/"),
            "a delete passes",
        )
        for node in nodes:
            self._until(lambda node=node: put(node), "a put passes again")
        for node in nodes:
            node.free_disk()
        self._until(
            lambda: try_request(self.random.choice(nodes), "DELETE", "/kv?prefix=bulk/"),
            "the rest is deleted",
        )

    def failing_disk(self, machine):
        """The node may close its store, which must be intact afterwards, even after a power cut."""
        node = machine.node
        self._expect_running(node)
        switch = self.random.choice(("sync_fails", "write_fails", "read_fails", "open_fails"))
        node.switches.set(switch, self.random.choice((100000, ALWAYS)))
        self._let_fault_last()
        if node.process.poll() not in (None, VarvedExit.FAILURE):
            self._expect_running(node)
        node.kill()
        node.switches.set(switch, 0)
        if self.random.random() < 0.5:
            node.disk.lose_power()
        node.start(wait=False)

    def _cut_power(self, machines):
        """A machine without power closes no connection."""
        self._expect_running(*(machine.node for machine in machines))
        with (
            self.site.cut_links(self._links(machines[0]))
            if self.site.has_links
            else contextlib.nullcontext()
        ):
            cut_power(machines)
            self._let_fault_last()
        for machine in machines:
            machine.start()

    def power_cut(self, machine):
        self._cut_power([machine])

    def power_cut_of_all(self, _):
        self._cut_power(self.machines)

    # Stores and members that are lost.

    def _wait_for_copies(self):
        self._until(lambda: self._are_ready(self.machines), "all are ready")

    def _start_empty(self, machine):
        machine.node.kill()
        machine.node.delete_data()
        machine.node.start(wait=False)

    def damaged_table(self, machine):
        """The node reports the damage, heals, or closes its store. It never serves it."""
        node = machine.node
        self._wait_for_copies()
        self._until(lambda: try_request(node, "POST", "/admin/flush?wait=true"), "a flush")
        node.kill()
        for path in glob.glob(node.data_dir + "/*.sst"):
            with open(path, "r+b") as table:
                at = self.random.randrange(max(1, os.path.getsize(path)))
                os.pwrite(
                    table.fileno(), bytes(~b & 255 for b in os.pread(table.fileno(), 8, at)), at
                )
        node.start(wait=False)
        self._let_fault_last()
        try_request(node, "POST", "/admin/compact")
        self._let_fault_last()
        self._expect_running(node)
        self._start_empty(machine)
        self._wait_ready(machine)

    def damaged_member(self, machine):
        """The node replaces its member by itself, also if it loses power meanwhile."""
        member = machine.member
        self._wait_for_copies()
        before = member.old_data()
        member.signal(signal.SIGSTOP)
        member.damage(self.random.choice(DAMAGES))
        member.kill()
        if self.random.random() < 0.5:
            self._let_fault_last()
            self.power_cut(machine)

        self._until(
            lambda: self._expect_running(machine.node) or member.old_data() != before,
            "the damaged data is put aside",
        )
        self._wait_ready(machine)
        self._remove_old_data(member)

    @staticmethod
    def _remove_old_data(member):
        for path in member.old_data():
            shutil.rmtree(path)
        member.disk.sync()

    def _damage_quietly(self, machine, machines):
        """The power of `machines` fails, and meanwhile one etcd is damaged. Its node replaces it,
        unless a snapshot from the leader does that first."""
        self._wait_for_copies()
        self._expect_running(*(one.node for one in machines))
        cut_power(machines)
        how = self.random.choice(QUIET_DAMAGES)
        self._note("%s: %s %s" % (machine.name, how, machine.member.damage_undetectably(how)))
        before = machine.node.log().count(OUTVOTED)
        for one in machines:
            one.start()

        self._until(
            lambda: self._expect_running(machine.node) or machine.node.responds_ok("/health/ready"),
            "its member is verified",
        )
        self.outvoted[machine] += machine.node.log().count(OUTVOTED) - before
        self._remove_old_data(machine.member)

    def quiet_damage(self, machine):
        self._damage_quietly(machine, [machine])

    def quiet_damage_in_power_outage(self, machine):
        self._damage_quietly(machine, self.machines)

    def _interrupt_fetch(self, machine, interrupt):
        node = machine.node
        self._wait_for_copies()
        node.switches.set("sync_slow", ALWAYS)
        self._start_empty(machine)
        self._until(lambda: glob.glob(node.data_dir + "/0*"), "a file is fetched")
        files = glob.glob(self._others(machine)[0].node.data_dir + "/0*")
        time.sleep(self.random.uniform(0, SLOW_SYNC_S * len(files)))
        interrupt(machine)
        node.switches.set("sync_slow", 0)
        self._wait_ready(machine)

    def kill_during_fetch(self, machine):
        self._interrupt_fetch(machine, self.kill_node)

    def power_cut_during_fetch(self, machine):
        self._interrupt_fetch(machine, self.power_cut)

    def _wipe(self, machine):
        cut_power([machine])
        machine.node.delete_data()
        machine.member.delete_data()

    def _remove(self, machine, asked):
        """One attempt. True once the cluster has no such node."""
        target = "/admin/cluster/nodes/" + machine.node.settings["node_name"]
        with contextlib.suppress(OSError, ProtocolError):
            return asked.node.request("DELETE", target).status in (204, 404)
        return False

    def replace_machine(self, machine):
        """Both disks are lost. The new node has the old name, or the old one is removed."""
        node = machine.node
        self._wait_for_copies()
        self._wipe(machine)
        if self.random.random() < 0.5:
            self._until(
                lambda: self._remove(machine, self.random.choice(self._others(machine))),
                "the node is removed",
            )
            node.settings["node_name"] = "%s-%d" % (machine.name, node.starts)
        node.start(wait=False)
        self._wait_ready(machine)

    def grow_and_shrink(self, _):
        """Two more machines join, and are removed again. Other faults continue meanwhile."""
        self._wait_for_copies()
        for spare in self.spares:
            spare.start()
            self._wait_ready(spare)
        self._let_fault_last()
        for spare in self.spares:
            self._until(
                lambda spare=spare: self._remove(spare, self.random.choice(self.machines)),
                "the node is removed",
            )
            spare.wipe()

    def power_cut_during_join(self, machine):
        """It strikes the joining machine, another one, or all, at the next of JOIN_STEPS."""
        step = JOIN_STEPS[self.joins % len(JOIN_STEPS)]
        self.joins += 1
        self._wait_for_copies()
        self._wipe(machine)
        seen = len(machine.node.log())
        machine.node.start(wait=False)
        self._until(lambda: re.search(step + "|: ready", machine.node.log()[seen:]), step)
        self._note("%s: %s" % (machine.name, step))
        self._cut_power(
            self.random.choice(([machine], [machine], self._others(machine)[:1], self.machines))
        )
        self._wait_for_copies()

    def power_cut_during_removal(self, machine):
        """It strikes the machine that leaves, or the one that was asked. The former joins again."""
        asked, other = self.random.sample(self._others(machine), 2)
        victim = self.random.choice((machine, asked))
        self._wait_for_copies()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            pool.submit(self._remove, machine, asked)
            time.sleep(self.random.uniform(0, 0.02))
            cut_power([victim])
        self._let_fault_last()
        victim.start()

        self._until(lambda: self._remove(machine, other), "the node is removed")
        self._until(lambda: machine.node.process.poll() is not None, "the removed node exits")
        if machine.node.process.returncode != VarvedExit.BAD_SETTINGS or machine.member.find():
            raise AssertionError("%s has not ended as a removed node should" % machine.name)
        machine.member.delete_data()
        machine.node.start(wait=False)
        self._wait_for_copies()

    def check_logs(self):
        """Fails if a node has replaced a healthy etcd, or has logged that a store differs."""
        for machine in self.machines:
            if (
                machine.member.old_data()
                or machine.node.log().count(OUTVOTED) != self.outvoted[machine]
            ):
                raise AssertionError("%s has given up a healthy member" % machine.name)
        for node in self.group.nodes:
            for line in node.log().splitlines():
                if STORE_DIFFERS.search(line) or SANITIZER_REPORT.search(line):
                    raise AssertionError("%s: %s" % (node.log_path, line))
