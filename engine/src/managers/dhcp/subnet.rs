//! Adds a subnet to a network when its DHCP server first responds, or starts leasing addresses from a new subnet.
//!
//! This applies to networks that learned their subnet through DHCP. The old subnet remains for existing endpoints.
//! The server is not authenticated, so the size and number of these subnets are limited.

use std::net::{IpAddr, Ipv4Addr};

use dhcp::Policy;
use ipnet::{IpNet, Ipv4Net};
use model::{ErrorCode, Lease, Network, Settings, Subnet};
use store::Txn;

use crate::context::Context;
use crate::registry::addresses::address_space::NetworkPlacement;
use crate::registry::addresses::{address_space, learned_subnets, pools};
use crate::registry::{Registry, pending_updates};
use crate::schema::{rewrite, validate};
use crate::{Error, schema};

/// Maximum attempts to update the network record when other hosts write it concurrently.
const MAX_ATTEMPTS: usize = 8;
/// Maximum number of learned subnets per network.
pub(crate) const MAX_LEARNED_SUBNETS: usize = 8;
/// The prefix length of the largest subnet that a lease can add to an existing network.
const MIN_ADDED_PREFIX_LENGTH: u8 = 16;

/// An address on a LAN, from which the LAN's subnet can be learned.
pub(super) struct LanAddress {
    /// The address, with the LAN's prefix length.
    pub(super) address: Ipv4Net,
    pub(super) gateway: Option<Ipv4Addr>,
    /// The DHCP server that named the prefix and the gateway, or `None` if they are this host's.
    pub(super) server: Option<Ipv4Addr>,
}

impl From<&Lease> for LanAddress {
    fn from(lease: &Lease) -> Self {
        Self { address: lease.address, gateway: lease.default_gateway(), server: Some(lease.server) }
    }
}

/// Returns the current network, first adding the lease's subnet if no existing subnet contains the address.
pub(super) fn ensure_lease_subnet(cx: &Context, network: &Network, lease: &Lease) -> Result<Network, Error> {
    ensure_subnet(cx, network, &lease.into())
}

/// Returns the current network, first adding the subnet of `lan` if no existing subnet contains the address.
pub(super) fn ensure_subnet(cx: &Context, network: &Network, lan: &LanAddress) -> Result<Network, Error> {
    let failed = Error::store("record the new subnet of network", &network.name);
    let key = schema::network_key(&network.id);
    for _ in 0..MAX_ATTEMPTS {
        let mut changed = cx.registry.lock().network(network.id.as_str())?.clone();
        if changed.subnet_of(lan.address.addr().into()).is_some() {
            return Ok(changed);
        }

        let stored = cx.store.get(&key).inspect_err(|error| cx.records.report_failure(error)).map_err(&failed)?;
        let Some(stored) = stored else { break };
        // Writing the registry's copy would undo an update that it does not have yet.
        if validate::network(&key, &stored.value)?.history.generation > changed.history.generation {
            reload_subnets(cx, network)?;
            continue;
        }

        let subnet = place_subnet(cx, &changed, lan)?;
        // Insert at the front, because the last subnet is the original one.
        changed.subnets.insert(0, subnet);
        let record = rewrite::rewritten(&stored.value, &changed);
        let txn = Txn::new().unchanged(key.clone(), stored.revision).put(key.clone(), record);
        match cx.store.commit(txn) {
            // Another host updated the record first, probably with the same subnet.
            Err(error) if error.is_conflict() => reload_subnets(cx, network)?,
            Err(error) => {
                cx.records.report_failure(&error);
                return Err(failed(error));
            }
            Ok(_) => {
                tracing::warn!(
                    network = %network.name, server = lan.server.map(tracing::field::display),
                    subnet = %lan.address.trunc(), "the LAN has a new subnet; adding it to the network"
                );
                let mut registry = cx.registry.lock();
                learned_subnets::sync(&mut registry, &changed);
                return registry.network(network.id.as_str()).cloned();
            }
        }
    }

    Err(Error::Conflict(
        ErrorCode::Busy,
        format!("network {} is being updated or removed; hint: try again", network.name),
    ))
}

/// Builds the subnet to add for `lan` and chooses its address space. Fails if it conflicts with another network.
fn place_subnet(cx: &Context, network: &Network, lan: &LanAddress) -> Result<Subnet, Error> {
    let mut subnet = additional_subnet(cx, network, lan)?;
    let placement = NetworkPlacement::from(network);
    address_space::choose(&cx.registry.lock(), cx.records.origin(), &placement, std::slice::from_mut(&mut subnet))?;

    // The store validates the record in isolation. This also catches conflicts with other networks.
    let mut trial = cx.registry.lock().addresses.allocator.clone();
    for pool in pools::pools(&Network { subnets: vec![subnet.clone()], ..network.clone() }) {
        match trial.add_pool(network.name.clone(), pool) {
            // A concurrent attach has just added the same subnet.
            Err(ipam::Error::Overlap { subnet, other, .. }) if subnet == other => {}
            added => added.map_err(Error::ipam(&network.name))?,
        }
    }
    Ok(subnet)
}

