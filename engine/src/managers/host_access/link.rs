//! Creates and repairs the host-access interface of a network.

use crate::Error;
use crate::context::Context;
use crate::host::drift::{Drift, drifts, host_drift, repaired};
use crate::host::links::apply_beside;
use crate::locks::Lock;
use crate::managers::host_access::HostAccessManager;
use crate::managers::host_access::addresses::{assert_shim, claim_shim, forget_shim, lock_shim};
use kernel::Netns;
use model::{Network, NetworkId};
use plan::{LinkInfo, LinkPlan, LinkTag, Op};

/// Removes the host's link on an earlier network of the same name whose record was lost: it has the routes that
/// this plan wants, to containers that run on.
fn remove_lost_shims(cx: &Context, plan: &LinkPlan) -> Result<(), Error> {
    let failed = || Error::kernel("replace", &plan.link.alias);
    let links = cx.kernel.host_links().map_err(failed())?;
    let known: Vec<u32> =
        cx.registry.lock().networks.values().map(|network| plan::host_access_tag(&network.id).0).collect();
    let is_lost =
        |link: &&LinkInfo| link.alias.as_deref() == Some(plan.link.alias.as_str()) && !known.contains(&link.group);
    for link in links.iter().filter(is_lost) {
        cx.kernel.apply(&Netns::Host, LinkTag(link.group), &[Op::DelLink]).map_err(failed())?;
    }
    Ok(())
}

/// Brings this host's shim up to date with its endpoints.
pub(crate) fn refresh_shim(manager: &HostAccessManager, cx: &Context, network: &Network) -> Result<(), Error> {
    let _guard = lock_shim(cx, &network.id);
    let failed = || Error::kernel("set up host access to network", &network.name);
    if !cx.registry.lock().networks.contains_key(&network.id) {
        // An unfinished operation is undone whose network has gone since: so must the shim.
        let gone = cx.kernel.apply(&Netns::Host, plan::host_access_tag(&network.id), &[Op::DelLink]);
        return gone.map(drop).map_err(failed());
    }
    if cx.registry.lock().is_being_removed(&network.id) {
        // The removal may have deleted the shim already: a new one would stay for good.
        return Ok(());
    }
    claim_shim(manager, cx, network)?;
    let Some(plan) = shim_plan(manager, cx, network) else {
        // Whether it has addresses by right, only the store can tell.
        if manager.needs_record(network) && !cx.registry.lock().sync.first_pending() && cx.records.outage().is_none() {
            cx.kernel.apply(&Netns::Host, plan::host_access_tag(&network.id), &[Op::DelLink]).map_err(failed())?;
        }
        return Ok(());
    };
    let parent = network.parent.as_ref().map(|parent| cx.kernel.host_link(parent).map_err(failed())).transpose()?;
    if parent.flatten().is_none() {
        // It went with its parent, and is made when that is back.
        return Ok(());
    }
    let seen = cx.kernel.observe(&Netns::Host, Some(&[plan.link.tag])).map_err(failed())?;
    for drift in drifts(vec![plan], &seen) {
        apply_beside(cx, &Netns::Host, drift.plan.link.tag, drift.ops).map_err(failed())?;
    }
    Ok(())
}

/// This host's shim of a network has lost its record: it keeps its addresses, if they are nobody else's by now and
/// an endpoint here needs it.
pub(super) fn shim_lost(manager: &HostAccessManager, cx: &Context, network: &NetworkId) {
    let Some(network) = cx.registry.lock().networks.get(network).cloned() else { return };
    if cx.records.outage().is_some() {
        // The next list of the store tells it again.
        return;
    }
    let kept = assert_shim(manager, cx, &network)
        .map_err(Error::store("restore the host-access address of network", &network.name));
    let settled = kept.and_then(|kept| if kept { Ok(()) } else { forget_shim(manager, cx, &network) });
    if let Err(error) = settled.and_then(|()| refresh_shim(manager, cx, &network)) {
        tracing::error!(network = %network.name, %error, "failed to restore host access");
    }
}

