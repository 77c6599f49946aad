//! Installs the entries of lazy overlays when the kernel reports a miss, and expires idle ones.

use kernel::MissTarget;
use model::{NamespaceId, Network, NetworkId};
use plan::{PeerEntry, PeerOp};

use crate::context::Context;
use crate::managers::overlay::tables::PeerTables;
use crate::managers::overlay::{OverlayManager, OverlayNamespace, peers, tables};

impl OverlayManager {
    /// Handles a kernel neighbor or FDB miss by installing the peer's entries or, during a store
    /// outage, by having the other hosts asked. The kernel repeats the miss until it is resolved.
    pub(super) fn resolve_miss(&self, cx: &Context, namespace: &NamespaceId, target: &MissTarget) {
        let Some((network, overlay_ns)) = self.network_of_namespace(cx, namespace) else { return };
        let mut tables = self.tables.lock();
        if !peers::is_lazy(&network) {
            return;
        }
        let found = known_entries(&tables, &network, target);
        if found.is_empty() && tables.lazy.recently_unresolved(&network.id, target) {
            return;
        }

        self.counters.lock().misses += 1;
        if !found.is_empty() {
            program_resolved(cx, &mut tables, &network, &overlay_ns, &found);
            return;
        }

        self.counters.lock().misses_unanswered += 1;
        tables.lazy.record_unresolved(&network.id, target);
        drop(tables);
        if cx.records.outage().is_some() {
            self.lookups.request(|requests| requests.has_miss = true);
        }
    }

    /// Removes idle entries from lazy overlays.
    ///
    /// The kernel tracks usage only for FDB entries, so a neighbor entry expires with the FDB entry for its MAC
    /// address.
    pub(super) fn expire_idle_peers(&self, cx: &Context) {
        let mut tables = self.tables.lock();
        for id in tables.lazy.networks() {
            let Some(overlay_ns) = self.namespace(&id) else { continue };
            if let Err(error) = expire_network_peers(cx, &mut tables, &id, &overlay_ns) {
                tracing::warn!(network = id.short(), %error, "failed to remove idle peer entries");
            }
        }
    }
}

fn program_resolved(
    cx: &Context,
    tables: &mut PeerTables,
    network: &Network,
    overlay_ns: &OverlayNamespace,
    found: &[PeerEntry],
) {
    tables.lazy.add(&network.id, found);
    let ops: Vec<PeerOp> = found.iter().rev().cloned().map(PeerOp::Put).collect();
    if let Err(error) = cx.kernel.program(&overlay_ns.namespace, &ops) {
        tracing::warn!(network = %network.name, %error, "failed to add an on-demand peer entry");
    }
}

/// Returns the entries needed to reach `target`, with the neighbor entry before the FDB entry.
fn known_entries(tables: &PeerTables, network: &Network, target: &MissTarget) -> Vec<PeerEntry> {
    let Some(link) = tables::vxlan() else { return Vec::new() };
    let Some(table) = tables.peers(&network.id) else { return Vec::new() };

    let (mac, mut entries) = match target {
        MissTarget::Mac(mac) => (*mac, Vec::new()),
        MissTarget::Address(address) => {
            let Some(neighbor) = table.neighbor(&link, *address) else { return Vec::new() };
            (neighbor.mac(), vec![neighbor])
        }
    };
    if let Some(fdb) = table.fdb(&link, mac) {
        entries.push(fdb);
    }
    entries
}

fn expire_network_peers(
    cx: &Context,
    tables: &mut PeerTables,
    network: &NetworkId,
    overlay_ns: &OverlayNamespace,
) -> Result<(), kernel::Error> {
    let max_idle = cx.config.peer_idle_timeout;
    if !tables.lazy.has_older(network, max_idle) {
        return Ok(());
    }

    let idle = cx.kernel.idle_peers(&overlay_ns.namespace)?;
    let ops = tables.lazy.retain(network, |entry, last_miss| {
        let is_used = idle.get(&entry.mac()).is_some_and(|idle| *idle <= max_idle);
        is_used || last_miss.elapsed() <= max_idle
    });

    if !ops.is_empty() {
        cx.kernel.program(&overlay_ns.namespace, &ops)?;
    }
    Ok(())
}
