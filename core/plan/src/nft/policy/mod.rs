//! The tables that enforce network policies.

pub mod elements;

use std::collections::BTreeSet;

use elements::{DOCKER_BRIDGE, UNRESTRICTED};
use model::FindingCode;

use super::element::Field;
use super::{Abilities, Element, Family, Gate, InterfaceName, Table, Text};
use crate::LinkTag;
use crate::overlay::{GATEWAY_BRIDGE, GATEWAY_PORT_PREFIX};

/// The chains whose counters have the packets that no ingress rule and no egress rule allowed.
pub const DROP_CHAINS: [&str; 2] = ["drop_ingress", "drop_egress"];

/// The sets of an overlay's table that make it guess the direction of connections for ten minutes after it was loaded.
pub const ADOPTING: [&str; 2] = [ADOPTING_SET, ADOPTING_BRIDGED_SET];
const ADOPTING_SET: &str = "adopting";
const ADOPTING_BRIDGED_SET: &str = "adopting_bridged";

/// The MAC address that starts with [`Gate::STAMP`].
const STAMP_MAC: &str = "74:72:6e:6b:00:00";

/// The mark that replaces [`STAMP_MAC`]. Routing rules see it, so it has a single bit, which they rarely test.
const STAMP_MARK: u32 = 0x0800_0000;

/// Accepts IGMP (RFC 9776) and MLD (RFC 9777), which are never routed.
const GROUP_MANAGEMENT: &str = "
    ${is_ipv4} meta l4proto igmp ip daddr 224.0.0.0/4 accept
    ${is_ipv6} icmpv6 type { 130, 131, 132, 143 } ip6 daddr ff00::/8 accept";

/// Matches neighbor discovery without redirects (RFC 4861 sections 6.1 and 7.1).
const NEIGHBOR_DISCOVERY: &str = "${is_ipv6} icmpv6 type 133-136 ip6 hoplimit 255";

/// Matches a packet from a server's port to one in the ephemeral range.
///
/// Conntrack takes the sender of the first packet that it sees for the client. For a connection that was open before
/// the first policy, that may be the server, so go by the ports instead.
const LOOKS_LIKE_REPLY: &str = "tcp flags & syn == 0 tcp sport & 0x8000 == 0 tcp dport & 0x8000 != 0";

/// The path on which a firewall filters packets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Site {
    /// The ports of an overlay's bridge, which are identified by their tags.
    Overlay,
    /// The host's egress bridge, whose containers are identified by their addresses.
    Egress,
    /// A macvlan or ipvlan interface in its sandbox.
    Sandbox {
        /// The interface's tag.
        tag: LinkTag,
        /// The protection against raw and packet sockets, if the interface's egress is isolated.
        seal: Option<Seal>,
    },
    /// The traffic of [`DOCKER_BRIDGE`], whose containers are identified by their addresses.
    DockerEgress,
    /// The ports of [`DOCKER_BRIDGE`].
    DockerPorts {
        /// Whether a policy isolates any container that has or may get such a port.
        has_isolated: bool,
    },
}

impl Site {
    /// Returns whether the site's table requires the mark of the [port filter](crate::port_filter).
    pub fn checks_mark(&self) -> bool {
        matches!(self, Self::Egress | Self::DockerPorts { .. })
    }

    /// Returns whether the site filters what the host routes, and therefore identifies containers by address.
    fn is_on_host(&self) -> bool {
        matches!(self, Self::Egress | Self::DockerEgress)
    }
}

/// Lets an interface transmit only ARP, announcements, DHCP requests and the packets that its firewall has allowed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seal {
    /// The interface's name.
    pub interface: InterfaceName,
    /// The first half of a secret that identifies allowed packets.
    pub mark: u32,
    /// The second half of the secret.
    pub priority: u32,
}

/// Returns the name of a site's table.
pub fn name(site: &Site) -> Text {
    match site {
        Site::Overlay | Site::Egress => Text::new("trunkline-policy"),
        Site::Sandbox { tag, .. } => Text::new("trunkline-policy-${tag}").with("tag", *tag),
        Site::DockerEgress => Text::new("trunkline-policy-docker"),
        Site::DockerPorts { .. } => Text::new("trunkline-docker-ports"),
    }
}

/// Builds a site's table, which is needed only if it has `elements`.
pub fn table(site: &Site, elements: BTreeSet<Element>, abilities: Abilities) -> Table {
    let Abilities { can_rewrite, has_port_filter } = abilities;
    let rules = with_stamp(rules(site), can_rewrite).when("if_filtered", has_port_filter);
    let empty = Table::new(name(site), FindingCode::PolicyNotEnforced, rules);
    let gate = Gate { bridge: GATEWAY_BRIDGE, has_open_ports: false, accepts_any_mark: !can_rewrite };
    let mut table = Table { is_needed: !elements.is_empty(), elements, ..empty };

    match site {
        Site::Overlay => {
            table.fallback = Some(table.rules.clone().with("bridged_tracking", ""));
            table.rules = table.rules.with("bridged_tracking", tracking(ADOPTING_BRIDGED_SET));
            table.uses_br_netfilter = true;
        }
        Site::Sandbox { tag, seal: Some(seal) } => table.elements.extend(stamps(*tag, seal)),
        Site::Egress => table.gate = Some(gate),
        Site::DockerPorts { has_isolated } => {
            table.gate = Some(Gate { bridge: DOCKER_BRIDGE, has_open_ports: true, ..gate });
            // The gate also stops Swarm's containers, which only a policy justifies.
            table.is_gate_needed = *has_isolated;
        }
        _ => {}
    }
    table
}

