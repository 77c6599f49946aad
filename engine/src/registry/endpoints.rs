//! This host's endpoints, with their lifecycle phase, store revision and interface.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ipnet::{IpNet, Ipv6Net};
use kernel::LinkRef;
use model::{Attachment, Endpoint, EndpointId, MacAddr, NamespaceId, Network, NetworkId, Problem, SandboxId};

use crate::registry::change::{Change, ChangeFeed};
use crate::registry::index;
use crate::registry::index::{Index, Key};
use crate::registry::phase::Phase;

/// Whether an endpoint's record is in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stored {
    /// The record has not been committed yet.
    Unwritten,
    /// The record was committed at this revision, which is 0 if unknown.
    Written(u64),
    /// The record is missing from the shared store and has not been restored yet.
    Lost,
}

/// How far the sandbox of a Docker endpoint has been configured. After a restart, reconciliation fills this in again.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HandoffProgress {
    /// Whether the link was handed over blocked.
    pub(crate) is_held: bool,
    /// Whether the managers have configured the sandbox.
    pub(crate) is_configured: bool,
    /// The index of the port on `docker_gwbridge` that the sandbox had at that time.
    pub(crate) egress_port: Option<u32>,
    /// Whether Docker has moved the link, but its addresses have yet to be announced.
    pub(crate) needs_announcement: bool,
}

#[derive(Debug, Clone)]
struct LocalEndpoint {
    endpoint: Endpoint,
    phase: Phase,
    stored: Stored,
    /// The endpoint's interface, as last observed.
    link: Option<LinkRef>,
    /// The endpoint's current problem, or `None` if it is healthy.
    problem: Option<Problem>,
    handoff: HandoffProgress,
}

/// This host's endpoints, indexed by ID, network, namespace and [`Key`].
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalEndpoints {
    all: BTreeMap<EndpointId, LocalEndpoint>,
    by_network: BTreeMap<NetworkId, BTreeSet<EndpointId>>,
    by_namespace: BTreeMap<NamespaceId, BTreeSet<EndpointId>>,
    /// The prefixes that routers advertise on each network, with the endpoints that have them.
    by_prefix: BTreeMap<(NetworkId, IpNet), BTreeSet<EndpointId>>,
    index: Index,
    /// The endpoints that are missing from `index` because they were borrowed for modification.
    unindexed: BTreeSet<EndpointId>,
    /// The endpoints whose record in the shared store has outdated names, labels, readiness or learned addresses.
    unpublished: BTreeSet<EndpointId>,
    /// The endpoints that were attached during an outage, and whose record has yet to be written.
    deferred: BTreeSet<EndpointId>,
    changes: Arc<ChangeFeed>,
}

impl LocalEndpoints {
    /// Creates an empty collection that publishes to `changes`.
    pub(crate) fn new(changes: Arc<ChangeFeed>) -> Self {
        Self { changes, ..Self::default() }
    }

    /// Adds an endpoint and marks its record as not yet committed.
    pub(crate) fn insert(&mut self, endpoint: Endpoint, phase: Phase) {
        let id = endpoint.id.clone();
        self.changes.publish(Change::LocalEndpoint(id.clone()));
        self.by_network.entry(endpoint.network.clone()).or_default().insert(id.clone());
        self.by_namespace.entry(endpoint.attachment.namespace.clone()).or_default().insert(id.clone());

        self.unindex(&id);
        let local = LocalEndpoint {
            endpoint,
            phase,
            stored: Stored::Unwritten,
            link: None,
            problem: None,
            handoff: HandoffProgress::default(),
        };
        self.all.insert(id, local);
        self.reindex();
    }

    /// Takes an endpoint out of the index until the next call of [`Self::reindex`].
    fn unindex(&mut self, id: &EndpointId) {
        if let Some(local) = self.all.get(id) {
            self.index.remove(id, index::local_keys(&local.endpoint));
        }
        self.unindexed.insert(id.clone());
    }

    fn reindex(&mut self) {
        for local in std::mem::take(&mut self.unindexed).iter().filter_map(|id| self.all.get(id)) {
            self.index.insert(&local.endpoint.id, index::local_keys(&local.endpoint));
        }
    }

    pub(crate) fn remove(&mut self, id: &EndpointId) -> Option<Endpoint> {
        let LocalEndpoint { endpoint, .. } = self.all.remove(id)?;
        self.changes.publish(Change::LocalEndpoint(id.clone()));

        self.index.remove(id, index::local_keys(&endpoint));
        self.unpublished.remove(id);
        self.deferred.remove(id);
        self.forget_prefixes(id);
        remove_from_index(&mut self.by_network, &endpoint.network, id);
        remove_from_index(&mut self.by_namespace, &endpoint.attachment.namespace, id);
        Some(endpoint)
    }

