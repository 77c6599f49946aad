//! Maintains the packet filters that protect overlays from spoofing and interception.
//!
//! A kernel without the necessary nftables modules can still run overlays, so failures are logged and reported by
//! `check` instead of failing the attach.

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::managers::overlay::{OverlayManager, OverlayNamespace};
use kernel::Filter;
use model::view::Finding;
use model::{Driver, FindingCode, Network};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// Installs or repairs the overlay's anti-spoofing rules. The caller must hold the namespace's lock.
pub(super) fn filter_sources(manager: &OverlayManager, cx: &Context, network: &Network, overlay: &OverlayNamespace) {
    install(manager, cx, &source_filter(cx, network, overlay));
}

/// Guards the VXLAN ports that are in use, or removes the rules if there are none.
pub(super) fn guard_vxlan_ports(manager: &OverlayManager, cx: &Context) {
    let _guard = manager.vxlan_guard.lock();
    let ports = ports_in_use(manager, cx);
    // The ports of overlays whose records were lost are unknown, so keep their rules.
    if !ports.is_empty() || cx.registry.lock().orphans.vnis().is_empty() {
        install(manager, cx, &Filter::VxlanPorts(ports));
    }
}

/// Restores the rules for the VXLAN ports, without touching nftables on a host that has no overlays.
pub(super) fn repair_vxlan_guard(manager: &OverlayManager, cx: &Context) {
    if !manager.namespaces.lock().is_empty() {
        guard_vxlan_ports(manager, cx);
    }
}

/// Reports the filters that an overlay lacks.
pub(super) fn check_filters(
    manager: &OverlayManager,
    cx: &Context,
    network: &Network,
    overlay: &OverlayNamespace,
) -> Vec<Finding> {
    let filters = [
        ("anti-spoofing rules", source_filter(cx, network, overlay)),
        ("rules for the VXLAN port", Filter::VxlanPorts(ports_in_use(manager, cx))),
    ];
    let problem = |(title, filter): (&str, Filter)| match cx.kernel.has_filter(&filter) {
        Ok(true) => None,
        Ok(false) => Some(format!("missing {title}; hint: {AUTO_REPAIR_HINT}")),
        Err(error) => Some(format!("failed to read the {title}: {error}; hint: load the nf_tables kernel module")),
    };
    let finding = |problem| Finding::new(FindingCode::OverlayFilterMissing, "overlay", &network.name, problem);
    filters.into_iter().filter_map(problem).map(finding).collect()
}

fn install(manager: &OverlayManager, cx: &Context, filter: &Filter) {
    if let Err(error) = cx.kernel.install_filter(filter)
        && !manager.logged_filter_error.swap(true, Ordering::Relaxed)
    {
        tracing::warn!(%error, "failed to install the nftables rules that protect overlays; will retry");
    }
}

fn source_filter(cx: &Context, network: &Network, overlay: &OverlayNamespace) -> Filter {
    let routers = plan::overlay::routers(network, &cx.registry.lock().endpoints.on(&network.id));
    Filter::OverlaySources { overlay: overlay.namespace.clone(), routers }
}

/// Returns the UDP ports of the overlays that have a namespace or are about to get one.
fn ports_in_use(manager: &OverlayManager, cx: &Context) -> BTreeSet<u16> {
    let registry = cx.registry.lock();
    let namespaces = manager.namespaces.lock();
    let is_used =
        |network: &Network| namespaces.contains_key(&network.id) || !registry.endpoints.on(&network.id).is_empty();
    let port = |network: &Network| match network.settings.driver {
        _ if network.settings.encrypted => is_used(network).then_some(cx.this_host.wireguard.port),
        Driver::Overlay { port, .. } if is_used(network) => Some(port),
        _ => None,
    };
    registry.networks.values().filter_map(port).collect()
}
