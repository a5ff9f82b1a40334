"""Managed tokens in clusters and shards, and nodes whose settings differ.

A cluster keeps the list of managed tokens in etcd, and each node has a copy in a file, its mirror.
The promise is that no request writes with a token after its revocation has returned. See
src/service/tokens/README.md.
"""

import concurrent.futures
import contextlib
import itertools
import json
import os
import pathlib
import re
import shutil
import signal
import tempfile
import threading
import unittest

import pytest

from cluster import LONG_TIMEOUTS, node_tool, open_site, start_groups, varve
from constants import MIB
from exit_status import ToolExit, VarveExit
from harness import b64, budget_choose, require
from http_client import ProtocolError, make_request
from nemesis import fault_switches
from probes import metric, metrics_text
from programs import run_varve, run_varve_tool
from resp import pack
from tokens import bearer_token, digest, write_private


def change_tokens(target, *args, given=""):
    """Runs `varve token`, and returns its response when all nodes have the new list. On a busy
    machine a node may not confirm it in time. Such a node takes the list with its next write."""
    response = json.loads(varve(target, "--json", "token", *args, given=given))
    late = [name.rpartition("/")[2] for name in response["unconfirmed"]]
    for node in target.site.nodes:
        if node.machine.name in late:
            for key in "ab":  # with shards, one of them is its own
                put_status(node, node.token, key)
    return response


def create_token(target, name):
    return change_tokens(target, "create", name, "--scopes=read,write")["token"]


def add_tokens(target, *names):
    """Adds tokens whose texts are their names, with one change."""
    change_tokens(
        target,
        "import",
        given="".join("%s read,write,admin %s\n" % (name, digest(name)) for name in names),
    )


def put_status(node, token, key="k"):
    """Puts a key with this token until the node serves. Returns the status."""

    def attempt():
        status = node.request("PUT", "/raw/" + key, b"v", bearer_token(token)).status
        return status != 503 and status

    return node.until(attempt)


def revoke(node, name):
    """Returns the nodes that have not confirmed it."""
    put_status(node, node.token)  # waits for an election, so that the outcome is known
    answer = node.request("DELETE", "/admin/tokens/" + name)
    assert answer.status == 200, answer
    return answer.json()["unconfirmed"]


def mirror(node):
    """The file with the node's copy of the list of tokens."""
    return pathlib.Path(node.data_dir + "-tokens/list")


