//! The services of a host: the URL and state of each LAN container, and who can reach its ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use model::view::{EndpointView, NetworkView};
use model::web::PORT_LABEL;
use model::{EndpointId, HostId, PortProtocol, PublishedPorts, mdns};
use serde::{Deserialize, Serialize};

use crate::{report, urls};

/// A container on a LAN, whether or not it is running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopologyService"))]
pub struct Service {
    /// Container name.
    pub name: String,
    /// ID of its host. The host that serves the request sets it.
    pub host: Option<HostId>,
    /// ID of its endpoint. Null unless it is attached.
    pub endpoint: Option<EndpointId>,
    /// Whether it can be used.
    pub state: ServiceState,
    /// Its name on the LAN, such as `jellyfin.local`.
    pub lan_name: Option<String>,
    /// The URL of its web port, or else of a usual web port that it publishes or listens on.
    pub url: Option<String>,
    /// The address that it has, or that is kept for it.
    pub address: Option<IpAddr>,
    /// The ports that are open on its own addresses. Empty if its host has not reported them.
    pub open: Vec<OpenPorts>,
}

/// Whether a service can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// It is attached, and no problem is known.
    Running,
    /// It is waiting for its address, or its health check has not passed.
    NotReady,
    /// It has a web page, but no `.local` name, although its network announces them.
    Unnamed,
    /// Its container is not running.
    Stopped,
    /// Its container has ended with an error.
    Exited,
    /// Its container keeps exiting, and its runtime keeps starting it.
    Restarting,
    /// Its container is paused.
    Paused,
    /// Its health check fails.
    Unhealthy,
    /// Its host does not respond, or it is exposed and its runtime does not respond or has its socket off.
    Unknown,
    /// It is running, but it has lost its URL, or that did not open in the latest check.
    Warning,
    /// A finding names it.
    Problem,
}

/// The ports that one group of clients can reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OpenPorts {
    /// The clients.
    pub to: Audience,
    /// A human-readable list, such as `80, 53/udp`, `all` or `all but 5432`.
    pub ports: String,
}

/// A group of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Audience {
    /// Every device on the LAN.
    Lan,
    /// The clients that a network policy allows. The policy can close more ports.
    Policy,
    /// The internet, over IPv6, if the router lets it in.
    Internet,
    /// The other containers of its Compose project.
    Project,
}

impl Service {
    /// Returns the name by which all views show and sort it: that in its URL, or else that of its container.
    pub fn title(&self) -> &str {
        self.lan_name.as_ref().and_then(|name| name.strip_suffix(mdns::SUFFIX)).unwrap_or(&self.name)
    }

    /// Describes a container that has no endpoint.
    pub fn detached(name: String, state: ServiceState) -> Self {
        Self { name, host: None, endpoint: None, state, lan_name: None, url: None, address: None, open: Vec::new() }
    }

    /// Describes an endpoint of the LAN `network`. `listeners` are its container's listening TCP sockets.
    pub fn attached(network: &NetworkView, view: &EndpointView, listeners: &[SocketAddr]) -> Self {
        let endpoint = report::endpoint(view);
        let ports = reachable_ports(view, listeners);
        let mapped = served_urls(view, listeners).unwrap_or_else(|| urls::mapped(&endpoint, |_| true));
        let url =
            mapped.into_iter().next().or_else(|| ports.iter().find_map(|port| urls::of_listener(&endpoint, *port)));

        let state = if view.not_ready {
            ServiceState::NotReady
        } else if url.is_some() && network.settings.mdns && view.mdns_names.is_empty() {
            ServiceState::Unnamed
        } else {
            ServiceState::Running
        };
        Self {
            name: view.name.clone(),
            host: None,
            endpoint: Some(view.id.clone()),
            state,
            lan_name: view.mdns_names.first().cloned(),
            url,
            address: view.ips().next(),
            open: open_ports(view),
        }
    }
}

/// Returns the URLs of the mappings that lead to one of the `listeners`, or `None` if the container has none yet.
///
/// A web port stays if the user has named it, or if no other mapping is better. `check` then says what is wrong.
pub fn served_urls(view: &EndpointView, listeners: &[SocketAddr]) -> Option<Vec<String>> {
    let listening = reachable_ports(view, listeners);
    if listening.is_empty() {
        return None;
    }

    let endpoint = report::endpoint(view);
    let has_others = !urls::mapped(&endpoint, |port| listening.contains(&port)).is_empty();
    let is_named = view.has_web_port_option || view.labels.contains_key(PORT_LABEL);
    let kept = if is_named || !has_others { view.web_port.map(|web| web.port) } else { None };
    Some(urls::mapped(&endpoint, |port| listening.contains(&port) || kept == Some(port)))
}

fn reachable_ports(view: &EndpointView, listeners: &[SocketAddr]) -> BTreeSet<u16> {
    listeners.iter().filter(|listener| is_reachable(view, listener)).map(SocketAddr::port).collect()
}

fn is_reachable(view: &EndpointView, listener: &SocketAddr) -> bool {
    let is_on_lan = listener.ip().is_unspecified() || view.ips().any(|own| own == listener.ip());
    is_on_lan && view.exposed.is_none() && !view.is_private_tcp_port(listener.port())
}

/// Summarizes the rules of `plan::ports`.
fn open_ports(view: &EndpointView) -> Vec<OpenPorts> {
    let has_policy = view.policy.as_ref().is_some_and(|policy| policy.ingress);
    let lan = if has_policy { Audience::Policy } else { Audience::Lan };
    if view.exposed.is_some() {
        return vec![OpenPorts { to: lan, ports: list_mappings(&view.published) }];
    }

    let private = list(&view.private_ports);
    let others = if private.is_empty() { "all".to_owned() } else { format!("all but {private}") };
    let mut open = vec![OpenPorts { to: lan, ports: others.clone() }];
    if !has_policy && view.ips().any(is_public_ipv6) {
        let ports = view.internet_ports.as_deref().map_or(others, list_mappings);
        open.push(OpenPorts { to: Audience::Internet, ports });
    }
    open.push(OpenPorts { to: Audience::Project, ports: private });
    open.retain(|entry| !entry.ports.is_empty());
    open
}

/// Returns whether `address` is in 2000::/3, from which all global unicast addresses are allocated.
fn is_public_ipv6(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.segments()[0] & 0xe000 == 0x2000)
}

fn list_mappings(published: &[PublishedPorts]) -> String {
    list(&Vec::from_iter(published.iter().map(|ports| (ports.protocol, ports.host_ports()))))
}

fn list(ranges: &[(PortProtocol, RangeInclusive<u16>)]) -> String {
    let sorted: BTreeSet<_> =
        ranges.iter().map(|(protocol, ports)| (*protocol, *ports.start(), *ports.end())).collect();
    let mut distinct: Vec<(PortProtocol, u16, u16)> = Vec::new();
    for (protocol, first, last) in sorted {
        match distinct.last_mut() {
            Some((same, _, end)) if *same == protocol && first <= *end => *end = last.max(*end),
            _ => distinct.push((protocol, first, last)),
        }
    }

    let mut entries = Vec::new();
    for (protocol, first, last) in distinct {
        let numbers = if first == last { first.to_string() } else { format!("{first}-{last}") };
        entries.push(if protocol == PortProtocol::Tcp { numbers } else { format!("{numbers}/{protocol}") });
    }
    entries.join(", ")
}
