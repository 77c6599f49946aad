//! State shared by all DNS listeners.

use std::hash::RandomState;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use dns_core::{Client, DockerDirectory, Domain, Overrides, Query, Reply, Table};
use model::dns::{DnsEndpoint, DnsListener};
use model::traffic::dns::Report;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::Notify;

use crate::config::{Flags, PORT};
use crate::exchange::Target;
use crate::failover::{self, Plan};
use crate::health::Health;
use crate::listeners::Listeners;
use crate::mdns::{Mdns, Owners};
use crate::monitor::Monitor;
use crate::podman;
use crate::quota::{Account, Quota};
use crate::stats::Stats;
use crate::upstream::{HostResolver, Upstream};

/// Maximum number of UDP queries that are being forwarded.
const MAX_FORWARDED_QUERIES: usize = 4096;

/// Maximum number of TCP connections. Each can hold a 64 KiB query and its response.
const MAX_CONNECTIONS: usize = 512;

/// File descriptors to budget for each forwarded query, which can be open at several servers.
const DESCRIPTORS_PER_QUERY: usize = 4;

/// The message to send to a client, if any.
pub(crate) enum Response {
    Ready(Option<Vec<u8>>),
    /// Other servers must be asked first. Nothing is sent to them until the future is polled.
    Pending(Pin<Box<dyn Future<Output = Option<Vec<u8>>> + Send>>),
}

impl Response {
    /// Returns the message, after asking other servers if that is necessary.
    pub(crate) async fn wait(self) -> Option<Vec<u8>> {
        match self {
            Self::Ready(response) => response,
            Self::Pending(response) => response.await,
        }
    }
}

/// The DNS server's shared state.
pub(crate) struct Service {
    pub(crate) domain: Domain,
    table: RwLock<Table>,
    pub(crate) docker: RwLock<DockerDirectory>,
    /// Wakes the cache writer when the table changes.
    pub(crate) changed: Notify,
    upstream: Upstream,
    pub(crate) health: Arc<Health>,
    monitor: Monitor,
    pub(crate) forwarded_queries: Arc<Quota>,
    pub(crate) connections: Arc<Quota>,
    pub(crate) listeners: Listeners,
    pub(crate) mdns: Mdns,
    pub(crate) stats: Stats,
}

impl Service {
    /// Creates the service with an initial set of endpoints. It may open up to `descriptors` files.
    pub(crate) fn new(flags: &Flags, known: Vec<DnsEndpoint>, owners: Owners, descriptors: usize) -> Self {
        let mut table = Table::default();
        for endpoint in known {
            table.put(endpoint);
        }

        Self {
            domain: flags.domain.clone(),
            table: RwLock::new(table),
            docker: RwLock::default(),
            changed: Notify::new(),
            upstream: Upstream(flags.server.clone()),
            health: Arc::default(),
            monitor: Monitor::default(),
            forwarded_queries: Quota::new(MAX_FORWARDED_QUERIES.min(descriptors / DESCRIPTORS_PER_QUERY)),
            connections: Quota::new(MAX_CONNECTIONS),
            listeners: Listeners::default(),
            mdns: Mdns::new(owners),
            stats: Stats::default(),
        }
    }

    /// Returns the state to report to the daemon.
    pub(crate) fn report(&self) -> Report {
        Report { unresponsive: self.monitor.unresponsive(), ..self.stats.report() }
    }

