#!/bin/sh
# Installs, upgrades or removes Trunkline in /usr/local, with services for systemd or OpenRC.
# Running containers stay connected, and Docker is not restarted.
set -eu
umask 022
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH

lib=/usr/local/lib/trunkline
# The list of installed files.
manifest=$lib/manifest
# A link to the binary, on hosts whose sudo does not search /usr/local/bin.
sudo_link=/usr/sbin/trunkline

has() { command -v "$1" >/dev/null; }

fail() {
    printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
    exit 1
}

# Sets `target` to the installed path of the archive's file $1, or to nothing if this host does not need the file.
locate() {
    case $manager:$1 in
    *:install.sh) target=$lib/$1 ;;
    openrc:usr/lib/systemd/* | openrc:usr/lib/sysusers.d/*) target= ;;
    systemd:etc/init.d/* | systemd:etc/logrotate.d/*) target= ;;
    # Not every system reads these from /usr/local, which can also be mounted too late.
    *:usr/lib/systemd/* | *:usr/lib/sysusers.d/* | *:usr/lib/udev/* | *:usr/lib/NetworkManager/* | *:usr/lib/docker/*)
        target=/etc/${1#usr/lib/} ;;
    *:usr/*) target=/usr/local/${1#usr/} ;;
    *) target=/$1 ;;
    esac
}

# Installs the file $1 as $2. Renaming is atomic, and also works while the old binary is running.
place() {
    [ -d "${2%/*}" ] || mkdir -p "${2%/*}"
    case $1 in
    *.service) sed 's,=/usr/bin/trunkline,=/usr/local/bin/trunkline,' "$1" >"$2.new" ;;
    *) cp -Pf "$1" "$2.new" ;;
    esac
    # The archive may have been unpacked with any umask.
    [ -L "$2.new" ] || chmod go+rX,go-w "$2.new"
    mv -f "$2.new" "$2"
}

# Removes the files that are listed on stdin, and Trunkline's directories if they are then empty.
remove_files() {
    xargs rm -f
    find $lib /usr/local/share/trunkline /usr/local/share/doc/trunkline /etc/systemd/system/trunkline.service.wants \
        -depth -type d -exec rmdir {} + 2>/dev/null || true
}

# Names each missing program, with the command that installs it.
list_missing_programs() {
    installer='' etcd=etcd
    for candidate in "rpm-ostree install" "apt install" "dnf install" "zypper install" "pacman -S" "apk add"; do
        if [ -z "$installer" ] && has "${candidate% *}"; then installer=$candidate; fi
    done
    [ "$installer" != "apt install" ] || etcd='etcd-server'
    while read -r program package purpose; do
        if has "$program"; then
            continue
        elif [ "$program $installer" = "etcd dnf install" ] && [ ! -e /etc/fedora-release ]; then
            echo "note: $purpose etcd, which has no package here." \
                "Download it, and run: install -m 755 etcd /usr/local/bin"
        else
            echo "note: $purpose $program, from the package $package${installer:+ ($installer $package)}"
        fi
    done <<END
nft nftables \`trunkline expose\`, published ports, overlays, policies and DNS for Docker need
etcd $etcd a cluster needs
tcpdump tcpdump \`trunkline capture\` needs
END
}

# On RHEL and its rebuilds, sudo searches only the system's directories, so every `sudo trunkline` in the guide and in
# Trunkline's own hints would fail.
sudo_searches_local_bin() {
    # shellcheck disable=SC2016 # The shell that sudo starts expands the variable.
    sudo_path=$(sudo -n sh -c 'echo "$PATH"' 2>/dev/null) || return 0
    case :$sudo_path: in
    *:/usr/local/bin:*) return 0 ;;
    *) return 1 ;;
    esac
}

check_host() {
    [ -f usr/bin/trunkline ] || fail "the files to install are missing" "run the install.sh in an unpacked release"
    usr/bin/trunkline --version >/dev/null 2>&1 ||
        fail "the binary does not run here" "use the release for $(uname -m), on a file system without noexec"
    if [ -d /run/systemd/system ]; then
        manager=systemd
    elif [ -d /run/openrc ]; then
        manager=openrc
    else
        fail "neither systemd nor OpenRC is running" "use the Docker plugin, or run usr/bin/trunkline daemon yourself"
    fi
}

# OpenRC does not wait for a daemon that starts slowly, and nothing holds its socket until then.
await_daemon() {
    timeout 60 sh -c 'until trunkline version; do sleep 1; done' >/dev/null 2>&1
}

install_files() {
    action=install
    [ ! -f $manifest ] || action=upgrade
    mkdir -p $lib
    find install.sh etc usr ! -type d | while read -r file; do
        locate "$file"
        if [ "$target" = /etc/trunkline/trunkline.toml ]; then
            [ -e "$target" ] || place "$file" "$target"
        elif [ -n "$target" ]; then
            place "$file" "$target"
            echo "$target"
        fi
    done >$manifest.new
    command=trunkline
    if ! sudo_searches_local_bin; then
        # /usr can be read-only.
        if ln -sf /usr/local/bin/trunkline $sudo_link 2>/dev/null; then
            echo $sudo_link >>$manifest.new
        else
            command=/usr/local/bin/trunkline
        fi
    fi
    [ $action = install ] || grep -vxFf $manifest.new $manifest | remove_files
    mv $manifest.new $manifest
    if ! $lib/hooks $action || ! await_daemon; then
        fail "Trunkline is installed, but its daemon does not respond" "run \`trunkline bug-report\` to see the log"
    fi
    list_missing_programs
    echo "Trunkline is installed and running. To remove it, run: $lib/install.sh --uninstall"
    [ $action = upgrade ] || echo "Next, to give each of your services a URL, run: sudo $command expose --all"
}

uninstall() {
    cd /
    [ -f $manifest ] || return 0
    $lib/hooks remove
    echo $manifest | cat $manifest - | remove_files
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
}

purge() {
    rm -rf /var/lib/trunkline /var/lib/trunkline-dns /var/lib/trunkline-web /var/log/trunkline.log*
    rm -f /etc/trunkline/trunkline.toml
    rmdir /etc/trunkline 2>/dev/null || true
    # Network namespaces that running containers still use are mounted here and cannot be removed.
    umount /run/trunkline/netns 2>/dev/null || true
    rm -rf /run/trunkline 2>/dev/null || true
}

case $* in
'' | --uninstall | --purge) [ "$(id -u)" = 0 ] || fail "this script needs root" "run it with sudo" ;;
*)
    echo "Usage: install.sh              Install or upgrade Trunkline"
    echo "       install.sh --uninstall  Remove it, but keep its configuration and state"
    echo "       install.sh --purge      Remove it with its configuration and state"
    [ "$*" = --help ] || exit 2
    exit
    ;;
esac

# These would share their sockets and state with this installation.
# Where /usr/sbin is a link to /usr/bin, our own link appears there too.
[ ! -e /usr/bin/trunkline ] || [ -L /usr/bin/trunkline ] ||
    fail "Trunkline is installed as a package" "upgrade or remove the package instead"
[ ! -e /run/trunkline/plugin/bin/trunkline ] ||
    fail "Trunkline's Docker plugin is running" "run \`docker plugin disable trunkline-daemon\` first"

case $* in
'') cd "$(dirname "$0")"; check_host; install_files ;;
--uninstall) uninstall; echo "Trunkline is removed. Its state remains in /var/lib/trunkline." ;;
--purge) uninstall; purge; echo "Trunkline is removed." ;;
esac
