name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      TRUNKLINE_HOMEPAGE: ${{ github.server_url }}/${{ github.repository }}
      TRUNKLINE_ARTIFACTS: target/artifacts
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
      # Pinned, so that the runner's image does not choose the compiler. See packaging/RELEASING.md.
      - run: rustup default 1.95.0
      - run: cargo xtask audit
      - run: cargo xtask release --tag "$GITHUB_REF_NAME"
      - run: "cargo xtask test --extended artifacts::"
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: release
          path: target/artifacts

  # A separate job, so that no dependency's build script sees a token that can write.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: release
      - uses: actions/attest-build-provenance@e8998f949152b193b063cb0ec769d69d929409be # v2.4.0
        with:
          subject-path: "*"
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes ./*
