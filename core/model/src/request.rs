//! Requests from frontends to the engine. See also [`crate::NetworkSpec`].

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use jiff::SignedDuration;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    AddressRange, Container, EndpointOptions, EndpointRoute, NamespaceRoute, NetworkSpec, Owner, PublishedPorts,
    RouteSettings, Runtime,
};

/// Settings for a new endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct EndpointSpec {
    /// Network name or ID. Required unless the request path names the network.
    pub network: String,
    /// Endpoint name. Defaults to the sandbox name or a name derived from the ID.
    pub name: String,
    /// Static IPv4 address.
    pub ip: Option<String>,
    /// Static IPv6 address.
    pub ip6: Option<String>,
    /// Further static IP addresses, in either family.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secondary_ips: Vec<String>,
    /// Sets of address ranges. The endpoint gets an address from each set in which it has no static address. A family
    /// without a set gets one address from any subnet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub range_sets: Vec<Vec<AddressRange>>,
    /// Static MAC address.
    pub mac_address: Option<String>,
    /// Interface name inside the namespace.
    pub ifname: Option<String>,
    /// Container that owns the endpoint.
    pub owner: Option<Owner>,
    /// Whether Podman is restarting the container because it has exited, as its restart policy demands.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restart: bool,
    /// The systemd unit that is starting the container again because it has exited, as a Quadlet's does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarting_unit: Option<RestartingUnit>,
    /// Routes through the interface. Defaults to the network's routes.
    #[serde(deserialize_with = "deserialize_routes")]
    pub routes: Option<Vec<EndpointRoute>>,
    /// Routes in the namespace that are not bound to the interface.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespace_routes: Vec<NamespaceRoute>,
    /// Bandwidth limits, labels and the metric of the default route.
    pub options: EndpointOptions,
    /// Ports to publish: on the host for an overlay, and on the endpoint's own addresses for macvlan and ipvlan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<PublishedPorts>,
    /// Additional DNS names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// ID and names of the container, as reported by its runtime.
    #[serde(default, skip_serializing_if = "Container::is_empty")]
    pub container: Container,
}

/// A systemd unit that restarts its container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RestartingUnit {
    /// The unit's name, such as `shop.service`.
    pub name: String,
    /// The time that systemd waits before a restart, as it prints it, such as `1min 30s`.
    pub delay: String,
}

impl RestartingUnit {
    /// Parses the delay. Returns `None` if it is a day or more.
    pub fn parsed_delay(&self) -> Option<Duration> {
        let delay = if self.delay == "0" { SignedDuration::ZERO } else { self.delay.parse().ok()? };
        Duration::try_from(delay).ok().filter(|delay| *delay < Duration::from_hours(24))
    }
}

impl EndpointSpec {
    /// Requests static addresses. The first one of each family that has none yet becomes the primary address.
    pub fn add_static_addresses(&mut self, addresses: impl IntoIterator<Item = IpAddr>) {
        for address in addresses {
            let primary = if address.is_ipv4() { &mut self.ip } else { &mut self.ip6 };
            if primary.is_none() {
                *primary = Some(address.to_string());
            } else {
                self.secondary_ips.push(address.to_string());
            }
        }
    }

    /// Requests one address from each of `sets`. Omits a family's only set, which is the default.
    pub fn set_range_sets(&mut self, sets: &[Vec<AddressRange>]) {
        let family = |set: &Vec<AddressRange>| set.first().map(|range| range.first().is_ipv6());

        self.range_sets.clear();
        for set in sets {
            let sets_in_family = sets.iter().filter(|other| family(other) == family(set)).count();
            if sets_in_family > 1 {
                self.range_sets.push(set.clone());
            }
        }
    }
}

/// Deserializes the routes in a request, rejecting unknown fields.
///
/// `EndpointRoute` itself must accept unknown fields because a newer version may have written a stored record.
fn deserialize_routes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<EndpointRoute>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        destination: IpNet,
        gateway: Option<IpAddr>,
        metric: Option<u32>,
        #[serde(default)]
        settings: RouteSettings,
    }

    let Some(given) = Option::<Vec<Given>>::deserialize(deserializer)? else { return Ok(None) };
    let mut routes = Vec::with_capacity(given.len());
    for Given { destination, gateway, metric, settings } in given {
        routes.push(EndpointRoute { destination, gateway, metric, settings });
    }
    Ok(Some(routes))
}

/// The network namespace that a request applies to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Target {
    /// Name or ID of a `trunkline run` sandbox.
    Sandbox(String),
    /// ID of a process in the namespace.
    Pid(u32),
    /// Path of the namespace, such as `/run/netns/web`.
    Path(PathBuf),
    /// Owner of an existing endpoint in the namespace.
    Owner(Owner),
}

/// A request to attach a network namespace to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ConnectRequest {
    /// Namespace to attach.
    pub target: Target,
    /// Endpoint settings.
    #[serde(default)]
    pub endpoint: EndpointSpec,
    /// Definition of the network named in the path. A missing network is created; an existing one must match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub define: Option<NetworkSpec>,
}

/// A request to check that a network matches the kernel's state and can accept new endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct CheckRequest {
    /// Namespace whose endpoint is also checked.
    pub target: Option<Target>,
    /// Expected definition of the network. If the network does not exist, checks that it can be created.
    pub define: Option<NetworkSpec>,
}

/// A request to detach a container runtime's stale endpoints from one network on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CollectRequest {
    /// The container runtime.
    pub runtime: Runtime,
    /// The owners that still exist. All other endpoints of the runtime are detached.
    pub keep: Vec<Owner>,
}

/// A request to detach a network namespace from a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct DisconnectRequest {
    /// Namespace to detach. `sandbox` also accepts an endpoint name or ID.
    pub target: Target,
    /// ID of the `podman network reload` process that is about to attach the container again. If that process ends
    /// without having done so, `check` reports the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload_pid: Option<u32>,
}

impl From<Target> for DisconnectRequest {
    fn from(target: Target) -> Self {
        Self { target, reload_pid: None }
    }
}

/// A request to change the endpoints of a container on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EndpointUpdate {
    /// Whether the container can serve clients. DNS prefers the ready containers among those that share a name.
    pub ready: bool,
}

/// A request to register a process as a sandbox and attach it to networks. The process must already be in a new network
/// namespace. If any attachment fails, the whole request is rolled back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct SandboxRequest {
    /// Sandbox name. Generated if empty.
    pub name: String,
    /// ID of the process in the new namespace.
    pub pid: u32,
    /// Endpoints to create, in interface order.
    pub endpoints: Vec<EndpointSpec>,
    /// Command and arguments.
    pub command: Vec<String>,
    /// Path of the log file of a detached sandbox. Only root can set it.
    pub log: Option<PathBuf>,
    /// Whether to remove the sandbox when the command exits.
    pub remove: bool,
}

/// A notification that a sandbox's command has exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ExitReport {
    /// Exit code, or 128 + N if the command was killed by signal N.
    pub code: i32,
}
