#!/bin/sh
# Installs or upgrades the latest release of Trunkline: with apt where that is possible, and otherwise from the tarball.
# Running containers stay connected, and Docker is not restarted.

# The shell reads a whole block before it runs any of it, so a truncated download does nothing.
{
    set -eu
    umask 022
    PATH=$PATH:/usr/sbin:/sbin

    # The URL of the release's files. `cargo xtask release` fills in the default.
    downloads=${TRUNKLINE_DOWNLOADS:-@DOWNLOADS@}

    has() { command -v "$1" >/dev/null; }

    fail() {
        printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
        exit 1
    }

    # Saves the release's file $1 in the working directory.
    download() {
        if has curl; then
            curl -fsSL --retry 3 --connect-timeout 30 --max-time 1800 -o "$1" "$downloads/$1"
        else
            wget -q -T 30 -O "$1" "$downloads/$1"
        fi || fail "failed to download $downloads/$1" "check this host's connection, and try again"
    }

    check_host() {
        [ "$(uname -s)" = Linux ] || fail "Trunkline runs only on Linux" "run this script on your container host"
        case $(uname -m) in
        x86_64) architecture=amd64 ;;
        aarch64) architecture=arm64 ;;
        *) fail "there is no release for $(uname -m)" "use a 64-bit system on amd64 or arm64" ;;
        esac
        [ "$(id -u)" = 0 ] || fail "this script needs root" "pipe it to \`sudo sh\`"
        has curl || has wget || fail "neither curl nor wget is installed" "install one of them"
        [ -n "$downloads" ] || fail "this build has no download URL" "set TRUNKLINE_DOWNLOADS to the URL of its files"
    }

    # The package needs systemd and a 64-bit dpkg, and cannot replace an installation from the tarball.
    can_use_apt() {
        has apt-get && [ -d /run/systemd/system ] && [ "$(dpkg --print-architecture)" = "$architecture" ] &&
            [ ! -e /usr/local/lib/trunkline/manifest ]
    }

    # Prints the line for sources.list, given the path of the key.
    apt_source() { echo "deb [signed-by=$1] $downloads/ /"; }

    install_with_apt() {
        # Try the source on its own first, because a bad one would make every later `apt update` fail.
        download trunkline.asc
        apt_source "$PWD/trunkline.asc" >trunkline.list
        mkdir -p lists/partial
        apt-get -qq update -o APT::Update::Error-Mode=any -o "Dir::Etc::SourceList=$PWD/trunkline.list" \
            -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD" ||
            fail "failed to verify the repository at $downloads" "nothing was changed; see apt's message above"

        mkdir -p /etc/apt/keyrings
        cp trunkline.asc /etc/apt/keyrings/trunkline.asc
        apt_source /etc/apt/keyrings/trunkline.asc >/etc/apt/sources.list.d/trunkline.list
        # Another source may be broken, which matters only if the installation fails too.
        apt-get -qq update || true
        # The second variable keeps needrestart from restarting unrelated services such as Docker.
        DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get -q install -y --no-remove \
            -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold trunkline ||
            fail "failed to install the package" "fix what apt reports above, and run \`apt install trunkline\`"
    }

    install_from_tarball() {
        download SHA256SUMS
        grep " trunkline-[^ /]*-linux-$architecture\.tar\.gz\$" SHA256SUMS >checksum ||
            fail "the release has no tarball for $architecture" "build Trunkline from its source"
        read -r _ tarball <checksum
        download "$tarball"
        sha256sum -c checksum >/dev/null 2>&1 ||
            fail "$tarball does not match its checksum" "nothing was changed; try again"

        tar -xzf "$tarball"
        sh "${tarball%.tar.gz}/install.sh"
    }

    check_host
    # /tmp is often mounted with noexec, and the tarball's script runs the binary.
    directory=$(mktemp -d /var/tmp/trunkline.XXXXXX)
    trap 'rm -rf "$directory"' EXIT
    trap 'exit 1' HUP INT TERM
    # apt reads the key as an unprivileged user.
    chmod 755 "$directory"
    cd "$directory"
    if can_use_apt; then install_with_apt; else install_from_tarball; fi </dev/null
}
