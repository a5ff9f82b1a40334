"""What the Grafana dashboard shows. promtool evaluates its queries on made-up samples, so nothing
here depends on time. test_metrics.py checks that a real server has these metrics."""

import json
import re
import tempfile
import unittest

import pytest

from documents import dashboard_panels, run_tool

pytestmark = [pytest.mark.integration, pytest.mark.gate]

NOW_S = 3600  # the time of each query
SCRAPES = 60  # one a minute, before the one at NOW_S
START_TIME = 'process_start_time_seconds{job="varve"}'
RED, ORANGE, GREEN = range(3)  # the values of the panel "State"


def panel_named(title):
    (panel,) = (panel for panel in dashboard_panels() if panel["title"] == title)
    return panel


def always(value):
    """Samples in promtool's notation."""
    return "%d+0x%d" % (value, SCRAPES)


def only_lately(value):
    """A series that only the last two scrapes have."""
    return "_x%d %d %d" % (SCRAPES - 1, value, value)


class DashboardCase(unittest.TestCase):
    def assert_shows(self, title, series, expected):
        """`expected` maps the labels in the legend of the panel's first query to their values."""
        target = panel_named(title)["targets"][0]
        query = target["expr"].replace("$instance", ".*").replace("$__rate_interval", "4m")
        legend = ",".join(re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))
        check = {
            "expr": "sum by (%s) (%s)" % (legend, query),
            "eval_time": "%ds" % NOW_S,
            "exp_samples": [{"labels": name, "value": value} for name, value in expected.items()],
        }
        given = [{"series": name, "values": values} for name, values in series.items()]
        test = {"interval": "1m", "input_series": given, "promql_expr_test": [check]}
        with tempfile.NamedTemporaryFile("w") as file:
            json.dump({"tests": [test]}, file)
            file.flush()
            status, output = run_tool("promtool", "test", "rules", file.name)
        self.assertEqual(status, 0, output)


class FirstRow(DashboardCase):
    def test_each_server_has_the_colour_of_its_state_even_if_it_is_down(self):
        series = {'up{job="varve",instance="d"}': always(0)}
        states = {"a": "ok", "b": "recovering", "c": "read_only"}
        for server, own in states.items():
            for state in states.values():
                name = 'varve_state{instance="%s",state="%s"}' % (server, state)
                series[name] = always(state == own)

        self.assert_shows(
            "State",
            series,
            {
                '{instance="a",state="ok"}': GREEN,
                '{instance="b",state="recovering"}': ORANGE,
                '{instance="c",state="read_only"}': RED,
                '{instance="d",state="down"}': RED,
            },
        )
        steps = panel_named("State")["fieldConfig"]["defaults"]["thresholds"]["steps"]
        colours = {step["color"]: step["value"] or 0 for step in steps}
        self.assertEqual(colours, {"red": RED, "orange": ORANGE, "green": GREEN})

    def test_state_and_version_are_shown_in_words(self):
        """By default, Grafana shows only the number of a single series."""
        for title in "State", "Version":
            self.assertEqual(panel_named(title)["options"].get("textMode"), "name")

    def test_a_server_shows_the_newest_backup_of_its_cluster_or_that_there_is_none(self):
        no_backup = -1  # the panel maps it to these words
        series = {
            'varve_history_info{instance="a",history="of a cluster"}': always(1),
            'varve_history_info{instance="b",history="of a cluster"}': always(1),
            'varve_history_info{instance="c",history="another"}': always(1),
            'varve_last_backup_timestamp_seconds{instance="a"}': always(NOW_S - 900),
            'varve_offsite_backup_timestamp_seconds{instance="a"}': always(NOW_S - 5),
            'varve_offsite_backup_timestamp_seconds{instance="c"}': always(0),  # no report
        }

        self.assert_shows(
            "Backup age",
            series,
            {'{instance="a"}': 5, '{instance="b"}': 5, '{instance="c"}': no_backup},
        )


class Requests(DashboardCase):
    def test_the_first_burst_of_an_error_counts_in_full(self):
        """These series begin with their first error, so Prometheus sees no increase."""
        for title, metric, labels in (
            ("Errors by status", "varve_http_requests_total", '{code="507"}'),
            ("Requests at a limit", "varve_token_requests_refused_total", '{token="shop"}'),
        ):
            with self.subTest(title):
                series = {START_TIME: always(0), metric + labels: only_lately(30)}

                self.assert_shows(title, series, {labels: 30})

    def test_old_errors_are_no_burst_when_prometheus_begins_to_scrape(self):
        series = {
            START_TIME: only_lately(0),
            'varve_http_requests_total{code="507"}': only_lately(30),
        }

        self.assert_shows("Errors by status", series, {'{code="507"}': 0})

    def test_a_missing_key_and_a_failed_condition_are_no_errors(self):
        series = {
            'varve_http_requests_total{code="%d"}' % code: only_lately(30) for code in (404, 412)
        }

        self.assert_shows("Errors by status", series, {})

    def test_the_time_of_writes_includes_batches(self):
        bucket = (
            'varve_http_request_duration_seconds_bucket{method="POST",route="/kv/batch",le="%s"}'
        )
        series = {bucket % bound: "0+60x%d" % SCRAPES for bound in ("1", "+Inf")}

        self.assert_shows("Write latency", series, {"{}": 0.5})  # the middle of their bucket


class Panels(unittest.TestCase):
    def test_each_panel_says_what_is_normal_and_what_to_do_otherwise(self):
        for panel in dashboard_panels():
            if panel["type"] != "row":
                text = panel.get("description", "")
                self.assertRegex(text, "(?s)Normal:.+Otherwise:", panel["title"])

    def test_time_of_reads_is_described_without_waits(self):
        """long_poll.c subtracts the wait from the request's duration."""
        (panel,) = (panel for panel in dashboard_panels() if panel["title"] == "Read latency")

        self.assertRegex(panel["description"], "`wait`[^.]* doesn't count")

    def test_a_limit_is_only_used_as_a_divisor(self):
        """A line for the limit would flatten that of the value."""
        for panel in dashboard_panels():
            for target in panel.get("targets", []):
                dividend = target["expr"].partition(" / ")[0]
                self.assertNotRegex(dividend, "_limit|_max_fds", panel["title"])
