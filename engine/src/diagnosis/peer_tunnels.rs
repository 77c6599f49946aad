//! Finds the tunnels that this host uses to reach another.

use std::collections::BTreeMap;

use model::{Driver, Host, HostId};

use crate::context::Context;
use crate::registry::liveness::Liveness;

/// The largest packet that the shared overlays send in one way.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Demand {
    /// The size on the underlay, in bytes.
    pub size: u32,
    /// The number of those bytes that encapsulation adds.
    pub overhead: u32,
    /// The name of the overlay that sends it.
    pub network: String,
}

/// The ways in which this host exchanges overlay traffic with another host.
#[derive(Debug)]
pub struct Tunnels {
    /// This host.
    pub local: Host,
    /// The other host.
    pub remote: Host,
    /// The unencrypted overlays, by UDP port.
    pub vxlan: BTreeMap<u16, Demand>,
    /// The encrypted overlays.
    pub wireguard: Option<Demand>,
}

pub(super) fn tunnels_to(cx: &Context, id: &HostId) -> Option<Tunnels> {
    let registry = cx.registry.lock();
    let remote_state = registry.hosts.get(id)?;
    if remote_state.liveness != Liveness::Alive {
        return None;
    }
    let local_state = registry.hosts.get(&cx.this_host.id)?;
    let remote = remote_state.host.clone();
    let local = local_state.host.clone();

    let accessed =
        registry.overlay_hosts.networks().filter(|network| registry.overlay_hosts.get(network, id).is_some());
    // Two hosts that both lack containers are not checked, so that host access does not make every pair probe.
    let accessed = accessed.filter(|network| registry.endpoints.count_on(network) > 0);
    let shared = registry.remote.networks_of(id).filter(|network| registry.is_on(network)).chain(accessed);

    let mut vxlan = BTreeMap::<u16, Demand>::new();
    let mut wireguard = None;
    for network in shared.filter_map(|network| registry.networks.get(network)) {
        let Driver::Overlay { port, .. } = network.settings.driver else { continue };
        if !network.settings.driver.has_stored_peers() {
            continue;
        }

        let overhead = plan::overlay::network_overhead(network, local.vtep.is_ipv6());
        // A link MTU that is too small on either host is reported as `mtu_mismatch`.
        let limit = local.underlay_mtu.min(remote.underlay_mtu);
        let size = network.settings.mtu.map_or(limit, |mtu| limit.min(mtu + overhead));
        let demand = Demand { size, overhead, network: network.name.to_string() };
        if network.settings.encrypted {
            wireguard = wireguard.max(Some(demand));
        } else {
            let largest = vxlan.entry(port).or_default();
            if demand > *largest {
                *largest = demand;
            }
        }
    }

    Some(Tunnels { local, remote, vxlan, wireguard })
}
