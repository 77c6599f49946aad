//! Deletes the interfaces that still derive from the old ID of a merged network.

use model::{Endpoint, Network};
use plan::{LinkTag, Neighbor, Op};
use store::Txn;

use crate::Error;
use crate::context::Context;
use crate::interfaces::{namespaces, sandbox};
use crate::networks::dismantle;
use crate::schema::{access, merged};

/// Deletes the interfaces that derive from the old IDs. Call this just before the reconciliation that creates new ones.
pub(crate) fn remove_old_interfaces(cx: &Context) -> Result<(), Error> {
    for (old, new) in merged::pending(&*cx.local)? {
        // The shared store may not have been read yet, and the old interfaces work until it has.
        let Some(network) = cx.registry.lock().networks.get(&new).cloned() else { continue };
        let network = Network { id: old, ..network };

        dismantle::remove_host_access_link(cx, &network)?;
        let removed = cx.kernel.remove_namespace(&namespaces::namespace_path(cx, &network));
        removed.map_err(Error::kernel("replace the DNS interface of network", &network.name))?;

        let endpoints = cx.registry.lock().ready_endpoints(&new);
        let mut result = Ok(());
        for endpoint in &endpoints {
            result = result.and(forget_neighbors(cx, &network, endpoint));
        }
        result?;
        access::commit_to(&*cx.local, "merge network", &network.name, Txn::new().delete(merged::key(&network.id)))?;
    }
    Ok(())
}

/// Deletes a container's entries for the MAC addresses of the host-access and DNS interfaces of the `old` network.
fn forget_neighbors(cx: &Context, old: &Network, endpoint: &Endpoint) -> Result<(), Error> {
    let Some(links) = sandbox::observe_sandbox(cx, endpoint)? else { return Ok(()) };
    let failed = Error::kernel("update the neighbors of container", endpoint.display_name());

    let mac = plan::lan_access_mac(&old.id, &cx.this_host.id);
    let mut stale = cx.kernel.permanent_neighbors(&links.netns, links.link.index).map_err(&failed)?;
    stale.retain(|entry| entry.mac == mac);
    // ARP would take most of a minute to correct these. A deletion ignores the MAC address.
    stale.extend(plan::dns::listen_addresses(old).into_iter().map(|address| Neighbor { address, mac }));

    let ops: Vec<Op> = stale.into_iter().map(Op::DelNeighbor).collect();
    cx.kernel.apply(&links.netns, LinkTag::of(endpoint.id.as_str()), &ops).map_err(&failed)?;
    Ok(())
}
