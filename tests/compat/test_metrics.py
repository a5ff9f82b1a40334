"""/metrics, and the tools that read it: promtool, Prometheus, and the rules and the dashboard in
config/."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import time
import unittest
import urllib.error
import urllib.request
from urllib.parse import quote

import pytest

from documents import (
    DASHBOARD,
    OpenApi,
    dashboard_panels,
    path_of,
    read_json,
    read_text,
    read_yaml,
    run_tool,
)
from generate import Generator
from harness import Case, LazyModule, free_port, require_program

pytestmark = pytest.mark.integration

yaml = LazyModule("yaml")

RULES = "config/monitoring/varve.rules.yml"
RULES_TEST = "tests/compat/rules_test.yml"
SCRAPE_CONFIG = "config/monitoring/prometheus.yml"
GUIDE = "config/guides/monitoring.md"
PROMETHEUS_TIMEOUT_S = 120

METRIC = re.compile(r"\b(?:varve|process)_\w+")
# Metrics that only some servers have.
ON_SOME_SERVERS = {
    "varve_tls_certificate_expiry_timestamp_seconds",
    "varve_token_expiry_timestamp_seconds",
    "varve_last_backup_timestamp_seconds",
}

# Metrics that must exist, by subject.
PROMISED = """
varve_http_requests_total varve_http_request_duration_seconds
varve_puts_total varve_deletes_total varve_gets_total varve_seeks_total
varve_memtable_bytes varve_memtable_entries varve_memtables
varve_wal_bytes_total varve_wal_syncs_total varve_wal_sync_duration_seconds varve_wal_group_batches
varve_level_tables varve_level_bytes varve_flushes_total varve_flush_bytes_total
varve_compactions_total varve_compaction_read_bytes_total varve_compaction_written_bytes_total
varve_stalls_total varve_stall_seconds_total varve_slowdown_seconds_total varve_debt_ratio
varve_bloom_checks_total varve_bloom_useful_total varve_bloom_false_positives_total
varve_cache_lookups_total varve_cache_hits_total varve_cache_bytes
varve_get_runs_total varve_get_blocks_total
varve_table_bytes varve_disk_size_bytes varve_disk_free_bytes varve_build_info varve_state
varve_tables_damaged
process_cpu_seconds_total process_resident_memory_bytes process_virtual_memory_bytes
process_open_fds process_max_fds process_start_time_seconds
""".split()


def buckets_of(text, name, labels):
    """Returns (upper bound, cumulative count) for each bucket of a histogram."""
    return [
        (float(bound), int(count))
        for bound, count in re.findall(
            r'^%s_bucket\{%s,le="([^"]+)"\} (\d+)$' % (name, re.escape(labels)), text, re.M
        )
    ]


def possible_sums(buckets):
    """The sums if all samples were at the lower bounds of their buckets, and at the upper ones."""
    least = most = lower_bound = counted = 0
    for upper_bound, cumulative in buckets:
        samples = cumulative - counted
        least += samples * lower_bound
        most += samples * upper_bound if samples > 0 else 0  # the last bound is infinite
        lower_bound, counted = upper_bound, cumulative
    return least, most


def alert_rules():
    return [rule for group in read_yaml(RULES)["groups"] for rule in group["rules"]]


class MetricsCase(Case):
    """The shared daemon has served valid and invalid requests for every operation."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.api = OpenApi()
        for _ in range(2):
            cls.send_requests_of_every_kind()

    @classmethod
    def send_requests_of_every_kind(cls):
        generator = Generator(cls.api)
        for operation in cls.api.operations():
            if operation.id == "followChanges":  # its streams have no end
                cls.daemon.request("GET", "/changes?wait=0")
                continue
            for request in [*generator.valid(operation), *generator.invalid_parameters(operation)]:
                if ("wait", "300") in request.query:  # nothing would end the wait
                    continue
                cls.daemon.request(
                    operation.method,
                    request.target(operation.path),
                    request.body,
                    request.all_headers(),
                )
        for target in ("/admin/flush?wait=true", "/admin/compact?wait=true"):
            cls.daemon.request("POST", target)

    def metrics(self):
        return self.request("GET", "/metrics").body.decode()

    def types(self):
        """Returns {name: type} of all metrics."""
        return dict(re.findall(r"^# TYPE (\w+) (\w+)$", self.metrics(), re.M))


