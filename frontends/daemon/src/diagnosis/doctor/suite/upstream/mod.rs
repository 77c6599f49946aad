//! Tests that a container's queries for public names reach a resolver, through the servers in its resolv.conf.

pub(super) mod outage;
mod public;
mod silence;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use engine::{Culprit, Fault, Outcome};
use explain::observation::Route;
use explain::query::ResolverConfig;
use explain::{Family, Request};
use model::view::{Finding, KeptFor};
use model::{FindingCode, Subject};
use probe::path::liveness::DnsStatus;

use super::Test;
use crate::diagnosis::doctor::confirm::{Failure, Probe};
use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::sender::{SHORT_WAIT, Sender, WAIT};

/// The number of servers that the C library uses (resolv.conf(5)).
const MAX_SERVERS: usize = 3;
/// A name that forwarders pass on, and that a resolver denies without asking another (RFC 6761 section 6.4).
const FOREIGN_NAME: &str = "trunkline.invalid.";
/// The server that rootless Podman adds before those of the host. It is not the user's choice, and not on the LAN.
const PASTA_FORWARDER: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The time for a lookup. Trunkline's server tries the next upstream server after two and a half seconds.
const LOOKUP_WAIT: Duration = Duration::from_secs(3);

pub(super) const TEST: Test = Test::of_containers("upstream DNS", run);

/// A server that resolves the container's public names, and its response to a direct query.
struct Upstream<'a> {
    server: IpAddr,
    sender: Sender<'a>,
    status: DnsStatus,
}

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(cx, TEST.name, FindingCode::DnsUpstreamUnreachable, id) else {
        return Outcome::NotApplicable;
    };
    if container.network.internal {
        return Outcome::NotApplicable;
    }

    let mut resolver = container.resolver();
    resolver.servers.retain(|server| *server != PASTA_FORWARDER);
    if let Some(server) = unroutable_choice(&container, &resolver) {
        let message = format!(
            "{} has no route to its DNS server {server}; hint: give its network a gateway, or choose another server",
            container.endpoint.name
        );
        return Outcome::Confirmed(container.finding(container.code, &message).into());
    }

    // In an outage, each probe takes seconds, and containers that use the same servers would only repeat the warning.
    let group = format!("{} {:?} {:?}", container.network.name, resolver.servers, resolver.forwarders);
    if cx.has_concluded(TEST.name, &group) {
        return Outcome::NotApplicable;
    }
    let outcome = probe(&container, &resolver);
    if matches!(&outcome, Outcome::Warning(warning) if warning.finding.object == Subject::Dns) {
        cx.conclude(TEST.name, &group);
    }
    outcome
}

/// Returns a server that was chosen for the container, if it has a route to none of them although the host has one.
fn unroutable_choice(container: &Container<'_>, resolver: &ResolverConfig) -> Option<IpAddr> {
    let chosen: Vec<IpAddr> = if resolver.has_own_forwarders {
        resolver.forwarders.iter().map(|(server, _)| *server).collect()
    } else {
        resolver.servers.clone()
    };
    let first = *chosen.first()?;

    let is_unroutable = chosen.iter().all(|server| container.sender().route(*server) == Some(Route::Missing));
    let is_own_choice = !container.is_forwarder(first) && !Sender::Host.resolver().servers.contains(&first);
    (is_unroutable && is_own_choice && Sender::Host.router(Family::of(first)).is_some()).then_some(first)
}

/// Describes the silence of `server` if that is the address of a stopped container.
pub(super) fn stopped_server(cx: &RunContext<'_>, server: IpAddr) -> Option<String> {
    let mut kept = cx.networks().iter().flat_map(|network| &network.kept_addresses);
    let name = kept.find(|kept| kept.address == server && kept.reason == KeptFor::Stopped)?.name.as_ref()?;
    Some(format!("upstream DNS server {server} is container {name}, which is not running; hint: start {name}"))
}

