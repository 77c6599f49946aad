//! Translates between the names of containers and their addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::capture::CapturedInterface;
use model::lookup::Lookup;
use model::view::EndpointView;

/// The endpoints that existed when the capture started.
pub(super) struct Names {
    endpoints: Vec<EndpointView>,
    taken: BTreeSet<IpAddr>,
}

impl Names {
    pub(super) fn new(endpoints: Vec<EndpointView>) -> Self {
        Self { endpoints, taken: BTreeSet::new() }
    }

    /// Returns the names of an interface and of the containers on its network. Each address is returned only once.
    pub(super) fn take_for(&mut self, interface: &CapturedInterface) -> Vec<(IpAddr, String)> {
        let own = interface.addresses.iter().map(|address| (*address, &interface.container));
        let neighbors = self.endpoints.iter().filter(|endpoint| endpoint.network_id == interface.network_id);
        let neighbors = neighbors.flat_map(|endpoint| endpoint.ips().map(move |ip| (ip, &endpoint.name)));

        let mut names = Vec::new();
        for (address, name) in own.chain(neighbors) {
            if self.taken.insert(address) {
                names.push((address, name.clone()));
            }
        }
        names
    }

    /// Returns the IP addresses, or with `is_mac` the MAC addresses, of all containers that have this name.
    pub(super) fn lookup(&self, name: &str, is_mac: bool) -> Vec<String> {
        // An IP address in a filter must not be widened to the container's other addresses.
        if name.parse::<IpAddr>().is_ok() {
            return Vec::new();
        }

        let named = Lookup::new(name, None).all(&self.endpoints).into_iter();
        if is_mac {
            named.filter_map(|endpoint| Some(endpoint.mac.or(endpoint.link_mac)?.to_string())).collect()
        } else {
            named.flat_map(EndpointView::ips).map(|address| address.to_string()).collect()
        }
    }
}
