"""Runs tests of Redis against a server and compares their failures with tests/slow/README.md.

Usage: suite.py SOURCE PORT. SOURCE is a copy of Redis's source, which is changed.
"""

import collections
import fnmatch
import os
import pathlib
import re
import subprocess
import sys

UNITS = ("unit/type/string", "unit/type/incr", "unit/expire", "unit/scan", "unit/multi")
PAGE = pathlib.Path(__file__).parents[4] / "tests/slow/README.md"
HEADING = "## Redis compatibility tests"
# The tests stay as they are. Their harness must not delete Lua functions, and must not pass the
# open transaction of a failed test on to the next one.
EDITS = (
    ("server.tcl", "r function flush", ""),
    ("test.tcl", "incr ::num_failed", "incr ::num_failed; reconnect"),
)


def read_table():
    """Returns (missing commands, patterns for the names of tests that may fail)."""
    section = PAGE.read_text(encoding="utf-8").split(HEADING)[1].split("\n## ")[0]
    cells = " ".join(re.findall(r"(?m)^\|[^|]*\|([^|]*)\|$", section))
    return re.findall(r"`([A-Z]+)`", cells), re.findall(r'"([^"]+)"', cells)


def run(source, port, unit):
    """Returns a list of (verdict, name of the test, message)."""
    output = subprocess.run(
        [
            "tclsh",
            "tests/test_helper.tcl",
            "--host",
            "127.0.0.1",
            "--port",
            port,
            "--single",
            unit,
            "--clients",
            "1",
            "--singledb",
            "--durable",
            "--ignore-encoding",
            "--ignore-digest",
            "--timeout",
            "120",
            "--tags",
            "-needs:debug -needs:repl -needs:config-maxmemory",
        ],
        cwd=source,
        env=os.environ | {"TERM": "dumb"},
        stdout=subprocess.PIPE,
        text=True,
        errors="replace",
        check=False,
    ).stdout
    if "[1/1 done]" not in output:
        sys.exit("%s\n%s did not end" % (output, unit))
    return re.findall(r"(?ms)^\[(ok|err|ignore)\]: ([^\n]*)(.*?)(?=^\[)", output)


def is_explained(title, message, commands, patterns):
    name, found, _ = title.rpartition(" in tests/")
    if not found:
        return False  # a failure between tests, which skips the rest of them
    unknown = re.search(r"ERR unknown command '(\w+)'", message)
    return (unknown and unknown[1].upper() in commands) or any(
        fnmatch.fnmatchcase(name, pattern.replace("…", "*")) for pattern in patterns
    )


def describe(counts):
    return ", ".join(
        "%d %s" % (counts[word], word) for word in ("passed", "explained", "unexplained", "skipped")
    )


def main(source, port):
    for name, old, new in EDITS:
        path = pathlib.Path(source, "tests/support", name)
        path.write_text(path.read_text(encoding="utf-8").replace(old, new), encoding="utf-8")
    table, total = read_table(), collections.Counter()
    for unit in UNITS:
        counts = collections.Counter()
        for verdict, title, message in run(source, port, unit):
            if verdict != "err":
                counts["passed" if verdict == "ok" else "skipped"] += 1
            elif is_explained(title, message, *table):
                counts["explained"] += 1
            else:
                counts["unexplained"] += 1
                print(title, *message.strip().splitlines()[:2], sep="\n    ")
        print("%s: %s" % (unit, describe(counts)))
        if not counts["passed"]:
            return 1
        total += counts
    print(describe(total))
    return 1 if total["unexplained"] else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
