//! Finds the existing network that a new Docker network may turn out to be, before its name is known.

use ipnet::IpNet;
use model::{Network, Runtime};

use crate::Error;
use crate::context::Context;
use crate::docker::definition::Definition;
use crate::docker::runtime_names;

/// Returns the networks with a subnet of `definition` whose name the runtime's network could turn out to have.
fn find_rivals(cx: &Context, definition: &Definition) -> Vec<Network> {
    let known = runtime_names::bound_networks(cx);
    let mut candidates: Vec<Network> = cx.registry.lock().ready_networks().cloned().collect();
    let given: Vec<IpNet> = definition.given_subnets().collect();
    let has_subnet = |network: &Network| network.subnets.iter().any(|subnet| given.contains(&subnet.prefix));
    candidates.retain(|network| {
        // Names are unique within a runtime.
        let is_name_taken = known.iter().any(|own| own.name.as_ref() == Some(&network.name));
        let is_own = known.iter().any(|own| network.labels.get(&Runtime::Docker.network_label()) == Some(&own.id));
        (given.is_empty() || has_subnet(network)) && !is_name_taken && !is_own
    });
    candidates
}

/// Returns a network that `definition` can join if the names are the same.
pub(super) fn find_match(cx: &Context, definition: &Definition) -> Option<Network> {
    find_rivals(cx, definition).into_iter().find(|network| definition.check_join(cx, network).is_ok())
}

/// Returns the network that caused `conflict`, if the runtime's network could turn out to have the same name.
pub(super) fn find_twin(cx: &Context, definition: &Definition, conflict: Error) -> Result<Network, Error> {
    if let Some(twin) = find_match(cx, definition) {
        return Ok(twin);
    }

    let has_given_subnet = definition.given_subnets().next().is_some();
    let Some(rival) = find_rivals(cx, definition).into_iter().next().filter(|_| has_given_subnet) else {
        return Err(conflict);
    };
    match definition.check_join(cx, &rival) {
        Err(Error::NetworkMismatch { network, difference, .. }) => {
            let message = format!(
                "network {network} already uses this subnet, and has different settings: {difference}; hint: match the \
                 existing settings to join it, add -o network={network} to use it as it is, or choose another subnet"
            );
            Err(Error::Conflict(conflict.code(), message))
        }
        Err(error) => Err(error),
        Ok(_) => Err(conflict),
    }
}
