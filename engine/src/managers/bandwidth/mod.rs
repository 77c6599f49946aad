//! Enforces bandwidth limits with traffic control. [`plan::shaping`] explains the design.

pub(crate) mod drops;
mod hooks;
mod shapers;
mod strays;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use model::{Bandwidth, Endpoint, EndpointId, Network};
use parking_lot::Mutex;

use crate::managers::overlay::OverlayManager;
use crate::registry::Registry;

/// Owns the qdiscs, filters and ifb devices of the endpoints that need them, and does nothing for the others.
pub(crate) struct BandwidthManager {
    overlay: Arc<OverlayManager>,
    /// The endpoints that may have objects in the kernel. An endpoint whose limits were removed stays here until its
    /// objects are gone.
    shaped: Mutex<BTreeSet<EndpointId>>,
    /// Whether the kernel was found to support everything that a limit needs.
    is_supported: AtomicBool,
    /// Whether devices may have outlived their endpoints, because a teardown failed or the daemon crashed.
    may_have_strays: AtomicBool,
}

impl BandwidthManager {
    pub(crate) fn new(overlay: Arc<OverlayManager>) -> Self {
        Self {
            overlay,
            shaped: Mutex::default(),
            is_supported: AtomicBool::new(false),
            may_have_strays: AtomicBool::new(true),
        }
    }

    /// Returns whether the endpoint needs objects in the kernel, or may still have those of earlier limits.
    fn is_shaped(&self, network: &Network, endpoint: &Endpoint) -> bool {
        has_limits(network, endpoint) || self.shaped.lock().contains(&endpoint.id)
    }
}

fn has_limits(network: &Network, endpoint: &Endpoint) -> bool {
    !limits(network, endpoint).is_empty()
}

fn limits(network: &Network, endpoint: &Endpoint) -> Bandwidth {
    endpoint.options.bandwidth.effective(network.settings.bandwidth)
}

/// Returns the limits of this host's endpoints that have any.
pub(crate) fn local_limits(registry: &Registry) -> BTreeMap<EndpointId, Bandwidth> {
    let mut by_endpoint = BTreeMap::new();
    for endpoint in registry.endpoints.values() {
        let Some(network) = registry.networks.get(&endpoint.network) else { continue };
        let limits = limits(network, endpoint);
        if !limits.is_empty() {
            by_endpoint.insert(endpoint.id.clone(), limits);
        }
    }
    by_endpoint
}
