"""What operators and failures do to the store while the clients of the mix work.

Each event is a class. `errors` has the codes that clients may get while it runs, as "What clients
see during maintenance" in config/guides/troubleshooting.md names them. `pause_s` is how much longer
than usual a client may wait meanwhile.
"""

import collections
import os
import signal
import subprocess
import threading
import time

import harness
import varve
from buckets import format_utc
from clients import TAG
from cluster import SLOTS, read_map, slot_of
from connections import NO_CONNECTION, NO_RESPONSE, STREAM_ENDED, Connections, error_of_message
from exit_status import VarveExit
from http_client import ProtocolError
from usage import in_background
from workers import repeat_until_success

CLUSTER_TIMEOUT_S = 5  # the default of that setting
LOCK_TTL_S = 15  # the default of the clients
TOKEN_GRACE_S = 2  # within this time varved closes all that uses a token that has become invalid
CACHE_MIB_MAX = 20
DISCONNECTED = NO_CONNECTION, NO_RESPONSE, STREAM_ENDED

# It was created between these times of time.monotonic.
NewToken = collections.namedtuple("NewToken", "token began ended")


class Event:
    """An instance runs once. `store` is the test, and `random` belongs to this instance."""

    errors, pause_s = frozenset(), 0
    stops_node = False  # only one such event runs at a time, since a cluster can lose only one
    groups_min = 0

    def __init__(self, store, random):
        self.store, self.random, self.name = store, random, type(self).__name__
        self.connections = Connections(store)
        self.failures = self.connections.failures
        self.began = self.ended = None

    def run(self):
        self.began = time.monotonic()
        try:
            self.happen()
        finally:
            self.ended = time.monotonic()
            self.connections.close()

    def happen(self):
        raise NotImplementedError

    def persist(self, step):
        """Repeats `step(connections)` until it succeeds, since another event may disturb it. Its
        errors are checked like those of a client."""
        is_over = threading.Event()
        timer = threading.Timer(harness.WAIT_TIMEOUT_S, is_over.set)
        timer.start()
        try:
            result = repeat_until_success(step, self.connections, is_over)
        finally:
            timer.cancel()
        assert not is_over.is_set(), f"{self.name} keeps failing: {self.failures[-1:]}"
        return result

    def administer(self, *args, **options):
        """Repeats a command of `varve` until it succeeds. Returns its output."""
        return self.persist(lambda to: to.administer(*args, **options)).stdout

    def wait_for_each_node(self, holds, what):
        """Another event may restart or replace a node meanwhile."""

        def holds_everywhere():
            try:
                return all(map(holds, list(self.store.nodes)))
            except (OSError, ProtocolError):
                return False

        harness.until(holds_everywhere, what)


class Reload(Event):
    """Changes two settings, and sends SIGHUP."""

    DONE = "reload: done"  # in the log

    def happen(self):
        limit = self.random.choice(self.store.connection_limits)
        with self.store.files_lock:
            self.store.write_settings(limit, cache_mib=self.random.randint(10, CACHE_MIB_MAX))
            reloads = {node: node.log().count(self.DONE) for node in list(self.store.nodes)}
            for node in reloads:
                node.signal(signal.SIGHUP)

            # A reload also reads the certificate and its key. It fails as a whole if NewCertificate
            # has replaced only one of them, so that event has to wait until now.
            for node, count in reloads.items():
                self.wait_for_reload(node, count)

        def has_new_limit(node):
            metrics = node.request("GET", "/metrics").body.decode().splitlines()
            return f"varve_http_connections_limit {limit}" in metrics

        self.wait_for_each_node(has_new_limit, "all nodes use the new settings")

    def wait_for_reload(self, node, earlier_count):
        """A node that another event has stopped reads the new settings when it starts again."""
        node.until(
            lambda: not node.alive() or node.log().count(self.DONE) > earlier_count,
            "it has reloaded",
        )


