//! The endpoints of this host: each with its record, how far it is, and its links, as one value.
//!
//! Whether the shared store is still to receive an endpoint that was attached without it, the outbox tells
//! ([`crate::records::cluster::outbox`]).

use crate::registry::change::{Change, ChangeFeed};
use crate::registry::phase::Phase;
use kernel::LinkRef;
use model::{Attachment, Endpoint, EndpointId, NamespaceId, NetworkId, Problem, SandboxId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether an endpoint's record is in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stored {
    /// Not yet.
    Unwritten,
    /// Since this revision; 0: for longer than is known.
    Written(u64),
    /// The shared store has lost it, and it could not be written again yet.
    Lost,
}

#[derive(Debug, Clone)]
struct LocalEndpoint {
    endpoint: Endpoint,
    phase: Phase,
    stored: Stored,
    /// Its link, as it was seen last.
    link: Option<LinkRef>,
    /// What is wrong with it.
    fault: Option<Problem>,
}

/// The endpoints of this host by their identifiers, their networks and their namespaces.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalEndpoints {
    all: BTreeMap<EndpointId, LocalEndpoint>,
    by_network: BTreeMap<NetworkId, BTreeSet<EndpointId>>,
    by_namespace: BTreeMap<NamespaceId, BTreeSet<EndpointId>>,
    changes: Arc<ChangeFeed>,
}

impl LocalEndpoints {
    /// No endpoints yet, and the log that will have their changes.
    pub(crate) fn new(changes: Arc<ChangeFeed>) -> Self {
        Self { changes, ..Self::default() }
    }

    /// Adds one whose record is not known to be in the store.
    pub(crate) fn insert(&mut self, endpoint: Endpoint, phase: Phase) {
        let id = endpoint.id.clone();
        self.changes.publish(Change::LocalEndpoint(id.clone()));
        self.by_network.entry(endpoint.network.clone()).or_default().insert(id.clone());
        self.by_namespace.entry(endpoint.attachment.namespace.clone()).or_default().insert(id.clone());
        let local = LocalEndpoint { endpoint, phase, stored: Stored::Unwritten, link: None, fault: None };
        self.all.insert(id, local);
    }

    pub(crate) fn remove(&mut self, id: &EndpointId) -> Option<Endpoint> {
        let LocalEndpoint { endpoint, .. } = self.all.remove(id)?;
        self.changes.publish(Change::LocalEndpoint(id.clone()));
        leave(&mut self.by_network, &endpoint.network, id);
        leave(&mut self.by_namespace, &endpoint.attachment.namespace, id);
        Some(endpoint)
    }

    /// Notes that an endpoint's link is elsewhere now.
    pub(crate) fn move_to(&mut self, id: &EndpointId, to: Attachment) {
        let Some(local) = self.all.get_mut(id) else { return };
        leave(&mut self.by_namespace, &local.endpoint.attachment.namespace, id);
        self.by_namespace.entry(to.namespace.clone()).or_default().insert(id.clone());
        local.endpoint.attachment = to;
        self.changes.publish(Change::LocalEndpoint(id.clone()));
    }

    /// Notes that an endpoint has other addresses, routes and names now.
    pub(crate) fn change(&mut self, endpoint: &Endpoint) {
        let Some(local) = self.all.get_mut(&endpoint.id) else { return };
        local.endpoint.ep_iface = endpoint.ep_iface.clone();
        local.endpoint.routes.clone_from(&endpoint.routes);
        local.endpoint.aliases.clone_from(&endpoint.aliases);
        self.changes.publish(Change::LocalEndpoint(endpoint.id.clone()));
    }

    /// Those of a network, settled or not.
    pub(crate) fn on(&self, network: &NetworkId) -> Vec<&Endpoint> {
        self.by_network.get(network).into_iter().flatten().filter_map(|id| self.get(id)).collect()
    }

    /// Those in a namespace, in the order they were made.
    pub(crate) fn inside(&self, namespace: &NamespaceId) -> Vec<&Endpoint> {
        let ids = self.by_namespace.get(namespace).into_iter().flatten();
        in_their_order(ids.filter_map(|id| self.get(id)).collect())
    }

    /// Those of a sandbox, in the order they were made.
    pub(crate) fn of_sandbox(&self, sandbox: &SandboxId) -> Vec<&Endpoint> {
        in_their_order(self.values().filter(|e| e.attachment.sandbox.as_ref() == Some(sandbox)).collect())
    }

