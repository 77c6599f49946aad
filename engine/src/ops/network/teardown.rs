//! Removes the records and interfaces of a network. Every step can be retried.

use crate::context::Context;
use crate::host::links::remove_host_link;
use crate::intent::Subject;
use crate::managers::host_access::addresses::release_shims;
use crate::managers::probe::listen::close_unused_lan;
use crate::managers::set::Managers;
use crate::ops::endpoint::sticky::forget_former_of;
use crate::records::removed_at;
use crate::registry::excluded_addresses;
use crate::{Error, schema};
use model::{Network, ProvisionedLink};
use plan::LinkTag;

/// Removes provisioned parents that nothing stands on: from the kernel, from the store, from memory.
pub(crate) fn remove_parents(cx: &Context, parents: &[ProvisionedLink]) -> Result<(), Error> {
    // The uppermost first: a lower link would take it along, unannounced.
    parents.iter().rev().try_for_each(|link| remove_host_link(cx, LinkTag(link.group), link.name.as_str()))?;
    let txn = schema::delete_parents(store::Txn::new(), parents);
    cx.local.commit(txn).map_err(Error::store("delete", "the records of unused parent interfaces"))?;
    cx.registry.lock().remove_parents(parents);
    Ok(())
}

/// Takes a network without endpoints, and the parents that were made for it, out of the kernel and
/// the store.
pub(crate) fn withdraw_network(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    parents: &[ProvisionedLink],
) -> Result<(), Error> {
    let failed = || Error::store("remove network", &network.name);
    release_shims(&managers.host_access, cx, network)?;
    let pending = cx.records.submit_network_removal(network, parents);
    let gone = remove_links(cx, managers, network, parents);
    let deleted = pending.wait();
    gone?;
    let removed = deleted.as_ref().map_or(0, |commit| commit.revision);
    removed_at(deleted).map_err(failed())?;
    cx.records.delete_local_records(network, parents)?;
    forget_network(cx, network, parents, removed);
    forget_former_of(cx, &network.id);
    leave_parent(cx, managers, network);
    cx.intents.settle(Subject::Network(network.id.clone()))
}

/// What this host has of a network that is no more.
pub(crate) fn withdraw_local(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    parents: &[ProvisionedLink],
) -> Result<(), Error> {
    remove_links(cx, managers, network, parents)?;
    cx.records.delete_local_records(network, parents)?;
    forget_network(cx, network, parents, 0);
    leave_parent(cx, managers, network);
    Ok(())
}

/// After a parent's last network: whatever comes to the parent next finds no link of ours there.
fn leave_parent(cx: &Context, managers: &Managers, network: &Network) {
    if let Some(parent) = excluded_addresses::lan(network)
        && close_unused_lan(&managers.probe, cx, parent)
    {
        cx.kernel.await_temp_links(parent);
    }
}

fn forget_network(cx: &Context, network: &Network, parents: &[ProvisionedLink], removed: u64) {
    let mut registry = cx.registry.lock();
    registry.remove_parents(parents);
    if registry.networks.contains_key(&network.id) {
        registry.forget_network(network);
    }
    cx.records.confirm_network_removal(&mut registry, &network.id, removed);
}

fn remove_links(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    parents: &[ProvisionedLink],
) -> Result<(), Error> {
    managers.iter().rev().try_for_each(|manager| manager.remove_network(cx, network))?;
    // The uppermost first: a lower link would take it along, unannounced.
    parents.iter().rev().try_for_each(|link| remove_host_link(cx, LinkTag(link.group), link.name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managers::host_access::link::refresh_shim;
    use crate::registry::phase::Phase;
    use crate::test_host::TestHost;

    /// A network can be removed as soon as its last endpoint is forgotten, before the detach updates the shim.
    #[test]
    fn a_late_detach_does_not_make_the_shim_of_a_removed_network_again() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("host_access", "true")]);
        let made = host.made_links();
        assert_eq!(made.len(), 1, "{made:?}");
        host.engine.cx.registry.lock().networks.enter(&network.id, Phase::Removing);
        remove_links(&host.engine.cx, &host.engine.managers, &network, &[]).unwrap();
        refresh_shim(&host.engine.managers.host_access, &host.engine.cx, &network).unwrap();
        assert!(host.made_links().is_empty(), "{:?}", host.made_links());
    }
}
