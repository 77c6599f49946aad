#!/bin/sh
# Pushes the Docker plugins in the release directory $1 to the image repository $2, as VERSION-ARCH and latest-ARCH.
# With --dry-run as $3, it only creates them. Run it as root, so that the files keep their owners.
set -eu
artifacts=$1 repository=$2 option=${3-}

unpacked=$(mktemp -d)
trap 'rm -rf "$unpacked"' EXIT

for archive in "$artifacts"/trunkline-plugin-*.tar.gz; do
    tar -xzf "$archive" -C "$unpacked"
    name=$(basename "$archive" .tar.gz)
    build=${name#trunkline-plugin-}
    case ${build%-*} in
    *-*) tags=$build ;; # A prerelease, such as 1.0.0-rc.1
    *) tags="$build latest-${build##*-}" ;;
    esac

    # A plugin has only one name, and Docker refuses a second one with the same contents.
    for tag in $tags; do
        docker plugin create "$repository:$tag" "$unpacked/$name"
        [ "$option" = --dry-run ] || docker plugin push "$repository:$tag"
        docker plugin rm "$repository:$tag"
    done
done
