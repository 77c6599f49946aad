//! When this host listens to the LAN of a parent: from the first probe on, while endpoints are there, and a little
//! longer. An idle parent carries no link of ours, because that would keep it out of bridges and bonds, and ipvlan off.

use crate::Error;
use crate::context::Context;
use crate::host::lan::place_on;
use crate::managers::probe::ProbeManager;
use crate::managers::probe::lan::Lan;
use crate::registry::excluded_addresses::{lan, probed_lan};
use kernel::LanInterface;
use model::{LinkName, Network};
use std::sync::Arc;

/// A network's LAN, if the network probes and the LAN is open. This does not call the kernel.
pub(super) fn lan_if_open(manager: &ProbeManager, network: &Network) -> Option<Arc<Lan>> {
    manager.lans.get(probed_lan(network)?)
}

/// A network's LAN, which stays open. None: the network does not probe, or its parent cannot be used now.
pub(super) fn open_lan(manager: &ProbeManager, cx: &Context, network: &Network) -> Option<Arc<Lan>> {
    let name = probed_lan(network)?;
    let place = place_on(cx, name.clone(), network.settings.driver);
    // The kernel's notification of a change may still be on its way.
    let parent = cx.kernel.host_link(name).ok()??;
    manager.lans.close(|lan| lan.is_outdated_by(&parent) || lan.place.parent == *name && lan.place != place);
    if let Some(lan) = manager.lans.get(name) {
        return Some(lan);
    }
    let lan = manager.lans.keep(listen_at(cx, place)?);
    // The network may have been removed meanwhile.
    (!close_unused_lan(manager, cx, name)).then_some(lan)
}

/// Listens to a LAN for as long as the caller keeps the value.
pub(super) fn listen_at(cx: &Context, place: LanInterface) -> Option<Lan> {
    let parent = cx.kernel.host_link(&place.parent).ok()?.filter(|parent| parent.up)?;
    let prober = cx.kernel.probe_lan(&place).map_err(Error::kernel("probe the LAN on", &place.parent));
    let prober = prober.inspect_err(|error| tracing::info!(%error, "skipping address conflict detection")).ok()?;
    Some(Lan::new(place, parent, prober))
}

/// Closes a parent's LAN unless a network is on it. Returns whether it is closed.
pub(crate) fn close_unused_lan(manager: &ProbeManager, cx: &Context, parent: &LinkName) -> bool {
    let unused = !cx.registry.lock().networks.values().any(|network| lan(network) == Some(parent));
    if unused {
        manager.lans.close(|lan| lan.place.parent == *parent);
    }
    unused
}
