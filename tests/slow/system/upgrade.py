"""The tests of upgrade.sh. OLD_SOURCES and OLD_BUILD name the folders of the previous release."""

import collections
import itertools
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
import time
import unittest.mock

import pytest

from buckets import BucketCase, export, format_utc, launcher_of, url_of
from cluster import SLOTS, open_site, slot_of, start_groups, start_varve, varve
from exit_status import ToolExit, VarvedExit, VarveExit
from harness import Daemon, clean_env, keep_connections, run_varved, until
from programs import run_varve
from tokens import bearer_token
from usage import in_background
from workload import try_request

pytestmark = pytest.mark.races_timer

Release = collections.namedtuple("Release", "name sources programs")
OLD = Release("old", os.environ["OLD_SOURCES"], os.environ["OLD_BUILD"] + "/src/programs")
NEW = Release("new", str(pathlib.Path(__file__).parents[3]), os.path.dirname(os.environ["VARVED"]))
ROUNDS_PER_STEP = 10  # of each client, so that each step includes a large value
FIRST_MOVING_SLOT = SLOTS // 2  # west has the upper half after the rebalance
STAYING, MOVING = "{b}", "{a}"  # tags of slots 3300 and 15495
UNDONE_KEY = STAYING + "undone/key"

# In its round N, a client puts NAME/N, reads it, raises the counter NAME, and prints N. It retries
# nothing, so a call that fails ends it. Python's also holds a lock, follows its own changes, and
# writes a value that needs several entries of the log. JavaScript's puts and adds in one batch.
# Both check that a get shows the key's times, which an old node doesn't send with a raw value.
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
        db.put(key, str(number), ttl=86400)
        item = db.get(key)
        assert item.text == str(number) and item.expires_at > item.modified_at
        assert db.add(name) == number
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
  const key = `${name}/${number}`;
  const { sums } = await db.batch().put(key, `${number}`, { ttlMs: 86400e3 }).add(name).commit();
  const item = await db.get(key);
  assert.equal(item.text(), number);
  assert(item.modifiedAt && item.expiresAt > item.modifiedAt);
  assert.equal(sums[0], number);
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


class Deposits:
    """Clients that keep running through crashes. Each deposit is the batch from "A write that is
    safe to repeat" in recipes.md, and is sent to one daemon after the other until one confirms it.
    Two clients share each account."""

    def __init__(self, test, daemons):
        self.daemons, self.ends = daemons, threading.Event()
        test.addCleanup(self.ends.set)
        self.clients = []
        for number, account in enumerate([STAYING, MOVING] * 2):
            markers = []
            self.clients.append((in_background(self.run, account, number, markers), markers))

    @keep_connections()
    def run(self, account, client, markers):
        daemons = itertools.islice(itertools.cycle(self.daemons), client, None)
        while not self.ends.is_set():
            marker = f"{account}done/{client}-{len(markers)}"
            ops = [
                {"op": "check", "key": marker, "revision": 0},
                {"op": "put", "key": marker, "value": ""},
                {"op": "add", "key": account, "by": 1},
            ]
            expected = [200]
            while not (answer := try_request(next(daemons), "POST", "/kv/batch", {"ops": ops})):
                expected = [200, 412]  # the marker exists if an earlier try has committed
                if self.ends.wait(0.05):
                    return
            assert answer.status in expected, answer
            markers.append(marker)
            time.sleep(0.02)  # leaves CPU time for the other clients

    def wait_for_progress(self):
        goals = [len(markers) + ROUNDS_PER_STEP for _, markers in self.clients]
        for (client, markers), goal in zip(self.clients, goals):
            until(lambda: client.done() or len(markers) >= goal, "deposits commit")
            assert not client.done(), client.exception()

    def mark_time(self):
        """Returns the current Unix time in milliseconds, with deposits before and after it."""
        self.wait_for_progress()
        time_ms = int(time.time() * 1000)
        self.wait_for_progress()
        return time_ms

    def finish(self):
        """Returns the keys and values that were acknowledged."""
        self.ends.set()
        for client, _ in self.clients:
            client.result()
        return {marker.encode(): b"" for _, markers in self.clients for marker in markers}


def markers_in(content):
    """The deposits' markers in an export, as {key: time of the commit}."""
    return {key: time_ms for key, (_, time_ms, _) in content.items() if b"}done/" in key}


def format_of(release):
    with programs_of(release):
        return int(re.search(r"format (\d+)", run_varved("--version").stdout)[1])


def revision_of(daemon):
    return daemon.request("GET", "/stats").json()["store"]["revision"]


def formats_in_use(nodes):
    return {node.request("GET", "/cluster").json()["format"] for node in nodes}