    /// Records that an endpoint's interface moved to another namespace.
    pub(crate) fn move_to(&mut self, id: &EndpointId, to: Attachment) {
        self.unindex(id);
        let Some(local) = self.all.get_mut(id) else { return };
        remove_from_index(&mut self.by_namespace, &local.endpoint.attachment.namespace, id);
        self.by_namespace.entry(to.namespace.clone()).or_default().insert(id.clone());
        local.endpoint.attachment = to;

        self.reindex();
        self.changes.publish(Change::LocalEndpoint(id.clone()));
    }

    /// Records the addresses and the on-link prefixes that an endpoint's interface has learned.
    ///
    /// Nothing is written here, because a restarted daemon reads the interface again. Only other hosts need the record.
    pub(crate) fn set_learned(&mut self, id: &EndpointId, addresses: Vec<Ipv6Net>, prefixes: BTreeSet<IpNet>) {
        let Some(local) = self.all.get_mut(id) else { return };
        let network = local.endpoint.network.clone();
        let has_other_addresses = local.endpoint.learned != addresses;
        local.endpoint.learned = addresses;
        if has_other_addresses {
            self.unpublished.insert(id.clone());
        }

        let previous = self.forget_prefixes(id);
        for prefix in &prefixes {
            self.by_prefix.entry((network.clone(), *prefix)).or_default().insert(id.clone());
        }
        if has_other_addresses || previous != prefixes {
            self.republish(id);
        }
    }

    /// Removes an endpoint from `by_prefix`, and returns the prefixes that it had.
    fn forget_prefixes(&mut self, id: &EndpointId) -> BTreeSet<IpNet> {
        let mut forgotten = BTreeSet::new();
        for ((_, prefix), holders) in &mut self.by_prefix {
            if holders.remove(id) {
                forgotten.insert(*prefix);
            }
        }
        self.by_prefix.retain(|_, holders| !holders.is_empty());
        forgotten
    }

    /// Returns the on-link prefixes that the endpoints on `network` have learned.
    pub(crate) fn learned_prefixes(&self, network: &NetworkId) -> BTreeSet<IpNet> {
        self.by_prefix.keys().filter(|(on, _)| on == network).map(|(_, prefix)| *prefix).collect()
    }

    /// Tells the readers of the change feed to look at an endpoint again.
    pub(crate) fn republish(&self, id: &EndpointId) {
        self.changes.publish(Change::LocalEndpoint(id.clone()));
    }

    pub(crate) fn handoff_progress(&self, id: &EndpointId) -> HandoffProgress {
        self.all.get(id).map(|local| local.handoff).unwrap_or_default()
    }

    pub(crate) fn set_handoff_progress(&mut self, id: &EndpointId, progress: HandoffProgress) {
        if let Some(local) = self.all.get_mut(id) {
            local.handoff = progress;
        }
    }

    /// Updates an existing endpoint's addresses, routes, aliases, identity, readiness and ports.
    pub(crate) fn update(&mut self, endpoint: &Endpoint) {
        self.unindex(&endpoint.id);
        let Some(local) = self.all.get_mut(&endpoint.id) else { return };

        local.endpoint.ep_iface = endpoint.ep_iface.clone();
        local.endpoint.moved_from = endpoint.moved_from;
        local.endpoint.routes.clone_from(&endpoint.routes);
        local.endpoint.aliases.clone_from(&endpoint.aliases);
        local.endpoint.container.clone_from(&endpoint.container);
        local.endpoint.options.labels.clone_from(&endpoint.options.labels);
        local.endpoint.secret_labels.clone_from(&endpoint.secret_labels);
        local.endpoint.sysctls.clone_from(&endpoint.sysctls);
        local.endpoint.identified = endpoint.identified;
        local.endpoint.not_ready = endpoint.not_ready;
        local.endpoint.published.clone_from(&endpoint.published);
        local.endpoint.exposed.clone_from(&endpoint.exposed);
        local.endpoint.options.web_port = endpoint.options.web_port;
        local.endpoint.options.web_scheme = endpoint.options.web_scheme;
        local.endpoint.given_web_port = endpoint.given_web_port;

        self.reindex();
        self.changes.publish(Change::LocalEndpoint(endpoint.id.clone()));
    }

