# Runs what .ci/run does for each commit, but side by side: the default suite, and each part of the
# gate. cluster.yml, nightly.yml and weekly.yml run more.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: ${{ matrix.suite }} on Debian ${{ matrix.debian }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13]
        suite:
          - quick
          - gate lint
          - gate gcc
          - gate clang
          - gate asan
          - gate tsan
          - gate integration
          - gate install
          - gate readme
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
      - run: sh tests/run.sh ${{ matrix.suite }}
