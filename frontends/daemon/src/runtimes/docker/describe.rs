//! Describes the containers of Docker and Podman for `explain`, whether or not they are on a Trunkline network.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use explain::runtime::{Container, Health, NetworkMode, RunState, Selector};
use model::compose::Member;
use model::lookup::Lookup;
use model::{PortProtocol, Runtime, mdns, web};

use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::objects::{ContainerDetails, ContainerState, ContainerSummary};
use crate::runtimes::docker::status::ContainerStatus;

/// The most containers in one answer.
const MAX_MATCHES: usize = 32;
/// The time after which a search inspects no more containers.
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// A container without its `space` and `addresses`, and the file of its network namespace if it is running.
pub(crate) type Described = (Container, Option<PathBuf>);

/// Returns the containers that `selector` matches, from the runtime that listens on `socket`.
pub(crate) fn find(runtime: Runtime, socket: &Path, selector: &Selector) -> io::Result<Vec<Described>> {
    let client = Client::new(runtime, socket.to_owned());
    if let Selector::Id(_, id) = selector {
        let (mut container, path) = described(&client, runtime, &inspect(&client, id)?);
        // Podman would inspect all containers to list its networks.
        container.is_internal = runtime == Runtime::Docker && are_internal(&client, &container.networks);
        return Ok(vec![(container, path)]);
    }

    let all = true;
    let mut listed = client.containers(all)?;
    let ids: Vec<String> = listed.iter().map(|summary| summary.id.clone()).collect();
    let owner = match selector {
        Selector::Sidecars(name) => Some(inspect(&client, name)?),
        _ => None,
    };
    listed.retain(|summary| may_match(runtime, summary, selector));
    if let Selector::Name(name) = selector
        && listed.iter().any(|summary| summary.name() == Some(name))
    {
        listed.retain(|summary| summary.name() == Some(name));
    }
    listed.sort_by_key(|summary| (!is_likely(summary, selector), summary.state != ContainerStatus::Running));

    let deadline = Instant::now() + TIME_LIMIT;
    let mut found = Vec::new();
    for summary in listed {
        match inspect(&client, &summary.id) {
            Ok(details) if owner.as_ref().is_some_and(|owner| !is_sidecar(&details, owner, &ids)) => {}
            Ok(details) if is_match(runtime, &details, selector) => found.push(described(&client, runtime, &details)),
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

/// Returns whether `names` has a network, and all of them are internal.
fn are_internal(client: &Client, names: &[String]) -> bool {
    let networks = client.networks().unwrap_or_default();
    !names.is_empty() && names.iter().all(|name| networks.iter().any(|it| it.name == *name && it.internal))
}

/// Returns whether the runtime accepted a request, but did not respond.
pub(crate) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

/// Returns whether a listed container can match.
fn may_match(runtime: Runtime, summary: &ContainerSummary, selector: &Selector) -> bool {
    match selector {
        Selector::Name(name) | Selector::Id(_, name) => {
            summary.name() == Some(name)
                || Member::of(&summary.labels).served().is_some_and(|(_, service)| service == name)
                || Lookup::new(name, None).is_id(&summary.id)
        }
        // The listing has neither hostnames nor aliases.
        Selector::Label(_) => !Member::of(&summary.labels).is_job(),
        Selector::Project(project) => Member::of(&summary.labels).served().is_some_and(|(own, _)| own == project),
        // Podman lists a sidecar with the networks of their owner.
        Selector::Sidecars(_) => runtime == Runtime::Podman || summary.network_settings.networks.is_empty(),
        Selector::Address(address) => summary.network_settings.networks.values().any(|settings| {
            let known = [&settings.ipv4, &settings.ipv6, &settings.configured.ipv4, &settings.configured.ipv6];
            known.into_iter().any(|own| own.parse::<IpAddr>() == Ok(*address))
        }),
        Selector::Port(_, port) => {
            // The listing omits the ports of these containers. Inspecting all others too would use up the time limit.
            let networks = &summary.network_settings.networks;
            let omits_ports =
                summary.state != ContainerStatus::Running || networks.is_empty() || networks.contains_key("host");
            (omits_ports && summary.ports.is_empty())
                || summary.ports.iter().any(|own| [own.private_port, own.public_port].contains(port))
        }
    }
}

/// Returns whether to inspect a container before the time limit can be reached.
fn is_likely(summary: &ContainerSummary, selector: &Selector) -> bool {
    let Selector::Label(label) = selector else { return true };
    summary.name().is_some_and(|name| name.contains(label)) || summary.labels.values().any(|value| value == label)
}

fn is_match(runtime: Runtime, details: &ContainerDetails, selector: &Selector) -> bool {
    let container = describe(runtime, details);
    match *selector {
        Selector::Port(protocol, port) => {
            container.exposed.contains(&(protocol, port))
                || container.target_of(protocol, port).or(container.published_as(protocol, port)).is_some()
        }
        Selector::Label(ref label) => {
            let hostname = if details.has_borrowed_hostname() { None } else { Some(&details.config.hostname) };
            let names = container.aliases.iter().chain([&container.name]).chain(&container.project).chain(hostname);
            names
                .chain(details.config.labels.get(web::NAME_LABEL))
                .any(|name| mdns::label_of(name).as_ref() == Some(label))
        }
        _ => true,
    }
}

/// Returns whether a container shares the network of `owner`, or of one in its project that is no longer among `ids`.
fn is_sidecar(details: &ContainerDetails, owner: &ContainerDetails, ids: &[String]) -> bool {
    let Some(shared) = details.host_config.network_mode.strip_prefix("container:") else { return false };
    let project = Member::of(&details.config.labels).project;
    let is_same_project = project.is_some() && project == Member::of(&owner.config.labels).project;
    shared == owner.id
        || shared == owner.name.trim_start_matches('/')
        || (is_same_project && ids.iter().all(|id| id != shared))
}

/// Inspects the container with this name or ID, which can come from another host and becomes part of a URL.
fn inspect(client: &Client, name: &str) -> io::Result<ContainerDetails> {
    if !explain::remedy::is_plain(name) || name.contains('/') {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    client.container(name)
}

fn described(client: &Client, runtime: Runtime, details: &ContainerDetails) -> Described {
    let mut container = describe(runtime, details);
    if let Some(owner) = details.host_config.network_mode.strip_prefix("container:")
        && inspect(client, owner).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    {
        container.mode = NetworkMode::Orphaned(super::recreate::command(runtime, &details.config.labels));
    }

    let is_running = container.state == RunState::Running;
    (container, is_running.then(|| format!("/proc/{}/ns/net", details.state.pid).into()))
}

fn describe(runtime: Runtime, details: &ContainerDetails) -> Container {
    let networks = &details.network_settings.networks;
    let member = Member::of(&details.config.labels);
    let mut aliases: Vec<String> = networks.values().flat_map(|settings| settings.aliases.clone()).collect();
    aliases.retain(|alias| !details.is_short_id(alias) && !member.is_hook());
    aliases.extend(member.served().map(|(_, service)| service.to_owned()));

    Container {
        runtime,
        name: details.name.trim_start_matches('/').to_owned(),
        aliases,
        project: member.project.map(str::to_owned),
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
        network_addresses: network_addresses(details),
        is_internal: false,
        mode: network_mode(runtime, &details.host_config.network_mode),
        exposed: details.config.exposed_ports.keys().filter_map(|port| parse_port(port)).collect(),
        published: details.current_ports(),
    }
}

fn network_addresses(details: &ContainerDetails) -> Vec<(String, IpAddr)> {
    let mut all = Vec::new();
    for (network, settings) in &details.network_settings.networks {
        for address in [&settings.ipv4, &settings.ipv6].into_iter().filter_map(|text| text.parse().ok()) {
            all.push((network.clone(), address));
        }
    }
    all
}

fn run_state(state: &ContainerState) -> RunState {
    match state.status {
        status if status.is_running() => RunState::Running,
        _ if !state.error.is_empty() => RunState::FailedToStart(state.error.clone()),
        _ if state.oom_killed => RunState::OutOfMemory,
        ContainerStatus::Created => RunState::Created,
        ContainerStatus::Restarting => RunState::Restarting(state.exit_code),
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
