//! Programs overlay peers into the kernel's FDB and neighbor tables, either up front (eager) or on a miss (lazy).

use std::collections::BTreeSet;
use std::sync::Weak;

use model::{Driver, Endpoint, MacAddr, NamespaceId, Network, NetworkId, PeersMode, Subject};
use plan::multicast::with_link_local;
use plan::{Peer, PeerEntry, PeerKey, PeerOp};

use crate::Error;
use crate::context::Context;
use crate::managers::overlay::tables::{PeerSource, PeerTables};
use crate::managers::overlay::{OverlayManager, OverlayNamespace, tables};
use crate::registry::Registry;
use crate::registry::change::Change;
use crate::registry::host_state::HostState;

impl OverlayManager {
    /// Returns the overlay's namespace, if one is registered on this host.
    pub(super) fn namespace(&self, network: &NetworkId) -> Option<OverlayNamespace> {
        self.namespaces.lock().get(network).cloned()
    }

    /// Applies `ops` to the kernel if the overlay has a local namespace. `tables` must stay locked after computing
    /// `ops`.
    fn program_peers(&self, cx: &Context, tables: &mut PeerTables, network: &NetworkId, ops: &[PeerOp]) {
        let registry = cx.registry.lock();
        let Some(overlay_ns) = self.namespace(network) else { return };
        let lazy = registry.networks.get(network).is_some_and(is_lazy);
        drop(registry);

        let chosen = if lazy { tables.lazy.update(network, ops) } else { ops.to_vec() };
        if chosen.is_empty() {
            return;
        }

        self.counters.lock().peer_changes += chosen.len() as u64;
        if let Err(error) = cx.kernel.program(&overlay_ns.namespace, &chosen) {
            // The next audit repairs the entries.
            tracing::warn!(network = network.short(), %error, "failed to update peer entries");
        }
    }

    /// Makes the kernel's FDB and neighbor entries match the desired peers.
    pub(super) fn sync_peers(
        &self,
        cx: &Context,
        tables: &PeerTables,
        network: &Network,
        overlay_ns: &OverlayNamespace,
    ) -> Result<(), Error> {
        if !network.settings.driver.has_stored_peers() {
            return Ok(());
        }

        let failed = Error::kernel("program the peers of overlay", &network.name);
        let ops = peer_drift(cx, tables, network, overlay_ns)?;
        if !ops.is_empty() {
            self.counters.lock().peer_changes += ops.len() as u64;
            cx.kernel.program(&overlay_ns.namespace, &ops).map_err(&failed)?;
        }
        cx.kernel.repair_bridge_fdb(&overlay_ns.namespace).map_err(&failed)
    }

    /// Restores the bridge's FDB entry for a peer with the MAC address of a local endpoint that was just removed. The
    /// two overlap when a container moves to another host.
    pub(super) fn restore_shadowed_peer(
        &self,
        cx: &Context,
        network: &Network,
        overlay_ns: &OverlayNamespace,
        mac: MacAddr,
    ) {
        let tables = self.tables.lock();
        let Some(link) = tables::vxlan() else { return };
        let Some(entry) = desired_peer(&tables, network, &PeerKey::Fdb { link, mac }) else { return };

        if let Err(error) = cx.kernel.program(&overlay_ns.namespace, &[PeerOp::Put(entry)]) {
            tracing::warn!(network = %network.name, %error, "failed to update peer entries");
        }
    }

    pub(super) fn network_of_namespace(
        &self,
        cx: &Context,
        namespace: &NamespaceId,
    ) -> Option<(Network, OverlayNamespace)> {
        let registry = cx.registry.lock();
        let namespaces = self.namespaces.lock();
        let (id, overlay_ns) = namespaces.iter().find(|(_, overlay_ns)| overlay_ns.namespace.id == *namespace)?;
        let network = registry.networks.get(id)?;
        Some((network.clone(), overlay_ns.clone()))
    }

