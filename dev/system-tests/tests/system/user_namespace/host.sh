# shellcheck shell=bash
# Runs as PID 1 of new user, network and mount namespaces. $0 is the binary, and descriptor 9 the outer network.
trunkline() { "$0" "$@"; }
fails() { ! "$@"; }
reaches() { ip netns exec "$1" ping -c 1 -w 60 "$2"; }

mount -t tmpfs tmpfs /run
# A mount point whose name is not UTF-8 must not disturb the daemon.
mkdir $'/run/caf\xe9'
mount -t tmpfs tmpfs $'/run/caf\xe9'
# The package's account exists, but this user namespace maps only root.
printf '%s\n' root:x:0:0::/root:/bin/sh trunkline-dns:x:995:995::/:/usr/sbin/nologin >/run/passwd
mount --bind /run/passwd /etc/passwd
mount -t sysfs sysfs /sys
ip link set lo up
ip link add eth0 up type veth peer name eth1
ip link set eth1 up
ip address add 192.0.2.1/24 dev eth0

unset "${!TRUNKLINE_@}"
"$0" daemon --config /dev/null --state-dir /run/state &
daemon=$!
until trunkline network ls; do kill -0 $daemon; sleep 0.5; done

trunkline network create -d overlay --subnet 10.9.0.0/24 --subnet fd09::/64 -o dns=false -o multicast=true \
    -o floating_ips=10.9.0.200 net
for n in 2 3; do
    ip netns add c$n
    trunkline network connect --ip 10.9.0.$n --ip6 fd09::$n -l app=c$n net /run/netns/c$n
done
reaches c2 10.9.0.3
reaches c2 fd09::3

# There is no BPF here, so a guard is refused, but other LAN containers work.
trunkline network create -o parent=eth0 --subnet 192.0.2.0/24 lan
trunkline network create -o parent=eth1 --subnet 198.18.0.0/24 -o guard=true guarded
ip netns add c4
trunkline network connect guarded /run/netns/c4 2>&1 | grep 'BPF filter.*user namespace'
trunkline network connect lan /run/netns/c4

# The bridge locks each port to its MAC address. `check` passes, and says that nothing checks IP addresses.
ip -n c2 link add link eth0 name forged up type macvlan
ip -n c2 address add 10.9.0.77/32 dev forged
ip netns exec c3 nft 'table ip test { chain seen { type filter hook prerouting priority 0
    ip saddr 10.9.0.77 counter; }; }'
ip -n c2 neighbor add 10.9.0.3 dev forged lladdr "$(ip netns exec c3 cat /sys/class/net/eth0/address)"
fails ip netns exec c2 ping -c 1 -W 1 -I forged 10.9.0.3
ip netns exec c3 nft list ruleset | grep '10.9.0.77 counter packets 0 '
reaches c3 192.0.2.1
trunkline check >/run/findings 2>&1
grep port_filter_unavailable /run/findings

echo '{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: c2},
    spec: {containerSelector: {matchLabels: {app: c2}}, policyTypes: [Egress]}}' >/run/policy.yaml
trunkline policy apply -f /run/policy.yaml 2>&1 | grep 'BPF filter.*user namespace'
test -z "$(trunkline policy ls -q)"

# An LXC container's veth pair gives the outer namespace an ID. The search for a lost interface has no access to it.
ln -s /proc/self/fd/9 /run/netns/outer
ip netns set outer 77
kill $daemon
wait $daemon
ip netns delete c4
"$0" daemon --config /dev/null --state-dir /run/state &
for _ in {1..60}; do
    if trunkline network rm lan; then exit; fi
    sleep 0.5
done
exit 1
