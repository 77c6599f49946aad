#!/bin/sh
# Creates the Docker plugin's root file system in the directory $2, from the Debian packages in the directory $1.
# Nothing in it is executed, so this works for any architecture and without root.
set -eu
umask 022
debs=$1 root=$2

mkdir -p "$root/usr/bin" "$root/usr/sbin" "$root/usr/share/doc"
cd "$root"
{
    echo "This plugin contains files of the following Debian source packages, which Debian's archive provides."
    echo "Their licenses are in PACKAGE/copyright, next to this file."
    for deb in "$debs"/*.deb; do
        # shellcheck disable=SC2016 # dpkg-deb expands the fields.
        dpkg-deb --showformat '${source:Package} ${source:Version}\n' --show "$deb"
    done | sort -u
} >usr/share/doc/SOURCES
for deb in "$debs"/*.deb; do
    case ${deb##*/} in
    # The other packages serve only to install these.
    libpam*) ;;
    nftables_* | iptables_* | etcd-server_* | netbase_* | gcc-*-base_* | lib*) dpkg-deb --extract "$deb" . ;;
    esac
done
find usr/share -mindepth 1 -maxdepth 1 ! -name doc -exec rm -r {} +
find usr/share/doc -type f ! -name copyright ! -name SOURCES -delete
find etc -mindepth 1 -maxdepth 1 ! -name protocols ! -name services ! -name ethertypes -exec rm -r {} +
rm -rf usr/bin/etcdutl usr/lib/*/gconv usr/lib/systemd usr/libexec var
find . -type f -perm /6000 -delete
cp -r /usr/share/common-licenses usr/share
for directory in bin sbin lib lib64; do
    [ ! -d usr/$directory ] || ln -s usr/$directory $directory
done

# The ID matches DNS_ID in frontends/cli/src/commands/plugin.
printf 'root:x:0:0::/:/bin/false\ntrunkline-dns:x:65524:65524::/:/bin/false\n' >etc/passwd
mkdir -p host/run mnt run/docker run/systemd tmp var/lib/trunkline var/lib/trunkline-dns
ln -s /run var/run
# The host's /run cannot be mounted in place, because Docker mounts over /run/docker/plugins.
for path in trunkline docker.sock docker/netns netns NetworkManager systemd/resolve xtables.lock; do
    ln -s /host/run/$path run/$path
done
