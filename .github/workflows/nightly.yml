name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  extended:
    strategy:
      fail-fast: false
      matrix:
        partition: [1/8, 2/8, 3/8, 4/8, 5/8, 6/8, 7/8, 8/8]
    uses: ./.github/workflows/xtask.yml
    with:
      run: cargo xtask test --extended --partition ${{ matrix.partition }}
      cache: test
      timeout-minutes: 360

  # The README's two commands, as a reader with the newest programs runs them in a container. Debian sid with uutils
  # resembles the next Ubuntu. The container has only the flag that the guide names, and --init to reap orphans.
  newest-system:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: debian:sid
      options: --privileged --init --volume /lib/modules:/runner/lib/modules:ro
    steps:
      - name: Prepare the container
        run: |
          apt-get update --error-on=any
          apt-get install -y --no-install-recommends build-essential ca-certificates git kmod rust-coreutils rustup
          for program in /usr/lib/cargo/bin/coreutils/*; do
            if [ -e "/usr/bin/${program##*/}" ]; then ln -sf "$program" /usr/bin/; fi
          done
          rustup default stable
          # These two settings belong to the runner's kernel, as in xtask.yml.
          restriction=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          if [ -e "$restriction" ]; then echo 0 >"$restriction"; fi
          modprobe --dirname /runner br_netfilter
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: cargo xtask demo --strict
      - run: cargo xtask test

  fuzz:
    uses: ./.github/workflows/xtask.yml
    with:
      run: cargo xtask fuzz

  audit:
    uses: ./.github/workflows/xtask.yml
    with:
      run: cargo xtask audit

  # The Docker plugin has its own copies of Debian's etcd, nftables and libraries. A failure calls for a patch release.
  plugin:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: debian:trixie
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - name: Prepare the container
        run: |
          apt-get update --error-on=any
          apt-get install -y --no-install-recommends ca-certificates gh git
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - name: Compare the latest release's plugin with Debian
        run: |
          releases=$(gh release list --exclude-drafts --exclude-pre-releases --limit 1)
          [ -n "$releases" ] || exit 0
          gh release download --pattern 'trunkline-plugin-*-amd64.tar.gz' --output plugin.tar.gz
          packaging/plugin/outdated.sh plugin.tar.gz
