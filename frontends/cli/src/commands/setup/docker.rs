//! Adds the network to Docker, runs the test service there, and finds the containers that a prune has stranded.

use std::io::{self, ErrorKind};
use std::path::Path;

use ::daemon::NetworkSummary;
use api::Method;
use ipnet::IpNet;
use model::view::NetworkView;
use serde::Deserialize;
use serde_json::{Value, json};

use super::runtime::{self, Presence, Runtime, RuntimeNetwork};
use super::{image, service};
use crate::docker::{self, Docker, Unavailable, failed};
use crate::error::Error;

/// The first version that accepts a static address on a network without a subnet.
const ANY_ADDRESS_VERSION: u32 = 29;

/// A stopped container that cannot start, because Docker looks for its network by an ID that no longer exists.
pub(super) struct Stranded {
    id: String,
    pub(super) name: String,
    /// The names of its removed networks. A prune also takes those of its Compose project.
    networks: Vec<String>,
    /// Whether its network mode is the ID of one of them, as older versions of Compose set it.
    is_bound_by_id: bool,
}

impl Docker {
    /// Looks for Docker. Fails if the daemon's configuration, which names the socket, is invalid.
    pub(super) fn find() -> Result<Presence, Error> {
        let Some(socket) = docker::daemon_config()?.docker_socket else { return Ok(Presence::Absent) };
        Ok(match Self::open(&socket) {
            Ok(docker) => Presence::Usable(Runtime::Docker(docker)),
            Err(Unavailable::NotListening) if !runtime::is_on_path("dockerd") => Presence::Absent,
            Err(Unavailable::NotListening | Unavailable::OnDemand) => stopped(&socket),
            Err(Unavailable::Podman) => Presence::Absent,
            Err(Unavailable::Unresponsive(error)) => Presence::Unusable(format!("Docker does not respond: {error}")),
        })
    }

    pub(super) fn networks(&self) -> Result<Vec<RuntimeNetwork>, Error> {
        let mut networks = Vec::new();
        for network in self.list_networks()? {
            let subnets = network.subnets();
            let NetworkSummary { id, name, driver, options, .. } = network;
            networks.push(RuntimeNetwork { id, name, driver, options, subnets });
        }
        Ok(networks)
    }

    /// Creates the network `name`, which refers to `network`. Only Docker learns `subnet`, and only if it must.
    pub(super) fn create_network(&self, name: &str, network: &NetworkView, subnet: Option<IpNet>) -> Result<(), Error> {
        let mut pools = Vec::new();
        if self.version < ANY_ADDRESS_VERSION
            && let Some(subnet) = subnet
        {
            pools.push(json!({ "Subnet": subnet.to_string() }));
        }

        let definition = json!({
            "Driver": format!("trunkline-{}", network.driver),
            "IPAM": { "Driver": "trunkline", "Config": pools },
            "Options": { "network": network.name },
        });
        self.add_network(name, definition)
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
                    is_bound_by_id |= docker::is_id(container.network_mode(), id);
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
    pub(super) fn reconnect(&self, Stranded { id, networks, is_bound_by_id, .. }: &Stranded) -> io::Result<()> {
        if *is_bound_by_id {
            return Err(io::Error::other("it was created with the ID of the removed network, which cannot be changed"));
        }

        let Some(container) = self.container(id)? else { return Err(io::Error::other("it has been removed")) };
        for network in networks {
            if container.has_network(network) {
                self.connect(id, network, &container.endpoint_config(network)?)?;
            }
        }
        Ok(())
    }
}

fn stopped(socket: &Path) -> Presence {
    Presence::Unusable(format!(
        "Docker is installed, but is not running at {}; hint: {}, and repeat the setup",
        socket.display(),
        docker::start_hint()
    ))
}
