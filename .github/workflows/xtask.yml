# Runs commands in the environment in which Trunkline is developed: as root on Debian 12, with one version of Rust.
# Every job that compiles calls this workflow, so the runner's own image provides only the kernel.
name: xtask

on:
  workflow_call:
    inputs:
      run:
        description: The shell commands
        type: string
        required: true
      cache:
        description: The name under which jobs share compiled dependencies. Without one, nothing is cached
        type: string
        default: ""
      upload:
        description: A directory to keep as the artifact `release`
        type: string
        default: ""
      timeout-minutes:
        type: number
        default: 90

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    container:
      # The only place that selects the version of Rust.
      image: rust:1.95.0-bookworm
      # The tests create namespaces, cgroups and overlays. Linux stacks only two overlays and the container's root is
      # one, so the toolchain and /tmp get their own file systems.
      options: >-
        --privileged --cgroupns host --init --tmpfs /tmp:exec --volume /usr/local/cargo --volume /usr/local/rustup
    env:
      CARGO_INCREMENTAL: 0
      TRUNKLINE_HOMEPAGE: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          fetch-depth: 0 # The upgrade test builds an older commit.
          persist-credentials: false
      - name: Prepare the container
        run: |
          # The clone belongs to the runner's user.
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          # The tests start their own Docker, and must not find the runner's.
          if mountpoint -q /run/docker.sock; then umount /run/docker.sock; rm /run/docker.sock; fi
          # Ubuntu's kernel denies the user namespaces that rootless Podman needs.
          restriction=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          if [ -e "$restriction" ]; then echo 0 >"$restriction"; fi
          apt-get update
          rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@98c8021b550208e191a6a3145459bfc9fb29c4c0 # v2.8.0
        if: inputs.cache != ''
        with:
          shared-key: ${{ inputs.cache }}
      - name: Run the commands
        run: ${{ inputs.run }}
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        if: inputs.upload != ''
        with:
          name: release
          path: ${{ inputs.upload }}
          if-no-files-found: error
