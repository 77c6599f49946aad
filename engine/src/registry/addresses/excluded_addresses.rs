//! Addresses that are in use outside Trunkline and must not be allocated to endpoints.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipam::ExternalDevice;
use model::{LinkName, MacAddr, Network, Subnet};

use crate::registry::networks::KnownNetworks;
use crate::registry::orphaned_links::OrphanedLink;

/// The addresses of this host, its gateways, the services it needs, and devices found by probing.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExcludedAddresses {
    /// This host's addresses, with their interface names.
    local: Vec<(String, IpAddr)>,
    /// The subnets of this host's addresses, and its gateways.
    pub(crate) connected: Vec<ipnet::IpNet>,
    /// The IPv6 prefixes that this host has learned from routers, with their interface names.
    pub(crate) advertised: Vec<(String, ipnet::IpNet)>,
    /// The next hops of this host's routes.
    routers: Vec<IpAddr>,
    /// The configured DNS servers and store endpoints, each with a description.
    services: Vec<(IpAddr, String)>,
    /// Descriptions of the devices that responded to a probe, by address space number and address.
    devices: BTreeMap<(u32, IpAddr), String>,
}

impl ExcludedAddresses {
    pub(super) fn new(services: Vec<(IpAddr, String)>) -> Self {
        Self { services, ..Self::default() }
    }

    /// Returns the addresses of required services, which automatically chosen subnets must not cover.
    pub(crate) fn service_prefixes(&self) -> Vec<ipnet::IpNet> {
        self.services.iter().map(|(address, _)| ipnet::IpNet::from(*address)).collect()
    }

    /// Returns a description of the device that responded to a probe for `address`, if any.
    pub(crate) fn device_at(&self, network: &Network, address: IpAddr) -> Option<&String> {
        self.devices.get(&(network.subnet_of(address)?.space.number, address))
    }

    /// Returns the addresses in `network` for which an external device responded to a probe.
    pub(crate) fn on(&self, network: &Network) -> Vec<IpAddr> {
        self.devices
            .keys()
            .filter(|(space, address)| network.subnet_of(*address).is_some_and(|subnet| subnet.space.number == *space))
            .map(|(_, address)| *address)
            .collect()
    }

    /// Returns this host's addresses, with their interface names.
    pub(crate) fn local(&self) -> impl Iterator<Item = (&str, IpAddr)> {
        self.local.iter().map(|(link, address)| (link.as_str(), *address))
    }

    pub(crate) fn is_local(&self, address: IpAddr) -> bool {
        self.local.iter().any(|(_, local)| *local == address)
    }

    /// Returns whether the host's interface `link` has an address in `prefix`.
    pub(crate) fn has_local_in(&self, link: &LinkName, prefix: ipnet::IpNet) -> bool {
        self.local.iter().any(|(name, address)| name == link.as_str() && prefix.contains(address))
    }

    /// Returns this host's gateways, starting with those of default routes.
    pub(crate) fn routers(&self) -> &[IpAddr] {
        &self.routers
    }

    pub(crate) fn exclude_host_and_routers(&mut self, local: Vec<(String, IpAddr)>, routers: Vec<IpAddr>) {
        self.local = local;
        self.routers = routers;
    }

    pub(crate) fn add_device(&mut self, subnet: &Subnet, address: IpAddr, description: String) {
        self.devices.insert((subnet.space.number, address), description);
    }

    pub(crate) fn remove_device(&mut self, subnet: &Subnet, address: IpAddr) {
        self.devices.remove(&(subnet.space.number, address));
    }

    /// Builds the allocator's exclusion list from these addresses, the cluster's `vteps` and orphaned interfaces.
    pub(crate) fn external_devices(
        &self,
        networks: &KnownNetworks,
        vteps: impl Iterator<Item = IpAddr>,
        orphans: &[OrphanedLink],
    ) -> ipam::ExternalDevices {
        let mut all = ipam::ExternalDevices::new();

        // These exclusions allow static requests, because a DNS server or the store may run in a managed container.
        let mut exclude = |address: IpAddr, description: &str| {
            all.insert((None, address), ExternalDevice { description: description.to_owned(), strict: false });
        };
        for (address, description) in &self.services {
            exclude(*address, description);
        }
        for vtep in vteps {
            exclude(vtep, "assigned to another host in the cluster");
        }
        for address in &self.routers {
            exclude(*address, "used by one of this host's gateways");
        }
        for (_, address) in &self.local {
            exclude(*address, "assigned to this host");
        }

        for network in networks.values().filter(|network| !network.settings.driver.is_overlay()) {
            for (link, address) in self.local_on(networks, network) {
                if let Some(subnet) = network.subnet_of(*address) {
                    let description = format!("assigned to this host on {link}");
                    all.insert((Some(subnet.space.number), *address), ExternalDevice { description, strict: true });
                }
            }
        }

        for link in orphans.iter().filter(|link| link.egress.is_empty()) {
            for address in link.addresses.iter().map(ipnet::IpNet::addr) {
                for subnet in networks.values().filter_map(|network| network.subnet_of(address)) {
                    let description = format!("assigned to {}, which is missing from the store", link.description);
                    all.insert((Some(subnet.space.number), address), ExternalDevice { description, strict: true });
                }
            }
        }

        for ((space, address), description) in &self.devices {
            all.insert((Some(*space), *address), ExternalDevice { description: description.clone(), strict: true });
        }
        all
    }

    /// Returns this host's addresses that would conflict on the LAN of `network`.
    ///
    /// Linux answers ARP on every interface for all local addresses, including those on `lo` (ip-sysctl: `arp_ignore`).
    /// Interfaces of other networks are skipped, because they may be on a different LAN with the same subnet.
    pub(crate) fn local_on(
        &self,
        networks: &KnownNetworks,
        network: &Network,
    ) -> impl Iterator<Item = &(String, IpAddr)> {
        let inside = self.local.iter().filter(|(_, address)| network.subnet_of(*address).is_some());
        inside.filter(move |(link, _)| {
            is_parent(network, link) || (probed_lan(network).is_some() && !is_network_link(networks, link))
        })
    }
}

fn is_parent(network: &Network, link: &str) -> bool {
    network.parent.as_ref().is_some_and(|parent| parent.as_str() == link)
}

/// Returns whether `link` is the parent or the host-access interface of any network.
fn is_network_link(networks: &KnownNetworks, link: &str) -> bool {
    networks.values().any(|network| is_parent(network, link) || plan::host_access_name(&network.id) == link)
}

/// Returns the parent that connects the endpoints to a LAN, or `None` for overlay, routed and isolated networks.
pub(crate) fn lan(network: &Network) -> Option<&LinkName> {
    let driver = network.settings.driver;
    if driver.is_overlay() || driver.is_routed() || network.has_own_dummy() {
        return None;
    }
    network.parent.as_ref()
}

/// Returns the parent on which `network` probes for address conflicts, or `None` if it does not probe.
pub(crate) fn probed_lan(network: &Network) -> Option<&LinkName> {
    if network.settings.probe { lan(network) } else { None }
}

/// Describes a device that responded to a probe, for error messages.
pub(crate) fn describe_device(parent: &LinkName, mac: MacAddr) -> String {
    format!("device {mac} responded on {parent}")
}
