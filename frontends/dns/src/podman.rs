//! Serves a Podman container that may also be on one of Podman's own bridges, whose names only aardvark-dns knows.
//!
//! Podman lists aardvark-dns and this server in random order, and a resolver accepts the first NXDOMAIN. Both addresses
//! must therefore give the same answers. nftables redirects the queries for aardvark-dns to a listener in the
//! container, and this module answers them in the same way as those that arrive on a network's listener.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dns_core::{Outcome, Overrides, Query, Reply, address_response, outcome, podman};
use model::dns::{DnsListener, PodmanBridge};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::config::PORT;
use crate::exchange::{self, Target};
use crate::failover::Plan;
use crate::health::Health;
use crate::mdns;
use crate::relay::Relay;
use crate::sandbox::Sandbox;
use crate::service::{self, Response, Service};
use crate::upstream::HostResolver;

/// How long aardvark-dns may take to say whether a name is its own. By then, the client has repeated its query.
const OWNERSHIP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long netavark gets to finish rewriting the configuration of aardvark-dns, which takes microseconds.
const REWRITE_TIME: Duration = Duration::from_millis(50);

/// The server's side of one Podman container.
pub(crate) struct Container {
    pub(crate) sandbox: Arc<Sandbox>,
    /// The way to aardvark-dns, which recognizes a container by the source address of its queries.
    relay: Arc<Relay>,
    /// The state of the servers as seen from this container, which has its own routes and firewall.
    health: Arc<Health>,
    reserved: Mutex<podman::ReservedNames>,
    /// The latest result of [`Self::chosen_servers`].
    chosen: Mutex<Option<Vec<IpAddr>>>,
}

/// One query, and where it came from.
struct Request {
    service: Arc<Service>,
    query: Arc<Query>,
    listener: Arc<DnsListener>,
    from: IpAddr,
    /// The ID by which aardvark-dns knows the container.
    podman_id: String,
    /// The bridges that the container may be on, in the order in which to try them.
    bridges: Vec<PodmanBridge>,
}

/// The result of asking aardvark-dns whether it has a name.
enum Ownership {
    /// The container is on none of the bridges.
    NoBridge,
    /// aardvark-dns did not respond, or failed.
    Unknown,
    /// aardvark-dns sent this response on this bridge.
    Known(PodmanBridge, Vec<u8>),
}

/// Decides how to respond to a query, including a lookup with multicast DNS. Returns `None` unless the query comes from
/// a container that may use aardvark-dns.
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

    let local = own().find(|local| !local.bridges.is_empty())?;
    let container = service.listeners.podman_container(sender.sandbox.as_ref()?)?;
    let mut bridges = local.bridges.clone();
    bridges.retain(|bridge| container.sandbox.may_be_neighbor(bridge.gateway));
    if bridges.is_empty() && !podman::is_bridge_name(query) {
        return None;
    }

    let request = Request {
        service: Arc::clone(service),
        query: Arc::clone(query),
        listener: Arc::clone(listener),
        from,
        podman_id: local.podman_id.clone(),
        bridges,
    };
    Some(Response::Pending(Box::pin(async move { container.resolve(&request).await })))
}

/// Selects the `--dns` servers of the Podman container that sent a query, if it has any, and returns their state.
///
/// They are asked from inside the container, because the host may have no route to them, and because a filter such as
/// Pi-hole has rules for each client. The host's own servers are the exception, because the container may have no route
/// to those, as to one on the host's VPN. A loopback address always means the container, and never the host.
pub(crate) fn chosen_plan(
    service: &Service,
    query: &Query,
    listener: &DnsListener,
    from: IpAddr,
) -> Option<(Plan, Arc<Health>)> {
    let table = service.table();
    let sender = service::sender(&table, listener, from)?;
    let local = table.siblings(sender).flat_map(|own| &own.local).find(|local| !local.chosen.is_empty())?;
    let mut chosen = local.chosen.clone();
    let container = sender.sandbox.as_ref().and_then(|sandbox| service.listeners.podman_container(sandbox));
    drop(table);

    let Some(container) = container else {
        chosen.retain(|server| !server.is_loopback());
        return Some((service.plan_with(&chosen, query, listener, from), Arc::default()));
    };

    let mut direct = service.host_servers(query);
    direct.retain(|server| !server.ip().is_loopback());
    let plan = service.plan_with(&chosen, query, listener, from).through(&container.relay, &direct);
    Some((plan, Arc::clone(&container.health)))
}

impl Container {
    pub(crate) fn new(sandbox: &Arc<Sandbox>, relay: &Arc<Relay>) -> Self {
        Self {
            sandbox: Arc::clone(sandbox),
            relay: Arc::clone(relay),
            health: Arc::default(),
            reserved: Mutex::default(),
            chosen: Mutex::new(Some(Vec::new())),
        }
    }

