#!/bin/sh
# OpenTofu, Gradle, Bazel and nix keep their data under /raw/, with the settings of
# api/guides/recipes.md, without and with tokens: second builds are hits, bytes are equal, and a
# lock keeps a second apply out. ccache, curl, wget and rclone are in the suite:
# tests/clients/test_recipes.py.
#
#   sh tests/slow/clients/raw_clients.sh [tofu|gradle|bazel|nix]...
#
# Takes the programs from PATH; without arguments, all that it finds there. Debian has nix
# (nix-bin), conda-forge the others (opentofu, gradle, bazel=6). Later versions of Bazel download
# modules even for an empty project.
title="clients of /raw/"
. "$(dirname "$0")/../../support/script.sh"

if [ $# = 0 ]; then
    for program in tofu gradle bazel nix; do
        if command -v $program >/dev/null; then
            set -- "$@" $program
        else
            echo "$program is not installed"
        fi
    done
fi
[ $# -gt 0 ] || fail "none of the programs is installed"

prepare
for program; do
    python3 -B "$root/tests/slow/clients/raw_clients.py" \
        "Open.test_$program" "WithTokens.test_$program" || fail "$program"
done
shown "$*"
