# Runs those scripts of tests/slow that fit a hosted runner, once a week and on request.
# tests/slow/README.md lists the others.
name: Weekly

on:
  schedule:
    - cron: "43 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.scripts }}
    runs-on: ubuntu-latest
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        scripts:
          - long/balancer long/cluster long/locks long/moves long/offsite
          - long/fuzz long/hostile_traffic long/kills_and_power_cuts
          - long/linearizable long/lockstep long/serializable long/stress
          - scale/cli_bytes scale/far_bucket scale/memory_budget
          - scale/import_files scale/killed_move scale/small_server
          - scale/overwriting scale/partitions scale/slow_link scale/stream
          - clients/event_source clients/java clients/raw_clients clients/typescript
          - clients/redis_clients clients/redis_cluster clients/refusals clients/spreadsheet
          - system/container system/musl system/upgrade system/without_apt
          - system/debian system/gvisor system/readme
          - system/virtual_machine
          - soak
    container:
      image: debian:13
      # As in nightly.yml. An overlay cannot be mounted on the container's own, so /tmp is a volume.
      options: --privileged --init --volume /tmp
    steps:
      # Some scripts clone the sources, or build an earlier release, so they need the history.
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - name: Install what the scripts expect to find
        run: |
          git config --global --add safe.directory '*'
          . config/packaging/dependencies.sh
          # shellcheck disable=SC2086,SC2154 # a list of names, from that file
          install_packages $build_packages check curl openssl iproute2 e2fsprogs procps \
            python3-pytest python3-httptools python3-redis python3-matplotlib \
            etcd-server etcd-client haproxy nginx-light nodejs npm ccache rclone wget wrk \
            clang-19 libclang-rt-19-dev libleveldb-dev librocksdb-dev liblmdb-dev \
            debootstrap runsc
      - run: sh tests/slow/run.sh ${{ matrix.scripts }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ strategy.job-index }}
          path: build-log

  # On Debian 12, because the QEMU of Debian 13 can't emulate 64 KiB pages.
  arm64:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      - name: Install what the script expects to find
        run: |
          . config/packaging/dependencies.sh
          # shellcheck disable=SC2086,SC2154 # a list of names, from that file
          install_packages $build_packages check
      - run: sh tests/slow/run.sh system/arm64
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-arm64
          path: build-log

  # Not in a container, because kind needs the runner's Docker. The runner has kind and kubectl.
  kubernetes:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    env:
      SHOW_KUBECONFIG: ${{ github.workspace }}/../kubeconfig
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: docker build -t varve -f config/packaging/Containerfile .
      - run: kind create cluster --kubeconfig "$SHOW_KUBECONFIG" --wait 5m
      - run: kind load docker-image varve
      - run: sh tests/slow/run.sh system/kubernetes
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-kubernetes
          path: build-log
