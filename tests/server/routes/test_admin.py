"""The routes for operators: health, version, statistics, metrics, flushes and compactions."""

import glob
import os
import re
import subprocess

import pytest

from constants import KEY_BYTES_MAX
from harness import TOP, ProcessCase, percent, require_program, url64
from route_case import TABLE_HEADER_BYTES, RouteCase, start_own_daemon

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

PROMETHEUS_SAMPLE_LINE = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]*(\{[^{}]*\})? [-+0-9.eEinfNa]+\Z")
PROMETHEUS_TEXT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


class Service(RouteCase):
    def metrics_text(self):
        return self.request("GET", "/metrics").body.decode()

    def test_a_healthy_server_says_so_on_each_health_route(self):
        for target in ("/health", "/health/ready"):
            answer = self.request("GET", target)

            self.assertEqual((answer.status, answer.json()), (200, {"status": "ok"}), answer)
            self.assertEqual(answer.header("Content-Type").split(";")[0], "application/json")
        self.assertEqual(self.request("GET", "/health/live").status, 200)

    def test_version_is_a_json_object_with_a_three_part_number(self):
        answer = self.request("GET", "/version")

        self.assertEqual(answer.status, 200)
        self.assertRegex(answer.body.decode(), r"[0-9]+\.[0-9]+\.[0-9]+")
        self.assertIsInstance(answer.json(), dict)

    def test_health_and_version_are_served_to_clients_that_accept_json(self):
        for target in ("/health", "/version"):
            for accept in ("*/*", "application/json"):
                answer = self.request("GET", target, headers=[("Accept", accept)])

                self.assertEqual(answer.status, 200, (target, accept))

    def test_an_unknown_parameter_is_refused_and_named(self):
        for target in (
            "/health",
            "/health/live",
            "/health/ready",
            "/metrics",
            "/version",
            "/stats",
        ):
            self.assert_rejected_but_open("GET", target + "?colour=1", 400, names="colour")

    # Statistics and metrics.

    def test_stats_have_their_main_sections(self):
        answer = self.request("GET", "/stats")

        self.assertEqual(answer.status, 200)
        stats = answer.json()
        for section in ("server", "config", "ops", "memtable", "wal", "levels"):
            self.assertIn(section, stats)
        self.assertIsInstance(stats["levels"], list)

    def test_every_figure_of_a_single_server_is_in_both_stats_and_metrics(self):
        """metrics_export.c has a row {section, member, metric, ...} for each statistic."""
        source = (TOP / "src/service/metrics/metrics_export.c").read_text(encoding="utf-8")
        rows = re.findall(r'\{"(\w+)",\s+"(\w+)",\s+"(varve_\w+)"', source)
        self.assertGreater(len(rows), 50, "the pattern no longer finds the rows of the table")

        stats, metrics = self.stats(), self.metrics_text()

        for section, member, metric in rows:
            if section != "cluster":
                self.assertIn(member, stats[section])
                self.assertIn("\n%s " % metric, metrics)
        self.assertNotIn("cluster", stats)
        self.assertNotIn("varve_cluster", metrics)

    def put_and_compact_twice(self):
        """The second compaction has to merge two tables, because both have the same key."""
        for _ in range(2):
            self.put(self.key(), b"v")
            self.compact()

    def test_compactions_are_counted_by_reason_and_add_up_to_the_totals(self):
        self.put_and_compact_twice()

        totals = self.stats()["compaction"]
        metrics = self.metrics_text()

        rows = totals["by_reason"]
        self.assertIn("manual", {row["reason"] for row in rows})
        self.assertEqual(sum(row["count"] for row in rows), totals["compactions"])
        self.assertEqual(sum(row["bytes_written"] for row in rows), totals["bytes_written"])
        self.assertGreaterEqual(totals["tables_merged"], 2)  # one table for each put
        for row in rows:
            self.assertIn(
                'varve_compactions_total{level="%d",reason="%s"} ' % (row["level"], row["reason"]),
                metrics,
            )

    def test_stats_show_amplification_and_bloom_filters_after_a_compaction(self):
        self.put_and_compact_twice()

        stats = self.stats()

        for kind in ("write", "write_with_wal", "read", "runs_per_get", "blocks_per_get", "space"):
            self.assertGreaterEqual(stats["amplification"][kind], 0, kind)
        self.assertGreater(stats["amplification"]["write"], 0)
        self.assertGreater(stats["amplification"]["live_bytes_estimate"], 0)
        self.assertIn("false_positive_rate", stats["bloom"])

    def test_a_compacted_store_reports_no_write_stall(self):
        self.put_and_compact_twice()

        stalls, metrics = self.stats()["stalls"], self.metrics_text()

        self.assertEqual((stalls["state"], stalls["cause"]), ("none", "nothing"))
        # In the metrics, the label that applies has the value 1, and the others have 0.
        self.assertIn('varve_write_stall{state="none"} 1\n', metrics)
        self.assertIn('varve_write_stall_cause{cause="tiers"} 0\n', metrics)

    def test_stats_come_in_the_format_of_prometheus_on_request(self):
        by_parameter = self.request("GET", "/stats?format=prometheus")
        by_accept = self.request("GET", "/stats", headers=[("Accept", "text/plain")])

        for answer in (by_parameter, by_accept):
            self.assertEqual(answer.status, 200)
            self.assertEqual(answer.header("Content-Type"), PROMETHEUS_TEXT_TYPE)
            self.assertIn(b"# TYPE varve_", answer.body)

    def test_stats_refuse_an_invalid_or_repeated_format(self):
        for query in ("format=xml", "format=", "format=prometheus&format=prometheus"):
            self.assert_rejected_but_open("GET", "/stats?" + query, 400, names="format")

    def test_metrics_are_valid_prometheus_text_with_each_series_once(self):
        answer = self.request("GET", "/metrics")

        self.assertEqual(answer.status, 200)
        self.assertEqual(answer.header("Content-Type"), PROMETHEUS_TEXT_TYPE)
        text = answer.body.decode()
        self.assertTrue(text.endswith("\n"))
        samples = [line for line in text.splitlines() if not line.startswith("#")]
        for line in filter(None, samples):
            self.assertRegex(line, PROMETHEUS_SAMPLE_LINE)
        self.assertTrue(any(line.startswith("varve_") for line in samples))
        series = [line.rpartition(" ")[0] for line in samples]  # names with labels, no values
        self.assertEqual(len(series), len(set(series)), "a series is there twice")

    @pytest.mark.full_only
    def test_promtool_has_no_complaint_about_the_metrics(self):
        promtool = require_program("promtool")

        result = subprocess.run(
            [promtool, "check", "metrics"],
            input=self.metrics_text(),
            capture_output=True,
            text=True,
            check=False,
        )

        self.assertEqual((result.returncode, (result.stdout + result.stderr).strip()), (0, ""))

    def test_a_scraper_that_prefers_openmetrics_gets_prometheus_text(self):
        accept = (
            "application/openmetrics-text;version=1.0.0,application/openmetrics-text;"
            "version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1"
        )

        answer = self.request("GET", "/metrics", headers=[("Accept", accept)])

        self.assertEqual(
            (answer.status, answer.header("Content-Type")), (200, PROMETHEUS_TEXT_TYPE)
        )

    def read_counters(self):
        """Returns {series: value} for the metrics with "_total" in their names."""
        samples = (
            line.rpartition(" ")
            for line in self.metrics_text().splitlines()
            if not line.startswith("#")
        )
        return {
            series: float(value) for series, _, value in samples if "_total" in series.split("{")[0]
        }

    def test_counters_grow_with_requests_and_never_fall(self):
        rounds = 10
        before = self.read_counters()
        self.assertTrue(before)

        for _ in range(rounds):
            self.put(self.key(), b"v")
            self.get(self.key())

        after = self.read_counters()
        self.assertTrue(
            any(after[name] >= before[name] + rounds for name in before), (before, after)
        )
        for name in before:
            self.assertGreaterEqual(after[name], before[name], name)

    # Flushes and compactions.

    def test_a_flush_gets_202_at_once_or_200_after_waiting(self):
        self.put(self.key(), b"v")

        started = self.request("POST", "/admin/flush")
        finished = self.request("POST", "/admin/flush?wait=true")

        self.assertEqual((started.status, finished.status), (202, 200), (started, finished))
        self.assertEqual(self.get(self.key()), b"v")

    def test_a_flush_may_have_an_empty_body(self):
        self.assertEqual(self.request("POST", "/admin/flush", b"").status, 202)
        self.assertEqual(self.request("POST", "/admin/flush?wait=false", b"").status, 202)

    def test_a_flush_refuses_and_names_an_invalid_parameter(self):
        for query, parameter in (
            ("wait=yes", "wait"),
            ("wait=", "wait"),
            ("colour=1", "colour"),
            ("wait=true&wait=true", "wait"),
        ):
            self.assert_rejected("POST", "/admin/flush?" + query, 400, names=parameter)

    def test_a_flush_refuses_the_bounds_that_a_compaction_takes(self):
        for query, parameter in (("start=a", "start"), ("end=a", "end"), ("end64=YQ", "end64")):
            self.assert_rejected("POST", "/admin/flush?" + query, 400, names=parameter)

    def test_reads_see_the_newest_write_or_delete_among_several_tables(self):
        """Turn N writes the value N to the keys from N on, and becomes a table of its own."""
        last_turn, last_key = 5, 19
        for turn in range(last_turn + 1):
            self.batch([self.put_op(str(key), b"%d" % turn) for key in range(turn, last_key + 1)])
            self.delete(self.key(str(last_key)))  # its put is in the same table
            if turn == 3:
                self.delete(self.key("0"))  # its put is in an older table
            self.flush()

        live_keys = range(1, last_key)
        for key in live_keys:
            self.assertEqual(self.get(self.key(str(key))), b"%d" % min(key, last_turn), key)
        self.assertIsNone(self.get(self.key("0")))
        self.assertIsNone(self.get(self.key(str(last_key))))
        self.assertEqual(len(self.scan_own_keys()["items"]), len(live_keys))

    def test_a_smaller_block_restart_interval_makes_tables_larger(self):
        """The key at a restart point is stored whole. Any other key leaves out the bytes that it
        shares with the one before it, which here are nearly all."""
        ops = [{"op": "put", "key": "x" * 100 + str(i), "value": ""} for i in range(1000)]

        def table_bytes(restart_interval):
            daemon = start_own_daemon(
                self, "--block-restart-interval=%d" % restart_interval, "--compression=none"
            )
            daemon.request("POST", "/kv/batch", {"ops": ops})
            daemon.request("POST", "/admin/flush?wait=true")
            return sum(map(os.path.getsize, glob.glob(daemon.data_dir + "/*.sst")))

        self.assertGreater(table_bytes(restart_interval=1), 2 * table_bytes(restart_interval=16))

    def test_a_compaction_takes_each_form_of_bounds_and_keeps_all_values(self):
        values = {self.key("%02d" % n): b"v%d" % n for n in range(20)}
        for key, value in values.items():
            self.put(key, value)
        start, end = "&start=" + percent(self.key("05")), "&end=" + percent(self.key("15"))
        start64, end64 = "&start64=" + url64(self.key("05")), "&end64=" + url64(self.key("15"))

        self.assertEqual(self.request("POST", "/admin/compact").status, 202)  # it does not wait
        for bounds in ("", start, end, start + end, start64, end64, "&start=&end=", start + end64):
            answer = self.request("POST", "/admin/compact?wait=true" + bounds)
            self.assertEqual((answer.status, answer.json()), (200, {"status": "done"}), bounds)

        self.assertEqual({key: self.get(key) for key in values}, values)

    def test_a_compaction_of_a_range_leaves_tables_outside_it_in_level_0(self):
        self.compact()  # empties level 0
        for name in ("a", "z"):
            self.put(self.key(name), b"v")
            self.flush()
        self.assertEqual(self.stats()["levels"][0]["runs"], 2)

        only_a = "start=%s&end=%s" % (percent(self.key("a")), percent(self.key("b")))
        answer = self.request("POST", "/admin/compact?wait=true&" + only_a)

        self.assertEqual(answer.status, 200)
        self.assertEqual(self.stats()["levels"][0]["runs"], 1)  # the table with "z"

    def test_a_compaction_refuses_and_names_an_invalid_parameter(self):
        too_long = "k" * (KEY_BYTES_MAX + 1)
        for mistake, query, parameter in (
            ("not a boolean", "wait=yes", "wait"),
            ("start above end", "start=b&end=a", "start"),
            ("an empty range", "start=a&end=a", "start"),
            ("a bound in both forms", "start=a&start64=YQ", "start"),
            ("not base64", "end64=*", "end64"),
            ("start is too long", "start=" + too_long, "start"),
            ("end is too long", "end=" + too_long, "end"),
            ("this route has no prefix", "prefix=a", "prefix"),
            ("a repeated bound", "end=a&end=b", "end"),
        ):
            with self.subTest(mistake):
                self.assert_rejected("POST", "/admin/compact?" + query, 400, names=parameter)


