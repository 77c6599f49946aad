//! Streams endpoint records to the DNS server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use kernel::Netns;
use model::dns::{DnsEndpoint, DnsListener, DnsUpdate};
use model::mdns::MdnsStatus;
use model::{Endpoint, EndpointId, HostId, LinkName, Network, NetworkId, Settings};

use crate::context::Context;
use crate::interfaces::{namespaces, sandbox};
use crate::managers::dns::{DnsManager, names, podman};
use crate::registry::change::Change;
use crate::registry::{Registry, trust};

/// Interval for polling what is not in the change feed: leases, query sources, network settings and down hosts.
const POLL_INTERVAL: Duration = Duration::from_millis(900);

/// A subscription to changes in endpoint records. A slow subscriber delays only attaches to networks with DNS.
pub struct DnsSubscriber {
    manager: Arc<DnsManager>,
    cx: Arc<Context>,
    /// The position in the change feed, or `None` until the initial snapshot was sent.
    cursor: Option<u64>,
    last_poll: Instant,
    /// The addresses from which endpoints on IPv6-only LANs may query, including floating ones.
    observed: BTreeMap<EndpointId, Vec<IpAddr>>,
    /// The polled records and settings as of the last poll.
    records: BTreeMap<EndpointId, DnsEndpoint>,
    settings: BTreeMap<NetworkId, (Settings, bool)>,
    down_hosts: BTreeSet<HostId>,
    /// The network of each local endpoint, which the registry no longer has after a detach.
    networks: BTreeMap<EndpointId, String>,
    /// The networks whose local endpoints changed in the latest batch. `None` after a snapshot or a poll.
    affected: Option<BTreeSet<String>>,
}

impl DnsSubscriber {
    pub(crate) fn new(manager: &Arc<DnsManager>, cx: &Arc<Context>) -> Self {
        manager.subscribers.lock().count += 1;
        manager.save_presence(cx);

        // Containers that started before the host's first DNS server have no redirect yet.
        let registry = cx.registry.lock();
        let mut ids: Vec<EndpointId> = registry.runtimes.handoffs.keys().cloned().collect();
        ids.extend(registry.endpoints.values().filter(|found| podman::is_podmans(found)).map(|found| found.id.clone()));
        drop(registry);
        manager.schedule_redirects(ids);

        Self {
            manager: Arc::clone(manager),
            cx: Arc::clone(cx),
            cursor: None,
            last_poll: Instant::now(),
            observed: BTreeMap::new(),
            records: BTreeMap::new(),
            settings: BTreeMap::new(),
            down_hosts: BTreeSet::new(),
            networks: BTreeMap::new(),
            affected: None,
        }
    }

    /// Returns a full snapshot on the first call. Later calls wait up to `timeout` for changes.
    ///
    /// Returns `None` if the engine is shutting down, or if the subscriber fell too far behind and must resubscribe.
    pub fn next(&mut self, timeout: Duration) -> Option<Vec<DnsUpdate>> {
        let Some(cursor) = &mut self.cursor else { return Some(self.snapshot()) };

        let mut changed = BTreeSet::new();
        let mut containers = BTreeSet::new();
        for change in self.cx.changes.read(cursor, timeout)? {
            match change {
                Change::LocalEndpoint(id) | Change::RemoteEndpoint { id, .. } => {
                    changed.insert(id);
                }
                Change::DockerContainers(ids) => containers.extend(ids),
                _ => {}
            }
        }
        let is_poll_due = self.last_poll.elapsed() >= POLL_INTERVAL;
        if is_poll_due {
            changed.extend(self.poll());
        }

        let registry = self.cx.registry.lock();
        let mut affected = BTreeSet::new();
        for id in &changed {
            containers.extend(self.manager.leased_container(&registry, id));
            if let Some(network) = self.networks.remove(id) {
                affected.insert(network);
            }
            if let Some(network) = local_network(&registry, id) {
                affected.insert(network.clone());
                self.networks.insert(id.clone(), network);
            }
        }
        self.affected = if is_poll_due { None } else { Some(affected) };

        let endpoints = changed.into_iter().map(|id| self.update_for(&registry, id));
        Some(endpoints.chain(containers.into_iter().map(|id| self.manager.directory_update(&registry, id))).collect())
    }

