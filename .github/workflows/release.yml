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
      - uses: actions/checkout@v5
      - run: cargo xtask release --tag "$GITHUB_REF_NAME"
      - run: "cargo xtask test --extended artifacts::"
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artifacts

  # A separate job, so that no dependency's build script sees a token that can write.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes ./*
      - name: Push the Docker plugins
        run: |
          echo "$GH_TOKEN" | sudo docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          for build in "${GITHUB_REF_NAME#v}"-{amd64,arm64}; do
            sudo tar -xf "trunkline-plugin-$build.tar.gz"
            sudo docker plugin create "ghcr.io/${GH_REPO,,}-plugin:$build" "trunkline-plugin-$build"
            sudo docker plugin push "ghcr.io/${GH_REPO,,}-plugin:$build"
          done