/// Reloads the network's subnets and settings from the store.
fn reload_subnets(cx: &Context, network: &Network) -> Result<(), Error> {
    let key = schema::network_key(&network.id);
    if let Some(entry) = cx.store.get(&key).map_err(Error::store("read network", &network.name))? {
        let recorded = validate::network(&entry.key, &entry.value)?;
        let mut registry = cx.registry.lock();
        learned_subnets::sync(&mut registry, &recorded);
        pending_updates::adopt_update(&mut registry, &recorded);
    }
    Ok(())
}

/// Builds the subnet to add for `lan`. Fails if the network has too many, or if it overlaps an overlay.
fn additional_subnet(cx: &Context, network: &Network, lan: &LanAddress) -> Result<Subnet, Error> {
    let prefix = IpNet::V4(non_overlapping_prefix(network, lan));
    if network.subnets.iter().filter(|subnet| subnet.learned).count() >= MAX_LEARNED_SUBNETS {
        let reason = format!("the network has already learned {MAX_LEARNED_SUBNETS} other subnets");
        return Err(rejected_subnet(network, lan, &reason));
    }

    let registry = cx.registry.lock();
    let mut overlays = registry.networks.values().filter(|other| other.settings.driver.is_overlay());
    if let Some(overlay) = overlays.find(|overlay| overlaps(overlay, prefix)) {
        let reason = format!("that subnet overlaps overlay network {}", overlay.name);
        return Err(rejected_subnet(network, lan, &reason));
    }

    let mut subnet = Subnet { prefix, ..learned_subnet(&registry, lan) };
    // A gateway outside the subnet needs a route of its own, which could capture traffic for another network of a
    // container. Only a lease's routes are checked for that, so leave such a gateway to the leases.
    subnet.gateway = subnet.gateway.filter(|gateway| prefix.contains(gateway));
    Ok(subnet)
}

fn rejected_subnet(network: &Network, lan: &LanAddress, reason: &str) -> Error {
    let address = lan.address;
    let Some(server) = lan.server else {
        let message = format!("network {}: address {address} is in a new subnet, but {reason}", network.name);
        return Error::Invalid(ErrorCode::AddressOutOfRange, message);
    };
    let reason = format!("DHCP server {server} offered {address}, but {reason}");
    Error::NoLease { network: network.name.to_string(), reason }
}

fn overlaps(network: &Network, prefix: IpNet) -> bool {
    network.subnets.iter().any(|subnet| subnet.prefix.contains(&prefix) || prefix.contains(&subnet.prefix))
}

/// Returns the largest allowed part of the LAN's subnet that contains its address and overlaps no existing subnet.
///
/// This matters when the LAN's subnet was enlarged and now contains the old one.
fn non_overlapping_prefix(network: &Network, lan: &LanAddress) -> Ipv4Net {
    let lengths = lan_prefix(lan.address, lan.gateway).prefix_len().max(MIN_ADDED_PREFIX_LENGTH)..=32;
    let parts = lengths.filter_map(|length| Ipv4Net::new(lan.address.addr(), length).ok());
    parts.map(|part| part.trunc()).find(|part| !overlaps(network, (*part).into())).unwrap_or(lan.address.trunc())
}

/// Returns the subnet from which the server leases addresses.
///
/// A /32 does not reveal it, so the estimate is the smallest /24 to /16 that includes the router, or else the /24.
pub(super) fn lan_prefix(address: Ipv4Net, router: Option<Ipv4Addr>) -> Ipv4Net {
    if address.prefix_len() != 32 {
        return address.trunc();
    }

    let candidates: Vec<Ipv4Net> = (MIN_ADDED_PREFIX_LENGTH..=24)
        .rev()
        .filter_map(|length| Ipv4Net::new(address.addr(), length).ok())
        .filter(|candidate| dhcp::is_host(*candidate))
        .collect();
    if let Some(router) = router
        && let Some(prefix) = candidates.iter().find(|candidate| candidate.contains(&router))
    {
        return prefix.trunc();
    }
    candidates.first().unwrap_or(&address).trunc()
}

/// Builds a learned subnet from the prefix and gateway in a DHCP offer.
pub(crate) fn subnet_from_offer(registry: &Registry, offer: &Lease) -> Subnet {
    learned_subnet(registry, &offer.into())
}

