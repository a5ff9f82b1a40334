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
from exit_status import VarveExit, VarvedExit
from harness import WITH_ETCD, free_port, require_built, run_varved, until
from membership import (SHORT_TIMEOUT, MembersCase, cluster_view, etcd_members, etcd_problem, get,
                        put)
from nemesis import ALWAYS

ACTIVATE, NOSPACE = 1, 1  # as in etcd.proto


@pytest.mark.concurrent
@pytest.mark.races_timer
class Life(MembersCase):
    def test_from_one_node_with_data_to_three_and_back(self):
        a, b, c = self.make_group(3).machines
        settings, a.node.settings = a.node.settings, {}
        put(a.node.start(), "before")
        a.node.stop()
        a.node.settings = settings

        # Only the first host creates, and only once all others have said that they are in none.
        for machine in (a, b):
            machine.node.start(wait=False).until(lambda: etcd_problem(machine.node))
        self.assertEqual(b.node.request("POST", "/admin/cluster/init").status, 409)
        self.assertIn("must run", a.node.request("POST", "/admin/cluster/init").json()["detail"])
        self.assertIn("waits for a cluster", a.node.request("GET", "/health").json()["reason"])

        # Until its next start, c is patient. It must not restart the etcd that is paused below.
        settings, c.node.settings = c.node.settings, c.node.settings | LONG_TIMEOUTS
        c.start()
        c.node.settings = settings
        self.assertIn("created", varve(a.node, "cluster", "init"))
        self.assertIn("already", varve(a.node, "cluster", "init"))
        self.assertEqual(get(c.node, "before"), b"value")
        self.wait_until_tolerates_failures(a.node, 1)
        self.assertNotIn("environment variable", a.node.log())

        # A member that hangs is shown, although its node serves.
        c.member.signal(signal.SIGSTOP)
        a.node.until(lambda: etcd_members(a.node)["n2"]["state"] == "down")
        self.wait_until_tolerates_failures(a.node, 0)
        varve(a.node, "cluster", "status", code=VarveExit.CONDITION_FAILED)
        self.assertIn("no quorum",
                      varve(a.node, "cluster", "remove-node", "n1", code=VarveExit.REFUSED))
        c.member.kill()
        self.wait_until_tolerates_failures(a.node, 1)
        self.assertIn("etcd has exited", c.node.log())

        # A node whose store is damaged keeps its vote, so the cluster survives another loss.
        c.node.stop()
        self.assertIsNone(c.member.find())
        os.truncate(glob.glob(c.node.data_dir + "/manifest-*")[0], 3)
        c.node.switches.set("exec_hangs", ALWAYS)  # the child still has the node's first sockets
        c.node.start(wait=False).until(lambda: cluster_view(c.node).get("state") == "failed")
        c.node.switches.clear()
        health = c.node.request("GET", "/health")
        self.assertEqual((health.status, health.json()["status"]), (503, "failed"))
        self.assertEqual(c.node.request("GET", "/health/live").status, 200)
        b.kill()
        put(a.node, "with-one-store")

        # The removed nodes exit, with or without a store, and do not come back.
        b.start()
        self.remove_node(a.node, "n2")
        self.assert_exits(c, "has been removed")
        self.remove_node(a.node, "n1")
        self.assert_exits(b, "has been removed")
        b.start()
        self.assert_exits(b, "has been removed")
        self.assertEqual(get(a.node, "with-one-store"), b"value")
        a.node.stop()

        cluster_tool("leave", a.node.data_dir)
        a.node.settings = {}
        self.assertEqual(get(a.node.start(), "before"), b"value")
        a.node.stop()


