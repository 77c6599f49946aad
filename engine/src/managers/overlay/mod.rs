//! VXLAN overlays: their namespaces, the endpoints' bridge ports, and the FDB and neighbor entries of remote peers.

mod direct_reports;
mod drift;
pub(crate) mod endpoint_links;
mod filters;
mod flood_list;
mod gossip_events;
mod hooks;
mod host_peers;
mod lazy;
mod lazy_entries;
pub(crate) mod limits;
pub(crate) mod lookup_queue;
mod namespace;
mod peer_view;
pub(crate) mod peers;
mod tables;
pub(crate) mod underlay;
mod update;
mod vxlan_conflicts;
mod vxlan_guard;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use kernel::{Netns, SandboxPath};
use model::NetworkId;
use parking_lot::Mutex;
use plan::PeerTable;
use plan::nft::vxlan::VxlanPolicy;

use crate::managers::egress::EgressManager;
use crate::managers::overlay::lookup_queue::LookupQueue;
use crate::managers::overlay::peers::PeerObserver;
use crate::managers::overlay::tables::PeerTables;
use crate::managers::overlay::underlay::Underlay;

/// Owns the overlay namespaces on this host. It is the only writer of their FDB and neighbor entries.
pub(crate) struct OverlayManager {
    underlay: Box<dyn Underlay>,
    egress: Arc<EgressManager>,
    namespaces: Mutex<OverlayNamespaces>,
    /// Held while entries are computed and programmed, to keep both in the same order. Taken before the registry lock.
    tables: Mutex<PeerTables>,
    lookups: LookupQueue,
    counters: Mutex<Counters>,
    /// Held while the rules for the VXLAN ports are computed and installed. Taken before the registry lock.
    vxlan_guard: Mutex<VxlanGuard>,
    logged_filter_error: AtomicBool,
    observers: Mutex<Vec<Weak<dyn PeerObserver>>>,
}

impl OverlayManager {
    pub(crate) fn new(underlay: Box<dyn Underlay>, egress: Arc<EgressManager>) -> Self {
        Self {
            underlay,
            egress,
            namespaces: Mutex::default(),
            tables: Mutex::default(),
            lookups: LookupQueue::default(),
            counters: Mutex::default(),
            vxlan_guard: Mutex::default(),
            logged_filter_error: AtomicBool::new(false),
            observers: Mutex::default(),
        }
    }

    pub(crate) fn lookups(&self) -> &LookupQueue {
        &self.lookups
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

/// The state of the host's rules for VXLAN packets.
#[derive(Debug, Default)]
struct VxlanGuard {
    /// The most recently computed rules.
    policy: VxlanPolicy,
    /// Whether an address is allowed only because an endpoint's record names it.
    has_unregistered_members: bool,
}

/// The network namespace that contains an overlay's bridge and VXLAN interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OverlayNamespace {
    pub(crate) namespace: SandboxPath,
    /// The MTU of the overlay's interfaces, in bytes.
    pub(crate) mtu: u32,
}

impl OverlayNamespace {
    pub(crate) fn netns(&self) -> Netns {
        Netns::Overlay(self.namespace.clone())
    }
}

/// The overlay namespaces that exist on this host, by network.
pub(crate) type OverlayNamespaces = BTreeMap<NetworkId, OverlayNamespace>;

/// Overlay statistics since the daemon started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Number of FDB and neighbor updates sent to the kernel.
    pub peer_changes: u64,
    /// Number of FDB and neighbor entries repaired after an external change.
    pub peer_repairs: u64,
    /// Number of neighbor and FDB misses handled for lazy overlays.
    pub misses: u64,
    /// Number of misses that could not be resolved.
    pub misses_unanswered: u64,
}
