//! Tests that all DNS servers of a Podman container know the names on its networks.
//!
//! Podman lists the servers of a container's networks in random order. If they disagree, the container loses some of
//! its names after some of its starts.

use std::net::IpAddr;

use engine::Outcome;
use explain::Family;
use explain::observation::Route;
use model::view::Finding;
use model::{FindingCode, Resolver, Runtime, Subject};

use super::Test;
use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::context::RunContext;
use crate::diagnosis::doctor::sender::Sender;

/// The number of servers that the C library uses (resolv.conf(5)).
const MAX_SERVERS: usize = 3;

pub(super) const TEST: Test = Test::of_containers("bridge names", run);

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    if cx.endpoint(id).is_none_or(|(_, endpoint)| endpoint.runtime() != Some(Runtime::Podman)) {
        return Outcome::NotApplicable;
    }
    let Some(container) = Container::open(cx, TEST.name, FindingCode::DnsServersDisagree, id) else {
        return Outcome::NotApplicable;
    };
    let mut servers = container.resolver().servers;
    let foreign = describe_foreign_server(&container, &servers);
    servers.truncate(MAX_SERVERS);

    let mut added = cx.diagnosis().servers_added_in_podman(&container.network.name);
    added.retain(|(_, server)| servers.contains(server) && !container.is_forwarder(*server));
    if container.network.settings.dns
        && let Some((network, server)) = added.first()
    {
        return report(&container, model::dns::replaced_server_warning(network, *server));
    }

    if let Some(message) = describe_ignored_flag(&container, &servers).or(foreign) {
        return report(&container, message);
    }

    let added_by = |server: IpAddr| added.iter().find(|(_, other)| *other == server).map(|(network, _)| network);
    let is_from_this_network =
        |server: &IpAddr| container.endpoint.resolver.servers.contains(server) || added_by(*server).is_some();
    let (own, others): (Vec<IpAddr>, Vec<IpAddr>) = servers.into_iter().partition(is_from_this_network);

    // Podman gives each container its short ID as a name on every bridge.
    let Some(short_id) = container.endpoint.container.short_id() else { return Outcome::NotApplicable };
    let name = format!("{short_id}.{}", Resolver::PODMAN_DOMAIN);
    let sender = container.sender();
    let knows_name =
        |server: IpAddr| sender.resolves(server, &name, Family::Ipv4) || sender.resolves(server, &name, Family::Ipv6);
    if own.is_empty() || !others.iter().any(|server| knows_name(*server)) {
        return Outcome::NotApplicable;
    }

    // A second attempt rules out a lost packet.
    let Some(server) = own.into_iter().find(|server| !knows_name(*server) && !knows_name(*server)) else {
        return Outcome::Passed;
    };
    if container.has_stopped() {
        return Outcome::NotApplicable;
    }
    match added_by(server) {
        Some(network) => report(&container, model::dns::replaced_server_warning(network, server)),
        None => report(&container, describe(&container, server)),
    }
}

/// Describes a server that `servers` lists in addition to Trunkline's, and that is not on the host. Podman adds the
/// servers of `--dns` in this way if the container is also on a bridge without DNS, such as the default one.
fn describe_foreign_server(container: &Container<'_>, servers: &[IpAddr]) -> Option<String> {
    let Container { cx, network, endpoint, .. } = *container;
    let has_own_server = servers.iter().any(|server| endpoint.resolver.servers.contains(server));
    if !has_own_server || !network.settings.dns || network.internal || endpoint.container.rootless {
        return None;
    }

    let siblings = || cx.local_endpoints().filter(|other| other.namespace == endpoint.namespace);
    let server = servers.iter().copied().find(|server| {
        let is_from_trunkline = siblings().any(|sibling| sibling.resolver.servers.contains(server));
        !is_from_trunkline && Sender::Host.route(*server) != Some(Route::Local)
    })?;
    Some(format!(
        "the container has the DNS server {server} as well as Trunkline's, so it either lacks the names on network {} \
         or bypasses that server; hint: if you passed it with --dns, give the container only bridges that have DNS, as \
         `podman network create` makes them",
        network.name
    ))
}

/// Describes a container whose `servers` bypass its `--dns` flag. The daemon removes those from resolv.conf, but may
/// not write a file that belongs to a user namespace.
fn describe_ignored_flag(container: &Container<'_>, servers: &[IpAddr]) -> Option<String> {
    let Container { network, endpoint, .. } = *container;
    let chosen = endpoint.container.dns_servers.as_ref().filter(|chosen| !chosen.is_empty())?;
    let mut provided = endpoint.resolver.servers.iter().filter(|server| !container.is_forwarder(**server));
    let server = provided.find(|server| servers.contains(server) && !chosen.contains(server))?;

    let enable = format!("run `trunkline network update -o dns=true {}`, and restart the container", network.name);
    let fix = if endpoint.name_servers.is_empty() { &enable } else { "run it without a user namespace" };
    Some(format!("the container asks {server} instead of its --dns servers; hint: {fix}"))
}

fn report(container: &Container<'_>, message: String) -> Outcome {
    Outcome::Confirmed(
        Finding::new(FindingCode::DnsServersDisagree, Subject::Endpoint, &container.endpoint.name, message).into(),
    )
}

/// Says what the container loses because `server` does not know the names on its bridges, and what to do about it.
fn describe(container: &Container<'_>, server: IpAddr) -> String {
    let network = &container.network.name;
    if container.endpoint.container.rootless {
        return format!(
            "the container is rootless and also on a Podman bridge, so after some starts it cannot resolve the names \
             on network {network}, and after others those names hide the ones on its bridge; hint: put the containers \
             of the bridge into one pod on {network}, where they reach each other at localhost"
        );
    }

    let fix = if !container.network.settings.dns {
        format!("run `trunkline network update -o dns=true {network}`, and restart the container")
    } else if container.is_forwarder(server) {
        "keep Podman's network definitions in /etc/containers/networks, and restart the container".to_owned()
    } else {
        format!("keep the container off networks that have other DNS servers than {network}")
    };
    format!(
        "DNS server {server} does not know the names on the container's Podman bridge, so they fail whenever Podman \
         lists that server first; hint: {fix}"
    )
}
