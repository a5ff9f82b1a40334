#!/bin/sh
# Runs three of the scenarios at full size, where varve has exactly its default settings: a log with
# retention, a cache, and overwrites. README.md shows their disk use and bytes written.
#
#   sh tests/bench/wear.sh
#
# Takes half an hour, and 10 GB of disk.
MEMTABLE=64M exec sh "$(dirname "$0")/scenarios.sh" retention cache overwrites
