//! Defines what a valid record is, for writing, importing and loading alike.

use crate::cluster::own_records::VIEW;
use crate::cluster::{network_holds, outbox};
use crate::driver::{advertised, egress};
use crate::parts::gossip::read_key;
use crate::records::{believed, former, host_addresses, read};
use crate::state::engine_networks::Binding;
use crate::state::leases::LeaseRecord;
use crate::state::outbox::OutboxEntry;
use crate::state::pools::PendingPool;
use crate::state::{network_record, reserved_addresses};
use crate::{Error, docker, records};
use model::{EndpointId, Handoff, Lease6, NetworkId, ProvisionedLink, Sandbox};

/// Returns the first segment of a key, including its slash.
pub(super) fn kind(key: &str) -> &str {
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
        records::NETWORKS => network_record::validate(key, value),
        records::ENDPOINTS => believed::endpoint(key, value).map(drop),
        records::HOSTS | records::KNOWN_HOSTS => believed::host(key, value).map(drop),
        records::REMOVED_HOSTS => believed::removal(key, value).map(drop),
        records::SHIMS => host_addresses::addresses(key, value).map(drop),
        records::GOSSIP_KEY => require(read_key(value).is_some(), "expected 64 hexadecimal digits"),
        records::VNIS | "network-name/" => require(text().parse::<NetworkId>().is_ok(), "expected a network ID"),
        "endpoint-name/" => require(text().parse::<EndpointId>().is_ok(), "expected an endpoint ID"),
        records::CLAIMS => {
            let owned = matches!(text().split_once(' '), Some(("endpoint" | "host" | "shim", _)));
            require(owned || reserved_addresses::read_owner(value).is_some(), "expected the owner of an IP address")
        }
        records::PARENTS => matches_key(read::<ProvisionedLink>(key, value)?.name.as_str()),
        records::SANDBOXES => matches_key(read::<Sandbox>(key, value)?.id.as_str()),
        former::FORMER => former::read(key, value).map(drop),
        records::HANDOFFS => matches_key(read::<Handoff>(key, value)?.endpoint.as_str()),
        docker::network::PREFIX | network_holds::PREFIX => read::<Binding>(key, value).map(drop),
        docker::pool::PREFIX => read::<PendingPool>(key, value).map(drop),
        outbox::PREFIX => matches_key(read::<OutboxEntry>(key, value)?.departed.id.as_str()),
        egress::KEY => egress::validate_prefixes(value),
        advertised::LEASES => read::<Lease6>(key, value).map(drop),
        crate::driver::dhcp::LEASES => {
            let LeaseRecord { lease, .. } = read(key, value)?;
            require(dhcp::is_host(lease.address), "the leased IP address is not a host address")
        }
        VIEW => key
            .strip_prefix(VIEW)
            .filter(|cached| matches!(kind(cached), records::NETWORKS | records::ENDPOINTS | records::SHIMS))
            .map_or(Ok(()), |cached| validate_record(cached, value)),
        _ => Ok(()),
    }
}
