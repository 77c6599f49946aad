//! Records the IPv6 sysctls that a container has set itself, so that [`plan::sysctls`] yields to them.
//!
//! No runtime tells a plugin about them all, so they are read from the kernel. Some are in the namespace's defaults
//! before the interface exists. Podman and Docker before 28 write theirs after the attach, and a privileged container
//! can at any time. Those show as a difference from what Trunkline has written.

use kernel::Netns;
use model::{Container, Endpoint, EndpointId, Ipv6Sysctl, Ipv6Sysctls, Network, Runtime, Stage};

use crate::context::Context;
use crate::interfaces::{namespaces, sandbox};
use crate::managers::set::Managers;
use crate::networks::podman;
use crate::request::EndpointRequest;
use crate::{Error, persist};

/// Reads what the container in `netns` has chosen for new interfaces.
pub(crate) fn chosen_defaults(cx: &Context, network: &Network, netns: &Netns) -> Result<Ipv6Sysctls, kernel::Error> {
    if *netns == Netns::Host {
        return Ok(Ipv6Sysctls::new());
    }
    Ok(plan::sysctls::chosen_defaults(network, cx.kernel.ipv6_sysctls(netns, "default")?))
}

/// Returns what a Podman container has configured for the requested interface. Podman writes that only at the start,
/// and not when `podman network reload` replaces the interface.
pub(crate) fn configured_in_podman(request: &EndpointRequest) -> Option<Ipv6Sysctls> {
    let owner = request.owner.as_ref().filter(|owner| owner.runtime == Runtime::Podman)?;
    podman::link_sysctls(&Container::field(&owner.container)?, request.ifname.as_ref()?)
}

/// Returns the container's own sysctls for an endpoint whose interface is about to appear in `netns`.
pub(crate) fn for_new_link(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    netns: &Netns,
) -> Result<Ipv6Sysctls, kernel::Error> {
    let mut sysctls = chosen_defaults(cx, network, netns)?;
    if let Some(handoff) = cx.registry.lock().runtimes.handoffs.get(&endpoint.id) {
        // Before version 26, Docker itself disables IPv6 in every namespace, so only the configuration can tell.
        let may_be_dockers = !handoff.is_named && endpoint.container.disables_ipv6 == Some(false);
        // Docker enables IPv6 where it has assigned an address, and the start fails if that address then disappears.
        if may_be_dockers || endpoint.ep_iface.addrv6.is_some() {
            sysctls.remove(&Ipv6Sysctl::DisableIpv6);
        }
    }
    sysctls.extend(&endpoint.sysctls);
    Ok(sysctls)
}

/// Reads the container's sysctls, and records any change. The caller must hold the endpoint's lock.
pub(crate) fn follow(cx: &Context, managers: &Managers, id: &EndpointId) -> Result<(), Error> {
    let Some((network, endpoint)) = followed_endpoint(cx, id) else { return Ok(()) };
    let sysctls = match read(cx, &network, &endpoint) {
        Err(error) if error.is_namespace_gone() => return Ok(()),
        sysctls => sysctls.map_err(Error::kernel("read the sysctls of container", endpoint.display_name()))?,
    };
    record(cx, managers, &endpoint, sysctls)
}

/// Returns an endpoint if it is in a container, and if its IPv6 sysctls can matter. On a LAN they always can, because a
/// container that enables IPv6 may get a public address from the router.
pub(crate) fn followed_endpoint(cx: &Context, id: &EndpointId) -> Option<(Network, Endpoint)> {
    let (network, endpoint) = cx.registry.lock().committed_endpoint(id)?;
    let is_moving = persist::handoff_stage(cx, id).is_some_and(|stage| stage != Stage::Live);
    let is_ipv4_only =
        endpoint.sysctls.is_empty() && Ipv6Sysctl::DisableIpv6.is_on(&plan::sysctls::planned(&network, &endpoint));
    if is_moving || (is_ipv4_only && network.settings.driver.is_overlay()) || endpoint.exposed.is_some() {
        return None;
    }
    Some((network, endpoint))
}

fn read(cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<Ipv6Sysctls, kernel::Error> {
    let netns = namespaces::netns_of(&endpoint.attachment);
    let Some(link) = sandbox::observe_endpoint(cx, endpoint)?.pop() else {
        return for_new_link(cx, network, endpoint, &netns);
    };

    let mut sysctls = endpoint.sysctls.clone();
    if link.info.up && !plan::is_unfinished(&link) {
        let observed = cx.kernel.ipv6_sysctls(&netns, &link.info.name)?;
        sysctls.extend(plan::sysctls::changed(network, endpoint, observed));
    }
    Ok(sysctls)
}

/// Saves `sysctls` as the container's own, without waiting for a shared store. The caller holds the endpoint's lock.
pub(crate) fn record(
    cx: &Context,
    managers: &Managers,
    endpoint: &Endpoint,
    sysctls: Ipv6Sysctls,
) -> Result<(), Error> {
    if sysctls == endpoint.sysctls {
        return Ok(());
    }
    persist::update_without_waiting(cx, &Endpoint { sysctls, ..endpoint.clone() })?;
    managers.deliver_changes(cx);
    Ok(())
}
