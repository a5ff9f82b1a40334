#!/usr/bin/python3
"""Runs the commands of config/guides/shards.md on six machines, in the way of cluster.py.

    shards.py [SYSTEM]

A client writes while groups are added and removed. None of its writes may fail, or be lost.
"""

from cluster import Guide, run_apart

BEFORE = {
    # The page adds the group west once more, and later still uses it.
    "Add a group": (
        """start_writer first
                       varve cluster rebalance --empty west
                       varve cluster remove west""",
        "",
    ),
    "Replace a machine of a group": ("varve cluster add https://d.example:7070", ""),
    "Back up a sharded store": ("stop_writer", ""),
    "Troubleshooting": ("check_keys; grep -q before-the-cluster monday.ndjson", ""),
}

if __name__ == "__main__":
    run_apart(Guide("shards-guide", "config/guides/shards.md", BEFORE))
