#!/bin/sh
# Prints the commit of these sources, for `--version`: its first twelve digits, and "-dirty" if a
# checkout has changes. Sources that are neither a checkout nor an archive give "unknown".
set -u
top=$(cd "$(dirname "$0")/../.." && pwd -P) || exit 1

# `git archive` writes the commit here (see .gitattributes), and so does package.sh.
# shellcheck disable=SC2016 # not for the shell
archived='$Format:%H$'

# The builder may not own the checkout, and must not write to it: `sudo meson install` builds too.
ask_git() {
    git -C "$top" -c safe.directory="$top" --no-optional-locks "$@" 2>/dev/null
}

# Without its own .git, git would report a repository further up.
if [ -e "$top/.git" ] && commit=$(ask_git rev-parse --verify HEAD); then
    [ -z "$(ask_git status --porcelain --untracked-files=no)" ] || commit=$commit-dirty
else
    commit=$archived
fi

case $commit in
'$'*) echo unknown ;;
*) echo "$commit" | sed -E 's/^([0-9a-f]{12})[0-9a-f]*/\1/' ;;
esac
