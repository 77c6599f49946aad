//! Serves a Podman container that may also be on one of Podman's own bridges, whose names only aardvark-dns knows.
//!
//! Podman lists aardvark-dns and this server in random order, and a resolver accepts the first NXDOMAIN. Both addresses
//! must therefore give the same answers. nftables redirects the queries for aardvark-dns to a listener in the
//! container, and this module answers them in the same way as those that arrive on a network's listener.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dns_core::{Outcome, Overrides, Query, Reply, address_response, outcome, podman};
use model::dns::{DnsEndpoint, DnsListener, PodmanBridge};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::config::PORT;
use crate::exchange::{self, Target};
use crate::health::Health;
use crate::relay::Relay;
use crate::sandbox::Sandbox;
use crate::service::{self, Response, Service};

/// How long aardvark-dns may take to say whether a name is its own. After that, another container could get the name.
const OWNERSHIP_TIMEOUT: Duration = Duration::from_secs(2);

/// The same after aardvark-dns has been silent, as it is if it has crashed.
const SILENT_OWNERSHIP_TIMEOUT: Duration = Duration::from_millis(50);

/// How long the shorter timeout applies. If aardvark-dns is only slow, its answers would otherwise never count.
const SILENCE: Duration = Duration::from_secs(30);

/// The server's side of one Podman container.
pub(crate) struct Container {
    pub(crate) sandbox: Arc<Sandbox>,
    /// The way to aardvark-dns, which recognizes a container by the source address of its queries.
    relay: Arc<Relay>,
    /// The state of the servers as seen from this container, which has its own routes and firewall.
    health: Arc<Health>,
    /// When aardvark-dns last failed to respond within [`OWNERSHIP_TIMEOUT`], unless it has responded since.
    silent_since: Mutex<Option<Instant>>,
    reserved: Mutex<podman::ReservedNames>,
}

/// One query, and where it came from.
struct Request {
    service: Arc<Service>,
    query: Arc<Query>,
    listener: Arc<DnsListener>,
    from: IpAddr,
}

/// Decides how to respond to a query. Returns `None` unless it comes from a container that may use aardvark-dns.
pub(crate) fn respond(
    service: &Arc<Service>,
    query: &Arc<Query>,
    listener: &Arc<DnsListener>,
    from: IpAddr,
) -> Option<Response> {
    let table = service.table();
    let sender = service::sender(&table, listener, from)?;
    let own = || table.siblings(sender).filter_map(|endpoint| endpoint.local.as_ref());

    // This server cannot reach the aardvark-dns of a rootless container, so the container must ask it next.
    if podman::is_bridge_name(query) && own().any(|local| local.has_rootless_bridge) {
        return Some(Response::Ready(podman::refusal(query).map(|refusal| service.answer(refusal))));
    }

    let bridges = own().map(|local| &local.bridges).find(|bridges| !bridges.is_empty())?.clone();
    let container = service.listeners.podman_container(sender.sandbox.as_ref()?)?;
    let request =
        Request { service: Arc::clone(service), query: Arc::clone(query), listener: Arc::clone(listener), from };
    Some(Response::Pending(Box::pin(async move { container.resolve(&request, &bridges).await })))
}

impl Container {
    pub(crate) fn new(sandbox: &Arc<Sandbox>, relay: &Arc<Relay>) -> Self {
        Self {
            sandbox: Arc::clone(sandbox),
            relay: Arc::clone(relay),
            health: Arc::default(),
            silent_since: Mutex::default(),
            reserved: Mutex::default(),
        }
    }

    /// Responds with a name on the container's bridges, or else with one of Trunkline's, or else with a public one.
    async fn resolve(&self, request: &Request, bridges: &[PodmanBridge]) -> Option<Vec<u8>> {
        let Request { service, query, .. } = request;
        let mut bridge = None;
        if let Some(question) = podman::bridge_query(query)
            && let Some((found, response)) = self.ask(bridges, &question).await
        {
            let answer = response.and_then(|response| podman::bridge_answer(query, &response));
            if query.asks_for_addresses() {
                self.reserved.lock().record(query, answer.is_some());
            }
            if let Some(answer) = answer {
                return Some(service.answer(answer));
            }
            bridge = Some(found);
        }
        if podman::is_bridge_name(query) || (bridge.is_some() && self.is_absent(request)) {
            return Some(service.answer(address_response(query, None)?));
        }

        match bridge {
            Some(bridge) if !bridge.internal && !request.is_restricted() => self.forward(request, bridge).await,
            // aardvark-dns must not forward this query, but it still knows the addresses on the bridge.
            Some(bridge) if bridge.internal && podman::is_reverse(query) => {
                match self.ask(&[bridge], query.bytes()).await {
                    Some((_, Some(response))) if outcome(&response) == Outcome::Answer => query.fit(response),
                    _ => request.respond_without_bridge().await,
                }
            }
            _ => request.respond_without_bridge().await,
        }
    }

