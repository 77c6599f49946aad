//! Handles the flags of `podman network create` that must be settled before the network exists.
//!
//! Podman validates a definition again after the plugin has returned it, and does not tell the plugin if that fails.
//! Whatever it would reject is therefore rejected here, so that no Trunkline network is left behind.

use model::DriverKind;

use crate::document::{Network, Subnet};
use crate::{Error, ancestry, routes, spec};

/// The label that Docker Compose gives to its networks.
const COMPOSE_NETWORK: &str = "com.docker.compose.network";

/// Validates a new network, and translates `--disable-dns` into an option.
///
/// # Errors
/// Returns [`Error::Unsupported`] if Podman would reject the network, if no container could start on it, or if
/// its definition may have lost its options.
pub fn prepare(kind: DriverKind, network: &mut Network) -> Result<(), Error> {
    let name = network.name.clone();
    let unsupported = |reason: String| Error::Unsupported { name: name.clone(), reason };
    // Without its options, the network could end up on another LAN, or without a protection that it should have.
    reject_lost_options(network).map_err(unsupported)?;
    if let Some(server) = network.network_dns_servers.iter().flatten().next() {
        return Err(unsupported(format!(
            "Podman accepts --dns only with its own DNS server; hint: create the network with -o dns=true instead, and \
             {}",
            model::dns::upstream_advice(*server)
        )));
    }
    routes::validate(network).map_err(unsupported)?;
    check_room_for_gateways(network).map_err(unsupported)?;

    if !disables_dns(network) || spec::network(kind, network)?.definition().is_none() {
        return Ok(());
    }
    // Only an overlay has DNS by default.
    if kind == DriverKind::Overlay {
        network.options.get_or_insert_default().entry("dns".into()).or_insert_with(|| "false".into());
    }

    // The daemon reports an invalid definition.
    if let Some(definition) = spec::network(kind, network)?.definition()
        && definition.resolve().is_ok_and(|resolved| resolved.settings.dns)
    {
        return Err(unsupported("--disable-dns cannot be combined with -o dns=true or -o mdns=true".into()));
    }
    Ok(())
}

/// Rejects a subnet with a single address, which Podman would either refuse or use as the gateway.
fn check_room_for_gateways(network: &Network) -> Result<(), String> {
    let has_gateway_option = network.options.as_ref().is_some_and(|options| options.contains_key(spec::GATEWAY));
    if network.internal == Some(true) || has_gateway_option {
        return Ok(());
    }

    for Subnet { subnet, gateway, .. } in network.subnets.iter().flatten() {
        if gateway.is_none() && subnet.prefix_len() == subnet.max_prefix_len() {
            return Err(format!(
                "subnet {subnet} has no room for a gateway; hint: add -o gateway=ADDRESS and -o onlink=true"
            ));
        }
    }
    Ok(())
}

/// Rejects a network that has come through Podman's Docker API.
///
/// For every driver but its own, that API disables DNS and drops all options except the MTU (`CreateNetwork` in
/// Podman's `pkg/api/handlers/compat/networks.go`). A definition with anything else has therefore lost nothing.
fn reject_lost_options(network: &Network) -> Result<(), String> {
    let has_options = network.options.iter().flatten().any(|(key, _)| key != model::option::MTU.key);
    let has_interface = network.network_interface.as_ref().is_some_and(|name| !name.is_empty());
    if !disables_dns(network) || has_options || has_interface {
        return Ok(());
    }

    // The Python podman-compose passes the options, and sets other labels.
    if network.labels.as_ref().is_some_and(|labels| labels.contains_key(COMPOSE_NETWORK)) {
        return Err(
            "Podman does not pass on Compose's driver_opts, so the network's options are unknown; hint: create \
                    the network with `podman network create`, and declare it with `external: true` in the Compose file"
                .into(),
        );
    }
    if ancestry::is_api_request() && !ancestry::is_created_without_dns(&network.name) {
        return Err(
            "Podman's Docker API does not pass on driver options such as parent, so the network's options are \
                    unknown; hint: create the network with `podman network create`, and add -o dns=false if you use \
                    --disable-dns from another machine"
                .into(),
        );
    }
    Ok(())
}

/// Returns whether the user has passed `--disable-dns`.
pub(crate) fn disables_dns(network: &Network) -> bool {
    network.dns_enabled == Some(false)
}
