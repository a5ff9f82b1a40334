"""The work of balancer.sh. Each fault strikes the machine with etcd's leader, and then another."""

import contextlib
import signal

from cluster import Balancer, KeepAliveWriters, Site

# Nothing but a client's own timeout can end its wait for a process that is frozen. This one is a
# second longer than cluster_timeout, after which a node that runs always responds.
CLIENT_TIMEOUT_S = 6


@contextlib.contextmanager
def killed(machine):
    machine.kill()
    yield
    machine.start()


@contextlib.contextmanager
def frozen(program):
    program.signal(signal.SIGSTOP)
    yield
    program.signal(signal.SIGCONT)


@contextlib.contextmanager
def etcd_killed(machine):
    machine.member.kill()
    yield


def cut_off(machine):
    others = [other for other in machine.group.machines if other is not machine]
    return machine.site.cut_links(
        [pair for other in others for pair in ((machine, other), (other, machine))]
    )


FAULTS = {
    "varved killed": killed,
    "etcd killed": etcd_killed,
    "cut off": cut_off,
    "unplugged": lambda machine: machine.site.unplug(machine),
    "varved frozen": lambda machine: frozen(machine.node),
    "etcd frozen": lambda machine: frozen(machine.member),
}


def longest_gap_s(balancer, fault, machine):
    """The longest time without a write that the fault costs a client. The nine clients are new, so
    that each node has three of them."""
    writers = KeepAliveWriters(balancer, "key", count=9, timeout_s=CLIENT_TIMEOUT_S)
    writers.wait_all_served()
    with fault(machine):
        for _ in range(20):  # a node may acknowledge writes for a moment after the fault
            writers.wait_all_served()
    writers.stop()
    return writers.longest_gap_s


def main():
    with contextlib.closing(Site(isolates=True)) as site:
        assert site.has_links, "it needs root"
        group = site.group("n").start()
        balancer, gaps = Balancer(group), dict.fromkeys(FAULTS, 0)
        for name, fault in FAULTS.items():
            for is_leader in (True, False):
                balancer.wait_all_up()
                machine = next(one for one in group.machines if one.member.is_leader() == is_leader)
                gaps[name] = max(gaps[name], longest_gap_s(balancer, fault, machine))
        print(", ".join("%s %.1f s" % pair for pair in gaps.items()))


main()
