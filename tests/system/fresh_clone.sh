#!/bin/sh
# Both README commands work in a fresh clone, and curl gets the documented responses.
title="fresh clone"
. "$(dirname "$0")/../lib/script.sh"

work=$(mktemp -d) || fail "no folder to work in"
git clone -q "$root" "$work/varve" || fail "git clone"
python3 "$root/tests/system/quickstart.py" sh "$work/varve/config/quickstart.sh" ||
    fail "the quickstart"
cd "$work/varve" || fail "no clone"
sh tests/run.sh | tee "$work/run.log"
last=$(tail -n 1 "$work/run.log")
echo "$last" | grep -Eq "^[1-9][0-9]* passed, 0 failed, [0-9]+ skipped\$" ||
    fail "tests/run.sh: $last"
shown "quickstart twice with curl's answers, and tests/run.sh: $last"
