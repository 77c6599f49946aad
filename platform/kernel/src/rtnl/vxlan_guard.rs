//! Keeps containers behind other software's NAT, such as Docker's, away from the host's VXLAN ports.
//!
//! Masquerading preserves source ports. If a container sends from the VXLAN port, connection tracking treats the
//! overlay packets that come back as replies, and delivers them to the container. If it sends to that port, its packets
//! appear to come from this host, and pass a firewall that admits only cluster members.
//!
//! The rules do not use `ct` expressions, which would enable connection tracking on hosts that do not need it.

use super::{
    nft::{Chain, Family, Hook, Table},
    nft_rule::{
        Base, Comparison::Equal, Expression, Meta, Verdict, compare, interface, load, meta, source_address_type,
        verdict,
    },
};
use std::collections::BTreeSet;

/// The bridges that are known to have only containers behind them. Any other bridge may be the underlay.
const DOCKER_BRIDGES: [&str; 2] = ["docker0", "docker_gwbridge"];

/// The kinds of interfaces through which container runtimes connect containers to the host.
const CONTAINER_LINK_KINDS: [&str; 2] = ["bridge", "veth"];

/// The offsets of the ports in a UDP header.
const SOURCE_PORT: u32 = 0;
const DESTINATION_PORT: u32 = 2;

/// Builds the table that guards `ports`. It has no rules if there are no ports.
pub(super) fn table(ports: &BTreeSet<u16>) -> Table {
    let (mut input, mut translated) = (Vec::new(), Vec::new());
    let has_host_address = [source_address_type(0), compare(0, Equal, &u32::from(libc::RTN_LOCAL).to_ne_bytes())];
    for port in ports {
        let udp = |offset| {
            let protocol = [meta(Meta::Transport, 0), compare(0, Equal, &[17])];
            [protocol, [load(Base::Transport, offset, 2, 0), compare(0, Equal, &port.to_be_bytes())]].concat()
        };
        let drop = |parts: &[&[Expression]]| [parts.concat(), vec![verdict(Verdict::Drop)]].concat();
        input.extend(DOCKER_BRIDGES.map(|name| drop(&[&udp(DESTINATION_PORT), &interface(Meta::Device, name)])));
        for kind in CONTAINER_LINK_KINDS {
            let forwarded = interface(Meta::DeviceKind, kind);
            translated
                .extend([SOURCE_PORT, DESTINATION_PORT].map(|at| drop(&[&udp(at), &forwarded, &has_host_address])));
        }
    }
    Table {
        family: Family::Inet,
        name: "trunkline-vxlan",
        sets: Vec::new(),
        chains: vec![
            Chain { name: "input", hook: Hook::Input, priority: 0, rules: input },
            // Run after source NAT (priority 100), but before the connection tracking entry is confirmed.
            Chain { name: "translated", hook: Hook::Postrouting, priority: 200, rules: translated },
        ],
    }
}
