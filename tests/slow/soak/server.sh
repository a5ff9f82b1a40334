#!/bin/sh
# A single server can be left alone. Takes 65 minutes and 5 GB of disk, and needs etcd in PATH.
title="an hour of a single server"
. "$(dirname "$0")/soak.sh"

soak server
