//! The desired peers of each overlay, tagged with the source that reported them.

use std::collections::BTreeMap;

use model::{EndpointId, LinkName, NetworkId};
use plan::{Peer, PeerOp, PeerTable};

use crate::managers::overlay::lazy_entries::LazyEntries;

/// The origin of a peer entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerSource {
    /// The registry, which has the records from the store and the endpoints that hosts have announced.
    Store,
    /// Gossip from the peer's host, which is used only while the store is unreachable.
    Gossip,
}

/// The desired peers of all overlays, and the kernel updates that are still needed to reach them.
#[derive(Default)]
pub(crate) struct PeerTables {
    peers: BTreeMap<NetworkId, PeerTable>,
    sources: BTreeMap<(NetworkId, EndpointId), PeerSource>,
    pending: BTreeMap<NetworkId, Vec<PeerOp>>,
    pub(super) lazy: LazyEntries,
    /// The sequence numbers of the gossip events received during the current outage.
    pub(super) gossiped: BTreeMap<EndpointId, GossipSequence>,
}

impl PeerTables {
    pub(super) fn peers(&self, network: &NetworkId) -> Option<&PeerTable> {
        self.peers.get(network)
    }

    pub(super) fn peer(&self, network: &NetworkId, id: &EndpointId) -> Option<&Peer> {
        self.peers(network)?.get(id)
    }

    /// Sets the peer of endpoint `id`, or removes it if `peer` is `None`. The latest submission wins.
    pub(crate) fn submit(&mut self, source: PeerSource, network: &NetworkId, id: &EndpointId, peer: Option<Peer>) {
        let Some(link) = vxlan() else { return };
        let key = (network.clone(), id.clone());
        let ops = if let Some(peer) = peer {
            self.sources.insert(key, source);
            self.peers.entry(network.clone()).or_default().put(&link, id, peer)
        } else {
            self.sources.remove(&key);
            self.peers.get_mut(network).map(|table| table.remove(&link, id)).unwrap_or_default()
        };
        self.pending.entry(network.clone()).or_default().extend(ops);
    }

    /// Removes all peers whose latest submission came from `source`.
    pub(crate) fn retract(&mut self, source: PeerSource) {
        let keys: Vec<_> = self.sources.iter().filter(|(_, tag)| **tag == source).map(|(key, _)| key.clone()).collect();
        for (network, id) in &keys {
            self.submit(source, network, id, None);
        }
    }

    pub(super) fn remove_network(&mut self, network: &NetworkId) {
        self.peers.remove(network);
        self.sources.retain(|(id, _), _| id != network);
    }

    /// Returns the kernel updates accumulated since the previous call.
    pub(super) fn take_pending(&mut self) -> BTreeMap<NetworkId, Vec<PeerOp>> {
        std::mem::take(&mut self.pending)
    }
}

/// The sequence numbers of an endpoint's latest join and leave events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GossipSequence {
    pub(super) joined: u64,
    pub(super) left: u64,
}

/// Returns the name of the VXLAN interface inside an overlay namespace.
pub(super) fn vxlan() -> Option<LinkName> {
    plan::overlay::VXLAN.parse().ok()
}
