"""Nodes that run their own etcd: creating, joining, leaving, what etcd needs, and upgrades. The
environment variable VARVED_NEXT names a varved whose format is one higher."""

import concurrent.futures
import contextlib
import glob
import json
import os
import random
import shutil
import signal
import ssl
import struct
import threading

import pytest

from cluster import LONG_TIMEOUTS, cluster_tool, new_secret, open_site, varve, write_secret
from constants import MIB
from exit_status import VarvedExit, VarveExit
from harness import WITH_ETCD, free_port, require_built, run_varved, until
from membership import (
    SHORT_TIMEOUT,
    MembersCase,
    cluster_view,
    etcd_members,
    etcd_problem,
    get,
    put,
    voters,
)
from nemesis import ALWAYS
from probes import metric
from tokens import bearer_token

ACTIVATE, NOSPACE = 1, 1  # as in etcd.proto


def put_as_single_server(node, key):
    """Gives a node that has never run a store with this key, as from before it was a node."""
    settings, node.settings = node.settings, {}
    put(node.start(), key)
    node.stop()
    node.settings = settings


@pytest.mark.concurrent
@pytest.mark.races_timer
class Life(MembersCase):
    def test_a_single_server_keeps_its_data_when_it_becomes_three_nodes_and_single_again(self):
        """The steps build on each other, and each has its own checks. The machines a, b and c
        are the nodes n0, n1 and n2."""
        a, b, c = self.make_group(nodes=3).machines
        put_as_single_server(a.node, "before")

        self.check_that_only_the_first_host_creates_and_only_when_all_respond(a, b)
        self.check_that_init_gives_all_nodes_the_data_of_the_first(a, c)
        self.check_that_a_hung_etcd_is_shown_and_forbids_removing_another_node(a, c)
        self.check_that_a_node_with_a_damaged_store_keeps_its_vote(a, b, c)
        self.check_that_removed_nodes_exit_and_do_not_come_back(a, b, c)
        a.node.stop()
        cluster_tool("leave", a.node.data_dir)

        a.node.settings = {}  # those of a single server
        self.assertEqual(get(a.node.start(), "before"), b"value")
        a.node.stop()

    def check_that_only_the_first_host_creates_and_only_when_all_respond(self, a, b):
        """The third host does not run yet, and might be in a cluster already."""
        for machine in (a, b):
            machine.node.start(wait=False).until(lambda: etcd_problem(machine.node))

        self.assertEqual(b.node.request("POST", "/admin/cluster/init").status, 409)
        self.assertIn(
            "must be running", a.node.request("POST", "/admin/cluster/init").json()["detail"]
        )
        self.assertIn("waiting for a cluster", a.node.request("GET", "/health").json()["reason"])

    def check_that_init_gives_all_nodes_the_data_of_the_first(self, a, c):
        # Until its next start, c has long timeouts. It must not restart the etcd that the next
        # step pauses.
        settings, c.node.settings = c.node.settings, c.node.settings | LONG_TIMEOUTS
        c.start()
        c.node.settings = settings

        self.assertIn("created", varve(a.node, "cluster", "init"))
        self.assertIn("already", varve(a.node, "cluster", "init"))

        self.assertEqual(get(c.node, "before"), b"value")
        self.wait_until_tolerates_failures(a.node, count=1)
        self.assertNotIn("environment variable", a.node.log())  # etcd warns of unknown ones

    def check_that_a_hung_etcd_is_shown_and_forbids_removing_another_node(self, a, c):
        c.member.signal(signal.SIGSTOP)

        a.node.until(lambda: etcd_members(a.node)["n2"]["state"] == "down")
        self.wait_until_tolerates_failures(a.node, count=0)
        varve(a.node, "cluster", "status", code=VarveExit.CONDITION_FAILED)
        self.assertIn(
            "no quorum", varve(a.node, "cluster", "remove-node", "n1", code=VarveExit.REFUSED)
        )

        # Once that etcd has exited, its node starts it again.
        c.member.kill()
        self.wait_until_tolerates_failures(a.node, count=1)
        self.assertIn("etcd has exited", c.node.log())

    def check_that_a_node_with_a_damaged_store_keeps_its_vote(self, a, b, c):
        c.node.stop()
        self.assertIsNone(c.member.find())
        os.truncate(glob.glob(c.node.data_dir + "/manifest-*")[0], 3)

        c.node.switches.set("exec_hangs", ALWAYS)  # the child still has the node's first sockets
        c.node.start(wait=False).until(lambda: cluster_view(c.node).get("state") == "failed")
        c.node.switches.clear()

        health = c.node.request("GET", "/health")
        self.assertEqual((health.status, health.json()["status"]), (503, "failed"))
        self.assertEqual(c.node.request("GET", "/health/live").status, 200)

        # The supervisor of etcd has outlived the server that had the store, and still knows the
        # settings with which to start etcd again.
        c.node.until(c.member.find)  # its exec has been delayed
        c.member.kill()
        c.node.until(lambda: "etcd has exited" in c.node.log().rpartition("closed its store")[2])
        c.node.until(c.member.find)
        a.node.until(lambda: etcd_members(a.node)["n2"]["state"] != "down")

        # Without b, a write needs the vote of c.
        b.kill()
        put(a.node, "with-one-store")

    def check_that_removed_nodes_exit_and_do_not_come_back(self, a, b, c):
        """The node b has a store, and c has none."""
        b.start()

        self.remove_node(a.node, "n2")
        self.assert_exits(c, "has been removed")
        self.remove_node(a.node, "n1")
        self.assert_exits(b, "has been removed")

        b.start()
        self.assert_exits(b, "has been removed")
        self.assertEqual(get(a.node, "with-one-store"), b"value")


