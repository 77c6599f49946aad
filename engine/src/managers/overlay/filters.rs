//! Maintains the packet filters that protect overlays from spoofing and interception.
//!
//! A kernel without the necessary nftables modules can still run overlays, so failures are logged and reported by
//! `check` instead of failing the attach.

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::managers::overlay::{OverlayManager, OverlayNamespace};
use kernel::Filter;
use model::view::Finding;
use model::{FindingCode, Network};
use plan::floating::FloatingIps;
use std::sync::atomic::Ordering;

impl OverlayManager {
    /// Installs or repairs the overlay's anti-spoofing rules. The caller must hold the namespace's lock.
    pub(super) fn filter_sources(&self, cx: &Context, network: &Network, overlay: &OverlayNamespace) {
        self.install_filter(cx, &source_filter(cx, network, overlay));
    }

    /// Installs `filter` and returns whether that succeeded. Only the first failure is logged.
    pub(super) fn install_filter(&self, cx: &Context, filter: &Filter) -> bool {
        let Err(error) = cx.kernel.install_filter(filter) else { return true };
        if !self.logged_filter_error.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "failed to install the nftables rules that protect overlays; will retry");
        }
        false
    }
}

/// Reports if an overlay lacks its anti-spoofing rules.
pub(super) fn check_source_filter(cx: &Context, network: &Network, overlay: &OverlayNamespace) -> Option<Finding> {
    let problem = filter_problem(cx, "anti-spoofing rules", &source_filter(cx, network, overlay))?;
    Some(Finding::new(FindingCode::OverlayFilterMissing, "overlay", &network.name, problem))
}

/// Returns a message with a hint unless the kernel has `filter`, which `title` describes.
pub(super) fn filter_problem(cx: &Context, title: &str, filter: &Filter) -> Option<String> {
    match cx.kernel.has_filter(filter) {
        Ok(true) => None,
        Ok(false) => Some(format!("missing {title}; hint: {AUTO_REPAIR_HINT}")),
        Err(error) => Some(format!("failed to read the {title}: {error}; hint: load the nf_tables kernel module")),
    }
}

fn source_filter(cx: &Context, network: &Network, overlay: &OverlayNamespace) -> Filter {
    let registry = cx.registry.lock();
    // The caller's copy may predate an update.
    let network = registry.networks.get(&network.id).unwrap_or(network);
    let routers = plan::overlay::routers(network, &registry.endpoints.on(&network.id));
    Filter::OverlaySources { overlay: overlay.namespace.clone(), routers, floating: FloatingIps::of(network) }
}
