//! What Docker and Podman know about their containers, whether or not these are on a Trunkline network.

use std::net::IpAddr;

use model::{PortProtocol, PublishedPorts, Runtime};
use serde::{Deserialize, Serialize};

use crate::observation::Space;
use crate::remedy::is_plain;

/// The containers that a query asks for, in any state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selector {
    /// Those with this name, Compose service or abbreviated ID.
    Name(String),
    /// Those that a user may expect at `LABEL.local`, by any of their names or by their project.
    Label(String),
    /// Those that were created to share the network of the container with this name.
    Sidecars(String),
    /// Those that run a service of this Compose project.
    Project(String),
    /// The one with this ID or name.
    Id(Runtime, String),
    /// Those that have this address, or are configured to get it.
    Address(IpAddr),
    /// Those that expose or publish this port.
    Port(PortProtocol, u16),
}

/// The reason why the containers of a runtime are unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Silence {
    /// It accepted the request, but did not respond in time.
    Slow(Runtime),
    /// Nothing serves its API socket. Its containers can run without that.
    SocketOff(Runtime),
}

impl Silence {
    /// Returns the runtime that is silent.
    pub fn runtime(self) -> Runtime {
        let (Self::Slow(runtime) | Self::SocketOff(runtime)) = self;
        runtime
    }

    /// Describes the silence as a clause, which starts with the runtime's name.
    pub fn problem(self) -> String {
        let product = self.runtime().product_name();
        match self {
            Self::Slow(_) => format!("{product} does not respond, so its containers are unknown"),
            Self::SocketOff(_) => format!("{product}'s API socket is off, so its containers are unknown"),
        }
    }

    /// Returns the problem and its hint as one message.
    pub fn message(self) -> String {
        model::join_hint(&self.problem(), Some(&self.hint()))
    }

    /// Returns the next step, in lowercase. It is never a restart, which would stop the containers of a busy Docker.
    pub fn hint(self) -> String {
        match self {
            Self::Slow(runtime) => format!("try again when `{runtime} ps` responds, because it may only be busy"),
            Self::SocketOff(Runtime::Podman) => "check that podman.socket is not masked or stopped".to_owned(),
            Self::SocketOff(runtime) => format!("start {}", runtime.product_name()),
        }
    }
}

/// A container as its runtime describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// The runtime.
    pub runtime: Runtime,
    /// The container's name.
    pub name: String,
    /// Its Compose service and network aliases.
    pub aliases: Vec<String>,
    /// Its Compose project.
    pub project: Option<String>,
    /// Whether it is running, and why not.
    pub state: RunState,
    /// The result of its health check, if it has one.
    pub health: Option<Health>,
    /// How often the runtime has restarted it after it exited.
    pub restarts: u32,
    /// Its network namespace, while it is running.
    pub space: Option<Space>,
    /// The addresses in that namespace, except loopback and link-local ones.
    pub addresses: Vec<IpAddr>,
    /// The runtime's networks that it is connected to.
    pub networks: Vec<String>,
    /// Its addresses on these networks, each with the network's name.
    #[serde(default)]
    pub network_addresses: Vec<(String, IpAddr)>,
    /// Whether all of its networks are internal. It is set only for a Docker container that is selected by its ID.
    #[serde(default)]
    pub is_internal: bool,
    /// The network that it was created with. The runtime remembers this even after a disconnect.
    pub mode: NetworkMode,
    /// The ports that it or its image exposes.
    pub exposed: Vec<(PortProtocol, u16)>,
    /// The ports that it publishes, or is configured to.
    pub published: Vec<PublishedPorts>,
}

/// The state of a container's processes. A paused container counts as running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunState {
    /// It is running.
    Running,
    /// It has never been started.
    Created,
    /// The last start failed with this error.
    FailedToStart(String),
    /// It exited with this code.
    Exited(i32),
    /// The kernel killed it because it ran out of memory.
    OutOfMemory,
    /// It exited with this code, and the runtime is waiting to restart it.
    Restarting(i32),
}

/// The result of a container's health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// The check has not passed yet.
    Starting,
    /// The check passes.
    Healthy,
    /// The check fails.
    Unhealthy,
}

/// The value of `--network` with which a container was created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkMode {
    /// It joined this network.
    Network(String),
    /// It shares the namespace of another container.
    Shared,
    /// It shares the namespace of a removed container. This command recreates it, if it is a Compose service.
    Orphaned(Option<String>),
    /// It shares the host's namespace.
    Host,
    /// It has no network on purpose.
    None,
}

impl Container {
    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.name == name || self.aliases.iter().any(|alias| alias == name)
    }

    /// Returns the container's port to which the host's `port` is forwarded.
    pub fn target_of(&self, protocol: PortProtocol, port: u16) -> Option<u16> {
        let ports =
            self.published.iter().find(|ports| ports.protocol == protocol && ports.host_ports().contains(&port))?;
        Some(ports.endpoint.saturating_add(port - ports.host))
    }

    /// Returns the host's port that is forwarded to the container's `port`.
    pub fn published_as(&self, protocol: PortProtocol, port: u16) -> Option<u16> {
        self.published.iter().filter(|ports| ports.protocol == protocol).find_map(|ports| {
            let offset = port.checked_sub(ports.endpoint)?;
            (offset < ports.count).then_some(ports.host.saturating_add(offset))
        })
    }

    /// Returns the networks on which the runtime resolves names, which its default bridge does not.
    pub(crate) fn networks_with_names(&self) -> impl Iterator<Item = &String> {
        self.networks.iter().filter(|name| !matches!(name.as_str(), "bridge" | "podman" | "host" | "none"))
    }

    /// Returns whether the names are safe in a command. They can come from another host.
    pub(crate) fn has_plain_names(&self) -> bool {
        let first = if let NetworkMode::Network(name) = &self.mode { Some(name) } else { None };
        let addressed = self.network_addresses.iter().map(|(network, _)| network);
        self.networks.iter().chain(addressed).chain(first).chain([&self.name]).all(|name| is_plain(name))
    }
}
