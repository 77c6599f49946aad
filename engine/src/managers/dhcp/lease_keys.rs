//! The store keys of leases.

use model::{EndpointId, Lease6, NetworkId};

use crate::managers::dhcp::lan_settings::LanSettings;
use crate::managers::dhcp::lease::LeaseRecord;
use crate::{Error, schema};

pub(super) const LEASES6: &str = "lease6/";
pub(super) const LEASES: &str = "lease/";
pub(super) const LAN_SETTINGS: &str = "lan-settings/";

pub(super) fn lan_settings_key(network: &NetworkId) -> String {
    format!("{LAN_SETTINGS}{network}/")
}

pub(super) fn lease6_key(network: &NetworkId, endpoint: &EndpointId) -> String {
    format!("{LEASES6}{network}/{endpoint}/")
}

pub(super) fn lease_key(network: &NetworkId, endpoint: &EndpointId) -> String {
    format!("{LEASES}{network}/{endpoint}/")
}

/// Extracts the network and endpoint IDs from a lease key.
pub(super) fn parse_lease_key(key: &str) -> Option<(NetworkId, EndpointId)> {
    let (_, ids) = key.split_once('/')?;
    let (network, endpoint) = ids.strip_suffix('/')?.split_once('/')?;
    Some((network.parse().ok()?, endpoint.parse().ok()?))
}

/// Returns whether `key` is the key of a DHCP or DHCPv6 lease.
pub fn is_lease_key(key: &str) -> bool {
    key.starts_with(LEASES) || key.starts_with(LEASES6)
}

/// Validates a lease record. Accepts all other keys.
pub(crate) fn validate_lease_record(key: &str, value: &[u8]) -> Result<(), Error> {
    if key.starts_with(LAN_SETTINGS) {
        schema::read::<LanSettings>(key, value)?;
    } else if key.starts_with(LEASES6) {
        schema::read::<Lease6>(key, value)?;
    } else if key.starts_with(LEASES) {
        let record: LeaseRecord = schema::read(key, value)?;
        if !dhcp::is_host(record.lease.address) {
            return Err(Error::record(key, "the leased IP address is not a host address"));
        }
    }
    Ok(())
}
