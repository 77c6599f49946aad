//! Connects the host to its containers on networks with `host_access`. See `design/lan.md`.
//!
//! On a LAN, the host reaches them through a macvlan interface, from the address that it already has. It takes an
//! [`own_address`] only if it has none. On overlays, this manager only provides the addresses, and
//! [`crate::managers::overlay_access`] connects the host.

pub(crate) mod addresses;
pub(crate) mod consent;
mod converge;
mod destinations;
mod foreign_routes;
mod hooks;
pub(crate) mod lan_sources;
pub(crate) mod link;
mod link_repair;
mod nat;
mod neighbors;
pub(crate) mod own_address;
mod relocate;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use ipnet::IpNet;
use model::{EndpointId, Name, Network, NetworkId};
use parking_lot::Mutex;
use plan::nft::lan_access::Path;

use crate::Error;
use crate::context::Context;
use crate::managers::host_access::destinations::Interface;
use crate::managers::probe::ProbeManager;

/// A prefix, and the address from which the host reaches the containers in it.
type Source = (IpNet, IpAddr);

/// Owns the host-access interfaces and their addresses.
#[derive(Default)]
pub(crate) struct HostAccessManager {
    probe: Arc<ProbeManager>,
    /// The addresses in this host's records.
    addresses: Mutex<BTreeMap<NetworkId, Vec<IpAddr>>>,
    /// The networks whose record has disappeared from the store and must be written again.
    lost: Mutex<BTreeSet<NetworkId>>,
    /// Whether the host has its usual address, by network and family (`true` for IPv6).
    usual_addresses: Mutex<BTreeMap<(NetworkId, bool), own_address::UsualAddress>>,
    /// The addresses that the host has left to containers, and when.
    yielded: Mutex<BTreeMap<NetworkId, BTreeMap<IpAddr, Instant>>>,
    /// The containers' interfaces, as last observed.
    interfaces: Mutex<BTreeMap<EndpointId, Interface>>,
    /// The network's name and the host's source addresses for which each interface was last updated.
    applied: Mutex<BTreeMap<NetworkId, (Name, Vec<Source>)>>,
    /// The host's addresses for which each network's containers were last updated. Taken before the registry lock.
    followed: Mutex<BTreeMap<NetworkId, Vec<IpAddr>>>,
    /// The paths that have source NAT. Held while the table is installed, and taken before the registry lock.
    nat: Mutex<BTreeMap<NetworkId, Vec<Path>>>,
    /// Whether `nat` has the networks that existed at startup.
    is_nat_complete: AtomicBool,
}

impl HostAccessManager {
    pub(crate) fn new(probe: Arc<ProbeManager>) -> Self {
        Self { probe, ..Self::default() }
    }

    /// Returns the host's addresses on `network`.
    pub(crate) fn addresses(&self, network: &Network) -> Vec<IpAddr> {
        self.addresses.lock().get(&network.id).cloned().unwrap_or_default()
    }

    /// Returns the contents of this host's records.
    pub(crate) fn records(&self) -> BTreeMap<NetworkId, Vec<IpAddr>> {
        self.addresses.lock().clone()
    }

    pub(crate) fn has_record(&self, network: &NetworkId) -> bool {
        self.addresses.lock().contains_key(network)
    }

    /// Sets or clears the addresses on `network`, which stays watched while it has any.
    pub(crate) fn set_addresses(&self, cx: &Context, network: &NetworkId, addresses: Option<Vec<IpAddr>>) {
        let mut registry = cx.registry.lock();
        registry.overlay_hosts.set_local(network, addresses.clone());
        if let Some(addresses) = addresses {
            registry.sync.pinned.insert(network.clone());
            self.addresses.lock().insert(network.clone(), addresses);
        } else {
            registry.sync.pinned.remove(network);
            self.addresses.lock().remove(network);
        }
    }

    /// Returns whether this host may have created the network's interface. The network's creator chose its tag, so no
    /// other interface may be deleted.
    fn owns_link(&self, cx: &Context, network: &Network) -> Result<bool, Error> {
        if self.has_record(&network.id) {
            return Ok(true);
        }

        // An update may have disabled host access.
        let may_have_link = network.settings.host_access || network.history.generation > 0;
        Ok(may_have_link && !network.settings.driver.is_overlay() && link::has_link(cx, network)?)
    }
}

/// Returns whether this host takes its addresses with the network, instead of with its first endpoint.
pub(crate) fn joins_at_creation(cx: &Context, network: &Network) -> bool {
    network.settings.host_access && cx.records.is_standalone()
}

/// Returns whether the host reaches `network` through a macvlan interface on its parent.
pub(crate) fn uses_macvlan(network: &Network) -> bool {
    network.settings.host_access && !network.settings.driver.is_overlay()
}

/// Returns the ready networks that [`uses_macvlan`] selects.
fn lan_networks(cx: &Context) -> Vec<Network> {
    cx.registry.lock().ready_networks().filter(|network| uses_macvlan(network)).cloned().collect()
}