@pytest.mark.integration
@pytest.mark.races_timer
class Mistakes(MembersCase):
    def test_a_machine_that_is_set_up_wrongly_says_why_and_does_not_harm_the_cluster(self):
        """Each step starts a machine with one mistake, beside the running node n0. They share a
        test because a cluster is slow to start, and the last two change it."""
        self.make_group(nodes=1, **SHORT_TIMEOUT).start()

        self.check_that_another_secret_or_cluster_name_is_not_accepted()
        self.check_that_a_machine_with_the_name_of_a_running_node_exits()
        self.check_that_a_machine_whose_store_has_keys_of_its_own_exits()
        self.check_that_an_unreachable_machine_gets_no_vote_until_its_address_is_fixed()
        self.check_that_a_node_with_a_new_name_and_its_old_data_exits()

    def check_that_another_secret_or_cluster_name_is_not_accepted(self):
        """The nodes' certificates are derived from the secret and from the cluster's name."""
        for mistake, site, cluster in (
            ("another secret", open_site(self), self.group.name),
            ("another cluster name", self.group.site, "other"),
        ):
            with self.subTest(mistake):
                node = self.group.add_machine(secret_file=site.secret_file, cluster=cluster).node

                node.start(wait=False)
                node.tls, node.token = site.tls, site.token  # the test's requests need them

                node.until(lambda: "do not accept each other's certificates" in etcd_problem(node))
                node.stop()

    def check_that_a_machine_with_the_name_of_a_running_node_exits(self):
        twin = self.group.add_machine(node_name="n0")

        twin.start()

        self.assert_exits(twin, "has the same name or address")

    def check_that_a_machine_whose_store_has_keys_of_its_own_exits(self):
        machine = self.group.add_machine()
        put_as_single_server(machine.node, "own")

        machine.start()

        self.assert_exits(machine, "already contains data")

    def check_that_an_unreachable_machine_gets_no_vote_until_its_address_is_fixed(self):
        node = self.group.add_machine().node
        right_url = node.settings["peer_url"]
        node.settings["peer_url"] = "https://127.0.0.2:%d" % node.port  # it does not listen there

        node.start(wait=False).until(lambda: "cannot reach this node's etcd" in etcd_problem(node))

        self.assertEqual(voters(self.group.nodes[0]), ["n0"])
        node.stop()
        node.settings["peer_url"] = right_url
        put(node.start(), "k")

    def check_that_a_node_with_a_new_name_and_its_old_data_exits(self):
        machine = self.group.machines[0]
        machine.node.stop()
        machine.node.settings["node_name"] = "renamed"

        machine.start()

        self.assert_exits(machine, "holds the data of node n0")

    def check_config_of_node(self, *flags, env=None):
        return run_varved(
            "--check-config",
            "--cluster=shop",
            "--node-name=a",
            "--peer-url=https://a.example:7070",
            *flags,
            env=env,
        )

    def test_check_config_names_a_wrong_setting_of_a_node_and_prints_no_secret(self):
        site = open_site(self)
        secret = "--secret-file=" + site.secret_file
        token_file = write_secret(site.dir + "/token", "5ec2e7" * 10)

        for mistake, flags, message in (
            ("no secret", [], "needs secret_file"),
            (
                "a flag that only a separate etcd takes",
                [secret, "--cluster-create"],
                "varve cluster init",
            ),
            ("a space between hosts", [secret, "--cluster-join=a b"], "cluster_join must be"),
            (
                "no room for etcd's ports, which are 100 and 200 higher",
                [secret, "--peer-url=https://a.example:65400"],
                "port is too high",
            ),
            (
                "a token in place of the secret",
                ["--secret-file=" + token_file],
                "not a cluster secret",
            ),
        ):
            with self.subTest(mistake):
                done = self.check_config_of_node(*flags)

                self.assertEqual(done.returncode, VarvedExit.BAD_SETTINGS)
                self.assertIn(message, done.stderr)
                self.assertNotIn("5ec2e7", done.stderr)

    def test_check_config_accepts_a_node_only_if_it_finds_the_program_etcd(self):
        secret = "--secret-file=" + open_site(self).secret_file

        without_etcd = self.check_config_of_node(secret, env={"PATH": "/"})
        with_etcd = self.check_config_of_node(secret)

        self.assertIn("etcd not found in PATH", without_etcd.stderr)
        self.assertEqual(with_etcd.returncode, VarvedExit.OK)

    def test_the_secret_gives_tls_and_tokens_and_can_be_changed(self):
        """While a secret is being changed, the file of each node has the old and the new one, in
        either order. The steps share one cluster, and each has its own checks."""
        group = self.make_group(nodes=2)
        a, b = group.nodes
        old, new = new_secret(), new_secret()
        group.site.set_secrets(old, new)
        a.settings["secret_file"] = self.file_of_secrets("a", old, new)
        b.settings["secret_file"] = self.file_of_secrets("b", new, old)

        for node in (a, b):
            node.start(wait=False)

        self.check_that_a_token_of_either_secret_is_needed(a, b, old, new)
        self.check_that_a_node_with_only_the_new_secret_says_that_it_is_not_accepted(a, b, new)
        self.check_that_etcd_refuses_a_client_without_a_certificate(a.machine.member)
        self.check_that_no_log_environment_or_state_file_has_a_secret(a, b, old, new)

    def file_of_secrets(self, name, *secrets):
        return write_secret("%s/%s" % (self.group.site.dir, name), *secrets)

    def check_that_a_token_of_either_secret_is_needed(self, a, b, old, new):
        old_token, new_token = (
            bearer_token(cluster_tool("token", self.file_of_secrets(name, secret)).strip())
            for name, secret in (("old", old), ("new", new))
        )
        a.until(lambda: a.responds_ok("/health/live"))

        with a.connect(anonymous=True) as conn:
            self.assertEqual(conn.request("POST", "/admin/cluster/init").status, 401)

        a.until(lambda: a.request("POST", "/admin/cluster/init", headers=old_token).status == 200)
        b.wait_ready()
        for token in (old_token, new_token):
            b.until(lambda token=token: b.request("PUT", "/raw/k", b"", token).status == 200)

    def check_that_a_node_with_only_the_new_secret_says_that_it_is_not_accepted(self, a, b, new):
        """The node a still has the old secret first."""
        b.stop()
        b.settings["secret_file"] = self.file_of_secrets("new", new)

        b.start(wait=False)

        b.until(
            lambda: (
                b.responds_ok("/health/live")
                and "do not accept each other" in b.request("GET", "/health").json()["reason"]
            )
        )
        b.stop()
        b.settings["secret_file"] = a.settings["secret_file"]
        b.start()

    def check_that_etcd_refuses_a_client_without_a_certificate(self, member):
        self.assertTrue(until(member.serves))  # the test uses the node's certificate

        member.tls = ssl._create_unverified_context()

        self.assertFalse(member.serves())

    def check_that_no_log_environment_or_state_file_has_a_secret(self, a, b, *secrets):
        member = a.machine.member
        texts = [a.log(), b.log(), json.dumps(member.find())]
        for path in glob.glob(member.disk.path + "/*.json"):
            with open(path, encoding="utf-8") as file:
                texts.append(file.read())

        for secret in secrets:
            self.assertNotIn(secret.removeprefix("varve-secret-"), "".join(texts))