class Metrics(MetricsCase):
    def test_promtool_has_no_complaint_after_traffic_of_every_kind(self):
        status, output = run_tool("promtool", "check", "metrics", input=self.metrics().encode())

        self.assertEqual((status, output), (0, ""))

    def test_all_promised_metrics_exist(self):
        self.assertEqual(set(PROMISED) - set(self.types()), set())

    def test_a_name_ends_in_total_exactly_if_the_metric_is_a_counter(self):
        for name, kind in self.types().items():
            self.assertEqual(kind == "counter", name.endswith("_total"), name)

    def test_each_histogram_of_durations_has_a_bucket_for_50_microseconds(self):
        text = self.metrics()

        for name, kind in self.types().items():
            if kind == "histogram" and name.endswith("_seconds"):
                self.assertRegex(text, r'%s_bucket\{[^}]*le="5e-05"\}' % name)

    def test_requests_are_counted_and_timed_by_the_same_method_route_and_code(self):
        text = self.metrics()

        counted = set(re.findall(r"^varve_http_requests_total(\{.*\}) \d+$", text, re.M))
        timed = set(
            re.findall(r"^varve_http_request_duration_seconds_count(\{.*\}) \d+$", text, re.M)
        )

        self.assertTrue(counted)
        self.assertEqual(counted, timed)
        for labels in counted:
            self.assertRegex(labels, r'^\{method="\w+",route="[^"]+",code="\d{3}"\}$')

    def test_buckets_count_and_sum_of_the_request_durations_agree(self):
        text, name = self.metrics(), "varve_http_request_duration_seconds"

        for labels, total in re.findall(r"^%s_sum\{(.*)\} (\S+)$" % name, text, re.M):
            buckets = buckets_of(text, name, labels)
            counts = [count for _, count in buckets]
            least, most = possible_sums(buckets)

            self.assertEqual(counts, sorted(counts), "buckets are cumulative: " + labels)
            self.assertIn("%s_count{%s} %d\n" % (name, labels, counts[-1]), text)
            self.assertGreaterEqual(float(total) + 1e-6, least, labels)  # it may be rounded
            self.assertLessEqual(float(total), most, labels)

    def test_the_histogram_of_group_commits_counts_each_group_and_each_batch(self):
        def figure(name):
            return int(re.search(r"^%s (\d+)$" % name, self.metrics(), re.M)[1])

        self.assertGreater(figure("varve_wal_group_batches_count"), 0)
        self.assertEqual(figure("varve_wal_group_batches_count"), figure("varve_wal_groups_total"))
        self.assertEqual(figure("varve_wal_group_batches_sum"), figure("varve_batches_total"))

    def assert_named_metrics_exist(self, text):
        """Those that this daemon cannot have must at least be in the source."""
        types = self.types()
        named = set(METRIC.findall(text))
        self.assertTrue(named)
        for name in named:
            base = re.sub(r"_(?:bucket|sum|count)$", "", name)
            if types.get(base) == "histogram" and base != name:
                continue
            if name in ON_SOME_SERVERS:
                self.assertIn('"%s"' % name, read_text("src/service/metrics/prometheus.c"))
                continue
            if name.startswith("varve_cluster_"):
                self.assertIn('"%s"' % name, read_text("src/service/metrics/metrics_export.c"))
                continue
            self.assertIn(name, types)

    def test_the_alerts_use_only_metrics_that_exist(self):
        self.assert_named_metrics_exist("\n".join(rule["expr"] for rule in alert_rules()))

    def test_the_dashboard_uses_only_metrics_that_exist(self):
        targets = [target for panel in dashboard_panels() for target in panel.get("targets", [])]

        self.assert_named_metrics_exist("\n".join(target["expr"] for target in targets))


