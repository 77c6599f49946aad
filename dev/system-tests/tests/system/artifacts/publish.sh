# Makes the release $1 the latest one in the directory $2. $3 has the artifacts, and $4 is the script that signs.
set -eu
release=$1 artifacts=$3 sign=$4
cd "$2"

# The key that signed the artifacts is not available, so releases that follow each other need a new one.
if [ ! -e key ]; then
    export GNUPGHOME="$PWD/gnupg"
    mkdir -m 700 gnupg
    gpg --batch --quiet --passphrase '' --quick-generate-key Test ed25519 sign never
    gpg --armor --export-secret-keys >key
    gpgconf --kill gpg-agent
fi
sign_with() { TRUNKLINE_SIGNING_KEY=$1 "$sign" "$release"; }

raise_version() {
    package=$(ls "$release"/*_"$(dpkg --print-architecture)".deb)
    dpkg-deb --raw-extract "$package" tree
    sed -i "s/^Version: .*/&+$release/" tree/DEBIAN/control
    dpkg-deb -Znone --root-owner-group --build tree "$package"
    rm -r tree
}

mkdir "$release"
cp "$artifacts"/* "$release"
case $release in
as-built) ;;
first)
    sign_with "$(cat key)"
    ;;
second)
    raise_version
    sign_with "$(cat key)"
    ;;
other-key)
    sign_with ''
    ;;
edited-release)
    sign_with "$(cat key)"
    sed -i 's/^Origin: .*/&\nDescription: Forged/' "$release/InRelease"
    ;;
edited-packages)
    # apt downloads the list only if its signed checksum has changed.
    raise_version
    sign_with "$(cat key)"
    sed -i 's/^Depends: nftables/Depends: backdoor/' "$release/Packages"
    ;;
edited-tarball)
    # The archive stays valid, so only the checksum can tell.
    for tarball in "$release"/trunkline-*-linux-*.tar.gz; do gzip </dev/null >>"$tarball"; done
    ;;
*)
    exit 2
    ;;
esac
ln -sfn "$release" latest
