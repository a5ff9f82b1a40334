# Builds the files of a release for a tag, and attaches them to a draft. It has not run yet.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    name: Debian ${{ matrix.debian }} on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        debian: [12, 13]
    container:
      image: debian:${{ matrix.debian }}
      options: --init
    steps:
      # Without git, the next step would not make a checkout.
      - run: apt-get update && apt-get install -y --no-install-recommends git ca-certificates
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - run: git config --global --add safe.directory "$PWD"
      - name: Check that the tag is the version
        run: |
          grep -Fx "  version: '${GITHUB_REF_NAME#v}'," meson.build
      - run: sh config/packaging/release.sh
      - run: sh tests/run.sh
      - name: Keep only the portable archive with the newer libraries
        if: matrix.debian == 12
        run: rm release/varve-*-linux-*.tar.gz
      - uses: actions/upload-artifact@v7
        with:
          name: debian-${{ matrix.debian }}-${{ matrix.runner }}
          path: release

  draft:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
      - name: Collect the files
        run: |
          mkdir release
          for folder in debian-*; do cp "$folder"/*varve* release; done
          cd release && sha256sum -- *varve* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --notes "See CHANGELOG.md." release/*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
