//! The peers of overlays in the kernel's tables: before any traffic (eager), or when the kernel asks (lazy).

use crate::parts::counters::add;
use crate::state::apply::vxlan;
use crate::state::lazy_entries::LazyEntries;
use crate::state::overlay_namespaces::OverlayNamespace;
use crate::{Engine, Error};
use kernel::MissTarget;
use model::view::PeerView;
use model::{ErrorCode, MacAddr, NamespaceId, Network, NetworkId};
use plan::{PeerEntry, PeerKey, PeerOp};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

impl Engine {
    /// Carries changes of an overlay's tables out, if it has a namespace here. The caller decided on them while it had
    /// the right to the tables.
    pub(crate) fn program_peers(&self, tables: &mut LazyEntries, network: &NetworkId, ops: &[PeerOp]) {
        let (overlay_ns, lazy) = {
            let state = self.state();
            let Some(overlay_ns) = state.overlay_namespaces.get(network).cloned() else { return };
            (overlay_ns, state.networks.get(network).is_some_and(Self::is_lazy))
        };
        let chosen = if lazy { tables.update(network, ops) } else { ops.to_vec() };
        if chosen.is_empty() {
            return;
        }
        add(&self.counts.peer_changes, chosen.len());
        if let Err(error) = self.kernel.program(&overlay_ns.namespace, &chosen) {
            // The audit compares everything; this is not a reason to stop here.
            tracing::warn!(network = network.short(), %error, "failed to update peer entries");
        }
    }

    /// Takes out of lazy overlays what the store does not have: the gossip alone told of it while that was away.
    pub(crate) fn forget_unfounded(&self) {
        let mut tables = self.peer_tables();
        for id in tables.networks() {
            let known = {
                let state = self.state();
                vxlan().and_then(|link| state.networks.peers(&id).map(|t| t.entries(&link))).unwrap_or_default()
            };
            let ops = tables.retain(&id, |entry, _| known.contains(entry));
            let Some(overlay_ns) = self.overlay_namespace(&id).filter(|_| !ops.is_empty()) else { continue };
            if let Err(error) = self.kernel.program(&overlay_ns.namespace, &ops) {
                tracing::warn!(network = id.short(), %error, "failed to remove peer entries learned from gossip");
            }
        }
    }

    /// The entries that an overlay must have now.
    fn desired_peers(&self, tables: &LazyEntries, network: &Network) -> BTreeSet<PeerEntry> {
        let Some(link) = vxlan().filter(|_| network.settings.driver.has_stored_peers()) else {
            return BTreeSet::new();
        };
        if Self::is_lazy(network) {
            return tables.of(&network.id);
        }
        self.state().networks.peers(&network.id).map(|t| t.entries(&link)).unwrap_or_default()
    }

    /// What differs between an overlay's tables and its peers.
    pub(crate) fn peer_drift(
        &self,
        tables: &LazyEntries,
        network: &Network,
        overlay_ns: &OverlayNamespace,
    ) -> Result<Vec<PeerOp>, Error> {
        if !network.settings.driver.has_stored_peers() {
            return Ok(Vec::new());
        }
        let failed = Error::kernel("read the peers of overlay", &network.name);
        let seen = self.kernel.peer_entries(&overlay_ns.namespace).map_err(failed)?;
        Ok(plan::peer_delta(&self.desired_peers(tables, network), &seen))
    }

    /// Compares an overlay's tables with its peers and mends them.
    pub(crate) fn sync_peers(
        &self,
        tables: &LazyEntries,
        network: &Network,
        overlay_ns: &OverlayNamespace,
    ) -> Result<(), Error> {
        let ops = self.peer_drift(tables, network, overlay_ns)?;
        if ops.is_empty() {
            return Ok(());
        }
        add(&self.counts.peer_changes, ops.len());
        let failed = Error::kernel("program the peers of overlay", &network.name);
        self.kernel.program(&overlay_ns.namespace, &ops).map_err(failed)
    }

    fn network_of_namespace(&self, namespace: &NamespaceId) -> Option<(Network, OverlayNamespace)> {
        let state = self.state();
        let stands = |(_, overlay_ns): &(&NetworkId, &OverlayNamespace)| overlay_ns.namespace.id == *namespace;
        let (id, overlay_ns) = state.overlay_namespaces.iter().find(stands)?;
        Some((state.networks.get(id)?.clone(), overlay_ns.clone()))
    }

