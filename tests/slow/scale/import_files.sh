#!/bin/sh
# The data files of Debian's packages import with one command each, and equal what Python reads.
# A damaged table is refused, or has all its cells. Large files of CSV and JSON import in 200 MiB.
#
#   tests/slow/scale/import_files.sh [MEGABYTES]     of each large file; default: 2000
title="importing files"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

install_packages ieee-data iso-codes distro-info-data time || fail "packages are missing"
prepare
require_free_disk 8
export MEGABYTES="${1:-2000}" VARVE="$build/src/programs/varve"
TMPDIR=$work run_pytest slow/scale/import_files.py || fail "see above"
shown "14 real files equal what Python reads; $MEGABYTES MB of CSV and of JSON import in 200 MiB"
