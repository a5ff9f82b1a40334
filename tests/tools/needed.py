#!/usr/bin/python3
"""Prints the files that `meson test` needs, relative to the build directory, for ninja to build.

Usage: needed.py DIRECTORY [OPTION...]

The options select tests, as in `meson test`. Meson could build them itself, but not without running
the tests, and version 1.7 builds all tests, whichever suites are selected.
"""

import json
import os
import re
import subprocess
import sys


def meson(*arguments):
    return subprocess.check_output(["meson", *arguments], text=True)


def main(directory, *options):
    root = os.path.realpath(directory)

    # Each line ends with a test's name, after its project and suites.
    listed = meson("test", "-C", root, "--list", "--no-rebuild", *options)
    names = set(re.findall(r"[^\s:]+$", listed, re.M))

    tests = json.loads(meson("introspect", "--tests", root))
    depends = {target for test in tests if test["name"] in names for target in test["depends"]}
    for target in json.loads(meson("introspect", "--targets", root)):
        if target["id"] in depends:
            for name in target["filename"]:
                print(os.path.relpath(name, root))


if __name__ == "__main__":
    main(*sys.argv[1:])
