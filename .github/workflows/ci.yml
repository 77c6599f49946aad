name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: 0
  CARGO_PROFILE_DEV_DEBUG: false

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
      - uses: docker://rhysd/actionlint:1.7.12@sha256:b1934ee5f1c509618f2508e6eb47ee0d3520686341fec936f3b79331f9315667
      - uses: Swatinem/rust-cache@98c8021b550208e191a6a3145459bfc9fb29c4c0 # v2.8.0
      - run: cargo xtask lint

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
      # The oldest supported version, which is rust-version in Cargo.toml.
      - run: rustup default 1.90
      - uses: Swatinem/rust-cache@98c8021b550208e191a6a3145459bfc9fb29c4c0 # v2.8.0
      - run: cargo xtask test --full

  # Debian's Docker is too old for the README's path, on which every service has a lease.
  current-docker:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.90-trixie
      options: --privileged --cgroupns host --tmpfs /tmp:exec
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
      - name: Unpack Docker's own current package
        run: |
          curl -fsSL -o /etc/apt/keyrings/docker.asc https://download.docker.com/linux/debian/gpg
          echo "deb [signed-by=/etc/apt/keyrings/docker.asc] https://download.docker.com/linux/debian trixie stable" \
            >/etc/apt/sources.list.d/docker.list
          apt-get update --error-on=any
          apt-get download docker-ce
          dpkg-deb --extract docker-ce_*.deb /opt/docker
          # The tests install Debian's packages.
          rm docker-ce_*.deb /etc/apt/sources.list.d/docker.list
      - run: cargo xtask test lifecycle::home:: docker:: docker_calls:: setup:: mdns::
        env:
          TRUNKLINE_LAB_DOCKERD: /opt/docker/usr/bin/dockerd
          TRUNKLINE_HOME_SEEDS: 1-4