@pytest.mark.integration
@pytest.mark.races_timer
class Mistakes(MembersCase):
    def test_mistakes_change_nothing(self):
        group = self.make_group(1, **SHORT_TIMEOUT).start()
        a = group.nodes[0]
        for site, name in ((open_site(self), group.name), (group.site, "other")):
            wrong = group.add_machine(secret_file=site.secret_file, cluster=name).node
            wrong.start(wait=False)
            wrong.tls, wrong.token = site.tls, site.token
            wrong.until(lambda: "do not accept each other's certificates" in etcd_problem(wrong))
            wrong.stop()

        twin = group.add_machine(node_name="n0")
        twin.start()
        self.assert_exits(twin, "has the same name or address")

        full = group.add_machine()
        settings, full.node.settings = full.node.settings, {}
        put(full.node.start(), "own")
        full.node.stop()
        full.node.settings = settings
        full.start()
        self.assert_exits(full, "has data of its own")

        # The others cannot reach this address, so it gets no vote.
        hidden = group.add_machine().node
        address = hidden.settings["peer_url"]
        hidden.settings["peer_url"] = "https://127.0.0.2:%d" % hidden.port
        hidden.start(wait=False).until(lambda: "do not reach this one" in etcd_problem(hidden))
        self.assertEqual([one["name"] for one in etcd_members(a).values() if one["votes"]], ["n0"])
        hidden.stop()
        hidden.settings["peer_url"] = address
        put(hidden.start(), "k")

        a.stop()
        a.settings["node_name"] = "renamed"
        group.machines[0].start()
        self.assert_exits(group.machines[0], "has the data of the node n0")

    def test_settings_that_contradict_each_other(self):
        node = ["--cluster=shop", "--node-name=a", "--peer-url=https://a.example:7070"]
        group = self.make_group(0)
        secret = "--secret-file=" + group.settings["secret_file"]
        token = write_secret(group.site.dir + "/token", "5ec2e7" * 10)
        for flags, text in (([], "needs secret_file"),
                            ([secret, "--cluster-create"], "varve cluster init"),
                            ([secret, "--cluster-join=a b"], "cluster_join must be"),
                            ([secret, "--peer-url=https://a.example:65400"], "port too high"),
                            (["--secret-file=" + token], "not a cluster's secret")):
            done = run_varved("--check-config", *node, *flags)
            self.assertEqual(done.returncode, VarvedExit.BAD_SETTINGS)
            self.assertIn(text, done.stderr)
            self.assertNotIn("5ec2e7", done.stderr)
        self.assertIn("needs the program etcd",
                      run_varved("--check-config", *node, secret, env={"PATH": "/"}).stderr)
        self.assertEqual(run_varved("--check-config", *node, secret).returncode, 0)

    def test_the_secret_gives_tls_and_tokens_and_can_be_changed(self):
        group = self.make_group(2)
        a, b = group.nodes
        old, new = new_secret(), new_secret()
        files = {name: write_secret("%s/%s" % (group.site.dir, name), *lines) for name, lines in
                 {"old": [old], "new": [new], "a": [old, new], "b": [new, old]}.items()}
        group.site.set_secrets(old, new)
        for node, name in ((a, "a"), (b, "b")):
            node.settings["secret_file"] = files[name]
            node.start(wait=False)

        def bearer(name):
            return [("Authorization", "Bearer " + cluster_tool("token", files[name]).strip())]

        a.until(lambda: a.responds_ok("/health/live"))
        with a.connect(anonymous=True) as conn:
            self.assertEqual(conn.request("POST", "/admin/cluster/init").status, 401)
        a.until(lambda: a.request("POST", "/admin/cluster/init", None, bearer("old")).status == 200)
        b.wait_ready()
        for name in ("old", "new"):
            b.until(lambda name=name: b.request("PUT", "/raw/k", b"", bearer(name)).status == 200)

        # A node that has only the new secret too early says so.
        b.stop()
        b.settings["secret_file"] = files["new"]
        b.start(wait=False)
        b.until(lambda: b.responds_ok("/health/live") and
                "do not accept each other" in b.request("GET", "/health").json()["reason"])
        b.stop()
        b.settings["secret_file"] = files["a"]
        b.start()

        # etcd wants a certificate of its own CA, and the secret is nowhere but in its files.
        member = group.machines[0].member
        self.assertTrue(until(member.serves))
        member.tls = ssl._create_unverified_context()
        self.assertFalse(member.serves())
        texts = [a.log(), b.log(), json.dumps(member.find())]
        for path in glob.glob(member.disk.path + "/*.json"):
            with open(path, encoding="utf-8") as file:
                texts.append(file.read())
        for secret in (old, new):
            self.assertNotIn(secret[-64:], "".join(texts))


