"""Health, statistics, metrics, version and administration."""

import glob
import os
import re
import subprocess
import unittest

import pytest

from harness import Case, Daemon, b64, percent, require_program, url64

pytestmark = [pytest.mark.quick, pytest.mark.concurrent]

METRIC_LINE = re.compile(r'[a-zA-Z_:][a-zA-Z0-9_:]*(\{[^{}]*\})? [-+0-9.eEinfNa]+\Z')
METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"


class Service(Case):
    def test_health(self):
        for target in ("/health", "/health/ready"):
            answer = self.request("GET", target)
            self.assertEqual((answer.status, answer.json()), (200, {"status": "ok"}), answer)
            self.assertEqual(answer.header("Content-Type").split(";")[0], "application/json")
        self.assertEqual(self.request("GET", "/health/live").status, 200)

    def test_version(self):
        answer = self.request("GET", "/version")
        self.assertEqual(answer.status, 200)
        self.assertRegex(answer.body.decode(), r"[0-9]+\.[0-9]+\.[0-9]+")
        self.assertIsInstance(answer.json(), dict)

    def test_stats(self):
        answer = self.request("GET", "/stats")
        self.assertEqual(answer.status, 200)
        document = answer.json()
        for member in ("server", "config", "ops", "memtable", "wal", "levels"):
            self.assertIn(member, document)
        self.assertIsInstance(document["levels"], list)

    def test_every_row_of_the_table_of_figures_is_in_both_formats(self):
        path = os.path.join(os.path.dirname(__file__), "../../../src/service/metrics/metrics.c")
        with open(path, encoding="utf-8") as source:
            rows = re.findall(r'\{"(\w+)",\s+"(\w+)",\s+"(varve_\w+)"', source.read())
        self.assertGreater(len(rows), 50)
        stats = self.request("GET", "/stats").json()
        text = self.request("GET", "/metrics").body.decode()
        self.assertNotIn("cluster", stats)
        self.assertNotIn("varve_cluster", text)
        for group, member, name in [row for row in rows if row[0] != "cluster"]:
            self.assertIn(member, stats[group])
            self.assertIn("\n%s " % name, text)

    def test_stats_of_compactions(self):
        for _ in range(2):
            self.put(self.key(), b"v")
            self.assertEqual(self.request("POST", "/admin/compact?wait=true").status, 200)
        document = self.request("GET", "/stats").json()
        merged = document["compaction"]["by_reason"]
        self.assertEqual(sum(one["count"] for one in merged),
                         document["compaction"]["compactions"])
        self.assertEqual(sum(one["bytes_written"] for one in merged),
                         document["compaction"]["bytes_written"])
        self.assertIn("manual", {one["reason"] for one in merged})
        self.assertGreaterEqual(document["compaction"]["tables_merged"], 2)  # one for each put
        for member in ("write", "write_with_wal", "read", "runs_per_get",
                       "blocks_per_get", "space"):
            self.assertGreaterEqual(document["amplification"][member], 0)
        self.assertGreater(document["amplification"]["write"], 0)
        self.assertGreater(document["amplification"]["live_bytes_estimate"], 0)
        self.assertIn("false_positive_rate", document["bloom"])
        self.assertEqual(document["stalls"]["state"], "none")
        self.assertEqual(document["stalls"]["cause"], "nothing")
        text = self.request("GET", "/metrics").body.decode()
        for one in merged:
            self.assertIn('varve_compactions_total{level="%d",reason="%s"} ' %
                          (one["level"], one["reason"]), text)
        self.assertIn('varve_write_stall{state="none"} 1\n', text)
        self.assertIn('varve_write_stall_cause{cause="tiers"} 0\n', text)

    def test_a_denser_sparse_index_makes_tables_larger(self):
        def table_bytes(interval):
            daemon = Daemon(["--block-restart-interval=%d" % interval, "--compression=none"])
            self.addCleanup(daemon.remove)
            ops = [{"op": "put", "key": "x" * 100 + str(i), "value": ""} for i in range(1000)]
            daemon.start().request("POST", "/kv/batch", {"ops": ops})
            daemon.request("POST", "/admin/flush?wait=true")
            return sum(map(os.path.getsize, glob.glob(daemon.data_dir + "/*.sst")))

        # An indexed key is stored whole. Any other leaves out the 100 bytes that it shares.
        self.assertGreater(table_bytes(1), 2 * table_bytes(16))

    def test_stats_as_prometheus(self):
        for target, headers in (("/stats?format=prometheus", ()),
                                ("/stats", [("Accept", "text/plain")])):
            answer = self.request("GET", target, headers=headers)
            self.assertEqual(answer.status, 200)
            self.assertEqual(answer.header("Content-Type"), METRICS_TYPE)
            self.assertIn(b"# TYPE varve_", answer.body)

    def test_stats_with_bad_parameters(self):
        for query, name in (("format=xml", "format"), ("format=", "format"), ("colour=1", "colour"),
                            ("format=prometheus&format=prometheus", "format")):
            self.assert_rejected_but_open("GET", "/stats?" + query, 400, names=name)

    def test_metrics_form(self):
        answer = self.request("GET", "/metrics")
        self.assertEqual(answer.status, 200)
        self.assertEqual(answer.header("Content-Type"), METRICS_TYPE)
        text = answer.body.decode()
        self.assertTrue(text.endswith("\n"))
        names = []
        for line in text.splitlines():
            if line and not line.startswith("#"):
                self.assertRegex(line, METRIC_LINE)
                names.append(re.split(r"[ {]", line)[0])
        own = [name for name in names if name.startswith("varve_")]
        self.assertTrue(own)
        samples = [line.rpartition(" ")[0] for line in text.splitlines()
                   if not line.startswith("#")]
        self.assertEqual(len(samples), len(set(samples)), "a sample is there twice")

    @pytest.mark.full_only
    def test_metrics_under_promtool(self):
        promtool = require_program("promtool")
        result = subprocess.run([promtool, "check", "metrics"],
                                input=self.request("GET", "/metrics").body,
                                capture_output=True, check=False)
        output = (result.stdout + result.stderr).decode()
        self.assertEqual((result.returncode, output.strip()), (0, ""))

    def test_counters_grow(self):
        def total():
            text = self.request("GET", "/metrics").body.decode()
            return {line.rpartition(" ")[0]: float(line.rpartition(" ")[2])
                    for line in text.splitlines()
                    if not line.startswith("#") and "_total" in line.split(" ")[0].split("{")[0]}
        before = total()
        for _ in range(10):
            self.put(self.key(), b"v")
            self.get(self.key())
        after = total()
        self.assertTrue(before)
        self.assertTrue(any(after[name] >= before[name] + 10 for name in before), (before, after))
        for name, value in before.items():
            self.assertGreaterEqual(after[name], value, name)

    def test_unknown_parameters_are_named(self):
        for target in ("/health", "/health/live", "/health/ready", "/metrics", "/version",
                       "/stats"):
            self.assert_rejected_but_open("GET", target + "?colour=1", 400, names="colour")

    def test_flush(self):
        self.put(self.key(), b"v")
        answer = self.request("POST", "/admin/flush")
        self.assertEqual(answer.status, 202, answer)
        answer = self.request("POST", "/admin/flush?wait=true")
        self.assertEqual(answer.status, 200, answer)
        self.assertEqual(self.get(self.key()), b"v")

    def test_flush_with_an_empty_body(self):
        self.assertEqual(self.request("POST", "/admin/flush", b"").status, 202)
        self.assertEqual(self.request("POST", "/admin/flush?wait=false", b"").status, 202)

    def test_flush_with_bad_parameters(self):
        for query, name in (("wait=yes", "wait"), ("wait=", "wait"), ("colour=1", "colour"),
                            ("wait=true&wait=true", "wait")):
            self.assert_rejected("POST", "/admin/flush?" + query, 400, names=name)

    def test_compact(self):
        for n in range(20):
            self.put(self.key("%02d" % n), b"v%d" % n)
        self.assertEqual(self.request("POST", "/admin/compact").status, 202)
        start, end = percent(self.key("05")), percent(self.key("15"))
        for query in ("", "&start=" + start, "&end=" + end, "&start=%s&end=%s" % (start, end),
                      "&start64=" + url64(self.key("05")), "&end64=" + url64(self.key("15")),
                      "&start=&end=", "&start=%s&end64=%s" % (start, url64(self.key("15")))):
            answer = self.request("POST", "/admin/compact?wait=true" + query)
            self.assertEqual((answer.status, answer.json()), (200, {"status": "done"}), query)
        for n in range(20):
            self.assertEqual(self.get(self.key("%02d" % n)), b"v%d" % n)

    def test_compact_of_a_range_keeps_other_tables(self):
        """Of two tables in level 0 that do not overlap, only the requested one is compacted."""
        def level0_runs():
            return self.daemon.request("GET", "/stats").json()["levels"][0]["runs"]
        self.assertEqual(self.request("POST", "/admin/compact?wait=true").status, 200)
        for name in ("a", "z"):
            self.put(self.key(name), b"v")
            self.assertEqual(self.request("POST", "/admin/flush?wait=true").status, 200)
        self.assertEqual(level0_runs(), 2)
        query = "wait=true&start=%s&end=%s" % (percent(self.key("a")), percent(self.key("b")))
        self.assertEqual(self.request("POST", "/admin/compact?" + query).status, 200)
        self.assertEqual(level0_runs(), 1)

    def test_compact_with_bad_parameters(self):
        for query, name in (("wait=yes", "wait"), ("start=b&end=a", "start"),
                            ("start=a&end=a", "start"), ("start=a&start64=YQ", "start"),
                            ("end64=*", "end64"), ("start=" + "k" * 4097, "start"),
                            ("end=" + "k" * 4097, "end"), ("prefix=a", "prefix"),
                            ("end=a&end=b", "end")):
            self.assert_rejected("POST", "/admin/compact?" + query, 400, names=name)
        for query in ("start=a", "end=a", "end64=YQ"):
            self.assert_rejected("POST", "/admin/flush?" + query, 400, names=query.split("=")[0])

    def test_reads_after_repeated_flushes(self):
        """New values, old values and deletions are correct across memtable and tables."""
        for turn in range(6):
            self.batch([{"op": "put", "key": "%s%d" % (self.prefix, n), "value": b64(b"%d" % turn)}
                        for n in range(turn, 20)])
            self.delete(self.key("19"))
            if turn == 3:
                self.delete(self.key("0"))
            self.assertEqual(self.request("POST", "/admin/flush?wait=true").status, 200)
        for n in range(1, 19):
            self.assertEqual(self.get(self.key(str(n))), b"%d" % min(n, 5))
        self.assertIsNone(self.get(self.key("19")))
        self.assertIsNone(self.get(self.key("0")))
        items = self.scan("prefix=" + self.prefix)["items"]
        self.assertEqual(len(items), 18)

    def test_accept_of_json_resources(self):
        for target in ("/health", "/version"):
            self.assertEqual(self.request("GET", target, headers=[("Accept", "*/*")]).status, 200)
            self.assertEqual(
                self.request("GET", target, headers=[("Accept", "application/json")]).status, 200)

    def test_metrics_for_a_scraper(self):
        accept = ("application/openmetrics-text;version=1.0.0,application/openmetrics-text;"
                  "version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1")
        answer = self.request("GET", "/metrics", headers=[("Accept", accept)])
        self.assertEqual((answer.status, answer.header("Content-Type")), (200, METRICS_TYPE))


