//! Decides whether the endpoints on all hosts, and Docker, can follow an update.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::update::offline_option;
use model::{Endpoint, EndpointId, Network, Runtime, option};

use crate::context::Context;
use crate::interfaces::host_ip;
use crate::registry::addresses::pools;
use crate::registry::{in_use, runtime_networks};
use crate::schema::validate;
use crate::{Error, schema};

/// The maximum number of endpoints that a message lists.
const MAX_LISTED: usize = 5;
/// The MTU that any parent interface is assumed to support.
const ETHERNET_MTU: u32 = 1500;

/// Lists a network's endpoints on all hosts. The store is read, because the registry may lag behind it.
pub(super) fn list_endpoints(cx: &Context, network: &Network) -> Result<Vec<Endpoint>, Error> {
    let listed = cx.store.list(&format!("{}{}/", schema::ENDPOINTS, network.id));
    let (entries, _) = listed.map_err(cx.records.failed("list the containers of network", &network.name))?;

    let stored = entries.iter().filter_map(|entry| validate::endpoint(&entry.key, &entry.value).ok());
    let mut all: BTreeMap<EndpointId, Endpoint> =
        stored.filter(|endpoint| endpoint.host != cx.this_host.id).map(|e| (e.id.clone(), e)).collect();
    all.extend(cx.registry.lock().endpoints.on(&network.id).into_iter().map(|e| (e.id.clone(), e.clone())));
    Ok(all.into_values().collect())
}

/// Returns the gateways, auxiliary addresses and floating IPs that only `new` keeps from being assigned to endpoints.
pub(super) fn newly_reserved(old: &Network, new: &Network) -> BTreeSet<IpAddr> {
    &reserved_addresses(new) - &reserved_addresses(old)
}

fn reserved_addresses(network: &Network) -> BTreeSet<IpAddr> {
    let all = pools::pools(network).into_iter().flat_map(|pool| pool.aux.into_values().chain(pool.gateway));
    all.filter(|address| network.subnet_of(*address).is_some()).collect()
}

/// Returns why Docker cannot follow the update, if it cannot.
pub(super) fn check_docker(old: &Network, new: &Network) -> Option<String> {
    // Docker would also give the host's address on an overlay to its next container.
    let adds_host_address = new.settings.host_access && !old.settings.host_access && new.settings.driver.is_overlay();
    let changes_pools = old.subnets != new.subnets || !newly_reserved(old, new).is_empty();
    (runtime_networks::uses_docker_ipam(old) && (changes_pools || adds_host_address)).then(|| {
        "Docker's own IPAM driver assigns its addresses and cannot be given a new range, gateway, reserved address or \
         host-access address; hint: recreate the Docker network with --ipam-driver trunkline"
            .into()
    })
}

/// Returns how the update would strand some of `endpoints`, if it would.
pub(super) fn stranded(cx: &Context, old: &Network, new: &Network, endpoints: &[Endpoint]) -> Option<String> {
    let reserved = newly_reserved(old, new);
    if let Some(names) = describe(cx, endpoints, |endpoint| loses_address(old, new, &reserved, endpoint)) {
        return Some(format!("the new gateway or reserved address is in use by {names}; hint: choose another address"));
    }
    if let Some(names) = describe(cx, endpoints, |endpoint| leaves_range(old, new, endpoint)) {
        let excluded = Vec::from_iter(endpoints.iter().filter(|endpoint| leaves_range(old, new, endpoint)));
        let stop = in_use::stop_hint(&cx.registry.lock(), &excluded);
        return Some(format!("the new range excludes {names}; hint: widen the range, or {stop}"));
    }

    if let Some(names) = describe(cx, endpoints, |endpoint| loses_dns_server(old, new, endpoint)) {
        return Some(format!("{names} would lose the DNS server in resolv.conf; hint: stop these containers first"));
    }
    if let Some(names) = describe(cx, endpoints, |endpoint| exceeds_underlay(cx, old, new, endpoint)) {
        return Some(format!("the new MTU is too large for the underlay of {names}; hint: raise the hosts' MTU first"));
    }
    if !new.settings.floating_ips.is_empty()
        && let Some(names) = describe(cx, endpoints, |endpoint| endpoint.container.rootless)
    {
        return Some(format!("rootless {names} could claim the floating IPs; hint: stop these containers first"));
    }

    let setting = match offline_option(old, new) {
        Some(option) => option,
        None if plan::overlay::has_egress(old) != plan::overlay::has_egress(new) => "gateway",
        None => return None,
    };
    let names = describe(cx, endpoints, |_| true)?;
    let stop = in_use::stop_hint(&cx.registry.lock(), &Vec::from_iter(endpoints));
    Some(format!("the {setting} setting cannot be applied to {names}; hint: {stop}"))
}

