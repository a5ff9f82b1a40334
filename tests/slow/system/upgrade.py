"""The tests of upgrade.sh. OLD_SOURCES and OLD_BUILD name the folders of the previous release."""

import collections
import os
import pathlib
import subprocess
import sys
import unittest.mock

import pytest

from buckets import BucketCase, export, launcher_of, url_of
from cluster import new_secret, open_site, start_groups, start_varve, varve, write_secret
from harness import Daemon, clean_env, run_varved, until, varved_path
from tokens import digest, showing

pytestmark = pytest.mark.races_timer

Release = collections.namedtuple("Release", "name sources programs")
OLD = Release("old", os.environ["OLD_SOURCES"], os.environ["OLD_BUILD"] + "/src/programs")
NEW = Release("new", str(pathlib.Path(__file__).parents[3]), os.path.dirname(varved_path()))
ROUNDS_PER_STEP = 20  # of each client
BAD_SETTINGS = 2      # an exit status of varved
REFUSED = 4           # one of varve

# In its round N, a client puts NAME/N, reads it, raises the counter NAME, and prints N. It retries
# nothing, so a call that fails ends it. Python's also holds a lock, follows its own changes, and
# writes a value that needs several entries of the log.
CLIENTS = {
    "python": [sys.executable, "-u", "-c", """
import itertools, os, varve
name, db = os.environ["NAME"], varve.connect()
commits = iter(db.watch(name + "/", initial=True))
next(commits)
with db.lock(name + "-lock", ttl=30) as lock:
    for number in itertools.takewhile(lambda _: not os.path.exists("enough"), itertools.count(1)):
        key = f"{name}/{number}"
        db.put(key, str(number))
        assert db.get(key).text == str(number) and db.add(name) == number
        while key not in [change.key for change in next(commits).changes]:
            pass
        if number % 10 == 0:
            db.put(name + "-large", large := os.urandom(600_000))
            assert db.get(name + "-large").value == large
        assert not lock.lost.is_set()
        print(number)
"""],
    "js": ["node", "--input-type=module", "-e", """
import assert from "node:assert";
import { existsSync } from "node:fs";
const { connect } = await import(process.env.SOURCES + "/api/clients/js/src/index.js");
const name = process.env.NAME, db = connect();
for (let number = 1; !existsSync("enough"); number++) {
  await db.put(`${name}/${number}`, `${number}`);
  assert.equal((await db.get(`${name}/${number}`)).text(), number);
  assert.equal(await db.add(name), number);
  console.log(`${number}`);
}
"""],
    "shell": ["sh", "-ec", """
until [ -e enough ]; do
    number=$((number + 1))
    varve put $NAME/$number $number
    [ "$(varve get $NAME/$number) $(varve incr $NAME)" = "$number $number" ]
    echo $number
done
"""],
}


def programs_of(release):
    """Within this context, the harness runs the programs of that release."""
    return unittest.mock.patch.dict(os.environ, {
        name.upper().replace("-", "_"): release.programs + "/" + name
        for name in ("varved", "varve", "varve-tool")})


def start_with(release, daemon):
    with programs_of(release):
        daemon.start()


class Load:
    """All kinds of client, of both releases. Their keys begin with the name of `folder`."""

    def __init__(self, test, folder, daemons):
        self.folder, self.processes = folder, {}
        folder.mkdir()
        for release in OLD, NEW:
            for kind, command in CLIENTS.items():
                name = f"{folder.name}-{release.name}-{kind}"
                env = clean_env({"NAME": name, "SOURCES": release.sources,
                                 "VARVE_URL": url_of(*daemons),
                                 "PYTHONPATH": release.sources + "/api/clients/python/src",
                                 "PATH": release.programs + ":" + os.environ["PATH"]})
                command = [*launcher_of(daemons[0]), "env", "--chdir", folder, *command]
                with open(folder / name, "wb") as output:
                    self.processes[name] = subprocess.Popen(command, env=env, stdout=output)
                test.addCleanup(self.processes[name].kill)

    def rounds(self, name):
        return (self.folder / name).read_text().count("\n")

    def wait_for_progress(self):
        goals = {name: self.rounds(name) + ROUNDS_PER_STEP for name in self.processes}
        for name, process in self.processes.items():
            until(lambda: process.poll() is not None or self.rounds(name) >= goals[name], name)
            assert process.poll() is None, name + " has failed"

    def finish(self):
        """Returns the keys and values that were acknowledged."""
        (self.folder / "enough").touch()
        written = {}
        for name, process in self.processes.items():
            assert process.wait(60) == 0, name + " has failed"
            count = self.rounds(name)
            written |= {f"{name}/{number}": number for number in range(1, count + 1)}
            written[name] = count
        return {key.encode(): b"%d" % number for key, number in written.items()}