    fn is_absent(&self, Request { service, query, listener, from }: &Request) -> bool {
        let table = service.table();
        self.reserved.lock().is_absent(query, &table, service::client(&table, listener, *from))
    }

    /// Sends `question` to aardvark-dns, through the first of `bridges` that the container is on. Returns that bridge
    /// with the response, if one arrives in time, or `None` if the container is on none of them.
    async fn ask(&self, bridges: &[PodmanBridge], question: &[u8]) -> Option<(PodmanBridge, Option<Vec<u8>>)> {
        let is_silent = self.silent_since.lock().is_some_and(|since| since.elapsed() < SILENCE);
        let max_wait = if is_silent { SILENT_OWNERSHIP_TIMEOUT } else { OWNERSHIP_TIMEOUT };

        for bridge in bridges {
            let server = SocketAddr::new(bridge.gateway, PORT);
            match timeout(max_wait, exchange::query_relay(&self.relay, server, question)).await {
                Ok(Ok(response)) => {
                    *self.silent_since.lock() = None;
                    return Some((*bridge, Some(exchange::with_id_of(question, response))));
                }
                // The container's table rejects the queries to the bridges that it is not on.
                Ok(Err(_)) => {}
                Err(_) => {
                    if !is_silent {
                        *self.silent_since.lock() = Some(Instant::now());
                    }
                    return Some((*bridge, None));
                }
            }
        }
        None
    }

    /// Responds from Trunkline's records, and lets aardvark-dns forward other names. Only that server knows the
    /// `--dns` flags of the container and its bridges.
    async fn forward(&self, request: &Request, bridge: PodmanBridge) -> Option<Vec<u8>> {
        let Request { service, query, listener, from } = request;
        let overrides = match service.reply(query, listener, *from) {
            Reply::Forward(overrides) => overrides,
            // Trunkline forwards nothing for internal networks, but the bridge does. On a network's listener, another
            // container could have forged the query, so there the refusal stands and the resolver tries its next
            // server.
            Reply::Answer(answer) if listener.sandbox.is_some() && outcome(&answer) == Outcome::Failure => {
                Overrides::default()
            }
            Reply::Answer(answer) => return Some(service.answer(answer)),
            Reply::Drop => return None,
        };

        let mut preferred = Vec::new();
        if !request.is_in_leased_domain() {
            let address = SocketAddr::new(bridge.gateway, PORT);
            preferred.push(Target { address, tcp: query.is_tcp(), relay: Some(Arc::clone(&self.relay)) });
        }
        let plan = service.plan(query, listener, *from, preferred);
        service.forward(&plan, &self.health, query, overrides).await
    }
}

impl Request {
    async fn respond_without_bridge(&self) -> Option<Vec<u8>> {
        self.service.respond(&self.query, &self.listener, self.from).wait().await
    }

    /// Returns whether a network policy chooses the servers to which the container's queries may be forwarded.
    fn is_restricted(&self) -> bool {
        self.any_endpoint(|endpoint| endpoint.upstreams().is_some())
    }

    /// Returns whether the name belongs to the DNS servers in one of the container's leases.
    fn is_in_leased_domain(&self) -> bool {
        let name = self.query.name().unwrap_or_default();
        self.any_endpoint(|endpoint| {
            endpoint.local.as_ref().is_some_and(|local| crate::upstream::is_served_by(name, &local.lease))
        })
    }

    fn any_endpoint(&self, condition: impl Fn(&DnsEndpoint) -> bool) -> bool {
        let table = self.service.table();
        let Some(sender) = service::sender(&table, &self.listener, self.from) else { return false };
        table.siblings(sender).any(condition)
    }
}
