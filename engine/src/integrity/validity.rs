//! Defines what a valid record is, for writing, importing and loading alike.

use ledger::{Place, PreviousAssignment, Record};
use model::{Endpoint, EndpointId, Handoff, Network, NetworkId, ProvisionedLink, Sandbox};

use crate::docker::binding;
use crate::managers::set;
use crate::networks::local_parent::LocalParent;
use crate::registry::addresses::pools::PendingPool;
use crate::registry::networks;
use crate::registry::runtimes::Binding;
use crate::schema::claim_record::Claim;
use crate::schema::{SNAPSHOT, claim_record, gossip_record, hint_record, host_addresses, ownership, validate};
use crate::{Error, schema};

/// Returns the first segment of a key, including its slash.
pub(crate) fn kind(key: &str) -> &str {
    key.split_inclusive('/').next().unwrap_or_default()
}

/// Returns the last segment of a key, which is the ID or name of the object.
pub(super) fn subject(key: &str) -> &str {
    key.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

/// Checks one record in isolation. Unknown kinds of record pass, because a newer version may have written them.
///
/// # Errors
/// The record cannot be parsed, does not match its key, or has impossible values.
pub(crate) fn validate_record(key: &str, value: &[u8]) -> Result<(), Error> {
    let require = |holds: bool, reason| if holds { Ok(()) } else { Err(Error::record(key, reason)) };
    let matches_key = |id: &str| require(id == subject(key), "the record does not match its key");
    let text = || String::from_utf8_lossy(value);

    match kind(key) {
        schema::NETWORKS => networks::load_record(key, value).map(drop),
        schema::ENDPOINTS => validate::endpoint(key, value).map(drop),
        schema::HOSTS | schema::KNOWN_HOSTS => validate::host(key, value).map(drop),
        schema::REMOVED_HOSTS => validate::removal(key, value).map(drop),
        schema::HOST_ACCESS => host_addresses::addresses(key, value).map(drop),
        schema::GOSSIP_KEY => require(gossip_record::read_key(value).is_some(), "expected 64 hexadecimal digits"),
        schema::VNIS | schema::MERGED | schema::NETWORK_NAMES => {
            require(text().parse::<NetworkId>().is_ok(), "expected a network ID")
        }
        "endpoint-name/" | ownership::MACS => require(text().parse::<EndpointId>().is_ok(), "expected an endpoint ID"),
        schema::CLAIMS => schema::read::<Claim>(key, value).map(drop),
        schema::PARENTS => matches_key(schema::read::<ProvisionedLink>(key, value)?.name.as_str()),
        schema::LOCAL_PARENTS => matches_key(schema::read::<LocalParent>(key, value)?.network.as_str()),
        schema::SANDBOXES => matches_key(schema::read::<Sandbox>(key, value)?.id.as_str()),
        hint_record::PREVIOUS_ASSIGNMENTS => schema::read::<PreviousAssignment>(key, value).map(drop),
        schema::HANDOFFS => matches_key(schema::read::<Handoff>(key, value)?.endpoint.as_str()),
        binding::PREFIX | schema::NETWORK_HOLDS => schema::read::<Binding>(key, value).map(drop),
        schema::PENDING_UPDATES => schema::read::<Vec<Network>>(key, value).map(drop),
        schema::EVICTED => matches_key(schema::read::<Endpoint>(key, value)?.id.as_str()),
        schema::PENDING_POOLS => schema::read::<PendingPool>(key, value).map(drop),
        claim_record::RECORDS => {
            let record: Record = schema::read(key, value)?;
            require(record.is_consistent(), "the record has a lease on another address")?;
            let Place { key: claimed, address, .. } = record.place;
            let is_match = claim_record::record_key(&claimed) == key && schema::parse_claim(&claimed) == Some(address);
            require(is_match, "the record does not match its key")
        }
        SNAPSHOT => {
            let cached = key.strip_prefix(SNAPSHOT).unwrap_or_default();
            match kind(cached) {
                schema::NETWORKS | schema::ENDPOINTS | schema::HOST_ACCESS => validate_record(cached, value),
                _ => Ok(()),
            }
        }
        _ => set::validate_manager_record(key, value),
    }
}
