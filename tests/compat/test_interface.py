"""This build keeps the interfaces of the last release, which freeze.py has written to
data/interface. Additions pass. config/guides/compatibility.md has the promises."""

import contextlib
import json
import os
import pathlib
import re
import subprocess
import tempfile
import unittest

import pytest

import c_interface
import openapi_changes
from cluster import LONG_TIMEOUTS, Site
from harness import Daemon, clean_env, varved_path
from tokens import bearer_token, digest, use_token_file

pytestmark = [pytest.mark.integration, pytest.mark.gate]

TOP = pathlib.Path(__file__).resolve().parents[2]
FROZEN = TOP / "tests/compat/data/interface"
MONITORING = TOP / "config/monitoring"

ADVICE = """The last release has promised what is listed below (compatibility.md). Keep it,
and add the new form beside it. If the break is intended, see "Make a release" in
.github/CONTRIBUTING.md."""
C_ADVICE = (
    ADVICE
    + """ A new member of a struct can take the place of a part of `reserved`.
Any break of the C interface needs a new soname."""
)


def output_of(*command):
    return subprocess.check_output(command, env=clean_env(), stdin=subprocess.DEVNULL, text=True)


def program(name):
    return os.path.join(os.path.dirname(varved_path()), name)


def symbols():
    """Each with its library and its version."""
    for library in ("libvarve.so", "libvarve-client.so"):
        path = program("../libraries/" + library)
        soname = re.search(r"SONAME +(\S+)", output_of("objdump", "-p", path))[1]
        for line in output_of("nm", "-D", "--defined-only", "--format=posix", path).splitlines():
            if line.startswith("varve_"):
                yield f"{soname} {line.split()[0]}"


def settings():
    """The stable ones, which --help shows. varved has to accept each of them."""
    flags = re.findall(r"(?m)^  (--[\w-]+=\S+)$", output_of(program("varved"), "--help"))
    output_of(program("varved"), "--print-config", *flags)
    return [flag[2:].partition("=")[0].replace("-", "_") for flag in flags]


def commands():
    """Those of varve and varve-tool, with their subcommands and options, from the help texts."""

    def listed(name, *command):
        """A line may begin with a short option, or repeat the command, as in `backup get`."""
        text = output_of(program(name), *command, "--help")
        before = "".join(f"(?:{word} |(?!{word} ))" for word in (name, *command, "-.,"))
        # A word with a dot is a file in an example, not a subcommand.
        return re.findall(rf"(?m)^  {before}([a-z-][a-z0-9-]+)(?![\w.-])", text)

    def listed_with_subcommands(name, command):
        """The options of a subcommand count as options of its command."""
        words = listed(name, command)
        yield from words
        if command in ("backup", "cluster", "token"):
            for subcommand in (word for word in words if not word.startswith("-")):
                yield from listed(name, command, subcommand)

    for name in ("varve", "varve-tool"):
        for word in listed(name):
            yield f"{name} {word}"
            if not word.startswith("-") and word != "serve":  # its options are the settings
                yield from (f"{name} {word} {more}" for more in listed_with_subcommands(name, word))


def get_from(daemon, target):
    """Starts the daemon for one request."""
    try:
        return daemon.start().request("GET", target).body.decode()
    finally:
        daemon.remove()


def stable_metrics():
    """The lines of stable-metrics.txt, each with a name and a type."""
    return set(re.findall(r"(?m)^\w.*$", (MONITORING / "stable-metrics.txt").read_text()))


def metrics_of_single_server():
    """Returns /metrics of a server with TLS, a backup, and an expiring token, since each of these
    adds metrics."""
    with tempfile.TemporaryDirectory() as backups:
        daemon = Daemon(["--backup-dir", backups])
        daemon.use_tls()
        use_token_file(daemon, f"root read,admin {digest('root')} expires=2099-01-01T00:00:00Z\n")
        try:
            daemon.start().request("POST", "/admin/backup", {"name": "one"}, bearer_token("root"))
            return daemon.request("GET", "/metrics", headers=bearer_token("root")).body.decode()
        finally:
            daemon.remove()


def metrics():
    """The stable metrics that this build exports, each with its type."""
    text = metrics_of_single_server()
    with contextlib.closing(Site()) as site:
        text += get_from(site.group("n", 1, **LONG_TIMEOUTS).nodes[0], "/metrics")
    return stable_metrics() & set(re.findall(r"(?m)^# TYPE (.*)$", text))


def openapi():
    return json.loads(get_from(Daemon(), "/openapi.json"))


LISTS = (symbols, settings, commands, metrics)


def freeze():
    """Writes this build's interfaces to data/interface."""
    FROZEN.mkdir(exist_ok=True)
    for find in LISTS:
        lines = sorted(set(find()))
        (FROZEN / f"{find.__name__}.txt").write_text("\n".join(lines) + "\n")
    (FROZEN / "headers.txt").write_text(c_interface.describe())
    (FROZEN / "openapi.json").write_text(
        json.dumps(openapi_changes.without_prose(openapi()), indent=1) + "\n"
    )


