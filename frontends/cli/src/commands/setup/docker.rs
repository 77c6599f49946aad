//! Manages Docker's network through the socket that the daemon uses. The `docker` command may point at another host.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use ::daemon::{DockerClient, NetworkSummary};
use api::Method;
use ipnet::IpNet;
use model::view::NetworkView;
use model::{ErrorCode, Installation};
use serde::Deserialize;
use serde_json::{Value, json};

use super::runtime::{self, Presence, Runtime, RuntimeNetwork};
use super::{image, service};
use crate::error::Error;

/// The time that Docker gets for a request. It looks for a missing plugin for 15 seconds.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The first version that accepts a static address on a network without a subnet.
const ANY_ADDRESS_VERSION: u32 = 29;
/// The length of the IDs that Docker prints.
const SHORT_ID_LEN: usize = 12;
/// The fields of an endpoint that the user configures. The others describe its last run.
const CONFIGURED_FIELDS: [&str; 6] = ["IPAMConfig", "Links", "Aliases", "MacAddress", "DriverOpts", "GwPriority"];

/// A running Docker Engine.
#[derive(Debug, Clone)]
pub(super) struct Docker {
    client: Arc<DockerClient>,
    needs_subnet: bool,
}

/// A stopped container that cannot start, because Docker looks for its network by an ID that no longer exists.
pub(super) struct Stranded {
    id: String,
    pub(super) name: String,
    /// The names of its removed networks. A prune also takes those of its Compose project.
    networks: Vec<String>,
    /// Whether its network mode is the ID of one of them, as older versions of Compose set it.
    is_bound_by_id: bool,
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
    /// Looks for Docker. Fails if the daemon's configuration, which names the socket, is invalid.
    pub(super) fn find() -> Result<Presence, Error> {
        let config = ::daemon::Config::load(&::daemon::Flags::default(), None, |name| std::env::var(name).ok())?;
        let Some(socket) = config.docker_socket else { return Ok(Presence::Absent) };
        if starts_on_demand() {
            return Ok(stopped(&socket));
        }

        let client = Arc::new(DockerClient::with_timeout(socket.clone(), TIMEOUT));
        let version: Version = match client.get("/version") {
            Ok(version) => version,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                return Ok(if runtime::is_on_path("dockerd") { stopped(&socket) } else { Presence::Absent });
            }
            Err(error) => return Ok(Presence::Unusable(format!("Docker does not respond: {error}"))),
        };