    /// Records whether the endpoint differs from `stored`, which is the latest version that the store has.
    pub(crate) fn compare_with_stored(&mut self, stored: &Endpoint) {
        if self.get(&stored.id).is_some_and(|own| differs_from_stored(own, stored)) {
            self.unpublished.insert(stored.id.clone());
        } else {
            self.unpublished.remove(&stored.id);
        }
    }

    /// Like [`Self::update`], for a change that has yet to be written to the shared store.
    pub(crate) fn update_unpublished(&mut self, endpoint: &Endpoint) {
        self.update(endpoint);
        self.unpublished.insert(endpoint.id.clone());
    }

    /// Returns the endpoints whose record in the shared store is outdated.
    pub(crate) fn unpublished(&self) -> &BTreeSet<EndpointId> {
        &self.unpublished
    }

    /// Returns the endpoints that changed since `cursor`, and advances it. Returns `None` if they are unknown, because
    /// the cursor is unset or too far behind.
    pub(super) fn changed_since(&self, cursor: &mut Option<u64>) -> Option<BTreeSet<EndpointId>> {
        let changes = match cursor {
            Some(cursor) => self.changes.read(cursor, Duration::ZERO),
            None => None,
        };
        *cursor = Some(self.changes.cursor());

        let mut changed = BTreeSet::new();
        for change in changes? {
            if let Change::LocalEndpoint(id) = change {
                changed.insert(id);
            }
        }
        Some(changed)
    }

    /// Returns the endpoints that have `key`, on any network and in any phase.
    pub(crate) fn with(&self, key: Key) -> impl Iterator<Item = &Endpoint> {
        let indexed = self.index.get(key.clone()).filter_map(|id| self.get(id));
        let unindexed = self.unindexed.iter().filter_map(|id| self.get(id));
        indexed.chain(unindexed.filter(move |endpoint| index::local_keys(endpoint).contains(&key)))
    }

    /// Returns the number of endpoints on `network`, in constant time.
    pub(crate) fn count_on(&self, network: &NetworkId) -> usize {
        self.by_network.get(network).map_or(0, BTreeSet::len)
    }

    /// Returns the endpoints on `network`, in any phase.
    pub(crate) fn on(&self, network: &NetworkId) -> Vec<&Endpoint> {
        let Some(ids) = self.by_network.get(network) else { return Vec::new() };
        ids.iter().filter_map(|id| self.get(id)).collect()
    }

    /// Returns the endpoints in `namespace`, oldest first.
    pub(crate) fn inside(&self, namespace: &NamespaceId) -> Vec<&Endpoint> {
        let Some(ids) = self.by_namespace.get(namespace) else { return Vec::new() };
        oldest_first(ids.iter().filter_map(|id| self.get(id)).collect())
    }

    /// Returns the endpoints of `sandbox`, oldest first.
    pub(crate) fn of_sandbox(&self, sandbox: &SandboxId) -> Vec<&Endpoint> {
        oldest_first(self.with(Key::Sandbox(sandbox.clone())).collect())
    }

    pub(crate) fn get(&self, id: &EndpointId) -> Option<&Endpoint> {
        self.all.get(id).map(|local| &local.endpoint)
    }

