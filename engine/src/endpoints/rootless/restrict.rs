//! The limits on what a user without privileges can request.

use model::request::{ConnectRequest, EndpointSpec};
use model::rootless::Account;
use model::{Container, EndpointOptions, ErrorCode, Labels, Limit, LinkName, Name, NameKind, Network, Owner, Runtime};

use crate::Error;
use crate::request::EndpointRequest;

/// The maximum number of static routes, which become part of the endpoint's record.
const MAX_ROUTES: usize = 32;
/// The maximum number of port mappings, which do too. A range counts as one.
const MAX_MAPPINGS: usize = 128;
/// The maximum number of published ports that differ from the container's. Every audit reads them from the kernel.
const MAX_TRANSLATED_PORTS: usize = 4096;

const SEVERAL_ADDRESSES: &str = "have several addresses in one IP family";

pub(super) const NOT_PODMAN: &str = "permission denied: this socket serves only rootless Podman";

/// Rejects a network on which a container could use more than its own addresses.
pub(super) fn check_network(network: &Network) -> Result<(), Error> {
    let settings = &network.settings;
    let reason = if matches!(settings.driver, model::Driver::Ipvlan { .. }) {
        "an ipvlan interface cannot be guarded, because it shares the host's MAC address"
    } else if !settings.driver.is_overlay() && !settings.supports_guard() {
        "this macvlan mode cannot be guarded"
    } else if !settings.floating_ips.is_empty() {
        "any container can claim its floating IPs"
    } else if settings.routers.len() > settings.via.len() {
        "a container with one of its router addresses can send from any other"
    } else if network.subnets.is_empty() && !settings.dhcp {
        "it assigns no addresses"
    } else {
        return Ok(());
    };

    let message = format!("rootless containers cannot use network {}: {reason}", network.name);
    Err(Error::Invalid(ErrorCode::Unsupported, message))
}

/// Returns the owner of the user's container, which no other user's request can name.
pub(super) fn owner_for(account: &Account, given: &Owner) -> Result<Owner, Error> {
    let id = Name::new(NameKind::Endpoint, &given.container)?;
    let ifname = given.ifname.parse::<LinkName>()?;
    Ok(Owner { runtime: Runtime::Podman, container: format!("{}:{id}", account.uid), ifname: ifname.to_string() })
}

/// Copies the settings that a user may choose, and rejects a request that has others. The caller must still
/// [check the addresses](check_addresses).
pub(super) fn restricted_spec(
    account: &Account,
    network: &Network,
    request: &ConnectRequest,
) -> Result<EndpointSpec, Error> {
    let given = &request.endpoint;
    let Some(owner) = &given.owner else { return Err(Error::Forbidden(NOT_PODMAN.into())) };
    if given.container.name.is_none() || request.define.is_some() {
        return Err(Error::Forbidden(NOT_PODMAN.into()));
    }
    if let Some(action) = forbidden_action(network, given) {
        return Err(forbidden(action));
    }

    let Container { id, name, hostname, hostname_alias, .. } = given.container.clone();
    let EndpointOptions { bandwidth, metric, web_port, web_scheme, .. } = given.options;
    let namespace = Some(Name::new(NameKind::Endpoint, &account.namespace())?);
    Ok(EndpointSpec {
        ip: given.ip.clone(),
        ip6: given.ip6.clone(),
        secondary_ips: given.secondary_ips.clone(),
        mac_address: given.mac_address.clone(),
        ifname: given.ifname.clone(),
        owner: Some(owner_for(account, owner)?),
        routes: given.routes.clone(),
        namespace_routes: given.namespace_routes.clone(),
        options: EndpointOptions { bandwidth, metric, web_port, web_scheme, ..EndpointOptions::default() },
        publish: given.publish.clone(),
        aliases: given.aliases.clone(),
        container: Container { id, name, namespace, hostname, hostname_alias, rootless: true, ..Container::default() },
        ..EndpointSpec::default()
    })
}

/// Describes the first setting in `given` that only root may choose.
fn forbidden_action(network: &Network, given: &EndpointSpec) -> Option<&'static str> {
    let EndpointOptions { bandwidth, labels, metric: _, ip, vendor_class, web_port: _, web_scheme: _ } = &given.options;
    let limits = network.settings.bandwidth;
    let routes = given.routes.as_ref().map_or(0, Vec::len) + given.namespace_routes.len();
    let translating = given.publish.iter().filter(|ports| ports.host != ports.endpoint);
    let translated: usize = translating.map(|ports| usize::from(ports.count)).sum();

    if !given.range_sets.is_empty() {
        Some(SEVERAL_ADDRESSES)
    } else if ip.is_some() {
        Some("request an address from a DHCP server")
    } else if vendor_class.is_some() {
        Some("choose a DHCP vendor class")
    } else if labels.keys().any(|key| Labels::check_key(key).is_ok()) {
        Some("have labels, by which policies grant access")
    } else if exceeds(bandwidth.ingress, limits.ingress) || exceeds(bandwidth.egress, limits.egress) {
        Some("raise a rate limit")
    } else if !given.publish.is_empty() && network.settings.driver.is_overlay() {
        Some("publish ports through the daemon")
    } else if given.publish.len() > MAX_MAPPINGS || translated > MAX_TRANSLATED_PORTS {
        Some("publish that many ports")
    } else if routes > MAX_ROUTES {
        Some("have that many routes")
    } else {
        None
    }
}

fn exceeds(requested: Option<Limit>, limit: Option<Limit>) -> bool {
    let Some(requested) = requested else { return false };
    requested.burst.is_some() || limit.is_some_and(|limit| !(1..=limit.rate).contains(&requested.rate))
}

/// Rejects an IP or MAC address that the container did not have last, and could not also have got dynamically.
pub(super) fn check_addresses(network: &Network, request: &EndpointRequest) -> Result<(), Error> {
    let settings = &network.settings;
    if request.has_static_mac() {
        return Err(forbidden("choose a MAC address"));
    }
    if !request.secondary.is_empty() {
        return Err(forbidden(SEVERAL_ADDRESSES));
    }
    if settings.dhcp && request.ip.is_some() {
        return Err(forbidden("have a static address on a DHCP network"));
    }

    let is_new = request.repeated.is_none();
    for address in request.addresses() {
        let subnet = network.subnet_of(address);
        let reason = if is_new && subnet.is_some_and(|subnet| !subnet.is_dynamic(address)) {
            "it is outside the network's IP range"
        } else if subnet.is_some_and(|subnet| subnet.gateway == Some(address) || settings.via.contains(&address)) {
            "it is a gateway"
        } else if is_new && settings.failover {
            "the network has the failover option"
        } else {
            continue;
        };
        return Err(forbidden(&format!("request {address}: {reason}")));
    }
    Ok(())
}

fn forbidden(action: &str) -> Error {
    Error::Forbidden(format!("permission denied: rootless containers cannot {action}"))
}
