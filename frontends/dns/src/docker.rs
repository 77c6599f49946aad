//! Serves the queries that a Docker container sends to Docker's resolver, and that nftables redirects to this server.
//!
//! Docker gets the queries for containers that the directory may lack, and for public names if the container has
//! `--dns` or only internal networks. If a policy restricts the container's upstream servers, Docker gets none at all.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dns_core::upstream::Chosen;
use dns_core::{Client, Outcome, Overrides, Owner, Query, Records, Reply, address_response, outcome};
use model::dns::{DOCKER_RESOLVER, DnsEndpoint, DnsListener, Redirect};
use tokio::time::timeout;

use crate::exchange;
use crate::relay::Relay;
use crate::service::{Response, Service};
use crate::waiting::poll_until;

/// How long Docker may take to say whether a name is its own.
const OWNERSHIP_TIMEOUT: Duration = Duration::from_secs(1);

/// The same after Docker has been silent, as it is while it restarts with live-restore or waits for another server.
const SILENT_OWNERSHIP_TIMEOUT: Duration = Duration::from_millis(50);

/// How long a container's first queries wait for its names, which Docker's API reveals only once it has started.
const LISTING_TIMEOUT: Duration = Duration::from_millis(250);

/// The same for a short name on a LAN, for which Docker's resolver may choose another project's container.
const LAN_LISTING_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a query waits for a container that is listed as stopped, but may have just started.
const START_TIMEOUT: Duration = Duration::from_millis(500);

/// The flags of a container whose queries this server forwards itself. Docker gets those of a container with `--dns`.
const NO_FLAGS: Chosen = Chosen::Servers(Vec::new());

/// What to do with a query unless the name is Docker's.
enum Action {
    Answer(Vec<u8>),
    Forward(Overrides),
    PassToDocker,
}

/// The server's side of one Docker container.
pub(crate) struct Container {
    listener: Arc<DnsListener>,
    relay: Arc<Relay>,
    /// Whether the latest ownership query for an unknown name got no response.
    is_docker_silent: AtomicBool,
    first_query: OnceLock<Instant>,
}

impl Container {
    pub(crate) fn new(listener: &Arc<DnsListener>, relay: &Arc<Relay>) -> Self {
        Self {
            listener: Arc::clone(listener),
            relay: Arc::clone(relay),
            is_docker_silent: false.into(),
            first_query: OnceLock::new(),
        }
    }

    /// Decides how to respond to a query.
    pub(crate) fn respond(self: &Arc<Self>, service: &Arc<Service>, query: &Arc<Query>, from: SocketAddr) -> Response {
        self.first_query.get_or_init(Instant::now);
        match self.decide(service, query) {
            (Owner::NotDocker, _) if self.redirects(service, |redirect| redirect.all) => {
                return service.respond(query, &self.listener, from.ip(), NO_FLAGS);
            }
            (Owner::NotDocker, Action::Answer(answer)) => return Response::Ready(Some(service.answer(answer))),
            (Owner::Directory(addresses), _) => return Response::Ready(answer(service, query, Some(addresses))),
            _ => {}
        }

        let container = Arc::clone(self);
        let service = Arc::clone(service);
        let query = Arc::clone(query);
        Response::Pending(Box::pin(async move {
            container.await_listing(&service, &query).await;
            container.resolve(&service, &query, from).await
        }))
    }

    /// Gives the directory time to list the client, and the container that it asks for.
    async fn await_listing(&self, service: &Service, query: &Query) {
        let is_short = query.name().is_some_and(|name| !name.contains('.'));
        let max_wait = if is_short && self.is_on_lan(service) { LAN_LISTING_TIMEOUT } else { LISTING_TIMEOUT };
        let deadline = *self.first_query.get_or_init(Instant::now) + max_wait;
        poll_until(deadline, || self.is_listed(service)).await;

        if is_short {
            poll_until(Instant::now() + START_TIMEOUT, || self.decide(service, query).0 != Owner::Absent).await;
        }
    }

    /// Responds to a query that may need Docker's resolver or an upstream server.
    async fn resolve(&self, service: &Arc<Service>, query: &Arc<Query>, from: SocketAddr) -> Option<Vec<u8>> {
        let action = match self.decide(service, query) {
            (Owner::Directory(addresses), _) => return answer(service, query, Some(addresses)),
            (Owner::Absent, _) => return answer(service, query, None),
            _ if self.redirects(service, |redirect| redirect.all) => {
                return service.respond(query, &self.listener, from.ip(), NO_FLAGS).wait().await;
            }
            (Owner::Docker, _) | (_, Action::PassToDocker) => Action::PassToDocker,
            (Owner::Unknown, _) if self.docker_has_name(query).await => Action::PassToDocker,
            (_, action) => action,
        };

        match action {
            Action::Answer(answer) => return Some(service.answer(answer)),
            Action::Forward(overrides) => {
                let plan = service.plan(query, &self.listener, from.ip(), NO_FLAGS);
                // There is no server if the container is itself the host's resolver.
                if !plan.is_empty() {
                    return service.forward(plan, query, overrides).wait().await;
                }
            }
            Action::PassToDocker => {}
        }

        let plan = service.plan(query, &self.listener, from.ip(), Chosen::Runtime(DOCKER_RESOLVER.ip()));
        service.forward(plan, query, Overrides::default()).wait().await
    }

