//! Tracks this host's synchronization with the shared store.

use std::collections::{BTreeMap, BTreeSet};

use model::{Endpoint, EndpointId, NetworkId};

use crate::registry::host_state::Eviction;
use crate::registry::watch_set::WatchSet;
use crate::schema;
use crate::schema::gossip_record;
use crate::schema::gossip_record::GossipKey;

/// The state of the store watch. Unused on a standalone host.
#[derive(Debug, Clone, Default)]
pub(crate) struct SyncState {
    /// The latest store revision received. It is reset after loading a snapshot or detecting a restored store.
    pub(crate) revision: u64,
    pub(crate) watched: WatchSet,
    /// Whether the first listing of the store is still pending.
    first_pending: bool,
    /// Local copies of this host's endpoints. The first listing loads those that the shared store also contains.
    local_copies: BTreeMap<EndpointId, Endpoint>,
    /// Networks that the first listing must include, because they may have obsolete records of this host.
    pub(crate) marked: BTreeSet<NetworkId>,
    /// Keys of networks that failed to load and must be retried.
    pub(crate) postponed_networks: BTreeSet<String>,
    /// The networks that were removed, which must be deleted again if a restore brings them back.
    pub(crate) tombstones: BTreeSet<NetworkId>,
    /// An eviction of this host that has not been processed yet.
    pub(crate) pending_eviction: Option<Eviction>,
    /// The key that signs gossip messages.
    gossip_key: Option<GossipKey>,
    /// Networks that a manager needs watched even without local endpoints.
    pub(crate) pinned: BTreeSet<NetworkId>,
    /// Keys of this host's network holds, if they have been verified in the store since the last listing.
    pub(crate) published_holds: Option<BTreeSet<String>>,
}

impl SyncState {
    pub(crate) fn first_pending(&self) -> bool {
        self.first_pending
    }

    /// Sets the local endpoints to adopt if the first listing of the store contains them.
    pub(crate) fn await_first_listing(&mut self, endpoints: BTreeMap<EndpointId, Endpoint>) {
        self.first_pending = true;
        self.local_copies = endpoints;
    }

    pub(crate) fn finish_listing(&mut self) {
        self.first_pending = false;
        self.local_copies.clear();
        self.marked.clear();
    }

    pub(crate) fn gossip_key(&self) -> Option<GossipKey> {
        self.gossip_key
    }

    /// Hands out the local copy of `stored` once, so that a listing cannot bring back an endpoint that was detached.
    pub(crate) fn take_local_copy(&mut self, stored: &Endpoint) -> Option<Endpoint> {
        if self.local_copies.get(&stored.id)?.network != stored.network {
            return None;
        }
        self.local_copies.remove(&stored.id)
    }

    pub(crate) fn local_copies(&self) -> &BTreeMap<EndpointId, Endpoint> {
        &self.local_copies
    }

    /// Prepares for a full listing of `watched`, which retries all postponed networks.
    pub(crate) fn start_listing(&mut self, watched: WatchSet) {
        self.postponed_networks.clear();
        self.watched = watched;
        self.published_holds = None;
    }

    /// Loads the gossip key from its stored value. Clears the key and logs an error if the value is invalid.
    pub(crate) fn put_gossip_key(&mut self, value: &[u8]) {
        self.gossip_key = gossip_record::read_key(value);
        if self.gossip_key.is_none() {
            let key = schema::GOSSIP_KEY;
            tracing::error!("invalid gossip key in the store; hosts ignore each other's gossip until {key} is deleted");
        }
    }
}
