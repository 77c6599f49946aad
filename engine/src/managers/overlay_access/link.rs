//! Joins and leaves overlays: creates, repairs and removes the host's interface with everything that it depends on.

use crate::Error;
use crate::context::Context;
use crate::host::drift::Drift;
use crate::managers::egress::bridge::follow_host_access;
use crate::managers::host_access::addresses::{claim_addresses, lock_host_access};
use crate::managers::host_access::link::remove_link;
use crate::managers::overlay::OverlayNamespace;
use crate::managers::overlay::links::segment_of;
use crate::managers::overlay::namespace::{drop_idle_namespace, reconcile_overlay};
use crate::managers::overlay_access::OverlayAccessManager;
use crate::managers::overlay_access::firewall::update_rules;
use crate::managers::overlay_access::participation::should_join;
use crate::managers::wireguard::tunnel::{ensure_tunnel, release_tunnel};
use crate::registry::request::unsupported;
use kernel::Netns;
use model::{Network, NetworkId};
use plan::Op;
use plan::overlay_access::is_enabled;
use std::collections::BTreeSet;

/// Joins a network that this host has just created, if it is an overlay with host access. Returns a warning if that
/// fails, in which case the audit tries again.
pub(crate) fn join_new_network(manager: &OverlayAccessManager, cx: &Context, network: &Network) -> Option<String> {
    let error = converge(manager, cx, network).err()?;
    Some(format!("this host has no access to the network yet: {error}"))
}

/// Brings this host's access to `network` in line with the registry. Does nothing unless the given version has host
/// access.
pub(super) fn converge(manager: &OverlayAccessManager, cx: &Context, network: &Network) -> Result<(), Error> {
    if !is_enabled(network) {
        return Ok(());
    }
    let mut joined = manager.joined.lock();
    let current = {
        let registry = cx.registry.lock();
        // The caller's copy may predate an update.
        registry.networks.get(&network.id).filter(|n| registry.networks.is_ready(&n.id)).cloned()
    };
    let Some(network) = current.filter(|network| unsupported(network).is_none()) else { return Ok(()) };
    let claimed = if is_enabled(&network) { take_addresses(manager, cx, &network) } else { Ok(()) };
    let has_addresses = !cx.registry.lock().host_addresses(&network.id).is_empty();
    let result = claimed.and(match has_addresses {
        true => join(manager, cx, &mut joined, &network),
        false if joined.contains(&network.id) || !is_enabled(&network) => leave(manager, cx, &mut joined, &network),
        false => Ok(()),
    });
    match &result {
        Ok(()) => manager.failures.lock().remove(&network.id),
        Err(error) => manager.failures.lock().insert(network.id.clone(), error.to_string()),
    };
    result
}

/// Allocates this host's addresses in the shared store, if it has none and should join.
fn take_addresses(manager: &OverlayAccessManager, cx: &Context, network: &Network) -> Result<(), Error> {
    let has_addresses = !cx.registry.lock().host_addresses(&network.id).is_empty();
    if has_addresses || !should_join(cx, network)? {
        return Ok(());
    }
    cx.records.watch_network(network)?;
    let _guard = lock_host_access(cx, &network.id);
    claim_addresses(&manager.addresses, cx, network)
}

fn join(
    manager: &OverlayAccessManager,
    cx: &Context,
    joined: &mut BTreeSet<NetworkId>,
    network: &Network,
) -> Result<(), Error> {
    if let Err(error) = update_rules(manager, cx, None) {
        // Without the rules, containers could reach the store.
        return remove_link(cx, network).and(Err(error));
    }
    if !joined.contains(&network.id) || segment_of(&manager.overlay, network).is_none() {
        if network.settings.encrypted {
            ensure_tunnel(&manager.wireguard, cx, network)?;
        }
        reconcile_overlay(&manager.overlay, cx, network)?;
    }
    let Some(overlay) = segment_of(&manager.overlay, network) else { return Ok(()) };
    let guard = lock_host_access(cx, &network.id);
    for (place, Drift { plan, ops }) in link_drift(cx, network, &overlay)? {
        let failed = Error::kernel("set up host access to network", &network.name);
        cx.kernel.apply(&place, plan.link.tag, &ops).map_err(failed)?;
    }
    drop(guard);
    if !joined.contains(&network.id) {
        follow_host_access(&manager.egress, cx)?;
        joined.insert(network.id.clone());
    }
    Ok(())
}

/// Removes the host's interface, and then whatever only it needed.
pub(super) fn leave(
    manager: &OverlayAccessManager,
    cx: &Context,
    joined: &mut BTreeSet<NetworkId>,
    network: &Network,
) -> Result<(), Error> {
    // The network's creator chose the tag, so delete only an interface that also has the network's name.
    let name = plan::host_access_name(network).parse()?;
    let link = cx.kernel.host_link(&name).map_err(Error::kernel("inspect", &name))?;
    if link.is_some_and(|link| link.has_tag(plan::host_access_tag(&network.id))) {
        remove_link(cx, network)?;
    }
    update_rules(manager, cx, Some(network))?;
    drop_idle_namespace(&manager.overlay, cx, network)?;
    // If endpoints remain, this removes the host's entries from the bridge.
    if cx.registry.lock().endpoints.count_on(&network.id) > 0 {
        reconcile_overlay(&manager.overlay, cx, network)?;
        follow_host_access(&manager.egress, cx)?;
    }
    if network.settings.encrypted {
        release_tunnel(&manager.wireguard, cx, network)?;
    }
    joined.remove(&network.id);
    Ok(())
}

/// Returns the repairs that the host's interface and its bridge port need, in order.
pub(super) fn link_drift(
    cx: &Context,
    network: &Network,
    overlay: &OverlayNamespace,
) -> Result<Vec<(Netns, Drift)>, Error> {
    let addresses = cx.registry.lock().host_addresses(&network.id).to_vec();
    let netns = (overlay.namespace.path.clone(), overlay.namespace.id.clone());
    let Some([link, port]) = plan::overlay_access::links(network, &addresses, netns, overlay.mtu) else {
        return Ok(Vec::new());
    };
    let failed = || Error::kernel("inspect", &link.link.alias);
    let observed = cx.kernel.observe(&Netns::Host, Some(&[link.link.tag])).map_err(failed())?.pop();
    let observed_port = cx.kernel.observe_port(&overlay.place(), &port).map_err(failed())?;
    // Replace an interface whose peer is in a former namespace of the overlay, or whose MAC address the port rejects.
    let (link_ops, port_ops) = match (&observed, &observed_port) {
        (Some(observed), Some(observed_port)) if observed.info.mac == link.link.mac => {
            (plan::delta(&link, Some(observed)), plan::delta(&port, Some(observed_port)))
        }
        _ => {
            let replace = observed.iter().map(|_| Op::DelLink).chain(plan::delta(&link, None));
            (replace.collect(), plan::delta(&port, None))
        }
    };
    let drifts =
        [(Netns::Host, Drift { plan: link, ops: link_ops }), (overlay.place(), Drift { plan: port, ops: port_ops })];
    Ok(drifts.into_iter().filter(|(_, drift)| !drift.ops.is_empty()).collect())
}
