"""Tests the promises of api/ and config/ with third-party tools.

Usage: run.py [MODULE...], by default all modules.

The environment variable VARVED names the daemon's program. Tests whose tool is not installed are
skipped; tests/run.sh checks that all tools are installed. Prints the number of tests at the end.
"""

import os
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path[:0] = [HERE, os.path.join(HERE, "..", "daemon")]

import contract  # noqa: E402

MODULES = ("documents", "collection", "requests", "metrics", "recipes", "clients", "holders",
           "packages", "release")

if __name__ == "__main__":
    sys.exit(contract.main(sys.argv[1:] or MODULES))
