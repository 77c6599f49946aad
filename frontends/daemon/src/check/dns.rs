//! Tests name resolution through the servers in a container's own resolv.conf.

mod public;
mod silence;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use explain::observation::Route;
use explain::query::ResolverConfig;
use explain::{Family, Request};
use model::dns::{DOCKER_RESOLVER, LAN_IPV4, LAN_IPV6};
use model::view::EndpointView;
use path_probe::liveness::DnsStatus;

use crate::check::sample::Subject;
use crate::check::sender::{SHORT_WAIT, Sender, WAIT};
use crate::check::trial::{Failure, Outcome, Promise, Trial};

/// The number of servers that the C library uses (resolv.conf(5)).
const MAX_SERVERS: usize = 3;
/// The length of the longest label (RFC 1035 section 2.3.4).
const MAX_LABEL_BYTES: usize = 63;
/// A name that forwarders pass on, and that a resolver denies without asking another (RFC 6761 section 6.4).
const FOREIGN_NAME: &str = "trunkline.invalid.";
/// The time for a lookup. Trunkline's server tries the next upstream server after two and a half seconds.
const LOOKUP_WAIT: Duration = Duration::from_secs(4);

/// A server that resolves the container's public names, and its response to a direct query.
struct Upstream<'a> {
    server: IpAddr,
    sender: Sender<'a>,
    status: DnsStatus,
}

/// Looks up the container's own name, if its network provides names.
pub(super) fn try_own_name<'a>(subject: &'a Subject<'a>, resolver: &ResolverConfig) -> Option<Trial<'a>> {
    if !subject.network.settings.dns {
        return None;
    }
    Some(Trial { subject, promise: Promise::Name, outcome: look_up_own_name(subject, resolver) })
}

fn look_up_own_name<'a>(subject: &Subject<'a>, resolver: &ResolverConfig) -> Outcome<'a> {
    let Some(&server) = resolver.servers.iter().find(|server| is_forwarder(subject, **server)) else {
        return Outcome::Untested("the container does not use Trunkline's DNS server".into());
    };
    let Some(name) = own_name(subject.endpoint) else {
        return Outcome::Untested("the container has no DNS name".into());
    };

    let container = subject.container();
    let family = subject.endpoint.ips().next().map_or(Family::Ipv4, Family::of);
    if container.resolves(server, name, family) {
        return Outcome::Passed;
    }

    let source = container.name();
    let hint = format!("run `trunkline explain --dns {source} {name}`");
    Outcome::Failed(Failure {
        message: format!("{source} cannot resolve its own name through {server}; hint: {hint}"),
        target: server,
        // The final dot bypasses the hosts file, in which runtimes list the container's own name.
        request: Request { dns: true, ..container.request(format!("{name}.")) },
        retry: Box::new(move || container.resolves(server, name, family)),
    })
}

fn own_name(endpoint: &EndpointView) -> Option<&str> {
    if endpoint.identity_unknown {
        return None;
    }

    let name = endpoint.name.rsplit('/').next()?;
    let is_registered = endpoint.owner.is_none() || endpoint.aliases.iter().any(|alias| alias == name);
    (is_registered && name.len() <= MAX_LABEL_BYTES && !name.contains('.')).then_some(name)
}

/// Returns whether `server` is Trunkline's or Docker's.
fn is_forwarder(subject: &Subject<'_>, server: IpAddr) -> bool {
    server == DOCKER_RESOLVER.ip()
        || server == LAN_IPV4
        || server == LAN_IPV6
        || subject.inventory.networks.iter().any(|network| network.name_servers.contains(&server))
}

/// Tests that the container's queries for public names reach a resolver. The resolver needs no internet access.
pub(super) fn try_upstream<'a>(subject: &'a Subject<'a>, resolver: &ResolverConfig) -> Outcome<'a> {
    let container = subject.container();
    let mut servers: Vec<IpAddr> = resolver.servers.iter().copied().take(MAX_SERVERS).collect();
    servers
        .retain(|server| is_forwarder(subject, *server) || matches!(container.route(*server), Some(Route::Via { .. })));
    let Some(&first) = servers.first() else {
        return Outcome::Untested("the container has no DNS server on its networks".into());
    };

    // Ask the upstream servers first. A query through Trunkline's server would make it report one that no container
    // needs, and would wait for seconds.
    let is_forwarded = is_forwarder(subject, first);
    let Some(upstream) = find_upstream(subject, resolver, if is_forwarded { None } else { Some(&servers) }) else {
        return Outcome::Untested("no configured DNS server responds, but the LAN may have none".into());
    };

    let required = required_status(is_forwarded, upstream.status);
    let excuse = silence::excuse(subject, &upstream);
    let status = best_status(container, &servers, required, first_wait(upstream.status, excuse.is_some()));
    if status >= required {
        subject.remember_response(Promise::Upstream.name(), upstream.server);
    }
    // A response does not end the excuse, because Trunkline's server itself rejects what a policy forbids.
    if status < DnsStatus::Public
        && let Some(reason) = excuse
    {
        return Outcome::Untested(reason);
    }
    let is_rejected_upstream = matches!(upstream.status, DnsStatus::Failed | DnsStatus::Refused);
    if status >= required || (status == DnsStatus::Failed && is_rejected_upstream) {
        return public::try_name(subject, &servers, &upstream, status);
    }

    let service = format!("{}/udp", SocketAddr::new(upstream.server, plan::dns::PORT));
    let request = if !is_forwarded {
        container.request(service)
    } else if upstream.status < DnsStatus::Failed {
        upstream.sender.request(service)
    } else {
        Request { dns: true, ..container.request(FOREIGN_NAME) }
    };
    let message = format!(
        "upstream DNS server {} is not responding to the queries of {}; hint: check that it is running, is \
         reachable and allows that client, or replace it in /etc/resolv.conf or the DHCP server's settings",
        upstream.server,
        container.name()
    );
    let retry = Box::new(move || best_status(container, &servers, required, LOOKUP_WAIT) >= required);
    Outcome::Failed(Failure { message, target: upstream.server, request, retry })
}