class Upgrade(BucketCase):
    def check_store_and_bucket(self, daemon, sender, written):
        content = export(daemon)
        self.assertEqual({key: content[key][0] for key in written}, written)

        revision = daemon.request("GET", "/kv/range?limit=1").json()["revision"]
        sender.until(lambda: self.has(revision))
        for release in OLD, NEW:
            with programs_of(release):
                self.assertTrue(self.restored() == content, release.name)

    def test_a_single_server(self):
        """Each release opens the other's store, after a clean stop and after a crash."""
        daemon, written = self.adopt(Daemon(["--memtable-entries=1000"])), {}
        for step, release in enumerate([OLD, NEW, OLD, NEW, OLD]):
            start_with(release, daemon)
            with programs_of(release):
                sender = self.send([daemon], "--every=5s")

            load = Load(self, self.dir / f"step{step}", [daemon])
            load.wait_for_progress()
            written |= load.finish()
            self.check_store_and_bucket(daemon, sender, written)

            sender.stop()
            if step < 2:
                daemon.stop()
            else:
                daemon.kill()
        print(len(written), "acknowledged keys")

    def test_a_cluster_under_load(self):
        # The delay is the default. In 0.1.0, server_names would lock the other nodes out.
        with programs_of(OLD):
            group = open_site(self).group("shop", drain_delay="1s", server_names="none")
            nodes = [self.adopt(node) for node in group.nodes]
            group.start()
            sender = self.send(nodes)
        load = Load(self, self.dir / "load", nodes)
        load.wait_for_progress()

        def is_healthy():
            with start_varve(group, "cluster", "status") as status:
                return "can lose 1" in status.communicate()[0] and status.returncode == 0

        # The backup changes its release last, so each one's command meets the other's servers.
        for turn, release in enumerate([NEW, OLD, NEW, OLD]):
            for node in nodes:
                node.stop()

                # The second time, a node fetches its store from those of the other release.
                if turn >= 2 and node is nodes[0]:
                    node.empty()
                start_with(release, node)
                until(is_healthy, group.log_tails)
                load.wait_for_progress()

            sender.stop()
            with programs_of(release):
                sender = self.send(nodes)

        written = load.finish()
        for node in nodes:
            self.check_store_and_bucket(node, sender, written)
        print(len(written), "acknowledged keys")


