//! Applies an update of an overlay's MTU, gateways or `multicast` option to its bridge and VXLAN interface.

use model::Network;
use plan::Op;

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::managers::overlay::OverlayManager;

impl OverlayManager {
    pub(super) fn update_segment(&self, cx: &Context, previous: &Network, network: &Network) -> Result<(), Error> {
        if previous.settings.multicast != network.settings.multicast {
            self.resubmit_peers(cx, &network.id);
        }
        // At startup, this also registers the namespace.
        self.reconcile_segment(cx, network)?;

        let guard = cx.locks.take([Lock::overlay_namespace(network)]);
        let Some(mut overlay) = self.namespace(&network.id) else { return Ok(()) };
        if previous.settings.mtu != network.settings.mtu {
            overlay.mtu = self.mtu(cx, network);
            self.namespaces.lock().insert(network.id.clone(), overlay.clone());
        }

        // The bridge's MAC address derives from the gateway. The old one must go, because an endpoint may be assigned
        // the former gateway address and derive the same MAC address from it.
        let failed = Error::kernel("change the gateway of overlay", &network.name);
        let [bridge, _] = self.segment_plans(cx, network, overlay.mtu)?;
        let observed = cx.kernel.observe(&overlay.netns(), Some(&[bridge.link.tag])).map_err(&failed)?;
        if observed.iter().any(|link| link.info.mac != bridge.link.mac) {
            cx.kernel.apply(&overlay.netns(), bridge.link.tag, &[Op::DelLink]).map_err(&failed)?;
        }
        drop(guard);

        self.reconcile_segment(cx, network)
    }
}