class Config(unittest.TestCase):
    def assert_promtool_passes(self, *args):
        status, output = run_tool("promtool", *args)
        self.assertEqual(status, 0, output)

    def test_promtool_accepts_the_alerts(self):
        self.assert_promtool_passes("check", "rules", RULES)

    def test_promtool_accepts_the_scrape_configuration(self):
        self.assert_promtool_passes("check", "config", SCRAPE_CONFIG)

    def test_the_alerts_fire_as_rules_test_yml_expects(self):
        self.assert_promtool_passes("test", "rules", path_of(RULES_TEST))

    def test_each_alert_has_a_case_in_which_it_fires_and_one_in_which_it_does_not(self):
        alerts = {rule["alert"] for rule in alert_rules()}
        cases = read_yaml(RULES_TEST)["tests"]

        # The file lists silent alerts under alert_rule_test, and firing ones as samples of ALERTS.
        silent = {entry["alertname"] for case in cases for entry in case.get("alert_rule_test", [])}
        firing = {
            name
            for case in cases
            for check in case.get("promql_expr_test", [])
            for sample in check["exp_samples"]
            for name in re.findall(r'alertname="(\w+)"', sample["labels"])
        }

        self.assertEqual(silent, alerts)
        self.assertEqual(firing, alerts)

    def test_each_alert_links_to_a_section_of_the_guide_that_begins_with_its_severity(self):
        rules = alert_rules()

        sections = re.findall(r"^### (Varve\w+)\n\n\*\*(\w+)\.\*\*", read_text(GUIDE), re.M)

        self.assertCountEqual(
            sections, [(rule["alert"], rule["labels"]["severity"].title()) for rule in rules]
        )
        for rule in rules:
            self.assertEqual(
                rule["annotations"].get("runbook"), "monitoring.md#" + rule["alert"].lower()
            )

    def test_each_panel_of_the_dashboard_has_a_unique_id_a_query_and_a_unit(self):
        ids = [panel["id"] for panel in dashboard_panels()]

        self.assertEqual(len(ids), len(set(ids)))
        for panel in dashboard_panels():
            if panel["type"] != "row":
                self.assertTrue(panel["targets"], panel["title"])
                self.assertTrue(panel["fieldConfig"]["defaults"]["unit"], panel["title"])

    def test_the_dashboard_takes_quantiles_only_of_durations(self):
        """Prometheus interpolates within a bucket, which would show half of something counted."""
        histograms = re.findall(r"histogram_quantile\(.*?(\w+)_bucket", read_text(DASHBOARD))

        self.assertEqual({name.rpartition("_")[2] for name in histograms}, {"seconds"})

    def test_dashboard_hides_the_panels_for_clusters_and_the_redis_port_in_collapsed_rows(self):
        """They are empty for most servers. Grafana hides only the panels inside the row."""
        visible = read_json(DASHBOARD)["panels"]

        collapsed = [panel for panel in visible if panel.get("collapsed")]

        self.assertEqual([row["title"] for row in collapsed], ["Redis port", "Cluster"])
        self.assertIn("varve_command", json.dumps(collapsed[0]["panels"]))
        self.assertIn("varve_cluster_", json.dumps(collapsed[1]["panels"]))
        self.assertEqual(
            [
                panel["title"]
                for panel in visible
                if re.search("varve_cluster_|varve_command", json.dumps(panel.get("targets")))
            ],
            [],
        )