fn rules(site: &Site) -> Text {
    let (family, rules) = match site {
        Site::Overlay => (Family::Bridge, Text::new(include_str!("overlay.nft"))),
        Site::Egress => (Family::Inet, host_rules(GATEWAY_BRIDGE)),
        Site::DockerEgress => (Family::Inet, host_rules(DOCKER_BRIDGE)),
        Site::DockerPorts { .. } => (Family::Bridge, Text::new(include_str!("docker_ports.nft"))),
        Site::Sandbox { tag, seal } => {
            let sealed = seal.as_ref().map(|it| Text::new(include_str!("seal.nft")).with("interface", &it.interface));
            let rules = Text::new(include_str!("sandbox.nft")).with("seal", sealed).with("tag", tag.0);
            (Family::Inet, rules.when("if_sealed", seal.is_some()).when("if_unsealed", seal.is_none()))
        }
    };

    let is_bridge = family == Family::Bridge;
    rules
        .with("checked", crate::port_filter::MARK)
        .with("decide", decide(site))
        .with("tracking", tracking(ADOPTING_SET))
        .with("group_management", Text::new(GROUP_MANAGEMENT))
        .with("neighbor_discovery", NEIGHBOR_DISCOVERY)
        .with("looks_like_reply", LOOKS_LIKE_REPLY)
        .with("is_ipv4", if is_bridge { "meta protocol ip" } else { "meta nfproto ipv4" })
        .with("is_ipv6", if is_bridge { "meta protocol ip6" } else { "meta nfproto ipv6" })
        .with("port_prefix", GATEWAY_PORT_PREFIX)
        .with("mark", Gate::STAMP)
        .with("other_mark", Gate::STAMP ^ 1)
}

/// Fills in how frames for the host are stamped for the [`Gate`].
fn with_stamp(rules: Text, can_rewrite: bool) -> Text {
    if can_rewrite {
        return rules.with("stamp", "ether daddr set ${mac}").with("mac", STAMP_MAC).with("unstamp", None::<Text>);
    }

    rules
        .with("stamp", "meta mark 0 meta mark set ${stamp_mark}")
        .with("unstamp", Text::new(include_str!("unstamp.nft")))
        .with("bridges", vec![GATEWAY_BRIDGE, DOCKER_BRIDGE])
        .with("stamp_mark", STAMP_MARK)
}

fn host_rules(bridge: &'static str) -> Text {
    let is_docker = bridge == DOCKER_BRIDGE;
    let gate = if is_docker { None } else { Some(Text::new(include_str!("gate.nft")).with("bridge", bridge)) };
    Text::new(include_str!("host.nft"))
        .with("bridge", bridge)
        .with("gate", gate)
        .when("if_docker", is_docker)
        .when("if_own", !is_docker)
}

fn tracking(adopting: &'static str) -> Text {
    Text::new(include_str!("tracking.nft")).with("adopting", adopting).with("looks_like_reply", LOOKS_LIKE_REPLY)
}

/// Builds the sets, and the chains `ingress_request`, `ingress_reply`, `egress_request` and `egress_reply`.
fn decide(site: &Site) -> Text {
    let services = [false, true].map(|is_reply| for_kind(include_str!("services.nft"), site, is_reply));
    let mut checks = Vec::new();
    for is_egress in [false, true] {
        for is_reply in [false, true] {
            checks.push(check(site, is_egress, is_reply));
        }
    }

    Text::new(include_str!("decide.nft"))
        .with("services", Text::from_iter(services))
        .with("checks", Text::from_iter(checks))
        .with("unrestricted", UNRESTRICTED)
        .when("by_link", !site.is_on_host())
        .when("by_address", site.is_on_host())
}

/// Builds the chain that checks the requests or the replies of one direction.
fn check(site: &Site, is_egress: bool, is_reply: bool) -> Text {
    let is_overlay = *site == Site::Overlay;
    let is_sent = is_egress != is_reply;

    // On the host, NAT may have changed the packet, so take the peer's address from connection tracking.
    let peer = if site.is_on_host() {
        Text::new(if is_egress { "ct original ${ip} daddr" } else { "ct original ${ip} saddr" })
    } else {
        Text::new(if is_sent { "${ip} daddr" } else { "${ip} saddr" })
    };

    for_kind(include_str!("check.nft"), site, is_reply)
        .with("direction", if is_egress { "egress" } else { "ingress" })
        .when("if_egress", is_egress)
        // A bridge receives what the container sends.
        .with("group", if is_sent == is_overlay { "iifgroup" } else { "oifgroup" })
        .with("own", if is_sent { "saddr" } else { "daddr" })
        .with("peer4", peer.clone().with("ip", "ip"))
        .with("peer6", peer.with("ip", "ip6"))
        .with("grant", "meta mark set meta priority . meta mark map @grants")
}

/// Fills in the parts of `template` that differ between requests and replies.
fn for_kind(template: &'static str, site: &Site, is_reply: bool) -> Text {
    Text::new(template)
        .with("kind", if is_reply { "reply" } else { "request" })
        .with("service_port", if is_reply { "sport" } else { "dport" })
        // A reply passes an overlay's table twice, so it must keep its mark.
        .with("final_mark", u32::from(is_reply && *site == Site::Overlay))
}

/// Returns the elements with a seal's secret. Each process has other secrets, so they are not part of the rules.
fn stamps(tag: LinkTag, seal: &Seal) -> [Element; 4] {
    let stamp = |set| Element::new(set, [seal.mark, seal.priority].map(Field::Number));
    let half = |set, value| Element::new(set, [Field::Number(tag.0)]).to(value);
    [stamp("stamps"), stamp("looped_stamps"), half("stamp_marks", seal.mark), half("stamp_priorities", seal.priority)]
}
