#!/bin/sh
# Runs three of the scenarios at full size, where varve has exactly its default settings: a log with
# retention, a cache, and overwrites.
#
#   sh tests/bench/wear.sh
#
# Takes 25 minutes, and needs some GB of disk.
MEMTABLE=64M exec sh "$(dirname "$0")/scenarios.sh" retention cache overwrites
