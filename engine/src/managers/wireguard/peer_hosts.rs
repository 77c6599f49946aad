//! Tracks which hosts share an encrypted overlay with this host, and their records.

use std::collections::{BTreeMap, BTreeSet};

use kernel::WireguardLink;
use model::{EndpointId, HostId, NetworkId};

use crate::managers::wireguard::record::HostRecord;

#[derive(Default)]
pub(super) struct Members {
    /// The interface, once it has a key and can take peers.
    pub(super) link: Option<WireguardLink>,
    /// The encrypted overlays that this host is on.
    pub(super) active: BTreeSet<NetworkId>,
    /// The records of all hosts, including this one.
    pub(super) records: BTreeMap<HostId, HostRecord>,
    /// The hosts whose advertised endpoint has changed since the peers were last configured.
    pub(super) moved: BTreeSet<HostId>,
    /// The network and host of each remote endpoint on an encrypted overlay, including hosts' own interfaces.
    endpoints: BTreeMap<EndpointId, (NetworkId, HostId)>,
    /// The number of those endpoints for each network and host.
    counts: BTreeMap<(NetworkId, HostId), usize>,
}

impl Members {
    /// Sets or removes a remote endpoint. Returns whether it was its host's first or last one on an active overlay.
    pub(super) fn set_endpoint(&mut self, id: &EndpointId, location: Option<(NetworkId, HostId)>) -> bool {
        if self.endpoints.get(id) == location.as_ref() {
            return false;
        }

        let mut is_relevant = false;
        if let Some(old) = self.endpoints.remove(id)
            && let Some(count) = self.counts.remove(&old)
        {
            if count == 1 {
                is_relevant = self.active.contains(&old.0);
            } else {
                self.counts.insert(old, count - 1);
            }
        }

        if let Some(new) = location {
            let count = self.counts.entry(new.clone()).or_default();
            *count += 1;
            is_relevant |= *count == 1 && self.active.contains(&new.0);
            self.endpoints.insert(id.clone(), new);
        }
        is_relevant
    }

    /// Sets or removes a host's record. Returns whether this changes a peer.
    pub(super) fn set_record(&mut self, host: &HostId, record: Option<HostRecord>) -> bool {
        let Some(record) = record else {
            // The peer stays for as long as its host has endpoints.
            self.records.remove(host);
            return false;
        };

        let old = self.records.insert(host.clone(), record);
        if old == Some(record) || !self.is_peer(host) {
            return false;
        }

        if old.is_some_and(|old| old.endpoint != record.endpoint) {
            self.moved.insert(host.clone());
        }
        true
    }

    /// Clears the state that describes the interface.
    pub(super) fn forget_tunnel(&mut self) {
        self.link = None;
        self.active.clear();
        self.moved.clear();
    }

    /// Returns whether `host` has an endpoint on an active overlay.
    pub(super) fn is_peer(&self, host: &HostId) -> bool {
        self.active.iter().any(|network| self.counts.contains_key(&(network.clone(), host.clone())))
    }

    /// Returns the hosts that have an endpoint on an active overlay.
    pub(super) fn peers(&self) -> BTreeSet<HostId> {
        self.counts.keys().filter(|(network, _)| self.active.contains(network)).map(|(_, host)| host.clone()).collect()
    }
}
