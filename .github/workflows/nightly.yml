# Runs all tests but the scripts of tests/slow (see weekly.yml), once a night and on request. Each
# commit passes only the gate, in ci.yml.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: Debian ${{ matrix.debian }}
    runs-on: ubuntu-latest
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13]
    container:
      image: debian:${{ matrix.debian }}
      # The tests mount file systems and create network namespaces. An init process reaps the
      # orphans of the programs that they kill.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      # It installs whatever else it needs.
      - run: sh tests/run.sh all
        env:
          # Each night tries other random cases. The suite prints its seed.
          VARVE_SEED: ${{ github.run_number }}000
      - run: sh tests/run.sh long simulation
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-debian-${{ matrix.debian }}
          path: build-log
