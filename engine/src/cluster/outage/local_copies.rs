//! Authoritative local copies of this host's endpoints and host-access addresses.
//!
//! The copies are stored with the cached snapshot (`cache/endpoint/`, `cache/host-access/`), but are never updated from
//! the shared store. That store decides who owns an address. It must not choose a host's namespaces or addresses,
//! because an attacker with write access could then redirect the host's traffic.

use std::borrow::Cow;

use model::{Attachment, Endpoint, HostId, Timestamp};
use store::Txn;

use crate::cluster::records::ClusterRecords;
use crate::schema;
use crate::schema::{SNAPSHOT, access, host_addresses};

/// Local store key for the shared store revision that the cached snapshot reflects.
pub(crate) const SNAPSHOT_REVISION: &str = "cache-revision/";
/// Local store key that marks the local copies as complete and written only by this host.
///
/// The value is the time at which the host joined the cluster, in Unix milliseconds. The key is missing on a
/// previously standalone host.
pub(crate) const COMPLETE: &str = "cache-complete/";

/// Returns whether `key` names a record of this host's host-access addresses.
pub(in crate::cluster) fn is_local_host_access_key(key: &str, local_host: &HostId) -> bool {
    host_addresses::parse_key(key).is_some_and(|(_, host)| host == *local_host)
}

/// Returns `endpoint` without its namespace, for the shared store.
pub(crate) fn stored_endpoint(endpoint: &Endpoint) -> Cow<'static, Endpoint> {
    Cow::Owned(Endpoint { attachment: Attachment::remote(), ..endpoint.clone() })
}

/// Starts saving the local copy of an endpoint, which the daemon loads after a restart.
pub(crate) fn save_local_copy(cluster: &ClusterRecords, endpoint: &Endpoint) -> store::Pending {
    cluster.local.submit(Txn::new().put(local_copy_key(endpoint), schema::json(endpoint)))
}

/// Serializes a local endpoint to restore its shared record, preserving fields written by a newer version.
pub(in crate::cluster) fn endpoint_record(cluster: &ClusterRecords, endpoint: &Endpoint) -> Vec<u8> {
    access::merged_record(&*cluster.local, &local_copy_key(endpoint), stored_endpoint(endpoint).as_ref())
}

/// Returns when this host joined the cluster, or the Unix epoch if that is unknown.
pub(crate) fn joined_at(cluster: &ClusterRecords) -> Result<Timestamp, store::Error> {
    let since = cluster.local.get(COMPLETE)?.and_then(|entry| String::from_utf8(entry.value).ok()?.parse().ok());
    Ok(Timestamp(since.unwrap_or_default()))
}

pub(in crate::cluster) fn local_copy_key(endpoint: &Endpoint) -> String {
    format!("{SNAPSHOT}{}", schema::endpoint_key(endpoint))
}
