//! Reports running containers from which Docker has removed a network.
//!
//! If a container fails to join a network, Docker 29 deletes the network from its configuration (`connectToNetwork` in
//! moby), and later starts it without one. That looks just like `docker network disconnect`, so the daemon must notice
//! the failure, and remember it across reboots.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use engine::{Engine, UnjoinedEndpoint};
use model::view::Finding;
use model::{FindingCode, Subject};
use serde::{Deserialize, Serialize};

use crate::docker::client::Client;
use crate::docker::objects::{ContainerDetails, Event};

const FILE: &str = "docker-lost-networks.json";

/// A network that a container has lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Loss {
    /// The container's ID.
    container: String,
    container_name: String,
    is_running: bool,
    /// Docker's ID of the network.
    network: String,
    network_name: String,
    static_addresses: Vec<IpAddr>,
}

impl Loss {
    fn finding(&self) -> Finding {
        let Self { container_name, network_name, .. } = self;
        let mut command = "docker network connect".to_owned();
        for address in &self.static_addresses {
            let flag = if address.is_ipv4() { "--ip" } else { "--ip6" };
            command.push_str(&format!(" {flag} {address}"));
        }

        let message = format!(
            "the container runs without network {network_name}, which Docker removed from it after a failed start; \
             hint: run `{command} {network_name} {container_name}`, or recreate the container to also restore its \
             aliases and options"
        );
        Finding::new(FindingCode::ContainerNetworkLost, Subject::Container, container_name, message)
    }
}

/// The losses on this host.
pub(super) struct LostNetworks {
    path: PathBuf,
    losses: Vec<Loss>,
    /// The endpoints whose containers have yet to be inspected.
    suspects: Vec<UnjoinedEndpoint>,
    /// The IDs of the containers in `losses` that may have changed.
    outdated: BTreeSet<String>,
}

impl LostNetworks {
    /// Loads and reports the losses that were saved in `state_dir`.
    pub(super) fn load(engine: &Engine, state_dir: &Path) -> Self {
        let path = state_dir.join(FILE);
        let losses = fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let lost = Self { path, losses, suspects: Vec::new(), outdated: BTreeSet::new() };
        lost.report(engine);
        lost
    }

    pub(super) fn is_empty(&self) -> bool {
        self.losses.is_empty()
    }

    pub(super) fn suspect(&mut self, endpoint: UnjoinedEndpoint) {
        self.suspects.push(endpoint);
    }

    pub(super) fn queue_all(&mut self) {
        self.outdated.extend(self.losses.iter().map(|loss| loss.container.clone()));
    }

    pub(super) fn handle_event(&mut self, Event { actor, .. }: &Event) {
        for loss in &self.losses {
            if actor.id == loss.container || actor.id == loss.network {
                self.outdated.insert(loss.container.clone());
            }
        }
    }

    /// Inspects the containers that are queued. Those that fail stay queued.
    pub(super) fn update(&mut self, engine: &Engine, client: &Client) -> io::Result<()> {
        if self.suspects.is_empty() && self.outdated.is_empty() {
            return Ok(());
        }

        let before = self.losses.clone();
        let mut result = Ok(());
        for endpoint in std::mem::take(&mut self.suspects) {
            if let Err(error) = self.confirm(client, &endpoint) {
                self.suspects.push(endpoint);
                result = Err(error);
            }
        }

        let outdated = std::mem::take(&mut self.outdated);
        for loss in std::mem::take(&mut self.losses) {
            if !outdated.contains(&loss.container) {
                self.losses.push(loss);
                continue;
            }
            match inspect(client, &loss.container, &loss.network, &loss.static_addresses) {
                Ok(current) => self.losses.extend(current.map(|(loss, _)| loss)),
                Err(error) => {
                    self.outdated.insert(loss.container.clone());
                    self.losses.push(loss);
                    result = Err(error);
                }
            }
        }

        self.report(engine);
        if self.losses != before
            && let Err(error) = self.save()
        {
            tracing::warn!(%error, "failed to record which containers have lost a network");
        }
        result
    }

    /// Records a loss if the container of `endpoint` no longer has its network.
    fn confirm(&mut self, client: &Client, endpoint: &UnjoinedEndpoint) -> io::Result<()> {
        let Some(container) = endpoint.container.id.as_ref().or(endpoint.container.name.as_ref()) else {
            return Ok(());
        };
        let found = inspect(client, container.as_str(), &endpoint.network, &endpoint.static_addresses)?;
        let Some((loss, details)) = found else { return Ok(()) };

        // A container that was already running never had the network: `docker network connect` has failed.
        let was_running = details.running_since().is_some_and(|since| since < endpoint.created);
        let is_known = self.losses.iter().any(|old| old.container == loss.container && old.network == loss.network);
        if !was_running && !is_known {
            tracing::warn!(container = loss.container_name, network = loss.network_name, "Docker dropped a network");
            self.losses.push(loss);
        }
        Ok(())
    }

    fn report(&self, engine: &Engine) {
        engine.set_runtime_findings(self.losses.iter().filter(|loss| loss.is_running).map(Loss::finding).collect());
    }

    fn save(&self) -> io::Result<()> {
        let temporary = self.path.with_extension("new");
        fs::write(&temporary, serde_json::to_vec(&self.losses)?)?;
        fs::rename(temporary, &self.path)
    }
}

/// Describes the loss if `container` and `network` both exist and are not connected.
fn inspect(
    client: &Client,
    container: &str,
    network: &str,
    static_addresses: &[IpAddr],
) -> io::Result<Option<(Loss, ContainerDetails)>> {
    let found = client.container(container).and_then(|details| Ok((details, client.network(network)?.name)));
    let (details, network_name) = match found {
        Err(error) if error.kind() == ErrorKind::NotFound && client.socket.exists() => return Ok(None),
        found => found?,
    };

    let mut networks = details.network_settings.networks.iter();
    if networks.any(|(key, settings)| *key == network_name || key == network || settings.network == network) {
        return Ok(None);
    }
    let loss = Loss {
        container: details.id.clone(),
        container_name: details.name.trim_start_matches('/').to_owned(),
        is_running: details.running_since().is_some(),
        network: network.to_owned(),
        network_name,
        static_addresses: static_addresses.to_vec(),
    };
    Ok(Some((loss, details)))
}
