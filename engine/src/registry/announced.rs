//! The overlay endpoints that other hosts have reported directly, because an outage keeps them from the store's watch.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use model::{EndpointId, HostId, MacAddr, NetworkId};
use serde::{Deserialize, Serialize};

use crate::registry::change::{Change, ChangeFeed};

/// Announced endpoints by host. Their changes are published as [`Change::RemoteEndpoint`]. They only steer traffic, so
/// names, policies and allocation ignore them.
#[derive(Debug, Clone, Default)]
pub(crate) struct AnnouncedEndpoints {
    by_host: BTreeMap<HostId, BTreeMap<EndpointId, AnnouncedEndpoint>>,
    changes: Arc<ChangeFeed>,
}

impl AnnouncedEndpoints {
    /// Creates an empty collection that publishes to `changes`.
    pub(crate) fn new(changes: Arc<ChangeFeed>) -> Self {
        Self { by_host: BTreeMap::new(), changes }
    }

    /// Returns the endpoint `id` and its host.
    pub(crate) fn get(&self, id: &EndpointId) -> Option<(&HostId, &AnnouncedEndpoint)> {
        self.by_host.iter().find_map(|(host, endpoints)| Some((host, endpoints.get(id)?)))
    }

    /// Returns the hosts that have announced an endpoint.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &HostId> {
        self.by_host.keys()
    }

    pub(crate) fn has_host(&self, host: &HostId) -> bool {
        self.by_host.contains_key(host)
    }

    /// Replaces the endpoints of `host`. New ones take their addresses from the records that are older than `revision`.
    pub(crate) fn replace(&mut self, host: &HostId, endpoints: Vec<AnnouncedEndpoint>, revision: u64) {
        let old = self.by_host.remove(host).unwrap_or_default();
        let new: BTreeMap<_, _> = endpoints.into_iter().map(|endpoint| (endpoint.id.clone(), endpoint)).collect();

        for endpoint in old.values().filter(|endpoint| new.get(&endpoint.id) != Some(endpoint)) {
            self.publish(endpoint, 0);
        }
        for endpoint in new.values().filter(|endpoint| old.get(&endpoint.id) != Some(endpoint)) {
            self.publish(endpoint, revision);
        }
        if !new.is_empty() {
            self.by_host.insert(host.clone(), new);
        }
    }

    /// Drops an endpoint whose record has arrived. Publishes nothing, because the record's own change replaces it.
    pub(crate) fn supersede(&mut self, host: &HostId, id: &EndpointId) {
        let Some(endpoints) = self.by_host.get_mut(host) else { return };
        endpoints.remove(id);
        if endpoints.is_empty() {
            self.by_host.remove(host);
        }
    }

    fn publish(&self, endpoint: &AnnouncedEndpoint, revision: u64) {
        let network = endpoint.network.clone();
        let id = endpoint.id.clone();
        self.changes.publish(Change::RemoteEndpoint { network, id, revision });
    }
}

/// An overlay endpoint as its own host reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnouncedEndpoint {
    /// The endpoint's ID.
    pub id: EndpointId,
    /// The ID of its overlay.
    pub network: NetworkId,
    /// Its IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Its MAC address.
    pub mac: MacAddr,
}
