#!/bin/sh
# Both README commands work on a new Debian system, from the source archive: for root, for a user
# with sudo, and for a user who has neither sudo nor write access to the sources, after root has run
# the command that they print. The second command compiles nothing in src again. The variant gnutls
# is root on a system that has libcurl4-gnutls-dev, which must stay, and lacks the exec bits of the
# sources, as after unpacking a ZIP file.
#
#   tests/slow/system/debian.sh [RELEASE/USER...]
#
# The default is bookworm and trixie, each with root, sudo, plain and gnutls. SUITE holds the
# arguments of tests/run.sh: each system takes about five minutes with quick (the default), and
# forty with all. SHOW_LOGS names a directory that keeps the logs of the suites.
title="Debian"
. "$(dirname "$0")/../../support/script.sh"
. "$(dirname "$0")/systems.sh"

suite="tests/run.sh ${SUITE:-quick}"

# install_for COMMAND: installs the packages that COMMAND asks root for.
install_for() {
    as visitor BUILD_DIR="$folder" sh -c "sh $varve/$1" >"$layer/refusal" 2>&1 &&
        fail "$one: packages are missing, and $1 did not say so"
    line=$(sed -n 's/^apt-get install //p' "$layer/refusal")
    [ -n "$line" ] || fail "$one: $(cat "$layer/refusal")"
    install "$line"
}

[ $# -gt 0 ] ||
    set -- bookworm/root bookworm/sudo bookworm/plain bookworm/gnutls \
        trixie/root trixie/sudo trixie/plain trixie/gnutls
for one; do
    start_system "${one%/*}" "${one#*/}"
    chroot "$system" useradd visitor || fail "useradd"
    user=visitor folder=$varve
    case $one in
    */root) user=root ;;
    */gnutls)
        user=root
        install libcurl4-gnutls-dev
        find "$system$varve" -type f -exec chmod a-x {} +
        ;;
    */sudo)
        install sudo
        echo "visitor ALL=(ALL) NOPASSWD: ALL" >"$system/etc/sudoers.d/visitor"
        chroot "$system" chown -R visitor: $varve
        ;;
    */plain)
        folder=/tmp/varve
        install_for config/quickstart.sh
        install_for "$suite"
        ;;
    esac
    begin=$(date +%s)
    env -i PATH="$PATH" VARVE_LISTEN="$address" BUILD_DIR="$folder" \
        python3 "$root/tests/slow/system/quickstart.py" \
        chroot --userspec="$user:$user" "$system" sh $varve/config/quickstart.sh \
        >"$layer/quickstart" 2>&1 || fail "$one: $(tail -20 "$layer/quickstart")"
    served=$(date +%s)
    as $user "$folder/build/src/programs/varved" --version | grep -qF "commit $commit)" ||
        fail "$one: --version does not name the commit"
    as $user BUILD_DIR="$folder" sh -c "sh $varve/$suite" >"$layer/suite" 2>&1
    [ -z "$(find "$system$folder/build/src" -name '*.o' -newer "$layer/quickstart")" ] &&
        [ ! -e "$system$folder/build-quick" ] || fail "$one: the sources were compiled twice"
    [ "${one#*/}" != gnutls ] || as root dpkg -L libcurl4-gnutls-dev >/dev/null ||
        fail "$one: libcurl4-gnutls-dev was removed"
    if [ -n "${SHOW_LOGS:-}" ]; then
        mkdir -p "$SHOW_LOGS/$one" &&
            cp "$layer/suite" "$system$folder"/build-log/*.log "$SHOW_LOGS/$one"
    fi
    last=$(tail -n 1 "$layer/suite")
    echo "$last" | grep -Eq "^[1-9][0-9]* passed, 0 failed, [0-9]+ skipped\$" ||
        fail "$one: $(tail -70 "$layer/suite")"
    echo "$one: quickstart twice in $((served - begin)) s," \
        "$suite in $(($(date +%s) - served)) s: $last"
done
shown "both README commands on $*"