    pub(crate) fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read()
    }

    /// Locks the table for writing and schedules a cache update.
    pub(crate) fn table_mut(&self) -> RwLockWriteGuard<'_, Table> {
        self.changed.notify_one();
        self.table.write()
    }

    /// Looks up a query that was received on `listener` in Trunkline's records.
    pub(crate) fn reply(&self, query: &Query, listener: &DnsListener, from: IpAddr) -> Reply {
        let table = self.table();
        dns_core::reply(&table, &self.domain, query, client(&table, listener, from))
    }

    /// Decides how to respond to a query received on `listener`.
    pub(crate) fn respond(self: &Arc<Self>, query: &Arc<Query>, listener: &Arc<DnsListener>, from: IpAddr) -> Response {
        match self.reply(query, listener, from) {
            Reply::Answer(response) => Response::Ready(Some(self.answer(response))),
            Reply::Drop => {
                self.stats.count_local(None);
                Response::Ready(None)
            }
            Reply::Forward(overrides) => {
                let service = Arc::clone(self);
                let listener = Arc::clone(listener);
                let query = Arc::clone(query);
                Response::Pending(Box::pin(async move {
                    let (plan, health) = match podman::chosen_plan(&service, &query, &listener, from) {
                        Some(chosen) => chosen,
                        None => (service.plan(&query, &listener, from, Vec::new()), Arc::clone(&service.health)),
                    };
                    service.forward(&plan, &health, &query, overrides).await
                }))
            }
        }
    }

    /// Counts a response from this server's own records, and returns it as the client should get it.
    pub(crate) fn answer(&self, response: Vec<u8>) -> Vec<u8> {
        self.stats.count_local(Some(&response));
        dns_core::shuffle(response, &RandomState::new())
    }

    /// Returns whether to serve a client. A network's listener is only for the endpoints on this host.
    pub(crate) fn accepts(&self, listener: &DnsListener, from: IpAddr) -> bool {
        listener.network.is_none() || !listener.is_open_to_lan() || sender(&self.table(), listener, from).is_some()
    }

    /// Returns the account to charge for a client. Using more source addresses does not increase a container's quota.
    pub(crate) fn account(&self, listener: &DnsListener, from: IpAddr) -> Account {
        let table = self.table();
        match sender(&table, listener, from) {
            Some(sender) => {
                Account { network: Some(sender.network.clone()), client: sender.addresses.first().copied() }
            }
            None => Account { network: listener.network.clone(), client: listener.network.is_none().then_some(from) },
        }
    }

    /// Forwards a query and returns the response for the client.
    pub(crate) async fn forward(
        &self,
        plan: &Plan,
        health: &Arc<Health>,
        query: &Query,
        overrides: Overrides,
    ) -> Option<Vec<u8>> {
        let start = Instant::now();
        let response = failover::forward(plan, health, &self.stats, query.bytes().into()).await;
        let response = overrides.apply(response).or_else(|| query.servfail());
        let response = response.and_then(|full| query.fit(full));

        self.stats.count_forwarded(response.as_deref(), start.elapsed());
        response
    }

    /// Probes the upstream servers in the background. Never returns.
    pub(crate) async fn watch_upstreams(&self) {
        self.monitor.run(&self.health, || self.default_targets()).await;
    }

    /// Returns the default servers, or none if no local container can use them.
    fn default_targets(&self) -> Vec<Target> {
        let host = HostResolver::read();
        let table = self.table();
        if !table.endpoints().any(|endpoint| endpoint.local.is_some() && !endpoint.internal) {
            return Vec::new();
        }

        let [servers, _] = self.upstream.servers("", &host, &[]);
        servers.into_iter().map(|address| self.target(&table, address, host.tcp)).collect()
    }

    /// Selects the servers for a client's query. The `preferred` ones precede the default servers.
    pub(crate) fn plan(&self, query: &Query, listener: &DnsListener, from: IpAddr, preferred: Vec<Target>) -> Plan {
        let name = query.name().unwrap_or_default();
        let host = HostResolver::read();
        let table = self.table();
        let own = own_endpoints(&table, listener, from);
        let leases: Vec<_> =
            own.iter().filter_map(|endpoint| endpoint.local.as_ref()).map(|local| &local.lease).collect();
        let [trusted, fallback] = self.upstream.servers(name, &host, &leases);

        let mut targets: Vec<Target> = Vec::new();
        for &address in trusted.iter().chain(&fallback) {
            if may_query(&own, address.ip()) && targets.iter().all(|target| target.address != address) {
                targets.push(self.target(&table, address, query.is_tcp() || host.tcp));
            }
        }

        let mut trusted_count = targets.iter().filter(|target| trusted.contains(&target.address)).count();
        if !self.upstream.has_domain_of(name) {
            trusted_count += preferred.len();
            targets = [preferred, targets].concat();
        }
        Plan::new(targets, trusted_count, &host)
    }

    /// Selects only those `servers` to which a client's queries may be forwarded, because its user has chosen them.
    pub(crate) fn plan_with(&self, servers: &[IpAddr], query: &Query, listener: &DnsListener, from: IpAddr) -> Plan {
        let table = self.table();
        let own = own_endpoints(&table, listener, from);
        let allowed = servers.iter().filter(|server| may_query(&own, **server));
        let targets = Vec::from_iter(allowed.map(|server| self.target(&table, (*server, PORT).into(), query.is_tcp())));
        let trusted = targets.len();
        Plan::new(targets, trusted, &HostResolver::read())
    }

    /// Returns the upstream servers for `query` that do not depend on the client.
    pub(crate) fn host_servers(&self, query: &Query) -> Vec<SocketAddr> {
        self.upstream.servers(query.name().unwrap_or_default(), &HostResolver::read(), &[]).concat()
    }

    fn target(&self, table: &Table, address: SocketAddr, tcp: bool) -> Target {
        let relay = table
            .with_address(address.ip())
            .filter(|endpoint| !endpoint.internal && endpoint.local.as_ref().is_some_and(|local| local.isolated))
            .find_map(|endpoint| self.listeners.relay(&endpoint.network, address.ip()));
        Target { address, tcp, relay }
    }
}

