"""The tests of mix.sh. README.md says what they do, and which variables they read."""

import collections
import contextlib
import itertools
import math
import os
import pathlib
import random
import shutil
import statistics
import threading
import time
import traceback

import pytest

import harness
from buckets import export
from clients import (
    Bank,
    Cache,
    Counter,
    Crowd,
    Files,
    Folders,
    Locks,
    Log,
    Queue,
    Records,
    Sessions,
)
from cluster.site import DOMAIN
from connections import Connections
from events import CACHE_MIB_MAX, EVENTS, LOCK_TTL_S, Move
from membership import cluster_view
from store_case import StoreCase
from tokens import write_private
from usage import in_background
from workers import working

pytestmark = pytest.mark.races_timer

MINUTES = float(os.environ.get("MINUTES", "25"))
CORES = 16
CLIENTS_PER_ROUND, EVENTS_PER_ROUND = (4, 7), (1, 3)  # the least and the most
CALM_S = 3  # for so long the clients of a round work alone, before its events and after them
# The memtables are small, so that flushes and compactions run all the time.
SETTINGS = {"memtable_bytes": "4MiB"}

# The crowded server. The crowd has more than the quarter of the connections that makes it so, and
# sends more batches than there are permits. Each token stays below its share of them.
CROWD_CONNECTIONS, CROWDED_CONNECTION_LIMITS = 80, range(250, 270)
CROWDED_SETTINGS = {
    "memory_budget": "32MiB",
    "block_cache_bytes": "2MiB",
    "memtable_bytes": "2MiB",
    "max_value_bytes": "1MiB",
    "max_body_bytes": "4MiB",
    "bodies_in_flight_bytes": "4MiB",
    "responses_in_flight_bytes": "2MiB",
    "max_streams": "4",
}
SLOW_SYNCS_PER_MILLION = 100_000  # on a fast disk, few writes would be in flight together

# How long a step may take while no event delays it. It is the clients' default timeout.
WAIT_MAX_S = 10
# These steps need many commits, or read many pages.
LONG_STEPS = {"Records.import_all", "Records.list_by_http", "Bank.copy", "Files.move_all"}
LONG_WAIT_MAX_S = 30


def chosen_by(variable, names):
    """The names that the environment variable lists, or else all."""
    chosen = os.environ[variable].split(",") if variable in os.environ else list(names)
    assert set(chosen) <= set(names), f"{variable} may list only {', '.join(names)}"
    return chosen


def overlaps(event, span):
    return event.began <= span.ended and span.began <= event.ended


def find_forbidden_errors(actor, events):
    """`actor` is a Worker or an Event. Yields one sentence for each code."""
    forbidden = collections.defaultdict(list)
    for failure in actor.failures:
        if not any(failure.code in event.errors and overlaps(event, failure) for event in events):
            forbidden[failure.code].append(failure)
    for code, (first, *others) in forbidden.items():
        times = f"{1 + len(others)} times, first at {clock(first.ended)}"
        yield f"{actor.name} got {code!r} {times}: {first.text}"


def find_stalls(worker, events):
    for wait in worker.waits:
        limit_s = LONG_WAIT_MAX_S if worker.name in LONG_STEPS else WAIT_MAX_S
        for event in events:
            if overlaps(event, wait):
                limit_s += event.pause_s
                # shards.md: a range cannot be deleted while its slot moves.
                if isinstance(event, Move) and worker.name == "Log.delete_old":
                    limit_s += event.ended - event.began
            elif event.stops_node and worker.name.startswith("Locks."):
                # troubleshooting.md: a lock whose release has failed stays until it expires.
                if event.ended < wait.began < event.ended + LOCK_TTL_S:
                    limit_s += event.ended + LOCK_TTL_S - wait.began

        if (seconds := wait.ended - wait.began) > limit_s:
            yield f"{worker.name} made no progress for {seconds:.0f} s from {clock(wait.began)} on"


def clock(moment):
    """A value of time.monotonic as the time of day that the logs show."""
    return time.strftime("%H:%M:%S", time.gmtime(time.time() - time.monotonic() + moment))


