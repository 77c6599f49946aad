//! Removes the records and interfaces of a network. Every step can be retried.

use kernel::Netns;
use model::{Network, ProvisionedLink};
use plan::LinkTag;

use crate::addresses::{claims, hints};
use crate::context::Context;
use crate::interfaces::links;
use crate::managers::set::Managers;
use crate::networks::{bridge_vlan, local_parent};
use crate::records::intent::Subject;
use crate::registry::addresses::excluded_addresses;
use crate::schema::access;
use crate::{Error, schema};

/// Removes unused provisioned parents from the kernel, the store and the registry.
pub(crate) fn remove_parents(cx: &Context, parents: &[ProvisionedLink]) -> Result<(), Error> {
    remove_parent_links(cx, parents)?;

    let txn = schema::delete_parents(store::Txn::new(), parents);
    cx.local.commit(txn).map_err(Error::store("delete", "the records of unused parent interfaces"))?;
    cx.registry.lock().remove_parents(parents);
    Ok(())
}

/// Removes an empty network and its provisioned `parents` from the kernel and the store.
pub(crate) fn teardown_network(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    parents: &[ProvisionedLink],
) -> Result<(), Error> {
    managers.host_access.release_all_hosts(cx, network)?;
    cx.registry.lock().discard_addresses(&network.id);
    claims::flush(cx)?;

    let pending = cx.records.submit_network_removal(network, parents);
    let links_removed = remove_links(cx, managers, network, parents);
    let deleted = pending.wait();
    links_removed?;
    access::unless_conflict(deleted).map_err(Error::store("remove network", &network.name))?;

    cx.records.delete_local_records(network, parents)?;
    local_parent::forget(cx, network)?;
    forget_network(cx, network, parents);
    hints::delete_all(cx, &network.id);
    release_parent(cx, managers, network);
    cx.intents.clear(Subject::Network(network.id.clone()))
}

/// Removes this host's links and local records for a network that is no longer in the store.
pub(crate) fn teardown_local_network(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    parents: &[ProvisionedLink],
) -> Result<(), Error> {
    remove_links(cx, managers, network, parents)?;
    cx.records.delete_local_records(network, parents)?;
    local_parent::forget(cx, network)?;
    forget_network(cx, network, parents);
    release_parent(cx, managers, network);
    Ok(())
}

/// Stops probing on a parent after its last network is removed, and waits until the temporary links on it are deleted
/// so that they cannot conflict with its next user.
fn release_parent(cx: &Context, managers: &Managers, network: &Network) {
    if let Some(parent) = excluded_addresses::lan(network)
        && managers.probe.close_unused_listener(cx, parent)
    {
        cx.kernel.await_temp_links(parent);
    }
}

fn forget_network(cx: &Context, network: &Network, parents: &[ProvisionedLink]) {
    let mut registry = cx.registry.lock();
    registry.remove_parents(parents);
    if registry.networks.contains_key(&network.id) {
        registry.remove_network(network);
    }
}

fn remove_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    parents: &[ProvisionedLink],
) -> Result<(), Error> {
    for manager in managers.iter().rev() {
        manager.remove_network(cx, network)?;
    }
    remove_parent_links(cx, parents)
}

fn remove_parent_links(cx: &Context, parents: &[ProvisionedLink]) -> Result<(), Error> {
    // Delete from the top down, because deleting a lower link implicitly deletes the links above it.
    for link in parents.iter().rev() {
        links::remove_host_link(cx, LinkTag(link.group), link.name.as_str())?;
        bridge_vlan::leave(cx, link)?;
    }
    Ok(())
}

/// Removes the host-access interface of a network that stayed with the cluster, or was merged into another.
pub(crate) fn remove_host_access_link(cx: &Context, network: &Network) -> Result<(), Error> {
    let tag = plan::host_access_tag(&network.id);
    let name = plan::host_access_name(&network.id);
    let observed = cx.kernel.observe(&Netns::Host, Some(&[tag])).map_err(Error::kernel("inspect", &name))?;
    // Another host chose the network's ID, and thus the tag.
    if observed.iter().any(|link| link.info.name == name) { links::remove_host_link(cx, tag, &name) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::phase::Phase;
    use crate::testing::test_host::TestHost;

    /// A network can be removed as soon as its last endpoint leaves the registry, before the detach updates the
    /// host-access interface.
    #[test]
    fn late_detach_does_not_recreate_host_access_link_of_removed_network() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let endpoint = host.attach(&network, "a");
        let links = host.created_links();
        assert_eq!(links.len(), 1, "{links:?}");
        host.engine.cx.registry.lock().remove_endpoint(&endpoint.id);
        host.engine.cx.registry.lock().networks.enter(&network.id, Phase::Removing);
        remove_links(&host.engine.cx, &host.engine.managers, &network, &[]).unwrap();
        host.engine.managers.host_access.ensure_link(&host.engine.cx, &network).unwrap();
        assert!(host.created_links().is_empty(), "{:?}", host.created_links());
    }
}
