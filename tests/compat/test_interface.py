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

pytestmark = [pytest.mark.integration, pytest.mark.gate]

FROZEN = pathlib.Path(__file__).resolve().parent / "data/interface"

ADVICE = """The last release has promised what is listed below (compatibility.md). Keep it,
and add the new form beside it. If the break is intended, see "Make a release" in
.github/CONTRIBUTING.md."""
C_ADVICE = ADVICE + """ A new member of a struct can take the place of a part of `reserved`.
Any break of the C interface needs a new soname."""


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
    """The names in /stats. varved has to accept each of them."""
    config = json.loads(get_from(Daemon(), "/stats"))["config"]
    output_of(program("varved"), "--print-config",
              *(f"--{name}={value}" for name, value in config.items()))
    return list(config)


def commands():
    """Those of varve and varve-tool, with their subcommands and options, from the help texts."""
    def listed(name, *command):
        """A line may begin with a short option, or repeat the command, as in `backup get`."""
        text = output_of(program(name), *command, "--help")
        before = "".join(f"(?:{word} |(?!{word} ))" for word in (name, *command, "-.,"))
        return re.findall(rf"(?m)^  {before}([a-z-][a-z0-9-]+)", text)

    for name in ("varve", "varve-tool"):
        for word in listed(name):
            yield f"{name} {word}"
            if not word.startswith("-") and word != "serve":  # its options are the settings
                yield from (f"{name} {word} {more}" for more in listed(name, word))


def get_from(daemon, target):
    """Starts the daemon for one request."""
    try:
        return daemon.start().request("GET", target).body.decode()
    finally:
        daemon.remove()


def metrics():
    """Each with its type. Some exist only with TLS, with backups, or in a cluster."""
    with tempfile.TemporaryDirectory() as backups:
        single = Daemon(["--backup-dir", backups])
        single.use_tls()
        text = get_from(single, "/metrics")
    with contextlib.closing(Site()) as site:
        text += get_from(site.group("n", 1, **LONG_TIMEOUTS).nodes[0], "/metrics")
    return re.findall(r"(?m)^# TYPE (.*)$", text)


def openapi():
    return json.loads(get_from(Daemon(), "/openapi.json"))


LISTS = (symbols, settings, commands, metrics)


def freeze():
    FROZEN.mkdir(exist_ok=True)
    for find in LISTS:
        lines = sorted(set(find()))
        (FROZEN / f"{find.__name__}.txt").write_text("\n".join(lines) + "\n")
    (FROZEN / "headers.txt").write_text(c_interface.describe())
    (FROZEN / "openapi.json").write_text(
        json.dumps(openapi_changes.without_prose(openapi()), indent=1) + "\n")


class Release(unittest.TestCase):
    def assert_none(self, changes, advice=ADVICE):
        if changes:
            self.fail("\n  ".join([advice, *changes]))

    def assert_kept(self, find, advice=ADVICE):
        promised = set((FROZEN / f"{find.__name__}.txt").read_text().splitlines())
        self.assert_none([f"{line}: removed" for line in sorted(promised - set(find()))], advice)

    def test_symbols(self):
        self.assert_kept(symbols, C_ADVICE)

    def test_headers(self):
        promised = (FROZEN / "headers.txt").read_text()
        self.assert_none(c_interface.breaking_changes(promised), C_ADVICE)

    def test_settings(self):
        self.assert_kept(settings)

    def test_commands(self):
        self.assert_kept(commands)

    def test_metrics(self):
        self.assert_kept(metrics)

    def test_openapi(self):
        promised = json.loads((FROZEN / "openapi.json").read_text())
        self.assert_none(openapi_changes.breaking_changes(promised, openapi()))


class Comparison(unittest.TestCase):
    """The comparison of OpenAPI documents itself."""

    @staticmethod
    def document(request=True, response=True, parameters=(), method="put", status="200"):
        operation = {"operationId": "put", "parameters": list(parameters),
                     "requestBody": {"content": {"text/json": {"schema": request}}},
                     "responses": {status: {"$ref": "#/components/done"}}}
        return {"paths": {"/": {method: operation}},
                "components": {"done": {"content": {"text/json": {"schema": response}}}}}

    def breaks(self, old, new):
        return bool(openapi_changes.breaking_changes(self.document(**old), self.document(**new)))

    def test_schemas(self):
        text, number = {"type": "string"}, {"type": "integer"}
        # Each row: the old schema, the new one, and where that change breaks a client.
        for old, new, broken in (
                (text, text | {"description": "new"}, ""),
                (text, number, "request response"),
                ({"properties": {"a": text}}, {"properties": {"a": text, "b": text}}, ""),
                ({"properties": {"description": text}}, {"properties": {}}, "request response"),
                ({"items": text}, {"items": number}, "request response"),
                ({}, {"required": ["a"]}, "request"),
                ({"required": ["a"]}, {}, "response"),
                ({}, {"additionalProperties": False}, "request"),
                ({"enum": [1]}, {"enum": [1, 2]}, ""),
                ({"enum": [1, 2]}, {"enum": [1]}, "request response"),
                ({"minimum": 1, "maximum": 5}, {"maximum": 6}, ""),
                ({"maximum": 5}, {"maximum": 4}, "request response"),
                ({"default": 1}, {"default": 2}, "request response"),
                ({"oneOf": [text]}, {"oneOf": [number, text]}, ""),
                ({"oneOf": [number, text]}, {"oneOf": [text]}, "request response"),
                ({"allOf": [text]}, {"allOf": [text, {"minLength": 1}]}, "request")):
            for where in ("request", "response"):
                self.assertEqual(self.breaks({where: old}, {where: new}), where in broken,
                                 (where, old, new))

    def test_operations(self):
        optional = {"parameters": [{"in": "query", "name": "ttl"}]}
        required = {"parameters": [{"in": "query", "name": "ttl", "required": True}]}
        self.assertFalse(self.breaks({}, optional))
        self.assertFalse(self.breaks(required, optional))
        for old, new in ((optional, {}), (optional, required), ({}, required),
                         ({}, {"method": "post"}), ({}, {"status": "204"})):
            self.assertTrue(self.breaks(old, new), (old, new))