    fn decide(&self, service: &Service, query: &Query) -> (Owner, Action) {
        let (reply, records) = self.look_up(service, query).unzip();
        let action = match reply {
            Some(Reply::Answer(answer)) => Action::Answer(answer),
            Some(Reply::Forward(overrides)) if self.forwards(service) => Action::Forward(overrides),
            None if self.forwards(service) => Action::Forward(Overrides::default()),
            _ => Action::PassToDocker,
        };

        let name = query.name().unwrap_or_default();
        match service.docker.read().owner(self.sandbox(), name, records.unwrap_or_default()) {
            // An alias can be a public name, whose other records Docker gets from an upstream server.
            Owner::Directory(_) if !query.asks_for_addresses() => (Owner::Docker, action),
            // Docker would answer with any container that has the host's name as its hostname.
            Owner::Unknown if name.eq_ignore_ascii_case(&kernel::hostname()) => (Owner::NotDocker, action),
            owner => (owner, action),
        }
    }

    fn is_on_lan(&self, service: &Service) -> bool {
        let Some(id) = &self.listener.namespace else { return false };
        service.table().inside(id).any(|endpoint| endpoint.mdns.is_some())
    }

    fn sandbox(&self) -> &str {
        self.listener.sandbox.as_deref().unwrap_or_default()
    }

    fn is_listed(&self, service: &Service) -> bool {
        service.docker.read().container(self.sandbox()).is_some()
    }

    /// Returns whether this server forwards the container's public names.
    fn forwards(&self, service: &Service) -> bool {
        let has_servers =
            service.docker.read().container(self.sandbox()).is_some_and(|found| !found.dns_servers.is_empty());
        !has_servers && self.redirects(service, |redirect| redirect.forward)
    }

    /// Returns whether any of the container's endpoints has a `kind` of redirect.
    fn redirects(&self, service: &Service, kind: fn(Redirect) -> bool) -> bool {
        let Some(id) = &self.listener.namespace else { return false };
        service.table().inside(id).any(|endpoint| endpoint.local.as_ref().is_some_and(|local| kind(local.redirect)))
    }

    /// Looks for the name in Trunkline's records. Returns `None` if none of the container's networks has DNS.
    fn look_up<'q>(&self, service: &Service, query: &'q Query) -> Option<(Reply, Records<'q>)> {
        let table = service.table();
        let DnsEndpoint { network, addresses, .. } = table
            .inside(self.listener.namespace.as_ref()?)
            .find(|endpoint| endpoint.local.as_ref().is_some_and(|local| local.redirect.names))?;

        // Docker decides whether a container on internal networks may resolve other names.
        let client = Client::Endpoint { network, address: *addresses.first()?, internal: false };
        let records = Records::of(&table, &service.domain, query.name().unwrap_or_default(), client);
        Some((dns_core::reply(&table, &service.domain, query, client), records))
    }

    async fn docker_has_name(&self, query: &Query) -> bool {
        let is_silent = self.is_docker_silent.load(Ordering::Relaxed);
        let max_wait = if is_silent { SILENT_OWNERSHIP_TIMEOUT } else { OWNERSHIP_TIMEOUT };

        for query in dns_core::ownership_queries(query) {
            let response = exchange::query_relay(&self.relay, DOCKER_RESOLVER, &query);
            let response = timeout(max_wait, response).await.ok().and_then(Result::ok);
            match response.as_deref().map(outcome) {
                Some(Outcome::Truncated) => return true,
                Some(Outcome::Answer) if response.as_deref().is_some_and(dns_core::is_dockers_own) => return true,
                // Docker responds like this to a name with another address family, but with `ndots` also to others.
                Some(Outcome::NoData) => {}
                unknown => {
                    self.is_docker_silent.store(unknown.is_none(), Ordering::Relaxed);
                    break;
                }
            }
        }
        false
    }
}

fn answer(service: &Service, query: &Query, addresses: Option<Vec<IpAddr>>) -> Option<Vec<u8>> {
    Some(service.answer(address_response(query, addresses)?))
}
