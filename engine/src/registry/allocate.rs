//! Allocates the addresses and the route priority of a new endpoint.

use crate::registry::Registry;
use crate::registry::request::{EndpointRequest, mac_holder};
use crate::registry::reserved_addresses::ReservedAddress;
use crate::{Error, schema};
use ipam::Family;
use ipnet::IpNet;
use model::{Endpoint, EndpointInterface, ErrorCode, MacAddr, MacPolicy, Network};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Takes addresses that an engine gives: those that stand alone for it, or as if it asked now. All or none.
pub(crate) fn take_given(
    registry: &mut Registry,
    network: &Network,
    given: &[IpNet],
) -> Result<BTreeMap<String, ReservedAddress>, Error> {
    let (mut bound, mut claimed) = (BTreeMap::new(), Vec::new());
    let mut take = |address: &IpNet| -> Result<(), Error> {
        let subnet = network.subnet_of(address.addr()).filter(|s| s.prefix.prefix_len() == address.prefix_len());
        if subnet.is_none() {
            let subnets: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
            return Err(Error::Invalid(
                ErrorCode::AddressOutOfRange,
                format!("network {}: address {address} is outside its subnets ({})", network.name, subnets.join(", ")),
            ));
        }
        let key = schema::claim_key(network, address.addr());
        if registry.reserved_for(&network.id, &key).is_some()
            && let Some(alone) = registry.addresses.reserved.remove(&key)
        {
            bound.insert(key, alone);
            return Ok(());
        }
        registry.addresses.plan.claim(&network.name, address.addr()).map_err(Error::ipam(&network.name))?;
        claimed.push(address.addr());
        Ok(())
    };
    let outcome = given.iter().try_for_each(&mut take);
    if let Err(error) = outcome {
        for address in claimed {
            // Just claimed under the same lock.
            let _ = registry.addresses.plan.release(&network.name, address);
        }
        registry.addresses.reserved.extend(bound);
        return Err(error);
    }
    Ok(bound)
}

/// The lowest rank from `least` on that no endpoint with such routes has in the endpoint's namespace.
pub(crate) fn free_route_priority(registry: &Registry, endpoint: &Endpoint, least: u32) -> u32 {
    let ranked = |e: &&&Endpoint| registry.networks.get(&e.network).is_some_and(|n| plan::needs_route_priority(n, e));
    let others = registry.endpoints.inside(&endpoint.attachment.namespace);
    let taken: Vec<u32> = others.iter().filter(ranked).map(|e| e.route_priority).collect();
    (least..).find(|rank| !taken.contains(rank)).unwrap_or(u32::MAX)
}

/// Claims an address of each family that the network has; all or none.
pub(crate) fn claim(
    registry: &mut Registry,
    network: &Network,
    wish: &EndpointRequest,
    random: [u8; 6],
) -> Result<EndpointInterface, Error> {
    let mut taken: Vec<IpAddr> = Vec::new();
    let result = claim_each(registry, network, wish, &mut taken);
    if result.is_err() {
        for address in taken {
            // Just claimed by us under the same lock.
            let _ = registry.addresses.plan.release(&network.name, address);
        }
    }
    let (addr, addrv6) = result?;
    let from_ipv4 = addr.filter(|_| network.settings.mac == MacPolicy::Ipv4).map(|a| MacAddr::from_ipv4(a.addr()));
    // Somebody may have asked for just this one.
    let from_ipv4 = from_ipv4.filter(|mac| mac_holder(registry, network, *mac).is_none());
    let own_mac = || wish.mac.or(from_ipv4).unwrap_or_else(|| MacAddr::from_entropy(random));
    let mac = network.settings.driver.traits().has_own_mac.then(own_mac);
    Ok(EndpointInterface { addr, addrv6, mac })
}

type AddressPair = (Option<ipnet::Ipv4Net>, Option<ipnet::Ipv6Net>);

fn claim_each(
    registry: &mut Registry,
    network: &Network,
    wish: &EndpointRequest,
    taken: &mut Vec<IpAddr>,
) -> Result<AddressPair, Error> {
    let mut take = |explicit: Option<IpAddr>, family: Family, wanted: bool| -> Result<_, Error> {
        let claimed = match explicit {
            Some(address) => registry.addresses.claim(network, address)?,
            None if wanted => {
                let claimed = registry.addresses.plan.claim_dynamic(&network.name, family);
                claimed.map_err(Error::ipam(&network.name))?
            }
            None => return Ok(None),
        };
        taken.push(claimed.address);
        Ok(Some(claimed.cidr()))
    };
    let v4 = take(wish.ip.map(IpAddr::V4), Family::V4, network.ipv4())?;
    let v6 = take(wish.ip6.map(IpAddr::V6), Family::V6, network.ipv6())?;
    let v4 = v4.and_then(|n| if let ipnet::IpNet::V4(n) = n { Some(n) } else { None });
    let v4 = v4.map(|n| wish.prefix.and_then(|prefix| ipnet::Ipv4Net::new(n.addr(), prefix).ok()).unwrap_or(n));
    let v6 = v6.and_then(|n| if let ipnet::IpNet::V6(n) = n { Some(n) } else { None });
    Ok((v4, v6))
}
