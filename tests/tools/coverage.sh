#!/bin/sh
# Prints which share of the lines in src the tests have executed, for each folder and in all.
#
#   tests/tools/coverage.sh BUILD_DIRECTORY
#
# The directory must be set up with -Db_coverage=true. Its folder `coverage` gets that table as
# summary.txt, and pages that show each line.
set -eu
top=$(cd "$(dirname "$0")/../.." && pwd)
build=$(cd "$1" && pwd)
report=$build/coverage
mkdir -p "$report"

gcovr --root "$top" --filter "$top/src/" --object-directory "$build" "$build/src" \
    --csv "$report/files.csv" --html-details "$report/index.html"

# A row has the file's name, its lines, and those that were executed.
LC_ALL=C sort "$report/files.csv" | awk -F , -v pages="$report/index.html" '
    function show(name) {
        printf "%-14s %6d of %6d lines  %5.1f %%\n", name, executed[name], lines[name],
            100 * executed[name] / lines[name]
    }
    $1 ~ /^src\// && $2 > 0 {
        split($1, parts, "/")
        folder = "src/" parts[2]
        if (!(folder in lines))
            folders[++count] = folder
        lines[folder] += $2; executed[folder] += $3
        lines["src"] += $2; executed["src"] += $3
    }
    END {
        if (count == 0)
            exit 1
        for (i = 1; i <= count; i++)
            show(folders[i])
        show("src")
        print "each line: " pages
    }' >"$report/summary.txt"
cat "$report/summary.txt"
