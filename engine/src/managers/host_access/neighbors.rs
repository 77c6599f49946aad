//! Gives each LAN container permanent neighbor entries for the host's addresses.
//!
//! The host-access interface must not answer ARP for them. Its replies would pass the parent interface, where the
//! host's DHCP client takes them for an address conflict and gives up its lease (RFC 5227 section 2.4).

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::view::Finding;
use model::{Endpoint, FindingCode, MIN_IPV6_MTU, Network, Subject};
use plan::{LinkTag, Neighbor, Op};

use crate::context::Context;
use crate::findings::AUTO_REPAIR_HINT;
use crate::interfaces::sandbox;
use crate::interfaces::sandbox::SandboxLinks;
use crate::managers::host_access::{self, HostAccessManager, foreign_routes, lan_sources};
use crate::registry::host_gateway;
use crate::{Error, findings};

/// Returns the changes that a container's entries need. Entries with other MAC addresses belong to the container.
fn drift(cx: &Context, network: &Network, endpoint: &Endpoint, links: &SandboxLinks) -> Result<Vec<Op>, kernel::Error> {
    let observed = cx.kernel.permanent_neighbors(&links.netns, links.link.index)?;
    let mac = plan::lan_access_mac(&network.id, &cx.this_host.id);
    let uses_ipv4 = !foreign_routes::is_routed_through_shim(cx, endpoint)?;

    let registry = cx.registry.lock();
    // The caller's copy may predate an update.
    let mut missing: BTreeSet<IpAddr> = BTreeSet::new();
    if let Some(current) = registry.networks.get(&network.id).filter(|current| current.settings.host_access) {
        let uses_ipv6 = endpoint.ep_iface.addrv6.is_some() || endpoint.accepts_ra(current);
        missing.extend(lan_sources::reachable_addresses(&registry, current));
        missing.extend(host_gateway::addresses(&registry, current, endpoint));
        let has_ipv6 = uses_ipv6 && !endpoint.disables_ipv6() && links.link.mtu >= MIN_IPV6_MTU;
        missing.retain(|address| if address.is_ipv4() { uses_ipv4 } else { has_ipv6 });
    }

    let mut ops = Vec::new();
    for entry in observed {
        let is_desired = missing.remove(&entry.address);
        if !is_desired && entry.mac == mac {
            ops.push(Op::DelNeighbor(entry));
        }
    }
    ops.extend(missing.into_iter().map(|address| Op::PutNeighbor(Neighbor { address, mac })));
    Ok(ops)
}

/// Brings the entries of one container up to date.
pub(super) fn converge(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    links: &SandboxLinks,
) -> Result<(), Error> {
    let failed = Error::kernel("set up host access in container", endpoint.display_name());
    let ops = drift(cx, network, endpoint, links).map_err(&failed)?;
    if !ops.is_empty() {
        cx.kernel.apply(&links.netns, LinkTag::of(endpoint.id.as_str()), &ops).map_err(&failed)?;
    }
    Ok(())
}

/// Brings the entries of all local containers on `network` up to date, even if some fail.
pub(super) fn converge_all(cx: &Context, network: &Network) -> Result<(), Error> {
    let endpoints: Vec<Endpoint> = cx.registry.lock().endpoints.on(&network.id).into_iter().cloned().collect();
    let mut result = Ok(());
    for endpoint in &endpoints {
        let updated = match sandbox::observe_sandbox(cx, endpoint) {
            Ok(Some(links)) => converge(cx, network, endpoint, &links),
            other => other.map(drop),
        };
        result = result.and(updated);
    }
    result
}

/// Reports the `endpoints` whose entries are wrong. Other checks report a sandbox that cannot be inspected.
pub(super) fn check(cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Vec<Finding> {
    let mut found = Vec::new();
    for endpoint in endpoints {
        let Ok(Some(links)) = sandbox::observe_sandbox(cx, endpoint) else { continue };
        let ops = drift(cx, network, endpoint, &links).unwrap_or_default();
        if links.link.up && !ops.is_empty() && !foreign_routes::has_shim(cx, network) {
            let problem = format!("{}; hint: {AUTO_REPAIR_HINT}", findings::changes(&ops));
            found.push(Finding::new(
                FindingCode::HostAccessUnavailable,
                Subject::Endpoint,
                endpoint.display_name(),
                problem,
            ));
        }
    }
    found
}

impl HostAccessManager {
    /// Updates the containers of the networks on which the host's addresses have changed.
    pub(super) fn follow_host_addresses(&self, cx: &Context) {
        let mut followed = self.followed.lock();
        let previous = std::mem::take(&mut *followed);
        for network in host_access::lan_networks(cx) {
            let addresses = lan_sources::reachable_addresses(&cx.registry.lock(), &network);
            if previous.get(&network.id) != Some(&addresses)
                && let Err(error) = converge_all(cx, &network)
            {
                tracing::debug!(network = %network.name, %error, "failed to update a container; the audit will retry");
            }
            followed.insert(network.id, addresses);
        }
    }
}