    /// Returns the records of all endpoints, and starts following the change feed.
    fn snapshot(&mut self) -> Vec<DnsUpdate> {
        self.poll();

        let registry = self.cx.registry.lock();
        self.cursor = Some(self.cx.changes.cursor());
        self.networks =
            registry.endpoints.keys().filter_map(|id| Some((id.clone(), local_network(&registry, id)?))).collect();

        let records = names::ready_endpoints(&registry).filter_map(|endpoint| self.record(&registry, endpoint));
        records
            .map(DnsUpdate::Endpoint)
            .chain(self.manager.directory_snapshot(&registry))
            .chain([DnsUpdate::Complete])
            .collect()
    }

    fn update_for(&self, registry: &Registry, id: EndpointId) -> DnsUpdate {
        let local = if registry.endpoints.is_changing(&id) { None } else { registry.endpoints.get(&id) };
        let endpoint = local.or_else(|| registry.remote.get(&id));
        match endpoint.and_then(|endpoint| self.record(registry, endpoint)) {
            Some(record) => DnsUpdate::Endpoint(record),
            None => DnsUpdate::EndpointGone(id),
        }
    }

    /// Returns the listeners that the latest batch may have changed, each with its network namespace. This keeps the
    /// cost of an attach independent of the number of networks. Every poll covers all listeners.
    pub fn listeners(&self) -> Vec<(DnsListener, Netns)> {
        [names::listeners_of(&self.cx, self.affected.as_ref()), self.manager.redirect_listeners()].concat()
    }

    /// Returns whether [`Self::listeners`] includes `listener` if it still exists.
    pub fn covers(&self, listener: &DnsListener) -> bool {
        let Some(affected) = &self.affected else { return true };
        listener.network.as_ref().is_none_or(|name| affected.contains(name))
    }

    /// Records that the DNS server has applied all updates so far, which lets the waiting attaches return.
    pub fn confirm(&self) {
        let mut subscribers = self.manager.subscribers.lock();
        subscribers.confirmed = subscribers.confirmed.max(self.cursor.unwrap_or_default());
        self.manager.progressed.notify_all();
    }

    /// Records the upstream servers that the DNS server reports as unresponsive, which become findings.
    pub fn set_unresponsive(&self, servers: &[std::net::SocketAddr]) {
        servers.clone_into(&mut self.manager.subscribers.lock().unresponsive);
    }

    /// Records which `.local` names the DNS server holds for an endpoint.
    pub fn set_mdns_status(&self, status: MdnsStatus) {
        self.manager.set_mdns_status(&self.cx, status);
    }

    /// Returns the parent interface of a listener's network.
    pub fn parent_of(&self, listener: &DnsListener) -> Option<LinkName> {
        self.cx.registry.lock().networks.named(listener.network.as_ref()?)?.parent.clone()
    }

    fn record(&self, registry: &Registry, endpoint: &Endpoint) -> Option<DnsEndpoint> {
        self.manager.endpoint_record(
            &self.cx,
            registry,
            endpoint,
            self.observed.get(&endpoint.id).cloned().unwrap_or_default(),
        )
    }

    /// Returns the endpoints whose records changed without an entry in the change feed.
    fn poll(&mut self) -> Vec<EndpointId> {
        self.observe_addresses();
        self.last_poll = Instant::now();

        let registry = self.cx.registry.lock();
        let records: BTreeMap<_, _> = registry
            .ready_networks()
            .filter(|network| network.settings.dhcp || is_ipv6_only_lan(network))
            .flat_map(|network| registry.endpoints.on(&network.id))
            .filter_map(|endpoint| Some((endpoint.id.clone(), self.record(&registry, endpoint)?)))
            .collect();
        let mut changed = Vec::new();
        for (id, record) in &records {
            if self.records.get(id) != Some(record) {
                changed.push(id.clone());
            }
        }

        for network in registry.ready_networks() {
            if self.settings.get(&network.id).is_some_and(|before| *before != polled_settings(&registry, network)) {
                let members = registry.endpoints.on(&network.id).into_iter().chain(registry.remote.on(&network.id));
                changed.extend(members.map(|endpoint| endpoint.id.clone()));
            }
        }

        let down_hosts = self.manager.down_hosts();
        let moved = down_hosts.symmetric_difference(&self.down_hosts).flat_map(|host| registry.remote.on_host(host));
        changed.extend(moved.map(|endpoint| endpoint.id));

        self.down_hosts = down_hosts;
        self.settings = registry
            .ready_networks()
            .map(|network| (network.id.clone(), polled_settings(&registry, network)))
            .collect();
        self.records = records;
        changed
    }

