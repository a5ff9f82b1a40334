"""The rows of the command line. SQLite does the same work on a table without row IDs, and doesn't
sync either."""

import csv
import functools
import json
import os
import subprocess
import urllib.parse

from harness import b64
from timing import cpu_cost

PEERS = ("sqlite3",)
COPY = "copy/"  # what the commands write has this before its prefix


def run(*command, env=None):
    done = subprocess.run(
        command, env=env, check=False, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    )
    assert done.returncode == 0, done


@functools.cache
def input_file(directory, data, name):
    """Returns the path of items.csv or items.ndjson, which has the form of an export."""
    path = directory / (urllib.parse.quote(data.prefix, safe="") + name)
    with open(path, "w", encoding="utf-8", newline="") as file:
        if name == "items.csv":
            csv.writer(file).writerows([("key", "value"), *data.items()])
        else:
            lines = [{"key": key, "value": b64(value.encode())} for key, value in data.items()]
            for line in [*lines, {"count": data.count}]:
                print(json.dumps(line, ensure_ascii=False, separators=(",", ":")), file=file)
    return str(path)


def varve_trial(servers, side, data, make_words, times):
    server = servers.of(side)
    server.load(data)
    server.request("DELETE", "/kv?prefix=" + COPY)
    server.request("POST", f"/admin/compact?start={COPY}&end={COPY[:-1]}0&wait=true")

    settings = {"URL": server.url, "CACERT": server.ca_file, "CLIENT_TOKEN": server.token}
    env = os.environ | {"VARVE_" + name: value for name, value in settings.items() if value}
    command = servers.checkouts[side].program("varve"), *make_words()
    return cpu_cost(server.pids, lambda: [run(*command, env=env) for _ in range(times)]) / times


def sqlite(directory, *statements):
    run("sqlite3", "-bail", "-cmd", "pragma synchronous=off", directory / "sqlite", *statements)


def sqlite_import(directory, data):
    return f".import --csv --skip 1 '{input_file(directory, data, 'items.csv')}' kv"


def with_prefix(prefix):
    return f"from kv where key >= '{prefix}' and key < '{prefix[:-1]}0'"  # "0" follows "/"


def sqlite_trial(directory, data, make_statements, times):
    if not (directory / "sqlite").exists():
        create = "create table kv(key text primary key, value) without rowid"
        sqlite(directory, create, sqlite_import(directory, data))
    sqlite(directory, "delete " + with_prefix(COPY))

    statements = make_statements()
    return cpu_cost([], lambda: [sqlite(directory, *statements) for _ in range(times)]) / times


def rows(servers, data, shrink):
    """Yields the name of each row, and a trial for each of its sides."""
    directory, prefix, copy = servers.directory, data.prefix, data.under(COPY)
    key, items = prefix + "000000", with_prefix(prefix)

    def import_words(name, *options):
        return ["import", "--no-sync", *options, input_file(directory, copy, name)]

    # The arguments of varve and those of sqlite3. Only a selected row writes its input file.
    commands = {
        "get": (lambda: ["get", key], lambda: [f"select value from kv where key = '{key}'"]),
        "ls": (lambda: ["ls", prefix], lambda: ["select key " + items]),
        "ls -v": (lambda: ["ls", "-v", prefix], lambda: ["select * " + items]),
        "count": (lambda: ["count", prefix], lambda: ["select count(*) " + items]),
        "export": (lambda: ["export", prefix], lambda: [".mode json", "select * " + items]),
        "import of an export": (
            lambda: import_words("items.ndjson"),
            lambda: [sqlite_import(directory, copy)],
        ),
        "import of CSV": (
            lambda: import_words("items.csv", "--csv"),
            lambda: [sqlite_import(directory, copy)],
        ),
        "cp --prefix": (
            lambda: ["cp", "--no-sync", "--prefix", prefix, copy.prefix],
            lambda: [f"insert into kv select '{COPY}' || key, value {items}"],
        ),
    }
    for name, (make_words, make_statements) in commands.items():
        times = max(20 // shrink, 1) if name == "get" else 1
        trials = {
            side: functools.partial(varve_trial, servers, side, data, make_words, times)
            for side in servers.checkouts
        }
        trials["sqlite3"] = functools.partial(sqlite_trial, directory, data, make_statements, times)
        yield "varve " + name, trials
