# Runs a demo, a benchmark or tests as root, in a new mount namespace. $1 is the `usr` directory of the unpacked
# packages, and the other arguments are the command.
#
# This sets what a whole run shares. Each test host gets its other settings from dev/testkit/src/baseline.
set -e
unpacked=$1
shift

if [ -d "$unpacked" ]; then
    # An overlay hides the mounts below it, such as a virtual machine's kernel modules, so they are mounted again.
    exec 9</usr
    below=$(findmnt -ln -o TARGET | grep ^/usr/ || true)
    mount -t overlay -o "lowerdir=/usr:$unpacked" trunkline /usr
    for path in $below; do mount --no-canonicalize --bind "/proc/self/fd/9${path#/usr}" "$path"; done
    exec 9<&-

    # Installed files take precedence, except for these, which are also unpacked if the installed ones are unsuitable.
    for program in bin/busybox bin/docker; do
        if [ -e "$unpacked/$program" ]; then mount --bind "$unpacked/$program" "/usr/$program"; fi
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
