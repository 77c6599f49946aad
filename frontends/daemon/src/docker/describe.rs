//! Describes the containers of Docker and Podman for `explain`, whether or not they are on a Trunkline network.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use explain::runtime::{Container, Health, NetworkMode, RunState, Selector};
use model::lookup::Lookup;
use model::{PortProtocol, Runtime, compose};

use crate::docker::client::Client;
use crate::docker::objects::{ContainerDetails, ContainerState, ContainerSummary};

/// The most containers in one answer.
const MAX_MATCHES: usize = 32;
/// The time after which a search inspects no more containers.
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// A container without its `space` and `addresses`, and the file of its network namespace if it is running.
pub(crate) type Described = (Container, Option<PathBuf>);

/// Returns the containers that `selector` matches, from the runtime that listens on `socket`.
pub(crate) fn find(runtime: Runtime, socket: &Path, selector: &Selector) -> io::Result<Vec<Described>> {
    let client = Client::new(socket.to_owned());
    if let Selector::Id(owner, id) = selector {
        return if *owner == runtime { Ok(vec![inspect(runtime, &client, id)?]) } else { Ok(Vec::new()) };
    }

    let all = true;
    let mut listed = client.containers(all)?;
    listed.retain(|summary| may_match(summary, selector));
    if let Selector::Name(name) = selector
        && listed.iter().any(|summary| summary.name() == Some(name))
    {
        listed.retain(|summary| summary.name() == Some(name));
    }
    listed.sort_by_key(|summary| summary.state != "running");

    let deadline = Instant::now() + TIME_LIMIT;
    let mut found = Vec::new();
    for summary in listed {
        match inspect(runtime, &client, &summary.id) {
            Ok(described) if has_port(&described.0, selector) => found.push(described),
            Err(error) if is_timeout(&error) && found.is_empty() => return Err(error),
            // The container may have been removed since the listing.
            _ => {}
        }
        if found.len() == MAX_MATCHES || Instant::now() > deadline {
            break;
        }
    }
    Ok(found)
}

/// Returns whether the runtime accepted a request, but did not respond.
pub(crate) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

/// Returns whether a listed container can match.
fn may_match(summary: &ContainerSummary, selector: &Selector) -> bool {
    match selector {
        Selector::Name(name) | Selector::Id(_, name) => {
            summary.name() == Some(name)
                || summary.labels.get(compose::SERVICE) == Some(name)
                || Lookup::new(name, None).is_id(&summary.id)
        }
        Selector::Address(address) => summary.network_settings.networks.values().any(|settings| {
            let known = [&settings.ipv4, &settings.ipv6, &settings.configured.ipv4, &settings.configured.ipv6];
            known.into_iter().any(|own| own.parse::<IpAddr>() == Ok(*address))
        }),
        Selector::Port(_, port) => {
            // The listing omits the ports of these containers. Inspecting all others too would use up the time limit.
            let networks = &summary.network_settings.networks;
            let omits_ports = summary.state != "running" || networks.is_empty() || networks.contains_key("host");
            (omits_ports && summary.ports.is_empty())
                || summary.ports.iter().any(|own| [own.private_port, own.public_port].contains(port))
        }
    }
}

fn has_port(container: &Container, selector: &Selector) -> bool {
    let Selector::Port(protocol, port) = *selector else { return true };
    container.exposed.contains(&(protocol, port))
        || container.target_of(protocol, port).or(container.published_as(protocol, port)).is_some()
}

/// Inspects the container with this name or ID, which can come from another host and becomes part of a URL.
fn inspect(runtime: Runtime, client: &Client, name: &str) -> io::Result<Described> {
    if !explain::remedy::is_plain(name) || name.contains('/') {
        return Err(io::ErrorKind::InvalidInput.into());
    }

    let details = client.container(name)?;
    let container = describe(runtime, &details);
    let is_running = container.state == RunState::Running;
    Ok((container, is_running.then(|| format!("/proc/{}/ns/net", details.state.pid).into())))
}

fn describe(runtime: Runtime, details: &ContainerDetails) -> Container {
    let networks = &details.network_settings.networks;
    let aliases = networks.values().flat_map(|settings| &settings.aliases).filter(|alias| !details.is_short_id(alias));
    Container {
        runtime,
        name: details.name.trim_start_matches('/').to_owned(),
        aliases: aliases.chain(details.config.labels.get(compose::SERVICE)).cloned().collect(),
        state: run_state(&details.state),
        health: match details.state.health.status.as_str() {
            "starting" => Some(Health::Starting),
            "healthy" => Some(Health::Healthy),
            "unhealthy" => Some(Health::Unhealthy),
            _ => None,
        },
        restarts: details.restart_count,
        space: None,
        addresses: Vec::new(),
        networks: networks.keys().cloned().collect(),
        mode: network_mode(runtime, &details.host_config.network_mode),
        exposed: details.config.exposed_ports.keys().filter_map(|port| parse_port(port)).collect(),
        published: details.current_ports(),
    }
}

fn run_state(state: &ContainerState) -> RunState {
    match state.status.as_str() {
        "running" | "paused" => RunState::Running,
        _ if !state.error.is_empty() => RunState::FailedToStart(state.error.clone()),
        _ if state.oom_killed => RunState::OutOfMemory,
        "created" => RunState::Created,
        "restarting" => RunState::Restarting(state.exit_code),
        _ => RunState::Exited(state.exit_code),
    }
}

fn network_mode(runtime: Runtime, mode: &str) -> NetworkMode {
    match mode {
        "host" => NetworkMode::Host,
        "none" | "" => NetworkMode::None,
        "default" | "bridge" if runtime == Runtime::Podman => NetworkMode::Network("podman".into()),
        "default" => NetworkMode::Network("bridge".into()),
        // This is `container:ID`, or Podman's `ns:PATH`.
        _ if mode.contains(':') => NetworkMode::Shared,
        _ => NetworkMode::Network(mode.to_owned()),
    }
}

/// Parses a port such as `80/tcp`.
pub(super) fn parse_port(text: &str) -> Option<(PortProtocol, u16)> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    Some((protocol.parse().ok()?, port.parse().ok()?))
}
