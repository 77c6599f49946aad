//! Where the underlay of another host carries less than this one's.

use crate::context::Context;
use crate::host::addresses::VXLAN_PORT;
use crate::managers::overlay::OverlayManager;
use crate::registry::Registry;
use model::view::Finding;
use model::{Driver, FindingCode, HostId, Network};
use std::collections::BTreeSet;

/// Why large packets of an overlay don't reach some hosts, each in a line with what to do. From what the hosts have
/// registered: a way between them that carries less than either end is for `check --peers` to find.
pub(crate) fn mtu_warnings(registry: &Registry, me: &HostId, network: &Network) -> Vec<String> {
    let Some(here) = registry.hosts().get(me).filter(|_| network.settings.driver.has_stored_peers()) else {
        return Vec::new();
    };
    let overhead = plan::overlay::overhead(here.host.vtep.is_ipv6());
    let sent = network.settings.mtu.map_or(here.host.underlay_mtu, |mtu| mtu + overhead);
    let others = || registry.hosts().values().map(|h| &h.host).filter(|h| h.id != *me && h.underlay_mtu < sent);
    let Some(least) = others().map(|h| h.underlay_mtu).min() else { return Vec::new() };
    let fits = least.saturating_sub(overhead);
    let warning = |host: &model::Host| {
        let (name, theirs) = (&host.name, host.underlay_mtu);
        format!(
            "host {name} has an underlay MTU of {theirs}, but this overlay needs {sent}; hint: recreate the network \
             with -o mtu={fits}, or raise the MTU on {name}"
        )
    };
    others().map(warning).collect()
}

/// The warnings of an overlay.
pub(crate) fn current_mtu_warnings(cx: &Context, network: &Network) -> Vec<String> {
    mtu_warnings(&cx.registry.lock(), &cx.this_host.id, network)
}

/// The same of all overlays that this host has endpoints of, as `status` and `check` show them.
pub(crate) fn mtu_findings(cx: &Context) -> Vec<Finding> {
    let registry = cx.registry.lock();
    let used = registry.networks.values().filter(|n| !registry.endpoints.on(&n.id).is_empty());
    used.flat_map(|n| {
        mtu_warnings(&registry, &cx.this_host.id, n)
            .into_iter()
            .map(|w| Finding::new(FindingCode::MtuMismatch, "overlay", &n.name, w))
    })
    .collect()
}

/// Whether the containers here may know more neighbours than the kernel keeps for all of them together: then
/// packets are lost here and there, and only the kernel's log says why.
pub(super) fn neighbour_findings(manager: &OverlayManager, cx: &Context) -> Vec<Finding> {
    let Some(limit) = cx.kernel.settings().ok().and_then(|settings| settings.neighbor_limit) else {
        return Vec::new();
    };
    let needed: usize = {
        let tables = manager.tables.lock();
        let registry = cx.registry.lock();
        let here = |network: &Network| registry.endpoints.on(&network.id).len();
        let remote = |network: &Network| tables.peers(&network.id).map_or(0, plan::PeerTable::len);
        registry.networks.values().map(|network| here(network) * (here(network) + remote(network))).sum()
    };
    if needed <= limit as usize {
        return Vec::new();
    }
    let enough = needed.next_power_of_two() * 2;
    let problem = format!(
        "containers on this host may need {needed} neighbor entries, but the kernel limit is {limit}; hint: run \
         `sysctl -w net.ipv4.neigh.default.gc_thresh3={enough} net.ipv6.neigh.default.gc_thresh3={enough}`"
    );
    vec![Finding::new(FindingCode::NeighborTableTooSmall, "host", &cx.this_host.name, problem)]
}

/// The UDP ports of the overlays that hosts of this store share, the lowest first; if there are none, the usual
/// one.
pub(crate) fn vxlan_ports(cx: &Context) -> Vec<u16> {
    let registry = cx.registry.lock();
    let shared = registry.networks.values().filter(|n| n.settings.driver.has_stored_peers());
    let port = |n: &Network| match n.settings.driver {
        Driver::Overlay { port, .. } => Some(port),
        _ => None,
    };
    let ports: BTreeSet<u16> = shared.filter_map(port).collect();
    if ports.is_empty() { vec![VXLAN_PORT] } else { ports.into_iter().collect() }
}
