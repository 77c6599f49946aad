//! Tells the DNS server which `.local` names endpoints should have, and reports which ones they got.

use std::net::IpAddr;

use ipnet::IpNet;
use model::mdns::{self, MdnsEndpoint, MdnsStatus, SUFFIX};
use model::view::Finding;
use model::{Endpoint, EndpointId, FindingCode, Network};

use crate::cluster::sync::trust;
use crate::context::Context;
use crate::diagnosis::findings;
use crate::managers::dns::{DnsManager, is_internal, names};
use crate::registry::Registry;

/// The prefix length of the subnets in which SLAAC works (RFC 4291 section 2.5.1).
const SLAAC_PREFIX_LEN: u8 = 64;

/// Returns whether this host uses multicast DNS on `network`.
pub(super) fn is_enabled(registry: &Registry, network: &Network) -> bool {
    network.settings.mdns && !is_internal(network) && trust::is_accepted(registry, network)
}

/// Describes an endpoint that has `addresses` to the DNS server's responder.
pub(super) fn record(endpoint: &Endpoint, addresses: &[IpAddr]) -> MdnsEndpoint {
    let assigned = endpoint.ep_iface.addresses();
    let ipv6 = addresses.iter().filter(|address| address.is_ipv6());
    let advertised = ipv6.filter_map(|address| IpNet::new(*address, SLAAC_PREFIX_LEN).ok());
    let subnets = assigned.chain(advertised).map(|address| address.trunc()).collect();
    MdnsEndpoint { names: mdns::names(endpoint), mac: endpoint.ep_iface.mac, subnets, created: endpoint.created }
}

impl DnsManager {
    /// Records the DNS server's report on an endpoint, without any names that the endpoint did not ask for.
    pub(super) fn set_mdns_status(&self, cx: &Context, mut status: MdnsStatus) {
        let registry = cx.registry.lock();
        let Some(endpoint) = registry.endpoints.get(&status.endpoint) else { return };
        if !registry.networks.get(&endpoint.network).is_some_and(|network| is_enabled(&registry, network)) {
            return;
        }

        let wanted: Vec<String> = mdns::names(endpoint).into_iter().map(|name| name.label).collect();
        status.held.retain(|label| wanted.contains(label));
        status.conflicts.retain(|(label, _)| wanted.contains(label));
        self.mdns.lock().insert(status.endpoint.clone(), status);
    }

    /// Returns the `.local` names that an endpoint holds.
    pub(super) fn mdns_names(&self, id: &EndpointId) -> Vec<String> {
        let statuses = self.mdns.lock();
        statuses.get(id).into_iter().flat_map(|status| &status.held).map(|label| format!("{label}{SUFFIX}")).collect()
    }

    /// Reports the names that devices or other projects hold.
    pub(crate) fn mdns_conflicts(&self, cx: &Context) -> Vec<Finding> {
        let statuses: Vec<MdnsStatus> = self.mdns.lock().values().cloned().collect();
        let registry = cx.registry.lock();

        let mut found = Vec::new();
        for status in &statuses {
            let Some(endpoint) = registry.endpoints.get(&status.endpoint) else { continue };
            for (label, address) in &status.conflicts {
                let container = container_at(&registry, endpoint, *address);
                // Many projects have a service called `web` or `db`, so another name settles the matter.
                if container.is_some() && mdns::is_service(endpoint, label) && holds_chosen_name(endpoint, status) {
                    continue;
                }

                let holder =
                    container.map_or_else(|| format!("the device at {address}"), |name| format!("container {name}"));
                let problem = format!(
                    "{label}{SUFFIX} belongs to {holder}, so this container does not have that name; hint: give it \
                     a name of its own with a hostname, a network alias or another service name"
                );
                found.push(findings::endpoint_finding(FindingCode::MdnsNameConflict, endpoint, problem));
            }
        }
        found
    }
}

/// Returns the name of the container that has `address` on the network of `neighbor`.
fn container_at(registry: &Registry, neighbor: &Endpoint, address: IpAddr) -> Option<String> {
    let mut neighbors = names::ready_endpoints(registry).filter(|other| other.network == neighbor.network);
    let network = registry.networks.get(&neighbor.network)?;
    neighbors.find(|other| other.ips(network).contains(&address)).map(Endpoint::display_name)
}

/// Returns whether the endpoint holds a hostname or an alias. Its container's name does not count, because it has that
/// in any case, and its users may still expect the service's name.
fn holds_chosen_name(endpoint: &Endpoint, status: &MdnsStatus) -> bool {
    let hostname = endpoint.container.hostname.as_ref().and_then(|hostname| hostname.as_str().split('.').next());
    status.held.iter().any(|label| {
        hostname.is_some_and(|hostname| label.eq_ignore_ascii_case(hostname))
            || !label.eq_ignore_ascii_case(&endpoint.display_name())
    })
}
