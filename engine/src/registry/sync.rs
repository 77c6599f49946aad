//! How far this host is with the shared store.

use crate::gossip::GossipKey;
use crate::registry::hosts::Removed;
use crate::registry::watch_scope::Followed;
use model::{Endpoint, EndpointId, NetworkId};
use std::collections::{BTreeMap, BTreeSet};

/// What has come of following the shared store. Without one, nothing of it is ever set.
#[derive(Debug, Clone, Default)]
pub(crate) struct SyncState {
    /// The latest revision that this host has seen of what it follows.
    pub(super) seen: u64,
    /// Which part of the store that is.
    pub(super) followed: Followed,
    /// Until the store was listed for the first time.
    pub(super) first_pending: bool,
    /// Until then: this host's endpoints by its own records. Those that the shared store has, too, are taken over.
    pub(super) own_endpoints: BTreeMap<EndpointId, Endpoint>,
    /// Keys of networks that could not be taken over yet.
    pub(super) postponed_networks: BTreeSet<String>,
    /// Networks that are known to be removed: what is heard of them is late, or out of an older copy of the store.
    /// By the revision at which they were gone: a younger record was asserted anew.
    pub(super) tombstones: BTreeMap<NetworkId, u64>,
    /// This host's removal by another one, as long as it is not carried out.
    pub(super) removed: Option<Removed>,
    /// What the hosts sign their gossip with.
    pub(super) gossip_key: Option<GossipKey>,
    /// Networks that a manager needs watched even without local endpoints.
    pub(super) pinned: BTreeSet<NetworkId>,
}

impl SyncState {
    pub(crate) fn seen(&self) -> u64 {
        self.seen
    }

    /// Overrides the latest known revision, after loading a snapshot or detecting a restored store.
    pub(crate) fn set_seen(&mut self, revision: u64) {
        self.seen = revision;
    }

    pub(crate) fn followed(&self) -> &Followed {
        &self.followed
    }

    pub(crate) fn followed_mut(&mut self) -> &mut Followed {
        &mut self.followed
    }

    pub(crate) fn first_pending(&self) -> bool {
        self.first_pending
    }

    /// Sets the local endpoints to adopt if the first listing of the store contains them.
    pub(crate) fn await_first_listing(&mut self, endpoints: BTreeMap<EndpointId, Endpoint>) {
        (self.first_pending, self.own_endpoints) = (true, endpoints);
    }

    pub(crate) fn finish_listing(&mut self) {
        self.first_pending = false;
        self.own_endpoints.clear();
    }

    pub(crate) fn has_postponed_networks(&self) -> bool {
        !self.postponed_networks.is_empty()
    }

    /// Marks records of `network` up to `revision` as obsolete.
    pub(crate) fn add_tombstone(&mut self, network: &NetworkId, revision: u64) {
        let latest = self.tombstones.entry(network.clone()).or_default();
        *latest = revision.max(*latest);
    }

    pub(crate) fn pending_eviction(&self) -> Option<Removed> {
        self.removed.clone()
    }

    pub(crate) fn set_pending_eviction(&mut self, eviction: Option<Removed>) {
        self.removed = eviction;
    }

    pub(crate) fn gossip_key(&self) -> Option<GossipKey> {
        self.gossip_key
    }

    /// Keeps `network` watched until [`Self::unpin`] is called.
    pub(crate) fn pin(&mut self, network: &NetworkId) {
        self.pinned.insert(network.clone());
    }

    pub(crate) fn unpin(&mut self, network: &NetworkId) {
        self.pinned.remove(network);
    }
}