class Prometheus(MetricsCase):
    """A real Prometheus scrapes the daemon, with the configuration in config/."""

    def setUp(self):
        super().setUp()
        program = require_program("prometheus")
        self.dir = tempfile.mkdtemp(prefix="varve-prometheus-")
        self.addCleanup(shutil.rmtree, self.dir)
        self.port = free_port()
        self.write_config()
        with open(os.path.join(self.dir, "log"), "wb") as log:
            self.process = subprocess.Popen(
                [
                    program,
                    "--config.file",
                    os.path.join(self.dir, "prometheus.yml"),
                    "--storage.tsdb.path",
                    os.path.join(self.dir, "data"),
                    "--web.listen-address",
                    "127.0.0.1:%d" % self.port,
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.addCleanup(self.stop_prometheus)

    def write_config(self):
        config = read_yaml(SCRAPE_CONFIG)
        config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        (job,) = config["scrape_configs"]
        job["static_configs"] = [{"targets": ["127.0.0.1:%d" % self.daemon.port]}]
        shutil.copy(path_of(RULES), self.dir)
        with open(os.path.join(self.dir, "prometheus.yml"), "w", encoding="utf-8") as file:
            yaml.safe_dump(config, file)

    def stop_prometheus(self):
        self.process.terminate()
        self.process.wait()

    def get_from_prometheus(self, path):
        with urllib.request.urlopen(
            "http://127.0.0.1:%d%s" % (self.port, path), timeout=30
        ) as response:
            return json.load(response)["data"]

    def query(self, expression):
        """Returns the samples. An invalid expression raises an error."""
        path = "/api/v1/query?query=" + quote(expression, safe="")
        return self.get_from_prometheus(path)["result"]

    def wait_for(self, expression):
        """Waits until Prometheus has a result, because it needs time to start and to scrape."""
        deadline = time.monotonic() + PROMETHEUS_TIMEOUT_S
        while time.monotonic() < deadline:
            try:
                result = self.query(expression)
                if result:
                    return result
            except (urllib.error.URLError, ConnectionError):
                pass
            if self.process.poll() is not None:
                break
            time.sleep(0.1)
        with open(os.path.join(self.dir, "log"), encoding="utf-8") as log:
            self.fail("nothing for %s\n%s" % (expression, log.read()[-4000:]))

    def test_prometheus_scrapes_every_kind_of_metric_and_drops_no_sample(self):
        (up,) = self.wait_for('up{job="varve"} == 1')

        self.assertEqual(up["metric"]["instance"], "127.0.0.1:%d" % self.daemon.port)
        # The daemon has served all kinds of requests, and a flush and a compaction.
        for expression in (
            'varve_build_info{version!=""}',
            'varve_state{state="ok"} == 1',
            "varve_puts_total > 0",
            'varve_level_bytes{level="6"}',
            'varve_http_requests_total{method="PUT",route="/kv/:key",code="200"} > 0',
            "histogram_quantile(0.5, varve_wal_sync_duration_seconds_bucket) > 0",
            "histogram_quantile(0.5, varve_http_request_duration_seconds_bucket"
            '{method="GET",code="200"}) > 0',
            "sum(varve_compactions_total) > 0",
            "process_resident_memory_bytes > 0",
        ):
            self.assertTrue(self.query(expression), expression)
        _time, scraped = self.query("scrape_samples_scraped")[0]["value"]
        _time, kept = self.query("scrape_samples_post_metric_relabeling")[0]["value"]
        self.assertEqual(kept, scraped)

    def test_the_scrape_configuration_loads_all_alerts(self):
        self.wait_for('up{job="varve"} == 1')

        groups = self.get_from_prometheus("/api/v1/rules")["groups"]

        loaded = {rule["name"] for group in groups for rule in group["rules"]}
        self.assertEqual(loaded, {rule["alert"] for rule in alert_rules()})

    def test_prometheus_accepts_each_query_of_the_dashboard(self):
        self.wait_for('up{job="varve"} == 1')

        for panel in dashboard_panels():
            for target in panel.get("targets", []):
                # Grafana would replace these variables.
                query = target["expr"].replace("$instance", ".*").replace("$__rate_interval", "1m")
                try:
                    self.query(query)
                except urllib.error.HTTPError as error:
                    self.fail("%s: %s: %s" % (panel["title"], query, error.read()))