    /// Responds with a name on the container's bridges, or else with one of Trunkline's, or else with a public one.
    async fn resolve(&self, request: &Request) -> Option<Vec<u8>> {
        let Request { service, query, listener, from, .. } = request;
        let bridge = match self.ask(&request.bridges, &podman::bridge_query(query)?).await {
            Ownership::NoBridge => None,
            // Any name can be the alias of a container on the bridge, so every other response could be wrong. Without
            // one, the client asks again, as it would if it talked to aardvark-dns itself.
            Ownership::Unknown => return None,
            Ownership::Known(bridge, response) => {
                let answer = podman::bridge_answer(query, &response);
                if query.asks_for_addresses() {
                    self.reserved.lock().record(query, answer.is_some());
                }
                if let Some(answer) = answer {
                    return Some(service.answer(answer));
                }
                Some(bridge)
            }
        };
        if podman::is_bridge_name(query) || (bridge.is_some() && self.is_absent(request)) {
            return Some(service.answer(address_response(query, None)?));
        }

        let response = match bridge {
            Some(bridge) => self.respond_beyond(bridge, request).await,
            None => service.respond(query, listener, *from),
        };
        mdns::lookup::extend(service, query, listener, *from, response).wait().await
    }

    fn is_absent(&self, Request { service, query, listener, from, .. }: &Request) -> bool {
        let table = service.table();
        self.reserved.lock().is_absent(query, &table, service::client(&table, listener, *from))
    }

    /// Sends `question` to aardvark-dns, through the first of `bridges` that the container is on.
    async fn ask(&self, bridges: &[PodmanBridge], question: &[u8]) -> Ownership {
        for bridge in bridges {
            let server = SocketAddr::new(bridge.gateway, PORT);
            match timeout(OWNERSHIP_TIMEOUT, exchange::query_relay(&self.relay, server, question)).await {
                Ok(Ok(response)) if outcome(&response) != Outcome::Failure => {
                    return Ownership::Known(*bridge, response);
                }
                // The container's table rejects the queries to the bridges that it is not on.
                Ok(Err(_)) => {}
                Ok(Ok(_)) | Err(_) => return Ownership::Unknown,
            }
        }
        Ownership::NoBridge
    }

    /// Responds to a query for a name that no container on `bridge` has.
    ///
    /// If the user has chosen upstream servers for the container or its bridges, no other server gets the query.
    async fn respond_beyond(&self, bridge: PodmanBridge, request: &Request) -> Response {
        let Request { service, query, listener, from, .. } = request;
        let is_restricted = request.is_restricted();
        // aardvark-dns forwards nothing for an internal bridge, and knows nothing of network policies.
        let may_use_aardvark = !bridge.internal && !is_restricted;
        if podman::asks_for_address_on(query, &request.bridges) && (bridge.internal || !is_restricted) {
            return self.forward(request, self.through_aardvark(bridge, query), Overrides::default());
        }

        let overrides = match service.reply(query, listener, *from) {
            Reply::Forward(overrides) => overrides,
            // Trunkline forwards nothing for internal networks, but the bridge does. On a network's listener, another
            // container could have forged the query, so there the refusal stands and the resolver tries its next
            // server.
            Reply::Answer(answer)
                if may_use_aardvark && listener.sandbox.is_some() && outcome(&answer) == Outcome::Failure =>
            {
                return self.forward(request, self.through_aardvark(bridge, query), Overrides::default());
            }
            Reply::Answer(answer) => return Response::Ready(Some(service.answer(answer))),
            Reply::Drop => return Response::Ready(None),
        };

        let plan = match self.chosen_servers(&request.podman_id).await {
            Some(servers) if servers.is_empty() => return service.respond(query, listener, *from),
            // aardvark-dns respects the user's choice, even if this server could not find out what it is.
            _ if may_use_aardvark => self.through_aardvark(bridge, query),
            Some(servers) => service.plan_with(&servers, query, listener, *from),
            None => return service.respond(query, listener, *from),
        };
        self.forward(request, plan, overrides)
    }

    /// Returns the upstream servers that the user has chosen, or `None` if that is unknown.
    ///
    /// Whenever any container leaves a bridge, netavark empties its file and writes it again. A change therefore counts
    /// only if it lasts.
    async fn chosen_servers(&self, podman_id: &str) -> Option<Vec<IpAddr>> {
        let directory = self.sandbox.directory.as_ref()?;
        let servers = kernel::aardvark::chosen_servers(directory, podman_id);
        if servers == *self.chosen.lock() {
            return servers;
        }

        sleep(REWRITE_TIME).await;
        let servers = kernel::aardvark::chosen_servers(directory, podman_id);
        self.chosen.lock().clone_from(&servers);
        servers
    }

    fn through_aardvark(&self, bridge: PodmanBridge, query: &Query) -> Plan {
        let address = SocketAddr::new(bridge.gateway, PORT);
        let target = Target { address, tcp: query.is_tcp(), relay: Some(Arc::clone(&self.relay)) };
        Plan::new(vec![target], 1, &HostResolver::read())
    }

    fn forward(&self, request: &Request, plan: Plan, overrides: Overrides) -> Response {
        let service = Arc::clone(&request.service);
        let query = Arc::clone(&request.query);
        let health = Arc::clone(&self.health);
        Response::Pending(Box::pin(async move { service.forward(&plan, &health, &query, overrides).await }))
    }
}

impl Request {
    /// Returns whether a network policy chooses the servers to which the container's queries may be forwarded.
    fn is_restricted(&self) -> bool {
        let table = self.service.table();
        let Some(sender) = service::sender(&table, &self.listener, self.from) else { return false };
        table.siblings(sender).any(|endpoint| endpoint.upstreams().is_some())
    }
}
