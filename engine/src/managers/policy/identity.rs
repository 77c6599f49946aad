//! Describes an endpoint in the terms by which policies select it.

use model::{Endpoint, Name, Network};
use policy::{Compiled, Direction, Identity, Workload};

/// Returns the identity of a local or remote endpoint.
pub(crate) fn identity(network: &Network, endpoint: &Endpoint) -> Identity {
    let container = &endpoint.container;
    let workload = || Workload {
        name: match container.rootless {
            // Any user can choose any name, so it counts only as `USER/NAME`.
            true => endpoint.display_name(),
            false => endpoint.owner.as_ref().and(container.name.as_ref()).unwrap_or(&endpoint.name).to_string(),
        },
        namespace: container.namespace.as_ref().map_or(Workload::DEFAULT_NAMESPACE, Name::as_str).to_owned(),
        labels: (*endpoint.options.labels).clone(),
    };
    Identity { network: network.name.to_string(), container: endpoint.is_identified().then(workload) }
}

/// Returns whether the policies restrict an endpoint in either direction.
pub(super) fn is_isolated(compiled: &Compiled, identity: &Identity) -> bool {
    Direction::BOTH.into_iter().any(|direction| compiled.isolates(identity, direction))
}
