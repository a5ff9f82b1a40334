name: Toolchain
description: Adds GCC 16 and Node.js 26 to a Debian or Ubuntu container, whose own are too old.

runs:
  using: composite
  steps:
    - shell: sh
      run: >-
        apt-get update &&
        apt-get install -y --no-install-recommends bzip2 ca-certificates libatomic1
    - uses: actions/setup-node@v7
      with:
        node-version: 26
        package-manager-cache: false
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-root-path: /opt/micromamba
        environment-name: gcc
        create-args: gcc_impl_linux-${{ runner.arch == 'ARM64' && 'aarch64' || '64' }}=16
        init-shell: none
    # By default, this GCC builds against conda-forge's libraries and adds their directory to each
    # program's search path. varve has to use the system's libraries.
    - shell: sh
      run: |
        prefix=/opt/micromamba/envs/gcc
        rm "$prefix"/lib/gcc/*/*/specs "$prefix"/lib/libzstd.so
        printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$prefix"/bin/*-linux-gnu-gcc \
          >/usr/local/bin/gcc
        chmod 755 /usr/local/bin/gcc
        ln -s "$prefix"/bin/*-linux-gnu-gcc-ar /usr/local/bin/gcc-ar