fn learned_subnet(registry: &Registry, lan: &LanAddress) -> Subnet {
    let mut subnet = Subnet::bare(lan_prefix(lan.address, lan.gateway).into());
    // A subnet reserves its gateway's address, which it cannot do if the gateway is a container that already has it.
    // The subnet then has no gateway, and each endpoint takes it from its lease.
    subnet.gateway = lan.gateway.map(IpAddr::V4).filter(|gateway| !is_endpoint_address(registry, *gateway));
    subnet.learned = true;
    subnet
}

fn is_endpoint_address(registry: &Registry, address: IpAddr) -> bool {
    let endpoints = registry.endpoints.values().chain(registry.remote.values());
    endpoints.flat_map(|endpoint| endpoint.ep_iface.addresses()).any(|own| own.addr() == address)
}

/// Returns the restrictions on a network's leases. Subnets that were learned through DHCP are only preferred.
pub(super) fn lease_policy(settings: &Settings, subnets: &[Subnet]) -> Policy {
    let ipv4_prefixes = subnets.iter().filter_map(|subnet| match subnet.prefix {
        IpNet::V4(prefix) => Some(prefix),
        IpNet::V6(_) => None,
    });
    Policy {
        subnets: ipv4_prefixes.collect(),
        allow_other_subnets: subnets.iter().any(|subnet| subnet.learned),
        servers: settings.dhcp_client.servers.clone(),
        ignore_routes: !settings.dhcp_client.routes,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use dhcp::fake::Server;
    use model::{Endpoint, NetworkSpec};

    use crate::managers::dhcp::renewal::tests::renew_at_age;
    use crate::testing::test_host;
    use crate::testing::test_host::TestHost;

    fn new_server(router: &str, pool: [u8; 3]) -> Server {
        Server::new(router.parse().unwrap(), (100..103).map(|last| [pool[0], pool[1], pool[2], last].into()))
    }

    /// Creates a host with one endpoint on a network that learned its subnet through DHCP.
    fn learned_network() -> (TestHost, Endpoint, Arc<Mutex<Server>>) {
        let host = TestHost::new();
        let server = Arc::new(Mutex::new(new_server("10.9.0.1/24", [10, 9, 0])));
        let responder = Arc::clone(&server);
        host.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| responder.lock().unwrap().respond(frame));
        let options = [("parent".into(), "eth0".into()), ("dhcp".into(), "true".into())].into();
        let spec = NetworkSpec { name: "n".into(), driver: "macvlan".into(), options, ..NetworkSpec::default() };
        host.engine.create_network(&spec).unwrap();
        let network = host.engine.cx.registry.lock().network("n").unwrap().clone();
        let endpoint = host.attach(&network, "web");
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24"]);
        (host, endpoint, server)
    }

    fn subnets(host: &TestHost) -> Vec<String> {
        host.engine.network("n").unwrap().subnets.iter().map(|subnet| subnet.subnet.prefix.to_string()).collect()
    }

    #[test]
    fn network_gains_subnet_when_lan_is_renumbered() {
        let (mut host, endpoint, server) = learned_network();
        *server.lock().unwrap() = new_server("10.8.0.1/24", [10, 8, 0]);
        let (lease, problem) = renew_at_age(&host, &endpoint, 1801);
        assert_eq!((lease.address.to_string(), problem), ("10.8.0.100/24".into(), None));
        assert_eq!(host.addresses(&endpoint), ["10.8.0.100/24"]);
        assert_eq!(subnets(&host), ["10.8.0.0/24", "10.9.0.0/24"]);
        host.restart();
        let network = host.engine.cx.registry.lock().network("n").unwrap().clone();
        let next = host.attach(&network, "next");
        assert_eq!(host.addresses(&next), ["10.8.0.101/24"]);
        assert_eq!(test_host::claims(&*host.engine.cx.store).unwrap().len(), 2);
        assert_eq!(host.audit(), []);
    }

    #[test]
    fn endpoint_gets_new_prefix_length_when_subnet_grows() {
        let (host, endpoint, server) = learned_network();
        server.lock().unwrap().address = "10.9.0.1/23".parse().unwrap();
        let (lease, problem) = renew_at_age(&host, &endpoint, 1801);
        assert_eq!((lease.address.to_string(), problem), ("10.9.0.100/23".into(), None));
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/23"]);
        assert_eq!(host.audit(), []);
        // A new endpoint can get an address in the added range.
        server.lock().unwrap().pool = vec![[10, 9, 1, 5].into()];
        let network = host.engine.cx.registry.lock().network("n").unwrap().clone();
        let next = host.attach(&network, "next");
        assert_eq!(host.addresses(&next), ["10.9.1.5/23"]);
        assert_eq!(subnets(&host), ["10.9.1.0/24", "10.9.0.0/24"]);
        assert_eq!(host.audit(), []);
        host.detach(&endpoint);
        host.detach(&next);
        assert!(test_host::claims(&*host.engine.cx.store).unwrap().is_empty());
    }
}
