//! What this host alone knows and believes about itself: its endpoints with the namespaces that their links are in, and
//! its addresses on networks with `host_access`. It stands in the host's own store, among the last view of the shared
//! one (`view/endpoint/`, `view/shim/`), and only this host writes it there. The shared store tells whose an address
//! is; it never tells a host where to make a link or which address to take: whoever can write there could else lead any
//! host's own traffic into his network.

use crate::records::cluster::ClusterRecords;
use crate::schema;
use crate::schema::access::merged_record;
use crate::schema::{VIEW, host_addresses};
use model::{Attachment, Endpoint, HostId, Timestamp};
use std::borrow::Cow;
use store::Txn;

/// The revision that the view is of.
pub(crate) const VIEW_REVISION: &str = "view-revision/";
/// Says that the own records in the view are complete and were written by this host alone, and since when: it joined
/// the shared store then, in milliseconds since 1970. Earlier versions copied some of them from the shared store, and a
/// host whose own store held everything has them in there.
pub(crate) const COMPLETE: &str = "view-own/";

/// Whether a key of the shared store is for a record that this host keeps by itself.
pub(super) fn is_own_shim(key: &str, me: &HostId) -> bool {
    host_addresses::parse_key(key).is_some_and(|(_, host)| host == *me)
}

/// An endpoint as it stands in the store. Hosts that share one do not tell each other where their links are; the
/// field is there for versions that expect it.
pub(super) fn stored_endpoint(endpoint: &Endpoint) -> Cow<'static, Endpoint> {
    Cow::Owned(Endpoint { attachment: Attachment::remote(), ..endpoint.clone() })
}

/// Writes one of this host's endpoints: it must be right at once, for the next start.
pub(crate) fn keep_own(cluster: &ClusterRecords, endpoint: &Endpoint) -> store::Pending {
    cluster.local.submit(Txn::new().put(own_key(endpoint), schema::json(endpoint)))
}

/// Forgets one of this host's endpoints.
pub(crate) fn forget_own(cluster: &ClusterRecords, endpoint: &Endpoint) -> store::Pending {
    cluster.local.submit(Txn::new().delete(own_key(endpoint)))
}

/// The record of an endpoint of this host for the shared store, which has lost it: with the fields of a later
/// version, if that wrote it.
pub(super) fn endpoint_record(cluster: &ClusterRecords, endpoint: &Endpoint) -> Vec<u8> {
    merged_record(&*cluster.local, &own_key(endpoint), stored_endpoint(endpoint).as_ref())
}

/// When this host joined the shared store that it is on.
pub(crate) fn joined_at(cluster: &ClusterRecords) -> Result<Timestamp, store::Error> {
    let since = cluster.local.get(COMPLETE)?.and_then(|entry| String::from_utf8(entry.value).ok()?.parse().ok());
    Ok(Timestamp(since.unwrap_or_default()))
}

fn own_key(endpoint: &Endpoint) -> String {
    format!("{VIEW}{}", schema::endpoint_key(endpoint))
}