class NewTokens(Event):
    """Rotates the tokens of the clients and of the backup, and revokes the old ones. In between,
    the clients get a token that expires."""

    errors = {*DISCONNECTED, "invalid_token", "outcome_unknown"}
    TTL_S, RENEWAL_S = 20, 15

    def happen(self):
        old_names = self.names_in_use()
        self.store.replace_token_file("backup", self.create("backup", "backup").token)
        permanent = self.create("app", "read,write")
        expiring = self.create("app", "read,write", f"--ttl={self.TTL_S}s")
        self.store.replace_token_file("app", expiring.token)

        # The file gets its next token in time, however long the revocations take.
        revoking = in_background(self.revoke, old_names)
        time.sleep(max(0, expiring.began + self.RENEWAL_S - time.monotonic()))
        self.store.replace_token_file("app", permanent.token)
        revoking.result()
        time.sleep(max(0, expiring.ended + self.TTL_S - time.monotonic()) + TOKEN_GRACE_S)

    def names_in_use(self):
        lines = self.administer("token", "ls").splitlines()
        names = [line.split()[0] for line in lines if " managed " in line and "[exp" not in line]
        return [name for name in names if name != "crowd"]  # that one is never rotated

    def create(self, user, scopes, *options):
        def create_once(to):
            name = f"{user}-{self.random.getrandbits(32):x}"  # a failed try may have used one
            began = time.monotonic()
            done = to.administer("token", "create", name, "--scopes", scopes, *options)
            return NewToken(done.stdout.strip(), began, time.monotonic())

        return self.persist(create_once)

    def revoke(self, names):
        for name in names:  # an earlier try may have revoked it
            self.administer("token", "revoke", name, accepts=[VarveExit.NO_SUCH_KEY])


class NewCertificate(Event):
    """Replaces the files of the certificate, which the nodes take up by themselves."""

    def happen(self):
        self.store.certificates.reverse()
        with self.store.files_lock:
            name = self.store.install_certificate()

        def shows_new_one(node):
            with node.connect() as conn:
                return conn.socket.getpeercert()["subject"] == ((("commonName", name),),)

        self.wait_for_each_node(shows_new_one, "all nodes use the new certificate")


class Compaction(Event):
    """Compacts the whole store of each node."""

    def happen(self):
        for node in list(self.store.nodes):

            def compact(to, node=node):
                if node in self.store.nodes:  # another event may have replaced it
                    to.administer("compact", nodes=[node])

            self.persist(compact)


