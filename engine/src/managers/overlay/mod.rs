//! VXLAN overlays: their namespaces, the endpoints' bridge ports, and the FDB and neighbor entries of remote peers.

pub(crate) mod check;
pub(crate) mod gossip;
mod hooks;
pub(crate) mod lazy;
mod lazy_entries;
pub(crate) mod limits;
pub(crate) mod links;
pub(crate) mod namespace;
mod peer_queries;
pub(crate) mod peer_view;
pub(crate) mod peers;
pub(crate) mod tables;
pub(crate) mod underlay;

use crate::managers::egress::EgressManager;
use crate::managers::overlay::peer_queries::PeerQueries;
use crate::managers::overlay::tables::PeerTables;
use crate::managers::overlay::underlay::Underlay;
use kernel::{Netns, SandboxPath};
use model::NetworkId;
use parking_lot::Mutex;
use plan::PeerTable;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Owns the overlay namespaces on this host. It is the only writer of their FDB and neighbor entries.
pub(crate) struct OverlayManager {
    underlay: Box<dyn Underlay>,
    egress: Arc<EgressManager>,
    namespaces: Mutex<OverlayNamespaces>,
    /// Held while entries are computed and programmed, to keep both in the same order. Taken before the registry lock.
    tables: Mutex<PeerTables>,
    peer_queries: PeerQueries,
    counters: Mutex<Counters>,
}

impl OverlayManager {
    pub(crate) fn new(underlay: Box<dyn Underlay>, egress: Arc<EgressManager>) -> Self {
        let (namespaces, tables, peer_queries, counters) = Default::default();
        Self { underlay, egress, namespaces, tables, peer_queries, counters }
    }

    pub(crate) fn counters(&self) -> Counters {
        *self.counters.lock()
    }

    /// Returns the number of peers of each overlay that has a namespace on this host.
    pub(crate) fn peer_counts(&self) -> Vec<usize> {
        let tables = self.tables.lock();
        self.namespaces.lock().keys().map(|id| tables.peers(id).map_or(0, PeerTable::len)).collect()
    }
}

/// An overlay's namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OverlayNamespace {
    /// Where it is.
    pub(crate) namespace: SandboxPath,
    /// The MTU of its links.
    pub(crate) mtu: u32,
}

impl OverlayNamespace {
    pub(crate) fn place(&self) -> Netns {
        Netns::Overlay(self.namespace.clone())
    }
}

/// Which namespaces stand, by network.
pub(crate) type OverlayNamespaces = BTreeMap<NetworkId, OverlayNamespace>;

/// What happened since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Entries of overlays' tables that the kernel was told to set or delete.
    pub peer_changes: u64,
    /// Entries that somebody else changed and that were set right.
    pub peer_repairs: u64,
    /// Addresses and MACs that lazy overlays asked for.
    pub misses: u64,
    /// Of these, those that nobody knew.
    pub misses_unanswered: u64,
}