    /// Somebody took entries away or changed them: what must be there comes back.
    pub(crate) fn peer_entries_changed(&self, namespace: &NamespaceId, keys: &[PeerKey], seen: Option<&PeerEntry>) {
        let Some((network, overlay_ns)) = self.network_of_namespace(namespace) else { return };
        if !network.settings.driver.has_stored_peers() {
            return;
        }
        let tables = self.peer_tables();
        let ops: Vec<PeerOp> = keys
            .iter()
            .filter_map(|key| match (self.desired_peer(&tables, &network, key), seen) {
                (Some(entry), seen) if Some(&entry) != seen => Some(PeerOp::Put(entry)),
                (Some(_), _) | (None, None) => None,
                // Nobody's: what is not in the store does not belong here.
                (None, Some(stray)) => Some(PeerOp::Delete(stray.clone())),
            })
            .collect();
        if ops.is_empty() {
            return;
        }
        match self.kernel.program(&overlay_ns.namespace, &ops) {
            Ok(()) => {
                add(&self.counts.peer_repairs, ops.len());
                tracing::info!(
                    network = %network.name, entries = ops.len(),
                    "repaired externally modified peer entries"
                );
            }
            Err(error) => tracing::warn!(network = %network.name, %error, "failed to repair peer entries"),
        }
    }

    /// What must stand at this key.
    fn desired_peer(&self, tables: &LazyEntries, network: &Network, key: &PeerKey) -> Option<PeerEntry> {
        if Self::is_lazy(network) {
            return tables.entry(&network.id, key);
        }
        self.state().networks.peers(&network.id)?.entry(key)
    }

    /// After lost notifications: an overlay's tables are compared as a whole.
    pub(crate) fn overlay_overrun(&self, namespace: &NamespaceId) {
        let Some((network, overlay_ns)) = self.network_of_namespace(namespace) else { return };
        if let Err(error) = self.sync_peers(&self.peer_tables(), &network, &overlay_ns) {
            tracing::warn!(network = %network.name, %error, "failed to resynchronize peer entries");
        }
    }

    /// A link in an overlay's namespace is gone, or less than it was.
    pub(crate) fn overlay_link_changed(&self, namespace: &NamespaceId) {
        let Some((network, _)) = self.network_of_namespace(namespace) else { return };
        self.reconcile_network(&network);
    }

    /// The kernel asks for an address or a MAC that it does not know.
    pub(crate) fn resolve_miss(&self, namespace: &NamespaceId, target: &MissTarget) {
        let Some((network, overlay_ns)) = self.network_of_namespace(namespace) else { return };
        let mut tables = self.peer_tables();
        if !Self::is_lazy(&network) || tables.was_unanswered(&network.id, target) {
            return;
        }
        add(&self.counts.misses, 1);
        let found = self.known_entries(&network, target);
        if !found.is_empty() {
            return self.program_resolved(&mut tables, &network, &overlay_ns, &found);
        }
        match target {
            MissTarget::Address(address) if self.gossip_is_asked(&network, *address) => {
                self.peer_queries.ask((network.id, *address));
            }
            _ => self.note_unanswered(&mut tables, &network.id, target),
        }
    }

    /// Asks the gossip for a peer, and programs the answer.
    pub(crate) fn query_peer(&self, (id, address): &(NetworkId, IpAddr)) {
        let Some(network) = self.state().networks.get(id).cloned() else { return };
        let found = self.ask_gossip(&network, *address);
        let Some(overlay_ns) = self.overlay_namespace(id) else { return };
        let mut tables = self.peer_tables();
        // The store may have come back meanwhile: it knows better.
        let found = match self.known_entries(&network, &MissTarget::Address(*address)) {
            known if known.is_empty() && self.away().is_some() => found,
            known => known,
        };
        match found.is_empty() {
            true => self.note_unanswered(&mut tables, id, &MissTarget::Address(*address)),
            false => self.program_resolved(&mut tables, &network, &overlay_ns, &found),
        }
    }

    fn program_resolved(
        &self,
        tables: &mut LazyEntries,
        network: &Network,
        overlay_ns: &OverlayNamespace,
        found: &[PeerEntry],
    ) {
        tables.add(&network.id, found);
        let ops: Vec<PeerOp> = found.iter().rev().cloned().map(PeerOp::Put).collect();
        if let Err(error) = self.kernel.program(&overlay_ns.namespace, &ops) {
            tracing::warn!(network = %network.name, %error, "failed to add an on-demand peer entry");
        }
    }

    /// The entries by which a peer is reached that has this address or MAC: its neighbours, then its forwarding.
    fn known_entries(&self, network: &Network, target: &MissTarget) -> Vec<PeerEntry> {
        let Some(link) = vxlan() else { return Vec::new() };
        let state = self.state();
        let Some(table) = state.networks.peers(&network.id) else { return Vec::new() };
        match target {
            MissTarget::Mac(mac) => table.fdb(&link, *mac).into_iter().collect(),
            MissTarget::Address(address) => {
                let neighbour = table.neighbour(&link, *address);
                let mac = neighbour.as_ref().map(PeerEntry::mac);
                neighbour.into_iter().chain(mac.and_then(|mac| table.fdb(&link, mac))).collect()
            }
        }
    }

    fn note_unanswered(&self, tables: &mut LazyEntries, network: &NetworkId, target: &MissTarget) {
        add(&self.counts.misses_unanswered, 1);
        tables.note_unanswered(network, target);
    }

