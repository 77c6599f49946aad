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
