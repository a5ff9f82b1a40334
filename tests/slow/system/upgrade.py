"""The tests of upgrade.sh. OLD_SOURCES and OLD_BUILD name the folders of the previous release."""

import collections
import itertools
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest.mock

import pytest

from buckets import BucketCase, export, launcher_of, url_of
from cluster import SLOTS, open_site, slot_of, start_groups, start_varve, varve
from harness import Daemon, clean_env, run_varved, until
from tokens import bearer_token
from usage import in_background

pytestmark = pytest.mark.races_timer

Release = collections.namedtuple("Release", "name sources programs")
OLD = Release("old", os.environ["OLD_SOURCES"], os.environ["OLD_BUILD"] + "/src/programs")
NEW = Release("new", str(pathlib.Path(__file__).parents[3]), os.path.dirname(os.environ["VARVED"]))
ROUNDS_PER_STEP = 20  # of each client
FIRST_MOVING_SLOT = SLOTS // 2  # west has the upper half after the rebalance

# In its round N, a client puts NAME/N, reads it, raises the counter NAME, and prints N. It retries
# nothing, so a call that fails ends it. Python's also holds a lock, follows its own changes, and
# writes a value that needs several entries of the log.
CLIENTS = {
    "python": [
        sys.executable,
        "-u",
        "-c",
        """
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
""",
    ],
    "js": [
        "node",
        "--input-type=module",
        "-e",
        """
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
""",
    ],
    "shell": [
        "sh",
        "-ec",
        """
until [ -e enough ]; do
    number=$((number + 1))
    varve put $NAME/$number $number
    [ "$(varve get $NAME/$number) $(varve incr $NAME)" = "$number $number" ]
    echo $number
done
""",
    ],
}


def programs_of(release):
    """Within this context, the harness runs the programs of that release."""
    return unittest.mock.patch.dict(
        os.environ,
        {
            name.upper().replace("-", "_"): release.programs + "/" + name
            for name in ("varved", "varve", "varve-tool")
        },
    )


def start_with(release, daemon):
    with programs_of(release):
        daemon.start()


def wait_until_healthy(group):
    def is_healthy():
        with start_varve(group, "cluster", "status") as status:
            return "can lose 1" in status.communicate()[0] and status.returncode == 0

    until(is_healthy, group.log_tails)


class Load:
    """All kinds of client, of both releases. The keys of each have a tag that names `folder`."""

    def __init__(self, test, folder, daemons):
        self.folder, self.processes = folder, {}
        folder.mkdir()
        for release in OLD, NEW:
            for kind, command in CLIENTS.items():
                name = "{%s-%s-%s}" % (folder.name, release.name, kind)
                env = clean_env(
                    {
                        "NAME": name,
                        "SOURCES": release.sources,
                        "VARVE_URL": url_of(*daemons),
                        "PYTHONPATH": release.sources + "/api/clients/python/src",
                        "PATH": release.programs + ":" + os.environ["PATH"],
                    }
                )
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
    def has_backed_up(self, node):
        """Whether the bucket reaches the present revision of a server, or of a node's group."""
        stats = node.request("GET", "/stats").json()
        return any(
            span["last_revision"] >= stats["store"]["revision"]
            for span in self.poll_spans()
            if "group" not in span or span["group"] == node.machine.group.name
        )

    def check_store_and_bucket(self, daemon, sender, written, groups=()):
        """The store has all that was `written`, and both releases restore it from the bucket."""
        content = export(daemon)
        self.assertEqual({key: content[key][0] for key in written}, written)

        # Each group of a sharded store has its own revisions.
        for node in [group.nodes[0] for group in groups] or [daemon]:
            sender.until(lambda node=node: self.has_backed_up(node))
        for release in OLD, NEW:
            with programs_of(release):
                self.assertTrue(self.restored_content() == content, release.name)

    def test_each_release_opens_the_store_of_the_other_after_a_stop_and_after_a_crash(self):
        """The small memtable makes each release write tables, and not only a WAL."""
        daemon, written = self.add_backup_dir(Daemon(["--memtable-entries=1000"])), {}
        stop, kill = daemon.stop, daemon.kill

        for step, (release, end) in enumerate(
            [(OLD, stop), (NEW, stop), (OLD, kill), (NEW, kill), (OLD, kill)]
        ):
            start_with(release, daemon)
            with programs_of(release):
                sender = self.start_backup([daemon], "--every=5s")

            load = Load(self, self.dir / f"step{step}", [daemon])
            load.wait_for_progress()
            written |= load.finish()
            self.check_store_and_bucket(daemon, sender, written)

            sender.stop()
            end()
        print(len(written), "acknowledged keys")

    def test_rolling_upgrades_and_downgrades_fail_no_call_and_lose_no_write(self):
        # The delay is varved's default, which the harness otherwise sets to 0.
        with programs_of(OLD):
            group = open_site(self).group("shop", drain_delay="1s")
            nodes = [self.add_backup_dir(node) for node in group.nodes]
            group.start()
            sender = self.start_backup(nodes)
        load = Load(self, self.dir / "load", nodes)
        load.wait_for_progress()

        # The backup changes its release last, so each one's command meets the other's servers.
        for turn, release in enumerate([NEW, OLD, NEW, OLD]):
            for node in nodes:
                node.stop()

                # The second time, a node fetches its store from those of the other release.
                if turn >= 2 and node is nodes[0]:
                    node.delete_data()
                start_with(release, node)
                wait_until_healthy(group)
                load.wait_for_progress()

            self.assertNotIn("another store", sender.log())  # as if its reports were rejected
            sender.stop()
            with programs_of(release):
                sender = self.start_backup(nodes)

        written = load.finish()
        for node in nodes:
            self.check_store_and_bucket(node, sender, written)
        print(len(written), "acknowledged keys")

    def test_a_sharded_store_moves_slots_while_it_is_upgraded_and_downgraded(self):
        """Each node's restart is followed by a move, so slots move while the groups have nodes of
        both releases, and at the command of both."""
        with programs_of(OLD):
            site = open_site(self)
            groups = [site.group(name, drain_delay="1s") for name in ("east", "west")]
            nodes = [self.add_backup_dir(node) for node in site.nodes]
            start_groups(groups)
            varve(nodes, "cluster", "shard", *(group.nodes[0].url for group in groups))
            varve(nodes, "cluster", "rebalance")
            sender = self.start_backup(nodes)
        load = Load(self, self.dir / "load", nodes)
        load.wait_for_progress()
        is_moving = {slot_of(name) >= FIRST_MOVING_SLOT for name in load.processes}
        self.assertEqual(is_moving, {False, True}, "the keys of some clients move, and others stay")

        slots, targets = f"{FIRST_MOVING_SLOT}-{SLOTS - 1}", itertools.cycle(groups)
        for release in NEW, OLD:
            for node in nodes:
                node.stop()
                start_with(release, node)
                wait_until_healthy(node.machine.group)
                with programs_of(OLD if node is node.machine.group.nodes[1] else NEW):
                    varve(nodes, "cluster", "move", slots, "--to", next(targets).name)
                load.wait_for_progress()

            sender.stop()
            with programs_of(release):
                sender = self.start_backup(nodes)

        written = load.finish()
        for node in nodes:
            self.check_store_and_bucket(node, sender, written, groups)
        self.assertEqual(len(self.spans()), len(groups), "the bucket has a gap")
        print(len(written), "acknowledged keys")


