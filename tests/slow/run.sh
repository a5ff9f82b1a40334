#!/bin/sh
# Runs the scripts that are too slow for tests/run.sh, or need more than it installs: all of
# long, scale, system, clients and soak, one after the other. That takes hours, and some need root.
#
#   tests/slow/run.sh [--list] [FOLDER|FOLDER/NAME...]     for example: scale long/moves
#
# Prints a line for each script with its seconds and its result. The complete output is in
# build-log/slow/. Exits 1 if any failed. A script that has not ended after LIMIT_S (7200) seconds
# is stopped and counts as failed. --list only prints what would run.
set -u
tests=$(cd "$(dirname "$0")" && pwd) || exit 1
logs=${BUILD_DIR:-$tests/../..}/build-log/slow
cd "$tests" || exit 1

lists=
if [ "${1-}" = --list ]; then
    lists=yes
    shift
fi
[ $# -gt 0 ] || set -- scale clients long system soak

# Each script has a title for tests/support/script.sh. The other files are read by scripts.
scripts=
for name; do
    found=$(grep -ls '^title=' "${name%/}"/*.sh "${name%.sh}.sh")
    if [ -z "$found" ]; then
        echo "tests/slow/run.sh: there is no script or folder of scripts called $name" >&2
        exit 2
    fi
    scripts="$scripts $found"
done
if [ -n "$lists" ]; then
    # shellcheck disable=SC2086 # a list of names
    printf '%s\n' $scripts
    exit
fi

mkdir -p "$logs" || exit 1
passed=0 failed=0 running=
trap '[ -z "$running" ] || kill "$running"; exit 130' INT TERM

for script in $scripts; do
    log=$logs/$(echo "${script%.sh}" | tr / -).log
    begin=$(date +%s)
    # In the background, because timeout has a process group of its own, which Ctrl-C misses.
    timeout -k 60 "${LIMIT_S:-7200}" sh "$tests/$script" </dev/null >"$log" 2>&1 &
    running=$!
    wait "$running"
    status=$? running=

    if [ $status -eq 0 ]; then
        passed=$((passed + 1))
        result=$(grep '^SHOWN ' "$log" | tail -n 1)
    else
        failed=$((failed + 1))
        result=$(grep '^NOT SHOWN ' "$log" | tail -n 1)
        result="${result:-NOT SHOWN: exit status $status}; see $log"
    fi
    printf '%-30s %5d s  %s\n' "${script%.sh}" $(($(date +%s) - begin)) "$result"
done

echo "$passed passed, $failed failed"
[ $failed -eq 0 ]
