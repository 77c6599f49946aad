//! Tests the paths between a container and its host, the host's router, and containers on other hosts.

use std::net::IpAddr;

use explain::Family;
use explain::observation::Route;
use ipnet::IpNet;
use model::view::EndpointView;
use model::{Driver, PeersMode};
use policy::Direction;

use crate::check::coverage;
use crate::check::sample::Subject;
use crate::check::sender::{SHORT_WAIT, Sender};
use crate::check::trial::{Failure, Outcome, Promise, Trial};

const FORBIDDEN: &str = "a network policy forbids the probe";

/// Tests both directions for each address of the container, up to the first failure.
pub(super) fn try_host_access<'a>(subject: &'a Subject<'a>) -> Vec<Trial<'a>> {
    let mut trials = Vec::new();
    let endpoint = subject.endpoint;
    // A DHCPv6 address has no prefix of its own.
    let learned = endpoint.advertised.iter().filter_map(|own| IpNet::new(own.addr(), plan::ADVERTISED_PREFIX_LEN).ok());
    for own in endpoint.addresses.iter().copied().chain(learned) {
        let Some(&host) = subject.network.host_addresses.iter().find(|host| own.contains(*host)) else {
            if subject.network.settings.host_access && !endpoint.addresses.contains(&own) {
                let outcome = Outcome::Untested(format!("this host has no address in {}", own.trunc()));
                trials.push(Trial { subject, promise: Promise::HostAccess, outcome });
            }
            continue;
        };

        let paths = [(Direction::Ingress, Sender::Host, own.addr()), (Direction::Egress, subject.container(), host)];
        for (direction, sender, to) in paths {
            let outcome = if !explain::allows_ping(subject.inventory, subject.endpoint, direction, host) {
                Outcome::Untested(FORBIDDEN.into())
            } else if !uses_endpoint(subject, host) {
                Outcome::Untested("the container routes it through another interface".into())
            } else if direction == Direction::Ingress {
                try_path(sender, to, &subject.endpoint.name, Sender::reaches)
            } else {
                let container = own.addr();
                let link = plan::host_access_name(&subject.network.id);
                try_path(sender, to, "its host", move |sender, to| {
                    !is_diverted(to, container, &link) && sender.reaches(to)
                })
            };

            trials.push(Trial { subject, promise: Promise::HostAccess, outcome });
            if trials.iter().any(Trial::has_failed) {
                return trials;
            }
        }
    }
    trials
}

/// Returns whether a routing rule takes the host's replies to a container past the host-access interface `link`. A ping
/// can survive a detour that breaks connections.
fn is_diverted(host: IpAddr, container: IpAddr, link: &str) -> bool {
    let Some(Route::Via { link: index, table: Some(_), .. }) = Sender::Host.route_from(Some(host), container) else {
        return false;
    };
    Sender::Host.links().iter().any(|taken| taken.index == index && taken.name != link)
}

/// Tests that an overlay's container reaches the host's router, provided that the host does.
pub(super) fn try_egress<'a>(subject: &'a Subject<'a>, family: Family) -> Option<Trial<'a>> {
    let settings = &subject.network.settings;
    if !settings.driver.is_overlay() || settings.internal || !settings.via.is_empty() {
        return None;
    }
    if family == Family::Ipv6 && !subject.endpoint.ips().any(|own| own.is_ipv6()) {
        return None;
    }
    let router = Sender::Host.router(family)?;

    let uplink = subject.uplink_kind(family);
    let mut planned = subject.endpoint.egress.iter().flat_map(|egress| &egress.addresses);
    let lacks_route = uplink.is_none() && planned.any(|address| Family::of(address.addr()) == family);

    let outcome = if matches!(router, IpAddr::V6(address) if address.is_unicast_link_local()) {
        Outcome::Untested("the IPv6 router has a link-local address, which only the host can use".into())
    } else if uplink != Some("veth") && !lacks_route {
        Outcome::Untested("the container's default route does not use it".into())
    } else if !explain::allows_ping(subject.inventory, subject.endpoint, Direction::Egress, router) {
        Outcome::Untested(FORBIDDEN.into())
    } else if !Sender::Host.pings(router, SHORT_WAIT) {
        Outcome::Untested(format!("router {router} does not answer the host's pings"))
    } else {
        try_path(subject.container(), router, "the host's router", Sender::reaches)
    };
    Some(Trial { subject, promise: Promise::Egress, outcome })
}

/// Sends full-size packets to containers on other hosts in each address family, up to the first failure.
pub(super) fn try_peers<'a>(subject: &'a Subject<'a>) -> Vec<Trial<'a>> {
    let mut trials = Vec::new();
    let mut families = vec![Family::Ipv4, Family::Ipv6];
    families.retain(|family| subject.endpoint.ips().any(|own| Family::of(own) == *family));

    for peer in &subject.peers {
        for &family in &families {
            let outcome = if trials.iter().any(Trial::has_failed) {
                Outcome::Untested(coverage::OTHER_PROBLEM.into())
            } else {
                try_peer(subject, peer, family)
            };
            trials.push(Trial { subject, promise: Promise::Peer, outcome });
        }
    }
    trials
}

fn try_peer<'a>(subject: &Subject<'a>, peer: &EndpointView, family: Family) -> Outcome<'a> {
    if matches!(subject.network.settings.driver, Driver::Overlay { peers: PeersMode::Lazy, .. }) {
        return Outcome::Untested("a probe would add entries for lazy peers".into());
    }
    let Some((own, other)) = addresses_on_one_subnet(subject.endpoint, peer, family) else {
        return Outcome::Untested(format!("{} is on another subnet", peer.name));
    };
    if !explain::allows_ping(subject.inventory, subject.endpoint, Direction::Egress, other)
        || !explain::allows_ping(subject.inventory, peer, Direction::Ingress, own)
    {
        return Outcome::Untested(FORBIDDEN.into());
    }
    if !uses_endpoint(subject, other) {
        return Outcome::Untested("the container routes it through another interface".into());
    }
    try_path(subject.container(), other, &peer.name, Sender::pings_full_size)
}

fn addresses_on_one_subnet(endpoint: &EndpointView, peer: &EndpointView, family: Family) -> Option<(IpAddr, IpAddr)> {
    let mut addresses = endpoint.addresses.iter().filter(|own| Family::of(own.addr()) == family);
    addresses.find_map(|own| Some((own.addr(), peer.ips().find(|other| own.contains(other))?)))
}

fn uses_endpoint(subject: &Subject<'_>, to: IpAddr) -> bool {
    matches!(subject.container().route(to), Some(Route::Via { link, .. }) if link == subject.link)
}

pub(super) fn try_path<'a>(
    sender: Sender<'a>,
    to: IpAddr,
    name: &str,
    probe: impl Fn(Sender<'a>, IpAddr) -> bool + Send + Sync + 'a,
) -> Outcome<'a> {
    if probe(sender, to) {
        return Outcome::Passed;
    }

    let source = sender.name();
    let message = format!("{source} cannot reach {name} at {to}; hint: run `trunkline explain {source} {to}`");
    let retry = Box::new(move || probe(sender, to));
    Outcome::Failed(Failure { message, target: to, request: sender.request(to), retry })
}
