#!/usr/bin/python3
"""Counts what `meson test` ran, test case by test case.

Usage: count.py NAME BUILD_DIRECTORY

Reads the newest log that meson has left. Programs that print how many cases they ran (Check, pytest
and unittest do) count with that number, all others as one case. Prints why cases were skipped, the
slowest programs, the end of the output of each failed program, and finally
`NAME: N passed, N failed, N skipped`. NAME may be empty.
Exits 1 if anything failed or nothing ran.
"""

import collections
import glob
import json
import os
import re
import sys

OUTPUT_LINES = 200  # of a program that has failed
SLOWEST = 8  # so many programs are listed with their times

CHECK = re.compile(r"^\d+%: Checks: (\d+), Failures: (\d+), Errors: (\d+)$", re.M)
PYTEST = re.compile(r"^=+ (\d+ \w+.*) in [\d.]+s.* =+$", re.M)
SKIPPED = re.compile(r"^SKIPPED \[(\d+)\] \S+: (.*)$", re.M)
UNITTEST = re.compile(r"^Ran (\d+) tests? in .*\n\n(OK|FAILED)(?: \((.*)\))?$", re.M)


def count_cases(output):
    """The (passed, failed, skipped) counts that the program printed; all 0 if none."""
    passed = failed = skipped = 0
    for match in CHECK.finditer(output):
        checks, failures, errors = map(int, match.groups())
        skipped = len(SKIPPED.findall(output))  # Check takes them for passed; see suite_require
        passed += checks - failures - errors - skipped
        failed += failures + errors
    for match in PYTEST.finditer(output):
        details = {what: int(n) for n, what in re.findall(r"(\d+) (\w+)", match[1])}
        passed += details.get("passed", 0)
        failed += sum(details.get(what, 0) for what in ("failed", "error", "errors"))
        skipped += details.get("skipped", 0)
    for match in UNITTEST.finditer(output):
        details = {what: int(n) for what, n in re.findall(r"(\w[\w ]*)=(\d+)", match[3] or "")}
        bad = sum(details.get(what, 0) for what in ("failures", "errors", "unexpected successes"))
        skip = details.get("skipped", 0)
        passed += max(int(match[1]) - bad - skip, 0)
        failed += bad
        skipped += skip
    return passed, failed, skipped


def count_test(result, output):
    """The same for one entry of meson's log. Meson's result overrides the program's counts."""
    passed, failed, skipped = count_cases(output)
    if result == "SKIP":
        return 0, 0, max(skipped, 1)
    if result not in ("OK", "EXPECTEDFAIL"):
        return passed, max(failed, 1), skipped
    if passed + failed + skipped == 0:
        passed = 1
    return passed, failed, skipped


def read_log(directory):
    """The entries of the newest log, one for each test. Each test setup has a log of its own."""
    paths = glob.glob(os.path.join(glob.escape(directory), "meson-logs", "testlog*.json"))
    if not paths:
        return []
    with open(max(paths, key=os.path.getmtime), encoding="utf-8") as file:
        return [json.loads(line) for line in file]


def output_of(test):
    return (test.get("stderr") or "") + "\n" + (test.get("stdout") or "")


def print_overview(tests):
    reasons = collections.Counter()
    for test in tests:
        for count, reason in SKIPPED.findall(output_of(test)):
            reasons[reason] += int(count)
    for reason, count in reasons.most_common():
        print(f"skipped {count}: {reason}")

    slowest = sorted(tests, key=lambda test: -test["duration"])[:SLOWEST]
    print("slowest:", ", ".join(f"{t['name'].split()[-1]} {t['duration']:.0f} s" for t in slowest))


def main(arguments):
    name, directory = arguments
    tests = read_log(directory)
    print_overview(tests)

    total = [0, 0, 0]
    for test in tests:
        counts = count_test(test["result"], output_of(test))
        total = [a + b for a, b in zip(total, counts)]
        if counts[1] != 0:
            lines = output_of(test).strip().split("\n")[-OUTPUT_LINES:]
            print("\n".join("    " + line for line in lines))
            print(f"{test['name']}: {test['result']}, status {test.get('returncode')}")
    if not tests:
        total[1] = 1
        print("no test ran")

    label = name + ": " if name else ""
    print(f"{label}{total[0]} passed, {total[1]} failed, {total[2]} skipped")
    return 1 if total[1] else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
