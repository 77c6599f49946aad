//! Decides which DNS servers and search domains a container gets. Every frontend applies the result.

use std::net::IpAddr;

use model::{Endpoint, Network, Resolver};

use crate::managers::dns::{DnsManager, LeasedDns, is_internal, podman};
use crate::registry::Registry;

/// The number of servers that glibc and musl use (`MAXNS` in resolv.conf(5)).
const MAX_SERVERS: usize = 3;

impl DnsManager {
    /// Returns the DNS settings of a container that has `endpoints`, oldest first.
    ///
    /// Trunkline's DNS server takes precedence. It resolves names on all of the container's networks and forwards to
    /// the leased servers, so one address is enough.
    pub(crate) fn resolver(&self, registry: &Registry, endpoints: &[&Endpoint]) -> Resolver {
        let attached: Vec<_> = endpoints
            .iter()
            .filter(|endpoint| endpoint.exposed.is_none() && registry.endpoints.contains_key(&endpoint.id))
            .filter_map(|endpoint| Some((registry.networks.get(&endpoint.network)?, *endpoint)))
            .collect();

        let serving =
            attached.iter().filter(|(network, _)| self.serves(network)).min_by_key(|(network, _)| is_internal(network));
        let mut resolver = match serving {
            Some((network, endpoint)) => Resolver {
                servers: own_servers(registry, network, endpoint),
                search: vec![Resolver::SEARCH_DOMAIN.into()],
            },
            None => Resolver::default(),
        };

        for (network, endpoint) in &attached {
            // Also list the network's `via` gateways. On an internal network, Trunkline's server refuses external
            // names, and the container's resolver then tries the next server.
            extend_unique(&mut resolver.servers, network.settings.via_used_by(&endpoint.ep_iface));
            let Some(lease) = self.leases.dns_of(endpoint) else { continue };
            let leased = lease_settings(&lease);
            extend_unique(&mut resolver.search, leased.search);
            // musl queries all servers at once and takes the first response, so a leased server could deny a
            // container's name before ours answers. List them only if ours is not used, or may be unable to reach them.
            // In a container of root's Podman, it has a socket, and they would be a way around `--dns`.
            let is_reached = podman::is_roots(endpoint) || host_shares_subnet(registry, network, &lease);
            if serving.is_none() || !(is_internal(network) || is_reached) {
                extend_unique(&mut resolver.servers, leased.servers);
            }
        }

        resolver.servers.truncate(MAX_SERVERS);
        resolver
    }
}

/// Returns the usable DNS settings in a lease. The host forwards queries to these servers, so a DHCP server must not
/// be able to direct them to the host's loopback interface.
pub(super) fn lease_settings(lease: &LeasedDns) -> Resolver {
    let servers = lease
        .servers
        .iter()
        .filter(|ip| !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || ip.is_broadcast()))
        .take(MAX_SERVERS)
        .map(|ip| IpAddr::from(*ip))
        .collect();
    let search = lease.search.iter().filter(|domain| *domain != Resolver::SEARCH_DOMAIN).cloned().collect();
    Resolver { servers, search }
}

/// Returns the addresses at which `endpoint` reaches Trunkline's DNS server.
fn own_servers(registry: &Registry, network: &Network, endpoint: &Endpoint) -> Vec<IpAddr> {
    let inside = registry.endpoints.inside(&endpoint.attachment.namespace);
    let is_taken = inside
        .iter()
        .take_while(|other| other.id != endpoint.id)
        .filter_map(|earlier| registry.networks.get(&earlier.network))
        .any(|network| plan::dns::on_lan(network).is_some());

    if is_taken
        && plan::dns::uses_network_address(endpoint)
        && let Some(address) = plan::dns::network_address(network)
    {
        return vec![address];
    }
    plan::dns::servers(network)
}

/// Returns whether the host is in the lease's subnet. If it is not, it may be unable to reach the leased servers.
fn host_shares_subnet(registry: &Registry, network: &Network, lease: &LeasedDns) -> bool {
    let excluded = &registry.addresses.excluded;
    network.parent.as_ref().is_some_and(|parent| excluded.has_local_in(parent, lease.subnet.into()))
}

fn extend_unique<T: PartialEq>(list: &mut Vec<T>, items: Vec<T>) {
    for item in items {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}
