//! Serves a Podman container, which may also be on one of Podman's own bridges, whose names only aardvark-dns knows.
//! The containers of CNI and `trunkline run` come here too, and are like one without flags or bridges.
//!
//! Podman lists aardvark-dns and this server in random order, and a resolver accepts the first NXDOMAIN. Both addresses
//! must therefore give the same answers. nftables redirects the queries for aardvark-dns to a listener in the
//! container, and this module answers them in the same way as those that arrive on a network's listener.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dns_core::upstream::{Chosen, PORT};
use dns_core::{Outcome, Overrides, Query, Reply, address_response, outcome, podman};
use model::dns::{DnsListener, PodmanBridge};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::relay::Relay;
use crate::sandbox::Sandbox;
use crate::service::{self, Response, Service};
use crate::{exchange, mdns, waiting};

/// How long aardvark-dns may take to say whether a name is its own. By then, the client has repeated its query.
const OWNERSHIP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long netavark gets to finish rewriting the configuration of aardvark-dns, which takes microseconds.
const REWRITE_TIME: Duration = Duration::from_millis(50);

/// The server's side of one Podman container.
pub(crate) struct Container {
    pub(crate) sandbox: Arc<Sandbox>,
    /// The way to aardvark-dns, which recognizes a container by the source address of its queries.
    relay: Arc<Relay>,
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
    /// aardvark-dns sent these responses on this bridge.
    Known(PodmanBridge, Vec<Vec<u8>>),
}

/// Decides how to respond to a query, including a lookup with multicast DNS.
pub(crate) fn respond(
    service: &Arc<Service>,
    query: &Arc<Query>,
    listener: &Arc<DnsListener>,
    from: IpAddr,
) -> Response {
    let Some(deadline) = waiting::deadline(service, query, listener, from) else {
        return respond_now(service, query, listener, from);
    };

    let service = Arc::clone(service);
    let query = Arc::clone(query);
    let listener = Arc::clone(listener);
    Response::Pending(Box::pin(async move {
        waiting::poll_until(deadline, || waiting::deadline(&service, &query, &listener, from).is_none()).await;
        respond(&service, &query, &listener, from).wait().await
    }))
}

fn respond_now(service: &Arc<Service>, query: &Arc<Query>, listener: &Arc<DnsListener>, from: IpAddr) -> Response {
    if let Some(response) = respond_with_bridges(service, query, listener, from) {
        return response;
    }
    let response = service.respond(query, listener, from, flags(service, listener, from));
    mdns::lookup::extend(service, query, listener, from, response)
}

/// Returns the client's `--dns` servers according to Podman's API.
fn flags(service: &Service, listener: &DnsListener, from: IpAddr) -> Chosen {
    let table = service.table();
    let mut own = service::own_endpoints(&table, listener, from).into_iter().flat_map(|own| &own.local);
    Chosen::Servers(own.find(|local| !local.chosen.is_empty()).map(|local| local.chosen.clone()).unwrap_or_default())
}

/// Returns `None` unless the query comes from a container that may use aardvark-dns.
fn respond_with_bridges(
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

impl Container {
    pub(crate) fn new(sandbox: &Arc<Sandbox>, relay: &Arc<Relay>) -> Self {
        Self {
            sandbox: Arc::clone(sandbox),
            relay: Arc::clone(relay),
            reserved: Mutex::default(),
            chosen: Mutex::new(Some(Vec::new())),
        }
    }

    /// Responds with a name on the container's bridges, or else with one of Trunkline's, or else with a public one.
    async fn resolve(&self, request: &Request) -> Option<Vec<u8>> {
        let Request { service, query, listener, from, .. } = request;
        let questions = {
            let table = service.table();
            podman::bridge_queries(query, &table, service::client(&table, listener, *from))?
        };
        let bridge = match self.ask(&request.bridges, &questions).await {
            Ownership::NoBridge => None,
            // Any name can be the alias of a container on the bridge, so every other response could be wrong. Without
            // one, the client asks again, as it would if it talked to aardvark-dns itself.
            Ownership::Unknown => return None,
            Ownership::Known(bridge, responses) => {
                let answer = podman::bridge_answer(query, &responses);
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
            None => service.respond(query, listener, *from, flags(service, listener, *from)),
        };
        mdns::lookup::extend(service, query, listener, *from, response).wait().await
    }

    fn is_absent(&self, Request { service, query, listener, from, .. }: &Request) -> bool {
        let table = service.table();
        self.reserved.lock().is_absent(query, &table, service::client(&table, listener, *from))
    }

    /// Sends `questions` to aardvark-dns, through the first of `bridges` that the container is on.
    async fn ask(&self, bridges: &[PodmanBridge], questions: &[Vec<u8>]) -> Ownership {
        'bridges: for bridge in bridges {
            let server = SocketAddr::new(bridge.gateway, PORT);
            let mut responses = Vec::new();
            for question in questions {
                match timeout(OWNERSHIP_TIMEOUT, exchange::query_relay(&self.relay, server, question)).await {
                    Ok(Ok(response)) if outcome(&response) != Outcome::Failure => responses.push(response),
                    // The container's table rejects the queries to the bridges that it is not on.
                    Ok(Err(_)) => continue 'bridges,
                    Ok(Ok(_)) | Err(_) => return Ownership::Unknown,
                }
            }
            return Ownership::Known(*bridge, responses);
        }
        Ownership::NoBridge
    }

    /// Responds to a query for a name that no container on `bridge` has.
    async fn respond_beyond(&self, bridge: PodmanBridge, request: &Request) -> Response {
        let Request { service, query, listener, from, .. } = request;
        let forward =
            |chosen, overrides| service.forward(service.plan(query, listener, *from, chosen), query, overrides);
        let aardvark = Chosen::Runtime(bridge.gateway);
        let is_restricted = request.is_restricted();
        // aardvark-dns forwards nothing for an internal bridge, and knows nothing of network policies.
        let may_use_aardvark = !bridge.internal && !is_restricted;
        if podman::asks_for_address_on(query, &request.bridges) && (bridge.internal || !is_restricted) {
            return forward(aardvark, Overrides::default());
        }

        let overrides = match service.reply(query, listener, *from) {
            Reply::Forward(overrides) => overrides,
            // Trunkline forwards nothing for internal networks, but the bridge does. On a network's listener, another
            // container could have forged the query, so there the refusal stands and the resolver tries its next
            // server.
            Reply::Answer(answer)
                if may_use_aardvark && listener.sandbox.is_some() && outcome(&answer) == Outcome::Failure =>
            {
                return forward(aardvark, Overrides::default());
            }
            Reply::Answer(answer) => return Response::Ready(Some(service.answer(answer))),
            Reply::Drop => return Response::Ready(None),
        };

        let chosen = match self.chosen_servers(&request.podman_id).await {
            // On a bridge, Podman takes a loopback address for the host's.
            Some(servers) if may_use_aardvark && servers.iter().any(IpAddr::is_loopback) => aardvark,
            Some(servers) => Chosen::OnBridge(servers),
            // aardvark-dns respects the user's choice, even if this server could not find out what it is.
            None if may_use_aardvark => aardvark,
            None => flags(service, listener, *from),
        };
        forward(chosen, overrides)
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
}

impl Request {
    /// Returns whether a network policy chooses the servers to which the container's queries may be forwarded.
    fn is_restricted(&self) -> bool {
        let table = self.service.table();
        let Some(sender) = service::sender(&table, &self.listener, self.from) else { return false };
        table.siblings(sender).any(|endpoint| endpoint.upstreams().is_some())
    }
}
