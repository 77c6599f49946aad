//! Endpoints by their names: a list for everybody, and every change at once for the name server.

use crate::context::Context;
use crate::host::namespaces::namespace_path;
use crate::managers::dns::DnsManager;
use crate::place;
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

/// The names of endpoints as they change. However slow it is, nobody waits for it.
#[derive(Debug)]
pub struct NameFollower {
    manager: Arc<DnsManager>,
    registry: Arc<Mutex<Registry>>,
    changes: Arc<ChangeFeed>,
    /// The position in the change feed, or `None` until the initial snapshot was sent.
    cursor: Option<u64>,
}

/// The names of all endpoints, on every host, for whoever resolves them.
pub(crate) fn list_names(cx: &Context) -> Vec<NameView> {
    let elsewhere = cx.records.unwatched_endpoints();
    let registry = cx.registry.lock();
    let name = |endpoint: &Endpoint| {
        let named = named(&registry, endpoint)?;
        let host = host_name(&registry, &endpoint.host);
        let DnsEndpoint { name, aliases, network, addresses, .. } = named;
        Some(NameView { name, aliases, network, host, addresses })
    };
    let mut all: Vec<&Endpoint> = settled(&registry).collect();
    // Its network may be followed since.
    all.extend(elsewhere.iter().filter(|e| registry.remote.get(&e.id).is_none()));
    all.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
    all.into_iter().filter_map(name).collect()
}

/// Where the endpoints of this host's networks ask for names, each with the namespace that it is in.
pub(crate) fn name_listeners(cx: &Context) -> Vec<(DnsListener, Netns)> {
    let networks: Vec<_> = {
        let registry = cx.registry.lock();
        let here = |n: &&Network| n.settings.names && !registry.endpoints.on(&n.id).is_empty();
        registry.ready_networks().filter(here).cloned().collect()
    };
    let mut found = Vec::new();
    for network in networks {
        let path = namespace_path(cx, &network);
        // It is being made, or removed.
        let Ok(id) = cx.kernel.namespace(&path) else { continue };
        for address in plan::dns::servers(&network) {
            let listener = DnsListener {
                network: Some(network.name.to_string()),
                internal: is_internal(&network),
                namespace: Some(id.clone()),
                address: SocketAddr::new(address, plan::dns::PORT),
            };
            found.push((listener, Netns::Sandbox(SandboxPath { path: path.clone(), id: id.clone() })));
        }
    }
    let unknown = cx.registry.lock().unknown_links.name_servers().to_vec();
    found.extend(unknown.into_iter().map(|(listener, at)| (listener, Netns::Sandbox(at))));
    found
}

impl NameFollower {
    pub(crate) fn new(manager: &Arc<DnsManager>, cx: &Context) -> Self {
        manager.subscribers.lock().count += 1;
        Self {
            manager: Arc::clone(manager),
            registry: Arc::clone(&cx.registry),
            changes: Arc::clone(&cx.changes),
            cursor: None,
        }
    }

    /// What is new, which is waited for so long: at first everything. None: the engine stops, or so much has happened
    /// since the last call that this follower has to begin anew.
    pub fn next(&mut self, patience: Duration) -> Option<Vec<DnsUpdate>> {
        let Some(cursor) = &mut self.cursor else {
            let registry = self.registry.lock();
            self.cursor = Some(self.changes.cursor());
            let all = settled(&registry).filter_map(|endpoint| named(&registry, endpoint)).map(DnsUpdate::Endpoint);
            return Some(all.chain([DnsUpdate::Complete]).collect());
        };
        let endpoint_id = |change| match change {
            Change::LocalEndpoint(id) | Change::RemoteEndpoint { id, .. } => Some(id),
            _ => None,
        };
        let changed: BTreeSet<EndpointId> =
            self.changes.read(cursor, patience)?.into_iter().filter_map(endpoint_id).collect();
        let registry = self.registry.lock();
        let update = |id| match found(&registry, &id).and_then(|endpoint| named(&registry, endpoint)) {
            Some(endpoint) => DnsUpdate::Endpoint(endpoint),
            None => DnsUpdate::EndpointGone(id),
        };
        Some(changed.into_iter().map(update).collect())
    }
}

impl Drop for NameFollower {
    fn drop(&mut self) {
        let mut subscribers = self.manager.subscribers.lock();
        subscribers.count -= 1;
        subscribers.last_seen = Instant::now();
    }
}

/// The endpoints that nobody is making or removing, on every host.
fn settled(registry: &Registry) -> impl Iterator<Item = &Endpoint> {
    let own = registry.endpoints.values().filter(|e| !registry.endpoints.is_changing(&e.id));
    own.chain(registry.remote.values())
}

fn found<'a>(registry: &'a Registry, id: &EndpointId) -> Option<&'a Endpoint> {
    let own = registry.endpoints.get(id).filter(|_| !registry.endpoints.is_changing(id));
    own.or_else(|| registry.remote.get(id))
}

fn is_internal(network: &Network) -> bool {
    network.settings.internal || network.has_own_dummy()
}

/// An endpoint as the name service has it; none if it has no address or its network is not known.
fn named(registry: &Registry, endpoint: &Endpoint) -> Option<DnsEndpoint> {
    let network = registry.networks.get(&endpoint.network)?;
    let here = registry.endpoints.contains_key(&endpoint.id) && place::place(&endpoint.attachment) != Netns::Host;
    Some(DnsEndpoint {
        id: endpoint.id.clone(),
        name: endpoint.name.to_string(),
        aliases: endpoint.aliases.iter().map(ToString::to_string).collect(),
        network: network.name.to_string(),
        addresses: endpoint.ep_iface.addresses().map(|address| address.addr()).collect(),
        internal: is_internal(network),
        sandbox: here.then(|| endpoint.attachment.namespace.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    /// What came, by name, and how many went.
    fn heard(follower: &mut NameFollower) -> (Vec<String>, usize) {
        let news = follower.next(Duration::ZERO).unwrap();
        let gone = news.iter().filter(|news| matches!(news, DnsUpdate::EndpointGone(_))).count();
        let came = news.into_iter().filter_map(|news| match news {
            DnsUpdate::Endpoint(endpoint) => Some(endpoint.name),
            _ => None,
        });
        (came.collect(), gone)
    }

    #[test]
    fn a_follower_hears_of_what_was_there_and_of_every_change() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let first = host.attach(&network, "a");
        let mut follower = host.engine.follow_names();
        assert_eq!(heard(&mut follower), (vec![first.name.to_string()], 0));
        assert_eq!(heard(&mut follower), (vec![], 0));
        let second = host.attach(&network, "b");
        host.detach(&first);
        assert_eq!(heard(&mut follower), (vec![second.name.to_string()], 1));
        // One that came and went in between is gone, too: nobody need know that it was there.
        let third = host.attach(&network, "c");
        host.detach(&third);
        assert_eq!(heard(&mut follower), (vec![], 1));
        host.engine.stop();
        assert_eq!(follower.next(Duration::ZERO), None);
    }

    #[test]
    fn who_is_too_far_behind_begins_anew() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach(&network, "a");
        let mut follower = host.engine.follow_names();
        assert_eq!(heard(&mut follower).0.len(), 1);
        let at = endpoint.attachment.clone();
        (0..5000).for_each(|_| host.engine.cx.registry.lock().endpoints.move_to(&endpoint.id, at.clone()));
        assert_eq!(follower.next(Duration::ZERO), None);
        drop(follower);
        assert_eq!(heard(&mut host.engine.follow_names()).0.len(), 1);
    }
}
