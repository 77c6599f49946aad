#!/bin/sh
# Makes the release in the directory $1 a signed flat apt repository, and writes the checksums of all its files.
#
# TRUNKLINE_SIGNING_KEY holds an armored OpenPGP secret key without a passphrase. If it is empty, a throwaway key signs.
# This is not part of xtask, so that the job that has the real key compiles nothing.
set -eu
cd "$1"

GNUPGHOME=$(mktemp -d)
export GNUPGHOME
trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
if [ -n "${TRUNKLINE_SIGNING_KEY-}" ]; then
    printf '%s\n' "$TRUNKLINE_SIGNING_KEY" | gpg --batch --quiet --import
else
    gpg --batch --quiet --passphrase '' --quick-generate-key 'Trunkline throwaway key' ed25519 sign never
fi

checksum() { sha256sum <"$1" | cut -d ' ' -f 1; }

for package in *.deb; do
    dpkg-deb --field "$package"
    printf 'Filename: %s\nSize: %s\nSHA256: %s\n\n' "$package" "$(wc -c <"$package")" "$(checksum "$package")"
done >Packages

gpg --batch --quiet --clearsign --digest-algo SHA512 >InRelease <<END
Origin: Trunkline
Label: Trunkline
Date: $(date -Ru)
SHA256:
 $(checksum Packages) $(wc -c <Packages) Packages
END
gpg --batch --quiet --armor --export >trunkline.asc

rm -f SHA256SUMS
sums=$(sha256sum -- *)
echo "$sums" >SHA256SUMS