def restart_with(release, node):
    node.stop()
    start_with(release, node)
    wait_until_healthy(node.machine.group)


class UpgradeCase(BucketCase):
    def run_varve(self, daemon, *args, **more):
        """Runs the command, which must succeed, and returns its output."""
        done = run_varve(url_of(daemon), *args, launcher=launcher_of(daemon), **more)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def start_backup_with(self, release, daemons, *args):
        with programs_of(release):
            return self.start_backup(daemons, *args)

    def make_one_off_backup(self, daemon):
        with programs_of(OLD):
            self.run_varve(daemon, "put", UNDONE_KEY, "from the old release")
            self.run_varve(daemon, "backup", "create", "before-upgrade")

    def check_undo_from_one_off_backup(self, daemon, *args):
        self.run_varve(daemon, "del", UNDONE_KEY)
        self.run_varve(daemon, "backup", "undo", "before-upgrade", UNDONE_KEY, "--yes", *args)
        self.assertEqual(export(daemon)[UNDONE_KEY.encode()][0], b"from the old release")

    def check_balances(self, content):
        """Each deposit whose marker is there has been added exactly once, and no other."""
        for account in STAYING.encode(), MOVING.encode():
            count = sum(key.startswith(account) for key in markers_in(content))
            self.assertEqual(int(content[account][0]), count, account)

    def check_store(self, daemons, written):
        """All daemons have the same content, including all that was `written`. Returns it."""
        content = export(daemons[0])
        self.assertEqual({key: content[key][0] for key in written}, written)
        self.check_balances(content)
        for daemon in daemons[1:]:
            self.assertTrue(export(daemon) == content, daemon.url)
        print(len(written), "acknowledged keys")
        return content

    def has_backed_up(self, node):
        """Whether the bucket reaches the present revision of a server, or of a node's group."""
        revision = revision_of(node)
        return any(
            span["last_revision"] >= revision
            for span in self.poll_spans()
            if "group" not in span or span["group"] == node.machine.group.name
        )

    def check_restore_until(self, time_ms, content):
        """The bucket restores exactly the deposits of `content` that had committed by then."""
        restored = self.restored_content("--until", format_utc(time_ms))
        expected = {key: at for key, at in markers_in(content).items() if at <= time_ms}
        self.assertEqual(markers_in(restored), expected)
        self.check_balances(restored)

    def check_bucket(self, sender, daemons, content, before_ms, after_ms):
        """Restores the bucket to times before and after the format changed, and to its end.
        `daemons` has one of each group, since each group has its own revisions."""
        for daemon in daemons:
            sender.until(lambda daemon=daemon: self.has_backed_up(daemon))
        self.assertEqual(len(self.spans()), len(daemons), "the bucket has a gap")

        # So far the only bases are those of the old release, and changes don't depend on a format.
        for release in OLD, NEW:
            with programs_of(release):
                self.check_restore_until(before_ms, content)
                self.check_restore_until(after_ms, content)
                self.assertTrue(self.restored_content() == content, release.name)

        # A new base has the new format, so the old release can restore only the times before it.
        sender.stop()
        old_bases = set(self.folder.glob("*/base/*"))
        sender = self.start_backup_with(NEW, self.daemons, "--every=5s")

        def folders_with_new_base():
            return {base.parent for base in set(self.folder.glob("*/base/*")) - old_bases}

        sender.until(lambda: len(folders_with_new_base()) == len(daemons))
        sender.stop()
        self.assertTrue(self.restored_content() == content)
        self.check_restore_until(before_ms, content)
        with programs_of(OLD):
            self.assertIn("newer version", self.assert_restore_fails(code=ToolExit.OTHER_FAILURE))
            self.check_restore_until(before_ms, content)


