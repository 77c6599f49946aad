//! Validates network records against the rules of the IP address allocator.

use crate::Error;
use crate::registry::pools::pools;
use crate::schema::validate;
use ipam::AddressSpace;
use model::{Network, Subnet};

/// Checks that a network record loads exactly as it is stored.
pub(crate) fn validate(key: &str, value: &[u8]) -> Result<(), Error> {
    check_subnets(key, &validate::network(key, value)?)
}

/// Reads a network record, leaving out invalid subnets that an older version learned from a DHCP server.
///
/// No endpoint ever got an IP address in such a subnet, so the rest of the network remains usable.
pub(crate) fn load(key: &str, value: &[u8]) -> Result<Network, Error> {
    let stored = validate::network(key, value)?;
    let Err(error) = check_subnets(key, &stored) else { return Ok(stored) };
    let is_valid =
        |subnet: &Subnet| check_subnets(key, &Network { subnets: vec![subnet.clone()], ..stored.clone() }).is_ok();
    let mut network = stored.clone();
    network.subnets.retain(|subnet| !subnet.learned || is_valid(subnet));
    if network.subnets.is_empty() || check_subnets(key, &network).is_err() {
        return Err(error);
    }
    tracing::warn!(network = %network.name, %error, "ignoring invalid subnet learned from DHCP");
    Ok(network)
}

fn check_subnets(key: &str, network: &Network) -> Result<(), Error> {
    let added = AddressSpace::default().add_network(network.name.clone(), &pools(network));
    added.map_err(|error| Error::record(key, &error.to_string()))
}
