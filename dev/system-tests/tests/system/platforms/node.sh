# Runs a node: a set of namespaces and cgroups in which Nomad, Kubernetes and their runtimes can use their default
# paths without changing the real machine.
#
# The arguments are a unique cgroup name and the hostname. The script prints the PID of the node's init process, then
# starts a service for each line "NAME COMMAND" on stdin. At EOF, it stops the node.
set -eu
group=$1 hostname=$2

is_cgroup2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

delegate_controllers() { echo "+cpu +cpuset +io +memory +pids" >/sys/fs/cgroup/cgroup.subtree_control; }

# Prints the directory of the node's cgroup in each hierarchy.
list_cgroups() {
    if is_cgroup2; then
        # A cgroup that contains processes, such as the caller's, cannot have children with controllers.
        echo "/sys/fs/cgroup/$group"
        return
    fi
    while IFS=: read -r _ controllers path; do
        name=${controllers#name=}
        echo "/sys/fs/cgroup/${name:-unified}${path%/}/$group"
    done </proc/self/cgroup
}

enter_cgroups() {
    if is_cgroup2; then delegate_controllers; fi
    for directory in $cgroups; do
        mkdir "$directory"
        # With cgroup v1, a new cpuset is empty and accepts no processes.
        if [ -e "$directory/cpuset.cpu_exclusive" ]; then
            for file in cpuset.cpus cpuset.mems; do cat "$directory/../$file" >"$directory/$file"; done
        fi
        echo 0 >"$directory/cgroup.procs"
    done
}

# Mounts the hierarchies again, so that the node sees its own cgroup as their root.
mount_cgroups() {
    if is_cgroup2; then
        umount --lazy /sys/fs/cgroup
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        mkdir /sys/fs/cgroup/init
        echo 0 >/sys/fs/cgroup/init/cgroup.procs
        delegate_controllers
        return
    fi
    umount --lazy /sys/fs/cgroup
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ controllers _; do
        name=${controllers#name=}
        directory=/sys/fs/cgroup/${name:-unified}
        mkdir "$directory"
        case $controllers in
            "") mount -t cgroup2 cgroup2 "$directory" ;;
            name=*) mount -t cgroup -o "none,$controllers" cgroup "$directory" ;;
            *) mount -t cgroup -o "$controllers" cgroup "$directory" ;;
        esac
    done </proc/self/cgroup
}

mount_files() {
    mount -t tmpfs -o mode=755 tmpfs /run
    tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
    echo "127.0.0.1 localhost $hostname" >/etc/hosts
    mount -t tmpfs -o mode=755,X-mount.mkdir tmpfs /opt/cni
    mkdir -p /etc/{cni/net.d,docker,trunkline} /opt/cni/{bin,config} /var/lib/{consul,nomad,trunkline,trunkline-dns}
    cp /usr/lib/cni/{bridge,host-local,loopback,portmap} /opt/cni/bin
}

# Makes the machine-wide settings read-only. The kubelet insists on certain values, so it sees plain files instead.
protect_kernel() {
    mount -o remount,bind,ro /sys
    for directory in fs kernel vm; do mount --bind -o ro "/proc/sys/$directory" "/proc/sys/$directory"; done
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=$(mktemp -p /run)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
}

init() {
    set -eu
    # /proc still belongs to the outer PID namespace.
    read -r outer_pid _ </proc/self/stat
    mount -t proc proc /proc
    hostname "$hostname"
    mount_cgroups
    mount_files
    protect_kernel
    mount --make-rshared /
    cd /
    echo "$outer_pid"
    while read -r name command; do
        sh -c "exec $command" >>"/var/log/$name.log" 2>&1 </dev/null &
    done
}

remove_cgroups() {
    # All processes die with init, but the kernel needs a moment to remove them from their cgroups.
    for directory in $cgroups; do
        while [ -d "$directory" ] && ! find "$directory" -depth -type d -exec rmdir {} + 2>/dev/null; do sleep 0.1; done
    done
}

cgroups=$(list_cgroups)
trap remove_cgroups EXIT
export cgroups hostname
export -f is_cgroup2 delegate_controllers enter_cgroups mount_cgroups mount_files protect_kernel init
# Only init may enter the cgroups, so they are entered after the fork.
unshare --pid --fork --kill-child bash -ec 'enter_cgroups; exec unshare --cgroup --ipc --mount --uts bash -c init'
