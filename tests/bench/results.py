"""Puts the output of a benchmark into RESULTS.md, between <!-- NAME --> and <!-- end -->. Then
derives the table in README.md and the picture from the tables of RESULTS.md.

    results.py [NAME COMMAND FILE]
"""

import datetime
import pathlib
import re
import subprocess
import sys

import picture

HERE = pathlib.Path(__file__).resolve().parent

# The rows of the table in README.md: title, benchmark and row.
SHOWN = [
    ("HTTP: durable PUTs per second", "http", "put, 32"),
    ("HTTP: GETs per second", "http", "get json, 32"),
    ("cluster of three: durable PUTs per second", "cluster", "put, 32 clients"),
    ("library: put a random key, not synced", "engine", "fillrandom"),
    ("library: get a random key", "engine", "readrandom"),
    ("library: seek to a random key", "engine", "seekrandom"),
]
# For each benchmark, its columns in RESULTS.md and their labels in README.md. varve's comes first.
# The library is shown with checksums in software, because Debian's LevelDB has no other kind.
STORES = {
    "http": {"varved": "", "webdis": "Redis behind webdis ", "etcd": "etcd's JSON gateway "},
    "cluster": {"varved": "", "etcd": "three etcds by gRPC "},
    "engine": {"varve, crc in software": "", "LevelDB": "LevelDB ", "RocksDB": "RocksDB "},
}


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


def shown(page):
    for title, name, row in SHOWN:
        own, *others = (
            label + (f"{value:.1f} us" if name == "engine" else f"{round(value, -2):,.0f}")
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
    results.write_text(page, encoding="utf-8")
    front = replace(front, picture.TABLE.search(front), "".join(shown(page)))
    readme.write_text(front, encoding="utf-8")
    (HERE / "figures.svg").write_text(picture.draw(picture.read_rows(front)) + "\n",
                                      encoding="utf-8")


if __name__ == "__main__":
    main(*sys.argv[1:])
