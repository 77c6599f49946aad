//! Decides whether a container that joins a LAN should leave its default route on one of Docker's bridges.
//!
//! Docker publishes ports only on the network with the default route. If a label names the container's web port, its
//! `ports` are meant for the host, and joining the LAN must not take them away.

use model::web::PORT_LABEL;

use crate::runtimes::docker::names::DockerNames;
use crate::runtimes::docker::objects::ContainerDetails;

/// Returns whether `container` needs Docker to keep publishing its ports on the host.
pub(super) fn needs_bridge(names: &DockerNames, container: &ContainerDetails) -> bool {
    let joined = &container.network_settings.networks;
    let has_label = container.config.labels.contains_key(PORT_LABEL);
    let has_priorities = joined.values().any(|settings| settings.gateway_priority != 0);
    if !has_label || has_priorities || joined.len() < 2 || !container.host_config.has_port_bindings() {
        return false;
    }

    // While Docker boots, its API cannot say which networks are internal.
    if let Some(mut networks) = names.try_lookup(|| names.client.networks().map(Some)) {
        networks.retain(|network| network.driver == "bridge" && !network.internal);
        let bridges = networks.into_iter().flat_map(|network| [network.name, network.id]);
        names.bridges.put(&container.id, &bridges.filter(|key| joined.contains_key(key)).collect());
    }
    names.bridges.get(&container.id).unwrap_or_default().iter().any(|key| joined.contains_key(key))
}
