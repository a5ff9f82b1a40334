"""Puts the output of a benchmark into RESULTS.md, between <!-- NAME --> and <!-- end -->. Then
derives the goals there, the table in README.md and the picture from all tables of RESULTS.md.

    results.py [NAME COMMAND FILE]
"""

import datetime
import pathlib
import re
import subprocess
import sys

import picture

HERE = pathlib.Path(__file__).resolve().parent
PEER, REDIS = "vs. better peer", "Redis/varved"

# What is measured, its goal, and where the figure is: benchmark, row, column. If several tables of
# a benchmark have that cell, the first one counts.
GOALS = [
    ("put, beside LevelDB and RocksDB", ">= 2.5", "engine", "fillrandom", PEER),
    ("get, the same", ">= 2", "engine", "readrandom", PEER),
    ("seek, the same", ">= 2", "engine", "seekrandom", PEER),
    ("scan, the same", ">= 1.5", "engine", "readseq", PEER),
    ("durable put of two threads, the same", ">= 2", "engine", "fillsync, 2 threads", PEER),
    *((f"beside LMDB: {state}, {read}", f">= {goal}", "lmdb", f"{state}, {read}", "vs. LMDB")
      for state, bounds in (("compacted", (1.2, 1, 1.3)),
                            ("compacted, 4 families", (1, 0.85, 1.3)))
      for read, goal in zip(("get", "seek", "next"), bounds)),
    ("beside LMDB: gain of a second thread's gets", ">= 1", "lmdb", "get", "vs. LMDB"),
    ("durable PUT, beside webdis and etcd", ">= 2", "http", "put, 32", PEER),
    ("GET, the same", ">= 2", "http", "get json, 32", PEER),
    ("GET, beside an empty handler", ">= 0.85", "http", "get json, 32", "vs. empty handler"),
    ("GET of 100 KB, beside nginx", ">= 0.8", "raw", "GET, from tables", "vs. nginx"),
    ("Redis port: GET, by processor time", ">= 1.05", "resp", "get, pipeline of 1", REDIS),
    ("Redis port: SET, by processor time", ">= 1.2", "resp", "set, pipeline of 1", REDIS),
    ("p99.9 under steady ingest, us", "<= 20000", "ingest", "at a steady rate", "p99.9 us"),
    ("import, beside ready-made batches", ">= 0.7", "import", "keys per second", "ratio"),
    ("PUTs left by 10,000 idle followers, %", ">= 95", "changes", "10,000 idle followers",
     "varved, %"),
    ("PUTs left by a follower of all keys, %", ">= 90", "changes", "one of all keys", "varved, %"),
    *((f"cluster: puts of {clients} clients, beside etcd", f">= {goal}", "cluster",
       f"put, {clients} clients", "vs. etcd") for clients, goal in ((1, 0.7), (32, 1.5), (256, 4))),
    *((f"cluster at 30 ms: {what}, beside etcd", f">= {goal}", "cluster", f"30 ms: {what}",
       "vs. etcd")
      for what, goal in (("put 100 B, 32 clients", 0.8), ("put 16000 B, 32 clients", 0.7),
                         ("put 100000 B, 16 clients", 0.45),
                         ("put 100000 B of JSON, 16 clients", 0.7),
                         ("put 1000000 B, 1 clients", 0.25), ("INCR, 1 client", 0.75),
                         ("INCR, 2 clients at each node", 0.5))),
    *((f"cluster: {what}, beside etcd", f">= {goal}", "cluster", what, "vs. etcd")
      for what, goal in (("linearizable get at a follower, 1 clients", 0.5),
                         ("linearizable get at a follower, 32 clients", 1.5),
                         ("put 16000 B, 32 clients", 0.6))),
    ("failover, etcd's leader killed, ms", "<= 1000", "cluster", "failover, leader killed, ms",
     "varved"),
    ("fetch of 1 GiB, ms", "<= 15000", "cluster", "fetch by a new node, ms", "varved"),
    ("move of slots, MB per second", ">= 50", "shards", "values of 1000 bytes",
     "MB per second, from start to end"),
    ("wait of a write for a move, ms", "<= 2000", "shards", "values of 1000 bytes",
     "longest wait of a write, ms"),
]

# The rows of the table in README.md: title, benchmark and row.
SHOWN = [
    ("durable PUTs per second, 32 connections", "http", "put, 32"),
    ("GETs per second, 32 connections", "http", "get json, 32"),
    ("library: put a random key, not synced", "engine", "fillrandom"),
    ("library: get a random key", "engine", "readrandom"),
    ("library: seek to a random key", "engine", "seekrandom"),
]
STORES = {"http": {"varved": "", "webdis": "Redis behind webdis ", "etcd": "etcd "},
          "engine": {"varve": "", "LevelDB": "LevelDB ", "RocksDB": "RocksDB "}}


def section(page, name):
    return re.search(rf"<!-- {name} -->\n(.*?)<!-- end -->", page, re.S)


def replace(page, match, text):
    return page[:match.start(1)] + text + page[match.end(1):]


def figure(page, name, row, column):
    """The median in a cell; None if there is no such cell."""
    for table in re.findall(r"(?:^\|.*\n)+", section(page, name)[1], re.M):
        heads, *lines = ([cell.strip() for cell in line[1:-1].split("|")]
                         for line in table.splitlines())
        for cells in lines:
            if cells[0] == row and column in heads and cells[heads.index(column)]:
                return float(cells[heads.index(column)].split()[0].replace(",", ""))
    return None


def goals(page):
    yield "| what | goal | result | |\n|---|---|---|---|\n"
    for what, goal, *place in GOALS:
        sign, bound = goal.split()
        value = figure(page, *place)
        limit = f"at {'least' if sign == '>=' else 'most'} {float(bound):,g}"
        if value is None:
            yield f"| {what} | {limit} | | not measured |\n"
        else:
            is_reached = value >= float(bound) if sign == ">=" else value <= float(bound)
            yield f"| {what} | {limit} | {value:,g} | {'reached' if is_reached else 'missed'} |\n"


def shown(page):
    for title, name, row in SHOWN:
        own, *others = (
            label + (f"{round(value, -2):,.0f}" if name == "http" else f"{value:.1f} us")
            for column, label in STORES[name].items()
            for value in [figure(page, name, row, column)])
        yield f"| {title} | {own} | {', '.join(others)} |\n"


def measured(command, path):
    commit = subprocess.run(["git", "rev-parse", "--short", "HEAD"], cwd=HERE, check=True,
                            capture_output=True, text=True).stdout.strip()
    output = re.sub(r"(?m)^Installing:.*\n", "", pathlib.Path(path).read_text(encoding="utf-8"))
    return f"`{command}`\non {commit}, {datetime.date.today()}.\n\n{output.strip()}\n"


def main(name=None, *run):
    results, readme = HERE / "RESULTS.md", HERE.parents[1] / "README.md"
    page, front = results.read_text(encoding="utf-8"), readme.read_text(encoding="utf-8")
    if name:
        page = replace(page, section(page, name), measured(*run))
    page = replace(page, section(page, "goals"), "".join(goals(page)))
    results.write_text(page, encoding="utf-8")
    front = replace(front, picture.TABLE.search(front), "".join(shown(page)))
    readme.write_text(front, encoding="utf-8")
    (HERE / "figures.svg").write_text(picture.draw(picture.read_rows(front)) + "\n",
                                      encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