class Release(unittest.TestCase):
    def assert_no_breaks(self, changes, advice=ADVICE):
        if changes:
            self.fail("\n  ".join([advice, *changes]))

    def assert_kept(self, find, advice=ADVICE):
        """`find()` must still return each line of the frozen file that has its name."""
        promised = set((FROZEN / f"{find.__name__}.txt").read_text().splitlines())
        removed = sorted(promised - set(find()))
        self.assert_no_breaks([f"{line}: removed" for line in removed], advice)

    def test_the_libraries_still_export_each_released_symbol(self):
        self.assert_kept(symbols, C_ADVICE)

    def test_the_headers_keep_each_released_type_layout_and_constant(self):
        promised = (FROZEN / "headers.txt").read_text()
        self.assert_no_breaks(c_interface.breaking_changes(promised), C_ADVICE)

    def test_varved_still_has_each_released_setting(self):
        self.assert_kept(settings)

    def test_the_programs_still_have_each_released_command_and_option(self):
        self.assert_kept(commands)

    def test_each_released_metric_still_exists_with_its_type(self):
        self.assert_kept(metrics)

    def test_openapi_has_no_change_that_breaks_a_client_of_the_release(self):
        promised = json.loads((FROZEN / "openapi.json").read_text())
        self.assert_no_breaks(openapi_changes.breaking_changes(promised, openapi()))


class StableMetrics(unittest.TestCase):
    def test_each_listed_metric_exists_with_its_type(self):
        self.assertEqual(stable_metrics() - metrics(), set())

    def test_alerts_and_dashboard_use_only_stable_metrics(self):
        """Users copy these files, and keep them across upgrades."""
        stable = {line.split()[0] for line in stable_metrics()}
        for name in ("varve.rules.yml", "grafana-dashboard.json"):
            words = re.findall(r"\b(?:varve|process)_\w+", (MONITORING / name).read_text())
            used = {re.sub(r"_(bucket|count|sum)$", "", word) for word in words}
            self.assertEqual(used - stable, set(), name)


TEXT, NUMBER = {"type": "string"}, {"type": "integer"}
WITH_OPTIONAL_PARAMETER = {"parameters": [{"in": "query", "name": "ttl"}]}
WITH_REQUIRED_PARAMETER = {"parameters": [{"in": "query", "name": "ttl", "required": True}]}


class Comparison(unittest.TestCase):
    """The comparison of OpenAPI documents itself."""

    @staticmethod
    def document(request=True, response=True, parameters=(), method="put", status="200"):
        """A document with one operation. `request` and `response` are the schemas of its bodies."""
        operation = {
            "operationId": "put",
            "parameters": list(parameters),
            "requestBody": {"content": {"text/json": {"schema": request}}},
            "responses": {status: {"$ref": "#/components/done"}},
        }
        return {
            "paths": {"/": {method: operation}},
            "components": {"done": {"content": {"text/json": {"schema": response}}}},
        }

    def is_breaking(self, old, new):
        """`old` and `new` are arguments for `document`."""
        return bool(openapi_changes.breaking_changes(self.document(**old), self.document(**new)))

    def assert_breaks_in(self, places, old, new):
        """The change of the schema must be a break in just these of "request" and "response"."""
        found = [
            place
            for place in ("request", "response")
            if self.is_breaking({place: old}, {place: new})
        ]
        self.assertEqual(found, places, (old, new))

    def test_a_schema_may_gain_prose_members_values_and_looser_limits(self):
        for old, new in (
            (TEXT, TEXT | {"description": "new"}),
            ({"properties": {"a": TEXT}}, {"properties": {"a": TEXT, "b": TEXT}}),
            ({"enum": [1]}, {"enum": [1, 2]}),
            ({"minimum": 1, "maximum": 5}, {"maximum": 6}),
            ({"oneOf": [TEXT]}, {"oneOf": [NUMBER, TEXT]}),
        ):
            self.assert_breaks_in([], old, new)

    def test_another_type_or_default_and_any_loss_break_requests_and_responses(self):
        for old, new in (
            (TEXT, NUMBER),
            ({"items": TEXT}, {"items": NUMBER}),
            ({"default": 1}, {"default": 2}),
            # Here "description" is the name of a member, and not prose.
            ({"properties": {"description": TEXT}}, {"properties": {}}),
            ({"enum": [1, 2]}, {"enum": [1]}),
            ({"maximum": 5}, {"maximum": 4}),
            ({"oneOf": [NUMBER, TEXT]}, {"oneOf": [TEXT]}),
        ):
            self.assert_breaks_in(["request", "response"], old, new)

    def test_a_new_restriction_breaks_only_requests(self):
        for old, new in (
            ({}, {"required": ["a"]}),
            ({}, {"additionalProperties": False}),
            ({"allOf": [TEXT]}, {"allOf": [TEXT, {"minLength": 1}]}),
        ):
            self.assert_breaks_in(["request"], old, new)

    def test_a_member_that_becomes_optional_breaks_only_responses(self):
        self.assert_breaks_in(["response"], old={"required": ["a"]}, new={})

    def test_a_parameter_may_be_added_or_become_optional(self):
        self.assertFalse(self.is_breaking(old={}, new=WITH_OPTIONAL_PARAMETER))
        self.assertFalse(self.is_breaking(old=WITH_REQUIRED_PARAMETER, new=WITH_OPTIONAL_PARAMETER))

    def test_a_parameter_may_neither_go_nor_become_required(self):
        self.assertTrue(self.is_breaking(old=WITH_OPTIONAL_PARAMETER, new={}))
        self.assertTrue(self.is_breaking(old=WITH_OPTIONAL_PARAMETER, new=WITH_REQUIRED_PARAMETER))
        self.assertTrue(self.is_breaking(old={}, new=WITH_REQUIRED_PARAMETER))

    def test_another_method_or_status_is_a_break(self):
        self.assertTrue(self.is_breaking(old={"method": "put"}, new={"method": "post"}))
        self.assertTrue(self.is_breaking(old={"status": "200"}, new={"status": "204"}))
