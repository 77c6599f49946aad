#!/bin/sh
# Makes the README and the guide name the downloads of the GitHub repository $1. Run it once, before the first release.
set -eu
case ${1-} in
*/*/* | *[!A-Za-z0-9/._-]*) repository= ;;
# Docker accepts only lowercase names, and GitHub ignores the case.
?*/?*) repository=$(echo "$1" | tr '[:upper:]' '[:lower:]') ;;
*) repository= ;;
esac
[ -n "$repository" ] || { echo "usage: $0 OWNER/REPOSITORY" >&2; exit 2; }
cd "$(dirname "$0")/../.."
if ! grep -q '^There are no downloads yet' README.md; then
    echo "README.md already names the downloads; to name others, revert that change first" >&2
    exit 1
fi

command="curl -fsSL https://github.com/$repository/releases/latest/download/install.sh | sudo sh"
sed -i -e "s,^There are no downloads yet\. *,To install the latest release instead\, without Rust:\n\`$command\`.\n," \
    -e 's/| Installation | Build from source |/| Installation | One command, signed for apt |/' README.md
sed -i -e '/^There are no downloads yet\./,/^$/d' -e "s,OWNER/REPOSITORY,$repository,g" docs/getting-started/install.md
