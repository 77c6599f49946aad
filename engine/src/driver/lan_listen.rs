//! When this host listens to the LAN of a parent: from the first probe on, while endpoints are there, and a little
//! longer. An idle parent carries no link of ours, because that would keep it out of bridges and bonds, and ipvlan off.

use crate::parts::lan::Lan;
use crate::state::outsiders::{lan, probed_lan};
use crate::{Engine, Error};
use kernel::LanInterface;
use model::{Driver, HostId, LinkName, MacAddr, MacvlanMode, Network};
use std::sync::Arc;

impl Engine {
    /// Where this host talks on a network's LAN, if it is on one.
    pub(crate) fn lan_place(&self, network: &Network) -> Option<LanInterface> {
        let parent = lan(network)?.clone();
        Some(self.place_on(parent, network.settings.driver))
    }

    /// The same on a parent that a network with this driver is to have.
    pub(crate) fn place_on(&self, parent: LinkName, driver: Driver) -> LanInterface {
        let beside = matches!(driver, Driver::Macvlan { mode } if mode != MacvlanMode::Passthru);
        LanInterface { mac: own_mac(&self.this_host.id, &parent), parent, use_macvlan: beside }
    }

    /// A network's LAN, if the network probes and the LAN is open. This does not call the kernel.
    pub(crate) fn lan_if_open(&self, network: &Network) -> Option<Arc<Lan>> {
        self.lans.get(probed_lan(network)?)
    }

    /// A network's LAN, which stays open. None: the network does not probe, or its parent cannot be used now.
    pub(crate) fn open_lan(&self, network: &Network) -> Option<Arc<Lan>> {
        let name = probed_lan(network)?;
        let place = self.place_on(name.clone(), network.settings.driver);
        // The kernel's notification of a change may still be on its way.
        let parent = self.kernel.host_link(name).ok()??;
        self.lans.close(|lan| lan.is_outdated_by(&parent) || lan.place.parent == *name && lan.place != place);
        if let Some(lan) = self.lans.get(name) {
            return Some(lan);
        }
        let lan = self.lans.keep(self.listen_at(place)?);
        // The network may have been removed meanwhile.
        (!self.close_unused_lan(name)).then_some(lan)
    }

    /// Listens to a LAN for as long as the caller keeps the value.
    pub(crate) fn listen_at(&self, place: LanInterface) -> Option<Lan> {
        let parent = self.kernel.host_link(&place.parent).ok()?.filter(|parent| parent.up)?;
        let prober = self.kernel.probe_lan(&place).map_err(Error::kernel("probe the LAN on", &place.parent));
        let prober = prober.inspect_err(|error| tracing::info!(%error, "skipping address conflict detection")).ok()?;
        Some(Lan::new(place, parent, prober))
    }

    /// Closes a parent's LAN unless a network is on it. Returns whether it is closed.
    pub(crate) fn close_unused_lan(&self, parent: &LinkName) -> bool {
        let unused = !self.state().networks.values().any(|network| lan(network) == Some(parent));
        if unused {
            self.lans.close(|lan| lan.place.parent == *parent);
        }
        unused
    }
}

/// The MAC address that this host asks by. It never changes, because some switch ports allow only a few. Each
/// parent has its own, because two cards may be on one LAN: macvlan takes a broadcast from the address of one of its
/// links for an echo, and keeps it from the others (drivers/net/macvlan.c, `macvlan_multicast_rx`).
fn own_mac(me: &HostId, parent: &LinkName) -> MacAddr {
    let digits = me.as_str().get(..12).and_then(|text| u64::from_str_radix(text, 16).ok()).unwrap_or_default();
    let mixed = parent.as_str().bytes().fold(digits, |sum, byte| sum.wrapping_mul(257).wrapping_add(byte.into()));
    let [_, _, a, b, c, d, e, f] = mixed.to_be_bytes();
    MacAddr::from_entropy([a, b, c, d, e, f])
}
