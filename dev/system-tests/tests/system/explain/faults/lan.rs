//! Faults on a macvlan network.

use crate::explain::table::Change::Sh;
use crate::explain::table::{Fault, fails};

pub(super) const INFRASTRUCTURE: &[Fault] = &[
    Fault {
        name: "the source's switch port drops foreign MAC addresses",
        path: "lan1 203.0.113.10:80",
        inject: &[Sh("switch", "drop bridge prerouting iifname p-h1 ether saddr != 02:00:00:00:00:11")],
        undo: &[Sh("switch", "undrop bridge")],
        expect: fails("switch", "switch_drops_mac").showing(&["ipvlan"]),
    },
    Fault {
        name: "the destination's switch port drops foreign MAC addresses",
        path: "lan1 lan2:80",
        inject: &[Sh("switch", "drop bridge prerouting iifname p-h2 ether saddr != 02:00:00:00:00:12")],
        undo: &[Sh("switch", "undrop bridge")],
        expect: fails("switch", "switch_drops_mac").showing(&["h2"]),
    },
    Fault {
        name: "the switch has the container's MAC address on another port",
        path: "lan1 203.0.113.10:80",
        inject: &[Sh("switch", "bridge fdb replace $lan1_mac dev p-pc master static sticky")],
        undo: &[Sh("switch", "bridge fdb del $lan1_mac dev p-pc master")],
        expect: fails("switch", "mac_conflict").at("lan1").showing(&["same MAC address"]),
    },
    Fault {
        name: "the router rejects the connection",
        path: "lan1 203.0.113.10:80",
        inject: &[Sh("router", "iptables -I FORWARD -j REJECT --reject-with icmp-admin-prohibited")],
        undo: &[Sh("router", "iptables -D FORWARD 1")],
        expect: fails("firewall", "firewall_drop").showing(&["192.168.1.1"]),
    },
    Fault {
        name: "the router has no route",
        path: "lan1 203.0.113.10:80",
        inject: &[Sh("router", "sysctl -w net.ipv4.icmp_ratemask=0; ip route add unreachable 203.0.113.10")],
        undo: &[Sh("router", "ip route del 203.0.113.10")],
        expect: fails("route", "icmp_error").showing(&["192.168.1.1"]),
    },
    Fault {
        name: "the switch drops one port",
        path: "lan1 lan2:80",
        inject: &[Sh("switch", "drop bridge forward tcp dport 80")],
        undo: &[Sh("switch", "undrop bridge")],
        expect: fails("switch", "packet_lost").showing(&["h1"]),
    },
    Fault {
        name: "the switch has a smaller MTU",
        path: "lan1 lan2",
        inject: &[Sh("switch", "ip link set p-h2 mtu 1400")],
        undo: &[Sh("switch", "ip link set p-h2 mtu 1500")],
        expect: fails("mtu", "mtu_exceeded").showing(&["-o mtu=140"]),
    },
    Fault {
        name: "a netdev rule on the destination's parent",
        path: "lan1 lan2:80",
        inject: &[Sh("h2", "drop netdev 'ingress device eth0' tcp dport 80")],
        undo: &[Sh("h2", "undrop netdev")],
        expect: fails("firewall", "firewall_drop").at("h2").showing(&["netdev f c"]),
    },
    Fault {
        name: "the host has no access to its containers",
        path: "h1 lan1:80",
        inject: &[Sh("h1", "trunkline network update -o host_access=false lan")],
        undo: &[Sh("h1", "trunkline network update -o host_access=true lan")],
        expect: fails("interface", "isolated").showing(&["host_access"]),
    },
    Fault {
        name: "the parent has no carrier",
        path: "lan1 203.0.113.10:80",
        inject: &[Sh("switch", "ip link set p-h1 down")],
        undo: &[Sh("switch", "ip link set p-h1 up")],
        expect: fails("interface", "no_carrier").at("h1").showing(&["eth0"]),
    },
];

