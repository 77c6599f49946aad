# Pushing a tag publishes a release. Starting this workflow by hand is a rehearsal, which signs with a throwaway key and
# publishes nothing. See packaging/RELEASING.md.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  audit:
    uses: ./.github/workflows/xtask.yml
    with:
      run: cargo xtask audit

  build:
    uses: ./.github/workflows/xtask.yml
    with:
      run: |
        cargo xtask release ${{ github.event_name == 'push' && '--tag "$GITHUB_REF_NAME"' || '' }}
        TRUNKLINE_ARTIFACTS=target/artifacts cargo xtask test --extended artifacts::
      upload: target/artifacts
      timeout-minutes: 180

  # A separate job, so that no dependency's build script sees the signing key or a token that can write.
  publish:
    needs: [audit, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: debian:trixie
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      IS_REHEARSAL: ${{ github.event_name != 'push' }}
      GH_REPO: ${{ github.repository }}
    defaults:
      run:
        shell: bash
    steps:
      - name: Prepare the container
        run: |
          apt-get update --error-on=any
          apt-get install -y --no-install-recommends ca-certificates docker-cli gh git gpg gpg-agent
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: release
          path: artifacts
      - name: Sign the apt repository
        env:
          TRUNKLINE_SIGNING_KEY: ${{ github.event_name == 'push' && secrets.TRUNKLINE_SIGNING_KEY || '' }}
        run: |
          if ! "$IS_REHEARSAL" && [ -z "$TRUNKLINE_SIGNING_KEY" ]; then
            echo "::error::The secret TRUNKLINE_SIGNING_KEY is not set. See packaging/RELEASING.md."
            exit 1
          fi
          packaging/release/sign.sh artifacts
      - name: Prepare the guide and the release notes
        run: |
          mkdir guide
          tar -xzf artifacts/trunkline-guide-*.tar.gz -C guide --strip-components=1
          script=$GITHUB_SERVER_URL/$GH_REPO/releases/latest/download/install.sh
          echo "To install the latest release, run \`curl -fsSL $script | sudo sh\`." >notes.md
          awk '/^## / { section++; next } section == 1' CHANGELOG.md >>notes.md
      - uses: actions/upload-pages-artifact@56afc609e74202658d3ffba0e8f6dda462b719fa # v3.0.1
        with:
          path: guide
      - uses: actions/attest-build-provenance@e8998f949152b193b063cb0ec769d69d929409be # v2.4.0
        if: github.event_name == 'push'
        with:
          subject-path: artifacts/*
      # The runner shares its Docker socket with the container.
      - name: Push the Docker plugins
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          options=()
          if "$IS_REHEARSAL"; then options=(--dry-run); fi
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          packaging/plugin/push.sh artifacts "ghcr.io/${GH_REPO,,}-plugin" "${options[@]}"
      # gh keeps the release a draft until every file is uploaded, so apt never sees a part of it.
      - name: Publish the release
        if: github.event_name == 'push'
        env:
          GH_TOKEN: ${{ github.token }}
          IS_PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$IS_PRERELEASE" --notes-file notes.md \
            artifacts/*

  guide:
    needs: publish
    if: github.event_name == 'push' && !contains(github.ref_name, '-')
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: debian:trixie
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@d6db90164ac5ed86f2b6aed7e0febac5b3c0c03e # v4.0.5
