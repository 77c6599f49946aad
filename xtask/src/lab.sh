# Runs a demo, a benchmark or tests as root, in a new mount namespace. $1 is the `usr` directory of the unpacked
# packages, and the other arguments are the command.
#
# This sets what a whole run shares. Each test host gets its other settings from dev/testkit/src/baseline.
set -e
unpacked=$1
shift

if [ -d "$unpacked" ]; then
    # Installed files take precedence, except for these, which are also unpacked if the installed ones are unsuitable.
    # Docker Desktop can leave a dangling link, on which nothing can be mounted, so empty files hide installed ones.
    replaced=
    top=$(mktemp -d)
    mount -t tmpfs -o mode=755 tmpfs "$top"
    mkdir -m 755 "$top/bin"
    for program in bin/busybox bin/docker; do
        if [ -e "$unpacked/$program" ]; then
            replaced="$replaced $program"
            touch "$top/$program"
        fi
    done

    # An overlay hides the mounts below it, such as a virtual machine's kernel modules, so they are mounted again.
    exec 9</usr
    below=$(findmnt -ln -o TARGET | grep ^/usr/ || true)
    mount -t overlay -o "lowerdir=$top:/usr:$unpacked" trunkline /usr
    for path in $below; do mount --no-canonicalize --bind "/proc/self/fd/9${path#/usr}" "$path"; done
    exec 9<&-
    umount "$top"
    rmdir "$top"

    for program in $replaced; do mount --bind "$unpacked/$program" "/usr/$program"; done
fi

# A cgroup that has processes cannot pass controllers on to its children. Only the real root is exempt, and only that
# lacks the file cgroup.type. In a container, Docker would otherwise turn the cgroup into a threaded one, in which no
# test machine can boot. The container's processes therefore move to a child, as they do in Docker's own dind image.
if [ -e /sys/fs/cgroup/cgroup.type ] && [ -w /sys/fs/cgroup/cgroup.procs ]; then
    for pid in $(cat /sys/fs/cgroup/cgroup.procs); do
        mkdir -p /sys/fs/cgroup/init
        # The process may have exited in the meantime.
        echo "$pid" 2>/dev/null >/sys/fs/cgroup/init/cgroup.procs || true
    done
fi

# sudo may have changed these. Some servers run as other users, who must be able to read the files of a test.
umask 022
ulimit -n "$(ulimit -H -n)"

# AppArmor confines programs such as tcpdump and Kea by their paths, in every namespace and container. An empty policy
# namespace has no profiles, and leaves those of the machine as they are.
create_policy_namespace='mountpoint -q /sys/kernel/security || mount -t securityfs securityfs /sys/kernel/security
    mkdir -p /sys/kernel/security/apparmor/policy/namespaces/trunkline-lab'
if grep -qs unconfined /proc/self/attr/apparmor/current; then
    unshare --mount sh -ec "$create_policy_namespace" &&
        echo "exec :trunkline-lab:unconfined" >/proc/self/attr/apparmor/exec ||
        echo "warning: this machine's AppArmor profiles also apply to the test hosts" >&2
fi

exec "$@"
