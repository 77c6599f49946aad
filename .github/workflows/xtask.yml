# Runs commands in the environment in which Trunkline is developed: as root on Debian 12.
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
      image: rust:1.100-bookworm # Keep this equal to `rust-version` in Cargo.toml.
      # The tests create namespaces, cgroups and overlays. Linux stacks only two overlays and the container's root is
      # one, so the toolchain and /tmp get their own file systems.
      options: >-
        --privileged --cgroupns host --init --tmpfs /tmp:exec --volume /usr/local/cargo --volume /usr/local/rustup
        --volume /lib/modules:/runner/lib/modules:ro
    env:
      CARGO_INCREMENTAL: 0
      TRUNKLINE_HOMEPAGE: ${{ github.server_url }}/${{ github.repository }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # The upgrade test builds an older commit.
          persist-credentials: false
      - name: Prepare the container
        run: |
          # The clone belongs to the runner's user.
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          # Ubuntu's kernel denies the user namespaces that rootless Podman needs.
          restriction=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          if [ -e "$restriction" ]; then echo 0 >"$restriction"; fi
          apt-get update
          # Docker's gateway bridge needs this module, which the kernel never loads by itself.
          apt-get install -y --no-install-recommends kmod
          modprobe --dirname /runner br_netfilter
          rustup component add clippy rustfmt
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
          package-manager-cache: false
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
        if: inputs.cache != ''
        with:
          shared-key: ${{ inputs.cache }}
      - name: Run the commands
        run: ${{ inputs.run }}
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: inputs.upload != ''
        with:
          name: release
          path: ${{ inputs.upload }}
          if-no-files-found: error
