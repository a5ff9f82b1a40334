#!/bin/sh
# The commands of containers.md work on a real Kubernetes, while clients write: the start, a rolling
# restart, evictions in turn, the recovery of the first pod, a renewed certificate and token file,
# and a continuous backup with its restore. No acknowledged write is lost, and outside the restore
# no pause is longer than an election.
#
#   SHOW_KUBECONFIG=FILE [SHOW_IMAGE=varve] tests/slow/system/kubernetes.sh
#
# It uses only the current context of that file, never the one that kubectl would take. There it
# creates a namespace, and deletes that at the end. The cluster must have the image, and provide
# nine volumes. Its pods must reach this machine, which stands in for S3. weekly.yml makes such a
# cluster with kind. It takes about ten minutes.
title="the guide on a real Kubernetes"
. "$(dirname "$0")/../../support/script.sh"

[ -f "${SHOW_KUBECONFIG:-}" ] || fail "SHOW_KUBECONFIG must name the file of a cluster for tests"
command -v kubectl >/dev/null || fail "no kubectl"
work=$(mktemp -d) || fail "no folder to work in"
result=$(python3 -B "$root/tests/slow/system/kubernetes.py" "$SHOW_KUBECONFIG" \
    "${SHOW_IMAGE:-varve}" "$work") || fail "see above"
shown "$result"
