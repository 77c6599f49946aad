//! Removes the ifb devices of endpoints that no longer exist from the host's and the overlays' namespaces.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use kernel::Netns;
use model::view::Finding;
use model::{FindingCode, Network, Subject};
use plan::shaping::{Change, Shaper, device_owner, owner};
use plan::{LinkInfo, ObservedKind};

use crate::context::Context;
use crate::managers::bandwidth::BandwidthManager;

impl BandwidthManager {
    /// Reports unused devices, and removes them unless `dry_run` is set. Does no I/O once a pass has left none behind.
    pub(super) fn collect_strays(&self, cx: &Context, dry_run: bool) -> Result<Vec<Finding>, kernel::Error> {
        if !self.may_have_strays.swap(false, Relaxed) {
            return Ok(Vec::new());
        }

        let networks: Vec<Network> = cx.registry.lock().ready_networks().cloned().collect();
        let overlays = networks.iter().filter_map(|network| Some(self.overlay.segment_of(network)?.netns()));
        let mut findings = Vec::new();
        for netns in [Netns::Host].into_iter().chain(overlays) {
            let result = collect_in(cx, &netns, dry_run, &mut findings);
            let may_have_remaining = *result.as_ref().unwrap_or(&true);
            if may_have_remaining {
                self.may_have_strays.store(true, Relaxed);
            }
            if let Err(error) = result
                && !error.is_namespace_gone()
            {
                return Err(error);
            }
        }
        Ok(findings)
    }
}

/// Returns whether `netns` still has a device without an endpoint.
fn collect_in(cx: &Context, netns: &Netns, dry_run: bool, findings: &mut Vec<Finding>) -> Result<bool, kernel::Error> {
    let links: Vec<LinkInfo> = match netns {
        Netns::Host => cx.kernel.host_links()?,
        _ => cx.kernel.observe(netns, None)?.into_iter().map(|link| link.info).collect(),
    };
    let mut owners: BTreeSet<&str> =
        links.iter().filter(|link| link.is_ifb()).filter_map(|link| device_owner(&link.name)).collect();
    for endpoint in cx.registry.lock().endpoints.values() {
        owners.remove(owner(&endpoint.id));
    }

    let mut has_remaining = false;
    for owner in owners {
        let ports = links.iter().filter(|link| link.kind == ObservedKind::Veth).map(|link| link.index).collect();
        let shaper = Shaper { owner: owner.to_owned(), released: ports, ..Shaper::default() };
        let observed = cx.kernel.observe_shaper(netns, &shaper)?;
        for (name, device) in &observed.devices {
            // A container whose record was lost keeps its limits for as long as it runs.
            let mut filters = observed.links.values().flat_map(|queues| &queues.redirects);
            let is_used = filters.any(|filter| filter.target == device.index);
            if !is_used {
                findings.push(Finding::new(FindingCode::UnusedResource, Subject::Link, name, "unused ifb interface"));
            }
            if is_used || dry_run {
                has_remaining = true;
            } else {
                cx.kernel.shape(netns, &[Change::DeleteDevice(device.index)])?;
            }
        }
    }
    Ok(has_remaining)
}
