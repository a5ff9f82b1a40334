# Runs the default suite on other distributions than Debian. It has not run yet.
name: Other systems

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.image }}
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        image: ["ubuntu:24.04", "fedora:latest"]
    container:
      image: ${{ matrix.image }}
      options: --init
    steps:
      # Where there is apt, the suite installs what it needs.
      - if: startsWith(matrix.image, 'fedora')
        run: >-
          dnf install -y gcc binutils meson ninja-build pkgconf-pkg-config scdoc
          libmicrohttpd-devel gnutls-devel nettle-devel gmp-devel jansson-devel libb64-devel
          expat-devel libnghttp2-devel protobuf-c-devel protobuf-c-compiler systemd-devel
          xxhash-devel lz4-devel libzstd-devel libcurl-devel libedit-devel check-devel
          python3-pyyaml python3-pytest python3-httptools
          etcd openssl gawk diffutils procps-ng util-linux
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - if: startsWith(matrix.image, 'ubuntu')
        uses: ./.github/actions/toolchain
      - run: sh tests/run.sh
