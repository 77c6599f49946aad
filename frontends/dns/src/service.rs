//! State shared by all DNS listeners.

use std::hash::RandomState;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use dns_core::upstream::{self, Choice, Chosen, Inputs, Path, Server};
use dns_core::{Client, DockerDirectory, Domain, Overrides, Query, Reply, Table};
use model::ResolvConf;
use model::dns::{DnsEndpoint, DnsListener};
use model::traffic::dns::Report;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::Notify;

use crate::config::Flags;
use crate::exchange::Target;
use crate::failover::{self, Plan};
use crate::health::Health;
use crate::host::HostResolver;
use crate::listeners::Listeners;
use crate::mdns::{Mdns, Owners};
use crate::monitor::Monitor;
use crate::quota::{Account, Quota};
use crate::stats::Stats;
use crate::waiting::FirstQueries;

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
    configured: Vec<Server>,
    /// The state of the upstream servers as seen from the host.
    health: Arc<Health>,
    monitor: Monitor,
    pub(crate) forwarded_queries: Arc<Quota>,
    pub(crate) connections: Arc<Quota>,
    pub(crate) listeners: Listeners,
    pub(crate) first_queries: FirstQueries,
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
            configured: flags.server.clone(),
            health: Arc::default(),
            monitor: Monitor::default(),
            forwarded_queries: Quota::new(MAX_FORWARDED_QUERIES.min(descriptors / DESCRIPTORS_PER_QUERY)),
            connections: Quota::new(MAX_CONNECTIONS),
            listeners: Listeners::default(),
            first_queries: FirstQueries::default(),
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

    /// Decides how to respond to a query received on `listener`, from a client whose `--dns` flags are `chosen`.
    pub(crate) fn respond(
        self: &Arc<Self>,
        query: &Arc<Query>,
        listener: &DnsListener,
        from: IpAddr,
        chosen: Chosen,
    ) -> Response {
        match self.reply(query, listener, from) {
            Reply::Answer(response) => Response::Ready(Some(self.answer(response))),
            Reply::Drop => {
                self.stats.count_local(None);
                Response::Ready(None)
            }
            Reply::Forward(overrides) => self.forward(self.plan(query, listener, from, chosen), query, overrides),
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

    /// Returns the response that forwards a query.
    pub(crate) fn forward(self: &Arc<Self>, plan: Plan, query: &Arc<Query>, overrides: Overrides) -> Response {
        let service = Arc::clone(self);
        let query = Arc::clone(query);
        Response::Pending(Box::pin(async move {
            let start = Instant::now();
            let response = failover::forward(&plan, &service.stats, query.for_upstream().into()).await;
            let response = overrides.apply(response).or_else(|| query.servfail());
            let response = response.and_then(|full| query.fit(full));

            service.stats.count_forwarded(response.as_deref(), start.elapsed());
            response
        }))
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

        let choice = self.choose("", &host, &[], Chosen::Servers(Vec::new()), false);
        choice.servers.into_iter().map(|(address, _)| self.target_of_host(&table, address, host.tcp)).collect()
    }

    /// Selects the servers for a query from a client whose `--dns` flags are `chosen`.
    pub(crate) fn plan(&self, query: &Query, listener: &DnsListener, from: IpAddr, chosen: Chosen) -> Plan {
        // A runtime's resolver tries its own servers in turn, and takes its time whatever the host's timeout is.
        let is_runtimes = matches!(chosen, Chosen::Runtime(_));
        let host = if is_runtimes { HostResolver::new(&ResolvConf::default()) } else { HostResolver::read() };
        let table = self.table();
        let own = own_endpoints(&table, listener, from);
        let namespace = match listener.sandbox {
            Some(_) => listener.namespace.as_ref(),
            None => own.first().and_then(|endpoint| endpoint.sandbox.as_ref()),
        };
        let inside = namespace.and_then(|namespace| self.listeners.inside(namespace));
        let choice = self.choose(query.name().unwrap_or_default(), &host, &own, chosen, inside.is_some());

        let tcp = query.is_tcp();
        let targets = choice.servers.into_iter().map(|(address, path)| match &inside {
            Some(inside) if path != Path::Host => {
                (Target { address, tcp, path, relay: Some(Arc::clone(&inside.relay)) }, Arc::clone(&inside.health))
            }
            _ => (self.target_of_host(&table, address, tcp || host.tcp), Arc::clone(&self.health)),
        });
        Plan::new(targets.collect(), choice.trusted, &host)
    }

    fn choose(
        &self,
        name: &str,
        host: &HostResolver,
        own: &[&DnsEndpoint],
        chosen: Chosen,
        has_socket: bool,
    ) -> Choice {
        let inputs = Inputs {
            configured: &self.configured,
            of_host: &host.servers,
            is_own_address: &|address| self.listeners.has_address(address),
            is_hosts_address: &crate::host::has_address,
            endpoints: own,
            chosen,
            has_socket,
        };
        upstream::choose(name, &inputs)
    }

    fn target_of_host(&self, table: &Table, address: SocketAddr, tcp: bool) -> Target {
        let relay = table
            .with_address(address.ip())
            .filter(|endpoint| !endpoint.internal && endpoint.local.as_ref().is_some_and(|local| local.isolated))
            .find_map(|endpoint| self.listeners.relay(&endpoint.network, address.ip()));
        Target { address, tcp, path: Path::Host, relay }
    }
}

/// Returns the endpoints of the container that sends queries to `listener` from the address `from`.
pub(crate) fn own_endpoints<'t>(table: &'t Table, listener: &DnsListener, from: IpAddr) -> Vec<&'t DnsEndpoint> {
    match sender(table, listener, from) {
        Some(sender) => table.siblings(sender).collect(),
        None => Vec::new(),
    }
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
