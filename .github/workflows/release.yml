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
  # This includes the full tier of tests. A tag may name a commit on which they never ran.
  ci:
    uses: ./.github/workflows/ci.yml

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
    needs: [ci, audit, build]
    # The signing key is a secret of the environment `release`, which only the tags v* can use.
    environment: ${{ github.event_name == 'push' && 'release' || 'rehearsal' }}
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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
          path: artifacts
      - name: Sign the apt repository
        env:
          TRUNKLINE_SIGNING_KEY: ${{ secrets.TRUNKLINE_SIGNING_KEY }}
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
          packaging/release/notes.sh "$GITHUB_SERVER_URL/$GH_REPO" "$GITHUB_REF_NAME" >notes.md
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: guide
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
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
        uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
