//! Decides which connection tracking entries no longer agree with the NAT rules.
//!
//! NAT rules see only the first packet of a flow. The flow then keeps its translation for as long as packets arrive,
//! even if the rule is gone or the address now belongs to another container.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use model::{PortMap, PortProtocol};
use plan::egress::{EgressRules, Publication};
use plan::nft::exposed::ExposedRules;

/// The addresses of the packets in one direction of a flow. The ports are 0 for protocols that have none.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tuple {
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
}

/// A connection tracking entry. Each tuple describes packets as they arrive, before translation.
#[derive(Debug, Clone, Copy)]
pub struct Flow {
    /// The transport protocol, or `None` if its ports cannot be published.
    pub(crate) protocol: Option<PortProtocol>,
    pub(crate) original: Tuple,
    pub(crate) reply: Tuple,
    /// For TCP, whether the handshake has completed.
    pub(crate) assured: bool,
}

impl Flow {
    /// Returns the addresses of the client and of the server, which is the destination after translation.
    pub fn ends(&self) -> [IpAddr; 2] {
        [self.original.source.ip(), self.reply.source.ip()]
    }

    fn is_masqueraded(&self) -> bool {
        self.original.source.ip() != self.reply.destination.ip()
    }
}

/// Returns whether source NAT gave a UDP flow one of `ports`.
pub fn is_masqueraded_from(flow: &Flow, ports: &BTreeSet<u16>) -> bool {
    flow.protocol == Some(PortProtocol::Udp) && flow.is_masqueraded() && ports.contains(&flow.reply.destination.port())
}

/// Returns whether `flow` goes to a port that `map` translates on the `own` addresses of a container, but started
/// before the rules existed. An established TCP connection is left alone.
pub fn bypasses_map(flow: &Flow, map: &PortMap, own: &[IpAddr]) -> bool {
    let Some(protocol) = flow.protocol else { return false };
    let asked = flow.original.destination;
    let is_established = protocol == PortProtocol::Tcp && flow.assured;
    let is_untranslated = flow.reply.source == asked && map.target(protocol, asked.port()) != asked.port();
    own.contains(&asked.ip()) && is_untranslated && !is_established
}

/// Returns whether a `flow` in the namespace of the exposed addresses leads elsewhere than a new one would.
pub fn bypasses_forwards(flow: &Flow, rules: &ExposedRules) -> bool {
    let asked = flow.original.destination;
    flow.protocol.is_some_and(|protocol| rules.target(protocol, asked).unwrap_or(asked) != flow.reply.source)
}

/// Returns whether `flow` must be deleted. `active` holds the egress addresses whose flows are valid, and `local` holds
/// the host's addresses.
pub fn is_stale(flow: &Flow, rules: &EgressRules, active: &BTreeSet<IpAddr>, local: &BTreeSet<IpAddr>) -> bool {
    let [client, server] = flow.ends();
    for address in [client, server] {
        let is_container = rules.is_on_bridge(address) && !is_local(address, local);
        if is_container && !active.contains(&address) {
            return true;
        }
    }

    // An established TCP connection cannot capture new clients, and deleting its entry would break it.
    if flow.protocol == Some(PortProtocol::Tcp) && flow.assured {
        return false;
    }

    let target = |at| published_target(flow, at, rules, local);
    let bypasses_port = target(flow.original.destination).is_some_and(|target| target != server);
    bypasses_port || (flow.is_masqueraded() && target(flow.reply.destination).is_some())
}

fn is_local(address: IpAddr, local: &BTreeSet<IpAddr>) -> bool {
    address.is_loopback() || local.contains(&address)
}

/// Returns the container address to which the rules translate `at` for the protocol of `flow`.
fn published_target(flow: &Flow, at: SocketAddr, rules: &EgressRules, local: &BTreeSet<IpAddr>) -> Option<IpAddr> {
    for Publication { ports, to } in &rules.published {
        let is_published = Some(ports.protocol) == flow.protocol
            && ports.host_ports().contains(&at.port())
            && ports.address.map_or_else(|| is_local(at.ip(), local), |address| address == at.ip());
        if is_published && let Some(target) = to.iter().find(|target| target.is_ipv4() == at.is_ipv4()) {
            return Some(*target);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `PROTOCOL SOURCE DESTINATION REPLY_SOURCE REPLY_DESTINATION [assured]`.
    fn flow(text: &str) -> Flow {
        let words: Vec<&str> = text.split(' ').collect();
        let tuple =
            |at: usize| Tuple { source: words[at].parse().unwrap(), destination: words[at + 1].parse().unwrap() };
        Flow { protocol: words[0].parse().ok(), original: tuple(1), reply: tuple(3), assured: words.len() > 5 }
    }

    #[test]
    fn only_flows_that_contradict_the_rules_are_stale() {
        let addresses = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<BTreeSet<IpAddr>>();
        let publish = |ports: &str| Publication { ports: ports.parse().unwrap(), to: vec![[172, 31, 0, 2].into()] };
        let rules = EgressRules {
            prefixes: vec!["172.31.0.0/16".parse().unwrap()],
            published: ["514:514/udp", "40000:80"].map(publish).to_vec(),
            ..EgressRules::default()
        };
        let active = addresses(&["172.31.0.2", "172.31.0.3"]);
        let local = addresses(&["10.0.0.1", "172.31.0.1"]);
        for (text, stale) in [
            // Flows of active and released addresses.
            ("udp 10.0.0.9:7 10.0.0.1:514 172.31.0.2:514 10.0.0.9:7", false),
            ("udp 10.0.0.9:7 10.0.0.1:515 172.31.0.4:515 10.0.0.9:7", true),
            ("tcp 172.31.0.3:7 10.0.0.9:80 10.0.0.9:80 10.0.0.1:50000 assured", false),
            ("tcp 172.31.0.4:7 10.0.0.9:80 10.0.0.9:80 10.0.0.1:50000 assured", true),
            ("icmp 172.31.0.1:0 172.31.0.3:0 172.31.0.3:0 172.31.0.1:0", false),
            // Flows that started before their destination port was published.
            ("udp 10.0.0.9:7 10.0.0.1:514 10.0.0.1:514 10.0.0.9:7", true),
            ("udp 10.0.0.9:7 10.0.0.1:514 172.31.0.3:514 10.0.0.9:7 assured", true),
            ("tcp 10.0.0.9:7 10.0.0.1:40000 10.0.0.1:40000 10.0.0.9:7 assured", false),
            ("udp 10.0.0.1:7 10.0.0.9:514 10.0.0.9:514 10.0.0.1:7", false),
            ("udp [::1]:7 [::1]:514 [::1]:514 [::1]:7", false),
            // Flows that were masqueraded to a port before it was published.
            ("tcp 172.31.0.3:40000 10.0.0.9:7 10.0.0.9:7 10.0.0.1:40000", true),
            ("tcp 172.31.0.3:40000 10.0.0.9:7 10.0.0.9:7 10.0.0.1:40000 assured", false),
            ("udp 172.31.0.3:40000 10.0.0.9:7 10.0.0.9:7 10.0.0.1:40000", false),
        ] {
            assert_eq!(is_stale(&flow(text), &rules, &active, &local), stale, "{text}");
        }
    }
}
