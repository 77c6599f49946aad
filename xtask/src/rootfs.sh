# Bootstraps a Debian root file system and replaces the directory $1 with it. Runs as root.
# The other arguments are the mirror, the suite, the packages for debootstrap, the suite and names of further packages,
# and the text of the file that marks the result as current.
set -eu
rootfs=$1 mirror=$2 suite=$3 packages=$4 extra_suite=$5 extra=$6 list=$7
new=$(dirname "$rootfs")/new-$(basename "$rootfs")
rm -rf "$new"
debootstrap --variant=minbase --keyring=/usr/share/keyrings/debian-archive-keyring.gpg --include="$packages" \
    "$suite" "$new" "$mirror"
if [ "$extra_suite" != "$suite" ]; then
    echo "deb $mirror $extra_suite main" >"$new/etc/apt/sources.list.d/$extra_suite.list"
fi
# Accept an outdated mirror, as debootstrap does.
apt_get() { DEBIAN_FRONTEND=noninteractive chroot "$new" apt-get -q -o Acquire::Check-Valid-Until=false "$@"; }
apt_get update
# shellcheck disable=SC2086 # Each package is an argument.
apt_get install -y --no-install-recommends -t "$extra_suite" $extra
# Tests that need systemd-resolved start it themselves.
if [ -e "$new/etc/.resolv.conf.systemd-resolved.bak" ]; then
    mv "$new/etc/.resolv.conf.systemd-resolved.bak" "$new/etc/resolv.conf"
    rm "$new/etc/systemd/system/sysinit.target.wants/systemd-resolved.service"
fi
# The daemon runs its own Serf agent, on the same port.
rm -f "$new"/etc/systemd/system/*.wants/serf.service "$new"/etc/rc?.d/S??serf
printf %s "$list" >"$new/packages"
rm -rf "$rootfs"
mv "$new" "$rootfs"
