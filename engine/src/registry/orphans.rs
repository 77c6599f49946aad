//! Links of endpoints that no record knows, because this host's store was lost: their containers run on.

use ipnet::IpNet;
use kernel::SandboxPath;
use model::Vni;
use model::dns::DnsListener;
use plan::egress::Publication;
use plan::{LinkTag, Neighbour, Route};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// An endpoint's link that no record knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnknownLink {
    /// The link and its namespace, and what it says it is, for people.
    pub(crate) description: String,
    /// What its alias says of the endpoint: a second link of it says the same.
    pub(crate) endpoint: String,
    pub(crate) sandbox: SandboxPath,
    pub(crate) tag: LinkTag,
    pub(crate) addresses: Vec<IpNet>,
    /// Of an overlay's endpoint, the second link, by which it leaves the host: what the egress bridge must know.
    pub(crate) way_out: Vec<Neighbour>,
}

impl UnknownLink {
    /// The name of its network.
    pub(crate) fn network(&self) -> Option<&str> {
        self.endpoint.split_once(" network ").map(|(_, name)| name)
    }
}

/// What such endpoints use on this host.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnknownLinks {
    pub(super) links: Vec<UnknownLink>,
    /// Of their overlays. The kernel has no two VXLAN devices of one VNI and port.
    pub(super) vnis: BTreeSet<Vni>,
    /// Where they ask for names.
    pub(super) name_servers: Vec<(DnsListener, SandboxPath)>,
    /// What was published when that was last written down, also to endpoints that are known, or gone.
    pub(super) noted: Vec<Publication>,
}

impl UnknownLinks {
    /// Returns whether one of the interfaces has this IP address.
    pub(crate) fn use_address(&self, address: IpAddr) -> bool {
        self.links.iter().flat_map(|link| &link.addresses).any(|own| own.addr() == address)
    }

    /// Whether one of them is on a network of this name.
    pub(crate) fn are_on(&self, network: &str) -> bool {
        self.links.iter().any(|link| link.network() == Some(network))
    }

    /// Whether one of those on a network leaves by the egress bridge.
    pub(crate) fn leave(&self, network: &str) -> bool {
        self.links.iter().any(|link| !link.way_out.is_empty() && link.network() == Some(network))
    }

    /// Whether one of them leaves by the egress bridge.
    pub(crate) fn use_egress(&self) -> bool {
        self.links.iter().any(|link| !link.way_out.is_empty())
    }

    /// The ports of this host that lead to them.
    pub(crate) fn published(&self) -> impl Iterator<Item = &Publication> {
        let is_theirs = |to: &IpAddr| self.egress_neighbours().any(|neighbour| neighbour.address == *to);
        self.noted.iter().filter(move |published| published.to.iter().any(is_theirs))
    }

    /// The host's routes to their addresses in their overlays ([`plan::overlay::gateway_routes`]).
    pub(crate) fn routes_inward(&self) -> Vec<Route> {
        let route = |out: &UnknownLink, to: IpAddr| {
            let via = out.way_out.iter().map(|own| own.address).find(|own| own.is_ipv6() == to.is_ipv6())?;
            Some(Route { destination: to.into(), via: Some(via), source: None, metric: None })
        };
        let of = |out: &UnknownLink| {
            let first = self.links.iter().filter(|link| link.way_out.is_empty() && link.endpoint == out.endpoint);
            first.flat_map(|link| &link.addresses).filter_map(|to| route(out, to.addr())).collect::<Vec<_>>()
        };
        self.links.iter().filter(|link| !link.way_out.is_empty()).flat_map(of).collect()
    }

    pub(crate) fn egress_neighbours(&self) -> impl Iterator<Item = Neighbour> {
        self.links.iter().flat_map(|link| link.way_out.iter().cloned())
    }

    pub(crate) fn new(links: Vec<UnknownLink>, vnis: BTreeSet<Vni>, noted: Vec<Publication>) -> Self {
        Self { links, vnis, noted, name_servers: Vec::new() }
    }

    pub(crate) fn links(&self) -> &[UnknownLink] {
        &self.links
    }

    pub(crate) fn vnis(&self) -> &BTreeSet<Vni> {
        &self.vnis
    }

    pub(crate) fn name_servers(&self) -> &[(DnsListener, SandboxPath)] {
        &self.name_servers
    }

    pub(crate) fn set_name_servers(&mut self, servers: Vec<(DnsListener, SandboxPath)>) {
        self.name_servers = servers;
    }

    /// Removes interfaces that no longer exist, and releases the resources that only they used.
    pub(crate) fn remove(&mut self, gone: &[UnknownLink]) {
        self.links.retain(|link| !gone.contains(link));
        if self.links.is_empty() {
            *self = Self::default();
        }
        let is_used = |network: &str| self.links.iter().any(|link| link.network() == Some(network));
        self.name_servers.retain(|(listener, _)| listener.network.as_deref().is_some_and(is_used));
    }
}
