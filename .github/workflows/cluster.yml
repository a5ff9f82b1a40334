# Runs all tests that start a cluster, for each commit that changes code on which clusters or shards
# depend most. The gate has only a few of them.
name: Cluster

on:
  push:
    branches: [main]
    paths:
      - src/cluster/**
      - src/engine/replica/**
      - src/secret/**
      - src/service/proxy/**
      - src/service/scheduler/**
      - src/shards/**
  pull_request:
    paths:
      - src/cluster/**
      - src/engine/replica/**
      - src/secret/**
      - src/service/proxy/**
      - src/service/scheduler/**
      - src/shards/**

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: Debian ${{ matrix.debian }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13]
    container:
      image: debian:${{ matrix.debian }}
      options: --privileged --init # as in ci.yml
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      # It installs whatever else it needs.
      - run: sh tests/run.sh all cluster
