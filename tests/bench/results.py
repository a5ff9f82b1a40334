"""Puts the output of a benchmark into RESULTS.md, between <!-- NAME --> and <!-- end -->. Its
secondary tables go between the same markers in secondary.txt. Then derives the table in README.md
and the picture from the tables in RESULTS.md.

    results.py [NAME COMMAND FILE]
"""

import datetime
import pathlib
import re
import subprocess
import sys

import picture

HERE = pathlib.Path(__file__).resolve().parent

# The rows of the table of speeds in README.md: title, benchmark and row.
SHOWN = [
    ("HTTP: durable PUTs per second", "http", "put, 32"),
    ("HTTP: GETs per second", "http", "get json, 32"),
    ("cluster of three: durable PUTs per second", "cluster", "put, 32 clients"),
    ("library: put a random key, not synced", "engine", "fillrandom"),
    ("library: get a random key", "engine", "readrandom"),
    ("library: seek to a random key", "engine", "seekrandom"),
    ("library: get a random key, data beyond the cache", "engine", "readrandom, beyond the cache"),
    ("library: get 100 random keys, data not in memory", "cold", "batch of 100 gets"),
    ("a disk of 125 MB/s: p99 of durable PUTs of 4 KB during a backup", "latency", "slow, backup"),
]
# For each benchmark, its columns in RESULTS.md and their labels in README.md. varve's comes first.
STORES = {
    "http": {"varved": "", "webdis": "Redis behind webdis ", "etcd": "etcd's JSON gateway "},
    "cluster": {"varved": "", "etcd": "three etcds by gRPC "},
    "engine": {"varve": "", "LevelDB": "LevelDB ", "RocksDB": "RocksDB "},
    "latency": {"varve": "", "Redis": "Redis ", "etcd": "etcd's JSON gateway "},
    "cold": {"varve": "", "LevelDB": "LevelDB ", "RocksDB": "RocksDB "},
}
# A table goes into secondary.txt if its caption starts with one of these.
SECONDARY_CAPTIONS = (
    "CPU time of ",
    "Seconds of CPU time",
    "99th percentile",
    "The 99.9th percentile",
    "KB that one operation reads",
    "Requests over HTTP that were refused",
    "Successful requests for each sync",
    "How long the background work takes",
    "PUT rate as a percentage",
)


def section(page, name):
    return re.search(rf"<!-- {name} -->\n(.*?)<!-- end -->", page, re.S)


def replace(page, match, text):
    return page[: match.start(1)] + text + page[match.end(1) :]


def figure(page, name, row, column):
    """The median in the first such cell of a benchmark's tables; None if there is none."""
    for table in re.findall(r"(?:^\|.*\n)+", section(page, name)[1], re.M):
        heads, *lines = (
            [cell.strip() for cell in line[1:-1].split("|")] for line in table.splitlines()
        )
        for cells in lines:
            if cells[0] == row and column in heads and cells[heads.index(column)]:
                return float(cells[heads.index(column)].split()[0].replace(",", ""))
    return None


def speed_text(name, value):
    """Formats a figure of a benchmark: a time, or a rate for the throughput of servers."""
    if name == "engine":
        return f"{value:.1f} us"
    if name == "latency":
        return f"{value:,.0f} ms"
    if name == "cold":
        return f"{round(value, -1):,.0f} us"
    return f"{round(value, -2):,.0f}"


def speed_rows(page):
    for title, name, row in SHOWN:
        own, *others = (
            label + speed_text(name, figure(page, name, row, column))
            for column, label in STORES[name].items()
        )
        yield f"| {title} | {own} | {', '.join(others)} |\n"


def split_tables(output):
    """Splits a benchmark's output into its primary and secondary paragraphs. A table is one
    paragraph, and its caption is the preceding one."""
    primary, secondary = [], []
    paragraphs = iter(re.split(r"\n{2,}", output.strip()))
    for paragraph in paragraphs:
        if paragraph.startswith(SECONDARY_CAPTIONS):
            secondary += [paragraph, next(paragraphs)]
        else:
            primary.append(paragraph)
    return primary, secondary


def provenance(command):
    commit = subprocess.run(
        ["git", "rev-parse", "--short", "HEAD"],
        cwd=HERE,
        check=True,
        capture_output=True,
        text=True,
    ).stdout.strip()
    return f"`{command}`\non {commit}, {datetime.date.today()}."


def record(name, command, path):
    """Replaces the benchmark's section in both files. Exits without changing either if the output
    doesn't match their sections, so that no table is lost or left stale."""
    output = re.sub(r"(?m)^Installing:.*\n", "", pathlib.Path(path).read_text(encoding="utf-8"))
    heading = provenance(command)
    pages = {}
    for file, paragraphs in zip(("RESULTS.md", "secondary.txt"), split_tables(output)):
        page = (HERE / file).read_text(encoding="utf-8")
        match = section(page, name)
        if paragraphs and not match:
            sys.exit(f"{file} has no <!-- {name} --> section; add one")
        if match and not paragraphs:
            sys.exit(f"{name} printed no table for {file}; check SECONDARY_CAPTIONS in results.py")
        if match:
            pages[file] = replace(page, match, "\n\n".join([heading, *paragraphs]) + "\n")
    for file, page in pages.items():
        (HERE / file).write_text(page, encoding="utf-8")


def main(name=None, *run):
    if name:
        record(name, *run)
    results, readme = HERE / "RESULTS.md", HERE.parents[1] / "README.md"
    page, front = results.read_text(encoding="utf-8"), readme.read_text(encoding="utf-8")
    front = replace(front, picture.TABLE.search(front), "".join(speed_rows(page)))
    readme.write_text(front, encoding="utf-8")
    (HERE / "figures.svg").write_text(
        picture.draw(picture.read_rows(front)) + "\n", encoding="utf-8"
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