class SingleServer(UpgradeCase):
    def setUp(self):
        """The small memtable makes each release write tables, and not only a WAL."""
        super().setUp()
        self.daemon = self.add_backup_dir(Daemon(["--memtable-entries=1000"]))
        self.daemons = [self.daemon]
        start_with(OLD, self.daemon)

    def run_load(self, name):
        load = Load(self, self.dir / name, self.daemons)
        load.wait_for_progress()
        return load.finish()

    def check_upgrade_under_load(self, end_old_server):
        sender = self.start_backup_with(OLD, self.daemons)
        sender.until(self.spans)
        deposits = Deposits(self, self.daemons)
        written = self.run_load("old")
        self.make_one_off_backup(self.daemon)
        before_ms = deposits.mark_time()

        end_old_server()
        start_with(NEW, self.daemon)
        written |= self.run_load("new")
        after_ms = deposits.mark_time()
        self.daemon.kill()
        start_with(NEW, self.daemon)
        deposits.wait_for_progress()

        self.check_undo_from_one_off_backup(self.daemon)
        content = self.check_store(self.daemons, written | deposits.finish())
        self.check_bucket(sender, self.daemons, content, before_ms, after_ms)

    def test_upgrade_after_stop_loses_no_write(self):
        self.check_upgrade_under_load(self.daemon.stop)

    def test_upgrade_after_crash_loses_no_write(self):
        self.check_upgrade_under_load(self.daemon.kill)

    def test_going_back_with_backup_and_export_keeps_all_keys(self):
        """Follows "Upgrade from 0.7.0, and go back" in upgrade.md."""
        data_dir = pathlib.Path(self.daemon.data_dir)
        written = self.run_load("old")
        self.make_one_off_backup(self.daemon)
        self.daemon.stop()
        start_with(NEW, self.daemon)
        written |= self.run_load("new")
        self.run_varve(self.daemon, "del", UNDONE_KEY)
        exported = self.run_varve(self.daemon, "export")
        revision = revision_of(self.daemon)
        self.daemon.stop()
        files = {path: path.read_bytes() for path in data_dir.iterdir()}

        with programs_of(OLD):
            self.daemon.start(wait=False)
            self.assertEqual(self.daemon.wait_for_exit(), VarvedExit.DAMAGED)
            self.assertTrue({path: path.read_bytes() for path in data_dir.iterdir()} == files)

            self.bucket = self.daemon.backup_dir + "/before-upgrade"
            self.run_tool("restore", data_dir, "--replace", "--above", revision)
            self.daemon.start()
            self.assertGreater(revision_of(self.daemon), revision)
            self.run_varve(self.daemon, "del", "--all", "--yes")
            self.run_varve(self.daemon, "import", given=exported)

        content = export(self.daemon)
        self.assertEqual({key: content[key][0] for key in written}, written)
        self.assertNotIn(UNDONE_KEY.encode(), content)


