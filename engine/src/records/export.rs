//! Selects and converts the records that can be moved to another store.

use model::{HostId, Network};
use store::{Entry, Store};

use crate::schema::{claim_record, hint_record, ownership, rewrite};
use crate::{Error, schema};

/// Returns whether `key` names a persistent, cluster-wide record.
///
/// Leased records and host-local records (sandboxes, parents, the host ID, the cached snapshot) are not exported.
pub fn is_shared_record(key: &str) -> bool {
    const SHARED: &[&str] = &[
        schema::NETWORKS,
        schema::NETWORK_NAMES,
        schema::ENDPOINTS,
        "endpoint-name/",
        ownership::MACS,
        claim_record::USERS,
        schema::CLAIMS,
        schema::VNIS,
        schema::ENCRYPTION,
        schema::POLICY,
        schema::HOST_ACCESS,
        hint_record::PREVIOUS_ASSIGNMENTS,
        schema::NETWORK_HOLDS,
        schema::ADDRESS_SPACE,
        schema::KNOWN_HOSTS,
        schema::REMOVED_HOSTS,
    ];
    SHARED.iter().any(|prefix| key.starts_with(prefix))
}

/// Returns whether any host holds a lease in `store`, which means that its daemon is running or just stopped.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn is_in_use(store: &dyn Store) -> Result<bool, Error> {
    let (hosts, _) = store.list(schema::HOSTS).map_err(Error::store("list", schema::HOSTS))?;
    Ok(!hosts.is_empty())
}

/// Describes the object that a uniqueness key reserves, such as `network lan`. Returns `None` for other keys.
pub fn describe_unique_key(key: &str) -> Option<String> {
    let kinds = [
        (schema::NETWORK_NAMES, "network"),
        ("endpoint-name/", "endpoint"),
        (ownership::MACS, "MAC address"),
        (schema::CLAIMS, "address"),
        (schema::VNIS, "an overlay with VNI"),
    ];

    let (_, kind) = kinds.into_iter().find(|(prefix, _)| key.starts_with(prefix))?;
    let name = key.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    Some(format!("{kind} {name}"))
}

/// Converts a standalone host's records to the cluster layout, in which subnets record this host as their creator.
pub(crate) fn to_cluster_layout(entries: &mut [Entry], local_host: &HostId) {
    for entry in entries.iter_mut().filter(|entry| entry.key.starts_with(schema::NETWORKS)) {
        // An invalid record is exported unchanged, so that the operator can repair it.
        let Ok(mut network) = schema::read::<Network>(&entry.key, &entry.value) else { continue };
        network.client = None;
        for subnet in &mut network.subnets {
            subnet.space.host = Some(local_host.clone());
        }
        entry.value = rewrite::rewritten(&entry.value, &network);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_records_exclude_leased_and_host_local_keys() {
        for key in [
            "network/1/",
            "endpoint/1/2/",
            "claim/10.0.0.0_24/10.0.0.1/",
            "vni/256/",
            "host-access/1/2/",
            "sticky/1/web/",
            "address-space/",
        ] {
            assert!(is_shared_record(key), "{key}");
        }
        for key in ["host/1/", "host-id/", "sandbox/1/", "parent/eth0.5/", "cache/network/1/", "address/1/"] {
            assert!(!is_shared_record(key), "{key}");
        }
    }
}