@pytest.mark.integration
@pytest.mark.races_timer
class Care(MembersCase):
    def test_a_wiped_machine_returns_under_its_name_and_a_moved_one_with_its_data(self):
        """A member of etcd that has lost its data has forgotten its votes, so it needs a new id.
        One that only has a new address keeps its id."""
        wiped, witness, moved = self.make_group(nodes=3, **SHORT_TIMEOUT).start().nodes
        put(wiped, "k", b"value")
        self.wait_until_tolerates_failures(witness, count=1)
        before = etcd_members(witness)

        # The wiped machine is n0, the first host. Even on request it creates no second cluster.
        wiped.machine.wipe()
        wiped.start(wait=False).until(lambda: wiped.responds_ok("/health/live"))
        self.assertNotIn(b"true", wiped.request("POST", "/admin/cluster/init").body)  # "created"
        self.assertEqual(get(wiped, "k"), b"value")
        self.wait_until_tolerates_failures(witness, count=1)
        self.assertNotEqual(etcd_members(witness)["n0"]["id"], before["n0"]["id"])

        # The node n2 returns at another port.
        moved.stop()
        moved.port = free_port(WITH_ETCD)
        moved.settings["peer_url"] = moved.url
        put(moved.start(), "moved")
        self.wait_until_tolerates_failures(witness, count=1)
        self.assertEqual(etcd_members(witness)["n2"]["id"], before["n2"]["id"])

    def test_nodes_remove_a_dead_learner_and_clear_the_space_alarm_of_etcd(self):
        """Either would otherwise need an operator with etcdctl."""
        group = self.make_group(nodes=1, **SHORT_TIMEOUT).start()
        first, etcd = group.nodes[0], group.machines[0].member

        # etcd allows one learner, so a second machine can join only after the dead one is removed.
        dead_url = "https://127.0.0.1:201"
        until(
            lambda: (
                "member"
                in etcd.try_request("cluster/member/add", isLearner=True, peerURLs=[dead_url])
            )
        )
        second = group.add_machine().node
        put(second.start(), "k", random.randbytes(4 * MIB))
        self.assertIn("removed the learner at " + dead_url, first.log())

        # etcd refuses all writes while its alarm NOSPACE is raised.
        member_id = until(lambda: etcd.try_request("maintenance/status").get("header"))["member_id"]
        until(
            lambda: (
                "alarms"
                in etcd.try_request(
                    "maintenance/alarm", action=ACTIVATE, alarm=NOSPACE, memberID=member_id
                )
            )
        )
        until(lambda: "cleared the alarm" in first.log() + second.log())
        put(first, "after")

    def test_one_of_two_that_has_lost_etcds_data_advises_a_new_cluster(self):
        """Replacing its member would need a quorum, and that needs its lost vote."""
        a, b = self.make_group(nodes=2).start().machines

        b.kill()
        b.member.delete_data()
        b.node.start(wait=False)

        b.node.until(lambda: "init --again" in etcd_problem(b.node))
        a.node.until(lambda: not cluster_view(a.node)["etcd"]["has_quorum"])
        self.assertFalse(os.path.exists(b.member.data_dir), "it has started an empty etcd")


