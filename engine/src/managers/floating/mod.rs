//! Reports which local endpoints hold a network's floating IPs.
//!
//! A failover does not involve the daemon, so this manager has no thread and changes nothing. The addresses are
//! reserved with the network's pools, and their rules are part of the overlay's filter ([`plan::floating`]).

mod hooks;

use std::collections::BTreeMap;
use std::net::IpAddr;

use kernel::Netns;
use model::{Endpoint, EndpointId, Network};
use parking_lot::Mutex;
use plan::LinkTag;

use crate::context::Context;
use crate::interfaces::namespaces;

/// The number of this host's endpoints that hold one floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FloatingIpHolders {
    /// Network name.
    pub network: String,
    /// The floating IP.
    pub address: IpAddr,
    /// Number of local endpoints whose interface has the address.
    pub count: usize,
}

/// Caches the holders for views, which are built under the registry lock and cannot read interfaces.
#[derive(Default)]
pub(crate) struct FloatingManager {
    held: Mutex<BTreeMap<EndpointId, Vec<IpAddr>>>,
}

impl FloatingManager {
    /// Reads the interfaces of the local endpoints on networks with floating IPs, and counts the holders of each
    /// address. The caller must not hold the registry lock.
    pub(crate) fn refresh(&self, cx: &Context) -> Vec<FloatingIpHolders> {
        let mut counts = Vec::new();
        let mut all = BTreeMap::new();
        for (network, endpoints) in used_networks(cx) {
            let mut held = BTreeMap::new();
            for endpoint in &endpoints {
                held.insert(endpoint.id.clone(), held_by(cx, &network, endpoint));
            }

            counts.extend(network.settings.floating_ips.iter().map(|address| FloatingIpHolders {
                network: network.name.to_string(),
                address: *address,
                count: held.values().filter(|own| own.contains(address)).count(),
            }));
            all.extend(held);
        }

        *self.held.lock() = all;
        counts
    }
}

/// Returns the networks that have floating IPs and local endpoints, oldest first, with these endpoints.
fn used_networks(cx: &Context) -> Vec<(Network, Vec<Endpoint>)> {
    let registry = cx.registry.lock();
    let mut used = Vec::new();
    for network in registry.ready_networks() {
        if !network.settings.floating_ips.is_empty() && registry.endpoints.count_on(&network.id) > 0 {
            let endpoints: Vec<Endpoint> = registry.endpoints.on(&network.id).into_iter().cloned().collect();
            used.push((network.clone(), endpoints));
        }
    }

    used.sort_by_key(|(network, _)| network.created);
    used
}

/// Returns the floating IPs on an endpoint's interface. An interface that cannot be read has none.
fn held_by(cx: &Context, network: &Network, endpoint: &Endpoint) -> Vec<IpAddr> {
    let netns = namespaces::netns_of(&endpoint.attachment);
    if netns == Netns::Host {
        // The container runtime has not moved the interface into a container yet.
        return Vec::new();
    }

    let links = cx.kernel.observe(&netns, Some(&[LinkTag::of(endpoint.id.as_str())])).unwrap_or_default();
    let assigned: Vec<IpAddr> = links.iter().flat_map(|link| &link.addresses).map(|own| own.addr()).collect();
    network.settings.floating_ips.iter().copied().filter(|address| assigned.contains(address)).collect()
}
