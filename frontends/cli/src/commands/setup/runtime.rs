//! Finds the container runtimes of this host, and the networks that they already have.

use std::collections::BTreeMap;

use ipnet::IpNet;
use model::ErrorCode;
use model::view::NetworkView;

use super::docker::Stranded;
use super::podman;
use super::trial::TestResult;
use crate::docker::Docker;
use crate::error::Error;

/// A container runtime that can use Trunkline's drivers.
#[derive(Debug, Clone)]
pub(super) enum Runtime {
    Docker(Docker),
    Podman,
}

/// The result of looking for a runtime.
pub(super) enum Presence {
    Absent,
    /// The runtime is installed, but cannot get the network. The message has the reason and a hint.
    Unusable(String),
    Usable(Runtime),
}

/// A runtime's own record of a network.
#[derive(Debug)]
pub(super) struct RuntimeNetwork {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) driver: String,
    pub(super) options: BTreeMap<String, String>,
    /// The subnets in which the runtime accepts static addresses. Empty if it accepts any.
    pub(super) subnets: Vec<IpNet>,
}

/// A runtime, as it was before setup changed anything.
pub(super) struct Installed {
    pub(super) runtime: Runtime,
    /// Its network with the requested name.
    pub(super) network: Option<RuntimeNetwork>,
    /// Its stopped containers that refer to a removed network of that name.
    pub(super) stranded: Vec<Stranded>,
}

/// Returns the usable runtimes, and a message for each other one.
pub(super) fn find(name: &str) -> Result<(Vec<Installed>, Vec<String>), Error> {
    let mut found = Vec::new();
    let mut unusable = Vec::new();
    for presence in [Docker::find()?, podman::find()] {
        match presence {
            Presence::Absent => {}
            Presence::Unusable(message) => unusable.push(message),
            Presence::Usable(runtime) => match Installed::inspect(runtime, name) {
                Ok(installed) => found.push(installed),
                Err(error) => unusable.push(error.to_string()),
            },
        }
    }
    Ok((found, unusable))
}

/// Fails if the host has runtimes, but only unusable ones. `unusable` has the message for each of those.
pub(super) fn require_one(usable: &[Installed], unusable: &[String]) -> Result<(), Error> {
    let Some((last, others)) = unusable.split_last() else { return Ok(()) };
    if !usable.is_empty() {
        return Ok(());
    }

    for message in others {
        crate::output::warn(message);
    }
    Err(super::failure(ErrorCode::RuntimeUnavailable, last))
}

/// Returns whether `program` is in a directory of `PATH`.
pub(super) fn is_on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

/// Returns the IPv4 subnet that a DHCP network's containers get their addresses from on this host.
pub(super) fn current_subnet(network: &NetworkView, test: Option<&TestResult>) -> Option<IpNet> {
    let mut subnets = network.subnets.iter().map(|used| used.subnet.prefix);
    match test.and_then(|test| test.addresses.first()) {
        Some(address) => subnets.find(|subnet| subnet.addr().is_ipv4() && subnet.contains(&address.addr())),
        // The newest subnet comes first.
        None => subnets.find(|subnet| subnet.addr().is_ipv4()),
    }
}

impl Runtime {
    pub(super) fn kind(&self) -> model::Runtime {
        match self {
            Self::Docker(_) => model::Runtime::Docker,
            Self::Podman => model::Runtime::Podman,
        }
    }

    /// Creates the runtime's network `name`, which refers to `network`. `subnet` is the LAN's.
    pub(super) fn create_network(&self, name: &str, network: &NetworkView, subnet: Option<IpNet>) -> Result<(), Error> {
        match self {
            Self::Docker(docker) => docker.create_network(name, network, subnet),
            Self::Podman => podman::create_network(name, network),
        }
    }

    pub(super) fn remove_network(&self, name: &str) -> Result<(), Error> {
        match self {
            Self::Docker(docker) => docker.remove_network(name),
            Self::Podman => podman::remove_network(name),
        }
    }
}