class DamagedTable(ProcessCase):
    def write_damaged_table(self, keys):
        """Flushes these keys to a table, damages its only block, and returns the table's path."""
        for key in keys:
            self.put(key, b"v" * 100)
        self.assertEqual(self.daemon.request("POST", "/admin/flush?wait=true").status, 200)
        (table,) = glob.glob(os.path.join(self.daemon.data_dir, "*.sst"))
        with open(table, "r+b") as file:
            file.seek(TABLE_HEADER_BYTES)
            file.write(b"\xff")
        return table

    def assert_fails_with_corruption(self, method, target):
        answer = self.daemon.request(method, target)
        self.assertEqual((answer.status, answer.json()["code"]), (500, "corruption"), answer)

    def assert_health_and_metrics_report_one_damaged_table(self):
        health = self.daemon.request("GET", "/health")
        self.assertEqual((health.status, health.json()["status"]), (200, "damaged"), health)
        self.assertIn("some keys", health.json()["reason"])
        self.assertEqual(self.daemon.request("GET", "/stats").json()["disk"]["tables_damaged"], 1)
        metrics = self.daemon.request("GET", "/metrics").body.decode()
        self.assertIn("\nvarve_tables_damaged 1\n", metrics)
        self.assertIn('\nvarve_state{state="damaged"} 1\n', metrics)

    def test_a_damaged_table_fails_only_its_own_keys_and_stays_marked_after_a_restart(self):
        table = self.write_damaged_table(keys=("lost", "rewritten"))
        self.put("rewritten", b"new")  # without an overlap, compaction would not read the table

        for _ in ("finds the damage", "knows of it"):
            self.assert_fails_with_corruption("POST", "/admin/compact?wait=true")
        self.put("rewritten", b"newer")  # writes still work

        self.assertIn("discard-damaged", self.daemon.request("GET", "/health").json()["reason"])
        for _ in ("before a restart", "after a restart"):
            self.assert_health_and_metrics_report_one_damaged_table()
            self.assert_fails_with_corruption("GET", "/kv/lost")
            self.assertEqual(self.get("rewritten"), b"newer")
            self.assertIsNone(self.get("unwritten"))
            self.daemon.stop()
            finding = "%s is damaged at byte %d" % (table, TABLE_HEADER_BYTES)
            self.assertEqual(self.daemon.log().count(finding), 1)  # in the log of all processes
            self.daemon.start()
        self.daemon.wait_for_log_lines(table + " is marked as damaged")