@pytest.mark.integration
@pytest.mark.races_timer
class Restore(MembersCase):
    def test_machines_that_have_missed_a_restore_never_mix_with_the_new_cluster(self):
        """While b and c are off, a makes a new cluster from its store, as a restore does. The steps
        build on each other, and each has its own checks."""
        a, b, c = self.make_group(nodes=3, **SHORT_TIMEOUT).start().machines
        put(a.node, "k", b"old")
        self.assertEqual([get(machine.node, "k") for machine in (b, c)], [b"old", b"old"])
        for machine in (b, c, a):
            machine.node.stop()

        cluster_tool("leave", a.node.data_dir)
        a.node.settings["cluster_join"] = "%s:%d" % (a.host_name, a.node.port)
        a.node.start(wait=False).create_cluster()
        put(a.node, "k", b"new")

        self.check_that_one_old_machine_serves_only_stale_reads(b, restored=a)
        self.check_that_two_old_machines_have_a_quorum_but_report_the_split(b, c)
        self.check_that_a_new_machine_exits_if_its_hosts_are_in_two_clusters()
        self.check_that_a_store_of_the_old_cluster_cannot_join_the_new_one(b, c, restored=a)

    def check_that_one_old_machine_serves_only_stale_reads(self, old, restored):
        old.node.start(wait=False).until(lambda: "formed a new cluster" in etcd_problem(old.node))

        self.assertEqual(old.node.request("GET", "/raw/k").status, 503)
        self.assertEqual(old.node.request("PUT", "/raw/k", b"").status, 503)
        self.assertEqual(old.node.request("GET", "/raw/k?consistency=stale").body, b"old")
        self.assertEqual(get(restored.node, "k"), b"new")

    def check_that_two_old_machines_have_a_quorum_but_report_the_split(self, b, c):
        c.start()

        # The alert VarveClusterSplit watches this figure. The foreign host is the restored one.
        for node in (b.node, c.node):
            node.wait_ready()
            node.until(lambda node=node: metric(node, "varve_cluster_foreign_hosts") == 1)
        varve(c.node, "cluster", "status", code=VarveExit.REFUSED)

    def check_that_a_new_machine_exits_if_its_hosts_are_in_two_clusters(self):
        machine = self.group.add_machine()

        machine.start()

        self.assert_exits(machine, "two different clusters")

    def check_that_a_store_of_the_old_cluster_cannot_join_the_new_one(self, b, c, restored):
        for machine in (c, b):
            machine.node.stop()
        b.member.delete_data()

        b.start()

        self.assert_exits(b, "this store belongs to another cluster")
        self.assertEqual(list(etcd_members(restored.node)), ["n0"])

    def test_a_clone_and_an_old_snapshot_drive_no_node_out(self):
        """The machine `copy` has the disks of the node n0, from before a second machine joined."""
        group = self.make_group(nodes=1).start()
        original = group.nodes[0]
        original.stop()
        copy = group.add_machine(node_name="n0", peer_url=original.url)
        for suffix in ("", "-etcd"):
            shutil.copytree(
                original.data_dir + suffix, copy.node.data_dir + suffix, dirs_exist_ok=True
            )
        original.start()
        second = group.add_machine().node
        put(second.start(), "k")

        # Beside the original, the copy exits, and the original still takes writes.
        copy.start()
        self.assert_exits(copy, "is a copy of the running node n0")
        put(original, "k", b"value")

        # In place of the original, the copy is a cluster of one that does not list the second
        # machine. That must not take it for its removal: it waits until the original is back.
        for node in (second, original):
            node.stop()
        copy.node.start()
        second.start(wait=False).until(lambda: "does not list this one" in etcd_problem(second))
        copy.kill()
        original.start(wait=False)
        self.assertEqual(get(second, "k"), b"value")


