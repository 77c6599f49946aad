//! What the shared store has not received yet ([`crate::records::cluster::outbox`]).

use model::{Endpoint, EndpointId, MacAddr, Network, NetworkId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use store::Entry;

/// One change that the shared store has not received. The same value in memory and in the host's own store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutboxEntry {
    pub(crate) network: Network,
    /// The endpoint that left.
    #[serde(rename = "gone")]
    pub(crate) departed: Endpoint,
    /// The one that has its addresses now.
    #[serde(rename = "instead")]
    pub(crate) successor: Option<Endpoint>,
    /// Whether the claims are this host's for certain; otherwise nobody may use the addresses.
    #[serde(rename = "claimed")]
    pub(crate) claim_confirmed: bool,
    /// The successors that were sent so far. If an answer was lost, one of them may be in the shared store in place of
    /// the departed endpoint, though it has left itself since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) sent: Vec<Endpoint>,
    /// Those of its addresses that an engine has for an endpoint to come ([`crate::ops::endpoint::offline_ipam`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lent: Option<Lent>,
}

impl OutboxEntry {
    /// The endpoint `departed` left.
    pub(crate) fn new(network: &Network, departed: &Endpoint, claim_confirmed: bool) -> Self {
        let (network, departed) = (network.clone(), departed.clone());
        Self { network, departed, successor: None, claim_confirmed, sent: Vec::new(), lent: None }
    }

    /// As it is once it may have been sent.
    pub(crate) fn sending(&self) -> Self {
        let mut entry = self.clone();
        match &entry.successor {
            Some(successor) if entry.sent.iter().all(|sent| sent.id != successor.id) => {
                entry.sent.push(successor.clone());
            }
            Some(_) => {}
            None => entry.claim_confirmed = false,
        }
        entry
    }

    pub(crate) fn is_successor(&self, id: &EndpointId) -> bool {
        self.successor.as_ref().is_some_and(|successor| successor.id == *id)
    }

    /// Whether an engine has them for an endpoint to come, and asked for one by name.
    pub(crate) fn is_lent_by_name(&self) -> bool {
        self.lent.as_ref().is_some_and(|lent| lent.fixed)
    }

    /// Whether its addresses are this host's for certain, and no endpoint has them.
    pub(crate) fn is_vacant(&self) -> bool {
        self.successor.is_none() && self.claim_confirmed
    }
}

/// All of them, by the endpoint that left.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outbox(BTreeMap<EndpointId, OutboxEntry>);

impl Outbox {
    pub(crate) fn put(&mut self, entry: OutboxEntry) {
        self.0.insert(entry.departed.id.clone(), entry);
    }

    pub(crate) fn remove(&mut self, departed: &EndpointId) -> Option<OutboxEntry> {
        self.0.remove(departed)
    }

    /// Whether this endpoint left, and the shared store does not know it.
    pub(crate) fn has_departed(&self, id: &EndpointId) -> bool {
        let sent = |entry: &OutboxEntry| entry.sent.iter().any(|sent| sent.id == *id) && !entry.is_successor(id);
        self.0.contains_key(id) || self.0.values().any(sent)
    }

    /// The endpoint whose addresses this one has, if the shared store does not know of it.
    pub(crate) fn predecessor(&self, successor: &EndpointId) -> Option<&EndpointId> {
        self.0.values().find(|entry| entry.is_successor(successor)).map(|entry| &entry.departed.id)
    }

    /// Whether the shared store is still to receive this endpoint.
    pub(crate) fn is_queued(&self, endpoint: &EndpointId) -> bool {
        self.predecessor(endpoint).is_some()
    }

    /// An endpoint is forgotten: the addresses that it had from another one have no endpoint.
    pub(crate) fn forget_successor(&mut self, successor: &EndpointId) {
        let departed = self.predecessor(successor).cloned();
        if let Some(entry) = departed.and_then(|id| self.0.get_mut(&id)) {
            entry.successor = None;
        }
    }

    pub(crate) fn get(&self, departed: &EndpointId) -> Option<&OutboxEntry> {
        self.0.get(departed)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &OutboxEntry> {
        self.0.values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The addresses on a network that no endpoint has, though the store does not know it, and whose they were.
    pub(crate) fn vacant_on(&self, network: &NetworkId) -> Vec<(IpAddr, Option<MacAddr>)> {
        let vacant = self.0.values().filter(|entry| entry.network.id == *network && entry.is_vacant());
        let had = |entry: &OutboxEntry| {
            let interface = entry.departed.ep_iface.clone();
            interface.addresses().map(|address| (address.addr(), interface.mac)).collect::<Vec<_>>()
        };
        vacant.flat_map(had).collect()
    }

    /// How many endpoints left whose addresses have no endpoint.
    pub(crate) fn idle(&self) -> usize {
        self.0.values().filter(|entry| entry.successor.is_none()).count()
    }

    /// Whether a name or a claim belongs to an endpoint of this host that left while the store was unreachable.
    pub(crate) fn is_departed(&self, entry: &Entry) -> bool {
        let text = String::from_utf8_lossy(&entry.value);
        let owner = text.rsplit(' ').next().and_then(|id| id.parse::<EndpointId>().ok());
        owner.is_some_and(|id| self.has_departed(&id))
    }
}

/// Which addresses of a departed endpoint an engine has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lent {
    pub(crate) addresses: Vec<IpAddr>,
    /// Whether one was asked for by name.
    #[serde(default)]
    pub(crate) fixed: bool,
    pub(crate) since: Timestamp,
}

impl Lent {
    pub(crate) fn new(addresses: Vec<IpAddr>, since: Timestamp) -> Self {
        Self { addresses, fixed: false, since }
    }
}
