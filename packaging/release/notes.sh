#!/bin/sh
# Prints the release notes for the tag $2 of the repository at the URL $1, from its section of the changelog.
set -eu
[ $# = 2 ] || { echo "usage: $0 URL TAG" >&2; exit 2; }
cd "$(dirname "$0")/../.."

case $2 in
# install.sh installs the latest release, which a prerelease never is.
*-*) echo "This is a prerelease. To try it, download a package from the assets below." ;;
*) echo "To install the latest release, run \`curl -fsSL $1/releases/latest/download/install.sh | sudo sh\`." ;;
esac

# The notes are shown outside the repository's tree, so links to its files must be absolute.
awk -v version="${2#v}" '/^## / { section = $2; next } section == version' CHANGELOG.md |
    sed -E "s,\]\(([^):]+)\),]($1/blob/$2/\1),g"