/// Returns whether an address of `endpoint` becomes reserved or a gateway.
fn loses_address(old: &Network, new: &Network, reserved: &BTreeSet<IpAddr>, endpoint: &Endpoint) -> bool {
    endpoint.ep_iface.addresses().map(|address| address.addr()).any(|address| {
        // A CNI network does not reserve its gateway, because a container with a static address may be the router.
        let becomes_gateway = is_gateway(new, address) && !is_gateway(old, address);
        reserved.contains(&address) || (becomes_gateway && !endpoint.fixed)
    })
}

fn is_gateway(network: &Network, address: IpAddr) -> bool {
    network.subnets.iter().any(|subnet| subnet.gateway == Some(address))
}

/// Returns whether the new range excludes an address of `endpoint`. A static address does not have to be in the range.
fn leaves_range(old: &Network, new: &Network, endpoint: &Endpoint) -> bool {
    !endpoint.fixed
        && endpoint.ep_iface.addresses().any(|address| in_range(old, address.addr()) && !in_range(new, address.addr()))
}

/// Returns whether the update removes the DNS server address that `endpoint` was configured with.
fn loses_dns_server(old: &Network, new: &Network, endpoint: &Endpoint) -> bool {
    let uses_dns = old.history.dns_enabled.is_none_or(|since| endpoint.created >= since);
    if !uses_dns || endpoint.exposed.is_some() {
        return false;
    }

    // Docker containers use the well-known address, whose route follows the gateway.
    if endpoint.is_docker() {
        let before = plan::dns::well_known(old);
        return before.is_some() && before != plan::dns::well_known(new);
    }
    let remaining = plan::dns::servers(new);
    plan::dns::servers(old).iter().any(|server| !remaining.contains(server))
}

fn in_range(network: &Network, address: IpAddr) -> bool {
    network.subnet_of(address).is_some_and(|subnet| subnet.is_dynamic(address))
}

/// Returns whether an overlay's MTU is being raised above what the endpoint's host can send.
fn exceeds_underlay(cx: &Context, old: &Network, new: &Network, endpoint: &Endpoint) -> bool {
    let Some(mtu) = new.settings.mtu else { return false };
    if !new.settings.driver.has_stored_peers() || old.settings.mtu.is_some_and(|old_mtu| mtu <= old_mtu) {
        return false;
    }

    let is_local = endpoint.host == cx.this_host.id;
    let host = cx.registry.lock().hosts.get(&endpoint.host).map(|known| known.host.clone());
    // An overlay on a standalone host has no underlay.
    let Some(host) = host else { return false };
    let limit = if is_local { host_ip::underlay_mtu(cx) } else { host.underlay_mtu };
    mtu + plan::overlay::network_overhead(new, host.vtep.is_ipv6()) > limit
}