impl Installed {
    fn inspect(runtime: Runtime, name: &str) -> Result<Self, Error> {
        let networks = match &runtime {
            Runtime::Docker(docker) => docker.networks()?,
            Runtime::Podman => podman::networks()?,
        };
        let stranded = match &runtime {
            Runtime::Docker(docker) => docker.stranded_containers(name, &networks)?,
            // Podman does not remove a network that a stopped container uses.
            Runtime::Podman => Vec::new(),
        };
        let network = networks.into_iter().find(|network| network.name == name);
        Ok(Self { runtime, network, stranded })
    }

    /// Returns the one of Trunkline's `networks` that the runtime's network uses, or `None` if the runtime has no such
    /// network or setup can create its target again. Fails if it has one that does not use Trunkline.
    pub(super) fn network_in_use<'a>(&self, networks: &'a [NetworkView]) -> Result<Option<&'a NetworkView>, Error> {
        let Some(RuntimeNetwork { id, name, driver, options, .. }) = &self.network else { return Ok(None) };
        let kind = self.runtime.kind();
        let product = kind.product_name();
        if !driver.starts_with("trunkline-") {
            let problem = format!("{product} already has a network {name} with the {driver} driver");
            if kind != model::Runtime::Docker || !matches!(driver.as_str(), "macvlan" | "ipvlan") {
                return Err(super::name_taken(&problem));
            }

            let message = format!(
                "{problem}; hint: convert it with `trunkline network migrate {name}`, or choose another name with \
                 `trunkline setup --name NAME`"
            );
            return Err(super::failure(ErrorCode::NetworkExists, message));
        }

        // A network that Docker created has another name if a different LAN of the cluster had this one first.
        let created = networks.iter().find(|network| network.labels.get(&kind.network_label()) == Some(id));
        let target = options.get("network").or(options.get("name")).unwrap_or(name);
        let named = networks.iter().find(|network| network.name == *target || network.id.as_str() == target);
        if let Some(network) = created.or(named) {
            return Ok(Some(network));
        }
        // Podman looks up its target by name at each start, and removes a network only with all of its containers.
        if kind == model::Runtime::Podman && options.get("network") == Some(name) {
            return Ok(None);
        }

        let message = format!(
            "{product} network {name} refers to a Trunkline network that no longer exists; hint: run `{kind} network \
             rm {name}`, and try again"
        );
        Err(super::failure(ErrorCode::NetworkNotFound, message))
    }

    /// Connects the stranded containers to the new network, and returns their names. Adds a warning for each failure.
    pub(super) fn reconnect(&self, warnings: &mut Vec<String>) -> Vec<String> {
        let mut reconnected = Vec::new();
        let Runtime::Docker(docker) = &self.runtime else { return reconnected };
        for container in &self.stranded {
            match docker.reconnect(container) {
                Ok(()) => reconnected.push(container.name.clone()),
                Err(error) => warnings.push(format!(
                    "failed to reconnect container {}: {error}; hint: recreate it, for example with `docker compose up \
                     -d --force-recreate`",
                    container.name
                )),
            }
        }
        reconnected
    }
}

impl RuntimeNetwork {
    /// Returns a note if the runtime would reject a static address on the LAN. Docker before 29 does so after a new
    /// router, and on a network that was created without `--subnet`. Containers with leases work all the same.
    pub(super) fn subnet_note(&self, test: Option<&TestResult>) -> Option<String> {
        let address = test?.addresses.first()?;
        if self.subnets.is_empty() || self.subnets.iter().any(|subnet| subnet.contains(&address.addr())) {
            return None;
        }

        let name = &self.name;
        Some(format!(
            "Docker rejects static addresses in {} on {name}. If you need them, run `docker network rm {name}` while \
             it is unused, and repeat the setup.",
            address.trunc()
        ))
    }
}
