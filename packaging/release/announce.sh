#!/bin/sh
# Adds the instructions for downloading a release from the GitHub repository $1 to the README and the guide. The guide's
# text comes from the templates next to this script. Run it once, before the first release.
set -eu
case ${1-} in
*/*/* | *[!A-Za-z0-9/._-]*) repository= ;;
# Docker accepts only lowercase names, and GitHub ignores the case.
?*/?*) repository=$(echo "$1" | tr '[:upper:]' '[:lower:]') ;;
*) repository= ;;
esac
[ -n "$repository" ] || { echo "usage: $0 OWNER/REPOSITORY" >&2; exit 2; }
cd "$(dirname "$0")/../.."
guide=docs/getting-started/install.md
templates="install-release.md.in install-plugin.md.in"

# Prints the line of the guide that the template $1 replaces.
marker() { echo "<!-- announce.sh inserts $1 here -->"; }

# Fails unless the file $1 has a line that matches $2.
require() {
    grep -q "$2" "$1" && return
    echo "$1 has no line that matches '$2'; hint: if this script has already run, revert its changes first" >&2
    exit 1
}

# Check everything first, so that a failure changes no file.
require README.md '^There are no downloads yet\.$'
require README.md '^| Installation | Build from source |'
require "$guide" '^There are no downloads yet\.'
for template in $templates; do
    require "$guide" "^$(marker "$template")\$"
done

# The commands are inline code, because the documentation tests run every code block, and cannot download a release.
command="curl -fsSL https://github.com/$repository/releases/latest/download/install.sh | sudo sh"
download="To install the latest release, which does not need Rust, run\n\`$command\`."
sed -i -e "s#^There are no downloads yet\.\$#$download\n\nYou can also build Trunkline from source.#" \
    -e 's/^| Installation | Build from source |/| Installation | One command, signed for apt |/' README.md

for template in $templates; do
    sed -i -e "/^$(marker "$template")\$/{" -e "r packaging/release/$template" -e d -e '}' "$guide"
done
sed -i -e '/^There are no downloads yet\./,/^$/d' -e "s#@REPOSITORY@#$repository#g" "$guide"
