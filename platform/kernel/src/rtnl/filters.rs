//! Installs and verifies the packet filters that protect overlays.
//!
//! The rules are sent over netlink, because `nft` may not be installed and takes longer than the rest of an attach.

use super::{Rtnl, anti_spoof, conntrack, host, nft::Table, observe, ports, socket::NetlinkError, vxlan_guard};
use crate::{Error, Filter, nat};
use std::collections::BTreeSet;

pub(super) fn is_installed(rtnl: &Rtnl, filter: &Filter) -> Result<bool, Error> {
    in_namespace(rtnl, filter, |table| table.is_installed().map_err(|error| error.with_op("list nftables rules")))
}

pub(super) fn install(rtnl: &Rtnl, filter: &Filter) -> Result<(), Error> {
    if is_installed(rtnl, filter)? {
        return Ok(());
    }
    in_namespace(rtnl, filter, |table| match filter {
        Filter::OverlaySources { .. } => {
            // Keep ports from being added or removed between reading their addresses and replacing the table.
            let _guard = rtnl.link_changes.lock();
            let mut socket = host::open_socket()?;
            let installed = observe::index(&socket, plan::overlay::BRIDGE)
                .and_then(|bridge| ports::neighbors_of(&mut socket, bridge))
                .and_then(|pairs| table.replace(anti_spoof::elements(&pairs)));
            installed.map_err(|error| error.with_op("install anti-spoofing rules"))
        }
        Filter::VxlanPorts(ports) => guard(table, ports).map_err(|error| error.with_op("install VXLAN port rules")),
    })
}

fn guard(table: &Table, ports: &BTreeSet<u16>) -> Result<(), NetlinkError> {
    table.replace(Vec::new())?;
    if ports.is_empty() {
        return Ok(());
    }
    // A container may have taken a port before the rules existed.
    match conntrack::delete(|flow| nat::flows::is_masqueraded_from(flow, ports)) {
        // The kernel has no connection tracking.
        Err(error) if error.errno == libc::EINVAL => Ok(()),
        result => result,
    }
}

/// Runs `work` with the filter's table, in the namespace that the table belongs to.
fn in_namespace<T>(rtnl: &Rtnl, filter: &Filter, work: impl FnOnce(&Table) -> Result<T, Error>) -> Result<T, Error> {
    match filter {
        Filter::OverlaySources { overlay, routers } => {
            let namespace = rtnl.context.sandbox(overlay)?;
            let _guard = namespace.enter()?;
            work(&anti_spoof::table(routers))
        }
        Filter::VxlanPorts(ports) => {
            let _guard = rtnl.context.host.enter()?;
            work(&vxlan_guard::table(ports))
        }
    }
}
