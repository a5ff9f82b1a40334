#!/bin/sh
# The client keeps every byte. Export and import are each other's inverse, with any bytes as keys
# and with expiry; values of 0 to 16 MiB pass through pipes unchanged; every exit code occurs; and
# no key or value controls a real terminal.
#
#   tests/slow/scale/cli_bytes.sh [KEYS]     default: 1000000
title="the client"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

install_packages tmux || fail "no tmux"
prepare
export KEYS="${1:-1000000}" VARVE="$build/src/programs/varve"
for tests in slow/scale/cli_bytes.py cli/test_cli_outcomes.py::ExitStatuses \
    cli/test_cli_outcomes.py::Retries; do
    TMPDIR=$work run_pytest "$tests" || fail "see above"
done
shown "$KEYS keys there and back, values of 0 to 16 MiB, exit codes 0 to 7, a terminal"