@pytest.mark.integration
@pytest.mark.races_timer
class Care(MembersCase):
    def test_a_wiped_machine_returns_under_its_name_and_a_moved_one_with_its_data(self):
        a, b, c = self.make_group(3, **SHORT_TIMEOUT).start().machines
        put(a.node, "k")
        self.wait_until_tolerates_failures(b.node, 1)
        before = etcd_members(b.node)

        # The first host must not create a second cluster.
        a.wipe()
        a.node.start(wait=False).until(lambda: a.node.responds_ok("/health/live"))
        self.assertNotIn(b"true", a.node.request("POST", "/admin/cluster/init").body)
        self.assertEqual(get(a.node, "k"), b"value")
        self.wait_until_tolerates_failures(b.node, 1)
        self.assertNotEqual(etcd_members(b.node)["n0"]["id"], before["n0"]["id"])

        c.node.stop()
        c.node.port = free_port(WITH_ETCD)
        c.node.settings["peer_url"] = c.node.url
        put(c.node.start(), "moved")
        self.wait_until_tolerates_failures(b.node, 1)
        self.assertEqual(etcd_members(b.node)["n2"]["id"], before["n2"]["id"])

    def test_a_dead_learner_is_removed_and_a_space_alarm_cleared(self):
        group = self.make_group(1, **SHORT_TIMEOUT).start()
        a = group.machines[0]
        until(lambda: "member" in a.member.try_request("cluster/member/add", isLearner=True,
                                                       peerURLs=["https://127.0.0.1:201"]))
        b = group.add_machine()
        put(b.node.start(), "k", random.randbytes(4 << 20))
        self.assertIn("removed the learner at https://127.0.0.1:201", a.node.log())

        header = until(lambda: a.member.try_request("maintenance/status").get("header"))
        member_id = header["member_id"]
        until(lambda: "alarms" in a.member.try_request("maintenance/alarm", action=ACTIVATE,
                                                       alarm=NOSPACE,
                                                       memberID=member_id))
        until(lambda: "cleared its alarm" in a.node.log() + b.node.log())
        put(a.node, "after")

    def test_one_of_two_cannot_be_replaced(self):
        a, b = self.make_group(2).start().machines
        b.kill()
        b.member.delete_data()
        b.node.start(wait=False).until(lambda: "init --again" in etcd_problem(b.node))
        a.node.until(lambda: not cluster_view(a.node)["etcd"]["has_quorum"])
        self.assertFalse(os.path.exists(b.member.data_dir))


