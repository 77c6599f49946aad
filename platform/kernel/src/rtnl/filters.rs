//! Installs and verifies the packet filters that protect overlays.
//!
//! The rules are sent over netlink, because `nft` may not be installed and takes longer than the rest of an attach.

use super::{
    Rtnl, anti_spoof, conntrack, host,
    nft::{self, Change, MessageType, Table},
    observe, ports,
    socket::NetlinkError,
    vxlan_guard,
};
use crate::{Error, Filter, VxlanPolicy, nat};
use std::collections::BTreeSet;

pub(super) fn is_installed(rtnl: &Rtnl, filter: &Filter) -> Result<bool, Error> {
    in_namespace(rtnl, filter, |table| {
        let matches = table.is_installed().and_then(|has_rules| match filter {
            Filter::Vxlan(policy) if has_rules => Ok(element_changes(table, policy, true)?.is_empty()),
            _ => Ok(has_rules),
        });
        matches.map_err(|error| error.with_op("list nftables rules"))
    })
}

pub(super) fn install(rtnl: &Rtnl, filter: &Filter) -> Result<(), Error> {
    in_namespace(rtnl, filter, |table| match filter {
        Filter::OverlaySources { .. } => {
            if table.is_installed().map_err(|error| error.with_op("list nftables rules"))? {
                return Ok(());
            }
            // Keep ports from being added or removed between reading their addresses and replacing the table.
            let _guard = rtnl.link_changes.lock();
            let mut socket = host::open_socket()?;
            let installed = observe::index(&socket, plan::overlay::BRIDGE)
                .and_then(|bridge| ports::neighbors_of(&mut socket, bridge))
                .and_then(|pairs| table.replace(anti_spoof::elements(&pairs)));
            installed.map_err(|error| error.with_op("install anti-spoofing rules"))
        }
        Filter::Vxlan(policy) => guard(table, policy).map_err(|error| error.with_op("install VXLAN port rules")),
    })
}

fn guard(table: &Table, policy: &VxlanPolicy) -> Result<(), NetlinkError> {
    if table.is_installed()? {
        return nft::commit(table.family, &element_changes(table, policy, true)?);
    }
    table.replace(element_changes(table, policy, false)?)?;
    if policy.ports.is_empty() {
        return Ok(());
    }
    // A container may have taken a port before the rules existed.
    match conntrack::delete(|flow| nat::flows::is_masqueraded_from(flow, &policy.ports)) {
        // The kernel has no connection tracking.
        Err(error) if error.errno == libc::EINVAL => Ok(()),
        result => result,
    }
}

/// Returns the changes that give the sets the elements of `policy`. Unless the table `exists`, its sets count as empty.
fn element_changes(table: &Table, policy: &VxlanPolicy, exists: bool) -> Result<Vec<Change>, NetlinkError> {
    let mut changes = Vec::new();
    for (set, desired) in vxlan_guard::elements(policy).into_iter().filter(|_| !policy.ports.is_empty()) {
        let observed = if exists { table.installed_keys(set)? } else { BTreeSet::new() };
        let stale: Vec<_> = observed.difference(&desired).cloned().collect();
        let missing: Vec<_> = desired.difference(&observed).cloned().collect();
        changes.extend(nft::set_elements(MessageType::DeleteElement, &table.name, set, &stale));
        changes.extend(nft::set_elements(MessageType::NewElement, &table.name, set, &missing));
    }
    Ok(changes)
}

/// Runs `work` with the filter's table, in the namespace that the table belongs to.
fn in_namespace<T>(rtnl: &Rtnl, filter: &Filter, work: impl FnOnce(&Table) -> Result<T, Error>) -> Result<T, Error> {
    match filter {
        Filter::OverlaySources { overlay, routers, floating } => {
            let namespace = rtnl.context.sandbox(overlay)?;
            let _guard = namespace.enter()?;
            work(&anti_spoof::table(routers, floating))
        }
        Filter::Vxlan(policy) => {
            let _guard = rtnl.context.host.enter()?;
            work(&vxlan_guard::table(&policy.ports))
        }
    }
}