/// Returns the endpoints of the container that sends queries to `listener` from the address `from`.
fn own_endpoints<'t>(table: &'t Table, listener: &DnsListener, from: IpAddr) -> Vec<&'t DnsEndpoint> {
    match sender(table, listener, from) {
        Some(sender) => table.siblings(sender).collect(),
        None => Vec::new(),
    }
}

/// Returns whether the queries of a container with the endpoints `own` may be forwarded to `server`.
fn may_query(own: &[&DnsEndpoint], server: IpAddr) -> bool {
    if own.is_empty() {
        return true;
    }
    // A DNS server in a container may itself use this server, which must not start a loop.
    if own.iter().any(|endpoint| endpoint.addresses.contains(&server)) {
        return false;
    }

    own.iter().any(|endpoint| !endpoint.internal && allows_upstream(endpoint, server))
}

fn allows_upstream(endpoint: &DnsEndpoint, server: IpAddr) -> bool {
    let Some(allowed) = endpoint.upstreams() else { return true };
    allowed.iter().any(|subnet| subnet.contains(&server))
}

/// Identifies the client that sends queries to `listener` from the address `from`.
pub(crate) fn client<'a>(table: &'a Table, listener: &'a DnsListener, from: IpAddr) -> Client<'a> {
    if let Some(network) = &listener.network {
        return Client::Endpoint { network, address: from.to_canonical(), internal: listener.internal };
    }

    if listener.sandbox.is_some()
        && let Some(endpoint) = sender(table, listener, from)
        && let Some(&address) = endpoint.addresses.first()
    {
        return Client::Endpoint { network: &endpoint.network, address, internal: endpoint.internal };
    }
    Client::External
}

/// Returns the local endpoint that sends queries to `listener` from the address `from`.
pub(crate) fn sender<'t>(table: &'t Table, listener: &DnsListener, from: IpAddr) -> Option<&'t DnsEndpoint> {
    match &listener.network {
        Some(network) => table.sender(network, from.to_canonical()),
        None => {
            let namespace = listener.namespace.as_ref()?;
            table.inside(namespace).next()
        }
    }
}
