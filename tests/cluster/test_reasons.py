"""A machine that cannot be a member of etcd says the true reason."""

import time

import pytest

from cluster import LONG_TIMEOUTS, node_tool
from constants import MIB
from exit_status import ToolExit
from membership import MembersCase, etcd_members, health_reason, host_and_port, put, replace_etcd

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]

TOO_LITTLE_FOR_ETCD = 100 * MIB  # it preallocates two files of 64 MiB


def etcd_client_port(machine):
    return machine.node.port + 100


class UnreachedAfterRestart(MembersCase):
    """A closed port stands in for a name server that still gives the node's old address."""

    def setUp(self):
        super().setUp()
        *self.others, self.restarted = self.make_group(nodes=3, isolates=True).start().machines

    def hide_restarted(self):
        """A context in which no other node reaches its etcd, while it reaches theirs."""
        return self.group.site.close_ports([(self.restarted, etcd_client_port(self.restarted))])

    def restart_and_await_reason(self):
        """It must not be ready meanwhile, although the others remember it as a follower."""
        node = self.restarted.node
        node.stop()
        self.restarted.start()

        def gives_reason():
            self.assertFalse(node.responds_ok("/health/ready"))
            return "another node cannot reach it yet" in health_reason(node)

        node.until(gives_reason)

    def test_a_restarted_node_is_ready_only_once_the_others_reach_it(self):
        with self.hide_restarted():
            self.restart_and_await_reason()

            for other in self.others:
                self.assertTrue(other.node.responds_ok("/health/ready"))

        self.restarted.node.wait_ready()

    def test_a_restarted_node_waits_for_at_most_a_minute(self):
        with self.hide_restarted():
            self.restart_and_await_reason()
            began = time.monotonic()

            self.restarted.node.wait_ready()

            self.assertLess(time.monotonic() - began, 60)

    def test_a_restarted_node_does_not_wait_for_one_that_is_down(self):
        self.others[0].node.stop()
        self.restarted.node.stop()

        self.restarted.start()
        self.restarted.node.wait_ready()

        reported = "another node cannot reach it yet.*[(]%s[)]" % self.others[0].name
        self.assertNotRegex(self.restarted.node.log().rpartition(" listens on ")[2], reported)


class ClosedPort(MembersCase):
    def test_health_of_a_restarted_node_names_the_etcd_port_that_a_firewall_blocks(self):
        first, second, restarted = self.make_group(nodes=3, isolates=True).start().machines
        blocked = [(machine, etcd_client_port(machine)) for machine in (first, second)]

        with self.group.site.close_ports(blocked):
            restarted.node.stop()
            restarted.start()

            # It names only one port, that of the first machine which it finds to be blocked.
            restarted.node.until(
                lambda: any(
                    "port %d;" % port in health_reason(restarted.node) for _, port in blocked
                )
            )
        restarted.node.wait_ready()  # once the firewall is open

    def test_health_of_a_joining_node_names_the_etcd_port_that_a_firewall_blocks(self):
        first = self.make_group(nodes=1, isolates=True).start().machines[0]
        joining = self.group.add_machine()

        with self.group.site.close_ports([(first, etcd_client_port(first))]):
            joining.start()

            joining.node.until(
                lambda: "port %d;" % etcd_client_port(first) in health_reason(joining.node)
            )
        joining.node.wait_ready()  # once the firewall is open


class SmallDisk(MembersCase):
    def test_init_is_refused_with_the_space_that_is_needed(self):
        """etcd preallocates two WAL files of 64 MiB."""
        machine = self.make_group(nodes=1, isolates=True).machines[0]
        machine.member.disk.leave_free(TOO_LITTLE_FOR_ETCD)
        node = machine.node.start(wait=False)
        node.until(lambda: "waiting for a cluster" in health_reason(node))

        answer = node.request("POST", "/admin/cluster/init")

        self.assertEqual(answer.status, 409, answer)
        self.assertRegex(answer.json()["detail"], "not enough space for etcd .*: 128 MiB needed")

    def test_join_fails_with_the_space_that_is_needed(self):
        """etcd preallocates two WAL files of 64 MiB."""
        first = self.make_group(nodes=1, isolates=True).start().nodes[0]
        joining = self.group.add_machine()
        joining.member.disk.leave_free(TOO_LITTLE_FOR_ETCD)

        said = node_tool(joining.node, "join", host_and_port(first), code=ToolExit.OTHER_FAILURE)

        self.assertRegex(said, "not enough space for etcd .*: 128 MiB needed")


