//! Lets other managers follow the hosts that are on an overlay.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Weak;

use model::NetworkId;
use plan::PeerTable;

use crate::managers::overlay::peers::PeerObserver;
use crate::managers::overlay::{OverlayManager, OverlayNamespace};

impl OverlayManager {
    /// Registers `observer` for as long as it exists.
    pub(crate) fn observe_peers(&self, observer: Weak<dyn PeerObserver>) {
        self.observers.lock().push(observer);
    }

    /// Returns an overlay's namespace and the tunnel destinations of the other live hosts that have an endpoint on it.
    /// Returns `None` if the overlay has no namespace on this host.
    pub(crate) fn flood_list(&self, network: &NetworkId) -> Option<(OverlayNamespace, BTreeSet<IpAddr>)> {
        let overlay = self.namespace(network)?;
        let hosts = self.with_peers(network, |peers| peers.vteps().collect());
        Some((overlay, hosts))
    }

    /// Calls `read` with an overlay's peers, which stay locked in the meantime.
    pub(crate) fn with_peers<T>(&self, network: &NetworkId, read: impl FnOnce(&PeerTable) -> T) -> T {
        read(self.tables.lock().peers(network).unwrap_or(&PeerTable::default()))
    }
}
