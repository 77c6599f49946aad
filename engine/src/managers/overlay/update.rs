//! Applies an update of an overlay's MTU, gateways or `multicast` option to its bridge and VXLAN interface.

use crate::Error;
use crate::context::Context;
use crate::locks::Lock;
use crate::managers::overlay::OverlayManager;
use crate::managers::overlay::namespace::{overlay_mtu, reconcile_overlay, segment_plans};
use crate::managers::overlay::peers::{overlay_namespace, resubmit_peers};
use model::Network;
use plan::Op;

pub(super) fn update_segment(
    manager: &OverlayManager,
    cx: &Context,
    previous: &Network,
    network: &Network,
) -> Result<(), Error> {
    if previous.settings.multicast != network.settings.multicast {
        resubmit_peers(manager, cx, &network.id);
    }
    // At startup, this also registers the namespace.
    reconcile_overlay(manager, cx, network)?;
    let guard = cx.locks.take([Lock::overlay_namespace(network)]);
    let Some(mut overlay) = overlay_namespace(manager, &network.id) else { return Ok(()) };
    if previous.settings.mtu != network.settings.mtu {
        overlay.mtu = overlay_mtu(manager, cx, network);
        manager.namespaces.lock().insert(network.id.clone(), overlay.clone());
    }
    // The bridge's MAC address derives from the gateway. The old one must go, because an endpoint may be assigned the
    // former gateway address and derive the same MAC address from it.
    let failed = || Error::kernel("change the gateway of overlay", &network.name);
    let [bridge, _] = segment_plans(manager, cx, network, overlay.mtu)?;
    let observed = cx.kernel.observe(&overlay.netns(), Some(&[bridge.link.tag])).map_err(failed())?;
    if observed.iter().any(|link| link.info.mac != bridge.link.mac) {
        cx.kernel.apply(&overlay.netns(), bridge.link.tag, &[Op::DelLink]).map_err(failed())?;
    }
    drop(guard);
    reconcile_overlay(manager, cx, network)
}