class Memory(MembersCase):
    def shrink(self, node, memory_mib, version):
        """Gives the node and its tool this much memory, and this version of etcd."""
        node.switches.set("memory_mib", memory_mib)
        node.launcher = [*node.launcher, "env", *map("=".join, node.switches.env().items())]
        replace_etcd(node, version=version)
        return node

    def test_the_version_of_etcd_decides_what_a_node_offers_and_when_it_warns(self):
        node = self.make_group(nodes=1, etcd_entry_bytes="auto").nodes[0]
        for version, memory_mib, offer, warns in (
            ("3.4.23", 1024, "64KiB", True),
            ("3.5.13", 2048, "64KiB", False),
            ("3.5.14", 1950, "256KiB", False),  # what a machine of 2 GiB reports
            ("3.5.16", 512, "64KiB", False),
            ("3.5.16", 256, "64KiB", True),
        ):
            with self.subTest(version=version, memory_mib=memory_mib):
                self.shrink(node, memory_mib, version).start()

                config = node.request("GET", "/stats").json()["config"]
                node.stop()

                self.assertEqual(config["etcd_entry_bytes"], offer)
                self.assertEqual(
                    " %d MiB of memory is not enough" % memory_mib in node.log(), warns
                )

    def test_join_refuses_a_small_machine(self):
        first = self.make_group(nodes=1, etcd_entry_bytes="auto").start().nodes[0]
        joining = self.shrink(self.group.add_machine().node, 256, "3.6.0")

        said = node_tool(joining, "join", host_and_port(first), code=ToolExit.OTHER_FAILURE)

        self.assertIn("a node needs 512 MiB", said)

    def test_a_small_machine_may_recover_its_cluster(self):
        node = self.make_group(nodes=1, etcd_entry_bytes="auto").start().nodes[0]
        node.stop()

        said = node_tool(self.shrink(node, 512, "3.4.23"), "init", "--again")

        self.assertRegex(said, "warning: .* a node needs 1280 MiB")


class OldEtcd(MembersCase):
    def test_a_node_does_not_start_with_an_etcd_that_has_no_learners(self):
        machine = self.make_group(nodes=1).machines[0]
        replace_etcd(machine.node, version="3.3.25")

        machine.start()

        self.assert_exits(machine, "is version 3.3.25, and the cluster needs 3.4 or later")

    def test_join_with_an_old_etcd_fails_and_names_both_versions(self):
        first = self.make_group(nodes=1).start().nodes[0]
        first.until(lambda: etcd_members(first)["n0"]["release"])
        series = etcd_members(first)["n0"]["release"].rpartition(".")[0]  # such as "3.5"
        joining = self.group.add_machine().node
        replace_etcd(joining, version="3.3.25")

        said = node_tool(joining, "join", host_and_port(first), code=ToolExit.OTHER_FAILURE)

        self.assertIn("is version 3.3.25, and the cluster needs %s or later" % series, said)

    def test_a_joining_node_whose_etcd_is_too_old_withdraws_its_member_and_exits(self):
        """The script prints what a real etcd does when the cluster has a newer version."""
        first = self.make_group(nodes=1).start().nodes[0]
        joining = self.group.add_machine()
        replace_etcd(
            joining.node,
            """echo '{"level":"fatal","msg":"discovery failed","""
            + """"error":"incompatible with current running cluster"}'""",
        )

        joining.start()

        self.assert_exits(joining, "etcd is too old for the cluster")
        first.until(lambda: list(etcd_members(first)) == ["n0"])


class SlowDisk(MembersCase):
    def test_a_node_reports_the_syncs_of_its_etcd(self):
        """The alert VarveSlowEtcdDisk divides these two figures."""
        node = self.make_group(nodes=1, **LONG_TIMEOUTS).start().nodes[0]

        writes = 20
        for number in range(writes):
            put(node, "k%d" % number)

        node.until(lambda: node.cluster_stats()["etcd_syncs"] >= writes)  # each needs a sync
        self.assertGreater(node.cluster_stats()["etcd_sync_us"], 0)
