//! Counts the packets that an endpoint's limits have dropped.

use model::EndpointId;
use plan::shaping::Hook;

use crate::context::Context;
use crate::interfaces::sandbox;
use crate::managers::bandwidth::BandwidthManager;

/// The packets that an endpoint's limits have dropped, from the container's point of view.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LimitDrops {
    /// Number of packets to the container.
    pub ingress: u64,
    /// Number of packets from the container.
    pub egress: u64,
}

impl BandwidthManager {
    /// Adds up the counters of an endpoint's qdiscs. Returns `None` if the endpoint or one of them cannot be read.
    pub(crate) fn limit_drops(&self, cx: &Context, id: &EndpointId) -> Option<LimitDrops> {
        let (network, endpoint) = {
            let registry = cx.registry.lock();
            let endpoint = registry.endpoints.get(id)?;
            (registry.networks.get(&endpoint.network)?.clone(), endpoint.clone())
        };
        let links = sandbox::observe_sandbox(cx, &endpoint).ok()??;

        let mut drops = LimitDrops::default();
        for (netns, shaper) in self.desired_shapers(cx, &network, &endpoint, &links).ok()? {
            let observed = cx.kernel.observe_shaper(&netns, &shaper).ok()?;
            let received = u64::from(shaper.drops(Hook::Receive, &observed));
            let sent = u64::from(shaper.drops(Hook::Transmit, &observed));
            if shaper.is_port {
                drops.ingress += sent;
                drops.egress += received;
            } else {
                drops.ingress += received;
                drops.egress += sent;
            }
        }
        Some(drops)
    }
}
