//! An overlay's namespace on this host: made with its first endpoint here, gone with its last.

use crate::Error;
use crate::context::Context;
use crate::host::namespaces::{has_ports, namespace_path, stray_namespaces};
use crate::locks::Lock;
use crate::managers::overlay::peers::{overlay_namespace, sync_peers};
use crate::managers::overlay::{OverlayManager, OverlayNamespace};
use kernel::SandboxPath;
use model::{ErrorCode, Network};
use plan::{LinkInfo, LinkKind, LinkPlan, ObservedKind};

/// The MTU of an overlay's links: what fits into the underlay, unless it was chosen.
pub(super) fn overlay_mtu(manager: &OverlayManager, cx: &Context, network: &Network) -> u32 {
    network.settings.mtu.unwrap_or_else(|| manager.underlay.payload_mtu(cx, network))
}

/// The plans of an overlay's bridge and VXLAN device. The latter has no source on a host that has no address yet;
/// on a shared store every host has one.
pub(super) fn segment_plans(
    manager: &OverlayManager,
    cx: &Context,
    network: &Network,
    mtu: u32,
) -> Result<[LinkPlan; 2], Error> {
    let source = manager.underlay.local_address(cx, network);
    let registry = cx.registry.lock();
    plan::overlay::segment(network, source, mtu, &registry.endpoints.on(&network.id))
        .ok_or_else(|| Error::Internal(format!("network {} has no VNI", network.name)))
}

/// The overlay's namespace with its bridge, its VXLAN device and its peers, made where it is missing.
pub(super) fn ensure_overlay_namespace(
    manager: &OverlayManager,
    cx: &Context,
    network: &Network,
) -> Result<OverlayNamespace, Error> {
    if let Some(overlay_ns) = overlay_namespace(manager, &network.id) {
        return Ok(overlay_ns);
    }
    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    match overlay_namespace(manager, &network.id) {
        Some(overlay_ns) => Ok(overlay_ns),
        None => make_overlay_namespace(manager, cx, network),
    }
}

fn make_overlay_namespace(
    manager: &OverlayManager,
    cx: &Context,
    network: &Network,
) -> Result<OverlayNamespace, Error> {
    let failed = || Error::kernel("create the namespace of overlay", &network.name);
    let path = namespace_path(cx, network);
    let mtu = overlay_mtu(manager, cx, network);
    // What is wrong with it is told before anything is made.
    segment_plans(manager, cx, network, mtu)?;
    let stood = cx.kernel.namespace(&path).is_ok();
    let id = cx.kernel.create_namespace(&path, true).map_err(failed())?;
    let overlay_ns = OverlayNamespace { namespace: SandboxPath { path, id }, mtu };
    let made = repair_segment(manager, cx, network, &overlay_ns).and_then(|()| {
        cx.kernel.watch_overlay(&overlay_ns.namespace).map_err(failed())?;
        // What is decided from here on is programmed there, too.
        let tables = manager.tables.lock();
        sync_peers(manager, cx, &tables, network, &overlay_ns)?;
        manager.namespaces.lock().insert(network.id.clone(), overlay_ns.clone());
        Ok(())
    });
    if let Err(error) = made {
        if stood {
            // Endpoints may live in it.
            return Err(error);
        }
        // Nobody is in it: the next attach begins anew.
        if let Err(undo) = cx.kernel.remove_namespace(&overlay_ns.namespace.path) {
            tracing::error!(
                network = %network.name, error = %undo,
                "failed to remove a partially created namespace"
            );
        }
        return Err(error);
    }
    Ok(overlay_ns)
}

fn repair_segment(
    manager: &OverlayManager,
    cx: &Context,
    network: &Network,
    overlay_ns: &OverlayNamespace,
) -> Result<(), Error> {
    let tags = [plan::overlay::bridge_tag(network), plan::overlay::vxlan_tag(network)];
    let seen = cx
        .kernel
        .observe(&overlay_ns.place(), Some(&tags))
        .map_err(Error::kernel("inspect", "the overlay namespace"))?;
    // After the look: an endpoint that came meanwhile is not one too many.
    for plan in segment_plans(manager, cx, network, overlay_ns.mtu)? {
        let ops = plan::delta(&plan, seen.iter().find(|s| s.info.has_tag(plan.link.tag)));
        if !ops.is_empty() {
            let made = cx.kernel.apply(&overlay_ns.place(), plan.link.tag, &ops);
            made.map_err(|error| {
                port_taken(cx, &plan, &error).unwrap_or_else(|| Error::kernel("create", &plan.link.alias)(error))
            })?;
        }
    }
    Ok(())
}

/// Who has the UDP port of a VXLAN device that can't come up, and what helps.
fn port_taken(cx: &Context, plan: &LinkPlan, error: &kernel::Error) -> Option<Error> {
    let LinkKind::Vxlan(vxlan) = &plan.link.kind else { return None };
    if !error.is_address_in_use() {
        return None;
    }
    let has = |link: &&LinkInfo| match &link.kind {
        ObservedKind::Vxlan(other) => other.port == vxlan.port,
        ObservedKind::Other(kind) => kind == "vxlan" || kind == "geneve",
        _ => false,
    };
    let links = cx.kernel.host_links().unwrap_or_default();
    let names: Vec<&str> = links.iter().filter(has).map(|link| link.name.as_str()).collect();
    let owner = match names.is_empty() {
        true => format!("another process (see `ss -lunp 'sport = {}'`)", vxlan.port),
        false => format!("another VXLAN interface ({})", names.join(", ")),
    };
    Some(Error::Conflict(
        ErrorCode::PortInUse,
        format!(
            "VXLAN port {port}/udp is already in use by {owner}; hint: create the network with a different port, \
             for example -o vxlan_port={}",
            vxlan.port.wrapping_add(1).max(1024),
            port = vxlan.port,
        ),
    ))
}