def cut_off(machine):
    """A context in which the machine has no link to the others of its group."""
    others = [other for other in machine.group.machines if other is not machine]
    return machine.site.cut_links(
        [link for other in others for link in ((other, machine), (machine, other))]
    )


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

    def open_connection(self, node):
        conn = self.enterContext(node.connect())
        conn.request("GET", "/version")  # an unauthenticated connection would time out
        return conn

    def open_session(self, node, token):
        session = self.enterContext(node.resp())
        session.call("auth", token)
        return session

    @contextlib.contextmanager
    def all_etcds_paused(self):
        for machine in self.group.machines:
            machine.member.signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for machine in self.group.machines:
                machine.member.signal(signal.SIGCONT)

    def test_every_node_refuses_an_expired_token_also_after_a_restart(self):
        def assert_only_the_lasting_token_works(node):
            self.assertEqual(put_status(node, lasting), 200)
            answer = node.request("PUT", "/raw/k", b"v", bearer_token(brief))
            self.assertEqual(answer.status, 401)
            self.assertIn("expired", answer.json()["detail"])
            with node.resp() as session:
                self.assertIn("expired", str(session.pipeline([("auth", brief)])))

        brief, lasting = (
            change_tokens(self.a, "create", "for-" + ttl, "--scopes=write", "--ttl", ttl)["token"]
            for ttl in ("1ms", "1d")
        )

        for node in self.group.nodes:
            assert_only_the_lasting_token_works(node)
            node.stop()
            node.start()
            assert_only_the_lasting_token_works(node)

    def test_a_paused_node_writes_nothing_by_its_old_list(self):
        """The node c sleeps through a revocation, and then admits writes with the revoked token.
        etcd must refuse them all, whichever way they came. A valid token must notice nothing."""
        add_tokens(self.a, "revoked", "valid")
        revoked = bearer_token("revoked")
        requests = {
            self.open_connection(self.c): request
            for request in (
                ("PUT", "/raw/revoked/small", b"v"),
                ("DELETE", "/kv?prefix=k", None),
                ("POST", "/admin/tokens", {"name": "heir", "scopes": ["write"]}),
                ("DELETE", "/admin/cluster/nodes/" + self.b.machine.name, None),
            )
        }
        valid, large = self.open_connection(self.c), self.open_connection(self.c)
        commands = {
            command: self.open_session(self.c, "revoked")
            for command in ("set revoked/set v", "incr revoked/incr", "exec")
        }
        commands["exec"].pipeline([("multi",), ("set", "revoked/multi", "v")])
        feed = self.enterContext(self.c.connect())
        feed.send(make_request("GET", "/changes", headers=revoked))
        self.assertIn(b" 200 ", feed.read_until(b"\r\n\r\n"))

        self.c.signal(signal.SIGSTOP)
        self.addCleanup(self.c.signal, signal.SIGCONT)
        self.assertIn(self.c.machine.name, revoke(self.a, "revoked"), "c has confirmed it")
        for conn, request in requests.items():
            conn.send(make_request(*request, revoked))
        for command, session in commands.items():
            session.send(pack(*command.split()))
        valid.send(make_request("PUT", "/raw/valid", b"v", bearer_token("valid")))

        # While etcd is paused, the node admits the requests, and cannot learn of the revocation.
        with self.all_etcds_paused():
            self.c.signal(signal.SIGCONT)
            self.assertEqual(self.c.request("GET", "/token", headers=revoked).status, 200)
            # This one needs many entries, so it is still queued when etcd refuses the first.
            large.send(make_request("PUT", "/raw/revoked/large", os.urandom(MIB), revoked))
            self.c.until(
                lambda: re.search(r'_used\{.*"commit_bytes".*\} [1-9]', metrics_text(self.c)),
                "it waits for its commit",
            )

        # Each client of the revoked token is refused or disconnected, and has changed nothing.
        for conn in *requests, large:
            with contextlib.suppress(OSError, ProtocolError):
                self.assertEqual(conn.response().status, 401)
        for session in commands.values():
            with contextlib.suppress(OSError, ProtocolError):
                self.assertIn("NOAUTH", str(session.reply(raises=False)))
        self.assertEqual(valid.response().status, 200)
        feed.read_to_end()
        self.assertEqual(varve(self.c, "ls", "revoked/"), "")
        self.assertEqual(varve(self.c, "get", "k").strip(), "v")  # `revoke` has put it
        self.assertNotIn("heir", varve(self.c, "token", "ls"))

    def increment_until(self, done, node):
        """Increments "counter", alone and in pipelines. Returns how often."""
        with node.resp() as session:
            sent = 0
            while not done.is_set():
                session.call("incr", "counter")
                replies = session.pipeline([("incr", "counter"), ("incr", "counter")])
                self.assertEqual(list(map(type, replies)), [int, int])
                sent += 1 + len(replies)
            return sent

    def put_large_values_until(self, done, node):
        with node.connect() as conn:
            while not done.is_set():
                value = os.urandom(300000)  # more than a log entry holds
                self.assertEqual(conn.request("PUT", "/raw/large", value).status, 200)
                self.assertTrue(conn.request("GET", "/raw/large").body == value)

    def write_batches_until(self, done, node):
        batch = {"ops": [{"op": "put", "key": "batched", "value": ""}]}
        with node.connect() as conn:
            while not done.is_set():
                response = conn.request("POST", "/kv/batch", batch)
                self.assertEqual(response.status, 200, response)

    def test_creating_and_revoking_a_token_fails_and_repeats_no_write_of_another(self):
        """When the list of tokens changes, each node restarts the writes that it has queued. Their
        clients must not notice, and each write must take effect exactly once."""
        nodes, done = self.group.nodes, threading.Event()
        with concurrent.futures.ThreadPoolExecutor(max_workers=2 * len(nodes) + 1) as pool:
            counters = [pool.submit(self.increment_until, done, node) for node in nodes]
            writers = [pool.submit(self.put_large_values_until, done, self.b)]
            writers += [pool.submit(self.write_batches_until, done, node) for node in nodes]

            try:
                for _ in range(budget_choose(2, 3, 200)):
                    token = create_token(self.a, "brief")
                    self.assertEqual({put_status(node, token) for node in nodes}, {200})
                    revoke(self.b, "brief")
                    self.assertEqual({put_status(node, token) for node in nodes}, {401})
            finally:
                done.set()

        for writer in writers:
            writer.result()  # raises if one of its writes has failed
        self.assertEqual(
            int(varve(self.a, "get", "counter")), sum(counter.result() for counter in counters)
        )

    def test_tokens_that_are_created_at_once_all_work_although_a_node_is_killed(self):
        """All creations replace the same list in etcd, so one could overwrite another."""
        nodes, at_once = self.group.nodes, 20

        def try_create(number):
            """The nodes take turns. Returns the token, or None if it is not acknowledged."""
            with contextlib.suppress(OSError, ProtocolError):
                body = {"name": "t%d" % number, "scopes": ["write"]}
                node = nodes[number % len(nodes)]
                return node.request("POST", "/admin/tokens", body).json().get("token")
            return None

        tokens = []
        roles = itertools.cycle([(self.c, self.b), (self.b, self.a), (self.a, self.c)])
        for turn in range(budget_choose(1, 1, 5)):
            victim, witness = next(roles)
            version = witness.request("GET", "/admin/tokens").json()["version"]
            with concurrent.futures.ThreadPoolExecutor(at_once) as pool, witness.connect() as conn:
                results = pool.map(try_create, range(at_once * turn, at_once * (turn + 1)))
                witness.until(
                    lambda: conn.request("GET", "/admin/tokens").json()["version"] > version,
                    "the first token is in the list",
                )
                victim.machine.kill()
                victim.start()
            acknowledged = list(filter(None, results))
            # Only the victim's third of the requests may fail.
            self.assertGreaterEqual(len(acknowledged), at_once * 2 // 3)
            tokens += acknowledged

        print(len(tokens), "tokens were acknowledged")
        for node in nodes:
            self.assertEqual({put_status(node, token) for token in tokens}, {200})


@pytest.mark.races_timer
class Absent(unittest.TestCase):
    def test_a_revoked_token_cannot_write_at_a_node_that_was_cut_off_killed_or_wiped(self):
        """Each token's text is its name. `revoke` returns the nodes that have not confirmed."""
        site = open_site(self, isolates=True)
        require(site.has_links, "network namespaces")
        a, _, away = site.group("absent").start().machines
        add_tokens(a.node, "off", "cut", "kept")

        # While it is cut off, it refuses all writes, and serves stale reads by its old list.
        with cut_off(away):
            self.assertIn(away.name, revoke(a.node, "cut"))
            write = away.node.request("PUT", "/raw/late", b"v", bearer_token("cut"))
            read = away.node.request(
                "GET", "/kv/range?consistency=stale", headers=bearer_token("cut")
            )
            self.assertEqual((write.status, read.status), (503, 200))
        self.assertEqual(put_status(away.node, "cut", key="late"), 401)

        # After a restart it takes the new list before its first write.
        away.kill()
        self.assertIn(away.name, revoke(a.node, "off"))
        away.start()
        away.node.until(lambda: away.node.responds_ok("/health/live"))
        self.assertEqual(put_status(away.node, "off", key="late"), 401)

        # Without any data, and without its own copy of the list, it gets the cluster's.
        away.wipe()
        shutil.rmtree(mirror(away.node).parent)
        away.node.start()
        self.assertEqual(
            {token: put_status(away.node, token) for token in ("off", "cut", "kept")},
            {"off": 401, "cut": 401, "kept": 200},
        )
        self.assertEqual(mirror(away.node).read_text(), mirror(a.node).read_text())
        varve(a.node, "get", "late", code=VarveExit.NO_SUCH_KEY)

    def test_a_node_that_may_lack_a_token_says_that_it_is_not_ready(self):
        """A client gives up after a 401, but tries another node after a 503 or LOADING. So only a
        node that is ready may call a token invalid."""

        def refusals_of_new_token(node):
            """HTTP's status and code, and the error on the Redis port."""
            answer = node.request("GET", "/raw/k?consistency=stale", headers=bearer_token("new"))
            with node.resp(anonymous=True) as conn:
                conn.send(pack("auth", "new"))
                return answer.status, answer.json()["code"], conn.read_until(b" ")

        site = open_site(self, isolates=True)
        require(site.has_links, "network namespaces")
        a, _, away = site.group("unready").start().machines
        self.assertEqual(refusals_of_new_token(away.node), (401, "invalid_token", b"-WRONGPASS"))

        with cut_off(away):
            put_status(a.node, a.node.token)  # waits for an election
            varve(a.node, "token", "import", given="new read,write %s\n" % digest("new"))
            away.node.until(lambda: away.node.state() == "cut_off")
            self.assertEqual(refusals_of_new_token(away.node), (503, "recovering", b"-LOADING"))

            # The same holds while it joins without data. The audit log still has the attempt.
            away.wipe()
            away.start()
            away.node.until(lambda: away.node.responds_ok("/health/live"))
            self.assertEqual(refusals_of_new_token(away.node), (503, "recovering", b"-LOADING"))
            self.assertRegex(away.node.wait_for_log_lines("outcome=recovering")[0], "audit")

        self.assertEqual(put_status(away.node, "new"), 200)

    def test_init_again_takes_the_newest_list_of_tokens_that_it_can_reach(self):
        """The new cluster begins at c, which has missed a revocation. That must not be undone."""
        a, b, c = open_site(self).group("again").start().nodes
        add_tokens(a, "revoked", "kept")
        c.stop()
        revoke(a, "revoked")
        b.stop()
        a.wait_quorum_lost()
        # GET /cluster has the list for the tool, but does not show it to a managed token.
        self.assertNotIn(
            "token_list", a.request("GET", "/cluster", headers=bearer_token("kept")).json()
        )

        said = node_tool(c, "init", "--again", "--accept-data-loss")
        a.stop()
        c.start()

        self.assertIn("list of tokens from node " + a.machine.name, said)
        self.assertIn("revoked ones may be valid again", said)  # b may have a newer list
        self.assertEqual([put_status(c, "revoked"), put_status(c, "kept")], [401, 200])


@pytest.mark.races_timer
class One(unittest.TestCase):
    def setUp(self):
        self.site = open_site(self)
        self.group = self.site.group("one", nodes=1, backup_dir=self.site.dir)
        (self.node,) = self.group.nodes

    def test_the_list_of_tokens_outlives_init_a_restore_and_leave(self):
        node, node_settings = self.node, self.node.settings
        single_settings = {name: node_settings[name] for name in ("secret_file", "peer_url")}
        node.settings = single_settings
        add_tokens(node.start(), "first", "second", "kept")
        node.stop()

        # The single server becomes a cluster. Restoring an older backup revives no token.
        node.settings, node.creates_cluster = node_settings, True
        varve(node.start(), "backup", "create", "monday")
        revoke(node, "first")
        node.stop()
        node_tool(node, "init", "--again", "--from", self.site.dir + "/monday")
        self.assertEqual(put_status(node.start(), "first"), 401)

        # It becomes a single server again, which knows of all revocations.
        revoke(node, "second")
        node.stop()
        node_tool(node, "leave")
        node.settings = single_settings
        node.start()
        self.assertEqual(
            {token: put_status(node, token) for token in ("first", "second", "kept")},
            {"first": 401, "second": 401, "kept": 200},
        )

    def test_a_damaged_list_of_tokens_admits_nobody_and_can_be_repaired(self):
        """etcd has the list, and the node keeps a copy in a file, its mirror."""
        node = self.node.start()
        add_tokens(node, "app", "other")
        node.stop()

        # A truncated mirror is replaced by etcd's list.
        text = mirror(node).read_text()
        mirror(node).write_text(text[:-9])
        self.assertEqual(put_status(node.start(), "app"), 200)
        self.assertEqual(mirror(node).read_text(), text)

        # A damaged list in etcd admits no token, until the last intact mirror is imported.
        node.machine.member.request("kv/put", key=b64(b"varve/tokens"), value=b64(b"damaged"))
        self.assertEqual([put_status(node, "app"), put_status(node, "")], [401, 401])
        self.assertIn(
            "damaged",
            varve(node, "token", "create", "x", "--scopes=read", code=VarveExit.OTHER_FAILURE),
        )
        varve(node, "token", "import", str(mirror(node)) + ".old")
        self.assertEqual(put_status(node, "app"), 200)

        # Folders in place of its temporary files keep the node from writing the mirror. That stops
        # no revocation: the outdated mirror is deleted, and written again when that is possible.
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

    def test_init_from_a_backup_as_root_follows_no_link_of_another_user_to_the_store(self):
        require(os.geteuid() == 0, "root")
        self.node.start().stop()
        backup, roots_folder = self.site.dir + "/monday", pathlib.Path(self.site.dir, "roots")
        run_varve_tool("backup", self.node.data_dir, backup)
        roots_folder.mkdir()
        link = pathlib.Path(self.node.data_dir)
        link.symlink_to(link.rename(roots_folder / "store"))
        other_user = 61234
        os.lchown(link, other_user, other_user)

        said = node_tool(
            self.node, "init", "--again", "--from", backup, code=ToolExit.OTHER_FAILURE
        )

        self.assertIn("symbolic link", said)
        self.assertEqual(os.listdir(roots_folder), ["store"])

    def test_the_tool_as_root_follows_no_link_of_another_user_to_the_folder_of_etcd(self):
        """Otherwise that user could make root change the files of any folder."""
        require(os.geteuid() == 0, "root")
        self.node.start().stop()
        link, roots_folder = pathlib.Path(self.node.data_dir + "-etcd"), self.site.dir + "/roots"
        link.rename(roots_folder)
        link.symlink_to(roots_folder)
        other_user = 61234
        os.lchown(link, other_user, other_user)
        files_before = sorted(os.listdir(roots_folder))

        said = run_varve_tool("cluster", "leave", self.node.data_dir).stdout

        self.assertIn(b"does not follow", said)
        self.assertEqual(sorted(os.listdir(roots_folder)), files_before)
        self.assertNotIn(
            b"no cluster",
            run_varve_tool("cluster", "position", self.node.data_dir).stdout,
            "the store has left its cluster in spite of the refusal",
        )


@pytest.mark.races_timer
class Differing(unittest.TestCase):
    def test_nodes_whose_settings_differ_are_named_and_choose_the_safe_side(self):
        """The nodes pair0 and pair1 have different caches, and only pair1 has a token file. The
        steps share this cluster, and each has its own checks."""
        group = open_site(self).group("pair", nodes=2)
        a, b = group.nodes
        a.settings["cache"] = "forgotten/ 1MiB, both/ 1MiB"
        b.settings |= {"cache": "both/ 2MiB", "token_file": b.dir + "/file"}
        write_private(b.settings["token_file"], "app write %s\n" % digest("app"))

        group.start()
        a.until(
            lambda: a.cluster_stats()["nodes_ready"] == 2 == a.cluster_stats()["members_healthy"]
        )

        self.assertIn("pair0 and pair1 differ in token_file, cache.", varve(a, "cluster", "status"))
        self.assertEqual(metric(b, "varve_cluster_nodes_differing"), 1)
        self.check_that_only_a_cache_of_all_nodes_evicts_and_by_its_largest_size(a)
        self.check_that_a_revocation_is_refused_while_any_token_file_has_the_token(a, b)

    def check_that_only_a_cache_of_all_nodes_evicts_and_by_its_largest_size(self, node):
        value = "x" * 100000
        written = 24  # 2.4 MB, which exceeds the size of each cache
        for prefix in "forgotten/", "both/":
            for number in range(written):
                varve(node, "put", prefix + str(number), given=value)

        node.until(lambda: int(varve(node, "count", "both/")) < written)

        # Eviction leaves nine tenths of a cache's size.
        self.assertGreaterEqual(int(varve(node, "count", "both/")), 2 * MIB * 9 // 10 // len(value))
        self.assertEqual(int(varve(node, "count", "forgotten/")), written)

    def check_that_a_revocation_is_refused_while_any_token_file_has_the_token(self, a, b):
        add_tokens(a, "app")
        self.assertIn("node pair1", varve(a, "token", "revoke", "app", code=VarveExit.REFUSED))

        write_private(b.settings["token_file"], "# a comment makes no difference\n")
        b.signal(signal.SIGHUP)
        a.until(lambda: "differ in cache." in varve(a, "cluster", "status"))

        revoke(a, "app")
        self.assertEqual(put_status(b, "app"), 401)


@pytest.mark.concurrent
@pytest.mark.races_timer
class Shards(unittest.TestCase):
    def put_statuses(self, token):
        """The statuses of a put into each group at each node. The keys a and b belong to different
        groups."""
        return {put_status(node, token, key) for node in self.site.nodes for key in "ab"}

    def test_every_group_of_a_sharded_store_gets_every_change_of_tokens(self):
        """Each group has its own list of tokens, and the node that is asked passes a change to all
        of them. The steps build on each other, and each has its own checks."""
        self.site = open_site(self)
        start_groups(
            [
                self.site.group("east", nodes=1),
                self.site.group("west", nodes=1, max_value_bytes="1MiB"),
            ]
        )
        east, west = self.site.nodes
        add_tokens(east, "early")
        change_tokens(west, "create", "stray", "--scopes=read", "--ttl=1h")
        change_tokens(west, "create", "expired", "--scopes=read", "--ttl=1ms")  # is no obstacle
        varve(east, "cluster", "shard", east.url)

        self.check_that_a_group_joins_only_without_own_tokens_and_gets_the_stores(east, west)
        self.check_that_a_listing_shows_tokens_that_only_one_group_has(east, west)
        self.check_that_no_change_succeeds_while_a_group_is_down(east, west)
        self.check_that_changes_reach_a_group_that_is_back(east, west)
        self.check_that_an_import_with_the_token_of_the_secret_reaches_both_groups(east)
        east.stop()
        west.stop()

    def check_that_a_group_joins_only_without_own_tokens_and_gets_the_stores(self, east, west):
        self.assertIn(
            "token stray", varve(east, "cluster", "add", west.url, code=VarveExit.REFUSED)
        )

        # The token also counts if it has expired by the clock of the command's machine.
        switches = fault_switches(self.enterContext(tempfile.TemporaryDirectory()))
        switches.set("clock_set", 2 * 3600)
        launcher = self.site.client_launcher
        done = run_varve(
            east.url, "cluster", "add", west.url, launcher=launcher, env=switches.env()
        )
        self.assertIn(b"token stray", done.stderr)

        varve(west, "token", "revoke", "stray")
        varve(east, "cluster", "add", west.url)
        varve(east, "cluster", "rebalance")
        varve(east, "token", "revoke", "expired")

        self.assertEqual(self.put_statuses("early"), {200})
        self.assertIn("differ in max_value_bytes", varve(east, "cluster", "status"))

    def check_that_a_listing_shows_tokens_that_only_one_group_has(self, east, west):
        """That holds even if the other group has a different token of the same name."""
        for node, name, text in (west, "spare", "spare"), (east, "twin", "a"), (west, "twin", "b"):
            line = "%s read %s\n" % (name, digest(text))
            node.request("POST", "/admin/token-list?local=true", line.encode())

        listing = varve(east, "token", "ls")

        self.assertEqual(
            re.findall(r"(?m)^(\S+) .*\[only in (.*)]$", listing),
            [("twin", "east"), ("spare", "west"), ("twin", "west")],
        )

    def check_that_no_change_succeeds_while_a_group_is_down(self, east, west):
        west.machine.kill()

        self.assertEqual(east.request("GET", "/admin/tokens").json()["code"], "group_unavailable")
        self.assertIn("early", varve(east, "token", "ls", "--stale"))
        answer = east.request("POST", "/admin/tokens", {"name": "late", "scopes": ["read"]})
        self.assertEqual(answer.json()["code"], "group_unavailable")

        # A revocation reports its failure, but takes effect in the groups that respond.
        self.assertIn(
            "group west", varve(east, "token", "revoke", "early", code=VarveExit.OUTCOME_UNKNOWN)
        )
        self.assertEqual(put_status(east, "early"), 401)

    def check_that_changes_reach_a_group_that_is_back(self, east, west):
        west.start()

        varve(east, "token", "revoke", "early")

        self.assertEqual(self.put_statuses("early"), {401})
        varve(west, "token", "revoke", "early", code=VarveExit.NO_SUCH_KEY)
        self.assertEqual(self.put_statuses(create_token(west, "late")), {200})

    def check_that_an_import_with_the_token_of_the_secret_reaches_both_groups(self, east):
        """With the node's settings, varve derives that token. It sends it only to this node, which
        forwards the other group's keys."""
        env = east.env | {"VARVE_LISTEN": "%s:%d" % (east.host, east.port)}

        done = run_varve(None, "import", "--csv", given=b"a,1\nb,2\n", env=env)

        self.assertEqual(done.returncode, VarveExit.OK, done.stderr)