    /// Reads the IPv6 addresses of the endpoints whose queries the DNS server would otherwise ignore.
    fn observe_addresses(&mut self) {
        let due: Vec<Endpoint> = {
            let registry = self.cx.registry.lock();
            self.observed.retain(|id, _| registry.endpoints.contains_key(id));
            let networks = registry.ready_networks().filter(|network| is_ipv6_only_lan(network));
            networks.flat_map(|network| registry.ready_endpoints(&network.id)).collect()
        };

        for endpoint in due.iter().filter(|endpoint| namespaces::netns_of(&endpoint.attachment) != Netns::Host) {
            // Ignore errors, because deleted sandboxes are detected elsewhere.
            for link in sandbox::observe_endpoint(&self.cx, endpoint).unwrap_or_default() {
                let sources = link.addresses.iter().map(IpNet::addr).filter(IpAddr::is_ipv6).collect();
                self.observed.insert(endpoint.id.clone(), sources);
            }
        }
    }
}

/// Returns a network's settings, and whether this host accepts the network.
fn polled_settings(registry: &Registry, network: &Network) -> (Settings, bool) {
    (network.settings.clone(), trust::is_accepted(registry, network))
}

/// Returns whether the DNS server ignores the network's queries unless it knows their source address.
fn is_ipv6_only_lan(network: &Network) -> bool {
    plan::dns::on_lan(network).is_some_and(|server| server.is_ipv6())
}

/// Returns the name of the network of a local endpoint.
fn local_network(registry: &Registry, id: &EndpointId) -> Option<String> {
    let endpoint = registry.endpoints.get(id)?;
    let network = registry.networks.get(&endpoint.network)?;
    Some(network.name.to_string())
}

impl Drop for DnsSubscriber {
    fn drop(&mut self) {
        let mut subscribers = self.manager.subscribers.lock();
        subscribers.count -= 1;
        if subscribers.count == 0 {
            self.manager.mdns.lock().clear();
        }
        subscribers.last_seen = Instant::now();
        self.manager.progressed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_host::TestHost;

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
    fn batch_covers_only_the_listeners_of_changed_networks() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("dns", "true")]);
        let endpoint = host.attach(&network, "a");
        let mut subscriber = host.engine.subscribe_names();
        poll(&mut subscriber);
        let listener = subscriber.listeners().remove(0).0;
        let mut next_batch = || {
            subscriber.last_poll = Instant::now() + Duration::from_secs(60);
            poll(&mut subscriber);
            (subscriber.covers(&listener), subscriber.listeners().len())
        };
        assert_eq!(next_batch(), (false, 0));
        host.detach(&endpoint);
        assert_eq!(next_batch(), (true, 0));
        host.attach(&network, "b");
        assert_eq!(next_batch(), (true, 2));
    }

    #[test]
    fn lagging_subscriber_must_resubscribe() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach(&network, "a");
        let mut subscriber = host.engine.subscribe_names();
        assert_eq!(poll(&mut subscriber).0.len(), 1);
        let at = endpoint.attachment.clone();
        for _ in 0..5000 {
            host.engine.cx.registry.lock().endpoints.move_to(&endpoint.id, at.clone());
        }
        assert_eq!(subscriber.next(Duration::ZERO), None);
        drop(subscriber);
        assert_eq!(poll(&mut host.engine.subscribe_names()).0.len(), 1);
    }
}
