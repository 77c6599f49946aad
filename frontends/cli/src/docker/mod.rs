//! Manages Docker's networks and their containers, for `setup` and `network migrate`.
//!
//! Requests go to the socket that the daemon uses, because the `docker` command may point at another host.

mod container;

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use ::daemon::{DockerClient, DockerPermit, NetworkSummary};
use api::Method;
use model::{ErrorCode, Installation, Runtime};
use serde::Deserialize;
use serde_json::Value;

pub(crate) use self::container::{Container, EndpointConfig};
use crate::error::Error;

/// The time that Docker gets for a request. It looks for a missing plugin for 15 seconds.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The length of the IDs that Docker prints.
const SHORT_ID_LEN: usize = 12;

/// A running Docker Engine.
#[derive(Debug, Clone)]
pub(crate) struct Docker {
    pub(crate) client: Arc<DockerClient>,
    /// The major version, or 0 if it is not a number.
    pub(crate) version: u32,
    _permit: DockerPermit,
}

/// The reason why a socket does not lead to a running Docker.
pub(crate) enum Unavailable {
    /// Nothing listens on it.
    NotListening,
    /// Docker is stopped, but systemd holds its socket. A request would start it and its containers.
    OnDemand,
    /// The podman-docker package has linked it to Podman's socket.
    Podman,
    Unresponsive(io::Error),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    version: String,
    #[serde(default)]
    components: Vec<Component>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Component {
    name: String,
}

impl Docker {
    /// Connects to the Docker at `socket`, without starting it.
    pub(crate) fn open(socket: &Path) -> Result<Self, Unavailable> {
        let client = Arc::new(DockerClient::with_timeout(Runtime::Docker, socket.to_owned(), TIMEOUT));
        // Without systemd's socket, trying is harmless, and tells a stopped Docker from another program at that path.
        if !client.may_ask() && has_socket_unit() {
            return Err(Unavailable::OnDemand);
        }
        // A command that has begun must be able to finish or roll back, even if Docker restarts meanwhile.
        let permit = client.permit();

        let version: Version = match client.get("/version") {
            Ok(version) => version,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                return Err(Unavailable::NotListening);
            }
            Err(error) => return Err(Unavailable::Unresponsive(error)),
        };

        if version.components.iter().any(|component| component.name.starts_with("Podman")) {
            return Err(Unavailable::Podman);
        }
        let major = version.version.split('.').next().and_then(|major| major.parse().ok());
        Ok(Self { client, version: major.unwrap_or_default(), _permit: permit })
    }

    pub(crate) fn list_networks(&self) -> Result<Vec<NetworkSummary>, Error> {
        self.client.networks().map_err(failed("list Docker's networks"))
    }

    /// Returns the network called `name`, if there is one.
    pub(crate) fn network(&self, name: &str) -> Result<Option<NetworkSummary>, Error> {
        Ok(self.list_networks()?.into_iter().find(|network| network.name == name))
    }

    /// Creates the network `name`. `definition` is an object with the other fields of `POST /networks/create`.
    pub(crate) fn add_network(&self, name: &str, mut definition: Value) -> Result<(), Error> {
        definition["Name"] = name.into();
        definition["CheckDuplicate"] = true.into();
        match self.client.exchange(&Method::POST, "/networks/create", definition.to_string().as_bytes()) {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let message =
                    format!("failed to create Docker network {name}: {error}; hint: run `trunkline install --docker`");
                Err(Error::Setup { code: ErrorCode::RuntimeUnavailable, message })
            }
            Err(error) => Err(failed(&format!("create Docker network {name}"))(error)),
        }
    }

    pub(crate) fn remove_network(&self, name: &str) -> Result<(), Error> {
        let removed = self.client.exchange(&Method::DELETE, &format!("/networks/{name}"), &[]);
        removed.map(drop).map_err(failed(&format!("remove Docker network {name}")))
    }
}

/// Loads the daemon's configuration, which names Docker's socket.
pub(crate) fn daemon_config() -> Result<::daemon::Config, Error> {
    Ok(::daemon::Config::load(&::daemon::Flags::default(), None, |name| std::env::var(name).ok())?)
}

/// Returns whether `reference` is `id`, in full or as Docker abbreviates it.
pub(crate) fn is_id(reference: &str, id: &str) -> bool {
    reference.len() >= SHORT_ID_LEN && id.starts_with(reference)
}

/// Returns the instruction that starts Docker on this host, for a hint.
pub(crate) fn start_hint() -> &'static str {
    match Installation::detect(Path::exists) {
        Installation::Systemd => "run `systemctl start docker`",
        Installation::OpenRc => "run `rc-service docker start`",
        Installation::Plugin | Installation::Manual => "start Docker",
    }
}

/// Returns a function that describes the failure of a request, whose `operation` starts with a verb.
pub(crate) fn failed(operation: &str) -> impl FnOnce(io::Error) -> Error {
    move |error| {
        let message = format!("failed to {operation}: {error}");
        Error::Setup { code: ErrorCode::RuntimeUnavailable, message }
    }
}

fn has_socket_unit() -> bool {
    let arguments = ["is-active", "docker.socket"];
    let state = kernel::child::output(Command::new("systemctl").args(arguments), &[], kernel::child::TIMEOUT);
    state.is_ok_and(|state| state.stdout == b"active\n")
}
