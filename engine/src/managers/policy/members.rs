//! Copies what enforcement needs to know about endpoints out of the registry, so that its lock is held only briefly.

use std::net::IpAddr;

use model::{Endpoint, EndpointId, Network, NetworkId};
use policy::Identity;

use crate::managers::policy::identity;
use crate::port_filter::PortId;
use crate::registry::Registry;
use crate::registry::orphaned_links::OrphanedLink;

/// An overlay endpoint on any host.
pub(super) struct Member {
    pub(super) id: EndpointId,
    pub(super) network: NetworkId,
    pub(super) identity: Identity,
    /// The addresses from which the endpoint sends on the overlay, including its link-local address.
    pub(super) addresses: Vec<IpAddr>,
    /// The endpoint's port on the overlay's bridge, if it is local.
    pub(super) port: Option<PortId>,
    /// Its port on this host's egress bridge, if it has one.
    pub(super) egress: Option<PortId>,
}

impl Member {
    /// Looks up a local or remote endpoint. Returns `None` if it is gone or not on an overlay.
    pub(super) fn find(registry: &Registry, id: &EndpointId) -> Option<Self> {
        let local = registry.endpoints.get(id);
        let endpoint = local.or_else(|| registry.remote.get(id))?;
        let network = registry.networks.get(&endpoint.network).filter(|it| it.settings.driver.is_overlay())?;
        Some(Self::new(network, endpoint, local.is_some()))
    }

    /// Returns all members of an overlay.
    pub(super) fn all_on(registry: &Registry, network: &Network) -> Vec<Self> {
        let orphans = registry.orphans.links().iter().filter(|link| link.network() == Some(network.name.as_str()));
        let remote = registry.remote.on(&network.id).into_iter().map(|endpoint| Self::new(network, endpoint, false));
        let local = registry.endpoints.on(&network.id).into_iter().map(|endpoint| Self::new(network, endpoint, true));
        orphans.map(|link| Self::orphan(network, link)).chain(remote).chain(local).collect()
    }

    fn new(network: &Network, endpoint: &Endpoint, is_local: bool) -> Self {
        let port = is_local.then(|| PortId::Endpoint(endpoint.id.clone()));
        let egress = (is_local && !endpoint.egress.is_empty()).then(|| PortId::Egress(endpoint.id.clone()));
        Self {
            id: endpoint.id.clone(),
            network: network.id.clone(),
            identity: identity::identity(network, endpoint),
            addresses: plan::overlay::neighbors(endpoint).map(|entry| entry.address).collect(),
            port,
            egress,
        }
    }

    /// Describes an interface whose record is lost or invalid. Its container keeps running, with an unknown identity.
    fn orphan(network: &Network, link: &OrphanedLink) -> Self {
        let is_egress = !link.egress.is_empty();
        let port = (!is_egress).then(|| PortId::Endpoint(link.stand_in()));
        let egress = is_egress.then(|| PortId::Egress(link.stand_in()));
        Self {
            id: link.stand_in(),
            network: network.id.clone(),
            identity: Identity { network: network.name.to_string(), container: None },
            addresses: Vec::new(),
            port,
            egress,
        }
    }
}
