#!/bin/sh
# The instructions and system calls of each kind of request, or with --time its processor time.
#
#   sh tests/bench/cost.sh [--beside PROGRAM] [--time] [WORD...]
#
# PROGRAM is another build of varved, to compare with. Words select the rows whose names contain
# one. cost.py does the work. Installs Debian's valgrind if necessary. Prints a Markdown table.
# Takes two minutes for each build.
title="cost"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

prepare
install_packages valgrind openssl || fail "valgrind cannot be installed"
TMPDIR=$(realpath "$work") python3 "$root/tests/bench/cost.py" "$@" || fail "see above"
