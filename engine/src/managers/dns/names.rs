//! Lists endpoint names for the API and streams their changes to the DNS server.

use crate::context::Context;
use crate::host::namespaces::namespace_path;
use crate::managers::dns::DnsManager;
use crate::netns;
use crate::registry::Registry;
use crate::registry::change::{Change, ChangeFeed};
use crate::registry::in_use::host_name;
use kernel::{Netns, SandboxPath};
use model::dns::{DnsEndpoint, DnsListener, DnsUpdate};
use model::view::NameView;
use model::{Endpoint, EndpointId, Network};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A subscription to changes in endpoint names. A slow subscriber never blocks the engine.
#[derive(Debug)]
pub struct DnsSubscriber {
    manager: Arc<DnsManager>,
    registry: Arc<Mutex<Registry>>,
    changes: Arc<ChangeFeed>,
    /// The position in the change feed, or `None` until the initial snapshot was sent.
    cursor: Option<u64>,
}

/// Returns the names and addresses of the endpoints on all hosts, oldest first.
pub(crate) fn list_names(cx: &Context) -> Vec<NameView> {
    let unwatched = cx.records.unwatched_endpoints();
    let registry = cx.registry.lock();
    let name = |endpoint: &Endpoint| {
        let dns_endpoint = dns_endpoint(&registry, endpoint)?;
        let host = host_name(&registry, &endpoint.host);
        let DnsEndpoint { name, aliases, network, addresses, .. } = dns_endpoint;
        Some(NameView { name, aliases, network, host, addresses })
    };
    let mut all: Vec<&Endpoint> = ready_endpoints(&registry).collect();
    // Avoid duplicates if a network became watched after the store was read.
    all.extend(unwatched.iter().filter(|e| registry.remote.get(&e.id).is_none()));
    all.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
    all.into_iter().filter_map(name).collect()
}

/// Returns the addresses on which the DNS server must listen, each with its network namespace.
pub(crate) fn dns_listeners(cx: &Context) -> Vec<(DnsListener, Netns)> {
    let networks: Vec<_> = {
        let registry = cx.registry.lock();
        let is_local = |n: &&Network| n.settings.names && !registry.endpoints.on(&n.id).is_empty();
        registry.ready_networks().filter(is_local).cloned().collect()
    };
    let mut listeners = Vec::new();
    for network in networks {
        let path = namespace_path(cx, &network);
        // Skip a namespace that is still being created or was just removed.
        let Ok(id) = cx.kernel.namespace(&path) else { continue };
        for address in plan::dns::servers(&network) {
            let listener = DnsListener {
                network: Some(network.name.to_string()),
                internal: is_internal(&network),
                namespace: Some(id.clone()),
                address: SocketAddr::new(address, plan::dns::PORT),
            };
            listeners.push((listener, Netns::Sandbox(SandboxPath { path: path.clone(), id: id.clone() })));
        }
    }
    let unknown = cx.registry.lock().orphans.name_servers().to_vec();
    listeners.extend(unknown.into_iter().map(|(listener, at)| (listener, Netns::Sandbox(at))));
    listeners
}

impl DnsSubscriber {
    pub(crate) fn new(manager: &Arc<DnsManager>, cx: &Context) -> Self {
        manager.subscribers.lock().count += 1;
        Self {
            manager: Arc::clone(manager),
            registry: Arc::clone(&cx.registry),
            changes: Arc::clone(&cx.changes),
            cursor: None,
        }
    }

    /// Returns a full snapshot on the first call. Later calls wait up to `timeout` for changes.
    ///
    /// Returns `None` if the engine is shutting down, or if the subscriber fell too far behind and must resubscribe.
    pub fn next(&mut self, timeout: Duration) -> Option<Vec<DnsUpdate>> {
        let Some(cursor) = &mut self.cursor else {
            let registry = self.registry.lock();
            self.cursor = Some(self.changes.cursor());
            let all = ready_endpoints(&registry)
                .filter_map(|endpoint| dns_endpoint(&registry, endpoint))
                .map(DnsUpdate::Endpoint);
            return Some(all.chain([DnsUpdate::Complete]).collect());
        };
        let endpoint_id = |change| match change {
            Change::LocalEndpoint(id) | Change::RemoteEndpoint { id, .. } => Some(id),
            _ => None,
        };
        let changed: BTreeSet<EndpointId> =
            self.changes.read(cursor, timeout)?.into_iter().filter_map(endpoint_id).collect();
        let registry = self.registry.lock();
        let update = |id| match ready_endpoint(&registry, &id).and_then(|endpoint| dns_endpoint(&registry, endpoint)) {
            Some(endpoint) => DnsUpdate::Endpoint(endpoint),
            None => DnsUpdate::EndpointGone(id),
        };
        Some(changed.into_iter().map(update).collect())
    }
}

