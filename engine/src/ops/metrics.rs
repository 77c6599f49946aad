//! Numbers about the engine, for metrics.

use crate::context::Context;
use crate::managers::set::Managers;
use crate::ops::reconcile::check::check_host;

/// What there is now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Networks.
    pub networks: usize,
    /// Endpoints of this host.
    pub endpoints: usize,
    /// Endpoints of others on the networks that this host has endpoints on.
    pub remote_endpoints: usize,
    /// Sandboxes whose command runs.
    pub sandboxes_running: usize,
    /// What `check` finds of this host: all that is not as declared.
    pub degraded: usize,
    /// Overlays that have a namespace here.
    pub overlays: usize,
    /// Remote endpoints of those.
    pub peers: usize,
    /// Endpoints whose end the shared store is still to be told.
    pub held: usize,
}

/// What there is now.
pub(crate) fn gauges(cx: &Context, managers: &Managers) -> Gauges {
    let degraded = check_host(cx, managers).map_or(1, |found| found.len());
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
