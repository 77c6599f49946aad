#!/bin/sh
# Lists the Debian packages in the plugin archive $1 that have since been updated, and fails if there are any.
# Run it on the plugin's Debian release, after `apt-get update`.
set -eu

sources=$(tar -xzOf "$1" --wildcards '*/rootfs/usr/share/doc/SOURCES')
# "Source:" appears only if the source package has another name, and has a version only if that differs too.
current=$(apt-cache dumpavail | awk '
    $1 == "Package:" { name = $2; version = "" }
    $1 == "Source:" { name = $2; if (NF > 2) version = substr($3, 2, length($3) - 2) }
    $1 == "Version:" && version == "" { version = $2 }
    NF == 0 { print name, version }')

status=0
while read -r name version; do
    if ! echo "$current" | grep -qxF "$name $version"; then
        echo "Debian has replaced $name $version"
        status=1
    fi
done <<END
$(echo "$sources" | awk 'NF == 2')
END
exit $status
