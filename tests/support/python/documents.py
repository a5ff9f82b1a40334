"""Reads the documentation of the interface in this repository, and runs tools that check it."""

import json
import os
import re
import subprocess
from typing import NamedTuple

from harness import TOP, LazyModule, require_program

yaml = LazyModule("yaml")

ROOT = str(TOP)
CONTRACT_COLLECTION = "tests/compat/postman/contract.postman_collection.json"
METHODS = ("get", "head", "put", "post", "delete", "patch", "options", "trace")
TOOL_TIMEOUT_S = 240
# The tools must send no data about their use.
TOOL_ENV = {"REDOCLY_TELEMETRY": "off", "REDOCLY_SUPPRESS_UPDATE_NOTICE": "true"}
DASHBOARD = "config/monitoring/grafana-dashboard.json"


def path_of(*parts):
    return os.path.join(ROOT, *parts)


def container_commands(heading):
    """The commands in this section of containers.md, without their prompts. A line that ends in an
    operator continues."""
    page = read_text("config/guides/containers.md")
    section = page.split("# %s\n" % heading)[1].split("\n#")[0]
    return re.findall(r"^ *\$ ((?:.*(?:&&|\||\\)\n)*.*)", section, re.M)


def container_backup_options():
    """The lines with BACKUP_OPTIONS and DRILL_OPTIONS in the backup.env of containers.md."""
    return "".join(re.findall(r"^\w+_OPTIONS=.*\n", read_text("config/guides/containers.md"), re.M))


def read_text(*parts):
    with open(path_of(*parts), encoding="utf-8") as file:
        return file.read()


def read_json(*parts):
    return json.loads(read_text(*parts))


def read_yaml(*parts):
    return yaml.safe_load(read_text(*parts))


def dashboard_panels():
    """Returns all rows and panels, also those that a collapsed row contains."""
    return [
        panel
        for outer in read_json(DASHBOARD)["panels"]
        for panel in (outer, *outer.get("panels", []))
    ]


def run_tool(name, *args, **options):
    """Returns the exit status and the complete output."""
    program = require_program(name)
    done = subprocess.run(
        [program, *args],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=TOOL_TIMEOUT_S,
        check=False,
        env={**os.environ, **TOOL_ENV},
        **options,
    )
    return done.returncode, done.stdout.decode()


def requests_of(item, trail=()):
    """Yields (path of names, item) for each request in a Postman collection or folder."""
    for child in item["item"]:
        name = trail + (child["name"],)
        if "item" in child:
            yield from requests_of(child, name)
        else:
            yield " / ".join(name), child


def script_of(item, listen):
    """The text of a Postman item's script for the event `listen`, such as "test"."""
    return "\n".join(
        line
        for event in item.get("event", [])
        if event["listen"] == listen
        for line in event["script"]["exec"]
    )


class ProblemKind(NamedTuple):
    status: int
    closes: bool
    retry_after_s: int
    title: str


def problem_kinds():
    """Returns the attributes of each error code from the table in the service's source."""
    header = read_text("src/service/message/problem.h")
    table = re.search(r"#define PROBLEM_MAP\(X\)(.*?)\nenum", header, re.S)[1].replace("\\\n", "")
    rows = re.findall(r'X\(\w+,\s*"(\w+)",\s*(\d+),\s*(true|false),\s*(\d+),\s*"([^"]*)"\)', table)
    if len(rows) != table.count("X("):
        raise AssertionError("src/service/message/problem.h: cannot read PROBLEM_MAP")
    return {
        code: ProblemKind(int(status), closes == "true", int(retry), title)
        for code, status, closes, retry, title in rows
    }


class OpenApi:
    """api/openapi.yaml with resolved references."""

    def __init__(self):
        self.document = read_yaml("api/openapi.yaml")

    def resolve(self, node):
        while "$ref" in node:
            target = self.document
            for name in node["$ref"].removeprefix("#/").split("/"):
                target = target[name.replace("~1", "/").replace("~0", "~")]
            node = target
        return node

    def schema(self, node):
        """Makes a schema valid on its own, by adding the components that its references name."""
        return {**node, "components": self.document["components"]}

    def operations(self):
        for path, item in self.document["paths"].items():
            for method in METHODS:
                if method in item:
                    yield Operation(self, path, method, item)


class Operation:
    def __init__(self, api, path, method, item):
        self.path, self.method = path, method.upper()
        self.node = item[method]
        self.id = self.node["operationId"]
        given = item.get("parameters", []) + self.node.get("parameters", [])
        self.parameters = [api.resolve(parameter) for parameter in given]
        self.responses = {
            int(status): api.resolve(response)
            for status, response in self.node["responses"].items()
        }
        self.bodies = api.resolve(self.node.get("requestBody", {})).get("content", {})

    def parameter(self, name):
        return next(p for p in self.parameters if p["name"] == name)


def examples_of(media_type):
    """The examples of a media type by name. A single unnamed example has the name None."""
    if "example" in media_type:
        return {None: media_type["example"]}
    return {name: entry["value"] for name, entry in media_type.get("examples", {}).items()}
