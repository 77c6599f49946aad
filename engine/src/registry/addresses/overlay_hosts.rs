//! The addresses that hosts have on overlays with host access.

use std::collections::BTreeMap;
use std::net::IpAddr;

use model::{EndpointId, HostId, Network, NetworkId};
use store::{Event, EventKind};

use crate::registry::change::{Change, ChangeFeed};
use crate::schema::{host_addresses, keys};

/// The hosts' addresses by network. Changes to those of other hosts are published as [`Change::Record`].
#[derive(Debug, Clone, Default)]
pub(crate) struct OverlayHosts {
    /// This host's addresses. They never come from the shared store.
    local: BTreeMap<NetworkId, Vec<IpAddr>>,
    remote: BTreeMap<NetworkId, BTreeMap<HostId, RemoteHost>>,
}

/// Another host's place on one overlay.
#[derive(Debug, Clone)]
pub(crate) struct RemoteHost {
    /// At most one address of each family.
    pub(crate) addresses: Vec<IpAddr>,
    /// The store revision of the record.
    pub(crate) revision: u64,
}

impl OverlayHosts {
    /// Returns this host's addresses on `network`, which is empty unless that is an overlay with host access.
    pub(crate) fn local(&self, network: &Network) -> &[IpAddr] {
        if plan::overlay_access::is_enabled(network) {
            self.local.get(&network.id).map_or(&[], Vec::as_slice)
        } else {
            &[]
        }
    }

    pub(crate) fn set_local(&mut self, network: &NetworkId, addresses: Option<Vec<IpAddr>>) {
        match addresses {
            Some(addresses) => self.local.insert(network.clone(), addresses),
            None => self.local.remove(network),
        };
    }

    pub(crate) fn get(&self, network: &NetworkId, host: &HostId) -> Option<&RemoteHost> {
        self.remote.get(network)?.get(host)
    }

    /// Returns the other hosts on `network` with their addresses.
    pub(crate) fn on(&self, network: &NetworkId) -> impl Iterator<Item = (&HostId, &[IpAddr])> {
        self.remote.get(network).into_iter().flatten().map(|(id, host)| (id, host.addresses.as_slice()))
    }

    /// Returns the overlays that other hosts have addresses on.
    pub(crate) fn networks(&self) -> impl Iterator<Item = &NetworkId> {
        self.remote.keys()
    }

    /// Returns the store keys of the other hosts' records.
    pub(crate) fn keys(&self) -> impl Iterator<Item = String> {
        self.remote.iter().flat_map(|(network, hosts)| hosts.keys().map(|host| host_addresses::key(network, host)))
    }

    /// Applies the change of another host's record on `network`. An invalid record counts as deleted.
    pub(crate) fn apply(&mut self, network: &Network, host: HostId, event: &Event) {
        let addresses = match &event.kind {
            EventKind::Put(value) => read(network, &event.key, value).inspect_err(keys::log_invalid_record).ok(),
            EventKind::Delete => None,
        };

        let hosts = self.remote.entry(network.id.clone()).or_default();
        match addresses {
            Some(addresses) => hosts.insert(host, RemoteHost { addresses, revision: event.revision }),
            None => hosts.remove(&host),
        };
        if hosts.is_empty() {
            self.remote.remove(&network.id);
        }
    }

    /// Removes the other hosts from `network`, and publishes the deletion of their records.
    pub(crate) fn remove_network(&mut self, network: &NetworkId, changes: &ChangeFeed) {
        for host in self.remote.remove(network).unwrap_or_default().keys() {
            let key = host_addresses::key(network, host);
            changes.publish(Change::Record(Event { key, kind: EventKind::Delete, revision: 0 }));
        }
    }
}

/// Parses a record from the shared store, and checks that its addresses can belong to a host on `network`.
fn read(network: &Network, key: &str, value: &[u8]) -> Result<Vec<IpAddr>, crate::Error> {
    let addresses = host_addresses::addresses(key, value)?;
    let are_usable = addresses
        .iter()
        .all(|address| network.subnet_of(*address).is_some_and(|subnet| subnet.gateway != Some(*address)));
    match addresses[..] {
        [_] | [IpAddr::V4(_), IpAddr::V6(_)] if are_usable => Ok(addresses),
        _ => Err(crate::Error::record(key, "expected one address per family in the network's subnets")),
    }
}

/// Returns the ID under which peer tables list a host's interface on an overlay, alongside the endpoints.
pub(crate) fn peer_id(network: &NetworkId, host: &HostId) -> Option<EndpointId> {
    format!("{}{}", &network.as_str()[..32], &host.as_str()[..32]).parse().ok()
}

/// Returns whether `id` could be the [`peer_id`] of a host on `network`.
pub(crate) fn is_peer_id(network: &NetworkId, id: &EndpointId) -> bool {
    id.as_str().starts_with(&network.as_str()[..32])
}