    /// Restores peer entries after the kernel reports that they were deleted or changed.
    pub(super) fn repair_peer_entries(
        &self,
        cx: &Context,
        namespace: &NamespaceId,
        keys: &[PeerKey],
        observed: Option<&PeerEntry>,
    ) {
        let Some((network, overlay_ns)) = self.network_of_namespace(cx, namespace) else { return };
        if !network.settings.driver.has_stored_peers() {
            return;
        }

        let tables = self.tables.lock();
        let mut ops = Vec::new();
        for key in keys {
            let desired = desired_peer(&tables, &network, key);
            if desired.as_ref() == observed {
                continue;
            }
            if let Some(entry) = desired {
                ops.push(PeerOp::Put(entry));
            } else if let Some(stray) = observed {
                // Delete entries that belong to no known peer.
                ops.push(PeerOp::Delete(stray.clone()));
            }
        }
        if ops.is_empty() {
            return;
        }

        match cx.kernel.program(&overlay_ns.namespace, &ops) {
            Ok(()) => {
                self.counters.lock().peer_repairs += ops.len() as u64;
                cx.repairs.record_entry(Subject::Overlay, network.name.as_str());
                tracing::info!(
                    network = %network.name, entries = ops.len(),
                    "repaired externally modified peer entries"
                );
            }
            Err(error) => tracing::warn!(network = %network.name, %error, "failed to repair peer entries"),
        }
    }

    /// Resynchronizes all of an overlay's peer entries after netlink notifications were lost.
    pub(super) fn resync_after_overrun(&self, cx: &Context, namespace: &NamespaceId) {
        let Some((network, overlay_ns)) = self.network_of_namespace(cx, namespace) else { return };
        if let Err(error) = self.sync_peers(cx, &self.tables.lock(), &network, &overlay_ns) {
            tracing::warn!(network = %network.name, %error, "failed to resynchronize peer entries");
        }
    }

    /// Lets `update` submit peers, then programs the resulting changes into the kernel.
    pub(super) fn update_peers(&self, cx: &Context, update: impl FnOnce(&mut PeerTables, &Registry)) {
        let mut tables = self.tables.lock();
        update(&mut tables, &cx.registry.lock());
        let pending = tables.take_pending();
        for (network, ops) in &pending {
            self.program_peers(cx, &mut tables, network, ops);
        }
        drop(tables);

        for network in pending.keys() {
            self.notify_observers(cx, network);
        }
    }

    pub(super) fn notify_observers(&self, cx: &Context, network: &NetworkId) {
        let observers: Vec<_> = self.observers.lock().iter().filter_map(Weak::upgrade).collect();
        for observer in &observers {
            observer.on_peers_changed(cx, network);
        }
    }

    /// Updates the desired peers for one registry change.
    pub(super) fn apply_peer_change(&self, tables: &mut PeerTables, registry: &Registry, change: &Change) {
        self.apply_host_change(tables, registry, change);
        match change {
            Change::RemoteEndpoint { network, id, revision } => {
                match registry.remote.get(id).filter(|endpoint| endpoint.network == *network) {
                    Some(endpoint) => self.submit_stored_peer(tables, registry, endpoint, *revision),
                    None => {
                        let announced = self.announced_peer(registry, network, id, *revision);
                        tables.submit(PeerSource::Store, network, id, announced);
                    }
                }
            }
            Change::Host(host) => {
                for endpoint in registry.remote.on_host(host) {
                    // The peers of a recovered host get revision 0, so they lose to any that took their addresses.
                    let revision = tables.peer(&endpoint.network, &endpoint.id).map_or(0, |peer| peer.revision);
                    self.submit_stored_peer(tables, registry, &endpoint, revision);
                }
            }
            Change::NetworkRemoved(network) => tables.remove_network(network),
            Change::Resync(_) => {
                tables.retract(PeerSource::Gossip);
                tables.gossiped.clear();
            }
            Change::LocalEndpoint(_) | Change::Members | Change::Record(_) | Change::DockerContainers(_) => {}
        }
    }