class ScopeMetrics(unittest.TestCase):
    """0.2.0 takes a list of tokens with that scope for damaged."""

    def create(self, node, name, scopes, **more):
        return varve(node, "token", "create", name, "--scopes=" + scopes, **more).strip()

    def assert_works(self, token, nodes):
        """The keys a and b belong to different groups."""
        for node in nodes:
            for key in "ab":
                def put():
                    status = node.request("PUT", "/raw/" + key, b"v", showing(token)).status
                    return status != 503 and status
                self.assertEqual(node.until(put), 200)

    def check_refusal(self, nodes):
        """The last node goes back to 0.2.0, and forth again. Then the token prometheus is created.
        Returns another token."""
        new, old = nodes[0], nodes[-1]
        token = self.create(new, "app", "read,write")
        old.stop()
        start_with(OLD, old)
        self.assert_works(token, nodes)

        for node in nodes:
            answer = node.request("POST", "/admin/tokens", {"name": "p", "scopes": ["metrics"]})
            self.assertIn(answer.status, (400, 409), answer)
        self.assertIn("0.2.0", self.create(new, "prometheus", "metrics", code=REFUSED))
        line = "prometheus metrics %s\n" % digest("prometheus")
        varve(new, "token", "import", given=line, code=REFUSED)
        self.assertNotIn("prometheus", varve(new, "token", "ls"))
        self.assert_works(token, nodes)
        self.assert_works(self.create(new, "later", "write"), nodes)

        old.stop()
        start_with(NEW, old)
        self.assert_works(token, nodes)
        self.create(new, "prometheus", "metrics")
        return token

    def check_repair(self, nodes, token):
        """The last node goes back too early. Another node of its group can repair that."""
        new, old = nodes[-2:]
        old.stop()
        start_with(OLD, old)
        self.assert_works(new.token, nodes)
        varve(new, "token", "revoke", "prometheus")
        self.assert_works(token, nodes)

    def test_a_single_server_that_goes_back_too_early(self):
        """It refuses its managed tokens, but keeps them, so another upgrade can repair that."""
        node, = open_site(self).group("shop", 1).nodes
        node.settings = {"secret_file": node.machine.site.secret_file, "peer_url": node.url}
        node.start()
        token = self.create(node, "app", "write")
        self.create(node, "prometheus", "metrics")

        def put_with(release):
            node.stop()
            start_with(release, node)
            return node.request("PUT", "/raw/k", b"v", showing(token)).status

        self.assertEqual([put_with(OLD), put_with(NEW)], [401, 200])
        varve(node, "token", "revoke", "prometheus")
        self.assertEqual(put_with(OLD), 200)

    def test_a_cluster_with_one_old_node(self):
        nodes = open_site(self).group("shop").start().nodes
        self.check_repair(nodes, self.check_refusal(nodes))

    def start_two_groups(self, nodes_of_second):
        site = open_site(self)
        start_groups([site.group("east", 1), site.group("west", nodes_of_second)])
        varve(site.nodes[0], "cluster", "shard", site.nodes[0].url, site.nodes[1].url)
        return site.nodes

    def test_an_old_node_in_another_group(self):
        """Either node of that group may be asked, and refuse."""
        nodes = self.start_two_groups(2)
        self.check_repair(nodes, self.check_refusal(nodes))

    def test_another_group_with_only_an_old_node(self):
        self.check_refusal(self.start_two_groups(1))


class NewFeatures(BucketCase):
    """What compatibility.md says about going back to 0.1.0 after a new feature was used."""

    def test_a_managed_token_is_refused_until_the_next_upgrade(self):
        node, = open_site(self).group("shop", 1).start().nodes
        token = varve(node, "token", "create", "app", "--scopes=write").strip()
        for release, status in (OLD, 401), (NEW, 200):
            node.stop()
            start_with(release, node)
            self.assertEqual(node.request("PUT", "/raw/k", b"v", showing(token)).status, status)

    def test_a_secured_server_does_not_start_unprotected(self):
        write_secret(self.dir / "secret", new_secret())
        for flag in "--secret-file", "--cluster-secret-file":
            with programs_of(OLD):
                done = run_varved(flag, self.dir / "secret", "--listen=0.0.0.0:1", "--check-config")
            self.assertEqual(done.returncode, BAD_SETTINGS, done.stderr)

    def test_an_encrypted_bucket_is_refused(self):
        self.encrypt()
        daemon = self.adopt(Daemon()).start()
        sender = self.send([daemon])
        sender.until(self.spans)
        sender.stop()

        self.key_args, objects = [], sorted(self.folder.rglob("*"))
        with programs_of(OLD):
            self.assertNotEqual(self.send([daemon]).process.wait(60), 0)
        self.assertEqual(sorted(self.folder.rglob("*")), objects)