class DamagedTable(unittest.TestCase):
    """A table with one damaged byte: its keys fail, everything else works, and /health reports
    the damage."""

    def setUp(self):
        self.daemon = Daemon().start()
        self.addCleanup(self.daemon.remove)

    def put(self, key):
        answer = self.daemon.request("PUT", "/kv/" + key, b"v" * 100,
                                     [("Content-Type", "application/octet-stream")])
        self.assertEqual(answer.status, 200, answer)

    def damage(self):
        self.put("a")
        self.put("b")
        self.assertEqual(self.daemon.request("POST", "/admin/flush?wait=true").status, 200)
        table, = glob.glob(os.path.join(self.daemon.data_dir, "*.sst"))
        with open(table, "r+b") as file:
            file.seek(32)  # the first block, behind the header
            file.write(b"\xff")
        return table

    def assert_told(self):
        health = self.daemon.request("GET", "/health")
        self.assertEqual((health.status, health.json()["status"]), (200, "damaged"), health)
        self.assertIn("some keys", health.json()["reason"])
        self.assertEqual(self.daemon.request("GET", "/stats").json()["disk"]["tables_damaged"], 1)
        metrics = self.daemon.request("GET", "/metrics").body.decode()
        self.assertIn("\nvarve_tables_damaged 1\n", metrics)
        self.assertIn('\nvarve_state{state="damaged"} 1\n', metrics)

    def test_damaged_table_is_quarantined(self):
        table = self.damage()
        self.put("b")  # a table that overlaps nothing would be moved without being read
        for _ in range(2):
            answer = self.daemon.request("POST", "/admin/compact?wait=true")
            self.assertEqual((answer.status, answer.json()["code"]), (500, "corruption"), answer)
        self.assertIn("discard-damaged", self.daemon.request("GET", "/health").json()["reason"])
        self.put("b")
        for _ in range(2):
            self.assert_told()
            answer = self.daemon.request("GET", "/kv/a")
            self.assertEqual((answer.status, answer.json()["code"]), (500, "corruption"), answer)
            self.assertEqual(self.daemon.request("GET", "/kv/b").status, 200)
            self.assertEqual(self.daemon.request("GET", "/kv/none").status, 404)
            self.daemon.stop()
            self.assertEqual(self.daemon.log().count(table + " is damaged at byte 32"), 1)
            self.daemon.start()
        self.daemon.wait_for_log_lines(table + " is marked as damaged")
