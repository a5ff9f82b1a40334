#!/bin/sh
# The README's commands work as they are pasted, for a user with sudo on a new Debian system: the
# quickstart, curl, the installation of both clients, and their examples.
#
#   tests/slow/system/readme.sh [RELEASE...]     default: bookworm and trixie
#
# Each system takes about five minutes. packages.sh tests what "Install it" builds.
title="README"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"

# blocks_of LANGUAGES: prints the README's blocks in these languages, up to "Install it", without
# the commands that run Docker and the tests. Only the server's address is changed.
blocks_of() {
    sed -En -e '/^## Install it/q' -e "/^\`\`\`($1)\$/,/^\`\`\`\$/{/^\`\`\`/!p}" \
        "$clone/README.md" |
        sed -e '/^docker /d' -e '\|^sh tests/run.sh$|d' -e "s/127.0.0.1:7070/$address/"
}

# visit COMMANDS: runs them as the user, in the repository's folder, and prints their output.
visit() {
    as visitor DEBIAN_FRONTEND=noninteractive VARVE_LISTEN="$address" \
        sh -ec "cd $varve; $1" </dev/null 2>&1
}

# expect_output TEXT COMMANDS
expect_output() {
    said=$(visit "$2") && echo "$said" | grep -qF "$1" ||
        fail "$release: $(echo "$said" | tail -20)"
}

[ $# -gt 0 ] || set -- bookworm trixie
for release; do
    start_system "$release" readme
    install sudo
    chroot "$system" useradd visitor && chroot "$system" chown -R visitor: $varve || fail "useradd"
    echo "visitor ALL=(ALL) NOPASSWD: ALL" >"$system/etc/sudoers.d/visitor"
    blocks_of python >"$system$varve/example.py"
    blocks_of js >"$system$varve/example.mjs"

    # The first command serves until it is stopped, so it gets a terminal of its own.
    visit "echo \$\$ >/tmp/pid; exec $(blocks_of sh | head -1)" >"$layer/quickstart" &
    quickstart=$!
    until curl -sf "http://$address/health" >/dev/null; do
        kill -0 $quickstart || fail "$release: $(tail -20 "$layer/quickstart")"
        sleep 1
    done
    daemon=$(cat "$system/tmp/pid") # a failure kills it

    expect_output '{"status":"ok"}' "$(blocks_of 'sh|shell' | tail -n +2)"
    expect_output "$(blocks_of text | tail -1)" ".venv/bin/python example.py"
    expect_output "example/user/1 Ada" "node example.mjs"

    kill "$daemon" && wait $quickstart || fail "$release: $(tail -20 "$layer/quickstart")"
    daemon=
done
shown "the README's commands on $*"
