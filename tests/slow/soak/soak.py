"""The tests of server.sh and cluster.sh. They append their samples to the file SOAK_SAMPLES."""

import collections
import json
import os
import subprocess
import time
import urllib.request
import zlib

import pytest

import harness
import http_client
from buckets import export
from clients import Cache, Locks, Queue, Records, Sessions
from connections import Connections
from samples import find_problems, measure_node
from store_case import StoreCase
from subscriber import Subscriber
from usage import disk_bytes, in_background, measure_process
from workers import working

pytestmark = pytest.mark.races_timer

CYCLES = int(os.environ.get("CYCLES", "5"))
PHASE_SECONDS = {"busy": 240, "quiet": 300, "idle": 180}
CYCLE_S = sum(PHASE_SECONDS.values())
SAMPLE_EVERY_S = 5
SETTINGS = {"cache": "builds/ 100MiB"}
LAST_KEY = "the-end"  # tells the subscriber to stop
LAST_SESSIONS = 100


class Soak(StoreCase):
    def setUp(self):
        super().setUp()
        assert CYCLES >= 5, "the bucket alone takes three cycles to level off"
        self.samples = []
        self.records = Records(count=200_000, value_bytes=1000)
        self.locks, self.queue, self.cache = Locks(), Queue(), Cache()
        self.sessions = Sessions(ttl_s=45)

    def test_server(self):
        """README.md lists what must hold. The node runs as a single server, with TLS."""
        self.start_server(SETTINGS)
        self.soak()

    def test_cluster(self):
        """README.md lists what must hold. The etcd of each node is measured too."""
        self.start_clusters(["node"], SETTINGS)
        self.soak()

    def steps_of(self, phase):
        """(step, per second) for each thread that works in this phase."""
        return {
            "busy": [
                *[(self.locks.take_turn, 3)] * 3,
                (self.records.replace_one, 9),
                (self.queue.add_job, 30),
                (self.queue.take_jobs_by_http, 10),
                (self.sessions.begin, 50),
                (self.sessions.read, 50),
                (self.cache.fill, 20),
                (self.locks.subscribe_briefly, 2),
            ],
            "quiet": [
                (self.locks.take_turn, 1),
                (self.records.replace_one, 1),
                (self.queue.add_job, 1),
                (self.queue.take_jobs_by_http, 1),
                (self.sessions.begin, 1),
                (self.sessions.read, 1),
                (self.cache.read_by_http, 1),
                (self.locks.subscribe_briefly, 0.1),
            ],
            "idle": [],
        }[phase]

    def soak(self):
        self.connections = Connections(self)
        self.addCleanup(self.connections.close)
        self.subscriber = Subscriber(self.connections.db)
        self.following = in_background(self.subscriber.follow_until, LAST_KEY)
        self.records.import_all(self.connections)
        self.start_prometheus()

        # It makes a base now, and one in each later cycle.
        day = f"{CYCLE_S + 10}s"
        self.start_continuous_backup("--interval=10s", "--every=" + day, "--keep=" + day)

        # The phases keep to the clock, so that each base of the backup falls into a busy one.
        self.began = end = time.monotonic()
        for cycle in range(1, CYCLES + 1):
            for phase, seconds in PHASE_SECONDS.items():
                end += seconds
                self.run_phase(cycle, phase, end)

        print(self.logs())
        self.check_that_nothing_is_lost()
        self.assertEqual(find_problems(self.samples), [])

    def start_prometheus(self):
        """With the shipped alerts. Returns when it has scraped every node."""
        settings = self.dir / "prometheus.yml"
        settings.write_text(
            json.dumps(
                {
                    "global": {"scrape_interval": "15s", "evaluation_interval": "15s"},
                    "rule_files": [str(harness.TOP / "config/monitoring/varve.rules.yml")],
                    "scrape_configs": [
                        {
                            "job_name": "varve",
                            "scheme": "https",
                            "tls_config": {"ca_file": self.site.ca_file},
                            "authorization": {
                                "credentials": self.create_token("prometheus", "metrics")
                            },
                            "static_configs": [
                                {"targets": [f"{n.host}:{n.port}" for n in self.nodes]}
                            ],
                        }
                    ],
                }
            )
        )

        self.prometheus_address = "127.0.0.1:%d" % harness.free_port()
        process = subprocess.Popen(
            [
                "prometheus",
                f"--config.file={settings}",
                "--log.level=error",
                f"--storage.tsdb.path={self.dir}/prometheus",
                f"--web.listen-address={self.prometheus_address}",
            ]
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

        def has_scraped_all():
            try:
                return len(self.query("varve_build_info")) == len(self.nodes)
            except OSError:  # it is still starting
                return False

        harness.until(has_scraped_all, "Prometheus scrapes all nodes")

    def query(self, metric):
        """The labels of each series that Prometheus has of this metric."""
        url = f"http://{self.prometheus_address}/api/v1/query?query={metric}"
        with urllib.request.urlopen(url, timeout=http_client.ANSWER_TIMEOUT_S) as answer:
            return [series["metric"] for series in json.load(answer)["data"]["result"]]

    def run_phase(self, cycle, phase, end):
        with working(self, self.steps_of(phase)) as workers:
            while (seconds_left := end - time.monotonic()) > 0:
                assert not self.following.done(), self.following.result()
                assert self.sender.process.poll() is None, self.sender.log()
                self.add_sample(cycle=cycle, phase=phase, seconds_left=seconds_left)
                time.sleep(max(0, min(SAMPLE_EVERY_S, end - time.monotonic())))

        for worker in workers:
            assert not worker.wrong_answer, worker.wrong_answer
            self.assertEqual(worker.failures, [], worker.name)

    def add_sample(self, **when):
        owners = {node.machine.name: measure_node(node) for node in self.nodes}
        for member in (node.machine.member for group in self.groups for node in group.nodes):
            owners[member.machine.name + "'s etcd"] = measure_process(member.pid) | {
                "disk": disk_bytes(member.data_dir)
            }
        owners["backup"] = measure_process(self.sender.process.pid) | {
            "log lines": self.sender.log().count("\n"),
            "bucket": disk_bytes(self.folder),
            "bases": len(list(self.folder.glob("*/base/*"))),
            "changes": sum(map(disk_bytes, self.folder.glob("*/changes"))),
            "bucket requests": len(self.bucket_requests),
        }
        copies = self.subscriber.live_at(time.time())
        owners["subscriber"] = {"live": sum(copy.size for copy in copies.values())}

        figures = collections.defaultdict(dict)
        for owner, values in owners.items():
            for name, value in values.items():
                figures[name][owner] = value
        alerts = [(labels["alertname"], labels["alertstate"]) for labels in self.query("ALERTS")]
        self.samples.append(
            {
                "minute": (time.monotonic() - self.began) / 60,
                **when,
                "alerts": alerts,
                "figures": figures,
            }
        )
        with open(os.environ["SOAK_SAMPLES"], "a", encoding="utf-8") as file:
            print(json.dumps(self.samples[-1]), file=file)

    def check_that_nothing_is_lost(self):
        """From the clients to the subscriber, and from there to the bucket and each node's disk."""
        for client in (self.locks, self.queue, self.records):
            client.check(self.connections)
        for _ in range(LAST_SESSIONS):  # all earlier ones have expired in the idle phase
            self.sessions.begin(self.connections)
        revision = self.connections.db.put(LAST_KEY, "")
        self.following.result(harness.WAIT_TIMEOUT_S)
        acknowledged = {
            "records": self.records.written,
            "turns": self.locks.tally.acknowledged,
            "jobs": len(self.queue.added),
            "sessions": self.sessions.begun,
            "builds": self.cache.written,
        }
        self.assertEqual({name: self.subscriber.puts[name] for name in acknowledged}, acknowledged)

        self.sender.until(lambda: self.can_restore(revision))
        self.run_tool("restore", self.dir / "restored")
        self.compare_with_subscriber(self.dir / "restored", "the bucket")

        for node in self.nodes:
            node.machine.kill()
        for node in self.nodes:
            node.start(wait=False)
        for node in self.nodes:
            node.wait_ready()
            self.compare_with_subscriber(node, node.machine.name)
        print(f"{sum(acknowledged.values()):,} acknowledged puts: {acknowledged}")

    def compare_with_subscriber(self, place, name):
        """Asserts that a node or a directory has what the subscriber has. Sessions expire during
        the export, so both sides keep only the keys that are still live at one moment after it."""
        content = export(place)
        moment = time.time() + Sessions.CLOCK_ERROR_S
        found = {
            (key.decode(), zlib.crc32(value))
            for key, (value, _, expires_at_ms) in content.items()
            if not expires_at_ms or expires_at_ms / 1000 > moment
        }
        expected = {(key, copy.checksum) for key, copy in self.subscriber.live_at(moment).items()}

        wrong = sorted({key for key, _ in found ^ expected})
        self.assertFalse(wrong[:10], f"{name} differs in {len(wrong):,} of {len(expected):,} keys")