@pytest.mark.integration
@pytest.mark.races_timer
class Restore(MembersCase):
    def test_machines_that_miss_a_restore(self):
        group = self.make_group(3, **SHORT_TIMEOUT).start()
        a, b, c = group.machines
        put(a.node, "k", b"old")
        self.assertEqual([get(machine.node, "k") for machine in (b, c)], [b"old"] * 2)
        for machine in (b, c, a):
            machine.node.stop()
        cluster_tool("leave", a.node.data_dir)
        a.node.settings["cluster_join"] = "%s:%d" % (a.host_name, a.node.port)
        a.node.start(wait=False).create_cluster()
        put(a.node, "k", b"new")

        b.node.start(wait=False).until(lambda: "formed a new cluster" in etcd_problem(b.node))
        self.assertEqual([b.node.request(*request).status
                          for request in (("GET", "/raw/k"), ("PUT", "/raw/k", b""))], [503, 503])
        self.assertEqual(b.node.request("GET", "/raw/k?consistency=stale").body, b"old")
        self.assertEqual(get(a.node, "k"), b"new")

        # Two have a quorum of their own. VarveClusterSplit watches this figure.
        c.start()
        for node in (b.node, c.node):
            node.wait_ready()
            node.until(lambda node=node: b"\nvarve_cluster_foreign_hosts 1\n"
                       in node.request("GET", "/metrics").body)
        varve(c.node, "cluster", "status", code=VarveExit.REFUSED)

        d = group.add_machine()
        d.start()
        self.assert_exits(d, "two different clusters")

        # A store of the old cluster gets no vote in the new one.
        for machine in (c, b):
            machine.node.stop()
        b.member.delete_data()
        b.start()
        self.assert_exits(b, "this store belongs to another cluster")
        self.assertEqual(list(etcd_members(a.node)), ["n0"])

    def test_a_clone_and_an_old_snapshot_drive_no_node_out(self):
        group = self.make_group(1).start()
        a = group.machines[0]
        a.node.stop()
        old = group.add_machine(node_name="n0", peer_url=a.node.url)
        for suffix in ("", "-etcd"):
            shutil.copytree(a.node.data_dir + suffix, old.node.data_dir + suffix,
                            dirs_exist_ok=True)
        a.node.start()
        b = group.add_machine()
        put(b.node.start(), "k")

        old.start()
        self.assert_exits(old, "is a copy of the running node n0")
        put(a.node, "k")

        # In place of a, the snapshot is a cluster of one that has never heard of b.
        for machine in (b, a):
            machine.node.stop()
        old.node.start()
        b.node.start(wait=False).until(lambda: "does not list this one" in etcd_problem(b.node))
        old.kill()
        a.node.start(wait=False)
        self.assertEqual(get(b.node, "k"), b"value")


def format_of(path):
    with open(path, "rb") as file:
        return struct.unpack("<8xI", file.read(12))[0]


@pytest.mark.integration
@pytest.mark.races_timer
class Upgrade(MembersCase):
    def write(self, ends):
        """A client with all URLs. Any write that it cannot make fails the test."""
        count = 0
        while not ends.is_set():
            varve(self.group, "put", "load/%d" % count, "value")
            count += 1
        return count

    def restart_with(self, node, program):
        self.wait_until_tolerates_failures(node, 1)
        node.stop()
        node.program = program
        put(node.start(), "restart")
        self.assertEqual(node.request("POST", "/admin/flush?wait=true").status, 200)

    def formats(self, node):
        return {format_of(path) for path in glob.glob(node.data_dir + "/*.sst")}

    def test_nodes_go_forth_and_back_until_the_format_is_raised(self):
        newer = require_built("VARVED_NEXT")
        a, b, c = nodes = self.make_group(3, cluster_timeout="10s").start().nodes
        old = cluster_view(a)["format"]
        ends = threading.Event()
        with concurrent.futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(ends.set)
            writer = pool.submit(self.write, ends)
            for node in nodes:
                self.restart_with(node, newer)

            # An older node can still fetch the store of a newer one.
            self.restart_with(b, None)
            self.wait_until_tolerates_failures(c, 1)
            c.stop()
            shutil.rmtree(c.data_dir)
            c.program = None
            c.start()
            self.assertIn("does not read the format",
                          varve(a, "cluster", "raise-format", code=VarveExit.REFUSED))
            self.assertEqual(self.formats(a), {old})

            for node in (b, c):
                self.restart_with(node, newer)
            self.assertIn("format %d" % (old + 1), varve(a, "cluster", "raise-format"))
            for node in nodes:
                self.restart_with(node, newer)
                self.assertEqual((cluster_view(node)["format"], max(self.formats(node))),
                                 (old + 1,) * 2)
        self.assertEqual(int(varve(a, "count", "load/")), writer.result())

        # Now there is no way back, and the node says so.
        c.stop()
        c.program = None
        c.start(wait=False).until(lambda: "newer version" in cluster_view(c).get("reason", ""))