class RollingUpgrade(UpgradeCase):
    def crash_and_start_with(self, release, node, deposits):
        node.machine.kill()
        deposits.wait_for_progress()
        start_with(release, node)
        wait_until_healthy(node.machine.group)

    def assert_raise_is_rejected(self, node):
        message = varve(node, "cluster", "raise-format", code=VarveExit.REFUSED)
        self.assertIn("does not read the format", message)
        self.assertEqual(formats_in_use(node.machine.group.nodes), {format_of(OLD)})

    def raise_format_and_kill(self, asked, victim, deposits):
        """Kills `victim` as soon as `asked` uses the new format, which the others learn later."""
        nodes, new_format = asked.machine.group.nodes, format_of(NEW)
        with start_varve(asked, "cluster", "raise-format") as command:
            until(lambda: formats_in_use([asked]) == {new_format}, "the raise begins")
            self.crash_and_start_with(NEW, victim, deposits)
            command.communicate()  # it may fail, and then the operator repeats it

        self.assertIn(f"format {new_format}", varve(asked, "cluster", "raise-format"))
        until(lambda: formats_in_use(nodes) == {new_format}, "all nodes use the new format")

    def test_cluster_is_upgraded_downgraded_and_raised_without_loss(self):
        # The delay is varved's default, which the harness otherwise sets to 0.
        with programs_of(OLD):
            group = open_site(self).group("shop", drain_delay="1s")
            self.daemons = nodes = [self.add_backup_dir(node) for node in group.nodes]
            group.start()
        sender = self.start_backup_with(OLD, nodes)
        sender.until(self.spans)
        load, deposits = Load(self, self.dir / "load", nodes), Deposits(self, nodes)
        load.wait_for_progress()
        self.make_one_off_backup(nodes[1])

        # The backup changes its release last, so each one's command meets the other's servers.
        for turn, release in enumerate([NEW, OLD, NEW]):
            for node in nodes:
                node.stop()

                # After the first turn, a node fetches its store from those of the other release.
                if turn > 0 and node is nodes[0]:
                    node.delete_data()
                start_with(release, node)
                wait_until_healthy(group)
                load.wait_for_progress()

            # As if its reports were rejected. The wording depends on the release.
            self.assertNotRegex(sender.log(), "(another|different) store")
            sender.stop()
            sender = self.start_backup_with(release, nodes)

        # A crash may fail the calls of `load`, so only the deposits run during crashes.
        written = load.finish()
        self.crash_and_start_with(OLD, nodes[2], deposits)
        self.assert_raise_is_rejected(nodes[0])
        self.crash_and_start_with(NEW, nodes[2], deposits)
        before_ms = deposits.mark_time()
        self.raise_format_and_kill(nodes[0], nodes[0], deposits)

        load = Load(self, self.dir / "raised", nodes)
        load.wait_for_progress()
        after_ms = deposits.mark_time()
        self.check_undo_from_one_off_backup(nodes[1])
        content = self.check_store(nodes, written | load.finish() | deposits.finish())
        self.check_bucket(sender, nodes[:1], content, before_ms, after_ms)

        # Now a node of the old release stays out, and can be upgraded again.
        nodes[2].stop()
        with programs_of(OLD):
            nodes[2].start(wait=False)
        until(lambda: "newer version" in nodes[2].log(), nodes[2].log_tail)
        nodes[2].machine.kill()
        start_with(NEW, nodes[2])
        self.assertTrue(export(nodes[2]) == content)

    def test_sharded_store_moves_slots_while_upgraded_downgraded_and_raised(self):
        """Each node's restart is followed by a move, so slots move while the groups have nodes of
        both releases, and at the command of both. They also move between groups of two formats."""
        with programs_of(OLD):
            site = open_site(self)
            east, west = groups = [site.group(name, drain_delay="1s") for name in ("east", "west")]
            self.daemons = nodes = [self.add_backup_dir(node) for node in site.nodes]
            start_groups(groups)
            varve(nodes, "cluster", "shard", *(group.nodes[0].url for group in groups))
            varve(nodes, "cluster", "rebalance")
        sender = self.start_backup_with(OLD, nodes)
        sender.until(lambda: len(self.spans()) == len(groups))
        load, deposits = Load(self, self.dir / "load", nodes), Deposits(self, nodes)
        load.wait_for_progress()
        self.make_one_off_backup(east.nodes[1])
        is_moving = {slot_of(name) >= FIRST_MOVING_SLOT for name in load.processes}
        self.assertEqual(is_moving, {False, True}, "the keys of some clients move, and others stay")

        slots, targets = f"{FIRST_MOVING_SLOT}-{SLOTS - 1}", itertools.cycle(groups)

        def move_slots(release):
            with programs_of(release):
                varve(nodes, "cluster", "move", slots, "--to", next(targets).name)

        for release in NEW, OLD:
            for node in nodes:
                restart_with(release, node)
                move_slots(OLD if node is node.machine.group.nodes[1] else NEW)
                load.wait_for_progress()

            sender.stop()
            sender = self.start_backup_with(release, nodes)

        # A crash may fail the calls of `load`, so only the deposits run during crashes.
        written = load.finish()
        for node in east.nodes:
            self.crash_and_start_with(NEW, node, deposits)
        before_ms = deposits.mark_time()
        self.raise_format_and_kill(east.nodes[0], east.nodes[2], deposits)

        # Each group has its own format, so west can still run the old release.
        load = Load(self, self.dir / "raised", nodes)
        for _ in groups:
            move_slots(NEW)
            load.wait_for_progress()
        written |= load.finish()

        restart_with(NEW, west.nodes[0])
        self.assert_raise_is_rejected(west.nodes[0])
        for node in west.nodes[1:]:
            restart_with(NEW, node)
        self.raise_format_and_kill(west.nodes[0], west.nodes[0], deposits)
        for _ in groups:
            move_slots(NEW)
        after_ms = deposits.mark_time()

        self.check_undo_from_one_off_backup(east.nodes[1], "--group=east")
        content = self.check_store(nodes, written | deposits.finish())
        self.check_bucket(sender, [east.nodes[0], west.nodes[0]], content, before_ms, after_ms)


class MixedCluster(unittest.TestCase):
    def start_mixed_cluster(self):
        """Returns three nodes, of which only the last runs the old release. That release creates
        the cluster, because a new cluster has the newest format of its creator."""
        with programs_of(OLD):
            nodes = open_site(self).group("shop").start().nodes
        for node in nodes[:-1]:
            restart_with(NEW, node)
        return nodes

    def assert_status(self, status, token, nodes):
        """Checks how each node responds to a put with this token."""
        for node in nodes:

            def put():
                found = node.request("PUT", "/raw/k", b"v", bearer_token(token)).status
                return found != 503 and found  # a node that is not ready yet is asked again

            self.assertEqual(node.until(put), status)

    def test_each_release_changes_the_tokens_of_a_mixed_cluster(self):
        nodes = self.start_mixed_cluster()
        new, old = nodes[0], nodes[-1]
        self.assert_status(200, old.token, nodes)

        for name, creator, revoker in ("first", old, new), ("second", new, old):
            token = varve(creator, "token", "create", name, "--scopes=write,metrics").strip()
            self.assert_status(200, token, nodes)
            varve(revoker, "token", "revoke", name)
            self.assert_status(401, token, nodes)

    def test_transactions_on_the_same_keys_at_nodes_of_both_releases_lose_no_update(self):
        clients_per_node, rounds = 4, 50
        nodes = self.start_mixed_cluster()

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