fn probe(container: &Container<'_>, resolver: &ResolverConfig) -> Outcome {
    let sender = container.sender();
    let mut servers: Vec<IpAddr> = resolver.servers.iter().copied().take(MAX_SERVERS).collect();
    servers
        .retain(|server| container.is_forwarder(*server) || matches!(sender.route(*server), Some(Route::Via { .. })));
    let Some(&first) = servers.first() else {
        return Outcome::NotApplicable;
    };

    // Ask the upstream servers first. A query through Trunkline's server would make it report one that no container
    // needs, and would wait for seconds.
    let is_forwarded = container.is_forwarder(first) || resolver.has_own_forwarders;
    let upstream = match find_upstream(container, resolver, if is_forwarded { None } else { Some(&servers) }) {
        Ok(upstream) => upstream,
        Err(silent) if silent.is_empty() => {
            let is_failing = || best_status(sender, &servers, DnsStatus::Refused, LOOKUP_WAIT) < DnsStatus::Refused;
            let has_router = Sender::Host.router(Family::Ipv4).is_some();
            let finding = outdated(container, resolver).filter(|_| has_router && is_failing());
            return finding.map_or_else(|| silence::of_host(&silent), |finding| Outcome::Confirmed(finding.into()));
        }
        Err(silent) => return silence::of_host(&silent),
    };

    let required = required_status(is_forwarded, upstream.status);
    let excuse = silence::excuse(container, &upstream);
    let status = best_status(sender, &servers, required, first_wait(upstream.status, excuse.is_some()));
    if status >= required {
        container.remember_response(TEST.name, upstream.server);
    }
    // A response does not end the excuse, because Trunkline's server itself rejects what a policy forbids.
    if status < DnsStatus::Public
        && let Some(reason) = excuse
    {
        return Outcome::Skipped(reason);
    }
    let is_rejected_upstream = matches!(upstream.status, DnsStatus::Failed | DnsStatus::Refused);
    if status >= required || (status == DnsStatus::Failed && is_rejected_upstream) {
        return public::try_name(container, &servers, &upstream, status);
    }

    if upstream.status >= DnsStatus::Answered
        && let Some(finding) = outdated(container, resolver)
        && best_status(sender, &servers, required, LOOKUP_WAIT) < required
    {
        return Outcome::Confirmed(finding.into());
    }
    if let Some(message) = stopped_server(container.cx, upstream.server) {
        return Outcome::Confirmed(Fault::of(
            Culprit::Machine(upstream.server),
            container.finding(container.code, &message),
        ));
    }

    if resolver.has_own_forwarders
        && let Some(message) = on_route_of_host(container, &upstream)
        && best_status(sender, &servers, required, LOOKUP_WAIT) < required
    {
        return Outcome::Confirmed(container.finding(container.code, &message).into());
    }

    let is_established = matches!(upstream.sender, Sender::Host) || container.has_responded(TEST.name, upstream.server);
    if matches!(upstream.status, DnsStatus::Silent | DnsStatus::Unreachable)
        && let Some(warning) = outage::explain(upstream.sender, upstream.server, is_established)
    {
        return warning;
    }

    // Trunkline's server may have been configured to ask another server, whose silence has a finding of its own.
    let is_cleared = is_forwarded && !resolver.has_own_forwarders && upstream.status >= DnsStatus::Answered;
    if is_cleared && !container.cx.diagnosis().unresponsive_upstreams().is_empty() {
        return Outcome::NotApplicable;
    }

    let service = format!("{}/udp", SocketAddr::new(upstream.server, plan::dns::PORT));
    let request = if !is_forwarded {
        sender.request(service)
    } else if upstream.status < DnsStatus::Failed {
        upstream.sender.request(service)
    } else {
        Request { dns: true, ..sender.request(FOREIGN_NAME) }
    };
    let message = format!(
        "upstream DNS server {} is not responding to the queries of {}; hint: check that it is running, is \
         reachable and allows that client, or replace it in /etc/resolv.conf or the DHCP server's settings",
        upstream.server,
        sender.name()
    );
    let retry = || best_status(sender, &servers, required, LOOKUP_WAIT) >= required;
    container.confirm(&Failure { probe: Probe::PublicLookup, message, target: upstream.server, request, retry: &retry })
}

