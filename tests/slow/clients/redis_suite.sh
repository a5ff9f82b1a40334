#!/bin/sh
# Runs Redis's own tests of strings, counters, expiry, scans and transactions against varved. Each
# test passes, or a table in tests/slow/README.md says why it does not. The tests are taken from
# Debian's source package of Redis 7.0; REDIS_SOURCE names a directory that has them already.
title="the tests of Redis"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

resp_port=$((port + 1))

# apt with its own sources and lists, so that those of the system stay as they are.
own_apt() {
    apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=- \
        -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)" \
        "$@"
}

fetch_source() (
    mkdir -p "$work/apt/lists/partial" && cd "$work/apt" || exit
    # shellcheck disable=SC2016 # a variable of apt
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
    echo "deb-src $mirror bookworm main" >sources.list
    own_apt update && own_apt source --download-only redis &&
        tar -xf redis_*.orig.tar.* --strip-components=1 -C ../redis
)

prepare
install_packages tcl || fail "Tcl cannot be installed"
mkdir "$work/redis"
if [ -n "${REDIS_SOURCE:-}" ]; then
    cp -R "$REDIS_SOURCE/tests" "$work/redis"
else
    fetch_source
fi || fail "no source of Redis"

export VARVE_RESP_LISTEN=127.0.0.1:$resp_port
start_varved
python3 -B "$root/tests/slow/clients/redis/suite.py" "$work/redis" $resp_port >"$work/suite.log"
passed=$?
cat "$work/suite.log"
[ $passed = 0 ] || fail "unexplained differences"
stop_varved
shown "$(tail -n 1 "$work/suite.log")"