/// After its namespace was taken away under us: it is made afresh next time, unless it was already.
pub(super) fn forget_lost_namespace(
    manager: &OverlayManager,
    cx: &Context,
    network: &Network,
    lost: &OverlayNamespace,
) {
    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    if !stands(cx, lost) && overlay_namespace(manager, &network.id).as_ref() == Some(lost) {
        manager.namespaces.lock().remove(&network.id);
    }
}

/// Has the bridges know an endpoint no more that this host has forgotten.
pub(super) fn forget_neighbours(manager: &OverlayManager, cx: &Context, network: &Network) -> Result<(), Error> {
    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    if let Some(overlay_ns) = overlay_namespace(manager, &network.id).filter(|overlay_ns| stands(cx, overlay_ns)) {
        repair_segment(manager, cx, network, &overlay_ns)?;
    }
    Ok(())
}

/// Removes an overlay's namespace when no endpoint of this host needs it.
pub(super) fn drop_idle_namespace(manager: &OverlayManager, cx: &Context, network: &Network) -> Result<(), Error> {
    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    remove_idle_namespace(manager, cx, network).map(drop)
}

/// The same for a caller who has reserved the namespace. False: an endpoint needs it.
fn remove_idle_namespace(manager: &OverlayManager, cx: &Context, network: &Network) -> Result<bool, Error> {
    // A container whose record was skipped would lose its interface along with the namespace.
    let has_unknown = cx.registry.lock().unknown_links.are_on(network.name.as_str());
    if has_unknown && has_ports(cx, &namespace_path(cx, network)) {
        return Ok(false);
    }
    {
        // In one moment: an attach that comes after it finds no namespace, and waits for its turn to make one.
        let registry = cx.registry.lock();
        if !registry.endpoints.on(&network.id).is_empty() {
            return Ok(false);
        }
        manager.namespaces.lock().remove(&network.id);
    }
    manager.tables.lock().lazy.forget(&network.id);
    let failed = Error::kernel("remove the namespace of overlay", &network.name);
    cx.kernel.remove_namespace(&namespace_path(cx, network)).map(|()| true).map_err(failed)
}

/// An overlay's segment and ports as they must be, after a restart or a repair.
pub(crate) fn reconcile_overlay(manager: &OverlayManager, cx: &Context, network: &Network) -> Result<(), Error> {
    if !network.settings.driver.is_overlay() {
        return Ok(());
    }
    let _guard = cx.locks.take([Lock::overlay_namespace(network)]);
    if cx.registry.lock().endpoints.on(&network.id).is_empty() {
        return Ok(());
    }
    let Some(overlay_ns) = overlay_namespace(manager, &network.id).filter(|overlay_ns| stands(cx, overlay_ns)) else {
        return make_overlay_namespace(manager, cx, network).map(drop);
    };
    repair_segment(manager, cx, network, &overlay_ns)?;
    sync_peers(manager, cx, &manager.tables.lock(), network, &overlay_ns)
}

pub(super) fn stands(cx: &Context, overlay_ns: &OverlayNamespace) -> bool {
    cx.kernel.namespace(&overlay_ns.namespace.path).is_ok_and(|id| id == overlay_ns.namespace.id)
}

/// Removes them.
pub(super) fn drop_stray_namespaces(manager: &OverlayManager, cx: &Context) {
    let found = match stray_namespaces(cx) {
        Ok(found) => found,
        Err(error) => return tracing::warn!(%error, "failed to list overlay namespaces"),
    };
    for path in found {
        let Some(_guard) = cx.locks.try_take(Lock::namespace_file(&path)) else { continue };
        // An endpoint may have come since, and with it the network.
        let network = cx.registry.lock().networks.values().find(|n| namespace_path(cx, n) == path).cloned();
        let removed = match network {
            Some(network) => remove_idle_namespace(manager, cx, &network),
            None => {
                let failed = Error::kernel("remove namespace", path.display());
                cx.kernel.remove_namespace(&path).map(|()| true).map_err(failed)
            }
        };
        match removed {
            Ok(true) => tracing::warn!(path = %path.display(), "removed unused namespace"),
            Ok(false) => {}
            Err(error) => tracing::error!(path = %path.display(), %error, "failed to remove unused namespace"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managers::overlay::links::remove_overlay_links;
    use crate::test_host::TestHost;

    /// An audit removes the namespace after a detach has forgotten the last endpoint and before that detach removes it.
    #[test]
    fn a_namespace_that_an_audit_removed_is_made_anew() {
        let host = TestHost::new();
        let network = host.network("overlay", "n", &[]);
        let endpoint = host.attach(&network, "a");
        drop_stray_namespaces(&host.engine.managers.overlay, &host.engine.cx);
        assert_eq!(host.namespaces(), 1);
        // In this order: the engine's own watch gives an endpoint that it knows its link back.
        host.engine.cx.registry.lock().forget_endpoint(&network, &endpoint);
        remove_overlay_links(&host.engine.cx, &endpoint).unwrap();
        // The engine's own watch may hold the namespace for a moment, and such a one is passed over.
        let end = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while host.namespaces() > 0 {
            assert!(std::time::Instant::now() < end, "the namespace is not removed");
            drop_stray_namespaces(&host.engine.managers.overlay, &host.engine.cx);
        }
        host.attach(&network, "b");
        assert_eq!(host.namespaces(), 1);
    }
}
