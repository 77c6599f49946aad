//! Makes sure that a Docker network has found its Trunkline network before a container uses it.

use engine::{BoundNetwork, DOCKER_PROVISIONAL_LABEL, Engine, Kind, RuntimeNetwork};
use model::ErrorCode;

use crate::{Error, Lookup};

/// Marks a network without `-o name` as waiting for its name. Rejects an overlay in a cluster if the name cannot be
/// found, because each host would get a separate network.
pub(crate) fn expect_name(
    engine: &Engine,
    lookup: Option<&dyn Lookup>,
    network: &mut RuntimeNetwork,
) -> Result<(), Error> {
    let spec = &mut network.spec;
    if network.existing.is_some() || !spec.name.is_empty() {
        return Ok(());
    }

    if lookup.is_some_and(Lookup::is_available) {
        spec.labels.insert(DOCKER_PROVISIONAL_LABEL.into(), String::new());
        return Ok(());
    }

    let has_static_peers = ["remote", "group"].iter().any(|key| spec.options.contains_key(*key));
    if spec.driver != "overlay" || has_static_peers || engine.watched_revision().is_none() {
        return Ok(());
    }

    let message = "an overlay joins other hosts by name, but the daemon cannot read names from Docker's socket; hint: \
                   add -o name=NAME, which is `driver_opts: {name: NAME}` in Compose, or correct the docker_socket \
                   setting";
    Err(engine::Error::Invalid(ErrorCode::InvalidOption, message.into()).into())
}

/// Returns Docker's networks that match `filter`, after applying the names that are still outstanding.
///
/// Fails if a network conflicts with the one that has its name.
pub(crate) fn named_networks(
    engine: &Engine,
    lookup: Option<&dyn Lookup>,
    filter: impl Fn(&BoundNetwork) -> bool,
) -> Result<Vec<BoundNetwork>, Error> {
    let mut networks = engine.bound_networks();
    networks.retain(filter);
    if networks.iter().all(|network| !network.needs_name) {
        return Ok(networks);
    }

    for network in networks.iter().filter(|network| network.needs_name) {
        let Some(name) = network.name.clone().or_else(|| lookup?.network_name(network)) else { continue };
        match engine.runtimes().name_network(&network.id, &name) {
            Ok(()) => {}
            Err(error) if error.code() == ErrorCode::NetworkMismatch || error.kind() == Kind::Invalid => {
                return Err(error.into());
            }
            // The engine rejects the endpoint if the network cannot be used without its name.
            Err(error) => {
                tracing::info!(network = %name, %error, "failed to record the Docker network's name; will retry");
            }
        }
    }

    let mut current = engine.bound_networks();
    current.retain(|network| networks.iter().any(|earlier| earlier.id == network.id));
    Ok(current)
}