impl Drop for DnsSubscriber {
    fn drop(&mut self) {
        let mut subscribers = self.manager.subscribers.lock();
        subscribers.count -= 1;
        subscribers.last_seen = Instant::now();
    }
}

/// Returns the local and remote endpoints, except those being attached or detached.
fn ready_endpoints(registry: &Registry) -> impl Iterator<Item = &Endpoint> {
    let local = registry.endpoints.values().filter(|e| !registry.endpoints.is_changing(&e.id));
    local.chain(registry.remote.values())
}

fn ready_endpoint<'a>(registry: &'a Registry, id: &EndpointId) -> Option<&'a Endpoint> {
    let local = registry.endpoints.get(id).filter(|_| !registry.endpoints.is_changing(id));
    local.or_else(|| registry.remote.get(id))
}

fn is_internal(network: &Network) -> bool {
    network.settings.internal || network.has_own_dummy()
}

/// Converts an endpoint to its DNS representation. Returns `None` if its network is unknown.
fn dns_endpoint(registry: &Registry, endpoint: &Endpoint) -> Option<DnsEndpoint> {
    let network = registry.networks.get(&endpoint.network)?;
    let is_local =
        registry.endpoints.contains_key(&endpoint.id) && netns::netns_of(&endpoint.attachment) != Netns::Host;
    Some(DnsEndpoint {
        id: endpoint.id.clone(),
        name: endpoint.name.to_string(),
        aliases: endpoint.aliases.iter().map(ToString::to_string).collect(),
        network: network.name.to_string(),
        addresses: endpoint.ep_iface.addresses().map(|address| address.addr()).collect(),
        internal: is_internal(network),
        sandbox: is_local.then(|| endpoint.attachment.namespace.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    /// Returns the names of the added endpoints and the number of removed ones.
    fn poll(subscriber: &mut DnsSubscriber) -> (Vec<String>, usize) {
        let updates = subscriber.next(Duration::ZERO).unwrap();
        let removed = updates.iter().filter(|update| matches!(update, DnsUpdate::EndpointGone(_))).count();
        let added = updates.into_iter().filter_map(|update| match update {
            DnsUpdate::Endpoint(endpoint) => Some(endpoint.name),
            _ => None,
        });
        (added.collect(), removed)
    }

    #[test]
    fn subscriber_receives_snapshot_then_changes() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let first = host.attach(&network, "a");
        let mut subscriber = host.engine.subscribe_names();
        assert_eq!(poll(&mut subscriber), (vec![first.name.to_string()], 0));
        assert_eq!(poll(&mut subscriber), (vec![], 0));
        let second = host.attach(&network, "b");
        host.detach(&first);
        assert_eq!(poll(&mut subscriber), (vec![second.name.to_string()], 1));
        // An endpoint that was attached and detached between polls is reported only as removed.
        let third = host.attach(&network, "c");
        host.detach(&third);
        assert_eq!(poll(&mut subscriber), (vec![], 1));
        host.engine.stop();
        assert_eq!(subscriber.next(Duration::ZERO), None);
    }

    #[test]
    fn lagging_subscriber_must_resubscribe() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach(&network, "a");
        let mut subscriber = host.engine.subscribe_names();
        assert_eq!(poll(&mut subscriber).0.len(), 1);
        let at = endpoint.attachment.clone();
        (0..5000).for_each(|_| host.engine.cx.registry.lock().endpoints.move_to(&endpoint.id, at.clone()));
        assert_eq!(subscriber.next(Duration::ZERO), None);
        drop(subscriber);
        assert_eq!(poll(&mut host.engine.subscribe_names()).0.len(), 1);
    }
}
