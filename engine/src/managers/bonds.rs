//! Announces the endpoints' addresses when a port of the bond below their parent changes.
//!
//! Switches keep sending a silent endpoint's frames toward a failed port. The kernel notifies the interfaces above a
//! bond only in active-backup mode (drivers/net/bonding/bond_main.c, `bond_change_active_slave`).

use kernel::KernelEvent;
use model::Network;
use plan::LinkInfo;

use crate::context::Context;
use crate::interfaces::links;
use crate::managers::{Manager, Repair};
use crate::registry::addresses::excluded_addresses;

pub(crate) struct BondManager;

impl Manager for BondManager {
    /// Reacts to every change of a port, because the bond can fail over long after the carrier has changed.
    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        if let KernelEvent::LinkChanged(LinkInfo { master: Some(master), .. }) = event
            && let Err(error) = announce_above(cx, *master)
        {
            tracing::warn!(%error, "failed to announce IP addresses after a port changed");
        }
        Vec::new()
    }
}

fn announce_above(cx: &Context, master: u32) -> Result<(), kernel::Error> {
    let master = cx.kernel.host_link_by_index(master)?;
    let Some(bond) = master.filter(|link| link.is_bond() && link.carrier) else { return Ok(()) };

    let mut above = cx.kernel.host_links()?;
    let indexes = plan::parent::dependent_links(&above, &bond.name);
    above.retain(|link| indexes.contains(&link.index));

    let networks: Vec<Network> = cx.registry.lock().ready_networks().cloned().collect();
    for network in &networks {
        if let Some(parent) = excluded_addresses::lan(network)
            && above.iter().any(|link| link.name == parent.as_str())
        {
            announce_endpoints(cx, network);
        }
    }
    Ok(())
}

fn announce_endpoints(cx: &Context, network: &Network) {
    let endpoints = cx.registry.lock().ready_endpoints(&network.id);
    for endpoint in &endpoints {
        let link = cx.registry.lock().endpoints.link(&endpoint.id).cloned();
        if let Some(link) = link {
            links::announce(cx, network, endpoint, &link);
        }
    }
}
