//! Faults between the hosts of an overlay.

use crate::explain::table::Change::Sh;
use crate::explain::table::{Fault, fails};

/// The daemon restores a deleted entry within milliseconds, so this script deletes it again each time.
const KEEP_DELETING_FDB_ENTRY: &str = r#"
delete="fdb del $ov2_mac dev vxlan0 self"
again="bridge monitor fdb | sed -un 's/^$ov2_mac.* self.*/$delete/p'"
nice -n -20 timeout 300 sh -c "{ $again & while sleep 1; do echo $delete; done; } | bridge -force -batch -" \
    >/dev/null 2>&1 &
echo $! >/run/deleter.pid
"#;

pub(super) const PLAIN: &[Fault] = &[
    Fault {
        name: "the destination's host drops VXLAN",
        path: "ov1 ov2:80",
        inject: &[Sh("h2", "drop inet input udp dport 4789")],
        undo: &[Sh("h2", "undrop inet")],
        expect: fails("firewall", "firewall_drop").at("h2").showing(&["udp dport 4789 drop"]),
    },
    Fault {
        name: "the source's host drops incoming VXLAN",
        path: "ov1 ov2:80",
        inject: &[Sh("h1", "drop inet input udp dport 4789")],
        undo: &[Sh("h1", "undrop inet")],
        expect: fails("firewall", "firewall_drop").at("h1").on_reply().showing(&["udp dport 4789 drop"]),
    },
    Fault {
        name: "the source's host drops outgoing VXLAN",
        path: "ov1 ov2:80",
        inject: &[Sh("h1", "iptables -I OUTPUT -p udp --dport 4789 -j DROP")],
        undo: &[Sh("h1", "iptables -D OUTPUT 1")],
        expect: fails("firewall", "firewall_drop").at("h1").showing(&["rule 1 of the iptables OUTPUT chain"]),
    },
    Fault {
        name: "the switch drops VXLAN",
        path: "ov1 ov2:80",
        inject: &[Sh("switch", "drop bridge forward udp dport 4789")],
        undo: &[Sh("switch", "undrop bridge")],
        expect: fails("tunnel", "tunnel_blocked").showing(&["4789"]),
    },
    Fault {
        name: "the switch drops half of the VXLAN flows",
        path: "ov1 ov2:80",
        inject: &[Sh("switch", "drop bridge forward iifname p-h1 udp dport 4789 'udp sport & 1 == 1'")],
        undo: &[Sh("switch", "undrop bridge")],
        expect: fails("tunnel", "tunnel_blocked").showing(&["multipath"]).on_some_flows(),
    },
    Fault {
        name: "the underlay's MTU is too small",
        path: "ov1 ov2",
        inject: &[Sh("switch", "ip link set p-h2 mtu 1400")],
        undo: &[Sh("switch", "ip link set p-h2 mtu 1500")],
        expect: fails("mtu", "mtu_exceeded").showing(&["-o mtu=135"]),
    },
    Fault {
        name: "a host drops large VXLAN packets",
        path: "ov1 ov2",
        inject: &[Sh("h2", "drop inet input udp dport 4789 udp length gt 600")],
        undo: &[Sh("h2", "undrop inet")],
        expect: fails("firewall", "firewall_drop").at("h2").showing(&["udp length > 600 drop"]),
    },
    Fault {
        name: "a rule on the overlay's bridge",
        // TCP and UDP skip the bridge.
        path: "ov1 ov2",
        inject: &[Sh("h2/ov", "drop bridge forward icmp type echo-request")],
        undo: &[Sh("h2/ov", "undrop bridge")],
        expect: fails("firewall", "firewall_drop").at("h2").showing(&["bridge f c"]),
    },
    Fault {
        name: "the tunnel's bridge port is disabled",
        path: "ov1 ov2",
        inject: &[Sh("h2/ov", "bridge link set dev vxlan0 state 0")],
        undo: &[Sh("h2/ov", "bridge link set dev vxlan0 state 3")],
        expect: fails("bridge", "bridge_port_blocked").at("h2").showing(&["vxlan0"]),
    },
    Fault {
        name: "an IPsec policy discards VXLAN",
        path: "ov1 ov2:80",
        inject: &[Sh(
            "h2",
            "ip xfrm policy add src 192.168.1.11 proto udp dport 4789 dir in tmpl proto esp mode transport",
        )],
        undo: &[Sh("h2", "ip xfrm policy flush")],
        expect: fails("firewall", "kernel_drop").at("h2").showing(&["IPsec"]),
    },
    Fault {
        name: "the container has changed its MAC address",
        path: "ov1 ov2:80",
        inject: &[Sh("ov2", "ip link set eth0 address 02:00:00:00:00:99")],
        undo: &[Sh("ov2", "ip link set eth0 address $ov2_mac")],
        expect: fails("neighbor", "wrong_neighbor").at("ov2").showing(&["02:00:00:00:00:99"]),
    },
    Fault {
        name: "the FDB entry is deleted",
        path: "ov1 ov2:80",
        inject: &[Sh("h1/ov", KEEP_DELETING_FDB_ENTRY)],
        undo: &[Sh("h1", "kill $(cat /run/deleter.pid)")],
        expect: fails("fdb", "fdb_missing").at("h1").intermittently(),
    },
];

pub(super) const MULTICAST: &[Fault] = &[
    Fault {
        name: "the switch drops VXLAN on an overlay with multicast",
        path: "cast1 cast2:80",
        inject: &[Sh("switch", "drop bridge forward udp dport 4789")],
        undo: &[Sh("switch", "undrop bridge")],
        expect: fails("tunnel", "tunnel_blocked").showing(&["4789"]),
    },
    Fault {
        name: "a rule on the bridge of an overlay with multicast",
        path: "cast1 cast2:80",
        inject: &[Sh("h2/cast", "drop bridge forward tcp dport 80")],
        undo: &[Sh("h2/cast", "undrop bridge")],
        expect: fails("firewall", "firewall_drop").at("h2").showing(&["bridge f c"]),
    },
];

pub(super) const ENCRYPTED: &[Fault] = &[
    Fault {
        name: "the destination's host drops WireGuard",
        path: "secure1 secure2:80",
        inject: &[Sh("h2", "drop inet input udp dport 4799")],
        undo: &[Sh("h2", "undrop inet")],
        expect: fails("firewall", "firewall_drop").at("h2").showing(&["udp dport 4799 drop"]),
    },
    Fault {
        name: "the switch drops WireGuard",
        path: "secure1 secure2:80",
        inject: &[Sh("switch", "drop bridge forward udp dport 4799")],
        undo: &[Sh("switch", "undrop bridge")],
        expect: fails("tunnel", "tunnel_blocked").showing(&["4799"]),
    },
    Fault {
        name: "the underlay's MTU is too small for WireGuard",
        path: "secure1 secure2",
        inject: &[Sh("switch", "ip link set p-h2 mtu 1400")],
        undo: &[Sh("switch", "ip link set p-h2 mtu 1500")],
        expect: fails("mtu", "mtu_exceeded"),
    },
    Fault {
        name: "a container behind WireGuard drops the port",
        path: "secure1 secure2:80",
        inject: &[Sh("secure2", "drop inet input tcp dport 80")],
        undo: &[Sh("secure2", "undrop inet")],
        expect: fails("firewall", "firewall_drop").at("secure2").showing(&["tcp dport 80 drop"]),
    },
];