pub(super) const ADDRESSING: &[Fault] = &[
    Fault {
        name: "the gateway is wrong",
        path: "lan1 203.0.113.10:80",
        inject: &[Sh("h1", "trunkline network update --gateway 192.168.1.254 lan")],
        undo: &[Sh("h1", "trunkline network update --gateway 192.168.1.1 lan")],
        expect: fails("neighbor", "gateway_unreachable").showing(&["192.168.1.254"]),
    },
    Fault {
        name: "the default route is missing",
        path: "lan1 203.0.113.10:80",
        inject: &[Sh("lan1", "ip route del default")],
        undo: &[Sh("lan1", "ip route add default via 192.168.1.1")],
        expect: fails("route", "no_route").at("lan1"),
    },
    Fault {
        name: "a route leads to a machine that does not forward",
        path: "lan1 lan2:80",
        inject: &[Sh("lan1", "ip route add $lan2 via 192.168.1.20")],
        undo: &[Sh("lan1", "ip route del $lan2")],
        expect: fails("route", "wrong_route").at("lan1").showing(&["192.168.1.20"]),
    },
    Fault {
        name: "a blackhole route discards replies",
        path: "lan1 lan2:80",
        // Any reverse path filter would already discard the request.
        inject: &[Sh("lan2", "ip route add blackhole $lan1; echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter")],
        undo: &[Sh("lan2", "ip route del $lan1")],
        expect: fails("route", "no_route").at("lan2").on_reply(),
    },
    Fault {
        name: "strict reverse path filtering discards the request",
        path: "lan1 lan2:80",
        inject: &[Sh(
            "lan2",
            "ip link add x up type bridge; ip route add $lan1 dev x; \
             sysctl -w net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.eth0.rp_filter=1",
        )],
        undo: &[Sh("lan2", "ip link del x")],
        expect: fails("route", "reverse_path_filter").at("lan2").showing(&["rp_filter"]),
    },
    Fault {
        name: "a policy rule discards replies",
        path: "lan1 lan2:80",
        inject: &[Sh("lan2", "ip route add blackhole default table 100; ip rule add ipproto tcp sport 80 table 100")],
        undo: &[Sh("lan2", "ip rule del table 100")],
        expect: fails("route", "no_route").at("lan2").on_reply(),
    },
    Fault {
        name: "the destination's static neighbor entry is wrong",
        path: "lan1 lan2:80",
        inject: &[Sh("lan2", "ip neighbor replace $lan1 lladdr 02:00:00:00:00:99 dev eth0")],
        undo: &[Sh("lan2", "ip neighbor del $lan1 dev eth0")],
        expect: fails("neighbor", "wrong_neighbor").at("lan2").on_reply().showing(&["02:00:00:00:00:99"]),
    },
    Fault {
        name: "a static neighbor entry is wrong",
        path: "lan1 lan2:80",
        inject: &[Sh("lan1", "ip neighbor replace $lan2 lladdr 02:00:00:00:00:99 dev eth0")],
        undo: &[Sh("lan1", "ip neighbor del $lan2 dev eth0")],
        expect: fails("neighbor", "wrong_neighbor").at("lan1").showing(&["02:00:00:00:00:99"]),
    },
    Fault {
        name: "the destination drops ARP",
        path: "lan1 lan2:80",
        inject: &[Sh("lan2", "drop arp input; ip neighbor flush all"), Sh("lan1", "ip neighbor flush all")],
        undo: &[Sh("lan2", "undrop arp")],
        expect: fails("firewall", "firewall_drop").at("lan2").showing(&["arp f c"]),
    },
    Fault {
        name: "the destination drops neighbor discovery",
        path: "-6 lan1 lan2:80",
        inject: &[
            Sh("lan2", "ip6tables -I INPUT -p icmpv6 -j DROP; ip neighbor flush all"),
            Sh("lan1", "ip neighbor flush all"),
        ],
        undo: &[Sh("lan2", "ip6tables -D INPUT 1")],
        expect: fails("firewall", "firewall_drop").at("lan2").showing(&["rule 1 of the ip6tables INPUT chain"]),
    },
    Fault {
        name: "the destination has lost its address",
        path: "lan1 lan2:80",
        inject: &[Sh("lan2", "ip -4 address flush dev eth0")],
        undo: &[Sh("lan2", "ip address add $lan2/24 dev eth0")],
        expect: fails("address", "address_missing").at("lan2"),
    },
    Fault {
        name: "the destination's interface is down",
        path: "lan1 lan2:80",
        inject: &[Sh("lan2", "ip link set eth0 down")],
        undo: &[Sh("lan2", "ip link set eth0 up")],
        expect: fails("interface", "interface_down").at("lan2").showing(&["eth0"]),
    },
    Fault {
        name: "another machine has the same address",
        path: "lan1 lan2:80",
        inject: &[Sh("pc", "ip address add $lan2/24 dev eth0; ping -c 1 -I $lan2 192.168.1.1")],
        undo: &[Sh("pc", "ip address del $lan2/24 dev eth0"), Sh("lan1", "ip neighbor flush all")],
        expect: fails("neighbor", "duplicate_address").showing(&["02:00:00:00:00:20"]).intermittently(),
    },
];
