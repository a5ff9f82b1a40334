"""A machine that cannot be a member of etcd says the true reason."""

import os
import pathlib

import pytest

from cluster import LONG_TIMEOUTS, node_tool
from exit_status import ToolExit
from membership import MembersCase, etcd_members, health_reason, host_and_port, put

pytestmark = [pytest.mark.integration, pytest.mark.races_timer]

TOO_LITTLE_FOR_ETCD = 100 << 20  # it preallocates two files of 64 MiB


def replace_etcd(node, script):
    """From its next start, the node runs this shell script in place of etcd."""
    program = pathlib.Path(node.dir, "etcd")
    program.write_text("#!/bin/sh\n%s\n" % script)
    program.chmod(0o755)
    node.launcher = [*node.launcher, "env", "PATH=%s:%s" % (node.dir, os.environ["PATH"])]


class ClosedPort(MembersCase):
    def test_a_node_that_restarts_names_the_port(self):
        *others, restarted = self.make_group(3, isolates=True).start().machines

        with self.group.site.close_ports([(other, other.node.port + 100) for other in others]):
            restarted.node.stop()
            restarted.start()

            restarted.node.until(lambda: "port %d;" % (first.node.port + 100) in
                                 health_reason(restarted.node))
        restarted.node.wait_ready()

    def test_a_machine_that_joins_names_the_port(self):
        first = self.make_group(1, isolates=True).start().machines[0]
        joining = self.group.add_machine()

        with self.group.site.close_ports([(first, first.node.port + 100)]):
            joining.start()

            joining.node.until(lambda: "port %d;" % (first.node.port + 100)
                               in health_reason(joining.node))
        joining.node.wait_ready()


class SmallDisk(MembersCase):
    def test_init_is_refused_with_the_space_that_is_needed(self):
        machine = self.make_group(1, isolates=True).machines[0]
        machine.member.disk.leave_free(TOO_LITTLE_FOR_ETCD)
        node = machine.node.start(wait=False)
        node.until(lambda: "waits for a cluster" in health_reason(node))

        answer = node.request("POST", "/admin/cluster/init")

        self.assertEqual(answer.status, 409, answer)
        self.assertIn("too little space for etcd: 128 MiB are needed", answer.json()["detail"])

    def test_join_fails_with_the_space_that_is_needed(self):
        first = self.make_group(1, isolates=True).start().nodes[0]
        joining = self.group.add_machine()
        joining.member.disk.leave_free(TOO_LITTLE_FOR_ETCD)

        said = node_tool(joining.node, "join", host_and_port(first), code=ToolExit.OTHER_FAILURE)

        self.assertIn("too little space for etcd: 128 MiB are needed", said)


class OldEtcd(MembersCase):
    def test_join_fails_with_both_versions(self):
        first = self.make_group(1).start().nodes[0]
        first.until(lambda: etcd_members(first)["n0"]["release"])
        series = etcd_members(first)["n0"]["release"].rpartition(".")[0]
        joining = self.group.add_machine().node
        replace_etcd(joining, "echo etcd Version: 3.3.25")

        said = node_tool(joining, "join", host_and_port(first), code=ToolExit.OTHER_FAILURE)

        self.assertIn("is version 3.3.25, and the cluster needs %s or later" % series, said)

    def test_a_node_that_joins_withdraws_its_member_and_exits(self):
        first = self.make_group(1).start().nodes[0]
        joining = self.group.add_machine()
        replace_etcd(joining.node, """echo '{"level":"fatal","msg":"discovery failed",""" +
                     """"error":"incompatible with current running cluster"}'""")

        joining.start()

        self.assert_exits(joining, "etcd is too old for the cluster")
        first.until(lambda: list(etcd_members(first)) == ["n0"])


class SlowDisk(MembersCase):
    def test_a_node_reports_the_syncs_of_its_etcd(self):
        """The alert VarveSlowEtcdDisk divides these two figures."""
        node = self.make_group(1, **LONG_TIMEOUTS).start().nodes[0]

        for number in range(20):
            put(node, "k%d" % number)

        node.until(lambda: node.cluster_stats()["etcd_syncs"] >= 20)  # at least one for each write
        self.assertGreater(node.cluster_stats()["etcd_sync_us"], 0)
