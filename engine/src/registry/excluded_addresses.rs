//! Who has addresses without asking the plan: this host itself, other hosts, the services that they need, and machines
//! on a LAN that answered when they were asked ([`crate::managers::probe::addresses`]). No endpoint is given such an
//! address.

use model::{LinkName, MacAddr, Network};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// What is known of them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outsiders {
    /// This host's own addresses, with the names of their links.
    pub(super) own: Vec<(String, IpAddr)>,
    /// The next hops of its routes.
    pub(super) routers: Vec<IpAddr>,
    /// Name servers and stores, as the configuration has them, with what they are.
    pub(super) services: Vec<(IpAddr, String)>,
    /// Who answered on a LAN, by address plan and address.
    pub(super) heard: BTreeMap<(u32, IpAddr), String>,
}

impl Outsiders {
    /// The addresses of services that this host needs: no subnet that is chosen for somebody may hide them.
    pub(crate) fn needed(&self) -> Vec<ipnet::IpNet> {
        self.services.iter().map(|(address, _)| ipnet::IpNet::from(*address)).collect()
    }

    /// Who on a network's LAN had an address when he was asked.
    pub(crate) fn has(&self, network: &Network, address: IpAddr) -> Option<&String> {
        self.heard.get(&(network.subnet_of(address)?.plan.number, address))
    }

    /// The addresses of a network that somebody on its LAN had when he was asked.
    pub(crate) fn on(&self, network: &Network) -> Vec<IpAddr> {
        let of_it = |plan: u32, a: IpAddr| network.subnet_of(a).is_some_and(|subnet| subnet.plan.number == plan);
        self.heard.keys().filter(|(plan, address)| of_it(*plan, *address)).map(|(_, address)| *address).collect()
    }

    pub(crate) fn is_local(&self, address: IpAddr) -> bool {
        self.own.iter().any(|(_, local)| *local == address)
    }

    /// Returns this host's gateways, starting with those of default routes.
    pub(crate) fn routers(&self) -> &[IpAddr] {
        &self.routers
    }
}

/// The parent on whose LAN a network's endpoints answer for their addresses.
pub(crate) fn lan(network: &Network) -> Option<&LinkName> {
    let driver = network.settings.driver;
    network.parent.as_ref().filter(|_| !driver.is_overlay() && !driver.is_routed() && !network.has_own_dummy())
}

/// The same, if the network probes its addresses there.
pub(crate) fn probed_lan(network: &Network) -> Option<&LinkName> {
    lan(network).filter(|_| network.settings.probe)
}

/// Who has an address on a LAN, for messages.
pub(crate) fn answered(parent: &LinkName, mac: MacAddr) -> String {
    format!("device {mac} responded on {parent}")
}
