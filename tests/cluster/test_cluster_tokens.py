"""Managed tokens in clusters and shards, and nodes whose settings differ."""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import threading
import unittest

import pytest

from cluster import LONG_TIMEOUTS, node_tool, open_site, start_groups, varve
from exit_status import VarveExit
from harness import ProtocolError, b64, budget_choose, make_request, require
from programs import run_varve, run_varve_tool
from resp import pack
from tokens import bearer_token, digest, write_private

REFUSED, UNKNOWN = 4, 6  # exit statuses of varve


def grant(target, *args, given=""):
    """Runs `varve token`, and returns its response when all nodes have the new list. On a busy
    machine a node may not confirm it in time. Such a node takes the list with its next write."""
    response = json.loads(varve(target, "--json", "token", *args, given=given))
    late = [name.rpartition("/")[2] for name in response["unconfirmed"]]
    for node in target.site.nodes:
        if node.machine.name in late:
            for key in "ab":  # with shards, one of them is its own
                put(node, node.token, key)
    return response


def create(target, name):
    return grant(target, "create", name, "--scopes=read,write")["token"]


def add(target, *names):
    """Adds tokens whose texts are their names, with one change."""
    grant(target, "import", given="".join(
        "%s read,write,admin %s\n" % (name, digest(name)) for name in names))


def put(node, token, key="k"):
    """The status, once the node serves."""
    def attempt():
        status = node.request("PUT", "/raw/" + key, b"v", bearer_token(token)).status
        return status != 503 and status
    return node.until(attempt)


def revoke(node, name):
    """Returns the nodes that have not confirmed it."""
    put(node, node.token)  # waits for an election, so that the outcome is known
    answer = node.request("DELETE", "/admin/tokens/" + name)
    assert answer.status == 200, answer
    return answer.json()["unconfirmed"]


def mirror(node):
    return pathlib.Path(node.data_dir + "-tokens/list")


