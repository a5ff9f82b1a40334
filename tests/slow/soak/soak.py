"""The tests of server.sh and cluster.sh. They append their samples to the file SOAK_SAMPLES."""

import collections
import concurrent.futures
import json
import os
import subprocess
import time
import urllib.request
import zlib

import pytest

import harness
import http_client
from buckets import BackupProcess, BucketCase, FolderAsS3, export
from clients import Clients, Subscriber
from cluster import open_site, varve
from samples import find_problems, measure_node
from usage import disk_bytes, in_background, measure_process

pytestmark = pytest.mark.races_timer

CYCLES = int(os.environ.get("CYCLES", "5"))
PHASE_SECONDS = {"busy": 240, "quiet": 300, "idle": 180}
CYCLE_S = sum(PHASE_SECONDS.values())
SAMPLE_EVERY_S = 5
SETTINGS = {"cache": "builds/ 100MiB"}
LAST_KEY = "the-end"  # tells the subscriber to stop


def checksums(place):
    """{key: checksum of its value} of a node or a directory."""
    return {key.decode(): zlib.crc32(item[0]) for key, item in export(place).items()}


class Soak(BucketCase):
    def setUp(self):
        super().setUp()
        assert CYCLES >= 5, "the bucket alone takes three cycles to level off"
        harness.DEFAULTS.clear()  # the settings of other tests; users have varved's own
        self.site = open_site(self)
        self.samples, self.bucket_requests = [], []

    def test_server(self):
        """README.md lists what must hold. The node runs as a single server, with TLS."""
        (node,) = self.nodes = self.site.group("server", 1).nodes
        self.members = []
        node.settings = SETTINGS | {
            "secret_file": self.site.secret_file,
            "peer_url": node.url,
            "resp_listen": node.settings["resp_listen"],
        }
        self.add_backup_dir(node).start()
        self.soak()

    def test_cluster(self):
        """README.md lists what must hold. The etcd of each node is measured too."""
        group = self.site.group("node", 3, **SETTINGS)
        self.nodes = [self.add_backup_dir(node) for node in group.nodes]
        self.members = [machine.member for machine in group.machines]
        group.start()
        self.soak()

    def soak(self):
        self.clients = Clients(self.nodes, self.create_token("app", "read,write"))
        self.subscriber = Subscriber(self.clients.dbs[-1])
        self.following = in_background(self.subscriber.follow_until, LAST_KEY)
        self.clients.load_records()
        self.start_prometheus()
        self.start_continuous_backup()

        # The phases keep to the clock, so that each base of the backup falls into a busy one.
        self.began = end = time.monotonic()
        for cycle in range(1, CYCLES + 1):
            for phase, seconds in PHASE_SECONDS.items():
                end += seconds
                self.run_phase(cycle, phase, end)

        self.print_logs()
        self.check_that_nothing_is_lost()
        self.assertEqual(find_problems(self.samples), [])

    def create_token(self, name, scopes):
        return varve(self.nodes, "token", "create", name, "--scopes=" + scopes).strip()

    def start_continuous_backup(self):
        """It makes a base now, and one in each later cycle."""
        bucket = self.serve_as_s3(FolderAsS3(self.dir))
        bucket.page_size = 1000
        bucket.hook = lambda method, key: self.bucket_requests.append(method)
        self.use_encryption()

        env = self.env | {
            "VARVE_CACERT": self.site.ca_file,
            "VARVE_CLIENT_TOKEN": self.create_token("backup", "backup"),
        }
        options = [
            "--interval=10s",
            f"--every={CYCLE_S + 10}s",
            f"--keep={CYCLE_S + 10}s",
            *self.key_args,
        ]
        urls = ",".join(node.address_url for node in self.nodes)
        self.sender = BackupProcess(urls, self.bucket, options, env).start()
        self.addCleanup(self.sender.remove)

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
        seconds = end - time.monotonic()
        if phase == "idle":
            working = in_background(time.sleep, seconds)
        else:
            working = in_background(self.clients.run, phase, seconds)

        while not working.done():
            assert not self.following.done(), self.following.result()
            assert self.sender.process.poll() is None, self.sender.log()
            self.add_sample(cycle=cycle, phase=phase, seconds_left=end - time.monotonic())
            concurrent.futures.wait([working], SAMPLE_EVERY_S)
        working.result()

    def add_sample(self, **when):
        owners = {node.machine.name: measure_node(node) for node in self.nodes}
        for member in self.members:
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
        owners["subscriber"] = {"live": sum(copy.size for copy in self.subscriber.live().values())}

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

    def print_logs(self):
        for node in self.nodes:
            print(f"--- {node.machine.name}\n{node.log()}")
        print(f"--- backup\n{self.sender.log()}")

    def check_that_nothing_is_lost(self):
        """From the clients to the subscriber, and from there to the bucket and each node's disk."""
        revision = self.clients.dbs[0].put(LAST_KEY, "")
        self.following.result(harness.WAIT_TIMEOUT_S)
        acknowledged = collections.Counter(self.clients.acknowledged)
        self.assertEqual({name: self.subscriber.puts[name] for name in acknowledged}, acknowledged)
        expected = {key: copy.checksum for key, copy in self.subscriber.live().items()}

        self.sender.until(lambda: self.can_restore(revision))
        self.run_tool("restore", self.dir / "restored")
        self.assertTrue(checksums(self.dir / "restored") == expected, "the bucket differs")

        for node in self.nodes:
            node.machine.kill()
        for node in self.nodes:
            node.start(wait=False)
        for node in self.nodes:
            node.wait_ready()
            self.assertTrue(checksums(node) == expected, node.machine.name + " differs")
        print(f"{len(self.clients.acknowledged):,} acknowledged puts: {dict(acknowledged)}")
