#!/bin/sh
# Makes the files of a release from the commit that is checked out: the source archive, the Debian
# packages and the portable archive, which are built from those sources, and SHA256SUMS.
#
#   config/packaging/release.sh [--source] [FOLDER]
#
# They are put into FOLDER, by default ./release. --source builds nothing. The packages are for the
# system that this runs on, and what is missing to build them is installed. To add those of another
# release of Debian or another architecture, run it there with the same FOLDER. Of an architecture's
# portable archives, the last one stays.
#
# The same commit always gives the same source archive, so anybody can check a published one.
set -eu
top=$(cd "$(dirname "$0")/../.." && pwd)

fail() {
    echo "config/packaging/release.sh: $*" >&2
    exit 1
}

has_packages=true
if [ "${1-}" = --source ]; then
    has_packages=false
    shift
fi
case $#:${1-} in
0: | 1:[!-]*) folder=${1:-release} ;;
*) fail "usage: config/packaging/release.sh [--source] [FOLDER]" ;;
esac

# A file that is not committed would be tested, but not released.
[ -e "$top/.git" ] || fail "this needs a checkout of git; config/packaging/package.sh does not"
changes=$(git -C "$top" status --porcelain --untracked-files=normal)
[ -z "$changes" ] || fail "commit or remove these changes first:
$changes"

name=varve-$(sed -n "s/^  version: '\(.*\)',$/\1/p" "$top/meson.build")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM HUP
mkdir "$work/files"

# git gives all files the time of the commit, and gzip -n adds no time of its own.
archive=$work/files/$name.tar.gz
git -C "$top" -c tar.umask=022 archive --prefix="$name/" --output="$work/$name.tar" HEAD
gzip -9 -n <"$work/$name.tar" >"$archive"

if [ -d "$folder" ] && [ -n "$(ls -A "$folder")" ] && ! cmp -s "$archive" "$folder/$name.tar.gz"
then
    fail "$folder has files that are not of this commit; remove it, or name another folder"
fi

if "$has_packages"; then
    tar -C "$work" -xf "$archive"
    sh "$work/$name/config/packaging/package.sh" "$work/files"
    sh "$work/$name/config/packaging/archive.sh" "$work/files"
fi

mkdir -p "$folder"
mv "$work"/files/* "$folder"
cd "$folder"
rm -f SHA256SUMS
sha256sum -- * >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" .
cat SHA256SUMS
