#!/bin/sh
# An EventSource in Chromium follows GET /changes across restarts of varved, directly and behind
# nginx, and misses nothing. Installs Debian's packages of both if necessary. CHROMIUM names another
# browser program.
title="EventSource"
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

prepare
PATH=$PATH:/usr/sbin
command -v "${CHROMIUM:-chromium}" >/dev/null || install_packages chromium ||
    fail "Chromium cannot be installed"
command -v nginx >/dev/null || install_packages nginx-light || fail "nginx cannot be installed"

python3 -B "$root/tests/slow/clients/event_source.py" || fail "see above"
shown "Chromium got each commit once and in order across SIGTERM and SIGKILL, also behind nginx"
