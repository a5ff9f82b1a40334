#!/bin/sh
# The instructions and system calls of each kind of request, and its processor time.
#
#   sh tests/bench/cost.sh [--beside PROGRAM] [WORD...]
#
# PROGRAM is another build of varved, to compare with. Words select the rows whose names contain
# one. cost.py does the work. Installs Debian's valgrind if necessary. Prints Markdown tables. Takes
# three minutes for each build.
title="cost"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

prepare
install_packages valgrind openssl || fail "valgrind cannot be installed"
TMPDIR=$(realpath "$work")
export TMPDIR

printf 'Counts for one request.\n\n'
python3 "$root/tests/bench/cost.py" "$@" || fail "see above"
printf '\nProcessor time of the server for one request.\n\n'
python3 "$root/tests/bench/cost.py" --time "$@" || fail "see above"
