//! Interfaces of running containers that have no endpoint record, because the local store was lost.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use kernel::SandboxPath;
use model::dns::DnsListener;
use model::{EndpointId, Vni};
use plan::egress::Publication;
use plan::{LinkTag, Neighbor, Route};

/// An endpoint interface that has no record in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OrphanedLink {
    /// A human-readable description of the interface, its namespace and its alias.
    pub(crate) description: String,
    /// The part of the interface alias that identifies the endpoint. An endpoint's egress interface has the same value.
    pub(crate) endpoint: String,
    pub(crate) sandbox: SandboxPath,
    pub(crate) tag: LinkTag,
    pub(crate) addresses: Vec<IpNet>,
    pub(crate) mac: Option<model::MacAddr>,
    /// The neighbor entries that the egress bridge needs. Empty unless this is an overlay endpoint's egress interface.
    pub(crate) egress: Vec<Neighbor>,
}

impl OrphanedLink {
    /// Returns the neighbor entries by which the interface is reached.
    pub(crate) fn neighbors(&self) -> impl Iterator<Item = Neighbor> {
        self.addresses.iter().filter_map(|address| Some(Neighbor { address: address.addr(), mac: self.mac? }))
    }

    /// Returns an ID that stands in for that of the interface's endpoint.
    pub(crate) fn stand_in(&self) -> EndpointId {
        let mut id = [0; 32];
        id[..4].copy_from_slice(&self.tag.0.to_be_bytes());
        EndpointId::from_entropy(id)
    }

    /// Returns the network name from the interface alias.
    pub(crate) fn network(&self) -> Option<&str> {
        self.endpoint.split_once(" network ").map(|(_, name)| name)
    }
}

/// The orphaned interfaces on this host and the resources that they still use.
#[derive(Debug, Clone, Default)]
pub(crate) struct OrphanedLinks {
    links: Vec<OrphanedLink>,
    /// The VNIs of orphaned overlays. The kernel allows only one VXLAN device per VNI and port.
    vnis: BTreeSet<Vni>,
    /// The DNS listeners that the orphaned containers query.
    name_servers: Vec<(DnsListener, SandboxPath)>,
    /// The last saved list of published ports, which also includes ports of recorded and removed endpoints.
    saved_ports: Vec<Publication>,
}

impl OrphanedLinks {
    pub(crate) fn new(links: Vec<OrphanedLink>, vnis: BTreeSet<Vni>, saved_ports: Vec<Publication>) -> Self {
        Self { links, vnis, saved_ports, name_servers: Vec::new() }
    }

    /// Returns whether one of the interfaces has this IP address.
    pub(crate) fn use_address(&self, address: IpAddr) -> bool {
        self.links.iter().flat_map(|link| &link.addresses).any(|own| own.addr() == address)
    }

    /// Returns whether an orphaned interface belongs to the network called `network`.
    pub(crate) fn are_on(&self, network: &str) -> bool {
        self.links.iter().any(|link| link.network() == Some(network))
    }

    /// Returns whether an orphaned endpoint on `network` uses the egress bridge.
    pub(crate) fn use_egress_on(&self, network: &str) -> bool {
        self.links.iter().any(|link| !link.egress.is_empty() && link.network() == Some(network))
    }

    /// Returns whether any orphaned endpoint uses the egress bridge.
    pub(crate) fn use_egress(&self) -> bool {
        self.links.iter().any(|link| !link.egress.is_empty())
    }

    /// Returns the published ports that forward to orphaned endpoints.
    pub(crate) fn published(&self) -> impl Iterator<Item = &Publication> {
        self.saved_ports
            .iter()
            .filter(|published| self.egress_neighbors().any(|neighbor| published.to.contains(&neighbor.address)))
    }

    /// Returns the host routes to the overlay addresses of orphaned endpoints. See [`plan::overlay::gateway_routes`].
    pub(crate) fn gateway_routes(&self) -> Vec<Route> {
        let mut routes = Vec::new();
        for egress_link in self.links.iter().filter(|link| !link.egress.is_empty()) {
            let primary =
                self.links.iter().filter(|link| link.egress.is_empty() && link.endpoint == egress_link.endpoint);
            for destination in primary.flat_map(|link| &link.addresses).map(IpNet::addr) {
                if let Some(via) = egress_link.egress.iter().find(|own| own.address.is_ipv6() == destination.is_ipv6())
                {
                    routes.push(Route::new(destination.into(), Some(via.address)));
                }
            }
        }
        routes
    }

    pub(crate) fn egress_neighbors(&self) -> impl Iterator<Item = Neighbor> {
        self.links.iter().flat_map(|link| link.egress.iter().cloned())
    }

    pub(crate) fn links(&self) -> &[OrphanedLink] {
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
    pub(crate) fn remove(&mut self, gone: &[OrphanedLink]) {
        self.links.retain(|link| !gone.contains(link));
        if self.links.is_empty() {
            *self = Self::default();
        }

        let used: BTreeSet<&str> = self.links.iter().filter_map(OrphanedLink::network).collect();
        self.name_servers
            .retain(|(listener, _)| listener.network.as_deref().is_some_and(|network| used.contains(network)));
    }
}
