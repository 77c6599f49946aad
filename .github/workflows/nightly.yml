name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0
  CARGO_PROFILE_DEV_DEBUG: false

jobs:
  extended:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          fetch-depth: 0 # The upgrade test builds an older commit.
      - run: cargo xtask test --extended

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
      - run: cargo xtask fuzz

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
      - run: cargo xtask audit

  # The Docker plugin has its own copies of Debian's etcd, nftables and libraries. A failure calls for a patch release.
  plugin:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
      - name: Compare the latest release's plugin with Debian
        run: |
          releases=$(gh release list --exclude-drafts --exclude-pre-releases --limit 1)
          [ -n "$releases" ] || exit 0
          gh release download --pattern 'trunkline-plugin-*-amd64.tar.gz' --output plugin.tar.gz
          docker run --rm --volume "$PWD:/source:ro" --workdir /source debian:trixie-slim \
            sh -ec 'apt-get update --error-on=any; packaging/plugin/outdated.sh plugin.tar.gz'
