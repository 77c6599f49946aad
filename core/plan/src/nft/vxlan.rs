//! The host's table for VXLAN packets, which decides who may send them and whether they are tracked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::{FindingCode, Vni};

use super::{Element, Table, Text, element};

/// The priority that tags the frames from a host's interface on an overlay. Setting it on a socket takes privileges.
pub(super) const HOST_PRIORITY: u32 = 0x7472_0000;

/// The priority that tags VXLAN packets from unknown addresses, and stays with the frames inside them.
pub(super) const UNKNOWN_PRIORITY: u32 = 0x7473_0000;

/// The sets of the hosts' IPv4 and IPv6 addresses.
const MEMBERS: [&str; 2] = ["members4", "members6"];

/// The rules for the VXLAN packets of this host's overlays.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VxlanPolicy {
    /// The UDP ports that containers behind other software's NAT must not use with the `members`.
    pub ports: BTreeSet<u16>,
    /// The overlays that use the underlay directly, by UDP port and VNI.
    pub overlays: BTreeMap<(u16, Vni), VxlanSenders>,
    /// The underlay addresses of the cluster's hosts.
    pub members: BTreeSet<IpAddr>,
    /// The address on which this host receives their packets.
    pub own: Option<IpAddr>,
    /// The ports whose packets are not exempt from connection tracking, because the host's firewall may need it.
    pub tracked: BTreeSet<u16>,
    /// The ports and VNIs of the cluster's unencrypted overlays, on which other hosts trust this host's address.
    pub trusted: BTreeSet<(u16, Vni)>,
    /// The VXLAN ports that no other software uses. Bridges are kept from them whatever the VNI.
    pub exclusive: BTreeSet<u16>,
}

/// The source addresses from which an overlay accepts VXLAN packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VxlanSenders {
    /// The addresses in [`VxlanPolicy::members`].
    Members,
    /// The members and one configured peer.
    MembersAnd(IpAddr),
    /// Any address, because the VTEPs in a multicast group are not known in advance.
    Any,
}

impl VxlanPolicy {
    /// Builds the table, which is needed only if there are ports.
    pub fn table(&self) -> Table {
        let rules = self.ports.iter().map(|port| self.rules(*port)).collect();
        let table = Table::new(Text::new("trunkline-vxlan"), FindingCode::OverlayFilterMissing, rules);
        let elements = self.members.iter().map(|host| Element::address(MEMBERS, *host)).collect();
        Table { is_needed: !self.ports.is_empty(), elements, ..table }
    }

    fn rules(&self, port: u16) -> Text {
        let mut vnis = Vec::new();
        let mut restricted = Vec::new();
        let mut peers = Vec::new();
        let mut closed_peers = Vec::new();
        for (&(overlay_port, vni), &senders) in &self.overlays {
            if overlay_port != port {
                continue;
            }
            vnis.push(vni.get());
            if senders != VxlanSenders::Any {
                restricted.push(vni.get());
            }
            if let VxlanSenders::MembersAnd(peer) = senders {
                peers.push(peer_rule("${ip} saddr ${peer} @th,96,24 ${vni} accept", peer).with("vni", vni.get()));
                closed_peers.push(peer_rule("${ip} daddr ${peer} counter drop", peer));
            }
        }

        let trusted = self.trusted.iter().chain(self.overlays.keys()).filter(|(other, _)| *other == port);
        let trusted_headers: BTreeSet<u32> = trusted.map(|(_, vni)| header(vni.get())).collect();
        let selection = if trusted_headers.is_empty() {
            include_str!("vxlan_encrypted.nft")
        } else {
            include_str!("vxlan_plain.nft")
        };

        let is_closed = !restricted.is_empty() && restricted.len() == vnis.len();
        let untracked = if self.tracked.contains(&port) { &[] } else { &vnis[..] };
        let untracked: Vec<u32> = untracked.iter().copied().map(header).collect();
        Text::from_iter([Text::new(include_str!("vxlan.nft")), Text::new(selection)])
            .with("own", self.own)
            .with("ip", self.own.map(|own| element::for_family(["ip", "ip6"], own)))
            .with("members", self.own.map(|own| element::for_family(MEMBERS, own)))
            .with("peers", Text::from_iter(peers))
            .with("closed_peers", Text::from_iter(closed_peers))
            .with("port", port)
            .with("egress_bridge", crate::overlay::GATEWAY_BRIDGE)
            .with("host_priority", HOST_PRIORITY)
            .with("unknown_priority", UNKNOWN_PRIORITY)
            .with("trusted_headers", Vec::from_iter(trusted_headers))
            .with("vnis", vnis)
            .when("if_exclusive", self.exclusive.contains(&port))
            .when("if_closed", is_closed)
            .when("if_restricted", !restricted.is_empty())
            .with("restricted", restricted)
            .with("untracked", untracked)
    }
}

/// Returns the word of the VXLAN header that has `vni`. Its last byte is reserved, and must be zero.
fn header(vni: u32) -> u32 {
    vni << 8
}

/// Fills in a rule about an overlay's configured peer.
fn peer_rule(template: &'static str, peer: IpAddr) -> Text {
    Text::new(template).with("ip", element::for_family(["ip", "ip6"], peer)).with("peer", peer)
}