class MixedCluster(unittest.TestCase):
    def assert_status(self, status, token, nodes):
        """Checks how each node responds to a put with this token."""
        for node in nodes:

            def put():
                found = node.request("PUT", "/raw/k", b"v", bearer_token(token)).status
                return found != 503 and found  # a node that is not ready yet is asked again

            self.assertEqual(node.until(put), status)

    def test_each_release_changes_the_tokens_of_a_mixed_cluster(self):
        nodes = open_site(self).group("shop").start().nodes
        new, old = nodes[0], nodes[-1]
        old.stop()
        start_with(OLD, old)
        self.assert_status(200, old.token, nodes)

        for name, creator, revoker in ("first", old, new), ("second", new, old):
            token = varve(creator, "token", "create", name, "--scopes=write,metrics").strip()
            self.assert_status(200, token, nodes)
            varve(revoker, "token", "revoke", name)
            self.assert_status(401, token, nodes)

    def test_transactions_on_the_same_keys_at_nodes_of_both_releases_lose_no_update(self):
        """The releases hold back different writes for a transaction that keeps losing."""
        clients_per_node, rounds = 4, 50
        nodes = open_site(self).group("shop").start().nodes
        nodes[-1].stop()
        start_with(OLD, nodes[-1])
        wait_until_healthy(nodes[-1].machine.group)

        # The get makes sure that the batch has a condition, and so can lose.
        transfer = [
            {"op": "get", "key": "from"},
            {"op": "add", "key": "from", "by": -1},
            {"op": "add", "key": "to", "by": 1},
        ]

        def run_client(node):
            for _ in range(rounds):
                answer = node.request("POST", "/kv/batch", {"ops": transfer})
                self.assertEqual(answer.status, 200, answer)

        clients = [in_background(run_client, node) for node in nodes * clients_per_node]
        for client in clients:
            client.result()

        total = len(clients) * rounds
        for node in nodes:
            found = [int(node.request("GET", "/raw/" + key).body) for key in ("from", "to")]
            self.assertEqual(found, [-total, total])


class Settings(unittest.TestCase):
    def test_the_settings_that_the_old_release_ships_or_prints_are_accepted(self):
        shipped = pathlib.Path(OLD.sources, "config/varved.conf").read_text(encoding="utf-8")
        with programs_of(OLD):
            printed = run_varved("--print-config").stdout

        for text in shipped, printed:
            with tempfile.NamedTemporaryFile("w") as file:
                file.write(text)
                file.flush()
                done = run_varved("--config", file.name, "--print-config")
            self.assertEqual(done.returncode, 0, done.stderr)