    pub(crate) fn get(&self, id: &EndpointId) -> Option<&Endpoint> {
        self.all.get(id).map(|local| &local.endpoint)
    }

    pub(crate) fn get_mut(&mut self, id: &EndpointId) -> Option<&mut Endpoint> {
        self.all.get_mut(id).map(|local| &mut local.endpoint)
    }

    pub(crate) fn contains_key(&self, id: &EndpointId) -> bool {
        self.all.contains_key(id)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &EndpointId> {
        self.all.keys()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Endpoint> {
        self.all.values().map(|local| &local.endpoint)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether this is an endpoint of this host that is being made or removed.
    pub(crate) fn is_changing(&self, id: &EndpointId) -> bool {
        self.all.get(id).is_some_and(|local| local.phase != Phase::Ready)
    }

    /// Moves an endpoint on to its next phase.
    pub(crate) fn enter(&mut self, id: &EndpointId, phase: Phase) {
        if let Some(local) = self.all.get_mut(id) {
            local.phase.enter(phase, &local.endpoint.name);
            self.changes.publish(Change::LocalEndpoint(id.clone()));
        }
    }

    /// The revision at which an endpoint was written to the store, as far as is known.
    pub(crate) fn written(&self, id: &EndpointId) -> Option<u64> {
        match self.all.get(id)?.stored {
            Stored::Written(revision) => Some(revision),
            Stored::Unwritten | Stored::Lost => None,
        }
    }

    /// An endpoint's record is in the store, at this revision or a later one.
    pub(crate) fn set_written(&mut self, id: &EndpointId, revision: u64) {
        if let Some(local) = self.all.get_mut(id) {
            local.stored = match local.stored {
                Stored::Written(known) => Stored::Written(revision.max(known)),
                Stored::Unwritten | Stored::Lost => Stored::Written(revision),
            };
        }
    }

    /// The shared store was restored, and counts anew: what it has of each endpoint.
    pub(crate) fn count_anew(&mut self, revision: impl Fn(&Endpoint) -> Option<u64>) {
        for local in self.all.values_mut() {
            local.stored = match (revision(&local.endpoint), local.stored) {
                (Some(revision), _) => Stored::Written(revision),
                (None, Stored::Unwritten) => Stored::Unwritten,
                (None, Stored::Written(_) | Stored::Lost) => Stored::Lost,
            };
        }
    }

    /// An endpoint's record is missing from the shared store; it is to be written again.
    pub(crate) fn set_lost(&mut self, id: &EndpointId) {
        if let Some(local) = self.all.get_mut(id) {
            local.stored = Stored::Lost;
        }
    }

    /// The record of one that counted as lost is there.
    pub(crate) fn set_found(&mut self, id: &EndpointId) {
        if let Some(local) = self.all.get_mut(id).filter(|local| local.stored == Stored::Lost) {
            local.stored = Stored::Written(0);
        }
    }

    /// Those whose records are to be written again.
    pub(crate) fn lost(&self) -> Vec<EndpointId> {
        let lost = self.all.iter().filter(|(_, local)| local.stored == Stored::Lost);
        lost.map(|(id, _)| id.clone()).collect()
    }

    pub(crate) fn link(&self, id: &EndpointId) -> Option<&LinkRef> {
        self.all.get(id)?.link.as_ref()
    }

    pub(crate) fn set_link(&mut self, id: &EndpointId, link: LinkRef) {
        if let Some(local) = self.all.get_mut(id) {
            local.link = Some(link);
        }
    }

    pub(crate) fn fault(&self, id: &EndpointId) -> Option<&Problem> {
        self.all.get(id)?.fault.as_ref()
    }

    /// Notes what is wrong with an endpoint, or that nothing is. True if that is news.
    pub(crate) fn set_fault(&mut self, id: &EndpointId, fault: Option<Problem>) -> bool {
        self.all.get_mut(id).is_some_and(|local| std::mem::replace(&mut local.fault, fault.clone()) != fault)
    }
}

/// Takes an endpoint out of an index.
fn leave<K: Ord>(index: &mut BTreeMap<K, BTreeSet<EndpointId>>, key: &K, id: &EndpointId) {
    if let Some(ids) = index.get_mut(key) {
        ids.remove(id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

fn in_their_order(mut endpoints: Vec<&Endpoint>) -> Vec<&Endpoint> {
    endpoints.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
    endpoints
}