/// Lists the affected endpoints with their addresses and hosts. Returns `None` if there are none.
fn describe(cx: &Context, endpoints: &[Endpoint], is_affected: impl Fn(&Endpoint) -> bool) -> Option<String> {
    let affected: Vec<&Endpoint> = endpoints.iter().filter(|endpoint| is_affected(endpoint)).collect();
    if affected.is_empty() {
        return None;
    }

    let registry = cx.registry.lock();
    let mut names = Vec::new();
    for endpoint in affected.iter().take(MAX_LISTED) {
        let name = endpoint.display_name();
        let mut details: Vec<String> = endpoint.ep_iface.addresses().map(|a| a.addr().to_string()).collect();
        if endpoint.host != cx.this_host.id {
            let host = in_use::host_name(&registry, &endpoint.host).unwrap_or_else(|| endpoint.host.short().into());
            details.push(format!("on host {host}"));
        }
        names.push(if details.is_empty() { name } else { format!("{name} ({})", details.join(" ")) });
    }

    if affected.len() > MAX_LISTED {
        names.push(format!("and {} more", affected.len() - MAX_LISTED));
    }
    Some(names.join(", "))
}

/// Returns a warning for each protection that the update removes, because a definition that asks for one does not
/// attach to a network without it. Such definitions can be on any host or in an orchestrator, so they cannot be listed.
pub(super) fn lost_protections(old: &Network, new: &Network) -> Vec<String> {
    let values = option::effective(&old.options);
    let mut warnings = Vec::new();
    for option in option::missing_protections(&new.settings, &old.settings) {
        let key = option.key;
        let value = values.get(key).map(|value| value.replace(' ', "")).unwrap_or_default();
        warnings.push(format!(
            "containers may no longer start from a Podman or CNI definition of this network that has the option {key}; \
             hint: remove it from those definitions too, or restore it with `trunkline network update -o \
             {key}={value} {}`",
            old.name
        ));
    }
    warnings
}

/// Returns warnings about the parts of an update that need the user's help.
pub(super) fn advice(cx: &Context, old: &Network, new: &Network, endpoints: &[Endpoint]) -> Vec<String> {
    let before = &old.settings;
    let after = &new.settings;
    let gateways = |network: &Network| network.subnets.iter().map(|subnet| subnet.gateway).collect::<Vec<_>>();
    let has_docker = endpoints.iter().any(Endpoint::is_docker);
    let has_remote = endpoints.iter().any(|endpoint| endpoint.host != cx.this_host.id);
    let raises_mtu = after.mtu.is_some_and(|mtu| mtu > before.mtu.unwrap_or_default().max(ETHERNET_MTU));

    let mut warnings = Vec::new();
    if after.dns && !before.dns && !endpoints.is_empty() {
        warnings.push("running containers can be resolved now, but keep their current DNS servers until they restart");
    }

    if has_docker && gateways(old) != gateways(new) {
        warnings.push(
            "Docker remembers the old gateway of a running container; hint: restart the container before you connect \
             it to another network or disconnect it from one",
        );
    }
    if has_docker && after.dns && before.dns && plan::dns::servers(old) != plan::dns::servers(new) {
        warnings.push(
            "the DNS server no longer listens on the old gateway; hint: if a container's --dns setting names that \
             address, recreate it with the new gateway",
        );
    }
    if old.labels.contains_key(&Runtime::Docker.network_label()) {
        warnings.push(
            "`docker network inspect` keeps showing the original settings; hint: use `trunkline network inspect`",
        );
        // Docker does not pass a network's labels to its driver, so it is not known whether Compose has created it.
        warnings.push(
            "if a Compose file defines this network, the next `down` and `up` undo this update; hint: make the same \
             change in that file, where options go under driver_opts",
        );
    }

    if has_remote && raises_mtu && !after.driver.is_overlay() {
        warnings
            .push("the parent interfaces of other hosts must support the new MTU; hint: run `trunkline check` on them");
    }
    if has_remote && after.host_access && !before.host_access && !after.dhcp && !after.driver.is_overlay() {
        warnings.push(
            "other hosts allow host access only if they have an address in the subnet or a matching --host-access; \
             hint: run `trunkline check` on them",
        );
    }
    warnings.into_iter().map(str::to_owned).collect()
}
