//! The addresses that outsiders have are kept free in the address plan.

use crate::state::State;
use crate::state::outsiders::probed_lan;
use ipam::ExternalDevice;
use model::Network;
use std::net::IpAddr;

impl State {
    /// Has the address plan follow what is known of outsiders, networks and hosts.
    pub(crate) fn refresh_outsiders(&mut self) {
        let mut all = ipam::ExternalDevices::new();
        let known = &self.addresses.outsiders;
        // A name server, or a store, may run in a container of ours: who asks for its address gets it.
        let mut keep = |address: IpAddr, who: &str| {
            all.insert((None, address), ExternalDevice { description: who.to_owned(), strict: false });
        };
        known.services.iter().for_each(|(address, who)| keep(*address, who));
        self.hosts.values().for_each(|host| keep(host.host.vtep, "assigned to another host in the cluster"));
        known.routers.iter().for_each(|address| keep(*address, "used by one of this host's gateways"));
        known.own.iter().for_each(|(_, address)| keep(*address, "assigned to this host"));
        for network in self.networks.values() {
            for (link, address) in self.own_addresses_on(network) {
                if let Some(subnet) = network.subnet_of(*address).filter(|_| !network.settings.driver.is_overlay()) {
                    let who = format!("assigned to this host on {link}");
                    all.insert((Some(subnet.plan.number), *address), ExternalDevice { description: who, strict: true });
                }
            }
        }
        for link in self.unknown_links.links.iter().filter(|link| link.way_out.is_empty()) {
            for address in link.addresses.iter().map(ipnet::IpNet::addr) {
                for subnet in self.networks.values().filter_map(|network| network.subnet_of(address)) {
                    let who = format!("assigned to {}, which is missing from the store", link.description);
                    all.insert((Some(subnet.plan.number), address), ExternalDevice { description: who, strict: true });
                }
            }
        }
        for ((plan, address), who) in &known.heard {
            all.insert((Some(*plan), *address), ExternalDevice { description: who.clone(), strict: true });
        }
        self.addresses.plan.set_external_devices(all);
    }

    /// This host's addresses that count on a network's LAN, with their links. Linux answers ARP on each link for the
    /// addresses of all links (ip-sysctl: arp_ignore), such as a service address on `lo`. The links of other networks
    /// may be on other LANs with the same subnet.
    pub(crate) fn own_addresses_on(&self, network: &Network) -> impl Iterator<Item = &(String, IpAddr)> {
        let is_parent = |of: &Network, link: &str| of.parent.as_ref().is_some_and(|parent| parent.as_str() == link);
        let is_anothers =
            move |link: &str| self.networks.values().any(|n| is_parent(n, link) || plan::host_access_name(n) == link);
        let inside = self.addresses.outsiders.own.iter().filter(|(_, address)| network.subnet_of(*address).is_some());
        inside.filter(move |(link, _)| is_parent(network, link) || probed_lan(network).is_some() && !is_anothers(link))
    }

    /// Notes who has an address on the LAN of a network's parent.
    pub(crate) fn note_outsider(&mut self, network: &Network, address: IpAddr, who: String) {
        if let Some(subnet) = network.subnet_of(address) {
            self.addresses.outsiders.heard.insert((subnet.plan.number, address), who);
            self.refresh_outsiders();
        }
    }

    /// Notes that nobody has it any more.
    pub(crate) fn forget_outsider(&mut self, network: &Network, address: IpAddr) {
        if let Some(subnet) = network.subnet_of(address) {
            self.addresses.outsiders.heard.remove(&(subnet.plan.number, address));
            self.refresh_outsiders();
        }
    }
}
