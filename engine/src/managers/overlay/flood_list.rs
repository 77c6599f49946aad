//! Lets other managers follow the hosts that are on an overlay.

use crate::context::Context;
use crate::managers::overlay::peers::overlay_namespace;
use crate::managers::overlay::{OverlayManager, OverlayNamespace};
use model::NetworkId;
use plan::PeerTable;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Weak;

/// Receives changes to an overlay's peers, whether they come from the store or from gossip.
pub(crate) trait PeerObserver: Send + Sync {
    /// Runs after the peers of `network` have changed, and after its namespace was created, repaired or removed.
    ///
    /// Calls can be concurrent, and the caller may hold object locks and deliver changes. An implementation must
    /// therefore not take object locks or access a store. It should read [`flood_list`] under a lock of its own.
    fn on_peers_changed(&self, cx: &Context, network: &NetworkId);
}

/// Registers `observer` for as long as it exists.
pub(crate) fn observe_peers(manager: &OverlayManager, observer: Weak<dyn PeerObserver>) {
    manager.observers.lock().push(observer);
}

pub(super) fn notify_observers(manager: &OverlayManager, cx: &Context, network: &NetworkId) {
    let observers: Vec<_> = manager.observers.lock().iter().filter_map(Weak::upgrade).collect();
    observers.iter().for_each(|observer| observer.on_peers_changed(cx, network));
}

/// Returns an overlay's namespace and the tunnel destinations of the other live hosts that have an endpoint on it.
/// Returns `None` if the overlay has no namespace on this host.
pub(crate) fn flood_list(
    manager: &OverlayManager,
    network: &NetworkId,
) -> Option<(OverlayNamespace, BTreeSet<IpAddr>)> {
    let overlay = overlay_namespace(manager, network)?;
    Some((overlay, manager.tables.lock().peers(network).into_iter().flat_map(PeerTable::vteps).collect()))
}

/// Calls `read` with an overlay's peers, which stay locked in the meantime.
pub(crate) fn with_peers<T>(manager: &OverlayManager, network: &NetworkId, read: impl FnOnce(&PeerTable) -> T) -> T {
    read(manager.tables.lock().peers(network).unwrap_or(&PeerTable::default()))
}
