#!/bin/sh
# A cluster of three can be left alone. Takes 65 minutes and 10 GB of disk, and needs etcd in PATH.
title="an hour of a cluster"
. "$(dirname "$0")/soak.sh"

soak cluster
