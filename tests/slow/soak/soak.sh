# shellcheck shell=sh
# Sourced by server.sh and cluster.sh. README.md says what the soak does.
. "$(dirname "$0")/../../support/script.sh"
. "$root/config/packaging/dependencies.sh"

# soak server|cluster: leaves the samples and their plots in the build directory, also if it fails.
soak() {
    install_packages python3-pytest python3-httptools python3-matplotlib || fail "tools are missing"
    prepare
    if ! command -v prometheus >/dev/null; then
        extract_packages "$work/package" prometheus || fail "Prometheus is missing"
        PATH=$work/package/usr/bin:$PATH
    fi

    export SOAK_SAMPLES="$build/soak-$1.jsonl"
    : >"$SOAK_SAMPLES"
    TMPDIR=$(realpath "$work") run_pytest "slow/soak/soak.py::Soak::test_$1"
    status=$?
    /usr/bin/python3 "$root/tests/slow/soak/plot.py" "$SOAK_SAMPLES" "$build/soak-$1.png" ||
        fail "no plots"
    [ $status -eq 0 ] || fail "see above, and $build/soak-$1.png"
    shown "nothing lost, no alert, and all within bounds; see $build/soak-$1.png"
}
