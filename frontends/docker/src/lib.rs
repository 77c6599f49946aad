//! Docker's remote network and IPAM driver protocols (`drivers/remote` and `ipams/remote` in libnetwork).
//!
//! To create a network, Docker requests an address space, a pool, a gateway and then the network. To attach a
//! container, it requests an address, an endpoint and then a join.
//!
//! Handlers must be idempotent, because the relay repeats a call if the daemon dies with it. They call Docker only
//! through [`Lookup`], because Docker holds locks while it waits for the response. [`call`] is the entry point.

#![forbid(unsafe_code)]

mod address_space;
mod endpoint;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod ipam;
mod method;
mod naming;
mod network;
mod session;
mod wire;

use std::str::FromStr;

use ::engine::{BoundNetwork, Engine};
pub use error::Error;
pub use method::{Method, error_body};
use model::{Container, DriverKind, Name, PublishedPorts};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
pub use session::Session;

/// The media type of plugin requests and responses.
pub const CONTENT_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

/// A Docker plugin. Each has its own socket, and Docker identifies it by the socket's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Plugin {
    /// A network driver.
    Network(DriverKind),
    /// The IPAM driver.
    Ipam,
}

impl Plugin {
    /// All plugins that the daemon serves.
    pub const ALL: [Self; 4] = [
        Self::Network(DriverKind::Macvlan),
        Self::Network(DriverKind::Ipvlan),
        Self::Network(DriverKind::Overlay),
        Self::Ipam,
    ];

    /// Returns the name used with `docker network create --driver` or `--ipam-driver`.
    pub fn name(self) -> String {
        match self {
            Self::Network(kind) => format!("trunkline-{kind}"),
            Self::Ipam => "trunkline".into(),
        }
    }
}

/// Finds out what plugin requests omit: the names of containers and networks.
///
/// The methods are called while Docker waits for a response, so they must give up quickly and cannot fail.
pub trait Lookup {
    /// Returns whether Docker's API is listening, so that names can be found at all.
    fn is_available(&self) -> bool;

    /// Returns Docker's name of `network`, or `None` if it is unknown.
    fn network_name(&self, network: &BoundNetwork) -> Option<Name>;

    /// Reports that Docker has loaded the plugin, which it does while it boots or on first use.
    fn plugin_activated(&self);

    /// Removes the networks that an earlier Docker process died creating, before this one tries them again.
    fn discard_unfinished_networks(&self);

    /// Reports that a container could not be attached, so that it may stay stopped.
    fn attach_failed(&self);

    /// Reports that the container `name` has an endpoint on one of `networks`, and is about to join it.
    fn joining(&self, name: &Name, networks: &[BoundNetwork]);

    /// Returns whether the stopped container `name` is probably waiting to be started after one of `starting`.
    fn is_queued(&self, name: &Name, starting: &[Container]) -> bool;

    /// Reports that Docker is creating a network, whose name can be read afterward.
    fn network_created(&self);

    /// Returns the containers that Docker may be connecting to one of `networks`, or none if that is unknown.
    ///
    /// `decides_address` is set if the result selects a previous address, which is worth a longer wait.
    fn starting_containers(&self, networks: &[BoundNetwork], decides_address: bool) -> Vec<Container>;

    /// Returns the configuration of the container `name` on one of `networks`. Works while Docker boots.
    fn configuration(&self, name: &Name, networks: &[BoundNetwork]) -> Option<Configuration>;

    /// Returns the port mappings of the container `name`, or none if they are unknown. Works while Docker boots.
    fn published_ports(&self, name: &Name) -> Vec<PublishedPorts>;

    /// Returns whether the container `name` must keep its default route on a bridge. Works while Docker boots.
    fn needs_bridge(&self, name: &Name) -> bool;

    /// Records the name of an endpoint's container if it is still unknown, and its labels if policies need them.
    fn name_endpoint(&self, network: &str, endpoint: &str);
}

/// What the user configured for a container, which Docker otherwise reveals only after requesting its addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The container's ID and names.
    pub container: Container,
    /// The MAC address on the network, or an empty string.
    pub mac: String,
    /// The driver options on the network.
    pub options: Map<String, Value>,
}

/// The response to a plugin request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// A JSON body that contains either the result or an error.
    Body(Vec<u8>),
    /// The plugin does not implement the method.
    Unknown,
}

/// Handles a call to a plugin method, such as `/NetworkDriver.Join`. Without `lookup`, containers are anonymous.
pub fn call(
    engine: &Engine,
    session: &Session,
    lookup: Option<&dyn Lookup>,
    plugin: Plugin,
    method: &str,
    body: &[u8],
) -> Response {
    match Method::of(plugin, method) {
        Method::Constant(body) => return response(&body),
        Method::Notification(body) if method == "/Plugin.Activate" => {
            activate(engine, lookup, plugin);
            return response(&body);
        }
        _ => {}
    }

    let outcome = match (plugin, method.split_once('.')) {
        (Plugin::Network(kind), Some(("/NetworkDriver", method))) => {
            network::call(engine, session, lookup, kind, method, body)
        }
        (Plugin::Ipam, Some(("/IpamDriver", method))) => ipam::call(engine, session, lookup, method, body),
        _ => Ok(Response::Unknown),
    };
    if matches!(outcome, Ok(Response::Unknown)) {
        return Response::Unknown;
    }

    tracing::debug!(plugin = plugin.name(), method, body = %String::from_utf8_lossy(body), ok = outcome.is_ok());
    match outcome {
        Ok(response) => response,
        Err(error) => report_failure(lookup, plugin, method, &error),
    }
}

fn activate(engine: &Engine, lookup: Option<&dyn Lookup>, plugin: Plugin) {
    if let Some(lookup) = lookup {
        lookup.plugin_activated();
    }
    match plugin {
        Plugin::Network(kind) => engine.runtimes().runtime_started(Some(kind)),
        Plugin::Ipam => engine.runtimes().runtime_started(None),
    }
    if let Some(lookup) = lookup {
        lookup.discard_unfinished_networks();
    }
}

/// Records a failed request and builds its response.
fn report_failure(lookup: Option<&dyn Lookup>, plugin: Plugin, method: &str, error: &Error) -> Response {
    let message = error.to_string();
    let logged = error.code().annotate(&message).replace(char::is_control, " ");
    tracing::warn!(plugin = plugin.name(), method, error = logged, "Docker request failed");
    if matches!(method, "/IpamDriver.RequestAddress" | "/NetworkDriver.CreateEndpoint" | "/NetworkDriver.Join")
        && let Some(lookup) = lookup
    {
        lookup.attach_failed();
    }

    response(&error_body(plugin, error.code(), &message))
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Err(Error::NoBody);
    }
    serde_json::from_slice(body).map_err(|error| Error::Body { reason: error.to_string() })
}

fn parsed<T: FromStr>(field: &'static str, text: &str, expected: &'static str) -> Result<T, Error> {
    text.parse().map_err(|_| Error::Value { field, value: text.into(), expected })
}

fn response<T: Serialize>(value: &T) -> Response {
    // Responses are structs and string-keyed maps, so serialization cannot fail.
    Response::Body(serde_json::to_vec(value).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_distinguishes_empty_body_from_empty_object() {
        assert!(matches!(read::<wire::Reference>(b""), Err(Error::NoBody)));
        assert!(read::<wire::Reference>(b"{}").is_ok());
    }
}
