# Runs the step $3 for the artifact $2, which is in the directory $1. The commands are those of the guide.
set -eux
PATH=/usr/local/bin:$PATH
artifacts=$1 artifact=$2 architecture=$(dpkg --print-architecture)
cd /root

unpack() {
    rm -rf unpacked
    mkdir unpacked
    tar -xf "$1" -C unpacked --strip-components=1
}

install_deb() { dpkg -i "$artifacts"/trunkline_*_"$architecture".deb; }
upgrade_deb() { install_deb; }
uninstall_deb() { dpkg -P trunkline; }

install_rpm() { rpm -U --nodeps "$artifacts"/trunkline-*."$(uname -m)".rpm && rpm -V --nodeps trunkline; }
upgrade_rpm() { rpm --reinstall --nodeps "$artifacts"/trunkline-*."$(uname -m)".rpm; }
uninstall_rpm() { rpm -e trunkline && rm -r /var/lib/trunkline*; }

install_tarball() {
    unpack "$artifacts"/trunkline-*-linux-"$architecture".tar.gz
    mv /usr/bin/etcd etcd
    unpacked/install.sh >output
    mv etcd /usr/bin/etcd
    grep -F 'apt install etcd-server' output
    grep -F 'sudo trunkline expose --all' output
}
upgrade_tarball() {
    # An upgrade keeps the settings, and removes the files that the new version does not have.
    echo '# edited' >>/etc/trunkline/trunkline.toml
    touch /usr/local/lib/trunkline/obsolete
    echo /usr/local/lib/trunkline/obsolete >>/usr/local/lib/trunkline/manifest
    unpacked/install.sh
    grep edited /etc/trunkline/trunkline.toml
    test ! -e /usr/local/lib/trunkline/obsolete
}
uninstall_tarball() { /usr/local/lib/trunkline/install.sh --purge; }

install_plugin() {
    unpack "$artifacts"/trunkline-plugin-*-"$architecture".tar.gz
    # Some sandboxes withhold CAP_SYS_RESOURCE (bit 24), which the plugin needs only on Linux 5.10.
    if [ $((0x$(sed -n 's/^CapBnd:\s*//p' /proc/self/status) >> 24 & 1)) = 0 ]; then
        sed -i -z 's/,\s*"CAP_SYS_RESOURCE"//' unpacked/config.json
    fi
    # The plugin needs none of the host's programs.
    rm /usr/bin/etcd
    docker plugin create trunkline unpacked
    if docker plugin enable trunkline; then exit 1; fi
    docker plugin rm trunkline
    docker plugin create trunkline-daemon unpacked
    docker plugin set trunkline-daemon TRUNKLINE_HOST_NAME=nas
    docker plugin enable trunkline-daemon
    ln -s /run/trunkline/plugin/bin/trunkline /usr/local/bin
    trunkline status | grep nas
}
upgrade_plugin() {
    docker plugin disable trunkline-daemon
    docker plugin rm trunkline-daemon
    docker plugin create trunkline-daemon unpacked
    docker plugin set trunkline-daemon TRUNKLINE_HOST_NAME=nas
    docker plugin enable trunkline-daemon
}
uninstall_plugin() {
    docker plugin disable trunkline-daemon
    docker plugin rm trunkline-daemon
    rm -r /usr/local/bin/trunkline "$(docker info -f '{{.DockerRootDir}}')/trunkline"
}

case $3 in
install | upgrade)
    "$3_$artifact"
    ;;
example)
    docker compose up -d >&2
    docker update --restart always "$(docker compose ps -q)" >&2
    docker compose exec -T web hostname -i
    ;;
cluster)
    # These machines share the kernel of the test host, which may lack WireGuard.
    trunkline cluster init --encrypted=false
    docker network create -d trunkline-overlay --ipam-driver trunkline app
    docker run -d --name db --network app --restart always --init busybox sleep 3600
    ;;
verify)
    docker run --rm --network app busybox ping -c 1 db.app.internal
    trunkline check
    ;;
diagnose)
    trunkline bug-report >report
    grep -F 'Daemon: ' report
    grep -F ' ready ' report
    # Looking up a name must fail with an error, and not with a crash.
    status=0
    trunkline store export --store etcd://unknown.invalid:2379 || status=$?
    test $status = 1
    ;;
uninstall)
    docker compose down
    docker rm -f db
    docker network rm app
    "uninstall_$artifact"
    ;;
leftovers)
    find /etc /usr /var/lib /var/log /run/docker/plugins -name '*trunkline*'
    grep -ls -e '^trunkline$' -e '^etcd$' /proc/[0-9]*/comm || true
    grep trunkline/plugin /proc/self/mountinfo || true
    ;;
logs)
    trunkline bug-report || true
    tail -n 40 /var/log/docker.log || journalctl -n 40 -u docker
    ;;
esac