@pytest.mark.concurrent
class Three(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.group = open_site(cls).group("three", **LONG_TIMEOUTS).start()

    @classmethod
    def tearDownClass(cls):
        cls.group.stop()

    def setUp(self):
        self.a, self.b, self.c = self.group.nodes

    def test_a_paused_node_writes_nothing_by_its_old_list(self):
        add(self.a, "paused", "valid")
        requests = [("PUT", "/raw/paused/small", b"v"), ("DELETE", "/kv?prefix=k", None),
                    ("POST", "/admin/tokens", {"name": "heir", "scopes": ["write"]}),
                    ("DELETE", "/admin/cluster/nodes/three1", None)]
        conns = [self.enterContext(self.c.connect()) for _ in requests]
        stream, valid, large = (self.enterContext(self.c.connect()) for _ in range(3))
        for conn in *conns, valid, large:
            conn.request("GET", "/version")  # an unauthenticated connection would time out
        sessions = [self.enterContext(self.c.resp()) for _ in range(3)]
        for session in sessions:
            session.call("auth", "paused")
        sessions[2].pipeline([("multi",), ("set", "paused/multi", "v")])
        stream.send(make_request("GET", "/changes", None, bearer_token("paused")))
        self.assertIn(b" 200 ", stream.read_until(b"\r\n\r\n"))

        self.c.signal(signal.SIGSTOP)
        self.addCleanup(self.c.signal, signal.SIGCONT)
        self.assertIn("three2", revoke(self.a, "paused"))
        for conn, request in zip(conns, requests):
            conn.send(make_request(*request, bearer_token("paused")))
        valid.send(make_request("PUT", "/raw/valid", b"v", bearer_token("valid")))
        for session, command in zip(sessions, ("set paused/set v", "incr paused/incr", "exec")):
            session.send(pack(*command.split()))

        # While etcd is paused, the node admits the requests, and cannot learn of the revocation.
        for machine in self.group.machines:
            machine.member.signal(signal.SIGSTOP)
        try:
            self.c.signal(signal.SIGCONT)
            self.assertEqual(self.c.request("GET", "/token", None, bearer_token("paused")).status,
                             200)

            # This one needs many entries, so it is still queued when etcd refuses the first.
            large.send(make_request("PUT", "/raw/paused/large", os.urandom(1 << 20),
                                    bearer_token("paused")))
            self.c.until(lambda: re.search(rb'_used\{.*"commit_bytes".*\} [1-9]',
                                           self.c.request("GET", "/metrics").body))
        finally:
            for machine in self.group.machines:
                machine.member.signal(signal.SIGCONT)

        # A revoked client that is not served at once is disconnected.
        for conn in *conns, large:
            with contextlib.suppress(OSError, ProtocolError):
                self.assertEqual(conn.response().status, 401)
        for session in sessions:
            with contextlib.suppress(OSError, ProtocolError):
                self.assertIn("NOAUTH", str(session.reply(raises=False)))
        self.assertEqual(valid.response().status, 200)
        stream.read_to_end()
        self.assertEqual(varve(self.c, "ls", "paused/"), "")
        self.assertEqual(varve(self.c, "get", "k").strip(), "v")
        self.assertNotIn("heir", varve(self.c, "token", "ls"))

    def test_changes_do_not_disturb_other_writers(self):
        done = threading.Event()

        def count(node):
            with node.resp() as session:
                sent = 0
                while not done.is_set():
                    session.call("incr", "counter")
                    replies = session.pipeline([("incr", "counter"), ("incr", "counter")])
                    self.assertEqual(list(map(type, replies)), [int, int])
                    sent += 3
                return sent

        def upload(node):
            with node.connect() as conn:
                while not done.is_set():
                    value = os.urandom(300000)
                    self.assertEqual(conn.request("PUT", "/raw/large", value).status, 200)
                    self.assertTrue(conn.request("GET", "/raw/large").body == value)
            return 0

        def write_batches(node):
            batch = {"ops": [{"op": "put", "key": "batched", "value": ""}]}
            with node.connect() as conn:
                while not done.is_set():
                    response = conn.request("POST", "/kv/batch", batch)
                    self.assertEqual(response.status, 200, response)
            return 0

        with concurrent.futures.ThreadPoolExecutor(max_workers=7) as pool:
            writers = [pool.submit(count, node) for node in self.group.nodes]
            writers.append(pool.submit(upload, self.b))
            writers += [pool.submit(write_batches, node) for node in self.group.nodes]
            try:
                for _ in range(budget_choose(2, 3, 200)):
                    token = create(self.a, "brief")
                    self.assertEqual([put(node, token) for node in self.group.nodes], [200] * 3)
                    revoke(self.b, "brief")
                    self.assertEqual([put(node, token) for node in self.group.nodes], [401] * 3)
            finally:
                done.set()
        self.assertEqual(int(varve(self.a, "get", "counter")), sum(w.result() for w in writers))

    def test_twenty_at_once_with_kills(self):
        def try_create(number):
            with contextlib.suppress(OSError, ProtocolError):
                body = {"name": "t%d" % number, "scopes": ["write"]}
                node = self.group.nodes[number % 3]
                return node.request("POST", "/admin/tokens", body).json().get("token")
            return None

        tokens = []
        for turn in range(budget_choose(1, 1, 5)):
            victim, witness = self.group.machines[2 - turn % 3], self.group.nodes[1 - turn % 3]
            version = witness.request("GET", "/admin/tokens").json()["version"]
            with concurrent.futures.ThreadPoolExecutor(20) as pool, witness.connect() as conn:
                results = pool.map(try_create, range(20 * turn, 20 * turn + 20))
                witness.until(lambda: conn.request("GET", "/admin/tokens").json()["version"] >
                              version)
                victim.kill()
                victim.node.start()
            acknowledged = list(filter(None, results))
            self.assertGreaterEqual(len(acknowledged), 13, "all that the other two nodes got")
            tokens += acknowledged

        print(len(tokens), "tokens were acknowledged")
        for node in self.group.nodes:
            self.assertEqual({put(node, token) for token in tokens}, {200})


@pytest.mark.races_timer
class Absent(unittest.TestCase):
    def test_nodes_that_were_off_cut_off_or_wiped(self):
        site = open_site(self, isolates=True)
        require(site.has_links, "network namespaces")
        group = site.group("absent").start()
        a, b, c = group.machines
        add(a.node, "off", "cut", "kept")

        with site.cut_links([(a, c), (b, c), (c, a), (c, b)]):
            self.assertIn(c.name, revoke(a.node, "cut"))
            self.assertEqual(c.node.request("PUT", "/raw/late", b"v", bearer_token("cut")).status,
                             503)
            stale = c.node.request("GET", "/kv/range?consistency=stale", None, bearer_token("cut"))
            self.assertEqual(stale.status, 200)
        self.assertEqual(put(c.node, "cut", "late"), 401)

        c.kill()
        self.assertIn(c.name, revoke(a.node, "off"))
        c.start()
        c.node.until(lambda: c.node.responds_ok("/health/live"))
        self.assertEqual(put(c.node, "off", "late"), 401)

        c.wipe()
        shutil.rmtree(mirror(c.node).parent)
        c.node.start()
        self.assertEqual([put(c.node, name) for name in ("off", "cut", "kept")], [401, 401, 200])
        self.assertEqual(mirror(c.node).read_text(), mirror(a.node).read_text())
        varve(a.node, "get", "late", code=VarveExit.NO_SUCH_KEY)

    def test_a_node_that_may_lack_a_token_says_that_it_is_not_ready(self):
        def refusals(node):
            answer = node.request("GET", "/raw/k?consistency=stale", None, bearer_token("new"))
            with node.resp(anonymous=True) as conn:
                conn.send(pack("auth", "new"))
                return answer.status, answer.json()["code"], conn.read_until(b" ")

        site = open_site(self, isolates=True)
        require(site.has_links, "network namespaces")
        a, b, c = site.group("unready").start().machines
        self.assertEqual(refusals(c.node), (401, "invalid_token", b"-WRONGPASS"))
        with site.cut_links([(a, c), (b, c), (c, a), (c, b)]):
            line = "new read,write %s\n" % digest("new")
            put(a.node, a.node.token)
            varve(a.node, "token", "import", given=line)
            c.node.until(lambda: c.node.state() == "cut_off")
            self.assertEqual(refusals(c.node), (503, "recovering", b"-LOADING"))

            c.wipe()
            c.start()
            c.node.until(lambda: c.node.responds_ok("/health/live"))
            self.assertEqual(refusals(c.node), (503, "recovering", b"-LOADING"))
            self.assertRegex(c.node.wait_for_log_lines("outcome=recovering")[0], "audit")
        self.assertEqual(put(c.node, "new"), 200)

    def test_init_again_takes_the_newest_list(self):
        group = open_site(self).group("again").start()
        a, b, c = group.nodes
        add(a, "revoked", "kept")
        c.stop()
        revoke(a, "revoked")
        b.stop()
        a.wait_quorum_lost()
        self.assertNotIn("token_list",
                         a.request("GET", "/cluster", None, bearer_token("kept")).json())

        said = node_tool(c, "init", "--again", "--accept-data-loss")
        self.assertIn("list of tokens from the node again0", said)
        self.assertIn("revoked ones may be valid again", said)
        a.stop()
        c.start()
        self.assertEqual([put(c, "revoked"), put(c, "kept")], [401, 200])


@pytest.mark.races_timer
class One(unittest.TestCase):
    def setUp(self):
        self.site = open_site(self)
        self.group = self.site.group("one", 1, backup_dir=self.site.dir)
        self.node, = self.group.nodes

    def test_the_list_outlives_init_a_restore_and_leave(self):
        node, as_node = self.node, self.node.settings
        as_single = {name: as_node[name] for name in ("secret_file", "peer_url")}
        node.settings = as_single
        add(node.start(), "first", "second", "kept")
        node.stop()

        node.settings, node.creates_cluster = as_node, True
        varve(node.start(), "backup", "monday")
        revoke(node, "first")
        node.stop()
        node_tool(node, "init", "--again", "--from", self.site.dir + "/monday")
        self.assertEqual(put(node.start(), "first"), 401)
        revoke(node, "second")
        node.stop()

        node_tool(node, "leave")
        node.settings = as_single
        node.start()
        self.assertEqual([put(node, name) for name in ("first", "second", "kept")], [401, 401, 200])

    def test_damage_admits_nobody_and_can_be_repaired(self):
        node = self.node.start()
        add(node, "app", "other")
        node.stop()
        text = mirror(node).read_text()
        mirror(node).write_text(text[:-9])
        self.assertEqual(put(node.start(), "app"), 200)
        self.assertEqual(mirror(node).read_text(), text)

        node.machine.member.request("kv/put", key=b64(b"varve/tokens"), value=b64(b"damaged"))
        self.assertEqual([put(node, "app"), put(node, "")], [401, 401])
        self.assertIn("damaged", varve(node, "token", "create", "x", "--scopes=read",
                                       code=VarveExit.OTHER_FAILURE))
        varve(node, "token", "import", str(mirror(node)) + ".old")
        self.assertEqual(put(node, "app"), 200)

        # A mirror that cannot be written stops no revocation, and does not stay outdated.
        obstacles = mirror(node).with_suffix(".tmp"), mirror(node).with_name("spare")
        for obstacle in obstacles:
            obstacle.unlink(missing_ok=True)
            obstacle.mkdir()
        revoke(node, "other")
        self.assertFalse(mirror(node).exists())
        for obstacle in obstacles:
            obstacle.rmdir()
        node.until(mirror(node).exists)
        node.stop()

    def test_root_follows_no_link_to_the_folder_of_etcd(self):
        require(os.geteuid() == 0, "root")
        self.node.start().stop()
        folder, roots = pathlib.Path(self.node.data_dir + "-etcd"), self.site.dir + "/roots"
        folder.rename(roots)
        folder.symlink_to(roots)
        os.lchown(folder, 61234, 61234)

        before = sorted(os.listdir(roots))
        self.assertIn(b"does not follow",
                      run_varve_tool("cluster", "leave", self.node.data_dir).stdout)
        self.assertEqual(sorted(os.listdir(roots)), before)
        self.assertNotIn(b"no cluster",
                         run_varve_tool("cluster", "position", self.node.data_dir).stdout)


@pytest.mark.races_timer
class Differing(unittest.TestCase):
    def test_differences_are_named_and_delete_nothing(self):
        group = open_site(self).group("pair", 2)
        a, b = group.nodes
        a.settings["cache"] = "forgotten/ 1MiB, both/ 1MiB"
        b.settings |= {"cache": "both/ 2MiB", "token_file": b.dir + "/file"}
        write_private(b.dir + "/file", "app write %s\n" % digest("app"))
        group.start()
        a.until(lambda: a.cluster_stats()["nodes_ready"] == 2 ==
                a.cluster_stats()["members_healthy"])
        self.assertIn("pair0 and pair1 differ in token_file, cache.", varve(a, "cluster", "status"))
        self.assertIn(b"\nvarve_cluster_nodes_differing 1\n", b.request("GET", "/metrics").body)

        for prefix in "forgotten/", "both/":
            for number in range(24):
                varve(a, "put", prefix + str(number), given="x" * 100000)
        a.until(lambda: int(varve(a, "count", "both/")) < 24)
        self.assertGreaterEqual(int(varve(a, "count", "both/")), 18)
        self.assertEqual(int(varve(a, "count", "forgotten/")), 24)

        # A revocation is no success while any node's file has the token.
        add(a, "app")
        self.assertIn("node pair1", varve(a, "token", "revoke", "app", code=REFUSED))
        write_private(b.dir + "/file", "# a comment makes no difference\n")
        b.signal(signal.SIGHUP)
        a.until(lambda: "differ in cache." in varve(a, "cluster", "status"))
        revoke(a, "app")
        self.assertEqual(put(b, "app"), 401)


@pytest.mark.concurrent
@pytest.mark.races_timer
class Shards(unittest.TestCase):
    def test_every_group_gets_every_change(self):
        site = open_site(self)
        start_groups([site.group("east", 1), site.group("west", 1, max_value_bytes="1MiB")])
        east, west = site.nodes

        def statuses(token):
            """The keys a and b belong to different groups."""
            return {put(node, token, key) for node in (east, west) for key in "ab"}

        add(east, "early")
        add(west, "stray")
        varve(east, "cluster", "shard", east.url)
        self.assertIn("token stray", varve(east, "cluster", "add", west.url, code=REFUSED))
        varve(west, "token", "revoke", "stray")
        varve(east, "cluster", "add", west.url)
        varve(east, "cluster", "rebalance")
        self.assertEqual(statuses("early"), {200})
        self.assertIn("differ in max_value_bytes", varve(east, "cluster", "status"))

        # A token that one group has got alone is listed, even under the name of another's.
        for node, name, text in (west, "spare", "spare"), (east, "twin", "a"), (west, "twin", "b"):
            line = "%s read %s\n" % (name, digest(text))
            node.request("POST", "/admin/token-list?local=true", line.encode())
        self.assertEqual(re.findall(r"(?m)^(\S+) .*\[only in (.*)]$", varve(east, "token", "ls")),
                         [("twin", "east"), ("spare", "west"), ("twin", "west")])

        west.machine.kill()
        self.assertEqual(east.request("GET", "/admin/tokens").json()["code"], "group_unavailable")
        self.assertIn("early", varve(east, "token", "ls", "--stale"))
        answer = east.request("POST", "/admin/tokens", {"name": "late", "scopes": ["read"]})
        self.assertEqual(answer.json()["code"], "group_unavailable")
        self.assertIn("group west", varve(east, "token", "revoke", "early", code=UNKNOWN))
        self.assertEqual(put(east, "early"), 401)

        west.start()
        varve(east, "token", "revoke", "early")
        self.assertEqual(statuses("early"), {401})
        varve(west, "token", "revoke", "early", code=VarveExit.NO_SUCH_KEY)
        self.assertEqual(statuses(create(west, "late")), {200})

        # The token from the secret stays at its own node, which forwards the other group's keys.
        env = east.env | {"VARVE_LISTEN": "%s:%d" % (east.host, east.port)}
        done = run_varve(None, "import", "--csv", given=b"a,1\nb,2\n", env=env)
        self.assertEqual(done.returncode, 0, done.stderr)
        east.stop()
        west.stop()