def table_formats(node):
    """The formats of the node's tables. The number follows the first 8 bytes of a file."""
    formats = set()
    for path in glob.glob(node.data_dir + "/*.sst"):
        with open(path, "rb") as file:
            formats.add(struct.unpack("<8xI", file.read(12))[0])
    return formats


@pytest.mark.integration
@pytest.mark.races_timer
class Upgrade(MembersCase):
    def write_until(self, ends):
        """A client with all URLs. Any write that it cannot make fails the test. Returns their
        number."""
        count = 0
        while not ends.is_set():
            varve(self.group, "put", "load/%d" % count, "value")
            count += 1
        return count

    def restart_and_write_a_table(self, node, program):
        self.wait_until_tolerates_failures(node, count=1)
        node.stop()
        node.program = program
        put(node.start(), "restart")
        self.assertEqual(node.request("POST", "/admin/flush?wait=true").status, 200)

    def test_new_cluster_keeps_format_of_its_store(self):
        """`init --again` creates a cluster from a store too, such as a restored backup. That must
        not take away the way back to the earlier release."""
        older, newer = require_built("VARVED"), require_built("VARVED_NEXT")
        (node,) = self.make_group(nodes=1).nodes
        node.program = older
        put_as_single_server(node, "before")
        node.program = newer
        node.start(wait=False).until(lambda: etcd_problem(node))

        varve(node, "cluster", "init")
        node.wait_ready()

        newest = node.request("GET", "/version").json()["format_version"]
        self.assertEqual(cluster_view(node)["format"], newest - 1)
        self.assertIn("format %d" % newest, varve(node, "cluster", "raise-format"))

    def test_nodes_can_be_upgraded_and_downgraded_until_the_format_is_raised(self):
        """A newer release writes the old format until the operator raises it. A client writes
        during all these rolling restarts, and none of its writes may fail."""
        older, newer = require_built("VARVED"), require_built("VARVED_NEXT")
        a, b, c = nodes = self.make_group(nodes=3, cluster_timeout="10s").start().nodes
        old_format = cluster_view(a)["format"]
        self.assertEqual(old_format, a.request("GET", "/version").json()["format_version"])
        ends = threading.Event()
        with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(ends.set)
            writer = pool.submit(self.write_until, ends)
            for node in nodes:
                self.restart_and_write_a_table(node, newer)

            # The node b goes back with its store, and c with an empty one, which it has to fetch.
            self.restart_and_write_a_table(b, older)
            self.wait_until_tolerates_failures(c, count=1)
            c.stop()
            shutil.rmtree(c.data_dir)
            c.program = older
            c.start()
            self.assertIn(
                "does not read the format",
                varve(a, "cluster", "raise-format", code=VarveExit.REFUSED),
            )
            self.assertEqual(table_formats(a), {old_format})

            # Once all nodes run the newer release, the format can be raised. New tables have it.
            for node in (b, c):
                self.restart_and_write_a_table(node, newer)
            self.assertIn("format %d" % (old_format + 1), varve(a, "cluster", "raise-format"))
            for node in nodes:
                self.restart_and_write_a_table(node, newer)
                self.assertEqual(cluster_view(node)["format"], old_format + 1)
                self.assertEqual(max(table_formats(node)), old_format + 1)
        self.assertEqual(int(varve(a, "count", "load/")), writer.result())

        # Now there is no way back, and the node says so.
        c.stop()
        c.program = older
        c.start(wait=False).until(lambda: "newer version" in cluster_view(c).get("reason", ""))
