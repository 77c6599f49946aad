//! Keeps a host from bringing an overlay that is unencrypted by accident into a cluster that encrypts.

use model::{ErrorCode, Network, Runtime, encryption};
use store::Entry;

use crate::cluster::transfer::networks;
use crate::docker::binding;
use crate::networks::podman;
use crate::registry::runtime_networks::AUTO_REMOVE_LABEL;
use crate::registry::runtimes::{Binding, BindingState, DOCKER_NAME_LABEL};
use crate::{Error, schema};

/// Fails if the host's records `ours` have such an overlay, and the cluster's records `theirs` do not have it already.
/// `alternative` is appended to the hint.
pub(super) fn check(ours: &[Entry], theirs: &[Entry], alternative: &str) -> Result<(), Error> {
    let shared = networks(theirs);
    let mut plain: Vec<Network> = networks(ours).into_values().map(|(network, _)| network).collect();
    plain.retain(|it| encryption::is_unencrypted_by_default(&it.settings, &it.options) && !shared.contains_key(&it.id));
    if plain.is_empty() {
        return Ok(());
    }

    plain.sort_by(|a, b| a.name.cmp(&b.name));
    let names = Vec::from_iter(plain.iter().map(|network| network.name.as_str())).join(", ");
    let mut commands = Vec::new();
    for network in &plain {
        commands.extend(removal_commands(network, ours)?);
    }

    let message = format!(
        "the cluster encrypts its overlays, but these older ones would send cleartext: {names}; hint: remove their \
         containers and run {} (for a Compose project, `docker compose down` does both). Then repeat this command, and \
         create them again, with -o encrypted=false if you want no encryption{alternative}",
        commands.join(", ")
    );
    Err(Error::Conflict(ErrorCode::ClusterState, message))
}

/// Returns the commands that remove `network` from the runtimes, which may have other names for it, and from Trunkline.
fn removal_commands(network: &Network, ours: &[Entry]) -> Result<Vec<String>, Error> {
    let mut commands = Vec::new();
    if let Some(name) = podman::networks()?.get(network.name.as_str()) {
        commands.push(format!("`podman network rm {name}`"));
    }

    for entry in ours.iter().filter(|entry| entry.key.starts_with(binding::PREFIX)) {
        let Binding { id, name, network: bound, state, .. } = schema::read(&entry.key, &entry.value)?;
        if bound == network.id && state != BindingState::Removed {
            commands.push(format!("`docker network rm {}`", name.map_or(id, |name| name.to_string())));
        }
    }

    // A network that Docker has created goes away with the last of Docker's.
    if let Some(id) = network.labels.get(&Runtime::Docker.network_label()) {
        commands.push(format!("`docker network rm {}`", network.labels.get(DOCKER_NAME_LABEL).unwrap_or(id)));
    } else if commands.is_empty() || !network.labels.contains_key(AUTO_REMOVE_LABEL) {
        commands.push(format!("`trunkline network rm {}`", network.name));
    }
    Ok(commands)
}
