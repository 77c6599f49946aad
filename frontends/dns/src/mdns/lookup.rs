//! Answers unicast queries for `LABEL.local` from multicast DNS, unless a unicast server has the name.

use std::hash::RandomState;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dns_core::mdns::{LocalQuestion, Resolution, Sender};
use dns_core::{Outcome, Query, address_response, outcome};
use model::dns::DnsListener;
use tokio::time::{Instant, sleep, timeout};

use crate::service::{self, Response, Service};

/// How long unicast servers have before the LAN is asked too.
const HEAD_START: Duration = Duration::from_millis(300);

/// The longest wait for the LAN. Forged probes can keep a container's own name pending forever.
const MAX_WAIT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A lookup on the LANs that one client can see.
struct Lookup {
    service: Arc<Service>,
    question: LocalQuestion,
    /// The networks, each with the client's addresses if it may ask their devices. Otherwise, it gets only the names
    /// of this host's containers, and causes no traffic.
    lans: Vec<(String, Option<Sender>)>,
}

/// Adds multicast DNS to `response`, which is what the client at `from` would get without it.
pub(crate) fn extend(
    service: &Arc<Service>,
    query: &Arc<Query>,
    listener: &DnsListener,
    from: IpAddr,
    response: Response,
) -> Response {
    let Some(question) = LocalQuestion::of(query) else { return response };
    let lookup = Lookup { service: Arc::clone(service), question, lans: visible_lans(service, listener, from) };
    if lookup.lans.is_empty() {
        return response;
    }

    match response {
        // The client's queries are never forwarded, so they must not reach the LAN either.
        Response::Ready(Some(refusal)) if outcome(&refusal) == Outcome::Failure => match lookup.held() {
            Some(addresses) => Response::Ready(answer(query, addresses)),
            None => Response::Ready(Some(refusal)),
        },
        Response::Ready(_) => response,
        Response::Pending(unicast) => Response::Pending(Box::pin(lookup.race(Arc::clone(query), unicast))),
    }
}

fn visible_lans(service: &Service, listener: &DnsListener, from: IpAddr) -> Vec<(String, Option<Sender>)> {
    if listener.namespace.is_none() {
        return service.mdns.listeners().into_iter().filter_map(|listener| Some((listener.network?, None))).collect();
    }

    let table = service.table();
    let Some(sender) = service::sender(&table, listener, from) else { return Vec::new() };
    let mut lans = Vec::new();
    for endpoint in table.siblings(sender).filter(|endpoint| endpoint.mdns.is_some()) {
        let client = if endpoint.upstreams().is_none() { Some(Sender::of(endpoint)) } else { None };
        lans.push((endpoint.network.clone(), client));
    }
    lans
}

fn answer(query: &Query, addresses: Vec<IpAddr>) -> Option<Vec<u8>> {
    Some(dns_core::shuffle(address_response(query, Some(addresses))?, &RandomState::new()))
}

impl Lookup {
    /// Returns the `unicast` response if it has the name, and otherwise what the LAN knows.
    async fn race(self, query: Arc<Query>, unicast: impl Future<Output = Option<Vec<u8>>>) -> Option<Vec<u8>> {
        let mut unicast = pin!(unicast);
        let response = match timeout(HEAD_START, &mut unicast).await {
            Ok(response) => response,
            // A device or container with the same name must not win just because the server is slow.
            Err(_) if self.is_unicast() => unicast.await,
            Err(_) => tokio::select! {
                response = &mut unicast => response,
                Resolution::Found(addresses) = self.resolve() => return answer(&query, addresses),
            },
        };

        let outcome = response.as_deref().map(outcome);
        match outcome {
            Some(Outcome::Answer | Outcome::Truncated) => {
                self.note_unicast();
                return response;
            }
            Some(Outcome::NoData) => return response,
            // Some servers deny a name that only lacks an IPv6 address.
            Some(Outcome::NxDomain) if !self.question.is_ipv6 => self.forget_unicast(),
            Some(Outcome::NxDomain | Outcome::Failure) | None => {}
        }

        match self.resolve().await {
            Resolution::Found(addresses) => answer(&query, addresses),
            // Many servers refuse `.local`, which would make the client retry.
            Resolution::Missing if outcome != Some(Outcome::NxDomain) && self.may_ask() => {
                address_response(&query, None)
            }
            _ => response,
        }
    }

    fn may_ask(&self) -> bool {
        self.lans.iter().any(|(_, client)| client.is_some())
    }

    fn held(&self) -> Option<Vec<IpAddr>> {
        let held = |network| self.service.mdns.with(network, |responder, _| responder.held(&self.question.label));
        self.lans.iter().find_map(|(network, _)| held(network)?)
    }

    fn note_unicast(&self) {
        for (network, _) in &self.lans {
            self.service.mdns.with(network, |responder, now| responder.note_unicast(&self.question.label, now));
        }
    }

    fn forget_unicast(&self) {
        for (network, _) in &self.lans {
            self.service.mdns.with(network, |responder, _| responder.forget_unicast(&self.question.label));
        }
    }

    fn is_unicast(&self) -> bool {
        let label = &self.question.label;
        self.lans.iter().any(|(network, _)| {
            self.service.mdns.with(network, |responder, now| responder.is_unicast(label, now)) == Some(true)
        })
    }

    async fn resolve(&self) -> Resolution {
        if let Some(addresses) = self.held() {
            return Resolution::Found(addresses);
        }

        let deadline = Instant::now() + MAX_WAIT;
        while Instant::now() < deadline {
            let resolution = self.poll();
            if resolution != Resolution::Pending {
                return resolution;
            }
            sleep(POLL_INTERVAL).await;
        }
        Resolution::Missing
    }

    /// Returns the first LAN's result that ends the lookup, or whether any LAN may still answer.
    fn poll(&self) -> Resolution {
        let mut result = Resolution::Missing;
        for (network, client) in &self.lans {
            let Some(client) = client else { continue };
            match self.service.mdns.with(network, |responder, now| responder.resolve(&self.question, client, now)) {
                Some(Resolution::Pending) => result = Resolution::Pending,
                Some(Resolution::Missing) | None => {}
                Some(last) => return last,
            }
        }
        result
    }
}