/// Returns the time for the first query, which is short if silence is likely. The one before a finding gets full time.
fn first_wait(upstream: DnsStatus, is_excused: bool) -> Duration {
    if is_excused {
        2 * SHORT_WAIT
    } else if upstream < DnsStatus::Failed {
        WAIT
    } else {
        LOOKUP_WAIT
    }
}

/// Returns the worst response that passes, given the upstream server's response to a direct query.
fn required_status(is_forwarded: bool, upstream: DnsStatus) -> DnsStatus {
    if is_forwarded {
        // A forwarder can turn its upstream server's refusal into a failure.
        DnsStatus::Refused
    } else if upstream >= DnsStatus::Answered {
        // A resolver's access list may have the host's subnet, but not the container's.
        DnsStatus::Answered
    } else {
        DnsStatus::Failed
    }
}

/// Queries `servers` in order until one gives the `required` response.
fn best_status(sender: Sender<'_>, servers: &[IpAddr], required: DnsStatus, wait: Duration) -> DnsStatus {
    let mut best = DnsStatus::Unreachable;
    for server in servers {
        best = best.max(sender.dns_status(*server, wait / servers.len() as u32));
        if best >= required {
            break;
        }
    }
    best
}

/// Returns an upstream server that responds, or else one that should. `direct` are the container's servers, unless it
/// uses a forwarder.
fn find_upstream<'a>(
    subject: &Subject<'a>,
    resolver: &ResolverConfig,
    direct: Option<&[IpAddr]>,
) -> Option<Upstream<'a>> {
    let of_host = Sender::Host.resolver().servers;
    let candidates = direct.map_or_else(|| forwarded_to(subject, resolver, &of_host), <[IpAddr]>::to_vec);

    let mut silent = Vec::new();
    for server in candidates.into_iter().take(MAX_SERVERS) {
        // A container writes its own resolv.conf, so it must not choose where the host sends packets.
        let sender = if of_host.contains(&server) { Sender::Host } else { subject.container() };
        let upstream = Upstream { server, sender, status: sender.dns_status(server, SHORT_WAIT) };
        if upstream.status >= DnsStatus::Failed {
            return Some(upstream);
        }
        silent.push(upstream);
    }
    silent.into_iter().find(|upstream| should_respond(subject, upstream))
}

/// Returns the servers that Trunkline's or Docker's server probably forwards to.
fn forwarded_to(subject: &Subject<'_>, resolver: &ResolverConfig, of_host: &[IpAddr]) -> Vec<IpAddr> {
    let leased = subject.endpoint.lease.iter().flat_map(|lease| &lease.dns);
    let mut servers: Vec<IpAddr> = leased.map(|server| IpAddr::from(*server)).collect();

    let mut of_docker: Vec<IpAddr> = resolver.forwarders.iter().map(|(server, _)| *server).collect();
    of_docker.retain(|server| !is_forwarder(subject, *server));
    servers.extend(if of_docker.is_empty() { of_host } else { &of_docker });
    servers.dedup();
    servers
}

/// Returns whether a server's silence is a fault. A host without internet access may list one that it never reaches.
fn should_respond(subject: &Subject<'_>, upstream: &Upstream<'_>) -> bool {
    let Upstream { server, sender, status } = *upstream;
    if status == DnsStatus::Blocked || subject.has_responded(Promise::Upstream.name(), server) {
        return true;
    }

    let is_on_lan = matches!(sender.route(server), Some(Route::Via { gateway: None, .. }));
    status == DnsStatus::Silent && is_on_lan && Sender::Host.router(Family::of(server)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_is_a_fault_only_if_the_host_gets_an_answer() {
        for of_host in [DnsStatus::Answered, DnsStatus::Public] {
            assert_eq!(required_status(false, of_host), DnsStatus::Answered);
        }
        assert!(DnsStatus::Refused >= required_status(false, DnsStatus::Refused));
    }
}
