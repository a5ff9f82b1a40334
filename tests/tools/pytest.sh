#!/bin/sh
# Runs pytest for Meson, with these arguments. The first python3 in PATH may be a private one that
# has no pytest, so the system's is tried too. If neither has it, the test is skipped.
for python in python3 /usr/bin/python3; do
    if "$python" -c 'from pytest import version_tuple' 2>/dev/null; then # new in pytest 7
        exec "$python" -m pytest "$@"
    fi
done

echo "SKIPPED [1] python: needs pytest 7 or later"
[ "${VARVE_REQUIRE_ALL:-}" = 1 ] && exit 1
exit 77 # Meson's status for a skipped test
