//! Collects the engine's gauge metrics.

use crate::context::Context;
use crate::managers::set::Managers;
use crate::ops::reconcile::check::check_host_cached;

/// A snapshot of the engine's object counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Number of networks.
    pub networks: usize,
    /// Number of endpoints on this host.
    pub endpoints: usize,
    /// Number of remote endpoints on the networks that this host uses.
    pub remote_endpoints: usize,
    /// Number of running sandboxes.
    pub sandboxes_running: usize,
    /// Number of problems that `trunkline check` reports for this host.
    pub degraded: usize,
    /// Number of overlays that have a namespace on this host.
    pub overlays: usize,
    /// Number of remote endpoints on the overlays that are active on this host.
    pub peers: usize,
    /// Number of detached endpoints whose removal has not been written to the shared store yet.
    pub held: usize,
}

pub(crate) fn gauges(cx: &Context, managers: &Managers) -> Gauges {
    let degraded = check_host_cached(cx, managers).map_or(1, |found| found.len());
    let peers = managers.overlay.peer_counts();
    let registry = cx.registry.lock();
    Gauges {
        networks: registry.networks.len(),
        endpoints: registry.endpoints.len(),
        remote_endpoints: registry.remote.len(),
        sandboxes_running: registry.sandboxes.running().count(),
        degraded,
        overlays: peers.len(),
        peers: peers.iter().sum(),
        held: registry.outbox.idle(),
    }
}
