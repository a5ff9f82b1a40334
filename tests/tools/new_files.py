#!/usr/bin/python3
"""Runs the checks that apply only to new files, which are all that exempt_files.txt doesn't list.

Usage: new_files.py bugprone BUILD FILE...   clang-tidy's bugprone checks, with BUILD's flags
       new_files.py tsc PROGRAM FILE...      TypeScript's check of JavaScript for a browser

Run it at the top of the source tree, with paths relative to that. It skips each FILE that is
exempt, prints the findings in the others, and exits 1 if there are any.
"""

import concurrent.futures
import os
import pathlib
import re
import subprocess
import sys

HERE = pathlib.Path(__file__).resolve().parent
TSC_FLAGS = (
    "--checkJs --strict --noEmit --pretty false --target es2026 --module esnext --lib es2026,dom"
)


def parse_exempt(text):
    """Returns the set of paths that a text in the format of exempt_files.txt lists."""
    paths = set()
    for folder, names in re.findall(r"(?m)^([^#\s:]+):(.*)", text):
        for name in re.sub(r"(\S+)\.\[ch\]", r"\1.c \1.h", names).split():
            paths.add(f"{folder}/{name}")
    return paths


def run(command):
    return subprocess.run(
        command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
    )


def check_bugprone(build, paths):
    """Returns the findings. Each file is checked by itself, even a header, and findings in the
    files that it includes are ignored. If the build doesn't compile a file, clang-tidy borrows the
    flags of the most similar one."""
    command = ["clang-tidy-19", "--quiet", "-p", build, f"--config-file={HERE}/bugprone.yaml"]
    with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
        results = pool.map(lambda path: run([*command, path]), paths)
    return [done.stdout for done in results if done.returncode != 0]


def check_types(tsc, paths, exempt):
    """Returns the findings. tsc also checks the imported files, so this drops the errors in those
    that are exempt."""
    done = run([tsc, *TSC_FLAGS.split(), *paths])
    errors = re.findall(r"(?m)^\S.*\n?(?: .*\n?)*", done.stdout)  # details are indented
    if done.returncode != 0 and not errors:
        return [f"tsc exited with status {done.returncode}\n"]
    return [error for error in errors if error.partition("(")[0] not in exempt]


def main(arguments):
    if len(arguments) < 2 or arguments[0] not in ("bugprone", "tsc"):
        sys.exit(__doc__)
    check, location, *paths = arguments
    exempt = parse_exempt((HERE / "exempt_files.txt").read_text())
    new = sorted({os.path.normpath(path) for path in paths} - exempt)
    if not new:
        return 0
    findings = (
        check_types(location, new, exempt) if check == "tsc" else check_bugprone(location, new)
    )
    print("".join(findings), end="")
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