    /// Takes away what a lazy overlay was asked for long ago and has sent nothing to since. Neighbours go by their MAC
    /// address: the kernel knows of forwarding entries alone when they were used.
    pub(crate) fn age_peers(&self) {
        let mut tables = self.peer_tables();
        for id in tables.networks() {
            let Some(overlay_ns) = self.overlay_namespace(&id) else { continue };
            if let Err(error) = self.age_peers_of(&mut tables, &id, &overlay_ns) {
                tracing::warn!(network = id.short(), %error, "failed to remove idle peer entries");
            }
        }
    }

    fn age_peers_of(
        &self,
        tables: &mut LazyEntries,
        network: &NetworkId,
        overlay_ns: &OverlayNamespace,
    ) -> Result<(), kernel::Error> {
        let most = self.this_host.idle_peers;
        if !tables.has_older(network, most) {
            return Ok(());
        }
        let idle = self.kernel.idle_peers(&overlay_ns.namespace)?;
        let is_idle = |mac| idle.get(&mac).is_none_or(|idle| *idle > most);
        let ops = tables.retain(network, |entry, at| at.elapsed() <= most || !is_idle(entry.mac()));
        if ops.is_empty() { Ok(()) } else { self.kernel.program(&overlay_ns.namespace, &ops) }
    }

    /// An overlay's peers beside what the kernel has, with what differs marked.
    ///
    /// # Errors
    /// There is no such network, or the kernel's tables cannot be read.
    pub fn peers(&self, reference: &str) -> Result<Vec<PeerView>, Error> {
        let network = self.state().network(reference)?.clone();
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
        let seen = match self.overlay_namespace(&network.id) {
            Some(overlay_ns) => {
                let failed = Error::kernel("read the peers of overlay", &network.name);
                Some(self.kernel.peer_entries(&overlay_ns.namespace).map_err(failed)?)
            }
            None => None,
        };
        Ok(views(self, &network, seen.as_ref()))
    }
}

/// What the kernel has, by key.
struct Seen {
    neighbours: BTreeMap<IpAddr, MacAddr>,
    fdb: BTreeMap<MacAddr, IpAddr>,
}

fn index(entries: Option<&BTreeSet<PeerEntry>>) -> Seen {
    let mut seen = Seen { neighbours: BTreeMap::new(), fdb: BTreeMap::new() };
    for entry in entries.into_iter().flatten() {
        match entry {
            PeerEntry::Neighbour { address, mac, .. } => drop(seen.neighbours.insert(*address, *mac)),
            PeerEntry::Fdb { mac, vtep, .. } => drop(seen.fdb.insert(*mac, *vtep)),
        }
    }
    seen
}

fn views(engine: &Engine, network: &Network, entries: Option<&BTreeSet<PeerEntry>>) -> Vec<PeerView> {
    let mut seen = index(entries);
    let expects = entries.is_some() && !Engine::is_lazy(network);
    let state = engine.state();
    let mut views = Vec::new();
    for (id, peer) in state.networks.peers(&network.id).into_iter().flat_map(plan::PeerTable::iter) {
        let endpoint = state.remote.get(id);
        let host = endpoint.and_then(|e| state.hosts.get(&e.host)).map(|h| h.host.name.clone());
        let fdb = seen.fdb.remove(&peer.mac);
        for address in &peer.addresses {
            let neighbour = seen.neighbours.remove(address);
            let drift = match (neighbour, fdb) {
                (None, _) | (_, None) if expects => Some("missing kernel entry".to_owned()),
                (Some(mac), _) if mac != peer.mac => Some("wrong MAC address in the neighbor table".to_owned()),
                (_, Some(vtep)) if vtep != peer.vtep => Some("wrong VTEP in the FDB".to_owned()),
                _ => None,
            };
            views.push(PeerView {
                endpoint: endpoint.map(|e| e.name.to_string()),
                host: host.clone(),
                address: Some(*address),
                mac: peer.mac,
                vtep: Some(peer.vtep),
                neighbour,
                fdb,
                drift,
            });
        }
    }
    drop(state);
    let unknown = || Some("stale kernel entry".to_owned());
    for (address, mac) in seen.neighbours {
        let fdb = seen.fdb.remove(&mac);
        let (endpoint, host, vtep) = (None, None, None);
        let address = Some(address);
        views.push(PeerView { endpoint, host, address, mac, vtep, neighbour: Some(mac), fdb, drift: unknown() });
    }
    for (mac, vtep) in seen.fdb {
        let (endpoint, host, address) = (None, None, None);
        views.push(PeerView {
            endpoint,
            host,
            address,
            mac,
            vtep: None,
            neighbour: None,
            fdb: Some(vtep),
            drift: unknown(),
        });
    }
    views.sort_by_key(|view| (view.address, view.mac));
    views
}