class Mix(StoreCase):
    def setUp(self):
        super().setUp()
        self.random = random.Random(harness.SEED)  # only the choice of each round uses it
        self.problems, self.waits = [], collections.defaultdict(list)

        # Held while the settings or the certificate change, and while a node reads them: during a
        # reload, and from its start until it can take a SIGHUP.
        self.files_lock = threading.Lock()
        self.settings = SETTINGS | {
            "config": self.site.dir + "/varved.conf",
            "tls_cert_file": self.site.dir + "/server.pem",
            "tls_key_file": self.site.dir + "/server.key",
            "peer_ca_file": self.site.ca_file,
        }
        self.connection_limits = range(1000, 4000)  # Reload chooses among them
        self.steps_of_each_round = []
        self.write_settings(max(self.connection_limits), CACHE_MIB_MAX)
        self.make_certificates()
        self.install_certificate()

    def test_server(self):
        self.start_server(self.settings)
        self.mix()

    def test_crowded(self):
        self.connection_limits = CROWDED_CONNECTION_LIMITS
        self.write_settings(max(self.connection_limits), CACHE_MIB_MAX)
        self.start_server(self.settings | CROWDED_SETTINGS)
        self.nodes[0].switches.set("sync_slow", SLOW_SYNCS_PER_MILLION)
        self.create_token_file("crowd", "write")
        self.steps_of_each_round = [(Crowd(CROWD_CONNECTIONS).write_all, 4)]
        self.mix()

    def test_cluster(self):
        self.start_clusters(["node"], self.settings)
        self.mix()

    def test_groups(self):
        self.start_clusters(["east", "west"], self.settings)
        self.mix()

    # What the events need

    def prepare_node(self, node):
        super().prepare_node(node)
        node.switches.set("cores", CORES)

    def write_settings(self, max_connections, cache_mib):
        text = f"max_connections = {max_connections}\ncache = {Cache.PREFIX} {cache_mib}MiB\n"
        write_private(self.settings["config"], text)

    def make_certificates(self):
        """Makes two self-signed certificates, which all nodes and clients trust."""
        hosts = ["localhost", "*." + DOMAIN]
        self.certificates = ["spring", "autumn"]
        for name in self.certificates:
            certificate, _ = harness.make_certificate(self.site.dir, name, hosts)
            self.site.tls.load_verify_locations(certificate)
            with open(self.site.ca_file, "a", encoding="ascii") as file:
                file.write(pathlib.Path(certificate).read_text())

    def install_certificate(self):
        """Installs the first of `certificates` by renaming, and returns its name."""
        name = self.certificates[0]
        for ending in (".pem", ".key"):
            shutil.copy(f"{self.site.dir}/{name}{ending}", self.site.dir + "/new")
            os.replace(self.site.dir + "/new", f"{self.site.dir}/server{ending}")
        return name

    def start_node(self, node):
        """Returns when it is ready, and all nodes of its group know that."""
        with self.files_lock:
            node.start(wait=False)
            node.until(lambda: node.responds_ok("/health/live"), "it listens")
        node.wait_ready()
        for peer in node.machine.group.nodes if self.groups else []:
            peer.until(lambda peer=peer: cluster_view(peer).get("can_lose") == 1, "all are back")

    def add_node(self, group):
        node = group.add_machine().node
        self.prepare_node(node)
        self.start_node(node)
        self.nodes.append(node)

    # The rounds

    def make_clients(self):
        """Sets `clients` to {name: [(step, per second)]}, and `models` to what has a `check`."""
        counter, locks, queue, log, files = Counter(), Locks(), Queue(), Log(), Files()
        self.cache, folders = Cache(), Folders()
        # Each large batch changes all accounts. Beside the nodes of a cluster, this process gets
        # too little of two cores for its mirror to decode 5,000 changes a second.
        bank = Bank(counter, accounts=1200 if self.groups else 5000)
        # In a cluster, the DEL of the guests may starve until the last of them has expired; see
        # "Many clients on one key" in cluster.md. A single server has no such excuse.
        sessions = Sessions(ttl_s=2, guests=2000 if self.groups else 2 * WAIT_MAX_S * 1000)
        records = Records(count=10_000, value_bytes=300)
        self.models = [counter, bank, locks, queue, log, folders, records, files]
        self.clients = {
            "counters": [
                (counter.add, 100),
                *[(counter.incr, math.inf)] * 3,
                (counter.incr_and_get, 50),
            ],
            "transactions": [(bank.transfer_by_http, 10), (bank.transfer_by_redis, 20)] * 2,
            "locks": [(locks.take_turn, 5), (locks.take_turn, 5), (locks.run_command, 1)],
            "queue": [
                (queue.add_job, 30),
                (queue.take_jobs_by_http, 5),
                (queue.take_jobs_by_redis, 5),
            ],
            "sessions": [
                (sessions.begin, 50),
                (sessions.read, 100),
                (sessions.extend, 30),
                (sessions.delete_guests, 0.5),
            ],
            "cache": [(self.cache.fill, 20), (self.cache.read_by_redis, 20)],
            "retention": [(log.append, 10), (log.delete_old, 1)],
            "folders": [
                (folders.change_all, 2),
                *[(folders.list_by_http, math.inf)] * 2,
                (folders.list_backward, 1),
                (folders.export, 1),
            ],
            "batches": [(bank.pay_all_by_http, 0.5), (bank.pay_all_by_redis, 0.5)],
            "scans": [(records.list_by_http, 0.5), (bank.export, 0.5), (bank.read_all_by_redis, 2)],
            "mirrors": [(bank.wait_for_mirror, 2), (locks.subscribe_briefly, 2)],
            "import": [(records.import_all, 0.5)],
            "cp": [(bank.copy, 0.5)],
            "mv": [(files.move_all, 1), (files.edit, 10)],
        }
        if len(self.groups) < 2:
            self.clients["scans"].append((records.list_by_redis, 0.5))

        with contextlib.closing(Connections(self)) as to:
            for load in (bank.load, files.load, records.import_all):
                load(to)

    def mix(self):
        try:
            self.run_rounds()
        finally:
            pathlib.Path(os.environ["MIX_LOGS"]).write_text(self.logs())
        self.assertEqual(len(self.problems), 0, "see the lines that begin with PROBLEM")

    def run_rounds(self):
        self.make_clients()
        self.start_continuous_backup("--interval=1s", "--every=100s", "--keep=300s")
        self.sender.until(self.spans)

        events = {event.__name__: event for event in EVENTS if event.groups_min <= len(self.groups)}
        clients = chosen_by("MIX_CLIENTS", self.clients)
        events = [events[name] for name in chosen_by("MIX_EVENTS", events)]
        pairs = list(itertools.product(clients, events))

        missing, end, rounds = pairs, time.monotonic() + 60 * MINUTES, 0
        while missing or time.monotonic() < end:
            rounds += 1
            chosen = self.choose_round(clients, events, missing or pairs)
            self.run_round(rounds, *chosen)
            missing = [pair for pair in missing if pair not in itertools.product(*chosen)]

        self.check_restore()
        self.print_waits()
        print(f"{rounds} rounds paired all {len(clients)} clients with all {len(events)} events")

    def choose_round(self, clients, events, wanted_pairs):
        """Returns some clients and some events, which make at least one of the wanted pairs."""
        first = self.random.choice(wanted_pairs)[1]
        others = [event for event in events if event is not first]
        self.random.shuffle(others)
        chosen = [first]
        for event in others[: self.random.randint(*EVENTS_PER_ROUND) - 1]:
            if not (event.stops_node and any(one.stops_node for one in chosen)):
                chosen.append(event)

        clients = self.random.sample(clients, len(clients))
        clients.sort(key=lambda client: (client, first) not in wanted_pairs)
        return clients[: self.random.randint(*CLIENTS_PER_ROUND)], chosen

    def run_round(self, number, clients, kinds):
        events = [kind(self, random.Random(self.random.random())) for kind in kinds]
        names = " + ".join(event.name for event in events)
        print(f"{clock(time.monotonic())} round {number}: {names} beside {', '.join(clients)}")

        steps = [step for name in clients for step in self.clients[name]]
        with working(self, steps + self.steps_of_each_round) as workers:
            self.wait_for_progress(workers)
            runs = [in_background(event.run) for event in events]
            for run in runs:
                with self.reporting():
                    run.result()
            self.wait_for_progress(workers)

        for actor in (*workers, *events):
            self.report(*find_forbidden_errors(actor, events))
        for worker in workers:
            self.report(*find_stalls(worker, events))
            if worker.wrong_answer:
                self.report(f"{worker.name} got a wrong answer: {worker.wrong_answer}")
            self.waits[worker.name] += [wait.ended - wait.began for wait in worker.waits]
        self.check_models()

    def wait_for_progress(self, workers):
        """Lets the workers run for a while, and until each has done a whole step."""
        began = time.monotonic()
        time.sleep(CALM_S)
        with self.reporting():
            harness.until(
                lambda: all(worker.has_succeeded_since(began) for worker in workers),
                lambda: str([one.name for one in workers if not one.has_succeeded_since(began)]),
            )

    def check_models(self):
        for node in self.nodes:
            assert node.alive(), node.log_tail()
        assert self.sender.process.poll() is None, self.sender.log()

        with contextlib.closing(Connections(self)) as to:
            for model in self.models:
                with self.reporting():
                    model.check(to)

            # tuning.md: each group has the whole size, and writers wait at a fifth above it.
            limit = 1.2 * (CACHE_MIB_MAX << 20) * max(len(self.groups), 1)
            with self.reporting():
                harness.until(lambda: self.cache.size(to) <= limit, "the cache shrinks")

    def check_restore(self):
        """The bucket has no gap, and both its restore and each node have the same keys. Keys that
        expire are left out, since the copies are made at different times."""

        def permanent(content):
            return {key: item for key, item in content.items() if not item[2]}

        def restore_equals_store():  # not at once: the backup may be behind
            with contextlib.suppress(AssertionError):
                restored = permanent(self.restored_content())
                return all(permanent(export(node)) == restored for node in self.nodes) and restored
            return None

        with self.reporting():
            restored = self.sender.until(restore_equals_store)
            print(f"a restore equals the store, with {len(restored):,} keys")
        with self.reporting():
            self.assertEqual(len(self.spans()), max(len(self.groups), 1), self.spans())

    # The report

    def report(self, *problems):
        """The test continues, so that one run finds all that it can."""
        for problem in problems:
            print("PROBLEM:", problem)
        self.problems += problems

    @contextlib.contextmanager
    def reporting(self):
        try:
            yield
        except Exception:
            self.report(traceback.format_exc())

    def print_waits(self):
        print(f"{'step':28}{'done':>9}{'median':>10}{'longest':>10}")
        for name, waits in sorted(self.waits.items()):
            median = statistics.median(waits)
            print(f"{name:28}{len(waits):9,}{median:8.3f} s{max(waits):8.1f} s")
