//! Tests whether a resolver that responds also resolves public names.

use std::net::IpAddr;

use engine::Outcome;
use explain::Family;
use probe::path::liveness::DnsStatus;

use super::{LOOKUP_WAIT, Upstream, outage};
use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::sender::{SHORT_WAIT, Sender};

/// The role under which a server that has resolved a public name is remembered.
const PUBLIC_RESOLVER: &str = "public resolver";
/// The number of times that a lookup must fail, because a busy host can miss one deadline.
const ATTEMPTS: usize = 2;

/// Tests that `upstream`, which responds with `status` through the container's `servers`, reaches the internet now.
pub(super) fn try_name(
    container: &Container<'_>,
    servers: &[IpAddr],
    upstream: &Upstream<'_>,
    status: DnsStatus,
) -> Outcome {
    let sender = container.sender();
    let server = upstream.server;
    let has_passed = container.has_responded(PUBLIC_RESOLVER, server);
    // A host without a default route is offline on purpose.
    let is_expected = has_passed || status == DnsStatus::Public || Sender::Host.router(Family::of(server)).is_some();
    if is_expected && !resolves_uncached(sender, servers) {
        if upstream.sender.uncached_status(server, 2 * SHORT_WAIT) != DnsStatus::Answered {
            return outage::behind(server);
        }
        return container.inconclusive(&format!(
            "DNS server {server} resolves new public names, but the lookups of {0} fail; hint: run `trunkline explain \
             --dns {0} example.com`",
            sender.name()
        ));
    }
    if status < DnsStatus::Public {
        return Outcome::Skipped(format!("{server} responds, but did not resolve a public name"));
    }

    container.remember_response(PUBLIC_RESOLVER, server);
    // getaddrinfo(3) waits for both address families, even on a network without IPv6.
    if attempts(servers).all(|server| sender.loses_aaaa_query(server)) {
        return container.inconclusive(&format!(
            "DNS server {server} answers the A queries of {}, but not its AAAA queries, so most lookups stall; \
             hint: find the DNS server or firewall that drops them",
            sender.name()
        ));
    }
    Outcome::Passed
}

fn resolves_uncached(sender: Sender<'_>, servers: &[IpAddr]) -> bool {
    attempts(servers).any(|server| sender.uncached_status(server, LOOKUP_WAIT) == DnsStatus::Answered)
}

/// Returns the server for each attempt. Every server gets at least one.
fn attempts(servers: &[IpAddr]) -> impl Iterator<Item = IpAddr> {
    servers.iter().copied().cycle().take(servers.len().max(ATTEMPTS))
}
