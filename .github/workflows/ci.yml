name: CI

on:
  pull_request:
  push:
    branches: [main]
  # The release workflow runs these jobs on the tagged commit.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  lint:
    uses: ./.github/workflows/xtask.yml
    with:
      run: cargo xtask lint
      cache: lint

  demo:
    uses: ./.github/workflows/xtask.yml
    with:
      run: cargo xtask demo --strict
      cache: test

  test:
    strategy:
      fail-fast: false
      matrix:
        partition: [1/4, 2/4, 3/4, 4/4]
    uses: ./.github/workflows/xtask.yml
    with:
      run: cargo xtask test --full --partition ${{ matrix.partition }}
      cache: test

  # Debian's Docker is too old for the README's path, on which every service has a lease.
  current-docker:
    uses: ./.github/workflows/xtask.yml
    with:
      run: |
        . /etc/os-release
        source=https://download.docker.com/linux/debian
        curl -fsSL -o /etc/apt/keyrings/docker.asc "$source/gpg"
        echo "deb [signed-by=/etc/apt/keyrings/docker.asc] $source $VERSION_CODENAME stable" \
          >/etc/apt/sources.list.d/docker.list
        apt-get update --error-on=any
        apt-get download docker-ce docker-ce-cli
        dpkg-deb --extract docker-ce_*.deb /opt/docker
        dpkg-deb --extract docker-ce-cli_*.deb /opt/docker
        # The tests use Debian's packages for everything else.
        rm docker-ce_*.deb docker-ce-cli_*.deb /etc/apt/sources.list.d/docker.list

        export TRUNKLINE_LAB_DOCKERD=/opt/docker/usr/bin/dockerd TRUNKLINE_HOME_SEEDS=1-4
        cargo xtask test lifecycle::home:: docker:: docker_calls:: docs::guides:: docs::compose:: expose:: setup:: mdns::
      cache: test