    /// Submits the peer for a remote endpoint, or removes it if the endpoint's host has failed.
    fn submit_stored_peer(&self, tables: &mut PeerTables, registry: &Registry, endpoint: &Endpoint, revision: u64) {
        let Some(network) = registry.networks.get(&endpoint.network) else { return };
        if !network.settings.driver.has_stored_peers() {
            return;
        }
        if registry.hosts.get(&endpoint.host).is_some_and(HostState::has_failed) {
            tables.submit(PeerSource::Store, &network.id, &endpoint.id, None);
            return;
        }

        let Some(advertised) = registry.vtep_of(endpoint) else { return };
        let Some(vtep) = self.underlay.peer_address(network, Some(&endpoint.host), advertised) else { return };
        let Some(mac) = endpoint.ep_iface.mac else { return };

        let addresses = endpoint
            .ep_iface
            .addresses()
            .map(|address| address.addr())
            .filter(|address| network.subnet_of(*address).is_some())
            .collect();
        let peer = with_link_local(network, Peer { addresses, mac, vtep, revision });
        tables.submit(PeerSource::Store, &network.id, &endpoint.id, Some(peer));
    }

    /// Submits the stored peers of `network` again, after an update of the settings that they depend on.
    pub(super) fn resubmit_peers(&self, cx: &Context, network: &NetworkId) {
        self.update_peers(cx, |tables, registry| {
            for endpoint in registry.remote.on(network) {
                if let Some(revision) = tables.peer(network, &endpoint.id).map(|peer| peer.revision) {
                    self.submit_stored_peer(tables, registry, endpoint, revision);
                }
            }
            for (host, _) in registry.overlay_hosts.on(network) {
                self.apply_host_change(tables, registry, &Change::Host(host.clone()));
            }
        });
    }
}

/// Returns whether the network's peers are programmed only on a kernel miss.
pub(super) fn is_lazy(network: &Network) -> bool {
    matches!(network.settings.driver, Driver::Overlay { peers: PeersMode::Lazy, .. })
}

/// Returns the FDB and neighbor entries that the overlay should have.
fn desired_peers(tables: &PeerTables, network: &Network) -> BTreeSet<PeerEntry> {
    if !network.settings.driver.has_stored_peers() {
        return BTreeSet::new();
    }
    let Some(link) = tables::vxlan() else { return BTreeSet::new() };

    if is_lazy(network) {
        return tables.lazy.installed(&network.id);
    }
    tables.peers(&network.id).map(|table| table.entries(&link)).unwrap_or_default()
}

/// Returns the operations that would make the kernel's entries match the desired peers.
pub(super) fn peer_drift(
    cx: &Context,
    tables: &PeerTables,
    network: &Network,
    overlay_ns: &OverlayNamespace,
) -> Result<Vec<PeerOp>, Error> {
    if !network.settings.driver.has_stored_peers() {
        return Ok(Vec::new());
    }

    let failed = Error::kernel("read the peers of overlay", &network.name);
    let observed = cx.kernel.peer_entries(&overlay_ns.namespace).map_err(failed)?;
    Ok(plan::peer_delta(&desired_peers(tables, network), &observed))
}

/// Returns the entry that should exist for `key`, if any.
fn desired_peer(tables: &PeerTables, network: &Network, key: &PeerKey) -> Option<PeerEntry> {
    if is_lazy(network) {
        return tables.lazy.entry(&network.id, key);
    }
    tables.peers(&network.id)?.entry(key)
}

/// Receives changes to an overlay's peers, whether they come from the store or from gossip.
pub(crate) trait PeerObserver: Send + Sync {
    /// Runs after the peers of `network` have changed, and after its namespace was created, repaired or removed.
    ///
    /// Calls can be concurrent, and the caller may hold object locks and deliver changes. An implementation must
    /// therefore not take object locks or access a store. It should read the peers under a lock of its own.
    fn on_peers_changed(&self, cx: &Context, network: &NetworkId);
}
