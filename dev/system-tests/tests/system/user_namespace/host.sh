# shellcheck shell=bash
# Runs as PID 1 of new user, network and mount namespaces. $0 is the binary, and $1 is the text of solicit.py.
trunkline() { "$0" "$@"; }
fails() { ! "$@"; }
reaches() { ip netns exec "$1" ping -c 1 -w 60 "$2"; }
is_cut_off() { fails ip netns exec "$1" ping -c 1 -W 1 "${@:2}"; }

mount -t tmpfs tmpfs /run
# A mount point whose name is not UTF-8 must not disturb the daemon.
mkdir $'/run/caf\xe9'
mount -t tmpfs tmpfs $'/run/caf\xe9'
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

# Forged sources and neighbor solicitations do not arrive.
ip netns exec c3 nft 'table inet test { chain seen { type filter hook prerouting priority 0
    ip saddr 198.51.100.9 counter; ip6 hoplimit 200 counter; }; }'
ip -n c2 address add 198.51.100.9/32 dev lo
ip netns exec c2 python3 -c "$1"
is_cut_off c2 -I 198.51.100.9 10.9.0.3
ip netns exec c3 nft list ruleset | grep '198.51.100.9 counter packets 0 '
ip netns exec c3 nft list ruleset | grep 'hoplimit 200 counter packets 1 '

# A policy isolates one container, and the gate lets the other through, with or without br_netfilter.
echo '{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: c2},
    spec: {containerSelector: {matchLabels: {app: c2}}, policyTypes: [Egress]}}' >/run/policy.yaml
trunkline policy apply -f /run/policy.yaml
for value in 0 1; do
    sysctl -e net.bridge.bridge-nf-call-iptables=$value
    reaches c3 192.0.2.1
    is_cut_off c2 192.0.2.1
done
trunkline check

# Without the tables, the gate lets nothing reach the host.
kill -KILL $daemon
nft flush ruleset
nft 'table ip test { chain seen { type filter hook input priority 0; icmp type echo-request counter; }; }'
is_cut_off c2 192.0.2.1
nft list ruleset | grep 'counter packets 0 '