/// Describes the silence of a `--dns` server that is on the host itself, or on another of its links, such as a VPN.
fn on_route_of_host(container: &Container<'_>, upstream: &Upstream<'_>) -> Option<String> {
    let Upstream { server, sender: sender @ Sender::Container(_), status } = *upstream else { return None };
    let is_elsewhere = match Sender::Host.route(server)? {
        Route::Local => !server.is_loopback() && !container.network.settings.host_access,
        Route::Via { link, .. } => {
            let is_default = matches!(Sender::Host.default_route(Family::of(server)),
                Some(Route::Via { link: uplink, .. }) if uplink == link);
            !is_default && matches!(sender.route(server), Some(Route::Via { gateway: Some(_), .. }))
        }
        _ => false,
    };
    if !is_elsewhere || status >= DnsStatus::Failed || container.network.settings.driver.is_overlay() {
        return None;
    }
    Some(format!(
        "{} cannot reach its DNS server {server}, because its queries do not take the host's route to it; hint: \
         choose a server that network {} reaches, or remove --dns",
        sender.name(),
        container.network.name
    ))
}

/// Describes a container for which Docker has chosen servers that the host does not use, as it does if it has none.
fn outdated(container: &Container<'_>, resolver: &ResolverConfig) -> Option<Finding> {
    let (problem, hint) = resolver.outdated_forwarders(&container.endpoint.name, &Sender::Host.resolver().servers)?;
    Some(container.finding(container.code, &model::join_hint(&problem, Some(&hint))))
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
/// uses a forwarder. If there is neither, fails with the silent servers that the host uses too.
fn find_upstream<'a>(
    container: &Container<'a>,
    resolver: &ResolverConfig,
    direct: Option<&[IpAddr]>,
) -> Result<Upstream<'a>, Vec<IpAddr>> {
    let of_host = Sender::Host.resolver().servers;
    let candidates = direct.map_or_else(|| forwarded_to(container, resolver, &of_host), <[IpAddr]>::to_vec);

    let mut silent = Vec::new();
    for server in candidates.into_iter().take(MAX_SERVERS) {
        // A container writes its own resolv.conf, so it must not choose where the host sends packets.
        let is_chosen = resolver.has_own_forwarders && resolver.forwarders.contains(&(server, false));
        let sender = if of_host.contains(&server) && !is_chosen { Sender::Host } else { container.sender() };
        let upstream = Upstream { server, sender, status: sender.dns_status(server, SHORT_WAIT) };
        if upstream.status >= DnsStatus::Failed {
            return Ok(upstream);
        }
        silent.push(upstream);
    }

    let inherited = silent.iter().map(|upstream| upstream.server).filter(|server| of_host.contains(server));
    let inherited: Vec<IpAddr> = inherited.collect();
    silent.into_iter().find(|upstream| should_respond(container, upstream)).ok_or(inherited)
}

/// Returns the servers that Trunkline's or Docker's server probably forwards to.
fn forwarded_to(container: &Container<'_>, resolver: &ResolverConfig, of_host: &[IpAddr]) -> Vec<IpAddr> {
    // Nobody has chosen a server that Docker took from the host, or in place of one, and that the host does not list.
    // Its address may even be the host's loopback, which means something else in the container.
    let mut of_docker: Vec<IpAddr> = resolver.forwarders.iter().map(|(server, _)| *server).collect();
    of_docker.retain(|server| resolver.has_own_forwarders || of_host.contains(server));
    of_docker.retain(|server| !container.is_forwarder(*server));
    if resolver.has_own_forwarders && !of_docker.is_empty() {
        return of_docker;
    }

    let leased = container.endpoint.lease.iter().flat_map(|lease| &lease.dns);
    let mut servers: Vec<IpAddr> = leased.map(|server| IpAddr::from(*server)).collect();
    servers.extend(if of_docker.is_empty() { of_host } else { &of_docker });
    servers.dedup();
    servers
}

/// Returns whether a server's silence is a fault. A host without internet access may list one that it never reaches.
fn should_respond(container: &Container<'_>, upstream: &Upstream<'_>) -> bool {
    let Upstream { server, sender, status } = *upstream;
    if status == DnsStatus::Blocked || container.has_responded(TEST.name, server) {
        return true;
    }

    // A server that the host does not use was chosen for the container, so it must work even if it never has.
    let is_chosen = matches!(sender, Sender::Container(_));
    let is_on_lan = matches!(sender.route(server), Some(Route::Via { gateway: None, .. }));
    (is_chosen || (status == DnsStatus::Silent && is_on_lan)) && Sender::Host.router(Family::of(server)).is_some()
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
