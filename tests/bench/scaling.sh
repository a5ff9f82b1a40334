#!/bin/sh
# Checks that ten times the work takes at most 20 times the CPU time, in the server and the clients.
#
#   sh tests/bench/scaling.sh [WORD...]
#
# Words select the rows whose names contain one of them. scaling.py does the work. Installs Debian's
# Node.js and httptools if necessary. Prints a Markdown table. Takes about four minutes.
title="scaling"
. "$(dirname "$0")/../support/script.sh"
. "$root/config/packaging/dependencies.sh"

prepare
install_packages nodejs python3-httptools || fail "the clients cannot be installed"
TMPDIR=$(realpath "$work") /usr/bin/python3 "$root/tests/bench/scaling.py" "$@" || fail "see above"