    pub(crate) fn get_mut(&mut self, id: &EndpointId) -> Option<&mut Endpoint> {
        self.reindex();
        self.unindex(id);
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

    /// Returns whether the endpoint is being created or removed.
    pub(crate) fn is_changing(&self, id: &EndpointId) -> bool {
        self.all.get(id).is_some_and(|local| local.phase != Phase::Ready)
    }

    /// Transitions an endpoint to `phase`.
    pub(crate) fn enter(&mut self, id: &EndpointId, phase: Phase) {
        if let Some(local) = self.all.get_mut(id) {
            local.phase.enter(phase, &local.endpoint.name);
            self.changes.publish(Change::LocalEndpoint(id.clone()));
        }
    }

    /// Returns the last known revision of an endpoint's record, or `None` if it is uncommitted or lost.
    pub(crate) fn written(&self, id: &EndpointId) -> Option<u64> {
        match self.all.get(id)?.stored {
            Stored::Written(revision) => Some(revision),
            Stored::Unwritten | Stored::Lost => None,
        }
    }

    /// Records that an endpoint was committed at `revision`, unless a later revision is already known.
    pub(crate) fn set_written(&mut self, id: &EndpointId, revision: u64) {
        self.deferred.remove(id);
        if let Some(local) = self.all.get_mut(id) {
            local.stored = match local.stored {
                Stored::Written(known) => Stored::Written(revision.max(known)),
                Stored::Unwritten | Stored::Lost => Stored::Written(revision),
            };
        }
    }

    /// Replaces all revisions after the store was restored from a backup. Marks records that disappeared as lost.
    pub(crate) fn reset_revisions(&mut self, revision: impl Fn(&Endpoint) -> Option<u64>) {
        for local in self.all.values_mut() {
            local.stored = match (revision(&local.endpoint), local.stored) {
                (Some(revision), _) => Stored::Written(revision),
                (None, Stored::Unwritten) => Stored::Unwritten,
                (None, Stored::Written(_) | Stored::Lost) => Stored::Lost,
            };
        }
    }

    /// Marks an endpoint's record as missing from the shared store, so that it will be restored.
    pub(crate) fn set_lost(&mut self, id: &EndpointId) {
        self.deferred.remove(id);
        if let Some(local) = self.all.get_mut(id) {
            local.stored = Stored::Lost;
        }
    }

    /// Records that the endpoint's record is in the store, at an unknown revision.
    pub(crate) fn set_found(&mut self, id: &EndpointId) {
        self.set_written(id, 0);
    }

    /// Leaves the record of a new endpoint until the store returns.
    pub(crate) fn defer(&mut self, id: &EndpointId) {
        self.deferred.insert(id.clone());
    }

    pub(crate) fn deferred(&self) -> &BTreeSet<EndpointId> {
        &self.deferred
    }

    /// Returns the endpoints whose records must be restored.
    pub(crate) fn lost(&self) -> Vec<EndpointId> {
        let lost = self.all.iter().filter(|(_, local)| local.stored == Stored::Lost);
        lost.map(|(id, _)| id.clone()).collect()
    }

    pub(crate) fn link(&self, id: &EndpointId) -> Option<&LinkRef> {
        self.all.get(id)?.link.as_ref()
    }

    pub(crate) fn set_link(&mut self, id: &EndpointId, link: LinkRef) {
        let Some(local) = self.all.get_mut(id) else { return };
        let assigned = local.endpoint.ep_iface.mac;
        let known = local.link.as_ref().map_or(assigned, |known| known.mac);
        if assigned.is_some() && known != link.mac {
            self.changes.publish(Change::LocalEndpoint(id.clone()));
        }
        local.link = Some(link);
    }

    /// Returns the MAC address under which the LAN knows an endpoint, or `None` if it shares its parent's.
    ///
    /// The record has the assigned one, which the container or a chained CNI plugin may have replaced.
    pub(crate) fn mac_on_lan(&self, network: &Network, endpoint: &Endpoint) -> Option<MacAddr> {
        let assigned = endpoint.ep_iface.mac?;
        // A guard passes only the assigned MAC address.
        if endpoint.is_guarded(network) {
            return Some(assigned);
        }
        Some(self.link(&endpoint.id).and_then(|link| link.mac).unwrap_or(assigned))
    }

    pub(crate) fn problem(&self, id: &EndpointId) -> Option<&Problem> {
        self.all.get(id)?.problem.as_ref()
    }

    /// Sets or clears an endpoint's problem. Returns whether it changed.
    pub(crate) fn set_problem(&mut self, id: &EndpointId, problem: Option<Problem>) -> bool {
        let Some(local) = self.all.get_mut(id) else { return false };
        let is_changed = local.problem != problem;
        local.problem = problem;
        is_changed
    }
}

fn differs_from_stored(own: &Endpoint, stored: &Endpoint) -> bool {
    own.aliases != stored.aliases
        || own.container != stored.container
        || own.options.labels != stored.options.labels
        || own.secret_labels != stored.secret_labels
        || own.identified != stored.identified
        || own.learned != stored.learned
        || own.sysctls != stored.sysctls
        || own.not_ready != stored.not_ready
        || own.published != stored.published
        || own.exposed != stored.exposed
        || own.options.web_port != stored.options.web_port
        || own.options.web_scheme != stored.options.web_scheme
        || own.given_web_port != stored.given_web_port
}

fn remove_from_index<K: Ord>(index: &mut BTreeMap<K, BTreeSet<EndpointId>>, key: &K, id: &EndpointId) {
    if let Some(ids) = index.get_mut(key) {
        ids.remove(id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

fn oldest_first(mut endpoints: Vec<&Endpoint>) -> Vec<&Endpoint> {
    endpoints.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
    endpoints
}
