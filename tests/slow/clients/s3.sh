#!/bin/sh
# The restores of long/offsite.sh, encrypted, from a real S3 server that checks signatures. At
# times the link to it is slow, cuts connections and responds with 503.
#
#   sh tests/slow/clients/s3.sh [RESTORES [SEED]]
#
# It needs etcd, and MinIO or else rclone 1.65 or later. conda-forge has minio-server and rclone.
title="backups in S3"
. "$(dirname "$0")/../../support/script.sh"

command -v etcd >/dev/null || fail "etcd is not installed"
server=minio
if ! command -v minio >/dev/null; then
    server=rclone
    rclone serve s3 --help 2>&1 | grep -q auth-key || fail "it needs minio or rclone serve s3"
fi
prepare
log=$build/s3.log
seed=${2:-$(new_seed)}
OFFSITE_S3=$server OFFSITE_RESTORES=${1:-50} VARVE_SEED=$seed \
    run_pytest cli/test_offsite_model.py >"$log" 2>&1 ||
    fail "the details are in $log"
shown "$(grep -om1 'seed [0-9]*' "$log"): $(grep -o '[0-9]* restores.*' "$log" | paste -sd ';')"
