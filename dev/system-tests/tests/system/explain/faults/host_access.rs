//! Faults between a host without containers and a container on another host.

use crate::explain::table::Change::Sh;
use crate::explain::table::{Fault, fails};

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "a host with host access drops its own requests",
        path: "h1 reached2:80",
        inject: &[Sh("h1", "drop inet output tcp dport 80")],
        undo: &[Sh("h1", "undrop inet")],
        expect: fails("firewall", "firewall_drop").at("h1").showing(&["tcp dport 80 drop"]),
    },
    Fault {
        name: "the overlay drops replies to a host",
        // TCP and UDP skip the bridge.
        path: "h1 reached2",
        inject: &[Sh("h1/reached", "drop bridge forward icmp type echo-reply")],
        undo: &[Sh("h1/reached", "undrop bridge")],
        expect: fails("firewall", "firewall_drop").at("h1").on_reply().showing(&["bridge f c"]),
    },
    Fault {
        name: "a VPN's routing table captures host access",
        path: "h1 reached2:80",
        inject: &[Sh(
            "h1",
            "ip link add vpn up type bridge; ip route add 10.7.0.0/24 dev vpn table 52; ip rule add table 52",
        )],
        undo: &[Sh("h1", "ip rule del table 52; ip route flush table 52; ip link del vpn")],
        expect: fails("route", "wrong_route").at("h1").showing(&["dev vpn table 52"]),
    },
    Fault {
        name: "host access is disabled",
        path: "h1 reached2:80",
        inject: &[Sh("h1", "trunkline network update reached -o host_access=false")],
        undo: &[Sh("h1", "trunkline network update reached -o host_access=true")],
        expect: fails("route", "isolated").at("h1").showing(&["host_access=true"]),
    },
];
