//! Finds the siblings of the exposed addresses: the host's own containers on the same parent interface.
//!
//! Their frames arrive like those of any device on the LAN. If they were treated as such, a container without host
//! access could reach the host's ports through an exposed address.

use ipnet::IpNet;
use kernel::{Error, Netns, SandboxPath};
use model::{Endpoint, Network};
use plan::nft::exposed::Siblings;
use plan::{LinkTag, Neighbor, Op};

use super::layout;
use crate::context::Context;
use crate::managers::host_access::HostAccessManager;

/// Lists the local containers of all networks that share the parent of the endpoints in `namespace`.
pub(super) fn list(cx: &Context, host_access: &HostAccessManager, namespace: &SandboxPath) -> Siblings {
    let mut siblings = Siblings::default();
    let registry = cx.registry.lock();
    let Some(own) = layout::network_of(&registry, namespace) else { return siblings };
    let exposed = registry.endpoints.inside(&namespace.id);
    let subnets: Vec<IpNet> = exposed.iter().flat_map(|endpoint| endpoint.ep_iface.addresses()).collect();

    let shares_parent = |network: &&Network| network.parent == own.parent && !network.settings.driver.is_overlay();
    for network in registry.networks.values().filter(shares_parent) {
        for endpoint in registry.endpoints.on(&network.id) {
            // A container in another subnet reaches both URLs through the router, like any other client.
            if endpoint.exposed.is_some() || !overlaps(endpoint, &subnets) {
                continue;
            }

            let addresses = endpoint.ep_iface.addresses().map(|address| address.addr());
            if network.id != own.id || !network.settings.host_access {
                siblings.isolated.extend(addresses);
                // A guard also lets its container send from the network's floating IPs.
                if endpoint.is_guarded(network) {
                    siblings.isolated.extend(&network.settings.floating_ips);
                }
            } else if let Some(mac) = host_access.mac_of(endpoint) {
                siblings.admitted.extend(addresses.map(|address| Neighbor { address, mac }));
            }
        }
    }

    siblings.isolated.retain(|address| address.is_ipv4());
    siblings.admitted.retain(|sibling| sibling.address.is_ipv4());
    siblings
}

fn overlaps(endpoint: &Endpoint, subnets: &[IpNet]) -> bool {
    let mut prefixes = endpoint.ep_iface.addresses();
    prefixes.any(|own| subnets.iter().any(|subnet| subnet.contains(&own) || own.contains(subnet)))
}

/// Gives each exposed address the permanent neighbor entries that the host has for the admitted `siblings`. A device
/// on the LAN could otherwise claim a sibling's address with ARP, and pass the firewall rules for the parent.
pub(super) fn pin(cx: &Context, namespace: &SandboxPath, siblings: &Siblings) -> Result<(), Error> {
    let registry = cx.registry.lock();
    let Some(network) = layout::network_of(&registry, namespace) else { return Ok(()) };
    let host_mac = plan::lan_access_mac(&network.id, &cx.this_host.id);
    let inside = registry.endpoints.inside(&namespace.id);
    let tags: Vec<LinkTag> =
        inside.iter().filter(|it| it.network == network.id).map(|it| LinkTag::of(it.id.as_str())).collect();
    drop(registry);

    let netns = Netns::Sandbox(namespace.clone());
    let mut result = Ok(());
    for link in cx.kernel.observe(&netns, Some(&tags))? {
        let mut observed = cx.kernel.permanent_neighbors(&netns, link.info.index)?;
        // The entries for the host's own addresses belong to host access.
        observed.retain(|entry| entry.mac != host_mac);

        let obsolete = observed.iter().filter(|entry| !siblings.admitted.contains(entry));
        let missing = siblings.admitted.iter().filter(|entry| !observed.contains(entry));
        let ops: Vec<Op> =
            obsolete.copied().map(Op::DelNeighbor).chain(missing.copied().map(Op::PutNeighbor)).collect();
        if link.info.up && !ops.is_empty() {
            let applied = cx.kernel.apply(&netns, LinkTag(link.info.group), &ops);
            result = result.and(applied.map(drop));
        }
    }
    result
}
