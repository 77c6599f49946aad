//! Holds a Podman container's first queries back until Podman has described it, which it does only after the start.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use dns_core::{Outcome, Query, Reply, outcome, podman};
use model::EndpointId;
use model::dns::{Awaited, DnsListener};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::service::{self, Service};

/// How long a container waits for Podman in total. Resolvers give up or ask again after five seconds.
const MAX_WAIT: Duration = Duration::from_secs(3);

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The time at which each container began to wait, by its first endpoint. All of its queries share the deadline.
#[derive(Default)]
pub(crate) struct FirstQueries(Mutex<BTreeMap<EndpointId, Instant>>);

/// Returns the time until which a query may still have to wait, or `None` if it can be answered now.
pub(crate) fn deadline(service: &Service, query: &Query, listener: &DnsListener, from: IpAddr) -> Option<Instant> {
    let table = service.table();
    let namespace = service::sender(&table, listener, from)?.sandbox.as_ref()?;
    let own = || table.inside(namespace).flat_map(|endpoint| &endpoint.local);
    let mut awaited = own().map(|local| local.awaited).min()?;
    // The daemon may open the socket for the chosen servers a moment after it has learned of them.
    if own().any(|local| !local.chosen.is_empty()) && service.listeners.inside(namespace).is_none() {
        awaited = Awaited::Flags;
    }

    let client = service::client(&table, listener, from);
    // A policy refuses the public names of a container whose labels are unknown.
    let is_public = || match dns_core::reply(&table, &service.domain, query, client) {
        Reply::Forward(_) => true,
        Reply::Answer(answer) => outcome(&answer) == Outcome::Failure,
        Reply::Drop => false,
    };
    match awaited {
        Awaited::Flags | Awaited::ProjectNames if podman::depends_on_project(query, &table, client) => {}
        Awaited::Flags if is_public() => {}
        _ => return None,
    }

    let now = Instant::now();
    let mut first_queries = service.first_queries.0.lock();
    first_queries.retain(|id, _| table.contains(id));
    let deadline = *first_queries.entry(table.inside(namespace).next()?.id.clone()).or_insert(now) + MAX_WAIT;
    (now < deadline).then_some(deadline)
}

/// Waits for `condition`. The interval grows, so that many waiting queries do not keep the server busy.
pub(crate) async fn poll_until(deadline: Instant, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while Instant::now() < deadline && !condition() {
        sleep(MIN_POLL_INTERVAL.max(started.elapsed() / 4)).await;
    }
}
