//! The requests and responses of the API for `trunkline expose`.

use std::net::IpAddr;

use model::web::UrlSettings;
use model::{Forward, Runtime};
use serde::{Deserialize, Serialize};

/// A request to change which services are exposed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ExposeRequest {
    /// Containers, services or projects. `PROJECT/SERVICE` and `PROJECT/` are never ambiguous.
    pub targets: Vec<String>,
    /// Whether to select all services with a web port, including later ones, instead of `targets`.
    pub all: bool,
    /// Whether to stop exposing the selected services.
    pub undo: bool,
    /// Corrections for the URL of the only target. Without one, a name and a port expose that port of the host.
    pub url: UrlSettings,
    /// The network for all exposed services of the host. Defaults to the previous one, or `lan`.
    pub network: Option<String>,
    /// Whether to only describe the result.
    pub dry_run: bool,
}

/// The containers of a host, and whether they are exposed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ExposeReport {
    /// Name of the network.
    pub network: String,
    /// Whether later services are exposed too.
    pub all: bool,
    /// The containers, sorted by name. The response to a request has only those that it concerns.
    pub services: Vec<ExposedService>,
    /// The number of running containers that publish no port.
    pub unpublished: usize,
    /// The arguments of `trunkline expose --undo` that remove what the request has added, and nothing else.
    pub undo: Vec<String>,
    /// The chosen services and projects that have no container at present.
    pub absent: Vec<String>,
    /// The URLs that running services were given, and no longer have.
    pub lost: Vec<LostUrl>,
    /// The reasons that the list may be incomplete, or that a URL in it may not open.
    pub warnings: Vec<String>,
}

/// A URL that a running service was given, and no longer has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LostUrl {
    /// Container name.
    pub container: String,
    /// The name in the URL, such as `jellyfin.local`.
    pub name: String,
    /// The lost URL and the cause.
    pub problem: String,
    /// The instruction that restores the URL.
    pub fix: String,
    /// The command that accepts the change instead.
    pub accept_command: String,
}

impl LostUrl {
    /// Returns the problem, with both ways to resolve it as its hint.
    pub fn message(&self) -> String {
        let Self { problem, fix, accept_command, .. } = self;
        format!("{problem}; hint: to restore it, {fix}; to accept the change, run `{accept_command}`")
    }
}

/// A container or a port of the host, and the URL that it has or would get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ExposedService {
    /// Container name, or the name of the port.
    pub container: String,
    /// Container runtime. Null for a port of the host.
    pub runtime: Option<Runtime>,
    /// Whether it is exposed.
    pub state: ExposeState,
    /// Its name on the LAN, such as `jellyfin.local`.
    pub name: Option<String>,
    /// The name that it would have if that had not been taken.
    pub taken_name: Option<String>,
    /// The other machine that has `taken_name`, such as `container films on nas` or `the device at 192.168.1.7`.
    pub taken_by: Option<String>,
    /// How to free `taken_name`, if another host of the cluster holds it for a service that is not running.
    pub held_name: Option<HeldName>,
    /// Its URL, if it has a web port.
    pub url: Option<String>,
    /// The container's port to which the URL leads.
    pub port: Option<u16>,
    /// The ports that its address accepts.
    pub forwards: Vec<Forward>,
    /// Whether it would take an address that it has not had before.
    pub is_new: bool,
    /// Its address on the LAN, once it has one.
    pub address: Option<IpAddr>,
    /// The container whose network it shares, such as a VPN client.
    pub behind: Option<String>,
    /// The reason that it was skipped, has failed or did not get the name that it asked for.
    pub reason: Option<String>,
}

/// A name that another host of the cluster holds for a service that is not running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeldName {
    /// The name, such as `jellyfin.local`.
    pub name: String,
    /// Name of that host.
    pub host: String,
    /// Name of the service's latest container there.
    pub container: String,
    /// Whether that container was removed, and not only stopped.
    pub is_removed: bool,
    /// The command that frees the name, on that host.
    pub undo_command: String,
}

impl HeldName {
    /// Says what the name is held for.
    pub fn problem(&self) -> String {
        let Self { name, host, container, is_removed, .. } = self;
        let state = if *is_removed { "removed" } else { "stopped" };
        format!("{name} is held for the {state} container {container} on {host}")
    }
}

/// Whether a container is exposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ExposeState {
    /// It has an address on the LAN.
    Exposed,
    /// Its endpoint is being added, changed or removed.
    Pending,
    /// Its URL will open when it starts.
    Stopped,
    /// Its container was removed, and its address is waiting for the next one.
    Removed,
    /// It should be exposed, but is not.
    Failed,
    /// It was not chosen.
    Available,
    /// It publishes ports or uses the host's network, but is left out.
    Skipped,
    /// It has nothing to expose, or is neither running nor chosen.
    Ignored,
}
