//! Finds out whether Trunkline accepts a network, before any container is disconnected.

use api::call;
use model::view::NetworkView;
use model::{DriverKind, ErrorCode, Name, NameKind, Subnet};

use super::definition::{Definition, Driver};
use super::failure;
use crate::docker::Docker;
use crate::error::Error;
use crate::output;
use crate::session::Session;

/// The name of the temporary network. Migrations run one at a time.
const TRIAL_NETWORK: &str = "trunkline-migration-trial";

/// Lets the daemon validate the network's settings, and prints its warnings. Changes nothing.
pub(super) fn check_settings(session: &Session, docker: &Docker, definition: &Definition) -> Result<(), Error> {
    let name = &definition.name;
    Name::new(NameKind::Network, name)?;
    let mut daemon = session.daemon()?;
    let networks = daemon.send(&call::networks())?;

    // The real name is taken if another host of the cluster has migrated first, which is no obstacle.
    let unused_name = format!("{TRIAL_NETWORK}-plan");
    let spec = definition.spec(&unused_name, docker.version);
    let subnets = spec.resolve()?.subnets;

    // Docker would accept the new network, and fail only when a container connects.
    if let Some(rival) = networks.iter().find(|other| is_rival(other, name, &subnets)) {
        let rival = &rival.name;
        let message = format!(
            "cannot migrate network {name}, because Trunkline's network {rival} has the same name or address pool; \
             hint: remove that network first"
        );
        return Err(failure(ErrorCode::NetworkExists, message));
    }

    let plan = daemon.send(&call::plan_network(&spec))?;
    for key in definition.dropped_options(docker.version) {
        output::warn(&format!("dropping option {}, which Docker's driver ignores too", key.escape_debug()));
    }
    for warning in &plan.warnings {
        output::warn(&warning.replace(&unused_name, name));
    }
    Ok(())
}

/// Returns whether a Docker network with this `name` and these `subnets` can neither join `other` nor coexist with it.
fn is_rival(other: &NetworkView, name: &str, subnets: &[Subnet]) -> bool {
    if other.name.starts_with(TRIAL_NETWORK) {
        return false;
    }

    for used in other.subnets.iter().map(|used| &used.subnet).filter(|subnet| !subnet.learned) {
        let Some(own) = subnets.iter().find(|own| own.prefix == used.prefix && own.ranges == used.ranges) else {
            continue;
        };
        // A network that has been updated accepts any definition, so the containers would get its gateway.
        if other.name != name || own.gateway.is_some_and(|gateway| used.gateway != Some(gateway)) {
            return true;
        }
    }
    other.name == name && other.driver == DriverKind::Overlay
}

/// Creates a temporary network with Trunkline's driver, which shows that Docker reaches the plugin and that both accept
/// the request.
pub(super) fn try_driver(docker: &Docker, definition: &Definition) -> Result<(), Error> {
    let mut request = definition.request(Driver::Trunkline, docker.version);
    // With the labels, Compose would take the network for its own.
    request["Labels"].take();
    let created = docker.add_network(TRIAL_NETWORK, request);

    // Docker may have created it even if the request failed.
    if let Err(error) = remove_trial(docker) {
        // Docker is failing, so abort the migration before any container is disconnected. Retry the removal first, so
        // that the temporary network is not left behind.
        remove_trial(docker)?;
        return created.and(Err(error));
    }
    created
}

/// Removes the temporary network, if it exists.
pub(super) fn remove_trial(docker: &Docker) -> Result<(), Error> {
    if docker.network(TRIAL_NETWORK)?.is_some() {
        docker.remove_network(TRIAL_NETWORK)?;
    }
    Ok(())
}
