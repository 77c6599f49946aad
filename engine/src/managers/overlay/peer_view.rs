//! Lists the peers of an overlay for the API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::view::PeerView;
use model::{ErrorCode, MacAddr, Network};
use plan::PeerEntry;

use crate::Error;
use crate::context::Context;
use crate::managers::overlay::{OverlayManager, peers};
use crate::registry::addresses::overlay_hosts;

/// The kernel's neighbor and FDB entries, indexed for lookup.
struct KernelEntries {
    neighbors: BTreeMap<IpAddr, MacAddr>,
    fdb: BTreeMap<MacAddr, IpAddr>,
}

fn index(entries: Option<&BTreeSet<PeerEntry>>) -> KernelEntries {
    let mut observed = KernelEntries { neighbors: BTreeMap::new(), fdb: BTreeMap::new() };
    let Some(entries) = entries else { return observed };
    for entry in entries {
        match entry {
            PeerEntry::Neighbor { address, mac, .. } => {
                observed.neighbors.insert(*address, *mac);
            }
            PeerEntry::Fdb { mac, vtep, .. } => {
                observed.fdb.insert(*mac, *vtep);
            }
        }
    }
    observed
}

/// Describes a kernel entry that belongs to no desired peer.
fn stale_view(address: Option<IpAddr>, mac: MacAddr, fdb: Option<IpAddr>) -> PeerView {
    let neighbor = address.map(|_| mac);
    let drift = Some("stale kernel entry".to_owned());
    PeerView { endpoint: None, host: None, address, mac, vtep: None, neighbor, fdb, drift }
}

impl OverlayManager {
    fn peer_views(&self, cx: &Context, network: &Network, entries: Option<&BTreeSet<PeerEntry>>) -> Vec<PeerView> {
        let mut observed = index(entries);
        let expects_entries = entries.is_some() && !peers::is_lazy(network);
        let tables = self.tables.lock();
        let registry = cx.registry.lock();
        let mut hosts = BTreeMap::new();
        for (host_id, _) in registry.overlay_hosts.on(&network.id) {
            if let Some(peer_id) = overlay_hosts::peer_id(&network.id, host_id) {
                hosts.insert(peer_id, host_id);
            }
        }

        let mut views = Vec::new();
        for (id, peer) in tables.peers(&network.id).into_iter().flat_map(plan::PeerTable::iter) {
            let endpoint = registry.remote.get(id);
            let host_id = endpoint.map(|endpoint| &endpoint.host).or(hosts.get(id).copied());
            let host_name = host_id.and_then(|host| registry.hosts.get(host)).map(|state| state.host.name.clone());
            let fdb = observed.fdb.remove(&peer.mac);
            for address in &peer.addresses {
                let neighbor = observed.neighbors.remove(address);
                let drift = if expects_entries && (neighbor.is_none() || fdb.is_none()) {
                    Some("missing kernel entry".to_owned())
                } else if neighbor.is_some_and(|mac| mac != peer.mac) {
                    Some("wrong MAC address in the neighbor table".to_owned())
                } else if fdb.is_some_and(|vtep| vtep != peer.vtep) {
                    Some("wrong host address in the FDB".to_owned())
                } else {
                    None
                };
                views.push(PeerView {
                    endpoint: endpoint.map(|endpoint| endpoint.display_name()),
                    host: host_name.clone(),
                    address: Some(*address),
                    mac: peer.mac,
                    vtep: Some(peer.vtep),
                    neighbor,
                    fdb,
                    drift,
                });
            }
        }
        drop(registry);

        for (address, mac) in observed.neighbors {
            let fdb = observed.fdb.remove(&mac);
            views.push(stale_view(Some(address), mac, fdb));
        }
        views.extend(observed.fdb.into_iter().map(|(mac, vtep)| stale_view(None, mac, Some(vtep))));
        views.sort_by_key(|view| (view.address, view.mac));
        views
    }

    /// Compares the desired peers of an overlay with the kernel's entries.
    pub(crate) fn list_peers(&self, cx: &Context, reference: &str) -> Result<Vec<PeerView>, Error> {
        let network = cx.registry.lock().network(reference)?.clone();
        if !network.settings.driver.is_overlay() {
            return Err(Error::Invalid(
                ErrorCode::Unsupported,
                format!(
                    "network {} uses the {} driver, but only overlay networks have peers",
                    network.name,
                    network.settings.driver.kind()
                ),
            ));
        }

        let observed = match self.namespace(&network.id) {
            Some(overlay_ns) => {
                let failed = Error::kernel("read the peers of overlay", &network.name);
                Some(cx.kernel.peer_entries(&overlay_ns.namespace).map_err(failed)?)
            }
            None => None,
        };
        Ok(self.peer_views(cx, &network, observed.as_ref()))
    }
}