class Backup(Event):
    """Makes a single backup, deletes some keys and gets them back from the bucket, and drills both
    backups."""

    PREFIX, KEYS = "archive/", 20
    CLOCK_ERROR_S = 1  # of a cluster's commits; see cluster.md

    def happen(self):
        self.persist(self.drill_single_backup)
        self.persist(self.make_and_undo_mistake)
        self.persist(self.drill_bucket)

    def make_and_undo_mistake(self, to):
        """After an error it begins again, since no undo can go to the time of a handover."""
        keys = [f"{self.PREFIX}{number:02}" for number in range(self.KEYS)]
        content = {key: self.random.randbytes(100) for key in keys}
        for key, value in content.items():
            to.db.put(key, value)
        time.sleep(self.CLOCK_ERROR_S)
        before_mistake_ms = int(time.time() * 1000)
        time.sleep(self.CLOCK_ERROR_S)
        for key in keys:
            to.db.delete(key)

        harness.until(lambda: self.try_undo(to, before_mistake_ms), "the backup catches up")
        found = {item.key: item.value for item in to.db.range(self.PREFIX)}
        assert found == content, "undo has not restored all keys"

    def drill_single_backup(self, to):
        node, name = self.random.choice(self.store.nodes), f"b{self.random.getrandbits(32):x}"
        to.administer("backup", "create", name, nodes=[node])
        self.drill(os.path.join(node.backup_dir, name))
        to.administer("backup", "rm", name, nodes=[node])

    def try_undo(self, to, until_ms):
        """Returns False while the continuous backup has not reached that time."""
        # Undo restores the bucket before it finds that out. In a loop, it would take a whole core
        # from the backup that it waits for.
        if all(span["last_time_ms"] <= until_ms for span in self.store.poll_spans()):
            return False

        # The folder of the other group may still be behind.
        bucket, until = [self.store.bucket, *self.store.key_args], format_utc(until_ms)
        try:
            to.run("backup", "undo", *bucket, self.PREFIX, "--until", until, "--yes")
        except varve.VarveError as error:
            if error.code != "backup is behind":
                raise
            return False
        return True

    def drill_bucket(self, _):
        self.drill(self.store.bucket, *self.store.key_args)

    def drill(self, *args):
        done = subprocess.run(
            [harness.require_built("VARVE_TOOL"), "drill", *args],
            env=harness.clean_env(self.store.env),
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != 0:
            raise error_of_message(done.stderr, other_code="drill has failed")


class Restart(Event):
    """Stops a node with SIGTERM, and starts it again."""

    errors, pause_s = {*DISCONNECTED, "draining", "recovering"}, 10
    stops_node = True

    def happen(self):
        node = self.random.choice(self.store.nodes)
        node.stop()
        self.store.start_node(node)


class Kill(Event):
    """Kills a node with its etcd, and sometimes the backup too."""

    errors = {*DISCONNECTED, "recovering", "no_quorum", "outcome_unknown"}
    pause_s = CLUSTER_TIMEOUT_S + LOCK_TTL_S  # the release of a lock may be lost
    stops_node = True

    def happen(self):
        node, kills_backup = self.random.choice(self.store.nodes), self.random.random() < 0.5
        if kills_backup:
            self.store.sender.kill()
        node.kill()
        if self.store.groups:
            node.machine.member.wait_for_exit()

        time.sleep(self.random.uniform(0, CLUSTER_TIMEOUT_S))
        self.store.start_node(node)
        if kills_backup:
            self.store.start_sender()


class ReplacedNode(Event):
    """Follows "Replace a machine" in cluster-recovery.md."""

    errors, pause_s = Kill.errors, Kill.pause_s
    stops_node, groups_min = True, 1

    def happen(self):
        group = self.random.choice(self.store.groups)
        lost = self.random.choice(group.nodes)
        self.store.nodes.remove(lost)
        group.nodes.remove(lost)
        lost.machine.wipe()

        # An earlier try may have removed it.
        remove = "cluster", "remove-node", lost.machine.name
        self.administer(*remove, nodes=group.nodes, accepts=[VarveExit.NO_SUCH_KEY])
        self.store.add_node(group)

        self.store.sender.stop()
        self.store.start_sender()


class Move(Event):
    """Moves slots to the other group twice: some that lack the tag of the clients, and some that
    have it."""

    # The last is for a drill or an undo; see "Back up a sharded store" in shards.md.
    errors = {"slot_moving", "history_changed", "MOVED", STREAM_ENDED, "backup has a handover"}
    pause_s = CLUSTER_TIMEOUT_S
    groups_min = 2
    SLOTS_MAX = 2000  # on each side of the chosen one

    def happen(self):
        slots = [slot_of(TAG), (slot_of(TAG) + SLOTS // 2) % SLOTS]
        for slot in self.random.sample(slots, len(slots)):
            ranges = harness.until(lambda: read_map(self.store.groups[0]))["slots"]
            ((first, last, owner),) = [one for one in ranges if one[0] <= slot <= one[1]]
            first = max(first, slot - self.random.randrange(self.SLOTS_MAX))
            last = min(last, slot + self.random.randrange(self.SLOTS_MAX))

            (target,) = [group.name for group in self.store.groups if group.name != owner]
            self.administer("cluster", "move", f"{first}-{last}", "--to", target)


EVENTS = [Reload, NewTokens, NewCertificate, Compaction, Backup, Restart, Kill, ReplacedNode, Move]