/// The plan of this host's shim on a network, if it has one.
pub(crate) fn shim_plan(manager: &HostAccessManager, cx: &Context, network: &Network) -> Option<LinkPlan> {
    let registry = cx.registry.lock();
    let addresses = manager.addresses(network);
    if !network.settings.host_access || addresses.is_empty() {
        return None;
    }
    let here = registry.endpoints.on(&network.id).into_iter().flat_map(|e| e.ep_iface.addresses());
    // Containers whose records were lost go on, too.
    let unknown = registry.unknown_links.links().iter().filter(|link| link.network() == Some(network.name.as_str()));
    let reached = here.chain(unknown.flat_map(|link| link.addresses.iter().copied())).map(|a| a.addr());
    plan::host_access_link(network, &addresses, &reached.collect::<Vec<_>>())
}

/// Creates the host-access interface of a new network.
pub(crate) fn create_host_access_link(
    manager: &HostAccessManager,
    cx: &Context,
    network: &Network,
) -> Result<(), Error> {
    let Some(plan) = shim_plan(manager, cx, network) else { return Ok(()) };
    remove_lost_shims(cx, &plan)?;
    let created = apply_beside(cx, &Netns::Host, plan.link.tag, plan::delta(&plan, None));
    created.map(drop).map_err(Error::kernel("create the host interfaces for network", &network.name))
}

/// Returns the host-access interfaces that differ from their desired state.
pub(super) fn host_access_drift(manager: &HostAccessManager, cx: &Context) -> Result<Vec<(Network, Drift)>, Error> {
    let networks: Vec<Network> =
        cx.registry.lock().ready_networks().filter(|n| n.settings.host_access).cloned().collect();
    host_drift(cx, networks.into_iter().filter_map(|n| shim_plan(manager, cx, &n).map(|plan| (n, plan))).collect())
}

/// Repairs all host-access interfaces, except those of networks that are being created or removed.
pub(crate) fn repair_host_access_links(manager: &HostAccessManager, cx: &Context) {
    let drifted = host_access_drift(manager, cx)
        .inspect_err(|error| tracing::error!(%error, "failed to inspect host interfaces"));
    for (network, drift) in drifted.unwrap_or_default() {
        let Some(_guard) = cx.locks.try_take(Lock::Network(network.id.clone())) else { continue };
        if cx.registry.lock().networks.is_ready(&network.id) {
            repaired(&drift, refresh_shim(manager, cx, &network));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;
    use kernel::{Kernel, Netns};

    fn routes(host: &TestHost, network: &model::Network) -> Vec<String> {
        let links = host.kernel.observe(&Netns::Host, Some(&[plan::host_access_tag(&network.id)])).unwrap();
        links.iter().flat_map(|link| &link.routes).map(|route| route.destination.addr().to_string()).collect()
    }

    /// An older copy of the store does not know a container that runs on.
    #[test]
    fn the_host_reaches_containers_that_no_record_knows() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let copy = host.copy_of_store();
        host.attach(&network, "a");
        let before = routes(&host, &network);
        assert_eq!(before.len(), 1);
        host.replace_store(copy);
        assert_eq!(routes(&host, &network), before);
        let next = host.attach(&network, "b");
        assert_eq!(routes(&host, &network).len(), 2);
        host.detach(&next);
        assert_eq!(routes(&host, &network), before);
        // The host's link on the network made anew replaces that on the lost one.
        host.lose_store();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        assert_eq!(routes(&host, &network), before);
        assert_eq!(host.made_links().len(), 1, "{:?}", host.made_links());
    }

    /// People reach their containers by links of their own.
    #[test]
    fn a_route_that_somebody_else_has_stays_and_keeps_no_container_from_starting() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let next = host.attach(&network, "a").ep_iface.addr.unwrap().addr().to_bits() + 1;
        let destination = std::net::IpAddr::from(std::net::Ipv4Addr::from_bits(next)).into();
        let route = plan::Route { destination, via: None, source: None, metric: None };
        host.kernel.add_host_route("eth0", route);
        host.attach_docker(&network);
        assert_eq!(routes(&host, &network).len(), 1);
        host.attach(&network, "b");
        assert_eq!(routes(&host, &network).len(), 2);
    }
}