        // The podman-docker package links Docker's socket to Podman's.
        if version.components.iter().any(|component| component.name.starts_with("Podman")) {
            return Ok(Presence::Absent);
        }
        let major = version.version.split('.').next().and_then(|major| major.parse::<u32>().ok());
        let needs_subnet = major.is_none_or(|major| major < ANY_ADDRESS_VERSION);
        Ok(Presence::Usable(Runtime::Docker(Self { client, needs_subnet })))
    }

    pub(super) fn networks(&self) -> Result<Vec<RuntimeNetwork>, Error> {
        let mut networks = Vec::new();
        for network in self.client.networks().map_err(failed("list Docker's networks"))? {
            let subnets = network.subnets();
            let NetworkSummary { id, name, driver, options, .. } = network;
            networks.push(RuntimeNetwork { id, name, driver, options, subnets });
        }
        Ok(networks)
    }

    /// Creates the network `name`, which refers to `network`. Only Docker learns `subnet`, and only if it must.
    pub(super) fn create_network(&self, name: &str, network: &NetworkView, subnet: Option<IpNet>) -> Result<(), Error> {
        let mut pools = Vec::new();
        if self.needs_subnet
            && let Some(subnet) = subnet
        {
            pools.push(json!({ "Subnet": subnet.to_string() }));
        }

        let definition = json!({
            "Name": name,
            "CheckDuplicate": true,
            "Driver": format!("trunkline-{}", network.driver),
            "IPAM": { "Driver": "trunkline", "Config": pools },
            "Options": { "network": network.name },
        });
        match self.client.exchange(&Method::POST, "/networks/create", definition.to_string().as_bytes()) {
            Ok(_) => Ok(()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let message =
                    format!("failed to create Docker network {name}: {error}; hint: run `trunkline install --docker`");
                Err(super::failure(ErrorCode::RuntimeUnavailable, message))
            }
            Err(error) => Err(failed(&format!("create Docker network {name}"))(error)),
        }
    }

    pub(super) fn remove_network(&self, name: &str) -> Result<(), Error> {
        let removed = self.client.exchange(&Method::DELETE, &format!("/networks/{name}"), &[]);
        removed.map(drop).map_err(failed(&format!("remove Docker network {name}")))
    }

    /// Imports the test image from `archive`, starts the container `name` from it, and returns its process ID.
    pub(super) fn start_service(&self, name: &str, network: &str, archive: &[u8]) -> Result<u32, Error> {
        // An earlier run may have been killed.
        self.remove_service(name)?;
        let import = format!("/images/create?fromSrc=-&repo={}", image::NAME);
        self.client.exchange(&Method::POST, &import, archive).map_err(failed("import the test image into Docker"))?;

        let definition = json!({
            "Image": image::NAME,
            "Cmd": [image::PROGRAM],
            "Labels": { model::web::PORT_LABEL: service::PORT.to_string() },
            "HostConfig": { "NetworkMode": network },
        });
        self.run(name, &definition).map_err(failed("start a test container with Docker"))
    }

    fn run(&self, name: &str, definition: &Value) -> io::Result<u32> {
        self.client.exchange(
            &Method::POST,
            &format!("/containers/create?name={name}"),
            definition.to_string().as_bytes(),
        )?;
        self.client.exchange(&Method::POST, &format!("/containers/{name}/start"), &[])?;
        let details: Value = self.client.get(&format!("/containers/{name}/json"))?;
        Ok(u32::deserialize(&details["State"]["Pid"])?)
    }

    /// Removes the container `name` and the test image, if they exist.
    pub(super) fn remove_service(&self, name: &str) -> Result<(), Error> {
        for path in [format!("/containers/{name}?force=true"), format!("/images/{}?force=true", image::NAME)] {
            if let Err(error) = self.client.exchange(&Method::DELETE, &path, &[])
                && error.kind() != ErrorKind::NotFound
            {
                return Err(failed(&format!("remove Docker container {name} and its image"))(error));
            }
        }
        Ok(())
    }

    /// Lists the containers that were on a network called `name` that is not among the current `networks`.
    pub(super) fn stranded_containers(&self, name: &str, networks: &[RuntimeNetwork]) -> Result<Vec<Stranded>, Error> {
        let all = true;
        let containers = self.client.containers(all).map_err(failed("list Docker's containers"))?;

        let mut stranded = Vec::new();
        for container in containers {
            let mut removed = Vec::new();
            let mut is_bound_by_id = false;
            for (network, id) in container.networks() {
                if !id.is_empty() && id != network && networks.iter().all(|current| current.id != id) {
                    removed.push(network.to_owned());
                    let mode = container.network_mode();
                    is_bound_by_id |= mode.len() >= SHORT_ID_LEN && id.starts_with(mode);
                }
            }

            if removed.iter().any(|network| network == name) {
                let name = container.name().unwrap_or(&container.id).to_owned();
                stranded.push(Stranded { id: container.id, name, networks: removed, is_bound_by_id });
            }
        }
        stranded.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(stranded)
    }

    /// Makes a container refer to its removed networks by name, with its earlier settings.
    ///
    /// Docker replaces the endpoint of the same name, so there is no moment at which the container has none. It also
    /// accepts a network that Compose has yet to create again (`ConnectToNetwork` in moby).
    pub(super) fn reconnect(&self, Stranded { id, networks, is_bound_by_id, .. }: &Stranded) -> io::Result<()> {
        if *is_bound_by_id {
            return Err(io::Error::other("it was created with the ID of the removed network, which cannot be changed"));
        }

        let container: Value = self.client.get(&format!("/containers/{id}/json"))?;
        for network in networks {
            if let Some(endpoint) = container["NetworkSettings"]["Networks"][network].as_object() {
                let mut endpoint = endpoint.clone();
                endpoint.retain(|field, _| CONFIGURED_FIELDS.contains(&field.as_str()));
                self.client.connect(network, &json!({ "Container": id, "EndpointConfig": endpoint }))?;
            }
        }
        Ok(())
    }
}

/// Returns whether Docker is stopped, although systemd holds its socket. A request would start it and its containers.
fn starts_on_demand() -> bool {
    let arguments = ["is-active", "docker.socket", "docker.service"];
    let states = kernel::child::output(Command::new("systemctl").args(arguments), &[], kernel::child::TIMEOUT);
    states.is_ok_and(|states| states.stdout == b"active\ninactive\n")
}

fn stopped(socket: &Path) -> Presence {
    let start = match Installation::detect(Path::exists) {
        Installation::Systemd => "run `systemctl start docker`",
        Installation::OpenRc => "run `rc-service docker start`",
        Installation::Plugin | Installation::Manual => "start Docker",
    };
    Presence::Unusable(format!(
        "Docker is installed, but is not running at {}; hint: {start}, and repeat the setup",
        socket.display()
    ))
}

fn failed(operation: &str) -> impl FnOnce(io::Error) -> Error {
    move |error| super::failure(ErrorCode::RuntimeUnavailable, format!("failed to {operation}: {error}"))
}
