//! Faults whose path depends on the runtime of the containers on h1.

use crate::explain::table::Change::{Listen, Sh};
use crate::explain::table::{Fault, fails};

pub(super) const ALL: &[Fault] = &[
    Fault {
        name: "a firewall in the container",
        // This is the address of ov1. The lab has no DNS server on h2, so ov2 cannot resolve the name.
        path: "ov2 10.9.0.2:80",
        inject: &[Sh("ov1", "drop inet input tcp dport 80")],
        undo: &[Sh("ov1", "undrop inet")],
        expect: fails("firewall", "firewall_drop").at("ov1").showing(&["inet f c"]),
    },
    Fault {
        name: "a published service listens on 127.0.0.1",
        path: "h2 h1:8081",
        inject: &[Listen("ov1", "127.0.0.1:80")],
        undo: &[Listen("ov1", "[::]:80")],
        expect: fails("socket", "wrong_listen_address").at("ov1").showing(&["127.0.0.1"]),
    },
];

/// Faults for the runtimes that use Trunkline's egress bridge.
pub(super) const EGRESS_BRIDGE: &[Fault] = &[Fault {
    name: "a rule at the top of the host's FORWARD chain",
    path: "ov1 203.0.113.10:80",
    inject: &[Sh("h1", "forward_policy_drop iptables; iptables -I FORWARD -j DROP")],
    undo: &[Sh("h1", "iptables -D FORWARD -j DROP")],
    expect: fails("firewall", "firewall_drop")
        .at("h1")
        .showing(&["rule 1 of the iptables FORWARD chain", "-A FORWARD -j DROP"]),
}];

pub(super) const MACVLAN: &[Fault] = &[Fault {
    name: "a firewall in a macvlan container",
    path: "h2 lan1:80",
    inject: &[Sh("lan1", "drop inet input tcp dport 80")],
    undo: &[Sh("lan1", "undrop inet")],
    expect: fails("firewall", "firewall_drop").at("lan1").showing(&["inet f c"]),
}];

/// Faults for Docker, which uses its own bridge for egress.
pub(super) const DOCKER: &[Fault] = &[
    Fault {
        name: "a rule at the top of the host's FORWARD chain",
        path: "ov1 203.0.113.10:80",
        inject: &[Sh("h1", "iptables -I FORWARD -j DROP")],
        undo: &[Sh("h1", "iptables -D FORWARD -j DROP")],
        expect: fails("firewall", "firewall_drop")
            .at("h1")
            .showing(&["rule 1 of the iptables FORWARD chain", "-A FORWARD -j DROP"]),
    },
    Fault {
        name: "a forward chain drops by default",
        path: "ov1 203.0.113.10:80",
        inject: &[Sh(
            "h1",
            "nft 'add table inet f; add chain inet f c { type filter hook forward priority 0; policy drop; }'",
        )],
        undo: &[Sh("h1", "undrop inet")],
        expect: fails("firewall", "firewall_drop").at("h1").showing(&["the policy of nftables chain inet f c"]),
    },
    Fault {
        name: "a rule in DOCKER-USER",
        path: "h2 h1:8081",
        inject: &[Sh("h1", "iptables -I DOCKER-USER -i eth0 -j DROP")],
        undo: &[Sh("h1", "iptables -D DOCKER-USER 1")],
        expect: fails("firewall", "firewall_drop").at("h1").showing(&["rule 1 of the iptables DOCKER-USER chain"]),
    },
];
