//! Warns about the containers on a LAN that Docker may start together without saying which is which.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use model::view::Finding;
use model::{Endpoint, FindingCode, Network, Subject};

use crate::context::Context;
use crate::docker::runtime_names;
use crate::docker::runtime_names::BoundNetwork;

/// Returns a warning for each running container that can swap addresses with another one.
pub(crate) fn check(cx: &Context) -> Vec<Finding> {
    let bound = runtime_names::bound_networks(cx);
    let registry = cx.registry.lock();

    let mut groups: BTreeMap<_, Vec<Finding>> = BTreeMap::new();
    for handoff in registry.runtimes.handoffs.values().filter(|handoff| !handoff.is_named) {
        let Some((network, endpoint)) = registry.endpoint_with_network(&handoff.endpoint) else { continue };
        let Some(docker) = bound.iter().find(|docker| docker.id == handoff.network) else { continue };
        let Some(line) = pinning_line(&network, docker, &endpoint, handoff.is_from_ipam) else { continue };

        let message = format!(
            "may swap addresses with another container on network {} when they start together, as they do at boot; \
             hint: {line}",
            docker.name.as_ref().unwrap_or(&network.name)
        );
        // Without an IPAM request, the exposed ports are known in time to tell containers apart.
        let ports = (network.settings.dhcp && docker.dhcp_pool.is_none()).then_some(endpoint.fingerprint);
        let finding = Finding::new(FindingCode::AddressNotPinned, Subject::Endpoint, endpoint.display_name(), message);
        groups.entry((network.id, ports)).or_default().push(finding);
    }

    let mut found: Vec<Finding> = groups.into_values().filter(|group| group.len() > 1).flatten().collect();
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

/// Describes the setting that pins an endpoint's address. Returns `None` if it is pinned, or not Trunkline's choice, or
/// on an overlay, whose containers are reached by name.
fn pinning_line(network: &Network, docker: &BoundNetwork, endpoint: &Endpoint, is_from_ipam: bool) -> Option<String> {
    if network.settings.driver.is_overlay() {
        return None;
    }

    let address = endpoint.ep_iface.addr?;
    let by_address = setting_hint("ipv4_address", &address.addr().to_string(), "use --ip");
    if !network.settings.dhcp {
        return (is_from_ipam && !endpoint.fixed).then_some(by_address);
    }
    if endpoint.fixed || endpoint.options.ip.is_some() {
        return None;
    }
    if let Some(pool) = docker.dhcp_pool {
        return Some(static_address_hint(network, pool.subnet, address.addr().into()));
    }

    // The null IPAM driver has no static addresses, but reveals the MAC address and the options in time.
    match endpoint.ep_iface.mac {
        Some(_) if endpoint.static_mac => None,
        // A container that requires an address from the server's pool would not start once another device has it.
        Some(mac) => Some(setting_hint("mac_address", &format!("\"{mac}\""), "use --mac-address")),
        // ipvlan containers have no MAC address of their own.
        None => {
            let request =
                setting_hint("driver_opts", &format!("{{ip: {}}}", address.addr()), "use the driver option ip");
            Some(format!("{request}, and reserve that address for it on the DHCP server"))
        }
    }
}

/// Describes how to replace the `leased` address with a static one, on a network for which Docker has `pool`.
fn static_address_hint(network: &Network, pool: IpNet, leased: IpAddr) -> String {
    let hint = "give it a static address outside the DHCP server's pool, with ipv4_address in Compose or with --ip";
    match network.subnet_of(leased) {
        Some(subnet) if !pool.contains(&leased) => {
            format!("{hint}; Docker before 29 also needs the network recreated with --subnet {}", subnet.prefix)
        }
        _ => hint.to_owned(),
    }
}

fn setting_hint(key: &str, value: &str, alternative: &str) -> String {
    format!("add `{key}: {value}` to its network entry in Compose, or {alternative}")
}
